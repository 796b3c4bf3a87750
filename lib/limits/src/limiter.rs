//! The interface for workers: admits requests, and corrects their costs.
//!
//! A request is counted in one of three ways:
//!
//! - [`Limiter::acquire`] *charges* its cost. This node decides alone.
//! - [`Limiter::hold`] *holds* its cost until the request ends. The request may have to wait while
//!   the peers are asked whether their own holds still exist.
//! - [`Limiter::reserve`] holds a large cost, and waits unless the peers have left room for it.
//!
//! A ban counts only the requests that fail: see `limiter/failures.rs`.
//!
//! The limiter does no IO. It queues changed keys and waiting requests for the
//! [`Pusher`](crate::Pusher), which *pushes* this node's counts to the peers.
//!
//! A request under a rate limit takes these steps, and waits only for the first three:
//!
//! - `policies/limits/src/rate_limit/charging.rs` finds each limit's key and cost, and calls
//!   [`Limiter::acquire`].
//! - `counter.rs` decides. If the cost fits, it is added to the key's log.
//! - If a push is due, `update` queues the key, and wakes the gossip task.
//! - That task (`node/src/cluster/counters.rs`) sends the datagrams of `Pusher::poll`.
//! - Each peer calls `Pusher::receive`, and so `Limiter::merge`.
//!
//! Holds go through `policies/limits/src/reservation.rs`, and may wait for
//! `pusher/reservation_round.rs`. `node/src/tasks/quotas.rs` commits quotas to Raft.

mod failures;
mod stored;

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, VecDeque},
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::{Mutex, RwLock};

pub use self::failures::Standing;
use crate::{
    Decision, Evictions, Key, KeyName, NodeBoot, Receipt, Request, Rule, Scope, ShortNodeId,
    Shortage, Timestamp, UsageStore,
    counter::{Charging, Context, Counter, HoldSize, PAUSE, Priority},
    log::Kind,
    table::{self, Table},
    wire::Record,
};

/// Watched keys are due at multiples of this time, in microseconds, so their rests share datagrams.
const WATCH_TICK_US: u64 = 400_000;

/// The settings of a limiter.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    /// The number of keys that the limiter counts at one time. With more, it evicts some.
    pub keys: usize,
    /// A random number. It must differ between processes.
    pub seed: u64,
}

/// Receives the decision about a request that waits for the peers. Called on the pusher's thread.
pub trait Waiter: Send {
    /// Delivers the decision.
    fn decide(self: Box<Self>, decision: Decision);

    /// True if the client has left. The request then gets no decision, and is not counted.
    fn is_cancelled(&self) -> bool {
        false
    }
}

impl<F: FnOnce(Decision) + Send> Waiter for F {
    fn decide(self: Box<Self>, decision: Decision) {
        self(decision);
    }
}

/// A request that waits for the peers.
pub(crate) struct WaitingRequest {
    pub(crate) request: Request,
    pub(crate) arrived_at: Timestamp,
    pub(crate) waiter: Box<dyn Waiter>,
}

/// How a record has arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Datagram,
    /// The record does not show under which rule its entries were admitted.
    Snapshot,
}

/// The effect of a record on the usage of its key.
#[derive(Debug, Default)]
pub(crate) struct MergeEffect {
    /// How much the usage has grown.
    pub(crate) growth: u64,
    /// The part of the growth that exceeds the limit.
    pub(crate) excess: u64,
}

/// The work that waits for the pusher. Aligned to a cache line, to avoid false sharing with the
/// fields of the limiter that each request reads.
#[derive(Default)]
#[repr(align(64))]
pub(crate) struct Queues {
    /// Keys to push with [`Priority::Urgent`].
    pub(crate) urgent: VecDeque<Key>,
    /// Keys to push with [`Priority::Bulk`].
    pub(crate) bulk: VecDeque<Key>,
    /// Keys with a rest, by the time of the next look at them.
    pub(crate) watched: BinaryHeap<Reverse<(Timestamp, Key)>>,
    /// Requests for which the peers must be asked.
    pub(crate) waiting: Vec<WaitingRequest>,
}

impl Queues {
    pub(crate) fn has_pushes(&self) -> bool {
        !self.urgent.is_empty() || !self.bulk.is_empty()
    }

    /// Frees memory, but keeps room for twice the keys.
    fn shrink(&mut self) {
        self.urgent.shrink_to(2 * self.urgent.len());
        self.bulk.shrink_to(2 * self.bulk.len());
        self.watched.shrink_to(2 * self.watched.len());
    }
}

/// Counts requests by key, and compares them with their limits. All threads share one limiter.
///
/// A thread that holds the lock of a shard may take any other lock, but never the other way round.
pub struct Limiter {
    /// See [`Settings::seed`].
    pub(crate) seed: u64,
    pub(crate) table: Table,
    pub(crate) queues: Mutex<Queues>,
    /// Provides the stored usage of quotas.
    store: RwLock<Option<Box<dyn UsageStore>>>,
    /// The number of reachable nodes, including this one.
    pub(crate) nodes: AtomicU32,
    /// True if the cluster has other members, reachable or not.
    pub(crate) has_peers: AtomicBool,
    /// True if this node reaches no majority of the voters.
    pub(crate) is_isolated: AtomicBool,
    /// The number of pushes that the pusher has sent.
    pub(crate) pushes: AtomicU64,
    /// The sum of all jumps of the wall clock, in microseconds. See [`Self::step_clock`].
    clock_steps_us: AtomicI64,
    wake_pusher: Box<dyn Fn() + Send + Sync>,
}

impl fmt::Debug for Limiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Limiter")
            .field("nodes", &self.nodes)
            .finish_non_exhaustive()
    }
}

impl Limiter {
    /// Creates a limiter without counts and without peers. It calls `wake_pusher` when its
    /// [`Pusher`](crate::Pusher) must be polled ahead of the schedule.
    pub fn new(settings: Settings, wake_pusher: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            seed: settings.seed,
            table: Table::new(settings.keys),
            queues: Mutex::default(),
            store: RwLock::default(),
            nodes: AtomicU32::new(1),
            has_peers: AtomicBool::new(false),
            is_isolated: AtomicBool::new(false),
            pushes: AtomicU64::new(0),
            clock_steps_us: AtomicI64::new(0),
            wake_pusher: Box::new(wake_pusher),
        })
    }

    /// Charges a request to a rate limit or quota, if it fits according to this node's counts.
    pub fn acquire(&self, request: Request, now: Timestamp) -> Decision {
        self.charge(request, Charging::OnAdmission, now)
    }

    /// Like [`Self::acquire`], for a key that many clients share. Its excess creates no debt.
    pub fn acquire_shared(&self, request: Request, now: Timestamp) -> Decision {
        self.charge(request, Charging::Shared, now)
    }

    fn charge(&self, request: Request, charging: Charging, now: Timestamp) -> Decision {
        let context = self.context(now);
        self.update_refreshed(request, context, |counter| {
            counter.set_charging(charging);
            counter.decide(request, Kind::Charge, context)
        })
    }

    /// Holds a permit of a concurrency limit, or a cost that the response may lower, until the
    /// receipt is settled or refunded. Unlike a charge, a hold never causes a refusal on a peer
    /// after the hold has ended or this node has become unreachable.
    ///
    /// Returns `None` if the peers must be asked first. The [`Waiter`] from `make_waiter` then gets
    /// the decision within about twice the
    /// [`RESERVATION_ROUND_TIMEOUT`](crate::RESERVATION_ROUND_TIMEOUT).
    pub fn hold(
        &self,
        request: Request,
        now: Timestamp,
        make_waiter: impl FnOnce() -> Box<dyn Waiter>,
    ) -> Option<Decision> {
        self.hold_or_wait(request, HoldSize::Small, now, make_waiter)
    }

    /// Like [`Self::hold`], for a cost that can be a large part of the limit. While all peers
    /// reply, reservations never exceed the limit, apart from the rounding of a window.
    pub fn reserve(
        &self,
        request: Request,
        now: Timestamp,
        make_waiter: impl FnOnce() -> Box<dyn Waiter>,
    ) -> Option<Decision> {
        self.hold_or_wait(request, HoldSize::Large, now, make_waiter)
    }

    /// Decides about a hold on this node if possible. Otherwise queues the request for the pusher,
    /// and returns `None`.
    fn hold_or_wait(
        &self,
        request: Request,
        size: HoldSize,
        now: Timestamp,
        make_waiter: impl FnOnce() -> Box<dyn Waiter>,
    ) -> Option<Decision> {
        let context = self.context(now);
        let decision = self.update_refreshed(request, context, |counter| {
            counter.decide_hold(request, size, context)
        });
        if decision.is_none() {
            let waiting = WaitingRequest {
                request,
                arrived_at: context.now,
                waiter: make_waiter(),
            };
            self.queues.lock().waiting.push(waiting);
            (self.wake_pusher)();
        }
        decision
    }

    /// Like [`Self::hold`], for a request whose wait has not ended because the pusher is
    /// stalled. The holds of peers can't be confirmed, so they don't count.
    pub fn hold_alone(&self, request: Request, now: Timestamp) -> Decision {
        let context = self.context(now);
        self.update_refreshed(request, context, |counter| {
            counter.forget_holds(|_| true);
            counter.decide(request, Kind::Hold, context)
        })
    }

    /// Returns why a request would be refused now, or `None` if it fits. Counts nothing.
    pub fn shortage(&self, request: Request, now: Timestamp) -> Option<Shortage> {
        let context = self.context(now);
        self.update_refreshed(request, context, |counter| {
            counter.shortage(request.cost, context)
        })
    }

    /// Returns the known usage of a request's key, including the stored usage. Counts nothing, and
    /// adds no key to the table.
    pub fn used(&self, request: Request, now: Timestamp) -> u64 {
        let context = self.context(now);
        let read = |counter: &mut Counter| {
            counter.refresh(request.key, request.rule, context);
            counter.used()
        };

        let mut shard = self.table.lock(request.key);
        match shard.counters.get_mut(&request.key) {
            Some(counter) => read(counter),
            None => read(&mut self.load_counter(request.key, request.rule)),
        }
    }

    /// Replaces the cost of an admitted request by its final cost, even if that exceeds the limit.
    /// An additional cost counts from `now`. A request from before a reset gets no refund.
    pub fn settle(&self, receipt: Receipt, cost: u32, now: Timestamp) {
        self.settle_with_context(receipt, cost, self.context(now));
    }

    /// Makes the cost of an admitted request final, without changing the cost.
    pub fn confirm(&self, receipt: Receipt) {
        // A charge is final already.
        if receipt.entry.kind() == Kind::Hold {
            self.settle_with_context(
                receipt,
                receipt.request.cost,
                self.context_at_admission(receipt),
            );
        }
    }

    /// Takes back the whole cost of an admitted request.
    pub fn refund(&self, receipt: Receipt) {
        self.settle_with_context(receipt, 0, self.context_at_admission(receipt));
    }

    /// Returns the context at the time at which a request was admitted. A settlement without an
    /// additional cost can use it, so that the caller need not read the clock.
    fn context_at_admission(&self, receipt: Receipt) -> Context {
        // The wall clock is unknown here. A settlement uses it only when it sweeps the table, where
        // the epoch is harmless: no calendar period is over, and the time of the last eviction
        // stays.
        let unknown_clock = Timestamp::EPOCH;
        Context {
            now: receipt.at,
            ..self.context(unknown_clock)
        }
    }

    fn settle_with_context(&self, receipt: Receipt, cost: u32, context: Context) {
        let Request { key, rule, .. } = receipt.request;
        self.update(key, rule, context, |counter| {
            counter.settle(receipt, cost, context)
        });
    }

    /// Sets the name that reports show for a key. Does nothing if the key is not counted.
    pub fn set_name(&self, key: Key, name: KeyName) {
        let mut shard = self.table.lock(key);
        if let Some(counter) = shard.counters.get_mut(&key) {
            self.table.consumers.remove(key, counter.name.as_ref());
            self.table.consumers.insert(key, &name);
            counter.name = Some(name);
        }
    }

    /// Tells the limiter that the clock has jumped from `from` to `to`. Requests keep their age.
    pub fn step_clock(&self, from: Timestamp, to: Timestamp) {
        // The step is negative if the clock was set back.
        let step_us = to.as_micros().wrapping_sub(from.as_micros()).cast_signed();
        self.clock_steps_us.fetch_add(step_us, Relaxed);
    }

    /// Returns the number of reachable nodes, including this one.
    pub fn nodes(&self) -> u32 {
        self.nodes.load(Relaxed)
    }

    /// True if this node reaches no majority of the voters.
    pub fn is_isolated(&self) -> bool {
        self.is_isolated.load(Relaxed)
    }

    /// Returns how many keys were evicted, and when.
    pub fn evictions(&self) -> Evictions {
        self.table.evictions()
    }

    /// Frees the memory of expired keys. Call it at intervals: a call visits only a few thousand
    /// keys that are still in use, and the next call continues after them.
    pub fn free_expired(&self, now: Timestamp) {
        self.table.sweep_next(self.context(now));
        self.queues.lock().shrink();
    }

    /// Returns the context of a decision, given the wall clock.
    pub(crate) fn context(&self, wall_clock: Timestamp) -> Context {
        let now_us = wall_clock
            .as_micros()
            .saturating_sub_signed(self.clock_steps_us.load(Relaxed));
        Context {
            now: Timestamp::from_micros(now_us),
            wall_clock,
            nodes: self.nodes(),
            seed: self.seed,
        }
    }

    /// Merges a record of the boot `from`, which it wrote at `sent_at` by its own clock.
    pub(crate) fn merge(
        &self,
        from: NodeBoot,
        record: &Record,
        sent_at: Timestamp,
        origin: Origin,
        context: Context,
    ) -> MergeEffect {
        let mut entries = record.entries(from, sent_at, context);
        if record.rule.period().is_some() {
            // The store may have the count of an old boot only as part of a sum.
            let stored = self.stored(record.key).unwrap_or_default();
            entries.retain(|entry| entry.is_hold() || !stored.is_summed(entry.boot()));
        }

        // A limit per node ignores the counts of peers, but not the counts of this node's earlier
        // processes.
        let applies_to_this_node =
            from.node == ShortNodeId::LOCAL || record.rule.scope() == Scope::Cluster;
        if entries.is_empty() || !applies_to_this_node || !record.rule.is_valid() {
            return MergeEffect::default();
        }

        // Expired entries don't justify a new counter. An existing counter still needs them: it may
        // have an older version of an entry, with a later time and without a refund.
        let window = record.rule.window().unwrap_or(Duration::MAX);
        let is_expired = entries.iter().all(|entry| entry.at + window <= context.now);
        if is_expired && !self.has_counter(record.key) {
            return MergeEffect::default();
        }

        self.update(record.key, record.rule, context, |counter| {
            // The record was counted before or after a reset that only one of the nodes has
            // applied.
            if record.resets != counter.resets {
                return MergeEffect::default();
            }

            // Expire old entries first, so that their removal does not hide the growth.
            counter.refresh(record.key, record.rule, context);
            let used_before = counter.log.used();
            for entry in entries {
                if entry.is_hold() {
                    counter.set_charging(Charging::OnResponse);
                }
                counter.log.merge(entry);
            }
            counter.discard_late(record.key, context);
            if origin == Origin::Snapshot && counter.log.used() > used_before {
                counter.forgive_excess(context.now);
            }

            let growth = counter.log.used().saturating_sub(used_before);
            MergeEffect {
                growth,
                excess: counter.take_new_excess(context.now).min(growth),
            }
        })
    }

    fn has_counter(&self, key: Key) -> bool {
        let shard = self.table.lock(key);
        shard.counters.contains_key(&key)
    }

    /// Like [`Self::update`], but first applies the rule and the time to the counter.
    pub(crate) fn update_refreshed<T>(
        &self,
        request: Request,
        context: Context,
        change: impl FnOnce(&mut Counter) -> T,
    ) -> T {
        self.update(request.key, request.rule, context, |counter| {
            counter.refresh(request.key, request.rule, context);
            change(counter)
        })
    }

    /// Changes the counter of a key, and queues a push if one is due. A new counter gets `rule`,
    /// and the stored usage of the key.
    pub(crate) fn update<T>(
        &self,
        key: Key,
        rule: Rule,
        context: Context,
        change: impl FnOnce(&mut Counter) -> T,
    ) -> T {
        let mut guard = self.table.lock(key);
        // Reborrow, so that the fields of the shard can be borrowed separately.
        let shard = &mut *guard;
        let counter = shard.counters.entry(key).or_insert_with(|| {
            let counter = self.load_counter(key, rule);
            shard.used_slots += table::slots(&counter);
            Box::new(counter)
        });

        // Only growth is accounted here. The next sweep of the shard recounts all slots.
        let slots_before = table::slots(counter);
        let result = change(counter);
        shard.used_slots += table::slots(counter).saturating_sub(slots_before);

        // The usage of a quota must outlive this process.
        if rule.period().is_some() {
            shard.unstored.insert(key);
        }

        let mut must_wake = false;
        if counter.is_push_due(context) {
            let priority = counter.push.next_priority();
            must_wake = self.queue_push(key, counter, priority);
        } else if !counter.push.is_watched && counter.has_rest() {
            must_wake = self.watch(key, counter);
        }
        self.table.make_room(shard, context);
        drop(guard);

        if must_wake {
            (self.wake_pusher)();
        }
        result
    }

    /// Schedules a look at a key with a rest. Returns true if the caller must wake the pusher.
    pub(crate) fn watch(&self, key: Key, counter: &mut Counter) -> bool {
        if !self.has_peers.load(Relaxed) {
            return false;
        }

        let paused_at_us = (counter.push.active_at + PAUSE).as_micros();
        let due_us = paused_at_us.checked_next_multiple_of(WATCH_TICK_US);
        let due_at = Timestamp::from_micros(due_us.unwrap_or(paused_at_us));

        let mut queues = self.queues.lock();
        let is_first = queues
            .watched
            .peek()
            .is_none_or(|Reverse((first, _))| due_at < *first);
        // Evicted keys stay in the queue, so it could outgrow the table.
        if queues.watched.len() < self.table.capacity() {
            queues.watched.push(Reverse((due_at, key)));
            counter.push.is_watched = true;
        }
        is_first
    }

    /// Queues all rests for a push, without waiting for a pause. Call this before the node leaves,
    /// and wait while [`Self::has_pushes`].
    pub fn flush(&self) {
        let watched = std::mem::take(&mut self.queues.lock().watched);
        for Reverse((_, key)) in watched {
            let mut shard = self.table.lock(key);
            if let Some(counter) = shard.counters.get_mut(&key) {
                counter.push.is_watched = false;
                if counter.has_rest() {
                    self.queue_push(key, counter, Priority::Bulk);
                }
            }
        }
        (self.wake_pusher)();
    }

    /// True if keys wait for their push.
    pub fn has_pushes(&self) -> bool {
        self.queues.lock().has_pushes()
    }

    /// Queues a key for a push. Returns true if the queues were empty, so that the caller must wake
    /// the pusher.
    pub(crate) fn queue_push(&self, key: Key, counter: &mut Counter, priority: Priority) -> bool {
        // `None` is less than any priority. A key is queued again only with a higher priority.
        let is_already_queued = counter.push.queued >= Some(priority);
        if is_already_queued || !self.has_peers.load(Relaxed) {
            return false;
        }

        let mut queues = self.queues.lock();
        let was_idle = !queues.has_pushes();
        let queue = match priority {
            Priority::Urgent => &mut queues.urgent,
            Priority::Bulk => &mut queues.bulk,
        };
        // Evicted keys stay in the queue, so it could outgrow the table.
        if queue.len() < self.table.capacity() {
            queue.push_back(key);
            counter.push.queued = Some(priority);
        }
        was_idle
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{PolicyId, Timeframe, log::Entry};

    const NOW: Timestamp = Timestamp::from_secs(1_000);

    fn limiter() -> Arc<Limiter> {
        Limiter::new(Settings { keys: 16, seed: 0 }, || {})
    }

    fn per_minute(limit: u32, scope: Scope) -> Rule {
        let length_ms = 60_000;
        Rule::new(
            limit,
            Timeframe::Window { length_ms, scope },
            PolicyId::default(),
        )
        .unwrap()
    }

    #[test]
    fn a_record_of_a_peer_adds_no_key_if_it_is_invalid_expired_or_for_one_node() {
        let peer = NodeBoot {
            node: ShortNodeId::from_id(2),
            started_at: NOW,
        };
        let entry = Entry {
            cost: 1,
            ..Entry::for_boot(peer)
        };
        let valid = per_minute(9, Scope::Cluster);
        for (rule, delay_s, is_added) in [
            (valid, 59, true),
            (valid, 60, false),
            (valid.raised_to(Rule::LIMIT_MAX + 1), 0, false),
            (per_minute(9, Scope::Node), 0, false),
        ] {
            let limiter = limiter();
            let record = Record::new(
                Key::MIN,
                &Counter::new(rule),
                &[entry],
                limiter.context(NOW),
            );
            let context = limiter.context(NOW + Duration::from_secs(delay_s));
            limiter.merge(peer, &record, NOW, Origin::Datagram, context);
            assert_eq!(
                limiter.has_counter(Key::MIN),
                is_added,
                "{rule:?} {delay_s}"
            );
        }
    }

    #[test]
    fn the_queues_of_a_stalled_pusher_do_not_outgrow_the_table() {
        let limiter = limiter();
        limiter.has_peers.store(true, Relaxed);
        for (number, cost) in (1..=200).zip([1, 1_000].into_iter().cycle()) {
            // A small cost waits for a pause, and a large one is pushed at once.
            let request = Request {
                key: Key::new(number).unwrap(),
                rule: per_minute(1_000, Scope::Cluster),
                cost,
            };
            limiter.acquire(request, NOW);
        }

        let queues = limiter.queues.lock();
        let capacity = limiter.table.capacity();
        assert_eq!([queues.watched.len(), queues.bulk.len()], [capacity; 2]);
    }

    #[test]
    fn expired_keys_free_their_memory_with_limited_work_for_the_others() {
        let limiter = Limiter::new(
            Settings {
                keys: 20_000,
                seed: 0,
            },
            || {},
        );
        let add_keys = |numbers: std::ops::Range<u64>, now: Timestamp| {
            for number in numbers {
                let request = Request {
                    key: Key::new(number).unwrap(),
                    rule: per_minute(9, Scope::Cluster),
                    cost: 1,
                };
                limiter.acquire(request, now);
            }
        };
        let sum = |read: fn(&table::Shard) -> usize| -> usize {
            let shards = limiter.table.shards().iter();
            shards.map(|shard| read(&shard.lock())).sum()
        };
        let after = |seconds: u64| NOW + Duration::from_secs(seconds);
        add_keys(1..8_001, NOW);
        add_keys(8_001..18_001, after(50));

        limiter.free_expired(after(90));
        assert!((12_000..18_000).contains(&sum(|shard| shard.counters.len())));
        limiter.free_expired(after(90));
        limiter.free_expired(after(90));
        assert_eq!(sum(|shard| shard.counters.len()), 10_000);

        limiter.free_expired(after(150));
        assert_eq!(sum(|shard| shard.counters.capacity()), 0);
    }
}
