//! Keys that the cluster creates and rotates itself: the signing keys of token issuers, and the
//! keys that encrypt login sessions.
//!
//! The leader rotates them: see [`rotation`](crate::rotation).

use std::time::Duration;

use base::hex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Name, redacted::Secret};

const DAY_S: u64 = 86_400;
/// How long a retired key outlasts its last token or session, in seconds.
const RETENTION_MARGIN_S: u64 = 3_600;
/// The longest lifetime of a token that the cluster issues.
pub const TOKEN_LIFETIME_MAX: Duration = Duration::from_secs(DAY_S);
/// The maximum idle timeout of a login session.
pub const SESSION_IDLE_MAX: Duration = Duration::from_secs(30 * DAY_S);

/// A key that the cluster has created for a policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RotatingKey {
    /// The policy that uses the key.
    pub policy: Name,
    /// The purpose and algorithm of the key.
    pub algorithm: KeyAlgorithm,
    /// The key in hexadecimal digits: a private key as PKCS#8, or 32 random bytes.
    pub value: Secret<String>,
    /// When the key becomes active, in seconds since the Unix epoch. Until then, it is only
    /// distributed to nodes and clients.
    pub used_from_s: u64,
}

impl RotatingKey {
    /// Returns the decoded key, or `None` if it is damaged.
    pub fn bytes(&self) -> Option<Vec<u8>> {
        hex::decode(&self.value.0)
    }
}

/// What a [`RotatingKey`] is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum KeyAlgorithm {
    /// Signs tokens with ECDSA on the curve P-256 (RFC 7518, section 3.4).
    ES256,
    /// Signs tokens with RSA (RFC 7518, section 3.3).
    RS256,
    /// Encrypts login sessions.
    #[serde(rename = "session")]
    Session,
}

impl KeyAlgorithm {
    /// The rotation period, in seconds.
    pub(crate) fn period_s(self) -> u64 {
        match self {
            Self::ES256 | Self::RS256 => 30 * DAY_S,
            Self::Session => DAY_S,
        }
    }

    /// How long a key is published before it becomes active. Clients cache the public
    /// keys of an issuer.
    pub fn notice(self) -> Duration {
        match self {
            Self::ES256 | Self::RS256 => Duration::from_secs(DAY_S),
            Self::Session => Duration::from_secs(60),
        }
    }

    /// How long a retired key is retained, in seconds: until all its tokens or sessions have
    /// expired.
    pub(crate) fn retention_s(self) -> u64 {
        match self {
            Self::ES256 | Self::RS256 => TOKEN_LIFETIME_MAX.as_secs() + RETENTION_MARGIN_S,
            Self::Session => SESSION_IDLE_MAX.as_secs() + RETENTION_MARGIN_S,
        }
    }
}
