//! Sender-constrained tokens (proof of possession).

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use expression::Value;
use policy::Exchange;

/// The confirmation method for the SHA-256 thumbprint of a certificate.
const CERTIFICATE_METHOD: &str = "x5t#S256";
const SHA256_BYTES: usize = 32;

/// The proof of possession that a token requires (RFC 7800).
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Binding {
    None,
    /// A client certificate with this SHA-256 fingerprint in hexadecimal digits (RFC 8705, section
    /// 3.1).
    Certificate(String),
    /// A confirmation method that the gateway can't verify.
    Unsupported,
}

impl Binding {
    /// Reads the claim `cnf` (RFC 7800, section 3.1; RFC 8705, section 3.1).
    pub(crate) fn from_claims(claims: &Value) -> Self {
        let Some(confirmation) = claims.member("cnf") else {
            return Self::None;
        };
        let members = confirmation.members().unwrap_or_default();
        let [(name, value)] = &*members else {
            return Self::Unsupported;
        };

        let digest = value
            .as_text()
            .and_then(|text| URL_SAFE_NO_PAD.decode(&*text).ok());
        match digest {
            Some(digest) if name == CERTIFICATE_METHOD && digest.len() == SHA256_BYTES => {
                Self::Certificate(base::hex::encode(&digest[..]))
            }
            _ => Self::Unsupported,
        }
    }

    /// True if the request proves possession of the key.
    pub(super) fn is_proven(&self, exchange: &Exchange<'_>) -> bool {
        match self {
            Self::None => true,
            Self::Certificate(expected) => exchange.certificate.is_some_and(|certificate| {
                certificate.info.fingerprint.eq_ignore_ascii_case(expected)
            }),
            Self::Unsupported => false,
        }
    }
}
