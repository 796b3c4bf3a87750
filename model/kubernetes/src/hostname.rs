//! Hostnames of listeners and routes: exact names, wildcards for one or more labels, and the empty
//! text for all hosts (Gateway API, Hostname).

use std::{collections::BTreeSet, net::Ipv4Addr};

use model::check::is_dns_name;

/// The hostname that matches all hosts.
pub(crate) const ANY: &str = "";
/// The maximum length of a hostname, including a wildcard label.
const HOSTNAME_BYTES_MAX: usize = 253;

/// True if `outer` matches each host that `inner` matches.
///
/// This compares two patterns as the Gateway API defines them. The router's matching is in the data
/// plane, on which this crate must not depend.
pub(crate) fn covers(outer: &str, inner: &str) -> bool {
    outer.is_empty()
        || outer == inner
        || outer
            .strip_prefix('*')
            .is_some_and(|suffix| inner.ends_with(suffix))
}

/// Returns the more specific of two hostnames, or `None` if no host matches both.
pub(crate) fn intersect<'h>(left: &'h str, right: &'h str) -> Option<&'h str> {
    if covers(left, right) {
        Some(right)
    } else {
        covers(right, left).then_some(left)
    }
}

/// Returns the sorted hosts of a route with these `hostnames` on listeners with these hostnames. An
/// empty list stands for all hosts, and `None` for no host.
pub fn route_hosts(hostnames: &[String], listeners: &[&str]) -> Option<Vec<String>> {
    let route_hostnames = hostnames
        .iter()
        .map(String::as_str)
        .chain(hostnames.is_empty().then_some(ANY));
    let common = route_hostnames.flat_map(|hostname| {
        listeners
            .iter()
            .filter_map(move |listener| intersect(hostname, listener))
    });
    let hosts: BTreeSet<&str> = common.collect();
    match hosts.first() {
        None => None,
        // The empty string sorts first.
        Some(host) if *host == ANY => Some(Vec::new()),
        Some(_) => Some(hosts.into_iter().map(str::to_owned).collect()),
    }
}

/// True for a DNS name in lower case, or a wildcard. Unlike the config, the Gateway API allows
/// neither `_` nor an IP address.
pub(crate) fn is_valid(hostname: &str) -> bool {
    let name = hostname.strip_prefix("*.").unwrap_or(hostname);
    let is_forbidden = name.contains('_') || name.parse::<Ipv4Addr>().is_ok();
    hostname.len() <= HOSTNAME_BYTES_MAX && is_dns_name(name) && !is_forbidden
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_more_specific_hostname_is_the_intersection() {
        for (one, other, common) in [
            ("", "a.example", Some("a.example")),
            ("*.example", "a.b.example", Some("a.b.example")),
            ("*.example", "*.b.example", Some("*.b.example")),
            ("*.example", "example", None),
            ("*.b.example", "ab.example", None),
            ("a.example", "b.example", None),
        ] {
            assert_eq!(
                (intersect(one, other), intersect(other, one)),
                (common, common)
            );
        }
    }
}
