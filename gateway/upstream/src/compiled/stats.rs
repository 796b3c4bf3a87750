//! Per-upstream counters. Each worker has its own, and they are summed when the metrics are read.

use std::sync::OnceLock;

use gateway_core::observe::metrics::{Count, ResponseCounts};

use crate::retry::FailureKind;

/// The values of the label `reason` of retries.
pub const REASONS: [&str; 4] = ["connect", "reset", "timeout", "status"];

/// The counts of one upstream on one worker.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct UpstreamStats {
    /// Requests to forward.
    pub requests: Count,
    /// Responses, including the gateway's own errors.
    pub responses: ResponseCounts,
    /// Attempts at targets.
    pub attempts: Count,
    /// Attempts that failed because of the target.
    pub failures: Count,
    /// Retries, by [`REASONS`].
    pub retries: [Count; REASONS.len()],
    /// Retries that the budget did not allow.
    pub retries_refused: Count,
    /// Hedges: second attempts that were sent before the first had been answered.
    pub hedges: Count,
    /// Hedges whose response was used.
    pub hedges_won: Count,
    /// Hedges that the retry budget did not allow.
    pub hedges_refused: Count,
    /// Requests that were rejected because of the upstream's `limits`.
    pub overflows: Count,
    /// Ejections of targets.
    pub ejections: Count,
    /// Mirrored requests that were sent to this upstream.
    pub mirrors: Count,
    /// Mirrored requests that could not be sent.
    pub mirrors_dropped: Count,
    /// Health checks.
    pub checks: Count,
    /// Health checks that failed.
    pub checks_failed: Count,
}

impl UpstreamStats {
    /// Counts a retry after a failure of this kind.
    pub(crate) fn count_retry(&self, kind: FailureKind) {
        // The index in `REASONS`.
        let index = match kind {
            FailureKind::Connect | FailureKind::Exhausted => 0,
            FailureKind::Reset => 1,
            FailureKind::Timeout => 2,
            FailureKind::Status
            | FailureKind::InvalidResponse
            | FailureKind::Client
            | FailureKind::Overflow => 3,
        };
        self.retries[index].add(1);
    }
}

/// A set of counts for each worker. Takes no memory until the first use.
#[derive(Debug)]
pub struct ByWorker<T = UpstreamStats>(OnceLock<Box<[T]>>);

impl<T> Default for ByWorker<T> {
    fn default() -> Self {
        Self(OnceLock::new())
    }
}

impl<T: Default> ByWorker<T> {
    /// Returns the counts of one worker. `workers` returns the number of workers.
    pub fn worker(&self, worker: usize, workers: impl FnOnce() -> usize) -> &T {
        let by_worker = self
            .0
            .get_or_init(|| (0..workers().max(1)).map(|_| T::default()).collect());
        &by_worker[worker % by_worker.len()]
    }

    /// Reads the statistics of each worker.
    pub fn each(&self, mut read: impl FnMut(&T)) {
        for stats in self.0.get().into_iter().flatten() {
            read(stats);
        }
    }

    /// Returns the sum over all workers.
    pub fn sum(&self, read: impl Fn(&T) -> u64) -> u64 {
        self.0
            .get()
            .into_iter()
            .flatten()
            .fold(0, |sum, stats| sum.wrapping_add(read(stats)))
    }

    /// True if anything was ever counted.
    pub fn is_used(&self) -> bool {
        self.0.get().is_some()
    }
}
