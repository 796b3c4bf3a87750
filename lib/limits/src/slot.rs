//! The counters of one key, in one cache line.
//!
//! Threads read and write a slot without a lock. The window number and the count share one atomic
//! word, because they must always match. The other fields may briefly be inconsistent while a
//! thread starts a new epoch. A request is then checked against either the old or the new ceiling,
//! and both are valid.

use std::{
    num::NonZeroU64,
    sync::atomic::{
        AtomicU32, AtomicU64,
        Ordering::{AcqRel, Acquire, Relaxed},
    },
};

use crate::{rule::Rule, time::Tick, timeline::STEPS};

/// Flag: no sync block was free, so peers cannot learn about this key. For the rest of the window,
/// this node admits the whole limit, less the usage that it knows.
pub(crate) const UNSHARED: u32 = 1 << 28;
/// Flag: the slot waits for a push.
pub(crate) const PUSH_PENDING: u32 = 1 << 29;
/// Flag: a peer has reported since the epoch started.
pub(crate) const EPOCH_STALE: u32 = 1 << 30;
/// Flag: the pusher tracks this slot, so it must not be evicted.
pub(crate) const TRACKED: u32 = 1 << 31;
const FLAGS: u32 = UNSHARED | PUSH_PENDING | EPOCH_STALE | TRACKED;

const _: () = assert!(size_of::<Slot>() == 64 && Rule::FREE_BITS == FLAGS);

/// The maximum clock lag of a thread that was suspended after reading the clock. A larger
/// difference means that the clock was set back.
pub(crate) const CLOCK_LAG_US_MAX: u64 = 10_000_000;
/// The key of a slot that is being reset for another key.
pub(crate) const CLAIMED: u64 = u64::MAX;
/// The grace period in which a new key without counts cannot be evicted.
const NEW_KEY_US: u64 = 1_000_000;

/// The counters of one key.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct Slot {
    /// The digest of the key, or 0 if the slot is free.
    pub(crate) key: AtomicU64,
    /// The window number in the upper half, the number of admitted requests in the lower half.
    state: AtomicU64,
    /// The count up to which requests are admitted in this epoch.
    pub(crate) ceiling: AtomicU32,
    /// The [`step_number`] of the epoch. It is set after the ceiling, so no request meets the
    /// ceiling of an earlier step.
    pub(crate) step: AtomicU32,
    /// The [`step_number`] of the last refusal.
    pub(crate) refused_step: AtomicU32,
    /// When the epoch started.
    pub(crate) epoch_start: AtomicU32,
    /// For a time window: the requests that were admitted in the previous window. For a calendar
    /// period: the usage by former processes that no peer reports anymore.
    pub(crate) previous: AtomicU32,
    /// The number of refused requests. Wraps around.
    pub(crate) refused: AtomicU32,
    /// The count that was last pushed to the peers.
    pub(crate) pushed: AtomicU32,
    /// The count at which the next push is due.
    pub(crate) push_threshold: AtomicU32,
    /// When the oldest unpushed request was admitted, or earlier if its cost is high. For a small limit:
    /// when the last request was admitted.
    pub(crate) admitted_at: AtomicU32,
    /// The index of the sync block with the reports of the peers, or 0 if the key has none.
    pub(crate) block: AtomicU32,
    /// The first word of the packed rule.
    limit: AtomicU32,
    /// The second word of the packed rule, and the flags.
    window_and_flags: AtomicU32,
}

/// The number of a window and the requests admitted in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Count {
    pub(crate) window: u32,
    pub(crate) admitted: u32,
}

impl Count {
    pub(crate) fn from_state(state: u64) -> Self {
        #[expect(clippy::cast_possible_truncation, reason = "splits the word into its halves")]
        Self { window: (state >> 32) as u32, admitted: state as u32 }
    }

    pub(crate) fn state(self) -> u64 {
        u64::from(self.window) << 32 | u64::from(self.admitted)
    }
}

/// Combines a window and a step within it into one number, which grows with time and wraps around.
pub(crate) fn step_number((window, step): (u32, u32)) -> u32 {
    window.wrapping_mul(STEPS).wrapping_add(step)
}

impl Slot {
    /// Returns the current count.
    pub(crate) fn count(&self) -> Count {
        Count::from_state(self.state.load(Relaxed))
    }

    /// Returns the requests that this node admitted in this window and in the previous one.
    pub(crate) fn counts(&self, window: u32) -> (u32, u32) {
        let (count, previous) = (self.count(), self.previous.load(Relaxed));
        match window.wrapping_sub(count.window) {
            0 => (count.admitted, previous),
            1 => (0, count.admitted),
            // Another thread has just begun the next window.
            u32::MAX => (previous, 0),
            _ => (0, 0),
        }
    }

    /// Adds `cost` if the result does not exceed the ceiling, and returns the previous count. A
    /// refused request is never counted, not even briefly: the window could end at that moment.
    pub(crate) fn reserve(&self, cost: u32, ceiling: u32) -> Option<Count> {
        let add = |state: u64| {
            let admitted = Count::from_state(state).admitted.checked_add(cost)?;
            (admitted <= ceiling).then(|| state + u64::from(cost))
        };
        self.state.fetch_update(AcqRel, Relaxed, add).ok().map(Count::from_state)
    }

    /// Adds `cost` even if the result exceeds the ceiling, and returns the previous count.
    pub(crate) fn add(&self, cost: u32) -> Count {
        let add = |state: u64| {
            let count = Count::from_state(state);
            Some(Count { admitted: count.admitted.saturating_add(cost), ..count }.state())
        };
        Count::from_state(self.state.fetch_update(AcqRel, Relaxed, add).unwrap_or_default())
    }

    /// Subtracts `cost` from the count of this window. Returns false if the slot no longer has that
    /// count, or if it is too small.
    pub(crate) fn refund(&self, window: u32, cost: u32) -> bool {
        let refunded = self.state.fetch_update(AcqRel, Relaxed, |state| {
            let count = Count::from_state(state);
            (count.window == window && count.admitted >= cost).then(|| state - u64::from(cost))
        });
        match refunded {
            Err(state) if Count::from_state(state).window == window.wrapping_add(1) => {
                self.previous.fetch_update(AcqRel, Relaxed, |previous| previous.checked_sub(cost)).is_ok()
            }
            refunded => refunded.is_ok(),
        }
    }

    /// Raises the count to `admitted` if the slot is in this window. These requests are not pushed
    /// as new ones.
    pub(crate) fn raise(&self, window: u32, admitted: u32) {
        let raised = self.state.fetch_update(AcqRel, Relaxed, |state| {
            let count = Count::from_state(state);
            (count.window == window && count.admitted < admitted).then(|| Count { window, admitted }.state())
        });
        if raised.is_ok() {
            self.pushed.store(admitted, Relaxed);
        }
    }

    /// Sets all counts to 0, and keeps the window and the rule.
    pub(crate) fn clear_counts(&self) {
        self.state.fetch_and(!u64::from(u32::MAX), AcqRel);
        self.previous.store(0, Relaxed);
        // The next epoch starts a new timeline.
        self.step.store(0, Relaxed);
        self.pushed.store(0, Relaxed);
        self.clear_flag(UNSHARED);
    }

    /// Starts the window of `now_us` if the slot is in an earlier window, and keeps the count of
    /// the previous window. Returns the current window of the slot. It can be later than `now_us`
    /// if the clock of another thread is ahead.
    pub(crate) fn advance_window(&self, rule: Rule, now_us: u64) -> u32 {
        let (window, _) = rule.window(now_us);
        let before = self.state.load(Acquire);
        let count = Count::from_state(before);
        let mut admitted = 0;
        match window.wrapping_sub(count.window).cast_signed() {
            0 => return window,
            -1 if rule.remaining_us(now_us) < CLOCK_LAG_US_MAX => return count.window,
            // The clock was set back across the start of a window. All requests were in this one.
            -1 => admitted = count.admitted.saturating_add(self.previous.load(Relaxed)),
            behind @ ..0
                if u64::from(behind.unsigned_abs()).saturating_mul(rule.window_us()) < CLOCK_LAG_US_MAX =>
            {
                return count.window;
            }
            // The clock was set back: start again.
            _ => {}
        }
        let next = Count { window, admitted }.state();
        if self.state.compare_exchange(before, next, AcqRel, Relaxed).is_ok() {
            // An unused slot has nothing to carry over, but its base may already be set.
            if count.window != 0 {
                let is_next = window == count.window.wrapping_add(1);
                self.previous.store(if is_next { count.admitted } else { 0 }, Relaxed);
                self.pushed.store(0, Relaxed);
                self.clear_flag(UNSHARED);
            }
        }
        window
    }

    /// Like [`Self::advance_window`], and also returns the step within the window.
    pub(crate) fn advance_step(&self, rule: Rule, now_us: u64) -> (u32, u32) {
        let ((window, step), own_window) = (rule.window(now_us), self.advance_window(rule, now_us));
        // If another thread has already started the next window, that window has only just begun.
        (own_window, if own_window == window { step } else { 0 })
    }

    /// Returns the rule of the key, or `None` while a thread is claiming the slot.
    pub(crate) fn rule(&self) -> Option<Rule> {
        Rule::unpack([self.limit.load(Relaxed), self.window_and_flags.load(Relaxed)])
    }

    /// Returns the value for [`Record::last_at`](crate::Record::last_at).
    pub(crate) fn last_at(&self, rule: Rule) -> u32 {
        if rule.is_small() { self.admitted_at.load(Relaxed) } else { 0 }
    }

    /// Sets the rule and keeps the flags.
    pub(crate) fn set_rule(&self, rule: Rule) {
        let [limit, window] = rule.pack();
        self.limit.store(limit, Relaxed);
        let _ = self.window_and_flags.fetch_update(AcqRel, Relaxed, |word| Some(word & FLAGS | window));
    }

    /// Returns the percentage of the limit whose usage an eviction would lose, or `None` if the key
    /// must not be evicted: it has used half of its limit, is shared with peers, or is new.
    pub(crate) fn eviction_cost(&self, now: Tick) -> Option<u64> {
        if self.has_flag(TRACKED | PUSH_PENDING) || self.block.load(Relaxed) != 0 {
            return None;
        }
        let age_us = now.after_us(Tick(self.epoch_start.load(Relaxed)));
        let Some(rule) = self.rule() else {
            return (age_us.unsigned_abs() > NEW_KEY_US).then_some(0);
        };
        if rule.period().is_some() {
            return None;
        }
        if age_us.unsigned_abs() > 2 * rule.window_us() {
            return Some(0);
        }
        let used = u64::from(self.count().admitted) + u64::from(self.previous.load(Relaxed));
        Some(used * 100 / u64::from(rule.limit())).filter(|percent| *percent < 50)
    }

    /// Returns the key, or `None` if the slot is free or being claimed.
    pub(crate) fn current_key(&self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.key.load(Relaxed)).filter(|key| key.get() != CLAIMED)
    }

    /// Returns the number of the calendar period, if the limit is for one.
    pub(crate) fn period(&self) -> Option<u32> {
        self.rule()?.period()
    }

    /// Frees the slot if it still belongs to `key` and the pusher does not track it. Returns true
    /// if the slot was freed.
    pub(crate) fn release(&self, key: u64) -> bool {
        !self.has_flag(TRACKED | PUSH_PENDING)
            && self.block.load(Relaxed) == 0
            && self.key.compare_exchange(key, 0, AcqRel, Relaxed).is_ok()
    }

    /// Sets the usage of a calendar period that no peer reports anymore.
    pub(crate) fn set_base(&self, used: u32) {
        self.previous.store(used, Relaxed);
    }

    /// Clears the counters of the previous key.
    pub(crate) fn reset(&self, now: Tick) {
        self.epoch_start.store(now.0, Relaxed);
        self.state.store(0, Relaxed);
        let words = [
            &self.ceiling,
            &self.step,
            &self.refused_step,
            &self.previous,
            &self.refused,
            &self.pushed,
            &self.push_threshold,
            &self.admitted_at,
            &self.limit,
            &self.window_and_flags,
        ];
        words.into_iter().for_each(|word| word.store(0, Relaxed));
    }

    pub(crate) fn has_flag(&self, flag: u32) -> bool {
        self.window_and_flags.load(Relaxed) & flag != 0
    }

    /// Sets a flag. Returns true if it was not set before.
    pub(crate) fn set_flag(&self, flag: u32) -> bool {
        self.window_and_flags.fetch_or(flag, AcqRel) & flag == 0
    }

    pub(crate) fn clear_flag(&self, flag: u32) {
        self.window_and_flags.fetch_and(!flag, AcqRel);
    }
}
