//! A sliding log: the times of the latest requests of a key with a small limit (docs/adr/0109).
//!
//! A request counts for exactly one window from its own time. Each unit of its cost is one entry.
//! Threads always replace the oldest entry, with a compare-and-swap. So two threads that want the
//! last free request of a limit compete for the same entry, and only one thread gets it.

use std::{
    ops::Range,
    sync::atomic::{
        AtomicU64,
        Ordering::{AcqRel, Acquire, Relaxed},
    },
};

use crate::{Rule, slot::CLOCK_LAG_US_MAX};

const ENTRIES: usize = Rule::SMALL_LIMIT_MAX as usize;

/// The latest requests that any node has admitted for a key.
#[derive(Debug, Default)]
pub(crate) struct Log {
    /// Microseconds since the Unix epoch, in no particular order. 0 marks an unused entry.
    times: [AtomicU64; ENTRIES],
    /// When this node last refused a request, in microseconds since the Unix epoch.
    pub(crate) refused_at_us: AtomicU64,
}

/// The entries of a log at one moment: the time and the index of each, oldest first.
pub(crate) struct Entries([(u64, usize); ENTRIES]);

impl Entries {
    /// Returns the times that are later than `since_us`, oldest first.
    pub(crate) fn after(&self, since_us: u64) -> impl DoubleEndedIterator<Item = u64> + '_ {
        self.0.iter().map(|(at_us, _)| *at_us).filter(move |at_us| *at_us > since_us)
    }

    /// Returns the number of entries that are later than `since_us`.
    pub(crate) fn count_after(&self, since_us: u64) -> u32 {
        self.after(since_us).map(|_| 1).sum()
    }

    /// Returns the time until a request fits, which is when only the latest `limit - cost` entries are
    /// still later than `since_us`.
    pub(crate) fn wait_us(&self, cost: u32, limit: u32, since_us: u64, window_us: u64) -> u64 {
        let Some(others) = limit.checked_sub(cost) else { return window_us };
        // The clock of another thread or node may be ahead, but no wait is longer than the window.
        self.after(since_us).nth_back(others as usize).map_or(1, |at_us| (at_us - since_us).min(window_us))
    }
}

impl Log {
    /// Returns the entries. If the clock was set back, entries in the future count from now.
    pub(crate) fn read(&self, now_us: u64) -> Entries {
        let mut entries: [(u64, usize); ENTRIES] = std::array::from_fn(|index| {
            let time = &self.times[index];
            let at_us = time.load(Acquire);
            let is_moved = at_us > now_us.saturating_add(CLOCK_LAG_US_MAX)
                && time.compare_exchange(at_us, now_us, AcqRel, Relaxed).is_ok();
            (if is_moved { now_us } else { at_us }, index)
        });
        entries.sort_unstable();
        Entries(entries)
    }

    /// Adds `cost` entries if at most `limit` entries are then later than `since_us`. Otherwise
    /// adds none, and returns false.
    pub(crate) fn reserve(&self, cost: u32, limit: u32, since_us: u64, now_us: u64) -> bool {
        let mut added = 0;
        loop {
            let entries = self.read(now_us);
            if entries.count_after(since_us).saturating_add(cost - added) > limit {
                self.remove(added, now_us);
                return false;
            }
            if added < cost && self.replace_oldest(&entries, now_us) {
                added += 1;
            }
            if added == cost {
                return true;
            }
        }
    }

    /// Adds an entry even if that exceeds the limit. A full log keeps the latest entries, because
    /// only they decide when the next request can pass.
    pub(crate) fn add(&self, at_us: u64, now_us: u64) {
        while !self.replace_oldest(&self.read(now_us), at_us) {}
    }

    /// Removes up to `cost` entries with this time.
    pub(crate) fn remove(&self, cost: u32, at_us: u64) {
        let mut left = cost;
        for time in &self.times {
            if left > 0 && time.compare_exchange(at_us, 0, AcqRel, Relaxed).is_ok() {
                left -= 1;
            }
        }
    }

    /// Removes the `cost` entries that are nearest to `at_us`, of those within `span_us`.
    pub(crate) fn remove_nearest(&self, cost: u32, at_us: u64, span_us: &Range<u64>, now_us: u64) {
        let mut entries = self.read(now_us).0.map(|(time_us, _)| time_us);
        entries.sort_unstable_by_key(|time_us| time_us.abs_diff(at_us));
        let within = entries.into_iter().filter(|time_us| span_us.contains(time_us));
        within.take(cost as usize).for_each(|time_us| self.remove(1, time_us));
    }

    /// Removes all entries.
    pub(crate) fn clear(&self) {
        self.times.iter().for_each(|time| time.store(0, Relaxed));
        self.refused_at_us.store(0, Relaxed);
    }

    /// Sets the oldest entry to `at_us`, unless it is later. Returns false if another thread has
    /// changed that entry.
    fn replace_oldest(&self, entries: &Entries, at_us: u64) -> bool {
        let (oldest_us, index) = entries.0[0];
        self.times[index].compare_exchange(oldest_us, oldest_us.max(at_us), AcqRel, Relaxed).is_ok()
    }
}
