//! Changes the membership of the Raft group, step by step, until it matches the list of nodes in
//! the cluster state and the choice of voters. Runs on the leader
//! (docs/design/membership.md#the-list-of-members).
//!
//! The steps are: add a node without a vote, change the voters, move the leadership away from a
//! node that leaves, and remove it. Unreachable nodes are removed first, and only if a majority of
//! the remaining voters answers.
//!
//! The leader changes to the whole choice of voters at once, by joint consensus. New voters must
//! first store a blank entry, because a member whose disk has just begun to hang still answers
//! heartbeats. A replacement only has to be up to date, and so do the members that bring the voters
//! to three. Other changes wait for `promote_after`, so a flapping member causes few of them.

mod health;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use model::{
    Code, NodeId,
    cluster::{Cluster, ClusterChange, MemberSecrets, Presence, Secret},
};
use openraft::{ChangeMembers, async_runtime::WatchReceiver, metrics::RaftMetrics};
use tokio::time::Instant;

use self::health::{Tracker, is_answering, matched_index};
use crate::{
    Error,
    consensus::{
        Consensus,
        forward::ForwardError,
        proposer::Conditions,
        voters::{self, Fitness},
    },
    state::types::{Command, Membership, PeerNode, Request, Types},
};

/// How often the leader compares the membership with the list of nodes, if nothing has changed.
const INTERVAL: Duration = Duration::from_millis(200);
/// The timeout of one step. A failed step is tried again.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

type Metrics = RaftMetrics<Types>;

/// One change of the membership.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Send the log to a new node, which has no vote yet.
    Learn(u64, PeerNode),
    /// Store the new address of a member.
    Move(u64, PeerNode),
    /// Make these members the voters, by joint consensus. The former voters stay members.
    SetVoters(BTreeSet<NodeId>),
    /// Make this voter the leader, because the leader itself loses its vote.
    TransferLeadership(NodeId),
    /// Remove a member that has no vote.
    Remove(u64),
    /// Rotate the secrets that these removed nodes know, after they have left the Raft group.
    Release(Vec<NodeId>),
}

/// Takes each step that is due while this node is the leader.
pub(crate) async fn reconcile(consensus: Consensus) {
    let mut cluster = consensus.cluster();
    let mut tracker = Tracker::new(consensus.inner.settings.promote_after);
    loop {
        tokio::select! {
            biased;
            changed = cluster.changed() => if changed.is_err() { return },
            () = until_plan_is_due(&consensus) => {}
        }

        let Some(step) = update_plan(&consensus, &mut tracker) else {
            continue;
        };
        if let Step::SetVoters(voters) = &step {
            // A change of the voters can't be undone if it needs a member that has just crashed,
            // has begun to shut down, or has a disk that hangs. So first confirm that the new
            // voters can store entries, and give up if the plan changes meanwhile.
            let mut is_due = || update_plan(&consensus, &mut tracker).as_ref() == Some(&step);
            let until_obsolete = async {
                while is_due() {
                    tokio::time::sleep(INTERVAL).await;
                }
            };
            let confirmed = tokio::select! {
                biased;
                confirmed = Box::pin(health::confirm_storing(&consensus, voters)) => confirmed,
                () = until_obsolete => None,
            };
            if confirmed.is_none() || !is_due() {
                continue;
            }
        }

        tracing::info!(?step, "changing the Raft membership");
        let running = tokio::time::timeout(STEP_TIMEOUT, Box::pin(run_step(&consensus, step)));
        if let Err(error) = running.await.unwrap_or_else(|_| Err("timed out".into())) {
            tracing::warn!(%error, "a change of the Raft membership failed; it is tried again");
        }
    }
}

/// Waits for [`INTERVAL`], and then until this node is the leader. A former leader does not wait
/// for that before it has withdrawn its dismissals.
async fn until_plan_is_due(consensus: &Consensus) {
    tokio::time::sleep(INTERVAL).await;
    if !consensus.inner.dismissed.borrow().is_empty() {
        return;
    }

    // Unlike the other metrics, these don't change with each heartbeat.
    let mut metrics = consensus.inner.raft.server_metrics();
    let me = consensus.identity().node_id.0;
    loop {
        let leader = metrics.borrow_watched().current_leader;
        if leader == Some(me) || WatchReceiver::changed(&mut metrics).await.is_err() {
            return;
        }
    }
}

/// Updates the tracker, and returns the step that is due. Also publishes the stopped members that
/// may exit: all of them if no step is due, and none otherwise.
fn update_plan(consensus: &Consensus, tracker: &mut Tracker) -> Option<Step> {
    let cluster = consensus.cluster().borrow().clone();
    // Read before the metrics are borrowed, because this borrows them too.
    let faulty: Vec<NodeId> = cluster
        .nodes
        .keys()
        .copied()
        .filter(|id| consensus.fault(*id).is_some())
        .collect();

    let metrics = consensus.inner.raft.metrics();
    let metrics = metrics.borrow_watched();
    let is_leader = metrics.current_leader == Some(metrics.id) && cluster.founding.is_some();
    if is_leader {
        tracker.update(&metrics);
    }

    let mut step = None;
    let mut dismissed = BTreeSet::new();
    // Raft allows one membership change at a time, so the last one must be committed first.
    if is_leader && metrics.membership_config == metrics.committed_membership_config {
        let fitness = |id: NodeId| {
            if faulty.contains(&id) {
                Fitness::Lost
            } else {
                tracker.fitness(&metrics, id.0)
            }
        };
        let membership = metrics.membership_config.membership();
        let can_store = |id: NodeId| is_answering(&metrics, id.0) && !faulty.contains(&id);
        step = plan_step(NodeId(metrics.id), &cluster, membership, fitness, can_store);
        // A member whose fitness is not known yet could still lead to another step.
        if step.is_none() && cluster.serving().all(|id| tracker.is_known(&metrics, id.0)) {
            dismissed = cluster
                .nodes
                .keys()
                .copied()
                .filter(|id| cluster.is_stopped(*id))
                .collect();
        }
    }

    consensus.inner.dismissed.send_if_modified(|published| {
        let is_modified = *published != dismissed;
        *published = dismissed;
        is_modified
    });
    step
}

/// Returns the next step that brings `membership` closer to the nodes of `cluster`.
fn plan_step(
    me: NodeId,
    cluster: &Cluster,
    membership: &Membership,
    fitness: impl Fn(NodeId) -> Fitness,
    is_answering: impl Fn(NodeId) -> bool,
) -> Option<Step> {
    let released: Vec<NodeId> = cluster
        .leaving
        .keys()
        .copied()
        .filter(|id| membership.get_node(&id.0).is_none())
        .collect();
    if !released.is_empty() {
        return Some(Step::Release(released));
    }

    for (id, node) in &cluster.nodes {
        let node = PeerNode {
            address: node.address.clone(),
        };
        match membership.get_node(&id.0) {
            None => return Some(Step::Learn(id.0, node)),
            Some(known) if *known != node => return Some(Step::Move(id.0, node)),
            Some(_) => {}
        }
    }

    // During joint consensus there are two sets, and the last one is the new set.
    let voter_sets = membership.get_joint_config();
    let voters: BTreeSet<NodeId> = voter_sets.last()?.iter().copied().map(NodeId).collect();
    let mut chosen = voters::choose(cluster, &voters, Some(me), fitness);
    let is_joint = voter_sets.len() > 1;
    let needs_change = chosen != voters || is_joint;
    if needs_change && has_quorum(&chosen, &is_answering) {
        let successor = chosen
            .intersection(&voters)
            .copied()
            .find(|id| is_answering(*id) && presence(cluster, *id) == Some(Presence::Running));
        if let Some(successor) = successor
            && !chosen.contains(&me)
        {
            return Some(Step::TransferLeadership(successor));
        }

        // The leader keeps its vote until a chosen voter can succeed it. As an additional voter, it
        // could give its zone half of the votes, so the new voter in that zone waits for the next
        // step.
        if let Some(postponed) = voters::stand_in_for(cluster, &voters, &chosen, me)
            && is_answering(me)
        {
            chosen.remove(&postponed);
        }
        chosen.insert(me);
        if chosen != voters || is_joint {
            return Some(Step::SetVoters(chosen));
        }
    }

    membership
        .non_write_voter_ids()
        .find(|id| !cluster.nodes.contains_key(&NodeId(*id)))
        .map(Step::Remove)
}

fn has_quorum(voters: &BTreeSet<NodeId>, is_answering: &impl Fn(NodeId) -> bool) -> bool {
    let answering = voters.iter().filter(|id| is_answering(**id)).count();
    2 * answering > voters.len()
}

/// Returns the presence of a node, or `None` if the node is not a member.
fn presence(cluster: &Cluster, id: NodeId) -> Option<Presence> {
    cluster.nodes.get(&id).map(|node| node.presence)
}

/// Carries out a step. The error is a text, because it is only logged.
async fn run_step(consensus: &Consensus, step: Step) -> Result<(), String> {
    let raft = &consensus.inner.raft;
    // Members that lose their vote stay in the group as learners.
    let keep_as_learners = true;
    let changed = match step {
        Step::Learn(id, node) => {
            let wait_for_catch_up = false;
            raft.add_learner(id, node, wait_for_catch_up).await
        }
        Step::Move(id, node) => {
            let change = ChangeMembers::SetNodes(BTreeMap::from([(id, node)]));
            raft.change_membership(change, keep_as_learners).await
        }
        Step::SetVoters(voters) => {
            let voters = voters.into_iter().map(|id| id.0).collect();
            raft.change_membership(ChangeMembers::ReplaceAllVoters(voters), keep_as_learners)
                .await
        }
        Step::Remove(id) => {
            let change = ChangeMembers::RemoveNodes(BTreeSet::from([id]));
            let keep_as_learner = false;
            raft.change_membership(change, keep_as_learner).await
        }
        Step::Release(node_ids) => return rotate_secrets(consensus, node_ids).await,
        Step::TransferLeadership(to) => {
            let transferred = transfer(consensus, Some(to), STEP_TIMEOUT).await;
            return transferred.map(drop).map_err(|error| error.to_string());
        }
    };
    changed.map(drop).map_err(|error| error.to_string())
}

/// Commits new shared secrets, which completes the removal of these nodes.
async fn rotate_secrets(consensus: &Consensus, node_ids: Vec<NodeId>) -> Result<(), String> {
    let secrets = MemberSecrets {
        gossip: random_secret(),
        tickets: random_secret(),
    };
    let release = ClusterChange::Release { node_ids, secrets };
    let request = Request::new("membership", Command::Cluster(release));
    let released = consensus
        .proposer()
        .request(request, Conditions::default(), STEP_TIMEOUT)
        .await;
    released.map(drop).map_err(|error| format!("{error:?}"))
}

/// 256 random bits: 64 hexadecimal digits.
fn random_secret() -> Secret<String> {
    let mut bytes = [0; 32];
    aws_lc_rs::rand::fill(&mut bytes).expect("AWS-LC aborts the process if it has no randomness");
    Secret(base::hex::encode(&bytes))
}

/// On the leader: transfers the leadership to the voter `to`. With `None`, to the running voter
/// with the newest log.
pub(crate) async fn transfer(
    consensus: &Consensus,
    to: Option<NodeId>,
    timeout: Duration,
) -> Result<NodeId, ForwardError> {
    let me = consensus.identity().node_id;
    let metrics = consensus.inner.raft.metrics().borrow_watched().clone();
    if metrics.current_leader != Some(me.0) {
        return Err(ForwardError::NotReady);
    }

    let to = match to {
        Some(to) if to == me => return Ok(me),
        Some(to) => {
            check_successor(consensus, &metrics, to).await?;
            to
        }
        None => choose_successor(consensus, &metrics)?,
    };

    let deadline = Instant::now() + timeout;
    let mut metrics_watch = consensus.inner.raft.metrics();
    let triggered = consensus.inner.raft.trigger().transfer_leader(to.0).await;
    triggered.map_err(|error| Error::Fatal(error.to_string()))?;

    loop {
        let leader = metrics_watch.borrow_watched().current_leader;
        if let Some(leader) = leader
            && leader != me.0
        {
            return Ok(NodeId(leader));
        }
        match tokio::time::timeout_at(deadline, WatchReceiver::changed(&mut metrics_watch)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(Error::Fatal("consensus has ended".into()).into()),
            Err(_) => return Err(Error::TimedOut(timeout).into()),
        }
    }
}

/// Fails if the node `to` can't become the leader.
async fn check_successor(
    consensus: &Consensus,
    metrics: &Metrics,
    to: NodeId,
) -> Result<(), Error> {
    let refuse = |code, problem: &str| {
        let name = consensus.cluster().borrow().name_of(to);
        let reason = format!("node {name} {problem}");
        Err(Error::Refused { code, reason })
    };

    let is_voter = metrics.membership_config.voter_ids().any(|id| id == to.0);
    if !is_voter {
        return refuse(Code::Invalid, "has no vote, so it can't become the leader");
    }
    if let Some(fault) = consensus.fault(to) {
        let problem = format!("can't become the leader, because {fault}");
        return refuse(Code::Conflict, &problem);
    }
    // A transfer stops all changes until it has succeeded or timed out.
    if !health::answers_heartbeat(consensus, to).await {
        let problem = "can't become the leader, because it does not answer";
        return refuse(Code::Conflict, problem);
    }
    Ok(())
}

/// Returns the healthiest other voter. Among equals, the newest log wins.
fn choose_successor(consensus: &Consensus, metrics: &Metrics) -> Result<NodeId, Error> {
    let me = consensus.identity().node_id;
    let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().map(NodeId).collect();
    let presence_of = |id| presence(&consensus.cluster().borrow(), id);

    let best = voters
        .into_iter()
        .filter(|&id| id != me && presence_of(id).is_some())
        .max_by_key(|&id| {
            // The criteria, from the most important to the least.
            (
                is_answering(metrics, id.0),
                consensus.fault(id).is_none(),
                presence_of(id) == Some(Presence::Running),
                matched_index(metrics, id.0),
            )
        });
    best.ok_or_else(|| Error::Refused {
        code: Code::Conflict,
        reason: "no other node has a vote, so none can become the leader".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use model::cluster::ClusterMember;

    use super::*;

    fn node(address: &str) -> PeerNode {
        PeerNode {
            address: address.into(),
        }
    }

    fn membership(voters: &[&[u64]], learners: &[u64]) -> Membership {
        let nodes = voters
            .concat()
            .iter()
            .chain(learners)
            .map(|id| (*id, node("a")))
            .collect::<BTreeMap<_, _>>();
        Membership::new(
            voters
                .iter()
                .map(|set| set.iter().copied().collect())
                .collect(),
            nodes,
        )
        .unwrap()
    }

    fn cluster(ids: &[u64]) -> Cluster {
        let node = |id: &u64| {
            (
                NodeId(*id),
                ClusterMember {
                    address: "a".into(),
                    ..ClusterMember::default()
                },
            )
        };
        Cluster {
            nodes: ids.iter().map(node).collect(),
            ..Cluster::default()
        }
    }

    fn set(ids: &[u64]) -> Option<Step> {
        Some(Step::SetVoters(ids.iter().copied().map(NodeId).collect()))
    }

    /// The step of the leader 1. Node 9 is lost.
    fn step(cluster: &Cluster, voters: &[&[u64]], learners: &[u64]) -> Option<Step> {
        let fitness = |id: NodeId| {
            if id.0 == 9 {
                Fitness::Lost
            } else {
                Fitness::Stable
            }
        };
        plan_step(
            NodeId(1),
            cluster,
            &membership(voters, learners),
            fitness,
            |id| id.0 != 9,
        )
    }

    #[test]
    fn steps_lead_from_the_membership_to_the_list_of_nodes() {
        let step = |want: &[u64], voters: &[u64], learners: &[u64]| {
            step(&cluster(want), &[voters], learners)
        };
        assert_eq!(step(&[1], &[1], &[]), None);
        assert_eq!(step(&[1, 5], &[1], &[]), Some(Step::Learn(5, node("a"))));
        assert_eq!(step(&[1, 9], &[1], &[9]), None);
        assert_eq!(step(&[1, 5], &[1], &[5]), set(&[1, 5]));
        assert_eq!(step(&[1], &[1, 5], &[]), set(&[1]));
        assert_eq!(step(&[1], &[1], &[5]), Some(Step::Remove(5)));
        assert_eq!(step(&[5], &[1], &[5]), set(&[1, 5]));
        assert_eq!(
            step(&[5], &[1, 5], &[]),
            Some(Step::TransferLeadership(NodeId(5)))
        );
        assert_eq!(step(&[], &[1], &[]), None);
    }

    #[test]
    fn all_voters_can_hand_over_at_once() {
        let mut cluster = cluster(&[1, 2, 3, 4, 5, 6]);
        for node in cluster.nodes.values_mut().take(3) {
            node.presence = Presence::Draining;
        }
        assert_eq!(
            step(&cluster, &[&[1, 2, 3]], &[4, 5, 6]),
            set(&[1, 4, 5, 6])
        );
        assert_eq!(
            step(&cluster, &[&[1, 4, 5, 6]], &[2, 3]),
            Some(Step::TransferLeadership(NodeId(4)))
        );
    }

    #[test]
    fn a_handover_of_all_voters_keeps_one_voter_in_each_zone() {
        let mut cluster = cluster(&[1, 2, 3, 4, 5, 6]);
        for (id, node) in &mut cluster.nodes {
            node.voting.zone = (id.0 % 3).to_string();
        }
        for node in cluster.nodes.values_mut().take(3) {
            node.presence = Presence::Draining;
        }
        assert_eq!(step(&cluster, &[&[1, 2, 3]], &[4, 5, 6]), set(&[1, 5, 6]));
        assert_eq!(
            step(&cluster, &[&[1, 5, 6]], &[2, 3, 4]),
            Some(Step::TransferLeadership(NodeId(5)))
        );
    }

    #[test]
    fn an_interrupted_change_of_the_voters_is_finished() {
        assert_eq!(
            step(&cluster(&[1, 5, 9]), &[&[1, 5], &[1, 5, 9]], &[]),
            set(&[1, 5, 9])
        );
    }

    #[test]
    fn no_step_loses_the_quorum() {
        let step = |want: &[u64], voters: &[u64]| step(&cluster(want), &[voters], &[]);
        assert_eq!(step(&[1], &[1, 5, 9]), set(&[1]));
        assert_eq!(step(&[1, 9], &[1, 5, 9]), None);
        assert_eq!(step(&[1, 6, 9], &[1, 5, 6, 9]), set(&[1, 6, 9]));
    }

    #[test]
    fn secrets_are_replaced_once_the_group_has_released_a_removed_node() {
        let mut cluster = cluster(&[1]);
        cluster.leaving.insert(NodeId(5), String::new());
        assert_eq!(step(&cluster, &[&[1]], &[5]), Some(Step::Remove(5)));
        assert_eq!(
            step(&cluster, &[&[1]], &[]),
            Some(Step::Release(vec![NodeId(5)]))
        );
    }

    #[test]
    fn a_new_address_of_a_member_is_stored() {
        let mut cluster = cluster(&[1]);
        for node in cluster.nodes.values_mut() {
            node.address = "b".into();
        }
        assert_eq!(step(&cluster, &[&[1]], &[]), Some(Step::Move(1, node("b"))));
    }

    #[test]
    fn a_leaving_leader_hands_over_only_to_a_voter_that_answers() {
        let membership = membership(&[&[1, 2, 3, 4]], &[]);
        let step = plan_step(
            NodeId(1),
            &cluster(&[2, 3, 4]),
            &membership,
            |_| Fitness::Stable,
            |id| id.0 != 2,
        );
        assert_eq!(step, Some(Step::TransferLeadership(NodeId(3))));
    }
}
