//! Measures how long ago a majority of the cluster confirmed that this node serves the newest
//! config. Routes can reject traffic when the last confirmation is too old, instead of serving
//! requests by rules that may have been revoked.
//!
//! The age counts from the time when the confirmation was *requested*, because the reply can be
//! delayed by any length of time (C. Gray and D. Cheriton, "Leases", SOSP 1989). The clock is
//! CLOCK_BOOTTIME, which continues while the machine sleeps.

use std::{
    sync::atomic::{
        AtomicBool, AtomicU64,
        Ordering::{Acquire, Relaxed, Release},
    },
    time::Duration,
};

use rustix::time::{ClockId, clock_gettime};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// A time on CLOCK_BOOTTIME, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(u64);

impl Moment {
    /// Returns the current time.
    pub fn now() -> Self {
        let time = clock_gettime(ClockId::Boottime);
        let seconds = u64::try_from(time.tv_sec).unwrap_or_default();
        let nanos = u64::try_from(time.tv_nsec).unwrap_or_default();
        Self(seconds * 1_000 + nanos / 1_000_000)
    }
}

/// The time of the latest confirmation that this node serves the newest config.
#[derive(Debug, Default)]
pub struct ConfigFreshness {
    /// Milliseconds on CLOCK_BOOTTIME, or 0 before the first confirmation.
    confirmed_ms: AtomicU64,
    is_removed: AtomicBool,
    /// The end of the wait for the first confirmation, in milliseconds on CLOCK_BOOTTIME.
    catch_up_end_ms: AtomicU64,
    /// Cancelled by the first confirmation.
    first_confirmation: CancellationToken,
    /// Until when this node is leaving, in milliseconds on CLOCK_BOOTTIME. 0 if it stays.
    leaving_until_ms: AtomicU64,
}

impl ConfigFreshness {
    /// Records a confirmation by a majority that was requested at `sent`. This node must already
    /// serve everything that was committed at that time.
    pub fn confirm(&self, sent: Moment) {
        self.confirmed_ms.fetch_max(sent.0, Release);
        self.first_confirmation.cancel();
    }

    /// Makes [`Self::caught_up`] wait for the first confirmation, for at most `limit` from now.
    pub fn begin_catch_up(&self, limit: Duration) {
        let limit_ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        let end_ms = Moment::now().0.saturating_add(limit_ms);
        self.catch_up_end_ms.store(end_ms, Relaxed);
    }

    /// True while a node that has just started waits for its first confirmation.
    #[inline]
    pub fn is_catching_up(&self) -> bool {
        self.confirmed_ms.load(Acquire) == 0 && !self.catch_up_time_left().is_zero()
    }

    /// Returns after the first confirmation, or when the time for it is over.
    pub async fn caught_up(&self) {
        while self.is_catching_up() {
            let confirmed = self.first_confirmation.cancelled();
            if timeout(self.catch_up_time_left(), confirmed).await.is_ok() {
                return;
            }
        }
    }

    fn catch_up_time_left(&self) -> Duration {
        match self.catch_up_end_ms.load(Relaxed) {
            0 => Duration::ZERO,
            end_ms => Duration::from_millis(end_ms.saturating_sub(Moment::now().0)),
        }
    }

    /// Returns how long ago the latest confirmation was requested, or `None` before the first
    /// confirmation.
    pub fn age(&self) -> Option<Duration> {
        self.age_at(Moment::now())
    }

    fn age_at(&self, now: Moment) -> Option<Duration> {
        let confirmed_ms = self.confirmed_ms.load(Relaxed);
        (confirmed_ms != 0).then(|| Duration::from_millis(now.0.saturating_sub(confirmed_ms)))
    }

    /// True if the latest confirmation is at most this old.
    pub fn holds_for(&self, time: Duration) -> bool {
        self.age().is_some_and(|age| age <= time)
    }

    /// Records whether this node was removed from its cluster, and so gets no more changes.
    pub fn set_removed(&self, is_removed: bool) {
        self.is_removed.store(is_removed, Relaxed);
    }

    /// True if this node was removed from its cluster. A partition ends and a removal does not, so
    /// policies then act as with their strictest `on_partition`.
    pub fn is_removed(&self) -> bool {
        self.is_removed.load(Relaxed)
    }

    /// Records that this node is leaving its cluster, for the time of `lease`.
    pub fn begin_leaving(&self, lease: Duration) {
        let until_ms = Moment::now().0.saturating_add(base::clock::millis(lease));
        self.leaving_until_ms.store(until_ms, Relaxed);
    }

    /// Records that this node stays in its cluster.
    pub fn cancel_leaving(&self) {
        self.leaving_until_ms.store(0, Relaxed);
    }

    /// True if this node is about to be removed, or was removed. The cluster may then never get its
    /// further counts of quotas.
    pub fn is_leaving(&self) -> bool {
        let until_ms = self.leaving_until_ms.load(Relaxed);
        until_ms != 0 && Moment::now().0 < until_ms
    }

    /// True if a policy must not rely on the config: this node was removed, or the latest
    /// confirmation is older than `max_age`.
    pub fn is_stale(&self, max_age: Option<Duration>) -> bool {
        self.is_removed() || max_age.is_some_and(|max_age| !self.holds_for(max_age))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn catching_up_ends_with_a_confirmation_or_at_its_limit() {
        let freshness = ConfigFreshness::default();
        assert!(!freshness.is_catching_up());

        freshness.begin_catch_up(Duration::from_millis(1));
        freshness.caught_up().await;
        assert!(!freshness.is_catching_up());

        freshness.begin_catch_up(Duration::from_secs(3_600));
        assert!(freshness.is_catching_up());
        let confirming = async {
            tokio::task::yield_now().await;
            freshness.confirm(Moment::now());
        };
        tokio::join!(freshness.caught_up(), confirming);
        assert!(!freshness.is_catching_up());
    }

    #[test]
    fn the_age_counts_from_the_latest_confirmed_request() {
        let freshness = ConfigFreshness::default();
        assert_eq!(freshness.age(), None);
        assert!(!freshness.holds_for(Duration::MAX));
        freshness.confirm(Moment(5_000));
        // A delayed reply to an older request changes nothing.
        freshness.confirm(Moment(4_000));
        assert_eq!(
            freshness.age_at(Moment(35_000)),
            Some(Duration::from_secs(30))
        );
        assert_eq!(freshness.age_at(Moment(1)), Some(Duration::ZERO));
        freshness.confirm(Moment::now());
        assert!(freshness.holds_for(Duration::from_secs(3_600)) && Moment::now() >= Moment(1));
    }
}
