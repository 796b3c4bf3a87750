//! The state of the Raft group as this node sees it: its leader, its members, and when the leader
//! was last heard.

use std::{collections::BTreeSet, time::Duration};

use model::{NodeId, cluster::Cluster};
use openraft::{Instant as _, async_runtime::WatchReceiver};
use tokio::time::Instant;

use super::{
    Consensus,
    failover::Contact,
    voters::{self, Fitness},
};
use crate::state::types::Vote;

/// The role of this node in the Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The node is the leader.
    Leader,
    /// The node is a follower with a vote.
    Voter,
    /// The node receives the log, but has no vote.
    Learner,
}

/// The state of the Raft group as this node sees it.
#[derive(Debug, Clone)]
pub struct Status {
    /// This node's role.
    pub role: Role,
    /// The leader, if this node knows one.
    pub leader: Option<NodeId>,
    /// The current term.
    pub term: u64,
    /// Index of the last entry in the log.
    pub last_log_index: Option<u64>,
    /// Index of the last entry that is applied here.
    pub applied_index: Option<u64>,
    /// The members with a vote.
    pub voters: Vec<NodeId>,
    /// The voter sets, each of which needs a majority. There are two during joint consensus.
    pub voter_sets: Vec<BTreeSet<NodeId>>,
    /// The members without a vote.
    pub learners: Vec<NodeId>,
    /// True if the leader has heard from a majority lately, or a follower from the leader.
    pub quorum: bool,
    /// How long ago this node last heard from a leader. `None` if it never did, zero on the leader
    /// itself.
    pub leader_contact: Option<Duration>,
    /// How long ago the leader last heard from a majority, or another node from a leader. `None` if
    /// this node never did.
    pub quorum_contact: Option<Duration>,
}

impl Status {
    /// Returns the term if this node is the leader and has a quorum.
    pub fn leading_term(&self) -> Option<u64> {
        (self.role == Role::Leader && self.quorum).then_some(self.term)
    }

    /// True if `agrees` holds for a majority of each voter set.
    pub fn has_majority(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        self.voter_sets.iter().all(|voters| {
            let agreeing = voters.iter().filter(|voter| agrees(**voter)).count();
            agreeing >= majority_of(voters)
        })
    }

    /// Returns how many more voters may fail before the quorum is lost. `is_reached` says which
    /// voters are reachable now.
    pub fn tolerates(&self, is_reached: impl Fn(NodeId) -> bool) -> usize {
        let spare_voters = |voters: &BTreeSet<NodeId>| {
            let reached = voters.iter().filter(|voter| is_reached(**voter)).count();
            reached.saturating_sub(majority_of(voters))
        };
        self.voter_sets.iter().map(spare_voters).min().unwrap_or(0)
    }

    /// Returns whether the reachable voters keep a quorum if any one zone fails. Returns `None` if
    /// no member has a zone.
    pub fn tolerates_zone(
        &self,
        cluster: &Cluster,
        is_reached: impl Fn(NodeId) -> bool,
    ) -> Option<bool> {
        // The members without a zone count as one zone, with an empty name.
        let zone_of = |id: NodeId| {
            cluster
                .nodes
                .get(&id)
                .map_or("", |node| node.voting.zone.as_str())
        };
        let has_zones = cluster.nodes.keys().any(|id| !zone_of(*id).is_empty());
        if !has_zones {
            return None;
        }

        let survives_zone_loss = |voter: NodeId| {
            let lost_zone = zone_of(voter);
            self.has_majority(|id| is_reached(id) && zone_of(id) != lost_zone)
        };
        Some(self.quorum && self.voters.iter().copied().all(survives_zone_loss))
    }
}

/// Returns the size of the smallest majority.
fn majority_of(voters: &BTreeSet<NodeId>) -> usize {
    voters.len() / 2 + 1
}

impl Consensus {
    /// The state of the Raft group as this node sees it.
    pub fn status(&self) -> Status {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let me = self.identity().node_id;
        let membership = metrics.membership_config.membership();
        let mut voters: Vec<_> = membership.voter_ids().map(NodeId).collect();
        voters.sort_unstable();
        voters.dedup();

        let since_leader = self.leader_silent_for();
        let since_quorum_ack = metrics.last_quorum_acked.map(|at| at.elapsed());
        let is_recent = |ago: Duration| ago <= self.inner.settings.election_max;
        let is_only_voter = voters == [me];
        let has_lease = is_only_voter || since_quorum_ack.is_some_and(is_recent);

        let mut leader = metrics.current_leader.map(NodeId);
        // A leader whose disk hangs can't store a new vote, so its metrics would still name it as
        // the leader.
        if leader == Some(me) && !has_lease && self.inner.health.is_stalled() {
            leader = None;
        }

        let role = if leader == Some(me) {
            Role::Leader
        } else if voters.contains(&me) {
            Role::Voter
        } else {
            Role::Learner
        };
        let (leader_contact, quorum_contact) = match role {
            Role::Leader => (Some(Duration::ZERO), since_quorum_ack),
            Role::Voter | Role::Learner => (since_leader, since_leader),
        };
        let voter_sets = membership
            .get_joint_config()
            .iter()
            .map(|set| set.iter().copied().map(NodeId).collect())
            .collect();

        Status {
            role,
            leader,
            term: metrics.current_term,
            last_log_index: metrics.last_log_index,
            applied_index: metrics.last_applied.as_ref().map(|id| id.index),
            learners: membership.non_write_voter_ids().map(NodeId).collect(),
            quorum: leader.is_some() && (is_only_voter || quorum_contact.is_some_and(is_recent)),
            voters,
            voter_sets,
            leader_contact,
            // A new leader may have no acknowledgement yet, but has heard from its predecessor.
            quorum_contact: quorum_contact.or(since_leader),
        }
    }

    /// Records that this node has accepted a message of the leader with this vote.
    pub(crate) fn record_leader_contact(&self, vote: Vote) {
        let now = Instant::now();
        let settings = &self.inner.settings;
        self.inner
            .contact
            .send_modify(|last| *last = Some(Contact::after(*last, vote, now, settings)));
    }

    /// Returns the members that the leader will choose as voters, if those for which `is_healthy`
    /// is true stay healthy.
    pub fn planned_voters(&self, is_healthy: impl Fn(NodeId) -> bool) -> BTreeSet<NodeId> {
        let cluster = self.cluster().borrow().clone();
        let mut status = self.status();
        let newest_voters = status.voter_sets.pop().unwrap_or_default();
        let fitness = |id| {
            if is_healthy(id) {
                Fitness::Stable
            } else {
                Fitness::Lost
            }
        };
        voters::choose(&cluster, &newest_voters, status.leader, fitness)
    }

    /// How long ago this node last heard from a leader; `None` if it never did.
    pub(super) fn leader_silent_for(&self) -> Option<Duration> {
        self.inner
            .contact
            .borrow()
            .map(|contact| contact.at.elapsed())
    }

    /// True if this node was removed from its cluster, according to the applied state or to the
    /// other members.
    pub fn was_removed_itself(&self) -> bool {
        self.was_removed(self.identity().node_id) || self.inner.directory.is_removed_itself()
    }

    /// True if the Raft group, as this node knows it, contains `node`, with a vote or without.
    #[cfg(test)]
    pub(crate) fn is_in_group(&self, node: NodeId) -> bool {
        let metrics = self.inner.raft.metrics();
        metrics
            .borrow_watched()
            .membership_config
            .membership()
            .get_node(&node.0)
            .is_some()
    }

    /// True if the removal of `node` is complete, so that the quorum no longer needs it.
    pub fn is_gone(&self, node: NodeId) -> bool {
        let cluster = self.cluster();
        crate::peer::directory::is_gone(
            &cluster.borrow(),
            *self.inner.state_machine.applied().borrow(),
            node,
        )
    }

    /// True if `node` is a former member. The id of a node is the index of the log entry that
    /// admitted it. So a node with an id above the last applied entry may be a member that this
    /// node does not know yet.
    pub(crate) fn was_removed(&self, node: NodeId) -> bool {
        let cluster = self.inner.state_machine.cluster();
        let cluster = cluster.borrow();
        let applied = *self.inner.state_machine.applied().borrow();
        let is_admission_applied = Some(node.0) <= applied;
        cluster.founding.is_some() && is_admission_applied && !cluster.nodes.contains_key(&node)
    }
}
