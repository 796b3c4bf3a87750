//! Revalidation: asks the target whether a stored response is still valid, and merges its answer
//! into the stored head (RFC 9111, section 4.3).

use http::{HeaderMap, HeaderName, HeaderValue, header};

/// Caps the number of stored header names, because each 304 can add new ones.
const NAMES_MAX: usize = 1_000;

/// Headers that a 304 must not update in the stored response (RFC 9111, section 3.2).
const NOT_UPDATED: [HeaderName; 3] = [
    header::CONTENT_LENGTH,
    header::CONTENT_ENCODING,
    header::CONTENT_RANGE,
];
/// The client's conditional and range headers, which the cache evaluates itself.
const CONDITIONAL_HEADERS: [HeaderName; 4] = [
    header::IF_NONE_MATCH,
    header::IF_MODIFIED_SINCE,
    header::IF_RANGE,
    header::RANGE,
];

/// True for a conditional or range request.
#[must_use]
pub fn has_conditions(request: &HeaderMap) -> bool {
    CONDITIONAL_HEADERS
        .iter()
        .any(|name| request.contains_key(name))
}

/// Removes the conditional and range headers, so that the target sends the full response.
pub fn remove_conditions(request: &mut HeaderMap) {
    for name in &CONDITIONAL_HEADERS {
        request.remove(name);
    }
}

/// Makes the request conditional, using the validators of the stored response.
pub fn add_validators(request: &mut HeaderMap, stored: &HeaderMap) {
    remove_conditions(request);
    if let Some(tag) = stored.get(header::ETAG) {
        request.insert(header::IF_NONE_MATCH, tag.clone());
    }
    if let Some(date) = stored.get(header::LAST_MODIFIED) {
        request.insert(header::IF_MODIFIED_SINCE, date.clone());
    }
}

/// True if an ETag is strong, which means that equal tags imply equal bytes (RFC 9110, section
/// 8.8.1).
#[must_use]
pub fn is_strong(tag: &HeaderValue) -> bool {
    tag.as_bytes().starts_with(b"\"")
}

/// True if a 304 validates the stored response. It doesn't if it has a different strong ETag, or if
/// merging it would exceed the limit on stored headers.
#[must_use]
pub fn confirms(stored: &HeaderMap, not_modified: &HeaderMap) -> bool {
    let is_full = stored.keys_len() >= NAMES_MAX;
    if is_full && not_modified.keys().any(|name| !stored.contains_key(name)) {
        return false;
    }
    match not_modified.get(header::ETAG) {
        Some(tag) if is_strong(tag) => stored.get(header::ETAG) == Some(tag),
        _ => true,
    }
}

/// Returns the stored headers with the new values that the target has sent in a 304.
#[must_use]
pub fn merged(stored: &HeaderMap, not_modified: &HeaderMap) -> HeaderMap {
    let mut merged = stored.clone();
    // The stored `Age` was relative to the old `Date`.
    merged.remove(header::AGE);
    for name in not_modified.keys() {
        if NOT_UPDATED.contains(name) {
            continue;
        }
        merged.remove(name);
        for value in not_modified.get_all(name) {
            // Can't fail, because `confirms` limits the number of stored headers.
            let _ = merged.try_append(name, value.clone());
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn a_304_replaces_all_headers_that_do_not_describe_the_body() {
        let stored = headers(&[
            ("content-length", "9"),
            ("a", "1"),
            ("a", "2"),
            ("b", "3"),
            ("age", "60"),
        ]);
        let new = headers(&[
            ("content-length", "0"),
            ("content-encoding", "gzip"),
            ("content-range", "bytes 0-0/1"),
            ("a", "4"),
            ("c", "5"),
        ]);
        let want = headers(&[("content-length", "9"), ("a", "4"), ("b", "3"), ("c", "5")]);
        assert_eq!(merged(&stored, &new), want);
    }

    #[test]
    fn the_target_gets_the_stored_validators_only() {
        let mut request = headers(&[
            ("if-none-match", "\"client\""),
            ("if-modified-since", "today"),
            ("if-range", "\"client\""),
            ("range", "bytes=0-1"),
            ("accept", "a"),
        ]);
        add_validators(&mut request, &headers(&[("etag", "W/\"stored\"")]));
        assert_eq!(
            request,
            headers(&[("if-none-match", "W/\"stored\""), ("accept", "a")])
        );
    }

    #[test]
    fn another_strong_etag_belongs_to_another_response() {
        let stored = headers(&[("etag", "\"a\"")]);
        for (lines, want) in [
            (&[][..], true),
            (&[("etag", "\"a\"")], true),
            (&[("etag", "W/\"b\"")], true),
            (&[("etag", "\"b\"")], false),
        ] {
            assert_eq!(confirms(&stored, &headers(lines)), want, "{lines:?}");
        }
    }

    #[test]
    fn revalidations_do_not_add_headers_without_end() {
        let name = |number: usize| header::HeaderName::try_from(format!("h{number}")).unwrap();
        let stored: HeaderMap = (0..NAMES_MAX)
            .map(|number| (name(number), HeaderValue::from(1)))
            .collect();
        assert!(confirms(&stored, &headers(&[("h1", "2")])));
        assert!(!confirms(&stored, &headers(&[("new", "2")])));
    }
}
