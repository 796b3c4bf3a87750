//! Evaluates conditional requests against a stored response (RFC 9110, section 13).

use http::{HeaderMap, header};

use crate::date;

/// True if the request has a precondition against lost updates, which only the target can evaluate.
#[must_use]
pub fn has_write_precondition(request: &HeaderMap) -> bool {
    request.contains_key(header::IF_MATCH) || request.contains_key(header::IF_UNMODIFIED_SINCE)
}

/// True if the client already has this response and should get a 304. `If-None-Match` takes
/// precedence over `If-Modified-Since` (RFC 9110, section 13.2.2).
#[must_use]
pub fn is_unchanged(request: &HeaderMap, response: &HeaderMap) -> bool {
    let mut lines = request.get_all(header::IF_NONE_MATCH).iter().peekable();
    if lines.peek().is_some() {
        let stored_tag = response
            .get(header::ETAG)
            .map(|tag| strip_weak_prefix(tag.as_bytes()));
        return lines
            .flat_map(|line| split_etags(line.as_bytes()))
            .any(|tag| tag == b"*" || Some(strip_weak_prefix(tag)) == stored_tag);
    }

    let Some(since_s) = date::from_header(request, &header::IF_MODIFIED_SINCE) else {
        return false;
    };
    let changed_s = date::from_header(response, &header::LAST_MODIFIED)
        .or_else(|| date::from_header(response, &header::DATE));
    changed_s.is_some_and(|changed_s| changed_s <= since_s)
}

/// Strips `W/` from an ETag, for weak comparison (RFC 9110, section 8.8.3.2).
fn strip_weak_prefix(tag: &[u8]) -> &[u8] {
    tag.strip_prefix(b"W/").unwrap_or(tag)
}

/// Splits a list of ETags. A tag may contain commas.
fn split_etags(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut is_quoted = false;
    let members = line.split(move |byte| {
        is_quoted ^= *byte == b'"';
        *byte == b',' && !is_quoted
    });
    members
        .map(<[u8]>::trim_ascii)
        .filter(|tag| !tag.is_empty())
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    const OLD: &str = "Sun, 06 Nov 1994 08:49:37 GMT";
    const NEW: &str = "Mon, 07 Nov 1994 08:49:37 GMT";

    fn headers(lines: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers
                .try_append(*name, HeaderValue::from_static(value))
                .unwrap();
        }
        headers
    }

    #[test]
    fn tags_are_compared_without_their_strength() {
        let stored = headers(&[("etag", "W/\"a,b\""), ("last-modified", OLD)]);
        for (lines, want) in [
            (&[("if-none-match", "\"x\", \"a,b\"")][..], true),
            (
                &[("if-none-match", "\"x\""), ("if-none-match", "W/\"a,b\"")],
                true,
            ),
            (&[("if-none-match", "*")], true),
            (&[("if-none-match", "\"a\"")], false),
            (
                &[("if-none-match", "\"a\""), ("if-modified-since", NEW)],
                false,
            ),
            (&[], false),
        ] {
            assert_eq!(is_unchanged(&headers(lines), &stored), want, "{lines:?}");
        }

        let untagged = headers(&[("date", OLD)]);
        assert!(!is_unchanged(
            &headers(&[("if-none-match", "\"a\"")]),
            &untagged
        ));
    }

    #[test]
    fn the_time_of_the_last_change_is_the_time_of_the_response_if_unknown() {
        let since = headers(&[("if-modified-since", OLD)]);
        assert!(is_unchanged(
            &since,
            &headers(&[("last-modified", OLD), ("date", NEW)])
        ));
        assert!(!is_unchanged(&since, &headers(&[("last-modified", NEW)])));
        assert!(!is_unchanged(&since, &headers(&[("date", NEW)])));
        assert!(is_unchanged(
            &headers(&[("if-modified-since", NEW)]),
            &headers(&[("date", OLD)])
        ));
        assert!(!is_unchanged(
            &headers(&[("if-modified-since", "yesterday")]),
            &headers(&[("date", OLD)])
        ));
    }
}
