//! A bounded cache whose keys are SHA-256 digests of tokens or requests.

use std::{
    any::Any,
    fmt,
    marker::PhantomData,
    sync::Arc,
    time::{Duration, Instant},
};

use moka::{Expiry, sync::Cache};

/// The key of a [`DigestCache`].
pub(crate) type Digest = [u8; 32];

/// A cache in which each value has its own weight and time to live.
///
/// The values are type-erased, so that moka is compiled once for all caches.
pub(crate) struct DigestCache<V> {
    entries: Cache<Digest, Entry, ahash::RandomState>,
    values: PhantomData<V>,
}

#[derive(Clone)]
struct Entry {
    value: Arc<dyn Any + Send + Sync>,
    weight: u32,
    ttl: Duration,
}

impl Entry {
    fn new(value: Arc<dyn Any + Send + Sync>, weight: usize, ttl: Duration) -> Self {
        let weight = u32::try_from(weight).unwrap_or(u32::MAX);
        Self { value, weight, ttl }
    }

    fn into_value<V: Send + Sync + 'static>(self) -> Arc<V> {
        let value = self.value.downcast();
        value.expect("a `DigestCache<V>` only stores values of type `V`")
    }
}

/// Evicts an entry when its `ttl` has passed since it was stored or replaced.
struct EntryTtl;

impl Expiry<Digest, Entry> for EntryTtl {
    fn expire_after_create(&self, _: &Digest, entry: &Entry, _: Instant) -> Option<Duration> {
        Some(entry.ttl)
    }

    fn expire_after_update(
        &self,
        _: &Digest,
        entry: &Entry,
        _: Instant,
        _: Option<Duration>,
    ) -> Option<Duration> {
        Some(entry.ttl)
    }
}

/// The result of [`DigestCache::get_or_insert_with`].
pub(crate) struct Lookup<V> {
    pub(crate) value: Arc<V>,
    /// True if this call has inserted the value.
    pub(crate) is_new: bool,
}

impl<V: Send + Sync + 'static> DigestCache<V> {
    /// Creates a cache that limits the sum of its weights to `capacity`.
    pub(crate) fn new(capacity: u64) -> Self {
        Self {
            entries: new_entries(capacity),
            values: PhantomData,
        }
    }

    pub(crate) fn get(&self, digest: &Digest) -> Option<Arc<V>> {
        self.entries.get(digest).map(Entry::into_value)
    }

    pub(crate) fn insert(&self, digest: Digest, value: Arc<V>, weight: usize, ttl: Duration) {
        self.entries.insert(digest, Entry::new(value, weight, ttl));
    }

    /// Returns the cached value, or inserts a new one with the weight 1. Of concurrent calls with
    /// the same digest, only one runs `create`.
    pub(crate) fn get_or_insert_with(
        &self,
        digest: Digest,
        ttl: Duration,
        create: impl FnOnce() -> V,
    ) -> Lookup<V> {
        let create: Box<dyn FnOnce() -> Entry> =
            Box::new(|| Entry::new(Arc::new(create()), 1, ttl));
        let entry = self.entries.entry(digest).or_insert_with(create);
        Lookup {
            is_new: entry.is_fresh(),
            value: entry.into_value().into_value(),
        }
    }

    pub(crate) fn invalidate(&self, digest: &Digest) {
        self.entries.invalidate(digest);
    }
}

fn new_entries(capacity: u64) -> Cache<Digest, Entry, ahash::RandomState> {
    Cache::builder()
        .max_capacity(capacity)
        .weigher(|_, entry: &Entry| entry.weight)
        .expire_after(EntryTtl)
        .build_with_hasher(ahash::RandomState::new())
}

/// Shows no values, because they contain credentials.
impl<V> fmt::Debug for DigestCache<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DigestCache").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn a_replaced_value_gets_its_own_time_to_live() {
        let cache = DigestCache::new(10);
        cache.insert([1; 32], Arc::new("old"), 1, HOUR);
        assert_eq!(cache.get(&[1; 32]).as_deref(), Some(&"old"));

        cache.insert([1; 32], Arc::new("new"), 1, Duration::ZERO);
        assert_eq!(cache.get(&[1; 32]), None);
    }

    #[test]
    fn the_weights_do_not_exceed_the_capacity() {
        let cache = DigestCache::new(10);
        for byte in 0..100 {
            cache.insert([byte; 32], Arc::new(byte), 5, HOUR);
        }
        cache.entries.run_pending_tasks();
        assert_eq!(cache.entries.entry_count(), 2);
    }

    #[test]
    fn only_the_first_lookup_creates_a_value() {
        let cache = DigestCache::new(10);
        let first = cache.get_or_insert_with([1; 32], HOUR, || "first");
        assert!(first.is_new);

        let second = cache.get_or_insert_with([1; 32], HOUR, || "second");
        assert!(!second.is_new);
        assert_eq!(*second.value, "first");
    }
}
