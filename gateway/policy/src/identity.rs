//! Callers, and the API keys, consumers and revocations against which they are checked.

pub mod caller;
pub mod directory;
pub(crate) mod hidden;
pub(crate) mod revocations;
