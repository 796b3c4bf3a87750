//! Evaluates conditional requests for a file (RFC 9110, section 13).
//!
//! A file has no `Last-Modified`, because only its contents identify it. As in nginx, a request must
//! meet all its conditions, and a file without a date counts as modified since any date.

use http::{HeaderMap, HeaderName, HeaderValue, header};

/// True if the client must get 412.
pub(super) fn has_failed(request: &HeaderMap, etag: &HeaderValue) -> bool {
    request.contains_key(header::IF_UNMODIFIED_SINCE)
        || (request.contains_key(header::IF_MATCH)
            && !lists(request, &header::IF_MATCH, |tag| tag == etag.as_bytes()))
}

/// True if the client has the file already, and gets 304.
pub(super) fn is_unchanged(request: &HeaderMap, etag: &HeaderValue) -> bool {
    let is_same = |tag: &[u8]| tag.strip_prefix(b"W/").unwrap_or(tag) == etag.as_bytes();
    lists(request, &header::IF_NONE_MATCH, is_same)
        && !request.contains_key(header::IF_MODIFIED_SINCE)
}

/// True if a header is `*`, or has a tag for which `is_same` holds. No ETag of a file has a comma.
fn lists(request: &HeaderMap, name: &HeaderName, is_same: impl Fn(&[u8]) -> bool) -> bool {
    request.get_all(name).iter().any(|line| {
        let mut tags = line.as_bytes().split(|byte| *byte == b',');
        line == "*" || tags.any(|tag| is_same(tag.trim_ascii()))
    })
}
