//! Reverts one change, or rolls the config back to a revision.

use std::{ops::Range, sync::Arc};

use model::{
    Change, Code, Config, Kind, Name, Op, Owner, Revision,
    api::{GuardChoice, Revert, Rollback, UndoRequest, WriteResult},
    config::Difference,
};
use raft::{Edit, Past};

use super::{check_visible, read_past};
use crate::{
    admin::{
        api::{
            effects, keys,
            objects::{self, View},
            steps, warnings, write,
        },
        server::{Answer, ApiError, Call, Context, memory, reply},
    },
    node::Node,
};

/// Maximum number of retries of a revert or rollback after a concurrent config change.
const RETRIES_MAX: usize = 4;

/// How to undo changes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Undo {
    /// Undo one change, and keep the later ones.
    Revert,
    /// Restore all objects of one owner to a revision.
    Rollback,
}

impl Undo {
    /// Returns the undo operations and the differences that they cause.
    fn plan(
        self,
        past: &Past,
        owner: Owner<'_>,
        revision: Revision,
        keep: &[Kind],
    ) -> Result<(Vec<Op>, Vec<Difference>), raft::Error> {
        if self == Self::Rollback {
            let ops = past.rollback(owner, revision, keep)?;
            let mut differences = past.between(owner, past.config.revision, revision)?;
            differences.retain(|difference| !keep.contains(&difference.kind));
            return Ok((ops, differences));
        }

        let ops = past.revert(revision)?;
        let mut differences = Vec::new();
        for change in past.changes_of(revision)? {
            let current = past.config.get(change.kind, &change.name);
            let current_doc = current.as_ref().map(|stored| &stored.doc);
            let restored_doc = change.before.as_ref().map(|stored| &stored.doc);
            // A later change may already have undone part of this one.
            if current_doc != restored_doc {
                differences.push(Difference {
                    before: change.after,
                    after: change.before,
                    ..change
                });
            }
        }
        Ok((ops, differences))
    }

    /// Returns the revisions that are undone in a config at the `current` revision.
    fn undone(self, revision: Revision, current: Revision) -> Range<Revision> {
        match self {
            Self::Revert => revision..revision.next(),
            Self::Rollback => revision.next()..current.next(),
        }
    }

    /// Returns the default change message.
    fn message(self, revision: Revision) -> String {
        match self {
            Self::Revert => format!("revert revision {revision}"),
            Self::Rollback => format!("roll back to revision {revision}"),
        }
    }

    /// Refuses to delete consumers that have keys.
    fn check_keys(self, config: &Config, ops: &[Op], revision: Revision) -> Result<(), ApiError> {
        let deleted_consumers = ops.iter().filter_map(|op| match op {
            Op::Delete {
                kind: Kind::Consumer,
                name,
            } => Some(name),
            _ => None,
        });
        let is_revoked = |id: &Name| {
            ops.iter()
                .any(|op| matches!(op, Op::Delete { kind: Kind::Key, name } if name == id))
        };

        for consumer in deleted_consumers {
            let count = config
                .keys
                .of_consumer(consumer)
                .filter(|key| !is_revoked(&key.name()))
                .count();
            let keys = match count {
                0 => continue,
                1 => "a key".to_owned(),
                _ => format!("{count} keys"),
            };
            let detail = match self {
                Self::Revert => format!(
                    "revision {revision} has added consumer {consumer}, which has {keys} now. \
                     Nothing was changed. Revoke them first: gwctl key list"
                ),
                Self::Rollback => format!(
                    "consumer {consumer} did not exist at revision {revision}, but has \
                     {keys}. Nothing was changed. Add `--keep consumers`, or use `gwctl revert`"
                ),
            };
            return Err(ApiError::from_code(Code::Invalid, detail));
        }
        Ok(())
    }
}

/// Makes the differences of consumers match the operations, which keep blocks and so can differ
/// from the history.
fn align_consumers(differences: &mut Vec<Difference>, config: &Config, ops: &[Op]) {
    let consumer_ops: Vec<Op> = ops
        .iter()
        .filter(|op| op.kind() == Kind::Consumer)
        .cloned()
        .collect();
    let after = config.with_ops(&consumer_ops);

    differences.retain_mut(|difference| {
        if difference.kind != Kind::Consumer {
            return true;
        }
        difference.before = config.get(Kind::Consumer, &difference.name);
        difference.after = after.get(Kind::Consumer, &difference.name);
        difference.before != difference.after
    });
}

pub(super) async fn revert(node: Arc<Node>, call: Call<Revert>) -> Answer<WriteResult> {
    if !call.body.keep.is_empty() {
        return Err(ApiError::invalid(
            "a change is reverted as a whole: leave out keep",
        ));
    }
    undo(&node, call.context, call.body, Undo::Revert).await
}

pub(super) async fn rollback(node: Arc<Node>, call: Call<Rollback>) -> Answer<WriteResult> {
    undo(&node, call.context, call.body, Undo::Rollback).await
}

/// Plans and submits a revert or rollback. Plans again if another change was committed meanwhile.
async fn undo(
    node: &Arc<Node>,
    mut call: Context,
    request: UndoRequest,
    undo: Undo,
) -> Answer<WriteResult> {
    let UndoRequest {
        revision,
        keep,
        dry_run,
    } = request;
    call.action.message = undo.message(revision);
    // The cluster's default guard does not apply to an undo.
    call.common.guard.get_or_insert(GuardChoice::Off);
    let requested_base = write::if_match(&call.headers)?;
    let _memory_permit = memory::for_list().await?;

    let mut retries = 0;
    loop {
        // Catches up with the leader, so that the plan is based on the newest config.
        objects::fetch_newest_config(node, &call).await?;
        let past = read_past(node, &call).await?;
        let current = past.config.revision;
        if undo == Undo::Revert {
            check_visible(&past, &call.caller.visibility, revision)?;
        }
        let (mut ops, mut differences) =
            undo.plan(&past, call.caller.visibility.owner(), revision, &keep)?;
        let block_warnings = warnings::keep_blocks(&past.config, &mut ops);
        align_consumers(&mut differences, &past.config, &ops);
        keys::delete_expired(&past.config, &mut ops);
        undo.check_keys(&past.config, &ops, revision)?;

        let (counts, steps) =
            steps::compare(View::new(node, &call.caller, &past.config), &differences);
        let unconfirmed = past.history.unconfirmed().map(|change| change.revision);
        let reverts_unconfirmed = undo == Undo::Revert && unconfirmed == Some(revision);
        let undone = undo.undone(revision, current);
        if dry_run {
            // The bounds of a team may have become narrower, and the preview must stay within them.
            let change = Change { base: current, ops };
            let after = past.config.with_ops(&change.ops);
            ApiError::unless_empty(model::check::boundaries(&after, &change, &node.catalog))?;
            let ops = change.ops;

            let mut warnings = block_warnings;
            warnings.extend(warnings::inherited_host_prefixes(&past.config, &ops));
            // The preview fails while only one other node serves a guarded change. Ignore that,
            // because every node must be able to revert such a change.
            let config = &past.config;
            let effects =
                effects::find(node, &call.caller.visibility, config, &ops, undone.clone())
                    .await
                    .unwrap_or_default();
            warnings.extend(effects.warnings);
            let mut planned = WriteResult {
                revision: current,
                counts,
                steps,
                warnings,
                reroutes: effects.reroutes,
                unprotected: effects.unprotected,
                ..WriteResult::default()
            };
            if !reverts_unconfirmed {
                effects::add_confirmation(node, &call, config, &ops, undone, false, &mut planned)
                    .await;
            }
            return reply::json(&planned);
        }

        let edit = Edit {
            ops,
            base: Some(requested_base.unwrap_or(current)),
            keep: keep.clone(),
            reverts_unconfirmed: reverts_unconfirmed.then_some(revision),
            undoes: undone,
            ..Edit::default()
        };
        match write::submit(node, &call, edit).await {
            Ok(mut applied) => {
                applied.counts = counts;
                applied.steps = steps;
                applied.warnings.extend(block_warnings);
                return reply::tagged(&applied, applied.revision, applied.revision);
            }
            Err(error) if error.is_conflict() && retries < RETRIES_MAX => retries += 1,
            Err(error) => return Err(error),
        }
    }
}
