//! The steps in which a floating IP moves to another node (ADR 0121). The crate `floating` chooses
//! the step, and the data plane applies it to its connections.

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
