//! The counters of all keys, in shards with one lock each.
//!
//! The capacity is measured in *slots*. A key takes one slot, or several if it has many entries.
//!
//! A shard sweeps its idle keys when it has doubled, so the work is proportional to the requests.
//! If that frees too few slots, the shard evicts keys. [`Table::sweep_next`] frees the memory of
//! shards that no longer grow.
//!
//! A key takes one more slot for every 20 entries in its log.

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    hash::{BuildHasherDefault, Hasher},
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use base::random::{mix_bits, scaled};
use parking_lot::{Mutex, MutexGuard};

use crate::{
    Key, PolicyId, Timestamp,
    consumers::ConsumerIndex,
    counter::{Context, Counter},
};

/// The target number of keys in a shard. A sweep visits all of them while it holds the lock.
const SHARD_KEYS: usize = 1_024;
/// The number of entries that fit into one slot.
const ENTRIES_PER_SLOT: usize = 20;
/// A shard with fewer used slots than this does not look for idle keys.
const SWEEP_AT_MIN: usize = 16;
/// [`Table::sweep_next`] ends once it has visited this many keys that are still in use.
const KEPT_KEYS_MAX: usize = 4_096;
/// A full shard frees its capacity divided by this at once.
const EVICTION_DIVISOR: usize = 16;

/// The keys that a node has forgotten because its table was full.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Evictions {
    /// The number of keys since the start of the process.
    pub keys: u64,
    /// When keys were last evicted. The Unix epoch if none were.
    pub last_at: Timestamp,
    /// The policy that had the largest number of keys at that time.
    pub policy: PolicyId,
}

#[derive(Debug)]
pub(crate) struct Table {
    shards: Box<[Mutex<Shard>]>,
    /// The capacity of each shard, in slots.
    shard_slots: usize,
    evictions: Mutex<Evictions>,
    /// The number of shards that [`Self::sweep_next`] has swept.
    swept_shards: AtomicUsize,
    pub(crate) consumers: ConsumerIndex,
}

/// Aligned to a cache line, to avoid false sharing between shards.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct Shard {
    pub(crate) counters: HashMap<Key, Box<Counter>, BuildHasherDefault<KeyHasher>>,
    /// The keys of quotas that may have counts which the store lacks.
    pub(crate) unstored: HashSet<Key, BuildHasherDefault<KeyHasher>>,
    /// The sum of the [`slots`] of all counters, or more.
    pub(crate) used_slots: usize,
    /// The shard removes its idle keys once it uses more slots than this.
    sweep_at: usize,
}

/// Returns the number of slots that a counter takes.
pub(crate) fn slots(counter: &Counter) -> usize {
    counter.log.capacity().div_ceil(ENTRIES_PER_SLOT).max(1)
}

impl Table {
    /// Creates a table for at least this many keys. It allocates their memory when they come.
    pub(crate) fn new(keys: usize) -> Self {
        let shards = keys.div_ceil(SHARD_KEYS).max(1);
        let shard_keys = keys.div_ceil(shards);
        Self {
            shards: (0..shards).map(|_| Mutex::default()).collect(),
            // Shards don't fill evenly.
            shard_slots: shard_keys + shard_keys / 4,
            evictions: Mutex::default(),
            swept_shards: AtomicUsize::new(0),
            consumers: ConsumerIndex::default(),
        }
    }

    /// Returns the maximum number of keys.
    pub(crate) fn capacity(&self) -> usize {
        self.shards.len() * self.shard_slots
    }

    /// Locks the shard of a key.
    pub(crate) fn lock(&self, key: Key) -> MutexGuard<'_, Shard> {
        // Invert the key, so that the shard is independent of the hash that the shard's map uses.
        let index = scaled(mix_bits(!key.get()), self.shards.len() as u64);
        self.shards[usize::try_from(index).unwrap_or_default()].lock()
    }

    /// Returns all shards. Lock one at a time, because requests wait for it.
    pub(crate) fn shards(&self) -> &[Mutex<Shard>] {
        &self.shards
    }

    pub(crate) fn evictions(&self) -> Evictions {
        *self.evictions.lock()
    }

    /// Removes idle keys if the shard has grown enough, and evicts keys if it is still full.
    pub(crate) fn make_room(&self, shard: &mut Shard, context: Context) {
        if shard.used_slots <= shard.sweep_at {
            return;
        }
        shard.sweep(context, &self.consumers);

        let slots_after_eviction = self.shard_slots - self.shard_slots / EVICTION_DIVISOR;
        if shard.used_slots > slots_after_eviction {
            let candidates = shard.eviction_order();
            let keys = shard.evict(&candidates, slots_after_eviction, &self.consumers);

            let mut evictions = self.evictions.lock();
            evictions.keys += keys;
            // The context of a refund has the Unix epoch as its clock, which must not lower the
            // time.
            evictions.last_at = evictions.last_at.max(context.wall_clock);
            evictions.policy = candidates[0].policy;
        }
        self.plan_sweep(shard);
    }

    /// Sweeps the shards in turn, and frees their spare memory. An idle key is visited only once,
    /// and the work for the other keys has a limit.
    pub(crate) fn sweep_next(&self, context: Context) {
        let mut kept_keys = 0;
        for _ in 0..self.shards.len() {
            let index = self.swept_shards.fetch_add(1, Relaxed) % self.shards.len();
            let mut shard = self.shards[index].lock();
            shard.sweep(context, &self.consumers);
            shard.shrink();
            self.plan_sweep(&mut shard);

            kept_keys += shard.counters.len();
            if kept_keys >= KEPT_KEYS_MAX {
                return;
            }
        }
    }

    fn plan_sweep(&self, shard: &mut Shard) {
        shard.sweep_at = (2 * shard.used_slots)
            .max(SWEEP_AT_MIN)
            .min(self.shard_slots);
    }
}

/// A key that may be evicted. The order puts the most used keys of each policy first, and of
/// equally used keys the latest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    policy: PolicyId,
    /// The used part of the limit, in millionths.
    usage: Reverse<u64>,
    used_at: Reverse<Timestamp>,
    key: Key,
    slots: usize,
    /// The slots of this key and of the more used keys of its policy.
    policy_slots: usize,
}

impl Shard {
    /// Removes expired entries and idle keys, and recounts the used slots.
    fn sweep(&mut self, context: Context, consumers: &ConsumerIndex) {
        self.used_slots = 0;
        self.counters.retain(|key, counter| {
            counter.expire(context.now);
            if counter.is_idle(context) && !self.unstored.contains(key) {
                consumers.remove(*key, counter.name.as_ref());
                return false;
            }
            counter.log.shrink();
            self.used_slots += slots(counter);
            true
        });
    }

    /// Frees memory, but keeps room for twice the keys.
    fn shrink(&mut self) {
        self.counters.shrink_to(2 * self.counters.len());
        self.unstored.shrink_to(2 * self.unstored.len());
    }

    /// Returns all keys, first the least used keys of the policy that takes the most slots.
    fn eviction_order(&self) -> Vec<Candidate> {
        let mut candidates = Vec::with_capacity(self.counters.len());
        for (key, counter) in &self.counters {
            let usage = if counter.push.has_refund() && counter.push.queued.is_some() {
                // The peers must hear of a refund before its key is evicted.
                u64::MAX
            } else {
                counter.used().saturating_mul(1_000_000) / u64::from(counter.rule().limit())
            };
            let newest = counter.log.entries().last();
            candidates.push(Candidate {
                policy: counter.rule().policy(),
                usage: Reverse(usage),
                used_at: Reverse(newest.map_or(Timestamp::EPOCH, |entry| entry.at)),
                key: *key,
                slots: slots(counter),
                policy_slots: 0,
            });
        }
        candidates.sort_unstable();

        // Give each key the running total within its policy. Evicting the highest totals first
        // trims the largest policy until it is as small as the next one.
        for same_policy in candidates.chunk_by_mut(|a, b| a.policy == b.policy) {
            let mut policy_slots = 0;
            for candidate in same_policy {
                policy_slots += candidate.slots;
                candidate.policy_slots = policy_slots;
            }
        }
        candidates.sort_by_key(|candidate| Reverse(candidate.policy_slots));
        candidates
    }

    /// Evicts the first candidates, until the rest fits into `slots_max`. Returns their number.
    fn evict(
        &mut self,
        candidates: &[Candidate],
        slots_max: usize,
        consumers: &ConsumerIndex,
    ) -> u64 {
        let mut evicted = 0;
        for candidate in candidates {
            if self.used_slots <= slots_max {
                break;
            }
            if let Some(counter) = self.counters.remove(&candidate.key) {
                consumers.remove(candidate.key, counter.name.as_ref());
            }
            self.unstored.remove(&candidate.key);
            self.used_slots -= candidate.slots;
            evicted += 1;
        }
        evicted
    }
}

/// Hashes a [`Key`]. Clients can't choose keys, so this needs no secret, and a simulation repeats.
#[derive(Debug, Default)]
pub(crate) struct KeyHasher(u64);

impl Hasher for KeyHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64((*byte).into());
        }
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = mix_bits(self.0 ^ number);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
