//! The recent response time of a target, as a moving average that reacts to peaks.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The decay time in milliseconds: after it, an old value has about a third of its weight
/// (Finagle's default).
const DECAY_MS: f32 = 10_000.0;
/// The minimum latency that is recorded for a failure, in microseconds.
const FAILURE_US: u32 = 10_000;
/// Selects the time in a packed [`Latency`]. It wraps around after 49 days.
const TIME_MASK: u64 = u32::MAX as u64;

/// The recent response time of a target. It rises to a worse value at once, and falls slowly (peak
/// EWMA, like `PeakEwma` in Finagle and tower). All threads share it.
#[derive(Debug, Default)]
pub struct Latency(
    /// The value in microseconds and the time of its last change in milliseconds, 32 bits each. 0
    /// before the first response.
    AtomicU64,
);

/// The unpacked value of a [`Latency`].
struct Average {
    us: u32,
    age_ms: u32,
}

impl Average {
    /// Returns the weight that the value still has at its age, from 1 down to 0.
    fn weight(&self) -> f32 {
        (-(self.age_ms as f32) / DECAY_MS).exp()
    }
}

impl Latency {
    /// Records a response time.
    pub(crate) fn record(&self, took_us: u32, now_ms: u64) {
        self.update(now_ms, |average| match average {
            Some(average) if took_us < average.us => {
                let weight = average.weight();
                to_us(average.us as f32 * weight + took_us as f32 * (1.0 - weight))
            }
            _ => took_us,
        });
    }

    /// Records an attempt that was dropped after this time. The response would have taken longer,
    /// so this never lowers the average.
    pub(crate) fn record_minimum(&self, took_us: u32, now_ms: u64) {
        let expected_us = self.expected_us(now_ms);
        if expected_us.is_none_or(|expected_us| took_us as f32 > expected_us) {
            self.record(took_us, now_ms);
        }
    }

    /// Records a failure as twice the previous value. Otherwise a target that fails fast would look
    /// like the best one.
    pub(crate) fn record_failure(&self, took_us: u32, now_ms: u64) {
        self.update(now_ms, |average| {
            let average_us = average.map_or(0, |average| average.us);
            average_us.saturating_mul(2).max(took_us).max(FAILURE_US)
        });
    }

    /// Returns the expected response time in microseconds. Without new responses it falls with
    /// time, so that a slow target is tried again. Returns `None` before the first response.
    pub(crate) fn expected_us(&self, now_ms: u64) -> Option<f32> {
        let average = unpack(self.0.load(Relaxed), now_ms)?;
        Some(average.us as f32 * average.weight())
    }

    fn update(&self, now_ms: u64, next: impl Fn(Option<Average>) -> u32) {
        let _ = self.0.try_update(Relaxed, Relaxed, |packed| {
            // At least 1, because 0 means that nothing is recorded.
            let us = next(unpack(packed, now_ms)).max(1);
            Some((u64::from(us) << 32) | (now_ms & TIME_MASK))
        });
    }
}

/// Returns `None` if nothing is recorded.
fn unpack(packed: u64, now_ms: u64) -> Option<Average> {
    let us = u32::try_from(packed >> 32).unwrap_or(u32::MAX);
    let recorded_ms = packed & TIME_MASK;
    let elapsed_ms = u32::try_from(now_ms.wrapping_sub(recorded_ms) & TIME_MASK).unwrap_or(0);
    // The clocks of threads differ slightly, so the recorded time may be in the future.
    let age_ms = if elapsed_ms > u32::MAX / 2 {
        0
    } else {
        elapsed_ms
    };
    (us != 0).then_some(Average { us, age_ms })
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a float's cast saturates"
)]
fn to_us(us: f32) -> u32 {
    us as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expected(latency: &Latency, now_ms: u64) -> f32 {
        latency.expected_us(now_ms).unwrap()
    }

    #[test]
    fn a_peak_counts_at_once_and_fades_slowly() {
        let latency = Latency::default();
        assert_eq!(latency.expected_us(5), None);
        latency.record(1_000, 1_000);
        latency.record(50_000, 1_000);
        assert_eq!(expected(&latency, 1_000), 50_000.0);
        latency.record(1_000, 1_000);
        assert_eq!(expected(&latency, 1_000), 50_000.0, "no time has passed");
        latency.record(1_000, 11_000);
        let third = expected(&latency, 11_000);
        assert!((18_000.0..20_000.0).contains(&third), "{third}");
        assert!(expected(&latency, 61_000) < third / 100.0);
        latency.record(1_000, 10_000_000);
        assert_eq!(expected(&latency, 10_000_000), 1_000.0);
    }

    #[test]
    fn a_dropped_attempt_does_not_look_fast() {
        let latency = Latency::default();
        latency.record_minimum(7, 1_000);
        assert_eq!(expected(&latency, 1_000), 7.0, "there is no other value");
        latency.record(50_000, 1_000);
        latency.record_minimum(1_000, 11_000);
        let faded = expected(&latency, 11_000);
        assert!((18_000.0..19_000.0).contains(&faded), "{faded}");
        latency.record_minimum(60_000, 11_000);
        assert_eq!(expected(&latency, 11_000), 60_000.0);
    }

    #[test]
    fn a_failure_never_looks_fast() {
        let latency = Latency::default();
        latency.record_failure(3, 1_000);
        assert_eq!(expected(&latency, 1_000), 10_000.0);
        latency.record_failure(3, 1_000);
        assert_eq!(expected(&latency, 1_000), 20_000.0);
    }

    #[test]
    fn small_differences_between_clocks_and_overflows_are_harmless() {
        let latency = Latency::default();
        latency.record(1_000, 1_005);
        assert_eq!(expected(&latency, 1_000), 1_000.0);
        let round = u64::from(u32::MAX);
        latency.record(2_000, round);
        assert!(expected(&latency, round + 1) > 1_900.0);
    }
}
