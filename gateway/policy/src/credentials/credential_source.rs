//! The parts of a request that carry credentials, and the removal of lookalike headers and cookies.

use base::{cookie, percent};
use gateway_core::message::headers;
use http::{HeaderMap, HeaderName, HeaderValue, header};

use crate::Exchange;

pub use crate::declaration::source::{CredentialSource, Subprotocol};

/// Removes the other spellings of these headers, and all trailers with these names.
pub fn remove_header_lookalikes(exchange: &mut Exchange<'_>, names: &[HeaderName]) {
    let lookalikes: Vec<HeaderName> = headers::other_spellings(exchange.headers, names)
        .cloned()
        .collect();
    for name in lookalikes {
        exchange.headers.remove(name);
    }
    if let Some(body) = exchange.body {
        body.withhold_trailers(names);
    }
}

/// Removes the other spellings of these cookies.
pub fn remove_cookie_lookalikes(headers: &mut HeaderMap, names: &[&str]) {
    remove_cookies(headers, |pair| {
        let is_exact = names.iter().any(|name| cookie::value(pair, name).is_some());
        !is_exact && names.iter().any(|name| resembles_cookie(pair, name))
    });
}

/// True if some servers read this cookie as the cookie `name`. ASP.NET ignores case. PHP reads
/// `.` as `_`, and `a[]` as `a`. Older servers also decode the name.
fn resembles_cookie(pair: &[u8], name: &str) -> bool {
    let sent = pair
        .split(|byte| matches!(byte, b'=' | b'['))
        .next()
        .unwrap_or_default()
        .trim_ascii_end();
    // Decoding never makes a name longer.
    if sent.len() < name.len() {
        return false;
    }
    let Ok(sent) = std::str::from_utf8(sent) else {
        return false;
    };

    let decoded = String::from_utf8_lossy(&percent::decode_form(sent)).to_ascii_lowercase();
    headers::is_same_in_any_spelling(decoded, name.to_ascii_lowercase())
}

/// Removes the cookies for whose `name=value` the function returns `true`.
pub fn remove_cookies(headers: &mut HeaderMap, is_removed: impl Fn(&[u8]) -> bool) {
    if !cookie::pairs(headers).any(&is_removed) {
        return;
    }

    let remaining: Vec<&[u8]> = cookie::pairs(headers)
        .filter(|pair| !pair.is_empty() && !is_removed(pair))
        .collect();
    let line = remaining.join(&b"; "[..]);
    headers.remove(header::COOKIE);
    if !line.is_empty()
        && let Ok(line) = HeaderValue::from_maybe_shared(bytes::Bytes::from(line))
    {
        headers.insert(header::COOKIE, line);
    }
}
