//! Finds the protected hosts whose TLS connections a TCP route takes. It passes them to a target
//! without policies and mTLS. Routes from Kubernetes can't take such a host, so they are left out.

use std::collections::BTreeSet;

use gateway_core::message::matcher::Head;
use gateway_routes::Matched;
use model::{
    Config, HostPattern, Kind, Name, Op,
    api::{LossKind, Unprotected},
    tcp_route::PROXY_TLS,
};

use super::losses::{self, View};
use crate::{
    errors::certificates::hosts::Hosts,
    search::{
        Attempt, Search,
        host_match::HostMatch,
        invented::{self, example_host},
        path_search::Spelling,
    },
};

/// The TCP routes on the TLS listener, and the certificates with which they compete.
struct TlsListener<'c> {
    /// Each route with each of its hosts. The empty pattern stands for all hosts.
    routes: Vec<(&'c Name, &'c str)>,
    certificates: Hosts<'c>,
}

/// Returns an example for each protected route that loses its TLS connections to a TCP route.
pub(super) fn find<'p>(old: &View<'p>, new: &View<'p>, ops: &[Op]) -> Vec<Unprotected> {
    let is_relevant = |op: &Op| matches!(op.kind(), Kind::TcpRoute | Kind::Certificate);
    if !ops.iter().any(is_relevant) || list_routes(&new.compiled.config).is_empty() {
        return Vec::new();
    }
    let [before, after] = [old, new].map(|view| TlsListener::new(&view.compiled.config));

    let routes = old.compiled.routes.values();
    let mut hosts: BTreeSet<&str> = routes.flat_map(|route| route.hosts()).collect();
    hosts.extend(before.certificates.by_host.keys().map(String::as_str));
    hosts.extend(after.routes.iter().map(|(_, host)| *host));
    hosts.retain(|host| !matches!(*host, "" | "*"));

    let search = Search::new(&[&old.compiled.config], old.compiled.routes.len());
    let mut losses: Vec<Unprotected> = Vec::new();
    for pattern in hosts {
        let host = &example_host(pattern);
        let Some((to, taken)) = after.route(host).filter(|_| before.route(host).is_none()) else {
            continue;
        };
        // A route for the remaining hosts is meant for the hosts without a certificate.
        if taken.is_empty() && before.certificates.pattern_for(host).is_none() {
            continue;
        }

        // A route for all hosts gives no reason to keep each name below a wildcard certificate.
        let counts_all_routes =
            before.certificates.by_host.contains_key(pattern) || old.requires_certificate(host);
        let routes = old.compiled.routes.values();
        let host_matches = routes.flat_map(|route| HostMatch::list(old.compiled, route));
        for host_match in host_matches.filter(|own| counts_all_routes || !own.host.is_empty()) {
            let from = &host_match.route.name;
            if let Some(part) = host_match
                .on_hosts(pattern)
                .filter(|part| part.host == pattern)
                && describe_loss(old, part.matched(), host, to).is_some()
                && !losses.iter().any(|loss| loss.from == *from)
                && losses.len() < losses::PAIRS_MAX
            {
                losses.extend(search.find(&part, Spelling::Exact, &part, |head| {
                    part.if_winner(head, |guarded| attempt(old, guarded, head, to))
                }));
            }
        }
    }
    losses.extend(search.unfinished().iter().map(losses::unfinished));
    losses
}

fn attempt<'p>(
    view: &View<'_>,
    guarded: Matched<'_>,
    head: &Head<'_>,
    to: &Name,
) -> Attempt<'p, Unprotected> {
    let Some(mut loss) = describe_loss(view, guarded, head.host, to) else {
        return Attempt::Missed;
    };
    loss.examples.push(invented::describe(head));
    Attempt::Found(loss)
}

/// Returns the protections of a request that count as lost if the TCP route `to` gets it.
fn describe_loss(
    view: &View<'_>,
    guarded: Matched<'_>,
    host: &str,
    to: &Name,
) -> Option<Unprotected> {
    let loss = |kind| Unprotected::new(&guarded.route.name, to, kind);
    let mut policies = Vec::new();
    let mut refuses = false;
    for protection in view.compiled.protections(guarded) {
        match protection.policy {
            Some(policy) if protection.is_certain || view.removes_members(policy) => {
                policies.extend(
                    view.counts_policy(guarded, to, policy)
                        .then(|| policy.clone()),
                );
            }
            Some(_) => {}
            None => refuses = protection.is_certain && !guarded.has_all_paths(),
        }
    }

    if !policies.is_empty() {
        return Some(Unprotected {
            policies,
            ..loss(LossKind::Policy)
        });
    }
    if refuses && view.counts_own_protection(guarded, to) {
        return Some(loss(LossKind::Refusal));
    }
    let certificate = view.mtls.as_ref()?.requiring(host)?.name;
    view.counts_mtls(guarded, certificate).then(|| Unprotected {
        certificate: Some(certificate.clone()),
        ..loss(LossKind::Mtls)
    })
}

fn list_routes(config: &Config) -> Vec<(&Name, &str)> {
    let mut routes = Vec::new();
    for (name, entry) in &config.tcp_routes {
        let mut listeners = entry.spec.listener_names();
        if entry.spec.kubernetes.is_none() && listeners.any(|listener| listener == PROXY_TLS) {
            let patterns = entry.spec.host_patterns();
            routes.extend(patterns.map(|host| (name, if host == "*" { "" } else { host })));
        }
    }
    routes
}

impl<'c> TlsListener<'c> {
    fn new(config: &'c Config) -> Self {
        Self {
            routes: list_routes(config),
            certificates: Hosts::new(config),
        }
    }

    /// Returns the route that takes the connections for a host, and its pattern. See
    /// docs/reference/tcp.md#routing-by-port-and-sni.
    fn route(&self, host: &str) -> Option<(&'c Name, &'c str)> {
        let specificity = |pattern| HostPattern::new(pattern).specificity();
        let routes = self.routes.iter().copied();
        let (name, pattern) = routes
            .filter(|(_, pattern)| HostPattern::new(pattern).contains(host))
            .max_by_key(|(_, pattern)| specificity(pattern))?;
        let wins = match self.certificates.pattern_for(host) {
            None => true,
            Some(_) if pattern.is_empty() => false,
            Some(own) => own == "*" || specificity(pattern) >= specificity(own),
        };
        wins.then_some((name, pattern))
    }
}
