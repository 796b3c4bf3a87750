//! Helpers for the fuzz target `login`.

use http::{HeaderMap, HeaderValue, header};
use model::{Name, RotatingKey, cluster::Secret, rotating_key::KeyAlgorithm};
use policy::host::take_private_cookies;

use super::{
    cookies::{self, Cookies},
    seal::{Purpose, Sealer},
};

const HOST: &str = "shop.example";

/// Two values of a `Cookie` header.
#[derive(Debug)]
pub struct CookieHeaders {
    /// A session and other cookies, as a client sends them.
    pub with_session: Vec<u8>,
    /// Only the other cookies, as a target gets them.
    pub without_session: Vec<u8>,
}

/// Logins with a fixed key.
#[derive(Debug)]
pub struct Logins {
    sealer: Sealer,
    cookies: Cookies,
}

impl Logins {
    /// Creates the key.
    #[must_use]
    pub fn new() -> Option<Self> {
        let policy = Name::new("shop").ok()?;
        let value = Secret("5a".repeat(32));
        let cookies = Cookies::new(&policy, None);
        let key = RotatingKey {
            policy,
            algorithm: KeyAlgorithm::Session,
            value,
            used_from_s: 0,
        };
        Some(Self {
            sealer: Sealer::new([&key], "https://idp.example", "shop"),
            cookies,
        })
    }

    /// True if this `Cookie` header has a session that the gateway has encrypted.
    #[must_use]
    pub fn has_session(&self, cookies: &[u8]) -> bool {
        let session = headers(cookies).and_then(|headers| self.cookies.session.read(&headers));
        session.is_some_and(|session| self.sealer.open(Purpose::Session, HOST, &session).is_some())
    }

    /// True if the gateway has encrypted this state of a login.
    #[must_use]
    pub fn is_state(&self, state: &str) -> bool {
        self.sealer.derive_secrets(state).is_some()
            && self.sealer.open(Purpose::State, HOST, state).is_some()
    }

    /// Encrypts bytes as a login state.
    #[must_use]
    pub fn seal_state(&self, text: &[u8]) -> Option<String> {
        self.sealer.seal(Purpose::State, HOST, 1, text)
    }

    /// True if this state is also accepted for another purpose, or by another host.
    #[must_use]
    pub fn is_accepted_elsewhere(&self, state: &str) -> bool {
        [
            (Purpose::Session, HOST),
            (Purpose::Browser, HOST),
            (Purpose::State, "other.example"),
        ]
        .into_iter()
        .any(|(purpose, host)| self.sealer.open(purpose, host, state).is_some())
    }

    /// Returns a `Cookie` header with a session and these cookies, and one with these cookies
    /// alone.
    #[must_use]
    pub fn with_session(&self, others: &[u8]) -> Option<CookieHeaders> {
        let others = headers(others)?;
        let sealed = self.sealer.seal(Purpose::Session, HOST, 1, b"{}")?;
        let set = self.cookies.session.store(&sealed, 60, &HeaderMap::new())?;
        let session = set.first()?.as_bytes().split(|byte| *byte == b';').next()?;

        let others: Vec<&[u8]> = base::cookie::pairs(&others).collect();
        let with_session = [&[session], &others[..]].concat().join(&b"; "[..]);
        let is_hidden = |cookie: &&[u8]| {
            let separator = cookie.iter().find(|byte| matches!(byte, b'.' | b'='));
            cookie.is_empty() || (cookie.starts_with(b"__Host-auth-") && separator == Some(&b'.'))
        };
        let others: Vec<&[u8]> = others
            .into_iter()
            .filter(|cookie| !is_hidden(cookie))
            .collect();
        Some(CookieHeaders {
            with_session,
            without_session: others.join(&b"; "[..]),
        })
    }

    /// Returns the `Cookie` header that targets get, or an empty one if they get none.
    #[must_use]
    pub fn hide(cookies: &[u8]) -> Vec<u8> {
        let mut headers = headers(cookies).unwrap_or_default();
        take_private_cookies(&mut headers, &[cookies::PREFIX]);
        headers
            .get(header::COOKIE)
            .map(|left| left.as_bytes().to_vec())
            .unwrap_or_default()
    }
}

fn headers(cookies: &[u8]) -> Option<HeaderMap> {
    let value = HeaderValue::from_bytes(cookies).ok()?;
    Some(HeaderMap::from_iter([(header::COOKIE, value)]))
}
