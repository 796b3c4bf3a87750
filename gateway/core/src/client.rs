//! Client connections, and the requests that arrive on them.

pub mod client_address;
pub mod connection;
pub mod connection_auth;
pub mod filter;
pub mod forged;
mod half_closed;
pub mod incoming;
pub mod linger;
pub mod proxy_protocol;
pub mod replay;
pub mod streams;
pub mod upload;
pub mod watched;
pub mod wire;
