//! Recent response times of an upstream, to find the percentile after which a request is hedged.
//!
//! This is a histogram whose buckets grow with the times, so that each time is known to within an
//! eighth (like HdrHistogram by G. Tene). All counts are halved every ten seconds. A dropped
//! request counts with the time that had passed until then. Its real time would have been longer,
//! but for a percentile below that it makes no difference.

use std::{
    sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// The number of buckets for each doubling of the time, as a power of two.
const PARTS_LOG2: u32 = 3;
const PARTS: usize = 1 << PARTS_LOG2;
/// The longest recordable time in microseconds, as a power of two: about 67 s. Longer times are
/// clamped.
const LONGEST_LOG2: u32 = 26;
const BUCKETS: usize = ((LONGEST_LOG2 - PARTS_LOG2 + 1) as usize) * PARTS;
/// The interval at which all counts are halved, in milliseconds.
const HALF_LIFE_MS: u64 = 10_000;
/// How long a computed percentile is cached, in milliseconds.
const CACHE_MS: u64 = 100;
const LOW: u64 = u32::MAX as u64;

/// A histogram of recent response times. All threads share it.
#[derive(Debug)]
pub(crate) struct ResponseTimes {
    /// The number of responses in each bucket.
    counts: [AtomicU32; BUCKETS],
    /// When the counts were last halved. 0 before the first record.
    halved_at_ms: AtomicU64,
    /// The last computed percentile in microseconds, and the low 32 bits of the time when it was
    /// computed, 32 bits each. 0 before the first.
    cached: AtomicU64,
}

impl Default for ResponseTimes {
    fn default() -> Self {
        Self {
            counts: [const { AtomicU32::new(0) }; BUCKETS],
            halved_at_ms: AtomicU64::new(0),
            cached: AtomicU64::new(0),
        }
    }
}

impl ResponseTimes {
    /// Records a response time, or the time after which an attempt was dropped.
    pub(crate) fn record(&self, response_time: Duration, now_ms: u64) {
        self.halve(now_ms);
        let us = u64::try_from(response_time.as_micros()).unwrap_or(u64::MAX);
        self.counts[bucket(us)].fetch_add(1, Relaxed);
    }

    /// Returns the response time at this percentile, overestimated by at most an eighth. Returns
    /// `None` while there are too few samples for any to lie above the percentile.
    pub(crate) fn percentile(&self, percent: u8, now_ms: u64) -> Option<Duration> {
        let cached = self.cached.load(Relaxed);
        let age_ms = now_ms.wrapping_sub(cached) & LOW;
        if cached != 0 && age_ms < CACHE_MS {
            return Some(Duration::from_micros(cached >> 32));
        }
        self.halve(now_ms);
        let us = self.find(percent)?;
        self.cached.store(us << 32 | now_ms & LOW, Relaxed);
        Some(Duration::from_micros(us))
    }

    fn find(&self, percent: u8) -> Option<u64> {
        let count = |bucket: usize| u64::from(self.counts[bucket].load(Relaxed));
        let all: u64 = (0..BUCKETS).map(count).sum();
        let slower = all * u64::from(100_u8.saturating_sub(percent)) / 100;
        if slower == 0 {
            return None;
        }
        let mut above = 0;
        (0..BUCKETS).rev().find_map(|bucket| {
            above += count(bucket);
            (above > slower).then(|| upper(bucket))
        })
    }

    /// Halves the counts once for each interval that has passed.
    fn halve(&self, now_ms: u64) {
        let last = self.halved_at_ms.load(Relaxed);
        if last == 0 {
            // Another thread may set the same time first.
            let _ = self.halved_at_ms.compare_exchange(0, now_ms, Relaxed, Relaxed);
            return;
        }
        let times = now_ms.saturating_sub(last) / HALF_LIFE_MS;
        let next = last + times * HALF_LIFE_MS;
        if times == 0 || self.halved_at_ms.compare_exchange(last, next, Relaxed, Relaxed).is_err() {
            return;
        }
        let times = u32::try_from(times).unwrap_or(u32::MAX);
        for count in &self.counts {
            let before = count.load(Relaxed);
            // Subtract rather than store, so that concurrent records are not lost.
            count.fetch_sub(before - before.checked_shr(times).unwrap_or(0), Relaxed);
        }
    }
}

/// Returns the bucket of a time. The first buckets are 1 µs wide, and later ones an eighth of the
/// largest power of two below the time.
fn bucket(us: u64) -> usize {
    let us = us.min((1 << LONGEST_LOG2) - 1);
    let doublings = (us | (PARTS as u64 - 1)).ilog2() + 1 - PARTS_LOG2;
    if doublings == 0 {
        return usize::try_from(us).unwrap_or(0);
    }
    let part = usize::try_from(us >> (doublings - 1)).unwrap_or(0) - PARTS;
    (doublings as usize) * PARTS + part
}

/// Returns the upper bound of a bucket in microseconds.
fn upper(bucket: usize) -> u64 {
    let (doublings, part) = (bucket / PARTS, (bucket % PARTS) as u64);
    if doublings == 0 { part + 1 } else { (PARTS as u64 + part + 1) << (doublings - 1) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn histogram_of(times: impl IntoIterator<Item = u64>) -> ResponseTimes {
        let histogram = ResponseTimes::default();
        times.into_iter().for_each(|us| histogram.record(Duration::from_micros(us), 1));
        histogram
    }

    fn percentile(histogram: &ResponseTimes, percent: u8, now_ms: u64) -> Option<u64> {
        let time = histogram.percentile(percent, now_ms)?;
        Some(u64::try_from(time.as_micros()).unwrap())
    }

    #[test]
    fn a_percentile_needs_at_least_one_slower_response() {
        assert_eq!(percentile(&histogram_of([]), 50, 1), None);
        assert_eq!(percentile(&histogram_of([1_000; 19]), 95, 1), None);
        let histogram = histogram_of([1_000; 20]);
        assert!((1_000..=1_125).contains(&percentile(&histogram, 95, 1).unwrap()));
        assert_eq!(percentile(&histogram_of([1_000; 99]), 99, 1), None);
    }

    #[test]
    fn recent_times_count_more_than_old_times() {
        let histogram = histogram_of([1_000_000; 200]);
        assert!(percentile(&histogram, 90, 1).unwrap() >= 1_000_000);
        for _ in 0..200 {
            histogram.record(Duration::from_micros(100), 40_001);
        }
        // After four halvings, the 200 old records count as 12, which is less than 10 % of all.
        assert!(percentile(&histogram, 90, 40_001).unwrap() < 200);
        assert!(percentile(&histogram, 90, 100_000_000).is_none());
    }

    #[test]
    fn a_computed_percentile_is_cached_briefly() {
        let histogram = histogram_of([100; 100]);
        let before = percentile(&histogram, 50, 1);
        for _ in 0..1_000 {
            histogram.record(Duration::from_millis(1), 1);
        }
        assert_eq!(percentile(&histogram, 50, 100), before);
        assert!(percentile(&histogram, 50, 101) > before);
    }

    #[test]
    fn very_long_times_count_as_the_longest() {
        let histogram = histogram_of([u64::MAX; 100]);
        assert_eq!(percentile(&histogram, 50, 1), Some(1 << LONGEST_LOG2));
    }

    proptest! {
        #[test]
        fn a_time_is_within_the_bounds_of_its_bucket(us in 0_u64..(1 << LONGEST_LOG2)) {
            let bucket = bucket(us);
            prop_assert!(bucket < BUCKETS);
            prop_assert!(us < upper(bucket));
            prop_assert!(bucket == 0 || upper(bucket - 1) <= us);
        }

        #[test]
        fn a_percentile_is_exact_to_within_an_eighth(
            mut times in prop::collection::vec(prop_oneof![0..2_000_u64, 0..(1_u64 << LONGEST_LOG2)], 1..400),
            percent in 50..=99_u8,
        ) {
            let found = percentile(&histogram_of(times.clone()), percent, 1);
            times.sort_unstable();
            let slower = times.len() * usize::from(100 - percent) / 100;
            let Some(found) = found else {
                prop_assert_eq!(slower, 0);
                return Ok(());
            };
            let exact = times[times.len() - 1 - slower];
            prop_assert!(found > exact && found <= exact + exact / 8 + 1, "{} of {}", found, exact);
            let within = times.iter().filter(|time| **time < found).count();
            prop_assert!(within * 100 >= times.len() * usize::from(percent));
        }
    }
}
