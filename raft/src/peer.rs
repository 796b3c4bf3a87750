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

/// Maximum size of a reply that contains only a few numbers or a short text, in bytes.
pub(crate) const REPLY_BYTES_MAX: usize = 64 << 10;
