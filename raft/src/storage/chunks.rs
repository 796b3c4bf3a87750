//! The chunks of the config's files on this node's disk, each in a file that is named after its
//! digest and its holder (docs/design/config.md#files).
//!
//! Applying a log entry writes its chunks without a sync, so that no later entry waits for
//! thousands of them. After a power failure, the node applies the log again from its snapshot. So
//! the chunks only have to be durable before a snapshot replaces their entries.
//!
//! Chunks are deleted after a snapshot, if neither it nor the newest state needs them.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io::{self, Read},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use journal::{
    Files, Sequential,
    encryption::{self, Cipher},
};
use model::{
    Name,
    cluster::ClusterOutcome,
    files::{
        CHUNK_BYTES, Chunk, Contents, ContentsChange, Digest, Holder, Inventory, ReadChunks,
        ReadError,
    },
};
use openraft::EntryPayload;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    Error,
    state::{
        State,
        record::Step,
        types::{Command, Entry, Response},
    },
};

/// The folder in the data directory.
const CHUNKS_DIR: &str = "files";
/// The name of the file that is being written.
const TEMPORARY_NAME: &str = "incoming";
/// The maximum number of damaged chunks that wait for their repair.
const DAMAGED_MAX: usize = 10_000;

/// Names a chunk.
pub(crate) type ChunkId = (Holder, Digest);

/// Returns `DIGEST` for a chunk of the platform, and `DIGEST-TEAM` for a team's.
pub(crate) fn file_name((holder, digest): &ChunkId) -> String {
    match &holder.0 {
        Some(team) => format!("{digest}-{team}"),
        None => digest.to_string(),
    }
}

/// Reverses [`file_name`].
pub(crate) fn parse_file_name(name: &str) -> Option<ChunkId> {
    let (digest, team) = match name.split_once('-') {
        Some((digest, team)) => (digest, Some(Name::new(team).ok()?)),
        None => (name, None),
    };
    Some((Holder(team), Digest::parse(digest)?))
}

/// Returns the chunks that the versions and uploads of all holders need.
///
/// # Errors
/// The list of a version can't be read.
pub(crate) fn needed_by(contents: &Contents) -> Result<BTreeMap<ChunkId, u64>, ReadError> {
    let mut needed = BTreeMap::new();
    for holder in contents.holders() {
        let mut inventory = Inventory::of_all_versions(contents, &holder)?;
        for (digest, _) in contents.uploads_of(&holder) {
            inventory.add_upload(digest);
        }
        let chunks = inventory.chunks();
        needed.extend(chunks.map(|(digest, bytes)| ((holder.clone(), digest), bytes)));
    }
    Ok(needed)
}

/// The folder with the chunks. All methods block the thread.
#[derive(Debug)]
pub(crate) struct ChunkStore {
    files: Arc<dyn Files>,
    /// The same files without decryption, which a sync does not need.
    stored: Arc<dyn Files>,
    folder: PathBuf,
    writes: Mutex<Writes>,
    syncing: Mutex<()>,
    /// The chunks that could not be read, and wait for their repair. They take turns, so that a
    /// chunk that no member has does not starve the others.
    damaged: Mutex<VecDeque<ChunkId>>,
    damage_found: Notify,
    /// Each [`ChunkPin`] is a clone.
    pins: Arc<()>,
    /// The index of the last log entry that has dropped a version or an upload.
    dropped_at: AtomicU64,
    /// The index of the last log entry after which chunks may have become useless.
    outdated_at: AtomicU64,
}

#[derive(Debug, Default)]
struct Writes {
    /// `None` until the folder is first listed. An earlier process may have synced none of its files.
    unsynced: Option<BTreeSet<PathBuf>>,
    /// The chunks that only a state with this applied index knows about.
    ahead: BTreeMap<ChunkId, u64>,
    /// The index of the snapshot after which chunks were last deleted.
    swept_at: Option<u64>,
}

/// While this exists, no chunk is deleted.
#[derive(Debug)]
pub(crate) struct ChunkPin {
    _count: Arc<()>,
}

impl ReadChunks for ChunkStore {
    fn read(&self, holder: &Holder, digest: Digest) -> Result<Chunk, ReadError> {
        self.try_read(holder, digest).inspect_err(|_| {
            let id = (holder.clone(), digest);
            let mut damaged = self.damaged.lock();
            if damaged.len() < DAMAGED_MAX && !damaged.contains(&id) {
                damaged.push_back(id);
            }
            self.damage_found.notify_one();
        })
    }
}

impl ChunkStore {
    /// Reads a chunk that may well be missing, so it does not count as damaged.
    pub(crate) fn try_read(&self, holder: &Holder, digest: Digest) -> Result<Chunk, ReadError> {
        let unreadable = |reason: String| ReadError::Chunk { digest, reason };
        let mut data = Vec::new();
        self.files
            .open(&self.path(&(holder.clone(), digest)))
            .and_then(|file| {
                let bytes = usize::try_from(file.length()?).map_err(io::Error::other)?;
                data.resize(bytes.min(CHUNK_BYTES), 0);
                Sequential::new(file).read_exact(&mut data)
            })
            .map_err(|error| unreadable(error.to_string()))?;

        let chunk = Chunk::new(data);
        if chunk.digest() != digest {
            return Err(unreadable("it is damaged".to_owned()));
        }
        Ok(chunk)
    }

    /// Waits for a chunk that could not be read. This does not block the thread.
    pub(crate) async fn next_damaged(&self) -> ChunkId {
        loop {
            let next = self.damaged.lock().pop_front();
            if let Some(id) = next {
                return id;
            }
            self.damage_found.notified().await;
        }
    }

    /// Returns the store in a data directory. It touches no file until it has a chunk.
    pub(crate) fn new(files: Arc<dyn Files>, cipher: Option<Cipher>, dir: &Path) -> Arc<Self> {
        Arc::new(Self {
            files: encryption::layer(files.clone(), cipher),
            stored: files,
            folder: dir.join(CHUNKS_DIR),
            writes: Mutex::default(),
            syncing: Mutex::default(),
            damaged: Mutex::default(),
            damage_found: Notify::new(),
            pins: Arc::default(),
            dropped_at: AtomicU64::default(),
            outdated_at: AtomicU64::default(),
        })
    }

    fn path(&self, id: &ChunkId) -> PathBuf {
        self.folder.join(file_name(id))
    }

    fn io_error(&self, error: &io::Error) -> Error {
        Error::io(&self.folder, error)
    }

    /// Returns the files that may not be durable yet. The first call creates the folder.
    fn unsynced<'w>(&self, writes: &'w mut Writes) -> io::Result<&'w mut BTreeSet<PathBuf>> {
        if writes.unsynced.is_none() {
            writes.unsynced = Some(self.stored.list(&self.folder)?.into_iter().collect());
        }
        Ok(writes.unsynced.get_or_insert_default())
    }

    /// Returns the chunks on the disk.
    pub(crate) fn list(&self) -> Result<Vec<ChunkId>, Error> {
        if !self.stored.exists(&self.folder) {
            return Ok(Vec::new());
        }
        let paths = self.stored.list(&self.folder);
        let paths = paths.map_err(|error| self.io_error(&error))?;
        let names = paths.iter().filter_map(|path| path.file_name()?.to_str());
        Ok(names.filter_map(parse_file_name).collect())
    }

    /// True if a chunk is intact. It then stays at least until the entry `index` is applied.
    pub(crate) fn reserve(&self, id: &ChunkId, index: u64) -> bool {
        let mut writes = self.writes.lock();
        let needed_at = writes.ahead.entry(id.clone()).or_default();
        *needed_at = index.max(*needed_at);
        drop(writes);
        self.try_read(&id.0, id.1).is_ok()
    }

    /// Writes a chunk that the state knows about once the entry `index` is applied.
    pub(crate) fn put(&self, holder: &Holder, chunk: &Chunk, index: u64) -> Result<(), Error> {
        let id = (holder.clone(), chunk.digest());
        // Replacing a durable file would make it vulnerable to a power failure again.
        if self.reserve(&id, index) {
            return Ok(());
        }

        let path = self.path(&id);
        let temporary = self.folder.join(TEMPORARY_NAME);
        let mut writes = self.writes.lock();
        let written = self.unsynced(&mut writes).and_then(|unsynced| {
            self.files.create(&temporary)?.write_at(chunk.data(), 0)?;
            self.files.rename(&temporary, &path)?;
            unsynced.insert(path);
            Ok(())
        });
        written.map_err(|error| self.io_error(&error))
    }

    /// Applies a committed entry to `state`, and writes the chunks that it adds.
    pub(crate) fn apply(
        &self,
        state: &mut State,
        entry: &Entry,
        steps: &mut Vec<Step>,
    ) -> Result<Response, Error> {
        let index = entry.log_id.index;
        let before = state.config.contents.clone();
        let response = state.apply(entry, steps);

        match accepted_change(entry, &response) {
            Some((holder, ContentsChange::Store { chunks, .. })) => {
                for chunk in chunks {
                    self.put(holder, chunk, index)?;
                }
            }
            // An upload can have chunks that its version does not use.
            Some((_, ContentsChange::Finish { .. })) => self.mark_outdated(index),
            _ => {}
        }
        if state.config.contents.has_dropped_since(&before) {
            self.dropped_at.fetch_max(index, Ordering::Relaxed);
            self.mark_outdated(index);
        }
        Ok(response)
    }

    /// Like [`Self::apply`], but keeps the chunks that the disk lacks in the state's memory.
    pub(crate) fn apply_without_writing(&self, state: &mut State, entry: &Entry) {
        let response = state.apply(entry, &mut Vec::new());
        if let Some((holder, ContentsChange::Store { chunks, .. })) =
            accepted_change(entry, &response)
        {
            let is_lacking = |chunk: &&Chunk| self.try_read(holder, chunk.digest()).is_err();
            let lacking = chunks.iter().filter(is_lacking).cloned();
            state.config.contents.add_in_memory(holder, lacking);
        }
    }

    /// Records that chunks may be useless since the entry `index`.
    pub(crate) fn mark_outdated(&self, index: u64) {
        self.outdated_at.fetch_max(index, Ordering::Relaxed);
    }

    /// True if only a snapshot after the entry `index` can free the room of dropped files.
    pub(crate) fn has_dropped_after(&self, index: u64) -> bool {
        self.dropped_at.load(Ordering::Relaxed) > index
    }

    /// Makes the chunks durable, before a snapshot of `state` replaces their log entries.
    pub(crate) fn sync_for(&self, state: &State) -> Result<(), Error> {
        if state.config.contents.holders().is_empty() {
            return Ok(());
        }
        self.sync().map_err(|error| self.io_error(&error))
    }

    fn sync(&self) -> io::Result<()> {
        // A concurrent sync may have taken files that the caller needs to be durable.
        let _syncing = self.syncing.lock();
        let paths = std::mem::take(self.unsynced(&mut self.writes.lock())?);
        if paths.is_empty() {
            return Ok(());
        }
        for path in paths {
            match self.stored.open(&path) {
                Ok(file) => file.sync()?,
                // The chunk was deleted since.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        self.stored.sync_folder(&self.folder)?;
        let parent = self
            .folder
            .parent()
            .filter(|dir| !dir.as_os_str().is_empty());
        self.stored.sync_folder(parent.unwrap_or(Path::new(".")))
    }

    /// Writes a chunk again, durably, because its log entry may have been purged.
    pub(crate) fn repair(&self, holder: &Holder, chunk: &Chunk) -> Result<(), Error> {
        self.put(holder, chunk, 0)?;
        self.sync().map_err(|error| self.io_error(&error))
    }

    /// Deletes all chunks, and the folder unless it has other files.
    pub(crate) fn discard(&self) -> Result<(), Error> {
        for id in self.list()? {
            let removed = self.stored.remove(&self.path(&id));
            removed.map_err(|error| self.io_error(&error))?;
        }
        // Neither may exist.
        let _ = self.stored.remove(&self.folder.join(TEMPORARY_NAME));
        let _ = std::fs::remove_dir(&self.folder);
        Ok(())
    }

    /// Keeps all chunks until the result is dropped.
    pub(crate) fn pin(&self) -> ChunkPin {
        let _writes = self.writes.lock();
        ChunkPin {
            _count: self.pins.clone(),
        }
    }

    /// Deletes the chunks that neither the newest snapshot nor the newest state needs. A failure
    /// only costs room, so it is logged.
    pub(crate) fn sweep(&self, snapshot: &State, newest: &State) {
        let index_of = |state: &State| state.applied.map_or(0, |id| id.index);
        let mut writes = self.writes.lock();
        writes.ahead.retain(|_, index| *index > index_of(newest));
        let is_due = writes.swept_at < Some(self.outdated_at.load(Ordering::Relaxed));
        drop(writes);
        if !is_due {
            return;
        }

        match self.delete_unneeded([snapshot, newest]) {
            Ok(true) => self.writes.lock().swept_at = Some(index_of(snapshot)),
            Ok(false) => {}
            Err(error) => {
                tracing::error!(%error, "files that are no longer needed stay on the disk")
            }
        }
    }

    /// Returns `false` if a pin has stopped it.
    fn delete_unneeded(&self, states: [&State; 2]) -> Result<bool, Error> {
        let mut unneeded = self.list()?;
        for state in states {
            if unneeded.is_empty() {
                break;
            }
            let needed = needed_by(&state.config.contents).map_err(|error| {
                Error::damaged(&self.folder, "a list of files", error.to_string())
            })?;
            unneeded.retain(|id| !needed.contains_key(id));
        }

        for id in unneeded {
            let writes = self.writes.lock();
            if Arc::strong_count(&self.pins) > 1 {
                return Ok(false);
            }
            if !writes.ahead.contains_key(&id) {
                let removed = self.stored.remove(&self.path(&id));
                removed.map_err(|error| self.io_error(&error))?;
            }
        }
        Ok(true)
    }
}

/// Returns the change of files in an entry, unless it was refused.
fn accepted_change<'e>(
    entry: &'e Entry,
    response: &Response,
) -> Option<(&'e Holder, &'e ContentsChange)> {
    match (&entry.payload, response) {
        (EntryPayload::Normal(request), Response::Cluster(ClusterOutcome::Done))
            if let Command::Contents(holder, change) = &request.command =>
        {
            Some((holder, change))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use journal::SystemFiles;
    use model::files::FileList;

    use super::*;
    use crate::state::types::{Request, log_id};

    struct Rig {
        dir: tempfile::TempDir,
        store: Arc<ChunkStore>,
        state: State,
    }

    impl Rig {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let store = ChunkStore::new(Arc::new(SystemFiles), None, dir.path());
            let mut state = State::default();
            state.config.contents.set_disk(store.clone());
            Self { dir, store, state }
        }

        fn apply(&mut self, change: ContentsChange) {
            let request = Request::new("test", Command::Contents(Holder(None), change));
            let entry = Entry {
                log_id: log_id(1, self.state.applied.map_or(1, |id| id.index + 1)),
                payload: EntryPayload::Normal(request),
            };
            let response = self.store.apply(&mut self.state, &entry, &mut Vec::new());
            assert_eq!(response.unwrap(), Response::Cluster(ClusterOutcome::Done));
        }

        /// Uploads a version with one file, which has three chunks in all.
        fn upload(&mut self, text: &str) -> Digest {
            let (digest, chunks) = FileList::chunks_of([("a", text.as_bytes())]).unwrap();
            self.apply(ContentsChange::Begin {
                digest,
                bytes: 1 << 20,
                room_bytes: 1 << 20,
            });
            self.apply(ContentsChange::Store { digest, chunks });
            self.apply(ContentsChange::Finish {
                list_bytes: 1,
                digest,
                generation: self.state.config.contents.generation(&Holder(None)),
                evicted: Vec::new(),
            });
            digest
        }

        fn drop_version(&mut self, digest: Digest) {
            self.apply(ContentsChange::Drop {
                uploads: Vec::new(),
                versions: vec![digest],
            });
        }

        fn chunks_after_sweep(&self, snapshot: &State, newest: &State) -> usize {
            self.store.sweep(snapshot, newest);
            self.store.list().unwrap().len()
        }
    }

    #[test]
    fn chunks_stay_while_the_snapshot_the_state_or_a_pin_needs_them() {
        let mut rig = Rig::new();
        let old = rig.upload("old");
        let snapshot = rig.state.clone();
        rig.upload("new");
        assert!(!rig.store.has_dropped_after(0));
        rig.drop_version(old);
        assert!(rig.store.has_dropped_after(0));
        assert_eq!(rig.chunks_after_sweep(&snapshot, &rig.state), 6);

        let pin = rig.store.pin();
        assert_eq!(rig.chunks_after_sweep(&rig.state, &rig.state), 6);
        drop(pin);
        assert_eq!(rig.chunks_after_sweep(&rig.state, &rig.state), 3);
    }

    #[test]
    fn chunks_stay_that_are_written_after_the_newest_state_was_read() {
        let mut rig = Rig::new();
        let digest = rig.upload("again");
        rig.drop_version(digest);
        let read = rig.state.clone();
        rig.upload("again");
        assert_eq!(rig.chunks_after_sweep(&read, &read), 3);
    }

    #[tokio::test]
    async fn damaged_chunks_take_turns() {
        let rig = Rig::new();
        let [first, second] = [b"1", b"2"].map(|data| Digest::new(data));
        for digest in [first, first, second] {
            assert!(rig.store.read(&Holder(None), digest).is_err());
        }
        for expected in [first, second, first] {
            let (holder, digest) = rig.store.next_damaged().await;
            assert_eq!(digest, expected);
            assert!(rig.store.read(&holder, digest).is_err());
        }
    }

    #[test]
    fn a_damaged_chunk_is_never_returned_and_is_written_again() {
        let mut rig = Rig::new();
        rig.upload("text");
        let digest = Digest::new(b"text");
        let path = rig.dir.path().join(CHUNKS_DIR).join(digest.to_string());
        std::fs::write(path, "test").unwrap();
        assert!(rig.store.read(&Holder(None), digest).is_err());

        rig.upload("text");
        assert!(rig.store.read(&Holder(None), digest).is_ok());
        assert!(
            rig.store
                .read(&Holder(Name::new("pay").ok()), digest)
                .is_err()
        );
    }
}
