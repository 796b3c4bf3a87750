//! Policy `basic`: HTTP Basic authentication (RFC 7617). The policy has its own users with
//! passwords, or accepts the name of a consumer as user name and its API key as password.

mod htpasswd;
#[cfg(test)]
mod tests;
mod users;

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use http::HeaderValue;
use model::{
    Config, Kind, Name,
    policy::{CredentialUse, Reference},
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

use self::users::{Users, UsersSpec};
use crate::{
    api_key,
    credential_source::{self, NotFound},
    identity::{Allow, Identity, OwnFields, WithShared},
    reasons,
    sentence::quoted,
};

const SOURCES: [CredentialSource; 1] = [CredentialSource::Basic];
/// A realm is required, but clients only show it.
const CHALLENGE: HeaderValue =
    HeaderValue::from_static(r#"Basic realm="restricted", charset="UTF-8""#);

/// Accepts only callers with a user name and a password: the users of this policy, or consumers with
/// an API key as password.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// Users whose passwords are valid only for this policy. The policy then accepts no API keys.
    #[schemars(extend("x-access" = "check"))]
    users: Option<UsersSpec>,
    /// The callers whose API keys to accept: `{groups: […], consumers: […]}`, or `all`.
    /// Required if another policy accepts API keys too. The default is `all`.
    #[schemars(extend("x-access" = "allow"))]
    allow: Option<Allow>,
}

#[derive(Debug)]
pub(crate) struct Basic {
    identity: Arc<Identity>,
    /// `None` if the passwords are API keys.
    users: Option<Arc<Users>>,
    allow: Option<Allow>,
}

impl OwnFields for Spec {
    const LEFT_OUT: &'static [&'static str] = &api_key::LEFT_OUT;
}

impl PolicyType for Basic {
    const NAME: &'static str = "basic";
    const EXAMPLE: &'static str = "{hide: true}";
    const STAGE: Stage = Stage::Authenticate;
    type Spec = WithShared<Spec>;

    fn build(WithShared(spec, shared): Self::Spec, context: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        let identity = Arc::new(shared.compile(context.name, &mut violations));
        match (&spec.allow, &spec.users) {
            (Some(_), Some(_)) => {
                let message = "names consumers, but a policy with users accepts no API keys: for \
                               both, write two policies and combine them with any-of";
                violations.add("allow", message.to_owned());
            }
            (Some(allow), None) => allow.check(&mut violations),
            (None, _) => {}
        }

        let users = spec
            .users
            .map(|users| Arc::new(users.compile(&identity, context.config, &mut violations)));
        violations.into_result()?;
        Ok(Arc::new(Basic {
            identity,
            users,
            allow: spec.allow,
        }))
    }

    fn refuses_in(WithShared(_, shared): &Self::Spec) -> Option<Isolation> {
        shared.refuses_in()
    }

    fn review(WithShared(_, shared): &Self::Spec, review: &mut Review) {
        shared.review(review);
    }

    fn review_secrets(
        WithShared(spec, _): &Self::Spec,
        config: &Config,
        before: Option<&Config>,
        review: &mut Review,
    ) {
        if let Some(users) = &spec.users {
            users.review(config, before, review);
        }
    }

    fn references(WithShared(spec, _): &Self::Spec) -> Vec<Reference> {
        spec.users
            .iter()
            .map(|users| Reference::new("users.secret", Kind::Secret, &users.secret))
            .collect()
    }

    fn credentials(_: &Name, WithShared(spec, _): &Self::Spec) -> CredentialUse {
        let accepts_api_keys = spec.users.is_none();
        let lacks_allow = accepts_api_keys && spec.allow.is_none();
        CredentialUse {
            accepts_api_keys,
            lacks_allow,
            api_key_source: accepts_api_keys.then(|| "authorization".to_owned()),
            ..CredentialUse::default()
        }
    }
}

impl Policy for Basic {
    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        self.identity.check_request(exchange, &SOURCES)?;
        let (user, password) = read_credentials(exchange).map_err(refusal)?;
        if let Some(users) = &self.users {
            return self.check_user(exchange, users, user, password);
        }

        let caller = self
            .find_consumer(exchange, &user, &password)
            .map_err(refusal)?;
        self.identity.admit(exchange, caller, &SOURCES);
        Ok(Verdict::Pass)
    }

    fn declare(&self) -> Declaration {
        let user_facts = [CallerFact::Issuer, CallerFact::Subject, CallerFact::Claims];
        let gives = if self.users.is_some() {
            user_facts
        } else {
            api_key::FACTS
        };
        Declaration {
            gives: Some(gives.to_vec()),
            ..self.identity.declare(&SOURCES)
        }
    }

    fn judge_stream(&self, exchange: &Exchange<'_>) -> StreamVerdict {
        match &self.users {
            Some(users) => self
                .identity
                .judge_token(exchange, |token| users.accepts(token)),
            None => api_key::judge_stream(exchange, self.allow.as_ref()),
        }
    }

    fn authenticator(&self) -> Option<&dyn Authenticator> {
        Some(self)
    }

    fn explain(&self, exchange: &Exchange<'_>, refused: Option<Reason>) -> Option<String> {
        let reason = refused?;
        if reason == reasons::PASSWORD_WRONG {
            return Some("`users` has no such user, or the password is wrong".to_owned());
        }

        if self.users.is_some() {
            return credential_source::explain(&SOURCES, exchange, "user name and password");
        }
        credential_source::explain(&SOURCES, exchange, "user name and API key")
            .or_else(|| explain(exchange, reason))
    }
}

impl Authenticator for Basic {
    fn fit(&self, exchange: &Exchange<'_>) -> Fit {
        let Ok((user, password)) = read_credentials(exchange) else {
            return Fit::Foreign;
        };
        match &self.users {
            Some(users) if users.get(&user).is_some() => Fit::Good,
            None if exchange.directory.key(&password).is_some() => Fit::Good,
            _ => Fit::Foreign,
        }
    }

    fn challenge(&self) -> Option<HeaderValue> {
        Some(CHALLENGE)
    }
}

impl Basic {
    /// Returns the consumer whose API key is the password, if the user name names that consumer.
    fn find_consumer<'a>(
        &self,
        exchange: &mut Exchange<'a>,
        user: &str,
        password: &str,
    ) -> Result<Caller<'a>, Reason> {
        let key = api_key::find_key(exchange, password)?;
        let caller = api_key::identify_owner(exchange, key)?;
        let claimed_consumer = exchange.directory.consumer(user).map(|(name, _)| name);
        if claimed_consumer != caller.consumer.as_ref() {
            return Err(reasons::USER_DIFFERS);
        }
        api_key::check_allowed(&caller, self.allow.as_ref())?;
        Ok(caller)
    }

    /// Decides about a request by the users of the policy. Waits if a hash must be computed.
    fn check_user(
        &self,
        exchange: &mut Exchange<'_>,
        users: &Arc<Users>,
        user: String,
        password: String,
    ) -> Result<Verdict, Refusal> {
        if let Some(is_password_valid) =
            users.check_without_hashing(&user, &password, exchange.client.single())
        {
            return decide(&self.identity, exchange, users, &user, is_password_valid);
        }
        let Some(checking) = users.check_hash(user.clone(), password, exchange.client.single())
        else {
            let text = "Too many passwords are being checked. Try again later.";
            return Err(Refusal::unverifiable(Reason::OverBudget, text));
        };

        let identity = self.identity.clone();
        let users = users.clone();
        Ok(Verdict::wait(async move {
            let is_password_valid = checking.await;
            move |exchange: &mut Exchange<'_>| {
                decide(&identity, exchange, &users, &user, is_password_valid)
            }
        }))
    }
}

/// Accepts or refuses a user whose password was checked.
fn decide(
    identity: &Identity,
    exchange: &mut Exchange<'_>,
    users: &Users,
    user: &str,
    is_password_valid: bool,
) -> Result<Verdict, Refusal> {
    let caller = match users.get(user) {
        Some(caller) if is_password_valid => caller,
        _ => return Err(refusal(reasons::PASSWORD_WRONG)),
    };
    identity
        .accept(exchange, caller, &SOURCES)
        .map_err(refusal)?;
    Ok(Verdict::Pass)
}

/// Returns the user name and the password of a request.
fn read_credentials(exchange: &Exchange<'_>) -> Result<(String, String), Reason> {
    let encoded = credential_source::find(&SOURCES, exchange).map_err(NotFound::key_reason)?;
    decode(&encoded).ok_or(reasons::KEY_MALFORMED)
}

/// Returns the user name and the password.
fn decode(encoded: &str) -> Option<(String, String)> {
    let text = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
    // A password may contain colons, but a user name can't (RFC 7617, section 2).
    text.split_once(':')
        .map(|(user, password)| (user.to_owned(), password.to_owned()))
}

/// Explains why a request's user name and key were refused.
fn explain(exchange: &Exchange<'_>, reason: Reason) -> Option<String> {
    let encoded = credential_source::find(&SOURCES, exchange).ok()?;
    let Some((user, password)) = decode(&encoded) else {
        return Some("the text behind `Basic` is not NAME:KEY in Base64".to_owned());
    };
    if reason != reasons::USER_DIFFERS {
        return api_key::explain(exchange, &password, reason);
    }

    let key = exchange.directory.key(&password)?;
    Some(format!(
        "the API key belongs to the consumer `{}`, not to {}",
        key.consumer,
        quoted(&user)
    ))
}

/// Returns the refusal for a reason. A wrong user name and a wrong password get the same response.
fn refusal(reason: Reason) -> Refusal {
    let text = match reason {
        reasons::KEY_MISSING => {
            "The request has no user name and password. Send them in `Authorization: Basic`."
        }
        _ => "The user name or the password is not valid.",
    };
    api_key::refusal(reason, text.into(), CHALLENGE)
}
