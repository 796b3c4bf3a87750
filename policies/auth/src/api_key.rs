//! Policy `api-key`: accepts only requests with a valid API key, and sends the consumer's name to
//! the target. Fails closed.
//!
//! `build` compiles the config, and `request` runs for each request. [`Identity`] has the steps
//! that authentication policies share. `exchange.directory` looks up keys and consumers in the
//! compiled config, so a request needs no IO.
//!
//! `lib.rs` adds the type to the catalog. The proxy's `run_policies` calls `request`, which takes
//! these steps:
//!
//! - `check_request` (`identity.rs`) refuses forged cross-origin requests. If the policy says so,
//!   it also refuses requests while the node is partitioned.
//! - `find` (`credential_source.rs`) reads the key from the request.
//! - `find_key` asks the compiled config, which finds a key by its HMAC
//!   (`gateway/routes/src/compiled.rs`). The keys of other owners stay hidden.
//! - `identify_owner` checks that the key has not expired, and that its consumer is enabled.
//!   `check_allowed` applies the field `allow`.
//! - `admit` (`identity.rs`) hides or forwards the key, records the caller for later policies, and
//!   puts the consumer's name into a header for the target.

use std::{borrow::Cow, sync::Arc};

use http::{HeaderValue, header};
use model::{
    Code, Name,
    key::{self, StoredKey},
    policy::CredentialUse,
};
use policy::{
    BuildContext, BuildResult, Declaration, Exchange, Isolation, Policy, PolicyType, Reason,
    Refusal, Review, Stage, StreamVerdict, Verdict, Violations,
    authenticator::{Authenticator, Fit},
    caller::{Caller, CallerFact},
    credential_source::CredentialSource,
};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    credential_source::{self, NotFound, SourceSpec},
    identity::{self, Allow, Identity, OwnFields, WithShared},
    reasons,
    sentence::format_duration,
};

/// The shared fields that don't apply, because an API key has no claims.
pub(super) const LEFT_OUT: [&str; 3] = ["consumer", "groups", "headers"];

/// The facts about the caller that an API key provides.
pub(super) const FACTS: [CallerFact; 3] =
    [CallerFact::Consumer, CallerFact::Groups, CallerFact::Key];

/// The value of `WWW-Authenticate` in a response with 401.
const CHALLENGE: HeaderValue = HeaderValue::from_static("ApiKey");

/// Accepts only callers with a valid API key, and sends the consumer's name to the upstream.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// Where the client sends the key: `{header: NAME}`, `{cookie: NAME}`, `{query: NAME}`,
    /// `{subprotocol: …}`, or `bearer` for `Authorization: Bearer`. The default is
    /// `{header: x-api-key}`.
    #[serde(rename = "in", default = "source_default")]
    source: SourceSpec,
    /// The callers to accept: `{groups: […], consumers: […]}`, or `all`.
    /// Required if another policy accepts API keys too. The default is `all`.
    #[schemars(extend("x-access" = "allow"))]
    allow: Option<Allow>,
}

fn source_default() -> SourceSpec {
    SourceSpec::Header("x-api-key".to_owned())
}

impl OwnFields for Spec {
    const LEFT_OUT: &'static [&'static str] = &LEFT_OUT;
}

/// A compiled `api-key` policy.
#[derive(Debug)]
pub(crate) struct ApiKey {
    /// Where clients send the key.
    sources: [CredentialSource; 1],
    /// `None` accepts all consumers.
    allow: Option<Allow>,
    identity: Identity,
}

impl PolicyType for ApiKey {
    const NAME: &'static str = "api-key";
    const EXAMPLE: &'static str = "{in: {header: x-api-key}}";
    const STAGE: Stage = Stage::Authenticate;
    const IS_FOR_TEAMS: bool = true;
    type Spec = WithShared<Spec>;

    fn build(WithShared(spec, shared): Self::Spec, context: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        let source = spec.source.compile("in", &mut violations);
        if let Some(allow) = &spec.allow {
            allow.check(&mut violations);
            allow.check_owners(context, &mut violations);
        }
        let identity = shared.compile(context.name, &mut violations);
        let source = violations.require(source)?;

        Ok(Arc::new(ApiKey {
            sources: [source],
            allow: spec.allow,
            identity,
        }))
    }

    fn refuses_in(WithShared(_, shared): &Self::Spec) -> Option<Isolation> {
        shared.refuses_in()
    }

    fn review(WithShared(_, shared): &Self::Spec, review: &mut Review) {
        shared.review(review);
    }

    fn credentials(_: &Name, WithShared(spec, _): &Self::Spec) -> CredentialUse {
        let api_key_source = match &spec.source {
            SourceSpec::Bearer => "authorization",
            SourceSpec::Header(name) | SourceSpec::Cookie(name) | SourceSpec::Query(name) => {
                name.as_str()
            }
            SourceSpec::Subprotocol(_) => "sec-websocket-protocol",
        };
        CredentialUse {
            api_key_source: Some(api_key_source.to_owned()),
            accepts_api_keys: true,
            lacks_allow: spec.allow.is_none(),
            ..CredentialUse::default()
        }
    }
}

impl Policy for ApiKey {
    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        self.identity.check_request(exchange, &self.sources)?;
        let caller = self
            .authenticate(exchange)
            .map_err(|reason| refusal(reason, self.refusal_text(reason), CHALLENGE))?;
        self.identity.admit(exchange, caller, &self.sources);
        Ok(Verdict::Pass)
    }

    fn declare(&self) -> Declaration {
        Declaration {
            gives: Some(FACTS.to_vec()),
            ..self.identity.declare(&self.sources)
        }
    }

    fn judge_stream(&self, exchange: &Exchange<'_>) -> StreamVerdict {
        judge_stream(exchange, self.allow.as_ref())
    }

    fn authenticator(&self) -> Option<&dyn Authenticator> {
        Some(self)
    }

    fn explain(&self, exchange: &Exchange<'_>, refused: Option<Reason>) -> Option<String> {
        let reason = refused?;
        match credential_source::find(&self.sources, exchange) {
            Ok(credential) => explain(exchange, &credential, reason),
            Err(_) => credential_source::explain(&self.sources, exchange, "API key"),
        }
    }
}

impl Authenticator for ApiKey {
    fn fit(&self, exchange: &Exchange<'_>) -> Fit {
        let Ok(credential) = credential_source::find(&self.sources, exchange) else {
            return Fit::Foreign;
        };

        // An imported key can lack the prefix.
        if credential.starts_with(key::PREFIX) || exchange.directory.key(&credential).is_some() {
            Fit::Good
        } else {
            Fit::Foreign
        }
    }

    fn challenge(&self) -> Option<HeaderValue> {
        Some(CHALLENGE)
    }
}

impl ApiKey {
    /// Returns the consumer who owns the request's key, if the policy permits the consumer.
    fn authenticate<'a>(&self, exchange: &mut Exchange<'a>) -> Result<Caller<'a>, Reason> {
        let credential =
            credential_source::find(&self.sources, exchange).map_err(NotFound::key_reason)?;
        let key = find_key(exchange, &credential)?;
        let caller = identify_owner(exchange, key)?;
        check_allowed(&caller, self.allow.as_ref())?;
        Ok(caller)
    }

    /// Returns the text of a 401. All invalid keys get the same text, so that an attacker can't
    /// learn whether a key exists. The log has the reason.
    fn refusal_text(&self, reason: Reason) -> Cow<'static, str> {
        match reason {
            reasons::KEY_MISSING => {
                credential_source::missing_text(&self.sources, "API key").into()
            }
            reasons::KEY_REPEATED => "The request has more than one API key. Send one.".into(),
            _ => "The API key is not valid, or has expired.".into(),
        }
    }
}

/// Looks up the API key that a client has sent.
///
/// # Errors
/// If the key is malformed or unknown.
pub(super) fn find_key<'a>(
    exchange: &Exchange<'a>,
    credential: &str,
) -> Result<&'a StoredKey, Reason> {
    // `FOREIGN_BYTES` is the range of lengths for keys imported from other gateways. The keys that
    // this cluster issues are within that range too.
    if !key::FOREIGN_BYTES.contains(&credential.len()) {
        return Err(reasons::KEY_MALFORMED);
    }
    if let Some(key) = exchange.directory.key(credential) {
        return Ok(key);
    }

    // The checksum is only verified for unknown keys; a known key is well-formed.
    if key::is_well_formed(credential) || key::is_foreign(credential) {
        Err(reasons::KEY_UNKNOWN)
    } else {
        Err(reasons::KEY_MALFORMED)
    }
}

/// Returns the owner of an API key as the caller, and records the use of the key.
///
/// # Errors
/// If the key has expired, or its owner may not send requests.
pub(super) fn identify_owner<'a>(
    exchange: &mut Exchange<'a>,
    key: &StoredKey,
) -> Result<Caller<'a>, Reason> {
    let (name, consumer) = exchange
        .directory
        .consumer(key.consumer.as_str())
        .ok_or(reasons::KEY_UNKNOWN)?;
    exchange.verified_consumer = Some(name);
    if key.is_expired(exchange.now) {
        return Err(reasons::KEY_EXPIRED);
    }

    let mut caller = exchange.caller.clone().unwrap_or_default();
    caller.identify(name, consumer)?;
    caller.key = Some(key.id().into());
    caller.has_sent_key = true;
    exchange.directory.record_use(key, exchange.now);
    Ok(caller)
}

/// Checks the caller against the field `allow`, if the policy has it.
///
/// # Errors
/// If `allow` names neither the consumer nor any of its groups.
pub(super) fn check_allowed(caller: &Caller<'_>, allow: Option<&Allow>) -> Result<(), Reason> {
    let Some(allow) = allow else {
        return Ok(());
    };
    match &caller.consumer {
        Some(consumer) if allow.contains(consumer, &caller.groups) => Ok(()),
        _ => Err(reasons::CONSUMER_NOT_ALLOWED),
    }
}

/// Accepts a stream whose caller has an API key of the policy's owner, and is in `allow`.
pub(super) fn judge_stream(exchange: &Exchange<'_>, allow: Option<&Allow>) -> StreamVerdict {
    let Some(caller) = &exchange.caller else {
        return StreamVerdict::Refused;
    };
    let has_key = caller
        .key
        .as_ref()
        .is_some_and(|id| exchange.directory.key_named(id).is_some());
    StreamVerdict::accepted_if(has_key && check_allowed(caller, allow).is_ok())
}

/// Returns the refusal for a reason. `text` and `challenge` are for a 401.
pub(super) fn refusal(reason: Reason, text: Cow<'static, str>, challenge: HeaderValue) -> Refusal {
    match reason {
        // The API key is valid, but its consumer may not send the request.
        Reason::ConsumerDisabled | reasons::CONSUMER_NOT_ALLOWED | Reason::ConsumerDiffers => {
            identity::denied(reason)
        }
        _ => Refusal::new(Code::Unauthenticated, reason, text)
            .with_header(header::WWW_AUTHENTICATE, challenge),
    }
}

/// Explains why a request with this API key was refused.
pub(super) fn explain(exchange: &Exchange<'_>, credential: &str, reason: Reason) -> Option<String> {
    let Some(key) = exchange.directory.key(credential) else {
        let text = match reason {
            reasons::KEY_MALFORMED => "the text is no API key: it has a typo, or a part is missing",
            _ => "the config has no such API key: it may have been revoked",
        };
        return Some(text.to_owned());
    };

    if reason == reasons::KEY_EXPIRED
        && let Some(expired_at) = key.expires_at()
    {
        let id = key.id();
        let elapsed = format_duration(exchange.now.as_secs().saturating_sub(expired_at.as_secs()));
        return Some(format!("the API key `{id}` has expired {elapsed} ago"));
    }

    let consumer = key.consumer.as_str();
    if reason == reasons::CONSUMER_NOT_ALLOWED {
        return Some(format!(
            "`allow` names neither the consumer `{consumer}` nor one of its groups"
        ));
    }
    identity::explain_consumer(exchange, consumer, reason)
}

#[cfg(test)]
mod tests;
