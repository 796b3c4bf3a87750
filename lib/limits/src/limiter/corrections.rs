//! Corrects the cost of a request after its admission.

use std::{num::NonZeroU64, sync::atomic::Ordering::Relaxed};

use super::{Limiter, pusher::burst_start};
use crate::{Rule, Scope, slot::TRACKED, time::Tick};

impl Limiter {
    /// Adds `cost` to a key even if this exceeds the limit. Used when the cost of a request is
    /// known only afterwards.
    ///
    /// Sets `wake_pusher` to true if the [`Pusher`](crate::Pusher) must be polled now.
    pub fn charge(&self, key: NonZeroU64, rule: Rule, cost: u32, now_us: u64, wake_pusher: &mut bool) {
        let table = &self.counters().table;
        let Some(index) = self.slot_index(key, rule, now_us) else {
            self.counters().sketch.acquire(key.get(), rule, f64::INFINITY, cost, now_us);
            return;
        };
        let slot = table.slot(index);
        if rule.is_small() {
            (0..cost.min(Rule::SMALL_LIMIT_MAX)).for_each(|_| table.log(index).add(now_us, now_us));
        }
        let before = slot.add(cost);
        if rule.is_small() {
            slot.admitted_at.store(Tick::at(now_us).0, Relaxed);
        } else if before.admitted == slot.pushed.load(Relaxed) {
            slot.admitted_at.store(burst_start(cost, now_us).0, Relaxed);
        }
        *wake_pusher |= self.queue_push_if_due(index, slot, before.admitted.saturating_add(cost));
    }

    /// Takes back `cost` of a request, from the window or period in which it was counted.
    /// `acquired_us` is the time that [`Self::acquire`] got. Does nothing if the key was reset since, or has
    /// no slot.
    ///
    /// Sets `wake_pusher` to true if the [`Pusher`](crate::Pusher) must be polled now.
    pub fn refund(&self, key: NonZeroU64, rule: Rule, cost: u32, acquired_us: u64, wake_pusher: &mut bool) {
        let table = &self.counters().table;
        let Some(index) = table.find(key) else { return };
        if acquired_us < self.last_reset_us.load(Relaxed)
            && self.resets.lock().get(&key).is_some_and(|resets| acquired_us < resets.at_us)
        {
            return;
        }
        let slot = table.slot(index);
        if rule.is_small() {
            table.log(index).remove(cost, acquired_us);
        }
        let (window, step) = rule.window(acquired_us);
        if !slot.refund(window, cost) {
            return;
        }
        table.timelines(index).refund(window, step, cost, slot.counts(window).0);
        if rule.scope() == Scope::Node {
            return;
        }
        table.update_refunds(index, |refunds| refunds + 1);
        if slot.has_flag(TRACKED) || slot.pushed.load(Relaxed) > slot.count().admitted {
            *wake_pusher |= self.queue_push(index, slot);
        }
    }
}
