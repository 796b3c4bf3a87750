//! Metrics of the policies that transform messages.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use base::stripes::{self, STRIPES};
use expression::Reason;
use policy::{
    InstalledPolicies, StartContext,
    support::metrics::{counter, histogram, labels},
};
use prometheus::proto::{Metric, MetricType};

// The name and help text of each metric.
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

/// One shard of the counters. It has its own cache line, so that threads rarely contend.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Stripe {
    /// The number of messages in each bucket of [`BOUNDS`], and above the last bound.
    durations: [AtomicU64; BOUNDS.len() + 1],
    /// The sum of all durations.
    duration_ns: AtomicU64,
    /// Failed expressions by [`REASONS`].
    failures: [AtomicU64; REASONS.len()],
}

impl MappingCounts {
    /// Records the duration of a transformation, and why expressions have failed.
    pub(super) fn count(&self, duration: Duration, failures: &[Reason]) {
        let stripe = &self.0[stripes::thread_number() % STRIPES];
        let ns = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let bucket = BOUNDS.partition_point(|bound| *bound < duration);
        stripe.durations[bucket].fetch_add(1, Relaxed);
        stripe.duration_ns.fetch_add(ns, Relaxed);

        for failure in failures {
            if let Some(index) = REASONS.iter().position(|reason| reason == failure) {
                stripe.failures[index].fetch_add(1, Relaxed);
            }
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
    node.registry.add(
        MetricType::COUNTER,
        FAILURES,
        &["policy", "reason"],
        move || failure_metrics(&policies),
    )?;

    let policies = node.policies.clone();
    node.registry
        .add(MetricType::HISTOGRAM, SECONDS, &["policy"], move || {
            duration_metrics(&policies)
        })
}

fn failure_metrics(policies: &InstalledPolicies) -> Vec<Metric> {
    let mut metrics = Vec::new();
    for (name, counts) in policies.with::<MappingCounts>() {
        if !counts.is_used() {
            continue;
        }
        for (index, reason) in REASONS.into_iter().enumerate() {
            let labels = [("policy", name.as_str()), ("reason", reason.as_str())];
            let count = counts.sum(|stripe| &stripe.failures[index]);
            metrics.push(counter(&labels, count));
        }
    }
    metrics
}

fn duration_metrics(policies: &InstalledPolicies) -> Vec<Metric> {
    let mut metrics = Vec::new();
    for (name, counts) in policies.with::<MappingCounts>() {
        if !counts.is_used() {
            continue;
        }
        let sum = Duration::from_micros(counts.sum(|stripe| &stripe.duration_ns) / 1_000);
        let bucket_count = |bucket: usize| counts.sum(|stripe| &stripe.durations[bucket]);
        let mut metric = histogram(&BOUNDS, bucket_count, sum);
        metric.set_label(labels(&[("policy", name.as_str())]));
        metrics.push(metric);
    }
    metrics
}
