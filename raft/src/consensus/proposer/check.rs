//! Checks a batch of jobs in order, each against the config as changed by the jobs before it.
//!
//! No job of the batch is committed yet, so [`ProjectedState`] tracks their expected effects.

mod edit;

use std::collections::BTreeSet;

use model::{
    Code, Config, Kind, Name, NodeId, Op, Revision, Visibility,
    cluster::{Cluster, ClusterChange, Role},
    feature::FeatureLevel,
    files::ContentsChange,
    key::KeyChange,
};

use super::{Job, Proposal};
use crate::{
    Error,
    consensus::{Admission, forward::ForwardError, levels::Levels},
    state::{
        State,
        history::Past,
        outcomes,
        types::{Command, Request, Response},
        waiting::PendingConfirmation,
    },
    storage::state_machine::StateMachine,
};

/// The result of checking a batch of jobs.
pub(super) struct CheckedBatch {
    /// The valid jobs, each with the request to propose.
    pub(super) admitted: Vec<(Job, Request)>,
    /// Jobs with an invalid edit. Each was checked against the config as changed by the jobs before
    /// it. Their callers get the error only after those jobs are committed, because until then the
    /// error may be wrong.
    pub(super) refused: Vec<(Job, Error)>,
    /// Jobs that need another full check, because an earlier job has dropped out of the batch.
    pub(super) unchecked: Vec<Job>,
    /// The revision of the config after all admitted requests are applied.
    pub(super) revision: Revision,
    /// The state against which the first job was checked.
    checked_against: Box<State>,
}

impl CheckedBatch {
    /// Discards the results.
    pub(super) fn into_jobs(self) -> Vec<Job> {
        let admitted = self.admitted.into_iter().map(|(job, _)| job);
        let refused = self.refused.into_iter().map(|(job, _)| job);
        admitted.chain(refused).chain(self.unchecked).collect()
    }

    /// Ties the only admitted edit to the state `now`, if it was overtaken only by the deletion of
    /// API keys that it does not name. No object refers to a key, so its check still holds. Returns
    /// `false` if the batch needs a second check, which takes seconds for a large change.
    pub(super) fn relink(&mut self, now: &State) -> bool {
        let [(job, request)] = &mut self.admitted[..] else {
            return false;
        };
        let Proposal::Edit(edit) = &job.proposal else {
            return false;
        };
        let Command::Change(change) = &mut request.command else {
            return false;
        };

        let before = &self.checked_against;
        let mut expected = before.config.clone();
        expected.revision = now.config.revision;
        expected.keys = now.config.keys.clone();
        if expected != now.config || before.cluster != now.cluster {
            return false;
        }

        let mut deleted = BTreeSet::new();
        for difference in before.config.keys.changes(&now.config.keys) {
            let KeyChange::Removed(key) = difference else {
                return false;
            };
            deleted.insert(key.id());
        }
        let written = edit.ops.iter().map(Op::name);
        let mut named = written
            .chain(edit.expect.iter().map(|expect| &expect.name))
            .chain(edit.unrevoked.iter().map(|(_, name)| name));
        if named.any(|name| deleted.contains(name.as_str())) {
            return false;
        }

        let has_effect = self.revision != change.base;
        change.base = now.config.revision;
        request.link.after = now.made_by;
        self.revision = if has_effect {
            change.base.next()
        } else {
            change.base
        };
        true
    }
}

/// Why a job is not proposed.
enum Rejection {
    /// The job is invalid: see [`CheckedBatch::refused`].
    Refused(Error),
    /// The job can't be checked in this batch. Its caller retries.
    Retry,
}

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        Self::Refused(error)
    }
}

/// The state against which the next job is checked.
struct ProjectedState<'a> {
    config: Config,
    /// The id of the change that produces the revision of `config`.
    made_by: u64,
    /// The objects that earlier jobs of the batch change.
    changed: Vec<(Kind, Name)>,
    cluster: &'a Cluster,
    /// The members that earlier jobs of the batch remove.
    removed: Vec<NodeId>,
    /// The ids of the admin tokens that earlier jobs of the batch delete.
    deleted_tokens: Vec<String>,
    /// True if an earlier job of the batch adds a member.
    admits_node: bool,
    /// The open change, which waits for its confirmation.
    waiting: Option<PendingConfirmation>,
    /// The config before the open change, if a job of this batch has opened that change.
    before_open: Option<Config>,
    /// The config and its history before this batch.
    past: Past,
    /// See [`check`].
    is_overtaken: bool,
    admission: &'a dyn Admission,
}

/// Checks each job against the config as changed by the jobs before it. Answers jobs whose outcome
/// is already known from an earlier attempt.
///
/// With `is_overtaken`, all jobs have passed this check together, and only quick revocations were
/// committed since. Then the jobs are authorized again, but nothing is compiled.
pub(super) fn check(
    jobs: Vec<Job>,
    is_overtaken: bool,
    state_machine: &StateMachine,
    levels: &Levels,
    admission: &dyn Admission,
) -> CheckedBatch {
    let state = state_machine.state();
    let checked_against = Box::new(state.clone());
    let State {
        config,
        made_by,
        cluster,
        history,
        ..
    } = state;
    let waiting = history
        .unconfirmed()
        .map(|change| state_machine.waiting_for(change));
    let mut projected = ProjectedState {
        changed: Vec::new(),
        before_open: None,
        past: Past {
            config: config.clone(),
            history,
        },
        config,
        made_by,
        cluster: &cluster,
        removed: Vec::new(),
        deleted_tokens: Vec::new(),
        admits_node: false,
        waiting,
        is_overtaken,
        admission,
    };

    let mut admitted = Vec::with_capacity(jobs.len());
    let mut refused = Vec::new();
    let mut unchecked = Vec::new();
    for (index, job) in jobs.into_iter().enumerate() {
        if is_overtaken && admitted.len() < index {
            unchecked.push(job);
            continue;
        }
        if let Some(outcome) = recorded_outcome(&job.proposal, state_machine) {
            job.reply(outcome.map_err(ForwardError::Failed));
            continue;
        }
        match projected.admit(&job, levels) {
            Ok(request) => admitted.push((job, request)),
            Err(Rejection::Refused(error)) => refused.push((job, error)),
            Err(Rejection::Retry) => job.reply(Err(ForwardError::NotReady)),
        }
    }

    CheckedBatch {
        admitted,
        refused,
        unchecked,
        revision: projected.config.revision,
        checked_against,
    }
}

/// Returns the outcome of an earlier attempt with the same idempotency key, if there was one.
fn recorded_outcome(
    proposal: &Proposal,
    state_machine: &StateMachine,
) -> Option<Result<Response, Error>> {
    let (key, fingerprint) = match proposal {
        Proposal::Request(request) => (
            request.idempotency_key.as_deref()?,
            outcomes::fingerprint(&request.command),
        ),
        Proposal::Edit(edit) => (
            edit.idempotency_key.as_deref()?,
            outcomes::fingerprint_of_ops(&edit.ops),
        ),
    };
    state_machine.outcome(key, fingerprint)
}

/// Runs the check of a change.
///
/// # Errors
/// Fails if the check panics. It has no side effects, so consensus continues.
pub(super) fn catch_panic<T>(check: impl FnOnce() -> T) -> Result<T, Error> {
    panics::catch(check).map_err(|panic| {
        let reason = format!(
            "a bug at {} has ended the check of this change; nothing was changed. Please report it",
            panic.location()
        );
        panic.report(panics::Operation::Check);
        Error::Refused {
            code: Code::Internal,
            reason,
        }
    })
}

/// Returns the node that a job removes, if it is a removal.
fn removal_target(job: &Job) -> Option<NodeId> {
    match &job.proposal {
        Proposal::Request(request) => request.command.removed_node(),
        Proposal::Edit(_) => None,
    }
}

impl ProjectedState<'_> {
    /// Checks a job, adds its effect to this state, and returns the request to propose.
    fn admit(&mut self, job: &Job, levels: &Levels) -> Result<Request, Rejection> {
        self.check_sender(job)?;
        if !self.keeps_quorum(job) {
            // A concurrent removal came first. The caller retries with a fresh quorum check.
            return Err(Rejection::Retry);
        }

        let (feature_level, config_after) = self.check_proposal(&job.proposal, levels)?;
        self.check_role(&job.proposal, &config_after)?;
        // An overtaken edit has passed the gate, and quick revocations open nothing.
        if let Proposal::Edit(edit) = &job.proposal
            && !self.is_overtaken
        {
            self.check_restrictions(edit, &job.config_at_arrival, &config_after)?;
            catch_panic(|| edit.pass_gate(self.admission, &self.config, &config_after))??;
        }

        if self.admits_node && feature_level.level > self.cluster.feature_level.level {
            // It is not known yet whether the new node supports a higher level.
            return Err(Rejection::Retry);
        }

        let request = match &job.proposal {
            Proposal::Request(request) => self.admit_request(request)?,
            Proposal::Edit(edit) => self.admit_edit(edit, config_after),
        };
        if let Command::Cluster(ClusterChange::Admit { .. }) = request.command {
            self.admits_node = true;
        }
        Ok(Request {
            feature_level,
            ..request
        })
    }

    /// The members that are left after the earlier jobs of the batch.
    fn members(&self) -> Vec<NodeId> {
        self.cluster
            .nodes
            .keys()
            .copied()
            .filter(|id| !self.removed.contains(id))
            .collect()
    }

    fn is_member(&self, node: NodeId) -> bool {
        self.cluster.nodes.contains_key(&node) && !self.removed.contains(&node)
    }

    /// True if an admin token or login does not exist after the earlier jobs of the batch.
    fn is_token_deleted(&self, id: &str) -> bool {
        // Use the projected config: an earlier job may have changed the SSO settings of a login.
        let is_valid_login = self
            .cluster
            .logins
            .get(id)
            .is_some_and(|login| self.config.upholds(login));
        let exists = is_valid_login || self.cluster.admin_tokens.contains_key(id);
        let has_lost_team = self
            .cluster
            .admin_token(id)
            .is_some_and(|(_, token)| !self.config.has_team_of(token));
        !exists || has_lost_team || self.deleted_tokens.iter().any(|deleted| deleted == id)
    }

    /// Fails if the job's admin token was deleted, or the node that has forwarded the job was
    /// removed. That node may have missed the deletion or its own removal.
    fn check_sender(&self, job: &Job) -> Result<(), Error> {
        if let Some(id) = job.proposal.token_id()
            && self.is_token_deleted(id)
        {
            return Err(Error::Refused {
                code: Code::Unauthenticated,
                reason: "the admin token was deleted".to_owned(),
            });
        }

        // A node that has removed itself may retry that removal after a lost reply.
        let repeats_removal = removal_target(job).is_some_and(|node| !self.is_member(node));
        if let Some(caller) = job.conditions.caller
            && !self.is_member(caller)
            && !repeats_removal
        {
            return Err(Error::Refused {
                code: Code::Unavailable,
                reason: format!("node {caller} was removed in the meantime: use another node"),
            });
        }
        Ok(())
    }

    /// Fails if the proposal needs the admin role, and its sender has a lower role. The leader
    /// checks this, because it depends on the newest config, which the sender's node may lack.
    fn check_role(&self, proposal: &Proposal, config_after: &Config) -> Result<(), Error> {
        let role = proposal.action().and_then(|action| action.role);
        let Some(role) = role.filter(|role| *role < Role::Admin) else {
            return Ok(());
        };

        let checked = match proposal {
            Proposal::Edit(edit) => catch_panic(|| {
                self.admission
                    .authorize_operator(&self.config, config_after, &edit.ops)
            })?,
            Proposal::Request(request) => match &request.command {
                Command::Cluster(change) => model::check::target_change(&self.config, change, role),
                _ => Ok(()),
            },
        };
        checked.map_err(|error| Error::Refused {
            code: Code::Denied,
            reason: error.to_string(),
        })
    }

    /// False if the job removes a node that the quorum needs after all earlier removals.
    fn keeps_quorum(&self, job: &Job) -> bool {
        let Some(node) = removal_target(job) else {
            return true;
        };
        let Some(attendance) = &job.conditions.attendance else {
            return true;
        };
        attendance.check_removal(&self.members(), node).is_ok()
    }

    /// Fails if no member that may vote is left after the removal of `node_id`.
    fn check_removal(&self, node_id: NodeId) -> Result<(), Error> {
        let mut remaining = self.members();
        remaining.retain(|id| *id != node_id);
        if remaining.is_empty() {
            return Err(Error::Refused {
                code: Code::Conflict,
                reason: "this is the last node of the cluster: stop it instead".to_owned(),
            });
        }

        let has_voter = remaining
            .iter()
            .filter_map(|id| self.cluster.nodes.get(id))
            .any(|node| !node.voting.never_votes);
        if !has_voter {
            return Err(Error::Refused {
                code: Code::Conflict,
                reason: "no other member may vote: first restart one with may_vote = on".to_owned(),
            });
        }
        Ok(())
    }

    /// Checks a request that does not change the config, and adds its effect to this state.
    fn admit_request(&mut self, request: &Request) -> Result<Request, Error> {
        if let Command::Cluster(change) = &request.command
            && let Some(action) = &request.action
            && let Some(team) = &action.team
            && !change.is_open_to(&Visibility::new(Some(team.clone())), &action.token_id)
        {
            return Err(Error::Refused {
                code: Code::Denied,
                reason: format!("team {team} may not make this change: ask the platform"),
            });
        }

        match &request.command {
            Command::Cluster(ClusterChange::Confirm { revision }) => {
                // A valid confirmation closes the open change for the later jobs of the batch.
                if let Some(waiting) = &self.waiting
                    && waiting
                        .change
                        .can_be_ended_by(*revision, request.action.as_ref())
                    && !waiting.change.stays_open_after(request)
                {
                    self.waiting = None;
                }
            }
            Command::Cluster(
                ClusterChange::Remove { node_id } | ClusterChange::Evict { node_id },
            ) => {
                self.check_removal(*node_id)?;
                self.removed.push(*node_id);
            }
            Command::Cluster(
                ClusterChange::Admit { node, .. } | ClusterChange::Update { node, .. },
            ) => {
                let checked = model::check::member_addresses(node, &self.config);
                checked.map_err(|error| Error::Refused {
                    code: Code::Invalid,
                    reason: error.to_string(),
                })?;
            }
            Command::Cluster(ClusterChange::DeleteAdminToken { id }) => {
                self.deleted_tokens.push(id.clone());
            }
            Command::Contents(_, ContentsChange::Drop { .. }) => {}
            Command::Contents(holder, _) => self.check_upload(holder)?,
            _ => {}
        }
        Ok(request.clone())
    }

    /// Checks that all members support a proposal, and that an edit is valid. Returns the feature
    /// level for the log entry, and the config after the proposal.
    fn check_proposal(
        &self,
        proposal: &Proposal,
        levels: &Levels,
    ) -> Result<(FeatureLevel, Config), Error> {
        let level = match proposal {
            Proposal::Request(request) => self.admission.feature_level(&request.command),
            Proposal::Edit(edit) => edit.feature_level(self.admission),
        };
        levels.check(&level, self.cluster)?;

        let config_after = match proposal {
            Proposal::Request(_) => self.config.clone(),
            Proposal::Edit(edit) => self.check_edit(edit)?,
        };
        Ok((level, config_after))
    }
}

#[cfg(test)]
mod tests;
