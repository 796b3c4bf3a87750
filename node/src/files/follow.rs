//! Applies each save of the served files.

use std::sync::Arc;

use model::{Config, Op, Revision, Violation, document::Document};
use tokio::task::block_in_place;

use super::{
    Files,
    ownership::{self, Objects},
    serve::LOG_TARGET,
    watch::{POLL_INTERVAL, Watcher},
};
use crate::{
    admin,
    cluster::member::Member,
    node::{Node, served::Served},
};

/// The maximum number of objects in the line about a change.
const NAMED_MAX: usize = 5;

/// Why a save was not applied.
struct Failure {
    errors: Vec<String>,
    /// The revision of the config with which the files are invalid. Another revision may cure that,
    /// such as one with a missing secret. `None` if the cause passes by itself.
    invalid_at: Option<Revision>,
}

/// Follows the files until another node joins.
pub(super) async fn follow(node: &Arc<Node>, member: &Member, files: &Files) {
    let mut watcher = block_in_place(|| Watcher::new(files.paths()));
    let (mut tried, mut applied, mut failure) = (None, None, None::<Failure>);
    while member.consensus.cluster().borrow().nodes.len() <= 1 {
        let config = member.consensus.config().borrow().clone();
        let is_saved = tried.as_ref() != Some(&watcher.stamps);
        let may_work = failure.as_ref().is_some_and(|failure| failure.invalid_at != Some(config.revision));
        if watcher.is_quiet() && (is_saved || may_work) {
            let read = block_in_place(|| files.read());
            block_in_place(|| watcher.poll());
            // Otherwise the next save has begun, and the text may be incomplete.
            if watcher.is_quiet() {
                let previous = failure.take().filter(|_| !is_saved).map(|failure| failure.errors);
                let text = read.as_ref().ok().map(|(text, _)| text.clone());
                // A save without a change must not undo the changes of gwctl.
                if text.is_none() || text != applied {
                    failure = Box::pin(apply(node, &config, files, read)).await.err();
                    applied = if failure.is_none() { text } else { applied };
                }
                report(node, files, failure.as_ref(), previous.as_deref());
                tried = Some(watcher.stamps.clone());
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        block_in_place(|| watcher.poll());
    }
}

/// Publishes the result of an attempt, and logs its errors unless they are the `previous` ones.
fn report(node: &Node, files: &Files, failure: Option<&Failure>, previous: Option<&[String]>) {
    let errors = failure.map(|failure| failure.errors.clone()).unwrap_or_default();
    if !errors.is_empty() && previous != Some(&errors) {
        errors.iter().for_each(|error| tracing::error!(target: LOG_TARGET, "{error}"));
        let (name, revision) = (files.name(), node.config.borrow().revision);
        tracing::error!(target: LOG_TARGET, "{name} is not applied until this is fixed. Revision {revision} stays");
    }
    let (name, objects) = (files.name(), ownership::load(&node.settings.data).unwrap_or_default());
    let before = std::mem::replace(&mut *node.served.lock(), Served::Following { name, objects, errors });
    if matches!(before, Served::Starting) {
        super::serve::log_start(node, files);
    }
}

async fn apply(
    node: &Arc<Node>,
    config: &Config,
    files: &Files,
    read: Result<(String, config_files::Origins), Vec<String>>,
) -> Result<(), Failure> {
    let invalid_at = Some(config.revision);
    let (text, origins) = read.map_err(|errors| Failure { errors, invalid_at })?;
    let invalid = |violations: Vec<Violation>| {
        let errors = violations.iter().map(|violation| origins.locate_error(&violation.to_string()));
        Failure { errors: errors.collect(), invalid_at }
    };
    let passing = |error: String| Failure { errors: vec![error], invalid_at: None };
    let data = &node.settings.data;
    let owned = ownership::load(data).unwrap_or_default();
    let document = block_in_place(|| read_document(node, config, &text, &owned)).map_err(invalid)?;
    let objects: Objects = document.objects.keys().cloned().collect();
    let store =
        |objects: &Objects| ownership::store(data, objects).map_err(|error| passing(error.to_string()));
    let (ops, disabled) = ownership::change(config, &document, &owned);
    if ops.is_empty() {
        return store(&objects);
    }
    // After a crash, either version may be the config.
    store(&(&owned | &objects))?;
    let summary = summarize(config, &ops);
    let written = admin::write_served(node, ops, config.revision).await;
    store(if written.is_ok() { &objects } else { &owned })?;
    let written = written.map_err(|refusal| refusal.into_violations().map_or_else(passing, invalid))?;
    tracing::info!(target: LOG_TARGET, "Revision {}: {summary}", written.revision);
    for name in disabled {
        tracing::warn!(
            target: LOG_TARGET,
            "consumer {name} is no longer in {}, but has keys, so it is only disabled. To delete it: \
             gwctl key revoke --consumer {name}; gwctl consumer delete {name}",
            files.name()
        );
    }
    written.unprotected.iter().for_each(|loss| tracing::warn!(target: LOG_TARGET, "route {loss}"));
    written.warnings.iter().for_each(|warning| tracing::warn!(target: LOG_TARGET, "{warning}"));
    Ok(())
}

fn read_document(
    node: &Node,
    config: &Config,
    text: &str,
    owned: &Objects,
) -> Result<Document, Vec<Violation>> {
    let (document, found) = Document::read_leniently(text);
    if !found.is_empty() {
        return Err(admin::document_violations(&node.catalog, config, &document, found));
    }
    if document.objects.is_empty() && !owned.is_empty() {
        // A file that is cut off after its first line must not delete everything.
        let message = "the document has no objects: to delete the last ones, use gwctl".to_owned();
        return Err(vec![Violation { path: "version".to_owned(), message }]);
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
    let mut parts: Vec<String> = ops.iter().take(NAMED_MAX).map(describe).collect();
    parts.extend((ops.len() > NAMED_MAX).then(|| format!("and {} more", ops.len() - NAMED_MAX)));
    parts.join(", ")
}
