//! Corrects the headers of messages whose body a policy changes.

use gateway_core::message::changed_body::{DIGEST_HEADERS, map_tags, remove_charset, version};
use http::{HeaderMap, HeaderValue, header};

const IDENTITY: HeaderValue = HeaderValue::from_static("identity");

/// Updates the headers of a request for a new body of this length.
pub fn correct_request(headers: &mut HeaderMap, length: usize) {
    remove_charset(headers);
    headers.remove(header::CONTENT_ENCODING);
    headers.remove(header::TRAILER);
    remove_digests(headers);
    headers.insert(header::CONTENT_LENGTH, length.into());
}

fn remove_digests(headers: &mut HeaderMap) {
    for name in &DIGEST_HEADERS {
        headers.remove(name);
    }
}

/// Identifies a configured transformation of response bodies. It is included in the ETags that
/// clients get, so that a config change invalidates their cached responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangeVersion([u8; 8]);

impl ChangeVersion {
    /// Derives the version from a description of the change, identically on all nodes.
    pub fn new(description: &[u8]) -> Self {
        Self(version(description).to_le_bytes())
    }

    /// Prepares a request whose response will be changed: asks for the body without
    /// compression, and restores the target's original ETags.
    pub fn prepare_request(self, headers: &mut HeaderMap) {
        headers.insert(header::ACCEPT_ENCODING, IDENTITY);
        // A delta (RFC 3229) does not have the members of the document at their paths.
        headers.remove("a-im");
        // A date can't show that the transformation has changed since the client got its copy.
        headers.remove(header::IF_MODIFIED_SINCE);
        // ETags of other versions must not validate a stored copy. The proxy has restored
        // `If-Match`.
        map_tags(headers, &header::IF_NONE_MATCH, |tag| {
            self.original_tag(tag)
        });
    }

    /// Restores the target's original ETags in `If-None-Match`. Other ETags stay.
    pub fn restore_tags(self, headers: &mut HeaderMap) {
        map_tags(headers, &header::IF_NONE_MATCH, |tag| {
            self.original_tag(tag).or(Some(tag.to_owned()))
        });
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
        headers.remove(header::CONTENT_LENGTH);
        headers.remove(header::CONTENT_ENCODING);
        headers.remove(header::LAST_MODIFIED);
        headers.remove(header::TRAILER);
        remove_digests(headers);

        if let Some(length) = length {
            headers.insert(header::CONTENT_LENGTH, length.into());
        }
        self.mark_unchanged(headers);
    }

    /// Gives the ETag of a response the form that [`prepare_request`](Self::prepare_request)
    /// expects.
    pub fn change_tag(self, headers: &mut HeaderMap) {
        // An ETag that can't be changed stays removed.
        let Some(tag) = headers.remove(header::ETAG) else {
            return;
        };
        if let Ok(tag) = str::from_utf8(tag.as_bytes())
            && let Some(changed) = self.changed_tag(tag)
            && let Ok(changed) = base::header_value::from_text(changed)
        {
            headers.insert(header::ETAG, changed);
        }
    }

    /// Returns the weak ETag (RFC 9110, section 8.8.1) of the changed response. It encodes whether
    /// the original was strong: `"abc"` becomes `W/"abc;sVERSION"`, and `W/"abc"`
    /// `W/"abc;wVERSION"`.
    fn changed_tag(self, tag: &str) -> Option<String> {
        let (strength, quoted) = match tag.strip_prefix("W/") {
            Some(quoted) => ('w', quoted),
            None => ('s', tag),
        };
        let opaque = quoted.strip_prefix('"')?.strip_suffix('"')?;
        let version = String::from_utf8_lossy(&self.0);
        Some(format!("W/\"{opaque};{strength}{version}\""))
    }

    /// Returns the original of an ETag that was changed with this version.
    fn original_tag(self, tag: &str) -> Option<String> {
        let quoted = tag.strip_prefix("W/").unwrap_or(tag);
        let opaque = quoted.strip_prefix('"')?.strip_suffix('"')?;
        let (original, mark) = opaque.rsplit_once(';')?;
        match mark.as_bytes().split_first()? {
            (b's', version) if version == self.0 => Some(format!("\"{original}\"")),
            (b'w', version) if version == self.0 => Some(format!("W/\"{original}\"")),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect()
    }

    #[test]
    fn targets_get_their_own_etags_back() {
        let version = ChangeVersion::new(b"1");
        let other = ChangeVersion::new(b"2");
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
        request.insert(
            header::IF_NONE_MATCH,
            base::header_value::from_text(&all).unwrap(),
        );
        version.prepare_request(&mut request);

        let text = |name| {
            request
                .get(name)
                .map(|value: &HeaderValue| value.to_str().unwrap().to_owned())
        };
        assert_eq!(text("if-none-match").as_deref(), Some("\"1\", W/\"2,2\""));
        assert_eq!(text("accept-encoding").as_deref(), Some("identity"));

        let mut stale = headers(&[("if-none-match", "\"plain\""), ("if-match", "*")]);
        version.prepare_request(&mut stale);
        assert_eq!(
            (stale.get("if-none-match"), stale.get("if-match").is_some()),
            (None, true)
        );
    }

    #[test]
    fn an_etag_with_utf_8_validates_a_changed_response() {
        let version = ChangeVersion::new(b"1");
        let original = base::header_value::from_text("\"menü-7\"").unwrap();
        let mut response = HeaderMap::from_iter([(header::ETAG, original.clone())]);
        version.change_tag(&mut response);

        let changed = response[header::ETAG].clone();
        let mut request = HeaderMap::from_iter([(header::IF_NONE_MATCH, changed)]);
        version.prepare_request(&mut request);
        assert_eq!(request[header::IF_NONE_MATCH], original);
    }
}
