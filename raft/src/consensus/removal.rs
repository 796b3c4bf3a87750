//! Checks, commits and awaits the removal of a member. The steps that follow the commit are in
//! [`crate::consensus::membership`].
//!
//! The leader first waits until a majority of the remaining voters has answered a new heartbeat.
//! The proposer repeats this check in the order of the log, because two concurrent removals could
//! cost the quorum. There is no lock, because a stolen node could hold it.
//!
//! A node reports success only after it has applied the removal. A node that removes itself waits
//! until another member refuses its calls.

use std::{collections::BTreeSet, time::Duration};

use model::{
    Code, NodeId,
    cluster::{ClusterChange, ClusterOutcome},
    event::Action,
};
use openraft::{Instant as _, async_runtime::WatchReceiver};
use tokio::time::Instant;

use crate::{
    Error,
    consensus::{Consensus, forward::ForwardError, member_probe, proposer::Conditions},
    state::types::{Request, Response},
};

/// How long the remaining members have to answer before a removal is refused.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a node that leaves asks the others whether they still need it.
const LEAVE_POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Consensus {
    /// Removes a member, which may be this node. When this returns, the cluster no longer needs the
    /// member, and has replaced the secrets that the member knows. Works on any node, and can be
    /// repeated.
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
        let deadline = Instant::now() + timeout;
        let is_this_node = node_id == self.identity().node_id;
        let is_leaving = || is_this_node && self.was_removed_itself();
        if !is_this_node {
            // A node that lags may not know the member yet.
            self.read_barrier(timeout).await?;
        }

        // A repeated call finds the removal committed already, and only waits for its completion.
        let needs_proposal =
            !is_leaving() && (is_this_node || self.cluster().borrow().nodes.contains_key(&node_id));
        if needs_proposal {
            let time_left = deadline.saturating_duration_since(Instant::now());
            let change = ClusterChange::Remove { node_id };
            let outcome = self
                .act(change, author, action, idempotency_key, time_left)
                .await;
            match outcome {
                // The removal of another node is verified below.
                Ok(ClusterOutcome::Done) if !is_this_node => {}
                // The leader rejects calls from a removed node, so a successful removal can end in
                // an error.
                Err(_) if is_leaving() => {}
                outcome => return outcome,
            }
        }

        let confirmed = async {
            if is_this_node {
                self.wait_until_refused().await
            } else {
                self.wait_until_removal_applied(node_id).await
            }
        };
        tokio::time::timeout_at(deadline, confirmed)
            .await
            .map_err(|_| Error::TimedOut(timeout))?;
        Ok(ClusterOutcome::Done)
    }

    /// Waits until another member refuses this node's calls. From then on, the quorum does not need
    /// this node.
    async fn wait_until_refused(&self) {
        while !self.inner.directory.is_removed_itself() {
            let probe = member_probe::ask(self).await;
            if probe.refusals > 0 {
                return;
            }
            tokio::time::sleep(LEAVE_POLL_INTERVAL).await;
        }
    }

    /// Waits until this node has applied the removal. The leader's reply is not enough, because the
    /// leader may be the compromised node.
    async fn wait_until_removal_applied(&self, node: NodeId) {
        let mut cluster = self.cluster();
        // An error means that this node stops.
        let _ = cluster
            .wait_for(|cluster| {
                !cluster.nodes.contains_key(&node) && !cluster.leaving.contains_key(&node)
            })
            .await;
    }
}

/// The voters of the Raft group, and the nodes that have answered a new heartbeat of the leader.
pub(crate) struct Attendance {
    voters: BTreeSet<NodeId>,
    answering: BTreeSet<NodeId>,
}

impl Attendance {
    /// Checks that `members` have a quorum without `node`.
    ///
    /// # Errors
    /// Returns the remaining members that don't answer.
    pub(crate) fn check_removal(
        &self,
        members: &[NodeId],
        node: NodeId,
    ) -> Result<(), Vec<NodeId>> {
        let mut remaining: Vec<NodeId> = members.iter().copied().filter(|id| *id != node).collect();
        // If the only voter leaves, the learners replace it.
        if remaining.iter().any(|id| self.voters.contains(id)) {
            remaining.retain(|id| self.voters.contains(id));
        }

        let silent: Vec<NodeId> = remaining
            .iter()
            .copied()
            .filter(|id| !self.answering.contains(id))
            .collect();
        let loses_voter = members.contains(&node) && self.voters.contains(&node);
        // The first condition covers the removal of the last member, which the proposer refuses.
        let keeps_majority = silent.is_empty() || 2 * silent.len() < remaining.len();
        if !loses_voter || keeps_majority {
            Ok(())
        } else {
            Err(silent)
        }
    }
}

/// On the leader: commits `request`, which removes `node`. Then waits until the node has left the
/// Raft group and the shared secrets are replaced. `caller` is the member that has forwarded the
/// request.
pub(crate) async fn commit(
    consensus: &Consensus,
    caller: Option<NodeId>,
    node: NodeId,
    request: Request,
    timeout: Duration,
) -> Result<Response, ForwardError> {
    let deadline = Instant::now() + timeout;
    let attendance =
        wait_for_majority_without(consensus, node, timeout.min(MAJORITY_TIMEOUT)).await?;

    // The proposer checks the attendance again, because concurrent removals could break the quorum.
    let conditions = Conditions {
        caller,
        attendance: Some(attendance),
    };
    let time_left = deadline.saturating_duration_since(Instant::now());
    let response = consensus
        .proposer()
        .request(request, conditions, time_left)
        .await?;

    if matches!(response, Response::Cluster(ClusterOutcome::Done)) {
        let released =
            tokio::time::timeout_at(deadline, wait_until_released(consensus, node)).await;
        // After a timeout the caller retries, and the leader at that time reports the outcome.
        released.unwrap_or(Err(ForwardError::Lost))?;
    }
    Ok(response)
}

/// Waits until most voters other than `node` have answered a new heartbeat. Otherwise the removal
/// of `node` would leave the cluster without a quorum.
async fn wait_for_majority_without(
    consensus: &Consensus,
    node: NodeId,
    timeout: Duration,
) -> Result<Attendance, ForwardError> {
    let started_at = Instant::now();
    let mut metrics_watch = consensus.inner.raft.metrics();
    loop {
        let members: Vec<NodeId> = consensus.cluster().borrow().nodes.keys().copied().collect();
        let metrics = metrics_watch.borrow_watched().clone();
        if metrics.current_leader != Some(metrics.id) {
            return Err(ForwardError::NotReady);
        }

        let has_answered = |id: &NodeId| {
            let acked_at = metrics
                .heartbeat
                .as_ref()
                .and_then(|heartbeats| heartbeats.get(&id.0)?.as_ref());
            // openraft has its own type for instants, so compare their ages.
            let has_new_ack = id.0 == metrics.id
                || acked_at.is_some_and(|acked_at| acked_at.elapsed() <= started_at.elapsed());
            has_new_ack && consensus.fault(*id).is_none()
        };
        let attendance = Attendance {
            voters: metrics.membership_config.voter_ids().map(NodeId).collect(),
            answering: members.iter().copied().filter(has_answered).collect(),
        };
        let Err(silent) = attendance.check_removal(&members, node) else {
            return Ok(attendance);
        };

        if started_at.elapsed() >= timeout {
            // A timeout of only a few heartbeats is too short to conclude that a node is down.
            let is_too_short = timeout < consensus.inner.settings.election_min;
            if is_too_short || !consensus.status().quorum {
                return Err(ForwardError::NotReady);
            }
            return Err(quorum_loss_error(consensus, node, &silent).into());
        }

        let next_change = WatchReceiver::changed(&mut metrics_watch);
        if let Ok(changed) = tokio::time::timeout_at(started_at + timeout, next_change).await {
            changed.map_err(|_| ForwardError::NotReady)?;
        }
    }
}

/// Explains that `node` can't be removed while the `silent` members don't answer.
fn quorum_loss_error(consensus: &Consensus, node: NodeId, silent: &[NodeId]) -> Error {
    let cluster = consensus.cluster().borrow().clone();
    let silent: Vec<String> = silent.iter().map(|id| cluster.name_of(*id)).collect();
    let name = cluster.name_of(node);
    let reason = format!(
        "without node {name}, the cluster would have no quorum. First start or remove the nodes \
         that don't answer or can't store changes: {}",
        silent.join(", ")
    );
    Error::Refused {
        code: Code::Conflict,
        reason,
    }
}

/// Waits until a removed node has left the Raft group and the secrets that it knows are replaced.
async fn wait_until_released(consensus: &Consensus, node: NodeId) -> Result<(), ForwardError> {
    let mut metrics_watch = consensus.inner.raft.metrics();
    let mut cluster = consensus.cluster();
    loop {
        // The block releases the metrics before the wait.
        {
            let metrics = metrics_watch.borrow_watched();
            let has_left_group = metrics
                .committed_membership_config
                .membership()
                .get_node(&node.0)
                .is_none();
            if has_left_group && !cluster.borrow_and_update().leaving.contains_key(&node) {
                return Ok(());
            }
            if metrics.current_leader != Some(metrics.id) {
                return Err(ForwardError::Lost);
            }
        }
        tokio::select! {
            changed = WatchReceiver::changed(&mut metrics_watch) => {
                changed.map_err(|_| ForwardError::Lost)?;
            }
            changed = cluster.changed() => changed.map_err(|_| ForwardError::Lost)?,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids<T: FromIterator<NodeId>>(numbers: &[u64]) -> T {
        numbers.iter().copied().map(NodeId).collect()
    }

    impl Attendance {
        pub(crate) fn new(voters: &[u64], answering: &[u64]) -> Self {
            Self {
                voters: ids(voters),
                answering: ids(answering),
            }
        }
    }

    /// Returns the silent nodes that prevent the removal of `node` from the members 1 to 5.
    fn obstacles(voters: &[u64], answering: &[u64], node: u64) -> Vec<u64> {
        let members: Vec<NodeId> = ids(&[1, 2, 3, 4, 5]);
        let checked = Attendance::new(voters, answering).check_removal(&members, NodeId(node));
        let silent = checked.err().unwrap_or_default();
        silent.into_iter().map(|id| id.0).collect()
    }

    #[test]
    fn most_of_the_remaining_voters_must_answer() {
        assert!(obstacles(&[1, 2, 3], &[1, 2], 3).is_empty());
        assert_eq!(obstacles(&[1, 2, 3], &[1, 2, 4, 5], 2), [3]);
        assert!(obstacles(&[1, 2, 3, 4], &[1, 2, 3], 2).is_empty());
        assert_eq!(obstacles(&[1, 2, 3, 4, 5], &[1, 2, 3], 2), [4, 5]);
    }

    #[test]
    fn learners_count_only_if_they_replace_the_last_voter() {
        assert!(obstacles(&[1], &[2, 3, 4], 1).is_empty());
        assert_eq!(obstacles(&[1], &[1, 2, 3], 1), [4, 5]);
    }

    #[test]
    fn a_learner_or_a_removed_voter_needs_no_attendance() {
        assert!(obstacles(&[1, 2, 3], &[1], 4).is_empty());
        assert!(obstacles(&[1, 2, 9], &[1], 9).is_empty());
    }
}
