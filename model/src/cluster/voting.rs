//! The facts about members from which the leader chooses the voters
//! (docs/design/membership.md#voters).
//!
//! The settings are in each member's entry, and the highest `voters_max` counts. So every node can
//! compute the choice, and a new leader does not choose differently.

use serde::{Deserialize, Serialize};

use super::Cluster;
use crate::NodeId;

/// The maximum number of voters if no member sets one.
const VOTERS_DEFAULT: u32 = 5;
const VOTERS_MIN: u32 = 3;
const VOTERS_MAX: u32 = 7;

/// The settings of a member that decide who votes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Voting {
    /// The zone of the member, or an empty string. Voters are spread over the zones.
    pub zone: String,
    /// True if the member must never vote.
    pub never_votes: bool,
    /// The maximum number of voters that the member asks for. See [`Cluster::voters_max`].
    pub voters_max: Option<u32>,
}

/// The state that a member has announced last. A member that has crashed is still `Running`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Presence {
    /// The member has started.
    #[default]
    Running,
    /// The member is shutting down, and still finishes requests. It hands over its vote.
    Draining,
    /// The member has shut down gracefully. Nobody waits for it, or counts it as unreachable.
    Stopped,
}

impl Cluster {
    /// The maximum number of voters, 3 to 7: the highest that a member asks for, or else 5. So the
    /// number does not depend on which node is the leader.
    pub fn voters_max(&self) -> usize {
        let requested = self
            .nodes
            .values()
            .filter_map(|node| node.voting.voters_max)
            .max();
        requested
            .unwrap_or(VOTERS_DEFAULT)
            .clamp(VOTERS_MIN, VOTERS_MAX) as usize
    }

    /// The number of members that may vote.
    pub fn possible_voters(&self) -> usize {
        self.nodes
            .values()
            .filter(|node| !node.voting.never_votes)
            .count()
    }

    /// The members that have not shut down gracefully, and so may serve clients.
    pub fn serving(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes
            .iter()
            .filter(|(_, node)| node.presence != Presence::Stopped)
            .map(|(id, _)| *id)
    }

    /// True if this member has shut down gracefully, and has not announced a start since.
    pub fn is_stopped(&self, id: NodeId) -> bool {
        self.nodes
            .get(&id)
            .is_some_and(|node| node.presence == Presence::Stopped)
    }
}
