//! Encodings: URLs, HTML entities, UTF-8, base64 and hexadecimal numbers.

use base64::{Engine, alphabet, engine};
use sha1::Digest;

use crate::rules::bytes::byte_table;

/// Copies a text up to a sign, and returns the text after the sign. Copies all of it if the sign is
/// missing.
#[inline]
pub(super) fn copy_until<'t>(sign: u8, text: &'t [u8], output: &mut Vec<u8>) -> Option<&'t [u8]> {
    // If signs are near each other, calling `memchr` and `memcpy` would take most of the time.
    let mut rest = text;
    if let Some((block, after)) = text.split_first_chunk::<8>() {
        let differences = u64::from_le_bytes(*block) ^ u64::from_le_bytes([sign; 8]);
        // The lowest bit is in the first byte that is zero.
        let zeros = differences.wrapping_sub(0x0101_0101_0101_0101) & !differences & 0x8080_8080_8080_8080;
        let len = zeros.trailing_zeros() as usize / 8;
        output.extend(block);
        if zeros != 0 {
            output.truncate(output.len() - block.len() + len);
            return text.get(len + 1..);
        }
        rest = after;
    }
    let (before, rest) = rest.split_at(memchr::memchr(sign, rest).unwrap_or(rest.len()));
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
pub(super) fn two_digits(text: &[u8]) -> Option<u8> {
    Some(digit(text.first())? << 4 | digit(text.get(1))?)
}

/// Returns the byte for the four digits of a code point at the start of a text. Letters of full
/// width (U+FF01 to U+FF5E) become ASCII, and of others only the low byte is left.
pub(super) fn four_digits(text: &[u8]) -> Option<u8> {
    let (high, low) = (two_digits(text)?, two_digits(text.get(2..)?)?);
    Some(narrow(high, low))
}

pub(super) fn narrow(high: u8, low: u8) -> u8 {
    if high == 0xff && (1..0x5f).contains(&low) { low + 0x20 } else { low }
}

/// Decodes `%2f`, `+`, and with `unicode` also `%u002f`. Leaves wrong escapes unchanged.
pub(super) fn url(value: &[u8], unicode: bool) -> Vec<u8> {
    let mut output = Vec::with_capacity(value.len());
    let spaced: Vec<u8> = value.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }).collect();
    let mut rest = spaced.as_slice();
    while let Some(after) = copy_until(b'%', rest, &mut output) {
        let escape = match after {
            [b'u' | b'U', digits @ ..] if unicode => four_digits(digits).map(|byte| (byte, 5)),
            _ => two_digits(after).map(|byte| (byte, 2)),
        };
        let (byte, len) = escape.unwrap_or((b'%', 0));
        output.push(byte);
        rest = after.get(len..).unwrap_or_default();
    }
    output
}

pub(super) fn url_encode(value: &[u8]) -> Vec<u8> {
    let mut output = Vec::with_capacity(value.len());
    for byte in value {
        match byte {
            b' ' => output.push(b'+'),
            b'*' | b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' => output.push(*byte),
            _ => {
                output.push(b'%');
                output.extend(to_digits(*byte));
            }
        }
    }
    output
}

/// Decodes `&lt;`, `&#60;` and `&#x3c;`, also without the semicolon.
pub(super) fn html(value: &[u8]) -> Vec<u8> {
    let mut output = Vec::with_capacity(value.len());
    let mut rest = value;
    while let Some(after) = copy_until(b'&', rest, &mut output) {
        rest = after;
        let entity = entity(after);
        output.push(entity.map_or(b'&', |(byte, _)| byte));
        if let Some((_, len)) = entity {
            rest = after.get(len..).unwrap_or_default();
            rest = rest.strip_prefix(b";").unwrap_or(rest);
        }
    }
    output
}

/// Returns the byte for an entity, and the length of the entity without `&` and `;`.
fn entity(text: &[u8]) -> Option<(u8, usize)> {
    let (start, radix) = match text {
        [b'#', b'x' | b'X', ..] => (2, 16),
        [b'#', ..] => (1, 10),
        _ => {
            let len = text.iter().take_while(|byte| byte.is_ascii_alphanumeric()).count();
            let name = text.get(..len)?;
            let known = [(&b"quot"[..], b'"'), (b"amp", b'&'), (b"lt", b'<'), (b"gt", b'>'), (b"nbsp", 0xa0)];
            return known
                .iter()
                .find(|(known, _)| name.eq_ignore_ascii_case(known))
                .map(|(_, byte)| (*byte, len));
        }
    };
    let digits = text.get(start..)?.iter().map_while(|byte| char::from(*byte).to_digit(radix));
    let (mut number, mut len) = (0_u32, 0);
    for digit in digits {
        number = number.wrapping_mul(radix).wrapping_add(digit);
        len += 1;
    }
    (len > 0).then_some((number.to_le_bytes()[0], start + len))
}

/// Appends `%u` and a hexadecimal number with four digits or more.
#[inline]
fn push_escape(character: char, output: &mut Vec<u8>) {
    let [low, high, plane, _] = u32::from(character).to_le_bytes();
    let ([a, b], [c, d]) = (to_digits(high), to_digits(low));
    match (plane, to_digits(plane)) {
        (0, _) => output.extend(&[b'%', b'u', a, b, c, d]),
        (..16, [_, e]) => output.extend(&[b'%', b'u', e, a, b, c, d]),
        (_, [e, f]) => output.extend(&[b'%', b'u', e, f, a, b, c, d]),
    }
}

/// Replaces characters that are not ASCII by `%u00e9`. Leaves wrong UTF-8 unchanged.
pub(super) fn utf8(value: &[u8]) -> Vec<u8> {
    let mut output = Vec::with_capacity(value.len() * 3);
    for chunk in value.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character.is_ascii() {
                output.extend(u8::try_from(character));
            } else {
                push_escape(character, &mut output);
            }
        }
        output.extend(chunk.invalid());
    }
    output
}

const BASE64: engine::GeneralPurpose = engine::GeneralPurpose::new(
    &alphabet::STANDARD,
    engine::GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(engine::DecodePaddingMode::Indifferent),
);

/// Decodes base64 up to the first other character, or skips other characters.
pub(super) fn base64(value: &[u8], skip: bool) -> Vec<u8> {
    const IS_DIGIT: [bool; 256] =
        byte_table!(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/'));
    let is_digit = |byte: &u8| IS_DIGIT.get(usize::from(*byte)) == Some(&true);
    let without_others: Vec<u8>;
    let digits = if skip {
        without_others = value.iter().copied().filter(is_digit).collect();
        &without_others
    } else {
        value.split(|byte| !is_digit(byte)).next().unwrap_or_default()
    };
    // A single digit at the end is no byte.
    let len = digits.len() - usize::from(digits.len() % 4 == 1);
    BASE64.decode(digits.get(..len).unwrap_or_default()).unwrap_or_default()
}

pub(super) fn base64_encode(value: &[u8]) -> Vec<u8> {
    BASE64.encode(value).into_bytes()
}

/// Decodes pairs of hexadecimal digits.
pub(super) fn hex(value: &[u8]) -> Vec<u8> {
    let number = |pair: &[u8]| {
        let digit = |byte: Option<&u8>| digit(byte).unwrap_or_default();
        (pair.len() == 2).then(|| digit(pair.first()) << 4 | digit(pair.get(1)))
    };
    value.chunks(2).filter_map(number).collect()
}

pub(super) fn hex_encode(value: &[u8]) -> Vec<u8> {
    value.iter().flat_map(|byte| to_digits(*byte)).collect()
}

/// Returns the two hexadecimal digits of a byte.
fn to_digits(byte: u8) -> [u8; 2] {
    [byte >> 4, byte & 15]
        .map(|digit| b"0123456789abcdef".get(usize::from(digit)).copied().unwrap_or_default())
}

/// Decodes `0x414243`, as SQL writes texts.
pub(super) fn sql_hex(value: &[u8]) -> Vec<u8> {
    let mut output = Vec::with_capacity(value.len());
    let mut rest = value;
    while let Some((first, after)) = rest.split_first() {
        if let [b'0', b'x' | b'X', digits @ ..] = rest {
            let count = digits.iter().take_while(|byte| byte.is_ascii_hexdigit()).count() / 2 * 2;
            if count > 0 {
                output.extend(hex(digits.get(..count).unwrap_or_default()));
                rest = digits.get(count..).unwrap_or_default();
                continue;
            }
        }
        output.push(*first);
        rest = after;
    }
    output
}

pub(super) fn sha1(value: &[u8]) -> Vec<u8> {
    sha1::Sha1::digest(value).to_vec()
}
