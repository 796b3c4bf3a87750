//! Finds the protected hosts whose TLS connections a TCP route takes. It passes them to a target
//! without policies and mTLS. Routes from Kubernetes can't take such a host, so they are left out.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
};

use gateway_core::message::matcher::Head;
use gateway_routes::Matched;
use model::{
    Config, HostPattern, Kind, Name, Op,
    api::{LossKind, Unprotected},
    route::Scheme,
    tcp_route::PROXY_TLS,
};

use super::losses::{self, View};
use crate::{
    errors::certificates::hosts::{Hosts, changed_hosts},
    search::{
        Attempt, Search,
        host_match::HostMatch,
        invented::{self, example_host},
        path_search::Spelling,
    },
};

/// With more changed host patterns, it is cheaper to examine all hosts than to compare with each.
const COMPARED_MAX: usize = 64;

/// The TCP routes on the TLS listener, and the certificates with which they compete.
struct TlsListener<'c> {
    /// The routes by their host patterns. `*` stands for all hosts.
    routes: BTreeMap<&'c str, &'c Name>,
    certificates: Hosts<'c>,
}

/// Returns an example for each protected route whose TLS connections newly go to a TCP route.
pub(super) fn find<'p>(old: &View<'p>, new: &View<'p>, ops: &[Op]) -> Vec<Unprotected> {
    let changes = |kind: Kind| ops.iter().any(|op| op.kind() == kind);
    // A loss needs a host that changes sides, and a new gap needs an affected route.
    if !changes(Kind::TcpRoute) && !changes(Kind::Certificate) && new.affected.routes.is_empty() {
        return Vec::new();
    }
    let after = TlsListener::new(&new.compiled.config);
    if after.routes.is_empty() {
        return Vec::new();
    }
    let before = TlsListener::new(&old.compiled.config);
    let search = Search::new(&[&old.compiled.config], old.compiled.routes.len());
    let mut losses = BTreeMap::new();

    // A route for the remaining hosts is meant for the hosts that never had a certificate.
    let taker = |host: &str| {
        let has_certificate = || before.certificates.pattern_for(host).is_some();
        let (pattern, route) = after.route(host)?;
        (pattern != "*" || has_certificate()).then_some(route)
    };
    let old_hosts = &old.compiled.config.certificate_hosts;
    let recertified = changed_hosts(&old.compiled.config, &new.compiled.config);
    // Without a change of TCP routes, they gain a host only if it loses its certificates.
    let mut certified = recertified.clone();
    certified.retain(|host| new.compiled.config.certificate_hosts.find(host).is_none());
    if changes(Kind::TcpRoute) || (changes(Kind::Certificate) && !certified.is_empty()) {
        let changed = find_changed_patterns(&before, &after, recertified);
        let is_changed = |host: &&str| {
            let mut patterns = changed.iter();
            patterns.any(|pattern| HostPattern::new(pattern).overlaps(host))
        };
        let new_taker = |host: &str| taker(host).filter(|_| before.route(host).is_none());
        let mut hosts = certified;
        if changes(Kind::TcpRoute) {
            hosts = old_hosts.patterns().filter(is_changed).collect();
        }
        hosts.extend(after.routes.keys().copied().filter(is_changed));
        hosts.retain(|host| *host != "*" && new_taker(&example_host(host)).is_some());

        // A route for all hosts is no reason to keep each name below a wildcard certificate.
        let is_named =
            |host: &str| old_hosts.find(host).is_some() || old.requires_certificate(host);
        let pairs = changed.iter().map(|&pattern| (pattern, ""));
        for route in old.compiled.routes_near(pairs) {
            for own in HostMatch::list(old.compiled, route) {
                let mut parts = vec![own.clone()];
                if !HostPattern::new(own.host).is_exact() {
                    let hosts = hosts
                        .iter()
                        .filter(|host| !own.host.is_empty() || is_named(host));
                    parts.extend(hosts.filter_map(|host| own.on_hosts(host)));
                }
                add_losses(old, &parts, new_taker, &search, &mut losses);
            }
        }
    }

    // A protection on a host that a TCP route has is a gap, which counts only if it is new.
    let protected_hosts = LazyCell::new(|| {
        let routes = old
            .compiled
            .routes
            .values()
            .filter(|route| route.may_protect());
        BTreeSet::from_iter(routes.flat_map(|route| route.hosts()))
    });
    for (name, _) in &new.affected.routes {
        let routes = new.compiled.routes.get(*name).into_iter();
        for own in routes.flat_map(|route| HostMatch::list(new.compiled, route)) {
            let mut parts = vec![own.clone()];
            if own.host.starts_with('*') {
                parts.extend(after.routes.keys().filter_map(|host| own.on_hosts(host)));
            }
            let gap_taker =
                |host: &str| taker(host).filter(|_| !protected_hosts.contains(own.host));
            add_losses(new, &parts, gap_taker, &search, &mut losses);
        }
    }

    let unfinished = search.unfinished();
    let unfinished = unfinished.iter().map(losses::unfinished);
    losses.into_values().chain(unfinished).collect()
}

/// Returns patterns that contain each host which only `after` gives to a TCP route. `recertified`
/// are the patterns of the changed certificates.
///
/// [`TlsListener::route`] reads only the patterns of TCP routes and certificates that contain the
/// host. So a host can only change sides if such a pattern is new or gone.
fn find_changed_patterns<'c>(
    before: &TlsListener<'c>,
    after: &TlsListener<'c>,
    recertified: BTreeSet<&'c str>,
) -> BTreeSet<&'c str> {
    let mut changed = recertified;
    for [own, other] in [[before, after], [after, before]] {
        let patterns = own.routes.keys().copied();
        changed.extend(patterns.filter(|pattern| !other.routes.contains_key(pattern)));
    }
    if changed.len() > COMPARED_MAX {
        return BTreeSet::from(["*"]);
    }
    changed
}

/// Adds the first loss of each route among these host matches.
fn add_losses<'p, 'n>(
    view: &View<'p>,
    host_matches: &[HostMatch<'p>],
    taker: impl Fn(&str) -> Option<&'n Name>,
    search: &Search<'_>,
    losses: &mut BTreeMap<Name, Unprotected>,
) {
    for own in host_matches.iter().filter(|own| !own.host.is_empty()) {
        if losses.len() == losses::PAIRS_MAX || losses.contains_key(&own.route.name) {
            return;
        }
        let host = &example_host(own.host);
        if let Some(to) = taker(host)
            && describe_loss(view, own.matched(), host, to).is_some()
            && let Some(loss) = search.find(own, Spelling::Exact, own, |head| {
                own.if_winner(head, |guarded| attempt(view, guarded, head, to))
            })
        {
            losses.insert(own.route.name.clone(), loss);
        }
    }
}

fn attempt<'p>(
    view: &View<'_>,
    guarded: Matched<'_>,
    head: &Head<'_>,
    to: &Name,
) -> Attempt<'p, Unprotected> {
    let is_tls = head.arrival.scheme(head.headers) == Scheme::Https;
    let Some(mut loss) = describe_loss(view, guarded, head.host, to).filter(|_| is_tls) else {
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

impl<'c> TlsListener<'c> {
    fn new(config: &'c Config) -> Self {
        let mut routes = BTreeMap::new();
        for (name, entry) in &config.tcp_routes {
            let mut listeners = entry.spec.listener_names();
            if entry.spec.kubernetes.is_none() && listeners.any(|listener| listener == PROXY_TLS) {
                routes.extend(entry.spec.host_patterns().map(|host| (host, name)));
            }
        }
        Self {
            routes,
            certificates: Hosts::new(config),
        }
    }

    /// Returns the pattern and the route that take the connections for a host. See
    /// docs/reference/tcp.md#routing-by-port-and-sni.
    fn route(&self, host: &str) -> Option<(&'c str, &'c Name)> {
        let wildcards = host
            .match_indices('.')
            .map(|(dot, _)| format!("*{}", &host[dot..]));
        let mut patterns = [host.to_owned()]
            .into_iter()
            .chain(wildcards)
            .chain(["*".to_owned()]);
        let (&pattern, &name) = patterns.find_map(|key| self.routes.get_key_value(key.as_str()))?;

        let specificity = |pattern| HostPattern::new(pattern).specificity();
        let wins = self
            .certificates
            .pattern_for(host)
            .is_none_or(|own| pattern != "*" && specificity(pattern) >= specificity(own));
        wins.then_some((pattern, name))
    }
}
