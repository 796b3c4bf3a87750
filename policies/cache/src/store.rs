//! The in-memory response store. It wraps the underlying cache crate.
//!
//! The store must stay within `cache_memory`, even if many threads replace the same pages again and
//! again, as refreshes do. `quick_cache` makes room before it adds a page. `moka` evicts later, in
//! a thread that may get no CPU time when it is needed most. Its hit ratio also falls if entries
//! have sizes or are changed with `and_compute_with`, and both are necessary here.
//!
//! Each read takes the shared lock of a shard. `quick_cache` can change a page in place, but then
//! makes no room for a larger one. So pages are replaced under the store's own locks.
//!
//! The goal for a node is at most 1.15 times `cache_memory` above its memory when empty. `cargo
//! xtask bench cache` measures this. It holds only because a page copies its headers out of the
//! connection's read buffer.

pub(crate) mod content;
pub(crate) mod entry;
pub(crate) mod fetch;

use std::{
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use ahash::RandomState;
use parking_lot::Mutex;
use quick_cache::{Lifecycle, OptionsBuilder, Weighter, sync::Cache};

use self::entry::Page;

/// The maximum number of shards, each with its own lock. A page must fit into one shard.
const SHARDS_MAX: usize = 8;
/// The minimum size of a shard, in bytes.
const SHARD_BYTES_MIN: usize = 64 << 20;
/// The number of lock stripes for page updates.
const UPDATE_LOCKS: usize = 64;

/// The key of a page.
pub(crate) type Key = Box<[u8]>;

/// The stored pages of a node.
#[derive(Debug)]
pub(crate) struct Store {
    pages: Cache<Key, PageRef, StoredBytes, RandomState, TakeEvicted>,
    /// Striped locks that serialize the updates of each page.
    update_locks: [Mutex<()>; UPDATE_LOCKS],
    hasher: RandomState,
    evictions: AtomicU64,
}

/// A page in the store.
#[derive(Debug, Clone)]
pub(crate) struct PageRef(Arc<Slot>);

#[derive(Debug)]
struct Slot {
    page: Page,
    /// The page's size when it was inserted. The cache needs the same weight on eviction.
    bytes: u64,
}

impl Deref for PageRef {
    type Target = Page;

    fn deref(&self) -> &Page {
        &self.0.page
    }
}

/// Tells the store how much memory a page needs.
#[derive(Debug, Clone)]
struct StoredBytes;

impl Weighter<Key, PageRef> for StoredBytes {
    fn weight(&self, _: &Key, page: &PageRef) -> u64 {
        page.0.bytes
    }
}

/// Collects evicted pages, so that they are freed outside the lock.
#[derive(Debug, Clone)]
struct TakeEvicted;

impl Lifecycle<Key, PageRef> for TakeEvicted {
    type RequestState = Vec<(Key, PageRef)>;

    fn on_evict(&self, evicted: &mut Self::RequestState, key: Key, page: PageRef) {
        evicted.push((key, page));
    }
}

impl Store {
    /// Creates a store for this many bytes.
    pub(crate) fn new(bytes_max: usize) -> Self {
        let shards = (bytes_max / SHARD_BYTES_MIN).clamp(1, SHARDS_MAX);
        let mut options = OptionsBuilder::new();
        // The crate would round the shard count up to a power of two, so round it down.
        options
            .shards(1 << shards.ilog2())
            .weight_capacity(bytes_max as u64);
        let options = options.build().expect("the capacity is set");
        Self {
            pages: Cache::with_options(options, StoredBytes, RandomState::new(), TakeEvicted),
            update_locks: std::array::from_fn(|_| Mutex::default()),
            hasher: RandomState::new(),
            evictions: AtomicU64::new(0),
        }
    }

    /// Returns the page with this key.
    pub(crate) fn get(&self, key: &[u8]) -> Option<PageRef> {
        self.pages.get(key)
    }

    /// Replaces the page with this key. `change` gets the current page, and returns the new one, or
    /// `None` to remove it. No other change of this key happens in between.
    pub(crate) fn update(&self, key: &[u8], change: impl FnOnce(Option<&Page>) -> Option<Page>) {
        let mut evicted = Vec::new();
        let stripe = usize::try_from(self.hasher.hash_one(key) % UPDATE_LOCKS as u64).unwrap_or(0);

        let guard = self.update_locks[stripe].lock();
        let current = self.pages.peek(key);
        match change(current.as_deref()) {
            Some(page) => {
                let bytes = (key.len() + page.bytes()) as u64;
                let page = PageRef(Arc::new(Slot { page, bytes }));
                self.pages
                    .insert_with_lifecycle(key.into(), page, &mut evicted);
            }
            None if current.is_some() => {
                self.pages.remove(key);
            }
            None => {}
        }
        // Release the lock before the old pages are freed.
        drop(guard);

        // The replaced page is in the list too.
        let evictions = evicted
            .iter()
            .filter(|(evicted_key, _)| **evicted_key != *key)
            .count();
        self.evictions.fetch_add(evictions as u64, Relaxed);
    }

    /// Returns all pages with their keys, in linear time.
    pub(crate) fn pages(&self) -> impl Iterator<Item = (Key, PageRef)> {
        self.pages.iter()
    }

    /// Returns roughly the number of bytes in use.
    pub(crate) fn bytes(&self) -> u64 {
        self.pages.weight()
    }

    /// Returns the number of pages.
    pub(crate) fn len(&self) -> u64 {
        self.pages.len() as u64
    }

    /// Returns how many pages were removed because there was no room for them.
    pub(crate) fn evictions(&self) -> u64 {
        self.evictions.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use base::clock::Timestamp;
    use cache_engine::Unstorable;

    use super::*;

    fn page() -> Option<Page> {
        Some(Page::Unstorable {
            reason: Unstorable::NoStore,
            until: Timestamp::EPOCH,
            is_for_all: true,
        })
    }

    #[test]
    fn only_pages_without_room_count_as_evictions() {
        let store = Store::new(100_000);
        for _ in 0..3 {
            store.update(b"a", |_| page());
        }
        store.update(b"a", |current| {
            assert!(current.is_some());
            None
        });
        store.update(b"a", |current| {
            assert!(current.is_none());
            None
        });
        assert_eq!((store.len(), store.bytes(), store.evictions()), (0, 0, 0));

        for number in 0_u32..1000 {
            store.update(&number.to_le_bytes(), |_| page());
            assert!(store.bytes() <= 100_000, "{} bytes", store.bytes());
        }
        assert!(store.len() > 0);
        assert_eq!(store.len() + store.evictions(), 1000);
    }

    #[test]
    fn changes_of_a_page_happen_one_after_another() {
        let store = Store::new(1_000_000);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..1000 {
                        store.update(b"a", |current| {
                            let until = match current {
                                Some(Page::Unstorable { until, .. }) => {
                                    *until + Duration::from_millis(1)
                                }
                                _ => Timestamp::from_millis(1),
                            };
                            Some(Page::Unstorable {
                                reason: Unstorable::NoStore,
                                until,
                                is_for_all: true,
                            })
                        });
                    }
                });
            }
        });

        let count = store.get(b"a").map(|page| match *page {
            Page::Unstorable { until, .. } => until.as_millis(),
            Page::Variants(_) => 0,
        });
        assert_eq!(count, Some(4000));
    }
}
