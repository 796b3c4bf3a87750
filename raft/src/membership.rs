//! Changes the membership of the Raft group, step by step, until it matches the list of nodes in
//! the cluster state. Runs on the leader (docs/adr/0003).

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};

use model::{
    Code, NodeId,
    cluster::{ClusterChange, ClusterOutcome, MemberSecrets, Secret},
};
use openraft::{ChangeMembers, Instant as _, async_runtime::WatchReceiver, metrics::RaftMetrics};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{Command, Consensus, Error, PeerNode, Request, Response, forward::Forwarded, types::Types};

/// How often the membership is compared with the list of nodes, if nothing has changed.
const INTERVAL: Duration = Duration::from_millis(200);
/// The timeout of one step. A failed step is tried again.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the remaining members have to answer before a removal is refused.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(3);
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
    /// Make another node the leader, because the leader itself was removed from the list of nodes.
    TransferLeadership,
    /// Remove a member.
    Remove(u64),
    /// Replace the secrets that these removed nodes know, after they have left the Raft group.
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
        let step = next_step(&consensus, &mut healthy_since);
        let Some(step) = step else { continue };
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
    let metrics = consensus.raft().metrics();
    let metrics = metrics.borrow_watched();
    if metrics.current_leader != Some(metrics.id) || cluster.founding.is_none() {
        healthy_since.clear();
        return None;
    }
    note_health(&metrics, healthy_since);
    // Raft allows one membership change at a time, so the last one must be committed first.
    if metrics.membership_config != metrics.committed_membership_config {
        return None;
    }
    let wanted =
        cluster.nodes.iter().map(|(id, node)| (id.0, PeerNode { address: node.address.clone() })).collect();
    let can_vote = |id: u64| {
        let promote_after = consensus.settings().promote_after;
        healthy_since.get(&id).is_some_and(|since| since.elapsed() >= promote_after)
    };
    let membership = metrics.membership_config.membership();
    let leaving: Vec<NodeId> = cluster.leaving.keys().copied().collect();
    decide(metrics.id, &wanted, &leaving, membership, can_vote)
}

fn decide(
    me: u64,
    wanted: &BTreeMap<u64, PeerNode>,
    leaving: &[NodeId],
    membership: &crate::types::Membership,
    can_vote: impl Fn(u64) -> bool,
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
    // Other nodes come first, because a leader that was removed from the list can still remove
    // them.
    let mut removed: Vec<u64> = removed.collect();
    removed.sort_unstable_by_key(|id| *id == me);
    match removed.first() {
        Some(id) if *id == me && voters.len() > 1 => Some(Step::TransferLeadership),
        Some(id) if *id == me => None,
        Some(id) => Some(Step::Remove(*id)),
        None => None,
    }
}

/// Updates the time since which each learner has been up to date without interruption.
fn note_health(metrics: &Metrics, healthy_since: &mut HashMap<u64, Instant>) {
    let last = metrics.last_log_index.unwrap_or_default();
    let learners: BTreeSet<u64> = metrics.membership_config.membership().learner_ids().collect();
    healthy_since.retain(|id, _| learners.contains(id));
    for id in learners {
        let matched = metrics.replication.as_ref().and_then(|all| all.get(&id)?.as_ref().map(|id| id.index));
        let heard = metrics.heartbeat.as_ref().and_then(|all| all.get(&id)?.as_ref().map(|at| at.elapsed()));
        let current = matched.is_some_and(|index| index + LAG_MAX >= last);
        if current && heard.is_some_and(|ago| ago < Duration::from_secs(2)) {
            healthy_since.entry(id).or_insert_with(Instant::now);
        } else {
            healthy_since.remove(&id);
        }
    }
}

async fn run_step(consensus: &Consensus, step: Step) -> Result<(), String> {
    let raft = consensus.raft();
    let changed = match step {
        Step::Learn(id, node) => raft.add_learner(id, node, false).await,
        Step::Move(id, node) => {
            raft.change_membership(ChangeMembers::SetNodes(BTreeMap::from([(id, node)])), true).await
        }
        Step::Promote(id) => {
            raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::from([id])), true).await
        }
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
            let released = consensus.proposer().request(request, STEP_TIMEOUT).await;
            return released.map(drop).map_err(|error| format!("{error:?}"));
        }
        Step::TransferLeadership => {
            return transfer(consensus, None, STEP_TIMEOUT)
                .await
                .map(drop)
                .map_err(|error| error.to_string());
        }
    };
    changed.map(drop).map_err(|error| error.to_string())
}

/// 256 random bits: 64 hexadecimal digits.
fn secret() -> Secret<String> {
    let mut bytes = [0; 32];
    aws_lc_rs::rand::fill(&mut bytes).expect("AWS-LC aborts the process if it has no randomness");
    Secret(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// On the leader: makes a change to the replicated state of the cluster. When this returns, a
/// removed node has left the Raft group, which may need it until then, and the secrets that it
/// knows are replaced.
pub(crate) async fn change_cluster(
    consensus: &Consensus,
    request: Request,
    timeout: Duration,
) -> Result<Response, Forwarded> {
    let until = Instant::now() + timeout;
    let removed = match &request.command {
        Command::Cluster(ClusterChange::Remove { node_id }) => Some(*node_id),
        _ => None,
    };
    let joining = match &request.command {
        Command::Cluster(ClusterChange::Admit { feature_level, .. }) => Some(*feature_level),
        _ => None,
    };
    if let Some(node) = removed {
        wait_for_majority_without(consensus, node, timeout.min(MAJORITY_TIMEOUT)).await?;
    }
    let left = until.saturating_duration_since(Instant::now());
    let response = consensus.proposer().request(request, left).await?;
    if let (Some(level), Response::Cluster(ClusterOutcome::Admitted(node))) = (joining, &response) {
        consensus.levels().set(*node, level);
    }
    match (removed, &response) {
        (Some(node), Response::Cluster(ClusterOutcome::Done)) => {
            let out = tokio::time::timeout_at(until, wait_until_released(consensus, node)).await;
            // The next leader continues the removal and knows its outcome.
            out.unwrap_or(Err(Forwarded::Lost)).map(|()| response)
        }
        _ => Ok(response),
    }
}

/// Waits until most voters other than `node` have answered a new heartbeat. Otherwise the removal of
/// `node` would leave the cluster without a quorum.
async fn wait_for_majority_without(
    consensus: &Consensus,
    node: NodeId,
    timeout: Duration,
) -> Result<(), Forwarded> {
    let (start, mut watched) = (Instant::now(), consensus.raft().metrics());
    loop {
        let (cluster, metrics) = (consensus.cluster().borrow().clone(), watched.borrow_watched().clone());
        if metrics.current_leader != Some(metrics.id) {
            return Err(Forwarded::NotReady);
        }
        let is_voter = |id: &NodeId| metrics.membership_config.voter_ids().any(|voter| voter == id.0);
        let mut others: Vec<NodeId> = cluster.nodes.keys().copied().filter(|id| *id != node).collect();
        // If the only voter leaves, the learners take its place.
        if others.iter().any(is_voter) {
            others.retain(is_voter);
        }
        let has_answered = |id: &NodeId| {
            let at = metrics.heartbeat.as_ref().and_then(|all| all.get(&id.0)?.as_ref());
            id.0 == metrics.id || at.is_some_and(|at| at.elapsed() <= start.elapsed())
        };
        let silent: Vec<String> =
            others.iter().filter(|id| !has_answered(id)).map(NodeId::to_string).collect();
        let loses_voter = cluster.nodes.contains_key(&node) && is_voter(&node);
        if !loses_voter || silent.is_empty() || 2 * silent.len() < others.len() {
            return Ok(());
        }
        if start.elapsed() >= timeout && !consensus.status().quorum {
            return Err(Forwarded::NotReady);
        }
        if start.elapsed() >= timeout {
            let reason = format!(
                "without node {node}, the cluster would have no quorum. First start or remove the nodes that don't \
                 answer: {}",
                silent.join(", ")
            );
            return Err(Error::Refused { code: Code::Conflict, reason }.into());
        }
        if let Ok(changed) =
            tokio::time::timeout_at(start + timeout, WatchReceiver::changed(&mut watched)).await
        {
            changed.map_err(|_| Forwarded::NotReady)?;
        }
    }
}

/// Waits until a removed node has left the Raft group and the secrets that it knows are replaced.
async fn wait_until_released(consensus: &Consensus, node: NodeId) -> Result<(), Forwarded> {
    let mut watched = consensus.raft().metrics();
    let mut cluster = consensus.cluster();
    loop {
        {
            let metrics = watched.borrow_watched();
            let is_out = metrics.committed_membership_config.membership().get_node(&node.0).is_none();
            if is_out && !cluster.borrow_and_update().leaving.contains_key(&node) {
                return Ok(());
            }
            if metrics.current_leader != Some(metrics.id) {
                return Err(Forwarded::Lost);
            }
        }
        tokio::select! {
            changed = WatchReceiver::changed(&mut watched) => changed.map_err(|_| Forwarded::Lost)?,
            changed = cluster.changed() => changed.map_err(|_| Forwarded::Lost)?,
        }
    }
}

/// On the leader: transfers the leadership to the voter `to`. With `None`, to the voter with the
/// newest log that is not being removed.
pub(crate) async fn transfer(
    consensus: &Consensus,
    to: Option<NodeId>,
    timeout: Duration,
) -> Result<NodeId, Forwarded> {
    let me = consensus.identity().node_id;
    let refused = |code, reason: String| Err(Forwarded::Failed(Error::Refused { code, reason }));
    let metrics = consensus.raft().metrics().borrow_watched().clone();
    if metrics.current_leader != Some(me.0) {
        return Err(Forwarded::NotReady);
    }
    let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
    let matched =
        |id: u64| metrics.replication.as_ref().and_then(|all| all.get(&id)?.as_ref().map(|id| id.index));
    let stays = |id: &u64| consensus.cluster().borrow().nodes.contains_key(&NodeId(*id));
    let to = match to {
        Some(to) if to == me => return Ok(me),
        Some(to) if voters.contains(&to.0) => to,
        Some(to) => {
            return refused(Code::Invalid, format!("node {to} has no vote, so it can't become the leader"));
        }
        None => {
            let others = voters.iter().filter(|id| **id != me.0 && stays(id));
            match others.max_by_key(|id| matched(**id)) {
                Some(id) => NodeId(*id),
                None => {
                    return refused(
                        Code::Conflict,
                        "no other node has a vote, so none can become the leader".into(),
                    );
                }
            }
        }
    };
    let until = Instant::now() + timeout;
    let mut watched = consensus.raft().metrics();
    let asked = consensus.raft().trigger().transfer_leader(to.0).await;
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
    use crate::types::Membership;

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
            decide(1, &wanted(want), &[], &membership(voters, learners), |_| can_vote)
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
    fn secrets_are_replaced_once_the_group_has_released_a_removed_node() {
        let step =
            |voters: &[u64]| decide(1, &wanted(&[1]), &[NodeId(5)], &membership(voters, &[]), |_| true);
        assert_eq!(step(&[1, 5]), Some(Step::Remove(5)));
        assert_eq!(step(&[1]), Some(Step::Release(vec![NodeId(5)])));
    }

    #[test]
    fn a_new_address_of_a_member_is_stored() {
        let wanted = BTreeMap::from([(1, node("b"))]);
        assert_eq!(decide(1, &wanted, &[], &membership(&[1], &[]), |_| true), Some(Step::Move(1, node("b"))));
    }
}
