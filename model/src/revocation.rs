//! Revocations: tokens and sessions that are refused although they have not expired.

use std::time::Duration;

use base::clock::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How long a revocation waits for all nodes by default
/// (docs/design/authentication.md#revocations).
pub const REVOCATION_WAIT: Duration = Duration::from_millis(500);
/// The maximum number of revocations in a cluster.
pub const REVOCATIONS_MAX: usize = 100_000;
/// The maximum length of a claim that a revocation can name, in bytes.
pub const CLAIM_BYTES_MAX: usize = 1_024;
/// The maximum number of revocations that logouts cause. The rest is reserved for operators.
pub const LOGOUTS_MAX: usize = 80_000;
/// The allowed clock skew of issuers. A revocation also covers tokens whose issue time
/// is up to this long after it was created.
pub const CLOCK_DIFFERENCE: Duration = Duration::from_secs(30);
/// How long a revocation lasts by default: 30 days. By then, most tokens have expired.
pub const DEFAULT_DURATION: Duration = Duration::from_hours(30 * 24);

/// Refuses tokens and sessions that were issued before a time. A later login is accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Revocation {
    /// The issuer of the tokens (`iss`).
    #[schemars(length(min = 1, max = CLAIM_BYTES_MAX), extend("x-text" = "plain"))]
    pub issuer: String,
    /// Which tokens of the issuer are refused.
    pub tokens: RevokedTokens,
    /// Only tokens that were issued before this time are refused, in seconds since the Unix epoch.
    pub issued_before_s: u64,
    /// When the revocation is removed, in seconds since the Unix epoch.
    pub ends_at_s: u64,
}

/// The tokens that a [`Revocation`] refuses.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RevokedTokens {
    /// All tokens of the issuer.
    All,
    /// The token with this id (`jti`).
    Token(#[schemars(length(min = 1, max = CLAIM_BYTES_MAX), extend("x-text" = "plain"))] String),
    /// All tokens of this session (`sid`).
    Session(#[schemars(length(min = 1, max = CLAIM_BYTES_MAX), extend("x-text" = "plain"))] String),
    /// All tokens of this person or machine (`sub`).
    Subject(#[schemars(length(min = 1, max = CLAIM_BYTES_MAX), extend("x-text" = "plain"))] String),
    /// All tokens that this client obtained (`client_id` or `azp`).
    Client(#[schemars(length(min = 1, max = CLAIM_BYTES_MAX), extend("x-text" = "plain"))] String),
}

impl Revocation {
    /// True if the revocation has no effect any more at `now`.
    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.ends_at_s <= now.as_secs()
    }
}
