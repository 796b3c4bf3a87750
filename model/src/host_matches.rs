//! An index of the requests and connections that each route matches, for overlap detection.
//!
//! Routes are indexed before they are validated. Their host matches are the cross product of two
//! lists, so entries beyond a list's maximum length are ignored.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::Hash,
};

use crate::{
    Route, TcpRoute,
    hash_index::hash_with_random_key,
    route::{self, Match, PathMatch, Scheme},
    tcp_route,
};

/// One combination of a host and a match of a route.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HostMatch<'r> {
    /// Equal for all host matches for the same requests. Different host matches almost never have
    /// the same hash.
    pub hash: u64,
    /// The host as the route has it, or `*` for any host.
    pub host: &'r str,
    pub matching: &'r Match,
    /// The scheme of the requests, or `None` if the route takes both.
    pub scheme: Option<Scheme>,
}

/// Returns all host matches of a route.
pub(crate) fn route_host_matches(route: &Route) -> impl Iterator<Item = HostMatch<'_>> {
    route
        .matches_or_any()
        .take(route::MATCHES_MAX)
        .flat_map(move |matching| host_matches_of(route, matching))
}

/// Returns the host matches of one match, for each host of its route.
fn host_matches_of<'r>(
    route: &'r Route,
    matching: &'r Match,
) -> impl Iterator<Item = HostMatch<'r>> {
    let scheme = route.scheme(matching);
    let match_hash = hash_with_random_key(&(match_key(matching), scheme));

    let any_host = route.hosts.is_empty().then_some("*");
    let hosts = route.hosts.iter().map(String::as_str).chain(any_host);
    hosts.take(route::HOSTS_MAX).map(move |host| HostMatch {
        hash: hash_with_random_key(&(host, match_hash)),
        host,
        matching,
        scheme,
    })
}

/// One combination of a listener and a host of a TCP route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TcpHostMatch<'r> {
    /// Equal for all host matches for the same connections. Different host matches almost never
    /// have the same hash.
    pub hash: u64,
    pub listener: &'r str,
    /// The host as the route has it, or `*` for any host.
    pub host: &'r str,
}

/// Returns all host matches of a TCP route.
pub(crate) fn tcp_route_host_matches(route: &TcpRoute) -> impl Iterator<Item = TcpHostMatch<'_>> {
    let listeners = route.listener_names().take(tcp_route::LISTENERS_MAX);
    listeners.flat_map(move |listener| {
        let hosts = route.host_patterns().take(tcp_route::HOSTS_MAX);
        hosts.map(move |host| TcpHostMatch {
            hash: hash_with_random_key(&(listener, host)),
            listener,
            host,
        })
    })
}

/// The type of a [`PathMatch`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum PathType {
    Exact,
    Prefix,
    Regex,
    Template,
}

/// Returns the type and text of the path. `/a` and `/a/` are the same prefix, and a missing path is
/// the prefix `/`.
pub(crate) fn path_key(matching: &Match) -> (PathType, &str) {
    match &matching.path {
        None => (PathType::Prefix, ""),
        Some(PathMatch::Exact(path)) => (PathType::Exact, path),
        Some(PathMatch::Prefix(path)) => (PathType::Prefix, path.trim_end_matches('/')),
        Some(PathMatch::Regex(regex)) => (PathType::Regex, regex),
        Some(PathMatch::Template(path)) => (PathType::Template, path),
    }
}

/// Returns a value that is equal for matches with the same conditions, apart from the scheme.
pub(crate) fn match_key(matching: &Match) -> impl Hash + Eq {
    let methods: BTreeSet<&String> = matching.methods.iter().collect();
    let headers: BTreeMap<_, _> = matching
        .headers
        .iter()
        .map(|(name, value)| (name.to_ascii_lowercase(), value))
        .collect();
    (
        path_key(matching),
        matching.listener,
        matching.port,
        methods,
        headers,
        &matching.query,
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_unchecked_route_has_no_more_host_matches_than_a_valid_one() {
        let route = json!({"hosts": vec!["a"; 8_000], "match": vec![json!({}); 8_000]});
        assert_eq!(
            route_host_matches(&serde_json::from_value(route).unwrap()).count(),
            64 * 64
        );
        let route = json!({"hosts": vec!["a"; 8_000], "listeners": vec!["a"; 8_000]});
        assert_eq!(
            tcp_route_host_matches(&serde_json::from_value(route).unwrap()).count(),
            64 * 1_000
        );
    }

    #[test]
    fn routes_that_differ_only_in_a_header_value_are_not_compared() {
        let hash = |name: &str, value: &str| {
            let route = json!({"match": [{"headers": {name: {"exact": value}}}]});
            let route: Route = serde_json::from_value(route).unwrap();
            route_host_matches(&route)
                .map(|host_match| host_match.hash)
                .collect::<Vec<_>>()
        };
        assert_eq!(hash("x-tenant", "a"), hash("X-Tenant", "a"));
        assert_ne!(hash("x-tenant", "a"), hash("x-tenant", "b"));
    }
}
