//! The counters of rate limits. The workers share them with the task that synchronises them with
//! other nodes.

use std::{num::NonZeroU64, sync::Arc};

use crossbeam_queue::ArrayQueue;
use limits::{Acquired, ConcurrencyLimit, Decision, GaugePusher, Gauges, Limiter, Pusher, Rule};
use model::Name;
use tokio::sync::Notify;

/// The maximum number of key names that wait to be fetched. Further names are dropped, and sent
/// again with a later request for the same key.
const NAMES_MAX: usize = 4_096;
/// The maximum number of keys with requests in flight. This is more than one key for each possible
/// connection.
const GAUGES_MAX: usize = 131_072;

/// The counters of rate limits. Workers count requests. One task has the [`Pushers`] and exchanges
/// the counts with other nodes.
#[derive(Debug)]
pub struct RateLimits {
    limiter: Arc<Limiter>,
    gauges: Arc<Gauges>,
    due: Notify,
    names: ArrayQueue<KeyName>,
}

/// Sends the counts of this node to other nodes, and receives theirs.
#[derive(Debug)]
pub struct Pushers {
    /// The requests counted in time windows.
    pub counts: Pusher,
    /// The requests in flight.
    pub in_flight: GaugePusher,
}

/// A readable name for the digest of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyName {
    /// The digest of the key.
    pub key: NonZeroU64,
    /// The policy that counts the requests.
    pub policy: Name,
    /// The name of the limit, if the policy has several.
    pub limit: Option<Name>,
    /// The subject of the limit, such as `consumer acme`. Empty if the policy counts all requests
    /// together.
    pub by: String,
    /// The current period, if the limit is a quota.
    pub quota: Option<QuotaPeriod>,
}

/// A period of a quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuotaPeriod {
    /// The number of the period.
    pub number: u32,
    /// The end of the period, in seconds since the Unix epoch.
    pub ends_at_s: u64,
    /// The maximum number of requests in the period.
    pub limit: u32,
}

impl RateLimits {
    /// Creates the counters, and the part that exchanges them with other nodes.
    pub fn new(settings: limits::Settings) -> (Arc<Self>, Pushers) {
        let (limiter, counts) = Limiter::new(settings);
        let (gauges, in_flight) = Gauges::new(settings.keys.min(GAUGES_MAX));
        let names = ArrayQueue::new(NAMES_MAX);
        (Arc::new(Self { limiter, gauges, due: Notify::new(), names }), Pushers { counts, in_flight })
    }

    /// Creates the counters of a node that is not in a cluster.
    pub fn standalone() -> Arc<Self> {
        Self::new(limits::Settings { keys: 10_000, shared_keys: 1, peers: 1, seed: 0 }).0
    }

    /// The counts of requests in flight.
    pub fn gauges(&self) -> &Gauges {
        &self.gauges
    }

    /// The counts of requests in time windows.
    pub fn limiter(&self) -> &Limiter {
        &self.limiter
    }

    /// Waits until the [`Pushers`] must be polled ahead of their schedule.
    pub async fn due(&self) {
        self.due.notified().await;
    }

    /// Makes [`Self::due`] return.
    pub fn wake(&self) {
        self.due.notify_one();
    }

    /// Returns the next key name that a worker has queued.
    pub fn next_name(&self) -> Option<KeyName> {
        self.names.pop()
    }

    /// True if the queue has room for another key name. Quota names may fill the whole queue,
    /// because nodes need them to agree on a count. Other names may fill a quarter.
    pub fn has_room_for_name(&self, is_quota: bool) -> bool {
        self.names.len() < if is_quota { NAMES_MAX } else { NAMES_MAX / 4 }
    }

    /// Queues the name of a key, so that it can be shown to users.
    pub fn queue_name(&self, name: KeyName) {
        // If the queue is full, the name is dropped. A later request with the same key queues it
        // again.
        let _ = self.names.push(name);
    }

    /// Counts a request of this cost if the rule permits it. `now_us` is the time since 1970.
    pub fn acquire(&self, key: NonZeroU64, rule: Rule, cost: u32, now_us: u64) -> Decision {
        self.notify_if_due(|is_due| self.limiter.acquire(key, rule, cost, now_us, is_due))
    }

    /// Counts this cost even if that exceeds the limit.
    pub fn charge(&self, key: NonZeroU64, rule: Rule, cost: u32, now_us: u64) {
        self.notify_if_due(|is_due| self.limiter.charge(key, rule, cost, now_us, is_due));
    }

    /// Counts a request that is now in flight. Returns `None` if the limit is reached.
    pub fn acquire_in_flight(&self, key: NonZeroU64, limit: ConcurrencyLimit) -> Option<Acquired> {
        self.notify_if_due(|is_due| self.gauges.acquire(key, limit, is_due))
    }

    /// Refunds a cost. `acquired_us` is the time that [`Self::acquire`] got.
    pub fn refund(&self, key: NonZeroU64, rule: Rule, cost: u32, acquired_us: u64) {
        self.notify_if_due(|is_due| self.limiter.refund(key, rule, cost, acquired_us, is_due));
    }

    /// Runs `count`, and wakes the task that owns the [`Pushers`] if `count` sets the flag.
    fn notify_if_due<T>(&self, count: impl FnOnce(&mut bool) -> T) -> T {
        let mut is_due = false;
        let result = count(&mut is_due);
        if is_due {
            self.due.notify_one();
        }
        result
    }
}
