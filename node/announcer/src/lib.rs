//! `gwnode announcer`: the helper that has the privileges for floating IPs, so that the node needs
//! none. It adds addresses to an interface, sends and reads ARP and neighbour discovery, and
//! attaches filters to the node's listeners. The node decides everything
//! (docs/design/membership.md#floating-ips).
//!
//! - The node passes `takeover_after`. Without a request for that time, the announcer removes its
//!   addresses. The state machine asks for probes and announcements, so its simulation covers their
//!   times.
//! - An address has a lifetime of 3 s in the kernel, in case the announcer is frozen or killed. The
//!   announcer adds an expired address again.
//! - The kernel's route chooses the interface, and not the prefixes of addresses. DHCPv6 gives a
//!   machine a /128, and two interfaces may be in one subnet.
//! - The announcer never touches an address that it has not added, because keepalived may run on
//!   the same machine.
//! - New kernels attach a filter to a TCP socket only with `CAP_NET_ADMIN`. So the node passes its
//!   listeners for each handover, and the announcer closes them at once. A kept descriptor would
//!   keep the port open after the node has ended.
//! - IPv6 probes are ordinary neighbour solicitations. The answer to duplicate address detection
//!   would go to all nodes, and redirect clients.
//! - The announcer exits if the node is in another network namespace. A restarted container has a
//!   new one, which the announcer joins by its own restart.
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
