//! Hostnames of listeners and routes: exact names, wildcards for one or more labels, and the empty
//! text for all hosts (Gateway API, Hostname).

use std::{collections::BTreeSet, net::Ipv4Addr};

use model::{HostPattern, check::is_dns_name};

/// The hostname that matches all hosts.
pub(crate) const ANY: &str = "";
/// The maximum length of a hostname, including a wildcard label.
const HOSTNAME_BYTES_MAX: usize = 253;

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
            .filter_map(move |listener| HostPattern::new(hostname).intersection(listener))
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
