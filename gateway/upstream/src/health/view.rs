//! The health of targets for the admin API.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use gateway_core::support::timer;
use model::{
    Name, NodeId,
    api::{TargetCheckResult, TargetHealth, TargetHealthReport},
};

use super::check_history::result_ttl_ms;
use crate::{
    compiled::CompiledUpstream,
    endpoint::{
        Endpoint,
        health::{is_ejected, is_unavailable},
    },
};

/// The maximum number of targets in one response. Unavailable targets come first.
const TARGETS_MAX: usize = 1_000;

/// Describes the health of these endpoints. `only` limits the result to one upstream.
pub fn targets_health<'p>(
    endpoints: impl Iterator<Item = (&'p Arc<CompiledUpstream>, &'p Endpoint)>,
    only: Option<&Name>,
) -> TargetHealthReport {
    timer::refresh();
    let mut all: Vec<_> =
        endpoints.filter(|(upstream, _)| only.is_none_or(|name| upstream.name == *name)).collect();
    let out = all.iter().filter(|(_, endpoint)| is_unavailable(&endpoint.state)).count();
    let targets = all.len();
    all.sort_by_key(|(upstream, endpoint)| {
        (!is_unavailable(&endpoint.state), &upstream.name, &endpoint.label)
    });
    all.truncate(TARGETS_MAX);
    let items = all.into_iter().map(|(upstream, endpoint)| describe(upstream, endpoint)).collect();
    TargetHealthReport { targets, out, items }
}

fn describe(upstream: &CompiledUpstream, endpoint: &Endpoint) -> TargetHealth {
    let state = &endpoint.state;
    let why = || state.problem.load().as_ref().map(|why| why.to_string());
    let (text, why, for_ms) = if state.unhealthy.load(Relaxed) {
        ("unhealthy", why(), None)
    } else if is_ejected(state) {
        ("ejected", why(), Some(state.ejected_until_ms.load(Relaxed).saturating_sub(timer::now_ms())))
    } else {
        ("in_use", None, None)
    };
    TargetHealth {
        upstream: upstream.name.clone(),
        target: endpoint.label.to_string(),
        state: text.to_owned(),
        why,
        back_in_ms: for_ms,
        failures: state.failures.load(Relaxed),
        checked: upstream.spec.health.active.is_some(),
        found: check_results(upstream, endpoint),
    }
}

/// Returns the results of health checks that are still valid.
fn check_results(upstream: &CompiledUpstream, endpoint: &Endpoint) -> Vec<TargetCheckResult> {
    let Some(active) = &upstream.spec.health.active else { return Vec::new() };
    let (result_ttl_ms, now_ms) = (result_ttl_ms(active), timer::now_ms());
    let results = endpoint.state.check_results.load();
    let results = results.iter().flat_map(|results| results.iter());
    let found = results.map(|result| TargetCheckResult {
        node_id: NodeId(result.by),
        well: result.is_healthy,
        age_ms: now_ms.saturating_sub(result.at_ms),
    });
    found.filter(|found| found.age_ms <= result_ttl_ms).collect()
}
