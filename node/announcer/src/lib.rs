//! `gwnode announcer`: the helper that has the privileges for floating IPs, so that the node needs
//! none. It adds addresses to an interface, sends and reads ARP and neighbour discovery, and
//! attaches filters to the node's listeners. The node decides everything (ADR 0121).
//!
//! | module | contents |
//! |---|---|
//! | `server` | the socket for the node, and the session with it |
//! | `host` | carries out the node's requests on this machine |
//! | `link` | the sockets for ARP and neighbour discovery on one interface |
//! | `interfaces`, `netlink` | read and change the addresses of this machine |
//! | `packet`, `filter` | the formats of packets; socket filters |
//! | `protocol` | the messages between node and announcer |

#![warn(clippy::too_many_lines)]

mod filter;
mod host;
mod interfaces;
mod link;
mod netlink;
#[doc(hidden)]
pub mod packet;
pub mod protocol;
mod server;

pub use server::{Error, run};
