//! Starts a login: redirects to the provider, with the login encrypted in the `state` parameter.

use std::sync::Arc;

use aws_lc_rs::digest;
use base::percent;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use http::HeaderValue;
use policy::{Exchange, Refusal, Verdict};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    Login, SessionProblem, page, random_id,
    return_url::{self, ReturnUrl},
    seal::Purpose,
    site::Site,
    with_cookies,
};
use crate::{provider::Endpoints, reasons};

const FIRST_ATTEMPT: u8 = 1;
/// The maximum number of attempts, and of successful logins of a browser, within
/// [`ATTEMPT_WINDOW_S`].
const ATTEMPTS_MAX: u8 = 3;
/// The window in which attempts and logins are counted, in seconds.
const ATTEMPT_WINDOW_S: u64 = 60;
/// How long a login may take, in seconds.
const LOGIN_S_MAX: u64 = 3_600;

/// A login in progress. The provider returns it to the gateway.
#[derive(Serialize, Deserialize)]
pub(super) struct State {
    /// The id of the browser in which the login has begun.
    browser: String,
    /// The page to which the person returns.
    pub(super) to: ReturnUrl,
    /// When the login has begun, in seconds since the Unix epoch.
    since_s: u64,
    /// The number of consecutive redirects to the provider.
    attempt: u8,
}

/// The per-browser login cookie, which all tabs share.
#[derive(Serialize, Deserialize)]
struct Browser {
    id: String,
    /// The start of the counting window, in seconds since the Unix epoch.
    since_s: u64,
    /// The number of successful logins since then.
    logins: u8,
}

impl Login {
    /// Redirects a page request without a valid session to the provider. If the browser has just
    /// logged in several times, shows an error page instead to break the loop.
    pub(super) fn ask_to_log_in(
        self: &Arc<Self>,
        exchange: &mut Exchange<'_>,
        problem: SessionProblem,
    ) -> Result<Verdict, Refusal> {
        if Site::new(exchange).is_some_and(|site| self.cookies.session_scope(&site.host).is_none())
        {
            return Err(page::outside_domain());
        }

        let to = return_url::requested(exchange);
        if let Some(browser) = self.browser(exchange)
            && browser.logins >= ATTEMPTS_MAX
            && exchange.now.as_secs().saturating_sub(browser.since_s) < ATTEMPT_WINDOW_S
        {
            let policy = self.identity.name();
            tracing::warn!(
                %policy,
                ?problem,
                "a browser logs in again and again: its session does not count"
            );
            return Err(page::looping(Some(problem), &to));
        }

        let (to, cookies) = ReturnUrl::new(to, &self.cookies.return_url, LOGIN_S_MAX);
        self.start(exchange, to, cookies, FIRST_ATTEMPT)
    }

    /// Recovers from a callback that belongs to another browser or has a used code: continues with
    /// the session from another tab, or starts another attempt.
    pub(super) fn resume(
        self: &Arc<Self>,
        exchange: &mut Exchange<'_>,
        state: State,
    ) -> Result<Verdict, Refusal> {
        if self.read_session(exchange).is_ok() {
            return state.to.follow(
                &self.cookies.return_url,
                exchange.private_cookies(),
                Vec::new(),
            );
        }

        let is_recent = exchange.now.as_secs().saturating_sub(state.since_s) < ATTEMPT_WINDOW_S;
        let attempt = if is_recent {
            state.attempt.saturating_add(1)
        } else {
            FIRST_ATTEMPT
        };
        if attempt > ATTEMPTS_MAX {
            return Err(page::looping(None, &state.to.short));
        }
        self.start(exchange, state.to, Vec::new(), attempt)
    }

    /// Sends a person to the provider (OpenID Connect Core, section 3.1.2.1), and sets these
    /// cookies.
    fn start(
        self: &Arc<Self>,
        exchange: &mut Exchange<'_>,
        to: ReturnUrl,
        mut cookies: Vec<HeaderValue>,
        attempt: u8,
    ) -> Result<Verdict, Refusal> {
        self.with_endpoints(exchange, move |login, exchange, endpoints| {
            let now_s = exchange.now.as_secs();
            let site = Site::new(exchange).ok_or_else(page::unavailable)?;
            let returning = login.browser(exchange);
            let is_new_browser = returning.is_none();
            let browser = returning.unwrap_or_else(|| Browser {
                id: random_id(),
                since_s: now_s,
                logins: 0,
            });

            let state = State {
                browser: browser.id.clone(),
                to,
                since_s: now_s,
                attempt,
            };
            let url = login
                .authorization_url(endpoints, &site, now_s, &state)
                .ok_or_else(page::unavailable)?;
            if is_new_browser {
                cookies.extend(login.browser_cookie(&site, now_s, &browser));
            }

            let redirect = page::redirect(&url).ok_or_else(page::unavailable)?;
            let response = with_cookies(redirect, cookies);
            Ok(Verdict::Deny(reasons::SESSION_MISSING, response))
        })
    }

    /// Returns the URL of the provider's login page, with a PKCE challenge (RFC 7636, section 4.3).
    /// Returns `None` if the session key or the endpoint is not available.
    fn authorization_url(
        &self,
        endpoints: &Endpoints,
        site: &Site,
        now_s: u64,
        state: &State,
    ) -> Option<String> {
        let state = self.seal(Purpose::State, site, now_s, state)?;
        let proofs = self.sealer.derive_secrets(&state)?;
        let endpoint = endpoints.authorization.as_ref()?;

        let verifier_digest = digest::digest(&digest::SHA256, proofs.verifier.as_bytes());
        Some(format!(
            "{endpoint}{separator}response_type=code&client_id={client_id}\
             &redirect_uri={redirect_uri}&scope={scope}&state={state}&nonce={nonce}\
             &code_challenge={challenge}&code_challenge_method=S256{parameters}",
            separator = if endpoint.contains('?') { '&' } else { '?' },
            client_id = percent::encode_component(&self.client_id),
            redirect_uri = percent::encode_component(&self.callback_url(site)),
            scope = percent::encode_component(&self.scopes),
            nonce = proofs.nonce,
            challenge = URL_SAFE_NO_PAD.encode(verifier_digest),
            parameters = self.parameters,
        ))
    }

    /// Returns the redirect URI.
    pub(super) fn callback_url(&self, site: &Site) -> String {
        format!("{}/.auth/{}/callback", site.origin, self.identity.name())
    }

    /// Reads the state of a login.
    pub(super) fn open_state(&self, exchange: &Exchange<'_>, sealed: &str) -> Option<State> {
        self.open(Purpose::State, exchange, sealed)
    }

    /// True if the login was started by this browser and has not expired.
    pub(super) fn is_from_this_browser(&self, exchange: &Exchange<'_>, state: &State) -> bool {
        exchange.now.as_secs().saturating_sub(state.since_s) <= LOGIN_S_MAX
            && self
                .browser(exchange)
                .is_some_and(|browser| browser.id == state.browser)
    }

    /// Counts a successful login of this browser. Returns the cookie with the number.
    pub(super) fn count_login(&self, exchange: &Exchange<'_>) -> Option<HeaderValue> {
        let now_s = exchange.now.as_secs();
        let site = Site::new(exchange)?;
        let mut browser = self.browser(exchange)?;
        if now_s.saturating_sub(browser.since_s) >= ATTEMPT_WINDOW_S {
            browser.since_s = now_s;
            browser.logins = 0;
        }
        browser.logins = browser.logins.saturating_add(1);
        self.browser_cookie(&site, now_s, &browser)
    }

    fn browser(&self, exchange: &Exchange<'_>) -> Option<Browser> {
        let sealed = self.cookies.browser(exchange.private_cookies())?;
        self.open(Purpose::Browser, exchange, sealed)
    }

    fn browser_cookie(&self, site: &Site, now_s: u64, browser: &Browser) -> Option<HeaderValue> {
        let sealed = self.seal(Purpose::Browser, site, now_s, browser)?;
        self.cookies.store_browser(&sealed, LOGIN_S_MAX)
    }

    fn seal(
        &self,
        purpose: Purpose,
        site: &Site,
        now_s: u64,
        value: &impl Serialize,
    ) -> Option<String> {
        let json = serde_json::to_vec(value).ok()?;
        self.sealer.seal(purpose, &site.host, now_s, &json)
    }

    fn open<T: DeserializeOwned>(
        &self,
        purpose: Purpose,
        exchange: &Exchange<'_>,
        sealed: &str,
    ) -> Option<T> {
        let site = Site::new(exchange)?;
        let json = self.sealer.open(purpose, &site.host, sealed)?;
        serde_json::from_slice(&json).ok()
    }
}
