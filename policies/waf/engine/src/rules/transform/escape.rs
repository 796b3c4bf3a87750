//! Escapes with a backslash, as in JavaScript, CSS and C.

use std::ops::Range;

use super::decode::{four_digits, narrow, replace, two_digits};

/// Returns the byte for the letter of an escape such as `\n`.
fn letter(byte: u8) -> Option<u8> {
    Some(match byte {
        b'a' => 0x07,
        b'b' => 0x08,
        b'f' => 0x0c,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'v' => 0x0b,
        _ => return None,
    })
}

/// Decodes up to three octal digits. Returns the byte and the digit count.
fn octal(text: &[u8], fits: bool) -> Option<(u8, usize)> {
    let digits = text
        .iter()
        .take(3)
        .take_while(|byte| matches!(byte, b'0'..=b'7'))
        .count();
    let digits = if fits && digits == 3 && text.first() > Some(&b'3') {
        2
    } else {
        digits
    };
    let number = text
        .iter()
        .take(digits)
        .fold(0_u32, |number, digit| number << 3 | u32::from(digit - b'0'));
    (digits > 0).then_some((number.to_le_bytes()[0], digits))
}

/// Decodes `\u003c`, `\x3c`, `\74`, `\n`, and removes the backslash of other escapes.
pub(super) fn javascript(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    replace(b'\\', value, chunk, output, |text| {
        let Some((first, digits)) = text.split_first() else {
            return (Some(b'\\'), 0);
        };
        let number = match first {
            b'u' => four_digits(digits).map(|byte| (byte, 5)),
            b'x' => two_digits(digits).map(|byte| (byte, 3)),
            _ => octal(text, true),
        };
        let (byte, len) = number.unwrap_or((letter(*first).unwrap_or(*first), 1));
        (Some(byte), len)
    })
}

/// Decodes `\3c` and `\00003c`, and removes the backslash of other escapes.
pub(super) fn css(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    replace(b'\\', value, chunk, output, |text| {
        let len = text
            .iter()
            .take(6)
            .take_while(|byte| byte.is_ascii_hexdigit())
            .count();
        let digits = text.get(..len).unwrap_or_default();
        if len == 0 {
            // A line break continues the line.
            return (text.first().copied().filter(|byte| *byte != b'\n'), 1);
        }

        let number = digits
            .iter()
            .filter_map(|digit| char::from(*digit).to_digit(16));
        let number = number.fold(0_u32, |number, digit| number << 4 | digit);
        let [low, high, above, _] = number.to_le_bytes();
        let byte = if above == 0 { narrow(high, low) } else { low };

        // One space ends the digits.
        let has_space = text
            .get(len)
            .is_some_and(|byte| matches!(byte, b' ' | b'\t'..=b'\r'));
        (Some(byte), len + usize::from(has_space))
    })
}

/// Decodes `\x3c`, `\74` and `\n`, and leaves other escapes unchanged.
pub(super) fn c(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    replace(b'\\', value, chunk, output, |text| {
        let Some((first, digits)) = text.split_first() else {
            return (Some(b'\\'), 0);
        };
        let escape = match first {
            b'x' | b'X' => two_digits(digits).map(|byte| (byte, 3)),
            b'\\' | b'?' | b'\'' | b'"' => Some((*first, 1)),
            _ => octal(text, false).or_else(|| letter(*first).map(|byte| (byte, 1))),
        };
        escape.map_or((Some(b'\\'), 0), |(byte, len)| (Some(byte), len))
    })
}
