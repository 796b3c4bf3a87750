//! Commits changes of the cluster, and checks and awaits the removal of a member. The steps of a
//! removal are in [`crate::membership`].

use std::time::Duration;

use model::{
    Code, NodeId,
    cluster::{ClusterChange, ClusterOutcome},
    event::Action,
};
use openraft::{Instant as _, async_runtime::WatchReceiver};
use tokio::{sync::MutexGuard, time::Instant};

use crate::{Command, Consensus, Error, Request, Response, forward::Forwarded, roll_call};

/// How long the remaining members have to answer before a removal is refused.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a node that leaves asks the others whether they still need it.
const LEAVING_INTERVAL: Duration = Duration::from_millis(200);

impl Consensus {
    /// Removes a member, which may be this node. When this returns, the cluster no longer needs the
    /// member, and has replaced the secrets that it knows. Works on any node, and can be repeated.
    ///
    /// # Errors
    /// Fails if the removal is refused, or is not complete within `timeout`.
    pub async fn remove(
        &self,
        node_id: NodeId,
        author: &str,
        action: Option<Action>,
        idempotency_key: Option<String>,
        timeout: Duration,
    ) -> Result<ClusterOutcome, Error> {
        let (until, is_itself) = (Instant::now() + timeout, node_id == self.identity().node_id);
        let is_leaving = || is_itself && self.was_removed_itself();
        if !is_itself {
            // A node that lags may not know the member yet.
            self.read_barrier(timeout).await?;
        }
        if !is_leaving() && (is_itself || self.cluster().borrow().nodes.contains_key(&node_id)) {
            let left = until.saturating_duration_since(Instant::now());
            match self.act(ClusterChange::Remove { node_id }, author, action, idempotency_key, left).await {
                Ok(ClusterOutcome::Done) if !is_itself => {}
                // A node that leaves may no longer call the leader, so it can't get a lost answer.
                Err(_) if is_leaving() => {}
                outcome => return outcome,
            }
        }
        let confirmed = async {
            if is_itself { self.wait_until_refused().await } else { self.wait_until_gone(node_id).await }
        };
        tokio::time::timeout_at(until, confirmed).await.map_err(|_| Error::TimedOut(timeout))?;
        Ok(ClusterOutcome::Done)
    }

    /// Waits until a member refuses this node, which members only do when they no longer need it.
    async fn wait_until_refused(&self) {
        while !self.directory().is_removed_itself() && roll_call::ask(self).await.refusals == 0 {
            tokio::time::sleep(LEAVING_INTERVAL).await;
        }
    }

    /// Waits until this node has applied the removal. The leader's word is not enough, because the
    /// leader may be the stolen node that is to be removed.
    async fn wait_until_gone(&self, node: NodeId) {
        let mut cluster = self.cluster();
        // An error means that this node stops.
        let _ = cluster
            .wait_for(|cluster| !cluster.nodes.contains_key(&node) && !cluster.leaving.contains_key(&node))
            .await;
    }
}

/// On the leader: makes a change to the replicated state of the cluster. When this returns, a
/// removed node has left the Raft group, which may need it until then, and the secrets that it
/// knows are replaced. `caller` is the member that has received the request from its client.
pub(crate) async fn change_cluster(
    consensus: &Consensus,
    caller: NodeId,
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
    let turn = match removed {
        Some(node) => Some(check_removal(consensus, caller, node, until).await?),
        None => None,
    };
    let left = until.saturating_duration_since(Instant::now());
    let response = consensus.proposer().request(request, left).await?;
    drop(turn);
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

/// Checks that `caller` may remove `node`. The result keeps other removals waiting, because two
/// removals can take the quorum together.
async fn check_removal(
    consensus: &Consensus,
    caller: NodeId,
    node: NodeId,
    until: Instant,
) -> Result<MutexGuard<'_, ()>, Forwarded> {
    let turn =
        tokio::time::timeout_at(until, consensus.removal().lock()).await.map_err(|_| Forwarded::NotReady)?;
    let left = until.saturating_duration_since(Instant::now());
    wait_for_majority_without(consensus, node, left.min(MAJORITY_TIMEOUT)).await?;
    // The caller may have been removed while it waited. It may only repeat a removal then.
    if consensus.was_removed(caller) && !consensus.was_removed(node) {
        let reason = format!("node {caller} was removed in the meantime: ask another node");
        return Err(Error::Refused { code: Code::Unavailable, reason }.into());
    }
    Ok(turn)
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
        // Within a few heartbeats, silence says nothing about a node.
        let is_too_short = timeout < consensus.settings().election_min;
        if start.elapsed() >= timeout && (is_too_short || !consensus.status().quorum) {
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
