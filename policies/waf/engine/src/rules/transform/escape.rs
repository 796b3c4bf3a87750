//! Escapes with a backslash, as in JavaScript, CSS and C.

use std::ops::Range;

use super::decode::{Escape, narrow, parse_hex_byte, parse_hex_code_point, replace};

/// Returns the byte for the letter of an escape such as `\n`.
fn control_character(byte: u8) -> Option<u8> {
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

/// Reads a number of up to `len_max` digits. Returns the number and its length.
#[inline]
fn read_number(text: &[u8], radix: u32, len_max: usize) -> (u32, usize) {
    let mut number = 0;
    let mut len = 0;
    for byte in text.iter().take(len_max) {
        let Some(digit) = char::from(*byte).to_digit(radix) else {
            break;
        };
        number = number * radix + digit;
        len += 1;
    }
    (number, len)
}

/// Decodes up to `len_max` octal digits, and truncates the number to a byte.
fn decode_octal(text: &[u8], len_max: usize) -> Option<Escape> {
    let (number, len) = read_number(text, 8, len_max);
    (len > 0).then_some(Escape::new(number.to_le_bytes()[0], len))
}

/// Decodes `\u003c`, `\x3c`, `\74`, `\n`, and removes the backslash of other escapes.
pub(super) fn javascript(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    replace(b'\\', value, chunk, output, |text| {
        let Some((first, digits)) = text.split_first() else {
            return Escape::literal(b'\\');
        };
        let number = match first {
            b'u' => parse_hex_code_point(digits).map(|byte| Escape::new(byte, "u003c".len())),
            b'x' => parse_hex_byte(digits).map(|byte| Escape::new(byte, "x3c".len())),
            // A third digit would not fit into a byte.
            b'4'..=b'7' => decode_octal(text, 2),
            _ => decode_octal(text, 3),
        };
        number.unwrap_or(Escape::new(control_character(*first).unwrap_or(*first), 1))
    })
}

/// Decodes `\3c` and `\00003c`, and removes the backslash of other escapes.
pub(super) fn css(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    replace(b'\\', value, chunk, output, |text| {
        let (number, len) = read_number(text, 16, 6);
        if len == 0 {
            // A line break continues the line.
            let byte = text.first().copied().filter(|byte| *byte != b'\n');
            return Escape { byte, len: 1 };
        }

        let [low, high, plane, _] = number.to_le_bytes();
        let byte = if plane == 0 { narrow(high, low) } else { low };

        // One space ends the digits.
        match text.get(len) {
            Some(b' ' | b'\t'..=b'\r') => Escape::new(byte, len + 1),
            _ => Escape::new(byte, len),
        }
    })
}

/// Decodes `\x3c`, `\74` and `\n`, and leaves other escapes unchanged.
pub(super) fn c(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    replace(b'\\', value, chunk, output, |text| {
        let Some((first, digits)) = text.split_first() else {
            return Escape::literal(b'\\');
        };
        let escape = match first {
            b'x' | b'X' => parse_hex_byte(digits).map(|byte| Escape::new(byte, "x3c".len())),
            b'\\' | b'?' | b'\'' | b'"' => Some(Escape::new(*first, 1)),
            b'0'..=b'7' => decode_octal(text, 3),
            _ => control_character(*first).map(|byte| Escape::new(byte, 1)),
        };
        escape.unwrap_or(Escape::literal(b'\\'))
    })
}
