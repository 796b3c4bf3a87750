//! Hides credentials in the records of requests. The access log, sinks, traces, taps, the audit log
//! and the list of failed requests all follow these rules (docs/design/statistics.md#redaction).

use std::borrow::Cow;

use http::{HeaderName, header};
use model::credential;

/// The placeholder for a redacted credential.
const HIDDEN: &str = "<hidden>";

/// True if the header holds a credential, judging by its name. `policy_headers` are the headers
/// from which policies read keys and tokens.
pub fn is_credential(name: &HeaderName, policy_headers: &[HeaderName]) -> bool {
    policy_headers.contains(name) || credential::is_credential(name.as_str())
}

/// True for an invalid host with user information, which may include a password.
pub(super) fn has_user(host: &str) -> bool {
    host.contains('@')
}

/// Returns a path without the values of its parameters, such as `;jsessionid=…`.
pub(super) fn path(path: &str) -> Cow<'_, str> {
    // `%3` covers the encoded semicolon in both cases: `%3B` and `%3b`.
    let bytes = path.as_bytes();
    let may_have_parameters = memchr::memchr2_iter(b';', b'%', bytes)
        .any(|at| matches!(bytes[at..], [b';', ..] | [b'%', b'3', ..]));
    if !may_have_parameters {
        return path.into();
    }
    path.split('/')
        .map(without_parameter_values)
        .collect::<Vec<_>>()
        .join("/")
        .into()
}

/// Cuts a path segment before the value of its first parameter: `a;id=7;v=1` becomes `a;id=`.
/// Encoded delimiters count too, because a target may decode them.
fn without_parameter_values(segment: &str) -> &str {
    let bytes = segment.as_bytes();
    if let Some(name_start) = skip_past(bytes, 0, b';', b"%3B")
        && let Some(value_start) = skip_past(bytes, name_start, b'=', b"%3D")
    {
        return &segment[..value_start];
    }
    segment
}

/// Returns the offset after the first delimiter from `start` on, in its plain or encoded form.
fn skip_past(bytes: &[u8], start: usize, plain: u8, encoded: &[u8]) -> Option<usize> {
    (start + 1..=bytes.len()).find(|&end| {
        let tail = &bytes[end.saturating_sub(encoded.len())..end];
        bytes[end - 1] == plain || tail.eq_ignore_ascii_case(encoded)
    })
}

/// Returns the value of a header without credentials. `is_credential` is the result of
/// [`is_credential()`] for its name.
pub(super) fn header<'v>(name: &HeaderName, value: &'v str, is_credential: bool) -> Cow<'v, str> {
    let scheme = value.split_once(' ').map_or("", |(scheme, _)| scheme);
    let has_auth_scheme =
        scheme.eq_ignore_ascii_case("basic") || scheme.eq_ignore_ascii_case("bearer");
    let is_host_with_user = name == header::HOST && has_user(value);
    if is_credential || has_auth_scheme || is_host_with_user {
        return HIDDEN.into();
    }

    let looks_like_url = value.trim_start_matches('<').starts_with('/') || value.contains("://");
    if looks_like_url || name == header::LOCATION || name == header::REFRESH {
        return urls(value).into();
    }
    value.into()
}

/// Returns URLs, separated by spaces, without user information, query and values of path
/// parameters.
pub fn urls(value: &str) -> String {
    // The fragment is left out like the query, because OAuth sends tokens in it.
    let (urls, query) = value.split_at(value.find(['?', '#']).unwrap_or(value.len()));
    let mut redacted = urls
        .split(' ')
        .map(redact_url)
        .collect::<Vec<_>>()
        .join(" ");
    if let Some(delimiter) = query.get(..1) {
        redacted.extend([delimiter, HIDDEN]);
    }
    redacted
}

/// Redacts the user information and the values of path parameters in one URL. This includes URLs
/// that are nested in its path, as in `https://proxy/https://user:password@host`.
fn redact_url(url: &str) -> String {
    let mut parts = url.split("://");
    let mut redacted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (authority, rest) = part.split_at(part.find('/').unwrap_or(part.len()));
        match authority.rsplit_once('@') {
            Some((_user, host)) => redacted.extend(["://", HIDDEN, "@", host, rest]),
            None => redacted.extend(["://", part]),
        }
    }
    path(&redacted).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_path_parameters_are_left_out() {
        for (sent, expected) in [
            ("/cart;jsessionid=hush", "/cart;jsessionid="),
            ("/a;x;id=hush;v=hush/b=1/;id=hush/", "/a;x;id=/b=1/;id=/"),
            ("/a%3bid%3Dhush/b%3Bid=hush", "/a%3bid%3D/b%3Bid="),
            ("/a=1;x//..;/%3", "/a=1;x//..;/%3"),
            ("/é;é=é", "/é;é="),
            ("/a%20b%%3Bid=hush", "/a%20b%%3Bid="),
            ("/a%20b=1%", "/a%20b=1%"),
        ] {
            assert_eq!(path(sent), expected);
        }
    }

    #[test]
    fn credentials_are_hidden_in_any_header() {
        let policy_headers = [HeaderName::from_static("x-badge")];
        for (name, value, shown) in [
            ("authorization", "anything", HIDDEN),
            ("set-cookie", "a=b", HIDDEN),
            ("x-other", "Bearer abc", HIDDEN),
            ("x-other", "basic abc", HIDDEN),
            ("x-other", "/a?b=hush", "/a?<hidden>"),
            ("from", "ana@a.example", "ana@a.example"),
            ("x-badge", "abc", HIDDEN),
            ("sec-websocket-protocol", "chat, abc", HIDDEN),
            ("host", "ana:hush@a.example", HIDDEN),
            (
                "referer",
                "https://a.example/b?code=1",
                "https://a.example/b?<hidden>",
            ),
            (
                "referer",
                "https://ana:hush@a.example/@b;id=hush",
                "https://<hidden>@a.example/@b;id=",
            ),
            (
                "location",
                "/get/ftp://ana:hush@b.example/c",
                "/get/ftp://<hidden>@b.example/c",
            ),
            (
                "location",
                "http://a/ftp://ana:hush@b.example",
                "http://a/ftp://<hidden>@b.example",
            ),
            ("location", "done#access_token=1", "done#<hidden>"),
            (
                "location",
                "cart;jsessionid=hush?a=1",
                "cart;jsessionid=?<hidden>",
            ),
            ("refresh", "0;url=/x?token=hush", "0;url=/x?<hidden>"),
            ("refresh", "5", "5"),
            ("link", "</a;id=hush/b>; rel=next", "</a;id=/b>; rel=next"),
            ("sec-ch-ua-mobile", "?0", "?0"),
            ("accept", "text/html;q=1", "text/html;q=1"),
        ] {
            let name = HeaderName::from_static(name);
            assert_eq!(
                header(&name, value, is_credential(&name, &policy_headers)),
                shown
            );
        }
    }
}
