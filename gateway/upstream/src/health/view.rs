//! The state of targets on this node, for the admin API.

use std::{
    borrow::Cow,
    collections::HashSet,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use gateway_core::support::timer;
use model::{
    NodeId,
    api::{EmptySource, LISTED_TARGETS_MAX, TargetCheckResult, TargetHealth, TargetHealthReport},
    drain::canonical_address,
    registry::Readiness,
    upstream::Target,
};

use super::check_history::result_ttl;
use crate::{
    compiled::CompiledUpstream,
    endpoint::{Endpoint, health::is_ejected, source_name, state::TargetState},
};

/// One address of a target, or a DNS name or a service without an answer.
struct Row<'u> {
    upstream: &'u CompiledUpstream,
    /// The target as in the config.
    target: Cow<'u, str>,
    endpoint: Option<&'u Endpoint>,
}

/// Describes the targets of these upstreams. `only` limits the result to an address or a DNS name.
pub fn targets_health<'u>(
    upstreams: impl Iterator<Item = &'u Arc<CompiledUpstream>>,
    only: Option<&str>,
) -> TargetHealthReport {
    timer::refresh();
    let only = only.map(canonical_address);
    let mut empty = Vec::new();
    let rows = upstreams.flat_map(|upstream| list_rows(upstream, &mut empty));
    let rows = rows.filter(|row| only.as_deref().is_none_or(|address| row.matches(address)));

    // Each state is read once, because it may change during the sort.
    let mut rows: Vec<_> = rows.map(|row| (row.state(), row)).collect();
    let targets = rows.len();
    let out = rows.iter().filter(|(state, _)| *state != "in_use").count();
    rows.sort_by(|(state, row), (other_state, other)| {
        (*state == "in_use", row.key()).cmp(&(*other_state == "in_use", other.key()))
    });

    let items = rows
        .iter()
        .take(LISTED_TARGETS_MAX)
        .map(|(state, row)| row.describe(state))
        .collect();
    empty.truncate(if only.is_some() {
        0
    } else {
        LISTED_TARGETS_MAX
    });
    TargetHealthReport {
        targets,
        out,
        items,
        empty,
        silent: Vec::new(),
    }
}

/// Returns a row for each address, and for each DNS name or service without an answer. Adds the
/// other sources without an address to `empty`.
fn list_rows<'u>(upstream: &'u CompiledUpstream, empty: &mut Vec<EmptySource>) -> Vec<Row<'u>> {
    let endpoints = || {
        upstream
            .endpoints
            .all()
            .iter()
            .chain(upstream.drained.all())
    };
    let resolved: HashSet<&str> = endpoints().map(Endpoint::target).collect();
    let mut rows: Vec<_> = endpoints()
        .map(|one| Row {
            upstream,
            target: one.target().into(),
            endpoint: Some(one),
        })
        .collect();
    for spec in upstream
        .spec
        .targets
        .iter()
        .filter(|one| !resolved.contains(&*one.label()))
    {
        let target = spec.label();
        let lacks_answer = upstream
            .service(&target)
            .is_some_and(|one| !one.resolution().0.is_known());
        if spec.address.is_some() || lacks_answer {
            rows.push(Row {
                upstream,
                target,
                endpoint: None,
            });
        } else {
            let why = upstream.why_empty(&target);
            empty.push(EmptySource {
                upstream: upstream.name.clone(),
                target: target.into_owned(),
                why,
            });
        }
    }
    rows
}

impl<'u> Row<'u> {
    /// Returns the name of the upstream, and the label of the endpoint or else the DNS name.
    fn key(&self) -> (&str, &str) {
        (
            self.upstream.name.as_str(),
            self.endpoint
                .map_or(&*self.target, |endpoint| &*endpoint.label),
        )
    }

    fn address(&self) -> Option<SocketAddr> {
        self.endpoint
            .filter(|endpoint| endpoint.tunnel.is_none())
            .map(|endpoint| endpoint.address)
    }

    /// True if the row has this IP address and port, or this DNS name.
    fn matches(&self, address: &str) -> bool {
        self.target.eq_ignore_ascii_case(address)
            || address
                .parse::<SocketAddr>()
                .is_ok_and(|address| self.address() == Some(address))
    }

    fn drain(&self) -> Option<&'u String> {
        self.upstream.drained.drain(&self.target, self.address())
    }

    fn has_departed(&self) -> bool {
        self.endpoint.is_some_and(|own| {
            self.upstream
                .drained
                .departed
                .iter()
                .any(|one| one.label == own.label)
        })
    }

    fn spec(&self) -> Option<&'u Target> {
        self.upstream
            .spec
            .targets
            .iter()
            .find(|target| target.label() == self.target)
    }

    fn weight(&self) -> u32 {
        match self.endpoint {
            Some(endpoint) => endpoint.weight,
            None => self.spec().map_or(0, |target| u32::from(target.weight)),
        }
    }

    fn state(&self) -> &'static str {
        match self.endpoint {
            _ if self.drain().is_some() || self.has_departed() => "drained",
            Some(endpoint) if endpoint.readiness() == Readiness::NotReady => "not_ready",
            Some(endpoint) if endpoint.readiness() == Readiness::Terminating => "terminating",
            _ if self.weight() == 0 => "drained",
            None => "unresolved",
            Some(endpoint) if endpoint.state.unhealthy.load(Relaxed) => "unhealthy",
            Some(endpoint) if is_ejected(&endpoint.state) => "ejected",
            Some(_) => "in_use",
        }
    }

    fn source(&self) -> &'static str {
        match (
            self.endpoint
                .and_then(|endpoint| endpoint.discovery.as_ref()),
            self.spec(),
        ) {
            (Some(discovery), _) => discovery.source,
            (None, Some(target)) if target.address.is_none() => source_name(target),
            _ if self.target.parse::<SocketAddr>().is_ok() => "config",
            _ => "dns",
        }
    }

    fn describe(&self, state: &str) -> TargetHealth {
        let health = self.endpoint.map(|endpoint| &*endpoint.state);
        let drain = self.drain();
        let why = match state {
            "drained" if drain.is_none() && self.has_departed() => {
                Some("it has left the upstream".to_owned())
            }
            "drained" if drain.is_none() && self.upstream.spec.sticky.is_some() => {
                Some("its weight is 0, but sticky sessions still use it".to_owned())
            }
            "drained" if drain.is_none() => Some("its weight is 0".to_owned()),
            "unresolved" if self.source() == "dns" => {
                Some("the DNS has returned no address".to_owned())
            }
            "unresolved" => Some(match self.upstream.no_instance(&self.target) {
                Some((_, why)) => format!("the registry has failed: {why}"),
                None => "the registry has not answered".to_owned(),
            }),
            "in_use" if self.endpoint.is_some_and(Endpoint::is_held) => Some(format!(
                "it is held: {}",
                self.upstream.why_empty(&self.target)
            )),
            "unhealthy" | "ejected" => health
                .and_then(|one| one.problem.load_full())
                .map(|why| why.to_string()),
            "in_use" => health
                .and_then(last_failure)
                .map(|why| format!("last failure: {why}")),
            _ => None,
        };
        let ejected = health.filter(|_| state == "ejected");
        let is_ready = self
            .endpoint
            .is_some_and(|endpoint| endpoint.readiness() == Readiness::Ready);
        let is_balanced = is_ready
            && drain.is_none()
            && (self.weight() > 0 || self.upstream.spec.sticky.is_some());
        let checked = self
            .endpoint
            .filter(|_| is_balanced && self.upstream.spec.health.active.is_some());
        let zone = match self
            .endpoint
            .and_then(|endpoint| endpoint.discovery.as_ref())
        {
            Some(discovery) => discovery.zone.clone(),
            None => self.spec().and_then(|target| target.zone.clone()),
        };
        TargetHealth {
            upstream: self.upstream.name.clone(),
            target: self.key().1.to_owned(),
            address: self.address().map(|address| address.to_string()),
            zone,
            source: self.source().to_owned(),
            weight: self.weight(),
            state: state.to_owned(),
            summary: String::new(),
            why,
            drain: drain.cloned(),
            open_requests: health.map_or(0, |one| one.open_requests.count()),
            back_in_ms: ejected.map(|one| {
                one.ejected_until_ms
                    .load(Relaxed)
                    .saturating_sub(timer::now().as_millis())
            }),
            failures: health.map_or(0, |one| one.failures.load(Relaxed)),
            checked: checked.is_some(),
            found: checked
                .map(|endpoint| check_results(self.upstream, endpoint))
                .unwrap_or_default(),
            nodes: Vec::new(),
        }
    }
}

/// Returns why the last request to a target has failed, unless a request or a health check has
/// succeeded since.
fn last_failure(target: &TargetState) -> Option<Arc<String>> {
    let outcomes = &target.outcomes;
    let failed_ms = outcomes.request_failed_ms.load(Relaxed);
    // An ejection can reset the count of failures, and the time of a success is not exact.
    let has_failed = target.failures.load(Relaxed) > 0
        || (target.ejections.load(Relaxed) > 0
            && failed_ms > outcomes.request_succeeded_ms.load(Relaxed));
    target
        .problem
        .load_full()
        .filter(|_| has_failed && failed_ms >= outcomes.check_passed_ms.load(Relaxed))
}

/// Returns the results of health checks that are still valid. The node 0 stands for this node.
fn check_results(upstream: &CompiledUpstream, endpoint: &Endpoint) -> Vec<TargetCheckResult> {
    let Some(active) = &upstream.spec.health.active else {
        return Vec::new();
    };
    let result_ttl_ms = timer::millis(result_ttl(active));
    let now = timer::now();
    let results = endpoint.state.check_results.load();
    let results = results.iter().flat_map(|results| results.iter());
    let found = results.map(|result| TargetCheckResult {
        node_id: NodeId(result.by),
        healthy: result.is_healthy,
        age_ms: timer::millis(now.since(result.at)),
    });
    found
        .filter(|found| found.age_ms <= result_ttl_ms)
        .collect()
}

#[cfg(test)]
mod tests;
