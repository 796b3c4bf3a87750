//! Everything that this node has on disk. It is opened and checked before the node uses the
//! network.

pub(crate) mod backup;
pub(crate) mod backup_files;
mod boot;
pub(crate) mod chunks;
pub(crate) mod disk_watch;
pub(crate) mod high_water;
pub(crate) mod journal;
pub(crate) mod log;
mod pinned;
pub(crate) mod restore;
pub(crate) mod snapshot;
pub(crate) mod state_machine;
pub(crate) mod store;
pub(crate) mod sync;

use std::{path::Path, sync::Arc};

use ::journal::{
    DataDir, Files, SystemFiles,
    encryption::{self, Cipher},
};
use model::{Config, Purges, Usage, cluster::Cluster};
use tokio::sync::watch;

use self::{
    boot::BootIdFile,
    chunks::ChunkStore,
    disk_watch::{DiskWatch, WatchedFiles},
    high_water::{HighWater, Mark},
    journal::{Journal, Record, SEGMENT_BYTES},
    log::Log,
    snapshot::Snapshots,
    state_machine::StateMachine,
    store::{
        Stores,
        sled::SledStores,
        writer::{StoreLimits, StoreWriter},
    },
    sync::{Syncer, Worker},
};
use crate::{
    Error,
    state::{State, history::Past, record::VoteRecord, wire},
};

// The names in the data directory. See `Storage`.
const LOG_DIR: &str = "log";
const SNAPSHOTS_DIR: &str = "snapshots";
const HIGH_WATER_FILE: &str = "high-water";
const STORE_DIR: &str = "store";
const STORE_BOOT_FILE: &str = "store-boot";

/// Everything that this node has on disk, in its data directory:
///
/// - `log`: the journal with the log and the vote.
/// - `snapshots`: the newest snapshot.
/// - `files`: the chunks of the config's files.
/// - `high-water`: the position that the log has reached. A log that ends earlier has lost writes.
/// - `store`: the applied state, in sled. It is only a copy, and is rebuilt from the log and the
///   snapshot if it is damaged or mostly unused, or if the machine has restarted.
/// - `store-boot`: the boot id of the machine under which the store was built.
///
/// The cipher of the [`DataDir`] encrypts the log, the snapshots, the chunks and the values in the store.
pub struct Storage {
    pub(crate) log: Log,
    pub(crate) state_machine: StateMachine,
    pub(crate) snapshots: Snapshots,
    pub(crate) syncer: Syncer,
    pub(crate) disk: DiskWatch,
}

/// The files and stores on which a storage is opened. Simulations replace them.
pub(crate) struct Backend {
    pub(crate) files: Arc<dyn Files>,
    /// Encrypts the log and the snapshots.
    pub(crate) cipher: Option<Cipher>,
    pub(crate) stores: Arc<dyn Stores>,
    /// The boot id of the machine; `None` if the system has none.
    pub(crate) boot: Option<String>,
    pub(crate) segment_bytes: u64,
    pub(crate) store_limits: StoreLimits,
}

impl Storage {
    /// Fails if a member's log is gone. With a new log, the node could vote twice in one term.
    ///
    /// # Errors
    /// [`Error::Storage`] if there is no log.
    pub fn check_log_exists(dir: &Path) -> Result<(), Error> {
        let log = dir.join(LOG_DIR);
        if log.exists() {
            return Ok(());
        }
        Err(Error::damaged(
            log,
            "the whole folder",
            "it is missing, but this node is a member of a cluster",
        ))
    }

    /// Deletes the storage in `data` if it exists and has never had a log entry. Returns whether it
    /// did.
    ///
    /// # Errors
    /// The same as for [`Storage::open`].
    pub fn delete_if_unused(data: &DataDir) -> Result<bool, Error> {
        let dir = data.path();
        if !dir.join(LOG_DIR).is_dir() || Self::salvage(data)?.applied.is_some() {
            return Ok(false);
        }

        let paths = [
            STORE_DIR,
            STORE_BOOT_FILE,
            SNAPSHOTS_DIR,
            HIGH_WATER_FILE,
            LOG_DIR,
        ]
        .map(|name| dir.join(name));
        for path in paths.iter().filter(|path| path.exists()) {
            let removed = if path.is_dir() {
                std::fs::remove_dir_all(path)
            } else {
                std::fs::remove_file(path)
            };
            removed.map_err(|error| Error::io(path, &error))?;
        }
        Ok(true)
    }

    /// Durably deletes the store in `dir`, which must not be open. The next start rebuilds it.
    ///
    /// # Errors
    /// [`Error::Io`] if it can't be deleted.
    pub fn delete_store(dir: &Path) -> Result<(), Error> {
        BootIdFile::new(Arc::new(SystemFiles), dir.join(STORE_BOOT_FILE)).forget()?;
        let store = dir.join(STORE_DIR);
        if store.exists() {
            std::fs::remove_dir_all(&store).map_err(|error| Error::io(&store, &error))?;
        }
        SystemFiles
            .sync_folder(dir)
            .map_err(|error| Error::io(dir, &error))
    }

    /// Opens the storage in this directory, or creates it. Only one process may use it at a
    /// time.
    ///
    /// # Errors
    /// [`Error::Storage`] if a file is damaged, foreign, or older than what this node acknowledged.
    /// Then the node must not start. [`Error::Io`] if a file can't be read or written.
    pub fn open(data: &DataDir) -> Result<Self, Error> {
        let dir = data.path();
        if !dir.exists() {
            create_dir_durably(dir)?;
        }

        let disk = DiskWatch::default();
        let backend = Backend {
            files: Arc::new(WatchedFiles {
                files: SystemFiles,
                watch: disk.clone(),
            }),
            cipher: data.cipher().cloned(),
            stores: Arc::new(SledStores {
                dir: data.subdirectory(STORE_DIR),
                watch: disk.clone(),
            }),
            boot: boot::current(),
            segment_bytes: SEGMENT_BYTES,
            store_limits: StoreLimits::default(),
        };
        let (storage, worker) = Self::open_with_backend(backend, dir)?;
        worker.start()?;
        Ok(Self { disk, ..storage })
    }

    /// Reads the state that results from the snapshot and the whole log, committed or not.
    /// This is for clusters that have permanently lost their quorum. Writes nothing.
    ///
    /// # Errors
    /// The same as for [`Storage::open`].
    pub(crate) fn salvage(data: &DataDir) -> Result<State, Error> {
        Self::read(data, |journal, mark| {
            journal.last().map(|last| last.index).max(mark.applied)
        })
    }

    /// The config that a new process of this node serves. Writes nothing, so this also works on a
    /// full disk.
    ///
    /// # Errors
    /// The same as for [`Storage::open`].
    pub fn last_config(data: &DataDir) -> Result<Config, Error> {
        Self::read(data, |_, mark| mark.applied).map(|state| state.past().served_by(None))
    }

    /// Reads the state that results from the snapshot and the log in `data`, up to the entry that
    /// `choose_last_index` returns.
    fn read(
        data: &DataDir,
        choose_last_index: impl Fn(&Journal, &Mark) -> Option<u64>,
    ) -> Result<State, Error> {
        let dir = data.path();
        Self::check_log_exists(dir)?;

        let files = data.files();
        let snapshots = Snapshots::open(files.clone(), dir.join(SNAPSHOTS_DIR))?;
        let journal = Journal::open(files, dir.join(LOG_DIR), SEGMENT_BYTES)?;
        let high_water =
            HighWater::open(&SystemFiles, &dir.join(HIGH_WATER_FILE), journal.is_empty())?;
        check_end(&journal, high_water.mark())?;

        let loader = StateLoader {
            journal: &journal,
            snapshots: &snapshots,
            chunks: &ChunkStore::new(Arc::new(SystemFiles), data.cipher().cloned(), dir),
            is_read_only: true,
            last_index: choose_last_index(&journal, high_water.mark()),
        };
        loader.replay(loader.load_from_snapshot()?, None)
    }

    /// Opens the storage like [`Storage::open`], on this `backend`. Also returns the worker that
    /// makes writes durable.
    pub(crate) fn open_with_backend(backend: Backend, dir: &Path) -> Result<(Self, Worker), Error> {
        let Backend {
            files,
            cipher,
            stores,
            boot,
            segment_bytes,
            store_limits,
        } = backend;

        // The high-water mark stays plain: it has only numbers, and is overwritten in place.
        let chunks = ChunkStore::new(files.clone(), cipher.clone(), dir);
        let encrypted = encryption::layer(files.clone(), cipher);
        let snapshots = Snapshots::open(encrypted.clone(), dir.join(SNAPSHOTS_DIR))?;
        let journal = Arc::new(Journal::open(encrypted, dir.join(LOG_DIR), segment_bytes)?);
        let mut high_water =
            HighWater::open(&*files, &dir.join(HIGH_WATER_FILE), journal.is_empty())?;
        let mark = high_water.mark().clone();
        check_end(&journal, &mark)?;

        let store = StoreWriter::new(
            stores,
            BootIdFile::new(files, dir.join(STORE_BOOT_FILE)),
            boot,
            store_limits,
        );
        let loader = StateLoader {
            journal: &journal,
            snapshots: &snapshots,
            chunks: &chunks,
            is_read_only: false,
            last_index: mark.applied,
        };
        let state = match store.load(snapshots.last())? {
            // The store is usable, and only lacks the newest entries.
            Some(state) => {
                journal.begin()?;
                abstain_from_reserved_terms(&journal, &mark)?;
                loader.replay(state, Some(&store))?
            }
            // The store must be rebuilt.
            None => {
                let state = loader.replay(loader.load_from_snapshot()?, None)?;
                // This is the first write: only now are the log and the snapshot known to be
                // complete.
                journal.begin()?;
                abstain_from_reserved_terms(&journal, &mark)?;
                store.replace(&state)?;
                state
            }
        };

        // Raise the mark: the log may be ahead of it, and from now on peers can see these entries.
        let applied = state.applied.as_ref().map(|id| id.index);
        high_water.write(Mark {
            vote: journal.vote(),
            last: journal.last(),
            applied,
            ..Mark::default()
        })?;

        let (syncer, worker) = Syncer::new(journal.clone(), high_water);
        let log = Log::new(journal.clone(), syncer.clone());
        cover_purged_entries(&journal, &state, &snapshots, &chunks)?;
        let state_machine =
            StateMachine::new(store, syncer.clone(), snapshots.clone(), chunks, state);
        let storage = Self {
            log,
            state_machine,
            snapshots,
            syncer,
            // `open` replaces this with the watch that its backend reports to.
            disk: DiskWatch::default(),
        };
        Ok((storage, worker))
    }

    /// The applied config, from the moment of opening on.
    pub fn config(&self) -> watch::Receiver<Arc<Config>> {
        self.state_machine.config()
    }

    /// The applied config with its history. It signals changes of the config and of the open
    /// change.
    pub fn past(&self) -> watch::Receiver<Past> {
        self.state_machine.past()
    }

    /// The applied usage of quotas.
    pub fn usage(&self) -> watch::Receiver<Usage> {
        self.state_machine.usage()
    }

    /// The applied purges of cached responses.
    pub fn purges(&self) -> watch::Receiver<Purges> {
        self.state_machine.purges()
    }

    /// The applied state of the cluster, such as its members.
    pub fn cluster(&self) -> watch::Receiver<Arc<Cluster>> {
        self.state_machine.cluster()
    }
}

/// Rebuilds the last applied state.
struct StateLoader<'a> {
    journal: &'a Journal,
    snapshots: &'a Snapshots,
    chunks: &'a Arc<ChunkStore>,
    /// True if no chunk may be written.
    is_read_only: bool,
    /// The index of the last entry to apply.
    last_index: Option<u64>,
}

impl StateLoader<'_> {
    fn load_from_snapshot(&self) -> Result<State, Error> {
        match self.snapshots.current() {
            Some(snapshot) => snapshot.read(),
            None => Ok(State::default()),
        }
    }

    /// Applies the missing entries of the log to this state, and to the store if there is one.
    fn replay(&self, mut state: State, store: Option<&StoreWriter>) -> Result<State, Error> {
        state.config.contents.set_disk(self.chunks.clone());
        let Some(last_index) = self.last_index else {
            return Ok(state);
        };

        let mut next = state
            .applied
            .as_ref()
            .map_or(0, |applied| applied.index + 1);
        let mut steps = Vec::new();
        log::read(self.journal, next, last_index.saturating_add(1), |entry| {
            if entry.log_id.index != next {
                // A gap in the log, which is reported below.
                return Ok(());
            }
            if self.is_read_only {
                self.chunks.apply_without_writing(&mut state, &entry);
            } else {
                self.chunks.apply(&mut state, &entry, &mut steps)?;
            }
            next += 1;
            match store {
                Some(store) if next > last_index || store.is_batch_full(&steps) => {
                    store.write(std::mem::take(&mut steps), &state)?;
                }
                Some(_) => {}
                None => steps.clear(),
            }
            Ok(())
        })?;

        if next <= last_index {
            let reason = "it is missing. This node had applied it, but neither the snapshot nor \
                          the store contains it";
            return Err(Error::damaged(
                self.journal.folder(),
                format!("log entry {next}"),
                reason,
            ));
        }
        Ok(state)
    }
}

/// Creates a directory, and syncs its parent so that the new entry survives a power failure.
fn create_dir_durably(dir: &Path) -> Result<(), Error> {
    std::fs::create_dir_all(dir).map_err(|error| Error::io(dir, &error))?;
    // The parent of a relative path such as `data` is the empty path.
    let parent = dir
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    SystemFiles
        .sync_folder(parent)
        .map_err(|error| Error::io(parent, &error))
}

/// Makes sure that this node does not vote in the reserved terms again. It may have voted in such a
/// term and lost the vote, because the machine went down or a sync failed.
fn abstain_from_reserved_terms(journal: &Journal, mark: &Mark) -> Result<(), Error> {
    let term = mark.vote_reserved_to;
    if term <= journal.vote().map_or(0, |vote| vote.term) {
        return Ok(());
    }
    // Record a vote for node 0, which does not exist, so that no candidate can get the vote.
    journal.write(&[Record::Vote(VoteRecord {
        term,
        node_id: 0,
        committed: false,
    })])?;
    journal.barrier()
}

/// Writes a snapshot if the log has purged entries that no snapshot covers.
fn cover_purged_entries(
    journal: &Journal,
    state: &State,
    snapshots: &Snapshots,
    chunks: &ChunkStore,
) -> Result<(), Error> {
    let last_in_log = journal.last().map(wire::read_log_id);
    // If the state is ahead of the log, the log lacks all entries up to the applied one.
    let last_missing = if state.applied > last_in_log {
        state.applied
    } else {
        journal.purged().map(wire::read_log_id)
    };
    if last_missing > snapshots.last() {
        chunks.sync_for(state)?;
        snapshots.write(state)?;
    }
    Ok(())
}

/// Fails if the journal ends before its mark. It has lost acknowledged writes, even if it looks
/// complete.
fn check_end(journal: &Journal, mark: &Mark) -> Result<(), Error> {
    let lost_writes = |detail: String| {
        let end = journal.end();
        let reason = format!(
            "{detail}: it lost writes that this node acknowledged, which high-water beside it shows"
        );
        Err(Error::damaged(end.file, end.location, reason))
    };

    if let Some(marked) = &mark.vote {
        let vote = journal.vote().unwrap_or_default();
        if (vote.term, vote.committed) < (marked.term, marked.committed) {
            return lost_writes(format!(
                "the vote is of term {}, and was of term {}",
                vote.term, marked.term
            ));
        }
    }

    let Some(marked) = &mark.last else {
        return Ok(());
    };
    let log_end = match journal.last() {
        Some(last) if last.index >= marked.index && last.term >= marked.term => return Ok(()),
        Some(last) => format!("ends at entry {}", last.index),
        None => "is empty".to_owned(),
    };
    lost_writes(format!("the log {log_end}, and ended at {}", marked.index))
}
