//! TLS between nodes and for the admin API. The certificate can be replaced while it is in use.

use std::{fmt, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use rustls::{
    ClientConfig, ConfigBuilder, DigitallySignedStruct, DistinguishedName, RootCertStore,
    ServerConfig, SignatureScheme, SupportedProtocolVersion, WantsVerifier,
    client::{
        ResolvesClientCert, Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs},
    server::{
        ClientHello, NoServerSessionStorage, ResolvesServerCert,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};

use super::{Error, Key, ca, ca_fingerprint, certificate_error};

/// The certificate of this node. Renewals replace it, and new handshakes use the newest one.
#[derive(Debug)]
pub(super) struct LiveCertificate(pub(super) ArcSwap<Certificate>);

impl ResolvesServerCert for LiveCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.load().certified.clone())
    }
}

impl ResolvesClientCert for LiveCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.load().certified.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// A certificate of this node that is ready for use.
#[derive(Debug)]
pub(super) struct Certificate {
    certified: Arc<CertifiedKey>,
    pub(super) pem: String,
    /// The certificate of the CA that signed it.
    pub(super) ca_pem: String,
    /// The [`ca_fingerprint`] of `ca_pem`. Gossip needs it several times a second.
    pub(super) ca_fingerprint: String,
    pub(super) expires_at_ms: u64,
}

impl Certificate {
    /// Checks that a certificate belongs to this key and that this CA signed it. An expired
    /// certificate is accepted: a node that was off for a long time still serves clients, and other
    /// members recognise it by its key.
    pub(super) fn new(key: &Key, pem: &str, ca_pem: &str) -> Result<Self, Error> {
        let leaf = ca::certificate(pem)?;
        let root = ca::certificate(ca_pem)?;
        if ca::leaf_public_key(&leaf)? != key.public_key_sha256() {
            return Err(certificate_error(
                "the certificate does not belong to this node's key",
            ));
        }

        // Verify the chain at a time when the certificate was valid, so that an expired one passes.
        let expires_at_ms = ca::expires_at_ms(&leaf)?;
        let before_expiry =
            Duration::from_millis(expires_at_ms).saturating_sub(Duration::from_secs(60));
        verify_chain(&leaf, &root, UnixTime::since_unix_epoch(before_expiry)).map_err(|error| {
            Error::Certificate(format!(
                "the certificate was not signed by the cluster's CA: {error}"
            ))
        })?;

        // Send the CA certificate too, because a joining node only knows its hash.
        let certified = Arc::new(certify(key, vec![leaf, root])?);
        Ok(Self {
            certified,
            pem: pem.to_owned(),
            ca_pem: ca_pem.to_owned(),
            ca_fingerprint: ca_fingerprint(ca_pem),
            expires_at_ms,
        })
    }

    /// True if the certificate contains this DNS name or IP address.
    pub(super) fn is_valid_for(&self, name: String) -> bool {
        let Some(leaf) = self.certified.cert.first() else {
            return false;
        };
        let Ok(parsed) = rustls::server::ParsedCertificate::try_from(leaf) else {
            return false;
        };
        ServerName::try_from(name)
            .is_ok_and(|name| rustls::client::verify_server_name(&parsed, &name).is_ok())
    }
}

fn certify(key: &Key, chain: Vec<CertificateDer<'static>>) -> Result<CertifiedKey, Error> {
    let signer = provider()
        .key_provider
        .load_private_key(PrivateKeyDer::Pkcs8(key.pkcs8()));
    Ok(CertifiedKey::new(chain, signer.map_err(certificate_error)?))
}

/// Checks that this CA signed this server certificate, and that it is valid at this time. The name
/// is not checked.
pub(crate) fn verify_chain(
    leaf: &CertificateDer<'_>,
    ca: &CertificateDer<'_>,
    time: UnixTime,
) -> Result<(), rustls::Error> {
    let mut roots = RootCertStore::empty();
    roots.add(ca.clone().into_owned())?;
    let parsed = rustls::server::ParsedCertificate::try_from(leaf)?;
    rustls::client::verify_server_cert_signed_by_trust_anchor(
        &parsed,
        &roots,
        &[],
        time,
        signature_algorithms().all,
    )
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

fn signature_algorithms() -> WebPkiSupportedAlgorithms {
    aws_lc_rs::default_provider().signature_verification_algorithms
}

fn server_builder(
    versions: &[&'static SupportedProtocolVersion],
) -> Result<ConfigBuilder<ServerConfig, WantsVerifier>, Error> {
    ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(versions)
        .map_err(certificate_error)
}

/// TLS of the peer port. Every client certificate is accepted, and none is needed: the crate `raft`
/// decides by the certificate's public key who the client is.
pub(super) fn peer_server(live: &Arc<LiveCertificate>) -> Result<Arc<ServerConfig>, Error> {
    let mut config = server_builder(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(AcceptAnyClient))
        .with_cert_resolver(live.clone());
    config.alpn_protocols = vec![b"h2".to_vec()];
    // Sessions are not resumed, so each connection proves its identity again.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// TLS to other members. Every server certificate is accepted: the crate `raft` checks that its
/// public key belongs to the member that was dialled.
pub(super) fn peer_client(live: &Arc<LiveCertificate>) -> Result<Arc<ClientConfig>, Error> {
    let mut config = client_checked_by(Box::new(|_, _, _| Ok(())))?;
    config.client_auth_cert_resolver = live.clone();
    Ok(Arc::new(config))
}

/// The maximum number of intermediate certificates from a client. Nodes send one: the CA's.
const INTERMEDIATES_MAX: usize = 2;

/// Accepts clients with any certificate or none. TLS still verifies that a client has the private
/// key of its certificate.
#[derive(Debug)]
struct AcceptAnyClient;

impl ClientCertVerifier for AcceptAnyClient {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        // Limit the chain length: rustls stores the chain, and an empty certificate takes 13 times
        // its wire size in memory.
        if intermediates.len() > INTERMEDIATES_MAX {
            return Err(rustls::Error::General(
                "the client has sent too many certificates".to_owned(),
            ));
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(no_tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, leaf, signed, &signature_algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        signature_algorithms().supported_schemes()
    }
}

fn no_tls12() -> rustls::Error {
    rustls::Error::General("nodes do not use TLS 1.2 between each other".to_owned())
}

/// TLS of the admin port. Callers prove their identity with a token, not with a certificate.
pub(super) fn admin_server(live: &Arc<LiveCertificate>) -> Result<Arc<ServerConfig>, Error> {
    let mut config = server_builder(&[&TLS13, &TLS12])?
        .with_no_client_auth()
        .with_cert_resolver(live.clone());
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// TLS for a node that joins. Its self-signed certificate shows the leader, which connects back,
/// that the node has the key.
pub(crate) fn server_for_dial_back(key: &Key) -> Result<Arc<ServerConfig>, Error> {
    let certified = SingleCertAndKey::from(certify(key, vec![key.self_signed()?])?);
    let mut config = server_builder(&[&TLS13])?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(certified));
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// Checks the certificate of a server and the rest of its chain, at this time.
pub(crate) type ServerCheck =
    dyn Fn(&CertificateDer<'_>, &[CertificateDer<'_>], UnixTime) -> CheckResult + Send + Sync;
type CheckResult = Result<(), rustls::Error>;

/// TLS to a server whose certificates are only checked by `check`. TLS still verifies that the
/// server has the private key.
pub(crate) fn client_checked_by(check: Box<ServerCheck>) -> Result<ClientConfig, Error> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(certificate_error)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(CallbackVerifier(check)))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.resumption = Resumption::disabled();
    Ok(config)
}

struct CallbackVerifier(Box<ServerCheck>);

impl fmt::Debug for CallbackVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CheckedBy")
    }
}

impl ServerCertVerifier for CallbackVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        (self.0)(leaf, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(no_tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, leaf, signed, &signature_algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        signature_algorithms().supported_schemes()
    }
}
