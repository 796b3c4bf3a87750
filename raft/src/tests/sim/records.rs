//! The store of a simulated node. If the process ends, the last batches may be lost. If the power
//! fails, any batch may be lost.

use std::{
    collections::BTreeMap,
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use super::{
    disk::{End, Mount},
    runtime::{below, percent},
};
use crate::{
    Error,
    state::record::Step,
    storage::store::{ScanItem, Store, Stores},
};

type Map = BTreeMap<Vec<u8>, Vec<u8>>;

/// The contents of the store.
#[derive(Default)]
pub(super) struct Records {
    /// The records that survive the end of the process.
    written: Map,
    /// The records that readers see.
    current: Map,
    /// The batches that are in `current` but not in `written` yet, in order.
    pending: Vec<Vec<Step>>,
    /// The size of all steps so far. Like sled, the store returns no space.
    bytes: usize,
}

fn play(map: &mut Map, batch: &[Step]) {
    for step in batch {
        match step {
            Step::Put(key, value) => {
                map.insert(key.clone(), value.clone());
            }
            Step::Delete(key) => {
                map.remove(key);
            }
        }
    }
}

impl Records {
    /// Drops pending batches: the last ones if the process is killed, random ones if the power
    /// fails.
    pub(super) fn lose(&mut self, end: End) {
        let kept = below(self.pending.len() as u64 + 1);
        for (batch, number) in self.pending.drain(..).zip(0..) {
            if if end == End::Power {
                percent(50)
            } else {
                number < kept
            } {
                play(&mut self.written, &batch);
            }
        }
        self.current.clone_from(&self.written);
    }

    fn add(&mut self, batch: Vec<Step>) {
        play(&mut self.current, &batch);
        self.bytes += batch.iter().map(Step::bytes).sum::<usize>();
        self.pending.push(batch);
    }
}

/// Opens and creates the store of a node.
pub(crate) struct SimStores {
    pub(crate) mount: Mount,
}

impl Stores for SimStores {
    fn open(&self) -> Result<Arc<dyn Store>, Error> {
        Ok(Arc::new(SimStore::new(self.mount.clone())))
    }

    fn make(&self) -> Result<Arc<dyn Store>, Error> {
        let made = self.mount.operate("store make", |contents| {
            contents.records = Records::default();
            Ok(())
        });
        made.map_err(|error| SimStore::failed(&error))?;
        self.open()
    }
}

/// The store as one process sees it.
struct SimStore {
    mount: Mount,
    /// True after a failed write. Then all further writes fail, as with sled.
    poisoned: AtomicBool,
}

impl SimStore {
    fn new(mount: Mount) -> Self {
        Self {
            mount,
            poisoned: AtomicBool::new(false),
        }
    }

    fn failed(error: &io::Error) -> Error {
        Error::io("simulated/store", error)
    }

    fn operate(&self, step: &'static str, work: impl FnOnce(&mut Records)) -> Result<(), Error> {
        if self.poisoned.load(Ordering::SeqCst) {
            return Err(Self::failed(&io::Error::other("an earlier write failed")));
        }
        let written = self.mount.find_space().and_then(|()| {
            self.mount.operate(step, |contents| {
                work(&mut contents.records);
                Ok(())
            })
        });
        written.map_err(|error| {
            self.poisoned.store(true, Ordering::SeqCst);
            Self::failed(&error)
        })
    }
}

impl Store for SimStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let contents = self
            .mount
            .contents()
            .map_err(|error| Self::failed(&error))?;
        Ok(contents.records.current.get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8]) -> Box<dyn Iterator<Item = ScanItem> + '_> {
        if from >= to {
            return Box::new(std::iter::empty());
        }
        match self.mount.contents() {
            Ok(contents) => {
                let found = contents.records.current.range(from.to_vec()..to.to_vec());
                let found: Vec<ScanItem> = found
                    .map(|(key, value)| Ok((key.clone(), value.clone())))
                    .collect();
                Box::new(found.into_iter())
            }
            Err(error) => Box::new(std::iter::once(Err(Self::failed(&error)))),
        }
    }

    fn apply(&self, batch: Vec<Step>) -> Result<(), Error> {
        self.operate("apply", |records| records.add(batch))
    }

    fn write(&self, step: Step) -> Result<(), Error> {
        self.operate("store write", |records| records.add(vec![step]))
    }

    fn flush(&self) -> Result<(), Error> {
        self.operate("store flush", |_| {})
    }

    fn bytes(&self) -> Option<u64> {
        Some(self.mount.contents().ok()?.records.bytes as u64)
    }

    fn file(&self) -> &Path {
        Path::new("simulated/store")
    }
}
