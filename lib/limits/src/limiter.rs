//! Decides whether a request is admitted. Holds the counters of all keys of this node.

mod corrections;
pub(crate) mod escrow;
pub(crate) mod pusher;
mod small;

use std::{
    collections::HashMap,
    num::NonZeroU64,
    sync::{
        Arc, OnceLock,
        atomic::{
            AtomicBool, AtomicU32, AtomicU64,
            Ordering::{AcqRel, Acquire, Relaxed, Release},
        },
    },
};

use base::random::mix_bits;
use crossbeam_queue::ArrayQueue;
use parking_lot::Mutex;

use self::escrow::whole;
use crate::{
    EPOCH_MAX_US, Pusher,
    rule::{Rule, Scope},
    share::{KeyState, PUSH_DIVISOR, Share},
    sketch::Sketch,
    slot::{CLOCK_LAG_US_MAX, EPOCH_STALE, PUSH_PENDING, Slot, UNSHARED, step_number},
    sync_block::SyncBlocks,
    table::Table,
    time::Tick,
    timeline::{STEPS, unexpired},
};

/// The shortest time for which a ceiling applies. A record from a peer cannot end an epoch earlier.
pub(crate) const EPOCH_MIN_US: u64 = 1_000;

/// With more nodes than this, keys that are far below their limit are pushed less often. With fewer,
/// a limit of 100 leaves each node more than one unpushed request anyway.
const FEW_NODES_MAX: u32 = 12;
/// A key is far below its limit while this fraction of the limit remains.
const FAR_BELOW_REMAINING: f64 = 0.75;

/// The capacity of a limiter.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    /// The number of keys that can be counted.
    pub keys: usize,
    /// The number of keys that nodes can share at the same time.
    pub shared_keys: usize,
    /// The maximum number of peers. A peer that restarts takes a second slot for a while.
    pub peers: usize,
    /// The seed for random rounding. It must differ between nodes.
    pub seed: u64,
}

/// Whether a request may pass.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Decision {
    /// The request is admitted.
    Admit {
        /// How much more this node can admit right now.
        remaining: u32,
        /// The time in microseconds until `remaining` grows again. Known for a small limit, and for
        /// a time window of which nothing remains.
        refill_us: Option<u64>,
        /// True for the first request that this node admits in the window.
        is_first: bool,
    },
    /// The request is refused.
    Refuse {
        /// The time in microseconds after which a request of the same cost can pass, if no other
        /// request comes first.
        retry_after_us: u64,
    },
}

/// Counts requests by key and compares them with their limits. All worker threads share one
/// limiter.
#[derive(Debug)]
pub struct Limiter {
    settings: Settings,
    /// Allocated lazily, on the first counted request, so nodes without limits use no memory.
    counters: OnceLock<Counters>,
    /// The number of nodes that share the limits, including this node.
    nodes: AtomicU32,
    /// True if these nodes have no majority of the voters.
    is_isolated: AtomicBool,
    /// How often each key was reset, if at all. Requests don't read this. The pusher clears the
    /// counts of a key before it changes the number.
    pub(crate) resets: Mutex<HashMap<NonZeroU64, Resets>>,
    /// When any key was last reset, in microseconds since the Unix epoch. It spares refunds the lock.
    last_reset_us: AtomicU64,
    /// The shares of the keys with large costs.
    escrow: Mutex<escrow::Accounts>,
}

/// The resets of a key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Resets {
    pub(crate) count: u32,
    /// When this node applied the last one, in microseconds since the Unix epoch.
    at_us: u64,
}

/// The counters of a limiter.
#[derive(Debug)]
pub(crate) struct Counters {
    pub(crate) table: Table,
    pub(crate) blocks: SyncBlocks,
    sketch: Sketch,
    /// Indexes of the slots that must be pushed to the peers.
    pub(crate) push_queue: ArrayQueue<u32>,
    /// The number of slots used for calendar periods. They stay allocated until the period ends.
    period_slots: AtomicU32,
}

impl Counters {
    /// Returns the slot of a key with a calendar period. Such keys may claim half of the table.
    pub(crate) fn find_or_claim_for_period(&self, key: NonZeroU64, now: Tick) -> Option<u32> {
        let is_full = self.period_slots.load(Relaxed) as usize >= self.table.slots().len() / 2;
        if is_full { self.table.find(key) } else { self.table.find_or_claim(key, now) }
    }

    /// Records that a slot is now used for a calendar period.
    pub(crate) fn add_period(&self) {
        self.period_slots.fetch_add(1, Relaxed);
    }
}

impl Limiter {
    /// Creates a limiter without counts, and the pusher that exchanges its counters with the peers.
    /// Until [`Self::set_nodes`] is called, the limiter assumes that it has no peers.
    pub fn new(settings: Settings) -> (Arc<Self>, Pusher) {
        let limiter = Arc::new(Self {
            settings,
            counters: OnceLock::new(),
            nodes: AtomicU32::new(1),
            is_isolated: AtomicBool::new(false),
            resets: Mutex::default(),
            last_reset_us: AtomicU64::new(0),
            escrow: Mutex::default(),
        });
        let pusher = Pusher::new(limiter.clone());
        (limiter, pusher)
    }

    /// Sets how many nodes share the limits (including this node), and whether they lack a majority
    /// of the voters.
    pub fn set_nodes(&self, nodes: u32, is_isolated: bool) {
        self.nodes.store(nodes.max(1), Relaxed);
        self.is_isolated.store(is_isolated, Relaxed);
    }

    /// True if this node reaches no majority of the voters. The limiter's decisions don't depend on
    /// this.
    pub fn is_isolated(&self) -> bool {
        self.is_isolated.load(Relaxed)
    }

    /// Returns the counters, and allocates them on first use.
    pub(crate) fn counters(&self) -> &Counters {
        self.counters.get_or_init(|| Counters {
            table: Table::new(self.settings.keys),
            blocks: SyncBlocks::new(self.settings.shared_keys, self.settings.peers),
            sketch: Sketch::new(),
            push_queue: ArrayQueue::new(self.settings.shared_keys.max(1)),
            period_slots: AtomicU32::new(0),
        })
    }

    /// Returns the counters if any request was counted yet.
    pub(crate) fn counters_if_any(&self) -> Option<&Counters> {
        self.counters.get()
    }

    /// Returns the number of nodes that share the limits, including this node.
    pub fn nodes(&self) -> u32 {
        self.nodes.load(Relaxed)
    }

    /// Returns how often a key was reset, as last passed to [`Pusher::set_resets`].
    pub fn resets(&self, key: NonZeroU64) -> u32 {
        self.resets.lock().get(&key).map_or(0, |resets| resets.count)
    }

    /// Counts a request under `key` if the limit allows it. Most requests have a cost of 1.
    ///
    /// `key` is a digest of the limited client and the length of the window. It must be the same on
    /// all nodes, and it must be keyed with a secret so that clients cannot choose it. Rules with
    /// different windows or periods need different keys.
    ///
    /// Sets `wake_pusher` to true if the [`Pusher`] must be polled now.
    pub fn acquire(
        &self,
        key: NonZeroU64,
        rule: Rule,
        cost: u32,
        now_us: u64,
        wake_pusher: &mut bool,
    ) -> Decision {
        let table = &self.counters().table;
        let Some(index) = self.slot_index(key, rule, now_us) else {
            return self.acquire_without_slot(key, rule, cost, now_us);
        };
        if rule.is_small() {
            return self.acquire_small(index, rule, cost, now_us, wake_pusher);
        }
        let slot = table.slot(index);
        let ceiling = slot.ceiling.load(Relaxed);
        let Some(before) = slot.reserve(cost, ceiling) else {
            slot.refused.fetch_add(cost, Relaxed);
            slot.refused_step.store(slot.step.load(Relaxed), Relaxed);
            *wake_pusher |= self.queue_push_if_due(index, slot, slot.count().admitted);
            return Decision::Refuse { retry_after_us: self.wait_us(index, rule, cost, now_us) };
        };
        let admitted = before.admitted + cost;
        if before.admitted == slot.pushed.load(Relaxed) {
            slot.admitted_at.store(pusher::burst_start(cost, now_us).0, Relaxed);
        }
        *wake_pusher |= self.queue_push_if_due(index, slot, admitted);
        let remaining = ceiling - admitted;
        let is_used_up = remaining == 0 && rule.period().is_none();
        let refill_us = is_used_up.then(|| self.wait_us(index, rule, 1, now_us));
        Decision::Admit { remaining, refill_us, is_first: before.admitted == 0 }
    }

    /// Returns the time until `cost` fits into the limit if no other request comes first, in
    /// microseconds. All requests have expired after one window.
    fn wait_us(&self, index: u32, rule: Rule, cost: u32, now_us: u64) -> u64 {
        if rule.period().is_some() {
            return rule.remaining_us(now_us);
        }
        let starts_us: [u64; STEPS as usize] =
            std::array::from_fn(|steps| rule.step_start_us(now_us, steps as u64));
        let steps =
            starts_us.partition_point(|at_us| self.remaining_at(index, rule, *at_us) < f64::from(cost));
        rule.step_start_us(now_us, steps as u64).saturating_sub(now_us).max(1)
    }

    /// Returns how much of a limit the reported counts leave at this time. Unless the limit is small,
    /// the time may be in the future.
    pub(crate) fn remaining_at(&self, index: u32, rule: Rule, at_us: u64) -> f64 {
        let (table, (window, step)) = (&self.counters().table, rule.window(at_us));
        if rule.is_small() {
            let used = table.log(index).read(at_us).count_after(at_us.saturating_sub(rule.window_us()));
            return f64::from(rule.limit()) - f64::from(used);
        }
        let (admitted, _) = table.slot(index).counts(window);
        self.compute_share(index, rule, (window, step), admitted, Tick::at(at_us)).reported_remaining
    }

    /// Returns the slot of a key, ready for a request. `None` if the table has no room for the key.
    #[inline]
    fn slot_index(&self, key: NonZeroU64, rule: Rule, now_us: u64) -> Option<u32> {
        let (now, counters) = (Tick::at(now_us), self.counters());
        let index = match rule.period() {
            Some(_) => counters.find_or_claim_for_period(key, now),
            None => counters.table.find_or_claim(key, now),
        }?;
        self.refresh_epoch(index, rule, now_us);
        Some(index)
    }

    /// Decides by this node's own approximate count, because the table has no room for the key.
    fn acquire_without_slot(&self, key: NonZeroU64, rule: Rule, cost: u32, now_us: u64) -> Decision {
        if self.counters().sketch.acquire(key.get(), rule, f64::from(rule.limit()), cost, now_us) {
            return Decision::Admit { remaining: 0, refill_us: None, is_first: false };
        }
        Decision::Refuse { retry_after_us: rule.remaining_us(now_us) }
    }

    /// Frees the calendar-period slots for which `is_over` returns true.
    pub fn end_periods(&self, is_over: impl Fn(NonZeroU64, u32) -> bool) {
        let Some(counters) = self.counters_if_any() else { return };
        let mut left = 0;
        for slot in counters.table.slots() {
            if let (Some(key), Some(period)) = (slot.current_key(), slot.period())
                && !(is_over(key, period) && slot.release(key.get()))
            {
                left += 1;
            }
        }
        counters.period_slots.store(left, Relaxed);
    }

    /// Applies `rule` to the slot, and starts a new epoch if the rule changed or the epoch is over.
    fn refresh_epoch(&self, index: u32, rule: Rule, now_us: u64) {
        let slot = self.counters().table.slot(index);
        let previous_rule = slot.rule();
        if previous_rule != Some(rule) {
            if rule.period().is_some() && previous_rule.is_none_or(|previous| previous.period().is_none()) {
                self.counters().add_period();
            }
            if rule.is_small() && previous_rule.is_some_and(|previous| !previous.is_small()) {
                self.start_log(index, rule, now_us);
            }
            slot.set_rule(rule);
            self.begin_epoch(index, rule, now_us);
        } else if is_epoch_over(slot, rule, Tick::at(now_us), now_us) {
            self.begin_epoch(index, rule, now_us);
        }
    }

    /// Queues the slot for a push if `admitted` has reached the count at which peers must be
    /// informed. Returns true if the pusher must be woken.
    pub(crate) fn queue_push_if_due(&self, index: u32, slot: &Slot, admitted: u32) -> bool {
        admitted >= slot.push_threshold.load(Relaxed)
            && admitted > slot.pushed.load(Relaxed)
            && self.queue_push(index, slot)
    }

    /// Queues the slot for a push. Returns true if the pusher must be woken.
    fn queue_push(&self, index: u32, slot: &Slot) -> bool {
        !slot.has_flag(PUSH_PENDING)
            && slot.set_flag(PUSH_PENDING)
            && self.counters().push_queue.push(index).inspect_err(|_| slot.clear_flag(PUSH_PENDING)).is_ok()
    }

    /// Starts a new epoch: computes again how much this node may admit for the key.
    pub(crate) fn begin_epoch(&self, index: u32, rule: Rule, now_us: u64) {
        let (slot, timelines) = (self.counters().table.slot(index), self.counters().table.timelines(index));
        let epoch_start = slot.epoch_start.load(Relaxed);
        // This thread may have been suspended after it read the clock. Use the later time of the
        // thread that started the current epoch.
        let behind_us = Tick(epoch_start).since_us(Tick::at(now_us));
        let now_us = if behind_us < CLOCK_LAG_US_MAX { now_us + behind_us } else { now_us };
        let now = Tick::at(now_us);
        // Read this first, so that it is never from a later window than `window`.
        let number_before = slot.step.load(Acquire);
        let (window, step) = slot.advance_step(rule, now_us);
        let number = step_number((window, step));
        // Within a step, one thread computes the new ceiling, and the others use the old one until then.
        let is_first = slot.epoch_start.compare_exchange(epoch_start, now.0, AcqRel, Relaxed).is_ok();
        if !is_first && !is_new_step(number, number_before) {
            return;
        }
        slot.clear_flag(EPOCH_STALE);
        let admitted = slot.count().admitted;
        // Each step starts an epoch before its first request, so all requests so far are from earlier steps.
        let is_same_window = number_before.wrapping_sub(step_number((window, 0))) < STEPS;
        if is_same_window {
            timelines.advance(window, step, admitted);
        } else {
            timelines.begin(window, step);
        }
        let share = self.compute_share(index, rule, (window, step), admitted, now);
        let (ceiling, push_threshold) = if slot.has_flag(UNSHARED) {
            (f64::from(admitted) + share.reported_remaining, u32::MAX)
        } else {
            let budget = self.budget(slot, share, number, now);
            (f64::from(admitted) + budget, self.push_threshold(slot, rule, share.remaining, admitted))
        };
        slot.ceiling.store(whole(ceiling), Relaxed);
        slot.push_threshold.store(push_threshold, Relaxed);
        slot.step.store(number, Release);
    }

    /// Returns how many more requests this node may admit in the epoch of the step `number`.
    ///
    /// Shares rest on estimates, which could refuse the end of a batch that is within the limit. So
    /// they apply only after a refusal: for two time windows, or for the rest of a calendar period.
    fn budget(&self, slot: &Slot, share: Share, number: u32, now: Tick) -> f64 {
        if number.wrapping_sub(slot.refused_step.load(Relaxed)) > 2 * STEPS {
            return share.reported_remaining;
        }
        let is_split = share.weight < 1.0 && share.remaining >= 1.0;
        share.budget + if is_split { self.random_rounding(slot, now) } else { 0.0 }
    }

    /// Computes this node's share in a step of a window, in which it has admitted `admitted`.
    fn compute_share(
        &self,
        index: u32,
        rule: Rule,
        (window, step): (u32, u32),
        admitted: u32,
        now: Tick,
    ) -> Share {
        let slot = self.counters().table.slot(index);
        let blocks = &self.counters().blocks;
        let block = blocks.owned_by(slot.key.load(Relaxed), slot.block.load(Relaxed));
        // Limits of a single node ignore the peers.
        let block = if rule.scope() == Scope::Node { 0 } else { block };
        // Periods do not slide, so `previous` holds usage that no running node reports (see
        // `Slot::previous`).
        let timeline = self.counters().table.timelines(index).of_window(window.wrapping_sub(1)).load(Relaxed);
        let earlier = match rule.period() {
            Some(_) => f64::from(slot.previous.load(Relaxed)),
            None => unexpired(timeline, slot.counts(window).1.into(), step),
        };
        let state = KeyState {
            limit: rule.limit().into(),
            step,
            used: f64::from(admitted) + earlier,
            admitted_rate: f64::from(blocks.local(block).admitted_rate()) / 1e6,
            nodes: self.nodes().into(),
        };
        state.compute_share(blocks.peer_reports(block, window, now))
    }

    /// Returns the count at which the peers must be informed: when the requests admitted since the
    /// last push reach this node's part of the remainder, divided by [`PUSH_DIVISOR`].
    fn push_threshold(&self, slot: &Slot, rule: Rule, remaining: f64, admitted: u32) -> u32 {
        let nodes = f64::from(self.nodes());
        if nodes < 2.0 || rule.scope() == Scope::Node {
            return u32::MAX;
        }
        let pushed = f64::from(slot.pushed.load(Relaxed));
        // Each admitted request raises the unpushed count by one and lowers the remainder by one.
        // This is the count at which both sides are equal.
        let parts = PUSH_DIVISOR * nodes;
        let threshold = (pushed + (remaining.max(0.0) + f64::from(admitted)) / parts) / (1.0 + 1.0 / parts);
        let unpushed_min = if self.is_far_below(rule, remaining) { 2.0 } else { 1.0 };
        whole(threshold.ceil().max(pushed + unpushed_min))
    }

    /// True if so much of a limit remains in a large cluster that each node may keep one request
    /// unpushed, in both windows that count. Such a key needs no resends either. Once the key is used
    /// more, the records of the peers make this node push.
    fn is_far_below(&self, rule: Rule, remaining: f64) -> bool {
        let nodes = self.nodes();
        nodes > FEW_NODES_MAX
            && !rule.is_small()
            && remaining >= (FAR_BELOW_REMAINING * f64::from(rule.limit())).max(2.0 * f64::from(nodes))
    }

    /// Returns a number from 0 to 1 that differs in each epoch. It rounds fractions of requests up
    /// or down at random, so that the shares of all nodes add up to the limit over time.
    fn random_rounding(&self, slot: &Slot, now: Tick) -> f64 {
        let bits = mix_bits(slot.key.load(Relaxed) ^ self.settings.seed ^ u64::from(now.0) << 32);
        (bits >> 11) as f64 / (1_u64 << 53) as f64
    }
}

/// True unless the step `number` is the step of the epoch, or the clock of this thread lags behind it.
fn is_new_step(number: u32, epoch_number: u32) -> bool {
    epoch_number.wrapping_sub(number) > STEPS
}

/// True if a step has ended, the epoch is too old, a peer has reported since, or the clock was set
/// back.
fn is_epoch_over(slot: &Slot, rule: Rule, now: Tick, now_us: u64) -> bool {
    if is_new_step(step_number(rule.window(now_us)), slot.step.load(Acquire)) {
        return true;
    }
    let age_us = now.after_us(Tick(slot.epoch_start.load(Relaxed)));
    if age_us < 0 && age_us.unsigned_abs() < CLOCK_LAG_US_MAX {
        // Another thread has started a newer epoch in the meantime.
        return false;
    }
    age_us.unsigned_abs() >= EPOCH_MAX_US
        || slot.has_flag(EPOCH_STALE) && age_us.unsigned_abs() >= EPOCH_MIN_US
}
