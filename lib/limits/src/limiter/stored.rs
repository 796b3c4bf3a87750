//! Reads the [store](crate::store), and finds the counts that it lacks.

use std::time::Duration;

use super::Limiter;
use crate::{
    BootCount, Key, NodeBoot, Rule, StoredUsage, Timestamp, UnstoredUsage, UsageStore,
    counter::Counter, log::Entry, table,
};

/// How long after the end of its period a key can still enter the store, as after an outage.
const LATE_KEYS_MAX: Duration = Duration::from_hours(24);

impl Limiter {
    /// Replaces the store by a newer version, in which the keys in `changed` differ. A higher
    /// number of resets clears the counts of a key.
    pub fn set_store(
        &self,
        store: impl UsageStore + 'static,
        changed: impl IntoIterator<Item = Key>,
    ) {
        // Free the previous version after the lock is released.
        let previous = self.store.write().replace(Box::new(store));
        drop(previous);

        for key in changed {
            let mut guard = self.table.lock(key);
            let shard = &mut *guard;
            let Some(counter) = shard.counters.get_mut(&key) else {
                continue;
            };
            let slots_before = table::slots(counter);
            let stored = self.stored(key);
            // A key that has left the store must still be listed, and may enter it again.
            if stored.is_none() && counter.rule().period().is_some() {
                shard.unstored.insert(key);
            }
            stored.unwrap_or_default().apply_to(counter);
            shard.used_slots += table::slots(counter).saturating_sub(slots_before);
        }
    }

    /// Returns the keys of quotas that have holds, or counts that the store lacks. It includes only
    /// the counts of this boot, and of those for which `is_silent` is true. The other boots
    /// report their own. The work grows only with the keys that were used since they were stored.
    pub fn unstored_usage(
        &self,
        is_silent: impl Fn(NodeBoot) -> bool,
        now: Timestamp,
    ) -> Vec<UnstoredUsage> {
        let mut reports = Vec::new();
        for shard in self.table.shards() {
            let mut guard = shard.lock();
            let shard = &mut *guard;
            shard.unstored.retain(|key| {
                let counter = shard.counters.get(key);
                let Some(mut report) =
                    counter.and_then(|counter| self.find_unstored(*key, counter, now))
                else {
                    return false;
                };

                let counts = &mut report.usage.counts;
                counts.retain(|count| count.boot == NodeBoot::LOCAL || is_silent(count.boot));
                if !counts.is_empty() || report.held > 0 {
                    reports.push(report);
                }
                true
            });
        }
        reports
    }

    /// Returns the counts of all boots that the store lacks, or `None` if the key has neither
    /// such counts nor holds.
    fn find_unstored(&self, key: Key, counter: &Counter, now: Timestamp) -> Option<UnstoredUsage> {
        let period = counter.rule().period()?;
        let stored = self.stored(key);
        if stored.is_none() && period.ends_at() + LATE_KEYS_MAX < now {
            return None;
        }

        let stored = stored.unwrap_or_default();
        let entries = counter.log.entries().iter();
        let counts: Vec<_> = entries
            .filter(|entry| !entry.is_hold() && stored.lacks(entry))
            .map(|entry| BootCount {
                boot: entry.boot(),
                used: entry.cost,
                refunds: entry.refunds,
            })
            .collect();
        let held = counter.log.sum(Entry::is_local_hold);
        if counts.is_empty() && held == 0 {
            return None;
        }

        let usage = StoredUsage {
            resets: counter.resets,
            counts,
        };
        Some(UnstoredUsage {
            key,
            rule: counter.rule(),
            name: counter.name.clone(),
            usage,
            held,
        })
    }

    /// Creates the counter of a key that enters the table.
    pub(super) fn load_counter(&self, key: Key, rule: Rule) -> Counter {
        let mut counter = Counter::new(rule);
        if let Some(stored) = self.stored(key) {
            stored.apply_to(&mut counter);
        }
        counter
    }

    pub(crate) fn stored(&self, key: Key) -> Option<StoredUsage> {
        self.store.read().as_ref()?.get(key)
    }
}
