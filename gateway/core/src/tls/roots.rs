//! The certificates that the gateway trusts when it connects to other servers.

use std::sync::{Arc, OnceLock};

use rustls::{RootCertStore, crypto::CryptoProvider};
use rustls_pki_types::{CertificateDer, pem::PemObject};

use super::{certificate::PROVIDER, verify::Trusted};

/// Reads trusted certificates of authorities or of single servers from PEM. The error
/// completes the sentence "This field …".
pub fn read_trusted(pem: &str) -> Result<Trusted, String> {
    let mut roots = RootCertStore::empty();
    let mut single = Vec::new();
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        let certificate = certificate.map_err(|error| format!("is not valid PEM: {error}"))?;
        single.push(certificate.clone());
        roots
            .add(certificate)
            .map_err(|error| format!("certificate {}: {error}", single.len()))?;
    }
    if roots.is_empty() {
        return Err("contains no certificate (no line -----BEGIN CERTIFICATE-----)".to_owned());
    }
    Ok(Trusted {
        roots: Arc::new(roots),
        single: single.into(),
    })
}

/// Returns the system's trusted CA certificates.
pub fn trusted_by_system() -> Trusted {
    Trusted {
        roots: system_roots().clone(),
        single: Arc::from([]),
    }
}

/// The certificates that the system trusts. They are read once, from `SSL_CERT_FILE` and
/// `SSL_CERT_DIR` or the usual locations of the distribution.
pub fn system_roots() -> &'static Arc<RootCertStore> {
    static ROOTS: OnceLock<Arc<RootCertStore>> = OnceLock::new();
    ROOTS.get_or_init(|| {
        let found = rustls_native_certs::load_native_certs();
        for error in &found.errors {
            tracing::warn!(%error, "can't read some of the certificates that the system trusts");
        }
        let mut roots = RootCertStore::empty();
        let (added, ignored) = roots.add_parsable_certificates(found.certs);
        tracing::debug!(
            added,
            ignored,
            "loaded the certificates that the system trusts"
        );
        Arc::new(roots)
    })
}

/// Returns the crypto provider for outgoing TLS connections.
pub fn provider() -> Arc<CryptoProvider> {
    PROVIDER.clone()
}
