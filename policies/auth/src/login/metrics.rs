//! Counts the logins of each policy.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use model::Name;
use policy::support::metrics::counter;
use prometheus::proto::Metric;

/// The name and the help text of the metric.
pub(super) const LOGINS: (&str, &str) = (
    "phalanx_logins_total",
    "Logins of people with a `login` policy: `success` or `failure`.",
);

/// The logins of a policy, by their outcome.
#[derive(Debug, Default)]
pub(super) struct LoginCounts {
    successes: AtomicU64,
    failures: AtomicU64,
}

impl LoginCounts {
    pub(super) fn add_success(&self) {
        self.successes.fetch_add(1, Relaxed);
    }

    pub(super) fn add_failure(&self) {
        self.failures.fetch_add(1, Relaxed);
    }

    /// Returns the values of [`LOGINS`] for the policy with this name.
    pub(super) fn metrics(&self, policy: &Name) -> [Metric; 2] {
        [("success", &self.successes), ("failure", &self.failures)].map(|(outcome, count)| {
            counter(
                &[("policy", policy.as_str()), ("outcome", outcome)],
                count.load(Relaxed),
            )
        })
    }
}
