//! The certificates of each host, read from a config without loading their private keys.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use gateway_core::tls::{CertificateInfo, client};
use model::{Certificate, Config, HostPattern, Name, Route, certificate::ClientMode};

/// Stands for all hosts that get a default certificate.
pub(super) const DEFAULT_HOST: &str = "*";

/// A certificate, with its requirements for clients.
pub(crate) struct HostCertificate<'c> {
    pub(crate) name: &'c Name,
    pub(super) spec: &'c Certificate,
    /// `None` without mTLS.
    pub(super) mode: Option<ClientMode>,
    /// The client CAs in DER format.
    pub(crate) authorities: BTreeSet<Vec<u8>>,
}

/// The certificates of a config, by host. Certificates from Kubernetes are left out, because they
/// have no mTLS, and a certificate with mTLS always takes precedence over them.
pub(crate) struct Hosts<'c> {
    pub(crate) by_host: BTreeMap<String, Vec<Rc<HostCertificate<'c>>>>,
}

impl<'c> Hosts<'c> {
    pub(crate) fn new(config: &'c Config) -> Self {
        let mut by_host = BTreeMap::<String, Vec<_>>::new();
        for (name, entry) in &config.certificates {
            if name.belongs_to_controller() {
                continue;
            }
            let spec = &*entry.spec;
            let mode = spec.client.as_ref().map(|client| client.mode);
            let authorities = spec
                .client
                .as_ref()
                .map(client::authorities)
                .unwrap_or_default();
            let certificate = Rc::new(HostCertificate {
                name,
                spec,
                mode,
                authorities,
            });
            for host in served_by(spec) {
                by_host.entry(host).or_default().push(certificate.clone());
            }
        }
        Self { by_host }
    }

    /// Returns the key of `by_host` that a handshake for this host uses.
    pub(crate) fn pattern_for(&self, host: &str) -> Option<&str> {
        let wildcard = || {
            let (_, parent) = host.split_once('.')?;
            self.by_host.get_key_value(&format!("*.{parent}"))
        };
        let exact = self.by_host.get_key_value(host);
        let (pattern, _) = exact
            .or_else(wildcard)
            .or_else(|| self.by_host.get_key_value(DEFAULT_HOST))?;
        Some(pattern)
    }

    /// Returns the certificates among which a handshake for this host chooses.
    pub(super) fn candidates(&self, host: &str) -> &[Rc<HostCertificate<'c>>] {
        self.pattern_for(host)
            .map_or(&[], |pattern| &self.by_host[pattern])
    }

    /// Returns a certificate of this host that requires a client certificate.
    pub(crate) fn requiring(&self, host: &str) -> Option<&Rc<HostCertificate<'c>>> {
        self.candidates(host)
            .iter()
            .find(|certificate| certificate.mode == Some(ClientMode::Required))
    }

    /// Returns the hosts of a route. A wildcard adds the hosts of certificates below it, and the
    /// default, because the wildcard of a route matches several labels.
    pub(super) fn of_route<'a>(&'a self, route: &'a Route) -> BTreeSet<&'a str> {
        let mut hosts: BTreeSet<&str> = route.hosts.iter().map(String::as_str).collect();
        if hosts.is_empty() || hosts.iter().any(|host| host.starts_with('*')) {
            let certificate_hosts = self.by_host.keys().map(String::as_str);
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

/// Returns the hosts for which a certificate is used.
pub(super) fn served_by(spec: &Certificate) -> Vec<String> {
    let mut hosts = spec.hosts.clone();
    if hosts.is_empty() {
        hosts = CertificateInfo::from_chain(&spec.chain)
            .map(|leaf| leaf.hosts)
            .unwrap_or_default();
    }
    if spec.default {
        hosts.push(DEFAULT_HOST.to_owned());
    }
    hosts
}
