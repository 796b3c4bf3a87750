//! Decides about requests with [small limits](Rule::is_small), by the log of their key.
//!
//! The slot still counts the requests of each window, for pushes, restarts and the admin API. Nodes
//! push every request of a small limit at once, so they need no shares and no estimates.

use std::sync::atomic::Ordering::Relaxed;

use base::random::mix_bits;

use super::{Decision, Limiter};
use crate::{Record, Rule, Scope, log::Log, time::Tick};

/// The maximum delay from [`Limiter::jitter_us`], in microseconds.
const JITTER_US_MAX: u64 = 20_000;

impl Limiter {
    /// Like [`Self::acquire`], for the slot with this index.
    pub(super) fn acquire_small(
        &self,
        index: u32,
        rule: Rule,
        cost: u32,
        now_us: u64,
        wake_pusher: &mut bool,
    ) -> Decision {
        let table = &self.counters().table;
        let (slot, log) = (table.slot(index), table.log(index));
        let limit = rule.limit();
        let window_us = rule.window_us();
        let since_us = now_us.saturating_sub(window_us + self.jitter_us(index, rule, now_us));
        let is_admitted = log.reserve(cost, limit, since_us, now_us);
        let entries = log.read(now_us);
        if !is_admitted {
            slot.refused.fetch_add(cost, Relaxed);
            log.refused_at_us.store(now_us, Relaxed);
            *wake_pusher |= self.queue_push_if_due(index, slot, slot.count().admitted);
            return Decision::Refuse { retry_after_us: entries.wait_us(cost, limit, since_us, window_us) };
        }
        slot.admitted_at.store(Tick::at(now_us).0, Relaxed);
        let before = slot.add(cost);
        *wake_pusher |= self.queue_push_if_due(index, slot, before.admitted.saturating_add(cost));
        let refill_us = entries.after(since_us).next().map(|at_us| (at_us - since_us).min(window_us));
        let remaining = limit.saturating_sub(entries.count_after(since_us));
        Decision::Admit { remaining, refill_us, is_first: before.admitted == 0 }
    }

    /// Returns how much longer requests count on this node. If a client floods several nodes, each
    /// would admit a request at the moment when an old one expires. So a node that has just
    /// refused a request waits for a random time, in which it can hear from a faster node.
    fn jitter_us(&self, index: u32, rule: Rule, now_us: u64) -> u64 {
        let table = &self.counters().table;
        let is_flooded = now_us.abs_diff(table.log(index).refused_at_us.load(Relaxed)) < JITTER_US_MAX;
        if !is_flooded || self.nodes() < 2 || rule.scope() == Scope::Node {
            return 0;
        }
        let (key, window) = (table.slot(index).key.load(Relaxed), u64::from(rule.window(now_us).0));
        mix_bits(key ^ self.settings.seed ^ (window << 32)) % JITTER_US_MAX.min(rule.window_us() / 20)
    }

    /// Fills the log from the counts of all nodes, because a large limit has become small.
    pub(super) fn start_log(&self, index: u32, rule: Rule, now_us: u64) {
        let (table, blocks) = (&self.counters().table, &self.counters().blocks);
        let (slot, log) = (table.slot(index), table.log(index));
        let Some(key) = slot.current_key() else { return };
        let (window, _) = rule.window(now_us);
        let block = blocks.owned_by(key.get(), slot.block.load(Relaxed));
        #[expect(clippy::cast_possible_truncation, reason = "the counts are u32")]
        let peers = blocks
            .peer_reports(block, window, Tick::at(now_us))
            .map(|report| (report.current as u32, report.previous as u32));
        log.clear();
        for (current, previous) in peers.chain([slot.counts(window)]) {
            let record = Record { previous, ..Record::new(key, window, current) };
            log_record(log, rule, &record, (0, 0), now_us);
        }
    }
}

/// Adds the requests of a record to the log. `known` are the counts of its window and of the
/// previous window that the log already has. If they are larger, the difference was refunded.
///
/// A record has only the time of its last requests. After a lost datagram or a restart, the log
/// also lacks earlier ones. They are spread evenly from the start of their window, because a time
/// that is too late would refuse a client that keeps to the limit.
pub(super) fn log_record(log: &Log, rule: Rule, record: &Record, known: (u32, u32), now_us: u64) {
    let age_us = if record.last_at == 0 { 0 } else { Tick::at(now_us).since_us(Tick(record.last_at)) };
    let (last_us, window_us) = (now_us.saturating_sub(age_us), rule.window_us());
    let ahead = i64::from(record.window.wrapping_sub(rule.window(now_us).0).cast_signed());
    for (ahead, known, count) in [(ahead - 1, known.1, record.previous), (ahead, known.0, record.current)] {
        let start_us = (now_us - now_us % window_us)
            .saturating_add_signed(ahead.saturating_mul(window_us.cast_signed()));
        let end_us = start_us.saturating_add(window_us);
        if count < known {
            log.remove_nearest(known - count, last_us, &(start_us..end_us), now_us);
        }
        let has_last = last_us < end_us;
        for number in known.max(count.saturating_sub(Rule::SMALL_LIMIT_MAX))..count {
            let spread = |span_us: u64, steps: u32| {
                start_us.saturating_add(span_us / u64::from(steps) * u64::from(number - known))
            };
            let at_us = match has_last {
                true if count - number <= record.last_count.max(1) => last_us,
                true => spread(last_us.saturating_sub(start_us), count - 1),
                false => spread(window_us, count),
            };
            log.add(at_us.min(last_us), now_us);
        }
    }
}
