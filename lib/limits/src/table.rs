//! A hash table of fixed size that maps keys to slots. Each key can be in either of two buckets.
//!
//! A new key goes into the emptier of its two buckets. This fills the table evenly (Azar, Broder,
//! Karlin and Upfal, "Balanced allocations", 1999), so almost all slots are used before a key finds
//! both buckets full.

use std::{
    num::NonZeroU64,
    sync::{
        OnceLock,
        atomic::{
            AtomicU32,
            Ordering::{AcqRel, Acquire, Relaxed, Release},
        },
    },
};

use crate::{
    Record,
    log::Log,
    slot::{CLAIMED, Slot},
    time::Tick,
    timeline::Timelines,
};

/// The number of slots in a bucket.
pub(crate) const BUCKET_SLOTS: usize = 8;
/// The maximum number of lookup attempts while other threads are claiming slots in the same
/// buckets. After `SPINS_MAX` attempts, the thread yields.
const TRIES_MAX: usize = 300;
const SPINS_MAX: usize = 100;

/// The result of an attempt to claim a slot.
enum ClaimResult {
    /// The key has the slot with this index.
    Claimed(u32),
    /// Both buckets are full of keys that must not be evicted.
    Full,
    /// Another thread is claiming a slot in these buckets. The lookup must be repeated.
    Retry,
}

/// A log for each slot of a bucket.
type BucketLogs = Box<[Log; BUCKET_SLOTS]>;

/// All slots. The index of a slot never changes.
#[derive(Debug)]
pub(crate) struct Table {
    slots: Box<[Slot]>,
    /// The timelines of each slot. Requests within an epoch don't touch them.
    timelines: Box<[Timelines]>,
    /// The logs of each bucket. They are allocated when the bucket gets its first small limit.
    logs: Box<[OnceLock<BucketLogs>]>,
    /// The number of refunds of each slot. Allocated for the first refund.
    refunds: OnceLock<Box<[AtomicU32]>>,
}

impl Table {
    /// Creates a table with 25 % more slots than keys, because buckets do not fill evenly.
    pub(crate) fn new(keys: usize) -> Self {
        let buckets = (keys + keys / 4).div_ceil(BUCKET_SLOTS).max(2);
        Self {
            slots: (0..buckets * BUCKET_SLOTS).map(|_| Slot::default()).collect(),
            timelines: (0..buckets * BUCKET_SLOTS).map(|_| Timelines::default()).collect(),
            logs: (0..buckets).map(|_| OnceLock::new()).collect(),
            refunds: OnceLock::new(),
        }
    }

    /// Returns all slots in the order of their indexes.
    pub(crate) fn slots(&self) -> &[Slot] {
        &self.slots
    }

    pub(crate) fn slot(&self, index: u32) -> &Slot {
        &self.slots[index as usize]
    }

    pub(crate) fn timelines(&self, index: u32) -> &Timelines {
        &self.timelines[index as usize]
    }

    /// Returns the log of the slot with this index. Only small limits use it.
    pub(crate) fn log(&self, index: u32) -> &Log {
        let index = index as usize;
        &self.logs[index / BUCKET_SLOTS].get_or_init(Box::default)[index % BUCKET_SLOTS]
    }

    /// Clears the log of the slot with this index, if it has one.
    pub(crate) fn clear_log(&self, index: usize) {
        if let Some(logs) = self.logs[index / BUCKET_SLOTS].get() {
            logs[index % BUCKET_SLOTS].clear();
        }
    }

    /// Returns the [number of refunds](Record::refunds) of the slot with this index. Read it before the
    /// counts, so that a count from before a refund never gets the new number.
    pub(crate) fn refunds(&self, index: u32) -> u32 {
        self.refunds.get().map_or(0, |refunds| refunds[index as usize].load(Acquire))
    }

    /// Changes the number of refunds of the slot with this index. Call it after the count has changed.
    pub(crate) fn update_refunds(&self, index: u32, update: impl Fn(u32) -> u32) {
        let refunds = self.refunds.get_or_init(|| self.slots.iter().map(|_| AtomicU32::new(0)).collect());
        let update = |before| Some(update(before).min(Record::REFUNDS_MAX));
        let _ = refunds[index as usize].fetch_update(AcqRel, Relaxed, update);
    }

    /// Returns the index of the slot that belongs to `key`.
    pub(crate) fn find(&self, key: NonZeroU64) -> Option<u32> {
        bucket_starts(key.get(), self.slots.len())
            .into_iter()
            .find_map(|bucket| self.find_in(bucket, key.get()))
    }

    /// Returns the index of the slot that belongs to `key`, and claims a slot if the key has none.
    /// Returns `None` if both buckets are full of keys that must not be evicted.
    pub(crate) fn find_or_claim(&self, key: NonZeroU64, now: Tick) -> Option<u32> {
        for tries in 0..TRIES_MAX {
            match self.find(key).map_or_else(|| self.claim(key.get(), now), ClaimResult::Claimed) {
                ClaimResult::Claimed(index) => return Some(index),
                ClaimResult::Full => return None,
                // Another thread was faster, possibly with the same key.
                ClaimResult::Retry if tries < SPINS_MAX => std::hint::spin_loop(),
                // The other thread was probably suspended while it claimed the slot.
                ClaimResult::Retry => std::thread::yield_now(),
            }
        }
        None
    }

    /// Claims a free slot for the key, or evicts the key with the lowest eviction cost.
    fn claim(&self, key: u64, now: Tick) -> ClaimResult {
        let [first, second] = bucket_starts(key, self.slots.len());
        let buckets =
            if self.free_slots(second) > self.free_slots(first) { [second, first] } else { [first, second] };
        let indexes = || buckets.into_iter().flat_map(|bucket| bucket..bucket + BUCKET_SLOTS);
        let keys = || indexes().map(|index| (self.slots[index].key.load(Acquire), index));
        if keys().any(|(key, _)| key == CLAIMED) {
            return ClaimResult::Retry;
        }
        let free = keys().find(|(key, _)| *key == 0);
        let cheapest = || {
            let evictable = keys()
                .filter_map(|(old_key, index)| Some((self.slots[index].eviction_cost(now)?, old_key, index)));
            evictable.min().map(|(_, old_key, index)| (old_key, index))
        };
        let Some((old_key, index)) = free.or_else(cheapest) else { return ClaimResult::Full };
        let slot = &self.slots[index];
        if slot.key.compare_exchange(old_key, CLAIMED, AcqRel, Relaxed).is_err() {
            return ClaimResult::Retry;
        }
        if keys().any(|(key, other)| key == CLAIMED && other != index) {
            // The other thread may be claiming a slot for the same key. If both threads give up,
            // both try again.
            slot.key.store(old_key, Release);
            return ClaimResult::Retry;
        }
        // Reset the slot before other threads can count in it.
        slot.reset(now);
        self.clear_log(index);
        if let Some(refunds) = self.refunds.get() {
            refunds[index].store(0, Relaxed);
        }
        let existing = [first, second].into_iter().find_map(|bucket| self.find_in(bucket, key));
        slot.key.store(if existing.is_some() { 0 } else { key }, Release);
        existing.or(u32::try_from(index).ok()).map_or(ClaimResult::Full, ClaimResult::Claimed)
    }

    fn find_in(&self, bucket: usize, key: u64) -> Option<u32> {
        let slots = &self.slots[bucket..bucket + BUCKET_SLOTS];
        let index = slots.iter().position(|slot| slot.key.load(Acquire) == key)?;
        u32::try_from(bucket + index).ok()
    }

    fn free_slots(&self, bucket: usize) -> usize {
        self.slots[bucket..bucket + BUCKET_SLOTS].iter().filter(|slot| slot.key.load(Relaxed) == 0).count()
    }
}

/// Returns the index of the first slot of each of the key's two buckets, in a table with this
/// number of slots.
pub(crate) fn bucket_starts(key: u64, slots: usize) -> [usize; 2] {
    let bucket = |hash: u64| {
        let bucket = (u128::from(hash) * (slots / BUCKET_SLOTS) as u128) >> 64;
        usize::try_from(bucket).unwrap_or_default() * BUCKET_SLOTS
    };
    // The key is already a digest. Mix its bits again for the second bucket.
    [bucket(key), bucket((key ^ (key >> 32)).wrapping_mul(0x9E37_79B9_7F4A_7C15))]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn almost_all_keys_fit_and_keep_their_slots() {
        let table = Table::new(10_000);
        let key = |number: u64| NonZeroU64::new(number.wrapping_mul(0xD1B5_4A32_D192_ED03) | 1).unwrap();
        let now = Tick::at(1_000_000);
        let taken: Vec<_> = (1..=10_000).map(|number| table.find_or_claim(key(number), now)).collect();
        let kept = (1..=10_000).zip(taken).filter(|(number, index)| {
            let found = table.find(key(*number));
            found.is_some() && found == *index
        });
        assert!(kept.count() > 9_990);
    }

    #[test]
    fn concurrent_threads_claim_one_slot_for_a_key() {
        let table = Table::new(64);
        for round in 1..2_000_u64 {
            let key = NonZeroU64::new(round.wrapping_mul(0xD1B5_4A32_D192_ED03)).unwrap();
            let now = Tick::at(round * 10_000_000_000);
            let count = || {
                for _ in 0..3 {
                    // The lookup can fail while the other thread is suspended.
                    let index =
                        std::iter::repeat_with(|| table.find_or_claim(key, now)).find_map(|index| index);
                    table.slot(index.unwrap()).add(1);
                }
            };
            std::thread::scope(|scope| {
                scope.spawn(count);
                count();
            });
            let index = table.find(key).expect("the table has room");
            assert_eq!(table.slot(index).count().admitted, 6, "round {round}");
        }
    }
}
