//! Login cookies. The `__Host-` prefix makes browsers bind them to a single host.

use base::cookie;
use http::{HeaderMap, HeaderValue};
use model::Name;
use policy::credential_source::CredentialSource;

/// The names of all cookies of logins begin with this.
pub(super) const PREFIX: &str = "__Host-auth-";
/// The maximum number of cookies for one session.
const PARTS_MAX: usize = 3;
/// The maximum size of a cookie's name and value. Browsers accept 4,096 bytes with attributes.
const COOKIE_BYTES_MAX: usize = 4_000;

/// The names of a policy's cookies.
#[derive(Debug)]
pub(super) struct Cookies {
    /// The cookies across which the session is split.
    session: [Box<str>; PARTS_MAX],
    /// The cookie that tracks logins in progress.
    browser: Box<str>,
}

impl Cookies {
    pub(super) fn new(policy: &Name) -> Self {
        let name = |end: &str| format!("{PREFIX}{policy}.{end}").into();
        Self { session: ["1", "2", "3"].map(name), browser: name("login") }
    }

    /// Returns the credential source for the session cookie.
    pub(super) fn source(&self) -> CredentialSource {
        CredentialSource::Cookie(self.session[0].clone())
    }

    /// Returns the encrypted session of a request.
    pub(super) fn session(&self, headers: &HeaderMap) -> Option<String> {
        // The first character is the number of parts. Extra cookies may be left from an older
        // session.
        let (count, first) = value(headers, &self.session[0])?.split_at_checked(1)?;
        let others = self.session.get(1..count.parse().ok()?)?;
        let mut sealed = first.to_owned();
        for name in others {
            sealed.push_str(value(headers, name)?);
        }
        Some(sealed)
    }

    /// Returns the `Set-Cookie` headers that store an encrypted session for this time, or `None` if it is
    /// too large. `headers` belong to the request.
    pub(super) fn store_session(
        &self,
        sealed: &str,
        lifetime_s: u64,
        headers: &HeaderMap,
    ) -> Option<Vec<HeaderValue>> {
        let part_bytes =
            COOKIE_BYTES_MAX.checked_sub(self.session[0].len() + 2).filter(|bytes| *bytes > 0)?;
        // All characters are ASCII.
        let parts: Vec<&str> =
            sealed.as_bytes().chunks(part_bytes).filter_map(|part| std::str::from_utf8(part).ok()).collect();
        let unused = self.session.get(parts.len()..)?;
        let mut cookies = Vec::with_capacity(self.session.len());
        for (at, (name, part)) in self.session.iter().zip(&parts).enumerate() {
            let count = if at == 0 { parts.len().to_string() } else { String::new() };
            cookies.push(set(name, &format!("{count}{part}"), lifetime_s)?);
        }
        cookies.extend(removals(unused.iter(), headers));
        Some(cookies)
    }

    /// Returns the encrypted cookie for logins in progress.
    pub(super) fn browser<'h>(&self, headers: &'h HeaderMap) -> Option<&'h str> {
        value(headers, &self.browser)
    }

    /// Returns the `Set-Cookie` header for logins in progress.
    pub(super) fn store_browser(&self, sealed: &str, lifetime_s: u64) -> Option<HeaderValue> {
        set(&self.browser, sealed, lifetime_s)
    }

    /// Returns the `Set-Cookie` headers that remove all cookies of the policy.
    pub(super) fn remove(&self, headers: &HeaderMap) -> Vec<HeaderValue> {
        removals(self.session.iter().chain([&self.browser]), headers).collect()
    }
}

fn value<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    let value = cookie::get(headers, name)?;
    std::str::from_utf8(value).ok()
}

fn set(name: &str, value: &str, lifetime_s: u64) -> Option<HeaderValue> {
    let cookie = format!("{name}={value}; Path=/; Secure; HttpOnly; SameSite=Lax; Max-Age={lifetime_s}");
    let mut cookie = HeaderValue::try_from(cookie).ok()?;
    cookie.set_sensitive(true);
    Some(cookie)
}

/// Returns the `Set-Cookie` headers that remove these cookies, if the browser has them.
fn removals<'c>(
    names: impl Iterator<Item = &'c Box<str>>,
    headers: &HeaderMap,
) -> impl Iterator<Item = HeaderValue> {
    names.filter(|name| value(headers, name).is_some()).filter_map(|name| set(name, "", 0))
}
