//! HTTP/1.1 for clients and targets: heads, bodies and connections (RFC 9112).
//!
//! The gateway has its own implementation instead of hyper's for three reasons
//! (docs/adr/0022-http-1-is-ours.md): it can reject invalid messages while it parses them, a
//! request and its response need only one task, and an idle connection needs no buffer.

pub mod buffers;
mod chunk;
pub(crate) mod date;
pub mod decoder;
pub mod encode;
pub(crate) mod fields;
pub(crate) mod interims;
pub mod io;
pub mod lines;
pub mod outbox;
pub(crate) mod parse_error;
mod repair;
pub mod request;
pub mod response;

pub use parse_error::ParseError;
