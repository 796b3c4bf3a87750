//! Checks a batch of jobs in order, each against the config as changed by the jobs before it.

use model::{
    Change, Code, Config, Kind, NodeId, Op, Revision,
    cluster::{Cluster, ClusterChange, ConfigFreeze, Role},
    feature::FeatureLevel,
};

use super::{Job, Proposal};
use crate::{
    Error,
    consensus::{Admission, Edit, forward::ForwardError, levels::Levels, random, unconfirmed},
    runtime::now,
    state::{
        State,
        history::{PER_ROLE_LEVEL, Past, Unconfirmed},
        outcomes,
        types::{Command, Link, Request},
        waiting::PendingConfirmation,
    },
    storage::state_machine::StateMachine,
};

/// The result of checking a batch of jobs.
pub(super) struct Checked {
    pub(super) admitted: Vec<(Job, Request)>,
    /// Jobs with an invalid edit. Each was checked against the config as changed by the jobs before
    /// it. Their callers get the error only after those jobs are committed, because until then the
    /// error may be wrong.
    pub(super) refused: Vec<(Job, Error)>,
    /// The revision of the config after all admitted requests are applied.
    pub(super) revision: Revision,
}

/// The state against which the next job is checked.
struct ProjectedState<'a> {
    config: Config,
    /// The id of the change that produces the revision of `config`.
    made_by: u64,
    /// The revision after which only controllers have changed `config`.
    oldest_base: Revision,
    cluster: &'a Cluster,
    /// The members that earlier jobs of the batch remove.
    removed: Vec<NodeId>,
    /// The ids of the admin tokens that earlier jobs of the batch delete.
    deleted_tokens: Vec<String>,
    waiting: Option<PendingConfirmation>,
    /// The config before the open change, if a job of this batch has opened that change.
    before_open: Option<Config>,
    /// The config and its history before this batch.
    past: Past,
    admission: &'a dyn Admission,
}

/// Checks each job against the config as changed by the jobs before it. Answers jobs whose outcome
/// is already known from an earlier attempt.
pub(super) fn check(
    jobs: Vec<Job>,
    state_machine: &StateMachine,
    levels: &Levels,
    admission: &dyn Admission,
) -> Checked {
    let State {
        config,
        made_by,
        cluster,
        history,
        ..
    } = state_machine.state();
    let waiting = history
        .unconfirmed()
        .map(|change| state_machine.waiting_for(change));
    let mut expected = ProjectedState {
        oldest_base: history.oldest_base(config.revision),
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
        waiting,
        admission,
    };
    let mut admitted = Vec::with_capacity(jobs.len());
    let mut refused = Vec::new();
    let mut admits_node = false;
    for job in jobs {
        let (key, fingerprint) = match &job.proposal {
            Proposal::Request(request) => (
                &request.idempotency_key,
                outcomes::fingerprint(&request.command),
            ),
            Proposal::Edit(edit) => (
                &edit.idempotency_key,
                outcomes::fingerprint_of_ops(&edit.ops),
            ),
        };
        if let Some(known) = key
            .as_deref()
            .and_then(|key| state_machine.outcome(key, fingerprint))
        {
            drop(job.answer.send(known.map_err(ForwardError::Failed)));
            continue;
        }
        if let Err(error) = expected.check_sender(&job) {
            refused.push((job, error));
            continue;
        }

        // A concurrent removal came first. The caller retries with a fresh quorum check.
        if !expected.keeps_quorum(&job) {
            drop(job.answer.send(Err(ForwardError::NotReady)));
            continue;
        }

        let (feature_level, after) = match expected.check_proposal(&job.proposal, levels) {
            Ok(checked) => checked,
            Err(error) => {
                refused.push((job, error));
                continue;
            }
        };
        if let Err(error) = expected.check_role(&job.proposal, &after) {
            refused.push((job, error));
            continue;
        }

        let feature_level = feature_level.max(expected.audit_level(&job.proposal, levels));
        // It is not known yet whether the new node supports a higher level. The caller retries.
        if admits_node && feature_level.level > cluster.feature_level.level {
            drop(job.answer.send(Err(ForwardError::NotReady)));
            continue;
        }

        let request = match &job.proposal {
            Proposal::Request(request) => expected.request(request),
            Proposal::Edit(edit) => Ok(expected.admit(edit, after)),
        };
        match request {
            Ok(request) => {
                admits_node |= matches!(
                    request.command,
                    Command::Cluster(ClusterChange::Admit { .. })
                );
                admitted.push((
                    job,
                    Request {
                        feature_level,
                        ..request
                    },
                ));
            }
            Err(error) => refused.push((job, error)),
        }
    }

    Checked {
        admitted,
        refused,
        revision: expected.config.revision,
    }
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
    /// The members that are left after the earlier jobs of the batch.
    fn members(&self) -> Vec<NodeId> {
        self.cluster
            .nodes
            .keys()
            .copied()
            .filter(|id| !self.removed.contains(id))
            .collect()
    }

    /// Fails if the job's admin token was deleted, or the node that has forwarded the job was
    /// removed. That node may have missed the deletion or its own removal.
    fn check_sender(&self, job: &Job) -> Result<(), Error> {
        let is_deleted = |id: &str| {
            // An earlier job of the batch may have changed the `sso` of a login.
            let is_login = self
                .cluster
                .logins
                .get(id)
                .is_some_and(|login| self.config.upholds(login));
            !(is_login || self.cluster.admin_tokens.contains_key(id))
                || self.deleted_tokens.iter().any(|deleted| deleted == id)
        };
        if job.proposal.token_id().is_some_and(is_deleted) {
            let reason = "the admin token was deleted".to_owned();
            return Err(Error::Refused {
                code: Code::Unauthenticated,
                reason,
            });
        }

        let is_member =
            |node| self.cluster.nodes.contains_key(&node) && !self.removed.contains(&node);
        let repeats_removal = removal_target(job).is_some_and(|node| !is_member(node));
        match job.conditions.caller {
            Some(caller) if !is_member(caller) && !repeats_removal => {
                let reason = format!("node {caller} was removed in the meantime: use another node");
                Err(Error::Refused {
                    code: Code::Unavailable,
                    reason,
                })
            }
            _ => Ok(()),
        }
    }

    /// Fails if the proposal needs the role admin, and its sender has a lower one. That depends on
    /// the config, which the sender's node may not know yet.
    fn check_role(&self, proposal: &Proposal, after: &Config) -> Result<(), Error> {
        let role = proposal.action().and_then(|action| action.role);
        let Some(role) = role.filter(|role| *role < Role::Admin) else {
            return Ok(());
        };

        let checked = match proposal {
            Proposal::Edit(edit) => catch_panic(|| {
                self.admission
                    .authorize_operator(&self.config, after, &edit.ops)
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
        let removal = removal_target(job).zip(job.conditions.attendance.as_ref());
        removal.is_none_or(|(node, attendance)| {
            attendance.check_removal(&self.members(), node).is_ok()
        })
    }

    /// Prepares the proposal of a request that does not change the config.
    fn request(&mut self, request: &Request) -> Result<Request, Error> {
        match &request.command {
            Command::Cluster(ClusterChange::Confirm { revision }) => {
                self.waiting.take_if(|waiting| {
                    waiting.change.takes(*revision, request.action.as_ref())
                        && !waiting.change.outlasts(request)
                });
            }
            Command::Cluster(ClusterChange::Remove { node_id }) => {
                if self.members().iter().all(|id| id == node_id) {
                    let reason = "this is the last node of the cluster: stop it instead".to_owned();
                    return Err(Error::Refused {
                        code: Code::Conflict,
                        reason,
                    });
                }

                let may_vote = |id: &NodeId| {
                    self.cluster
                        .nodes
                        .get(id)
                        .is_some_and(|node| !node.voting.never_votes)
                };
                if !self
                    .members()
                    .iter()
                    .any(|id| id != node_id && may_vote(id))
                {
                    let reason =
                        "no other member may vote: first restart one with may_vote = on".to_owned();
                    return Err(Error::Refused {
                        code: Code::Conflict,
                        reason,
                    });
                }
                self.removed.push(*node_id);
            }
            Command::Cluster(
                ClusterChange::Admit { node, .. } | ClusterChange::Update { node, .. },
            ) => {
                model::check::member_addresses(node, &self.config).map_err(|error| {
                    Error::Refused {
                        code: Code::Invalid,
                        reason: error.to_string(),
                    }
                })?;
            }
            Command::Cluster(ClusterChange::DeleteAdminToken { id }) => {
                self.deleted_tokens.push(id.clone())
            }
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
        let supported = |level: FeatureLevel| levels.check(&level, self.cluster).map(|()| level);
        match proposal {
            Proposal::Request(request) => Ok((
                supported(self.admission.feature_level(&request.command))?,
                self.config.clone(),
            )),
            Proposal::Edit(edit) => {
                let level = supported(edit.feature_level(self.admission))?;
                Ok((level, self.check_edit(edit)?))
            }
        }
    }

    /// Returns the level that keeps a proposal from displacing the audit records of admins. A
    /// higher level prevents a downgrade, so it is only used when these records are at risk.
    fn audit_level(&self, proposal: &Proposal, levels: &Levels) -> FeatureLevel {
        let is_by_lower_role = proposal
            .action()
            .is_some_and(|action| action.role != Some(Role::Admin));
        let level = FeatureLevel::from_number(PER_ROLE_LEVEL.into());
        if is_by_lower_role
            && self.past.history.is_nearly_full()
            && levels.check(&level, self.cluster).is_ok()
        {
            return level;
        }
        FeatureLevel::default()
    }

    /// Returns the config with the edit applied.
    fn check_edit(&self, edit: &Edit) -> Result<Config, Error> {
        let foreign = model::check::ownership(&edit.ops, edit.controller());
        if !foreign.is_empty() {
            return Err(Error::Invalid(foreign));
        }

        // A certificate must not expire because admins have stopped their own changes.
        let is_renewal = self.is_renewal(edit);
        if let Some(ConfigFreeze { reason, by, .. }) = &self.cluster.freeze
            && !is_renewal
            && edit.reverts_unconfirmed.is_none()
            && !self.only_revokes_access(edit)
        {
            let reason = format!(
                "the config is frozen by {by}: {reason}. To allow changes again: gwctl cluster \
                 unfreeze"
            );
            return Err(Error::Refused {
                code: Code::Unavailable,
                reason,
            });
        }

        if !is_renewal {
            self.check_unconfirmed(edit)?;
        }
        self.check_expectations(edit)?;

        let change = Change {
            base: self.config.revision,
            ops: edit.ops.clone(),
        };
        let checked = catch_panic(|| edit.check(self.admission, &self.config, &change))?;
        let mut violations = checked.as_ref().err().cloned().unwrap_or_default();

        // A member that has joined in the meantime must not block an automatic revert.
        if edit.reverts_unconfirmed.is_none() {
            violations.extend(model::check::floating_ips_of_members(
                &edit.ops,
                self.cluster,
            ));
        }
        checked
            .ok()
            .filter(|_| violations.is_empty())
            .ok_or(Error::Invalid(violations))
    }

    /// Continues with the config `after` from the check of an edit, and returns the request to
    /// propose.
    fn admit(&mut self, edit: &Edit, after: Config) -> Request {
        let change = Change {
            base: self.config.revision,
            ops: edit.ops.clone(),
        };
        let link = Link {
            id: random(),
            after: self.made_by,
        };
        let before = std::mem::replace(&mut self.config, after);

        // An edit that creates and deletes the same object produces a revision that can't be
        // reverted. Waiting for its confirmation would block all other changes.
        let mut targets = edit
            .ops
            .iter()
            .map(Op::target)
            .filter(|(kind, _)| kind.is_in_documents());
        let has_effect = edit.is_tentative()
            && targets.any(|(kind, name)| before.get(kind, name) != self.config.get(kind, name));
        let confirm_within = edit.confirm_within.filter(|_| has_effect);
        let request = Request {
            idempotency_key: edit.idempotency_key.clone(),
            link,
            action: edit.action.clone(),
            confirm_within_ms: confirm_within
                .and_then(|within| u64::try_from(within.as_millis()).ok()),
            guard: edit.guard.clone().filter(|_| has_effect),
            reverts_unconfirmed: edit.reverts_unconfirmed,
            ..Request::new(&edit.author, Command::Change(change))
        };
        if edit.reverts_unconfirmed.is_some() {
            self.waiting = None;
        }
        if self.config.revision != before.revision {
            self.made_by = link.id;
            if edit.controller().is_none() {
                self.oldest_base = self.config.revision;
            }
            if let Some(change) = Unconfirmed::new(self.config.revision, &request) {
                self.waiting = Some(PendingConfirmation::from_now(change));
                self.before_open = Some(before);
            }
        }
        request
    }

    /// True if the edit only revokes access. An automatic revert would restore that access.
    fn only_revokes_access(&self, edit: &Edit) -> bool {
        let now = now();
        !edit.is_tentative()
            && !edit.ops.is_empty()
            && edit.ops.iter().all(|op| {
                self.config
                    .only_revokes_access(op, self.admission.catalog(), now)
            })
    }

    /// True if the cluster itself stores a certificate that an ACME authority has issued.
    fn is_renewal(&self, edit: &Edit) -> bool {
        let [
            Op::Put {
                kind: Kind::Certificate,
                name,
                doc,
            },
        ] = &edit.ops[..]
        else {
            return false;
        };
        let both = self
            .config
            .certificates
            .get(name)
            .zip(serde_json::from_slice(doc).ok());
        edit.action.is_none()
            && !edit.is_tentative()
            && edit.reverts_unconfirmed.is_none()
            && both.is_some_and(|(old, new)| old.spec.is_renewed_by(new))
    }

    fn check_unconfirmed(&self, edit: &Edit) -> Result<(), Error> {
        let is_open = |revision| {
            self.waiting
                .as_ref()
                .is_some_and(|open| open.change.takes(revision, edit.action.as_ref()))
        };
        if let Some(revision) = edit.reverts_unconfirmed
            && !is_open(revision)
        {
            return Err(Error::Conflict {
                what: format!("revision {revision} does not wait for a confirmation any more"),
                current: self.config.revision,
            });
        }

        let Some(waiting) = &self.waiting else {
            return Ok(());
        };
        let before = || match &self.before_open {
            Some(before) => before.clone(),
            None => self.past.without_open_change(),
        };
        unconfirmed::check_edit(
            waiting,
            edit,
            &self.config,
            before,
            self.admission.catalog(),
        )
    }

    /// Checks that the config and its objects are at the expected revisions.
    fn check_expectations(&self, edit: &Edit) -> Result<(), Error> {
        let current = self.config.revision;
        let conflict = |what: String| Err(Error::Conflict { what, current });
        // Controllers change only their own objects, so a busy one must not starve other authors.
        let oldest = if edit.controller().is_some() {
            current
        } else {
            self.oldest_base
        };
        if let Some(base) = edit.base.filter(|base| !(oldest..=current).contains(base)) {
            return conflict(format!("the change was made for revision {base}"));
        }
        for expect in &edit.expect {
            let kind = expect.kind;
            let name = &expect.name;
            let what = match (
                self.config.get(kind, name).map(|stored| stored.changed),
                expect.changed,
            ) {
                (Some(changed), None) => {
                    format!("{kind} {name} already exists, last changed in revision {changed}")
                }
                (None, Some(_)) => format!("there is no {kind} {name}"),
                (Some(have), Some(want)) if have != want => {
                    format!("{kind} {name} was last changed in revision {have}, not {want}")
                }
                _ => continue,
            };
            return conflict(what);
        }
        Ok(())
    }
}
