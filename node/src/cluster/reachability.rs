//! Judges which members can be reached, and whether the cluster has a quorum.
//! `gwctl cluster status` and `gwctl doctor` both show this judgement.
//!
//! Members reach each other in two ways: over TCP for the Raft group, and over UDP for gossip. Only
//! the leader knows which members it can replicate to.

use std::time::Duration;

use model::NodeId;
use raft::{Followers, Status};

use super::handle::ClusterHandle;

/// A member that is silent for longer counts as unreachable. Heartbeats and gossip arrive several
/// times a second.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(4);
/// A member that was silent for longer is down. A restart or a busy machine takes less time.
pub(crate) const DOWN_AFTER: Duration = Duration::from_secs(10);
/// Upper bound for an election. If there is no leader for longer, the quorum is lost.
const ELECTION_MAX: Duration = Duration::from_secs(15);

/// The ways in which a member can be reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reachability {
    /// True if the leader replicates to the member. `None` if unknown.
    pub(crate) replicates: Option<bool>,
    /// True if its gossip arrives at this node.
    pub(crate) gossips: bool,
}

impl Reachability {
    /// `silence` is the time since the member's last gossip. Contacts older than `limit` don't
    /// count.
    pub(crate) fn new(
        id: NodeId,
        silence: Option<Duration>,
        status: &Status,
        followers: Option<&Followers>,
        limit: Duration,
    ) -> Self {
        let is_recent = |silence: Duration| silence <= limit;
        let replicates = followers.map(|followers| {
            let raft_silence = followers.get(&id).copied().flatten();
            status.leader == Some(id) || raft_silence.is_some_and(is_recent)
        });
        Self {
            replicates,
            gossips: silence.is_some_and(is_recent),
        }
    }

    /// True if the member is reached in neither way.
    pub(crate) fn is_down(self) -> bool {
        self.replicates != Some(true) && !self.gossips
    }

    /// True if the leader reaches the member. If the leader did not answer, gossip decides.
    pub(crate) fn is_reached(self) -> bool {
        self.replicates.unwrap_or(self.gossips)
    }
}

/// Whether the cluster accepts changes, as this node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quorum {
    Held,
    /// A majority runs, and will soon have a leader.
    Electing,
    Lost,
}

impl Quorum {
    /// True if the cluster accepts changes through this node.
    pub(crate) fn is_held(
        cluster: &ClusterHandle,
        status: &Status,
        followers: Option<&Followers>,
    ) -> bool {
        status.quorum
            && !cluster.consensus.lacks_majority(followers)
            && !cluster.consensus.is_leader_failing()
    }

    /// `is_reached` says which members answer and have no fault.
    pub(crate) fn judge(
        cluster: &ClusterHandle,
        status: &Status,
        followers: Option<&Followers>,
        is_reached: impl Fn(NodeId) -> bool,
    ) -> Self {
        if Self::is_held(cluster, status, followers) {
            return Self::Held;
        }

        let me = cluster.identity.node_id;
        let since_leader = status
            .leader_contact
            .unwrap_or_else(|| cluster.since.elapsed());
        let just_lost_leader =
            !status.quorum && status.leader != Some(me) && since_leader < ELECTION_MAX;
        if just_lost_leader
            && status.has_majority(is_reached)
            && cluster.consensus.fault(me).is_none()
        {
            Self::Electing
        } else {
            Self::Lost
        }
    }
}
