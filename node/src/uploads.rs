//! Stores the files of the config: the steps of an upload, and the room that an owner has.
//!
//! The node that gets an upload reads the lists of the owner's versions, and decides. So the leader
//! only orders the log entries, and checks other changes in the meantime.

pub(crate) mod expiry;
pub(crate) mod migration;
pub(crate) mod repair;
mod room;

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
    time::Duration,
};

use base::clock::Timestamp;
use model::{
    Code, NodeId,
    files::{
        BATCH_BYTES_MAX, BATCH_CHUNKS_MAX, CHUNK_BYTES, Chunk, Contents, ContentsChange, Digest,
        FileList, Holder, Inventory, ListError, ReadError, Texts, disk_bytes,
    },
    size,
};
use raft::Past;
use serde::{Deserialize, Serialize};

use self::room::Room;
use crate::{
    cluster::{
        handle::ClusterHandle,
        queries::{PeerQuery, Responders},
    },
    node::Node,
};

/// Time limit for one step of an upload.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for the members to report their free space.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How often an upload is finished again, because other versions have changed in the meantime.
const FINISH_RETRIES_MAX: usize = 8;
/// How much of an upload the log can have besides the chunks, until its next snapshots.
const LOG_BYTES_MAX: u64 = 96 << 20;
/// The disk space that an upload leaves free for other changes.
const RESERVE_BYTES: u64 = 16 << 20;
/// With less free disk space, a node takes no more chunks: something else has filled its disk.
const FREE_BYTES_MIN: u64 = RESERVE_BYTES / 2;

/// Why files can't be stored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UploadError {
    #[error(transparent)]
    Consensus(#[from] raft::Error),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("{reason}")]
    Refused { code: Code, reason: String },
}

impl UploadError {
    fn refused(code: Code, reason: impl ToString) -> Self {
        let reason = reason.to_string();
        Self::Refused { code, reason }
    }
}

impl From<ListError> for UploadError {
    fn from(error: ListError) -> Self {
        Self::Read(error.into())
    }
}

/// Asks a node for the free space of its disk, in bytes.
#[derive(Serialize, Deserialize)]
struct GetFreeSpace;

impl PeerQuery for GetFreeSpace {
    const NAME: &'static str = "free_space";
    type Answer = u64;
}

/// Registers the handlers for the queries about files.
pub(crate) fn add_responders(responders: &mut Responders, node: &Arc<Node>) {
    responders.add(node, get_free_space);
    responders.add(node, repair::get_chunk);
}

async fn get_free_space(node: Arc<Node>, _: GetFreeSpace) -> Result<u64, String> {
    let cluster = node.cluster.require()?;
    let free = cluster.consensus.free_space().await;
    free.map_err(|error| error.to_string())
}

/// The upload of one version.
pub(crate) struct Upload {
    cluster: Arc<ClusterHandle>,
    holder: Holder,
    digest: Digest,
    /// The room for all files of the holder.
    bytes_max: u64,
}

impl Upload {
    pub(crate) fn new(
        node: &Node,
        cluster: Arc<ClusterHandle>,
        holder: Holder,
        digest: Digest,
    ) -> Self {
        let bytes_max = match holder.0 {
            Some(_) => node.settings.team_files_bytes_max,
            None => node.settings.files_bytes_max,
        };
        Self {
            cluster,
            holder,
            digest,
            bytes_max,
        }
    }

    /// True if the holder has the version, and no upload replaces its damaged chunks.
    fn is_finished(&self) -> bool {
        let config = self.cluster.consensus.config().borrow().clone();
        config.contents.has(&self.holder, self.digest) && !self.is_running(&config.contents)
    }

    fn is_running(&self, contents: &Contents) -> bool {
        let mut uploads = contents.uploads_of(&self.holder);
        uploads.any(|(digest, _)| digest == self.digest)
    }

    async fn commit(&self, change: ContentsChange) -> Result<(), raft::Error> {
        let consensus = &self.cluster.consensus;
        consensus
            .change_contents(&self.holder, &change, TIMEOUT)
            .await
    }

    /// Runs `inspect` with the state of this node, on a thread that may read the disk.
    async fn inspect<T: Send + 'static>(
        &self,
        inspect: impl FnOnce(&Past, &Holder, Digest) -> Result<T, UploadError> + Send + 'static,
    ) -> Result<T, UploadError> {
        let past = self.cluster.consensus.past();
        let holder = self.holder.clone();
        let digest = self.digest;
        let inspecting = panics::spawn_blocking(move || inspect(&past, &holder, digest));
        let bug = |_| UploadError::refused(Code::Internal, "a bug has ended the upload");
        inspecting.await.map_err(bug)?
    }

    /// Returns the `digests` that neither a version of the holder nor this upload has, or that are
    /// damaged on this node.
    pub(crate) async fn find_missing(
        &self,
        mut digests: Vec<Digest>,
    ) -> Result<Vec<Digest>, UploadError> {
        let all_damaged = self.cluster.consensus.damaged_chunks();
        self.inspect(move |past, holder, version| {
            let mut inventory = Inventory::of_readable_versions(&past.config.contents, holder);
            inventory.add_upload(version);

            let own = all_damaged.iter().filter(|(owner, _)| owner == holder);
            let mut damaged: HashSet<Digest> = own.map(|(_, digest)| *digest).collect();
            // A client only asks for the files of missing parts.
            let parts = inventory.parts_naming(&damaged);
            damaged.extend(parts);

            digests.retain(|digest| !inventory.contains(*digest) || damaged.contains(digest));
            Ok(digests)
        })
        .await
    }

    /// Reserves room for missing chunks of this size. The versions `alongside` make no room.
    pub(crate) async fn begin(
        &self,
        bytes: u64,
        alongside: Vec<Digest>,
    ) -> Result<(), UploadError> {
        self.cluster.consensus.read_barrier(TIMEOUT).await?;
        if bytes == 0 && self.is_finished() {
            return Ok(());
        }

        let bytes_max = self.bytes_max;
        let measuring = self.inspect(move |past, holder, digest| {
            // The chunks replace damaged ones, which already count.
            if past.config.contents.has(holder, digest) {
                return Ok(bytes_max);
            }
            let room = Room::new(past, holder, &alongside, bytes_max, Timestamp::now());
            room.check_fits(bytes)
        });
        let room_bytes = measuring.await?;
        self.check_disks(bytes).await?;

        let begin = ContentsChange::Begin {
            digest: self.digest,
            bytes,
            room_bytes,
        };
        Ok(self.commit(begin).await?)
    }

    /// Fails unless each reachable member has room for these bytes, and for all other uploads.
    async fn check_disks(&self, bytes: u64) -> Result<(), UploadError> {
        let config = self.cluster.consensus.config().borrow().clone();
        let mut coming = bytes;
        for holder in config.contents.holders() {
            for (digest, upload) in config.contents.uploads_of(&holder) {
                if (&holder, digest) != (&self.holder, self.digest) {
                    coming += upload.reserved_bytes.saturating_sub(upload.received_bytes);
                }
            }
        }
        let needed = coming + coming.min(LOG_BYTES_MAX) + RESERVE_BYTES;

        let answers = self.cluster.ask_within(&GetFreeSpace, ANSWER_TIMEOUT).await;
        let Some((id, _)) = answers.answers.into_iter().find(|(_, free)| *free < needed) else {
            return Ok(());
        };
        Err(self.disk_full(id, needed))
    }

    /// Returns the error for a node that has less than `needed_bytes` of free disk space.
    fn disk_full(&self, id: NodeId, needed_bytes: u64) -> UploadError {
        let reason = format!(
            "node {} has too little free disk space: these files need at least {} there. Make \
             room, and try again",
            self.cluster.name_of(id),
            size::format(needed_bytes.next_multiple_of(1 << 20))
        );
        UploadError::refused(Code::Exhausted, reason)
    }

    /// Adds chunks, in one log entry.
    pub(crate) async fn store(&self, chunks: Vec<Chunk>) -> Result<(), UploadError> {
        let bytes: usize = chunks.iter().map(|chunk| chunk.data().len()).sum();
        if chunks.len() > BATCH_CHUNKS_MAX || bytes > BATCH_BYTES_MAX {
            let reason = "a request may have at most 256 chunks with 1 MiB in all";
            return Err(UploadError::refused(Code::Invalid, reason));
        }
        // Another client may have uploaded the same version.
        if self.is_finished() {
            return Ok(());
        }

        // A failed write of the log would stop consensus on this node. The other members are not
        // asked, because a silent member would delay each request.
        let free = self.cluster.consensus.free_space().await;
        if free.is_ok_and(|free| free < FREE_BYTES_MIN) {
            return Err(self.disk_full(self.cluster.identity.node_id, RESERVE_BYTES));
        }

        let digest = self.digest;
        Ok(self
            .commit(ContentsChange::Store { digest, chunks })
            .await?)
    }

    /// Verifies the version, and makes room for it. The versions `alongside` stay.
    pub(crate) async fn finish(&self, alongside: &[Digest]) -> Result<(), UploadError> {
        let mut retries = 0;
        loop {
            self.cluster.consensus.read_barrier(TIMEOUT).await?;
            if self.is_finished() {
                return Ok(());
            }

            let alongside = alongside.to_vec();
            let bytes_max = self.bytes_max;
            let planning = self.inspect(move |past, holder, digest| {
                plan_finish(past, holder, digest, &alongside, bytes_max)
            });
            match self.commit(planning.await?).await {
                Err(error) if error.code() == Code::Conflict && retries < FINISH_RETRIES_MAX => {
                    retries += 1;
                }
                result => return Ok(result?),
            }
        }
    }

    /// Ends the upload, and deletes its chunks.
    pub(crate) async fn abort(&self) -> Result<(), UploadError> {
        self.cluster.consensus.read_barrier(TIMEOUT).await?;
        let config = self.cluster.consensus.config().borrow().clone();
        if !self.is_running(&config.contents) {
            return Ok(());
        }
        let drop = ContentsChange::Drop {
            uploads: vec![self.digest],
            versions: Vec::new(),
        };
        Ok(self.commit(drop).await?)
    }

    /// Runs all steps. `sized_chunks` are all chunks of the version, which `read` provides.
    async fn run(
        &self,
        mut sized_chunks: Vec<(Digest, u64)>,
        mut read: impl FnMut(Digest) -> Result<Chunk, String> + Send,
        alongside: &[Digest],
    ) -> Result<(), UploadError> {
        self.cluster.consensus.read_barrier(TIMEOUT).await?;
        let digests = sized_chunks.iter().map(|(digest, _)| *digest).collect();
        let mut missing = BTreeSet::from_iter(self.find_missing(digests).await?);
        sized_chunks.retain(|(digest, _)| missing.remove(digest));

        let bytes = sized_chunks
            .iter()
            .map(|(_, bytes)| disk_bytes(*bytes))
            .sum();
        self.begin(bytes, alongside.to_vec()).await?;

        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        for (digest, _) in sized_chunks {
            let chunk = read(digest).map_err(|error| UploadError::refused(Code::Invalid, error))?;
            batch_bytes += chunk.data().len();
            batch.push(chunk);
            if batch.len() == BATCH_CHUNKS_MAX || batch_bytes + CHUNK_BYTES > BATCH_BYTES_MAX {
                self.store(std::mem::take(&mut batch)).await?;
                batch_bytes = 0;
            }
        }
        if !batch.is_empty() {
            self.store(batch).await?;
        }
        self.finish(alongside).await
    }
}

/// Returns the change that finishes an upload. Blocks the thread.
fn plan_finish(
    past: &Past,
    holder: &Holder,
    digest: Digest,
    alongside: &[Digest],
    bytes_max: u64,
) -> Result<ContentsChange, UploadError> {
    let contents = &past.config.contents;
    let mut available = Inventory::of_readable_versions(contents, holder);
    available.add_upload(digest);
    if !available.has_whole(digest)? {
        let reason = "chunks of this version are missing: ask for them, and upload them";
        return Err(UploadError::refused(Code::Conflict, reason));
    }

    let room = Room::new(past, holder, alongside, bytes_max, Timestamp::now());
    let mut with_version = contents.clone();
    with_version.assume_version(holder, digest);
    Ok(ContentsChange::Finish {
        digest,
        list_bytes: with_version.read_list(holder, digest)?.list_bytes(),
        generation: contents.generation(holder),
        evicted: room.evict_for(digest)?,
    })
}

/// Uploads the missing chunks of a version from this node. `sized_chunks` are all its chunks,
/// which `read` provides. The versions `alongside` make no room for it.
pub(crate) async fn store_version(
    node: &Arc<Node>,
    holder: Holder,
    version: Digest,
    sized_chunks: Vec<(Digest, u64)>,
    read: impl FnMut(Digest) -> Result<Chunk, String> + Send,
    alongside: &[Digest],
) -> Result<(), UploadError> {
    let cluster = node.cluster.require();
    let cluster = cluster.map_err(|error| UploadError::refused(Code::Unavailable, error))?;
    let upload = Upload::new(node, cluster, holder, version);
    let stored = Box::pin(upload.run(sized_chunks, read, alongside)).await;
    if stored.is_err() {
        // Otherwise the leader ends the upload later.
        let _ = Box::pin(upload.abort()).await;
    }
    stored
}

/// Uploads the files of a schema or a rule set. Returns the digest of their version.
pub(crate) async fn store_texts(
    node: &Arc<Node>,
    holder: Holder,
    texts: &Texts,
) -> Result<Digest, UploadError> {
    let (version, chunks) = FileList::chunks_of(as_files(texts))?;
    let sized_chunks = chunks
        .iter()
        .map(|chunk| (chunk.digest(), chunk.data().len() as u64))
        .collect();
    let read = |digest| {
        let chunk = chunks.iter().find(|chunk| chunk.digest() == digest);
        Ok(chunk.expect("only these chunks are asked for").clone())
    };
    store_version(node, holder, version, sized_chunks, read, &[]).await?;
    Ok(version)
}

/// Returns the paths and contents of texts.
pub(crate) fn as_files(texts: &Texts) -> impl Iterator<Item = (&str, &[u8])> {
    texts
        .iter()
        .map(|(path, text)| (path.as_str(), text.as_bytes()))
}
