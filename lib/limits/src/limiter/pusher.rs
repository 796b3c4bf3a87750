//! Exchanges counters with the other nodes: pushes counters that have changed enough, repeats the
//! important ones at intervals, and receives the counters of the peers.

mod exchange;
mod restarts;

use std::{
    num::NonZeroU64,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use crate::{
    Limiter, PUSH_INTERVAL_US, RATE_INTERVAL_US, RESEND_INTERVAL_US, Record, Rule, Scope,
    limiter::{Counters, EPOCH_MIN_US, small::log_record},
    share::PUSH_DIVISOR,
    slot::{EPOCH_STALE, PUSH_PENDING, Slot, TRACKED, UNSHARED},
    sync_block::{LocalState, StoredReport},
    time::Tick,
};

/// The time constant for smoothing request rates, in microseconds.
const RATE_TAU_US: f64 = 75_000.0;
/// The maximum burst of pushes for a key that was idle.
const PUSH_BURST: u64 = 32;
/// A key is dropped if no peer has reported it for this time. This is much longer than the interval
/// between resends.
const KEY_TTL_US: u64 = 50 * RESEND_INTERVAL_US;
/// The time for which a peer's usage of a calendar period is kept if it is not replicated.
const UNREPLICATED_TTL_US: u64 = 59_000_000;
/// The interval between resends doubles while a count does not change, at most this many times.
const DOUBLINGS_MAX: u32 = 4;
/// The time after the end of a window by which all peers have reported its final count.
const REPORT_DELAY_MAX_US: u64 = 100_000;
/// A push updates the request rate if it covers at least this many requests. The rate is computed
/// over at least `RATE_TIME_MIN_US`.
const RATE_REQUESTS_MIN: u32 = 8;
const RATE_TIME_MIN_US: u64 = 500;

/// A slot that is shared with peers. The entry is valid while the slot belongs to this key.
#[derive(Debug, Clone, Copy)]
struct TrackedSlot {
    index: u32,
    key: u64,
    /// The peer that was the first to report the key, or `None` if a request came first.
    peer: Option<usize>,
}

/// Exchanges the counters of a [`Limiter`] with the peers. There is one pusher for each limiter,
/// and only the pusher writes the reports of peers.
#[derive(Debug)]
pub struct Pusher {
    limiter: Arc<Limiter>,
    tracked: Vec<TrackedSlot>,
    /// The number of tracked keys that each peer introduced, indexed by peer number.
    introduced: Vec<usize>,
    /// Indexes of the slots that wait for a push.
    waiting: Vec<u32>,
    next_measurement_us: u64,
    next_resend_us: u64,
    window_totals: WindowTotals,
    /// Keys of calendar periods that must be seeded again with the replicated usage.
    keys_to_seed: Vec<NonZeroU64>,
    peers: exchange::Peers,
}

/// The replicated usage of a calendar period by one process of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicatedUsage {
    /// The number of the peer. `None` if the process has no number, for example a former process of
    /// this node.
    pub peer: Option<usize>,
    /// The number of requests.
    pub used: u32,
    /// The [number of refunds](Record::refunds) before that count.
    pub refunds: u32,
}

/// The total of all completed windows, as far as this node knows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WindowTotals {
    /// Requests that were admitted by all nodes.
    pub admitted: u64,
    /// Admitted requests that exceeded the limit.
    pub excess: u64,
}

impl Pusher {
    pub(crate) fn new(limiter: Arc<Limiter>) -> Self {
        Self {
            peers: exchange::Peers::new(limiter.settings.seed),
            limiter,
            tracked: Vec::new(),
            introduced: Vec::new(),
            waiting: Vec::new(),
            next_measurement_us: 0,
            next_resend_us: 0,
            window_totals: WindowTotals::default(),
            keys_to_seed: Vec::new(),
        }
    }

    /// Stores a record from a peer. [`Self::poll`] must be called afterwards.
    ///
    /// A peer that restarts must get a new number: see [`Self::replace_peer`].
    pub fn receive(&mut self, peer: usize, record: &Record, now_us: u64) {
        let limiter = self.limiter.clone();
        let (now, counters) = (Tick::at(now_us), limiter.counters());
        // A record from a clock that is far off would replace the peer's count of this window.
        let is_far_off = |rule: Rule| record.window.abs_diff(rule.window(now_us).0) > 1;
        if !counters.blocks.has_peer(peer)
            || record.rule.is_some_and(is_far_off)
            || record.resets != limiter.resets(record.key)
        {
            return;
        }
        let known = counters.table.find(record.key);
        let is_new = known.is_none();
        // A peer can use at most half of the free blocks for new keys, so that one peer cannot take
        // them all.
        if is_new && self.introduced.get(peer).copied().unwrap_or_default() >= counters.blocks.free_blocks() {
            return;
        }
        let Some(index) = known.or_else(|| counters.table.find_or_claim(record.key, now)) else { return };
        let slot = counters.table.slot(index);
        // If another key has taken the slot in the meantime, the block belongs to that key.
        if !self.track(index, is_new.then_some(peer), now)
            || self.local(slot).key.load(Relaxed) != record.key.get()
        {
            return;
        }
        let Some(report) = counters.blocks.report(slot.block.load(Relaxed), peer) else { return };
        let known_counts = report.counts(record.window);
        if !report.update(record, now) {
            return;
        }
        let known_rule = slot.rule();
        let Some(rule) = known_rule.or(record.rule) else { return };
        if rule.is_small() && rule.scope() != Scope::Node {
            let (current, previous) = report.counts(record.window);
            let merged = Record { current, previous, ..*record };
            log_record(counters.table.log(index), rule, &merged, known_counts, now_us);
        }
        if known_rule.is_none() {
            slot.set_rule(rule);
        } else if now.after_us(Tick(slot.epoch_start.load(Relaxed))).unsigned_abs() < EPOCH_MIN_US {
            slot.set_flag(EPOCH_STALE);
            return;
        }
        limiter.begin_epoch(index, rule, now_us);
        // Now that less remains of the limit, this node's unpushed count may be large enough for a
        // push.
        limiter.queue_push_if_due(index, slot, slot.count().admitted);
    }

    /// Returns the keys that were given a sync block or lost it since the last call. For each of
    /// them that has a calendar period, [`Self::seed`] must be called.
    pub fn take_keys_to_seed(&mut self) -> Vec<NonZeroU64> {
        std::mem::take(&mut self.keys_to_seed)
    }

    /// Sets the replicated usage of a calendar period. It replaces the usage that was set before,
    /// and must not include requests that this process counted itself.
    ///
    /// The reports of the peers in `forgotten` are deleted, because `usage` already contains them.
    pub fn seed(
        &mut self,
        key: NonZeroU64,
        period: u32,
        usage: &[ReplicatedUsage],
        forgotten: &[usize],
        now_us: u64,
    ) {
        let (limiter, now) = (self.limiter.clone(), Tick::at(now_us));
        let counters = limiter.counters();
        let Some(index) = counters.find_or_claim_for_period(key, now) else { return };
        let slot = counters.table.slot(index);
        if slot.period().is_none() {
            // The first request will set the actual limit.
            let Some(rule) = Rule::for_period(Rule::LIMIT_MAX, period) else { return };
            counters.add_period();
            slot.set_rule(rule);
            slot.advance_window(rule, now_us);
        }
        let block = counters.blocks.owned_by(key.get(), slot.block.load(Relaxed));
        let mut base = 0_u32;
        for entry in usage {
            match entry.peer.and_then(|peer| counters.blocks.report(block, peer)) {
                Some(report) => report.store_replicated(period, entry.used, entry.refunds, now),
                None => base = base.saturating_add(entry.used),
            }
        }
        forgotten
            .iter()
            .filter_map(|peer| counters.blocks.report(block, *peer))
            .for_each(StoredReport::clear);
        slot.set_base(base);
        slot.clear_flag(UNSHARED);
        if let Some(rule) = slot.rule() {
            limiter.begin_epoch(index, rule, now_us);
        }
    }

    /// Deletes all reports of a peer.
    pub fn forget(&mut self, peer: usize) {
        if let Some(counters) = self.limiter.counters_if_any() {
            counters.blocks.delete_peer(peer);
        }
    }

    /// Sends all records that are due. Returns when to call this function again, in microseconds
    /// since the Unix epoch, or `None` if there is nothing to wait for. If [`Limiter::acquire`]
    /// requests it, call this function earlier.
    pub fn poll(&mut self, now_us: u64, mut send: impl FnMut(Record)) -> Option<u64> {
        self.limiter.counters_if_any()?;
        self.process_push_queue(now_us);
        if is_due(self.next_measurement_us, RATE_INTERVAL_US, now_us) {
            self.next_measurement_us = now_us + RATE_INTERVAL_US;
            self.measure_rates(now_us);
        }
        let must_resend = is_due(self.next_resend_us, RESEND_INTERVAL_US, now_us);
        if must_resend {
            self.next_resend_us = now_us + RESEND_INTERVAL_US;
        }
        let next_push = self.push_waiting(now_us, &mut send);
        if must_resend {
            self.resend(now_us, &mut send);
        }
        let next_scan =
            (!self.tracked.is_empty()).then_some(self.next_measurement_us.min(self.next_resend_us));
        next_push.into_iter().chain(next_scan).min()
    }

    fn process_push_queue(&mut self, now_us: u64) {
        while let Some(index) = self.counters().push_queue.pop() {
            if self.track(index, None, Tick::at(now_us)) {
                self.waiting.push(index);
                continue;
            }
            let slot = self.counters().table.slot(index);
            slot.set_flag(UNSHARED);
            slot.clear_flag(PUSH_PENDING);
            if let Some(rule) = slot.rule() {
                self.limiter.begin_epoch(index, rule, now_us);
            }
        }
    }

    /// Makes sure that this slot is tracked and has a sync block for its key. Returns `false` if no
    /// block is free. `peer` is the peer that introduced the key, if any.
    fn track(&mut self, index: u32, peer: Option<usize>, now: Tick) -> bool {
        let limiter = self.limiter.clone();
        let (slot, blocks) = (limiter.counters().table.slot(index), &limiter.counters().blocks);
        let (key, block) = (slot.key.load(Relaxed), slot.block.load(Relaxed));
        if block != 0 {
            // A block that still belongs to the previous key is freed by the next measurement.
            return blocks.local(block).key.load(Relaxed) == key;
        }
        let Some(block) = blocks.claim() else { return false };
        let local = blocks.local(block);
        local.key.store(key, Relaxed);
        local.pushed_at.store(now.0, Relaxed);
        local.theoretical_push_at.store(now.0, Relaxed);
        save_measurement(local, slot, now);
        slot.block.store(block, Relaxed);
        slot.set_flag(TRACKED);
        self.keys_to_seed.extend(NonZeroU64::new(key));
        self.tracked.push(TrackedSlot { index, key, peer });
        self.count_introduced(peer);
        true
    }

    fn count_introduced(&mut self, peer: Option<usize>) {
        let Some(peer) = peer else { return };
        if self.introduced.len() <= peer {
            self.introduced.resize(peer + 1, 0);
        }
        self.introduced[peer] += 1;
    }

    fn counters(&self) -> &Counters {
        self.limiter.counters()
    }

    fn local(&self, slot: &Slot) -> &LocalState {
        self.counters().blocks.local(slot.block.load(Relaxed))
    }

    /// Returns how far the theoretical time of the next push lies in the future. The generic cell
    /// rate algorithm (ITU-T I.371) limits the average push rate, but allows a burst after an idle
    /// time, when the peers' information is most outdated.
    fn push_backlog_us(&self, slot: &Slot, now: Tick) -> u64 {
        let push_backlog_us = Tick(self.local(slot).theoretical_push_at.load(Relaxed)).since_us(now);
        // A larger value is impossible unless the clock was set back.
        if push_backlog_us > 2 * PUSH_BURST * PUSH_INTERVAL_US { 0 } else { push_backlog_us }
    }

    /// Pushes all waiting slots that the push rate allows. Returns when the next slot can be
    /// pushed.
    fn push_waiting(&mut self, now_us: u64, send: &mut impl FnMut(Record)) -> Option<u64> {
        let (mut waiting, mut next) = (std::mem::take(&mut self.waiting), None);
        waiting.retain(|index| {
            let slot = self.counters().table.slot(*index);
            let push_delay_us = |this: &Self| {
                let push_backlog_us = this.push_backlog_us(slot, Tick::at(now_us));
                push_backlog_us.saturating_sub((PUSH_BURST - 1) * PUSH_INTERVAL_US)
            };
            let mut delay_us = push_delay_us(self);
            if delay_us == 0 {
                slot.clear_flag(PUSH_PENDING);
                self.push_slot(*index, now_us, send);
                // More requests may have arrived in the meantime.
                let is_due = slot.count().admitted >= slot.push_threshold.load(Relaxed);
                if !is_due || !slot.set_flag(PUSH_PENDING) {
                    return false;
                }
                delay_us = push_delay_us(self);
            }
            let at_us = now_us + delay_us.max(1);
            next = Some(next.map_or(at_us, |next: u64| next.min(at_us)));
            true
        });
        self.waiting = waiting;
        next
    }

    /// Sends this node's counters for a key, and starts a new epoch.
    fn push_slot(&self, index: u32, now_us: u64, send: &mut impl FnMut(Record)) {
        let slot = self.counters().table.slot(index);
        let (Some(key), Some(rule)) = (NonZeroU64::new(slot.key.load(Relaxed)), slot.rule()) else { return };
        let (now, local) = (Tick::at(now_us), self.local(slot));
        if local.key.load(Relaxed) != key.get() {
            return;
        }
        let record = self.limiter.own_record(index, key, rule, now_us);
        let unpushed = record.current.saturating_sub(slot.pushed.load(Relaxed));
        if unpushed >= RATE_REQUESTS_MIN {
            let elapsed_us = now.since_us(Tick(slot.admitted_at.load(Relaxed))).max(RATE_TIME_MIN_US);
            let rate = f64::from(unpushed) * 1e6 / elapsed_us as f64;
            #[expect(clippy::cast_possible_truncation, reason = "seven digits are enough")]
            let request_rate = local.request_rate().max(rate as f32);
            local.set_rates(local.admitted_rate().max(request_rate), request_rate);
        }
        let is_same = local.pushed_refunds.swap(record.refunds, Relaxed) == record.refunds && unpushed == 0;
        let doublings = if is_same { local.doublings.load(Relaxed) + 1 } else { 0 };
        local.doublings.store(doublings.min(DOUBLINGS_MAX), Relaxed);
        slot.pushed.store(record.current, Relaxed);
        local.pushed_at.store(now.0, Relaxed);
        let theoretical_push_us = now_us + self.push_backlog_us(slot, now) + PUSH_INTERVAL_US;
        local.theoretical_push_at.store(Tick::at(theoretical_push_us).0, Relaxed);
        send(Record { admitted_rate: local.admitted_rate(), request_rate: local.request_rate(), ..record });
        self.limiter.begin_epoch(index, rule, now_us);
    }

    /// Measures the request rates of all tracked keys, and stops tracking unused keys.
    fn measure_rates(&mut self, now_us: u64) {
        let now = Tick::at(now_us);
        let (mut tracked, mut window_totals) = (std::mem::take(&mut self.tracked), self.window_totals);
        let mut keys_to_seed = std::mem::take(&mut self.keys_to_seed);
        tracked.retain(|entry| {
            let slot = self.counters().table.slot(entry.index);
            let block = slot.block.load(Relaxed);
            if slot.key.load(Relaxed) != entry.key || self.is_unused(slot, now_us) {
                // Free the block first: the slot cannot be evicted while it is tracked.
                slot.block.store(0, Relaxed);
                self.counters().blocks.release(block);
                slot.clear_flag(TRACKED);
                keys_to_seed.extend(NonZeroU64::new(entry.key).filter(|_| slot.period().is_some()));
                return false;
            }
            self.counters().blocks.clamp_timestamps(block, now);
            self.complete_window(slot, now_us, &mut window_totals);
            update_rates(self.local(slot), slot, now);
            true
        });
        self.introduced.clear();
        tracked.iter().for_each(|entry| self.count_introduced(entry.peer));
        (self.tracked, self.window_totals, self.keys_to_seed) = (tracked, window_totals, keys_to_seed);
    }

    /// Returns the totals over all completed windows of the keys that are shared with peers.
    pub fn window_totals(&self) -> WindowTotals {
        self.window_totals
    }

    /// Adds the previous window to the totals. Each window is added once, when all peers had time
    /// to report it.
    fn complete_window(&self, slot: &Slot, now_us: u64, totals: &mut WindowTotals) {
        let Some(rule) = slot.rule() else { return };
        let (window, _) = rule.window(now_us);
        let report_delay_us = REPORT_DELAY_MAX_US.min(rule.window_us() / 2);
        let local = self.local(slot);
        if rule.window_us() - rule.remaining_us(now_us) < report_delay_us
            || local.last_completed_window.load(Relaxed) == window
        {
            return;
        }
        slot.advance_window(rule, now_us);
        local.last_completed_window.store(window, Relaxed);
        let peers = self.counters().blocks.peer_reports(slot.block.load(Relaxed), window, Tick::at(now_us));
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the counts are u32")]
        let admitted_by_peers = peers.map(|peer| peer.previous as u64).sum::<u64>();
        let admitted = u64::from(slot.previous.load(Relaxed)) + admitted_by_peers;
        totals.admitted += admitted;
        totals.excess += admitted.saturating_sub(rule.limit().into());
    }

    /// True if neither this node nor any peer still counts requests for the key.
    fn is_unused(&self, slot: &Slot, now_us: u64) -> bool {
        if let Some(rule) = slot.rule() {
            slot.advance_window(rule, now_us);
        }
        let (blocks, block) = (&self.counters().blocks, slot.block.load(Relaxed));
        let has_report_within = |time_us| blocks.has_report_within(block, time_us, Tick::at(now_us));
        // Replicated usage of a calendar period needs no sync block.
        let is_in_use = match slot.period() {
            Some(period) => {
                let can_drop_reports =
                    blocks.is_replicated(block, period) || !has_report_within(UNREPLICATED_TTL_US);
                slot.count().admitted > slot.pushed.load(Relaxed) || !can_drop_reports
            }
            None => {
                // A peer that has stopped repeats nothing, but its requests still count.
                let mut reports = blocks.peer_reports(block, slot.count().window, Tick::at(now_us));
                slot.count().admitted.saturating_add(slot.previous.load(Relaxed)) > 0
                    || slot.rule().is_some_and(Rule::has_long_window)
                        && reports.any(|report| report.current + report.previous > 0.0)
            }
        };
        !is_in_use
            && self.local(slot).request_rate() == 0.0
            && !has_report_within(KEY_TTL_US)
            && !slot.has_flag(PUSH_PENDING)
    }

    /// Sends the important counters again, in case datagrams were lost.
    fn resend(&self, now_us: u64, send: &mut impl FnMut(Record)) {
        for entry in &self.tracked {
            let slot = self.counters().table.slot(entry.index);
            let shared = slot.rule().filter(|rule| rule.scope() != Scope::Node);
            let (local, Some(rule)) = (self.local(slot), shared) else { continue };
            slot.advance_window(rule, now_us);
            let used = match rule.period() {
                // The usage of a calendar period is replicated, so a few resends are enough.
                Some(_) if local.doublings.load(Relaxed) >= DOUBLINGS_MAX => continue,
                Some(_) => slot.count().admitted,
                None => slot.count().admitted.saturating_add(slot.previous.load(Relaxed)),
            };
            // Peers that have missed a refund would refuse too much.
            let has_refund =
                local.pushed_refunds.load(Relaxed) > 0 && local.doublings.load(Relaxed) < DOUBLINGS_MAX;
            let is_important = has_refund
                || f64::from(used)
                    >= f64::from(rule.limit()) / (2.0 * PUSH_DIVISOR * f64::from(self.limiter.nodes()));
            let since_push_us = Tick::at(now_us).after_us(Tick(local.pushed_at.load(Relaxed))).unsigned_abs();
            let resend_interval_us =
                PUSH_INTERVAL_US.max((RESEND_INTERVAL_US << local.doublings.load(Relaxed)) / 2);
            let has_unpushed = slot.count().admitted > slot.pushed.load(Relaxed);
            let is_far_below =
                || self.limiter.is_far_below(rule, self.limiter.remaining_at(entry.index, rule, now_us));
            if is_important
                && since_push_us >= if has_unpushed { PUSH_INTERVAL_US } else { resend_interval_us }
                && (has_refund || !is_far_below())
            {
                self.push_slot(entry.index, now_us, send);
            }
        }
    }
}

/// Returns the time from which a push computes the request rate, if its first request has this cost.
///
/// One request is no burst, whatever it costs. Peers would expect many more, and refuse their own
/// requests. So a high cost is spread over the interval of a regular measurement.
pub(super) fn burst_start(cost: u32, now_us: u64) -> Tick {
    Tick::at(if cost < RATE_REQUESTS_MIN { now_us } else { now_us.saturating_sub(RATE_INTERVAL_US) })
}

/// True if `at_us` has been reached, or if it lies more than `interval_us` in the future because
/// the clock was set back.
fn is_due(at_us: u64, interval_us: u64, now_us: u64) -> bool {
    now_us >= at_us || at_us - now_us > interval_us
}

fn update_rates(local: &LocalState, slot: &Slot, now: Tick) {
    let elapsed_us = now.since_us(Tick(local.measured_at.load(Relaxed)));
    let count = slot.count();
    let admitted_before = local.measured_admitted.load(Relaxed);
    let admitted = match count.window == local.measured_window.load(Relaxed) {
        true => count.admitted.saturating_sub(admitted_before),
        false => count.admitted.saturating_add(slot.previous.load(Relaxed).saturating_sub(admitted_before)),
    };
    let refused = slot.refused.load(Relaxed).wrapping_sub(local.measured_refused.load(Relaxed));
    save_measurement(local, slot, now);
    if admitted == 0 && refused == 0 {
        local.set_rates(local.admitted_rate() / 4.0, 0.0);
        return;
    }
    let elapsed = elapsed_us.max(1) as f64;
    let weight = 1.0 - (-elapsed / RATE_TAU_US).exp();
    #[expect(clippy::cast_possible_truncation, reason = "seven digits are enough")]
    let smooth = |before: f32, requests: u32| {
        let rate = f64::from(requests) * 1e6 / elapsed;
        (f64::from(before) + weight * (rate - f64::from(before))) as f32
    };
    let request_rate = admitted.saturating_add(refused);
    local.set_rates(smooth(local.admitted_rate(), admitted), smooth(local.request_rate(), request_rate));
}

fn save_measurement(local: &LocalState, slot: &Slot, now: Tick) {
    let count = slot.count();
    local.measured_at.store(now.0, Relaxed);
    local.measured_admitted.store(count.admitted, Relaxed);
    local.measured_window.store(count.window, Relaxed);
    local.measured_refused.store(slot.refused.load(Relaxed), Relaxed);
}
