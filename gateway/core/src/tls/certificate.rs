//! Server certificates: their properties, and the TLS configuration for clients.

use std::sync::{Arc, LazyLock};

use ::aws_lc_rs::digest;
use base::{
    clock::Timestamp,
    hex,
    pem::{self, Content},
};
use model::{
    Name, Violation,
    certificate::{ClientMode, dns_names},
    upstream::TlsVersion,
};
use rustls::{
    ServerConfig,
    crypto::{CryptoProvider, aws_lc_rs},
    server::{NoServerSessionStorage, ResolvesServerCertUsingSni},
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};
use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use x509_parser::{
    prelude::{FromDer, X509Certificate},
    time::ASN1Time,
};

use super::{
    chain::ChainInfo,
    client::ClientVerification,
    crl::RevocationLists,
    distinguished_name,
    handshakes::HandshakeCounts,
    key_pair::read_certified_key,
    tickets::{ClientAuthContext, Ticketer, Tickets},
};

/// The maximum number of certificates in a chain.
pub(super) const CHAIN_MAX: usize = 10;
/// The protocols for ALPN, preferred first (RFC 7301).
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];
/// The number of session tickets after a TLS 1.3 handshake. One is enough for a client that resumes
/// its session.
const TICKETS_PER_HANDSHAKE: usize = 1;

/// The implementation of all cryptographic algorithms.
pub static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(aws_lc_rs::default_provider()));

/// A configuration without a certificate. Every handshake with it fails with an alert.
pub static NO_CERTIFICATE: LazyLock<Option<Arc<ServerConfig>>> = LazyLock::new(|| {
    let config = ServerConfig::builder_with_provider(PROVIDER.clone())
        .with_protocol_versions(&[&TLS13, &TLS12])
        .ok()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
    Some(Arc::new(config))
});

/// Why certificates can't be read. The message completes the sentence "This field …".
#[derive(Debug, thiserror::Error)]
pub enum ReadCertificateError {
    /// The text has no readable block with a certificate.
    #[error(transparent)]
    Pem(#[from] pem::ReadError),
    /// A PEM block is not an X.509 certificate.
    #[error("is not a certificate: {0}")]
    Der(x509_parser::nom::Err<x509_parser::error::X509Error>),
}

/// The properties of a certificate, in readable form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateInfo {
    /// The subject in the format of RFC 4514: `CN=api,O=Acme`.
    pub subject: String,
    /// The issuer in the same format.
    pub issuer: String,
    /// The DNS names in the subject alternative names.
    pub hosts: Vec<String>,
    /// The beginning of the validity, in seconds since the Unix epoch.
    pub not_before_s: u64,
    /// The end of the validity, in seconds since the Unix epoch.
    pub not_after_s: u64,
    /// The SHA-256 hash of the certificate in DER format: 64 lower-case hexadecimal digits.
    pub fingerprint: String,
}

impl CertificateInfo {
    /// Reads the first certificate of a chain in PEM format.
    ///
    /// # Errors
    ///
    /// Fails if the chain is malformed or empty.
    pub fn from_chain(chain: &str) -> Result<Self, ReadCertificateError> {
        Self::from_der(&read_certificates(chain)?[0])
    }

    /// True if the validity has begun at this time, and has not ended.
    pub fn is_valid_at(&self, now: Timestamp) -> bool {
        (self.not_before_s..=self.not_after_s).contains(&now.as_secs())
    }

    /// True if the certificate names itself as its issuer.
    pub fn is_self_signed(&self) -> bool {
        self.subject == self.issuer
    }

    /// Reads a certificate in DER format.
    pub(crate) fn from_der(der: &CertificateDer<'_>) -> Result<Self, ReadCertificateError> {
        let (_, leaf) = X509Certificate::from_der(der).map_err(ReadCertificateError::Der)?;

        Ok(Self {
            subject: distinguished_name::to_text(leaf.subject()),
            issuer: distinguished_name::to_text(leaf.issuer()),
            hosts: dns_names(&leaf),
            not_before_s: unix_seconds(leaf.validity().not_before),
            not_after_s: unix_seconds(leaf.validity().not_after),
            fingerprint: hex::encode(digest::digest(&digest::SHA256, der).as_ref()),
        })
    }
}

/// Returns the seconds since the Unix epoch, or 0 for an earlier time.
pub(super) fn unix_seconds(time: ASN1Time) -> u64 {
    u64::try_from(time.timestamp()).unwrap_or(0)
}

/// A server certificate that is ready for use.
pub struct ServerCertificate {
    /// Its name in the config.
    pub name: Name,
    /// The hosts for which the certificate is used, in lower case.
    pub(crate) hosts: Vec<String>,
    /// True if clients get this certificate when no host matches.
    pub(crate) default: bool,
    /// The beginning of the validity, in seconds since the Unix epoch.
    pub(crate) not_before_s: u64,
    /// The end of the validity, in seconds since the Unix epoch.
    pub(crate) not_after_s: u64,
    /// True if the certificate names itself as its issuer.
    pub(crate) is_self_signed: bool,
    /// The oldest allowed TLS version.
    pub(crate) min_version: TlsVersion,
    /// The chain with its private key.
    pub key: Arc<CertifiedKey>,
    /// The requirements for client certificates.
    pub context: ClientAuthContext,
    /// True if a handshake without a client certificate fails.
    pub(crate) requires_client: bool,
    /// The revocation lists, if the server requests a client certificate.
    pub(crate) crls: Option<Arc<RevocationLists>>,
    /// True if targets get the complete certificate of the client.
    pub forwards_certificate: bool,
    /// The TLS configuration for handshakes with this certificate.
    pub config: Arc<ServerConfig>,
    /// The results of these handshakes.
    pub handshakes: HandshakeCounts,
    /// The properties of the chain, for warnings. `None` if ACME manages the certificate.
    pub(crate) chain: Option<ChainInfo>,
}

impl ServerCertificate {
    /// Says why clients refuse the chain at this time, apart from its expiry.
    pub fn find_fault(&self, now: Timestamp) -> Option<String> {
        // The Kubernetes controller assigns all hosts of a listener to its certificate, even unused
        // ones. So a host that the certificate does not cover is no fault there.
        let hosts: &[String] = if self.name.belongs_to_controller() {
            &[]
        } else {
            &self.hosts
        };
        self.chain.as_ref()?.find_fault(hosts, now)
    }

    /// True if the validity has begun at this time, and has not ended.
    pub(crate) fn is_valid_at(&self, now: Timestamp) -> bool {
        (self.not_before_s..=self.not_after_s).contains(&now.as_secs())
    }

    /// True if both certificates are user-managed, and treat clients alike. A generated certificate
    /// belongs to a namespace, which must neither gain nor lose a host by an expiry.
    pub(crate) fn can_replace(&self, other: &Self) -> bool {
        !self.name.belongs_to_controller()
            && !other.name.belongs_to_controller()
            && self.context == other.context
            && self.forwards_certificate == other.forwards_certificate
            && self.min_version == other.min_version
    }

    /// True if the server requests a client certificate.
    pub(crate) fn requests_client_certificate(&self) -> bool {
        self.context != ClientAuthContext::NO_CLIENT
    }
}

impl std::fmt::Debug for ServerCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServerCertificate")
            .field("name", &self.name)
            .field("hosts", &self.hosts)
            .finish_non_exhaustive()
    }
}

/// Prepares a certificate for use.
///
/// # Errors
///
/// Returns the violations if the chain, the key, the hosts or the client settings are invalid.
pub fn compile(
    name: &Name,
    spec: &model::Certificate,
    tickets: &Arc<Tickets>,
) -> Result<ServerCertificate, Vec<Violation>> {
    let key = Arc::new(read_certified_key(name, spec)?);
    let leaf = CertificateInfo::from_der(&key.cert[0])
        .map_err(|error| vec![violation(name, "chain", error.to_string())])?;
    let is_self_signed = leaf.is_self_signed();
    let hosts = if spec.hosts.is_empty() {
        leaf.hosts
    } else {
        spec.hosts.clone()
    };
    if hosts.is_empty() && !spec.default {
        let message = "the certificate contains no host names: set hosts or default";
        return Err(vec![violation(name, "hosts", message)]);
    }

    let mtls = spec
        .client
        .as_ref()
        .map(ClientVerification::compile)
        .transpose()
        .map_err(|(field, message)| vec![violation(name, field, message)])?;
    let mtls = mtls.as_ref();
    let requires_client = spec
        .client
        .as_ref()
        .is_some_and(|client| client.mode == ClientMode::Required);

    let ticket_context = mtls.map_or(ClientAuthContext::NO_CLIENT, |mtls| mtls.ticket_context);
    let ticketer = tickets.for_context(ticket_context);
    let config = server_config(key.clone(), spec.min_version, mtls, ticketer)
        .map_err(|error| vec![violation(name, "chain", error.to_string())])?;

    Ok(ServerCertificate {
        name: name.clone(),
        hosts,
        default: spec.default,
        not_before_s: leaf.not_before_s,
        not_after_s: leaf.not_after_s,
        is_self_signed,
        min_version: spec.min_version,
        key,
        context: mtls.map_or(ClientAuthContext::NO_CLIENT, |mtls| mtls.context),
        requires_client,
        crls: mtls.map(|mtls| mtls.verifier.crls.clone()),
        forwards_certificate: mtls.is_some_and(|mtls| mtls.forwards_certificate),
        config: Arc::new(config),
        handshakes: HandshakeCounts::default(),
        chain: ChainInfo::read(spec),
    })
}

pub(super) fn violation(name: &Name, field: &str, message: impl Into<String>) -> Violation {
    Violation::new(format!("certificates.{name}.{field}"), message)
}

/// Reads the certificates of a stored text. There is at least one.
pub(super) fn read_certificates(
    text: &str,
) -> Result<Vec<CertificateDer<'static>>, pem::ReadError> {
    let blocks = pem::read_stored(text, Content::Certificates)?;
    Ok(blocks.into_iter().map(|block| block.der.into()).collect())
}

fn server_config(
    key: Arc<CertifiedKey>,
    min_version: TlsVersion,
    mtls: Option<&ClientVerification>,
    ticketer: Ticketer,
) -> Result<ServerConfig, rustls::Error> {
    let builder = ServerConfig::builder_with_provider(PROVIDER.clone());
    let builder = match min_version {
        TlsVersion::V12 => builder.with_protocol_versions(&[&TLS13, &TLS12])?,
        TlsVersion::V13 => builder.with_protocol_versions(&[&TLS13])?,
    };
    let builder = match mtls {
        Some(mtls) => builder.with_client_cert_verifier(mtls.verifier.clone()),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();

    // Tickets contain the complete session, so any node can resume it and clients can't fill the
    // memory of the gateway. Early data (0-RTT) is disabled because an attacker can replay it.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.ticketer = Arc::new(ticketer);
    config.send_tls13_tickets = TICKETS_PER_HANDSHAKE;
    Ok(config)
}

#[cfg(test)]
pub(crate) mod tests {
    use model::cluster::Secret;

    use super::*;

    /// Creates a self-signed certificate for these hosts.
    pub(crate) fn self_signed(hosts: &[&str], default: bool) -> model::Certificate {
        let hosts: Vec<String> = hosts.iter().map(|&host| host.to_owned()).collect();
        let generated = rcgen::generate_simple_self_signed(hosts).unwrap();
        let chain = generated.cert.pem();
        let key = Secret(generated.signing_key.serialize_pem());
        let hosts = Vec::new();
        let min_version = TlsVersion::default();
        model::Certificate {
            chain,
            key,
            hosts,
            default,
            min_version,
            client: None,
            acme: None,
            acme_account: None,
        }
    }

    fn paths(spec: &model::Certificate) -> Vec<String> {
        let violations = compile(&Name::new("c").unwrap(), spec, &Tickets::off()).unwrap_err();
        violations
            .into_iter()
            .map(|violation| violation.path)
            .collect()
    }

    #[test]
    fn the_properties_of_a_certificate_are_read() {
        let spec = self_signed(&["A.example", "*.b.example"], false);
        let info = CertificateInfo::from_chain(&spec.chain).unwrap();
        assert_eq!(info.hosts, ["a.example", "*.b.example"]);
        assert!(
            info.fingerprint.len() == 64 && info.subject.starts_with("CN="),
            "{info:?}"
        );
        assert!(info.not_after_s > info.not_before_s);
        let compiled = compile(&Name::new("c").unwrap(), &spec, &Tickets::off()).unwrap();
        assert_eq!(compiled.hosts, info.hosts);
        assert_eq!(compiled.not_after_s, info.not_after_s);
    }

    #[test]
    fn all_violations_are_reported_without_revealing_the_key() {
        let good = self_signed(&["a.example"], false);
        let other = self_signed(&["a.example"], false);
        let bad = |chain: &str, key: &str| model::Certificate {
            chain: chain.to_owned(),
            key: Secret(key.to_owned()),
            ..good.clone()
        };
        assert_eq!(
            paths(&bad("", "")),
            ["certificates.c.chain", "certificates.c.key"]
        );
        assert_eq!(
            paths(&bad(&good.chain, &other.key.0)),
            ["certificates.c.key"]
        );
        assert_eq!(
            paths(&bad(&good.key.0, &good.key.0)),
            ["certificates.c.chain"]
        );

        let nameless = model::Certificate {
            hosts: Vec::new(),
            ..self_signed(&[], false)
        };
        assert_eq!(paths(&nameless), ["certificates.c.hosts"]);

        let broken = good.key.0.replace('M', "!");
        let violations = compile(
            &Name::new("c").unwrap(),
            &bad(&good.chain, &broken),
            &Tickets::off(),
        )
        .unwrap_err();
        assert!(!format!("{violations:?}").contains(broken.lines().nth(1).unwrap()));
    }

    #[test]
    fn configured_hosts_replace_those_of_the_certificate() {
        let spec = model::Certificate {
            hosts: vec!["c.example".into()],
            ..self_signed(&["a.example"], false)
        };
        let compiled = compile(&Name::new("c").unwrap(), &spec, &Tickets::off()).unwrap();
        assert_eq!(compiled.hosts, ["c.example"]);
    }
}
