//! Policy `jwt`: authenticates callers by a JSON Web Token from an identity provider (RFC 7519, RFC
//! 8725).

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
    BuildContext, BuildResult, Declaration, Error, Exchange, Policy, PolicyRoute, PolicyType,
    ProviderOutage, Reason, Refusal, Review, Stage, StartContext, Verdict, Violations,
    authenticator::{Authenticator, Fit},
    caller::CallerFact,
    credential_source::CredentialSource,
};

use self::spec::Spec;
use crate::{
    credential_source,
    identity::{Identity, WithShared},
    provider::{Provider, Providers, Refresh},
    reasons,
    token::{
        self, Expected, LEEWAY_S, Token, cache::CheckedToken, key_set::KeySet, verify::Problem,
    },
};

/// The maximum number of times a request's token is rechecked after key set changes.
const CHECKS_MAX: usize = 4;

#[derive(Debug)]
struct Jwt {
    /// A unique id of this compiled policy, which scopes its entries in the token cache.
    number: u64,
    rules: Rules,
    identity: Identity,
    providers: Arc<Providers>,
    /// False in shadow mode, which must not delay clients.
    waits_for_keys: bool,
}

/// A shared handle to the policy. A waiting request holds it, because the Plan may be dropped
/// first.
#[derive(Debug)]
pub(crate) struct JwtPolicy(Arc<Jwt>);

/// Which tokens are accepted.
#[derive(Debug)]
struct Rules {
    expected: Expected,
    keys: Keys,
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
    Provider(Arc<Provider>),
}

impl PolicyType for JwtPolicy {
    const NAME: &'static str = "jwt";
    const EXAMPLE: &'static str = r#"{issuer: "https://idp.example", audience: [shop-api]}"#;
    const STAGE: Stage = Stage::Authenticate;
    const PATHS: &'static [&'static str] = &["/.well-known/oauth-"];
    type Spec = WithShared<Spec>;

    fn build(WithShared(spec, shared): Self::Spec, context: BuildContext<'_>) -> BuildResult {
        static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);
        let providers = Providers::from_context(context);
        let mut violations = Violations::default();
        // The cluster issues tokens for consumers.
        let shared = if spec.is_own_issuer() {
            shared.with_consumer("claims.sub")
        } else {
            shared
        };
        let identity = shared.compile(context.name, &mut violations);
        let rules = spec.compile(&providers, context.config, &mut violations);
        let rules = violations.require(rules)?;
        let number = NEXT_NUMBER.fetch_add(1, Relaxed);
        let waits_for_keys = !context.is_shadow || context.is_trial();
        Ok(Arc::new(JwtPolicy(Arc::new(Jwt {
            number,
            rules,
            identity,
            providers,
            waits_for_keys,
        }))))
    }

    fn review(WithShared(spec, shared): &Self::Spec, review: &mut Review) {
        spec.review(review);
        shared.review(review);
    }

    fn references(WithShared(spec, _): &Self::Spec) -> Vec<Reference> {
        spec.references()
    }

    fn credentials(_: &Name, WithShared(spec, _): &Self::Spec) -> CredentialUse {
        CredentialUse {
            issuer: spec.other_issuer(),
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
        self.0
            .identity
            .check_request(exchange, &self.0.rules.sources)?;
        self.0.decide(exchange, 1)
    }

    fn declare(&self) -> Declaration {
        let mut declaration = self.0.identity.declare(&self.0.rules.sources);
        // A token of the cluster names the API key that it was issued for.
        declaration
            .gives
            .get_or_insert_default()
            .extend(self.0.rules.is_own_issuer.then_some(CallerFact::Key));
        declaration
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
            None => self.0.explain_groups(exchange),
        }
    }
}

impl Authenticator for Jwt {
    fn fit(&self, exchange: &Exchange<'_>) -> Fit {
        let Ok(text) = credential_source::find(&self.rules.sources, exchange) else {
            return Fit::Foreign;
        };
        match Token::read(&text).and_then(|mut token| token.claims()) {
            Ok(claims) if !claims.is_from(&self.rules.expected) => Fit::Foreign,
            Ok(claims) if claims.is_for(&self.rules.expected) => Fit::Good,
            Ok(_) => Fit::Related,
            // Claim malformed JWTs, or a tampered token could fall through to a more lenient
            // policy.
            Err(_) if token::looks_like_jwt(&text) => Fit::Good,
            Err(_) => Fit::Foreign,
        }
    }

    fn challenge(&self) -> Option<HeaderValue> {
        let challenge = HeaderValue::from_static("Bearer");
        let extended = self
            .rules
            .metadata
            .as_deref()
            .and_then(|with| resource::extend(&challenge, with));
        Some(extended.unwrap_or(challenge))
    }
}

impl Jwt {
    /// Decides about a request. `checks` counts the checks of its token, including this one.
    fn decide(
        self: &Arc<Self>,
        exchange: &mut Exchange<'_>,
        checks: usize,
    ) -> Result<Verdict, Refusal> {
        let found = credential_source::find(&self.rules.sources, exchange)
            .map_err(|problem| Problem::Refused(problem.with_token()));
        let checked = found.and_then(|text| self.check(&text, exchange.now.as_secs()));
        let problem = match checked {
            Ok(checked) => match self.accept(exchange, &checked) {
                Ok(()) => return Ok(Verdict::Pass),
                Err(reason) => Problem::Refused(reason),
            },
            Err(problem) => problem,
        };

        // `too_soon` is the refusal reason if a refetch is rate-limited, `failed` if it fails.
        let (provider, seen, too_soon, failed) = match (problem, &self.rules.keys) {
            (Problem::UnknownKey(seen), Keys::Provider(provider)) => {
                // The token may use a new key that isn't fetched yet, so don't make the client
                // discard it.
                let is_newer = self.is_newer_than_keys(exchange, provider);
                let too_soon = if is_newer {
                    reasons::TOKEN_KEY_NEW
                } else {
                    reasons::TOKEN_KEY_UNKNOWN
                };
                (provider, seen, too_soon, Reason::KeysUnavailable)
            }
            (Problem::WrongSignature(seen), Keys::Provider(provider))
                if self.is_newer_than_keys(exchange, provider) =>
            {
                (
                    provider,
                    Some(seen),
                    reasons::TOKEN_SIGNATURE,
                    reasons::TOKEN_SIGNATURE,
                )
            }
            (Problem::WrongSignature(_), _) => return Err(self.refusal(reasons::TOKEN_SIGNATURE)),
            (Problem::UnknownKey(_), _) => return Err(self.refusal(reasons::TOKEN_KEY_UNKNOWN)),
            (Problem::Refused(reason), _) => return Err(self.refusal(reason)),
        };
        match provider.refresh(seen, exchange.client.single(), &self.providers.waiting) {
            Refresh::Changed if checks < CHECKS_MAX => self.decide(exchange, checks + 1),
            Refresh::Wait(fetched) if checks < CHECKS_MAX && self.waits_for_keys => {
                let policy = self.clone();
                Ok(Verdict::wait(async move {
                    let is_fetched = fetched.await;
                    move |exchange: &mut Exchange<'_>| match is_fetched {
                        true => policy.decide(exchange, checks + 1),
                        false => Err(policy.refusal(failed)),
                    }
                }))
            }
            Refresh::TooSoon => Err(self.refusal(too_soon)),
            _ => Err(self.refusal(failed)),
        }
    }

    /// True if the request's token claims to have been issued after the last key fetch.
    fn is_newer_than_keys(&self, exchange: &Exchange<'_>, provider: &Provider) -> bool {
        let text = credential_source::find(&self.rules.sources, exchange).ok();
        let claims =
            text.and_then(|text| Token::read(&text).and_then(|mut token| token.claims()).ok());
        let issued_s = claims.and_then(|claims| claims.time("iat").ok().flatten());
        issued_s.is_some_and(|issued_s| issued_s.saturating_add(LEEWAY_S) > provider.fetched_s())
    }

    /// Returns the refusal for a reason. It tells the client where to get a token.
    fn refusal(&self, reason: Reason) -> Refusal {
        let mut refusal = token::refusal(reason);
        for (_, challenge) in refusal
            .headers
            .iter_mut()
            .filter(|(name, _)| *name == header::WWW_AUTHENTICATE)
        {
            let extended = self
                .rules
                .metadata
                .as_deref()
                .and_then(|with| resource::extend(challenge, with));
            *challenge = extended.unwrap_or_else(|| challenge.clone());
        }
        refusal
    }

    /// Accepts a request with a valid token, if the caller may use it here.
    fn accept(&self, exchange: &mut Exchange<'_>, checked: &CheckedToken) -> Result<(), Reason> {
        let Some(name) = &checked.key else {
            return self
                .identity
                .accept(exchange, &checked.identity, &self.rules.sources);
        };

        // A token of the cluster is only valid as long as the API key that it was issued for.
        if !has_valid_key(exchange, name) {
            return Err(reasons::TOKEN_REVOKED);
        }
        self.identity
            .accept(exchange, &checked.identity, &self.rules.sources)?;
        if let Some(caller) = &mut exchange.caller {
            caller.key.get_or_insert_with(|| name.clone());
        }
        Ok(())
    }
}

/// True if the config has this API key, and it has not expired.
fn has_valid_key(exchange: &Exchange<'_>, id: &str) -> bool {
    exchange
        .directory
        .key_named(id)
        .is_some_and(|key| !key.is_expired(exchange.now))
}
