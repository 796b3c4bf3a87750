//! Metrics of the objects in the current compiled config.

mod compose;
mod routes;
mod sinks;
mod tcp;
mod upstreams;

use std::sync::Arc;

use arc_swap::ArcSwap;
use gateway_core::observe::metrics::{Family, Registry};

use crate::compiled::CompiledConfig;
pub use routes::{CounterIndex, RouteCounts};

/// The maximum number of certificates with a metric.
const CERTIFICATES_MAX: usize = 1_000;

/// Registers the metrics of all objects in the current compiled config.
///
/// # Errors
/// If a metric with the same name is already registered.
pub fn register(
    registry: &Registry,
    compiled: &Arc<ArcSwap<CompiledConfig>>,
) -> Result<(), prometheus::Error> {
    let collectors: [fn(&CompiledConfig) -> Vec<Family>; 7] = [
        collect_policies,
        routes::collect,
        sinks::collect,
        upstreams::collect,
        compose::collect,
        collect_certificates,
        tcp::collect,
    ];
    for collect in collectors {
        let compiled = compiled.clone();
        registry.add_families(move || collect(&compiled.load()))?;
    }
    Ok(())
}

fn collect_policies(compiled: &CompiledConfig) -> Vec<Family> {
    let mut requests = Family::counter(
        "phalanx_policy_requests_total",
        &["policy", "outcome"],
        "Requests that a policy `admitted` or `refused`, or `would_refuse` in shadow mode.",
    );
    let mut refusals = Family::counter(
        "phalanx_auth_refusals_total",
        &["policy", "reason"],
        "Requests that a policy for API keys, tokens, logins or rules has refused. With \
         `shadow: true`, the requests that it would refuse. Refusals by the service of \
         `forward-auth` count as `rule_denied`. Failures of an `ext-proc` processor count as \
         `processor_failed`, also with `on_failure: open`.",
    );
    let mut revocations = Family::gauge(
        "phalanx_revocations",
        &[],
        "Revocations of tokens and sessions, logouts included. Above 80,000, a logout \
         only deletes the cookies of the browser.",
    );

    for (name, stats) in compiled.stats() {
        for (reason, value) in stats.reasons() {
            refusals.add(&[name.as_str(), reason.as_str()], value);
        }
        let outcomes = ["admitted", "refused", "would_refuse"];
        for (outcome, value) in outcomes.into_iter().zip(stats.sums()) {
            requests.add(&[name.as_str(), outcome], value);
        }
    }
    revocations.add(&[], compiled.config.revocations.len() as u64);
    vec![requests, refusals, revocations]
}

fn collect_certificates(compiled: &CompiledConfig) -> Vec<Family> {
    let mut expiry = Family::gauge(
        "phalanx_certificate_expiry_timestamp_seconds",
        &["certificate"],
        "When a certificate expires, in seconds since 1970. Only for the 1,000 \
         certificates that expire first.",
    );

    let mut by_expiry: Vec<_> = compiled
        .certificates
        .expiry_times()
        .map(|(name, expires_at)| (expires_at, name))
        .collect();
    by_expiry.sort_unstable();
    for (expires_at, name) in by_expiry.into_iter().take(CERTIFICATES_MAX) {
        expiry.add(&[name.as_str()], expires_at.as_secs());
    }
    vec![expiry]
}
