//! The config of `token-issuer` policies.

use std::time::Duration;

use model::{
    Config, Name, Violation, duration,
    rotating_key::{KeyAlgorithm, TOKEN_LIFETIME_MAX},
};
use policy::Violations;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{identity::Allow, token::is_scope};

/// Gives machines short-lived access tokens for their API keys. Routes don't name this policy, but
/// accept its tokens with a `jwt` policy.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// The host for requests to the issuer, as `api.example`. Clients get tokens at
    /// `https://HOST/.auth/NAME/token`.
    #[schemars(length(min = 1), extend("x-text" = "plain"))]
    #[schemars(extend("x-spelling" = "host"))]
    pub(super) host: String,
    /// The services for which the tokens are (`aud`).
    #[schemars(length(min = 1, max = 64), extend("x-text" = "plain"))]
    pub(super) audience: Vec<String>,
    /// The callers who get tokens: `{groups: […], consumers: […]}`, or `all`.
    /// Required if another policy accepts API keys too. The default is `all`.
    #[schemars(extend("x-access" = "allow"))]
    pub(super) allow: Option<Allow>,
    /// The scopes that clients can get. They get all of them if they don't ask for some.
    #[serde(default)]
    #[schemars(length(max = 64), extend("x-text" = "plain"))]
    scopes: Vec<String>,
    /// How long tokens are valid.
    #[serde(default = "lifetime_default", with = "model::duration::Text")]
    #[schemars(extend("x-minimum" = "10s", "x-maximum" = duration::format(TOKEN_LIFETIME_MAX)))]
    lifetime: Duration,
    /// How tokens are signed. The default is `ES256`.
    #[serde(default)]
    algorithm: Algorithm,
}

/// How tokens are signed.
#[derive(Default, Deserialize, JsonSchema)]
#[schemars(inline)]
enum Algorithm {
    /// With ECDSA on the curve P-256.
    #[default]
    ES256,
    /// With RSA, for services that know no other algorithm.
    RS256,
}

fn lifetime_default() -> Duration {
    Duration::from_secs(15 * 60)
}

/// The scopes and lifetime of tokens.
#[derive(Debug)]
pub(super) struct Terms {
    scopes: Vec<String>,
    pub(super) lifetime_s: u64,
}

/// The default and per-group token terms of an issuer.
#[derive(Debug)]
pub(super) struct IssuerTerms {
    /// The terms for consumers without a group override.
    pub(super) default: Terms,
    /// The overrides by group. A consumer's first matching group wins.
    pub(super) by_group: Vec<(Name, Terms)>,
}

/// The fields that a group overrides.
#[derive(Default, Deserialize)]
struct Override {
    scopes: Option<Vec<String>>,
    #[serde(default, with = "model::duration::OptionalText")]
    lifetime: Option<Duration>,
}

impl Terms {
    /// Returns the granted scopes, or `None` if the client asks for a scope that it may not have.
    pub(super) fn scope(&self, requested: &str) -> Option<String> {
        let mut granted = Vec::new();
        for scope in requested.split(' ').filter(|scope| !scope.is_empty()) {
            if !self.scopes.iter().any(|permitted| permitted == scope) {
                return None;
            }
            granted.push(scope);
        }

        // A client that names no scope gets all scopes.
        if granted.is_empty() {
            return Some(self.scopes.join(" "));
        }
        Some(granted.join(" "))
    }
}

impl Spec {
    /// Returns the algorithm of the signing keys.
    pub(super) fn key_algorithm(&self) -> KeyAlgorithm {
        match self.algorithm {
            Algorithm::ES256 => KeyAlgorithm::ES256,
            Algorithm::RS256 => KeyAlgorithm::RS256,
        }
    }

    /// Checks the config, and returns the terms of the issuer.
    pub(super) fn compile(
        &self,
        name: &Name,
        config: Option<&Config>,
    ) -> Result<IssuerTerms, Vec<Violation>> {
        let mut violations = Violations::default();
        let is_host = self
            .host
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'));
        if !is_host {
            let message = format!(
                "{:?} is not a host name: write it in lower case and without a port",
                self.host
            );
            violations.add("host", message);
        }

        for (index, scope) in self.scopes.iter().enumerate() {
            if is_scope(scope) {
                continue;
            }
            let message = "must have only visible ASCII characters, without quotes and backslashes";
            violations.add(format!("scopes[{index}]"), message.to_owned());
        }

        if let Some(allow) = &self.allow {
            allow.check(&mut violations);
        }
        violations.into_result()?;

        let mut by_group = Vec::new();
        let overriding = config
            .into_iter()
            .flat_map(|config| config.overrides_of(name));
        for (group, fields) in overriding {
            // Invalid overrides are reported when the policy's per-group variants are built.
            if let Ok(overrides) = serde_json::from_value(fields.clone().into()) {
                by_group.push((group.clone(), self.terms(overrides)));
            }
        }
        Ok(IssuerTerms {
            by_group,
            default: self.terms(Override::default()),
        })
    }

    /// Returns the terms of the policy with these overrides.
    fn terms(&self, overrides: Override) -> Terms {
        Terms {
            scopes: overrides.scopes.unwrap_or_else(|| self.scopes.clone()),
            lifetime_s: overrides.lifetime.unwrap_or(self.lifetime).as_secs(),
        }
    }
}
