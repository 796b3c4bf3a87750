//! The config of `introspect` policies.

use std::{sync::atomic::AtomicBool, time::Duration};

use base::log_limit::LogLimit;
use policy::{
    BuildContext, Review, Violations,
    message::oauth::{check_internal_url, resolve_url},
};
use schemars::JsonSchema;
use serde::Deserialize;

use super::{Introspect, answers::Answers};
use crate::{
    credential_source::SourcesSpec,
    identity::{Identity, OwnFields},
    provider::{KeySource, Providers, TlsSpec, client::ClientSpec},
};

/// Asks the identity provider about each token. For tokens that only the provider can read.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// The address of the provider.
    #[schemars(length(min = 1), extend("x-text" = "plain"))]
    pub(super) issuer: String,
    /// The address at which the gateway reaches the provider, as `http://keycloak:8080`. It
    /// replaces the scheme, host and port of `issuer` in requests of the gateway, and may use plain
    /// HTTP.
    #[schemars(extend("x-text" = "plain"))]
    internal_url: Option<String>,
    /// The accepted values of `aud`. A token without `aud` needs such a value as its `client_id`.
    #[serde(default)]
    #[schemars(extend("x-text" = "plain", "x-not-empty" = true, "x-access" = "check"))]
    audience: Vec<String>,
    /// With `false`, tokens without `aud` pass too, and `audience` may be left out. Use this only
    /// if the issuer serves no other API: every service that gets such a token can use it here. A
    /// token with another `aud` is still refused.
    #[serde(default = "require_audience_default")]
    #[schemars(extend("x-level" = 4))]
    require_audience: bool,
    /// Where clients send the token: `bearer` for `Authorization: Bearer`, `{header: NAME}`,
    /// `{cookie: NAME}`, `{query: NAME}`, `{subprotocol: …}`, or a list of them. The default is
    /// `bearer`.
    #[serde(rename = "in", default)]
    sources: SourcesSpec,
    /// The introspection endpoint. By default, found by discovery.
    #[schemars(extend("x-text" = "url"))]
    url: Option<String>,
    /// How the gateway identifies itself to the provider.
    pub(super) client: ClientSpec,
    /// How to connect to the provider.
    #[serde(default)]
    tls: TlsSpec,
    /// How long answers are cached.
    #[serde(default)]
    cache: CacheSpec,
}

fn require_audience_default() -> bool {
    true
}

/// How long the answers of the provider are cached.
#[derive(Debug, Clone, Copy, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(inline)]
pub(super) struct CacheSpec {
    /// For a valid token.
    #[serde(with = "model::duration::Text")]
    #[schemars(extend("x-maximum" = "24h"))]
    pub(super) ttl: Duration,
    /// For a token that is not valid.
    #[serde(with = "model::duration::Text")]
    #[schemars(extend("x-maximum" = "24h"))]
    pub(super) negative_ttl: Duration,
    /// How much longer the answer for a valid token is used while the provider can't be reached.
    #[serde(with = "model::duration::Text")]
    #[schemars(extend("x-maximum" = "24h"))]
    pub(super) stale_if_error: Duration,
}

impl Default for CacheSpec {
    fn default() -> Self {
        Self {
            ttl: Duration::from_secs(30),
            negative_ttl: Duration::from_secs(10),
            stale_if_error: Duration::from_secs(300),
        }
    }
}

impl OwnFields for Spec {}

impl Spec {
    /// Refuses a policy that does not say for whom its tokens are.
    pub(super) fn review(&self, review: &mut Review) {
        if self.audience.is_empty() && self.require_audience {
            review.refuse(
                "audience",
                "is missing, so tokens for other services would pass: list the values of `aud` \
                 for this API. If the provider's answers have no `aud`, and it serves no other \
                 API, write `require_audience: false`",
            );
        }
    }

    /// True if tokens without `aud` begin to pass.
    pub(super) fn is_weakened_by(&self, new: &Self) -> bool {
        !self.audience.is_empty() && self.require_audience && !new.require_audience
    }

    /// Compiles the config. Returns `None` if there are violations.
    pub(super) fn compile(
        self,
        identity: Identity,
        context: BuildContext<'_>,
        violations: &mut Violations,
    ) -> Option<Introspect> {
        let sources = self.sources.compile("in", violations);
        let internal_url = self.internal_url.as_deref();
        check_internal_url(internal_url, "internal_url", violations);
        let urls = [("issuer", Some(&self.issuer)), ("url", self.url.as_ref())];
        for (field, url) in urls {
            if let Some(url) = url
                && let Err(problem) = resolve_url(url, &self.issuer, internal_url)
            {
                violations.add(field, format!("{url:?} {problem}"));
            }
        }

        let ca = self.tls.compile(violations);
        let credentials = self.client.credentials(context.config, violations)?;
        if !violations.is_empty() {
            return None;
        }

        let providers = Providers::from_context(context);
        let source = KeySource {
            ca,
            internal_url: internal_url.map(Box::from),
            ..KeySource::new(&self.issuer)
        };
        Some(Introspect {
            identity,
            issuer: self.issuer.into(),
            audience: self.audience.into_iter().map(Box::from).collect(),
            requires_audience: self.require_audience,
            sources,
            provider: providers.watch(source),
            url: self.url.map(Box::from),
            credentials,
            providers,
            answers: Answers::new(self.cache),
            has_failed: AtomicBool::new(false),
            reports: LogLimit::default(),
        })
    }
}
