//! Reads the [store](crate::store), and finds the counts that it lacks.

use base::random::{mix_bits, scaled};

use super::Limiter;
use crate::{
    Key, Process, ProcessCount, Rule, StoredUsage, Timestamp, UnstoredUsage, UsageStore,
    counter::Counter,
    table::{self, Shard},
};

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
            self.stored(key).unwrap_or_default().apply_to(counter);
            shard.used_slots += table::slots(counter).saturating_sub(slots_before);
        }
    }

    /// Returns the counts of quotas that the store lacks, for about `keys_max` keys. Returns only
    /// the counts of this process, and of those for which `is_silent` is true. The other processes
    /// report their own. The work grows only with the keys that were used since they were stored.
    pub fn unstored_usage(
        &self,
        keys_max: usize,
        is_silent: impl Fn(Process) -> bool,
        now: Timestamp,
    ) -> Vec<UnstoredUsage> {
        // Each call starts at another shard, so that every key gets its turn.
        let shards = self.table.shards();
        let first = scaled(mix_bits(now.as_micros()), shards.len() as u64);
        let (before, after) = shards.split_at(usize::try_from(first).unwrap_or_default());

        let mut reports = Vec::new();
        for shard in after.iter().chain(before) {
            if reports.len() >= keys_max {
                break;
            }
            let mut shard = shard.lock();
            self.collect_unstored(&mut shard, &is_silent, now, &mut reports);
        }
        reports
    }

    /// Adds the unstored counts of one shard to `reports`, and unmarks the keys that have none.
    fn collect_unstored(
        &self,
        shard: &mut Shard,
        is_silent: &impl Fn(Process) -> bool,
        now: Timestamp,
        reports: &mut Vec<UnstoredUsage>,
    ) {
        shard.unstored.retain(|key| {
            let Some(counter) = shard.counters.get(key) else {
                return false;
            };
            let Some(mut report) = self.find_unstored(*key, counter, now) else {
                return false;
            };

            let counts = &mut report.usage.counts;
            counts.retain(|count| count.process == Process::LOCAL || is_silent(count.process));
            // A key can only enter the store with its name.
            if !counts.is_empty() && (report.name.is_some() || self.stored(*key).is_some()) {
                reports.push(report);
            }
            true
        });
    }

    /// Returns the counts of all processes that the store lacks, or `None` if it needs none.
    fn find_unstored(&self, key: Key, counter: &Counter, now: Timestamp) -> Option<UnstoredUsage> {
        let period = counter.rule().period()?;
        let stored = self.stored(key);
        let is_full = self
            .store
            .read()
            .as_ref()
            .is_some_and(|store| store.is_full());
        if stored.is_none() && (is_full || period.is_over(now)) {
            return None;
        }

        let stored = stored.unwrap_or_default();
        let counts: Vec<_> = counter
            .log
            .entries()
            .iter()
            .filter(|entry| !entry.is_hold() && stored.lacks(entry))
            .map(|entry| ProcessCount {
                process: entry.process(),
                used: entry.cost,
                refunds: entry.refunds,
            })
            .collect();
        if counts.is_empty() {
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

    fn stored(&self, key: Key) -> Option<StoredUsage> {
        self.store.read().as_ref()?.get(key)
    }
}
