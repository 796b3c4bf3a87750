//! A store that exists only in memory.

use std::{collections::BTreeMap, path::Path};

use parking_lot::Mutex;

use crate::{
    Error,
    state::record::Step,
    storage::store::{ScanItem, Store},
};

#[derive(Debug, Default)]
pub(super) struct MemoryStore(Mutex<BTreeMap<Vec<u8>, Vec<u8>>>);

impl Store for MemoryStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.0.lock().get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8]) -> Box<dyn Iterator<Item = ScanItem> + '_> {
        let pairs = self.0.lock();
        let range = pairs.range(from.to_vec()..to.to_vec());
        let matching: Vec<ScanItem> = range
            .map(|(key, value)| Ok((key.clone(), value.clone())))
            .collect();
        Box::new(matching.into_iter())
    }

    fn apply(&self, batch: Vec<Step>) -> Result<(), Error> {
        let mut pairs = self.0.lock();
        for step in batch {
            match step {
                Step::Put(key, value) => {
                    pairs.insert(key, value);
                }
                Step::Delete(key) => {
                    pairs.remove(&key);
                }
            }
        }
        Ok(())
    }

    fn write(&self, step: Step) -> Result<(), Error> {
        self.apply(vec![step])
    }

    fn flush(&self) -> Result<(), Error> {
        Ok(())
    }

    fn bytes(&self) -> Option<u64> {
        None
    }

    fn file(&self) -> &Path {
        Path::new("memory")
    }
}
