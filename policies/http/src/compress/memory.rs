//! The memory budget for encoders. If it is used up, responses are not compressed.
//!
//! An open response needs about 0.4 MiB for gzip, 3.4 MiB for br and 1.9 MiB for zstd.

use std::sync::Arc;

use policy::support::{Limits, metrics::Count};

use super::metrics::CompressCounts;

/// The budget of each worker, indexed by worker number.
#[derive(Debug)]
pub(super) struct Budgets(pub(super) Box<[Arc<Memory>]>);

impl Budgets {
    /// Divides the memory for encoders evenly among the workers.
    pub(super) fn new(bytes: usize, workers: usize) -> Self {
        let budgets = (0..workers).map(|_| Memory::new(bytes / workers, Arc::default()));
        Self(budgets.collect())
    }
}

impl Default for Budgets {
    fn default() -> Self {
        Self::new(Limits::default().compression_bytes_max, 1)
    }
}

/// The budget of one worker. Only the thread of this worker may use it. It is aligned to a cache
/// line, to avoid false sharing.
#[derive(Debug)]
#[repr(align(64))]
pub(super) struct Memory {
    left_bytes: Count,
    /// The worker's counts of compressed responses.
    pub(super) counts: Arc<CompressCounts>,
}

impl Memory {
    fn new(bytes: usize, counts: Arc<CompressCounts>) -> Arc<Self> {
        let left_bytes = Count::default();
        left_bytes.add(bytes as u64);
        Arc::new(Self { left_bytes, counts })
    }

    /// Reserves memory. Returns `None` if there is not enough left.
    pub(super) fn take(self: &Arc<Self>, bytes: usize) -> Option<MemoryReservation> {
        let bytes = bytes as u64;
        if bytes > self.left_bytes.get() {
            return None;
        }

        self.left_bytes.sub(bytes);
        Some(MemoryReservation {
            memory: self.clone(),
            bytes,
        })
    }
}

/// The memory that is reserved for an encoder. Dropping it returns the memory.
#[derive(Debug)]
pub(super) struct MemoryReservation {
    memory: Arc<Memory>,
    bytes: u64,
}

impl MemoryReservation {
    /// Returns the worker's counts of compressed responses.
    pub(super) fn counts(&self) -> &CompressCounts {
        &self.memory.counts
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.memory.left_bytes.add(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_reservations_free_their_memory() {
        let memory = Memory::new(10, Arc::default());
        let reservation = memory.take(6).unwrap();
        assert!(memory.take(6).is_none());
        let other = memory.take(4).unwrap();
        drop((reservation, other));
        assert!(memory.take(10).is_some());
    }
}
