//! Requests to the Raft group that any node can make: changes, read barriers, and a transfer of the
//! leadership.
//!
//! A method describes one attempt, and `call_leader` in `leader.rs` repeats it until there is a
//! definite answer. On the leader, a change goes straight to `proposer.rs`. Other nodes send it
//! there through `forward.rs`.

use std::{pin::pin, time::Duration};

use model::{
    NodeId, Outcome,
    cluster::{ClusterChange, ClusterOutcome, Presence},
    event::Action,
    feature::FeatureLevel,
    files::{ContentsChange, Holder},
    usage::QuotaUsage,
};
use openraft::LinearizerOption;
use tokio::{sync::OnceCell, time::Instant};

use super::{Admission, Consensus, Edit};
use crate::{
    Error,
    consensus::{forward::ForwardError, membership, proposer::Conditions, removal},
    peer::transfer::while_progressing,
    state::{
        outcomes::key_reused,
        types::{Command, Request, Response},
    },
};

/// Maximum number of items in a report of quota usage.
pub(crate) const USAGE_ITEMS_MAX: usize = 1_000;

/// The heartbeats with which the leader confirms its leadership for a read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Heartbeats {
    /// It sends extra heartbeats at once.
    Immediate,
    /// It waits for its next regular heartbeats.
    Scheduled,
}

impl Consensus {
    /// Changes the config. The leader checks the change against the newest config and commits it.
    /// Works on any node.
    ///
    /// A follower runs the check too, before it forwards the change. So a change that crashes the
    /// check takes down only this node, and not one leader after another.
    ///
    /// # Errors
    /// Fails if the change is invalid, conflicts or is refused, or if there is no quorum. After
    /// [`Error::TimedOut`], the outcome is unknown.
    pub async fn change(&self, mut edit: Edit, timeout: Duration) -> Result<Outcome, Error> {
        // If the answer is lost, the retry uses the same key, so the change can't happen twice.
        edit.idempotency_key.get_or_insert_with(random_key);
        let edit = &edit;
        // The local check runs only once, however many attempts there are.
        let prechecked = &OnceCell::new();

        // `leader` is `None` if this node is the leader.
        let attempt = |leader: Option<NodeId>, time_left| async move {
            let Some(leader) = leader else {
                return self
                    .proposer()
                    .change(edit.clone(), Conditions::default(), time_left)
                    .await;
            };
            self.check_feature_level_for(leader, |admission| edit.feature_level(admission))?;

            let config = self.config().borrow().clone();
            // During a rolling upgrade, the leader may be of a release without the gate.
            let is_gate = self.inner.levels.get(leader) < Some(self.inner.levels.own());
            let is_valid = *prechecked
                .get_or_try_init(|| self.proposer().precheck(config, edit, is_gate))
                .await?;

            let client = self.forward_to(leader, time_left)?;
            let answer = self
                .unless_replaced(leader, client.change(edit.clone()))
                .await;
            match answer {
                // Don't retry: against a newer config, the leader's check may have got further than
                // the local one, and crashed the leader.
                Err(ForwardError::Lost) if !is_valid => Err(Error::TimedOut(timeout).into()),
                answer => answer,
            }
        };

        match self.call_leader(timeout, attempt).await? {
            Response::Change(outcome) => Ok(outcome),
            // The stored response for this idempotency key belongs to another type of request.
            Response::None | Response::Cluster(_) => Err(key_reused()),
        }
    }

    /// Changes the replicated state of the cluster besides the config. Works on any node.
    ///
    /// # Errors
    /// Fails if the leader refuses to propose the change, or if there is no quorum. After
    /// [`Error::TimedOut`], the outcome is unknown.
    pub async fn cluster_change(
        &self,
        change: ClusterChange,
        author: &str,
        idempotency_key: Option<String>,
        timeout: Duration,
    ) -> Result<ClusterOutcome, Error> {
        self.act(change, author, None, idempotency_key, timeout)
            .await
    }

    /// Like [`Consensus::cluster_change`], but records the admin's request in the history.
    ///
    /// # Errors
    /// See [`Consensus::cluster_change`].
    pub async fn act(
        &self,
        change: ClusterChange,
        author: &str,
        action: Option<Action>,
        idempotency_key: Option<String>,
        timeout: Duration,
    ) -> Result<ClusterOutcome, Error> {
        // As in `change`, a key makes retries safe. A repeatable change needs none.
        let idempotency_key = match idempotency_key {
            None if !change.is_repeatable() => Some(random_key()),
            key => key,
        };
        let request = &Request {
            idempotency_key,
            action,
            ..Request::new(author, Command::Cluster(change))
        };

        let attempt = |leader: Option<NodeId>, time_left| async move {
            let Some(leader) = leader else {
                return self
                    .commit_cluster_change(None, request.clone(), time_left)
                    .await;
            };
            self.check_feature_level_for(leader, |admission| {
                admission.feature_level(&request.command)
            })?;
            let client = self.forward_to(leader, time_left)?;
            self.unless_replaced(leader, client.cluster_change(request.clone()))
                .await
        };

        match self.call_leader(timeout, attempt).await? {
            Response::Cluster(outcome) => Ok(outcome),
            Response::None | Response::Change(_) => Err(key_reused()),
        }
    }

    /// On the leader: commits a change of the cluster. `caller` is the member that forwarded the
    /// change, or `None` for a local request.
    pub(crate) async fn commit_cluster_change(
        &self,
        caller: Option<NodeId>,
        request: Request,
        timeout: Duration,
    ) -> Result<Response, ForwardError> {
        if let Some(node) = request.command.removed_node() {
            return removal::commit(self, caller, node, request, timeout).await;
        }

        let joining_level = match &request.command {
            Command::Cluster(ClusterChange::Admit { feature_level, .. }) => Some(*feature_level),
            _ => None,
        };
        let stopped_node = match &request.command {
            Command::Cluster(ClusterChange::Update { node_id, node }) => {
                (node.presence == Presence::Stopped).then_some(*node_id)
            }
            _ => None,
        };

        let started = Instant::now();
        let conditions = Conditions {
            caller,
            attendance: None,
        };
        let response = self
            .proposer()
            .request(request, conditions, timeout)
            .await?;

        if let Some(level) = joining_level
            && let Response::Cluster(ClusterOutcome::Admitted(node)) = &response
        {
            self.inner.levels.set(*node, level);
        }
        // A node that reports its shutdown must keep running until its vote is handed over.
        if let Some(node) = stopped_node
            && response == Response::Cluster(ClusterOutcome::Done)
        {
            self.wait_for_handover(node, timeout.saturating_sub(started.elapsed()))
                .await?;
        }
        Ok(response)
    }

    /// Commits a report of quota usage with at most 1,000 items. Works on any node. Reporting the
    /// same usage twice does no harm.
    ///
    /// # Errors
    /// Fails if no majority answers in time.
    pub async fn report_usage(
        &self,
        report: Vec<QuotaUsage>,
        timeout: Duration,
    ) -> Result<(), Error> {
        let report = &report;
        let attempt = |leader: Option<NodeId>, time_left| async move {
            let Some(leader) = leader else {
                let request = usage_request(report.clone());
                return self
                    .proposer()
                    .request(request, Conditions::default(), time_left)
                    .await;
            };
            let client = self.forward_to(leader, time_left)?;
            self.unless_replaced(leader, client.report_usage(report))
                .await
        };
        self.call_leader(timeout, attempt).await.map(drop)
    }

    /// Changes the files of an owner, and waits until this node has applied that. Works on any
    /// node. Repeating a change does no harm.
    ///
    /// # Errors
    /// [`Error::Refused`] if the change does not fit the files. Also fails if a member is too old,
    /// or if no majority answers in time.
    pub async fn change_contents(
        &self,
        holder: &Holder,
        change: &ContentsChange,
        timeout: Duration,
    ) -> Result<(), Error> {
        let request = &contents_request(holder.clone(), change.clone());
        let attempt = |leader: Option<NodeId>, time_left| async move {
            let Some(leader) = leader else {
                return self
                    .proposer()
                    .request(request.clone(), Conditions::default(), time_left)
                    .await;
            };
            self.check_feature_level_for(leader, |admission| {
                admission.feature_level(&request.command)
            })?;
            let client = self.forward_to(leader, time_left)?;
            self.unless_replaced(leader, client.change_contents(holder, change))
                .await
        };

        let response = Box::pin(self.call_leader(timeout, attempt)).await?;
        if let Response::Cluster(ClusterOutcome::Refused { code, reason }) = response {
            return Err(Error::Refused { code, reason });
        }
        // This also keeps an upload from outrunning the node through which it goes.
        self.read_barrier(timeout).await
    }

    /// Checks the level of a command before it is forwarded to a leader that may be older. That
    /// leader would not recognize a new feature, and could accept the command at too low a level.
    fn check_feature_level_for(
        &self,
        leader: NodeId,
        required_level: impl FnOnce(&dyn Admission) -> FeatureLevel,
    ) -> Result<(), ForwardError> {
        let leader_level = self.inner.levels.get(leader);
        if leader_level >= Some(self.inner.levels.own()) {
            return Ok(());
        }

        let needed = required_level(self.proposer().admission());
        let checked = self.inner.levels.check(&needed, &self.cluster().borrow());
        match checked {
            Ok(()) => Ok(()),
            // An unknown level arrives with the next member probe. The caller retries.
            Err(_) if leader_level.is_none() => Err(ForwardError::NotReady),
            Err(error) => Err(ForwardError::Failed(error)),
        }
    }

    /// Returns once everything that was committed before the call is applied here (ReadIndex:
    /// Ongaro, "Consensus", 6.4). `timeout` applies to the answer of the leader, and to each period
    /// in which this node receives none of the entries that it lacks.
    ///
    /// # Errors
    /// [`Error::NoQuorum`] after the timeout, and [`Error::Fatal`] if consensus has stopped.
    pub async fn read_barrier(&self, timeout: Duration) -> Result<(), Error> {
        self.barrier(timeout, Heartbeats::Immediate).await
    }

    /// Like [`Self::read_barrier`], but the leader waits for its next heartbeats instead of sending
    /// extra ones to all members. Use it for calls that every node makes at intervals.
    ///
    /// # Errors
    /// See [`Self::read_barrier`].
    pub async fn background_read_barrier(&self, timeout: Duration) -> Result<(), Error> {
        self.barrier(timeout, Heartbeats::Scheduled).await
    }

    async fn barrier(&self, timeout: Duration, heartbeats: Heartbeats) -> Result<(), Error> {
        let is_background = heartbeats == Heartbeats::Scheduled;
        let attempt = |leader: Option<NodeId>, time_left| async move {
            let Some(leader) = leader else {
                return self.read_index(time_left, is_background).await;
            };
            let client = self.forward_to(leader, time_left)?;
            self.unless_replaced(leader, client.read_index(is_background))
                .await
        };
        let index = match self.call_leader(timeout, attempt).await {
            Ok(index) => index,
            // A read changes nothing, so a lost answer doesn't leave an unknown outcome.
            Err(Error::TimedOut(_)) => return Err(Error::NoQuorum),
            Err(error) => return Err(error),
        };

        let mut applied = self.inner.state_machine.applied();
        let catching_up = pin!(async {
            applied
                .wait_for(|applied| *applied >= Some(index))
                .await
                .is_ok()
        });
        match while_progressing(timeout, || self.inner.inbox.received(), catching_up).await {
            Some(true) => {
                self.inner.directory.confirm_state();
                Ok(())
            }
            Some(false) => Err(Error::Fatal("the state machine has stopped".into())),
            None => Err(Error::NoQuorum),
        }
    }

    /// On the leader: returns the log index that must be applied before a read.
    pub(crate) async fn read_index(
        &self,
        timeout: Duration,
        is_background: bool,
    ) -> Result<u64, ForwardError> {
        let sends_heartbeats = !is_background;
        // With an age of zero, only heartbeats that are sent after this call count.
        let option = LinearizerOption::new(Some(Duration::ZERO), sends_heartbeats);
        let read_index =
            tokio::time::timeout(timeout, self.inner.raft.get_read_log_id(option)).await;
        match read_index {
            Ok(Ok((id, _))) => Ok(id.index()),
            // This node is no longer the leader, or got no majority in time. A read can always be
            // repeated.
            Ok(Err(_)) | Err(_) => Err(ForwardError::NotReady),
        }
    }

    /// Transfers the leadership to the voter `to`, or with `None` to the voter with the newest log.
    /// Returns the new leader.
    ///
    /// # Errors
    /// Fails if the node can't become the leader, or if there is no new leader within `timeout`.
    pub async fn transfer(&self, to: Option<NodeId>, timeout: Duration) -> Result<NodeId, Error> {
        self.call_leader(timeout, |leader, time_left| async move {
            match leader {
                None => membership::transfer(self, to, time_left).await,
                Some(leader) => self.forward_to(leader, time_left)?.transfer(to).await,
            }
        })
        .await
    }
}

/// Returns the request that commits a report of quota usage.
pub(crate) fn usage_request(report: Vec<QuotaUsage>) -> Request {
    Request::new("usage", Command::Usage(report))
}

/// Returns the request that commits a change of files.
pub(crate) fn contents_request(holder: Holder, change: ContentsChange) -> Request {
    Request::new("files", Command::Contents(holder, change))
}

/// Returns a random number for unique ids, not for secrets: it is SipHash output with random keys.
pub(crate) fn random() -> u64 {
    use std::hash::{BuildHasher, Hasher, RandomState};
    RandomState::new().build_hasher().finish()
}

fn random_key() -> String {
    format!("auto-{:016x}{:016x}", random(), random())
}
