//! Guesses the syntax of bodies whose `Content-Type` may be wrong.
//!
//! *Wide* text is UTF-16 or UTF-32. *Padding* is the white space, or the `&` of empty form fields,
//! that parsers skip at the beginning.

use crate::{request::Syntax, yielding::YieldPoints};

/// The maximum length of the first field name in a form.
const NAME_BYTES_MAX: usize = 64;
/// The number of leading bytes that identify UTF-16 and UTF-32.
const ENCODING_PREFIX_BYTES: usize = 4;
const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";
/// The sizes of a code unit, in bytes.
const UTF16_WIDTH: usize = 2;
const UTF32_WIDTH: usize = 4;

#[derive(Clone, Copy)]
enum ByteOrder {
    BigEndian,
    LittleEndian,
}

impl Syntax {
    /// Guesses the syntax from the start of a body: form, JSON, XML, or else `None`. Many
    /// applications parse such a body regardless of its type. White space alone counts as JSON,
    /// since anything can follow.
    pub fn guess(beginning: &[u8]) -> Self {
        let wide = wide_characters(beginning).map(decode_wide_prefix);
        let text = skip_padding(wide.as_ref().map_or(beginning, String::as_bytes));
        match text.first() {
            None if beginning.is_empty() => Self::None,
            None | Some(b'{' | b'[') => Self::Json,
            Some(b'<') => Self::Xml,
            _ if starts_with_form_field(text) => Self::Form,
            _ => Self::None,
        }
    }

    /// True if the beginning of a body is too short for [`guess`](Self::guess). Attackers can send
    /// a body byte by byte.
    pub fn needs_more(beginning: &[u8]) -> bool {
        let text = skip_padding(beginning);
        if beginning.len() < ENCODING_PREFIX_BYTES {
            return true;
        }
        // The text may be the first field name of a form, whose `=` is still to come.
        text.len() <= NAME_BYTES_MAX && text.iter().all(|byte| is_name_byte(*byte))
    }
}

/// True if the text begins with a field name and `=`.
fn starts_with_form_field(text: &[u8]) -> bool {
    let name_len = text
        .iter()
        .take(NAME_BYTES_MAX)
        .take_while(|byte| is_name_byte(**byte))
        .count();
    name_len > 0 && text.get(name_len) == Some(&b'=')
}

/// Skips the bytes that parsers ignore at the beginning.
pub(super) fn skip_padding(text: &[u8]) -> &[u8] {
    let text = text.strip_prefix(UTF8_BOM).unwrap_or(text);
    let padding = text.iter().take_while(|byte| is_padding(**byte)).count();
    text.get(padding..).unwrap_or_default()
}

/// Decodes enough of a UTF-16 or UTF-32 body, after its padding, to guess its syntax.
fn decode_wide_prefix(characters: impl Iterator<Item = char>) -> String {
    let mut characters = characters.peekable();
    // Skip the byte order mark.
    characters.next_if_eq(&'\u{feff}');
    let text = characters.skip_while(|character| u8::try_from(*character).is_ok_and(is_padding));
    text.take(NAME_BYTES_MAX + 1).collect()
}

/// Decodes a text in UTF-16 or UTF-32. Returns `None` for other bytes.
pub(super) async fn decode_wide(bytes: &[u8]) -> Option<String> {
    let characters = wide_characters(bytes)?;
    let mut text = String::with_capacity(bytes.len());
    let mut yielding = YieldPoints::default();
    for character in characters {
        text.push(character);
        yielding.reach(text.len()).await;
    }
    Some(text)
}

/// Returns the characters of a text in UTF-16 or UTF-32, which parsers for JSON and XML recognise
/// by its first four bytes (RFC 4627, section 3). Returns `None` for other bytes.
pub(super) fn wide_characters(bytes: &[u8]) -> Option<impl Iterator<Item = char>> {
    // Each arm accepts an ASCII character, or the byte order mark of its encoding.
    let (width, byte_order) = match bytes {
        [0, 0, 0, 1..=127, ..] | [0, 0, 0xfe, 0xff, ..] => (UTF32_WIDTH, ByteOrder::BigEndian),
        [1..=127, 0, 0, 0, ..] | [0xff, 0xfe, 0, 0, ..] => (UTF32_WIDTH, ByteOrder::LittleEndian),
        [0, 1..=127, ..] | [0xfe, 0xff, ..] => (UTF16_WIDTH, ByteOrder::BigEndian),
        [1..=127, 0, ..] | [0xff, 0xfe, ..] => (UTF16_WIDTH, ByteOrder::LittleEndian),
        _ => return None,
    };
    let characters = bytes.chunks_exact(width).map(move |unit| {
        let append = |code: u32, byte: &u8| code << 8 | u32::from(*byte);
        let code = match byte_order {
            ByteOrder::BigEndian => unit.iter().fold(0, append),
            ByteOrder::LittleEndian => unit.iter().rev().fold(0, append),
        };
        // Surrogate pairs are not combined: each half becomes a replacement character.
        char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER)
    });

    // Binary formats, such as MP4, begin with a number that looks like one character. So the
    // second character must be plausible too.
    match characters.clone().nth(1) {
        Some('\0') => None,
        Some(char::REPLACEMENT_CHARACTER) if width == UTF32_WIDTH => None,
        _ => Some(characters),
    }
}

fn is_padding(byte: u8) -> bool {
    byte.is_ascii_whitespace() || byte == b'&'
}

pub(super) fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"_-.%+[]$:".contains(&byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_beginning_shows_the_syntax() {
        for (beginning, syntax) in [
            (&b""[..], Syntax::None),
            (b"  \n", Syntax::Json),
            (b"\xef\xbb\xbf {\"a\": 1}", Syntax::Json),
            (b"[1]", Syntax::Json),
            (b"<?xml", Syntax::Xml),
            (b"user%5Bname%5D=x&", Syntax::Form),
            (b"a=", Syntax::Form),
            (b"&&a=", Syntax::Form),
            (b"{\0\"\0", Syntax::Json),
            (b"\xfe\xff\0 \0<", Syntax::Xml),
            (b"\0\0\0<ftyp", Syntax::None),
            (b"Dear all, a=b", Syntax::None),
            (b"\x89PNG\r\n\x1a\n=", Syntax::None),
            (b"=", Syntax::None),
        ] {
            assert_eq!(Syntax::guess(beginning), syntax, "{beginning:?}");
        }
        assert_eq!(Syntax::guess(&[b'a'; 100]), Syntax::None);
    }

    #[test]
    fn short_beginnings_decide_nothing() {
        for beginning in [&b"\xef"[..], b"\0\0\0", b"  comment"] {
            assert!(Syntax::needs_more(beginning), "{beginning:?}");
        }
        for beginning in [&b"\0\0\0\0\0"[..], b"\x89PNG", b"Dear all", &[b'a'; 100]] {
            assert!(!Syntax::needs_more(beginning), "{beginning:?}");
        }
    }
}
