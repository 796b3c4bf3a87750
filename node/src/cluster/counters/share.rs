//! The share of the limits that the nodes on one side of a partition may admit (docs/adr/0095).

use std::collections::BTreeSet;

use model::NodeId;
use raft::Consensus;

/// The roles of the members.
#[derive(Debug, Default)]
pub(crate) struct Roles {
    /// The members with a vote. Empty while this node does not know them.
    pub(crate) voters: Vec<NodeId>,
    /// The members that have shut down gracefully.
    pub(crate) stopped: Vec<NodeId>,
}

impl Roles {
    /// Reads the roles as this node knows them.
    pub(crate) fn read(consensus: &Consensus) -> Self {
        let cluster = consensus.cluster().borrow().clone();
        let stopped = cluster.nodes.keys().copied().filter(|id| cluster.is_stopped(*id)).collect();
        Self { voters: consensus.status().voters, stopped }
    }

    /// True if the member votes. While the voters are unknown, all members count as voters.
    pub(crate) fn votes(&self, id: NodeId) -> bool {
        self.voters.is_empty() || self.voters.contains(&id)
    }

    /// True if the member has shut down gracefully, and has not announced a start since.
    pub(crate) fn is_stopped(&self, id: NodeId) -> bool {
        self.stopped.contains(&id)
    }

    /// Returns how many nodes share the limits, and the fraction of the limits that they may admit
    /// together. `is_reached` says whose datagrams arrive. Silent members that have shut down
    /// gracefully don't count.
    ///
    /// The side with most of the voters may admit the full limits, however many other members are
    /// missing. Another side gets a share in proportion to its size, and both sides together exceed
    /// a limit by at most this share. Whether Raft has a leader does not matter here: gossip and
    /// Raft use separate connections, and one can fail without the other.
    pub(super) fn share(
        &self,
        me: NodeId,
        members: &BTreeSet<NodeId>,
        is_reached: impl Fn(NodeId) -> bool,
    ) -> (u32, f32) {
        let (mut reached, mut all, mut reached_voters, mut voters) = (0_u32, 0_u32, 0_u32, 0_u32);
        for id in members.iter().copied().filter(|id| *id != me).chain([me]) {
            let is_reached = id == me || is_reached(id);
            if !is_reached && self.is_stopped(id) {
                continue;
            }
            let votes = self.votes(id);
            all += 1;
            reached += u32::from(is_reached);
            voters += u32::from(votes);
            reached_voters += u32::from(votes && is_reached);
        }
        (reached, if 2 * reached_voters > voters { 1.0 } else { reached as f32 / all as f32 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The share of the first node in `side`. The nodes 1 to 3 vote.
    fn share(members: u64, stopped: &[u64], side: &[u64]) -> (u32, f32) {
        let stopped = stopped.iter().copied().map(NodeId).collect();
        let roles = Roles { voters: (1..=3).map(NodeId).collect(), stopped };
        roles.share(NodeId(side[0]), &(1..=members).map(NodeId).collect(), |id| side.contains(&id.0))
    }

    #[test]
    fn the_side_with_most_voters_admits_full_limits_and_another_its_share() {
        assert_eq!(share(3, &[], &[1, 2]), (2, 1.0));
        assert_eq!(share(3, &[], &[3]), (1, 1.0 / 3.0));
        assert_eq!(share(12, &[], &[4, 1, 2]), (3, 1.0));
        assert_eq!(share(12, &[], &[3, 5, 6, 7, 8, 9, 10, 11, 12]), (9, 0.75));
    }

    #[test]
    fn a_member_that_has_stopped_takes_no_share_until_it_is_heard() {
        assert_eq!(share(3, &[2, 3], &[1]), (1, 1.0));
        assert_eq!(share(6, &[5, 6], &[4]), (1, 0.25));
        assert_eq!(share(5, &[1, 2, 3], &[4, 5]), (2, 1.0));
        assert_eq!(share(3, &[2, 3], &[1, 2]), (2, 1.0));
        assert_eq!(share(3, &[3], &[3]), (1, 1.0 / 3.0));
    }
}
