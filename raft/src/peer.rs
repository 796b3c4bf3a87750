//! Connections between members: the peer port with its limits, mutual TLS, and the addresses and
//! public keys of the members.

pub(crate) mod addresses;
pub(crate) mod authenticate;
pub(crate) mod authorize;
pub(crate) mod budget;
pub(crate) mod dial;
pub(crate) mod directory;
mod handshakes;
pub(crate) mod peers;
mod preauth_limit;
pub(crate) mod serve;
pub(crate) mod transfer;
