//! Parses and verifies the provider's token response, and fetches missing claims from UserInfo.

use std::{net::IpAddr, sync::Arc};

use base::{clock::Timestamp, log_limit::LogLimit, percent};
use bytes::Bytes;
use expression::Value;
use futures::{FutureExt, future::BoxFuture};
use http::{HeaderValue, Response, StatusCode};
use model::Name;
use policy::{Reason, caller::without_unverified};
use serde::Deserialize;

use super::{refresh::Refreshes, session::Grant};
use crate::{
    provider::{
        Provider, ProviderRequest, ProviderResponse, Providers, Refresh, client::Credentials,
    },
    reasons,
    token::{Claims, Expected, Token, verify::Problem},
};

/// The maximum number of times a token is rechecked after key set changes.
const CHECKS_MAX: usize = 4;
/// Token endpoint errors that are not specific to one session (RFC 6749, section 5.2).
const GENERAL_ERRORS: [&str; 5] = [
    "invalid_client",
    "server_error",
    "temporarily_unavailable",
    "unauthorized_client",
    "unsupported_grant_type",
];

/// Why a token request failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GrantProblem {
    /// The code or refresh token was used, has expired, or was revoked.
    Ended,
    /// The provider can't be reached, or is faulty. The log has the cause.
    Unavailable,
    /// The answer of the provider can't be used. The log has the cause.
    Invalid,
}

/// An error of the token endpoint (RFC 6749, section 5.2).
#[derive(Deserialize)]
struct GrantError {
    error: String,
}

/// A client of a provider (OpenID Connect Core, section 1.2): a policy `login`, or an `sso`.
pub(super) struct RelyingParty<'a> {
    /// The name of the policy or the `sso`, for the log.
    pub(super) name: &'a Name,
    pub(super) provider: &'a Provider,
    pub(super) providers: &'a Providers,
    pub(super) expected: &'a Expected,
    /// The scopes, separated by spaces.
    pub(super) scopes: &'a str,
    /// `None` if tokens are never refreshed.
    pub(super) refreshes: Option<&'a Refreshes>,
    pub(super) warnings: &'a LogLimit,
}

/// An authorization code, with the values that the provider compares (RFC 7636, section 4.5).
pub(super) struct AuthorizationCode<'a> {
    pub(super) code: &'a str,
    pub(super) redirect_uri: &'a str,
    pub(super) verifier: &'a str,
}

impl RelyingParty<'_> {
    /// Sends a code to the token endpoint at `url` (RFC 6749, section 4.1.3).
    pub(super) fn send_code(
        &self,
        url: Box<str>,
        credentials: &Credentials,
        code: &AuthorizationCode<'_>,
        client: Option<IpAddr>,
    ) -> BoxFuture<'static, ProviderResponse> {
        let form = format!(
            "grant_type=authorization_code&code={}&redirect_uri={}&code_verifier={}",
            percent::encode_component(code.code),
            percent::encode_component(code.redirect_uri),
            percent::encode_component(code.verifier),
        );
        let request = self.provider.request(url, credentials, form);
        // An authorization code is single-use, so the request must not be retried.
        self.providers
            .send(
                ProviderRequest {
                    is_repeatable: false,
                    ..request
                },
                client,
            )
            .boxed()
    }

    /// Verifies a token from the provider, waiting for new keys if necessary. `is_type` checks the
    /// token's type, and `check` checks its claims.
    pub(super) async fn verify(
        &self,
        token: &str,
        client: Option<IpAddr>,
        is_type: fn(&str) -> bool,
        check: impl Fn(&Claims) -> Result<(), Reason>,
    ) -> Result<Value, Reason> {
        for _ in 0..CHECKS_MAX {
            let keys = self.provider.keys();
            let (seen, reason) = match Token::read_type(token, is_type)
                .map_err(Problem::from)
                .and_then(|token| token.verify(keys.as_deref(), &check))
            {
                Ok((claims, ())) => return Ok(claims),
                Err(Problem::Refused(reason)) => return Err(reason),
                Err(Problem::UnknownKey(seen)) => (seen, reasons::TOKEN_KEY_UNKNOWN),
                Err(Problem::WrongSignature(seen)) => (Some(seen), reasons::TOKEN_SIGNATURE),
            };
            let has_new_keys = match self.provider.refresh(seen, client, &self.providers.waiting) {
                Refresh::Changed => true,
                Refresh::Wait(fetched) => fetched.await,
                Refresh::TooSoon => return Err(reason),
                Refresh::Unavailable => false,
            };
            if !has_new_keys {
                break;
            }
        }
        Err(Reason::KeysUnavailable)
    }

    /// Reads the tokens that a provider grants for a code or a refresh token, and checks the ID
    /// token. After a refresh, the ID token has no nonce, and can be missing.
    pub(super) async fn read_tokens(
        &self,
        response: Option<&Response<Bytes>>,
        nonce: Option<&str>,
        client: Option<IpAddr>,
    ) -> Result<Grant, GrantProblem> {
        let mut grant = self.read_grant(response, nonce.is_none())?;
        let Some(token) = &grant.id_token else {
            return if nonce.is_none() {
                Ok(grant)
            } else {
                Err(self.invalid(reasons::TOKEN_MISSING))
            };
        };

        let claims = self.verify_id_token(token, nonce, client).await?;
        if self.lacks_claims(&claims) {
            grant.other_claims = self
                .fetch_userinfo(&grant, &claims, client, nonce.is_none())
                .await;
            if grant.other_claims.is_none() && nonce.is_none() {
                // The session keeps its claims until the next refresh.
                grant.id_token = None;
            }
        }
        Ok(grant)
    }

    fn read_grant(
        &self,
        response: Option<&Response<Bytes>>,
        is_refresh: bool,
    ) -> Result<Grant, GrantProblem> {
        let response = response.ok_or(GrantProblem::Unavailable)?;
        if response.status() == StatusCode::OK
            && let Ok(grant) = serde_json::from_slice(response.body())
        {
            return Ok(grant);
        }

        let error = serde_json::from_slice(response.body()).map(|GrantError { error }| error);
        let error = error
            .unwrap_or_default()
            .chars()
            .take(100)
            .collect::<String>();

        // Some providers refuse a refresh token with another error, or with none.
        let is_refused = is_refresh && response.status() == StatusCode::BAD_REQUEST;
        if error == "invalid_grant" || (is_refused && !GENERAL_ERRORS.contains(&&*error)) {
            return Err(GrantProblem::Ended);
        }

        let policy = self.name;
        let status = response.status().as_u16();
        if self.warnings.admit() {
            tracing::warn!(
                %policy,
                status,
                error,
                "the identity provider grants no tokens; check the client and its secret"
            );
        }

        Err(if response.status().is_server_error() {
            GrantProblem::Unavailable
        } else {
            GrantProblem::Invalid
        })
    }

    /// Checks an ID token (OpenID Connect Core, section 3.1.3.7).
    async fn verify_id_token(
        &self,
        token: &str,
        nonce: Option<&str>,
        client: Option<IpAddr>,
    ) -> Result<Value, GrantProblem> {
        let is_type = |of: &str| of.eq_ignore_ascii_case("jwt");
        let check = |claims: &Claims| {
            claims.check(self.expected, Timestamp::now().as_secs())?;
            let found = claims.0.member("nonce");
            let is_ours =
                |nonce: &str| found.is_some_and(|found| found.as_text().as_deref() == Some(nonce));
            if nonce.is_none_or(is_ours) {
                Ok(())
            } else {
                Err(reasons::TOKEN_BINDING)
            }
        };
        self.verify(token, client, is_type, check)
            .await
            .map_err(|reason| match reason {
                Reason::KeysUnavailable => GrantProblem::Unavailable,
                reason => self.invalid(reason),
            })
    }

    pub(super) fn invalid(&self, reason: Reason) -> GrantProblem {
        let policy = self.name;
        let reason = reason.as_str();
        if self.warnings.admit() {
            tracing::warn!(%policy, reason, "the ID token of the identity provider can't be used");
        }
        GrantProblem::Invalid
    }

    /// True if the ID token lacks a claim for a requested scope. Many providers put only the user's
    /// id into the token (OpenID Connect Core, section 5.4).
    fn lacks_claims(&self, claims: &Value) -> bool {
        let claim = |scope| match scope {
            "openid" | "offline_access" => None,
            "profile" => Some("name"),
            "phone" => Some("phone_number"),
            // Entra and Google use URLs as API scopes, which have no claim.
            other if other.contains("://") => None,
            other => Some(other),
        };
        self.scopes
            .split(' ')
            .filter_map(claim)
            .any(|claim| claims.member(claim).is_none())
    }

    /// Fetches the user's claims from the UserInfo endpoint (OpenID Connect Core, section 5.3).
    async fn fetch_userinfo(
        &self,
        grant: &Grant,
        claims: &Value,
        client: Option<IpAddr>,
        is_refresh: bool,
    ) -> Option<Bytes> {
        let url = self.provider.endpoints()?.userinfo.clone()?;
        let token = grant.access_token.as_ref()?;
        let mut authorization = HeaderValue::try_from(format!("Bearer {token}")).ok()?;
        authorization.set_sensitive(true);

        let ask = || {
            let request = self
                .provider
                .request_with(url, Some(authorization), String::new());
            self.providers
                .send(request, client)
                .map(|response| response.ok().map(Arc::new))
        };

        // All requests with the old cookies get the same new token.
        let response = match self.refreshes.filter(|_| is_refresh) {
            Some(refreshes) => refreshes.ask_once(token, ask).await?,
            None => ask().await?,
        };
        let more = Value::from_json(response.body().clone())
            .ok()
            .filter(|_| response.status() == StatusCode::OK);

        // The subjects must match, or the claims could belong to another user (section 5.3.2).
        let subject = |claims: &Value| Some(claims.member("sub")?.to_text()?.into_owned());
        if more
            .as_ref()
            .and_then(subject)
            .is_none_or(|one| Some(one) != subject(claims))
        {
            let policy = self.name;
            let status = response.status().as_u16();
            tracing::warn!(
                %policy,
                status,
                "the identity provider does not return the user's claims"
            );
            return None;
        }
        // After the merge, `email_verified` of the ID token would vouch for this address.
        Some(without_unverified(more?).to_json().into())
    }
}
