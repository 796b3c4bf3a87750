//! Metrics of the cache, and of the policies that use it.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use base::stripes::{self, STRIPES};
use policy::{
    Registry,
    support::metrics::{counter, gauge},
};
use prometheus::proto::{Metric, MetricType};

use super::{NodeCache, outcome::CacheOutcome};

// The name and help text of each metric.
const REQUESTS: (&str, &str) = (
    "phalanx_cache_requests_total",
    "Requests with a `cache` policy: `hit`, `stale`, `revalidated`, `joined`, `miss` \
     or `bypass`.",
);
const SAVED: (&str, &str) = (
    "phalanx_cache_saved_bytes_total",
    "Bytes of response bodies that the cache has sent, and not a target.",
);
const BYTES: (&str, &str) = (
    "phalanx_cache_bytes",
    "Memory of stored responses, in bytes.",
);
const ENTRIES: (&str, &str) = ("phalanx_cache_entries", "Pages with stored responses.");
const EVICTIONS: (&str, &str) = (
    "phalanx_cache_evictions_total",
    "Pages that were removed because there was no room. If it grows fast, raise \
     `cache_memory`.",
);
const PURGES: (&str, &str) = (
    "phalanx_cache_purges_total",
    "Purges, and changes by clients that have removed a page.",
);
const WAITING: (&str, &str) = (
    "phalanx_cache_waiting",
    "Requests that wait for the response to the request of another client.",
);

/// The counters of one policy.
#[derive(Debug, Default)]
pub(crate) struct CacheCounts([Stripe; STRIPES]);

/// One shard of the counters. It has its own cache line, so that threads rarely contend.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Stripe {
    /// The number of requests, indexed by [`CacheOutcome`].
    requests: [AtomicU64; CacheOutcome::ALL.len()],
    sent_bytes: AtomicU64,
}

impl CacheCounts {
    /// Counts a request's outcome, and the bytes served from the cache.
    pub(crate) fn count(&self, outcome: CacheOutcome, sent_bytes: u64) {
        let stripe = &self.0[stripes::thread_number() % STRIPES];
        stripe.requests[outcome as usize].fetch_add(1, Relaxed);
        if sent_bytes > 0 {
            stripe.sent_bytes.fetch_add(sent_bytes, Relaxed);
        }
    }

    /// Returns the name of each outcome with its number of requests.
    fn requests(&self) -> [(&'static str, u64); CacheOutcome::ALL.len()] {
        let sum = |index: usize| {
            self.0
                .iter()
                .map(|stripe| stripe.requests[index].load(Relaxed))
                .sum::<u64>()
        };
        CacheOutcome::ALL.map(|outcome| (outcome.as_str(), sum(outcome as usize)))
    }

    fn sent_bytes(&self) -> u64 {
        self.0
            .iter()
            .map(|stripe| stripe.sent_bytes.load(Relaxed))
            .sum()
    }
}

impl NodeCache {
    /// Returns how this node uses its cache. With `only_policy`, counts only that policy's
    /// requests.
    pub(crate) fn usage(&self, only_policy: Option<&model::Name>) -> model::api::CacheUsage {
        let mut requests = BTreeMap::<String, u64>::new();
        let mut policies = self.policies.with::<CacheCounts>();
        policies.retain(|(name, _)| only_policy.is_none_or(|only_policy| only_policy == name));
        for (outcome, count) in policies.iter().flat_map(|(_, counts)| counts.requests()) {
            *requests.entry(outcome.to_owned()).or_default() += count;
        }

        model::api::CacheUsage {
            bytes: self.store.bytes(),
            bytes_max: self.bytes_max,
            pages: self.store.len(),
            evictions: self.store.evictions(),
            requests,
        }
    }

    /// Registers the metrics.
    pub(crate) fn register_metrics(
        self: &Arc<Self>,
        registry: &Registry,
    ) -> Result<(), prometheus::Error> {
        // `read` is called for each scrape.
        let add = |kind, metric, labels: &[&str], read: fn(&Self) -> Vec<Metric>| {
            let cache = self.clone();
            registry.add(kind, metric, labels, move || read(&cache))
        };

        add(
            MetricType::COUNTER,
            REQUESTS,
            &["policy", "outcome"],
            Self::request_metrics,
        )?;
        add(MetricType::COUNTER, SAVED, &["policy"], Self::saved_metrics)?;
        add(MetricType::GAUGE, BYTES, &[], |cache| {
            vec![gauge(&[], cache.store.bytes() as f64)]
        })?;
        add(MetricType::GAUGE, ENTRIES, &[], |cache| {
            vec![gauge(&[], cache.store.len() as f64)]
        })?;
        add(MetricType::COUNTER, EVICTIONS, &[], |cache| {
            vec![counter(&[], cache.store.evictions())]
        })?;
        add(MetricType::COUNTER, PURGES, &[], |cache| {
            // The number of the newest purge serves as the count.
            vec![counter(&[], cache.purges.newest())]
        })?;
        add(MetricType::GAUGE, WAITING, &[], |cache| {
            vec![gauge(&[], cache.fetches.waiting() as f64)]
        })
    }

    fn request_metrics(&self) -> Vec<Metric> {
        let mut metrics = Vec::new();
        for (name, counts) in self.policies.with::<CacheCounts>() {
            for (outcome, count) in counts.requests() {
                let labels = [("policy", name.as_str()), ("outcome", outcome)];
                metrics.push(counter(&labels, count));
            }
        }
        metrics
    }

    fn saved_metrics(&self) -> Vec<Metric> {
        let policies = self.policies.with::<CacheCounts>();
        policies
            .iter()
            .map(|(name, counts)| counter(&[("policy", name.as_str())], counts.sent_bytes()))
            .collect()
    }
}
