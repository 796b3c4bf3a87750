//! The certificates that the gateway trusts when it connects to other servers.

use std::sync::{Arc, OnceLock};

use rustls::{RootCertStore, crypto::CryptoProvider};
use rustls_pki_types::{CertificateDer, pem::PemObject};

use super::{certificate::PROVIDER, verify::Trusted};

/// Why trusted certificates can't be read. The message completes the sentence "This field …".
#[derive(Debug, thiserror::Error)]
pub enum ReadTrustedError {
    /// The text can't be parsed.
    #[error("is not valid PEM: {0}")]
    Pem(rustls_pki_types::pem::Error),
    /// A certificate can't be a trust anchor.
    #[error("certificate {number}: {error}")]
    Certificate {
        /// The position of the certificate, from 1.
        number: usize,
        /// Why rustls refuses the certificate.
        error: rustls::Error,
    },
    /// The text has no certificate.
    #[error("contains no certificate (no line -----BEGIN CERTIFICATE-----)")]
    Empty,
}

/// Reads trusted certificates of authorities or of single servers from PEM.
///
/// # Errors
/// Fails if the text has no certificate, or an invalid one.
pub fn read_trusted(pem: &str) -> Result<Trusted, ReadTrustedError> {
    let mut roots = RootCertStore::empty();
    let mut pinned = Vec::new();
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        let certificate = certificate.map_err(ReadTrustedError::Pem)?;
        pinned.push(certificate.clone());
        roots
            .add(certificate)
            .map_err(|error| ReadTrustedError::Certificate {
                number: pinned.len(),
                error,
            })?;
    }

    if roots.is_empty() {
        return Err(ReadTrustedError::Empty);
    }
    Ok(Trusted {
        roots: Arc::new(roots),
        pinned: pinned.into(),
    })
}

/// Returns the system's trusted CA certificates.
pub fn trusted_by_system() -> Trusted {
    Trusted {
        roots: system_roots().clone(),
        pinned: Arc::from([]),
    }
}

/// The certificates that the system trusts. They are read once, from `SSL_CERT_FILE` and
/// `SSL_CERT_DIR` or the usual locations of the distribution.
pub fn system_roots() -> &'static Arc<RootCertStore> {
    static ROOTS: OnceLock<Arc<RootCertStore>> = OnceLock::new();
    ROOTS.get_or_init(|| {
        let native = rustls_native_certs::load_native_certs();
        for error in &native.errors {
            tracing::warn!(%error, "can't read some of the certificates that the system trusts");
        }
        let mut roots = RootCertStore::empty();
        let (added, ignored) = roots.add_parsable_certificates(native.certs);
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
