//! Encodings: URLs, HTML entities, UTF-8, base64 and hexadecimal numbers.
//!
//! Each transformation appends the result for `value[chunk]` to `output`, and returns the offset at
//! which the next chunk begins.

use std::ops::Range;

use base64::{Engine, alphabet, engine};
use sha1::Digest;

use super::{append_whole, map};
use crate::{
    byte_table::byte_table,
    conversion::{for_each_token, slice},
    escapes::lenient_utf8,
};

/// Base64 encodes each group of three bytes as four digits.
const BASE64_GROUP_BYTES: usize = 3;
const BASE64_GROUP_DIGITS: usize = 4;
/// The maximum number of continuation bytes of a UTF-8 sequence, including overlong forms.
const CONTINUATION_BYTES_MAX: usize = 5;

/// A decoded escape.
#[derive(Debug, Clone, Copy)]
pub(super) struct Escape {
    /// `None` if the escape is removed.
    pub byte: Option<u8>,
    /// The length of the escape, without the escape character.
    pub len: usize,
}

impl Escape {
    #[inline]
    pub(super) fn new(byte: u8, len: usize) -> Self {
        Self {
            byte: Some(byte),
            len,
        }
    }

    /// An escape character that begins no valid escape, and so is kept.
    #[inline]
    pub(super) fn literal(escape_byte: u8) -> Self {
        Self::new(escape_byte, 0)
    }
}

/// Replaces the escapes that begin in a chunk. `decode` gets the text after the escape character
/// `escape_byte`.
#[inline]
pub(super) fn replace(
    escape_byte: u8,
    value: &[u8],
    chunk: Range<usize>,
    output: &mut Vec<u8>,
    decode: impl Fn(&[u8]) -> Escape,
) -> usize {
    let mut position = chunk.start;
    while let Some(after) = copy_until(escape_byte, slice(value, position..chunk.end), output) {
        position = chunk.end - after.len();
        let escape = decode(value.get(position..).unwrap_or_default());
        output.extend(escape.byte);
        position += escape.len;
    }
    // The last escape may have reached beyond the chunk.
    position.max(chunk.end)
}

/// Copies up to the byte `escape_byte`, and returns the text after it. Copies everything if the
/// byte does not occur.
#[inline]
pub(super) fn copy_until<'t>(
    escape_byte: u8,
    text: &'t [u8],
    output: &mut Vec<u8>,
) -> Option<&'t [u8]> {
    // If escapes are close together, calling `memchr` and `memcpy` would take most of the time.
    let mut rest = text;
    if let Some((block, after)) = text.split_first_chunk::<8>() {
        // Search eight bytes at once (SWAR). The XOR turns each occurrence into a zero byte.
        let differences = u64::from_le_bytes(*block) ^ u64::from_le_bytes([escape_byte; 8]);
        // The usual test for zero bytes: the lowest set bit of the result is in the first one.
        let zeros =
            differences.wrapping_sub(0x0101_0101_0101_0101) & !differences & 0x8080_8080_8080_8080;
        let len = zeros.trailing_zeros() as usize / 8;
        // Copying a fixed size and then truncating avoids a call of `memcpy`.
        output.extend(block);
        if zeros != 0 {
            output.truncate(output.len() - block.len() + len);
            return text.get(len + 1..);
        }
        rest = after;
    }

    let len = memchr::memchr(escape_byte, rest).unwrap_or(rest.len());
    let (before, rest) = rest.split_at(len);
    output.extend(before);
    rest.get(1..)
}

/// The value of each byte as a hexadecimal digit.
const DIGITS: [Option<u8>; 256] = byte_table!(|byte| match byte {
    b'0'..=b'9' => Some(byte - b'0'),
    b'a'..=b'f' | b'A'..=b'F' => Some(byte.to_ascii_lowercase() - b'a' + 10),
    _ => None,
});

/// Returns the value of a hexadecimal digit.
#[inline]
pub(super) fn digit(byte: Option<&u8>) -> Option<u8> {
    *DIGITS.get(usize::from(*byte?))?
}

/// Returns the value of the two digits at the start of a text.
pub(super) fn parse_hex_byte(text: &[u8]) -> Option<u8> {
    let high = digit(text.first())?;
    let low = digit(text.get(1))?;
    Some((high << 4) | low)
}

/// Decodes a leading four-digit hexadecimal code point to one byte. Fullwidth forms (U+FF01 to
/// U+FF5E) become ASCII, and other characters are truncated to their low byte.
pub(super) fn parse_hex_code_point(text: &[u8]) -> Option<u8> {
    let high = parse_hex_byte(text)?;
    let low = parse_hex_byte(text.get(2..)?)?;
    Some(narrow(high, low))
}

/// Maps a fullwidth form to ASCII, and truncates any other code point to its low byte.
pub(super) fn narrow(high: u8, low: u8) -> u8 {
    // U+FF01 to U+FF5E correspond to `!` (0x21) to `~` (0x7e).
    let is_fullwidth = high == 0xff && (0x01..=0x5e).contains(&low);
    if is_fullwidth { low + 0x20 } else { low }
}

/// Decodes `%2f`, `+`, and with `UNICODE` also `%u002f`. Leaves invalid escapes unchanged.
pub(super) fn url<const UNICODE: bool>(
    value: &[u8],
    chunk: Range<usize>,
    output: &mut Vec<u8>,
) -> usize {
    // The last escape may reach beyond the chunk.
    let end = value.len().min(chunk.end + "u002f".len());
    let with_spaces: Vec<u8> = slice(value, chunk.start..end)
        .iter()
        .map(|byte| if *byte == b'+' { b' ' } else { *byte })
        .collect();

    let consumed = replace(b'%', &with_spaces, 0..chunk.len(), output, |text| {
        let escape = match text {
            [b'u' | b'U', digits @ ..] if UNICODE => {
                parse_hex_code_point(digits).map(|byte| Escape::new(byte, "u002f".len()))
            }
            _ => parse_hex_byte(text).map(|byte| Escape::new(byte, 2)),
        };
        escape.unwrap_or(Escape::literal(b'%'))
    });
    chunk.start + consumed
}

/// Percent-encodes all bytes except letters, digits and `*`. A space becomes `+`.
pub(super) fn url_encode(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    for_each_token(value, chunk, |byte, after| {
        match byte {
            b' ' => output.push(b'+'),
            b'*' | b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' => output.push(byte),
            _ => {
                output.push(b'%');
                output.extend(to_hex_digits(byte));
            }
        }
        after
    })
}

/// Decodes `&lt;`, `&#60;` and `&#x3c;`, also without the semicolon.
pub(super) fn html(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    replace(b'&', value, chunk, output, |text| {
        match decode_entity(text) {
            Some((byte, len)) if text.get(len) == Some(&b';') => Escape::new(byte, len + 1),
            Some((byte, len)) => Escape::new(byte, len),
            None => Escape::literal(b'&'),
        }
    })
}

/// Returns the byte for an entity, and the length of the entity without `&` and `;`.
fn decode_entity(text: &[u8]) -> Option<(u8, usize)> {
    let (start, radix) = match text {
        [b'#', b'x' | b'X', ..] => (2, 16),
        [b'#', ..] => (1, 10),
        _ => return named_entity(text),
    };

    let digits = text
        .get(start..)?
        .iter()
        .map_while(|byte| char::from(*byte).to_digit(radix));
    let mut number = 0_u32;
    let mut len = 0;
    for digit in digits {
        number = number.wrapping_mul(radix).wrapping_add(digit);
        len += 1;
    }
    // As in ModSecurity, a code point is truncated to its low byte.
    let [low_byte, ..] = number.to_le_bytes();
    (len > 0).then_some((low_byte, start + len))
}

/// Like [`decode_entity`], for a name such as `lt`.
fn named_entity(text: &[u8]) -> Option<(u8, usize)> {
    const ENTITIES: [(&[u8], u8); 5] = [
        (b"quot", b'"'),
        (b"amp", b'&'),
        (b"lt", b'<'),
        (b"gt", b'>'),
        (b"nbsp", 0xa0),
    ];
    const NAME_BYTES_MAX: usize = 4;

    // Read one byte more, so that a longer name such as `quote` does not match.
    let len = text
        .iter()
        .take(NAME_BYTES_MAX + 1)
        .take_while(|byte| byte.is_ascii_alphanumeric())
        .count();
    let name = text.get(..len)?;
    let (_, byte) = ENTITIES
        .iter()
        .find(|(entity, _)| name.eq_ignore_ascii_case(entity))?;
    Some((*byte, len))
}

/// Appends `%u` and a hexadecimal number with four digits or more.
#[inline]
fn push_escape(code: u32, output: &mut Vec<u8>) {
    let [low, high, plane, _] = code.to_le_bytes();
    let [a, b] = to_hex_digits(high);
    let [c, d] = to_hex_digits(low);
    // Code points above U+FFFF need a fifth or sixth digit.
    match (plane, to_hex_digits(plane)) {
        (0, _) => output.extend(&[b'%', b'u', a, b, c, d]),
        (..16, [_, e]) => output.extend(&[b'%', b'u', e, a, b, c, d]),
        (_, [e, f]) => output.extend(&[b'%', b'u', e, f, a, b, c, d]),
    }
}

/// Replaces non-ASCII characters with escapes such as `%u00e9`, also overlong forms and
/// surrogates. Leaves other invalid UTF-8 unchanged.
pub(super) fn utf8(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    // The last character may reach beyond the chunk.
    let after = value.get(chunk.end..).unwrap_or_default();
    let continuations = after
        .iter()
        .take(CONTINUATION_BYTES_MAX)
        .take_while(|byte| matches!(byte, 0x80..0xc0))
        .count();
    let end = chunk.end + continuations;
    // A character of two bytes becomes an escape of six.
    output.reserve((value.len() - chunk.start) * 3);

    let mut rest = slice(value, chunk.start..end);
    while let Some(run) = rest.utf8_chunks().next() {
        for character in run.valid().chars() {
            if character.is_ascii() {
                output.extend(u8::try_from(character));
            } else {
                push_escape(character.into(), output);
            }
        }

        // Strict UTF-8 ends here. An overlong form or a surrogate may follow.
        let invalid = rest.get(run.valid().len()..).unwrap_or_default();
        let Some((&first, after)) = invalid.split_first() else {
            break;
        };
        rest = match lenient_utf8(first, after) {
            Some((code, after)) => {
                push_escape(code, output);
                after
            }
            None => {
                output.push(first);
                after
            }
        };
    }
    end
}

const BASE64: engine::GeneralPurpose = engine::GeneralPurpose::new(
    &alphabet::STANDARD,
    engine::GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(engine::DecodePaddingMode::Indifferent),
);

fn is_base64(byte: &u8) -> bool {
    const IS_DIGIT: [bool; 256] =
        byte_table!(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/'));
    IS_DIGIT.get(usize::from(*byte)) == Some(&true)
}

/// Extends a chunk to a multiple of `unit`, up to the end of the value.
fn round_up<'v>(value: &'v [u8], chunk: &Range<usize>, unit: usize) -> &'v [u8] {
    let end = chunk.start + chunk.len().next_multiple_of(unit);
    slice(value, chunk.start..end.min(value.len()))
}

/// Decodes base64 up to the first invalid character.
pub(super) fn base64(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    let text = round_up(value, &chunk, BASE64_GROUP_DIGITS);
    let digits = text
        .split(|byte| !is_base64(byte))
        .next()
        .unwrap_or_default();
    append_base64(digits, output);
    if digits.len() < text.len() {
        // An invalid character ends the decoding, so skip the remaining chunks.
        value.len()
    } else {
        chunk.start + text.len()
    }
}

/// Decodes base64, skipping invalid characters.
pub(super) fn base64_skipping_invalid(
    value: &[u8],
    chunk: Range<usize>,
    output: &mut Vec<u8>,
) -> usize {
    let mut digits: Vec<u8> = slice(value, chunk.clone())
        .iter()
        .copied()
        .filter(is_base64)
        .collect();

    // Complete the last group of four digits from the text after the chunk.
    let missing = digits.len().next_multiple_of(BASE64_GROUP_DIGITS) - digits.len();
    let mut rest = value.get(chunk.end..).unwrap_or_default().iter();
    digits.extend(rest.by_ref().filter(|byte| is_base64(byte)).take(missing));

    append_base64(&digits, output);
    value.len() - rest.len()
}

fn append_base64(digits: &[u8], output: &mut Vec<u8>) {
    // A single trailing digit encodes no byte. Without it, decoding can't fail.
    let mut len = digits.len();
    if len % BASE64_GROUP_DIGITS == 1 {
        len -= 1;
    }
    let _ = BASE64.decode_vec(slice(digits, 0..len), output);
}

pub(super) fn base64_encode(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    let bytes = round_up(value, &chunk, BASE64_GROUP_BYTES);
    output.extend(BASE64.encode(bytes).as_bytes());
    chunk.start + bytes.len()
}

/// Decodes pairs of hexadecimal digits. An invalid digit counts as 0, and an unpaired last digit is
/// dropped.
pub(super) fn hex(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    let digits = round_up(value, &chunk, 2);
    let nibble = |byte: &u8| digit(Some(byte)).unwrap_or_default();
    let (pairs, _) = digits.as_chunks::<2>();
    output.extend(
        pairs
            .iter()
            .map(|[high, low]| (nibble(high) << 4) | nibble(low)),
    );
    chunk.start + digits.len()
}

pub(super) fn hex_encode(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    map(value, chunk, output, to_hex_digits)
}

/// Returns the two hexadecimal digits of a byte.
fn to_hex_digits(byte: u8) -> [u8; 2] {
    [byte >> 4, byte & 0x0f].map(|digit| {
        b"0123456789abcdef"
            .get(usize::from(digit))
            .copied()
            .unwrap_or_default()
    })
}

/// Decodes SQL hexadecimal literals such as `0x414243`.
pub(super) fn sql_hex(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    for_each_token(value, chunk, |first, after| match (first, after) {
        (b'0', [b'x' | b'X', digits @ ..]) if parse_hex_byte(digits).is_some() => {
            let len_before = output.len();
            output.extend(digits.chunks(2).map_while(parse_hex_byte));
            let decoded_len = output.len() - len_before;
            digits.get(decoded_len * 2..).unwrap_or_default()
        }
        _ => {
            output.push(first);
            after
        }
    })
}

/// Replaces the whole value with its binary SHA-1 digest.
pub(super) fn sha1(value: &[u8], _: Range<usize>, output: &mut Vec<u8>) -> usize {
    append_whole(value, &sha1::Sha1::digest(value), output)
}
