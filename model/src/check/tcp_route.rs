//! Validates TCP routes, and that their upstreams do not use TLS.

use std::net::Ipv4Addr;

use super::{Violations, text};
use crate::{Change, Config, Kind, Name, Op, TcpRoute};

pub(super) fn check(route: &TcpRoute, violations: &mut Violations) {
    if route.listeners.is_empty() && route.hosts.is_empty() {
        violations.add("", "matches no connections: set listeners, hosts or both");
    }
    for (at, listener) in route.listeners.iter().enumerate() {
        if route.listeners[..at].contains(listener) {
            violations.add(
                format!("listeners[{at}]"),
                format!("{listener} occurs twice"),
            );
        }
    }

    for (at, host) in route.hosts.iter().enumerate() {
        if let Err(error) = text::check_host_pattern(host) {
            violations.add(format!("hosts[{at}]"), error);
        } else if host.parse::<Ipv4Addr>().is_ok() || host.starts_with('[') {
            violations.add(
                format!("hosts[{at}]"),
                "is an IP address, but clients only send host names in TLS",
            );
        }
        if route.hosts[..at].contains(host) {
            violations.add(format!("hosts[{at}]"), format!("{host:?} occurs twice"));
        }
    }

    match (&route.upstream, &route.upstreams[..]) {
        (Some(_), []) => {}
        (None, []) => violations.add("", "has no upstream: set upstream or upstreams"),
        (Some(_), _) => violations.add("", "has both upstream and upstreams: set only one of them"),
        (None, several) if several.iter().all(|one| one.weight == 0) => {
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
    let speaks_tls = |name: &Name| {
        after
            .upstreams
            .get(name)
            .is_some_and(|upstream| upstream.spec.tls.is_some())
    };
    for op in &change.ops {
        match op {
            Op::Put {
                kind: Kind::TcpRoute,
                name,
                ..
            } => {
                let Some(route) = after.tcp_routes.get(name) else {
                    continue;
                };
                violations.set_object(Kind::TcpRoute, name);
                for (upstream, _) in route
                    .spec
                    .weighted_upstreams()
                    .filter(|(upstream, _)| speaks_tls(upstream))
                {
                    violations.add(
                        "upstream",
                        format!(
                            "upstream {upstream} has tls settings, but TCP routes forward the \
                             client's own TLS connection: use an upstream without tls"
                        ),
                    );
                }
            }
            Op::Put {
                kind: Kind::Upstream,
                name,
                ..
            } if speaks_tls(name) => {
                let goes_there = |route: &TcpRoute| {
                    route
                        .weighted_upstreams()
                        .any(|(upstream, _)| upstream == name)
                };
                let users = after
                    .tcp_routes
                    .iter()
                    .filter(|(_, entry)| goes_there(&entry.spec));
                let users: Vec<&str> = users.map(|(route, _)| route.as_str()).take(10).collect();
                if !users.is_empty() {
                    violations.set_object(Kind::Upstream, name);
                    let users = users.join(", ");
                    violations.add(
                        "tls",
                        format!(
                            "must not be set, because these TCP routes use the upstream and \
                             forward the client's own TLS connection: {users}"
                        ),
                    );
                }
            }
            _ => {}
        }
    }
}
