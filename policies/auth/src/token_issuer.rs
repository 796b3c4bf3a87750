//! Policy `token-issuer`: gives machines short-lived access tokens for their API keys (OAuth 2.0,
//! client credentials: RFC 6749, section 4.4; RFC 9068). No identity provider is needed.
//!
//! Routes don't name this policy. It adds its own routes below `/.auth/`.

mod credentials;
pub(crate) mod keys;
mod spec;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, Method, Response, StatusCode, header};
use model::{Code, Config, Consumer, Name, policy::CredentialUse, route::PathMatch};
use policy::{
    BuildContext, BuildResult, Content, Declaration, Exchange, Policy, PolicyRoute, PolicyType,
    Reason, Refusal, ResponseBody, Shadow, Stage, Verdict, helper,
};
use serde::Serialize;
use serde_json::json;

use self::{
    keys::SigningKey,
    spec::{IssuerTerms, Spec, Terms},
};
use crate::{identity::Allow, routes};

/// The maximum size of a token request, in bytes.
const FORM_BYTES_MAX: usize = 8 * 1024;

#[derive(Debug)]
pub(crate) struct TokenIssuer {
    issuer: Box<str>,
    audience: Box<[Box<str>]>,
    allow: Option<Allow>,
    terms: IssuerTerms,
    /// All signing keys, in the order in which they are used.
    keys: Vec<Arc<SigningKey>>,
}

impl PolicyType for TokenIssuer {
    const NAME: &'static str = "token-issuer";
    const EXAMPLE: &'static str = "{host: api.example, audience: [shop-api]}";
    const STAGE: Stage = Stage::Endpoint;
    const SHADOW: Shadow = Shadow::Absent;
    const PATHS: &'static [&'static str] = &["/.auth/", "/.well-known/oauth-"];
    const OVERRIDABLE: &'static [&'static str] = &["scopes", "lifetime"];
    type Spec = Spec;

    fn build(spec: Spec, context: BuildContext<'_>) -> BuildResult {
        let name = context.name;
        let terms = spec.compile(name, context.config)?;
        let keys = context
            .config
            .map(|config| keys::signing_keys(config, name))
            .unwrap_or_default();
        Ok(Arc::new(TokenIssuer {
            issuer: issuer(&spec.host, name).into(),
            audience: spec.audience.into_iter().map(Box::from).collect(),
            allow: spec.allow,
            terms,
            keys: keys.into_iter().map(Arc::new).collect(),
        }))
    }

    fn credentials(name: &Name, spec: &Spec) -> CredentialUse {
        CredentialUse {
            accepts_api_keys: true,
            lacks_allow: spec.allow.is_none(),
            issuer: Some(issuer(&spec.host, name)),
            issues_tokens: true,
            rotating_keys: Some(spec.key_algorithm()),
            ..CredentialUse::default()
        }
    }

    /// The routes for tokens, for the public keys, and for the discovery documents (RFC 8414,
    /// section 3; OpenID Connect Discovery, section 4).
    fn routes(name: &Name, spec: &Spec, config: &Config) -> Vec<PolicyRoute> {
        let host = spec.host.as_str();
        let path = format!("/.auth/{name}");
        let issuer = issuer(&spec.host, name);
        let discovery = json!({
            "issuer": issuer,
            "token_endpoint": format!("{issuer}/token"),
            "jwks_uri": format!("{issuer}/keys"),
            "grant_types_supported": ["client_credentials"],
            "response_types_supported": [],
            "token_endpoint_auth_methods_supported": ["client_secret_basic", "client_secret_post"],
        });
        let discovery_paths = [
            format!("{path}/.well-known/openid-configuration"),
            format!("{path}/.well-known/oauth-authorization-server"),
            format!("/.well-known/oauth-authorization-server{path}"),
        ];
        vec![
            PolicyRoute {
                is_limited: true,
                ..routes::answered_by(name, Some(host), &[format!("{path}/token")])
            },
            routes::document(host, &[format!("{path}/keys")], &keys::jwks(config, name)),
            routes::document(host, &discovery_paths, &discovery),
            // Token requests with a mistyped path contain credentials, so they must not reach a
            // target.
            routes::not_found(Some(host), [PathMatch::Prefix(path)]),
        ]
    }
}

/// Returns the issuer (`iss`) of the tokens of the policy with this host and name.
fn issuer(host: &str, name: &Name) -> String {
    format!("https://{host}/.auth/{name}")
}

/// Returns the issuer of the tokens of a policy, or `None` if it is not a `token-issuer` policy.
pub(super) fn find_issuer(config: &Config, name: &Name) -> Option<String> {
    let policy = &config.policies.get(name)?.spec;
    if policy.kind != TokenIssuer::NAME {
        return None;
    }

    // Read only `host`: errors in other fields are reported for the issuer policy itself.
    Some(issuer(policy.body.get("host")?.as_str()?, name))
}

/// The claims of a token (RFC 9068, section 2.2).
#[derive(Serialize)]
struct Claims<'a> {
    iss: &'a str,
    aud: &'a [Box<str>],
    sub: &'a str,
    client_id: &'a str,
    /// The API key for which the token was issued. The token is only valid as long as this key.
    key: &'a str,
    jti: String,
    iat: u64,
    exp: u64,
    #[serde(skip_serializing_if = "str::is_empty")]
    scope: &'a str,
}

/// Why no token is issued (RFC 6749, section 5.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TokenError {
    /// The request is malformed.
    Request(&'static str),
    /// The API key is not valid. All reasons have the same response.
    Client,
    GrantType,
    Scope,
}

impl Policy for TokenIssuer {
    fn declare(&self) -> Declaration {
        Declaration::complete()
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        exchange.check_freshness(None)?;
        if exchange.method != Method::POST {
            let mut response = error_response(TokenError::Request("Send a POST request."));
            *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
            response
                .headers_mut()
                .insert(header::ALLOW, HeaderValue::from_static("POST"));
            return Ok(Verdict::respond(response));
        }

        let form = match exchange.body_content(FORM_BYTES_MAX) {
            Content::Unread => return Ok(Verdict::ReadBody(FORM_BYTES_MAX)),
            Content::TooLarge(_) => {
                let error = TokenError::Request("The body has more than 8 KiB.");
                return Ok(Verdict::respond(error_response(error)));
            }
            Content::Whole(form) => form,
        };
        match self.authorize(exchange, &form) {
            Ok(grant) => self.issue(grant, exchange.now.as_secs()),
            Err(error) => Ok(Verdict::respond(error_response(error))),
        }
    }
}

impl TokenIssuer {
    /// Checks a token request, and decides the scopes and the lifetime of the token.
    fn authorize(&self, exchange: &Exchange<'_>, form: &[u8]) -> Result<Grant, TokenError> {
        let form = std::str::from_utf8(form)
            .map_err(|_| TokenError::Request("The body is not a form."))?;
        let (consumer, key) = credentials::check(exchange, form, self.allow.as_ref())?;
        match &*credentials::field(form, "grant_type")? {
            "client_credentials" => {}
            // A missing field is read as empty.
            "" => {
                return Err(TokenError::Request(
                    "The form needs grant_type=client_credentials.",
                ));
            }
            _ => return Err(TokenError::GrantType),
        }

        let entry = exchange.directory.consumer(consumer.as_str());
        let terms = self.terms(entry.map(|(_, consumer)| consumer));
        let requested_scope = credentials::field(form, "scope")?;
        let scope = terms.scope(&requested_scope).ok_or(TokenError::Scope)?;

        // A token ends with its key. Clients and other verifiers know only the token's lifetime.
        let stored_key = exchange.directory.key_named(key.as_str());
        let expiry = stored_key.and_then(|stored| stored.expires_at());
        let remaining_s = expiry.map_or(u64::MAX, |expiry| {
            expiry.as_secs().saturating_sub(exchange.now.as_secs())
        });
        Ok(Grant {
            consumer,
            key,
            lifetime_s: terms.lifetime_s.min(remaining_s),
            scope,
        })
    }

    /// Signs a token, and responds with it.
    fn issue(&self, grant: Grant, now_s: u64) -> Result<Verdict, Refusal> {
        // Fall back to the first key, because the clock of the node that created it may be ahead.
        let signer = self
            .keys
            .iter()
            .rfind(|key| key.used_from_s <= now_s)
            .or(self.keys.first());
        let Some(signer) = signer else {
            // The cluster creates the first key right after the policy.
            let text = "The issuer has no signing key yet. Try again in a moment.";
            return Err(Refusal::new(
                Code::Unavailable,
                Reason::KeysUnavailable,
                text,
            ));
        };

        let claims = Claims {
            iss: &self.issuer,
            aud: &self.audience,
            sub: grant.consumer.as_str(),
            client_id: grant.consumer.as_str(),
            key: grant.key.as_str(),
            jti: crate::identity::random_id(),
            iat: now_s,
            exp: now_s + grant.lifetime_s,
            scope: &grant.scope,
        };
        let message = signer.signing_input(&claims);
        if !signer.is_slow() {
            return Ok(Verdict::respond(grant.response(signer.sign(&message))));
        }

        let signer = signer.clone();
        Ok(Verdict::wait(async move {
            let token = helper::run(move || signer.sign(&message)).await.flatten();
            move |_: &mut Exchange<'_>| Ok(Verdict::respond(grant.response(token)))
        }))
    }

    /// Returns the scopes and the token lifetime for this consumer.
    fn terms(&self, consumer: Option<&Consumer>) -> &Terms {
        // The first of the consumer's groups that has an override decides.
        let mut groups = consumer.into_iter().flat_map(|consumer| &consumer.groups);
        let group_terms =
            groups.find_map(|group| self.terms.by_group.iter().find(|(name, _)| name == group));
        group_terms.map_or(&self.terms.default, |(_, terms)| terms)
    }
}

/// An approved token request.
struct Grant {
    consumer: Name,
    /// The name of the API key that the client has sent.
    key: Name,
    lifetime_s: u64,
    scope: String,
}

impl Grant {
    /// Returns the response with the token (RFC 6749, section 5.1). `None` means that signing
    /// failed.
    fn response(&self, token: Option<String>) -> Response<ResponseBody> {
        let Some(token) = token else {
            return respond(
                StatusCode::INTERNAL_SERVER_ERROR,
                &json!({"error": "server_error"}),
            );
        };
        let mut grant =
            json!({"access_token": token, "token_type": "Bearer", "expires_in": self.lifetime_s});
        if !self.scope.is_empty() {
            grant["scope"] = self.scope.as_str().into();
        }
        respond(StatusCode::OK, &grant)
    }
}

fn error_response(error: TokenError) -> Response<ResponseBody> {
    let (status, code, text) = match error {
        TokenError::Request(text) => (StatusCode::BAD_REQUEST, "invalid_request", text),
        TokenError::Client => {
            let text =
                "Send the name of the consumer as client_id, and its API key as client_secret.";
            (StatusCode::UNAUTHORIZED, "invalid_client", text)
        }
        TokenError::GrantType => {
            let text = "Only grant_type=client_credentials is supported.";
            (StatusCode::BAD_REQUEST, "unsupported_grant_type", text)
        }
        TokenError::Scope => (
            StatusCode::BAD_REQUEST,
            "invalid_scope",
            "The client may not have all of these scopes.",
        ),
    };
    let mut response = respond(status, &json!({"error": code, "error_description": text}));
    if error == TokenError::Client {
        let challenge = HeaderValue::from_static(r#"Basic realm="tokens""#);
        response
            .headers_mut()
            .insert(header::WWW_AUTHENTICATE, challenge);
    }
    response
}

fn respond(status: StatusCode, document: &serde_json::Value) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::full(Bytes::from(document.to_string())));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
