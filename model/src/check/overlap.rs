//! Finds routes that take exactly the same requests or connections. The second route would never be
//! used. Routes of different owners are exempt, so that a route can move to a team or to Kubernetes
//! without a gap.
//!
//! A host match is one combination of a route's hosts and matches. The config indexes all host
//! matches by hash, so a written route is only compared with the routes that have a host match with
//! the same hash.

use ahash::HashSet;

use super::Violations;
use crate::{
    Change, Config, Kind, Name, Violation, ViolationKind,
    hash_index::HashIndex,
    host_matches::{self, HostMatch, TcpHostMatch},
};

pub(super) fn check(after: &Config, change: &Change, violations: &mut Violations) {
    check_routes(after, change, violations);
    check_tcp_routes(after, change, violations);
}

fn check_routes(after: &Config, change: &Change, violations: &mut Violations) {
    let written: HashSet<&Name> = checked_names(change, Kind::Route);
    for name in &written {
        let Some(entry) = after.routes.get(*name) else {
            continue;
        };
        violations.set_object(Kind::Route, name);
        for host_match in host_matches::route_host_matches(&entry.spec) {
            for other in other_routes(&after.host_matches, host_match.hash, name, &written) {
                if violations.is_full() {
                    return;
                }
                if after.owner(other.as_str()) == after.owner(name.as_str()) {
                    report_equal_host_matches(after, host_match, other, violations);
                }
            }
        }
    }
}

fn check_tcp_routes(after: &Config, change: &Change, violations: &mut Violations) {
    let written: HashSet<&Name> = checked_names(change, Kind::TcpRoute);
    for name in &written {
        let Some(entry) = after.tcp_routes.get(*name) else {
            continue;
        };
        violations.set_object(Kind::TcpRoute, name);
        for host_match in host_matches::tcp_route_host_matches(&entry.spec) {
            for other in other_routes(&after.tcp_host_matches, host_match.hash, name, &written) {
                if violations.is_full() {
                    return;
                }
                report_equal_tcp_host_match(after, host_match, other, violations);
            }
        }
    }
}

/// Returns the routes of this kind that the change writes, except routes owned by controllers.
fn checked_names(change: &Change, kind: Kind) -> HashSet<&Name> {
    change
        .put_names(kind)
        .filter(|name| !name.belongs_to_controller())
        .collect()
}

/// Returns the other routes that may have the same host match as the new route `name`.
fn other_routes<'c>(
    host_matches: &'c HashIndex,
    hash: u64,
    name: &Name,
    written: &HashSet<&Name>,
) -> impl Iterator<Item = &'c Name> {
    // If both routes are new, only the one with the later name reports the overlap.
    host_matches
        .names_with(hash)
        .filter(move |other| *other != name && (!written.contains(other) || name > *other))
}

/// Adds a violation if the TCP route `other` has the same host match.
fn report_equal_tcp_host_match(
    after: &Config,
    host_match: TcpHostMatch<'_>,
    other: &Name,
    violations: &mut Violations,
) {
    let Some(entry) = after.tcp_routes.get(other) else {
        return;
    };
    if host_matches::tcp_route_host_matches(&entry.spec)
        .any(|other_host_match| other_host_match == host_match)
    {
        let TcpHostMatch { listener, host, .. } = host_match;
        let message = format!(
            "matches the same connections as tcp_route {other}: listener {listener}, host {host}"
        );
        violations.add("hosts", message);
    }
}

/// Adds a violation for each equal host match of the route `other`.
fn report_equal_host_matches(
    after: &Config,
    host_match: HostMatch<'_>,
    other: &Name,
    violations: &mut Violations,
) {
    let Some(entry) = after.routes.get(other) else {
        return;
    };
    let is_equal = |other_host_match: &HostMatch<'_>| {
        other_host_match.hash == host_match.hash
            && other_host_match.host == host_match.host
            && other_host_match.scheme == host_match.scheme
            && host_matches::match_key(other_host_match.matching)
                == host_matches::match_key(host_match.matching)
    };
    for _ in host_matches::route_host_matches(&entry.spec).filter(is_equal) {
        let (_, path) = host_matches::path_key(host_match.matching);
        let path = if path.is_empty() { "/" } else { path };
        let host = host_match.host;
        let message =
            format!("matches the same requests as route {other}: host {host}, path {path}");
        violations.push(Violation::new("match", message).with_kind(ViolationKind::DuplicateMatch));
    }
}
