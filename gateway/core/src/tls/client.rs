//! Client certificates: how they are verified, and how targets learn about them.

use std::sync::Arc;

use ::aws_lc_rs::digest;
use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderMap, HeaderName, HeaderValue};
use model::certificate::{ClientAuth, ClientMode};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use rustls::{
    RootCertStore,
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use rustls_pki_types::CertificateDer;
use x509_parser::{
    extensions::GeneralName,
    prelude::{FromDer, X509Certificate},
};

use super::{
    certificate::{CertificateInfo, PROVIDER, certificates},
    distinguished_name,
    tickets::ClientAuthContext,
    verify::{ClientVerifier, Trusted},
};

/// The maximum number of certificate authorities for client certificates.
const ROOTS_MAX: usize = 100;
/// The maximum length of a header value with data of a certificate, in bytes. Longer values are not
/// sent.
const VALUE_BYTES_MAX: usize = 8_192;

const SUBJECT: HeaderName = HeaderName::from_static("x-client-cert-subject");
const NAMES: HeaderName = HeaderName::from_static("x-client-cert-names");
const FINGERPRINT: HeaderName = HeaderName::from_static("x-client-cert-fingerprint");
/// The complete certificate (RFC 9440, section 2.2).
const CLIENT_CERT: HeaderName = HeaderName::from_static("client-cert");

/// How client certificates are requested and verified.
pub(crate) struct ClientVerification {
    pub(crate) verifier: Arc<dyn ClientCertVerifier>,
    /// Identifies these requirements. A session can be resumed only under the same requirements.
    pub(crate) context: ClientAuthContext,
    /// True if targets get the complete certificate of the client.
    pub(crate) forwards_certificate: bool,
}

impl ClientVerification {
    /// Compiles the settings of a certificate.
    ///
    /// # Errors
    ///
    /// Returns a message if a certificate authority is invalid.
    pub(crate) fn compile(spec: &ClientAuth) -> Result<Self, String> {
        let authorities = certificates(&spec.ca, ROOTS_MAX)?;
        let mut roots = RootCertStore::empty();
        for authority in &authorities {
            let added = roots.add(authority.clone());
            added.map_err(|error| format!("a certificate authority is not valid: {error}"))?;
        }
        let trusted = Trusted { roots: Arc::new(roots), single: authorities.into() };
        let verifier = WebPkiClientVerifier::builder_with_provider(trusted.roots.clone(), PROVIDER.clone());
        let verifier = match spec.mode {
            ClientMode::Required => verifier,
            ClientMode::Optional => verifier.allow_unauthenticated(),
        };
        let signed = verifier.build().map_err(|error| error.to_string())?;
        let verifier = Arc::new(ClientVerifier { trusted, signed });
        let mut hash = digest::Context::new(&digest::SHA256);
        hash.update(match spec.mode {
            ClientMode::Required => b"required ",
            ClientMode::Optional => b"optional ",
        });
        hash.update(spec.ca.as_bytes());
        let mut context = [0; 32];
        context.copy_from_slice(hash.finish().as_ref());
        Ok(Self {
            verifier,
            context: ClientAuthContext(context),
            forwards_certificate: spec.forward_certificate,
        })
    }
}

/// The certificate of a client, signed by a certificate authority that the listener trusts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientCertificate {
    /// The properties of the certificate.
    pub info: CertificateInfo,
    /// The common name of the subject.
    pub common_name: Option<String>,
    /// The subject alternative names: `dns:a.example`, `uri:spiffe://a/b`, `email:a@b`.
    pub names: Vec<String>,
    /// The headers that inform targets about the certificate.
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl ClientCertificate {
    /// Reads a verified certificate. Returns `None` if it can't be read. After the verification,
    /// this should never happen.
    pub fn from_der(der: &CertificateDer<'_>, forwards_certificate: bool) -> Option<Self> {
        let info = CertificateInfo::from_der(der).ok()?;
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let common_name = parsed.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
        let alternatives = parsed.subject_alternative_name().ok().flatten();
        let alternatives = alternatives.iter().flat_map(|names| &names.value.general_names);
        let names: Vec<String> = alternatives
            .filter_map(|name| match name {
                GeneralName::DNSName(host) => Some(format!("dns:{}", host.to_ascii_lowercase())),
                GeneralName::URI(uri) => Some(format!("uri:{uri}")),
                GeneralName::RFC822Name(email) => Some(format!("email:{email}")),
                _ => None,
            })
            .collect();
        let mut headers = Vec::with_capacity(4);
        let texts = [
            (SUBJECT, distinguished_name::to_ascii(&info.subject)),
            (NAMES, names.iter().map(|name| list_item(name)).collect::<Vec<_>>().join(", ")),
            (FINGERPRINT, info.fingerprint.clone()),
            (
                CLIENT_CERT,
                if forwards_certificate { format!(":{}:", STANDARD.encode(der)) } else { String::new() },
            ),
        ];
        for (name, text) in texts {
            if !text.is_empty() && text.len() <= VALUE_BYTES_MAX {
                headers.push((name, HeaderValue::try_from(text).ok()?));
            }
        }
        Some(Self { common_name: common_name.map(str::to_owned), names, info, headers })
    }

    /// Adds the wanted headers that inform the target about the certificate. Replaces existing
    /// headers with the same names.
    pub fn add_headers(&self, headers: &mut HeaderMap, is_wanted: impl Fn(&HeaderName) -> bool) {
        for (name, value) in self.headers.iter().filter(|(name, _)| is_wanted(name)) {
            headers.insert(name, value.clone());
        }
    }
}

/// Encodes a name for a comma-separated list: `%`, `,` and all bytes that are not printable ASCII
/// become `%XX`.
fn list_item(name: &str) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b',');
    utf8_percent_encode(name, ESCAPED).to_string()
}
