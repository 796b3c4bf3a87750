//! Keeps the store equal to the applied state, with bounded memory and disk space
//! (docs/design/consensus.md#compaction).
//!
//! A store is valid only while it has the record [`APPLIED`]. A change that is too large for one
//! batch deletes this record first and writes it last. If the process ends in between, the next
//! start rebuilds the store.
//!
//! All nodes report the usage of the same quotas every few seconds. These writes are *deferred*, so
//! that most are overwritten in memory. The next start replays the missing reports from the log.
//! They reach the store with the next other change or snapshot, or after 4 MiB of reports.
//!
//! A very large change takes seconds to write, and no revocation must wait for that. So it stays in
//! a *backlog*, with the changes after it, until the snapshot that it causes.
//!
//! A batch has at most 256 records. sled copies a page for each write, and frees the copies only
//! when no running operation can see them. A batch is one operation, while single writes free their
//! copies at once. A copy of the log does not need their atomicity.
//!
//! sled returns disk space only at the end of its file, and leaks large pages, so only a new store
//! is smaller. The store is rebuilt when a snapshot is installed, and after a snapshot if it is
//! more than 16 MiB larger than four snapshots. Changes continue during the second kind of rebuild.

use std::{
    collections::BTreeMap,
    mem,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;

use super::{Store, Stores, load};
use crate::{
    Error,
    state::{APPLIED, State, USAGE, key, record::Step, types::LogId},
    storage::boot::BootIdFile,
};

/// The store is rebuilt if it is this many times larger than a snapshot, plus the slack.
const AMPLIFICATION_MAX: u64 = 4;
/// Maximum size of the changes that join a backlog. Further changes block.
const BACKLOG_BYTES_MAX: usize = 16 << 20;
/// The size of the store is measured again after this many bytes were written.
const MEASURE_AFTER_BYTES: usize = 64 << 10;

/// The limits of a [`StoreWriter`]. Simulations use small ones.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoreLimits {
    /// Maximum number of steps in an atomic batch. sled needs several KiB for each step, and frees
    /// nothing before the batch ends.
    pub(crate) batch_steps: usize,
    /// The unused disk space that is not worth a rebuild, in bytes.
    pub(crate) slack_bytes: u64,
    /// Maximum size of the deferred steps, including overwritten ones. This limits their memory,
    /// and the work of the next start.
    pub(crate) deferred_bytes: usize,
    /// A change with more steps begins a backlog.
    pub(crate) large_steps: usize,
}

impl Default for StoreLimits {
    fn default() -> Self {
        Self {
            batch_steps: 256,
            slack_bytes: 16 << 20,
            deferred_bytes: 4 << 20,
            large_steps: 50_000,
        }
    }
}

/// The only user of a node's store. The methods that read or write it block the thread.
pub(crate) struct StoreWriter {
    stores: Arc<dyn Stores>,
    boot: BootIdFile,
    boot_id: Option<String>,
    limits: StoreLimits,
    /// `None` before the store is loaded or built, and after a failed rebuild.
    open: Mutex<Option<OpenStore>>,
    /// `Some` during [`StoreWriter::shrink`], and until a very large change is written.
    backlog: Mutex<Option<Backlog>>,
    bytes: AtomicU64,
}

struct OpenStore {
    store: Arc<dyn Store>,
    /// The state that the store contains, together with `deferred`.
    state: State,
    deferred: DeferredSteps,
    /// The bytes that were written since the size was measured.
    unmeasured_bytes: usize,
}

/// The steps that are not in the store yet.
#[derive(Default)]
struct DeferredSteps {
    /// The last step for each key.
    by_key: BTreeMap<Vec<u8>, Step>,
    /// The size of all steps, including overwritten ones.
    bytes: usize,
}

impl DeferredSteps {
    fn extend(&mut self, steps: Vec<Step>) {
        for step in steps {
            self.bytes += step.bytes();
            self.by_key.insert(step.key().to_vec(), step);
        }
    }
}

/// The changes that were applied after the state of the [`OpenStore`].
struct Backlog {
    steps: Vec<Step>,
    /// The size of the steps, without a large change that has begun the backlog.
    bytes: usize,
    /// The state after these steps.
    state: State,
}

impl StoreWriter {
    /// Returns a writer without a store. `boot_id` is the id of the machine's current boot.
    pub(crate) fn new(
        stores: Arc<dyn Stores>,
        boot: BootIdFile,
        boot_id: Option<String>,
        limits: StoreLimits,
    ) -> Self {
        Self {
            stores,
            boot,
            boot_id,
            limits,
            open: Mutex::new(None),
            backlog: Mutex::new(None),
            bytes: AtomicU64::new(0),
        }
    }

    /// The size of the store on the disk. It may lack the last small changes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Opens the existing store, and returns its state. Returns `None` if the store must be
    /// replaced: it is from another boot, incomplete, damaged, or older than the `snapshot`.
    pub(crate) fn load(&self, snapshot: Option<LogId>) -> Result<Option<State>, Error> {
        if !self.boot.matches(self.boot_id.as_deref())? {
            return Ok(None);
        }

        let loaded = self.stores.open().and_then(|store| {
            let state = load(&*store)?;
            Ok((state, store))
        });
        match loaded {
            Ok((state, store)) if state.applied.is_some() && state.applied >= snapshot => {
                self.measure(&*store);
                *self.open.lock() = Some(OpenStore {
                    store,
                    state: state.clone(),
                    deferred: DeferredSteps::default(),
                    unmeasured_bytes: 0,
                });
                Ok(Some(state))
            }
            Ok(_) => Ok(None),
            // The store is only a copy of the log and the snapshot, which were checked.
            Err(Error::Storage {
                file,
                location,
                reason,
            }) => {
                let store = file.display();
                tracing::error!(
                    %store,
                    location,
                    reason,
                    "the store is damaged. It is rebuilt from the log"
                );
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// True if these steps should be written before more are added, so that small changes always
    /// fit into an atomic batch.
    pub(crate) fn is_batch_full(&self, steps: &[Step]) -> bool {
        steps.len() >= self.limits.batch_steps / 2
    }

    /// True if these steps begin a backlog.
    pub(crate) fn is_large(&self, steps: &[Step]) -> bool {
        steps.len() > self.limits.large_steps
    }

    /// True if a large backlog waits for [`StoreWriter::write_deferred`].
    pub(crate) fn needs_snapshot(&self) -> bool {
        let backlog = self.backlog.lock();
        backlog
            .as_ref()
            .is_some_and(|backlog| self.is_large(&backlog.steps))
    }

    /// Writes the steps that lead from the previous state to `state`. Calls must not overlap.
    pub(crate) fn write(&self, mut steps: Vec<Step>, state: &State) -> Result<(), Error> {
        let bytes: usize = steps.iter().map(Step::bytes).sum();
        let mut queued = self.backlog.lock();
        if queued.is_none() && self.is_large(&steps) {
            *queued = Some(Backlog {
                steps,
                bytes: 0,
                state: state.clone(),
            });
            return Ok(());
        }
        if let Some(backlog) = &mut *queued
            && backlog.bytes + bytes <= BACKLOG_BYTES_MAX
        {
            backlog.steps.append(&mut steps);
            backlog.bytes += bytes;
            backlog.state = state.clone();
            return Ok(());
        }
        drop(queued);

        // If the backlog is full, this waits for the rebuild or the write that has begun.
        let mut open = self.open.lock();
        let open = open
            .as_mut()
            .ok_or_else(|| Error::Fatal("the store could not be rebuilt".into()))?;
        self.write_backlog(open)?;

        let is_usage =
            !steps.is_empty() && steps.iter().all(|step| step.key().starts_with(&[USAGE]));
        if is_usage && open.deferred.bytes + bytes <= self.limits.deferred_bytes {
            open.deferred.extend(steps);
            open.state = state.clone();
            return Ok(());
        }
        self.write_to(open, steps, state)
    }

    /// Writes the backlog and ends it. Changes continue while its first part is written.
    fn write_backlog(&self, open: &mut OpenStore) -> Result<(), Error> {
        let first = self.backlog.lock().as_mut().map(|backlog| Backlog {
            steps: mem::take(&mut backlog.steps),
            bytes: mem::take(&mut backlog.bytes),
            state: backlog.state.clone(),
        });
        self.write_part(open, first)?;

        let rest = self.backlog.lock().take();
        self.write_part(open, rest)
    }

    fn write_part(&self, open: &mut OpenStore, part: Option<Backlog>) -> Result<(), Error> {
        match part {
            Some(part) if part.state.applied != open.state.applied => {
                self.write_to(open, part.steps, &part.state)
            }
            _ => Ok(()),
        }
    }

    /// Writes the deferred steps, and then `steps`.
    fn write_to(
        &self,
        open: &mut OpenStore,
        mut steps: Vec<Step>,
        state: &State,
    ) -> Result<(), Error> {
        let deferred = mem::take(&mut open.deferred);
        steps.splice(0..0, deferred.by_key.into_values());
        steps.push(state.applied_step());
        open.unmeasured_bytes += steps.iter().map(Step::bytes).sum::<usize>();
        if steps.len() <= self.limits.batch_steps {
            open.store.apply(steps)?;
        } else {
            // Too large for an atomic batch. The store is invalid until the last step restores
            // `APPLIED`.
            open.store.write(Step::Delete(APPLIED.to_vec()))?;
            for step in steps {
                open.store.write(step)?;
            }
            open.store.flush()?;
        }

        open.state = state.clone();
        if open.unmeasured_bytes >= MEASURE_AFTER_BYTES {
            open.unmeasured_bytes = 0;
            self.measure(&*open.store);
        }
        Ok(())
    }

    /// Writes the deferred steps and the backlog. Call this for each snapshot, because a store that
    /// is older than the snapshot must be rebuilt at the next start.
    pub(crate) fn write_deferred(&self) -> Result<(), Error> {
        let mut open = self.open.lock();
        let Some(open) = &mut *open else {
            return Ok(());
        };
        self.write_backlog(open)?;
        if open.deferred.bytes == 0 {
            return Ok(());
        }
        let state = open.state.clone();
        self.write_to(open, Vec::new(), &state)
    }

    /// Replaces the store by a new store that contains `state`.
    pub(crate) fn replace(&self, state: &State) -> Result<(), Error> {
        let mut open = self.open.lock();
        // The old store is closed before its files are removed.
        *open = None;
        *self.backlog.lock() = None;
        *open = Some(self.build(state.clone())?);
        Ok(())
    }

    /// Rebuilds the store if most of its disk space is unused, because sled hardly ever returns
    /// space. Changes continue meanwhile.
    pub(crate) fn shrink(&self, snapshot_bytes: u64) -> Result<(), Error> {
        let bytes_max = self.limits.slack_bytes + AMPLIFICATION_MAX * snapshot_bytes;
        let mut open = self.open.lock();
        let is_too_large = |open: &mut OpenStore| self.measure(&*open.store) > bytes_max;
        let Some(OpenStore { store, state, .. }) = open.take_if(is_too_large) else {
            return Ok(());
        };

        self.backlog.lock().get_or_insert_with(|| Backlog {
            steps: Vec::new(),
            bytes: 0,
            state: state.clone(),
        });
        // The old store is closed before its files are removed.
        drop(store);

        let built = self.build(state);
        if built.is_err() {
            *self.backlog.lock() = None;
        }
        self.write_backlog(open.insert(built?))
    }

    fn build(&self, state: State) -> Result<OpenStore, Error> {
        self.boot.forget()?;
        let store = self.stores.make()?;
        state.records(|space, rest, payload| {
            store.write(Step::set(key(space, rest), Some(payload)))
        })?;
        store.write(state.applied_step())?;
        store.flush()?;

        self.boot.remember(self.boot_id.as_deref())?;
        self.measure(&*store);
        Ok(OpenStore {
            store,
            state,
            deferred: DeferredSteps::default(),
            unmeasured_bytes: 0,
        })
    }

    /// Updates and returns [`StoreWriter::bytes`].
    fn measure(&self, store: &dyn Store) -> u64 {
        if let Some(bytes) = store.bytes() {
            self.bytes.store(bytes, Ordering::Relaxed);
        }
        self.bytes()
    }
}

#[cfg(test)]
mod tests;
