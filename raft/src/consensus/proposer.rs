//! The task on the leader that turns edits into Raft proposals. It checks them in order and commits
//! them together (docs/design/config.md#checks-on-the-leader).
//!
//! [`Proposer::submit`] queues a [`Job`]. [`Worker::propose`] checks a batch of jobs, and
//! [`Worker::commit`] hands the valid ones to openraft. On each node, openraft then calls
//! `storage/log.rs` to write the entries, and `storage/state_machine.rs` to apply them.
//!
//! A check can take long, because it compiles the change. So quick revocations and restrictions
//! have their own queues, and are committed in the meantime
//! (docs/design/authentication.md#quick-revocations).
//!
//! Each change names its base revision, and the id of the change that made this revision. If they
//! don't fit because the leader has changed, the new leader checks the change again.
//!
//! The revision alone is not enough: it may be uncommitted, and another change can take the same
//! number.
//!
//! Changes of the cluster have no such link. So after a commit times out, the leader checks nothing
//! until its log is applied. Otherwise two removals could together remove the last member.
//!
//! The task commits revocations while another thread checks a batch. Then it checks the batch's
//! tokens, roles, owners, preconditions and references to deleted objects again. If a change drops
//! out, the later changes of its batch get a full check. After a restriction, the whole batch does.
//! A single edit needs no second check if only API keys were deleted that it does not name.
//!
//! A *restriction*, such as a new deny entry or CRL, overtakes the check of a change:
//!
//! - The overtaken change gets another full check. It may swap a policy for a twin, and the twin
//!   now lacks the new entry.
//! - A change that would drop the new entry or CRL fails with a conflict, if it has reached the
//!   leader first. Its `--unprotect` can't have meant that restriction.
//! - Restrictions overtake two checks of a change, and wait for the third. Otherwise a stream of
//!   deny entries would starve the change.
//!
//! Why not refuse the change after two checks: one team could then block all changes of the
//! platform.

mod check;

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::StreamExt;
use model::{
    Change, Config, NodeId, Outcome, PolicyCatalog, Revision, cluster::ClusterChange, event::Action,
};
use openraft::{
    Instant as _, Raft,
    async_runtime::WatchReceiver,
    errors::ClientWriteError,
    raft::{ReadPolicy, WriteOption},
};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use self::check::{CheckedBatch, catch_panic, check};
use crate::{
    Error,
    consensus::{Admission, Edit, forward::ForwardError, levels::Levels, removal::Attendance},
    runtime::blocking,
    state::types::{Command, LogId, Request, Response, Types},
    storage::state_machine::StateMachine,
};

/// Maximum number of jobs in each queue.
const QUEUE_MAX: usize = 1_024;
/// Maximum number of jobs that are proposed together.
const BATCH_MAX: usize = 256;
/// How many checks of one batch restrictions may overtake. Each such check is void, so without a
/// limit a stream of restrictions would starve the batch.
const VOID_CHECKS_MAX: usize = 2;

/// The content of a future log entry.
enum Proposal {
    /// A change of the config.
    Edit(Box<Edit>),
    /// Any other command.
    Request(Box<Request>),
}

impl Proposal {
    /// The request that the audit log records, if any.
    fn action(&self) -> Option<&Action> {
        match self {
            Self::Edit(edit) => edit.action.as_ref(),
            Self::Request(request) => request.action.as_ref(),
        }
    }

    /// The id of the admin token with which the proposal was requested, if any.
    fn token_id(&self) -> Option<&str> {
        self.action()
            .map(|action| action.token_id.as_str())
            .filter(|id| !id.is_empty())
    }

    /// True if the proposal only revokes access, and its check is quick.
    fn is_quick_revocation(&self, config: &Config) -> bool {
        match self {
            Self::Edit(edit) => edit.is_plain() && config.is_quick_revocation(&edit.ops),
            Self::Request(request) => matches!(
                request.command,
                Command::Cluster(
                    ClusterChange::DeleteAdminToken { .. }
                        | ClusterChange::DeleteJoinToken { .. }
                        | ClusterChange::Remove { .. }
                )
            ),
        }
    }

    /// True if the proposal only revokes access, but must be compiled.
    fn is_restriction(&self, config: &Config, catalog: &dyn PolicyCatalog) -> bool {
        match self {
            Self::Edit(edit) => edit.is_plain() && config.is_restriction(&edit.ops, catalog),
            Self::Request(_) => false,
        }
    }
}

/// Conditions that must still hold when a job is appended to the log.
#[derive(Default)]
pub(crate) struct Conditions {
    /// The node that has forwarded the job must be a member. `None` for the leader's own jobs.
    pub(crate) caller: Option<NodeId>,
    /// For a removal: the nodes that answer must be a quorum without the removed node.
    pub(crate) attendance: Option<Attendance>,
}

impl Conditions {
    /// The conditions of a job that `caller` has forwarded.
    pub(crate) fn forwarded_by(caller: NodeId) -> Self {
        Self {
            caller: Some(caller),
            attendance: None,
        }
    }
}

/// A proposal whose caller waits for the outcome.
struct Job {
    proposal: Proposal,
    conditions: Conditions,
    /// The leader's config when the job was queued.
    config_at_arrival: Arc<Config>,
    deadline: Instant,
    /// Set by the worker when it starts this job, or by the caller when it gives up, whichever
    /// happens first. So the caller knows whether its edit may have been proposed.
    claimed: Arc<AtomicBool>,
    answer: oneshot::Sender<Result<Response, ForwardError>>,
}

impl Job {
    /// Sends the outcome to the caller.
    fn reply(self, outcome: Result<Response, ForwardError>) {
        // The caller may have given up.
        let _ = self.answer.send(outcome);
    }
}

/// Claims a job. Returns `false` if the job was already claimed.
fn try_claim(claimed: &AtomicBool) -> bool {
    !claimed.swap(true, Ordering::AcqRel)
}

/// Fills a batch with the jobs that wait in a queue.
fn fill_batch(jobs: &mut Vec<Job>, queue: &mut mpsc::Receiver<Job>) {
    while jobs.len() < BATCH_MAX
        && let Ok(job) = queue.try_recv()
    {
        jobs.push(job);
    }
}

/// A handle to the proposer task.
pub(crate) struct Proposer {
    changes: mpsc::Sender<Job>,
    revocations: mpsc::Sender<Job>,
    restrictions: mpsc::Sender<Job>,
    state_machine: StateMachine,
    admission: Arc<dyn Admission>,
    /// True while the worker checks a batch of `changes` or `restrictions`.
    is_checking: Arc<AtomicBool>,
}

/// The result of committing a batch of requests.
struct BatchOutcome {
    /// The jobs that conflicted, and must be checked again.
    retry: Vec<Job>,
    /// True if all requests were applied.
    is_fully_applied: bool,
}

/// The state of the proposer task.
struct Worker {
    raft: Raft<Types, StateMachine>,
    state_machine: StateMachine,
    levels: Levels,
    admission: Arc<dyn Admission>,
    /// How recently a majority must have answered for the leader to propose.
    lease: Duration,
    /// The last log id when a commit wait last timed out. Until it is applied, checks would run
    /// against a stale state.
    in_flight: Option<LogId>,
    changes: mpsc::Receiver<Job>,
    revocations: mpsc::Receiver<Job>,
    restrictions: mpsc::Receiver<Job>,
    is_checking: Arc<AtomicBool>,
}

impl Proposer {
    /// Returns the handle, and the task to run. The leader proposes only if a majority has answered
    /// it within the last `lease`.
    pub(crate) fn new(
        raft: Raft<Types, StateMachine>,
        state_machine: StateMachine,
        levels: Levels,
        admission: Arc<dyn Admission>,
        lease: Duration,
        stop: CancellationToken,
    ) -> (Self, impl Future<Output = ()>) {
        let (change_sender, changes) = mpsc::channel(QUEUE_MAX);
        let (revocation_sender, revocations) = mpsc::channel(QUEUE_MAX);
        let (restriction_sender, restrictions) = mpsc::channel(QUEUE_MAX);
        let is_checking = Arc::new(AtomicBool::new(false));
        let handle = Self {
            changes: change_sender,
            revocations: revocation_sender,
            restrictions: restriction_sender,
            state_machine: state_machine.clone(),
            admission: admission.clone(),
            is_checking: is_checking.clone(),
        };
        let worker = Worker {
            raft,
            state_machine,
            levels,
            admission,
            lease,
            in_flight: None,
            changes,
            revocations,
            restrictions,
            is_checking,
        };
        let task = async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = Box::pin(worker.run()) => {}
            }
        };
        (handle, task)
    }

    /// Returns the validator that decides whether an edit may be proposed.
    pub(crate) fn admission(&self) -> &dyn Admission {
        &*self.admission
    }

    /// Runs the leader's check of an edit on this node. Returns `true` if the edit is valid.
    ///
    /// # Errors
    /// With `is_gate`, fails if the edit does not pass the gate.
    pub(crate) async fn precheck(
        &self,
        config: Arc<Config>,
        edit: &Edit,
        is_gate: bool,
    ) -> Result<bool, Error> {
        let change = Change {
            base: config.revision,
            ops: edit.ops.clone(),
        };
        let admission = self.admission.clone();
        let edit = edit.clone();
        let check = move || match edit.check(&*admission, &config, &change) {
            Ok(after) if is_gate => edit.pass_gate(&*admission, &config, &after).map(|()| true),
            checked => Ok(checked.is_ok()),
        };
        blocking::run(move || catch_panic(check)?).await?
    }

    /// Checks, proposes and commits an edit, if this node is the leader.
    pub(crate) async fn change(
        &self,
        edit: Edit,
        conditions: Conditions,
        timeout: Duration,
    ) -> Result<Response, ForwardError> {
        self.submit(Proposal::Edit(Box::new(edit)), conditions, timeout)
            .await
    }

    /// Proposes and commits a request that does not change the config, if this node is the leader.
    pub(crate) async fn request(
        &self,
        request: Request,
        conditions: Conditions,
        timeout: Duration,
    ) -> Result<Response, ForwardError> {
        self.submit(Proposal::Request(Box::new(request)), conditions, timeout)
            .await
    }

    /// Queues a job, and waits for its outcome.
    async fn submit(
        &self,
        proposal: Proposal,
        conditions: Conditions,
        timeout: Duration,
    ) -> Result<Response, ForwardError> {
        let config = self.state_machine.config().borrow().clone();
        let queue = if proposal.is_quick_revocation(&config) {
            &self.revocations
        } else if proposal.is_restriction(&config, self.admission.catalog()) {
            &self.restrictions
        } else {
            &self.changes
        };

        let deadline = Instant::now() + timeout;
        // A busy leader answers early, so that the answer reaches a follower before it gives up.
        let busy_deadline = deadline - timeout / 10;
        let was_checking = self.is_checking.load(Ordering::Relaxed);
        let is_busy = || was_checking || self.is_checking.load(Ordering::Relaxed);

        let (answer, mut answer_receiver) = oneshot::channel();
        let claimed = Arc::new(AtomicBool::new(false));
        let job = Job {
            proposal,
            conditions,
            config_at_arrival: config,
            deadline,
            claimed: claimed.clone(),
            answer,
        };

        let sent = tokio::time::timeout_at(busy_deadline, queue.send(job)).await;
        match sent {
            Ok(Ok(())) => {}
            Ok(Err(_closed)) => return Err(Error::Fatal("this node is stopping".into()).into()),
            Err(_elapsed) if is_busy() => return Err(ForwardError::Busy),
            Err(_elapsed) => return Err(ForwardError::NotReady),
        }

        let mut answered = tokio::time::timeout_at(busy_deadline, &mut answer_receiver).await;
        if answered.is_err() {
            if is_busy() && try_claim(&claimed) {
                return Err(ForwardError::Busy);
            }
            answered = tokio::time::timeout_at(deadline, answer_receiver).await;
        }
        if let Ok(Ok(answer)) = answered {
            return answer;
        }

        // Once the caller has claimed the job, the worker can never propose it.
        let is_withdrawn = try_claim(&claimed);
        if is_withdrawn {
            Err(ForwardError::NotReady)
        } else {
            Err(ForwardError::Lost)
        }
    }
}

impl Worker {
    /// Serves the queues in turn, so that none starves. Returns if they are closed.
    async fn run(mut self) {
        loop {
            let mut jobs = Vec::new();
            let mut revocations = Vec::new();
            let mut restrictions = Vec::new();
            let received = tokio::select! {
                biased;
                count = self.changes.recv_many(&mut jobs, BATCH_MAX) => count,
                count = self.restrictions.recv_many(&mut restrictions, BATCH_MAX) => count,
                count = self.revocations.recv_many(&mut revocations, BATCH_MAX) => count,
            };
            if received == 0 {
                return;
            }

            fill_batch(&mut revocations, &mut self.revocations);
            self.propose_revocations(revocations).await;
            fill_batch(&mut restrictions, &mut self.restrictions);
            self.propose_all(restrictions, 0).await;
            self.propose_all(jobs, VOID_CHECKS_MAX).await;
        }
    }

    /// Claims new jobs for the worker, and drops the jobs that it can't claim.
    fn claim_jobs(&self, jobs: &mut Vec<Job>) {
        if self.is_ready() {
            jobs.retain(|job| try_claim(&job.claimed));
        } else {
            // A caller that times out while its job is claimed must report an unknown outcome.
            // So a node that can't propose drops the jobs unclaimed, and their callers retry.
            jobs.clear();
        }
    }

    /// True if this node is the leader, has applied an entry of its own term, and has heard from a
    /// majority within the lease. With an entry of its own term it has applied everything that was
    /// committed before it became leader (Ongaro, "Consensus", 6.4). Otherwise it might check edits
    /// against an old config. For the same reason, its own earlier proposals must be applied.
    fn is_ready(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();

        let is_leader = metrics.current_leader == Some(metrics.id);
        let has_applied_own_term = metrics
            .last_applied
            .as_ref()
            .is_some_and(|id| id.leader_id.term == metrics.current_term);
        let is_up_to_date = has_applied_own_term && metrics.last_applied >= self.in_flight;

        let is_only_voter = metrics
            .membership_config
            .voter_ids()
            .all(|id| id == metrics.id);
        let has_lease = metrics
            .last_quorum_acked
            .is_some_and(|acked_at| acked_at.elapsed() <= self.lease);
        let has_quorum = is_only_voter || has_lease;

        is_leader && is_up_to_date && has_quorum
    }

    /// True if there are jobs, and this node can propose them. Otherwise their callers retry.
    fn may_propose(&self, jobs: &mut Vec<Job>) -> bool {
        if !self.is_ready() {
            for job in jobs.drain(..) {
                job.reply(Err(ForwardError::NotReady));
            }
        }
        !jobs.is_empty()
    }

    fn term(&self) -> u64 {
        let metrics = self.raft.metrics();
        metrics.borrow_watched().current_term
    }

    /// Runs [`check()`] on another thread. After an error the jobs are dropped, so their callers
    /// report an unknown outcome.
    fn run_check(
        &self,
        jobs: Vec<Job>,
        is_overtaken: bool,
    ) -> impl Future<Output = Result<CheckedBatch, Error>> + use<> {
        let state_machine = self.state_machine.clone();
        let admission = self.admission.clone();
        let levels = self.levels.clone();
        blocking::run(move || check(jobs, is_overtaken, &state_machine, &levels, &*admission))
    }

    /// Claims, checks and proposes these revocations.
    async fn propose_revocations(&mut self, mut jobs: Vec<Job>) {
        self.claim_jobs(&mut jobs);
        while self.may_propose(&mut jobs) {
            let Ok(batch) = self.run_check(jobs, false).await else {
                return;
            };
            jobs = self.conclude(batch).await;
        }
    }

    /// Claims, checks and proposes these jobs. Restrictions overtake their first `void_checks_max`
    /// checks.
    async fn propose_all(&mut self, mut jobs: Vec<Job>, void_checks_max: usize) {
        self.claim_jobs(&mut jobs);
        let mut check_count = 0;
        // Jobs that must be checked again come before new ones.
        while self.may_propose(&mut jobs) {
            jobs = self.propose(jobs, check_count < void_checks_max).await;
            check_count += 1;
        }
    }

    /// Checks and proposes these jobs. Quick revocations overtake them during the check, and with
    /// `yields_to_restrictions` so do restrictions. Returns the jobs that must be checked again.
    async fn propose(&mut self, jobs: Vec<Job>, yields_to_restrictions: bool) -> Vec<Job> {
        let term = self.term();
        let mut checking = pin!(self.run_check(jobs, false));
        let mut is_overtaken = false;
        let mut is_void = false;

        // Restrictions can be checked during the check of another batch.
        let was_checking = self.is_checking.swap(true, Ordering::Relaxed);
        let checked = loop {
            let mut revocations = Vec::new();
            let mut restrictions = Vec::new();
            let received = tokio::select! {
                biased;
                checked = &mut checking => break checked,
                count = self.restrictions.recv_many(&mut restrictions, BATCH_MAX),
                    if yields_to_restrictions => count,
                count = self.revocations.recv_many(&mut revocations, BATCH_MAX) => count,
            };
            if received == 0 {
                return Vec::new();
            }
            is_overtaken = true;
            is_void |= !restrictions.is_empty();
            self.propose_revocations(revocations).await;
            Box::pin(self.propose_all(restrictions, 0)).await;
        };
        self.is_checking.store(was_checking, Ordering::Relaxed);

        match checked {
            Ok(batch) if is_void => self.discard_check(batch, term),
            Ok(batch) if is_overtaken => self.propose_overtaken(batch, term).await,
            Ok(batch) => self.conclude(batch).await,
            Err(_) => Vec::new(),
        }
    }

    /// Returns the jobs of a batch that restrictions have overtaken. They need another full check,
    /// because a policy that could replace another one may now lack a deny entry. The void check
    /// has begun in `term`.
    fn discard_check(&self, mut batch: CheckedBatch, term: u64) -> Vec<Job> {
        let revision = self.state_machine.config().borrow().revision;
        // Another leader may have committed more than revocations.
        if self.term() != term {
            return batch.into_jobs();
        }

        // Any later revision conflicts with the base of a controller. Restrictions must not count,
        // or a team could keep the controller's edit from ever passing.
        for (job, _) in &mut batch.admitted {
            if let Proposal::Edit(edit) = &mut job.proposal
                && edit.sender().is_controller()
            {
                edit.base = edit.base.and(Some(revision));
            }
        }
        batch.into_jobs()
    }

    /// Checks a batch again after revocations, and proposes it. Nothing overtakes this check, so
    /// revocations can't starve a change. The first check has begun in `term`.
    async fn propose_overtaken(&mut self, mut first: CheckedBatch, term: u64) -> Vec<Job> {
        if !self.is_ready() {
            return first.into_jobs();
        }
        if self.term() == term && first.relink(&self.state_machine.state()) {
            return self.conclude(first).await;
        }

        let jobs: Vec<Job> = first.admitted.into_iter().map(|(job, _)| job).collect();
        let job_count = jobs.len();
        let Ok(mut batch) = self.run_check(jobs, true).await else {
            return Vec::new();
        };

        // A refusal may depend on a job that has dropped out.
        if batch.admitted.len() == job_count {
            batch.refused.extend(first.refused);
        } else {
            batch
                .unchecked
                .extend(first.refused.into_iter().map(|(job, _)| job));
        }
        // Another leader may have committed more than revocations.
        if self.term() != term {
            return batch.into_jobs();
        }
        self.conclude(batch).await
    }

    /// Commits the valid jobs of a batch, and answers the invalid ones. Returns the jobs that must
    /// be checked again.
    async fn conclude(&mut self, batch: CheckedBatch) -> Vec<Job> {
        let CheckedBatch {
            admitted,
            refused,
            unchecked,
            revision,
            ..
        } = batch;

        let mut outcome = self.commit(admitted).await;
        outcome.retry.extend(unchecked);
        if refused.is_empty() {
            return outcome.retry;
        }

        // A refusal is only valid if its check ran against the config that is now committed.
        let is_confirmed = outcome.is_fully_applied && self.confirm_revision(revision).await;
        for (job, error) in refused {
            if is_confirmed {
                job.reply(Err(ForwardError::Failed(error)));
            } else {
                job.reply(Err(ForwardError::NotReady));
            }
        }
        outcome.retry
    }

    /// Commits these requests, and answers the jobs that need no retry.
    async fn commit(&mut self, admitted: Vec<(Job, Request)>) -> BatchOutcome {
        if admitted.is_empty() {
            return BatchOutcome {
                retry: Vec::new(),
                is_fully_applied: true,
            };
        }

        // Wait at least a lease, so that one caller's short timeout can't make the leader unready.
        let deadline = admitted
            .iter()
            .map(|(job, _)| job.deadline)
            .fold(Instant::now() + self.lease, Instant::max);
        let (jobs, requests): (Vec<_>, Vec<_>) = admitted.into_iter().unzip();
        let job_count = jobs.len();

        let mut jobs = jobs.into_iter();
        let mut retry = Vec::new();
        let mut applied_count = 0;
        // openraft replicates the entries, and yields each result once `StateMachine` has applied
        // its entry.
        let committing = async {
            let writing = self
                .raft
                .client_write_many(requests, WriteOption::default());
            let Ok(mut results) = writing.await else {
                return;
            };
            // The results arrive in the order of the requests.
            while let Some(result) = results.next().await {
                let Some(job) = jobs.next() else { return };
                let outcome = match result {
                    Ok(Ok(written)) => Ok(written.response),
                    Ok(Err(ClientWriteError::ForwardToLeader(_))) => Err(ForwardError::NotReady),
                    Ok(Err(_)) | Err(_) => Err(ForwardError::Lost),
                };

                let is_conflict = matches!(outcome, Ok(Response::Change(Outcome::Conflict(_))));
                if is_conflict && Instant::now() < job.deadline {
                    retry.push(job);
                    continue;
                }
                if outcome.is_ok() {
                    applied_count += 1;
                }
                job.reply(outcome);
            }
        };

        // Each caller has its own deadline. Dropping a job's reply channel signals to the caller
        // that the outcome is unknown.
        let has_timed_out = tokio::time::timeout_at(deadline, committing).await.is_err();
        if has_timed_out {
            self.in_flight = self.last_log_id().await;
        }
        BatchOutcome {
            retry,
            is_fully_applied: applied_count == job_count,
        }
    }

    /// Returns the last log id after all earlier proposals, or `None` if Raft has stopped.
    async fn last_log_id(&self) -> Option<LogId> {
        self.raft
            .with_raft_state(|state| state.log_ids.last().copied())
            .await
            .ok()?
    }

    /// True if the config is at this revision once everything committed so far is applied.
    /// Otherwise checks against that revision are void: this node may be a stale leader, or may lag
    /// behind.
    async fn confirm_revision(&self, revision: Revision) -> bool {
        let committed = tokio::time::timeout(self.lease, self.read_committed_revision()).await;
        committed == Ok(Some(revision))
    }

    /// Reads the revision of the config linearizably. Returns `None` if no majority confirms this
    /// leader, or if Raft has stopped.
    async fn read_committed_revision(&self) -> Option<Revision> {
        let (read_id, _) = self
            .raft
            .get_read_log_id(ReadPolicy::ReadIndex)
            .await
            .ok()?;

        let mut applied = self.state_machine.applied();
        applied
            .wait_for(|applied| *applied >= Some(read_id.index()))
            .await
            .ok()?;
        Some(self.state_machine.config().borrow().revision)
    }
}
