//! Parses the certificates of peers. The input is unauthenticated, so the fuzz target
//! `peer_certificate` covers this file.

use aws_lc_rs::digest;
use model::NodeId;
use rustls::server::ParsedCertificate;
use rustls_pki_types::CertificateDer;
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, prelude::FromDer};

use crate::peer::peers;

/// The identity that a certificate claims. Anyone can create such a certificate, so only its public
/// key proves the identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerCertificate {
    /// The node that the certificate names.
    pub node_id: NodeId,
    /// See [`PublicKeys`](super::PublicKeys).
    pub public_key: String,
}

impl PeerCertificate {
    /// Reads the certificate that the peer has shown in a TLS handshake, if any.
    pub(crate) fn from_session(session: &rustls::CommonState, cluster_id: &str) -> Option<Self> {
        Self::read(session.peer_certificates()?.first()?, cluster_id)
    }

    /// Reads a certificate; `None` if it names no node of this cluster.
    pub(crate) fn read(der: &CertificateDer<'_>, cluster_id: &str) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let names = certificate.subject_alternative_name().ok()??;
        let node_id = names
            .value
            .general_names
            .iter()
            .find_map(|name| match name {
                GeneralName::DNSName(name) => peers::node_of(name, cluster_id),
                _ => None,
            })?;

        // The key is read with the parser of rustls, not with x509-parser, because the TLS
        // handshake has verified exactly this key.
        let key_info = ParsedCertificate::try_from(der)
            .ok()?
            .subject_public_key_info();
        let key_digest = digest::digest(&digest::SHA256, &key_info);
        let public_key = base::hex::encode(key_digest.as_ref());
        Some(Self {
            node_id,
            public_key,
        })
    }
}
