//! Metrics of each upstream in the current Plan.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use arc_swap::ArcSwap;
use gateway_core::{
    observe::metrics::{
        OTHERS, Registry, counter, family, gauge,
        responses::{Families, Responses},
    },
    support::timer,
};
use prometheus::proto::{Metric, MetricType};
use upstream::{
    compiled::{
        CompiledUpstream,
        stats::{REASONS, UpstreamStats},
    },
    endpoint::health,
};

use crate::plan::Plan;

/// The maximum number of upstreams with their own metrics. All others are added up.
const UPSTREAMS_MAX: usize = 1_000;

const RESPONSES: Families = Families {
    label: "upstream",
    responses: (
        "phalanx_upstream_responses_total",
        "Responses to forwarded requests, after all retries. Errors of the gateway, such \
         as a 502, count too.",
    ),
    duration: (
        "phalanx_upstream_response_duration_seconds",
        "Histogram of the time from forwarding a request to the response head.",
    ),
};

type Read = fn(&UpstreamStats) -> u64;

const COUNTERS: [(&str, &str, Read); 13] = [
    ("phalanx_upstream_requests_total", "Requests to forward.", |f| f.requests.get()),
    ("phalanx_upstream_attempts_total", "Attempts to send requests to targets.", |f| f.attempts.get()),
    ("phalanx_upstream_attempt_failures_total", "Attempts that failed because of the target.", |f| {
        f.failures.get()
    }),
    ("phalanx_upstream_retries_refused_total", "Retries prevented by the retry budget.", |f| {
        f.retries_refused.get()
    }),
    (
        "phalanx_upstream_hedges_total",
        "Hedges: attempts that began while an earlier one was still running.",
        |f| f.hedges.get(),
    ),
    ("phalanx_upstream_hedges_won_total", "Hedges whose response was forwarded.", |f| f.hedges_won.get()),
    ("phalanx_upstream_hedges_refused_total", "Hedges prevented by the retry budget.", |f| {
        f.hedges_refused.get()
    }),
    (
        "phalanx_upstream_overflows_total",
        "Requests rejected because the upstream had reached its limits.",
        |f| f.overflows.get(),
    ),
    ("phalanx_upstream_ejections_total", "Targets ejected because their requests failed.", |f| {
        f.ejections.get()
    }),
    ("phalanx_upstream_mirrors_total", "Copies of requests that were sent to the upstream.", |f| {
        f.mirrors.get()
    }),
    ("phalanx_upstream_mirrors_dropped_total", "Copies of requests that were dropped.", |f| {
        f.mirrors_dropped.get()
    }),
    ("phalanx_upstream_checks_total", "Health checks of targets.", |f| f.checks.get()),
    ("phalanx_upstream_checks_failed_total", "Failed health checks of targets.", |f| f.checks_failed.get()),
];
const RETRIES: (&str, &str) =
    ("phalanx_upstream_retries_total", "Retries, by reason: `connect`, `reset`, `timeout` or `status`.");

const TARGETS: (&str, &str) = ("phalanx_upstream_targets", "Targets, by state: `in_use` or `out`.");

const CHECKED: (&str, &str) = (
    "phalanx_upstream_checked_targets",
    "Targets with health checks, by the node that checks them: `here` or `others`.",
);

/// Returns the upstreams with traffic or health checks, in the order of their names. The first
/// [`UPSTREAMS_MAX`] have their own entries, and all others share one.
fn used(plan: &Plan) -> Vec<(&str, Vec<&CompiledUpstream>)> {
    let all = plan.config().upstreams.keys().filter_map(|name| plan.upstream(name));
    let is_used = |one: &&CompiledUpstream| one.state.stats.is_used() || one.spec.health.active.is_some();
    let mut used = all.map(|upstream| &**upstream).filter(is_used);
    let mut named: Vec<_> =
        used.by_ref().take(UPSTREAMS_MAX).map(|upstream| (upstream.name.as_str(), vec![upstream])).collect();
    let rest: Vec<_> = used.collect();
    if !rest.is_empty() {
        named.push((OTHERS, rest));
    }
    named
}

fn sum(upstreams: &[&CompiledUpstream], read: impl Fn(&UpstreamStats) -> u64) -> u64 {
    upstreams.iter().fold(0, |sum, upstream| sum.wrapping_add(upstream.state.stats.sum(&read)))
}

/// Returns how many targets this node checks, and how many only other nodes check.
fn checked(used: &[(&str, Vec<&CompiledUpstream>)]) -> Vec<Metric> {
    let of_one = |(name, of): &(&str, Vec<&CompiledUpstream>)| {
        let checked = of.iter().filter(|upstream| upstream.spec.health.active.is_some());
        let endpoints: Vec<_> = checked.flat_map(|upstream| upstream.endpoints.all()).collect();
        let left =
            endpoints.iter().filter(|endpoint| endpoint.state.is_checked_by_others.load(Relaxed)).count();
        [("here", endpoints.len() - left), ("others", left)]
            .map(|(by, count)| gauge(&[("upstream", name), ("by", by)], count as f64))
    };
    used.iter().flat_map(of_one).collect()
}

/// Registers the counters of the upstreams in the current Plan.
pub(super) fn register(registry: &Registry, plan: Arc<ArcSwap<Plan>>) -> Result<(), prometheus::Error> {
    let mut metrics = vec![
        (RETRIES, &["upstream", "reason"][..]),
        (TARGETS, &["upstream", "state"][..]),
        (CHECKED, &["upstream", "by"][..]),
        (RESPONSES.responses, &["upstream", "class"][..]),
        (RESPONSES.duration, &["upstream"][..]),
    ];
    metrics.extend(COUNTERS.map(|(name, help, _)| ((name, help), &["upstream"][..])));
    registry.add_all(&metrics, move || {
        let plan = plan.load();
        let used = used(&plan);
        let mut families = Vec::new();
        for (name, help, read) in COUNTERS {
            let metrics = used.iter().map(|(name, of)| counter(&[("upstream", name)], sum(of, read)));
            families.push(family((name, help), MetricType::COUNTER, metrics.collect()));
        }
        let retries = used.iter().flat_map(|(name, of)| {
            REASONS.iter().enumerate().map(move |(at, reason)| -> Metric {
                counter(&[("upstream", name), ("reason", reason)], sum(of, |f| f.retries[at].get()))
            })
        });
        families.push(family(RETRIES, MetricType::COUNTER, retries.collect()));
        timer::refresh();
        let targets = used.iter().flat_map(|(name, of)| {
            let endpoints = || of.iter().flat_map(|upstream| upstream.endpoints.all());
            let out = endpoints().filter(|endpoint| health::is_unavailable(&endpoint.state)).count();
            [("in_use", endpoints().count() - out), ("out", out)]
                .map(|(state, count)| gauge(&[("upstream", name), ("state", state)], count as f64))
        });
        families.push(family(TARGETS, MetricType::GAUGE, targets.collect()));
        let responses = used.iter().map(|(name, of)| {
            let mut sum = Responses::default();
            of.iter().for_each(|upstream| upstream.state.stats.each(|stats| sum.add(&stats.responses)));
            (*name, sum)
        });
        families.extend(RESPONSES.collect(&responses.collect::<Vec<_>>()));
        families.push(family(CHECKED, MetricType::GAUGE, checked(&used)));
        families
    })
}
