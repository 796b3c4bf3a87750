//! Applies each save of the files that `gwnode serve` follows.
//!
//! The files *own* the objects that they define. A save changes the config to match the files, and
//! leaves objects from other sources alone. If a save fails, the previous config stays in use.
//!
//! A failed save is tried again after each revision, so storing a missing secret applies it. A
//! document without objects is an error, because a truncated file can look like that. A removed
//! consumer with keys or a block is only disabled, and the files no longer own it.
//!
//! Only the revert of an open change can make the config differ from a save. So the save is
//! compared with the config when that change has ended. Until then, the files still own the objects
//! that they have deleted, which a revert restores.
//!
//! The files are also applied again when a stored chunk is damaged, which replaces that chunk.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use model::{
    Change, Config, Op, Revision, Violation,
    document::Document,
    files::{Digest, Holder},
};
use model_files::{LocalFiles, MergedDocument};
use raft::Past;
use tokio::task::block_in_place;

use super::{
    Files, error_lines,
    ownership::{self, LastSave, Objects, SaveEffect},
    serve::{LOG_TARGET, includes_data_dir},
    watch::Watcher,
};
use crate::{
    admin,
    cluster::{admission, handle::ClusterHandle},
    node::Node,
    tokens::sha256_hex,
    uploads::store_version,
};

/// The backoff after files could not be stored. Each attempt reads all of them again.
const STORE_BACKOFF: Duration = Duration::from_secs(10);
/// The maximum number of objects in the line about a change.
const SUMMARY_OBJECTS_MAX: usize = 5;

/// Why a save was not applied.
struct Failure {
    errors: Vec<String>,
    /// The revision of the config with which the files are invalid. Another revision may cure that,
    /// such as one with a missing secret. `None` if the cause is transient.
    invalid_at: Option<Revision>,
    /// The option that confirms a valid save which ends a protection.
    flag: Option<String>,
    /// The earliest time of the next attempt with the same save.
    retry_at: Instant,
}

impl Failure {
    /// The files are invalid with this config.
    fn invalid(errors: Vec<String>, config: &Config) -> Self {
        Self {
            errors,
            invalid_at: Some(config.revision),
            flag: None,
            retry_at: Instant::now(),
        }
    }

    /// The same attempt may succeed later.
    fn transient(error: impl ToString) -> Self {
        Self {
            errors: vec![error.to_string()],
            invalid_at: None,
            flag: None,
            retry_at: Instant::now(),
        }
    }
}

/// Why the node applies the files.
#[derive(Clone, Copy, PartialEq)]
enum Trigger {
    /// The node has started, an open change has ended, or other chunks are damaged. There was no
    /// save since.
    Check,
    Save,
}

/// Whether the config can still lose an applied save.
#[derive(Clone, Copy, PartialEq)]
enum Applied {
    Final,
    /// A change is open, and may be reverted.
    Provisional,
}

/// Follows the files until another node joins.
pub(super) async fn follow(node: &Arc<Node>, cluster: &ClusterHandle, files: &Files) {
    let mut watcher = block_in_place(|| {
        let references = files.read_draft().map(|draft| draft.references().to_vec());
        Watcher::new(files.paths(), references.unwrap_or_default())
    });
    // The state of the files at the last attempt. `None` before the first attempt.
    let mut tried_stamps = None;
    // The chunks that were damaged at the last attempt.
    let mut tried_damaged = BTreeSet::new();
    let mut failure: Option<Failure> = None;
    let mut applied = None;
    let mut trigger = Trigger::Check;
    while cluster.consensus.cluster().borrow().nodes.len() <= 1 {
        let past = cluster.consensus.past();
        let is_new_save = tried_stamps.as_ref() != Some(&watcher.stamps);
        let should_retry = failure.as_ref().is_some_and(|failure| {
            failure.invalid_at != Some(past.config.revision) && failure.retry_at <= Instant::now()
        });
        let has_change_ended =
            applied == Some(Applied::Provisional) && past.history.unconfirmed().is_none();
        // The end of damage counts too: a transient error may also have failed the last attempt.
        let damaged = cluster.consensus.damaged_chunks();
        let should_check = has_change_ended || damaged != tried_damaged;

        // A confirmation is only for the save that its sender has seen in the log.
        let confirmation = node
            .served
            .lock()
            .confirmation
            .take()
            .filter(|_| !is_new_save);

        let is_due = is_new_save || should_retry || should_check || confirmation.is_some();
        if watcher.is_quiet() && is_due {
            let contents = block_in_place(|| read(node, files, &mut watcher));
            block_in_place(|| watcher.poll());
            // Check again: if another save began during the read, the text may be incomplete.
            if watcher.is_quiet() {
                // A new save logs its errors even if they have not changed.
                let previous_errors = match failure.take() {
                    Some(failure) if !is_new_save => Some(failure.errors),
                    _ => None,
                };
                if is_new_save && tried_stamps.is_some() {
                    trigger = Trigger::Save;
                }

                let unprotect = confirmation
                    .as_ref()
                    .map(|confirmed| confirmed.unprotect.clone());
                let applying = apply(node, &past, files, contents, &damaged, trigger, unprotect);
                let result = Box::pin(applying).await;
                applied = result.as_ref().ok().copied();
                failure = result.err();
                if failure.is_none() {
                    trigger = Trigger::Check;
                }
                report(node, files, failure.as_ref(), previous_errors.as_deref());
                tried_stamps = Some(watcher.stamps.clone());
                tried_damaged = damaged;
                if let Some(confirmation) = confirmation {
                    let revision = cluster.consensus.config().borrow().revision;
                    let errors = failure.as_ref().map(|failure| failure.errors.clone());
                    // The sender may have given up.
                    let _ = confirmation.result.send(errors.map_or(Ok(revision), Err));
                }
            }
        }

        tokio::time::sleep(watcher.interval).await;
        block_in_place(|| watcher.poll());
    }
}

/// Reads the documents and the files that they name. `watcher` follows these files from now on,
/// also if they have errors.
fn read(node: &Node, files: &Files, watcher: &mut Watcher) -> Result<MergedDocument, Vec<String>> {
    let draft = files.read_draft()?;
    let references = draft.references();
    if let Some(reference) = references
        .iter()
        .find(|reference| includes_data_dir(&reference.path, &node.data))
    {
        return Err(vec![format!(
            "{}: this folder contains the data directory: choose another directory with --data",
            reference.field()
        )]);
    }

    watcher.references = references.to_vec();
    draft.finish().map_err(error_lines)
}

/// Publishes the result of an attempt, and logs its errors unless they repeat `previous_errors`.
fn report(
    node: &Node,
    files: &Files,
    failure: Option<&Failure>,
    previous_errors: Option<&[String]>,
) {
    let errors = failure
        .map(|failure| failure.errors.clone())
        .unwrap_or_default();
    // The command in the log must work as soon as it is there.
    node.served.lock().confirming_flag = failure.and_then(|failure| failure.flag.clone());
    if !errors.is_empty() && previous_errors != Some(&errors) {
        for error in &errors {
            tracing::error!(target: LOG_TARGET, "{error}");
        }
        let name = files.name();
        let revision = node.config.borrow().revision;
        let was_never_applied = node.served.lock().was_never_applied;
        if was_never_applied {
            tracing::error!(
                target: LOG_TARGET,
                "Not ready: {name} has never been applied, so none of its routes is served"
            );
        } else {
            tracing::error!(
                target: LOG_TARGET,
                "{name} is not applied until this is fixed. Revision {revision} stays"
            );
        }
    }

    let mut served = node.served.lock();
    served.errors = errors;
    let was_ready = served.check_ready().is_ok();
    served.is_starting = false;
    served.was_never_applied &= failure.is_some();
    let is_ready = served.check_ready().is_ok();
    drop(served);
    if is_ready && !was_ready {
        super::serve::log_start(node, files);
    }
}

/// Changes the config to match the files, and records which objects they own. `contents` is the
/// result of [`read`]. It replaces the `damaged` chunks that the files have.
async fn apply(
    node: &Arc<Node>,
    past: &Past,
    files: &Files,
    contents: Result<MergedDocument, Vec<String>>,
    damaged: &BTreeSet<(Holder, Digest)>,
    trigger: Trigger,
    unprotect: Option<String>,
) -> Result<Applied, Failure> {
    let config = &past.config;
    let MergedDocument {
        json,
        origins,
        files: mut missing,
        warnings,
    } = contents.map_err(|errors| Failure::invalid(errors, config))?;
    let text = json.unwrap_or_default();
    let invalid = |violations: Vec<Violation>| {
        let errors = violations
            .iter()
            .map(|violation| origins.locate_error(violation))
            .collect();
        Failure::invalid(errors, config)
    };

    // The save is checked as if its files were stored, so that an invalid save stores nothing.
    let versions = Vec::from_iter(missing.iter().map(LocalFiles::digest));
    missing.retain(|local| !is_stored_intact(config, local, damaged));
    let mut assumed = config.clone();
    for local in &missing {
        local.assume_in(&mut assumed);
    }

    let data = &node.data;
    let owned = ownership::load(data).unwrap_or_default();
    let document =
        block_in_place(|| read_document(node, &assumed, &text, &owned)).map_err(invalid)?;
    let objects: Objects = document.objects.keys().cloned().collect();

    let last_save = LastSave::load(data);
    let mut effect = block_in_place(|| SaveEffect::new(config, document, &owned));
    let ops = std::mem::take(&mut effect.ops);
    let summary = summarize(config, &ops);

    let digest = sha256_hex(text.as_bytes());
    let is_same_save = trigger == Trigger::Check && digest == last_save.digest;
    if is_same_save && !ops.is_empty() {
        let error = format!(
            "the config was changed after this save, by a revert or under `gwnode run`, and a \
             restart does not undo that. Compare {} with `gwctl export`. Saving it again will \
             {summary}",
            files.name()
        );
        return Err(Failure::invalid(vec![error], config));
    }

    if !missing.is_empty() {
        let change = Change {
            base: config.revision,
            ops: ops.clone(),
        };
        let violations = block_in_place(|| admission::violations(&node.catalog, &assumed, &change));
        if !violations.is_empty() {
            return Err(invalid(violations));
        }
        for local in &missing {
            Box::pin(store_files(node, config, local, &versions)).await?;
        }
    }

    let mut is_open = past.history.unconfirmed().is_some();
    if !ops.is_empty() {
        // Own the old and the new objects during the write: after a crash, the config may have
        // either set.
        store_ownership(node, &(&owned | &objects))?;
        let written =
            admin::write_served(node, ops, config.revision, effect.prunes_all, unprotect).await;
        if written.is_err() {
            store_ownership(node, &owned)?;
        }

        let written = written.map_err(|error| {
            let flag = error.confirming_flag();
            let mut failure = error
                .into_violations()
                .map_or_else(Failure::transient, invalid);
            failure.errors.extend(flag.iter().map(|flag| {
                format!(
                    "this save ends a protection or leaves a gap in one. To confirm it, run: \
                     gwctl confirm {flag}"
                )
            }));
            Failure { flag, ..failure }
        })?;

        is_open |= written.guarded;
        let revision = written.revision;
        tracing::info!(target: LOG_TARGET, "Revision {revision}: {summary}");
        for loss in &written.unprotected {
            tracing::warn!(target: LOG_TARGET, "route {loss}");
        }
        for warning in warnings.iter().chain(&written.warnings) {
            tracing::warn!(target: LOG_TARGET, "{warning}");
        }
    }

    let applied = if is_open {
        store_ownership(node, &(&objects | &effect.deleted))?;
        Applied::Provisional
    } else {
        store_ownership(node, &objects)?;
        Applied::Final
    };

    warn_of_consumers(files, &effect);
    let stored = LastSave { digest }.store(data);
    stored.map_err(Failure::transient)?;
    Ok(applied)
}

/// True if the cluster has the files of an object, and none of their chunks is `damaged`.
fn is_stored_intact(
    config: &Config,
    local: &LocalFiles,
    damaged: &BTreeSet<(Holder, Digest)>,
) -> bool {
    let holder = config.holder_of(&local.name);
    let mut chunks = local.sized_chunks().into_iter();
    config.contents.has(&holder, local.digest())
        && !chunks.any(|(digest, _)| damaged.contains(&(holder.clone(), digest)))
}

/// Stores the files of one object. None of the save's `versions` makes room for them.
async fn store_files(
    node: &Arc<Node>,
    config: &Config,
    local: &LocalFiles,
    versions: &[Digest],
) -> Result<(), Failure> {
    let holder = config.holder_of(&local.name);
    let read_chunk =
        |digest: Digest| block_in_place(|| local.read_chunk(digest)).map_err(|error| error.text);
    let alongside = Vec::from_iter(
        versions
            .iter()
            .copied()
            .filter(|other| *other != local.digest()),
    );

    let chunks = local.sized_chunks();
    let stored = store_version(node, holder, local.digest(), chunks, read_chunk, &alongside).await;
    stored.map_err(|error| Failure {
        retry_at: Instant::now() + STORE_BACKOFF,
        ..Failure::transient(format!("{}.{}: {error}", local.kind.plural(), local.name))
    })
}

/// Records which objects come from the files, in memory and on disk.
fn store_ownership(node: &Node, objects: &Objects) -> Result<(), Failure> {
    node.served.lock().objects.clone_from(objects);
    ownership::store(&node.data, objects).map_err(Failure::transient)
}

/// Logs the consumers that differ from the files after a save.
fn warn_of_consumers(files: &Files, effect: &SaveEffect) {
    let files = files.name();
    for name in &effect.retained {
        tracing::warn!(
            target: LOG_TARGET,
            "consumer {name} is no longer in {files}, but has keys or is blocked, so it is only \
             disabled. To delete it: gwctl key revoke --consumer {name}; gwctl consumer delete \
             {name}"
        );
    }
    for name in &effect.blocked {
        tracing::warn!(
            target: LOG_TARGET,
            "consumer {name} stays blocked. To end the block: gwctl consumer set {name} \
             --disabled=false"
        );
    }
}

/// Parses the text of the files. Refuses an empty document while the files own objects.
fn read_document(
    node: &Node,
    config: &Config,
    text: &str,
    owned: &Objects,
) -> Result<Document, Vec<Violation>> {
    let (document, parse_errors) = Document::read_leniently(text, config, &node.catalog);
    if !parse_errors.is_empty() {
        return Err(admin::document_violations(
            &node.catalog,
            config,
            &document,
            parse_errors,
        ));
    }

    if document.objects.is_empty() && !owned.is_empty() {
        // A file that is cut off after its first line must not delete everything.
        let message =
            "the document has no objects, so it may be cut off: keep at least one".to_owned();
        return Err(vec![Violation::new("version", message)]);
    }
    Ok(document)
}

/// Describes a change in one line, such as `update route orders, delete upstream old`.
fn summarize(config: &Config, ops: &[Op]) -> String {
    let describe = |op: &Op| {
        let (kind, name) = op.target();
        let verb = match op {
            Op::Delete { .. } => "delete",
            _ if config.get(kind, name).is_some() => "update",
            _ => "create",
        };
        format!("{verb} {kind} {name}")
    };
    let mut parts: Vec<String> = ops.iter().take(SUMMARY_OBJECTS_MAX).map(describe).collect();
    if ops.len() > SUMMARY_OBJECTS_MAX {
        parts.push(format!("and {} more", ops.len() - SUMMARY_OBJECTS_MAX));
    }
    parts.join(", ")
}
