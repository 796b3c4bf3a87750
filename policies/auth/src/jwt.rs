//! Policy `jwt`: authenticates callers by a JSON Web Token from an identity provider (RFC 7519, RFC
//! 8725).
//!
//! For each request, the policy finds the token, verifies it (`check`), and accepts the caller that
//! its claims name. If the provider may have rotated its keys, the request waits for a new key set,
//! and the token is verified again.

mod check;
mod explain;
mod resource;
mod spec;
#[cfg(test)]
mod tests;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use http::{HeaderValue, header};
use model::{
    Config, Name,
    policy::{CredentialUse, Reference},
};
use policy::{
    BuildContext, BuildResult, Declaration, Error, Exchange, Isolation, Policy, PolicyRoute,
    PolicyType, ProviderOutage, Reason, Refusal, Review, Stage, StartContext, StreamVerdict,
    Verdict, Violations,
    authenticator::{Authenticator, Fit},
    caller::CallerFact,
    credential_source::CredentialSource,
};

use self::spec::Spec;
use crate::{
    credential_source::{self, NotFound},
    identity::{Identity, WithShared},
    provider::{Provider, Providers, Refresh},
    reasons,
    token::{
        self, Claims, Expected, LEEWAY_S, cache::CheckedToken, key_set::KeySet, verify::Problem,
    },
};

/// The maximum number of times that a request's token is checked while the key set changes.
const CHECKS_MAX: usize = 4;

/// A compiled `jwt` policy.
#[derive(Debug)]
struct Jwt {
    /// A unique id of this compiled policy, which scopes its entries in the token cache.
    cache_id: u64,
    rules: Rules,
    identity: Identity,
    providers: Arc<Providers>,
    /// False in shadow mode, which must not delay clients.
    waits_for_keys: bool,
}

/// A shared handle to the policy. A waiting request holds it, because the compiled config may be
/// dropped first.
#[derive(Debug)]
pub(crate) struct JwtPolicy(Arc<Jwt>);

/// Which tokens are accepted.
#[derive(Debug)]
struct Rules {
    expected: Expected,
    keys: Keys,
    /// Where clients send the token.
    sources: Box<[CredentialSource]>,
    /// True if a policy of this cluster issues the tokens.
    is_own_issuer: bool,
    /// The challenge parameters that point clients to the protected resource metadata.
    metadata: Option<String>,
}

/// The keys that verify token signatures.
#[derive(Debug)]
enum Keys {
    /// Static keys from the config.
    Config(Arc<KeySet>),
    /// Keys that are fetched from the identity provider.
    Provider(Arc<Provider>),
}

/// A fetch of the provider's keys, after which a token may turn out to be valid.
struct Refetch<'p> {
    provider: &'p Provider,
    /// The version of the key set that has failed to verify the token, if there was a key set.
    keys_version: Option<u64>,
    /// Why the request is refused if the fetch is rate-limited.
    reason_if_too_soon: Reason,
    /// Why the request is refused if the fetch fails.
    reason_if_failed: Reason,
}

impl PolicyType for JwtPolicy {
    const NAME: &'static str = "jwt";
    const EXAMPLE: &'static str = r#"{issuer: "https://idp.example", audience: [shop-api]}"#;
    const STAGE: Stage = Stage::Authenticate;
    const PATHS: &'static [&'static str] = &["/.well-known/oauth-"];
    type Spec = WithShared<Spec>;

    fn is_weakened(
        WithShared(old, _): &Self::Spec,
        WithShared(new, _): &Self::Spec,
        _: [&Config; 2],
    ) -> bool {
        old.require_audience && !new.require_audience
    }

    fn build(WithShared(spec, shared): Self::Spec, context: BuildContext<'_>) -> BuildResult {
        static NEXT_CACHE_ID: AtomicU64 = AtomicU64::new(0);

        let providers = Providers::from_context(context);
        let mut violations = Violations::default();
        // In a token that this cluster has issued, the subject is the name of a consumer.
        let shared = if spec.is_own_issuer() {
            shared.with_consumer("claims.sub")
        } else {
            shared
        };
        let identity = shared.compile(context.name, &mut violations);
        let rules = spec.compile(&providers, context.config, &mut violations);
        let rules = violations.require(rules)?;

        let cache_id = NEXT_CACHE_ID.fetch_add(1, Relaxed);
        let waits_for_keys = !context.is_shadow || context.is_trial();
        let jwt = Jwt {
            cache_id,
            rules,
            identity,
            providers,
            waits_for_keys,
        };
        Ok(Arc::new(Self(Arc::new(jwt))))
    }

    fn refuses_in(WithShared(_, shared): &Self::Spec) -> Option<Isolation> {
        shared.refuses_in()
    }

    fn review(WithShared(spec, shared): &Self::Spec, review: &mut Review) {
        spec.review(review);
        shared.review(review);
    }

    fn review_secrets(
        WithShared(spec, _): &Self::Spec,
        config: &Config,
        _: Option<&Config>,
        review: &mut Review,
    ) {
        spec.review_secret(config, review);
    }

    fn references(WithShared(spec, _): &Self::Spec) -> Vec<Reference> {
        spec.references()
    }

    fn credentials(_: &Name, WithShared(spec, shared): &Self::Spec) -> CredentialUse {
        let issuer = spec.other_issuer();
        CredentialUse {
            accepts_strangers: issuer
                .as_deref()
                .is_some_and(|issuer| shared.accepts_strangers(issuer)),
            issuer,
            ..CredentialUse::default()
        }
    }

    fn start(node: &mut StartContext<'_>) -> Result<(), Error> {
        Providers::start(node)
    }

    fn routes(_: &Name, WithShared(spec, _): &Self::Spec, config: &Config) -> Vec<PolicyRoute> {
        spec.metadata_route(config).into_iter().collect()
    }
}

impl Policy for JwtPolicy {
    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let Self(jwt) = self;
        jwt.identity.check_request(exchange, &jwt.rules.sources)?;
        let first_attempt = 1;
        jwt.decide(exchange, first_attempt)
    }

    fn declare(&self) -> Declaration {
        let Self(jwt) = self;
        let mut declaration = jwt.identity.declare(&jwt.rules.sources);
        if jwt.rules.is_own_issuer {
            // A token of the cluster names the API key that it was issued for.
            let facts = declaration.gives.get_or_insert_default();
            facts.push(CallerFact::Key);
        }
        declaration
    }

    fn judge_stream(&self, exchange: &Exchange<'_>) -> StreamVerdict {
        let Self(jwt) = self;
        jwt.identity.judge_token(exchange, |token| {
            let claims = Claims(token.claims.clone());
            claims.is_from(&jwt.rules.expected) && claims.is_for(&jwt.rules.expected)
        })
    }

    fn provider_outage(&self) -> Option<ProviderOutage> {
        let Keys::Provider(provider) = &self.0.rules.keys else {
            return None;
        };
        provider.fetch_outage()
    }

    fn authenticator(&self) -> Option<&dyn Authenticator> {
        Some(&*self.0)
    }

    fn explain(&self, exchange: &Exchange<'_>, refused: Option<Reason>) -> Option<String> {
        match refused {
            Some(reason) => self.0.explain(exchange, reason),
            None => self.0.explain_accepted(exchange),
        }
    }
}

impl Authenticator for Jwt {
    fn fit(&self, exchange: &Exchange<'_>) -> Fit {
        let Ok(text) = credential_source::find(&self.rules.sources, exchange) else {
            return Fit::Foreign;
        };
        match Claims::read_unverified(&text) {
            Ok(claims) if !claims.is_from(&self.rules.expected) => Fit::Foreign,
            Ok(claims) if claims.is_for(&self.rules.expected) => Fit::Good,
            Ok(_) => Fit::Related,
            // Take responsibility for malformed JWTs. Otherwise `any-of` could pass a tampered
            // token on to a more lenient policy.
            Err(_) if token::looks_like_jwt(&text) => Fit::Good,
            Err(_) => Fit::Foreign,
        }
    }

    fn challenge(&self) -> Option<HeaderValue> {
        let mut challenge = HeaderValue::from_static("Bearer");
        self.add_metadata(&mut challenge);
        Some(challenge)
    }
}

impl Jwt {
    /// Decides about a request. `attempt` counts the checks of its token, starting at 1.
    fn decide(
        self: &Arc<Self>,
        exchange: &mut Exchange<'_>,
        attempt: usize,
    ) -> Result<Verdict, Refusal> {
        let Err(problem) = self.authenticate(exchange) else {
            return Ok(Verdict::Pass);
        };
        let Refetch {
            provider,
            keys_version,
            reason_if_too_soon,
            reason_if_failed,
        } = self
            .plan_refetch(exchange, problem)
            .map_err(|reason| self.refusal(reason))?;

        let client = exchange.client.single();
        let may_check_again = attempt < CHECKS_MAX;
        match provider.refresh(keys_version, client, &self.providers.waiting) {
            // The keys have changed since the token was checked.
            Refresh::Changed if may_check_again => self.decide(exchange, attempt + 1),
            Refresh::Wait(fetch) if may_check_again && self.waits_for_keys => {
                let policy = self.clone();
                Ok(Verdict::wait(async move {
                    let is_fetched = fetch.await;
                    move |exchange: &mut Exchange<'_>| {
                        if !is_fetched {
                            return Err(policy.refusal(reason_if_failed));
                        }
                        policy.decide(exchange, attempt + 1)
                    }
                }))
            }
            Refresh::TooSoon => Err(self.refusal(reason_if_too_soon)),
            Refresh::Changed | Refresh::Wait(_) | Refresh::Unavailable => {
                Err(self.refusal(reason_if_failed))
            }
        }
    }

    /// Verifies the request's token with the current keys, and accepts its caller.
    fn authenticate(&self, exchange: &mut Exchange<'_>) -> Result<(), Problem> {
        let text = credential_source::find(&self.rules.sources, exchange)
            .map_err(NotFound::token_reason)?;
        let token = self.check(&text, exchange.now.as_secs())?;
        self.accept(exchange, &token).map_err(Problem::Refused)
    }

    /// Accepts a request with a valid token, if the caller may use it here.
    fn accept(&self, exchange: &mut Exchange<'_>, token: &CheckedToken) -> Result<(), Reason> {
        // A token of the cluster is only valid as long as the API key that it was issued for.
        if let Some(key_id) = &token.key
            && !has_valid_key(exchange, key_id)
        {
            return Err(reasons::TOKEN_REVOKED);
        }

        self.identity
            .accept(exchange, &token.identity, &self.rules.sources)?;
        if let Some(key_id) = &token.key
            && let Some(caller) = &mut exchange.caller
        {
            caller.key.get_or_insert_with(|| key_id.clone());
        }
        Ok(())
    }

    /// Decides whether newer keys could solve the problem of a token.
    ///
    /// # Errors
    /// The reason to refuse the request, if newer keys can't help.
    fn plan_refetch(
        &self,
        exchange: &Exchange<'_>,
        problem: Problem,
    ) -> Result<Refetch<'_>, Reason> {
        let Keys::Provider(provider) = &self.rules.keys else {
            return Err(problem.reason());
        };

        match problem {
            Problem::UnknownKey(keys_version) => {
                // The token may use a new key that isn't fetched yet, so don't make the client
                // discard it.
                let reason_if_too_soon = if self.is_newer_than_keys(exchange, provider) {
                    reasons::TOKEN_KEY_NEW
                } else {
                    reasons::TOKEN_KEY_UNKNOWN
                };
                Ok(Refetch {
                    provider,
                    keys_version,
                    reason_if_too_soon,
                    reason_if_failed: Reason::KeysUnavailable,
                })
            }
            // Some providers rotate a key without changing its id.
            Problem::WrongSignature(version) if self.is_newer_than_keys(exchange, provider) => {
                Ok(Refetch {
                    provider,
                    keys_version: Some(version),
                    reason_if_too_soon: reasons::TOKEN_SIGNATURE,
                    reason_if_failed: reasons::TOKEN_SIGNATURE,
                })
            }
            Problem::WrongSignature(_) | Problem::Refused(_) => Err(problem.reason()),
        }
    }

    /// True if the request's token claims to have been issued after the last key fetch.
    fn is_newer_than_keys(&self, exchange: &Exchange<'_>, provider: &Provider) -> bool {
        self.claimed_issue_time(exchange)
            .is_some_and(|issued_s| issued_s.saturating_add(LEEWAY_S) > provider.fetched_s())
    }

    /// Returns the unverified `iat` of the request's token, in seconds since the Unix epoch.
    fn claimed_issue_time(&self, exchange: &Exchange<'_>) -> Option<u64> {
        let text = credential_source::find(&self.rules.sources, exchange).ok()?;
        let claims = Claims::read_unverified(&text).ok()?;
        claims.time("iat").ok()?
    }

    /// Returns the refusal for a reason. It tells the client where to get a token.
    fn refusal(&self, reason: Reason) -> Refusal {
        let mut refusal = token::refusal(reason, &self.rules.sources);
        for (name, value) in &mut refusal.headers {
            if *name == header::WWW_AUTHENTICATE {
                self.add_metadata(value);
            }
        }
        refusal
    }

    /// Adds the URL of the protected resource metadata to a challenge, if the policy has metadata.
    fn add_metadata(&self, challenge: &mut HeaderValue) {
        if let Some(parameters) = &self.rules.metadata
            && let Some(extended) = resource::extend(challenge, parameters)
        {
            *challenge = extended;
        }
    }
}

/// True if the config has this API key, and it has not expired.
fn has_valid_key(exchange: &Exchange<'_>, id: &str) -> bool {
    exchange
        .directory
        .key_named(id)
        .is_some_and(|key| !key.is_expired(exchange.now))
}
