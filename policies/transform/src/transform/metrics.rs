//! Metrics of the policies that transform messages.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use base::stripes::{self, STRIPES};
use expression::Reason;
use policy::{
    StartContext,
    support::metrics::{counter, histogram, labels},
};
use prometheus::proto::MetricType;

const FAILURES: (&str, &str) = (
    "phalanx_expression_failures_total",
    "Expressions of a `transform` or `soap` policy that have failed: a value is \
     `missing` or `invalid`, or the `cost` is too high.",
);
const SECONDS: (&str, &str) = (
    "phalanx_transform_seconds",
    "Histogram of the time that a `transform` or `soap` policy needs to change a message.",
);

/// The reasons for which failed expressions are counted.
const REASONS: [Reason; 3] = [Reason::Missing, Reason::Invalid, Reason::Cost];
/// The bucket bounds of the transform duration histogram.
const BOUNDS: [Duration; 6] = [
    Duration::from_micros(10),
    Duration::from_micros(100),
    Duration::from_millis(1),
    Duration::from_millis(10),
    Duration::from_millis(100),
    Duration::from_secs(1),
];

/// Counts of the messages that one policy has transformed.
#[derive(Debug, Default)]
pub(super) struct MappingCounts([Stripe; STRIPES]);

#[derive(Debug, Default)]
#[repr(align(64))]
struct Stripe {
    /// Messages by [`BOUNDS`].
    durations: [AtomicU64; BOUNDS.len() + 1],
    duration_ns: AtomicU64,
    /// Failed expressions by [`REASONS`].
    failures: [AtomicU64; REASONS.len()],
}

impl MappingCounts {
    /// Records the duration of a transformation, and why expressions have failed.
    pub(super) fn count(&self, duration: Duration, failures: &[Reason]) {
        let stripe = &self.0[stripes::thread_number() % STRIPES];
        let ns = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        stripe.durations[BOUNDS.partition_point(|bound| *bound < duration)].fetch_add(1, Relaxed);
        stripe.duration_ns.fetch_add(ns, Relaxed);
        for at in failures
            .iter()
            .filter_map(|reason| REASONS.iter().position(|own| own == reason))
        {
            stripe.failures[at].fetch_add(1, Relaxed);
        }
    }

    fn sum(&self, read: impl Fn(&Stripe) -> &AtomicU64) -> u64 {
        self.0
            .iter()
            .map(|stripe| read(stripe).load(Relaxed))
            .fold(0, u64::wrapping_add)
    }

    fn is_used(&self) -> bool {
        self.0
            .iter()
            .flat_map(|stripe| &stripe.durations)
            .any(|count| count.load(Relaxed) > 0)
    }
}

/// Registers the metrics of all policies that have transformed a message.
pub(super) fn register(node: &StartContext<'_>) -> Result<(), prometheus::Error> {
    let policies = node.policies.clone();
    let used = move || {
        policies
            .with::<MappingCounts>()
            .into_iter()
            .filter(|(_, counts)| counts.is_used())
    };
    let used_again = used.clone();
    node.registry.add(
        MetricType::COUNTER,
        FAILURES,
        &["policy", "reason"],
        move || {
            let mut failures = Vec::new();
            for (name, counts) in used() {
                for (at, reason) in REASONS.into_iter().enumerate() {
                    let count = counts.sum(|stripe| &stripe.failures[at]);
                    failures.push(counter(
                        &[("policy", name.as_str()), ("reason", reason.as_str())],
                        count,
                    ));
                }
            }
            failures
        },
    )?;

    node.registry
        .add(MetricType::HISTOGRAM, SECONDS, &["policy"], move || {
            let histograms = used_again().map(|(name, counts)| {
                let sum = Duration::from_micros(counts.sum(|stripe| &stripe.duration_ns) / 1_000);
                let mut seconds = histogram(
                    &BOUNDS,
                    |at| counts.sum(|stripe| &stripe.durations[at]),
                    sum,
                );
                seconds.set_label(labels(&[("policy", name.as_str())]));
                seconds
            });
            histograms.collect()
        })
}
