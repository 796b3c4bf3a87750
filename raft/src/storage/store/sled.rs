//! The store over sled 0.34: one tree, and atomic batches. A [`DiskWatch`] tracks its writes. A
//! node reads its store only while it starts, so reads are not tracked.

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use journal::{DataDir, encryption::Cipher};

use super::{ScanItem, Store, Stores};
use crate::{
    Error,
    state::record::Step,
    storage::disk_watch::{Access, DiskWatch},
};

/// The size of sled's page cache. It is small because frequently used data, such as the config, is
/// in memory anyway.
const CACHE_BYTES: u64 = 8 << 20;

// `DiskWatch` derives the expected duration of an operation from its bytes. These constants express
// other work as an equivalent number of bytes.
/// The allowance for the CPU time of one step.
const STEP_ALLOWANCE_BYTES: usize = 2 << 10;
/// The allowance for deleting a store and creating a new one.
const RECREATE_ALLOWANCE_BYTES: usize = 32 << 20;

/// Opens or recreates the store in a directory.
pub(crate) struct SledStores {
    pub(crate) dir: DataDir,
    pub(crate) watch: DiskWatch,
}

impl Stores for SledStores {
    fn open(&self) -> Result<Arc<dyn Store>, Error> {
        Ok(Arc::new(SledStore::open(&self.dir, self.watch.clone())?))
    }

    fn make(&self) -> Result<Arc<dyn Store>, Error> {
        let path = self.dir.path();
        let recreate = || match std::fs::remove_dir_all(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::io(path, &error)),
            _ => self.open(),
        };
        self.watch
            .run(Access::Write, path, RECREATE_ALLOWANCE_BYTES, recreate)
    }
}

/// A store in sled.
struct SledStore {
    db: sled::Db,
    /// Encrypts the values. The keys stay in plain text, because they are only names and numbers.
    cipher: Option<Cipher>,
    /// The path of sled's data file, for errors and for the `watch`.
    file: Arc<Path>,
    watch: DiskWatch,
    /// The bytes that [`Store::write`] has written since the last flush.
    unflushed: AtomicUsize,
    /// True after a failed write. Then the state of the disk is unknown, so every further write
    /// fails until a restart.
    poisoned: AtomicBool,
}

impl SledStore {
    /// Opens the store in this folder, or creates it.
    fn open(dir: &DataDir, watch: DiskWatch) -> Result<Self, Error> {
        let file = dir.path().join("db");
        let open_error = |error: sled::Error| match error {
            // Another process uses the store, or the disk can't be read. This doesn't mean that the
            // store is damaged.
            sled::Error::Io(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
                Error::io(&file, &error)
            }
            error => Error::damaged(&file, "opening it", error.to_string()),
        };
        let db = sled::Config::new()
            .path(dir.path())
            .cache_capacity(CACHE_BYTES)
            // No background flushes: the caller decides when to flush.
            .flush_every_ms(None)
            .open()
            .map_err(open_error)?;
        Ok(Self {
            db,
            cipher: dir.cipher().cloned(),
            file: file.into(),
            watch,
            unflushed: AtomicUsize::new(0),
            poisoned: AtomicBool::new(false),
        })
    }

    fn damage_error(&self, operation: &str, error: &dyn std::fmt::Display) -> Error {
        Error::damaged(self.file(), operation, error.to_string())
    }

    fn encrypt(&self, key: &[u8], value: Vec<u8>) -> Vec<u8> {
        match &self.cipher {
            Some(cipher) => cipher.encrypt(key, &value),
            None => value,
        }
    }

    fn decrypt(&self, key: &[u8], value: &[u8]) -> Result<Vec<u8>, Error> {
        let Some(cipher) = &self.cipher else {
            return Ok(value.to_vec());
        };
        cipher
            .decrypt(key, value)
            .ok_or_else(|| self.damage_error("decrypting", &"a value is damaged"))
    }

    /// Runs a write of this many bytes, unless an earlier one has failed.
    fn run_write(
        &self,
        bytes: usize,
        write: impl FnOnce() -> sled::Result<()>,
    ) -> Result<(), Error> {
        // An I/O error, not damage: usually the disk is full, and the existing data is intact.
        let write_error = |reason| Error::Io {
            file: self.file.to_path_buf(),
            reason,
        };
        if self.poisoned.load(Ordering::SeqCst) {
            return Err(write_error(
                "an earlier write failed; nothing is written until a restart".to_owned(),
            ));
        }

        let written = self
            .watch
            .run(Access::Write, self.file.clone(), bytes, write);
        if let Err(error) = written {
            self.poisoned.store(true, Ordering::SeqCst);
            return Err(write_error(format!("writing: {error}")));
        }
        Ok(())
    }
}

impl Store for SledStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let value = self
            .db
            .get(key)
            .map_err(|error| self.damage_error("reading", &error))?;
        value.map(|value| self.decrypt(key, &value)).transpose()
    }

    fn scan(&self, from: &[u8], to: &[u8]) -> Box<dyn Iterator<Item = ScanItem> + '_> {
        Box::new(self.db.range(from..to).map(|pair| -> ScanItem {
            let (key, value) = pair.map_err(|error| self.damage_error("scanning", &error))?;
            let plaintext = self.decrypt(&key, &value)?;
            Ok((key.to_vec(), plaintext))
        }))
    }

    fn apply(&self, steps: Vec<Step>) -> Result<(), Error> {
        let bytes = steps
            .iter()
            .map(|step| step.bytes() + STEP_ALLOWANCE_BYTES)
            .sum();
        let mut batch = sled::Batch::default();
        for step in steps {
            match step {
                Step::Put(key, value) => batch.insert(key.as_slice(), self.encrypt(&key, value)),
                Step::Delete(key) => batch.remove(key),
            }
        }
        self.run_write(bytes, || self.db.apply_batch(batch))
    }

    fn write(&self, step: Step) -> Result<(), Error> {
        self.unflushed.fetch_add(step.bytes(), Ordering::Relaxed);
        self.run_write(step.bytes(), || match step {
            Step::Put(key, value) => self.db.insert(&key, self.encrypt(&key, value)).map(drop),
            Step::Delete(key) => self.db.remove(key).map(drop),
        })
    }

    fn flush(&self) -> Result<(), Error> {
        let bytes = self.unflushed.swap(0, Ordering::Relaxed);
        self.run_write(bytes, || self.db.flush().map(drop))
    }

    fn bytes(&self) -> Option<u64> {
        self.watch.run(Access::Read, self.file.clone(), 0, || {
            self.db.size_on_disk().ok()
        })
    }

    fn file(&self) -> &Path {
        &self.file
    }
}
