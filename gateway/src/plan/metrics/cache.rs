//! Metrics of the cache.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use arc_swap::ArcSwap;
use model::Name;
use prometheus::{
    core::{Collector, Desc},
    proto::{MetricFamily, MetricType},
};

use crate::{
    observe::metrics::{counter, family, gauge},
    plan::Plan,
    policy::{
        PolicyType,
        cache::{CacheOutcome, CachePolicy, NodeCache},
        stats::PolicyStats,
    },
};

const REQUESTS: (&str, &str) = (
    "phalanx_cache_requests_total",
    "Requests with a `cache` policy: `hit`, `stale`, `revalidated`, `joined`, `miss` \
     or `bypass`.",
);
const SAVED: (&str, &str) = (
    "phalanx_cache_saved_bytes_total",
    "Bytes of response bodies that the cache has sent, and not a target.",
);
const BYTES: (&str, &str) = ("phalanx_cache_bytes", "Memory of stored responses, in bytes.");
const ENTRIES: (&str, &str) = ("phalanx_cache_entries", "Pages with stored responses.");
const EVICTIONS: (&str, &str) = (
    "phalanx_cache_evictions_total",
    "Pages that were removed because there was no room. If it grows fast, raise \
     `cache_memory`.",
);
const PURGES: (&str, &str) =
    ("phalanx_cache_purges_total", "Purges, and changes by clients that have removed a page.");
const WAITING: (&str, &str) =
    ("phalanx_cache_waiting", "Requests that wait for the response to the request of another client.");

/// Returns the number of requests by what caches have done for them.
pub(crate) fn cache_requests(plan: &Plan) -> BTreeMap<String, u64> {
    let mut requests = BTreeMap::new();
    for (_, stats) in caches(plan) {
        for (outcome, count) in CacheOutcome::ALL.iter().zip(stats.cache_requests()) {
            *requests.entry(outcome.as_str().to_owned()).or_default() += count;
        }
    }
    requests
}

/// Returns the policies of the type `cache` with their counts.
fn caches(plan: &Plan) -> impl Iterator<Item = (&Name, &Arc<PolicyStats>)> {
    let is_cache = |name: &Name| {
        plan.config.policies.get(name).is_some_and(|policy| policy.spec.kind == CachePolicy::NAME)
    };
    plan.stats().filter(move |(name, _)| is_cache(name))
}

/// Exports the metrics of the cache, and of the policies that use it.
pub(crate) struct CacheMetrics {
    plan: Arc<ArcSwap<Plan>>,
    cache: Arc<NodeCache>,
    descs: Vec<Desc>,
}

impl CacheMetrics {
    pub(crate) fn new(plan: Arc<ArcSwap<Plan>>, cache: Arc<NodeCache>) -> Result<Self, prometheus::Error> {
        let desc = |(name, help): (&str, &str), labels: &[&str]| {
            let labels = labels.iter().map(|label| (*label).to_owned()).collect();
            Desc::new(name.into(), help.into(), labels, HashMap::new())
        };
        let mut descs = vec![desc(REQUESTS, &["policy", "outcome"])?, desc(SAVED, &["policy"])?];
        for metric in [BYTES, ENTRIES, EVICTIONS, PURGES, WAITING] {
            descs.push(desc(metric, &[])?);
        }
        Ok(Self { plan, cache, descs })
    }
}

impl Collector for CacheMetrics {
    fn desc(&self) -> Vec<&Desc> {
        self.descs.iter().collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let plan = self.plan.load();
        let (mut requests, mut saved) = (Vec::new(), Vec::new());
        for (name, stats) in caches(&plan) {
            for (outcome, count) in CacheOutcome::ALL.iter().zip(stats.cache_requests()) {
                requests.push(counter(&[("policy", name.as_str()), ("outcome", outcome.as_str())], count));
            }
            saved.push(counter(&[("policy", name.as_str())], stats.cache_sent_bytes()));
        }
        let usage = self.cache.usage();
        vec![
            family(REQUESTS, MetricType::COUNTER, requests),
            family(SAVED, MetricType::COUNTER, saved),
            family(BYTES, MetricType::GAUGE, vec![gauge(&[], usage.bytes as f64)]),
            family(ENTRIES, MetricType::GAUGE, vec![gauge(&[], usage.entries as f64)]),
            family(EVICTIONS, MetricType::COUNTER, vec![counter(&[], usage.evictions)]),
            family(PURGES, MetricType::COUNTER, vec![counter(&[], usage.purges)]),
            family(WAITING, MetricType::GAUGE, vec![gauge(&[], usage.waiting as f64)]),
        ]
    }
}
