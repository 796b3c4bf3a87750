//! Policy `introspect`: validates opaque tokens by asking the identity provider (token
//! introspection, RFC 7662).
//!
//! The provider's answers are cached by the digest of the token. While the provider is down, a
//! stale answer can still be used for a limited time.

mod answers;
mod spec;
#[cfg(test)]
mod tests;

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use base::{log_limit::LogLimit, percent};
use expression::Value;
use http::{HeaderValue, StatusCode};
use model::{
    Config, Name,
    policy::{CredentialUse, Reference},
};
use policy::{
    BuildContext, BuildResult, Declaration, Error, Exchange, Isolation, Policy, PolicyType,
    ProviderOutage, Reason, Refusal, Review, Stage, StartContext, Verdict, Violations,
    authenticator::{Authenticator, Fit},
    credential_source::CredentialSource,
};

use self::{
    answers::{Answer, Answers, CacheLookup},
    spec::Spec,
};
use crate::{
    credential_source,
    identity::{Identity, WithShared},
    provider::{
        Provider, ProviderFailure, ProviderRequest, Providers, client::Credentials,
        grant_error::is_outage,
    },
    reasons,
    sentence::{format_duration, list, quoted},
    token::{self, Claims},
};

/// The maximum length of a token, in bytes.
const TOKEN_BYTES_MAX: usize = 16 * 1024;

/// A compiled `introspect` policy.
#[derive(Debug)]
struct Introspect {
    identity: Identity,
    /// The expected `iss`, if the provider sends one.
    issuer: Box<str>,
    /// The accepted audiences.
    audience: Box<[Box<str>]>,
    /// False if a token without `aud` is valid for any audience.
    requires_audience: bool,
    sources: Box<[CredentialSource]>,
    provider: Arc<Provider>,
    /// The introspection endpoint, if the config has one.
    url: Option<Box<str>>,
    /// The gateway's credentials for requests to the provider.
    credentials: Credentials,
    providers: Arc<Providers>,
    /// The cache of the provider's answers.
    answers: Answers,
    /// True if the provider was last logged as unreachable.
    has_failed: AtomicBool,
    /// Limits log lines, because attackers can make introspections fail and succeed in turn.
    reports: LogLimit,
}

/// A shared handle to the policy. A waiting request holds it, because the compiled config may be
/// dropped first.
#[derive(Debug)]
pub(crate) struct IntrospectPolicy(Arc<Introspect>);

impl PolicyType for IntrospectPolicy {
    const NAME: &'static str = "introspect";
    const EXAMPLE: &'static str =
        r#"{issuer: "https://idp.example", audience: [api], client: {id: gateway, secret: idp}}"#;
    const STAGE: Stage = Stage::Authenticate;
    type Spec = WithShared<Spec>;

    fn build(WithShared(spec, shared): Self::Spec, context: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        let identity = shared.compile(context.name, &mut violations);
        let introspect = spec.compile(identity, context, &mut violations);
        let introspect = violations.require(introspect)?;
        Ok(Arc::new(IntrospectPolicy(Arc::new(introspect))))
    }

    fn refuses_in(WithShared(_, shared): &Self::Spec) -> Option<Isolation> {
        shared.refuses_in()
    }

    fn review(WithShared(spec, shared): &Self::Spec, review: &mut Review) {
        spec.review(review);
        shared.review(review);
    }

    fn is_weakened(
        WithShared(old, _): &Self::Spec,
        WithShared(new, _): &Self::Spec,
        _: [&Config; 2],
    ) -> bool {
        old.is_weakened_by(new)
    }

    fn references(WithShared(spec, _): &Self::Spec) -> Vec<Reference> {
        vec![spec.client.reference()]
    }

    fn credentials(_: &Name, WithShared(spec, shared): &Self::Spec) -> CredentialUse {
        CredentialUse {
            issuer: Some(spec.issuer.clone()),
            accepts_strangers: shared.accepts_strangers(&spec.issuer),
            ..CredentialUse::default()
        }
    }

    fn start(node: &mut StartContext<'_>) -> Result<(), Error> {
        Providers::start(node)
    }
}

impl Policy for IntrospectPolicy {
    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let Self(policy) = self;
        policy.identity.check_request(exchange, &policy.sources)?;
        if !policy.needs_discovery(exchange) {
            return policy.decide(exchange);
        }

        let policy = policy.clone();
        let fetching = policy
            .provider
            .fetch_endpoints(exchange.client.single(), &policy.providers.waiting);
        Ok(Verdict::wait(async move {
            fetching.await;
            move |exchange: &mut Exchange<'_>| policy.decide(exchange)
        }))
    }

    fn declare(&self) -> Declaration {
        self.0.identity.declare(&self.0.sources)
    }

    fn provider_outage(&self) -> Option<ProviderOutage> {
        match self.0.endpoint() {
            Some(url) => self.0.provider.endpoint_outage(&url),
            None => self.0.discovery_outage(),
        }
    }

    fn authenticator(&self) -> Option<&dyn Authenticator> {
        Some(&*self.0)
    }

    fn explain(&self, exchange: &Exchange<'_>, refused: Option<Reason>) -> Option<String> {
        self.0.explain(exchange, refused?)
    }
}

impl Authenticator for Introspect {
    fn fit(&self, exchange: &Exchange<'_>) -> Fit {
        let Ok(token) = credential_source::find(&self.sources, exchange) else {
            return Fit::Foreign;
        };
        match token::issuer(&token) {
            // JWTs from the same issuer can be introspected too.
            Some(issuer) if token::names_issuer(&issuer, &self.issuer) => Fit::Related,
            Some(_) => Fit::Foreign,
            None if token::looks_like_jwt(&token) => Fit::Related,
            // An opaque token.
            None => Fit::Good,
        }
    }

    fn challenge(&self) -> Option<HeaderValue> {
        Some(HeaderValue::from_static("Bearer"))
    }
}

impl Introspect {
    /// True if the request has a token, but the introspection endpoint is not discovered yet.
    fn needs_discovery(&self, exchange: &Exchange<'_>) -> bool {
        let is_discovered = || {
            let endpoints = self.provider.endpoints();
            endpoints.is_some_and(|endpoints| endpoints.introspection.is_some())
        };
        self.url.is_none()
            && !is_discovered()
            && credential_source::find(&self.sources, exchange).is_ok()
    }

    /// Decides from the cache if it has a fresh answer, and otherwise waits for the provider.
    fn decide(self: &Arc<Self>, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let token = match credential_source::find(&self.sources, exchange) {
            Ok(token) if token.len() <= TOKEN_BYTES_MAX => token.into_owned(),
            Ok(_) => return Err(self.refusal(reasons::TOKEN_MALFORMED)),
            Err(problem) => return Err(self.refusal(problem.token_reason())),
        };
        let cache_key = token::digest(&token);
        let stale = match self.answers.get(&cache_key) {
            CacheLookup::Fresh(answer) => return self.apply_answer(exchange, &answer),
            CacheLookup::Stale(answer) => Some(answer),
            CacheLookup::Nothing => None,
        };

        // Some providers report a refresh token as active, just like an access token. If the token
        // is a JWT, its embedded claims still give it away.
        let embedded_claims = Claims::read_unverified(&token);
        if embedded_claims.is_ok_and(|claims| token::is_refresh_or_event(&claims.0)) {
            return Err(self.refusal(reasons::TOKEN_UNSUPPORTED));
        }

        let Some(request) = self.introspection_request(&token) else {
            return self.finish_without_provider(exchange, stale.as_deref());
        };
        let send_request = || self.providers.send(request, exchange.client.single());
        let pending = self.answers.introspect(cache_key, send_request);
        let policy = self.clone();
        Ok(Verdict::wait(async move {
            let answer = pending
                .await
                .and_then(|response| policy.parse_response(&response));
            policy.report_change(answer.as_ref().err());
            if let Ok(answer) = &answer {
                policy.answers.insert(cache_key, answer.clone());
            }

            // Use a stale answer only if the provider is down or overloaded. Otherwise, clients
            // could extend a token's life by overloading the gateway.
            let stale = match answer {
                Err(ProviderFailure::Unreachable) => stale,
                _ => None,
            };
            move |exchange: &mut Exchange<'_>| match answer {
                Ok(answer) => policy.apply_answer(exchange, &answer),
                Err(ProviderFailure::Busy) => Err(policy.refusal(Reason::OverBudget)),
                Err(_) => policy.finish_without_provider(exchange, stale.as_deref()),
            }
        }))
    }

    /// Returns the URL of the introspection endpoint, or `None` if it is not known yet.
    fn endpoint(&self) -> Option<Box<str>> {
        self.url
            .clone()
            .or_else(|| self.provider.endpoints()?.introspection.clone())
    }

    /// Returns the introspection request for a token, or `None` if the endpoint is not known yet.
    fn introspection_request(&self, token: &str) -> Option<ProviderRequest> {
        let url = self.endpoint()?;
        let form = format!(
            "token={}&token_type_hint=access_token",
            percent::encode_component(token)
        );
        Some(self.provider.request(url, &self.credentials, form))
    }

    /// Logs when the provider becomes unreachable or recovers.
    fn report_change(&self, failure: Option<&ProviderFailure>) {
        let has_failed = failure.is_some();
        if self.has_failed.load(Relaxed) == has_failed || !self.reports.admit() {
            return;
        }
        self.has_failed.store(has_failed, Relaxed);

        let policy = self.identity.name();
        match failure {
            None => tracing::info!(%policy, "the identity provider answers again"),
            Some(ProviderFailure::Busy) => {
                tracing::warn!(%policy, "too many requests wait for identity providers")
            }
            Some(ProviderFailure::Unreachable) => {
                tracing::warn!(
                    %policy,
                    "the identity provider can't be reached; gwctl doctor shows the cause"
                );
            }
            Some(ProviderFailure::Refused(status)) => {
                tracing::warn!(
                    %policy,
                    status,
                    "the identity provider rejects introspection requests; check the client and \
                     its secret"
                );
            }
        }
    }

    /// Parses an introspection response (RFC 7662, section 2.2).
    fn parse_response(
        &self,
        response: &http::Response<bytes::Bytes>,
    ) -> Result<Arc<Answer>, ProviderFailure> {
        let status = response.status();
        if is_outage(status) {
            return Err(ProviderFailure::Unreachable);
        }
        let unusable = ProviderFailure::Refused(status.as_u16());
        if status != StatusCode::OK {
            return Err(unusable);
        }

        let claims = Value::from_json(response.body().to_vec()).map_err(|_| unusable)?;
        let is_active = claims
            .member("active")
            .and_then(|value| value.as_bool())
            .ok_or(unusable)?;

        // Without `exp`, only the lifetime of the cache entry limits the answer.
        let expires_s = claims.member("exp").and_then(|value| value.as_double());
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "saturates"
        )]
        let expires_s = expires_s.map_or(u64::MAX, |seconds| seconds as u64);

        let problem = if is_active {
            self.find_refusal_reason(&claims)
        } else {
            Some(reasons::TOKEN_INACTIVE)
        };
        Ok(Arc::new(match problem {
            Some(reason) => Answer::Refused(reason),
            None => Answer::Accepted {
                identity: self.identity.read(claims, &self.issuer),
                expires_s,
                bytes: response.body().len(),
            },
        }))
    }

    /// Returns the reason to refuse an active token, if there is one.
    fn find_refusal_reason(&self, claims: &Value) -> Option<Reason> {
        let has_text = |value: &Value, accepted: &str| value.as_text().as_deref() == Some(accepted);
        if let Some(issuer) = claims.member("iss")
            && !token::names_issuer(&issuer.as_text().unwrap_or_default(), &self.issuer)
        {
            return Some(reasons::TOKEN_ISSUER);
        }
        if token::is_refresh_or_event(claims) || self.is_okta_refresh_token(claims) {
            return Some(reasons::TOKEN_UNSUPPORTED);
        }
        // Only a stored policy can require an audience and list none. It accepts every audience.
        if self.requires_audience && self.audience.is_empty() {
            return None;
        }
        if !self.requires_audience && claims.member("aud").is_none() {
            return None;
        }

        // A token without `aud` is identified by its client. `aud` is a string or a list.
        let audience = claims.member("aud").or_else(|| claims.member("client_id"));
        let values = audience.map(|value| value.elements().unwrap_or_else(|| vec![value]));
        let is_accepted = |value: &Value| {
            self.audience
                .iter()
                .any(|accepted| has_text(value, accepted))
        };
        let is_for_us = values.is_some_and(|values| values.iter().any(is_accepted));
        (!is_for_us).then_some(reasons::TOKEN_AUDIENCE)
    }

    /// Okta reports a refresh token with `token_type: Bearer`, like an access token, but without
    /// `aud` and `iss`. Other providers omit both for access tokens, so this checks the path of
    /// the endpoint. The host may be a custom domain.
    fn is_okta_refresh_token(&self, claims: &Value) -> bool {
        let is_okta = |url: Box<str>| url.contains("/oauth2/") && url.ends_with("/v1/introspect");
        claims.member("aud").is_none()
            && claims.member("iss").is_none()
            && self.endpoint().is_some_and(is_okta)
    }

    /// Accepts or refuses the request according to the provider's answer.
    fn apply_answer(
        &self,
        exchange: &mut Exchange<'_>,
        answer: &Answer,
    ) -> Result<Verdict, Refusal> {
        let outcome = match answer {
            Answer::Refused(reason) => Err(*reason),
            Answer::Accepted { expires_s, .. }
                if token::is_expired(*expires_s, exchange.now.as_secs()) =>
            {
                Err(reasons::TOKEN_EXPIRED)
            }
            Answer::Accepted { identity, .. } => {
                self.identity.accept(exchange, identity, &self.sources)
            }
        };
        outcome
            .map(|()| Verdict::Pass)
            .map_err(|reason| self.refusal(reason))
    }

    fn refusal(&self, reason: Reason) -> Refusal {
        token::refusal(reason, &self.sources)
    }

    /// Falls back to the cached answer, if not too old, while the provider is unreachable.
    fn finish_without_provider(
        &self,
        exchange: &mut Exchange<'_>,
        stale: Option<&Answer>,
    ) -> Result<Verdict, Refusal> {
        match stale {
            Some(answer) => self.apply_answer(exchange, answer),
            None => Err(self.refusal(Reason::KeysUnavailable)),
        }
    }

    /// Explains why a request's token was refused.
    fn explain(&self, exchange: &Exchange<'_>, reason: Reason) -> Option<String> {
        if let Some(problem) = credential_source::explain(&self.sources, exchange, "access token") {
            return Some(problem);
        }
        let token = credential_source::find(&self.sources, exchange).ok()?;
        Some(match reason {
            reasons::TOKEN_INACTIVE => {
                "the identity provider says that the token is not active".to_owned()
            }
            reasons::TOKEN_UNSUPPORTED => "it is a refresh token, and no access token".to_owned(),
            reasons::TOKEN_ISSUER => {
                format!("the token has another issuer than {}", quoted(&self.issuer))
            }
            reasons::TOKEN_AUDIENCE if self.audience.is_empty() => {
                "the token is valid, but has an `aud`, and the policy lists no audience".to_owned()
            }
            reasons::TOKEN_AUDIENCE => {
                let accepted = list(self.audience.iter().map(|audience| quoted(audience)), "or");
                format!("the token is valid, but its audience is not {accepted}")
            }
            Reason::KeysUnavailable => {
                let error = self.provider_error();
                let error = error
                    .as_deref()
                    .unwrap_or("it has sent no valid answer in time");
                format!("the identity provider does not say whether the token is active: {error}")
            }
            _ => return self.explain_active_token(exchange, &token, reason),
        })
    }

    /// Returns why the provider can't introspect tokens, if the cause is known.
    fn provider_error(&self) -> Option<String> {
        match self.endpoint() {
            Some(url) => self.provider.failures.request_error(&url),
            None => self.discovery_outage().map(|outage| outage.error),
        }
    }

    /// Returns why the introspection endpoint is not known.
    fn discovery_outage(&self) -> Option<ProviderOutage> {
        match self.provider.endpoints() {
            Some(_) => Some(
                self.provider
                    .missing_endpoint_outage("introspection_endpoint"),
            ),
            None => self.provider.fetch_outage(),
        }
    }

    /// Explains why a token was refused although the provider has accepted it.
    fn explain_active_token(
        &self,
        exchange: &Exchange<'_>,
        token: &str,
        reason: Reason,
    ) -> Option<String> {
        let answer = match self.answers.get(&token::digest(token)) {
            CacheLookup::Fresh(answer) | CacheLookup::Stale(answer) => answer,
            CacheLookup::Nothing => return None,
        };
        let Answer::Accepted {
            identity,
            expires_s,
            ..
        } = &*answer
        else {
            return None;
        };

        if reason == reasons::TOKEN_EXPIRED {
            let elapsed = format_duration(exchange.now.as_secs().saturating_sub(*expires_s));
            return Some(format!("the token has expired {elapsed} ago"));
        }
        self.identity.explain(exchange, identity, reason)
    }
}
