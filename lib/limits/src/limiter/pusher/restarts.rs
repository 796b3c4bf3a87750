//! Keeps counts through restarts, and resets them on request.
//!
//! The count of a long window belongs to a node, not to its process. A new process continues with
//! the count that its predecessor has saved, or that the peers have heard. Every merge takes the
//! maximum, so no request counts twice.

use std::{num::NonZeroU64, sync::atomic::Ordering::Relaxed};

use super::{Pusher, save_measurement};
use crate::{
    Record, Rule, Scope,
    limiter::{Resets, small::log_record},
    share::PUSH_DIVISOR,
    slot::UNSHARED,
    sync_block::StoredReport,
    time::Tick,
};

impl Pusher {
    /// Raises this node's counts of a long window to those in `record`, which a former process of
    /// this node has counted. Ignores records whose windows are over, or whose key was reset since.
    /// [`Self::poll`] must be called afterwards.
    pub fn restore(&mut self, record: &Record, now_us: u64) {
        let Some(saved_rule) = record.rule else { return };
        let (window, _) = saved_rule.window(now_us);
        let (current, previous) = match window.wrapping_sub(record.window) {
            0 => (record.current, record.previous),
            1 => (0, record.current),
            // The clock of the record was ahead.
            u32::MAX => (record.current.saturating_add(record.previous), 0),
            _ => return,
        };
        let (limiter, now) = (self.limiter.clone(), Tick::at(now_us));
        if current == 0 && previous == 0 || record.resets != limiter.resets(record.key) {
            return;
        }
        let Some(index) = limiter.counters().table.find_or_claim(record.key, now) else { return };
        let slot = limiter.counters().table.slot(index);
        let rule = slot.rule().unwrap_or(saved_rule);
        if rule.window_ms() != saved_rule.window_ms() {
            return;
        }
        slot.set_rule(rule);
        // This starts the window and its timeline, which must not replace the restored one later.
        limiter.begin_epoch(index, rule, now_us);
        let known = slot.counts(window);
        if rule.is_small() {
            let restored =
                Record { window, current: current.max(known.0), previous: previous.max(known.1), ..*record };
            log_record(limiter.counters().table.log(index), rule, &restored, known, now_us);
            if current > known.0 || known == (0, 0) {
                slot.admitted_at.store(record.last_at, Relaxed);
            }
        }
        slot.raise(window, current);
        if record.window == window && record.current > 0 {
            // The previous window had ended, so its count is final. The slot has more if the clock
            // was back in that window.
            slot.previous.store(previous, Relaxed);
        } else {
            slot.previous.fetch_max(previous, Relaxed);
        }
        let (counts, timelines) = (slot.counts(window), limiter.counters().table.timelines(index));
        for (window, is_restored) in
            [(window, counts.0 != known.0), (window.wrapping_sub(1), counts.1 != known.1)]
        {
            if is_restored {
                timelines.of_window(window).store(record.timelines[window as usize % 2], Relaxed);
            }
        }
        // The peers may have restarted too. They get the counts that the former process had pushed.
        let (used, nodes) = (f64::from(current) + f64::from(previous), f64::from(limiter.nodes()));
        if rule.scope() != Scope::Node
            && nodes > 1.0
            && used * PUSH_DIVISOR * nodes >= f64::from(rule.limit())
        {
            if self.track(index, None, now) {
                // The restored requests are not part of the request rate.
                save_measurement(self.local(slot), slot, now);
            } else {
                slot.set_flag(UNSHARED);
            }
        }
        limiter.begin_epoch(index, rule, now_us);
    }

    /// Raises this process's count of a calendar period to its replicated usage, unless that is from
    /// before a refund. This is needed if the period seemed to be over, and [`Self::seed`] has brought it
    /// back.
    pub fn restore_period(&mut self, key: NonZeroU64, admitted: u32, refunds: u32, now_us: u64) {
        let table = &self.counters().table;
        let Some(index) = table.find(key).filter(|index| table.refunds(*index) <= refunds) else { return };
        let slot = table.slot(index);
        if let Some((rule, period)) = slot.rule().zip(slot.period()) {
            slot.raise(period, admitted);
            if refunds > 0 {
                table.update_refunds(index, |known| known.max(refunds));
            }
            self.limiter.begin_epoch(index, rule, now_us);
        }
    }

    /// Moves the reports about long windows from the peer `old` to `new`, the next process of the
    /// same node. Other reports stay with `old`, because the new process counts them from zero. If
    /// both numbers are equal, the other reports are deleted.
    pub fn replace_peer(&mut self, old: usize, new: usize) {
        for entry in &self.tracked {
            let slot = self.counters().table.slot(entry.index);
            let report = |peer| self.counters().blocks.report(slot.block.load(Relaxed), peer);
            let Some((from, to)) = report(old).zip(report(new)) else { continue };
            match slot.rule().is_some_and(Rule::has_long_window) {
                true => to.take_from(from),
                false if old == new => from.clear(),
                false => {}
            }
        }
    }

    /// Sets how often a key was reset. A new number other than 0 clears the counts of all nodes for
    /// the key. From then on, records with another number are ignored.
    pub fn set_resets(&mut self, key: NonZeroU64, resets: u32, now_us: u64) {
        if resets == 0 {
            self.limiter.resets.lock().remove(&key);
            return;
        }
        if resets == self.limiter.resets(key) {
            return;
        }
        if let Some(counters) = self.limiter.counters_if_any()
            && let Some(index) = counters.table.find(key)
        {
            let slot = counters.table.slot(index);
            let block = counters.blocks.owned_by(key.get(), slot.block.load(Relaxed));
            slot.clear_counts();
            counters.table.clear_log(index as usize);
            counters.blocks.reports(block).for_each(StoredReport::clear);
            if let Some(rule) = slot.rule() {
                self.limiter.begin_epoch(index, rule, now_us);
            }
        }
        self.limiter.resets.lock().insert(key, Resets { count: resets, at_us: now_us });
        self.limiter.last_reset_us.store(now_us, Relaxed);
    }
}
