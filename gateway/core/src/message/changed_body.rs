//! Corrects the headers of messages whose body was changed, for all policies.
//!
//! A change invalidates digests, byte ranges and ETags, and may make a response unfit for shared
//! caches. Policies append a *mark* such as `;compressed` to the ETag of a changed body. The mark
//! is removed again when a client sends the ETag back.

use base::{header_value, media_type};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};

use super::{changes::CompiledHeaders, decoding, header_map::AppendLine};

/// Digests and signatures of a body (RFC 9530 and 9421; `Digest` and `Content-MD5` are obsolete).
/// They are wrong after a change.
pub const DIGEST_HEADERS: [HeaderName; 6] = [
    HeaderName::from_static("content-digest"),
    HeaderName::from_static("repr-digest"),
    HeaderName::from_static("digest"),
    HeaderName::from_static("content-md5"),
    HeaderName::from_static("signature"),
    HeaderName::from_static("signature-input"),
];

/// The headers that replace `Cache-Control` for CDNs (RFC 9213, and the Edge Architecture
/// Specification) and for nginx.
pub static CDN_DIRECTIVES: [HeaderName; 3] = [
    HeaderName::from_static("cdn-cache-control"),
    HeaderName::from_static("surrogate-control"),
    HeaderName::from_static("x-accel-expires"),
];

/// The number of hexadecimal digits in a [`version`].
const VERSION_DIGITS: usize = 8;

/// A response extension with the `Content-Type` that a body had before the config changed it.
/// Another label must not hide the body from a policy that removes members.
#[derive(Debug, Clone)]
pub struct OriginalType(pub HeaderMap);

impl OriginalType {
    /// Records the type of a response before `changes` apply, if they can change it.
    #[inline]
    pub fn record<B>(response: &mut Response<B>, changes: &CompiledHeaders) {
        let mut changed = changes.written().chain(changes.removed());
        if !changed.any(|name| name == header::CONTENT_TYPE)
            || response.extensions().get::<Self>().is_some()
        {
            return;
        }

        let lines = response.headers().get_all(header::CONTENT_TYPE);
        let mut original = HeaderMap::new();
        for line in &lines {
            original.append_line(header::CONTENT_TYPE, line.clone());
        }
        response.extensions_mut().insert(Self(original));
    }
}

/// A response extension that marks a fixed response of a route, whose body has no data of a target.
/// It is only set if a hook reads bodies.
#[derive(Debug, Clone, Copy)]
pub struct FixedBody;

/// The kind of content in a body, by its `Content-Type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContentKind {
    /// A type that ends with `/json` or `+json`.
    Json,
    /// Another type that begins with `text/`.
    Text,
    /// The message has no `Content-Type`.
    Unknown,
    /// Any other type.
    Other,
}

impl ContentKind {
    /// Returns the kind of the body of a message with these headers.
    pub fn from_headers(headers: &HeaderMap) -> Self {
        let mut kinds = headers
            .get_all(header::CONTENT_TYPE)
            .iter()
            .map(Self::from_content_type);
        let Some(first) = kinds.next() else {
            return Self::Unknown;
        };
        // Some receivers use the last `Content-Type`, so JSON in any of the headers counts.
        if kinds.any(|kind| kind == Self::Json) {
            Self::Json
        } else {
            first
        }
    }

    fn from_content_type(value: &HeaderValue) -> Self {
        let essence = media_type::essence(value.as_bytes());
        if has_type_suffix(essence, b"/json") || has_type_suffix(essence, b"+json") {
            Self::Json
        } else if starts_with_ignore_case(essence, b"text/") {
            Self::Text
        } else {
            Self::Other
        }
    }
}

/// True if the unit of a `Range` or `Content-Range` value is `bytes`. Some APIs use these headers
/// for pagination, as in `items=0-24`. Such a page is a complete document, unlike a range of bytes.
pub fn counts_bytes(range: &HeaderValue) -> bool {
    starts_with_ignore_case(range.as_bytes(), b"bytes")
}

/// True if the media type ends with `suffix`, ignoring case, and has something before it.
fn has_type_suffix(essence: &[u8], suffix: &[u8]) -> bool {
    essence.len() > suffix.len()
        && essence[essence.len() - suffix.len()..].eq_ignore_ascii_case(suffix)
}

fn starts_with_ignore_case(text: &[u8], prefix: &[u8]) -> bool {
    text.get(..prefix.len())
        .is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

/// True if a request asks for a range of bytes.
pub fn has_byte_range(request: &HeaderMap) -> bool {
    request.get_all(header::RANGE).iter().any(counts_bytes)
}

/// True if a response has ranges of bytes in place of a whole body (RFC 9110, section 15.3.7).
pub fn is_byte_range(status: StatusCode, headers: &HeaderMap) -> bool {
    // With another status, `Content-Range` says nothing about the body. Upload APIs echo it.
    if status != StatusCode::PARTIAL_CONTENT {
        return false;
    }
    let ranges = headers.get_all(header::CONTENT_RANGE);
    if ranges.iter().any(counts_bytes) {
        return true;
    }

    // With several ranges, `Content-Range` is in the parts of a multipart body.
    headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|content_type| {
            media_type::essence(content_type.as_bytes())
                .eq_ignore_ascii_case(b"multipart/byteranges")
        })
}

/// True if the response has a complete body that may be changed. False for HEAD, ranges of bytes,
/// and statuses without a body.
pub fn has_whole_body<B>(method: &Method, response: &Response<B>) -> bool {
    let status_forbids_body = matches!(response.status().as_u16(), 100..=199 | 204 | 205 | 304);
    *method != Method::HEAD
        && !status_forbids_body
        && !is_byte_range(response.status(), response.headers())
}

/// Makes a request for a range of bytes ask for the whole body (RFC 9110, section 14.2).
pub fn remove_byte_range(request: &mut HeaderMap) {
    if has_byte_range(request) {
        request.remove(header::RANGE);
        request.remove(header::IF_RANGE);
    }
}

/// Marks a response that must not be served to other requests, regardless of its headers.
#[derive(Debug, Clone, Copy)]
pub struct NotShared;

/// Marks a response that is `private` only because the gateway has made it depend on the caller. A
/// cache with a copy for each caller may store it.
#[derive(Debug, Clone, Copy)]
pub struct AddedPrivate;

/// Forbids shared caches to store a response that depends on the caller (RFC 9111, section
/// 5.2.2.7).
pub fn make_private<B>(response: &mut Response<B>) {
    let headers = response.headers_mut();
    for name in &CDN_DIRECTIVES {
        headers.remove(name);
    }

    let lines = headers.get_all(header::CACHE_CONTROL).iter();
    let lines: Vec<_> = lines.map(header_value::to_text).collect();
    let mut directives: Vec<&str> = lines
        .iter()
        .flat_map(|line| line.split(','))
        .map(str::trim_ascii)
        .collect();
    if directives.iter().copied().any(forbids_sharing) {
        return;
    }

    directives.retain(|directive| applies_to_private(directive));
    directives.push("private");
    let value = header_value::from_text(directives.join(", "))
        .unwrap_or(HeaderValue::from_static("private"));
    headers.insert(header::CACHE_CONTROL, value);
    response.extensions_mut().insert(AddedPrivate);
}

fn forbids_sharing(directive: &str) -> bool {
    directive.eq_ignore_ascii_case("no-store") || directive.eq_ignore_ascii_case("private")
}

/// False for a `Cache-Control` directive that is empty, or that is meant for shared caches.
fn applies_to_private(directive: &str) -> bool {
    let name = directive.split('=').next().unwrap_or_default().trim_end();
    !name.is_empty()
        && !name.eq_ignore_ascii_case("public")
        && !name.eq_ignore_ascii_case("s-maxage")
}

/// Removes the charset from `Content-Type`. A changed body is JSON in UTF-8, which needs none (RFC
/// 8259, section 11).
pub fn remove_charset(headers: &mut HeaderMap) {
    if let Some(content_type) = headers.get(header::CONTENT_TYPE)
        && let Some(stripped) = decoding::without_charset(&header_value::to_text(content_type))
        && let Ok(value) = header_value::from_text(stripped)
    {
        headers.insert(header::CONTENT_TYPE, value);
    }
}

/// Hashes the description of a change to a version, identically on all nodes. The little-endian
/// bytes of the result are eight hexadecimal digits in ASCII, so that an ETag can contain them.
pub fn version(description: &[u8]) -> u64 {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, description);
    let mut digits = [0_u8; VERSION_DIGITS];
    for (digit, byte) in digits.iter_mut().zip(digest.as_ref()) {
        *digit = b"0123456789abcdef"[usize::from(*byte & 0x0f)];
    }
    u64::from_le_bytes(digits)
}

/// Replaces each ETag in a conditional header, or removes it if `map` returns `None`.
pub fn map_tags(
    headers: &mut HeaderMap,
    name: &HeaderName,
    mut map: impl FnMut(&str) -> Option<String>,
) {
    let lines = headers
        .get_all(name)
        .iter()
        .filter_map(|line| str::from_utf8(line.as_bytes()).ok());
    let tags: Vec<&str> = lines.flat_map(split_tags).collect();
    if tags.is_empty() || tags.contains(&"*") {
        return;
    }

    let mapped: Vec<String> = tags.into_iter().filter_map(&mut map).collect();
    match header_value::from_text(mapped.join(", ")) {
        Ok(value) if !mapped.is_empty() => {
            headers.insert(name, value);
        }
        _ => {
            headers.remove(name);
        }
    }
}

/// Restores the target's ETags in `If-Match`. A client may have read them on another route, whose
/// policies have changed the body.
#[inline]
pub fn restore_if_match(request: &mut HeaderMap) {
    let lines = request.get_all(header::IF_MATCH);
    let may_have_marks = lines.iter().any(|line| line.as_bytes().contains(&b';'));
    if may_have_marks {
        map_tags(request, &header::IF_MATCH, |tag| {
            original_tag(tag).or_else(|| Some(tag.to_owned()))
        });
    }
}

/// Removes the marks that policies append to an ETag when they change a body, and restores its
/// strength. Returns `None` if the tag has no marks.
///
/// | Marked tag | Original |
/// |---|---|
/// | `W/"abc;compressed"` | `"abc"` |
/// | `W/"abc;s0123abcd"`: `s` (strong) and a [`version`] | `"abc"` |
/// | `W/"abc;w0123abcd"`: `w` (weak) and a [`version`] | `W/"abc"` |
fn original_tag(tag: &str) -> Option<String> {
    let is_version =
        |digits: &[u8]| digits.len() == VERSION_DIGITS && digits.iter().all(u8::is_ascii_hexdigit);
    let mut rest = tag.strip_prefix("W/").unwrap_or(tag).strip_suffix('"')?;
    let mut weak_prefix = None;

    // Marks are removed from the right. The leftmost mark has the strength of the original.
    while let Some((start, mark)) = rest.rsplit_once(';') {
        weak_prefix = Some(match mark.as_bytes() {
            b"compressed" => "",
            [b's', digits @ ..] if is_version(digits) => "",
            [b'w', digits @ ..] if is_version(digits) => "W/",
            _ => break,
        });
        rest = start;
    }
    weak_prefix.map(|weak_prefix| format!("{weak_prefix}{rest}\""))
}

/// Splits a list of ETags (RFC 9110, section 13.1.2). A tag may contain commas.
fn split_tags(line: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let members = line.split(move |character| {
        if character == '"' {
            is_quoted = !is_quoted;
        }
        character == ',' && !is_quoted
    });
    members.map(str::trim_ascii).filter(|tag| !tag.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| {
                (
                    HeaderName::from_static(name),
                    header_value::from_text(*value).unwrap(),
                )
            })
            .collect()
    }

    #[test]
    fn the_kind_of_a_body_comes_from_its_type() {
        for (value, want) in [
            ("application/json", ContentKind::Json),
            ("Application/JSON; charset=utf-8", ContentKind::Json),
            ("application/problem+json", ContentKind::Json),
            ("text/html ; x", ContentKind::Text),
            ("text", ContentKind::Other),
            ("+json", ContentKind::Other),
            ("", ContentKind::Other),
            ("application/xml", ContentKind::Other),
        ] {
            assert_eq!(
                ContentKind::from_headers(&headers(&[("content-type", value)])),
                want,
                "{value}"
            );
        }
        assert_eq!(
            ContentKind::from_headers(&HeaderMap::new()),
            ContentKind::Unknown
        );
    }

    #[test]
    fn a_second_content_type_hides_no_json() {
        let both = headers(&[
            ("content-type", "text/plain"),
            ("content-type", "application/json"),
        ]);
        assert_eq!(ContentKind::from_headers(&both), ContentKind::Json);
    }

    #[test]
    fn only_a_range_of_bytes_is_a_part() {
        for (status, lines, is_part) in [
            (206, &[("content-range", "bytes 0-1/9")][..], true),
            (206, &[("content-range", "BYTES 0-1/*")], true),
            (
                206,
                &[
                    ("content-range", "items 0-1/9"),
                    ("content-range", "bytes 0-1/9"),
                ],
                true,
            ),
            (
                206,
                &[("content-type", "Multipart/Byteranges; boundary=a")],
                true,
            ),
            (206, &[("content-range", "0-1/9")], false),
            (206, &[("content-range", "items 0-1/9")], false),
            (206, &[], false),
            (200, &[("content-range", "bytes 2-3/9")], false),
            (416, &[("content-range", "bytes */9")], false),
        ] {
            let status = StatusCode::from_u16(status).unwrap();
            assert_eq!(
                is_byte_range(status, &headers(lines)),
                is_part,
                "{status} {lines:?}"
            );
        }
        assert!(has_byte_range(&headers(&[
            ("range", "items=0-1"),
            ("range", "Bytes=0-1")
        ])));
        assert!(!has_byte_range(&headers(&[("range", "0-1")])));
    }

    #[test]
    fn if_match_loses_only_the_marks_of_the_gateway() {
        for (sent, want) in [
            (r#"W/"a;compressed", "b""#, r#""a", "b""#),
            (r#""a;s0123abcd""#, r#""a""#),
            (r#"W/"é;compressed""#, r#""é""#),
            (r#"W/"a;b;w0123abcd""#, r#"W/"a;b""#),
            (r#"W/"a;s0123abcd;w4567abcd""#, r#""a""#),
            (r#"W/"a;standards""#, r#"W/"a;standards""#),
            ("*", "*"),
            ("7", "7"),
        ] {
            let mut request = headers(&[("if-match", sent)]);
            restore_if_match(&mut request);
            assert_eq!(request[header::IF_MATCH], want.as_bytes());
        }
    }

    #[test]
    fn a_changed_body_is_utf_8() {
        for (value, want) in [
            ("application/json; charset=ISO-8859-1", "application/json"),
            (
                "application/json;v=1; Charset=\"utf-16\" ;a=b",
                "application/json;v=1;a=b",
            ),
            ("application/json; v=1", "application/json; v=1"),
        ] {
            let mut headers = headers(&[("content-type", value)]);
            remove_charset(&mut headers);
            assert_eq!(headers[header::CONTENT_TYPE], want);
        }
    }

    #[test]
    fn personal_responses_are_not_for_shared_caches() {
        for (lines, want) in [
            (&[][..], "private"),
            (
                &[
                    ("cache-control", "public, max-age=60"),
                    ("cache-control", "s-maxage=9"),
                ],
                "max-age=60, private",
            ),
            (
                &[("cache-control", "Private, max-age=1")],
                "Private, max-age=1",
            ),
            (&[("cache-control", "no-store")], "no-store"),
            (&[("cache-control", "a=é, no-store")], "a=é, no-store"),
        ] {
            let mut response = Response::new(());
            *response.headers_mut() = headers(lines);
            make_private(&mut response);
            assert_eq!(response.headers()[header::CACHE_CONTROL], want);
        }
    }
}
