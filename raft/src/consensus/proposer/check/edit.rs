//! Checks an edit of the config, and turns it into the request to propose.
//!
//! The *open change* is a revision that awaits its confirmation, and is reverted without one.
//! A *tentative* edit opens such a change. A *controller* is an automated author that owns some
//! objects.

use model::{
    Change, Code, Config, Kind, Op, Owner, Revision,
    cluster::ConfigFreeze,
    files::{FILES_LEVEL, Holder},
};

use super::{ProjectedState, catch_panic};
use crate::{
    Error,
    consensus::{Edit, random, unconfirmed},
    runtime::now,
    state::{
        history::{BaseCondition, Unconfirmed},
        types::{Command, Link, Request},
        waiting::PendingConfirmation,
    },
};

impl ProjectedState<'_> {
    /// Returns the config with the edit applied.
    pub(super) fn check_edit(&self, edit: &Edit) -> Result<Config, Error> {
        let ownership_violations = model::check::ownership(&self.config, &edit.ops, edit.sender());
        if !ownership_violations.is_empty() {
            return Err(Error::Invalid(ownership_violations));
        }
        if let Owner::Team(team) = edit.sender()
            && (edit.is_tentative() || edit.reverts_unconfirmed.is_some())
        {
            return Err(Error::Refused {
                code: Code::Denied,
                reason: format!(
                    "team {team} can neither open nor end a change that waits for a confirmation"
                ),
            });
        }

        // Renewals bypass a freeze and an open change, so that no certificate expires in the
        // meantime.
        if !self.is_renewal(edit) {
            self.check_freeze(edit)?;
            self.check_unconfirmed(edit)?;
        }
        edit.check_unrevoked(&self.config)?;
        self.check_expectations(edit)?;
        edit.check_blocks(&self.config)?;

        let change = Change {
            base: self.config.revision,
            ops: edit.ops.clone(),
        };
        // The check of an automatic revert is quick, and never fails.
        if self.is_overtaken && edit.reverts_unconfirmed.is_none() {
            return self.check_overtaken(&change);
        }

        let checked = catch_panic(|| edit.check(self.admission, &self.config, &change))?;
        let mut violations = checked.as_ref().err().cloned().unwrap_or_default();

        // A member that has joined in the meantime must not block an automatic revert.
        if edit.reverts_unconfirmed.is_none() {
            violations.extend(model::check::floating_ips_of_members(
                &edit.ops,
                self.cluster,
            ));
        }
        match checked {
            Ok(after) if violations.is_empty() => Ok(after),
            _ => Err(Error::Invalid(violations)),
        }
    }

    /// Returns the config with a change that was valid before revocations have overtaken it.
    fn check_overtaken(&self, change: &Change) -> Result<Config, Error> {
        let after = catch_panic(|| self.config.with_ops(&change.ops))?;
        let catalog = self.admission.catalog();
        let violations = catch_panic(|| model::check::check_overtaken(&after, change, catalog))?;
        let Some(violation) = violations.first() else {
            return Ok(after);
        };
        Err(Error::Conflict {
            what: format!("a revocation has overtaken this change ({violation})"),
            current: self.config.revision,
        })
    }

    /// Fails if the edit, which leads to `after`, would undo a restriction that has overtaken it.
    /// The gate is not enough: a confirmation of the sender can't have meant that restriction.
    pub(super) fn check_restrictions(
        &self,
        edit: &Edit,
        at_arrival: &Config,
        after: &Config,
    ) -> Result<(), Error> {
        // The revert of the open change never fails, and its objects get no restrictions.
        if edit.reverts_unconfirmed.is_some() || at_arrival.revision == self.config.revision {
            return Ok(());
        }

        let catalog = self.admission.catalog();
        for op in &edit.ops {
            if self
                .config
                .loses_restriction(op, at_arrival, after, catalog)
            {
                let (kind, name) = op.target();
                return Err(Error::Conflict {
                    what: format!(
                        "{kind} {name} got a deny entry or a CRL after this change was sent"
                    ),
                    current: self.config.revision,
                });
            }
        }
        Ok(())
    }

    /// Fails if the config is frozen, unless the edit reverts the open change or revokes access.
    fn check_freeze(&self, edit: &Edit) -> Result<(), Error> {
        if self.cluster.freeze.is_none()
            || edit.reverts_unconfirmed.is_some()
            || self.only_revokes_access(edit)
        {
            return Ok(());
        }
        self.check_not_frozen(edit.sender())
    }

    /// Fails if an upload could only lead to a refused change, but would have lasting effects: it
    /// can evict old versions, and raise the feature level.
    pub(super) fn check_upload(&self, holder: &Holder) -> Result<(), Error> {
        self.check_not_frozen(Owner::from_team(holder.0.as_ref()))?;
        if self.waiting.is_some() && self.cluster.feature_level.level < FILES_LEVEL {
            let reason = "a change is still open: upload the files when it has ended";
            return Err(Error::Unconfirmed(reason.to_owned()));
        }
        Ok(())
    }

    fn check_not_frozen(&self, sender: Owner<'_>) -> Result<(), Error> {
        let Some(ConfigFreeze { reason, by, .. }) = &self.cluster.freeze else {
            return Ok(());
        };
        let advice = match sender {
            Owner::Team(_) => "Try again later, or ask the platform",
            _ => "To allow changes again: gwctl cluster unfreeze",
        };
        let reason = format!("the config is frozen by {by}: {reason}. {advice}");
        Err(Error::Refused {
            code: Code::Unavailable,
            reason,
        })
    }

    /// Advances the projected state to `after`, the result of [`Self::check_edit`]. Returns the
    /// request to propose.
    pub(super) fn admit_edit(&mut self, edit: &Edit, after: Config) -> Request {
        let change = Change {
            base: self.config.revision,
            ops: edit.ops.clone(),
        };
        // Tie the change to its predecessor, so that it applies only to the config that was
        // checked.
        let link = Link {
            id: random(),
            after: self.made_by,
        };
        let before = std::mem::replace(&mut self.config, after);

        let mut request = Request {
            idempotency_key: edit.idempotency_key.clone(),
            link,
            action: edit.action.clone(),
            reverts_unconfirmed: edit.reverts_unconfirmed,
            undoes: edit.undone_for_sites(),
            ..Request::new(&edit.author, Command::Change(change))
        };
        // An edit that creates and deletes the same object produces a revision that can't be
        // reverted. Waiting for its confirmation would block all other changes.
        if edit.is_tentative() && has_effect(edit, &before, &self.config) {
            request.confirm_within_ms = edit
                .confirm_within
                .and_then(|within| u64::try_from(within.as_millis()).ok());
            request.guard.clone_from(&edit.guard);
        }

        if edit.reverts_unconfirmed.is_some() {
            self.waiting = None;
        }
        if self.config.revision != before.revision {
            self.made_by = link.id;
            let objects = edit.ops.iter().map(|op| (op.kind(), op.name().clone()));
            self.changed.extend(objects);
            if let Some(change) = Unconfirmed::new(self.config.revision, &request) {
                self.waiting = Some(PendingConfirmation::from_now(change));
                self.before_open = Some(before);
            }
        }
        request
    }

    /// True if the edit only revokes access. A tentative edit does not count, because its automatic
    /// revert would restore the access.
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
        // Only the cluster's own edits have no action for the audit log.
        if edit.action.is_some() || !edit.is_plain() {
            return false;
        }

        let Some(old) = self.config.certificates.get(name) else {
            return false;
        };
        serde_json::from_slice(doc).is_ok_and(|new| old.spec.is_renewed_by(new))
    }

    /// True if `revision` is the open change, and the edit may revert it.
    fn may_revert(&self, edit: &Edit, revision: Revision) -> bool {
        self.waiting
            .as_ref()
            .is_some_and(|open| open.change.can_be_ended_by(revision, edit.action.as_ref()))
    }

    /// Checks the edit against the change that waits for its confirmation, if any.
    fn check_unconfirmed(&self, edit: &Edit) -> Result<(), Error> {
        if let Some(revision) = edit.reverts_unconfirmed
            && !self.may_revert(edit, revision)
        {
            return Err(Error::Conflict {
                what: format!("revision {revision} does not wait for a confirmation any more"),
                current: self.config.revision,
            });
        }

        let Some(waiting) = &self.waiting else {
            return Ok(());
        };
        let config_before_open = || match &self.before_open {
            Some(config) => config.clone(),
            None => self.past.without_open_change(),
        };
        unconfirmed::check_edit(
            waiting,
            edit,
            &self.config,
            config_before_open,
            self.admission.catalog(),
        )
    }

    /// True if no change since `base` conflicts with the edit: see [`Edit::base`].
    fn accepts_base(&self, edit: &Edit, base: Revision) -> bool {
        // The objects of a controller also depend on the objects of the platform. Revocations
        // that have overtaken the edit don't count, or a team could keep it from ever passing.
        if edit.sender().is_controller() {
            return base == self.config.revision || self.is_overtaken;
        }

        // The platform may be changing the objects of a team.
        let team = self.config.team_of_change(&edit.ops);
        let condition = BaseCondition {
            base,
            owner: team
                .as_ref()
                .map_or(edit.sender(), |team| Owner::Team(team.as_str())),
            ops: &edit.ops,
            keep: &edit.keep,
        };
        let changed_in_batch = self.changed.iter().map(|(kind, name)| (*kind, name));
        !condition.covers_any(&self.config, changed_in_batch) && self.past.fulfills(&condition)
    }

    /// Checks that the config and its objects are at the expected revisions.
    fn check_expectations(&self, edit: &Edit) -> Result<(), Error> {
        let current = self.config.revision;
        let conflict = |what: String| Err(Error::Conflict { what, current });

        if let Some(base) = edit.base
            && !self.accepts_base(edit, base)
        {
            return conflict(format!("the change was made for revision {base}"));
        }

        // An expectation without a revision requires that the object does not exist.
        for expect in &edit.expect {
            let kind = expect.kind;
            let name = &expect.name;
            let changed = self.config.get(kind, name).map(|stored| stored.changed);
            let reason = match (changed, expect.changed) {
                (Some(changed), None) => {
                    format!("{kind} {name} already exists, last changed in revision {changed}")
                }
                (None, Some(_)) => format!("there is no {kind} {name}"),
                (Some(changed), Some(expected)) if changed != expected => {
                    format!("{kind} {name} was last changed in revision {changed}, not {expected}")
                }
                _ => continue,
            };
            return conflict(reason);
        }
        Ok(())
    }
}

/// True if the edit has changed an object that config documents contain.
fn has_effect(edit: &Edit, before: &Config, after: &Config) -> bool {
    edit.ops
        .iter()
        .filter(|op| before.keeps_history_of(op))
        .map(Op::target)
        .any(|(kind, name)| before.get(kind, name) != after.get(kind, name))
}
