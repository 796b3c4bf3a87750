//! TLS certificates that the gateway presents to clients.

mod hosts;

use std::{collections::BTreeSet, iter, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::hosts::{DEFAULT_HOST, dns_names};
use crate::{Name, defaults::is_default, redacted::Secret, upstream::TlsVersion};

/// The maximum number of hosts of a certificate.
pub const HOSTS_MAX: usize = 1_000;
/// The maximum size of a file with revocation lists, in bytes.
pub const CRL_FILE_BYTES_MAX: usize = 16 << 20;
/// The maximum size of [`ClientAuth::crl`], in bytes. A file in DER format grows by a third as PEM.
pub(crate) const CRL_TEXT_BYTES_MAX: usize = 22 << 20;
/// The longest time before an expiry at which warnings begin.
const EXPIRY_NOTICE_MAX: Duration = Duration::from_hours(14 * 24);

/// Returns how long before its expiry a certificate or a revocation list with this lifetime is
/// reported. If it is renewed regularly, only the last sixth of its lifetime is unusual.
pub fn expiry_notice(lifetime: Duration, is_renewed: bool) -> Duration {
    if is_renewed {
        EXPIRY_NOTICE_MAX.min(lifetime / 6)
    } else {
        EXPIRY_NOTICE_MAX
    }
}

/// A certificate chain with its private key. The private key is a secret: it is replicated and
/// stored, but never shown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Certificate {
    /// The certificate chain in PEM format: the certificate of the hosts and its issuers, in any
    /// order, at most 10. By default, required without `acme`.
    #[schemars(extend("x-text" = "plain"))]
    pub chain: String,
    /// The private key in PEM format (PKCS#8, SEC1 or PKCS#1), not encrypted: RSA, ECDSA (P-256,
    /// P-384, P-521) or Ed25519. It is never shown again. By default, required without `acme`.
    pub key: Secret<String>,
    /// The hosts for which the certificate is used, compared with the host that the client requests
    /// (SNI, RFC 6066, section 3). By default, the names in the certificate. `*.example` stands for
    /// exactly one label before `.example` (RFC 9525, section 6.3).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = HOSTS_MAX))]
    #[schemars(extend("x-text" = "plain", "x-not-empty" = true))]
    #[schemars(extend("x-spelling" = "host"))]
    pub hosts: Vec<String>,
    /// If true, the certificate is used for clients that request no host, or a host without a
    /// certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub default: bool,
    /// The oldest allowed TLS version. The default is `1.2`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub min_version: TlsVersion,
    /// Asks clients for a certificate (mTLS). The default is off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<ClientAuth>,
    /// The authority that issues and renews the certificate for these hosts, over ACME (RFC 8555).
    /// The default is off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acme: Option<Acme>,
    /// The ACME account, and an unfinished order. The cluster writes it, and never shows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acme_account: Option<Secret<String>>,
}

impl Certificate {
    /// True if an authority renews this certificate, and `new` differs only in the fields that an
    /// order replaces: the chain, the key and the account.
    pub fn is_renewed_by(&self, new: Self) -> bool {
        let without_renewal = Self {
            chain: self.chain.clone(),
            key: self.key.clone(),
            acme_account: self.acme_account.clone(),
            ..new
        };
        self.acme.is_some() && *self == without_renewal
    }

    /// Returns the binding keys that have opened the accounts in `acme_account`.
    pub fn binding_keys(&self) -> BTreeSet<BindingKey> {
        let Some(Secret(text)) = &self.acme_account else {
            return BTreeSet::new();
        };
        let state: Value = serde_json::from_str(text).unwrap_or_default();
        let earlier = state["earlier_accounts"].as_array().into_iter().flatten();
        iter::once(&state)
            .chain(earlier)
            .filter_map(|account| self.binding_key_of(account))
            .collect()
    }

    /// If the stored account names no binding, the binding of the certificate counts.
    fn binding_key_of(&self, account: &Value) -> Option<BindingKey> {
        let id = match account["binding"].as_str() {
            Some("") => return None,
            Some(id) => id,
            None => self
                .acme
                .as_ref()?
                .external_account
                .as_ref()?
                .key_id
                .as_str(),
        };
        Some(BindingKey {
            directory: account["directory"].as_str()?.to_owned(),
            id: id.to_owned(),
        })
    }
}

/// Identifies the key of an external account binding. Some keys open only one account.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BindingKey {
    /// The address of the authority's directory.
    pub directory: String,
    /// The key id.
    pub id: String,
}

/// An authority that issues and renews certificates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Acme {
    /// The address of the authority's directory. The default is Let's Encrypt.
    #[serde(default = "lets_encrypt")]
    #[schemars(extend("x-text" = "plain"))]
    pub directory: String,
    /// The email address of the account. Let's Encrypt sends no warnings about expiry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-text" = "plain"))]
    pub contact: Option<String>,
    /// The kind of certificate, among those that the authority offers, such as `shortlived` at
    /// Let's Encrypt. By default, the authority chooses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-text" = "plain", "x-level" = 4))]
    pub profile: Option<String>,
    /// The CA certificate of the ACME server in PEM format, for a private authority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-text" = "plain"))]
    pub ca: Option<String>,
    /// Your customer account, for authorities that require one, such as ZeroSSL and Google.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_account: Option<ExternalAccount>,
    /// Proves control of the hosts with TXT records (DNS-01). Wildcards need this, and so do hosts
    /// that the authority can't reach.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<AcmeDns>,
}

/// The service that changes the TXT records of DNS-01 challenges: either `server` or `webhook`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AcmeDns {
    /// The DNS server that accepts updates of the zone (RFC 2136), as `host:port`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-text" = "plain"))]
    pub server: Option<String>,
    /// The name of the TSIG key at `server`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-text" = "plain"))]
    pub key: Option<String>,
    /// The algorithm of the TSIG key: `hmac-sha256` or `hmac-sha512`. The default is `hmac-sha256`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub algorithm: Option<TsigAlgorithm>,
    /// The URL of a webhook. It gets `POST URL/present`, and later `POST URL/cleanup`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-text" = "url"))]
    pub webhook: Option<String>,
    /// The name of a secret. For `server`, it contains the TSIG key in Base64. For `webhook`, it is
    /// optional, and contains the whole value of the header `Authorization`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<Name>,
}

/// The algorithm of a TSIG key (RFC 8945, section 6).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum TsigAlgorithm {
    /// HMAC with SHA-256.
    #[default]
    #[serde(rename = "hmac-sha256")]
    HmacSha256,
    /// HMAC with SHA-512.
    #[serde(rename = "hmac-sha512")]
    HmacSha512,
}

/// The credentials for an external account binding (RFC 8555, section 7.3.4).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExternalAccount {
    /// The key id that the authority has given you.
    #[schemars(extend("x-text" = "plain"))]
    pub key_id: String,
    /// The name of the secret that contains the HMAC key, in Base64 as the authority shows it.
    pub secret: Name,
}

fn lets_encrypt() -> String {
    "https://acme-v02.api.letsencrypt.org/directory".to_owned()
}

/// Settings for client certificates (mutual TLS).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClientAuth {
    /// The certificate authorities that may sign client certificates, in PEM format. At most 100.
    #[schemars(extend("x-text" = "plain"))]
    pub ca: String,
    /// Up to 100 revocation lists (CRL) in PEM format, each signed by a CA in `ca`. Responses have
    /// only a summary, in `crls`. A write without this field keeps the lists, and an empty text
    /// removes them. The default is none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(extend("x-text" = "plain"))]
    pub crl: String,
    /// Whether clients must present a certificate. An untrusted or expired one always fails the
    /// handshake.
    #[serde(default)]
    pub mode: ClientMode,
    /// If true, targets receive the client certificate in the header `Client-Cert` (RFC 9440).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forward_certificate: bool,
}

/// Whether clients must present a certificate. A certificate that none of the authorities has
/// signed is always refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClientMode {
    /// Connections without a certificate are refused.
    #[default]
    Required,
    /// Connections without a certificate are accepted. Routes can require one with a policy.
    Optional,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_changes_no_setting() {
        let read = |chain: &str, rest: &str| -> Certificate {
            serde_json::from_str(&format!(r#"{{"chain":"{chain}","key":"{chain}"{rest}}}"#))
                .unwrap()
        };
        let old = read("a", r#","acme":{}"#);
        assert!(old.is_renewed_by(read("b", r#","acme":{},"acme_account":"c""#)));
        for rest in [
            "",
            r#","acme":{},"default":true"#,
            r#","acme":{},"hosts":["a.example"]"#,
        ] {
            assert!(!old.is_renewed_by(read("b", rest)), "{rest}");
        }
        assert!(!read("a", "").is_renewed_by(read("b", "")));
    }

    #[test]
    fn debug_output_does_not_contain_the_private_key() {
        let certificate = Certificate {
            chain: "chain".into(),
            key: Secret("hush".into()),
            hosts: Vec::new(),
            default: false,
            min_version: TlsVersion::default(),
            client: None,
            acme: None,
            acme_account: None,
        };
        assert!(!format!("{certificate:?}").contains("hush"));
        assert_eq!(
            serde_json::to_string(&certificate).unwrap(),
            r#"{"chain":"chain","key":"hush"}"#
        );
    }
}
