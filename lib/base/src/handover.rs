//! The steps in which a floating IP moves to another node (docs/design/membership.md#floating-ips).
//! The crate `floating` chooses the step, and the data plane applies it to its connections.
//!
//! The next holder would reset an open connection, so a handover ends with none. For 1 s, responses
//! close their connections. Then a socket filter on the listeners drops SYNs to the address, and
//! clients repeat them. Closing the listeners would refuse these clients, and end the other
//! addresses too. After at most 2.5 s more, the node closes the remaining connections.
//!
//! A handover that only spreads the addresses waits in the first step for at most a minute, and a
//! stopping node for at most `grace`. Waiting in the second step would keep new clients out. In the
//! first step, clients have no keep-alive: each response closes its connection, and so does a
//! second without a request. So an old connection in the kernel's table has a long request.
//!
//! The part of a stop's handover beyond 5 s is deducted from the `grace` of the other connections.
//! Otherwise a stop could take twice `grace`, and systemd would kill the node.

/// What a node does with its connections to an address. A handover must end without open
/// connections, because the next holder would reset them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum HandoverStep {
    /// Close each connection after its next response, and idle ones from before the handover. New
    /// connections are still served.
    Notify,
    /// Drop SYNs, so that clients repeat them, and close idle connections.
    Drain,
    /// Close all connections.
    Close,
}
