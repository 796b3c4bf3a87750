//! Gives a member the chunks of the config's files before it gets a snapshot, which only names them.
//!
//! The leader offers all chunks on its disk, and uploads the chunks that the member lacks. So a
//! member that has installed a snapshot has its files, and an interrupted transfer resumes. If the
//! leader lacks a chunk, the member finds that after the installation, and repairs it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use cluster_proto::raft::{ChunkBatch, ChunksRequest, HeldChunk, UploadKind};
use model::files::{BATCH_BYTES_MAX, Chunk, Digest, Holder, ReadChunks};
use prost::Message;
use tonic::Status;

use super::Consensus;
use crate::{
    Error,
    peer::transfer::send::Uploader,
    runtime::blocking,
    state::{
        contents::{holder_text, read_holder},
        types::Vote,
        wire,
    },
    storage::{
        chunks::{ChunkId, ChunkStore, file_name, parse_file_name},
        snapshot::Snapshots,
    },
};

/// The maximum number of chunks in one offer, which then needs no upload.
const OFFERED_MAX: usize = 200;
/// The disk space that received chunks leave free for the snapshot and the log.
const RESERVE_BYTES: u64 = 64 << 20;
/// How long a transfer or a backup waits for the repair of this node's damaged chunks.
pub(super) const REPAIR_WAIT: Duration = Duration::from_secs(5);

impl Consensus {
    /// Returns the chunks that are known to be missing or damaged on this node.
    pub fn damaged_chunks(&self) -> BTreeSet<(Holder, Digest)> {
        self.inner.state_machine.chunks().damaged()
    }

    /// Returns the chunks that the config needs, and that this node lacks or has failed to read.
    ///
    /// # Errors
    /// [`Error::Io`] if the chunks on the disk can't be listed.
    pub async fn find_damaged_chunks(&self) -> Result<Vec<(Holder, Digest)>, Error> {
        let store = self.inner.state_machine.chunks().clone();
        let config = self.inner.state_machine.config();
        blocking::run(move || store.find_damaged(|| config.borrow().contents.clone())).await?
    }

    /// Waits until [`Self::find_damaged_chunks`] may have a new result. Only one task may wait.
    pub async fn chunk_check_requested(&self) {
        self.inner.state_machine.chunks().check_requested().await;
    }

    /// Returns a chunk if this node has it, and it is intact. Otherwise it counts as damaged.
    pub async fn intact_chunk(&self, holder: Holder, digest: Digest) -> Option<Chunk> {
        let store = self.inner.state_machine.chunks().clone();
        let reading = blocking::run(move || store.read(&holder, digest));
        reading.await.ok()?.ok()
    }

    /// Replaces a damaged chunk.
    ///
    /// # Errors
    /// [`Error::Io`] if it can't be written.
    pub async fn repair_chunk(&self, holder: Holder, chunk: Chunk) -> Result<(), Error> {
        let store = self.inner.state_machine.chunks().clone();
        blocking::run(move || store.repair(&holder, &chunk)).await?
    }
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

/// Sends the chunks for the leader's snapshot, which ends with the entry `last_index`.
pub(super) async fn send(
    uploader: &Uploader,
    vote: &Vote,
    (store, snapshots): (&Arc<ChunkStore>, &Snapshots),
    last_index: u64,
) -> Result<(), Status> {
    let _pin = store.pin();
    let ids = store.list().map_err(internal)?;
    // The chunks of a replaced snapshot may be gone, even all of them.
    if snapshots.last().map_or(0, |last| last.index) != last_index {
        return Err(Status::aborted("the leader has a newer snapshot"));
    }

    let mut client = uploader.client();
    let request = ChunksRequest {
        header: Some(uploader.header.clone()),
        vote: Some(wire::vote_message(vote)),
        last_index,
        ..ChunksRequest::default()
    };
    let mut damaged = Vec::new();
    for offered in ids.chunks(OFFERED_MAX) {
        let offer = ChunksRequest {
            offered: offered.iter().map(file_name).collect(),
            ..request.clone()
        };
        let names = client.send_chunks(offer).await?.into_inner().missing;
        let mut missing: Vec<ChunkId> = offered.to_vec();
        missing.retain(|id| names.contains(&file_name(id)));
        damaged.extend(deliver(uploader, store, &request, missing).await?);
    }
    if damaged.is_empty() {
        return Ok(());
    }

    tokio::time::sleep(REPAIR_WAIT).await;
    // One damaged file must not keep the member from every change of the config.
    for (_, digest) in deliver(uploader, store, &request, damaged).await? {
        tracing::error!(%digest, "a member does not get a chunk, because it is damaged on this node");
    }
    Ok(())
}

/// Uploads chunks in batches. Returns the chunks that can't be read.
async fn deliver(
    uploader: &Uploader,
    store: &Arc<ChunkStore>,
    request: &ChunksRequest,
    ids: Vec<ChunkId>,
) -> Result<Vec<ChunkId>, Status> {
    let mut queue = Queue {
        waiting: ids,
        damaged: Vec::new(),
    };
    while !queue.waiting.is_empty() {
        let store = store.clone();
        let reading = blocking::run(move || (queue.read_batch(&store), queue));
        let data;
        (data, queue) = reading.await.map_err(internal)?;
        if data.is_empty() {
            continue;
        }

        let key = Bytes::copy_from_slice(&Digest::new(&data).0);
        let delivery = ChunksRequest {
            upload: Some(uploader.send(UploadKind::Changes, key, data).await?),
            ..request.clone()
        };
        uploader.client().send_chunks(delivery).await?;
    }
    Ok(queue.damaged)
}

/// The chunks that a member lacks.
struct Queue {
    waiting: Vec<ChunkId>,
    damaged: Vec<ChunkId>,
}

impl Queue {
    /// Takes waiting chunks, and returns them as an encoded [`ChunkBatch`].
    fn read_batch(&mut self, store: &ChunkStore) -> Bytes {
        let mut batch = ChunkBatch::default();
        let mut bytes = 0;
        while bytes < BATCH_BYTES_MAX
            && let Some((holder, digest)) = self.waiting.pop()
        {
            let Ok(chunk) = store.read(&holder, digest) else {
                self.damaged.push((holder, digest));
                continue;
            };
            bytes += chunk.data().len();
            batch.chunks.push(HeldChunk {
                holder: holder_text(&holder).to_owned(),
                data: chunk.data().to_vec().into(),
            });
        }
        batch.encode_to_vec().into()
    }
}

/// Stores a batch, and returns the offered chunks that this node lacks. Blocks the thread.
pub(super) fn receive(
    (store, snapshots): (&ChunkStore, &Snapshots),
    request: ChunksRequest,
    batch: &ChunkBatch,
) -> Result<Vec<String>, Status> {
    if request.offered.len() > OFFERED_MAX {
        return Err(Status::invalid_argument("too many chunks are offered"));
    }
    let bytes: usize = batch.chunks.iter().map(|chunk| chunk.data.len()).sum();
    if bytes > 0 && snapshots.free_space().map_err(internal)? < bytes as u64 + RESERVE_BYTES {
        let reason = "the node that receives the snapshot has no room for the files of the config";
        tracing::warn!(reason, "a snapshot was refused");
        return Err(Status::resource_exhausted(reason));
    }

    for HeldChunk { holder, data } in &batch.chunks {
        let holder = read_holder(holder).map_err(super::service::convert_error)?;
        let stored = store.put(&holder, &Chunk::new(&data[..]), request.last_index);
        stored.map_err(internal)?;
    }
    let mut missing = request.offered;
    missing.retain(|name| {
        parse_file_name(name).is_some_and(|id| !store.reserve(&id, request.last_index))
    });
    Ok(missing)
}
