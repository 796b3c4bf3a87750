//! Decodes and writes escapes in JSON strings.

use std::{borrow::Cow, cmp::Ordering, ops::Range};

use super::IS_PLAIN;

/// A string with undecoded escapes. Comparisons stop at the first difference.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RawText<'t> {
    bytes: &'t [u8],
    has_escapes: bool,
}

/// The longest escape of one byte: `\u0061`.
const ESCAPE_BYTES_MAX: usize = 6;
/// The cost of comparing a byte while decoding, relative to a plain comparison.
const DECODING_COST_FACTOR: usize = 4;
/// The first and second halves of surrogate pairs in UTF-16.
const HIGH_SURROGATES: Range<u32> = 0xd800..0xdc00;
const LOW_SURROGATES: Range<u32> = 0xdc00..0xe000;
const HEX_DIGITS: &[u8; 16] = b"0123456789abcdef";

impl<'t> RawText<'t> {
    /// Returns a string without escapes.
    #[inline]
    pub(crate) fn plain(text: &'t [u8]) -> Self {
        Self {
            bytes: text,
            has_escapes: false,
        }
    }

    /// Wraps the content of a JSON string, without its quotes.
    #[inline]
    pub(crate) fn json(content: &'t [u8], has_escapes: bool) -> Self {
        Self {
            bytes: content,
            has_escapes,
        }
    }

    /// Returns the encoded length in bytes, an upper bound for the decoded length.
    pub(crate) fn size(self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn has_escapes(self) -> bool {
        self.has_escapes
    }

    /// Returns false if the lengths already show that the strings differ.
    #[inline]
    pub(super) fn can_equal(self, other: Self) -> bool {
        if !self.has_escapes && !other.has_escapes {
            return self.size() == other.size();
        }
        self.decoded_size_min() <= other.size() && other.decoded_size_min() <= self.size()
    }

    /// Returns a lower bound for the decoded length in bytes.
    #[inline]
    fn decoded_size_min(self) -> usize {
        if self.has_escapes {
            self.size() / ESCAPE_BYTES_MAX
        } else {
            self.size()
        }
    }

    /// Returns an upper bound for the bytes that `==` reads. Bytes of a string with escapes are
    /// weighted higher, because they are slower to compare.
    #[inline]
    pub(crate) fn work_to_equal(self, other: Self) -> usize {
        if self.can_equal(other) {
            self.work_to_order(other)
        } else {
            0
        }
    }

    /// Returns how many bytes `order` reads at most, as for `work_to_equal`.
    #[inline]
    pub(crate) fn work_to_order(self, other: Self) -> usize {
        let shorter_len = self.bytes.len().min(other.bytes.len());
        if self.has_escapes || other.has_escapes {
            shorter_len.saturating_mul(DECODING_COST_FACTOR * ESCAPE_BYTES_MAX)
        } else {
            shorter_len
        }
    }

    #[inline]
    pub(crate) fn equals(self, other: Self) -> bool {
        if !self.has_escapes && !other.has_escapes {
            return self.bytes == other.bytes;
        }
        self.can_equal(other) && self.decoded().eq(other.decoded())
    }

    /// Orders strings by their code points, which is also the order of their bytes in UTF-8.
    pub(crate) fn order(self, other: Self) -> Ordering {
        if !self.has_escapes && !other.has_escapes {
            return self.bytes.cmp(other.bytes);
        }
        self.decoded().cmp(other.decoded())
    }

    /// Returns the decoded string.
    pub(crate) fn text(self) -> Cow<'t, str> {
        let text = String::from_utf8_lossy(self.bytes);
        if self.has_escapes {
            decode(&text).into()
        } else {
            text
        }
    }

    fn decoded(self) -> Decoded<'t> {
        Decoded {
            rest: self.bytes,
            has_escapes: self.has_escapes,
            character: [0; 4],
            next: 0,
            end: 0,
        }
    }
}

/// The bytes of a string after decoding.
struct Decoded<'t> {
    rest: &'t [u8],
    has_escapes: bool,
    /// The UTF-8 bytes of the last decoded escape. `next..end` are not yet returned.
    character: [u8; 4],
    next: usize,
    end: usize,
}

impl Iterator for Decoded<'_> {
    type Item = u8;

    fn next(&mut self) -> Option<u8> {
        if self.next == self.end {
            let (first, rest) = self.rest.split_first()?;
            self.rest = rest;
            if *first != b'\\' || !self.has_escapes {
                return Some(*first);
            }
            self.end = read_escape(&mut self.rest)
                .encode_utf8(&mut self.character)
                .len();
            self.next = 0;
        }
        self.next += 1;
        Some(self.character[self.next - 1])
    }
}

/// Decodes the content of a JSON string. Lone surrogates become U+FFFD.
pub(crate) fn decode(content: &str) -> String {
    let mut text = Vec::with_capacity(content.len());
    let mut rest = content.as_bytes();
    while let Some(offset) = rest.iter().position(|byte| *byte == b'\\') {
        text.extend_from_slice(&rest[..offset]);
        rest = &rest[offset + 1..];
        text.extend_from_slice(read_escape(&mut rest).encode_utf8(&mut [0; 4]).as_bytes());
    }
    text.extend_from_slice(rest);
    String::from_utf8(text).unwrap_or_default()
}

/// Reads an escape after its backslash.
fn read_escape(rest: &mut &[u8]) -> char {
    let (kind, after) = rest.split_first().unwrap_or((&0, &[]));
    *rest = after;
    match kind {
        b'b' => '\u{8}',
        b'f' => '\u{c}',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        b'u' => read_code_point(rest),
        other => char::from(*other),
    }
}

/// Reads the digits after `\u`, and the second half of a surrogate pair.
fn read_code_point(rest: &mut &[u8]) -> char {
    let first = code_unit(rest).unwrap_or_default();
    *rest = rest.get(4..).unwrap_or_default();

    if HIGH_SURROGATES.contains(&first)
        && let Some(second) = rest.strip_prefix(b"\\u").and_then(code_unit)
        && LOW_SURROGATES.contains(&second)
    {
        *rest = rest.get(ESCAPE_BYTES_MAX..).unwrap_or_default();
        let high_bits = first - HIGH_SURROGATES.start;
        let low_bits = second - LOW_SURROGATES.start;
        let code = 0x10000 + (high_bits << 10) + low_bits;
        return char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER);
    }
    char::from_u32(first).unwrap_or(char::REPLACEMENT_CHARACTER)
}

/// Parses the four hex digits at the start of `text`.
fn code_unit(text: &[u8]) -> Option<u32> {
    let digits = std::str::from_utf8(text.get(..4)?).ok()?;
    u32::from_str_radix(digits, 16).ok()
}

/// Appends a string to a JSON document, in quotes and with the escapes that it needs.
pub fn write_json_text(text: &str, json: &mut Vec<u8>) {
    write_text(text.as_bytes(), json);
}

/// Appends a string, which must be UTF-8, in quotes. Escapes only what RFC 8259 requires.
pub(crate) fn write_text(text: &[u8], json: &mut Vec<u8>) {
    json.push(b'"');
    let mut rest = text;
    while let Some(offset) = rest.iter().position(|byte| !IS_PLAIN[usize::from(*byte)]) {
        json.extend_from_slice(&rest[..offset]);
        match rest[offset] {
            b'\n' => json.extend_from_slice(b"\\n"),
            b'\r' => json.extend_from_slice(b"\\r"),
            b'\t' => json.extend_from_slice(b"\\t"),
            byte @ (b'"' | b'\\') => json.extend_from_slice(&[b'\\', byte]),
            byte => {
                let high = HEX_DIGITS[usize::from(byte >> 4)];
                let low = HEX_DIGITS[usize::from(byte & 0xf)];
                json.extend_from_slice(&[b'\\', b'u', b'0', b'0', high, low]);
            }
        }
        rest = &rest[offset + 1..];
    }
    json.extend_from_slice(rest);
    json.push(b'"');
}

/// Returns how many bytes [`write_text`] appends at most.
pub(crate) fn text_size(text: &[u8]) -> usize {
    let escaped = text
        .iter()
        .filter(|byte| !IS_PLAIN[usize::from(**byte)])
        .count();
    text.len() + 2 + escaped * (ESCAPE_BYTES_MAX - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_are_decoded() {
        assert_eq!(
            decode(r#"a\"\\\/\b\f\n\r\t\u00e9z"#),
            "a\"\\/\u{8}\u{c}\n\r\té\u{7a}"
        );
        assert_eq!(decode(r"\ud83d\ude00"), "😀");
        assert_eq!(
            decode(r"\ud83d \ude00 \ud83d\u0041"),
            "\u{fffd} \u{fffd} \u{fffd}A"
        );
    }

    #[test]
    fn texts_are_compared_without_decoding_them() {
        let texts = [
            r"",
            r"a",
            r"\u0061",
            r"a\n",
            r"ab",
            r"\u0061\u0062",
            r"\ud83d\ude00",
            "😀",
            r"\ud83d",
            "é",
            r"\/",
        ];
        for a in texts {
            for b in texts {
                let raw = |text: &'static str| RawText::json(text.as_bytes(), text.contains('\\'));
                assert_eq!(raw(a).order(raw(b)), decode(a).cmp(&decode(b)), "{a} {b}");
                assert_eq!(raw(a).equals(raw(b)), decode(a) == decode(b), "{a} {b}");
            }
        }
        assert!(!RawText::plain(br"\n").equals(RawText::json(br"\n", true)));
    }

    #[test]
    fn written_texts_are_read_again() {
        let text = "\"\\/\u{0}\u{1f}\u{7f}\n\r\té😀";
        let mut json = Vec::new();
        write_text(text.as_bytes(), &mut json);
        assert_eq!(serde_json::from_slice::<String>(&json).unwrap(), text);
        assert_eq!(
            decode(std::str::from_utf8(&json[1..json.len() - 1]).unwrap()),
            text
        );
    }
}
