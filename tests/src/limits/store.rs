//! The usage of quotas in the Raft log.

use std::{collections::BTreeMap, sync::Arc};

use limits::{BootCount, Key, Limiter, NodeBoot, StoredUsage, UnstoredUsage, UsageStore};

/// One version of the stored usage.
#[derive(Debug, Clone, Default)]
pub(super) struct Store {
    /// The number of reports that this version contains.
    pub(super) version: u64,
    counts: Arc<BTreeMap<Key, BTreeMap<NodeBoot, BootCount>>>,
}

impl Store {
    /// Applies a report of the boot `from`.
    pub(super) fn commit(&mut self, from: NodeBoot, report: Vec<UnstoredUsage>) {
        for unstored in report {
            let counts = Arc::make_mut(&mut self.counts)
                .entry(unstored.key)
                .or_default();
            for mut count in unstored.usage.counts {
                if count.boot == NodeBoot::LOCAL {
                    count.boot = from;
                }
                let stored = counts.entry(count.boot).or_insert(count);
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
    pub(super) fn install(&self, limiter: &Limiter, boot: NodeBoot) {
        limiter.set_store(
            View {
                store: self.clone(),
                boot,
            },
            self.counts.keys().copied(),
        );
    }
}

/// The store as one process sees it.
struct View {
    store: Store,
    boot: NodeBoot,
}

impl UsageStore for View {
    fn get(&self, key: Key) -> Option<StoredUsage> {
        let mut counts: Vec<BootCount> = self.store.counts.get(&key)?.values().copied().collect();
        for count in &mut counts {
            if count.boot == self.boot {
                count.boot = NodeBoot::LOCAL;
            }
        }
        Some(StoredUsage { resets: 0, counts })
    }
}
