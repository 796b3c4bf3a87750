//! Explains why a token is refused.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use expression::Value;
use policy::{Exchange, Reason};

use super::{Jwt, Keys, has_valid_key};
use crate::{
    credential_source,
    identity::Binding,
    reasons,
    sentence::{list, quoted, span},
    token::{
        Claims, TOKEN_BYTES_MAX, is_access_token, is_refresh_or_event, key_set::parse_algorithm,
        verify::may_verify,
    },
};

impl Jwt {
    /// Explains why a request's token was refused.
    pub(super) fn explain(&self, exchange: &Exchange<'_>, reason: Reason) -> Option<String> {
        if let Some(problem) =
            credential_source::explain(&self.rules.sources, exchange, "access token")
        {
            return Some(problem);
        }

        let text = credential_source::find(&self.rules.sources, exchange).ok()?;
        if text.len() > TOKEN_BYTES_MAX {
            return Some(format!(
                "the token has {} bytes; {TOKEN_BYTES_MAX} are possible",
                text.len()
            ));
        }

        let Some((head, claims)) = decode(&text) else {
            return Some(
                "the text is no JSON Web Token: one has three parts with dots in between"
                    .to_owned(),
            );
        };

        let expected = &self.rules.expected;
        Some(match reason {
            reasons::TOKEN_MALFORMED
                if ["exp", "nbf"].iter().any(|name| claims.time(name).is_err()) =>
            {
                "`exp` or `nbf` of the token is not a number of seconds".to_owned()
            }
            reasons::TOKEN_MALFORMED => {
                "the head or the signature of the token is damaged".to_owned()
            }
            reasons::TOKEN_UNSUPPORTED if is_refresh_or_event(&claims.0) => {
                "it is a refresh token or a logout token, and no access token".to_owned()
            }
            reasons::TOKEN_UNSUPPORTED => self.explain_header(&head),
            reasons::TOKEN_ISSUER => {
                let accepted = quoted(&expected.issuer);
                format!(
                    "its issuer is {}, and the policy accepts {accepted}",
                    format_claim(&claims, "iss")
                )
            }
            reasons::TOKEN_AUDIENCE if expected.audience.is_empty() => {
                format!(
                    "its audience is {}, and the policy has no `audience`",
                    format_claim(&claims, "aud")
                )
            }
            reasons::TOKEN_AUDIENCE => {
                let accepted = list(expected.audience.iter().map(|one| quoted(one)), "and");
                format!(
                    "its audience is {}, and the policy accepts {accepted}",
                    format_claim(&claims, "aud")
                )
            }
            reasons::TOKEN_EXPIRED | reasons::TOKEN_TOO_EARLY => {
                explain_times(&claims, exchange.now.as_secs())
            }
            reasons::TOKEN_KEY_UNKNOWN | reasons::TOKEN_SIGNATURE => {
                explain_signature(&head, reason)
            }
            reasons::TOKEN_KEY_NEW => {
                let unknown = explain_signature(&head, reasons::TOKEN_KEY_UNKNOWN);
                format!("{unknown}. If the key is new, the token passes within 30 s")
            }
            Reason::KeysUnavailable => {
                let issuer = quoted(&expected.issuer);
                let error = match &self.rules.keys {
                    Keys::Provider(provider) => provider.failures.fetch_error(),
                    Keys::Config(_) => None,
                };
                let error = error
                    .as_deref()
                    .unwrap_or("the provider has not answered yet");
                format!("the keys of {issuer} can't be fetched: {error}")
            }
            reasons::TOKEN_BINDING => match Binding::from_claims(&claims.0) {
                Binding::Certificate(_) => {
                    "the token is only valid with the client certificate for which it was issued"
                        .to_owned()
                }
                _ => "the token is bound to a key in a way that the gateway can't check (`cnf`)"
                    .to_owned(),
            },
            _ => {
                let Some(key) = self
                    .api_key_id(&claims.0)
                    .filter(|key| !has_valid_key(exchange, key))
                else {
                    let found = self.identity.read(claims.0, &expected.issuer);
                    return self.identity.explain(exchange, &found, reason);
                };
                format!(
                    "the API key `{key}`, for which the token was issued, was revoked or has \
                     expired"
                )
            }
        })
    }

    /// Explains why an accepted token puts the caller in no group.
    pub(super) fn explain_groups(&self, exchange: &Exchange<'_>) -> Option<String> {
        let (_, claims) = decode(&credential_source::find(&self.rules.sources, exchange).ok()?)?;
        self.identity.explain_groups(exchange, &claims.0)
    }

    /// Explains why a token's header is refused.
    fn explain_header(&self, head: &Value) -> String {
        let text = |name| {
            head.member(name)
                .and_then(|value| Some(value.as_text()?.into_owned()))
        };
        let algorithm = text("alg").unwrap_or_default();
        let keys = self.rules.keys.current();
        if !parse_algorithm(&algorithm).is_some_and(|one| may_verify(keys.as_deref(), one)) {
            return format!(
                "the policy does not accept its algorithm {} (`alg`)",
                quoted(&algorithm)
            );
        }
        match text("typ").filter(|kind| !is_access_token(kind)) {
            Some(kind) => format!(
                "its type is {} (`typ`), so it is no access token",
                quoted(&kind)
            ),
            None => "its head has `crit`, `jwk`, `jku` or `x5u`, which are not accepted".to_owned(),
        }
    }
}

fn explain_times(claims: &Claims, now_s: u64) -> String {
    let time = |name| claims.time(name).ok().flatten();
    match (time("exp"), time("nbf")) {
        (None, _) => "the token does not say when it expires (`exp`)".to_owned(),
        (Some(at_s), _) if at_s <= now_s => {
            format!("the token has expired {} ago", span(now_s - at_s))
        }
        (_, from_s) => {
            let wait_s = from_s.unwrap_or_default().saturating_sub(now_s);
            format!("the token becomes valid in {} (`nbf`)", span(wait_s))
        }
    }
}

fn explain_signature(head: &Value, reason: Reason) -> String {
    let key = head
        .member("kid")
        .and_then(|id| Some(quoted(&id.as_text()?)));
    match (reason, key) {
        (reasons::TOKEN_SIGNATURE, Some(id)) => {
            format!("the key {id} (`kid`) has not signed this token")
        }
        (_, Some(id)) => {
            format!("the issuer has no key {id} (`kid`) for the algorithm of the token")
        }
        (_, None) => "no key of the issuer has signed this token".to_owned(),
    }
}

/// Decodes the header and the claims of a token without verifying them.
fn decode(text: &str) -> Option<(Value, Claims)> {
    let mut parts = text
        .split('.')
        .map(|part| Value::from_json(URL_SAFE_NO_PAD.decode(part).ok()?).ok());
    Some((parts.next()??, Claims(parts.next()??)))
}

/// Formats a claim for a message.
fn format_claim(claims: &Claims, name: &str) -> String {
    let value = claims.0.member(name);
    let values = value.map(|value| value.elements().unwrap_or_else(|| vec![value]));
    match values {
        Some(values) if !values.is_empty() => list(
            values
                .iter()
                .map(|value| quoted(&value.to_text().unwrap_or_default())),
            "and",
        ),
        _ => format!("missing (`{name}`)"),
    }
}
