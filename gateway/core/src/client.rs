//! Client connections, and the requests that arrive on them.

pub(crate) mod client_address;
pub(crate) mod connection;
pub(crate) mod connection_auth;
pub(crate) mod filter;
pub(crate) mod forged;
mod half_closed;
pub(crate) mod incoming;
pub(crate) mod proxy_protocol;
pub(crate) mod replay;
pub(crate) mod streams;
pub(crate) mod upload;
pub(crate) mod watched;
pub(crate) mod wire;
