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
        let mut until = Instant::now() + timeout;
        let mut transferred = self.transferred_bytes();
        let mut leader_by = until.min(Instant::now() + LEADER_WAIT_MAX);
        let mut sent = false;
        let ended = loop {
            let leader = match self
                .leader(leader_by.saturating_duration_since(Instant::now()))
                .await
            {
                Ok(leader) => Some(leader).filter(|leader| *leader != self.identity().node_id),
                Err(error) => break error,
            };
            let left = until.saturating_duration_since(Instant::now());
            match call(leader, left.min(ATTEMPT_TIMEOUT)).await {
                Ok(answer) => return Ok(answer),
                Err(ForwardError::Failed(error)) => break error,
                // The leader may still be applying this very change.
                Err(ForwardError::NotReady) if sent && self.status().quorum => {
                    leader_by = until.min(Instant::now() + LEADER_WAIT_MAX);
                }
                Err(ForwardError::NotReady) => {}
                Err(ForwardError::Lost) => {
                    sent = true;
                    leader_by = until.min(Instant::now() + LEADER_WAIT_MAX);
                }
            }

            if self.transferred_bytes() > transferred && self.status().quorum {
                until = Instant::now() + timeout;
                transferred = self.transferred_bytes();
                leader_by = until.min(Instant::now() + LEADER_WAIT_MAX);
            }
            if self
                .inner
                .raft
                .metrics()
                .borrow_watched()
                .running_state
                .is_err()
            {
                break ended_error();
            }

            // The node that was called is not the leader, can't commit yet, or is unreachable.
            tokio::time::sleep(
                RETRY_BACKOFF.min(leader_by.saturating_duration_since(Instant::now())),
            )
            .await;
        };
        let unknown = sent && matches!(ended, Error::NoQuorum | Error::Fatal(_));
        Err(if unknown {
            Error::TimedOut(timeout)
        } else {
            ended
        })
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
            while metrics
                .borrow_watched()
                .current_leader
                .is_none_or(|current| current == leader.0)
            {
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
    async fn leader(&self, wait: Duration) -> Result<NodeId, Error> {
        if wait.is_zero() {
            return Err(Error::NoQuorum);
        }
        let mut metrics = self.inner.raft.metrics();
        let known = async {
            loop {
                let leader = metrics.borrow_watched().current_leader.map(NodeId);
                let is_heard = || {
                    let silent = self.leader_silent_for();
                    silent.is_some_and(|silent| silent <= self.inner.settings.election_max)
                };
                if let Some(leader) = leader
                    && (leader == self.identity().node_id || is_heard())
                {
                    return Ok(leader);
                }

                // openraft doesn't notify us when messages of the leader arrive again.
                let changed = WatchReceiver::changed(&mut metrics);
                if let Ok(Err(_)) =
                    tokio::time::timeout(self.inner.settings.heartbeat / 2, changed).await
                {
                    return Err(ended_error());
                }
            }
        };
        tokio::time::timeout(wait, known)
            .await
            .unwrap_or(Err(Error::NoQuorum))
    }
}

fn ended_error() -> Error {
    Error::Fatal("consensus has ended".into())
}
