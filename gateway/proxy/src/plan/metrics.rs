//! Metrics of the objects in the current Plan.

mod compose;
mod routes;
mod sinks;
mod tcp;
mod upstreams;

use std::sync::Arc;

use arc_swap::ArcSwap;
use gateway_core::observe::metrics::{Registry, counter, family, gauge};
use prometheus::proto::MetricType;

use crate::plan::Plan;
pub(crate) use routes::{CounterIndex, RouteCounts};

/// Registers the metrics of all objects in the current Plan.
pub(crate) fn register(registry: &Registry, plan: &Arc<ArcSwap<Plan>>) -> Result<(), prometheus::Error> {
    let parts = [
        register_policies,
        routes::register,
        sinks::register,
        upstreams::register,
        compose::register,
        register_certificates,
        tcp::register,
    ];
    parts.into_iter().try_for_each(|register| register(registry, plan.clone()))
}

const POLICY: (&str, &str) = (
    "phalanx_policy_requests_total",
    "Requests that a policy `admitted` or `refused`, or `would_refuse` if it only observes.",
);
const AUTH_REFUSALS: (&str, &str) = (
    "phalanx_auth_refusals_total",
    "Requests that a policy for API keys, tokens, logins or rules has refused. With \
     `shadow: true`, the requests that it would refuse. Refusals by the service of \
     `forward-auth` count as `rule_denied`.",
);
const REVOCATIONS: (&str, &str) = (
    "phalanx_revocations",
    "Revocations of tokens and sessions, logouts included. Above 80,000, a logout \
     only deletes the cookies of the browser.",
);
const OUTCOMES: [&str; 3] = ["admitted", "refused", "would_refuse"];

/// Registers the counters of the policies in the current Plan.
fn register_policies(registry: &Registry, plan: Arc<ArcSwap<Plan>>) -> Result<(), prometheus::Error> {
    let metrics: &[(_, &[&str])] =
        &[(POLICY, &["policy", "outcome"]), (AUTH_REFUSALS, &["policy", "reason"]), (REVOCATIONS, &[])];
    registry.add_all(metrics, move || {
        let plan = plan.load();
        let (mut counters, mut refusals) = (Vec::new(), Vec::new());
        for (name, stats) in plan.stats() {
            for (reason, value) in stats.reasons() {
                refusals.push(counter(&[("policy", name.as_str()), ("reason", reason.as_str())], value));
            }
            for (outcome, value) in OUTCOMES.into_iter().zip(stats.sums()) {
                counters.push(counter(&[("policy", name.as_str()), ("outcome", outcome)], value));
            }
        }
        vec![
            family(POLICY, MetricType::COUNTER, counters),
            family(AUTH_REFUSALS, MetricType::COUNTER, refusals),
            family(REVOCATIONS, MetricType::GAUGE, vec![gauge(&[], plan.config.revocations.len() as f64)]),
        ]
    })
}

const CERTIFICATE: (&str, &str) = (
    "phalanx_certificate_expiry_seconds",
    "When a certificate expires, in seconds since 1970. Only for the 1,000 \
     certificates that expire first.",
);
const CERTIFICATES_MAX: usize = 1_000;

/// Registers the expiry dates of the certificates in the current Plan.
fn register_certificates(registry: &Registry, plan: Arc<ArcSwap<Plan>>) -> Result<(), prometheus::Error> {
    registry.add_all(&[(CERTIFICATE, &["certificate"])], move || {
        let plan = plan.load();
        let mut ends: Vec<_> = plan.certificates.ends().map(|(name, end)| (end, name)).collect();
        ends.sort_unstable();
        ends.truncate(CERTIFICATES_MAX);
        let gauges = ends.into_iter().map(|(end, name)| gauge(&[("certificate", name.as_str())], end as f64));
        vec![family(CERTIFICATE, MetricType::GAUGE, gauges.collect())]
    })
}
