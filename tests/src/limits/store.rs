//! The usage of quotas in the Raft log.

use std::{collections::BTreeMap, sync::Arc};

use limits::{Key, Limiter, Process, ProcessCount, StoredUsage, UnstoredUsage, UsageStore};

/// One version of the stored usage.
#[derive(Debug, Clone, Default)]
pub(super) struct Store {
    /// The number of reports that this version contains.
    pub(super) version: u64,
    counts: Arc<BTreeMap<Key, BTreeMap<Process, ProcessCount>>>,
}

impl Store {
    /// Applies a report of the process `from`.
    pub(super) fn commit(&mut self, from: Process, report: Vec<UnstoredUsage>) {
        for unstored in report {
            let counts = Arc::make_mut(&mut self.counts)
                .entry(unstored.key)
                .or_default();
            for mut count in unstored.usage.counts {
                if count.process == Process::LOCAL {
                    count.process = from;
                }
                let stored = counts.entry(count.process).or_insert(count);
                if (count.refunds, count.used) > (stored.refunds, stored.used) {
                    *stored = count;
                }
            }
        }
        self.version += 1;
    }

    pub(super) fn has(&self, key: Key) -> bool {
        self.counts.contains_key(&key)
    }

    /// Passes this version to the limiter of a process.
    pub(super) fn install(&self, limiter: &Limiter, process: Process) {
        limiter.set_store(
            View {
                store: self.clone(),
                process,
            },
            self.counts.keys().copied(),
        );
    }
}

/// The store as one process sees it.
struct View {
    store: Store,
    process: Process,
}

impl UsageStore for View {
    fn get(&self, key: Key) -> Option<StoredUsage> {
        let mut counts: Vec<ProcessCount> =
            self.store.counts.get(&key)?.values().copied().collect();
        for count in &mut counts {
            if count.process == self.process {
                count.process = Process::LOCAL;
            }
        }
        Some(StoredUsage { resets: 0, counts })
    }
}
