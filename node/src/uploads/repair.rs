//! Replaces a chunk that is damaged or missing on this node by the copy of another member.

use std::{sync::Arc, time::Duration};

use base::backoff::Backoff;
use model::files::{Chunk, Digest, Holder};
use serde::{Deserialize, Serialize};

use crate::{
    cluster::{handle::ClusterHandle, queries::PeerQuery},
    node::Node,
};

/// Time limit for the members to send a chunk.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The backoff after a failed repair.
const BACKOFF: Backoff = Backoff {
    base: Duration::from_secs(1),
    max: Duration::from_secs(30),
};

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

/// Repairs the chunks that this node lacks or has failed to read: at the start, after it has
/// installed a snapshot, and after a failed read. Passes those that stay damaged to `report`.
///
/// Calls `reinstall` after each repair, because only an installation reads the files of a closed
/// site or policy. It reopens the object, or finds the next damaged chunk.
pub(crate) async fn run(
    cluster: Arc<ClusterHandle>,
    reinstall: impl Fn(),
    report: impl Fn(&[(Holder, Digest)]),
) {
    let consensus = &cluster.consensus;
    let mut retries = 0_u32;
    loop {
        let damaged = consensus.find_damaged_chunks().await;
        let damaged = damaged.unwrap_or_else(|error| {
            tracing::error!(%error, "can't look for missing chunks of files");
            Vec::from_iter(consensus.damaged_chunks())
        });

        let mut remaining = Vec::new();
        for (holder, digest) in damaged {
            if repair(&cluster, holder.clone(), digest).await {
                reinstall();
            } else {
                remaining.push((holder, digest));
            }
        }
        report(&remaining);

        let requested = consensus.chunk_check_requested();
        if remaining.is_empty() {
            retries = 0;
            requested.await;
        } else {
            let _ = tokio::time::timeout(BACKOFF.delay(retries), requested).await;
            retries = retries.saturating_add(1);
        }
    }
}

/// Returns `false` if there is no intact copy of the chunk, or if it can't be written.
async fn repair(cluster: &ClusterHandle, holder: Holder, digest: Digest) -> bool {
    let Some(chunk) = find_copy(cluster, &holder, digest).await else {
        return false;
    };
    if let Err(error) = cluster.consensus.repair_chunk(holder, chunk).await {
        tracing::error!(%digest, %error, "can't replace a damaged chunk of a file");
        return false;
    }
    tracing::warn!(%digest, "replaced a damaged chunk of a file: check the disk");
    true
}

async fn find_copy(cluster: &ClusterHandle, holder: &Holder, digest: Digest) -> Option<Chunk> {
    // An upload may have replaced the chunk, or only one read may have failed.
    if let Some(chunk) = cluster.consensus.intact_chunk(holder.clone(), digest).await {
        return Some(chunk);
    }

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
    copies.find(|chunk| chunk.digest() == digest)
}
