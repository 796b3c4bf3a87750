//! Corrects the headers of messages whose body was changed, for all policies.

use base::media_type;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};

use super::decoding;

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

/// The headers that replace `Cache-Control` for CDNs (RFC 9213, and the Edge Architecture Specification).
pub const CDN_DIRECTIVES: [HeaderName; 2] =
    [HeaderName::from_static("cdn-cache-control"), HeaderName::from_static("surrogate-control")];

const IDENTITY: HeaderValue = HeaderValue::from_static("identity");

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
        let mut kinds = headers.get_all(header::CONTENT_TYPE).iter().map(Self::from_content_type);
        let Some(first) = kinds.next() else { return Self::Unknown };
        // Some receivers use the last `Content-Type`, so JSON in any of the headers counts.
        if kinds.any(|kind| kind == Self::Json) { Self::Json } else { first }
    }

    fn from_content_type(value: &HeaderValue) -> Self {
        let kind = media_type::essence(value.as_bytes());
        let ends_with =
            |end: &[u8]| kind.len() > end.len() && kind[kind.len() - end.len()..].eq_ignore_ascii_case(end);
        if kind.eq_ignore_ascii_case(b"application/json") || ends_with(b"+json") || ends_with(b"/json") {
            Self::Json
        } else if kind.get(..5).is_some_and(|start| start.eq_ignore_ascii_case(b"text/")) {
            Self::Text
        } else {
            Self::Other
        }
    }
}

/// True if the response has a complete body that may be changed. False for HEAD, partial content,
/// and statuses without a body.
pub fn has_whole_body(method: &Method, status: StatusCode) -> bool {
    *method != Method::HEAD
        && !status.is_informational()
        && !matches!(
            status,
            StatusCode::NO_CONTENT
                | StatusCode::RESET_CONTENT
                | StatusCode::PARTIAL_CONTENT
                | StatusCode::NOT_MODIFIED
        )
}

/// Makes a request ask for the whole body (RFC 9110, section 14.2).
pub fn remove_range(request: &mut HeaderMap) {
    request.remove(header::RANGE);
    request.remove(header::IF_RANGE);
}

/// Marks a response that must not be served to other requests, regardless of its headers.
#[derive(Debug, Clone, Copy)]
pub struct NotShared;

/// Marks a response that is `private` only because the gateway has made it depend on the caller. A cache
/// with a copy for each caller may store it.
#[derive(Debug, Clone, Copy)]
pub struct AddedPrivate;

/// Forbids shared caches to store a response that depends on the caller (RFC 9111, section
/// 5.2.2.7).
pub fn make_private<B>(response: &mut Response<B>) {
    let headers = response.headers_mut();
    CDN_DIRECTIVES.iter().for_each(|name| drop(headers.remove(name)));
    let lines = headers.get_all(header::CACHE_CONTROL).iter().filter_map(|line| line.to_str().ok());
    let directives: Vec<&str> = lines.flat_map(|line| line.split(',')).map(str::trim).collect();
    let has = |name: &str| directives.iter().any(|directive| directive.eq_ignore_ascii_case(name));
    if has("no-store") || has("private") {
        return;
    }
    let is_kept = |directive: &&&str| {
        let name = directive.split('=').next().unwrap_or_default().trim_end();
        !name.eq_ignore_ascii_case("public") && !name.eq_ignore_ascii_case("s-maxage") && !name.is_empty()
    };
    let kept: Vec<&str> = directives.iter().filter(is_kept).copied().chain(["private"]).collect();
    let value = HeaderValue::try_from(kept.join(", ")).unwrap_or(HeaderValue::from_static("private"));
    headers.insert(header::CACHE_CONTROL, value);
    response.extensions_mut().insert(AddedPrivate);
}

/// Updates the headers of a request for a new body of this length.
pub fn correct_request(headers: &mut HeaderMap, length: usize) {
    remove_charset(headers);
    headers.remove(header::CONTENT_ENCODING);
    headers.remove(header::TRAILER);
    DIGEST_HEADERS.iter().for_each(|name| drop(headers.remove(name)));
    headers.insert(header::CONTENT_LENGTH, length.into());
}

/// Removes the charset from `Content-Type`. A changed body is JSON in UTF-8, which needs none (RFC
/// 8259, section 11).
fn remove_charset(headers: &mut HeaderMap) {
    let value = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let without = value.and_then(decoding::without_charset);
    if let Some(value) = without.and_then(|value| HeaderValue::try_from(value).ok()) {
        headers.insert(header::CONTENT_TYPE, value);
    }
}

/// Identifies a configured transformation of response bodies. It is included in the ETags that
/// clients get, so that a config change invalidates their cached responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangeVersion([u8; 8]);

impl ChangeVersion {
    /// Derives the version from a description of the change, identically on all nodes.
    pub fn new(description: &[u8]) -> Self {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, description);
        let digit = |at: usize| b"0123456789abcdef"[usize::from(digest.as_ref()[at] & 15)];
        Self(std::array::from_fn(digit))
    }

    /// Returns the version as a number.
    pub fn number(self) -> u64 {
        u64::from_le_bytes(self.0)
    }

    /// Prepares a request whose response will be changed: asks for the body without
    /// compression, and restores the target's original ETags.
    pub fn prepare_request(self, headers: &mut HeaderMap) {
        headers.insert(header::ACCEPT_ENCODING, IDENTITY);
        headers.remove(header::IF_MODIFIED_SINCE);
        // ETags of other versions must not validate a stored copy, and must make a precondition fail.
        map_tags(headers, &header::IF_NONE_MATCH, |tag| self.original_tag(tag));
        map_tags(headers, &header::IF_MATCH, |tag| self.original_tag(tag).or_else(|| Some(tag.to_owned())));
    }

    /// Adjusts the headers of a response that the transformation left unchanged: range requests are
    /// not offered, and the ETag gets the form that [`prepare_request`](Self::prepare_request)
    /// expects.
    pub fn mark_unchanged(self, headers: &mut HeaderMap) {
        headers.remove(header::ACCEPT_RANGES);
        self.change_tag(headers);
    }

    /// Updates the headers of a response for a new body of this length. A response to HEAD has no
    /// length.
    pub fn correct_response(self, headers: &mut HeaderMap, length: Option<usize>) {
        remove_charset(headers);
        for name in [header::CONTENT_LENGTH, header::CONTENT_ENCODING, header::LAST_MODIFIED, header::TRAILER]
        {
            headers.remove(name);
        }
        DIGEST_HEADERS.iter().for_each(|name| drop(headers.remove(name)));
        if let Some(length) = length {
            headers.insert(header::CONTENT_LENGTH, length.into());
        }
        self.mark_unchanged(headers);
    }

    /// Gives the ETag of a response the form that [`prepare_request`](Self::prepare_request) expects.
    pub fn change_tag(self, headers: &mut HeaderMap) {
        if let Some(tag) = headers.remove(header::ETAG)
            && let Some(changed) = tag.to_str().ok().and_then(|tag| self.changed_tag(tag))
            && let Ok(changed) = HeaderValue::try_from(changed)
        {
            headers.insert(header::ETAG, changed);
        }
    }

    /// Returns the weak ETag (RFC 9110, section 8.8.1) of the changed response. It encodes whether
    /// the original was strong.
    fn changed_tag(self, tag: &str) -> Option<String> {
        let (strength, tag) = tag.strip_prefix("W/").map_or(('s', tag), |tag| ('w', tag));
        let tag = tag.strip_prefix('"')?.strip_suffix('"')?;
        Some(format!("W/\"{tag};{strength}{}\"", String::from_utf8_lossy(&self.0)))
    }

    /// Returns the original of an ETag that was changed with this version.
    fn original_tag(self, tag: &str) -> Option<String> {
        let tag = tag.strip_prefix("W/").unwrap_or(tag).strip_prefix('"')?.strip_suffix('"')?;
        let (tag, version) = tag.rsplit_once(';')?;
        match version.as_bytes().split_first()? {
            (b's', version) if version == self.0 => Some(format!("\"{tag}\"")),
            (b'w', version) if version == self.0 => Some(format!("W/\"{tag}\"")),
            _ => None,
        }
    }
}

/// Replaces each ETag in a conditional header, or removes it if `map` returns `None`.
pub fn map_tags(headers: &mut HeaderMap, name: &HeaderName, mut map: impl FnMut(&str) -> Option<String>) {
    let lines = headers.get_all(name).iter().filter_map(|line| line.to_str().ok());
    let tags: Vec<&str> = lines.flat_map(tags).collect();
    if tags.is_empty() || tags.contains(&"*") {
        return;
    }
    let mapped: Vec<String> = tags.into_iter().filter_map(&mut map).collect();
    match HeaderValue::try_from(mapped.join(", ")) {
        Ok(value) if !mapped.is_empty() => drop(headers.insert(name, value)),
        _ => drop(headers.remove(name)),
    }
}

/// The members of a list of ETags (RFC 9110, section 13.1.2). A tag may contain commas.
fn tags(line: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let members = line.split(move |character| {
        is_quoted ^= character == '"';
        character == ',' && !is_quoted
    });
    members.map(str::trim).filter(|tag| !tag.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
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
            assert_eq!(ContentKind::from_headers(&headers(&[("content-type", value)])), want, "{value}");
        }
        assert_eq!(ContentKind::from_headers(&HeaderMap::new()), ContentKind::Unknown);
    }

    #[test]
    fn a_second_content_type_hides_no_json() {
        let both = headers(&[("content-type", "text/plain"), ("content-type", "application/json")]);
        assert_eq!(ContentKind::from_headers(&both), ContentKind::Json);
    }

    #[test]
    fn a_changed_body_is_utf_8() {
        for (value, want) in [
            ("application/json; charset=ISO-8859-1", "application/json"),
            ("application/json;v=1; Charset=\"utf-16\" ;a=b", "application/json;v=1;a=b"),
            ("application/json; v=1", "application/json; v=1"),
        ] {
            let mut headers = headers(&[("content-type", value)]);
            correct_request(&mut headers, 1);
            assert_eq!(headers[header::CONTENT_TYPE], want);
        }
    }

    #[test]
    fn personal_responses_are_not_for_shared_caches() {
        for (lines, want) in [
            (&[][..], "private"),
            (
                &[("cache-control", "public, max-age=60"), ("cache-control", "s-maxage=9")],
                "max-age=60, private",
            ),
            (&[("cache-control", "Private, max-age=1")], "Private, max-age=1"),
            (&[("cache-control", "no-store")], "no-store"),
        ] {
            let mut response = Response::new(());
            *response.headers_mut() = headers(lines);
            make_private(&mut response);
            assert_eq!(response.headers()[header::CACHE_CONTROL], want);
        }
    }

    #[test]
    fn targets_get_their_own_etags_back() {
        let (version, other) = (ChangeVersion::new(b"1"), ChangeVersion::new(b"2"));
        assert_ne!(version, other);
        for tag in ["\"a\"", "W/\"a,b;c\"", "\"\""] {
            let changed = version.changed_tag(tag).unwrap();
            assert!(changed.starts_with("W/\""));
            assert_eq!(version.original_tag(&changed).as_deref(), Some(tag));
            assert_eq!(other.original_tag(&changed), None);
        }
        let [one, two] = ["\"1\"", "W/\"2,2\""].map(|tag| version.changed_tag(tag).unwrap());
        let foreign = other.changed_tag("\"3\"").unwrap();
        let all = format!("{one}, {foreign},{two}");
        let mut request = headers(&[("accept-encoding", "gzip")]);
        request.insert(header::IF_NONE_MATCH, HeaderValue::try_from(&all).unwrap());
        request.insert(header::IF_MATCH, HeaderValue::try_from(&all).unwrap());
        version.prepare_request(&mut request);
        let text = |name| request.get(name).map(|value: &HeaderValue| value.to_str().unwrap().to_owned());
        assert_eq!(text("if-none-match").as_deref(), Some("\"1\", W/\"2,2\""));
        assert_eq!(text("if-match"), Some(format!("\"1\", {foreign}, W/\"2,2\"")));
        assert_eq!(text("accept-encoding").as_deref(), Some("identity"));
        let mut stale = headers(&[("if-none-match", "\"plain\""), ("if-match", "*")]);
        version.prepare_request(&mut stale);
        assert_eq!((stale.get("if-none-match"), stale.get("if-match").is_some()), (None, true));
    }
}
