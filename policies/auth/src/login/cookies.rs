//! Login cookies. The `__Host-` prefix makes browsers bind a cookie to a single host. A cookie with
//! a domain or a path can only have the prefix `__Secure-`.

use base::cookie;
use http::{HeaderMap, HeaderValue};
use model::Name;
use policy::credential_source::CredentialSource;

/// The names of cookies for a whole host begin with this.
pub(super) const PREFIX: &str = "__Host-auth-";
/// The names of all other cookies of logins begin with this.
pub(super) const SCOPED_PREFIX: &str = "__Secure-auth-";
/// The attribute of a cookie for a whole host.
const WHOLE_HOST: &str = "Path=/";
/// The maximum number of cookies for one value.
const PARTS_MAX: usize = 3;
/// The maximum size of a cookie's name, value and scope. Browsers accept 4,096 bytes with all
/// attributes.
const COOKIE_BYTES_MAX: usize = 4_006;

/// A policy's cookies.
#[derive(Debug)]
pub(super) struct Cookies {
    /// The encrypted session.
    pub(super) session: SplitCookie,
    /// A return URL that is too long for the state of a login. Only the callback gets it.
    pub(super) return_url: SplitCookie,
    /// The cookie that tracks logins in progress.
    browser: Box<str>,
    /// The domain whose hosts share the session, with a leading dot.
    domain: Option<Box<str>>,
}

/// A value that is split across the cookies `NAME.1`, `NAME.2` and so on. The first cookie begins
/// with the number of parts: `abcdef` in two parts is `NAME.1=2abc; NAME.2=def`.
#[derive(Debug)]
pub(super) struct SplitCookie {
    names: [Box<str>; PARTS_MAX],
    /// The attributes `Path` and `Domain`.
    scope: String,
}

impl Cookies {
    pub(super) fn new(policy: &Name, domain: Option<&str>) -> Self {
        let session = match domain {
            None => SplitCookie::new(&format!("{PREFIX}{policy}"), WHOLE_HOST.to_owned()),
            // The name has the domain, so that the cookies of an earlier domain can't hide the new
            // ones.
            Some(domain) => SplitCookie::new(
                &format!("{SCOPED_PREFIX}{policy}.{domain}"),
                format!("Path=/; Domain={domain}"),
            ),
        };
        Self {
            session,
            return_url: SplitCookie::new(
                &format!("{SCOPED_PREFIX}{policy}.url"),
                format!("Path=/.auth/{policy}/callback"),
            ),
            browser: format!("{PREFIX}{policy}.login").into(),
            domain: domain.map(|domain| format!(".{domain}").into()),
        }
    }

    /// Returns the credential source for the session cookie.
    pub(super) fn source(&self) -> CredentialSource {
        CredentialSource::Cookie(self.session.names[0].clone())
    }

    /// Returns the host or domain for which the sessions of this host are encrypted, or `None` if
    /// the host is outside the domain.
    pub(super) fn session_scope<'s>(&'s self, host: &'s str) -> Option<&'s str> {
        let Some(domain) = self.domain.as_deref() else {
            return Some(host);
        };
        let is_subdomain = host.ends_with(domain);
        let is_apex = domain.strip_prefix('.') == Some(host);
        (is_subdomain || is_apex).then_some(domain)
    }

    /// Returns the encrypted cookie for logins in progress.
    pub(super) fn browser<'h>(&self, headers: &'h HeaderMap) -> Option<&'h str> {
        read_cookie(headers, &self.browser)
    }

    /// Returns the `Set-Cookie` header for logins in progress.
    pub(super) fn store_browser(&self, sealed: &str, lifetime_s: u64) -> Option<HeaderValue> {
        set_cookie(&self.browser, sealed, WHOLE_HOST, lifetime_s)
    }

    /// Returns the `Set-Cookie` headers for a logout.
    pub(super) fn remove(&self, headers: &HeaderMap) -> Vec<HeaderValue> {
        let mut cookies = self.session.remove(headers);
        if self.browser(headers).is_some() {
            cookies.extend(expire_cookie(&self.browser, WHOLE_HOST));
        }
        cookies
    }
}

impl SplitCookie {
    fn new(name: &str, scope: String) -> Self {
        Self {
            names: [1, 2, 3].map(|part| format!("{name}.{part}").into()),
            scope,
        }
    }

    /// Returns the value in a request.
    pub(super) fn read(&self, headers: &HeaderMap) -> Option<String> {
        // The first character is the number of parts. Extra cookies may be left from an older
        // value.
        let (count, first) = read_cookie(headers, &self.names[0])?.split_at_checked(1)?;
        let others = self.names.get(1..count.parse().ok()?)?;
        let mut text = first.to_owned();
        for name in others {
            text.push_str(read_cookie(headers, name)?);
        }
        Some(text)
    }

    /// Returns the `Set-Cookie` headers that store a value in base64 for this time, or `None` if it
    /// is too large. `headers` belong to the request.
    pub(super) fn store(
        &self,
        text: &str,
        lifetime_s: u64,
        headers: &HeaderMap,
    ) -> Option<Vec<HeaderValue>> {
        // Two more bytes are for `=` and the number of parts.
        let overhead = self.names[0].len() + self.scope.len() + 2;
        let part_bytes = COOKIE_BYTES_MAX
            .checked_sub(overhead)
            .filter(|bytes| *bytes > 0)?;

        // All characters are ASCII.
        let parts: Vec<&str> = text
            .as_bytes()
            .chunks(part_bytes)
            .filter_map(|part| std::str::from_utf8(part).ok())
            .collect();
        // Fails if there are more parts than names.
        let unused = self.names.get(parts.len()..)?;

        let mut cookies = Vec::with_capacity(PARTS_MAX);
        for (index, (name, part)) in self.names.iter().zip(&parts).enumerate() {
            let count = if index == 0 {
                parts.len().to_string()
            } else {
                String::new()
            };
            let cookie = set_cookie(name, &format!("{count}{part}"), &self.scope, lifetime_s)?;
            cookies.push(cookie);
        }
        cookies.extend(self.removals(unused, headers));
        Some(cookies)
    }

    /// Returns the `Set-Cookie` headers that remove the value.
    pub(super) fn remove(&self, headers: &HeaderMap) -> Vec<HeaderValue> {
        self.removals(&self.names, headers)
    }

    /// Returns the `Set-Cookie` headers that remove these cookies, if the browser has them.
    fn removals(&self, names: &[Box<str>], headers: &HeaderMap) -> Vec<HeaderValue> {
        names
            .iter()
            .filter(|name| read_cookie(headers, name).is_some())
            .filter_map(|name| expire_cookie(name, &self.scope))
            .collect()
    }
}

fn read_cookie<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    let value = cookie::get(headers, name)?;
    std::str::from_utf8(value).ok()
}

/// Returns the value of a `Set-Cookie` header that makes the browser delete the cookie.
fn expire_cookie(name: &str, scope: &str) -> Option<HeaderValue> {
    set_cookie(name, "", scope, 0)
}

/// Returns the value of a `Set-Cookie` header.
fn set_cookie(name: &str, value: &str, scope: &str, lifetime_s: u64) -> Option<HeaderValue> {
    let cookie =
        format!("{name}={value}; {scope}; Secure; HttpOnly; SameSite=Lax; Max-Age={lifetime_s}");
    let mut cookie = base::header_value::from_text(cookie).ok()?;
    cookie.set_sensitive(true);
    Some(cookie)
}
