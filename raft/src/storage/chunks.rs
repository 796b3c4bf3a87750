//! The chunks of the config's files on this node's disk, each in a file that is named after its
//! digest and its holder (docs/design/config.md#files).
//!
//! Applying a log entry writes its chunks without a sync, so that no later entry waits for
//! thousands of them. After a power failure, the node applies the log again from its snapshot. So
//! the chunks only have to be durable before a snapshot replaces their entries.
//!
//! A *sweep* deletes the chunks that neither the newest snapshot nor the newest state needs.

mod damage;

use std::{
    collections::{BTreeMap, BTreeSet},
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
use tokio::sync::{Notify, watch};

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

/// The chunks that the versions and uploads of all holders need.
#[derive(Default)]
pub(crate) struct Needed {
    /// The size of each chunk.
    pub(crate) sizes: BTreeMap<ChunkId, u64>,
    /// The chunks of lists that can't be read. Their holders need further, unknown chunks.
    pub(crate) unreadable: BTreeSet<ChunkId>,
}

impl Needed {
    /// Reads the lists of all versions. Blocks the thread.
    pub(crate) fn by(contents: &Contents) -> Self {
        let mut needed = Self::default();
        for holder in contents.holders() {
            let mut inventory = Inventory::new(contents, &holder);
            for (version, _) in contents.versions_of(&holder) {
                let unreadable = match inventory.add_version(version) {
                    Ok(()) => continue,
                    Err(ReadError::Chunk { digest, .. }) => digest,
                    Err(_) => version,
                };
                needed.unreadable.insert((holder.clone(), unreadable));
            }
            for (digest, _) in contents.uploads_of(&holder) {
                inventory.add_upload(digest);
            }
            for (digest, bytes) in inventory.chunks() {
                needed.sizes.insert((holder.clone(), digest), bytes);
            }
        }
        needed
    }

    fn contains(&self, id: &ChunkId) -> bool {
        self.sizes.contains_key(id) || self.unreadable.contains(id)
    }

    /// Removes the chunks from `ids` that are needed, or that an unreadable list may name.
    fn remove_from(&self, ids: &mut Vec<ChunkId>) {
        let unknown = BTreeSet::from_iter(self.unreadable.iter().map(|(holder, _)| holder));
        ids.retain(|id| !self.contains(id) && !unknown.contains(&id.0));
    }
}

/// What keeps a sweep from deleting the chunks that the newest state does not need.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SweepBlocker {
    /// A [`ChunkPin`] exists.
    Pin,
    /// The newest snapshot is older than the state, and may need the chunks.
    OldSnapshot,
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
    /// The chunks that are missing or could not be read, and wait for their repair.
    damaged: Mutex<BTreeSet<ChunkId>>,
    check_requested: Notify,
    /// Each [`ChunkPin`] is a receiver.
    pins: watch::Sender<()>,
    /// The index of the last log entry after which chunks may have become useless.
    outdated_at: AtomicU64,
    /// The applied index up to which useless chunks are deleted. `None` makes a sweep due.
    swept_at: Mutex<Option<u64>>,
}

#[derive(Debug, Default)]
struct Writes {
    /// `None` until the folder is first listed. An earlier process may have synced none of its files.
    unsynced: Option<BTreeSet<PathBuf>>,
    /// The chunks that only a state with this applied index knows about.
    ahead: BTreeMap<ChunkId, u64>,
}

/// While this exists, no chunk is deleted.
#[derive(Debug)]
pub(crate) struct ChunkPin {
    _count: watch::Receiver<()>,
}

impl ReadChunks for ChunkStore {
    fn read(&self, holder: &Holder, digest: Digest) -> Result<Chunk, ReadError> {
        self.try_read(holder, digest).inspect_err(|_| {
            if self.damaged.lock().insert((holder.clone(), digest)) {
                self.request_check();
            }
        })
    }
}

impl ChunkStore {
    /// Reads a chunk that may well be missing, so it does not count as damaged.
    fn try_read(&self, holder: &Holder, digest: Digest) -> Result<Chunk, ReadError> {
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

    /// Returns the store in a data directory. It touches no file until it has a chunk.
    pub(crate) fn new(files: Arc<dyn Files>, cipher: Option<Cipher>, dir: &Path) -> Arc<Self> {
        Arc::new(Self {
            files: encryption::layer(files.clone(), cipher),
            stored: files,
            folder: dir.join(CHUNKS_DIR),
            writes: Mutex::default(),
            syncing: Mutex::default(),
            damaged: Mutex::default(),
            check_requested: Notify::new(),
            pins: watch::Sender::new(()),
            outdated_at: AtomicU64::default(),
            swept_at: Mutex::default(),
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
        self.list_with_prefix("")
    }

    /// Returns the chunks for which a file exists that has `prefix` before their file name.
    fn list_with_prefix(&self, prefix: &str) -> Result<Vec<ChunkId>, Error> {
        if !self.stored.exists(&self.folder) {
            return Ok(Vec::new());
        }
        let paths = self.stored.list(&self.folder);
        let paths = paths.map_err(|error| self.io_error(&error))?;
        let names = paths.iter().filter_map(|path| path.file_name()?.to_str());
        let names = names.filter_map(|name| name.strip_prefix(prefix));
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
        drop(writes);
        written.map_err(|error| self.io_error(&error))?;

        if self.damaged.lock().contains(&id) {
            self.request_check();
        }
        Ok(())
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
            Some((_, ContentsChange::Finish { .. } | ContentsChange::Drop { .. })) => {
                self.mark_outdated(index);
            }
            _ => {}
        }
        if state.config.contents.has_dropped_since(&before) {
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
        // After a failure, the next sync lists the folder again.
        self.sync_files(paths)
            .inspect_err(|_| self.writes.lock().unsynced = None)
    }

    fn sync_files(&self, paths: BTreeSet<PathBuf>) -> io::Result<()> {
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
            _count: self.pins.subscribe(),
        }
    }

    /// Waits until no [`ChunkPin`] exists. This does not block the thread.
    pub(crate) async fn unpinned(&self) {
        self.pins.closed().await;
    }

    /// True if chunks may have become useless since the last sweep, or if there was none yet. This
    /// does not block the thread.
    pub(crate) fn is_sweep_due(&self) -> bool {
        *self.swept_at.lock() < Some(self.outdated_at.load(Ordering::Relaxed))
    }

    /// Deletes the chunks that neither the newest snapshot nor the newest state needs. After a
    /// pin has stopped it, the sweep stays due.
    pub(crate) fn sweep(&self, snapshot: &State, newest: &State) {
        self.release_reserved(newest);
        if self.is_sweep_due() && self.delete(self.find_unneeded(&[snapshot, newest])) {
            *self.swept_at.lock() = Some(index_of(snapshot));
        }
    }

    /// Sweeps without a new snapshot, if that can delete all chunks that `newest` does not need.
    /// `is_in_snapshot` says whether the newest snapshot has this state.
    pub(crate) fn try_sweep(
        &self,
        newest: &State,
        is_in_snapshot: impl FnOnce() -> bool,
    ) -> Option<SweepBlocker> {
        self.release_reserved(newest);
        let unneeded = self.find_unneeded(&[newest]);
        if !unneeded.is_empty() {
            if self.pins.receiver_count() > 0 {
                return Some(SweepBlocker::Pin);
            }
            if !is_in_snapshot() {
                return Some(SweepBlocker::OldSnapshot);
            }
            if !self.delete(unneeded) {
                return Some(SweepBlocker::Pin);
            }
        }
        *self.swept_at.lock() = Some(index_of(newest));
        None
    }

    /// Ends the reservations that this state knows about.
    fn release_reserved(&self, newest: &State) {
        let mut writes = self.writes.lock();
        writes.ahead.retain(|_, index| *index > index_of(newest));
    }

    /// Returns the chunks that are not reserved, and that none of these states needs. A failure
    /// only costs room, so it is logged.
    fn find_unneeded(&self, states: &[&State]) -> Vec<ChunkId> {
        let listed = self.list().inspect_err(|error| {
            tracing::error!(%error, "files that are no longer needed stay on the disk");
        });
        let mut unneeded = listed.unwrap_or_default();
        for state in states {
            if !unneeded.is_empty() {
                Needed::by(&state.config.contents).remove_from(&mut unneeded);
            }
        }

        let writes = self.writes.lock();
        unneeded.retain(|id| !writes.ahead.contains_key(id));
        unneeded
    }

    /// Deletes chunks, unless they were reserved since. Returns `false` if a pin has stopped it.
    fn delete(&self, unneeded: Vec<ChunkId>) -> bool {
        for id in unneeded {
            let writes = self.writes.lock();
            if self.pins.receiver_count() > 0 {
                return false;
            }
            if !writes.ahead.contains_key(&id)
                && let Err(error) = self.stored.remove(&self.path(&id))
            {
                let error = self.io_error(&error);
                tracing::error!(%error, "files that are no longer needed stay on the disk");
                break;
            }
        }
        true
    }
}

fn index_of(state: &State) -> u64 {
    state.applied.map_or(0, |id| id.index)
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
    use futures::FutureExt;
    use journal::SystemFiles;
    use model::files::FileList;

    use super::*;
    use crate::state::types::{Request, log_id};

    struct Rig {
        dir: tempfile::TempDir,
        cipher: Option<Cipher>,
        store: Arc<ChunkStore>,
        state: State,
    }

    impl Rig {
        fn new() -> Self {
            Self::with_cipher(None)
        }

        fn with_cipher(cipher: Option<Cipher>) -> Self {
            let dir = tempfile::tempdir().unwrap();
            let store = ChunkStore::new(Arc::new(SystemFiles), cipher.clone(), dir.path());
            let mut state = State::default();
            state.config.contents.set_disk(store.clone());
            Self {
                dir,
                cipher,
                store,
                state,
            }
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
            self.upload_with(text, None)
        }

        fn upload_with(&mut self, text: &str, unused: Option<Chunk>) -> Digest {
            let (digest, mut chunks) = FileList::chunks_of([("a", text.as_bytes())]).unwrap();
            chunks.extend(unused);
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

        fn path(&self, digest: Digest) -> PathBuf {
            self.store.path(&(Holder(None), digest))
        }

        /// Replaces the store, as a new process does.
        fn restart(&mut self) {
            let cipher = self.cipher.clone();
            self.store = ChunkStore::new(Arc::new(SystemFiles), cipher, self.dir.path());
            self.state.config.contents.set_disk(self.store.clone());
        }

        fn find_damaged(&self) -> Vec<Digest> {
            let found = self
                .store
                .find_damaged(|| self.state.config.contents.clone());
            Vec::from_iter(found.unwrap().into_iter().map(|(_, digest)| digest))
        }

        /// Flips a bit of a stored chunk, and fails to read the chunk.
        fn damage(&self, digest: Digest) {
            let mut stored = std::fs::read(self.path(digest)).unwrap();
            *stored.last_mut().unwrap() ^= 1;
            std::fs::write(self.path(digest), stored).unwrap();
            assert!(self.store.read(&Holder(None), digest).is_err());
        }

        fn count_files(&self) -> usize {
            std::fs::read_dir(&self.store.folder).unwrap().count()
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
        rig.drop_version(old);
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

    #[test]
    fn a_sweep_stays_due_through_a_pin_and_a_restart() {
        let mut rig = Rig::new();
        let digest = rig.upload("old");
        rig.drop_version(digest);
        rig.restart();

        let pin = rig.store.pin();
        let try_sweep = |is_in_snapshot| rig.store.try_sweep(&rig.state, || is_in_snapshot);
        assert_eq!(try_sweep(true), Some(SweepBlocker::Pin));
        assert!(rig.store.unpinned().now_or_never().is_none());
        drop(pin);
        assert!(rig.store.unpinned().now_or_never().is_some());

        assert_eq!(try_sweep(false), Some(SweepBlocker::OldSnapshot));
        assert!(rig.store.is_sweep_due());
        assert_eq!(try_sweep(true), None);
        assert!(!rig.store.is_sweep_due());
        assert!(rig.store.list().unwrap().is_empty());
    }

    #[test]
    fn a_finished_upload_needs_a_snapshot_only_for_unused_chunks() {
        let mut rig = Rig::new();
        rig.upload("exact");
        assert_eq!(rig.store.try_sweep(&rig.state, || false), None);

        rig.upload_with("padded", Some(Chunk::new(&b"unused"[..])));
        assert!(rig.store.is_sweep_due());
        let blocker = rig.store.try_sweep(&rig.state, || false);
        assert_eq!(blocker, Some(SweepBlocker::OldSnapshot));
        assert_eq!(rig.chunks_after_sweep(&rig.state, &rig.state), 6);
    }

    #[test]
    fn an_unreadable_list_keeps_only_the_chunks_of_its_holder() {
        let mut rig = Rig::new();
        let version = rig.upload("text");
        std::fs::write(rig.path(version), "damaged").unwrap();
        let team = Holder(Name::new("pay").ok());
        rig.store.put(&team, &Chunk::new(&b"old"[..]), 0).unwrap();
        assert_eq!(rig.chunks_after_sweep(&rig.state, &rig.state), 3);
    }

    #[test]
    fn only_needed_chunks_count_as_damaged_until_their_repair() {
        let mut rig = Rig::new();
        let version = rig.upload("text");
        let root = rig.store.read(&Holder(None), version).unwrap();
        let file = Chunk::new(&b"text"[..]);
        for digest in [version, file.digest()] {
            std::fs::remove_file(rig.path(digest)).unwrap();
        }
        assert!(rig.store.read(&Holder(None), Digest::new(b"?")).is_err());

        for chunk in [root, file] {
            assert_eq!(rig.find_damaged(), [chunk.digest()]);
            rig.store.repair(&Holder(None), &chunk).unwrap();
            assert!(rig.store.check_requested().now_or_never().is_some());
        }
        assert!(rig.find_damaged().is_empty());
        assert!(rig.store.damaged().is_empty());
    }

    #[test]
    fn damage_outlasts_a_restart_until_its_repair() {
        for cipher in [None, Some(Cipher::new(&[1; 32]))] {
            let mut rig = Rig::with_cipher(cipher);
            rig.upload("text");
            let file = Chunk::new(&b"text"[..]);
            rig.damage(file.digest());
            assert_eq!(rig.count_files(), 3, "a read alone writes nothing");

            for _ in 0..3 {
                assert_eq!(rig.find_damaged(), [file.digest()]);
                assert_eq!(rig.store.list().unwrap().len(), 3);
                rig.restart();
            }

            rig.store.repair(&Holder(None), &file).unwrap();
            rig.restart();
            assert!(rig.find_damaged().is_empty());
            assert_eq!(rig.count_files(), 3);
        }
    }

    #[test]
    fn an_error_of_the_disk_outlasts_a_restart() {
        let mut rig = Rig::new();
        rig.upload("text");
        let digest = Digest::new(b"text");
        let path = rig.path(digest);
        // A link to itself can't be opened.
        std::fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink(&path, &path).unwrap();
        assert!(rig.store.read(&Holder(None), digest).is_err());
        assert_eq!(rig.find_damaged(), [digest]);

        rig.restart();
        assert_eq!(rig.find_damaged(), [digest]);
    }

    #[test]
    fn a_wrong_key_destroys_no_chunk() {
        let mut rig = Rig::with_cipher(Some(Cipher::new(&[1; 32])));
        let version = rig.upload("text");
        let right = rig.cipher.replace(Cipher::new(&[2; 32]));
        rig.restart();
        assert_eq!(rig.find_damaged(), [version]);

        rig.cipher = right;
        rig.restart();
        let root = rig.store.read(&Holder(None), version).unwrap();
        rig.store.repair(&Holder(None), &root).unwrap();
        assert!(rig.find_damaged().is_empty());
    }

    #[test]
    fn a_damaged_list_does_not_end_the_damage_of_its_files() {
        let mut rig = Rig::new();
        let version = rig.upload("text");
        let root = rig.store.read(&Holder(None), version).unwrap();
        rig.damage(Digest::new(b"text"));
        rig.damage(version);
        assert_eq!(rig.find_damaged(), [version]);

        rig.restart();
        rig.store.repair(&Holder(None), &root).unwrap();
        assert_eq!(rig.find_damaged(), [Digest::new(b"text")]);
    }

    #[test]
    fn a_damaged_chunk_of_a_dropped_version_leaves_no_file() {
        let mut rig = Rig::new();
        let version = rig.upload("text");
        rig.damage(Digest::new(b"text"));
        assert_eq!(rig.find_damaged().len(), 1);

        rig.drop_version(version);
        rig.restart();
        assert!(rig.find_damaged().is_empty());
        rig.store.sweep(&rig.state, &rig.state);
        assert_eq!(rig.count_files(), 0);
    }

    #[test]
    fn a_failed_sync_forgets_no_file() {
        let mut rig = Rig::new();
        let path = rig.path(Digest::new(b"text"));
        rig.upload("text");
        // A link to itself can't be opened.
        std::fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink(&path, &path).unwrap();
        assert!(rig.store.sync().is_err());

        std::fs::remove_file(&path).unwrap();
        let mut writes = rig.store.writes.lock();
        assert_eq!(rig.store.unsynced(&mut writes).unwrap().len(), 2);
    }

    #[test]
    fn a_damaged_chunk_is_never_returned_and_is_written_again() {
        let mut rig = Rig::new();
        rig.upload("text");
        let digest = Digest::new(b"text");
        std::fs::write(rig.path(digest), "test").unwrap();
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
