//! Passes the committed usage of quotas, and all resets, from the Raft log to the limiter.

use std::{num::NonZeroU64, sync::Arc};

use base::clock;
use limits::ReplicatedUsage;
use model::usage::{Count, QuotaUsage};

use super::Counters;

impl Counters {
    /// Passes changes of the committed usage to the limiter.
    pub(super) fn seed(&mut self) {
        let Some(usage) = &self.usage else { return };
        let (usage, now_us) = (usage.borrow().clone(), clock::unix_us());
        let now_s = now_us / 1_000_000;
        // If the time was set back, periods that seemed to be over may be current again.
        let needs_all = self.seeded_at_s.replace(now_s).is_none_or(|before_s| now_s + 1 < before_s);
        let unseeded = self.pushers.counts.take_keys_to_seed();
        if !needs_all && usage.is_same(&self.seeded) && unseeded.is_empty() && self.arrived.is_empty() {
            return;
        }
        let mut keys = usage.changed_since(&self.seeded);
        let arrived = std::mem::take(&mut self.arrived);
        if needs_all || !arrived.is_empty() {
            let is_needed = |used: &&Arc<QuotaUsage>| {
                needs_all || arrived.iter().any(|start| used.counts.contains_key(start))
            };
            keys.extend(usage.iter().filter(is_needed).map(|used| used.key));
        }
        keys.extend(unseeded.iter().map(|key| key.get()));
        keys.sort_unstable();
        keys.dedup();
        for key in keys.into_iter().filter_map(NonZeroU64::new) {
            let used = usage.get(key.get());
            self.pushers.counts.set_resets(key, used.map_or(0, |used| used.resets), now_us);
            if let Some(used) = used.filter(|used| used.is_quota() && used.ends_at_s > now_s) {
                self.seed_key(key, used, needs_all, now_us);
            }
        }
        self.seeded = usage;
        self.view.seeded.send_replace(());
    }

    /// Passes the usage of one key to the limiter. `with_own` includes the count of this process,
    /// which the limiter has unless it has dropped the key.
    fn seed_key(&mut self, key: NonZeroU64, used: &QuotaUsage, with_own: bool, now_us: u64) {
        let me = self.view.start();
        let narrow = |count: &Count| u32::try_from(count.used).unwrap_or(u32::MAX);
        let others = used.counts.iter().filter(|(start, _)| **start != me);
        let settled: Vec<ReplicatedUsage> = others
            .map(|(start, count)| ReplicatedUsage {
                peer: self.numbers.find(*start),
                used: narrow(count),
                refunds: count.refunds,
            })
            .collect();
        let in_old_total =
            self.numbers.starts(None).enumerate().filter(|(_, (start, _))| used.is_in_old_total(*start));
        let forgotten: Vec<usize> = in_old_total.map(|(number, _)| number).collect();
        self.pushers.counts.seed(key, used.period, &settled, &forgotten, now_us);
        if let Some(own) = used.counts.get(&me).filter(|_| with_own) {
            self.pushers.counts.restore_period(key, narrow(own), own.refunds, now_us);
        }
    }
}
