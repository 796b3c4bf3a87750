//! Stores packed schemas and rule sets by their digests, once the cluster has the level for that.

use std::{sync::Arc, time::Duration};

use model::{
    Config, Entry, Kind, Name, Op, PolicyFiles, document, event::Action, files::FILES_LEVEL,
};
use raft::{Edit, Expect};
use serde_json::json;
use tokio::time::Instant;

use super::{TIMEOUT, UploadError, store_texts};
use crate::{cluster::handle::ClusterHandle, node::Node};

/// How often the leader looks whether it can migrate objects.
const INTERVAL: Duration = Duration::from_secs(2);
/// How long it waits after an attempt, because an object that has failed is likely to fail again.
const RETRY_AFTER: Duration = Duration::from_secs(600);
/// The author of the changes in the history.
const AUTHOR: &str = "upgrade";

/// True if the cluster stores new files by their digests.
pub(crate) fn stores_by_digest(cluster: &ClusterHandle) -> bool {
    cluster.consensus.cluster().borrow().feature_level.level >= FILES_LEVEL
}

/// Migrates the packed objects while this node is the leader.
pub(crate) async fn run_on_leader(node: Arc<Node>, cluster: Arc<ClusterHandle>) {
    let node = &node;
    let cluster = &*cluster;
    let round = |last_attempt: Option<Instant>| async move {
        if last_attempt.is_some_and(|at| at.elapsed() < RETRY_AFTER) || !may_migrate(cluster) {
            return last_attempt;
        }
        Box::pin(migrate_all(node, cluster)).await;
        Some(Instant::now())
    };
    cluster.while_leader(|| INTERVAL, round).await;
}

fn may_migrate(cluster: &ClusterHandle) -> bool {
    let is_frozen = cluster.consensus.cluster().borrow().freeze.is_some();
    stores_by_digest(cluster) && !is_frozen
}

/// Migrates each packed object in a revision of its own, because a change has one owner. An object
/// that fails is served as before.
pub(crate) async fn migrate_all(node: &Arc<Node>, cluster: &ClusterHandle) {
    if !may_migrate(cluster) {
        return;
    }
    let config = cluster.consensus.config().borrow().clone();
    for (kind, objects) in [
        (Kind::Schema, &config.schemas),
        (Kind::RuleSet, &config.rule_sets),
    ] {
        let packed: Vec<_> = objects
            .iter()
            .filter(|(_, entry)| entry.spec.packed.is_some())
            .collect();
        for (name, entry) in packed {
            match Box::pin(migrate(node, cluster, &config, (kind, name), entry)).await {
                // Another node or a user has replaced the object.
                Ok(()) | Err(UploadError::Consensus(raft::Error::Conflict { .. })) => {}
                Err(error) => {
                    tracing::warn!(%error, "{kind} {name} keeps its old form, without a history")
                }
            }
        }
    }
}

async fn migrate(
    node: &Arc<Node>,
    cluster: &ClusterHandle,
    config: &Config,
    (kind, name): (Kind, &Name),
    entry: &Entry<PolicyFiles>,
) -> Result<(), UploadError> {
    let texts = tokio::task::block_in_place(|| config.read_texts(name, &entry.spec))?;
    let files = PolicyFiles {
        digest: Some(store_texts(node, config.holder_of(name), &texts).await?),
        skip_unsupported: entry.spec.skip_unsupported,
        ..PolicyFiles::default()
    };

    let message = format!("stored the unchanged files of {kind} {name} by their digest");
    let edit = Edit {
        ops: vec![Op::Put {
            kind,
            name: name.clone(),
            doc: document::canonical(&json!(files)),
        }],
        expect: vec![Expect {
            kind,
            name: name.clone(),
            changed: Some(entry.changed),
        }],
        author: AUTHOR.to_owned(),
        action: Some(Action::of_cluster("", message)),
        ..Edit::default()
    };
    cluster.consensus.change(edit, TIMEOUT).await?;
    Ok(())
}
