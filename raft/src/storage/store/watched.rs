//! Stores whose writes a [`DiskWatch`] tracks.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use super::{Pair, Store, Stores, sled::SledStores};
use crate::{
    Error,
    state::record::Step,
    storage::disk_watch::{Access, DiskWatch},
};

/// A step needs CPU time too. It gets the time of this many more bytes.
const STEP_BYTES: usize = 2 << 10;
/// Deleting a store and creating a new one gets the time of this many bytes.
const MAKE_BYTES: usize = 32 << 20;

pub(crate) struct WatchedStores {
    pub(crate) stores: SledStores,
    pub(crate) watch: DiskWatch,
}

impl WatchedStores {
    fn wrap(&self, store: Arc<dyn Store>) -> Arc<dyn Store> {
        let path = store.file().into();
        Arc::new(WatchedStore { store, path, watch: self.watch.clone(), unflushed: AtomicUsize::new(0) })
    }
}

impl Stores for WatchedStores {
    fn open(&self) -> Result<Arc<dyn Store>, Error> {
        Ok(self.wrap(self.stores.open()?))
    }

    fn make(&self) -> Result<Arc<dyn Store>, Error> {
        let store =
            self.watch.run(Access::Write, self.stores.0.as_path(), MAKE_BYTES, || self.stores.make())?;
        Ok(self.wrap(store))
    }
}

/// A node reads its store only while it starts, so reads are not tracked.
struct WatchedStore {
    store: Arc<dyn Store>,
    path: Arc<Path>,
    watch: DiskWatch,
    /// The bytes of the single steps since the last flush.
    unflushed: AtomicUsize,
}

impl Store for WatchedStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.store.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8]) -> Box<dyn Iterator<Item = Pair> + '_> {
        self.store.scan(from, to)
    }

    fn apply(&self, batch: Vec<Step>) -> Result<(), Error> {
        let bytes = batch.iter().map(|step| step.bytes() + STEP_BYTES).sum();
        self.watch.run(Access::Write, self.path.clone(), bytes, || self.store.apply(batch))
    }

    fn write(&self, step: Step) -> Result<(), Error> {
        let bytes = step.bytes();
        self.unflushed.fetch_add(bytes, Ordering::Relaxed);
        self.watch.run(Access::Write, self.path.clone(), bytes, || self.store.write(step))
    }

    fn flush(&self) -> Result<(), Error> {
        let bytes = self.unflushed.swap(0, Ordering::Relaxed);
        self.watch.run(Access::Write, self.path.clone(), bytes, || self.store.flush())
    }

    fn bytes(&self) -> Option<u64> {
        self.watch.run(Access::Read, self.path.clone(), 0, || self.store.bytes())
    }

    fn file(&self) -> &Path {
        &self.path
    }
}
