//! The certificates of each host, read from a config without loading their private keys.

use std::collections::BTreeSet;

use gateway_core::tls::client;
use model::{
    Certificate, Config, HostPattern, Name, Route,
    certificate::{ClientMode, DEFAULT_HOST},
};

/// A certificate, with its requirements for clients.
#[derive(Clone, Copy)]
pub(crate) struct HostCertificate<'c> {
    pub(crate) name: &'c Name,
    pub(super) spec: &'c Certificate,
    /// `None` without mTLS.
    pub(super) mode: Option<ClientMode>,
}

impl HostCertificate<'_> {
    /// True if each client CA of this certificate is also one of `other`.
    pub(crate) fn trusts_subset_of(&self, other: &HostCertificate<'_>) -> bool {
        self.ca_text() == other.ca_text()
            || client_authorities(self.spec).is_subset(&client_authorities(other.spec))
    }

    pub(super) fn has_same_authorities(&self, other: &HostCertificate<'_>) -> bool {
        self.trusts_subset_of(other) && other.trusts_subset_of(self)
    }

    fn ca_text(&self) -> Option<&str> {
        Some(self.spec.client.as_ref()?.ca.as_str())
    }
}

/// Returns the client CAs of a certificate in DER format.
pub(super) fn client_authorities(spec: &Certificate) -> BTreeSet<Vec<u8>> {
    spec.client
        .as_ref()
        .map(client::authorities)
        .unwrap_or_default()
}

/// Chooses among the certificates in [`Config::certificate_hosts`].
pub(crate) struct Hosts<'c> {
    config: &'c Config,
}

impl<'c> Hosts<'c> {
    pub(crate) fn new(config: &'c Config) -> Self {
        Self { config }
    }

    /// Returns the host or wildcard of a certificate that a handshake for this host uses.
    pub(crate) fn pattern_for(&self, host: &str) -> Option<&'c str> {
        let index = &self.config.certificate_hosts;
        let wildcard = || {
            let (_, parent) = host.split_once('.')?;
            index.find(&format!("*.{parent}"))
        };
        index
            .find(host)
            .or_else(wildcard)
            .or_else(|| index.find(DEFAULT_HOST))
    }

    /// Returns the certificates that have exactly this host or wildcard.
    pub(super) fn with_pattern(&self, pattern: &str) -> Vec<HostCertificate<'c>> {
        let config = self.config;
        let mut certificates = Vec::new();
        for name in config.certificate_hosts.certificates(pattern) {
            if let Some(entry) = config.certificates.get(name) {
                let spec = &*entry.spec;
                let mode = spec.client.as_ref().map(|client| client.mode);
                certificates.push(HostCertificate { name, spec, mode });
            }
        }
        certificates
    }

    /// Returns the certificates among which a handshake for this host chooses.
    pub(super) fn candidates(&self, host: &str) -> Vec<HostCertificate<'c>> {
        let pattern = self.pattern_for(host);
        pattern
            .map(|pattern| self.with_pattern(pattern))
            .unwrap_or_default()
    }

    /// Returns a certificate of this host that requires a client certificate.
    pub(crate) fn requiring(&self, host: &str) -> Option<HostCertificate<'c>> {
        self.candidates(host)
            .into_iter()
            .find(|certificate| certificate.mode == Some(ClientMode::Required))
    }

    /// Returns the hosts of a route. A wildcard adds the hosts with mTLS below it, and the default,
    /// because the wildcard of a route matches several labels.
    pub(super) fn of_route<'a>(&'a self, route: &'a Route) -> BTreeSet<&'a str> {
        let mut hosts: BTreeSet<&str> = route.hosts.iter().map(String::as_str).collect();
        if hosts.is_empty() || hosts.iter().any(|host| host.starts_with('*')) {
            let certificate_hosts = self.config.certificate_hosts.patterns_with_mtls();
            hosts.extend(
                certificate_hosts.filter(|host| route.hosts.is_empty() || names_host(route, host)),
            );
            hosts.insert(DEFAULT_HOST);
        }
        hosts
    }
}

/// True if `hosts` of the route has this host, or a wildcard above it.
pub(super) fn names_host(route: &Route, host: &str) -> bool {
    route
        .hosts
        .iter()
        .any(|pattern| HostPattern::new(pattern).contains(host))
}

/// Returns the hosts and wildcards of the certificates that differ between two configs. Any other
/// host keeps its certificates, unless it gets them by one of these wildcards or as the default.
pub(crate) fn changed_hosts<'c>(before: &'c Config, after: &'c Config) -> BTreeSet<&'c str> {
    let mut hosts = BTreeSet::new();
    for diff in before.certificates.diff(&after.certificates) {
        if diff.name().belongs_to_controller() {
            continue;
        }
        for config in [before, after] {
            let entry = config.certificates.get(diff.name());
            for host in entry
                .into_iter()
                .flat_map(|entry| entry.spec.served_hosts())
            {
                hosts.extend(config.certificate_hosts.find(&host));
            }
        }
    }
    hosts
}

/// True if a host whose certificates differ has mTLS in either config.
pub(crate) fn may_change_mtls(before: &Config, after: &Config) -> bool {
    changed_hosts(before, after).into_iter().any(|host| {
        let versions = [before, after].map(|config| Hosts::new(config).candidates(host));
        versions
            .iter()
            .flatten()
            .any(|certificate| certificate.mode.is_some())
    })
}
