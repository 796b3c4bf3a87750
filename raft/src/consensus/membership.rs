//! Changes the membership of the Raft group, step by step, until it matches the list of nodes in
//! the cluster state. Runs on the leader (docs/adr/0003).

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

use model::{
    Code, NodeId,
    cluster::{ClusterChange, MemberSecrets, Secret},
};
use openraft::{ChangeMembers, Instant as _, async_runtime::WatchReceiver, metrics::RaftMetrics};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{
    Error,
    consensus::{Consensus, forward::ForwardError, proposer::Conditions},
    state::types::{Command, PeerNode, Request, Types},
};

/// How often the membership is compared with the list of nodes, if nothing has changed.
const INTERVAL: Duration = Duration::from_millis(200);
/// The timeout of one step. A failed step is tried again.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// The time without a response after which the leader counts a member as silent.
const SILENT_AFTER: Duration = Duration::from_secs(2);
/// A learner that is at most this many entries behind counts as up to date.
const LAG_MAX: u64 = 100;

type Metrics = RaftMetrics<Types>;

/// One change of the membership.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Send the log to a new node, which has no vote yet.
    Learn(u64, PeerNode),
    /// Store the new address of a member.
    Move(u64, PeerNode),
    /// Give a learner a vote.
    Promote(u64),
    /// Leave a joint configuration, after the second half of a change has failed.
    LeaveJoint,
    /// Make another node the leader, because the leader itself was removed from the list of nodes.
    TransferLeadership,
    /// Remove a member.
    Remove(u64),
    /// Rotate the secrets that these removed nodes know, after they have left the Raft group.
    Release(Vec<NodeId>),
}

/// Runs until `stop` is cancelled. Does nothing unless this node is the leader.
pub(crate) async fn reconcile(consensus: Consensus, stop: CancellationToken) {
    let mut cluster = consensus.cluster();
    let mut healthy_since = HashMap::new();
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = cluster.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(INTERVAL) => {}
        }
        let Some(step) = next_step(&consensus, &mut healthy_since) else { continue };
        tracing::info!(?step, "changing the Raft membership");
        let result = tokio::time::timeout(STEP_TIMEOUT, run_step(&consensus, step)).await;
        if let Err(error) = result.unwrap_or_else(|_| Err("timed out".into())) {
            tracing::warn!(%error, "a change of the Raft membership failed; it is tried again");
        }
    }
}

fn next_step(consensus: &Consensus, healthy_since: &mut HashMap<u64, Instant>) -> Option<Step> {
    let cluster = consensus.cluster();
    let cluster = cluster.borrow();
    let metrics = consensus.inner.raft.metrics();
    let metrics = metrics.borrow_watched();
    if metrics.current_leader != Some(metrics.id) || cluster.founding.is_none() {
        healthy_since.clear();
        return None;
    }
    track_health(&metrics, healthy_since);
    // Raft allows one membership change at a time, so the last one must be committed first.
    if metrics.membership_config != metrics.committed_membership_config {
        return None;
    }
    let wanted =
        cluster.nodes.iter().map(|(id, node)| (id.0, PeerNode { address: node.address.clone() })).collect();
    let can_vote = |id: u64| {
        let promote_after = consensus.inner.settings.promote_after;
        healthy_since.get(&id).is_some_and(|since| since.elapsed() >= promote_after)
    };
    let membership = metrics.membership_config.membership();
    let leaving: Vec<NodeId> = cluster.leaving.keys().copied().collect();
    decide(metrics.id, &wanted, &leaving, membership, can_vote, |id| is_answering(&metrics, id))
}

fn decide(
    me: u64,
    wanted: &BTreeMap<u64, PeerNode>,
    leaving: &[NodeId],
    membership: &crate::state::types::Membership,
    can_vote: impl Fn(u64) -> bool,
    is_answering: impl Fn(u64) -> bool,
) -> Option<Step> {
    let released = leaving.iter().copied().filter(|id| membership.get_node(&id.0).is_none());
    let released: Vec<NodeId> = released.collect();
    if !released.is_empty() {
        return Some(Step::Release(released));
    }
    for (id, node) in wanted {
        match membership.get_node(id) {
            None => return Some(Step::Learn(*id, node.clone())),
            Some(known) if known != node => return Some(Step::Move(*id, node.clone())),
            Some(_) => {}
        }
    }
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    if let Some(id) = wanted.keys().find(|id| !voters.contains(id) && can_vote(**id)) {
        return Some(Step::Promote(*id));
    }
    let removed = membership.nodes().map(|(id, _)| *id).filter(|id| !wanted.contains_key(id));
    // Remove silent nodes first, because the quorum may need the nodes that answer. Remove the
    // leader last, because it performs the removals.
    let mut removed: Vec<u64> = removed.collect();
    removed.sort_by_key(|id| (*id == me, is_answering(*id)));
    let has_quorum_without = |id: u64| {
        let others = || voters.iter().filter(|voter| **voter != id);
        2 * others().filter(|voter| is_answering(**voter)).count() > others().count()
    };
    match removed.first() {
        Some(id) if *id == me && voters.len() > 1 => Some(Step::TransferLeadership),
        Some(id) if *id == me => None,
        Some(id) => has_quorum_without(*id).then_some(Step::Remove(*id)),
        None => (membership.get_joint_config().len() > 1).then_some(Step::LeaveJoint),
    }
}

/// On the leader: true for the leader itself, and for members that have answered it lately.
fn is_answering(metrics: &Metrics, id: u64) -> bool {
    let heard = metrics.heartbeat.as_ref().and_then(|all| all.get(&id)?.as_ref());
    id == metrics.id || heard.is_some_and(|at| at.elapsed() < SILENT_AFTER)
}

/// On the leader: the index of the last entry that a member is known to have.
fn matched_index(metrics: &Metrics, id: u64) -> Option<u64> {
    Some(metrics.replication.as_ref()?.get(&id)?.as_ref()?.index)
}

/// Updates the time since which each learner has been up to date without interruption.
fn track_health(metrics: &Metrics, healthy_since: &mut HashMap<u64, Instant>) {
    let last = metrics.last_log_index.unwrap_or_default();
    let learners: BTreeSet<u64> = metrics.membership_config.membership().non_write_voter_ids().collect();
    healthy_since.retain(|id, _| learners.contains(id));
    for id in learners {
        let current = matched_index(metrics, id).is_some_and(|index| index + LAG_MAX >= last);
        if current && is_answering(metrics, id) {
            healthy_since.entry(id).or_insert_with(Instant::now);
        } else {
            healthy_since.remove(&id);
        }
    }
}

async fn run_step(consensus: &Consensus, step: Step) -> Result<(), String> {
    let raft = &consensus.inner.raft;
    let changed = match step {
        Step::Learn(id, node) => raft.add_learner(id, node, false).await,
        Step::Move(id, node) => {
            raft.change_membership(ChangeMembers::SetNodes(BTreeMap::from([(id, node)])), true).await
        }
        Step::Promote(id) => {
            raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::from([id])), true).await
        }
        Step::LeaveJoint => raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), true).await,
        Step::Remove(id) => {
            let metrics = raft.metrics().borrow_watched().clone();
            let ids = BTreeSet::from([id]);
            if metrics.membership_config.voter_ids().any(|voter| voter == id) {
                raft.change_membership(ChangeMembers::RemoveVoters(ids), false).await
            } else {
                raft.change_membership(ChangeMembers::RemoveNodes(ids), false).await
            }
        }
        Step::Release(node_ids) => {
            let secrets = MemberSecrets { gossip: secret(), tickets: secret() };
            let release = ClusterChange::Release { node_ids, secrets };
            let request = Request::new("membership", Command::Cluster(release));
            let released = consensus.proposer().request(request, Conditions::default(), STEP_TIMEOUT).await;
            return released.map(drop).map_err(|error| format!("{error:?}"));
        }
        Step::TransferLeadership => {
            let transferred = transfer(consensus, None, STEP_TIMEOUT).await;
            return transferred.map(drop).map_err(|error| error.to_string());
        }
    };
    changed.map(drop).map_err(|error| error.to_string())
}

/// 256 random bits: 64 hexadecimal digits.
fn secret() -> Secret<String> {
    let mut bytes = [0; 32];
    aws_lc_rs::rand::fill(&mut bytes).expect("AWS-LC aborts the process if it has no randomness");
    Secret(base::hex::encode(&bytes))
}

/// On the leader: transfers the leadership to the voter `to`. With `None`, to the voter with the
/// newest log that is not being removed.
pub(crate) async fn transfer(
    consensus: &Consensus,
    to: Option<NodeId>,
    timeout: Duration,
) -> Result<NodeId, ForwardError> {
    let me = consensus.identity().node_id;
    let refused = |code, reason: &str| Error::Refused { code, reason: reason.to_owned() };
    let metrics = consensus.inner.raft.metrics().borrow_watched().clone();
    if metrics.current_leader != Some(me.0) {
        return Err(ForwardError::NotReady);
    }
    let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
    let stays = |id: &u64| consensus.cluster().borrow().nodes.contains_key(&NodeId(*id));
    let to = match to {
        Some(to) if to == me => return Ok(me),
        Some(to) if voters.contains(&to.0) => to,
        Some(to) => {
            let reason = format!("node {to} has no vote, so it can't become the leader");
            return Err(refused(Code::Invalid, &reason).into());
        }
        None => {
            let others = voters.iter().filter(|id| **id != me.0 && stays(id));
            let rank = |id: u64| (consensus.fault(NodeId(id)).is_none(), matched_index(&metrics, id));
            let none = || refused(Code::Conflict, "no other node has a vote, so none can become the leader");
            NodeId(*others.max_by_key(|id| rank(**id)).ok_or_else(none)?)
        }
    };
    let until = Instant::now() + timeout;
    let mut watched = consensus.inner.raft.metrics();
    let asked = consensus.inner.raft.trigger().transfer_leader(to.0).await;
    asked.map_err(|error| Error::Fatal(error.to_string()))?;
    loop {
        if let Some(leader) = watched.borrow_watched().current_leader.filter(|leader| *leader != me.0) {
            return Ok(NodeId(leader));
        }
        match tokio::time::timeout_at(until, WatchReceiver::changed(&mut watched)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(Error::Fatal("consensus has ended".into()).into()),
            Err(_) => return Err(Error::TimedOut(timeout).into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::types::Membership;

    fn node(address: &str) -> PeerNode {
        PeerNode { address: address.into() }
    }

    fn membership(voters: &[u64], learners: &[u64]) -> Membership {
        let nodes = voters.iter().chain(learners).map(|id| (*id, node("a"))).collect::<BTreeMap<_, _>>();
        Membership::new(vec![voters.iter().copied().collect()], nodes).unwrap()
    }

    fn wanted(ids: &[u64]) -> BTreeMap<u64, PeerNode> {
        ids.iter().map(|id| (*id, node("a"))).collect()
    }

    #[test]
    fn steps_lead_from_the_membership_to_the_list_of_nodes() {
        let step = |want: &[u64], voters: &[u64], learners: &[u64], can_vote: bool| {
            decide(1, &wanted(want), &[], &membership(voters, learners), |_| can_vote, |_| true)
        };
        assert_eq!(step(&[1], &[1], &[], true), None);
        assert_eq!(step(&[1, 5], &[1], &[], true), Some(Step::Learn(5, node("a"))));
        assert_eq!(step(&[1, 5], &[1], &[5], false), None);
        assert_eq!(step(&[1, 5], &[1], &[5], true), Some(Step::Promote(5)));
        assert_eq!(step(&[1], &[1, 5], &[], true), Some(Step::Remove(5)));
        assert_eq!(step(&[5], &[1, 5], &[], true), Some(Step::TransferLeadership));
        assert_eq!(step(&[5], &[1, 5, 6], &[], true), Some(Step::Remove(6)));
        assert_eq!(step(&[], &[1], &[], true), None);
    }

    #[test]
    fn an_interrupted_promotion_is_finished() {
        let joint = Membership::new(vec![[1, 5].into(), [1, 5, 9].into()], wanted(&[1, 5, 9])).unwrap();
        assert_eq!(decide(1, &wanted(&[1, 5, 9]), &[], &joint, |_| false, |_| true), Some(Step::LeaveJoint));
    }

    #[test]
    fn no_step_loses_the_quorum() {
        let step = |want: &[u64], voters: &[u64]| {
            decide(1, &wanted(want), &[], &membership(voters, &[]), |_| true, |id| id != 9)
        };
        assert_eq!(step(&[1], &[1, 5, 9]), Some(Step::Remove(9)));
        assert_eq!(step(&[1, 9], &[1, 5, 9]), None);
        assert_eq!(step(&[1, 6, 9], &[1, 5, 6, 9]), Some(Step::Remove(5)));
    }

    #[test]
    fn secrets_are_replaced_once_the_group_has_released_a_removed_node() {
        let step = |voters: &[u64]| {
            decide(1, &wanted(&[1]), &[NodeId(5)], &membership(voters, &[]), |_| true, |_| true)
        };
        assert_eq!(step(&[1, 5]), Some(Step::Remove(5)));
        assert_eq!(step(&[1]), Some(Step::Release(vec![NodeId(5)])));
    }

    #[test]
    fn a_new_address_of_a_member_is_stored() {
        let wanted = BTreeMap::from([(1, node("b"))]);
        assert_eq!(
            decide(1, &wanted, &[], &membership(&[1], &[]), |_| true, |_| true),
            Some(Step::Move(1, node("b")))
        );
    }
}
