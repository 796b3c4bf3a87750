//! Finds the leader and retries calls to it until there is a definite answer.

use std::time::Duration;

use model::NodeId;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::Consensus;
use crate::{Error, consensus::forward::ForwardError};

/// How long a call waits for a leader before it fails. An election takes less.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(5);
/// The backoff between two attempts.
const RETRY_BACKOFF: Duration = Duration::from_millis(25);
/// The timeout of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// A busy leader is called again only if this much time is left. Otherwise its answer could be
/// late, and the outcome would be unknown.
const BUSY_ATTEMPT_MIN: Duration = Duration::from_secs(2);

impl Consensus {
    /// Runs `call` with the leader, or with `None` if this node is the leader, until it returns a
    /// definite answer or `timeout` has passed. The timeout restarts while large changes or
    /// snapshots are transferred from or to this node, because the call may have to wait for them.
    /// It does not restart without a quorum, because no transfer would help the call then.
    ///
    /// A newly elected leader can't commit yet. So this waits if there is no leader or the leader
    /// is not ready. Once the answer to an attempt was lost, the change may have happened, and no
    /// later error may say that nothing was changed.
    pub(super) async fn call_leader<T, F>(
        &self,
        timeout: Duration,
        call: impl Fn(Option<NodeId>, Duration) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, ForwardError>>,
    {
        let mut deadline = Instant::now() + timeout;
        let mut transferred = self.transferred_bytes();
        let mut leader_deadline = next_leader_deadline(deadline);
        let mut may_have_happened = false;

        let error = loop {
            let leader = match self.wait_for_leader(time_until(leader_deadline)).await {
                Ok(leader) if leader == self.identity().node_id => None,
                Ok(leader) => Some(leader),
                Err(error) => break error,
            };
            match call(leader, time_until(deadline).min(ATTEMPT_TIMEOUT)).await {
                Ok(answer) => return Ok(answer),
                Err(ForwardError::Failed(error)) => break error,
                // The leader may still be applying this very change.
                Err(ForwardError::NotReady) if may_have_happened && self.status().quorum => {
                    leader_deadline = next_leader_deadline(deadline);
                }
                Err(ForwardError::NotReady) => {}
                Err(ForwardError::Busy) if time_until(deadline) >= BUSY_ATTEMPT_MIN => {
                    leader_deadline = next_leader_deadline(deadline);
                }
                Err(ForwardError::Busy) if self.status().quorum => break Error::Busy,
                Err(ForwardError::Busy) => break Error::NoQuorum,
                Err(ForwardError::Lost) => {
                    may_have_happened = true;
                    leader_deadline = next_leader_deadline(deadline);
                }
            }

            if self.transferred_bytes() > transferred && self.status().quorum {
                deadline = Instant::now() + timeout;
                transferred = self.transferred_bytes();
                leader_deadline = next_leader_deadline(deadline);
            }
            if self.has_raft_stopped() {
                break stopped_error();
            }

            // The node that was called is not the leader, can't commit yet, or is unreachable.
            tokio::time::sleep(RETRY_BACKOFF.min(time_until(leader_deadline))).await;
        };

        match error {
            Error::NoQuorum | Error::Busy | Error::Fatal(_) if may_have_happened => {
                Err(Error::TimedOut(timeout))
            }
            error => Err(error),
        }
    }

    fn has_raft_stopped(&self) -> bool {
        let metrics = self.inner.raft.metrics();
        metrics.borrow_watched().running_state.is_err()
    }

    /// Runs a call to `leader`, and gives it up as soon as another node leads. A paused or
    /// partitioned leader would leave the call without an answer until its timeout.
    pub(super) fn unless_replaced<T, F: Future<Output = Result<T, ForwardError>>>(
        &self,
        leader: NodeId,
        call: F,
    ) -> impl Future<Output = Result<T, ForwardError>> + use<T, F> {
        // On the heap, so that the futures of all callers stay small.
        let call = Box::pin(call);
        let mut metrics = self.inner.raft.metrics();
        let replaced = async move {
            loop {
                let current = metrics.borrow_watched().current_leader;
                if current.is_some_and(|current| current != leader.0) {
                    return;
                }
                if WatchReceiver::changed(&mut metrics).await.is_err() {
                    return;
                }
            }
        };
        async move {
            tokio::select! {
                biased;
                answer = call => answer,
                () = replaced => Err(ForwardError::Lost),
            }
        }
    }

    /// Waits until this node is the leader or has heard from one lately. A silent leader is not
    /// called, because the outcome of an unanswered call is unknown.
    async fn wait_for_leader(&self, wait: Duration) -> Result<NodeId, Error> {
        if wait.is_zero() {
            return Err(Error::NoQuorum);
        }

        let mut metrics = self.inner.raft.metrics();
        let waiting = async {
            loop {
                let leader = metrics.borrow_watched().current_leader.map(NodeId);
                if let Some(leader) = leader
                    && (leader == self.identity().node_id || self.has_recent_leader_contact())
                {
                    return Ok(leader);
                }

                // openraft doesn't notify us when messages of the leader arrive again.
                let changed = WatchReceiver::changed(&mut metrics);
                let poll_interval = self.inner.settings.heartbeat / 2;
                if let Ok(Err(_)) = tokio::time::timeout(poll_interval, changed).await {
                    return Err(stopped_error());
                }
            }
        };
        tokio::time::timeout(wait, waiting)
            .await
            .unwrap_or(Err(Error::NoQuorum))
    }

    fn has_recent_leader_contact(&self) -> bool {
        self.leader_silent_for()
            .is_some_and(|silence| silence <= self.inner.settings.election_max)
    }
}

/// Returns when a wait for a leader that begins now must end.
fn next_leader_deadline(call_deadline: Instant) -> Instant {
    call_deadline.min(Instant::now() + LEADER_WAIT_MAX)
}

fn time_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

fn stopped_error() -> Error {
    Error::Fatal("consensus has ended".into())
}
