//! An index of the certificates by host, so that a check of one host reads no other certificate.

use super::Aliases;
use crate::{Certificate, Name};

/// The certificates by their [hosts](Certificate::served_hosts). Certificates from Kubernetes are
/// left out, because they have no mTLS, and a certificate with mTLS takes precedence over them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CertificateHosts {
    all: Aliases,
    with_mtls: Aliases,
}

impl CertificateHosts {
    /// Adds or removes a certificate.
    pub(super) fn change(
        &mut self,
        name: &Name,
        certificate: &Certificate,
        change: fn(&mut Aliases, &Name, &[String]),
    ) {
        if name.belongs_to_controller() {
            return;
        }
        let hosts = certificate.served_hosts();
        change(&mut self.all, name, &hosts);
        if certificate.client.is_some() {
            change(&mut self.with_mtls, name, &hosts);
        }
    }

    /// Returns the host or wildcard as the index stores it, if a certificate has exactly this one.
    pub fn find(&self, pattern: &str) -> Option<&str> {
        self.all.find(pattern)
    }

    /// Returns the certificates that have exactly this host or wildcard, sorted by name.
    pub fn certificates(&self, pattern: &str) -> &[Name] {
        self.all.holders(pattern)
    }

    /// Returns all hosts and wildcards.
    pub fn patterns(&self) -> impl Iterator<Item = &str> {
        self.all.iter()
    }

    /// Returns the hosts and wildcards of the certificates with mTLS.
    pub fn patterns_with_mtls(&self) -> impl Iterator<Item = &str> {
        self.with_mtls.iter()
    }
}
