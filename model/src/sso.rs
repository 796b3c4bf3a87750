//! Single sign-on: identity providers whose people and pipelines get admin tokens
//! (docs/design/operations.md#single-sign-on).
//!
//! A grant for the pipelines of github.com or gitlab.com must require a repository or an owner. The
//! check reads the compiled condition, and refuses it if in doubt.
//!
//! It accepts a test of a repository, an owner or `sub` by `==`, `in` or `startsWith`. A prefix
//! must include the slash after the owner, as in `claims.sub.startsWith('repo:acme/')`.

use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use base::url::Url;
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
    /// The redirect URI of `gwctl login`, such as `http://127.0.0.1:8400/callback`. Without a port,
    /// gwctl adds a free one. The default is `http://127.0.0.1/callback`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1_024), extend("x-text" = "plain", "x-level" = 4))]
    pub redirect_uri: Option<String>,
}

/// The redirect URI of `gwctl login`, which is on the loopback interface (RFC 8252, section 7.3).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedirectUri<'t> {
    /// The address to listen on. The port 0 stands for any free port.
    pub address: SocketAddr,
    /// The path, which may be empty.
    pub path: &'t str,
    host: &'t str,
}

/// A redirect URI at which `gwctl login` can't listen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "must begin with http://127.0.0.1 or http://localhost, and have at most a port and a plain \
     path, such as http://127.0.0.1:8400/callback"
)]
pub struct ParseRedirectUriError;

impl<'t> RedirectUri<'t> {
    /// The URI of a client without `redirect_uri`.
    pub const DEFAULT: &'static str = "http://127.0.0.1/callback";

    /// Parses a URI.
    ///
    /// # Errors
    /// Fails unless the URI has `http://`, an IPv4 loopback host, and at most a port and a
    /// path.
    pub fn parse(text: &'t str) -> Result<Self, ParseRedirectUriError> {
        let url = Url::split(text).ok_or(ParseRedirectUriError)?;
        let (host, port) = url.host_and_port().map_err(|_| ParseRedirectUriError)?;
        let path = url.rest;
        let is_plain_path = path
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"/-._~".contains(&byte));
        let ip = if host == "localhost" {
            Ipv4Addr::LOCALHOST
        } else {
            host.parse::<Ipv4Addr>()
                .map_err(|_| ParseRedirectUriError)?
        };
        let is_local = url.scheme.as_str() == "http" && ip.is_loopback();
        if !is_local || port == Some(0) || !is_plain_path {
            return Err(ParseRedirectUriError);
        }

        Ok(Self {
            address: SocketAddr::from((ip, port.unwrap_or(0))),
            path,
            host,
        })
    }

    /// Returns the URI with the port on which gwctl listens.
    pub fn with_port(&self, port: u16) -> String {
        format!("http://{}:{port}{}", self.host, self.path)
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_uri_keeps_its_spelling_and_gets_a_port() {
        for (text, address, expected) in [
            (
                RedirectUri::DEFAULT,
                "127.0.0.1:0",
                "http://127.0.0.1:84/callback",
            ),
            ("http://localhost:84", "127.0.0.1:84", "http://localhost:84"),
            (
                "http://127.0.0.2:84/a/",
                "127.0.0.2:84",
                "http://127.0.0.2:84/a/",
            ),
        ] {
            let uri = RedirectUri::parse(text).unwrap();
            assert_eq!(uri.address.to_string(), address);
            assert_eq!(uri.with_port(84), expected);
        }
    }

    #[test]
    fn a_redirect_uri_at_which_gwctl_must_not_or_cannot_listen_is_refused() {
        for text in [
            "8400",
            "https://127.0.0.1:84/",
            "http://0.0.0.0:84/",
            "http://localhost.example:84/",
            "http://127.0.0.1@a.example/",
            "http://127.0.0.1:0/",
            "http://127.0.0.1:84/?a",
            "http://127.0.0.1:84/#a",
            "http://127.0.0.1:84/a b",
        ] {
            assert!(RedirectUri::parse(text).is_err(), "{text}");
        }
    }
}
