//! Decides which parts of a config may be internal because of where they listen.
//!
//! A node has one address for HTTP and one for HTTPS, so each of its clients can reach every route.
//! These addresses take the place of the most public listeners of the old gateway.

use std::net::IpAddr;

use crate::address::split_port;

/// The reason why a part of a config is not published.
pub(crate) const INTERNAL: &str =
    "may be internal: other parts of the config listen on another address or port";

/// The clients that can reach an address, from few to many.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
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
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Listener {
    /// Empty for all addresses.
    pub(crate) host: String,
    pub(crate) reach: Reach,
    pub(crate) port: u16,
    pub(crate) is_tls: bool,
}

impl Listener {
    /// Parses `host:port`, `host`, `:port` or `port`. Text that is none of these counts as local.
    pub(crate) fn parse(address: &str) -> Self {
        let (host, port) = match address.trim_start_matches(['*', ':']).parse::<u16>() {
            Ok(port) => ("0.0.0.0", port),
            Err(_) if address == "*" => ("0.0.0.0", 80),
            Err(_) => split_port(address, 80).unwrap_or(("localhost", 80)),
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
            is_tls: port == 443,
        }
    }

    /// True if this listener is known to be at least as public as `other`. Two private addresses or
    /// two non-standard ports can't be compared.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        let covers_address = match (self.reach, other.reach) {
            (Reach::Private | Reach::Public, Reach::Local) => return true,
            (Reach::Private, Reach::Private) => self.host == other.host,
            (reach, other_reach) => reach >= other_reach,
        };
        // Containers use 8080 and 8443 in place of the standard ports.
        let are_container_ports = matches!(
            [(self.port, self.is_tls), (other.port, other.is_tls)],
            [(8080, false), (8443, true)] | [(8443, true), (8080, false)]
        );
        let has_standard_port = matches!(self.port, 80 | 443);
        let covers_port = has_standard_port || self.port == other.port || are_container_ports;
        covers_address && covers_port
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

/// True if a site may be internal: the config has a listener whose clients may have been unable to
/// reach any listener of the site.
pub(crate) fn is_internal(site_listeners: &[Listener], config_listeners: &[Listener]) -> bool {
    !site_listeners.is_empty()
        && config_listeners
            .iter()
            .any(|other| !site_listeners.iter().any(|listener| listener.covers(other)))
}
