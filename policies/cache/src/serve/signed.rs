//! Recognizes signed requests. The cache changes `Accept-Encoding`, conditions, ranges and the
//! query, and the target would then find the signature invalid.

use http::{HeaderMap, header};

use crate::key::query::QueryRules;

/// The schemes of `Authorization` that sign a request, but have no parameter `signature`.
const SIGNING_SCHEMES: [&[u8]; 5] = [b"AWS", b"Digest", b"Hawk", b"SharedKey", b"SharedKeyLite"];

/// True if the cache could invalidate a signature of the request.
pub(super) fn could_break(headers: &HeaderMap, query: Option<&str>, rules: &QueryRules) -> bool {
    if has_signature_header(headers) {
        return true;
    }
    let Some(query) = query else {
        return false;
    };
    // Most presigned URLs sign only the host and the URL, and can be cached.
    presigned_headers(query).is_some_and(|names| names != "host" || rules.apply(query) != query)
}

/// True for HTTP message signatures (RFC 9421) and their drafts, AWS Signature Version 4 and the
/// schemes that follow it, OAuth 1, and [`SIGNING_SCHEMES`].
fn has_signature_header(headers: &HeaderMap) -> bool {
    let mut authorizations = headers.get_all(header::AUTHORIZATION).iter();
    headers.contains_key("signature-input")
        || headers.contains_key("signature")
        || authorizations.any(|value| is_signature(value.as_bytes()))
}

fn is_signature(authorization: &[u8]) -> bool {
    const PARAMETER: &[u8] = b"signature=";
    let scheme = authorization
        .split(|byte| *byte == b' ')
        .next()
        .unwrap_or_default();
    // Tokens are common and long, so they are not searched.
    if scheme.eq_ignore_ascii_case(b"Bearer") {
        return false;
    }

    let is_signing_scheme = SIGNING_SCHEMES
        .iter()
        .any(|name| scheme.eq_ignore_ascii_case(name));
    is_signing_scheme
        || authorization
            .windows(PARAMETER.len())
            .any(|window| window.eq_ignore_ascii_case(PARAMETER))
}

/// Returns the value of `X-Amz-SignedHeaders` or `X-Goog-SignedHeaders`.
fn presigned_headers(query: &str) -> Option<&str> {
    let (_, rest) = query.split_once("-SignedHeaders=")?;
    rest.split('&').next()
}
