//! Decides which requests are sampled: all on a quiet worker, and about 100 a second on a busy one.

use std::cell::Cell;

use base::random;

/// The default target number of samples per second.
const SAMPLES_PER_S: u32 = 100;

/// Samples each request with probability 1 / `stride`. A sample is weighted as `stride` requests,
/// so the sums stay unbiased when the rate changes.
#[derive(Debug)]
pub struct SamplingRate {
    /// The target number of samples per second.
    samples_per_s: u32,
    /// The number of requests until the next sample, that one included.
    countdown: Cell<u64>,
    stride: Cell<u64>,
    /// The samples since the last adjustment.
    samples: Cell<u32>,
    /// The requests that these samples stand for.
    requests: Cell<u64>,
}

impl Default for SamplingRate {
    fn default() -> Self {
        Self::new(SAMPLES_PER_S)
    }
}

impl SamplingRate {
    pub(super) fn new(samples_per_s: u32) -> Self {
        Self {
            samples_per_s,
            countdown: Cell::new(1),
            stride: Cell::new(1),
            samples: Cell::new(0),
            requests: Cell::new(0),
        }
    }

    /// Counts a request. If this returns `true`, the caller must take the request as a sample.
    #[inline]
    pub fn count_request(&self) -> bool {
        let countdown = self.countdown.get().wrapping_sub(1);
        self.countdown.set(countdown);
        countdown == 0
    }

    /// Counts a sample, and returns the number of requests that it stands for.
    pub(super) fn take(&self) -> u64 {
        let stride = self.stride.get();
        self.samples.set(self.samples.get() + 1);
        self.requests
            .set(self.requests.get().saturating_add(stride));

        // Halve the rate whenever twice the target was sampled. A sudden flood must not be sampled
        // at the rate of the quiet second before.
        let is_flooded = self.samples.get().is_multiple_of(2 * self.samples_per_s);
        let factor = if is_flooded { 2 } else { 1 };
        self.set_stride(stride.saturating_mul(factor));
        stride
    }

    /// Adapts the rate to the number of requests since the last call, `elapsed_ms` ago.
    pub(super) fn adjust(&self, elapsed_ms: u64) {
        let requests_per_s = self.requests.take().saturating_mul(1_000) / elapsed_ms.max(1);
        self.samples.set(0);
        self.set_stride((requests_per_s / u64::from(self.samples_per_s)).max(1));
    }

    /// Draws the distance to the next sample from the geometric distribution. A fixed distance
    /// could always miss some clients if their requests alternate.
    fn set_stride(&self, stride: u64) {
        self.stride.set(stride);
        if stride == 1 {
            self.countdown.set(1);
            return;
        }

        // A uniform number in (0, 1], with the 53 bits of precision that an `f64` has.
        let uniform = ((random::number() >> 11) + 1) as f64 / (1_u64 << 53) as f64;
        // Inverse transform sampling: ln(uniform) / ln(1 - p), with p = 1 / stride.
        #[expect(
            clippy::cast_possible_truncation,
            reason = "the distance is rounded down"
        )]
        let skipped = (uniform.ln() / (-1.0 / stride as f64).ln_1p()) as u64;
        self.countdown.set(skipped.saturating_add(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a second with this many requests, of which every tenth is from a certain client.
    /// Returns the number of samples, and the estimates for all requests and for the client's
    /// requests.
    fn second(rate: &SamplingRate, requests: u64) -> (u32, u64, u64) {
        let mut all = 0;
        let mut client = 0;
        for number in (0..requests).filter(|_| rate.count_request()) {
            let stands_for = rate.take();
            all += stands_for;
            client += if number % 10 == 0 { stands_for } else { 0 };
        }
        let samples = rate.samples.get();
        rate.adjust(1_000);
        (samples, all, client)
    }

    #[test]
    fn a_quiet_worker_counts_exactly() {
        let rate = SamplingRate::default();
        for _ in 0..3 {
            assert_eq!(second(&rate, 150), (150, 150, 15));
        }
    }

    #[test]
    fn a_busy_worker_takes_few_samples_and_estimates_well() {
        let rate = SamplingRate::default();
        let (samples, ..) = second(&rate, 100_000);
        assert!(samples < 2_000, "{samples} samples of a sudden flood");
        let seconds: Vec<_> = (0..300).map(|_| second(&rate, 10_000)).collect();
        let samples: u32 = seconds.iter().map(|(samples, ..)| samples).sum();
        let all: u64 = seconds.iter().map(|(_, all, _)| all).sum();
        let client: u64 = seconds.iter().map(|(.., client)| client).sum();
        // Each range is more than six standard deviations wide on both sides.
        assert!((27_000..34_000).contains(&samples), "{samples}");
        assert!((2_880_000..3_120_000).contains(&all), "{all}");
        assert!((260_000..340_000).contains(&client), "{client}");
    }
}
