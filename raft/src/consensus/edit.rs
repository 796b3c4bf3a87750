//! A change to the config as a client requests it, and the check before it is proposed.

use std::{ops::Range, time::Duration};

use model::{
    Change, Config, Kind, Name, Op, Owner, PolicyCatalog, Revision, Violation, block,
    check::NeedsAdmin,
    erasure,
    event::Action,
    feature::FeatureLevel,
    gate::{Intent, Losses},
    policy::NoPolicyTypes,
    rollout::Guard,
};

use crate::{Error, runtime::now, state::types::Command};

/// Checks changes on the leader before they are proposed. Implemented by the rest of the node.
pub trait Admission: Send + Sync + 'static {
    /// Checks a change. Returns the result of [`Config::with_ops`].
    ///
    /// # Errors
    /// All violations of the rules that `change` would cause in `config`.
    fn check(&self, config: &Config, change: &Change) -> Result<Config, Vec<Violation>>;

    /// Like [`Self::check`], for a guarded change that the first node of its rollout has checked.
    /// Must not compile the change, because a crash would take down one leader after another.
    ///
    /// # Errors
    /// See [`Self::check`].
    fn recheck(&self, config: &Config, change: &Change) -> Result<Config, Vec<Violation>> {
        self.check(config, change)
    }

    /// Like [`Self::check`], for a revert or rollback. It may restore objects that an older release
    /// has accepted.
    ///
    /// # Errors
    /// See [`Self::check`].
    fn check_undo(&self, config: &Config, change: &Change) -> Result<Config, Vec<Violation>> {
        self.check(config, change)
    }

    /// Judges a valid change that leads from `before` to `after`, and that `sender` makes.
    ///
    /// # Errors
    /// Fails if the change ends a protection, and `intent` does not confirm that.
    fn gate(
        &self,
        _before: &Config,
        _after: &Config,
        _ops: &[Op],
        _sender: Owner<'_>,
        _intent: &Intent,
    ) -> Result<(), Losses> {
        Ok(())
    }

    /// Returns the policy types of this node.
    fn catalog(&self) -> &dyn PolicyCatalog {
        &NoPolicyTypes
    }

    /// Checks that an operator may make the operations that lead from `before` to `after`.
    ///
    /// # Errors
    /// Fails if an operation needs the role admin.
    fn authorize_operator(
        &self,
        _before: &Config,
        _after: &Config,
        _ops: &[Op],
    ) -> Result<(), NeedsAdmin> {
        Ok(())
    }

    /// Returns the feature level needed to read `command`. The leader writes it into the log entry,
    /// so followers don't have to compute it.
    fn feature_level(&self, _command: &Command) -> FeatureLevel {
        FeatureLevel::base()
    }
}

/// A change to the config as a client requests it.
#[derive(Debug, Clone, Default)]
pub struct Edit {
    /// The operations. Either all of them are applied or none.
    pub ops: Vec<Op>,
    /// Objects that must be in an expected state. Otherwise the edit fails with a conflict.
    pub expect: Vec<Expect>,
    /// The [`Config::revocable_objects`] at the time of the request. The edit fails with a conflict
    /// if one of them was revoked since.
    pub unrevoked: Vec<(Kind, Name)>,
    /// The revision for which the edit was planned, if any. It conflicts with later changes of its
    /// owner's objects in documents. The edit of a controller conflicts with any later revision.
    pub base: Option<Revision>,
    /// The kinds whose later changes conflict with `base` only if the edit writes the same object.
    pub keep: Vec<Kind>,
    /// The author of the change, for the audit log.
    pub author: String,
    /// A second edit with the same key gets the outcome of the first. If its operations differ, it
    /// is rejected.
    pub idempotency_key: Option<String>,
    /// The request of an admin, for the history.
    pub action: Option<Action>,
    /// The change is reverted after this time, unless somebody confirms it.
    pub confirm_within: Option<Duration>,
    /// The change stays open until [`Consensus::end_guard`](crate::Consensus::end_guard) or a
    /// person ends it. If the guard has a first node, that node must have checked the change.
    pub guard: Option<Guard>,
    /// The unconfirmed revision that the edit reverts. The edit fails if that revision is no longer
    /// awaiting confirmation.
    pub reverts_unconfirmed: Option<Revision>,
    /// The revisions that an admin reverts or rolls back. Sites get the earlier versions back that
    /// these revisions have withdrawn.
    pub undoes: Range<Revision>,
    /// The protections whose end the sender confirms.
    pub intent: Intent,
}

impl Edit {
    /// Returns the feature level needed to read the log entry of this edit.
    pub(crate) fn feature_level(&self, admission: &dyn Admission) -> FeatureLevel {
        admission.feature_level(&Command::Change(Change {
            ops: self.ops.clone(),
            ..Change::default()
        }))
    }

    /// Returns the owner for which the author acts.
    pub(crate) fn sender(&self) -> Owner<'_> {
        let action = self.action.as_ref();
        action.map_or(Owner::Platform, |action| action.owner(&self.author))
    }

    /// True if the cluster may revert the change by itself.
    pub(crate) fn is_tentative(&self) -> bool {
        self.confirm_within.is_some() || self.guard.is_some()
    }

    /// True if the edit neither opens a change that waits for its confirmation, nor reverts one.
    pub(crate) fn is_plain(&self) -> bool {
        !self.is_tentative() && self.reverts_unconfirmed.is_none()
    }

    /// Returns the undone revisions for the log entry. Only sites need them, so the entries below
    /// the feature level of sites never have them.
    pub(crate) fn undone_for_sites(&self) -> Range<Revision> {
        if !self.ops.iter().any(|op| op.kind() == Kind::Site) {
            return Range::default();
        }
        match self.reverts_unconfirmed {
            Some(revision) => revision..revision.next(),
            None => self.undoes.clone(),
        }
    }

    /// Fails if the edit would undo a revocation that has overtaken it.
    pub(crate) fn check_unrevoked(&self, config: &Config) -> Result<(), Error> {
        for (kind, name) in &self.unrevoked {
            if !config.grants_access(*kind, name) {
                return Err(Error::Conflict {
                    what: format!(
                        "{kind} {name} was deleted or disabled after this change was sent"
                    ),
                    current: config.revision,
                });
            }
        }
        Ok(())
    }

    /// Fails if the edit would end the block of a consumer without a request for that. Its node may
    /// have planned it before the block.
    pub(crate) fn check_blocks(&self, config: &Config) -> Result<(), Error> {
        match block::find_ended(config, &self.ops) {
            Some(name) if !self.may_end_block() => Err(Error::Conflict {
                what: format!("consumer {name} is blocked, and this change would end the block"),
                current: config.revision,
            }),
            _ => Ok(()),
        }
    }

    /// True if the request is for one consumer, and deletes it or has `disabled: false`.
    fn may_end_block(&self) -> bool {
        let Some(action) = &self.action else {
            return false;
        };
        match &self.ops[..] {
            [Op::Put { doc, .. }] => {
                action.request.starts_with("PUT /v1/consumers/") && block::asks_to_enable(doc)
            }
            _ => action.request.starts_with("DELETE /v1/consumers/"),
        }
    }

    /// True for a revert or rollback, whose objects come from the history.
    fn is_undo(&self) -> bool {
        let request = self.action.as_ref().map(|action| action.request.as_str());
        matches!(request, Some("POST /v1/revert" | "POST /v1/rollback"))
    }

    /// True if the cluster only stores an object in another way, which changes nothing that is
    /// served: without its misplaced private keys, or with its files by their digest.
    fn is_migration(&self, config: &Config) -> bool {
        let [op] = &self.ops[..] else {
            return false;
        };
        let role = self.action.as_ref().and_then(|action| action.role);
        if role.is_some() {
            return false;
        }
        let erased = erasure::for_object(config, op.kind(), op.name());
        erased.as_ref() == Some(op) || config.only_unpacks(op)
    }

    /// Judges the valid edit. See [`Admission::gate`].
    pub(crate) fn pass_gate(
        &self,
        admission: &dyn Admission,
        before: &Config,
        after: &Config,
    ) -> Result<(), Error> {
        // The revert of the open change restores what was served a moment ago. Without an action,
        // the cluster renews a certificate or a key, and nobody could confirm that.
        if self.reverts_unconfirmed.is_some() || self.action.is_none() || self.is_migration(before)
        {
            return Ok(());
        }
        admission
            .gate(before, after, &self.ops, self.sender(), &self.intent)
            .map_err(Error::Unprotected)
    }

    /// Checks the edit as `change`: see [`Admission::check`]. Returns the config as it will be
    /// committed, for the gate and for the check of the next edit.
    pub(crate) fn check(
        &self,
        admission: &dyn Admission,
        config: &Config,
        change: &Change,
    ) -> Result<Config, Vec<Violation>> {
        // This restores the objects that were served before, even if the checks have become
        // stricter since they were stored. No edit in the meantime can have made the revert
        // invalid.
        let after = if self.reverts_unconfirmed.is_some() || self.is_migration(config) {
            config.with_ops(&change.ops)
        } else {
            match self.guard.as_ref().and_then(|guard| guard.first_node) {
                Some(_) => admission.recheck(config, change)?,
                None if self.is_undo() => admission.check_undo(config, change)?,
                None => admission.check(config, change)?,
            }
        };
        Ok(after.into_committed(config, &change.ops, &self.undone_for_sites(), now()))
    }
}

/// The expected state of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expect {
    /// The kind of the object.
    pub kind: Kind,
    /// The name of the object.
    pub name: Name,
    /// The revision that last changed the object, or `None` if the object must not exist.
    pub changed: Option<Revision>,
}

#[cfg(test)]
mod tests {
    use super::*;

    struct OnlyUndo;

    impl Admission for OnlyUndo {
        fn check(&self, _: &Config, _: &Change) -> Result<Config, Vec<Violation>> {
            Err(Vec::new())
        }

        fn check_undo(&self, config: &Config, _: &Change) -> Result<Config, Vec<Violation>> {
            Ok(config.clone())
        }
    }

    #[test]
    fn stricter_checks_do_not_block_the_erasure_of_a_private_key() {
        let doc = r#"{"ca":"-----BEGIN PRIVATE KEY-----MARodXNo-----END PRIVATE KEY-----"}"#;
        let stored = vec![Op::Put {
            kind: Kind::Registry,
            name: Name::min(),
            doc: doc.as_bytes().into(),
        }];
        let config = Config::default().with_ops(&stored);
        for (ops, passes) in [(erasure::for_all_objects(&config), true), (stored, false)] {
            let edit = Edit {
                ops,
                action: Some(Action::of_cluster("", "a reason".to_owned())),
                ..Edit::default()
            };
            let checked = edit.check(&OnlyUndo, &config, &Change::default());
            assert_eq!(checked.is_ok(), passes);
        }
    }

    #[test]
    fn stricter_checks_do_not_block_an_undo() {
        let passes = |edit: Edit| {
            edit.check(&OnlyUndo, &Config::default(), &Change::default())
                .is_ok()
        };
        assert!(passes(Edit {
            reverts_unconfirmed: Some(Revision(2)),
            ..Edit::default()
        }));
        assert!(!passes(Edit::default()));

        for (request, expected) in [
            ("POST /v1/revert", true),
            ("POST /v1/rollback", true),
            ("POST /v1/apply", false),
        ] {
            let action = Some(Action::of_cluster(request, String::new()));
            assert_eq!(
                passes(Edit {
                    action,
                    ..Edit::default()
                }),
                expected,
                "{request}"
            );
        }
    }

    #[test]
    fn the_leader_compiles_a_guarded_change_unless_its_first_node_has() {
        struct OnlyRecheck;

        impl Admission for OnlyRecheck {
            fn check(&self, _: &Config, _: &Change) -> Result<Config, Vec<Violation>> {
                Err(Vec::new())
            }

            fn recheck(&self, config: &Config, _: &Change) -> Result<Config, Vec<Violation>> {
                Ok(config.clone())
            }
        }

        let process = model::usage::NodeProcess {
            node: model::NodeId(1),
            at_ms: 1,
        };
        for first_node in [None, Some(process)] {
            let edit = Edit {
                guard: Some(Guard {
                    duration_ms: 10_000,
                    first_node,
                    moves: Vec::new(),
                }),
                ..Edit::default()
            };
            let checked = edit.check(&OnlyRecheck, &Config::default(), &Change::default());
            assert_eq!(checked.is_ok(), first_node.is_some());
        }
    }
}
