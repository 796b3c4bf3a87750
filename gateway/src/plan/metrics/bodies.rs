//! Metrics of the memory for bodies, and of the policies that transform messages.

use std::{collections::HashMap, sync::Arc};

use arc_swap::ArcSwap;
use prometheus::{
    core::{Collector, Desc},
    proto::{MetricFamily, MetricType},
};

use crate::{
    base::memory::Memory,
    observe::metrics::{counter, family, gauge, histogram, labels},
    plan::Plan,
    policy::stats::{FAILURE_REASONS, MAPPING_BOUNDS_US},
};

const MEMORY: (&str, &str) = (
    "phalanx_body_memory_bytes",
    "Memory for bodies that are read whole: `requests` (with compositions) or \
     `responses`. If one reaches the setting `body_memory`, clients get 503.",
);
const FAILURES: (&str, &str) = (
    "phalanx_expression_failures_total",
    "Expressions of a `transform` or `soap` policy that have failed: a value is \
     `missing` or `invalid`, or the `cost` is too high.",
);
const SECONDS: (&str, &str) = (
    "phalanx_transform_seconds",
    "Histogram of the time that a `transform` or `soap` policy needs to change a message.",
);

/// Exports the memory for bodies, and the counts of all policies that have transformed a message.
pub(crate) struct BodyMetrics {
    plan: Arc<ArcSwap<Plan>>,
    /// The budgets for requests and for responses.
    memories: [Arc<Memory>; 2],
    descs: [Desc; 3],
}

impl BodyMetrics {
    pub(crate) fn new(
        plan: Arc<ArcSwap<Plan>>,
        memories: [Arc<Memory>; 2],
    ) -> Result<Self, prometheus::Error> {
        let desc = |(name, help): (&str, &str), labels: &[&str]| {
            let labels = labels.iter().map(|label| (*label).to_owned()).collect();
            Desc::new(name.into(), help.into(), labels, HashMap::new())
        };
        let descs =
            [desc(MEMORY, &["budget"])?, desc(FAILURES, &["policy", "reason"])?, desc(SECONDS, &["policy"])?];
        Ok(Self { plan, memories, descs })
    }
}

impl Collector for BodyMetrics {
    fn desc(&self) -> Vec<&Desc> {
        self.descs.iter().collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let budgets = ["requests", "responses"].into_iter().zip(&self.memories);
        let used = budgets.map(|(budget, memory)| gauge(&[("budget", budget)], memory.used_bytes() as f64));
        let plan = self.plan.load();
        let (mut failures, mut seconds) = (Vec::new(), Vec::new());
        for (name, stats) in plan.stats() {
            let Some(sums) = stats.mappings() else { continue };
            let policy = ("policy", name.as_str());
            for (reason, count) in FAILURE_REASONS.into_iter().zip(sums.failures) {
                failures.push(counter(&[policy, ("reason", reason.as_str())], count));
            }
            let mut duration =
                histogram(&MAPPING_BOUNDS_US, |at| sums.durations[at], sums.duration_ns / 1_000);
            duration.set_label(labels(&[policy]));
            seconds.push(duration);
        }
        vec![
            family(MEMORY, MetricType::GAUGE, used.collect()),
            family(FAILURES, MetricType::COUNTER, failures),
            family(SECONDS, MetricType::HISTOGRAM, seconds),
        ]
    }
}
