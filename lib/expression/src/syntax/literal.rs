//! String and bytes literals.

use bytes::Bytes;

use super::SourceError;
use crate::Value;

/// The quotes of literals, with the longer ones first.
const QUOTES: [&str; 4] = ["'''", "\"\"\"", "'", "\""];

/// Parses the string or bytes literal at the start of `text`, such as `'a'`, `r"\d"` or `b'''…'''`.
/// Returns its value and length, or `None` if there is no such literal.
pub(super) fn quoted(text: &str) -> Result<Option<(Value, usize)>, SourceError> {
    let prefix_len = text
        .bytes()
        .take(2)
        .take_while(|byte| matches!(byte, b'r' | b'R' | b'b' | b'B'))
        .count();
    let is_raw = text[..prefix_len].contains(['r', 'R']);
    let is_bytes = text[..prefix_len].contains(['b', 'B']);
    // `rb` and `br` are prefixes, but `rr` and `bb` are not.
    if prefix_len == 2 && !(is_raw && is_bytes) {
        return Ok(None);
    }

    let rest = &text[prefix_len..];
    let Some(quote) = QUOTES.into_iter().find(|quote| rest.starts_with(*quote)) else {
        return Ok(None);
    };

    let start = prefix_len + quote.len();
    let mut content = Vec::new();
    let mut offset = start;
    loop {
        let rest = &text[offset..];
        if rest.starts_with(quote) {
            break;
        }

        let Some(character) = rest.chars().next() else {
            return Err(SourceError::new(0, "the string has no closing quote"));
        };
        if character == '\\' && !is_raw {
            let length = decode_escape(&rest[1..], is_bytes, &mut content)
                .map_err(|message| SourceError::new(offset, message))?;
            offset += 1 + length;
            continue;
        }
        if matches!(character, '\n' | '\r') && quote.len() == 1 {
            return Err(SourceError::new(
                0,
                "the string has no closing quote on its line",
            ));
        }
        content.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        offset += character.len_utf8();
    }

    let value = if is_bytes {
        Value::from(Bytes::from(content))
    } else {
        String::from_utf8(content)
            .map_err(|_| SourceError::new(0, "invalid string"))?
            .into()
    };
    Ok(Some((value, offset + quote.len())))
}

/// Returns the byte for an escape with one character, such as `\n`.
fn simple_escape(byte: u8) -> Option<u8> {
    match byte {
        b'a' => Some(0x07),
        b'b' => Some(0x08),
        b'f' => Some(0x0c),
        b'n' => Some(b'\n'),
        b'r' => Some(b'\r'),
        b't' => Some(b'\t'),
        b'v' => Some(0x0b),
        b'\\' | b'?' | b'"' | b'\'' | b'`' => Some(byte),
        _ => None,
    }
}

/// Decodes the escape after a backslash, and returns its length.
fn decode_escape(text: &str, is_bytes: bool, content: &mut Vec<u8>) -> Result<usize, &'static str> {
    const INVALID: &str = "invalid escape; write `\\\\` for a backslash";

    let (radix, digits_start, digit_count) = match text.bytes().next() {
        Some(b'x' | b'X') => (16, 1, 2),
        Some(b'u') if !is_bytes => (16, 1, 4),
        Some(b'U') if !is_bytes => (16, 1, 8),
        Some(b'0'..=b'3') => (8, 0, 3),
        Some(byte) => {
            content.push(simple_escape(byte).ok_or(INVALID)?);
            return Ok(1);
        }
        None => return Err(INVALID),
    };

    let digits = text
        .get(digits_start..digits_start + digit_count)
        .ok_or(INVALID)?;
    if !digits.chars().all(|digit| digit.is_digit(radix)) {
        return Err(INVALID);
    }

    let code = u32::from_str_radix(digits, radix).map_err(|_| INVALID)?;
    if is_bytes {
        content.push(u8::try_from(code).map_err(|_| INVALID)?);
    } else {
        let character = char::from_u32(code).ok_or(INVALID)?;
        content.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    }
    Ok(digits_start + digit_count)
}
