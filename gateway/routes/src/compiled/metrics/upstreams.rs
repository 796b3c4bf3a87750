//! Metrics of each upstream in the current compiled config.

use std::sync::atomic::Ordering::Relaxed;

use gateway_core::{
    observe::metrics::{Count, OTHERS, responses::Responses},
    support::timer,
};
use upstream::{
    compiled::{
        CompiledUpstream,
        stats::{REASONS, UpstreamStats},
    },
    endpoint::health,
};

use super::Family;
use crate::compiled::CompiledConfig;

/// The maximum number of upstreams with their own metrics. All others are added up.
const UPSTREAMS_MAX: usize = 1_000;

/// Selects one counter from the statistics of a worker.
type SelectCount = fn(&UpstreamStats) -> &Count;

/// The name, help text and value of each counter whose only label is the upstream.
const COUNTERS: [(&str, &str, SelectCount); 13] = [
    (
        "phalanx_upstream_requests_total",
        "Requests to forward.",
        |stats| &stats.requests,
    ),
    (
        "phalanx_upstream_attempts_total",
        "Attempts to send requests to targets.",
        |stats| &stats.attempts,
    ),
    (
        "phalanx_upstream_attempt_failures_total",
        "Attempts that failed because of the target.",
        |stats| &stats.failures,
    ),
    (
        "phalanx_upstream_retries_refused_total",
        "Retries prevented by the retry budget.",
        |stats| &stats.retries_refused,
    ),
    (
        "phalanx_upstream_hedges_total",
        "Hedges: attempts that began while an earlier one was still running.",
        |stats| &stats.hedges,
    ),
    (
        "phalanx_upstream_hedges_won_total",
        "Hedges whose response was forwarded.",
        |stats| &stats.hedges_won,
    ),
    (
        "phalanx_upstream_hedges_refused_total",
        "Hedges prevented by the retry budget.",
        |stats| &stats.hedges_refused,
    ),
    (
        "phalanx_upstream_overflows_total",
        "Requests rejected because the upstream had reached its limits.",
        |stats| &stats.overflows,
    ),
    (
        "phalanx_upstream_ejections_total",
        "Targets ejected because their requests failed.",
        |stats| &stats.ejections,
    ),
    (
        "phalanx_upstream_mirrors_total",
        "Copies of requests that were sent to the upstream.",
        |stats| &stats.mirrors,
    ),
    (
        "phalanx_upstream_mirrors_dropped_total",
        "Copies of requests that were dropped.",
        |stats| &stats.mirrors_dropped,
    ),
    (
        "phalanx_upstream_checks_total",
        "Health checks of targets.",
        |stats| &stats.checks,
    ),
    (
        "phalanx_upstream_checks_failed_total",
        "Failed health checks of targets.",
        |stats| &stats.checks_failed,
    ),
];

/// Returns the upstreams with traffic or health checks, in the order of their names. The first
/// [`UPSTREAMS_MAX`] have their own entries, and all others share one.
fn group_active_upstreams(compiled: &CompiledConfig) -> Vec<(&str, Vec<&CompiledUpstream>)> {
    let mut active = compiled
        .config()
        .upstreams
        .keys()
        .filter_map(|name| compiled.upstream(name))
        .map(|upstream| &**upstream)
        .filter(|upstream| upstream.state.stats.is_used() || upstream.spec.health.active.is_some());

    let mut groups: Vec<_> = active
        .by_ref()
        .take(UPSTREAMS_MAX)
        .map(|upstream| (upstream.name.as_str(), vec![upstream]))
        .collect();
    let rest: Vec<_> = active.collect();
    if !rest.is_empty() {
        groups.push((OTHERS, rest));
    }
    groups
}

/// Adds up one counter over all workers of these upstreams.
fn sum(upstreams: &[&CompiledUpstream], read: impl Fn(&UpstreamStats) -> u64) -> u64 {
    upstreams.iter().fold(0, |total, upstream| {
        total.wrapping_add(upstream.state.stats.sum(&read))
    })
}

/// The number of targets by health, and by the node that checks them.
#[derive(Default)]
struct TargetCounts {
    healthy: u64,
    unhealthy: u64,
    checked_here: u64,
    checked_by_others: u64,
}

impl TargetCounts {
    fn add(&mut self, upstream: &CompiledUpstream) {
        for endpoint in upstream.endpoints.all() {
            if health::is_unavailable(&endpoint.state) {
                self.unhealthy += 1;
            } else {
                self.healthy += 1;
            }

            if upstream.spec.health.active.is_none() {
                continue;
            }
            if endpoint.state.is_checked_by_others.load(Relaxed) {
                self.checked_by_others += 1;
            } else {
                self.checked_here += 1;
            }
        }
    }
}

/// Returns the metric families of all active upstreams.
pub(super) fn collect(compiled: &CompiledConfig) -> Vec<Family> {
    let mut retries = Family::counter(
        "phalanx_upstream_retries_total",
        &["upstream", "reason"],
        "Retries, by reason: `connect`, `reset`, `timeout` or `status`.",
    );
    let mut targets = Family::gauge(
        "phalanx_upstream_targets",
        &["upstream", "state"],
        "Targets, by state: `in_use` or `out`.",
    );
    let mut checked = Family::gauge(
        "phalanx_upstream_checked_targets",
        &["upstream", "by"],
        "Targets with health checks, by the node that checks them: `here` or `others`.",
    );
    let mut counters = COUNTERS.map(|(name, help, _)| Family::counter(name, &["upstream"], help));
    let mut responses = Family::counter(
        "phalanx_upstream_responses_total",
        &["upstream", "class"],
        "Responses to forwarded requests, after all retries. Errors of the gateway, such \
         as a 502, count too.",
    );
    let mut durations = Family::histogram(
        "phalanx_upstream_response_duration_seconds",
        &["upstream"],
        "Histogram of the time from forwarding a request to the response head.",
    );

    // The health of targets is evaluated with this thread's cached time.
    timer::refresh();
    for (name, upstreams) in group_active_upstreams(compiled) {
        for (counter, (_, _, select)) in counters.iter_mut().zip(COUNTERS) {
            counter.add(&[name], sum(&upstreams, |stats| select(stats).get()));
        }
        for (index, reason) in REASONS.into_iter().enumerate() {
            retries.add(
                &[name, reason],
                sum(&upstreams, |stats| stats.retries[index].get()),
            );
        }

        let mut counts = TargetCounts::default();
        let mut total = Responses::default();
        for upstream in upstreams {
            let stats = &upstream.state.stats;
            stats.each(|worker| total.add(&worker.responses));
            counts.add(upstream);
        }

        targets.add(&[name, "in_use"], counts.healthy);
        targets.add(&[name, "out"], counts.unhealthy);
        checked.add(&[name, "here"], counts.checked_here);
        checked.add(&[name, "others"], counts.checked_by_others);
        responses.add_responses(&mut durations, name, &total);
    }

    [retries, targets, checked, responses, durations]
        .into_iter()
        .chain(counters)
        .collect()
}
