//! Decodes bodies: their compression, and the character encoding of their text.
//!
//! `flate2`, `brotli`, `zstd` and `encoding_rs` do the work. The window of zstd may have 8 MiB, and
//! that of Brotli 16 MiB.

mod compression;

use bytes::Bytes;
use encoding_rs::{DecoderResult, UTF_8, UTF_16BE, UTF_16LE};
use http::{HeaderMap, HeaderValue, header};

pub use self::compression::{Decompression, decompress};
use crate::support::helper;

/// The compression and charset of a body, according to its headers.
#[derive(Debug, Clone, Default)]
pub struct BodyEncoding {
    /// The `Content-Encoding`.
    compression: Option<HeaderValue>,
    charset: Charset,
}

/// The character encoding that `Content-Type` names.
#[derive(Debug, Clone, Copy, Default)]
enum Charset {
    #[default]
    Unspecified,
    Known(&'static encoding_rs::Encoding),
    Unknown,
}

impl Charset {
    fn from_label(label: &str) -> Self {
        encoding_rs::Encoding::for_label(label.as_bytes()).map_or(Self::Unknown, Self::Known)
    }

    /// Returns the charset in the declaration of an XML document.
    fn from_xml(xml: &[u8]) -> Self {
        match formats::declared_encoding(xml) {
            Ok(Some(encoding)) => Self::Known(encoding),
            Ok(None) => Self::Unspecified,
            Err(_) => Self::Unknown,
        }
    }
}

/// A character encoding: UTF-32, or any that `encoding_rs` supports.
#[derive(Debug, Clone, Copy)]
enum TextEncoding {
    /// The function reads a code point in the byte order of the text.
    Utf32(fn([u8; 4]) -> u32),
    Other(&'static encoding_rs::Encoding),
}

/// Why a body can't be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecodeError {
    /// The decoded body has more bytes than allowed.
    TooLarge,
    /// The declared encoding is unknown, or the body does not match it.
    Invalid,
}

impl BodyEncoding {
    /// Returns the encoding of the body of a message with these headers.
    pub fn from_headers(headers: &HeaderMap) -> Self {
        let charset = headers
            .get_all(header::CONTENT_TYPE)
            .iter()
            .find_map(|value| {
                let text = base::header_value::to_text(value);
                text.split(';')
                    .find_map(charset_value)
                    .map(Charset::from_label)
            })
            .unwrap_or(Charset::Unspecified);
        Self {
            compression: headers.get(header::CONTENT_ENCODING).cloned(),
            charset,
        }
    }

    /// True if decoding and parsing a body of this size may block a worker thread for too long. A
    /// compressed body of any size may, because it can expand.
    pub fn is_long(&self, bytes: usize) -> bool {
        let is_compressed = self
            .compression
            .as_ref()
            .is_some_and(|value| !value.as_bytes().eq_ignore_ascii_case(b"identity"));
        is_compressed || bytes > helper::DOCUMENT_BYTES_MAX
    }

    /// Starts decompressing a body incrementally.
    pub fn decompression(&self, body: Bytes, bytes_max: usize) -> Decompression {
        Decompression::new(self.compression.as_ref(), body, bytes_max)
    }

    /// Decodes a body to uncompressed UTF-8 without a byte order mark. Some servers begin JSON with
    /// one, which RFC 8259, section 8.1, lets readers ignore.
    ///
    /// # Errors
    ///
    /// Fails if the encoding is unknown or wrong, or if decoding exceeds `bytes_max`.
    pub fn decode(&self, body: Bytes, bytes_max: usize) -> Result<Bytes, DecodeError> {
        self.decode_with(body, bytes_max, |_| Charset::Unspecified)
    }

    /// Like [`decode`](Self::decode), for an XML document, which can declare its own charset (RFC
    /// 7303, section 3).
    ///
    /// # Errors
    ///
    /// Fails like [`decode`](Self::decode).
    pub fn decode_xml(&self, body: Bytes, bytes_max: usize) -> Result<Bytes, DecodeError> {
        self.decode_with(body, bytes_max, Charset::from_xml)
    }

    /// Decodes a body. `declared` returns the charset that the body itself declares.
    fn decode_with(
        &self,
        body: Bytes,
        bytes_max: usize,
        declared: impl FnOnce(&[u8]) -> Charset,
    ) -> Result<Bytes, DecodeError> {
        let bytes = decompress(self.compression.as_ref(), body, bytes_max)?;
        let charset = match self.charset {
            Charset::Unspecified => declared(&bytes),
            named => named,
        };
        // A byte order mark, or the zero bytes of UTF-16 and UTF-32, override the declared charset.
        let (encoding, bom_bytes) = match (detect_encoding(&bytes), charset) {
            (Some(detected), _) => detected,
            (None, Charset::Unspecified) => return Ok(bytes),
            (None, Charset::Known(encoding)) => (TextEncoding::Other(encoding), 0),
            (None, Charset::Unknown) => return Err(DecodeError::Invalid),
        };

        match encoding {
            TextEncoding::Other(encoding) if encoding == UTF_8 => Ok(bytes.slice(bom_bytes..)),
            TextEncoding::Other(encoding) if encoding.is_ascii_compatible() && bytes.is_ascii() => {
                Ok(bytes)
            }
            TextEncoding::Other(encoding) => {
                convert_to_utf8(encoding, &bytes[bom_bytes..], bytes_max)
            }
            TextEncoding::Utf32(read_code_point) => {
                convert_utf32(read_code_point, &bytes[bom_bytes..], bytes_max)
            }
        }
    }
}

/// Returns the value of a parameter of `Content-Type` if it is the charset.
fn charset_value(parameter: &str) -> Option<&str> {
    let (name, value) = parameter.split_once('=')?;
    name.trim_ascii()
        .eq_ignore_ascii_case("charset")
        .then(|| value.trim_ascii().trim_matches('"'))
}

/// Returns this `Content-Type` without its charset, or `None` if it has none.
pub(super) fn without_charset(content_type: &str) -> Option<String> {
    let parts: Vec<&str> = content_type
        .split(';')
        .filter(|part| charset_value(part).is_none())
        .collect();
    let stripped = parts.join(";");
    (stripped.len() < content_type.len()).then_some(stripped)
}

/// Detects the encoding, and returns it with the length of the byte order mark. Without a mark, the
/// zero bytes reveal the encoding, because JSON and most other text begin with ASCII (RFC 4627,
/// section 3).
fn detect_encoding(bytes: &[u8]) -> Option<(TextEncoding, usize)> {
    let utf32_le = TextEncoding::Utf32(u32::from_le_bytes);
    let utf32_be = TextEncoding::Utf32(u32::from_be_bytes);
    Some(match bytes {
        // With a byte order mark. The mark of UTF-32LE begins like that of UTF-16LE.
        [0xef, 0xbb, 0xbf, ..] => (TextEncoding::Other(UTF_8), 3),
        [0xff, 0xfe, 0, 0, ..] => (utf32_le, 4),
        [0, 0, 0xfe, 0xff, ..] => (utf32_be, 4),
        [0xff, 0xfe, ..] => (TextEncoding::Other(UTF_16LE), 2),
        [0xfe, 0xff, ..] => (TextEncoding::Other(UTF_16BE), 2),
        // Without a mark.
        [0, 0, 0, _, ..] => (utf32_be, 0),
        [0, _, ..] => (TextEncoding::Other(UTF_16BE), 0),
        [_, 0, 0, 0, ..] => (utf32_le, 0),
        [_, 0, ..] => (TextEncoding::Other(UTF_16LE), 0),
        _ => return None,
    })
}

/// Converts UTF-32, which `encoding_rs` does not support, to UTF-8.
fn convert_utf32(
    read_code_point: fn([u8; 4]) -> u32,
    bytes: &[u8],
    bytes_max: usize,
) -> Result<Bytes, DecodeError> {
    let (units, rest) = bytes.as_chunks::<4>();
    let mut text = String::with_capacity(units.len().min(bytes_max));
    for unit in units {
        let character = char::from_u32(read_code_point(*unit)).ok_or(DecodeError::Invalid)?;
        text.push(character);
        if text.len() > bytes_max {
            return Err(DecodeError::TooLarge);
        }
    }

    if !rest.is_empty() {
        return Err(DecodeError::Invalid);
    }
    Ok(text.into())
}

/// Converts text to UTF-8.
fn convert_to_utf8(
    from: &'static encoding_rs::Encoding,
    bytes: &[u8],
    bytes_max: usize,
) -> Result<Bytes, DecodeError> {
    /// Spare capacity: the decoder stops unless there is room for the longest character.
    const SPARE_BYTES: usize = 8;

    let mut decoder = from.new_decoder_without_bom_handling();
    let worst_case_bytes = decoder
        .max_utf8_buffer_length_without_replacement(bytes.len())
        .unwrap_or(usize::MAX);
    let mut text =
        String::with_capacity(worst_case_bytes.min(bytes_max.saturating_add(SPARE_BYTES)));

    let is_last_input = true;
    let (result, _read) =
        decoder.decode_to_string_without_replacement(bytes, &mut text, is_last_input);
    match result {
        DecoderResult::InputEmpty if text.len() <= bytes_max => Ok(text.into()),
        DecoderResult::InputEmpty | DecoderResult::OutputFull => Err(DecodeError::TooLarge),
        DecoderResult::Malformed(..) => Err(DecodeError::Invalid),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoding(headers: &[(header::HeaderName, &str)]) -> BodyEncoding {
        let headers = headers
            .iter()
            .map(|(name, value)| (name.clone(), base::header_value::from_text(*value).unwrap()));
        BodyEncoding::from_headers(&headers.collect())
    }

    fn text(charset: &str, body: &[u8], bytes_max: usize) -> Result<String, DecodeError> {
        let encoding = encoding(&[(header::CONTENT_TYPE, &format!("application/json{charset}"))]);
        let decoded = encoding.decode(Bytes::copy_from_slice(body), bytes_max)?;
        Ok(String::from_utf8(decoded.to_vec()).unwrap())
    }

    #[test]
    fn wide_texts_become_utf_8() {
        let json = "{\"a\":\"é€😀\"}";
        let units = |text: &str| text.encode_utf16().collect::<Vec<_>>();
        for mark in ["", "\u{feff}"] {
            let marked = format!("{mark}{json}");
            let characters = || marked.chars().map(u32::from);
            for body in [
                units(&marked)
                    .into_iter()
                    .flat_map(u16::to_le_bytes)
                    .collect::<Vec<u8>>(),
                units(&marked)
                    .into_iter()
                    .flat_map(u16::to_be_bytes)
                    .collect(),
                characters().flat_map(u32::to_le_bytes).collect(),
                characters().flat_map(u32::to_be_bytes).collect(),
            ] {
                for charset in ["", "; charset=utf-16", "; charset=\"UTF-8\""] {
                    assert_eq!(
                        text(charset, &body, json.len()).as_deref(),
                        Ok(json),
                        "{body:?} {charset}"
                    );
                }
                assert_eq!(
                    text("", &body, json.len() - 1),
                    Err(DecodeError::TooLarge),
                    "{body:?}"
                );
                assert_eq!(
                    text("", &body[..body.len() - 1], 100),
                    Err(DecodeError::Invalid),
                    "{body:?}"
                );
            }
            assert_eq!(text("", marked.as_bytes(), 100).as_deref(), Ok(json));
        }
    }

    #[test]
    fn the_charset_is_that_of_the_headers() {
        let latin = b"[\"\xe9\x80\"]";
        for charset in [
            "; charset=iso-8859-1",
            ";v=1;Charset=\"Windows-1252\"",
            "; charset=latin1",
            "; a=é; charset=latin1",
        ] {
            assert_eq!(
                text(charset, latin, 100).as_deref(),
                Ok("[\"é€\"]"),
                "{charset}"
            );
            assert_eq!(
                text(charset, latin, 6),
                Err(DecodeError::TooLarge),
                "{charset}"
            );
            assert_eq!(
                text(charset, b"[1]", 100).as_deref(),
                Ok("[1]"),
                "{charset}"
            );
        }
        assert_eq!(
            text("; charset=shift_jis", b"[\"\x82\xa0\"]", 100).as_deref(),
            Ok("[\"あ\"]")
        );
        assert_eq!(
            text("; charset=shift_jis", b"[\"\x82\"]", 100),
            Err(DecodeError::Invalid)
        );
        assert_eq!(
            text("; charset=utf-7", b"[]", 100),
            Err(DecodeError::Invalid)
        );
    }

    #[test]
    fn xml_can_name_its_charset() {
        let decode = |kind: &str, xml: &[u8]| {
            let encoding = encoding(&[(header::CONTENT_TYPE, kind)]);
            encoding
                .decode_xml(Bytes::copy_from_slice(xml), 100)
                .map(|text| String::from_utf8_lossy(&text).into_owned())
        };
        let latin = b"<?xml version='1.0' encoding='latin1'?><a>\xe9</a>";
        assert!(
            decode("application/xml", latin)
                .unwrap()
                .ends_with("<a>é</a>")
        );
        assert!(
            decode("text/xml; charset=koi8-r", latin)
                .unwrap()
                .ends_with("<a>И</a>")
        );
        assert_eq!(
            decode("text/xml", b"<?xml version='1.0' encoding='x'?><a/>"),
            Err(DecodeError::Invalid)
        );
        assert_eq!(decode("text/xml", b"<a/>").unwrap(), "<a/>");
    }

    #[test]
    fn even_a_short_compressed_body_is_too_long_for_a_worker() {
        assert!(encoding(&[(header::CONTENT_ENCODING, "gzip")]).is_long(1));
        assert!(!encoding(&[(header::CONTENT_ENCODING, "identity")]).is_long(1));
    }
}
