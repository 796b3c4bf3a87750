//! The nodes that count requests, and their boots.

use crate::Timestamp;

/// The lower 32 bits of a node's id. Each entry of a log has one, so it is short.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShortNodeId(u32);

impl ShortNodeId {
    /// Stands for this node, which counts requests before it knows its own id. No real node has the
    /// id 0.
    pub const LOCAL: Self = Self(0);

    /// Shortens the id of a node.
    #[expect(
        clippy::cast_possible_truncation,
        reason = "the members differ in the lower bits"
    )]
    pub const fn from_id(id: u64) -> Self {
        Self(id as u32)
    }

    /// Returns the lower 32 bits of the id.
    pub fn id(self) -> u64 {
        self.0.into()
    }
}

/// One run of a node, from the start of its process to the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeBoot {
    /// The node.
    pub node: ShortNodeId,
    /// When the process started. A later boot of the node has a later time.
    pub started_at: Timestamp,
}

impl NodeBoot {
    /// The boot of this limiter.
    pub const LOCAL: Self = Self {
        node: ShortNodeId::LOCAL,
        started_at: Timestamp::EPOCH,
    };
}
