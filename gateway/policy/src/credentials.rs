//! Finds credentials in requests, for policies that authenticate.

pub mod authenticator;
pub mod credential_source;
pub mod csrf;
mod subprotocol;
