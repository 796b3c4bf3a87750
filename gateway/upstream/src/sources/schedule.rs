//! Decides when a name is resolved again: after its TTL, after the upstreams' `dns_refresh`, or
//! when an address of the name fails.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use base::backoff::jitter;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until, timeout_at},
};

/// The minimum time between two queries for a name.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Limits the time between the queries for a name, until it is dropped.
pub(crate) type IntervalLimit = Arc<()>;

/// The schedule of the queries for one name.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    /// The `dns_refresh` of the upstreams that use the name.
    limits: Mutex<BTreeMap<Duration, Weak<()>>>,
    /// True if a failure was reported since the last query began.
    has_failure: AtomicBool,
    wake: Notify,
}

impl Schedule {
    /// Requests a query as soon as possible. Only the first call after a query wakes the thread.
    pub(crate) fn report_failure(&self) {
        // Read before writing, to avoid invalidating the cache line on other cores.
        if self.has_failure.load(Relaxed) {
            return;
        }
        let was_reported = self.has_failure.swap(true, Relaxed);
        if !was_reported {
            self.wake.notify_one();
        }
    }

    /// Returns `true` if a failure was reported since the last call.
    pub(super) fn take_failure(&self) -> bool {
        self.has_failure.swap(false, Relaxed)
    }

    /// Limits the time between two queries to `interval`.
    pub(crate) fn limit_interval(&self, interval: Duration) -> IntervalLimit {
        let current = self.interval_max();
        if current.is_some_and(|current| interval < current) {
            self.wake.notify_one();
        }

        // Upstreams with the same interval share one guard.
        let mut limits = self.limits.lock();
        let limit = limits
            .get(&interval)
            .and_then(Weak::upgrade)
            .unwrap_or_default();
        limits.insert(interval, Arc::downgrade(&limit));
        limit
    }

    /// Returns the shortest limit that is still in use, and removes the unused limits.
    fn interval_max(&self) -> Option<Duration> {
        let mut limits = self.limits.lock();
        limits.retain(|_, limit| limit.strong_count() > 0);
        limits.keys().next().copied()
    }

    /// Waits until the next query is due, at most until `delay` after the `last` query began.
    pub(super) async fn wait(&self, last: Instant, delay: Duration) {
        sleep_until(last + INTERVAL_MIN).await;
        let delay = jitter(delay.min(self.interval_max().unwrap_or(INTERVAL_MIN)));
        let _ = timeout_at(last + delay, self.wake.notified()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_interval_of_the_current_upstreams_counts() {
        let schedule = Schedule::default();
        let [_long, short, same] =
            [60, 2, 2].map(|s| schedule.limit_interval(Duration::from_secs(s)));
        drop(short);
        assert_eq!(schedule.interval_max(), Some(Duration::from_secs(2)));
        drop(same);
        assert_eq!(schedule.interval_max(), Some(Duration::from_secs(60)));
    }
}
