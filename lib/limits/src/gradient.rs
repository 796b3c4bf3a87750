//! An adaptive concurrency limit for a target, derived from its response times.
//!
//! This is the gradient algorithm of Netflix' concurrency-limits (`Gradient2Limit`). While requests
//! take no longer than their long-term average, the limit rises. If they take longer, they are
//! probably waiting in a queue, and the limit falls in the same proportion.

use std::{
    sync::atomic::{
        AtomicU32, AtomicU64,
        Ordering::{AcqRel, Acquire, Relaxed},
    },
    time::Duration,
};

use base::clock::{self, Timestamp};

/// A measurement ends after this time, if it has at least `SAMPLES_MIN` samples.
const MEASUREMENT_US: u64 = 100_000;
const SAMPLES_MIN: u64 = 10;
/// A measurement with fewer samples ends after this time.
const MEASUREMENT_MAX_US: u64 = 1_000_000;
/// The weight of a new measurement when the limit falls.
const SMOOTHING: f64 = 0.2;
/// The number of measurements in the long-term average.
const AVERAGE_SAMPLES: f64 = 100.0;
/// The limit can at most be halved by one measurement.
const GRADIENT_MIN: f64 = 0.5;
/// The factor by which the average falls in addition, once the target has recovered.
const RECOVERY_DECAY: f64 = 0.95;
/// The minimum headroom for bursts, in requests.
const HEADROOM_MIN: f64 = 4.0;

/// The range of the limit, and its tolerance for slower responses.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Bounds {
    /// The lowest limit, which also is the initial limit. At least 1.
    pub min: u32,
    /// The highest limit. At least `min`.
    pub max: u32,
    /// How much slower than average requests can be before the limit falls. 1.5 means 50 % slower.
    /// At least 1.
    pub tolerance: f64,
}

/// A limit on concurrent requests that adapts to response times. All worker threads share it.
#[derive(Debug, Default)]
pub struct Gradient {
    /// The current limit as the bits of an `f64`, or 0 before the first measurement.
    limit: AtomicU64,
    /// The long-term average response time in microseconds as the bits of an `f64`, or 0 before the
    /// first measurement.
    average_us: AtomicU64,
    /// When the current measurement began. `samples` and `sum_us` belong to that measurement.
    started_us: AtomicU64,
    samples: AtomicU64,
    sum_us: AtomicU64,
    /// The highest number of requests in flight during the measurement.
    peak: AtomicU32,
}

impl Gradient {
    /// Returns how many requests may be in flight now.
    pub fn limit(&self, bounds: Bounds) -> u32 {
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "the bounds are u32"
        )]
        let limit = self.current(bounds) as u32;
        limit
    }

    fn current(&self, bounds: Bounds) -> f64 {
        let min = bounds.min.max(1);
        f64::from_bits(self.limit.load(Relaxed)).clamp(min.into(), bounds.max.max(min).into())
    }

    /// Records that a request had this latency while `in_flight` requests were in flight.
    pub fn sample(&self, bounds: Bounds, latency: Duration, in_flight: u32, now: Timestamp) {
        self.sum_us.fetch_add(clock::micros(latency), Relaxed);
        self.peak.fetch_max(in_flight, Relaxed);
        let samples = self.samples.fetch_add(1, AcqRel) + 1;

        let started_us = self.started_us.load(Acquire);
        let now_us = now.as_micros();
        let age_us = now_us.abs_diff(started_us);
        let has_enough_samples = age_us >= MEASUREMENT_US && samples >= SAMPLES_MIN;
        if !has_enough_samples && age_us < MEASUREMENT_MAX_US {
            return;
        }

        // Only one thread ends the measurement.
        let claim = self
            .started_us
            .compare_exchange(started_us, now_us, AcqRel, Relaxed);
        if claim.is_err() {
            return;
        }

        let samples = self.samples.swap(0, AcqRel);
        let sum_us = self.sum_us.swap(0, AcqRel);
        let peak = self.peak.swap(0, Relaxed);
        if samples > 0 {
            self.end_measurement(bounds, sum_us as f64 / samples as f64, peak);
        }
    }

    fn end_measurement(&self, bounds: Bounds, latest_us: f64, peak: u32) {
        let latest_us = latest_us.max(1.0);
        let previous_us = f64::from_bits(self.average_us.load(Relaxed));
        let mut average_us = if previous_us == 0.0 {
            latest_us
        } else {
            previous_us + (latest_us - previous_us) / AVERAGE_SAMPLES
        };
        if average_us > 2.0 * latest_us {
            // The target has recovered. Let the average follow faster.
            average_us *= RECOVERY_DECAY;
        }
        self.average_us.store(average_us.to_bits(), Relaxed);

        let limit = self.current(bounds);
        let gradient =
            (bounds.tolerance.max(1.0) * average_us / latest_us).clamp(GRADIENT_MIN, 1.0);
        if gradient >= 1.0 && f64::from(peak) < limit / 2.0 {
            // The limit was not used, so the measurement says nothing about a higher limit.
            return;
        }

        let headroom = limit.sqrt().max(HEADROOM_MIN);
        let desired = limit * gradient + headroom;
        // Raise the limit at once, because only more requests can show whether the target handles
        // them. Lower it gradually.
        let next = if desired > limit {
            desired
        } else {
            limit + (desired - limit) * SMOOTHING
        };

        // `limit()` applies the bounds. This only prevents unbounded growth.
        let bounded = next.clamp(1.0, f64::from(bounds.max.max(1)));
        self.limit.store(bounded.to_bits(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: Bounds = Bounds {
        min: 4,
        max: 1_000,
        tolerance: 1.5,
    };

    /// Simulates a target that handles `workers` requests at once, each in 10 ms, and queues the
    /// others.
    fn run(gradient: &Gradient, workers: u32, windows: u32, from_us: u64) -> u64 {
        let mut now_us = from_us;
        for _ in 0..windows {
            let in_flight = gradient.limit(BOUNDS);
            let took_us = 10_000 * u64::from(in_flight.max(workers)) / u64::from(workers);
            for _ in 0..20 {
                now_us += 6_000;
                let latency = Duration::from_micros(took_us);
                gradient.sample(BOUNDS, latency, in_flight, Timestamp::from_micros(now_us));
            }
        }
        now_us
    }

    #[test]
    fn the_limit_settles_near_the_capacity_of_the_target() {
        let gradient = Gradient::default();
        let end_us = run(&gradient, 40, 60, 1_000_000);
        let found = gradient.limit(BOUNDS);
        assert!((40..=110).contains(&found), "{found}");
        // The target loses three quarters of its workers, and then gets them back.
        let end_us = run(&gradient, 10, 40, end_us);
        let fewer = gradient.limit(BOUNDS);
        assert!(fewer < found / 2, "{fewer}");
        run(&gradient, 40, 200, end_us);
        assert!(
            gradient.limit(BOUNDS) > fewer + 10,
            "{}",
            gradient.limit(BOUNDS)
        );
    }

    #[test]
    fn the_limit_stays_within_its_bounds_and_rises_only_if_it_is_used() {
        let gradient = Gradient::default();
        let bounds = Bounds {
            min: 5,
            max: 20,
            tolerance: 1.0,
        };
        assert_eq!(gradient.limit(bounds), 5);

        for at in 1..200 {
            gradient.sample(
                bounds,
                Duration::from_millis(1),
                1,
                Timestamp::from_millis(at * 20),
            );
        }
        assert_eq!(
            gradient.limit(bounds),
            5,
            "the limit must not rise while it is not used"
        );

        for at in 200..2_000 {
            gradient.sample(
                bounds,
                Duration::from_millis(1),
                20,
                Timestamp::from_millis(at * 20),
            );
        }
        assert_eq!(gradient.limit(bounds), 20);

        for at in 2_000..4_000 {
            gradient.sample(
                bounds,
                Duration::from_millis(at),
                20,
                Timestamp::from_millis(at * 20),
            );
        }
        assert!(gradient.limit(bounds) < 20);
    }
}
