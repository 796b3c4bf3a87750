//! Replaces a chunk that is damaged or missing on this node by the copy of another member.

use std::{sync::Arc, time::Duration};

use model::files::{Chunk, Digest, Holder};
use serde::{Deserialize, Serialize};

use crate::{
    cluster::{handle::ClusterHandle, queries::PeerQuery},
    node::Node,
};

/// Time limit for the members to send a chunk.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The backoff after a failed repair, because each read of the chunk reports it again.
const BACKOFF: Duration = Duration::from_secs(1);

/// Asks a node for a chunk, if its copy is intact.
#[derive(Serialize, Deserialize)]
pub(super) struct GetChunk(Holder, Digest);

impl PeerQuery for GetChunk {
    const NAME: &'static str = "chunk";
    type Answer = Option<Chunk>;
}

pub(super) async fn get_chunk(
    node: Arc<Node>,
    GetChunk(holder, digest): GetChunk,
) -> Result<Option<Chunk>, String> {
    let cluster = node.cluster.require()?;
    Ok(cluster.consensus.intact_chunk(holder, digest).await)
}

/// Repairs each chunk that this node has failed to read, and calls `reinstall` after each attempt.
///
/// Only an installation reads the files of a closed site or policy. It reopens the object, or
/// reports the chunk that is still damaged, which then gets another attempt.
pub(crate) async fn run(cluster: Arc<ClusterHandle>, reinstall: impl Fn()) {
    loop {
        let (holder, digest) = cluster.consensus.next_damaged_chunk().await;
        if !repair(&cluster, holder, digest).await {
            tokio::time::sleep(BACKOFF).await;
        }
        reinstall();
    }
}

/// Returns `false` if no member has sent the chunk, or if it can't be written.
async fn repair(cluster: &ClusterHandle, holder: Holder, digest: Digest) -> bool {
    // Voters have all acknowledged chunks between them, and are few.
    let state = cluster.consensus.cluster().borrow().clone();
    let voters = cluster.consensus.status().voters;
    let skipped = Vec::from_iter(
        state
            .nodes
            .keys()
            .copied()
            .filter(|id| !voters.contains(id)),
    );

    let query = GetChunk(holder.clone(), digest);
    let answers = cluster.ask_except(&query, ANSWER_TIMEOUT, &skipped).await;
    let mut copies = answers.answers.into_values().flatten();
    let Some(chunk) = copies.find(|chunk| chunk.digest() == digest) else {
        return false;
    };
    if let Err(error) = cluster.consensus.repair_chunk(holder, chunk).await {
        tracing::error!(%digest, %error, "can't replace a damaged chunk of a file");
        return false;
    }
    tracing::warn!(%digest, "replaced a damaged chunk of a file: check the disk");
    true
}
