//! Validates TCP routes, and that their upstreams do not use TLS.

use std::collections::BTreeSet;

use super::{Violations, text};
use crate::{Change, Config, Kind, Name, Op, TcpRoute};

/// The maximum number of routes that a message lists.
const LISTED_ROUTES_MAX: usize = 10;

pub(super) fn check(route: &TcpRoute, violations: &mut Violations) {
    if route.listeners.is_empty() && route.hosts.is_empty() {
        violations.add("", "matches no connections: set listeners, hosts or both");
    }
    let mut listeners = BTreeSet::new();
    for (index, listener) in route.listeners.iter().enumerate() {
        if !listeners.insert(listener) {
            violations.add(
                format!("listeners[{index}]"),
                format!("{listener} occurs twice"),
            );
        }
    }

    let mut hosts = BTreeSet::new();
    for (index, host) in route.hosts.iter().enumerate() {
        if let Err(error) = text::check_host_pattern(host) {
            violations.add(format!("hosts[{index}]"), error);
        } else if text::is_ip_address(host) {
            violations.add(
                format!("hosts[{index}]"),
                "is an IP address, but clients only send host names in TLS",
            );
        }
        if !hosts.insert(host) {
            violations.add(format!("hosts[{index}]"), format!("{host:?} occurs twice"));
        }
    }

    match (&route.upstream, &route.upstreams[..]) {
        (Some(_), []) => {}
        (None, []) => violations.add("", "has no upstream: set upstream or upstreams"),
        (Some(_), _) => violations.add("", "has both upstream and upstreams: set only one of them"),
        (None, splits) if splits.iter().all(|split| split.weight == 0) => {
            violations.add(
                "upstreams",
                "all have the weight 0, so none would receive connections",
            );
        }
        (None, _) => {}
    }
}

/// Adds a violation for each TCP route whose upstream has TLS settings. The client's TLS connection
/// would be wrapped in a second one.
pub(super) fn check_upstreams(after: &Config, change: &Change, violations: &mut Violations) {
    for op in &change.ops {
        let Op::Put { kind, name, .. } = op else {
            continue;
        };
        match kind {
            Kind::TcpRoute => check_upstreams_of_route(after, name, violations),
            Kind::Upstream if uses_tls(after, name) => check_tls_upstream(after, name, violations),
            _ => {}
        }
    }
}

fn uses_tls(config: &Config, upstream: &Name) -> bool {
    config
        .upstreams
        .get(upstream)
        .is_some_and(|entry| entry.spec.tls.is_some())
}

/// Checks that no upstream of the TCP route `name` uses TLS.
fn check_upstreams_of_route(after: &Config, name: &Name, violations: &mut Violations) {
    let Some(route) = after.tcp_routes.get(name) else {
        return;
    };

    violations.set_object(Kind::TcpRoute, name);
    for (upstream, _) in route.spec.weighted_upstreams() {
        if uses_tls(after, upstream) {
            let message = format!(
                "upstream {upstream} has tls settings, but TCP routes forward the client's own \
                 TLS connection: use an upstream without tls"
            );
            violations.add("upstream", message);
        }
    }
}

/// Checks that no TCP route uses the upstream `name`.
fn check_tls_upstream(after: &Config, name: &Name, violations: &mut Violations) {
    let routes: Vec<&str> = after
        .users_of(Kind::TcpRoute, Kind::Upstream, name)
        .map(Name::as_str)
        .take(LISTED_ROUTES_MAX)
        .collect();
    if routes.is_empty() {
        return;
    }

    let message = format!(
        "must not be set, because these TCP routes use the upstream and forward the client's own \
         TLS connection: {}",
        routes.join(", ")
    );
    violations.set_object(Kind::Upstream, name);
    violations.add("tls", message);
}
