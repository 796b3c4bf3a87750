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
/// The margin in place of [`CLOCK_DIFFERENCE`] if the cluster is the issuer. It covers the tokens
/// of the current second.
pub const OWN_ISSUER_MARGIN: Duration = Duration::from_secs(1);
/// The end of a permanent revocation: the last second of the year 9999.
pub const NEVER_S: u64 = 253_402_300_799;
/// The duration that releases up to 0.4.0 stored if nobody chose one: 30 days.
const OLD_DEFAULT_S: u64 = 30 * 86_400;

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
    /// When the revocation is removed, in seconds since the Unix epoch. A permanent one has the
    /// last second of the year 9999.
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

    /// Returns the same revocation with an end that somebody has chosen.
    #[must_use]
    pub fn ending_at(self, ends_at_s: u64) -> Self {
        // One more second tells a chosen end from the old default, which is read as permanent.
        let is_ambiguous = is_old_default(self.issued_before_s, ends_at_s);
        Self {
            ends_at_s: ends_at_s + u64::from(is_ambiguous),
            ..self
        }
    }
}

/// True if a revocation with these times ends exactly 30 days after its creation.
pub(crate) fn is_old_default(issued_before_s: u64, ends_at_s: u64) -> bool {
    let span_s = ends_at_s.saturating_sub(issued_before_s);
    [CLOCK_DIFFERENCE, OWN_ISSUER_MARGIN]
        .iter()
        .any(|margin| span_s == OLD_DEFAULT_S - margin.as_secs())
}
