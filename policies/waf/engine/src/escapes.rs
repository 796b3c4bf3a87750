//! Decodes the escapes that can hide an attack: `%27`, `%u0027`, `\u0027` and overlong UTF-8.
//!
//! Long texts are decoded in chunks, so that the work can yield. Each `convert_*` function decodes
//! one chunk of the text, and returns the offset at which the next chunk begins.

use std::ops::Range;

use memchr::{memchr2, memchr3};

use crate::{
    conversion::{self, Conversion, for_each_token},
    work::{WorkMeter, Yielded},
};

/// The cost per byte of a second decoding, in nanoseconds.
const BYTE_COST: usize = 2;
/// The first byte of the fullwidth forms, such as `＜`, in UTF-8.
const FULLWIDTH_LEAD: u8 = 0xef;

/// Decodes a name or value of a form: `+` is a space, and `%27` a quote. A percent sign without two
/// digits remains, as in browsers.
pub(crate) async fn decode_form(text: &[u8]) -> Vec<u8> {
    if memchr2(b'%', b'+', text).is_none() {
        return text.to_vec();
    }
    conversion::run_yielding(convert_form, text).await
}

/// Decodes the percent escapes in a path. Unlike in a form, `+` remains.
pub(crate) fn decode_path(text: &[u8]) -> Vec<u8> {
    if !text.contains(&b'%') {
        return text.to_vec();
    }
    conversion::run(convert_path, text)
}

/// Decodes a value a second time. Returns `None` if nothing changes. Some applications decode
/// twice, accept `%u0027`, drop null bytes, or map fullwidth characters such as `＜` to ASCII. After
/// a yield, call it again with the same value and conversion.
pub(crate) fn decode_again<'c>(
    value: &[u8],
    conversion: &'c mut Conversion,
    work: &mut WorkMeter,
) -> Result<Option<&'c [u8]>, Yielded> {
    if !conversion.has_begun() && memchr3(b'%', b'\0', FULLWIDTH_LEAD, value).is_none() {
        return Ok(None);
    }
    while !conversion.is_complete(value) {
        work.check()?;
        let chunk = conversion.step(convert_tolerantly, value);
        work.add(chunk.len() * BYTE_COST);
    }
    // Every escape is longer than its result, so the same length means that nothing changed.
    Ok((conversion.output.len() < value.len()).then_some(&conversion.output))
}

/// Decodes JSON escapes (`\u0027`) and overlong UTF-8, which some old applications accept. Returns
/// `None` if the text has neither.
pub(crate) async fn decode_text(text: &[u8]) -> Option<Vec<u8>> {
    if !text.contains(&b'\\') && std::str::from_utf8(text).is_ok() {
        return None;
    }
    let decoded = conversion::run_yielding(convert_characters, text).await;
    (decoded.len() < text.len()).then_some(decoded)
}

fn convert_form(text: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    convert_percent(text, chunk, output, b' ')
}

fn convert_path(text: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    convert_percent(text, chunk, output, b'+')
}

/// Decodes `%27`, and replaces `+` by `plus`.
#[inline]
fn convert_percent(text: &[u8], chunk: Range<usize>, output: &mut Vec<u8>, plus: u8) -> usize {
    for_each_token(text, chunk, |first, after| {
        if first == b'%'
            && let Some((byte, after_escape)) = escaped_byte(after)
        {
            output.push(byte);
            return after_escape;
        }
        output.push(if first == b'+' { plus } else { first });
        after
    })
}

/// Decodes `%27`, `%u0027` and fullwidth forms, and removes null bytes.
fn convert_tolerantly(text: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    for_each_token(text, chunk, |first, after| {
        let escape = match (first, after) {
            (b'%', [b'u' | b'U', digits @ ..]) => {
                read_hex(digits, 4).map(|(code, after)| (narrow(code), after))
            }
            (b'%', digits) => escaped_byte(digits),
            // Maps the fullwidth forms U+FF01 to U+FF5E to the ASCII characters `!` to `~`.
            (FULLWIDTH_LEAD, [0xbc, low @ 0x81..=0xbf, after @ ..]) => Some((low - 0x60, after)),
            (FULLWIDTH_LEAD, [0xbd, low @ 0x80..=0x9e, after @ ..]) => Some((low - 0x20, after)),
            _ => None,
        };
        let (byte, after) = escape.unwrap_or((first, after));
        if byte != 0 {
            output.push(byte);
        }
        after
    })
}

/// Decodes `\u0027` and overlong UTF-8.
fn convert_characters(text: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    for_each_token(text, chunk, |first, after| {
        let character = match (first, after) {
            (b'\\', [b'u', digits @ ..]) => read_hex(digits, 4).map(|(code, after)| {
                let character = char::from_u32(code.into()).unwrap_or(char::REPLACEMENT_CHARACTER);
                (character, after)
            }),
            // The first byte of a multi-byte sequence.
            (0xc0.., _) => lenient_utf8(first, after)
                .and_then(|(code, after)| Some((char::from_u32(code)?, after))),
            _ => None,
        };
        let Some((character, after)) = character else {
            output.push(first);
            return after;
        };
        output.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        after
    })
}

/// Reads a UTF-8 sequence of 2 to 6 bytes as old decoders do, which accept overlong forms and
/// surrogates. Returns the code point and the rest.
pub(crate) fn lenient_utf8(first: u8, after: &[u8]) -> Option<(u32, &[u8])> {
    // The leading ones of the first byte give the length. Its other bits begin the code point, and
    // each continuation byte (`10xxxxxx`) adds six more.
    let len = first.leading_ones();
    if !(2..=6).contains(&len) {
        return None;
    }

    let (tail, rest) = after.split_at_checked(len as usize - 1)?;
    let mut code = u32::from(first & (0x7f >> len));
    for byte in tail {
        let is_continuation = byte & 0xc0 == 0x80;
        if !is_continuation {
            return None;
        }
        code = (code << 6) | u32::from(byte & 0x3f);
    }
    (code <= u32::from(char::MAX)).then_some((code, rest))
}

/// Reads two hexadecimal digits.
fn escaped_byte(text: &[u8]) -> Option<(u8, &[u8])> {
    let (code, after) = read_hex(text, 2)?;
    let [_, low] = code.to_be_bytes();
    Some((low, after))
}

/// Reads exactly `len` hexadecimal digits, at most four. Returns their value and the rest.
#[inline]
pub(crate) fn read_hex(text: &[u8], len: usize) -> Option<(u16, &[u8])> {
    let (digits, after) = text.split_at_checked(len)?;
    let mut number: u32 = 0;
    for digit in digits {
        number = (number << 4) | char::from(*digit).to_digit(16)?;
    }
    Some((u16::try_from(number).ok()?, after))
}

/// Returns the byte that old applications truncate a character to. Fullwidth forms such as `＜` map
/// to ASCII.
fn narrow(code: u16) -> u8 {
    let [high, low] = code.to_be_bytes();
    // The fullwidth forms up to U+FF5E are in the order of ASCII: U+FF01 is `!` (0x21).
    let is_fullwidth = high == 0xff && low <= 0x5e;
    if is_fullwidth {
        low.wrapping_add(0x20)
    } else {
        low
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{conversion::Convert, run_to_end};

    #[test]
    fn forms_are_decoded_as_browsers_do() {
        for (text, decoded) in [
            ("a+b%20c", "a b c"),
            ("100%", "100%"),
            ("%2", "%2"),
            ("%+1%2B", "% 1+"),
            ("%u0027", "%u0027"),
        ] {
            assert_eq!(
                run_to_end(decode_form(text.as_bytes())),
                decoded.as_bytes(),
                "{text}"
            );
        }
        assert_eq!(decode_path(b"a+b%27"), b"a+b'");
    }

    #[test]
    fn texts_can_have_escapes_of_json() {
        let decoded = |text: &[u8]| {
            run_to_end(decode_text(text)).map(|text| String::from_utf8(text).unwrap())
        };
        assert_eq!(
            decoded(br"' \u006fr\u00201 \u20ac"),
            Some("' or 1 €".to_owned())
        );
        assert_eq!(decoded(b"\xc0\xae\xc0\xaf\xc1\x81"), Some("./A".to_owned()));
        let slashes =
            b"\xe0\x80\xaf\xf0\x80\x80\xaf\xf8\x80\x80\x80\xaf\xfc\x80\x80\x80\x80\xaf\xc3\xa9";
        assert_eq!(decoded(slashes), Some("////é".to_owned()));
        assert_eq!(decoded(br"C:\users\u12"), None);
        assert_eq!(decoded("é".as_bytes()), None);
    }

    #[test]
    fn a_second_reading_exists_only_if_it_differs() {
        let again = |text: &[u8]| {
            let mut conversion = Conversion::default();
            WorkMeter::in_shortest_slices(|work| {
                let decoded = decode_again(text, &mut conversion, work)?;
                Ok(decoded.map(|decoded| String::from_utf8(decoded.to_vec()).unwrap()))
            })
        };
        assert_eq!(again(b"1+1=2"), None);
        assert_eq!(again(b"100% of 5"), None);
        assert_eq!(again(b"%27"), Some("'".to_owned()));
        assert_eq!(again(b"%u0027 %uff1cb%UFF1E"), Some("' <b>".to_owned()));
        assert_eq!(again(b"un\0ion"), Some("union".to_owned()));
        assert_eq!(again(b"un%00ion"), Some("union".to_owned()));
        assert_eq!(again("＇＜ａ～é".as_bytes()), Some("'<a~é".to_owned()));
        assert_eq!(again("“1”".as_bytes()), None);
        assert_eq!(again(&b"%27a".repeat(5_000)), Some("'a".repeat(5_000)));
    }

    proptest::proptest! {
        #[test]
        fn the_chunks_of_a_text_do_not_change_the_result(
            text in r"(?:%|%27|%u0027|\\u0027|\\|[u2+\x00＜é]){0,12}",
            len in 1..8_usize,
        ) {
            for convert in [
                convert_form as Convert,
                convert_tolerantly,
                convert_characters,
            ] {
                let whole = conversion::run(convert, text.as_bytes());
                let chunked = conversion::run_in_chunks(len, convert, text.as_bytes());
                proptest::prop_assert_eq!(chunked, whole);
            }
        }
    }
}
