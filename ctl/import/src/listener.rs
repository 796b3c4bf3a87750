//! Decides which parts of a config may be internal because of where they listen.
//!
//! A node serves each imported route on all its addresses, so each client can reach every route.
//! These addresses take the place of the listeners of the most public sites.
//!
//! A *site* is a part of the config with its own listeners, such as a `server` of nginx.
//!
//! Only the most public sites are opened:
//!
//! - Public addresses come before private addresses and host names, and these before loopback.
//! - Ports 80 and 443 come before other ports. 8080 for HTTP and 8443 for HTTPS count as one port.
//! - If two private addresses or two other ports compete, neither is opened.
//! - A mere redirect or health check on port 80 does not close a site of nginx on port 8080, unless
//!   that site listens only on loopback.

use std::{collections::HashSet, net::IpAddr};

use crate::address::split_port;

const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// The reason why a part of a config is not published.
pub(crate) const INTERNAL: &str =
    "may be internal: other parts of the config listen on another address or port";

/// The clients that can reach an address, from few to many.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Reach {
    /// A loopback address or a Unix socket.
    Local,
    /// A private address, or a host name.
    Private,
    Public,
}

impl Reach {
    fn from_ip(ip: IpAddr) -> Self {
        let is_private = match ip {
            IpAddr::V4(ip) => {
                // 100.64.0.0/10 (RFC 6598) is common in VPNs.
                let is_shared = matches!(ip.octets(), [100, 64..=127, ..]);
                ip.is_private() || ip.is_link_local() || is_shared
            }
            IpAddr::V6(ip) => ip.is_unique_local() || ip.is_unicast_link_local(),
        };
        if ip.is_loopback() {
            Self::Local
        } else if is_private {
            Self::Private
        } else {
            Self::Public
        }
    }
}

/// An address on which the old gateway accepts clients.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Listener {
    /// Empty for all addresses.
    pub(crate) host: String,
    pub(crate) reach: Reach,
    pub(crate) port: u16,
    pub(crate) is_tls: bool,
    pub(crate) is_ipv6: bool,
}

impl Listener {
    /// Parses `host:port`, `host`, `:port` or `port`. Any other text, such as the path of a Unix
    /// socket, counts as local. The default port is 80, and port 443 implies TLS.
    pub(crate) fn parse(address: &str) -> Self {
        let (host, port) = match address.trim_start_matches(['*', ':']).parse::<u16>() {
            Ok(port) => ("0.0.0.0", port),
            Err(_) if address == "*" => ("0.0.0.0", HTTP_PORT),
            Err(_) => split_port(address, HTTP_PORT).unwrap_or(("localhost", HTTP_PORT)),
        };
        let ip = host
            .trim_matches(['[', ']'])
            .parse::<IpAddr>()
            .ok()
            .map(|ip| ip.to_canonical());

        let reach = match ip {
            Some(ip) => Reach::from_ip(ip),
            None if host == "localhost" => Reach::Local,
            None => Reach::Private,
        };
        let host = if ip.is_some_and(|ip| ip.is_unspecified()) {
            ""
        } else {
            host
        };
        Self {
            host: host.to_owned(),
            reach,
            port,
            is_tls: port == HTTPS_PORT,
            is_ipv6: ip.is_some_and(|ip| ip.is_ipv6()),
        }
    }

    pub(crate) fn has_standard_port(&self) -> bool {
        matches!(self.port, HTTP_PORT | HTTPS_PORT)
    }

    /// Returns the flag of `gwnode` for such a listener.
    pub(crate) fn flag(&self) -> &'static str {
        if self.is_tls {
            "--proxy-tls"
        } else {
            "--proxy"
        }
    }

    /// Returns the address for a node that is as public as this listener. The nodes have other IP
    /// addresses than the old gateway, so a private one becomes a placeholder.
    pub(crate) fn node_address(&self) -> String {
        let ip = match (self.reach, self.is_ipv6) {
            (Reach::Public, false) => "0.0.0.0",
            (Reach::Public, true) => "[::]",
            (Reach::Private, _) => "PRIVATE-IP",
            (Reach::Local, false) => "127.0.0.1",
            (Reach::Local, true) => "[::1]",
        };
        format!("{ip}:{}", self.port)
    }

    /// True if this listener is known to be at least as public as `other`. Two private addresses or
    /// two non-standard ports can't be compared.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        let covers_address = match (self.reach, other.reach) {
            (Reach::Private | Reach::Public, Reach::Local) => return true,
            (Reach::Private, Reach::Private) => self.host == other.host,
            (reach, other_reach) => reach >= other_reach,
        };

        let covers_port =
            self.has_standard_port() || self.port == other.port || self.is_container_pair(other);
        covers_address && covers_port
    }

    /// True if one listener is HTTP on 8080 and the other is HTTPS on 8443. Containers use these
    /// ports in place of the standard ones.
    fn is_container_pair(&self, other: &Self) -> bool {
        let is_http = |listener: &Self| listener.port == 8080 && !listener.is_tls;
        let is_https = |listener: &Self| listener.port == 8443 && listener.is_tls;
        (is_http(self) && is_https(other)) || (is_https(self) && is_http(other))
    }

    /// True if another listener of the same site is more public.
    pub(crate) fn is_outranked(&self, site_listeners: &[Self]) -> bool {
        // A site needs different ports for HTTP and HTTPS, so a listener with the other scheme
        // counts only if its address is more public.
        let mut comparable = site_listeners
            .iter()
            .filter(|other| other.is_tls == self.is_tls || other.reach > self.reach);
        comparable.any(|other| other.covers(self) && !self.covers(other))
    }
}

/// Returns each listener once. Thousands of sites may have the same few.
pub(crate) fn distinct(listeners: impl Iterator<Item = Listener>) -> Vec<Listener> {
    let mut seen = HashSet::new();
    listeners
        .filter(|listener| seen.insert(listener.clone()))
        .collect()
}

/// True if a site may be internal: the config has a listener whose clients may have been unable to
/// reach any listener of the site.
pub(crate) fn is_internal(site_listeners: &[Listener], config_listeners: &[Listener]) -> bool {
    let is_covered =
        |other: &Listener| site_listeners.iter().any(|listener| listener.covers(other));
    !site_listeners.is_empty() && !config_listeners.iter().all(is_covered)
}

/// Returns a further sentence for the finding about a site that is not opened, or nothing if the
/// site has only standard ports.
pub(crate) fn how_to_keep_port(site_listeners: &[Listener]) -> String {
    let Some(listener) = site_listeners
        .iter()
        .find(|listener| !listener.has_standard_port())
    else {
        return String::new();
    };
    format!(
        ". To keep it on its own port, add `port: {}` to each `match` of its routes, and give the \
         nodes a further `{} {}`. Routes without a `port` are served there too",
        listener.port,
        listener.flag(),
        listener.node_address()
    )
}
