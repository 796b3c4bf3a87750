//! Responses by status class and duration, counted for each route and each upstream.

use std::time::{Duration, Instant};

use http::StatusCode;
use prometheus::proto::Metric;

use super::{CLASSES, Count, class, histogram};
use crate::support::timer;

/// The upper bounds of the duration histogram. There are few, because each route
/// has its own histogram.
pub const BOUNDS: [Duration; 7] = [
    Duration::from_millis(1),
    Duration::from_millis(5),
    Duration::from_millis(25),
    Duration::from_millis(100),
    Duration::from_millis(500),
    Duration::from_millis(2_500),
    Duration::from_secs(10),
];

// The layout of the counters: one for each status class, then one for each bucket of durations,
// and last the sum of the durations.
const FIRST_BUCKET_INDEX: usize = CLASSES.len();
const DURATION_US_INDEX: usize = FIRST_BUCKET_INDEX + BOUNDS.len() + 1;
const COUNTERS_LEN: usize = DURATION_US_INDEX + 1;

/// The responses of a route or upstream, counted by one worker.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct ResponseCounts([Count; COUNTERS_LEN]);

impl ResponseCounts {
    /// Counts a response with this status. `duration` is the time until its head was available.
    pub fn add(&self, status: StatusCode, duration: Duration) {
        self.add_status(status);
        self.add_duration(duration);
    }

    /// Counts only the status of a response, whose duration is counted separately.
    pub fn add_status(&self, status: StatusCode) {
        self.0[class(status)].add(1);
    }

    fn add_duration(&self, duration: Duration) {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS.partition_point(|bound| *bound < Duration::from_micros(micros));
        self.0[FIRST_BUCKET_INDEX + bucket].add(1);
        self.0[DURATION_US_INDEX].add(micros);
    }
}

/// A guard that counts a response on drop, even if the client disconnected before the response.
#[derive(Debug)]
pub struct CountedResponse<'c> {
    /// The counters of the route, or `None` before the route is known.
    pub counts: Option<&'c ResponseCounts>,
    began: Instant,
    /// The status that will be counted. `None` for a gRPC call, whose status comes at its end.
    pub status: Option<StatusCode>,
}

impl CountedResponse<'_> {
    /// Creates the guard for a request that started at `began`. `status` is counted unless it is
    /// overwritten.
    pub fn new(began: Instant, status: StatusCode) -> Self {
        Self {
            counts: None,
            began,
            status: Some(status),
        }
    }
}

impl Drop for CountedResponse<'_> {
    fn drop(&mut self) {
        if let Some(counts) = self.counts {
            // The clock was read just before, while forwarding the response.
            let duration = timer::last().saturating_duration_since(self.began);
            counts.add_duration(duration);
            if let Some(status) = self.status {
                counts.add_status(status);
            }
        }
    }
}

/// The sum of several [`ResponseCounts`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Responses([u64; COUNTERS_LEN]);

impl Responses {
    /// Adds the current counts of one worker.
    pub fn add(&mut self, counts: &ResponseCounts) {
        for (sum, count) in self.0.iter_mut().zip(&counts.0) {
            *sum = sum.wrapping_add(count.get());
        }
    }

    /// The responses since an earlier sum.
    pub fn since(mut self, before: &Self) -> Self {
        for (sum, before) in self.0.iter_mut().zip(before.0) {
            *sum = sum.wrapping_sub(before);
        }
        self
    }

    /// Returns the number of responses of each status class, such as `2xx`.
    pub fn by_class(&self) -> impl Iterator<Item = (&'static str, u64)> {
        CLASSES.into_iter().zip(self.0)
    }

    /// Returns the histogram of the durations.
    pub fn durations(&self) -> Metric {
        let sum = Duration::from_micros(self.0[DURATION_US_INDEX]);
        histogram(&BOUNDS, |bucket| self.0[FIRST_BUCKET_INDEX + bucket], sum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_counts_in_one_class_and_one_bucket() {
        let counts = ResponseCounts::default();
        for us in [0, 1_000, 1_001, 10_000_000, 10_000_001] {
            counts.add(StatusCode::BAD_GATEWAY, Duration::from_micros(us));
        }
        let mut sum = Responses::default();
        sum.add(&counts);
        assert_eq!(sum.0, [0, 0, 0, 0, 5, 2, 1, 0, 0, 0, 0, 1, 1, 20_002_002]);
        assert_eq!(sum.since(&sum), Responses::default());
    }
}
