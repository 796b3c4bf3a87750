//! Logs gossip of removed nodes, so that operators notice a node that still runs.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use base::log_limit::LogLimit;
use model::NodeId;

/// The minimum interval between log records. It is shared by all senders, because anyone can forge
/// the node id and the address of a datagram.
const INTERVAL: Duration = Duration::from_secs(60);

/// Logs dropped datagrams whose sender claims to be a removed node.
pub(crate) struct RemovedSenderLog {
    is_gone: Box<dyn Fn(NodeId) -> bool + Send + Sync>,
    limit: LogLimit,
}

impl RemovedSenderLog {
    /// `is_gone` must only return `true` for a node that is safe to stop.
    pub(crate) fn new(is_gone: impl Fn(NodeId) -> bool + Send + Sync + 'static) -> Self {
        Self {
            is_gone: Box::new(is_gone),
            limit: LogLimit::new(1, INTERVAL),
        }
    }

    /// Reports a datagram in the name of a node that is not a member.
    pub(super) fn report(&mut self, node: NodeId, from: SocketAddr, now: Instant) {
        if self.admit(node, now) {
            let address = from.ip();
            tracing::warn!(%node, %address, "gossip of a removed node was dropped: stop that node");
        }
    }

    fn admit(&mut self, node: NodeId, now: Instant) -> bool {
        (self.is_gone)(node) && self.limit.admit_at(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_nodes_share_one_line_per_interval_and_new_members_get_none() {
        let mut log = RemovedSenderLog::new(|node| node < NodeId(10));
        let now = Instant::now();
        assert!(!log.admit(NodeId(10), now));
        assert!(log.admit(NodeId(2), now));
        assert!(!log.admit(NodeId(3), now + INTERVAL / 2));
        assert!(log.admit(NodeId(3), now + INTERVAL));
    }
}
