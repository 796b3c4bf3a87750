//! The hosts for which a certificate is used.

use base::pem::{self, Content};
use x509_parser::{
    extensions::GeneralName,
    prelude::{FromDer, X509Certificate},
};

use super::Certificate;

/// Stands for all hosts that get a default certificate.
pub const DEFAULT_HOST: &str = "*";

impl Certificate {
    /// Returns `hosts`, or else the names in the chain. A default also has [`DEFAULT_HOST`].
    pub fn served_hosts(&self) -> Vec<String> {
        let mut hosts = self.hosts.clone();
        if hosts.is_empty() {
            hosts = names_in_chain(&self.chain).unwrap_or_default();
        }
        if self.default {
            hosts.push(DEFAULT_HOST.to_owned());
        }
        hosts
    }
}

fn names_in_chain(chain: &str) -> Option<Vec<String>> {
    let blocks = pem::read_stored(chain, Content::Certificates).ok()?;
    let (_, leaf) = X509Certificate::from_der(&blocks.first()?.der).ok()?;
    Some(dns_names(&leaf))
}

/// Returns the DNS names among the subject alternative names, in lower case and without a final
/// dot. An invalid extension counts as missing.
pub fn dns_names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let Ok(Some(extension)) = certificate.subject_alternative_name() else {
        return Vec::new();
    };
    let mut hosts = Vec::new();
    for name in &extension.value.general_names {
        if let GeneralName::DNSName(host) = name {
            hosts.push(host.trim_end_matches('.').to_ascii_lowercase());
        }
    }
    hosts
}
