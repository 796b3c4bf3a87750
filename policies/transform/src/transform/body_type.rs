//! Classifies the bodies that a mapping can't parse, by how they could show removed members.
//!
//! A download that is larger than `max` passes unless it begins as JSON, which gets 502. A request
//! for a range gets the whole download, unless the policy has `larger: pass`. The target's type
//! counts even if the config sets another one.

use base::media_type;
use bytes::Bytes;
use http::{HeaderMap, header};
use policy::message::decoding::BodyEncoding;
use serde::de::IgnoredAny;

/// The number of bytes by which a body that is too large to parse is recognized as JSON.
const SAMPLE_BYTES: usize = 32 << 10;

/// The class of a `Content-Type`. Of two classes, the greater one decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BodyType {
    /// Images, audio, video, fonts, PDF, archives and gRPC.
    Media,
    /// `application/octet-stream`, and text that is an attachment. It may be JSON.
    Download,
    /// Pages, scripts and plain text. They may be JSON.
    Text,
    /// Server-sent events.
    Events,
    /// Any other type, such as CSV or YAML. It may hold the data of a JSON document.
    Data,
}

impl BodyType {
    pub(super) fn from_headers(headers: &HeaderMap) -> Self {
        const TEXT_SUBTYPES: [&str; 5] = ["css", "html", "javascript", "markdown", "plain"];
        const TEXT_SUFFIXES: [&str; 2] = ["javascript", "xhtml+xml"];
        const MEDIA_SUFFIXES: [&str; 6] = ["dash+xml", "mpegurl", "ogg", "pdf", "wasm", "zip"];

        let text = if is_attachment(headers) {
            Self::Download
        } else {
            Self::Text
        };
        let content_type = media_type::from_headers(headers);
        let essence = media_type::lowercase_essence(content_type.unwrap_or_default());
        let ends_with = |suffixes: &[&str]| suffixes.iter().any(|suffix| essence.ends_with(suffix));
        match essence.split_once('/') {
            Some(("audio" | "font" | "image" | "video", _) | ("text", "vtt")) => Self::Media,
            Some(("text", "event-stream")) => Self::Events,
            Some(("text", subtype)) if TEXT_SUBTYPES.contains(&subtype) => text,
            Some(("application", subtype))
                if subtype.starts_with("grpc") || ends_with(&MEDIA_SUFFIXES) =>
            {
                Self::Media
            }
            Some((_, subtype)) if subtype.ends_with("octet-stream") => Self::Download,
            Some(("application", _)) if ends_with(&TEXT_SUFFIXES) => text,
            _ => Self::Data,
        }
    }
}

fn is_attachment(headers: &HeaderMap) -> bool {
    headers
        .get(header::CONTENT_DISPOSITION)
        .is_some_and(|value| {
            media_type::essence(value.as_bytes()).eq_ignore_ascii_case(b"attachment")
        })
}

/// False if a body is certainly no JSON object or list, which saves parsing it.
pub(super) fn may_be_json(headers: &HeaderMap, body: &[u8]) -> bool {
    // These bytes are in byte order marks, and between the characters of UTF-16.
    let is_skipped = |byte: u8| {
        byte.is_ascii_whitespace() || matches!(byte, 0 | 0xBB | 0xBF | 0xEF | 0xFE | 0xFF)
    };
    let first = body.iter().copied().find(|byte| !is_skipped(*byte));
    headers.contains_key(header::CONTENT_ENCODING) || matches!(first, Some(b'{' | b'['))
}

/// Returns the first bytes of a body, which are enough for [`begins_as_json`].
pub(super) fn sample(body: &Bytes) -> Bytes {
    body.slice(..body.len().min(SAMPLE_BYTES))
}

/// True if the first bytes of a body can be continued to a JSON object or list, or to several.
pub(super) fn begins_as_json(encoding: &BodyEncoding, body: &Bytes) -> bool {
    let is_truncated = true;
    let mut decompression = encoding
        .decompression(sample(body), SAMPLE_BYTES)
        .partial(is_truncated);
    let decompressed = loop {
        match decompression.step() {
            Ok(Some(bytes)) => break sample(&bytes),
            Ok(None) => {}
            Err(_) => return false,
        }
    };
    // This detects UTF-16 and byte order marks.
    let Ok(text) = BodyEncoding::default().decode(decompressed, 2 * SAMPLE_BYTES) else {
        return false;
    };

    let mut text = text.trim_ascii_start();
    // An incomplete number would count as a syntax error.
    while let [rest @ .., b'+' | b'-' | b'.' | b'E' | b'e'] = text {
        text = rest;
    }
    let values = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    // Two values are enough to tell JSON Lines from a text such as `[1] note`.
    matches!(text.first(), Some(b'{' | b'['))
        && values
            .take(2)
            .all(|value| value.err().is_none_or(|error| error.is_eof()))
}

/// Returns the size of the whole body, from a header such as `Content-Range: bytes 0-4/12`.
pub(super) fn complete_length(headers: &HeaderMap) -> Option<usize> {
    let range = headers.get(header::CONTENT_RANGE)?.to_str().ok()?;
    let (_, length) = range.rsplit_once('/')?;
    length.parse().ok()
}
