//! What policies that authenticate have in common.

pub mod authenticator;
pub mod credential_source;
