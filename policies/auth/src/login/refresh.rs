//! Refreshes the tokens of sessions (OpenID Connect Core, section 12).
//!
//! A new ID token replaces all claims, except those from a UserInfo endpoint that fails this time.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use base::clock::Timestamp;
use bytes::Bytes;
use futures::FutureExt;
use http::{Response, header};
use model::Revocation;
use policy::{
    Exchange, Refusal, Verdict,
    caller::{AccessToken, token_group},
};

use super::{
    Login, OpenSession, Renewal, SessionProblem, page, return_url,
    session::{Grant, Session},
    tokens::GrantProblem,
};
use crate::{
    provider::{
        grant_error::{error_code, is_refusal},
        refresh::{self, Answer, Answers, ReceivedAt, TokenRefresh},
    },
    token,
};

/// The backoff after a provider could not be reached, in seconds. Valid tokens stay in use.
const BACKOFF_S: u64 = 10;

/// The refreshes of a policy.
pub(super) struct Refreshes {
    /// Cached responses for requests that still carry the old cookies. Many providers end the
    /// session if a refresh token is reused.
    answers: Answers,
    /// The end of the backoff, in seconds since the Unix epoch.
    backoff_until_s: AtomicU64,
    /// True if tokens are never refreshed. A refresh token may be single-use, so a refresh is only
    /// safe if the browser gets the new token.
    is_off: bool,
}

impl fmt::Debug for Refreshes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Refreshes(…)")
    }
}

impl Refreshes {
    pub(super) fn new(is_off: bool) -> Self {
        Self {
            answers: refresh::answers(),
            backoff_until_s: AtomicU64::new(0),
            is_off,
        }
    }

    /// Queries the provider about a refreshed access token, once for all concurrent requests.
    pub(super) fn ask_once<F>(&self, access_token: &str, ask: impl FnOnce() -> F) -> Answer
    where
        F: Future<Output = Option<Arc<Response<Bytes>>>> + Send + 'static,
    {
        refresh::ask_once(&self.answers, token::digest(access_token), ask)
    }
}

impl Login {
    /// Refreshes the tokens of a session, and then decides about the request. `renewal` applies if
    /// the session gets no new tokens.
    pub(super) fn refresh(
        self: &Arc<Self>,
        exchange: &mut Exchange<'_>,
        open: OpenSession,
        renewal: Renewal,
    ) -> Result<Verdict, Refusal> {
        if self.was_refused(exchange, &open) {
            return self.decide_without_session(exchange, SessionProblem::Ended);
        }
        if self.refreshes.is_off {
            return self.admit(exchange, open, renewal);
        }
        if self.refreshes.backoff_until_s.load(Relaxed) > exchange.now.as_secs() {
            return self.admit_without_provider(exchange, open, renewal);
        }

        self.with_endpoints(exchange, move |login, exchange, endpoints| {
            if endpoints.token.is_none() {
                return login.admit_without_provider(exchange, open, renewal);
            }
            login.refresh_session(exchange, open, renewal)
        })
    }

    /// True if the provider has refused this refresh token, or a newer token of the same session.
    fn was_refused(&self, exchange: &Exchange<'_>, open: &OpenSession) -> bool {
        let issuer = &self.expected.issuer;
        let mut token = AccessToken::new(open.caller.claims.clone(), issuer);
        token.groups = Box::new([token_group(issuer, &open.session.refresh_tokens())]);
        token.issued_at = Timestamp::from_secs(open.session.refresh_due_s());
        exchange.directory.is_revoked(&token)
    }

    fn refresh_session(
        self: &Arc<Self>,
        exchange: &mut Exchange<'_>,
        open: OpenSession,
        renewal: Renewal,
    ) -> Result<Verdict, Refusal> {
        let tokens = open.session.tokens.as_ref();
        let refreshable =
            tokens.and_then(|tokens| Some((tokens.refresh.clone()?, tokens.expires_s)));
        let Some((token, expires_s)) = refreshable else {
            return self.admit_without_provider(exchange, open, renewal);
        };

        let asked_s = exchange.now.as_secs();
        let source = &self.provider.source;
        let refresh = TokenRefresh::new(source, &self.credentials, token, expires_s, asked_s);
        let id = refresh.id();
        let client = exchange.client.single();
        let answer = refresh::get_or_ask(&self.refreshes.answers, id, || {
            self.refresh_or_revoke(refresh, &open.session, asked_s)
        });

        let login = self.clone();
        Ok(Verdict::wait(async move {
            let response = answer.await;
            let granted_s = response
                .as_ref()
                .and_then(|response| response.extensions().get::<ReceivedAt>())
                .map_or(asked_s, |received_at| received_at.0);
            let grant = login
                .party()
                .read_tokens(response.as_deref(), None, client)
                .await;
            move |exchange: &mut Exchange<'_>| match grant {
                Ok(grant) => login.admit_refreshed(exchange, open, grant, granted_s, asked_s),
                // The provider has ended the session, for example because the person was blocked.
                Err(GrantProblem::Ended) => {
                    login.decide_without_session(exchange, SessionProblem::Ended)
                }
                // The provider is reachable, so don't back off. This session retries when the
                // cached response expires.
                Err(GrantProblem::Invalid) => login.admit_without_provider(exchange, open, renewal),
                Err(GrantProblem::Unavailable) => {
                    login.refreshes.answers.invalidate(&id);
                    let until_s = exchange.now.as_secs() + BACKOFF_S;
                    login.refreshes.backoff_until_s.store(until_s, Relaxed);
                    login.admit_without_provider(exchange, open, renewal)
                }
            }
        }))
    }

    /// Asks for new tokens. A refusal revokes these cookies and all older cookies of the session,
    /// which would otherwise pass again while the provider is down.
    ///
    /// Newer cookies stay valid: providers also refuse a token that a refresh has replaced.
    fn refresh_or_revoke(&self, refresh: TokenRefresh, session: &Session, now_s: u64) -> Answer {
        let revocation = Revocation {
            issued_before_s: session.refresh_due_s().saturating_add(1),
            ..self.revocation(session.refresh_tokens(), now_s)
        };
        let policy = self.identity.name().clone();
        let providers = self.providers.clone();
        let answer = async move {
            let response = providers.refresh(refresh).await?;
            if !is_refusal(&response) {
                return Some(response);
            }

            let status = response.status().as_u16();
            let error = error_code(&response);
            tracing::info!(
                %policy,
                status,
                error,
                "a session has ended: the identity provider refuses its refresh token"
            );
            // A refusal without a code may be from a proxy, so it must not last.
            if !error.is_empty() {
                // The request is refused even if the cluster can't store the revocation.
                providers.revoke(revocation).await;
            }
            Some(response)
        };
        answer.boxed().shared()
    }

    /// Decides about a request with new tokens. `granted_s` is before the request's `asked_s` if
    /// the grant is from the cache.
    fn admit_refreshed(
        self: &Arc<Self>,
        exchange: &mut Exchange<'_>,
        open: OpenSession,
        grant: Grant,
        granted_s: u64,
        asked_s: u64,
    ) -> Result<Verdict, Refusal> {
        let OpenSession {
            mut session,
            caller: previous,
        } = open;
        let previous_due_s = session.refresh_due_s();
        session.refresh(grant, &self.rules, granted_s);

        // The ID token must be for the same person (OpenID Connect Core, section 12.2).
        let caller = session
            .caller(&self.expected.issuer, &self.client_id)
            .filter(|caller| is_same_person(&previous.claims, &caller.claims));
        let Some(caller) = caller else {
            return self.decide_without_session(exchange, SessionProblem::Ended);
        };

        // A cached access token can have expired. Each further refresh must be due later than the
        // one before, so the chain ends.
        let is_cached = granted_s < asked_s;
        let has_expired = session.lacks_token(&self.rules, exchange.now.as_secs());
        let is_due = session.needs_refresh(asked_s) && session.refresh_due_s() > previous_due_s;
        let open = OpenSession { session, caller };
        if is_cached && has_expired && is_due {
            return self.refresh(exchange, open, Renewal::Now);
        }
        self.admit(exchange, open, Renewal::Now)
    }

    /// Decides about a request while the provider can't be reached: a valid token stays in use.
    fn admit_without_provider(
        &self,
        exchange: &mut Exchange<'_>,
        mut open: OpenSession,
        renewal: Renewal,
    ) -> Result<Verdict, Refusal> {
        let now_s = exchange.now.as_secs();
        if !open.session.lacks_token(&self.rules, now_s) {
            return self.admit(exchange, open, renewal);
        }

        let mut refusal = page::unavailable();
        // The refresh token in the browser's cookies is spent, so the browser needs the new one.
        if renewal == Renewal::Now {
            let retry_url = return_url::requested(exchange);
            for cookie in self.store(exchange, &mut open.session, &retry_url)? {
                refusal.headers.push((header::SET_COOKIE, cookie));
            }
        }
        Err(refusal)
    }
}

fn is_same_person(before: &expression::Value, after: &expression::Value) -> bool {
    let subject = |claims: &expression::Value| Some(claims.member("sub")?.to_text()?.into_owned());
    subject(before) == subject(after)
}
