//! Counts the requests in flight for each key on this node.
//!
//! Worker threads update the counters without a lock. [`crate::GaugePusher`] sets how many requests
//! this node may have in flight, depending on the other nodes.

pub(crate) mod pusher;

use std::{
    num::NonZeroU64,
    sync::{
        Arc, OnceLock,
        atomic::{
            AtomicBool, AtomicU32, AtomicU64,
            Ordering::{AcqRel, Acquire, Relaxed, Release},
        },
    },
};

use crossbeam_queue::ArrayQueue;

use self::pusher::{FIRST_DIVISOR, GaugePusher};
use crate::{
    Scope,
    table::{BUCKET_SLOTS, bucket_starts},
};

/// The maximum number of lookup attempts while another thread claims or frees the slot.
const TRIES_MAX: usize = 64;

/// A limit on the number of concurrent requests, and which nodes share it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConcurrencyLimit {
    limit: u32,
    scope: Scope,
}

impl ConcurrencyLimit {
    /// The maximum limit.
    pub const LIMIT_MAX: u32 = (1 << 30) - 1;

    /// Returns `None` if `limit` is 0 or too large.
    pub fn new(limit: u32, scope: Scope) -> Option<Self> {
        (1..=Self::LIMIT_MAX).contains(&limit).then_some(Self { limit, scope })
    }

    /// Returns the maximum number of concurrent requests.
    pub fn limit(self) -> u32 {
        self.limit
    }

    /// Returns which nodes share the limit.
    pub fn scope(self) -> Scope {
        self.scope
    }

    fn pack(self) -> u32 {
        self.limit << 2 | self.scope as u32
    }

    fn unpack(word: u32) -> Option<Self> {
        let scopes = [Scope::Cluster, Scope::Node];
        Self::new(word >> 2, scopes.into_iter().find(|scope| *scope as u32 == word & 3)?)
    }
}

/// The counters of requests in flight. All worker threads share them.
#[derive(Debug)]
pub struct Gauges {
    keys: usize,
    /// Allocated lazily, on the first counted request.
    table: OnceLock<GaugeTable>,
}

#[derive(Debug)]
pub(crate) struct GaugeTable {
    slots: Box<[Slot]>,
    /// Indexes of the slots that the pusher must update.
    pub(crate) queue: ArrayQueue<u32>,
}

/// The counter of one key.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct Slot {
    key: AtomicU64,
    /// The upper half is the key's tag, the lower half the number of requests in flight. The tag
    /// stops a thread from counting in a slot that another key has since claimed.
    state: AtomicU64,
    /// The packed [`ConcurrencyLimit`].
    limit: AtomicU32,
    /// How many requests this node may have in flight.
    pub(crate) allowed: AtomicU32,
    /// The count that triggers a push to the other nodes.
    pub(crate) push_threshold: AtomicU32,
    /// The number of refused requests. Wraps around.
    pub(crate) refused: AtomicU32,
    /// The number of requests in flight on the other nodes.
    pub(crate) others: AtomicU32,
    /// The slot is in the queue of the pusher.
    is_queued: AtomicBool,
    /// A request was refused since the pusher last updated the slot.
    has_refused: AtomicBool,
}

/// A request in flight. It is counted until the permit is dropped.
#[derive(Debug)]
pub struct Permit {
    gauges: Arc<Gauges>,
    index: u32,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.gauges.table().slots[self.index as usize].state.fetch_sub(1, Release);
    }
}

impl Gauges {
    /// Creates counters for this many keys, and the pusher that exchanges them with the other
    /// nodes.
    pub fn new(keys: usize) -> (Arc<Self>, GaugePusher) {
        let gauges = Arc::new(Self { keys, table: OnceLock::new() });
        let pusher = GaugePusher::new(gauges.clone());
        (gauges, pusher)
    }

    /// Counts a request as in flight. Returns `None` if the limit is reached. Sets `wake_pusher` to
    /// true if the pusher must be polled now.
    ///
    /// `key` is a digest that is keyed with a secret and is the same on all nodes. If the table is
    /// full, requests of new keys are not limited.
    pub fn acquire(
        self: &Arc<Self>,
        key: NonZeroU64,
        limit: ConcurrencyLimit,
        wake_pusher: &mut bool,
    ) -> Option<Acquired> {
        let table = self.table();
        for _ in 0..TRIES_MAX {
            let Some((index, is_new)) = table.find_or_claim(key.get()) else { break };
            let slot = &table.slots[index as usize];
            if is_new || slot.limit.load(Relaxed) != limit.pack() {
                slot.limit.store(limit.pack(), Relaxed);
                let initial_share = match limit.scope {
                    Scope::Node => limit.limit,
                    Scope::Cluster => limit.limit.div_ceil(FIRST_DIVISOR),
                };
                // If the limit of a known key changes, it cannot rise until the pusher has computed
                // the new share.
                let current_share = if is_new { u32::MAX } else { slot.allowed.load(Relaxed) };
                slot.allowed.store(initial_share.min(current_share), Relaxed);
                slot.push_threshold.store(1, Relaxed);
                *wake_pusher |= table.enqueue(index);
            }
            let (allowed, tag) = (slot.allowed.load(Relaxed), tag(key.get()));
            let add = |state: u64| (state >> 32 == tag && count(state) < allowed).then(|| state + 1);
            match slot.state.fetch_update(AcqRel, Relaxed, add) {
                Ok(before) => {
                    if count(before) + 1 >= slot.push_threshold.load(Relaxed) {
                        *wake_pusher |= table.enqueue(index);
                    }
                    return Some(Acquired::Counted(Permit { gauges: self.clone(), index }));
                }
                Err(state) if state >> 32 == tag => {
                    slot.refused.fetch_add(1, Relaxed);
                    if !slot.has_refused.swap(true, AcqRel) {
                        *wake_pusher |= table.enqueue(index);
                    }
                    return None;
                }
                // Another thread is claiming or freeing the slot.
                Err(_) => std::hint::spin_loop(),
            }
        }
        Some(Acquired::Uncounted)
    }

    /// Returns the usage of all keys with requests in flight on any node, in no particular order.
    pub fn usage(&self) -> impl Iterator<Item = GaugeUsage> + '_ {
        let slots = self.table.get().map(|table| &*table.slots).unwrap_or_default();
        slots.iter().filter_map(|slot| {
            let key = NonZeroU64::new(slot.key.load(Relaxed))?;
            let limit = slot.limit()?;
            let (in_flight, others) = (slot.count(), slot.others.load(Relaxed));
            let refused = slot.refused.load(Relaxed);
            (in_flight > 0 || others > 0).then_some(GaugeUsage { key, limit, in_flight, others, refused })
        })
    }

    pub(crate) fn table(&self) -> &GaugeTable {
        self.table.get_or_init(|| {
            let buckets = self.keys.div_ceil(BUCKET_SLOTS).max(2);
            let slots = (0..buckets * BUCKET_SLOTS).map(|_| Slot::default()).collect();
            GaugeTable { slots, queue: ArrayQueue::new(self.keys.max(1)) }
        })
    }

    pub(crate) fn table_if_any(&self) -> Option<&GaugeTable> {
        self.table.get()
    }
}

/// An admitted request.
#[derive(Debug)]
pub enum Acquired {
    /// The request is counted until the permit is dropped.
    Counted(Permit),
    /// The request is not counted, because the table is full.
    Uncounted,
}

/// The number of requests in flight for a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GaugeUsage {
    /// The digest of the key.
    pub key: NonZeroU64,
    /// The limit.
    pub limit: ConcurrencyLimit,
    /// Requests in flight on this node.
    pub in_flight: u32,
    /// Requests in flight on the other nodes, as far as this node knows.
    pub others: u32,
    /// Requests that this node refused since it started to track the key. Wraps around.
    pub refused: u32,
}

impl GaugeTable {
    pub(crate) fn slot(&self, index: u32) -> &Slot {
        &self.slots[index as usize]
    }

    /// Returns the index of the slot that belongs to `key`.
    pub(crate) fn find(&self, key: u64) -> Option<u32> {
        self.indexes(key)
            .find(|index| self.slots[*index].key.load(Acquire) == key)
            .and_then(|index| index.try_into().ok())
    }

    /// Returns the index of the slot that belongs to `key`, and whether the slot is new. Claims a
    /// slot if the key has none. Returns `None` if both buckets are full.
    fn find_or_claim(&self, key: u64) -> Option<(u32, bool)> {
        if let Some(index) = self.find(key) {
            return Some((index, false));
        }
        let index = self.indexes(key).find(|index| {
            let slot = &self.slots[*index];
            slot.key.load(Relaxed) == 0 && slot.key.compare_exchange(0, key, AcqRel, Relaxed).is_ok()
        })?;
        let slot = &self.slots[index];
        for word in [&slot.limit, &slot.allowed, &slot.push_threshold, &slot.refused, &slot.others] {
            word.store(0, Relaxed);
        }
        slot.state.store(tag(key) << 32, Release);
        // Another thread may have claimed a slot for the same key. From now on, lookups find the
        // first of the two slots. A thread that already uses the second slot continues to count
        // there, until the pusher can free it.
        let (first, index) = (self.find(key)?, u32::try_from(index).ok()?);
        if first != index && !self.free(index) {
            self.enqueue(index);
        }
        Some((first, first == index))
    }

    /// Frees the slot if it has no requests in flight. Returns true if it was freed.
    pub(crate) fn free(&self, index: u32) -> bool {
        let slot = self.slot(index);
        let empty = tag(slot.key.load(Relaxed)) << 32;
        let is_free = slot.state.compare_exchange(empty, 0, AcqRel, Relaxed).is_ok();
        if is_free {
            slot.key.store(0, Release);
        }
        is_free
    }

    /// Queues the slot for the pusher. Returns true if the pusher must be woken.
    fn enqueue(&self, index: u32) -> bool {
        let slot = self.slot(index);
        !slot.is_queued.swap(true, AcqRel)
            && self.queue.push(index).inspect_err(|_| slot.is_queued.store(false, Relaxed)).is_ok()
    }

    /// Returns the indexes of all slots in the key's two buckets.
    fn indexes(&self, key: u64) -> impl Iterator<Item = usize> {
        bucket_starts(key, self.slots.len()).into_iter().flat_map(|first| first..first + BUCKET_SLOTS)
    }
}

impl Slot {
    pub(crate) fn key(&self) -> u64 {
        self.key.load(Relaxed)
    }

    /// Returns the number of requests in flight.
    pub(crate) fn count(&self) -> u32 {
        count(self.state.load(Relaxed))
    }

    pub(crate) fn limit(&self) -> Option<ConcurrencyLimit> {
        ConcurrencyLimit::unpack(self.limit.load(Relaxed))
    }

    /// Returns true if a request was refused since the last call.
    pub(crate) fn take_has_refused(&self) -> bool {
        self.has_refused.swap(false, AcqRel)
    }

    /// Allows the slot to be queued again.
    pub(crate) fn clear_queued(&self) {
        self.is_queued.store(false, Release);
    }
}

#[expect(clippy::cast_possible_truncation, reason = "the lower half")]
fn count(state: u64) -> u32 {
    state as u32
}

/// Returns a non-zero tag derived from the key.
fn tag(key: u64) -> u64 {
    key >> 32 | 1
}
