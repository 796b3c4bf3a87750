//! The cache of a node, which all policies of the type `cache` share.

pub(crate) mod metrics;
pub(crate) mod outcome;

use std::{
    sync::{
        Arc, OnceLock,
        mpsc::{RecvTimeoutError, Sender, channel},
    },
    time::Duration,
};

use base::clock::Timestamp;
use cache_engine::Unstorable;
use policy::{InstalledPolicies, Memory, support::Limits};
use tokio::sync::{Semaphore, mpsc};

use crate::{
    purges::{Mark, Purged, Purges},
    store::{
        Store,
        entry::{Entry, Page},
        fetch::Fetches,
    },
};

/// How often the number of purges is checked.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// Sweep all entries after this many new purges, before the oldest of them is forgotten.
const PURGES_UNCHECKED_MAX: u64 = 32_768;
/// The maximum number of concurrent background refreshes.
const REFRESHES_MAX: usize = 1024;
/// How long to remember why a response could not be stored.
const UNSTORABLE_TTL: Duration = Duration::from_secs(120);

/// The cache of a node.
#[derive(Debug)]
pub struct NodeCache {
    pub(crate) store: Store,
    /// The capacity of `store`. It is 0 if caching is off.
    pub(crate) bytes_max: u64,
    /// The policies that use the cache, for its statistics.
    pub(crate) policies: InstalledPolicies,
    pub(crate) fetches: Arc<Fetches>,
    /// The permits for background refreshes.
    pub(crate) refreshes: Arc<Semaphore>,
    /// The purges that this node knows.
    pub purges: Purges,
    /// The queue of invalidated pages to announce to other nodes. Empty outside a cluster.
    pub(crate) changed_pages: OnceLock<mpsc::Sender<Mark>>,
    /// The memory budget for all bodies: stored, arriving, and evicted but still being read.
    pub(crate) memory: Arc<Memory>,
    /// How long a request waits for the response to another request.
    pub(crate) wait_timeout: Duration,
    /// Dropping this stops the thread that removes purged entries. It starts with the first insert.
    maintenance: OnceLock<Option<Sender<()>>>,
}

/// The default cache stores nothing.
impl Default for NodeCache {
    fn default() -> Self {
        let limits = Limits {
            cache_memory: 0,
            ..Limits::default()
        };
        Self::new(&limits, InstalledPolicies::new(|_| ()))
    }
}

impl NodeCache {
    /// Creates a cache.
    pub(crate) fn new(limits: &Limits, policies: InstalledPolicies) -> Self {
        // Reserve an eighth for bodies that are still arriving or being read.
        let bytes = limits.cache_memory;
        let bytes_max = bytes - bytes / 8;
        Self {
            policies,
            store: Store::new(bytes_max),
            bytes_max: bytes_max as u64,
            changed_pages: OnceLock::new(),
            fetches: Arc::default(),
            refreshes: Arc::new(Semaphore::new(REFRESHES_MAX)),
            purges: Purges::default(),
            memory: Memory::new(bytes),
            wait_timeout: limits.cache_wait,
            maintenance: OnceLock::new(),
        }
    }

    /// True if something can be stored.
    pub(crate) fn is_on(&self) -> bool {
        self.bytes_max > 0
    }

    /// Stores a response, unless it was purged while in flight.
    pub(crate) fn insert(self: &Arc<Self>, key: &[u8], entry: Arc<Entry>) {
        if entry.check_purged(&self.purges) == Purged::Hard {
            return;
        }
        self.store.update(key, |page| {
            Some(match page {
                Some(page) => page.with(entry),
                None => Page::Variants(vec![entry]),
            })
        });
        self.maintenance.get_or_init(|| self.start_maintenance());
    }

    /// Recomputes the size of a page after its entries have grown.
    pub(crate) fn update_weight(&self, key: &[u8]) {
        self.store.update(key, |page| page.cloned());
    }

    /// Removes a response, unless it was replaced.
    pub(crate) fn remove(&self, key: &[u8], entry: &Arc<Entry>) {
        self.store.update(key, |page| page?.without(entry));
    }

    /// Remembers why a response can't be stored, unless other responses for its URL are still in
    /// use. `is_for_all` is true if the reason does not depend on the request.
    pub(crate) fn record_unstorable(
        &self,
        key: &[u8],
        reason: Unstorable,
        is_for_all: bool,
        now: Timestamp,
    ) {
        // True if the stored page must not be replaced by the new record.
        let must_keep = |page: &Page| match *page {
            Page::Variants(ref variants) => variants
                .iter()
                .any(|entry| entry.check_purged(&self.purges) != Purged::Hard),
            Page::Unstorable {
                reason: recorded,
                until,
                is_for_all: was_for_all,
            } => {
                let is_broader = was_for_all && !is_for_all && now < until;
                let is_same = recorded == reason && was_for_all == is_for_all;
                // An identical record is renewed only in the second half of its lifetime.
                let is_recent = now + UNSTORABLE_TTL / 2 < until;
                is_broader || (is_same && is_recent)
            }
        };

        // Most calls change nothing, so avoid the write lock.
        if !self.is_on() || self.store.get(key).is_some_and(|page| must_keep(&page)) {
            return;
        }
        let record = Page::Unstorable {
            reason,
            until: now + UNSTORABLE_TTL,
            is_for_all,
        };
        self.store.update(key, |page| match page {
            Some(page) if must_keep(page) => Some(page.clone()),
            _ => Some(record),
        });
    }

    /// Starts the thread that removes purged entries. It ends when the sender is dropped.
    fn start_maintenance(self: &Arc<Self>) -> Option<Sender<()>> {
        let (stop_sender, stop_receiver) = channel::<()>();
        let cache = Arc::downgrade(self);
        let run = move || {
            let mut newest_at_last_sweep = 0;
            while stop_receiver.recv_timeout(MAINTENANCE_INTERVAL) == Err(RecvTimeoutError::Timeout)
            {
                let Some(cache) = cache.upgrade() else { return };
                let newest = cache.purges.newest();
                if newest - newest_at_last_sweep >= PURGES_UNCHECKED_MAX {
                    newest_at_last_sweep = newest;
                    cache.remove_purged();
                }
            }
        };

        let thread = std::thread::Builder::new()
            .name("gateway-cache".into())
            .spawn(run);
        if let Err(error) = thread {
            tracing::error!(%error, "can't start the thread of the cache");
            return None;
        }
        Some(stop_sender)
    }

    /// Removes all purged entries.
    pub(crate) fn remove_purged(&self) {
        for (key, page) in self.store.pages() {
            for entry in page.variants() {
                if entry.check_purged(&self.purges) == Purged::Hard {
                    self.remove(&key, entry);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use cache_engine::Unstorable::{NoStore, Private, Request};

    use super::*;

    #[test]
    fn a_reason_lasts_two_minutes_and_one_request_does_not_replace_a_general_one() {
        let limits = Limits {
            cache_memory: 1 << 20,
            ..Limits::default()
        };
        let cache = NodeCache::new(&limits, InstalledPolicies::new(|_| ()));
        for (reason, is_for_all, now_s, expected) in [
            (NoStore, true, 0, (NoStore, true, 120)),
            (Private, false, 10, (NoStore, true, 120)),
            (NoStore, true, 59, (NoStore, true, 120)),
            (NoStore, true, 60, (NoStore, true, 180)),
            (Private, true, 61, (Private, true, 181)),
            (Request, false, 181, (Request, false, 301)),
            (Request, true, 182, (Request, true, 302)),
        ] {
            cache.record_unstorable(b"a", reason, is_for_all, Timestamp::from_secs(now_s));
            let Page::Unstorable {
                reason,
                is_for_all,
                until,
            } = *cache.store.get(b"a").unwrap()
            else {
                panic!("no reason is recorded");
            };
            assert_eq!((reason, is_for_all, until.as_secs()), expected, "{now_s}");
        }
    }
}
