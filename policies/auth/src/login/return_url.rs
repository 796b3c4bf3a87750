//! The page to which a person returns after a login. Providers limit the length of `state`, so a
//! long URL waits in cookies, and the state has only its digest.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use http::{HeaderMap, HeaderValue};
use policy::{Exchange, Refusal, Verdict};
use serde::{Deserialize, Serialize};

use super::{cookies::SplitCookie, page, redirect, respond};
use crate::token;

/// The maximum length of a path and query in the state, in bytes.
const STATE_BYTES_MAX: usize = 1_024;

/// A return URL, as the state of a login has it.
#[derive(Serialize, Deserialize)]
pub(super) struct ReturnUrl {
    /// The path and the query. For a long URL, only the path or `/`.
    pub(super) short: String,
    /// The digest of a long URL. Other tabs and other hosts of the domain can overwrite the
    /// cookies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    digest: Option<String>,
}

/// Returns the path and the query of a request, for a link or a redirect.
pub(super) fn requested(exchange: &Exchange<'_>) -> String {
    // Browsers read a leading `//` as another host. The `/.` prefix prevents this open redirect.
    let dot = if exchange.path.starts_with("//") {
        "/."
    } else {
        ""
    };
    match &exchange.query {
        Some(query) => format!("{dot}{}?{query}", exchange.path),
        None => format!("{dot}{}", exchange.path),
    }
}

impl ReturnUrl {
    /// Returns the value for the state, and the `Set-Cookie` headers that store a long URL.
    pub(super) fn new(
        url: String,
        cookie: &SplitCookie,
        lifetime_s: u64,
    ) -> (Self, Vec<HeaderValue>) {
        if url.len() <= STATE_BYTES_MAX {
            let return_url = Self {
                short: url,
                digest: None,
            };
            return (return_url, Vec::new());
        }

        let path = url
            .split('?')
            .next()
            .filter(|path| path.len() <= STATE_BYTES_MAX)
            .unwrap_or("/");
        let cookies = cookie.store(&URL_SAFE_NO_PAD.encode(&url), lifetime_s, &HeaderMap::new());
        let return_url = Self {
            short: path.to_owned(),
            digest: Some(digest(&url)),
        };
        (return_url, cookies.unwrap_or_default())
    }

    /// Redirects to the URL after a login, and sets these cookies. If a long URL is lost, a page
    /// says so.
    pub(super) fn follow(
        &self,
        cookie: &SplitCookie,
        headers: &HeaderMap,
        mut cookies: Vec<HeaderValue>,
    ) -> Result<Verdict, Refusal> {
        let Some(expected) = &self.digest else {
            return redirect(&self.short, cookies);
        };

        let stored = cookie
            .read(headers)
            .and_then(|text| String::from_utf8(URL_SAFE_NO_PAD.decode(text).ok()?).ok());
        let Some(url) = stored.filter(|url| digest(url) == *expected) else {
            return Ok(respond(page::link_lost(&self.short), cookies));
        };

        cookies.extend(cookie.remove(headers));
        redirect(&url, cookies)
    }
}

fn digest(url: &str) -> String {
    URL_SAFE_NO_PAD.encode(token::digest(url))
}
