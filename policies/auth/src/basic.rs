//! Policy `basic`: HTTP Basic authentication (RFC 7617), with the name of a consumer as user name
//! and its API key as password.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderName, HeaderValue, header};
use model::{Name, policy::CredentialUse};
use policy::{
    BuildContext, BuildResult, Policy, PolicyType, Reason, Refusal, Stage, Violations,
    authenticator::{Authenticator, Fit},
    caller::Caller,
    credential_source::{self, CredentialSource},
    exchange::{Exchange, Verdict},
    sentence::quoted,
    stats::PolicyStats,
};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    api_key,
    identity::{Identity, OwnFields, WithShared},
};

const SOURCES: [CredentialSource; 1] = [CredentialSource::Basic];
/// A realm is required, but clients only show it.
const CHALLENGE: HeaderValue = HeaderValue::from_static(r#"Basic realm="restricted", charset="UTF-8""#);

/// Accepts only callers that send the name of a consumer as user name, and an API key of that
/// consumer as password.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {}

#[derive(Debug)]
pub(crate) struct Basic(Identity);

impl OwnFields for Spec {
    const LEFT_OUT: &'static [&'static str] = &api_key::LEFT_OUT;
}

impl PolicyType for Basic {
    const NAME: &'static str = "basic";
    const STAGE: Stage = Stage::Authenticate;
    type Spec = WithShared<Spec>;

    fn build(name: &Name, WithShared(Spec {}, shared): Self::Spec, context: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        let identity = shared.compile(name, context, &mut violations);
        violations.into_result()?;
        Ok(Arc::new(Basic(identity)))
    }

    fn credentials(_: &Name, _: &Self::Spec) -> CredentialUse {
        CredentialUse { accepts_api_keys: true, ..CredentialUse::default() }
    }
}

impl Policy for Basic {
    fn name(&self) -> &Name {
        self.0.name()
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let found = self.0.check_request(exchange, &SOURCES);
        match found.and_then(|()| find_caller(exchange).map_err(refusal)) {
            Ok(caller) => {
                self.0.admit(exchange, caller, &SOURCES);
                Ok(Verdict::Pass)
            }
            Err(refusal) => self.0.refuse(exchange, refusal),
        }
    }

    fn reads(&self) -> &[HeaderName] {
        static AUTHORIZATION: HeaderName = header::AUTHORIZATION;
        std::slice::from_ref(&AUTHORIZATION)
    }

    fn stats(&self) -> Option<&Arc<PolicyStats>> {
        Some(self.0.stats())
    }

    fn authenticator(&self) -> Option<&dyn Authenticator> {
        Some(self)
    }

    fn explain(&self, exchange: &Exchange<'_>, refused: Option<Reason>) -> Option<String> {
        let reason = refused?;
        credential_source::explain(&SOURCES, exchange, "user name and API key")
            .or_else(|| explain(exchange, reason))
    }
}

impl Authenticator for Basic {
    fn sources(&self) -> &[CredentialSource] {
        &SOURCES
    }

    fn fit(&self, _: &Exchange<'_>) -> Fit {
        Fit::Good
    }

    fn challenge(&self) -> Option<HeaderValue> {
        Some(CHALLENGE)
    }
}

/// Looks up the consumer by user name, and checks that the password is one of its API keys.
fn find_caller<'a>(exchange: &Exchange<'a>) -> Result<Caller<'a>, Reason> {
    let encoded = credential_source::find(&SOURCES, exchange).map_err(|problem| problem.with_key())?;
    let (user, password) = decode(&encoded).ok_or(Reason::KeyMalformed)?;
    let caller = api_key::owner(exchange, &password)?;
    let named = exchange.directory.consumer(&user).map(|(name, _)| name);
    if named == caller.consumer.as_ref() { Ok(caller) } else { Err(Reason::UserDiffers) }
}

/// Returns the user name and the password.
fn decode(encoded: &str) -> Option<(String, String)> {
    let text = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
    // A password may contain colons, but a user name can't (RFC 7617, section 2).
    text.split_once(':').map(|(user, password)| (user.to_owned(), password.to_owned()))
}

/// Explains why a request's user name and key were refused.
fn explain(exchange: &Exchange<'_>, reason: Reason) -> Option<String> {
    let Some((user, password)) = decode(&credential_source::find(&SOURCES, exchange).ok()?) else {
        return Some("the text behind `Basic` is not NAME:KEY in Base64".to_owned());
    };
    if reason != Reason::UserDiffers {
        return api_key::explain(exchange, &password, reason);
    }
    let key = exchange.directory.key(&password)?;
    Some(format!("the API key belongs to the consumer `{}`, not to {}", key.stored.consumer, quoted(&user)))
}

/// Returns the refusal for a reason. A wrong user name and a wrong key get the same response.
fn refusal(reason: Reason) -> Refusal {
    api_key::refusal(reason, "The request needs a user name, and a valid API key as password.", CHALLENGE)
}
