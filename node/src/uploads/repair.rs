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
/// The pause after a chunk that no member has, because each request for it reports it again.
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

/// Repairs each chunk that this node has failed to read.
pub(crate) async fn run(cluster: Arc<ClusterHandle>) {
    loop {
        let (holder, digest) = cluster.consensus.next_damaged_chunk().await;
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
            tokio::time::sleep(BACKOFF).await;
            continue;
        };
        match cluster.consensus.repair_chunk(holder, chunk).await {
            Ok(()) => tracing::warn!(%digest, "replaced a damaged chunk of a file: check the disk"),
            Err(error) => {
                tracing::error!(%digest, %error, "can't replace a damaged chunk of a file")
            }
        }
    }
}
