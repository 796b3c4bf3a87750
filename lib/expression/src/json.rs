//! Validates JSON documents, and indexes their values.

mod document;
mod text;

pub(crate) use document::{Children, Document, MemberSearch, View};
pub use text::write_json_text;
pub(crate) use text::{RawText, decode, text_size, write_text};

use crate::JSON_LEVELS_MAX;

/// A JSON syntax error. It never contains parts of the document.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{message} at byte {offset}")]
pub struct InvalidJson {
    /// The offset of the first invalid byte.
    pub offset: usize,
    /// The error message.
    pub message: &'static str,
}

/// The maximum size of a document: offsets have 30 bits.
const SIZE_MAX: usize = LENGTH_MASK as usize;
/// The tokens of larger documents are counted before parsing.
const UNCOUNTED_SIZE_MAX: usize = 64 << 10;
/// The maximum initial capacity for the tokens of a document that is not counted.
const ESTIMATED_TOKENS_MAX: usize = 4096;
/// The [`Token::info`] flags of an ordinary string.
const NO_FLAGS: u32 = 0;

/// A token of a document: a scalar, a name, or the start or end of a list or object.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Token {
    /// The position of its first byte.
    pub(crate) start: u32,
    /// For the start of a list or object, the index of the token after its end. For a scalar or a
    /// name, its length in bytes, plus [`ESCAPED_FLAG`] and [`NAME_FLAG`].
    pub(crate) info: u32,
}

/// The flag in [`Token::info`] for strings that contain escapes.
pub(crate) const ESCAPED_FLAG: u32 = 1 << 31;
/// The flag in [`Token::info`] for the names of members.
const NAME_FLAG: u32 = 1 << 30;
/// The bits of [`Token::info`] that are not flags.
const LENGTH_MASK: u32 = NAME_FLAG - 1;

/// Returns an upper bound for the number of tokens in a document. A comma, a colon or a closing
/// bracket follows each scalar and name.
pub(crate) fn count_tokens(json: &[u8]) -> usize {
    let tokens = |byte: &u8| match byte {
        b',' | b':' | b'[' | b'{' => 1,
        // The bracket itself, and the value before it.
        b']' | b'}' => 2,
        _ => 0_usize,
    };
    (json.iter().map(tokens).sum::<usize>() + 1).min(json.len())
}

/// Returns the tokens of a document.
pub(crate) fn scan(json: &[u8]) -> Result<Vec<Token>, InvalidJson> {
    if json.len() > SIZE_MAX {
        return Err(InvalidJson {
            offset: SIZE_MAX,
            message: "the document is too large",
        });
    }
    if let Err(error) = std::str::from_utf8(json) {
        return Err(InvalidJson {
            offset: error.valid_up_to(),
            message: "invalid UTF-8",
        });
    }

    // A growing list would need twice the memory.
    let count = if json.len() > UNCOUNTED_SIZE_MAX {
        count_tokens(json)
    } else {
        // Estimate one token for every eight bytes.
        (json.len() / 8 + 2).min(ESTIMATED_TOKENS_MAX)
    };
    let tokens = Vec::with_capacity(count);
    let mut scanner = Scanner {
        json,
        offset: 0,
        tokens,
        open: Vec::with_capacity(8),
    };
    scanner.scan_document()?;
    Ok(scanner.tokens)
}

struct Scanner<'j> {
    json: &'j [u8],
    offset: usize,
    tokens: Vec<Token>,
    /// The start tokens of the lists and objects that are still open.
    open: Vec<usize>,
}

impl Scanner<'_> {
    fn scan_document(&mut self) -> Result<(), InvalidJson> {
        loop {
            // A value must follow. After `[` or `{`, the loop continues with the first value.
            let has_ended = self.scan_value()?;
            if !has_ended {
                continue;
            }

            // A value has ended. Closes any lists and objects that end here too.
            loop {
                let byte = self.skip_space();
                let Some(&open) = self.open.last() else {
                    return if byte.is_none() {
                        Ok(())
                    } else {
                        Err(self.error("text after the document"))
                    };
                };

                let is_object = self.json[self.tokens[open].start as usize] == b'{';
                match byte {
                    Some(b',') => {
                        self.offset += 1;
                        if is_object {
                            self.scan_name()?;
                        }
                        break;
                    }
                    Some(b'}') if is_object => self.close_container(),
                    Some(b']') if !is_object => self.close_container(),
                    None => return Err(self.error("unexpected end")),
                    Some(_) => {
                        return Err(self.error("expected a comma or the end of the list or object"));
                    }
                }
            }
        }
    }

    /// Reads a scalar, or the start of a list or object. Returns true if the value has ended.
    fn scan_value(&mut self) -> Result<bool, InvalidJson> {
        match self.skip_space() {
            Some(b'"') => self.scan_string(NO_FLAGS)?,
            Some(b'-' | b'0'..=b'9') => self.scan_number()?,
            Some(b'{') => return self.open_container(b'}'),
            Some(b'[') => return self.open_container(b']'),
            Some(b't') => self.scan_literal(b"true")?,
            Some(b'f') => self.scan_literal(b"false")?,
            Some(b'n') => self.scan_literal(b"null")?,
            Some(_) => return Err(self.error("expected a value")),
            None => return Err(self.error("unexpected end")),
        }
        Ok(true)
    }

    /// Reads the start of a list or object. Returns true if it is empty, and so has ended.
    fn open_container(&mut self, end: u8) -> Result<bool, InvalidJson> {
        if self.open.len() == JSON_LEVELS_MAX {
            return Err(self.error("too many levels of lists and objects"));
        }

        self.open.push(self.tokens.len());
        // `close_container` fills in the `info` of this token.
        self.push(self.offset, 0);
        self.offset += 1;

        if self.skip_space() == Some(end) {
            self.close_container();
            return Ok(true);
        }
        if end == b'}' {
            self.scan_name()?;
        }
        Ok(false)
    }

    fn close_container(&mut self) {
        self.push(self.offset, 0);
        self.offset += 1;
        if let Some(open) = self.open.pop() {
            self.tokens[open].info = position(self.tokens.len());
        }
    }

    /// Reads the name of a member, and the colon.
    fn scan_name(&mut self) -> Result<(), InvalidJson> {
        if self.skip_space() != Some(b'"') {
            return Err(self.error("expected the name of a member"));
        }
        self.scan_string(NAME_FLAG)?;
        if self.skip_space() != Some(b':') {
            return Err(self.error("expected a colon"));
        }
        self.offset += 1;
        Ok(())
    }

    /// Reads a string, whose token gets these flags.
    fn scan_string(&mut self, mut flags: u32) -> Result<(), InvalidJson> {
        let start = self.offset;
        self.offset += 1;
        loop {
            while let Some(&byte) = self.json.get(self.offset)
                && IS_PLAIN[usize::from(byte)]
            {
                self.offset += 1;
            }
            match self.json.get(self.offset) {
                Some(b'"') => break,
                Some(b'\\') => {
                    flags |= ESCAPED_FLAG;
                    self.scan_escape()?;
                }
                Some(_) => return Err(self.error("control character in a string")),
                None => return Err(self.error("unexpected end")),
            }
        }

        self.offset += 1;
        self.push(start, position(self.offset - start) | flags);
        Ok(())
    }

    fn scan_escape(&mut self) -> Result<(), InvalidJson> {
        let length = match self.json.get(self.offset + 1) {
            Some(b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't') => 2,
            Some(b'u') => {
                let digits = self.json.get(self.offset + 2..self.offset + 6);
                if !digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit)) {
                    return Err(self.error("invalid escape"));
                }
                6
            }
            _ => return Err(self.error("invalid escape")),
        };
        self.offset += length;
        Ok(())
    }

    fn scan_number(&mut self) -> Result<(), InvalidJson> {
        let start = self.offset;
        if self.json[start] == b'-' {
            self.offset += 1;
        }
        if self.json.get(self.offset) == Some(&b'0') {
            self.offset += 1;
        } else {
            self.scan_digits()?;
        }

        if self.json.get(self.offset) == Some(&b'.') {
            self.offset += 1;
            self.scan_digits()?;
        }

        if let Some(b'e' | b'E') = self.json.get(self.offset) {
            self.offset += 1;
            if let Some(b'+' | b'-') = self.json.get(self.offset) {
                self.offset += 1;
            }
            self.scan_digits()?;
        }

        self.push(start, position(self.offset - start));
        Ok(())
    }

    fn scan_digits(&mut self) -> Result<(), InvalidJson> {
        let start = self.offset;
        while self.json.get(self.offset).is_some_and(u8::is_ascii_digit) {
            self.offset += 1;
        }
        if self.offset == start {
            Err(self.error("expected a digit"))
        } else {
            Ok(())
        }
    }

    fn scan_literal(&mut self, text: &'static [u8]) -> Result<(), InvalidJson> {
        if !self.json[self.offset..].starts_with(text) {
            return Err(self.error("expected a value"));
        }
        self.push(self.offset, position(text.len()));
        self.offset += text.len();
        Ok(())
    }

    /// Skips white space, and returns the byte after it.
    fn skip_space(&mut self) -> Option<u8> {
        loop {
            let byte = *self.json.get(self.offset)?;
            if !matches!(byte, b' ' | b'\n' | b'\r' | b'\t') {
                return Some(byte);
            }
            self.offset += 1;
        }
    }

    fn push(&mut self, start: usize, info: u32) {
        self.tokens.push(Token {
            start: position(start),
            info,
        });
    }

    fn error(&self, message: &'static str) -> InvalidJson {
        InvalidJson {
            offset: self.offset,
            message,
        }
    }
}

/// Converts a position in a document, or the index of a token. Both are at most [`SIZE_MAX`].
pub(crate) fn position(position: usize) -> u32 {
    u32::try_from(position).unwrap_or(u32::MAX)
}

/// For each byte: true if it needs no special handling in a JSON string.
static IS_PLAIN: [bool; 256] = {
    let mut plain = [true; 256];
    let mut byte = 0;
    while byte < 0x20 {
        plain[byte] = false;
        byte += 1;
    }
    plain[b'"' as usize] = false;
    plain[b'\\' as usize] = false;
    plain
};

#[cfg(test)]
mod tests {
    use super::*;

    fn message(json: &str) -> &'static str {
        scan(json.as_bytes()).map_or_else(|error| error.message, |_| "valid")
    }

    #[test]
    fn documents_are_accepted_as_rfc_8259_says() {
        for json in [
            "0",
            "-0.5e+3",
            "\"\\u00e9\\n\"",
            " [ ] ",
            "{\"a\":{},\"a\":[1, null]}",
            "true",
            "\"é\"",
        ] {
            assert_eq!(message(json), "valid", "{json}");
        }

        let wrong = [
            "",
            "01",
            "1.",
            ".5",
            "+1",
            "1e",
            "tru",
            "truee",
            "[1,]",
            "[1 2]",
            "{\"a\"}",
            "{a:1}",
            "{\"a\":1,}",
            "[}",
            "{]",
            "[",
            "{\"a\":",
            "\"a",
            "\"\\x\"",
            "\"\\u12g4\"",
            "\"\n\"",
            "1 2",
            "'a'",
            "\u{feff}1",
            "]",
        ];
        for json in wrong {
            assert_ne!(message(json), "valid", "{json}");
        }
        assert_eq!(scan(b"\"\xff\"").unwrap_err().message, "invalid UTF-8");
    }

    #[test]
    fn a_document_has_at_most_128_levels() {
        let nested = |levels: usize| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
        assert_eq!(message(&nested(JSON_LEVELS_MAX)), "valid");
        assert_eq!(
            message(&nested(JSON_LEVELS_MAX + 1)),
            "too many levels of lists and objects"
        );
        assert_eq!(
            message(&"[".repeat(1_000_000)),
            "too many levels of lists and objects"
        );
    }
}
