//! Single sign-on: identity providers whose people and pipelines get admin tokens
//! (docs/design/operations.md#single-sign-on).
//!
//! A grant for the pipelines of github.com or gitlab.com must require a repository or an owner. The
//! check reads the compiled condition, and refuses it if in doubt.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Name, Owner, cluster::Role, duration::OptionalText};

/// The maximum number of `sso` objects in a cluster.
pub const SSO_MAX: usize = 32;
/// How long the token of a person lasts by default.
pub const PERSON_LIFETIME: Duration = Duration::from_secs(8 * 3_600);
/// How long the token of a pipeline lasts by default.
pub const PIPELINE_LIFETIME: Duration = Duration::from_secs(15 * 60);

/// An identity provider (OpenID Connect) whose people or pipelines can log in to the admin API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Sso {
    /// The address of the provider, exactly as in its tokens (`iss`).
    #[schemars(length(min = 1, max = 1_024), extend("x-text" = "plain"))]
    pub issuer: String,
    /// For people: the client that the provider has registered for this cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<SsoClient>,
    /// For pipelines: their JWT must have one of these values in `aud`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), extend("x-text" = "plain"))]
    pub audience: Vec<String>,
    /// Who gets which role. The highest role counts. Without a true grant, a login is refused.
    #[schemars(length(min = 1, max = 64))]
    pub grants: Vec<SsoGrant>,
    /// How long a token lasts. The default is 8h for people, and 15m for pipelines.
    #[serde(
        default,
        with = "OptionalText",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(extend("x-minimum" = "1s", "x-maximum" = "24h"))]
    pub lifetime: Option<Duration>,
    /// What the cluster may learn about a person. `openid` is necessary.
    #[serde(default = "default_scopes")]
    #[schemars(length(min = 1, max = 64), extend("x-text" = "plain"))]
    pub scopes: Vec<String>,
    /// How to connect to the provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<SsoTls>,
}

/// How the cluster identifies itself to a provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SsoClient {
    /// The id that the provider has given to the client.
    #[schemars(length(min = 1, max = 1_024), extend("x-text" = "plain"))]
    pub id: String,
    /// The name of the secret with the client secret. A public client has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<Name>,
}

/// A role for those whose claims meet a condition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SsoGrant {
    /// A condition on `claims`, such as `'platform' in claims.groups`. It is false if it fails.
    #[schemars(length(min = 1), extend("x-text" = "plain"))]
    pub when: String,
    /// The role of the token. It can't be `registrar`.
    pub role: Role,
    /// The grant counts only for `gwctl login --team` with this team. The role must then be
    /// `viewer` or `operator`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<Name>,
}

impl SsoGrant {
    /// Returns the role that this grant gives to a login for this team or for the platform.
    pub fn role_for(&self, owner: Owner<'_>) -> Option<Role> {
        // A grant without a team also counts for each team, because the platform reaches them all.
        if self.team.is_some() && Owner::from_team(self.team.as_ref()) != owner {
            return None;
        }
        match owner.team() {
            Some(_) => Some(self.role.min(Role::Operator)),
            None => Some(self.role),
        }
    }
}

/// How to connect to a provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SsoTls {
    /// The CAs that may sign the provider's certificate, as PEM. By default, the system's CAs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-text" = "plain"))]
    pub ca: Option<String>,
}

/// Returns the scopes that a login asks for by default.
pub fn default_scopes() -> Vec<String> {
    vec!["openid".to_owned(), "email".to_owned()]
}
