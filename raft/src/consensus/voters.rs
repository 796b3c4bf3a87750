//! Chooses the members that vote (docs/adr/0095). [`choose`] is a pure function.
//! [`super::membership`] carries out its choice.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    NodeId,
    cluster::{Cluster, Presence},
};

/// How well a member can take part in a quorum. Better values come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fitness {
    /// It has been up to date for `promote_after`.
    Stable,
    /// It is up to date. It may replace a voter, but is no reason to change healthy voters.
    Current,
    /// It lags, or has missed some heartbeats. It keeps a vote, but gets none.
    Late,
    /// It is shutting down, can't store changes, or has been silent for long. It keeps a vote only
    /// if no other member can take it.
    Lost,
}

/// A member that may be chosen.
struct Candidate<'a> {
    id: NodeId,
    zone: &'a str,
    votes: bool,
    fitness: Fitness,
}

impl Candidate<'_> {
    /// Lower ranks are chosen first. Within a rank, zones decide.
    fn rank(&self) -> Fitness {
        if self.votes && self.fitness != Fitness::Lost { Fitness::Stable } else { self.fitness }
    }
}

/// Returns the members that should vote, given the present `voters`. Keeps these if no member may
/// vote. A healthy voter loses its vote only to reduce the number of voters, or to spread them
/// over more zones.
pub(super) fn choose(
    cluster: &Cluster,
    voters: &BTreeSet<NodeId>,
    leader: Option<NodeId>,
    fitness: impl Fn(NodeId) -> Fitness,
) -> BTreeSet<NodeId> {
    let eligible = cluster.nodes.iter().filter(|(_, node)| !node.voting.never_votes);
    let mut candidates: Vec<Candidate<'_>> = eligible
        .map(|(id, node)| Candidate {
            id: *id,
            zone: &node.voting.zone,
            votes: voters.contains(id),
            fitness: if node.presence == Presence::Running { fitness(*id) } else { Fitness::Lost },
        })
        .filter(|candidate| candidate.votes || candidate.fitness <= Fitness::Current)
        .collect();
    let (mut chosen, mut by_zone) = (BTreeSet::new(), BTreeMap::<&str, usize>::new());
    for _ in 0..count(&candidates, voters.len(), cluster.voters_max()) {
        let order = |one: &Candidate<'_>| {
            let in_zone = by_zone.get(one.zone).copied().unwrap_or(0);
            (one.rank(), in_zone, !one.votes, Some(one.id) != leader, one.fitness, one.id)
        };
        let Some(at) = (0..candidates.len()).min_by_key(|at| order(&candidates[*at])) else { break };
        let best = candidates.swap_remove(at);
        *by_zone.entry(best.zone).or_default() += 1;
        chosen.insert(best.id);
    }
    if chosen.is_empty() { voters.clone() } else { chosen }
}

/// Returns the number of voters that tolerates most further failures, and the larger of two equal
/// ones. It is odd, because a fourth or sixth voter tolerates no more. Failures never bring it
/// below three, so that a change is always stored on two machines.
fn count(candidates: &[Candidate<'_>], voters: usize, voters_max: usize) -> usize {
    let ranked = |rank| candidates.iter().filter(|candidate| candidate.rank() == rank).count();
    let healthy = candidates.len() - ranked(Fitness::Lost);
    let proven = candidates.len() - ranked(Fitness::Current);
    let possible = candidates.len().min(voters.max(proven)).min(voters_max);
    if possible <= 3 {
        return possible;
    }
    let useful = possible.min(healthy + 1).max(3);
    useful - (1 - useful % 2)
}

#[cfg(test)]
mod tests;
