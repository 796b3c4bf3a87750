//! The interface of the key-value store for the applied state. The only real implementation is
//! sled.
//!
//! The store contains nothing that the journal and the snapshot don't contain too. It only makes
//! restarts faster. So nothing waits until the store is durable, and it is rebuilt if it is damaged
//! or the machine has restarted (docs/design/consensus.md#log-and-store).

pub(crate) mod sled;
pub(crate) mod writer;

use std::{path::Path, sync::Arc};

use crate::{
    Error,
    state::{
        APPLIED, SPACES, State,
        record::{self, AppliedRecord, Step},
    },
};

/// A key and its value.
pub(crate) type KeyValue = (Vec<u8>, Vec<u8>);
/// An item of a scan.
pub(crate) type ScanItem = Result<KeyValue, Error>;

/// An ordered map of bytes to bytes. Values stay below 64 KiB, because larger ones leak space in
/// sled.
pub(crate) trait Store: Send + Sync + 'static {
    /// Returns the value of a key.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error>;
    /// Returns the pairs with keys from `from` up to, but not including, `to`, in order.
    fn scan(&self, from: &[u8], to: &[u8]) -> Box<dyn Iterator<Item = ScanItem> + '_>;
    /// Applies all of these steps or none. Readers see them when this returns. If the process ends
    /// soon after, the last batches may be lost.
    fn apply(&self, batch: Vec<Step>) -> Result<(), Error>;
    /// Applies one step. If the process ends, the store keeps the writes and batches up to some
    /// point, and loses all later ones.
    fn write(&self, step: Step) -> Result<(), Error>;
    /// Passes all earlier writes to the operating system.
    fn flush(&self) -> Result<(), Error>;
    /// The size on the disk, or `None` if it can't be read.
    fn bytes(&self) -> Option<u64>;
    /// The path for error messages.
    fn file(&self) -> &Path;
}

/// Opens or creates the store of a node.
pub(crate) trait Stores: Send + Sync {
    /// Opens the existing store.
    fn open(&self) -> Result<Arc<dyn Store>, Error>;
    /// Replaces the existing store by a new, empty one.
    fn make(&self) -> Result<Arc<dyn Store>, Error>;
}

/// Reads the state in a store. An incomplete store has an empty state.
pub(crate) fn load(store: &dyn Store) -> Result<State, Error> {
    let Some(applied) = store.get(APPLIED)? else {
        return Ok(State::default());
    };
    let mut state = record::open_message::<AppliedRecord>(APPLIED, &applied)
        .and_then(State::begin)
        .map_err(|error| Error::bad_record(store.file(), "the applied record", error))?;

    for space in SPACES {
        for pair in store.scan(&[space], &[space + 1]) {
            let (key, value) = pair?;
            let name = &key[1..];
            let bad_record = |error| {
                let location = format!("record {}", String::from_utf8_lossy(name));
                Error::bad_record(store.file(), location, error)
            };

            let payload = record::open(&key, &value).map_err(bad_record)?;
            state.load(space, name, payload).map_err(bad_record)?;
        }
    }
    Ok(state)
}
