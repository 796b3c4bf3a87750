//! Parses the framing of a chunked body byte by byte, up to the end of the last chunk-size line
//! (RFC 9112, section 7.1).

/// The maximum number of bytes of chunk extensions in one message.
pub(crate) const EXTENSION_BYTES_MAX: usize = 1024;
/// The maximum number of digits of a chunk size. Real sizes have far fewer, and this many can't
/// overflow.
const SIZE_DIGITS_MAX: u8 = 15;

/// The parser's state within a chunk-size line or the CRLF after the chunk data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    /// In the chunk size.
    Size { digits: u8 },
    /// In white space that must be followed by `;`.
    Gap,
    /// After `;`.
    NameStart,
    /// In the name of an extension.
    Name,
    /// In white space after the name of an extension.
    NameGap,
    /// After `=`.
    ValueStart,
    /// In an unquoted value.
    Token,
    /// In a quoted value.
    Quoted,
    /// After a backslash in a quoted value.
    Escaped,
    /// After the closing quote of a value.
    QuotedEnd,
    /// Before the LF that ends the line.
    LineEnd,
    /// Before the CR that ends the data.
    DataCr,
    /// Before the LF that ends the data.
    DataLf,
}

impl State {
    /// True if the next byte counts towards [`EXTENSION_BYTES_MAX`].
    fn is_in_extension(self) -> bool {
        !matches!(
            self,
            Self::Size { .. } | Self::LineEnd | Self::DataCr | Self::DataLf
        )
    }
}

/// The result of parsing one byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// The chunk-size line continues, or the next one begins.
    Line,
    /// Data with this many bytes follows, at least 1.
    Data(u64),
    /// The chunk-size line of the last chunk has ended.
    Last,
}

/// A parser for the framing of one message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChunkParser {
    /// True for responses, which may have white space after a chunk size. This is safe, because the
    /// gateway re-frames the body for its client.
    is_lenient: bool,
    state: State,
    size: u64,
    extension_bytes: usize,
}

impl ChunkParser {
    /// Creates a parser for the beginning of a body.
    pub(crate) fn new(is_lenient: bool) -> Self {
        Self {
            is_lenient,
            state: State::Size { digits: 0 },
            size: 0,
            extension_bytes: 0,
        }
    }

    /// Records that all data of a chunk was read. A CRLF must follow.
    pub(crate) fn end_data(&mut self) {
        self.state = State::DataCr;
    }

    /// Parses one byte of the framing. Returns `None` if it is invalid.
    pub(crate) fn parse_byte(&mut self, byte: u8) -> Option<Step> {
        use State::{
            DataCr, DataLf, Escaped, Gap, LineEnd, Name, NameGap, NameStart, Quoted, QuotedEnd,
            Size, Token, ValueStart,
        };

        if self.state.is_in_extension() {
            self.extension_bytes += 1;
            if self.extension_bytes > EXTENSION_BYTES_MAX {
                return None;
            }
        }

        self.state = match (self.state, byte) {
            (Size { digits }, _) if byte.is_ascii_hexdigit() && digits < SIZE_DIGITS_MAX => {
                self.size = (self.size << 4) | u64::from(char::from(byte).to_digit(16)?);
                Size { digits: digits + 1 }
            }

            // Extensions: `;name`, `;name=token` or `;name="quoted"`.
            (Size { digits: 1.. } | Gap | Name | NameGap | Token | QuotedEnd, b';') => NameStart,
            (NameStart | Name, _) if is_token(byte) => Name,
            (Name | NameGap, b'=') => ValueStart,
            (ValueStart | Token, _) if is_token(byte) => Token,
            (ValueStart, b'"') => Quoted,
            (Quoted, b'"') => QuotedEnd,
            (Quoted, b'\\') => Escaped,
            (Quoted | Escaped, b'\t' | b' '..=b'~' | 0x80..) => Quoted,

            // Recipients must accept white space around `;` and `=` (RFC 9110, section 5.6.3).
            (Size { digits: 1.. } | Gap | Token | QuotedEnd, b' ' | b'\t') => Gap,
            (Name | NameGap, b' ' | b'\t') => NameGap,
            (NameStart | ValueStart, b' ' | b'\t') => self.state,

            // The end of the chunk-size line.
            (Size { digits: 1.. } | Name | Token | QuotedEnd, b'\r') => LineEnd,
            (Gap | NameGap, b'\r') if self.is_lenient => LineEnd,
            (LineEnd, b'\n') => return Some(self.end_line()),

            // The end of the chunk data.
            (DataCr, b'\r') => DataLf,
            (DataLf, b'\n') => Size { digits: 0 },

            _ => return None,
        };
        Some(Step::Line)
    }

    /// Ends a chunk-size line, and returns the part of the body that follows.
    fn end_line(&mut self) -> Step {
        self.state = State::Size { digits: 0 };
        match std::mem::take(&mut self.size) {
            0 => Step::Last,
            size => Step::Data(size),
        }
    }
}

/// True for a character of a token (RFC 9110, section 5.6.2).
fn is_token(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses the line of a chunk of 5 bytes.
    fn line(extension: &str) -> Option<Step> {
        let mut chunks = ChunkParser::new(false);
        format!("5{extension}\r\n")
            .bytes()
            .try_fold(Step::Line, |_, byte| chunks.parse_byte(byte))
    }

    #[test]
    fn chunk_extensions_are_parsed_strictly() {
        for extension in [
            "",
            ";a",
            ";a=b",
            ";a;b=c",
            ";a=\"x;y, \\\"\"",
            " ;a",
            "\t; a\t=\t\"\" ;b",
            ";a=b ;c",
            ";!=~",
        ] {
            assert_eq!(line(extension), Some(Step::Data(5)), "{extension:?}");
        }
        for extension in [
            " ",
            ";",
            "; ",
            ";;a",
            ";a;",
            ";a=",
            ";a= ",
            ";=b",
            ";a=b=c",
            ";a b",
            ";a[b",
            ";a=\"b",
            ";a=\"b\"c",
            ";a=\"\x01\"",
            ";a ",
            ";a=b ",
            ";a=\"b\" ",
            ";a\rb",
            ";é",
            ";a=\"b\\\x7f\"",
            " a",
        ] {
            assert_eq!(line(extension), None, "{extension:?}");
        }
    }

    #[test]
    fn responses_may_have_white_space_after_a_size() {
        let steps = |text: &str| {
            let mut chunks = ChunkParser::new(true);
            text.bytes()
                .try_fold(Step::Line, |_, byte| chunks.parse_byte(byte))
        };
        for text in ["5  \r\n", "0005\t\r\n", "5;a=b \r\n"] {
            assert_eq!(steps(text), Some(Step::Data(5)), "{text:?}");
        }
        for text in [" 5\r\n", "5 5\r\n", "5 \n", "5; \r\n"] {
            assert_eq!(steps(text), None, "{text:?}");
        }
    }

    #[test]
    fn chunk_sizes_have_a_limited_number_of_hexadecimal_digits() {
        let size = |text: &str| {
            let mut chunks = ChunkParser::new(false);
            text.bytes()
                .try_fold(Step::Line, |_, byte| chunks.parse_byte(byte))
        };
        assert_eq!(size("0\r\n"), Some(Step::Last));
        assert_eq!(size("000\r\n"), Some(Step::Last));
        assert_eq!(size("1fF\r\n"), Some(Step::Data(0x1ff)));
        assert_eq!(
            size("fffffffffffffff\r\n"),
            Some(Step::Data(0x0fff_ffff_ffff_ffff))
        );

        for text in [
            "\r\n",
            "g\r\n",
            "+1\r\n",
            "0x1\r\n",
            " 1\r\n",
            "1\n",
            "1\rx",
            "0000000000000000\r\n",
        ] {
            assert_eq!(size(text), None, "{text:?}");
        }
    }

    /// Parses the framing of chunks, without their data. Returns `None` if it is invalid.
    fn parse_framing(text: &str, is_lenient: bool) -> Option<ChunkParser> {
        let mut parser = ChunkParser::new(is_lenient);
        for byte in text.bytes() {
            if let Step::Data(_) = parser.parse_byte(byte)? {
                parser.end_data();
            }
        }
        Some(parser)
    }

    #[test]
    fn only_the_bytes_of_the_grammar_may_follow_each_part_of_a_chunk() {
        let none: &[u8] = b"";
        let hex: &[u8] = b"0123456789abcdefABCDEF";
        let token: Vec<u8> = (b'!'..=b'~')
            .filter(|byte| !b"\"(),/:;<=>?@[\\]{}".contains(byte))
            .collect();
        let text: Vec<u8> = (0..=u8::MAX)
            .filter(|byte| !byte.is_ascii_control())
            .collect();
        // The columns: the bytes so far, a class of bytes that may follow, further such bytes, and
        // those that may follow only in a response.
        for (before, class, further, in_responses) in [
            ("", hex, "", ""),
            ("5", hex, "; \t\r", ""),
            ("5 ", none, "; \t", "\r"),
            ("5;", &token[..], " \t", ""),
            ("5; ", &token[..], " \t", ""),
            ("5;a", &token[..], ";= \t\r", ""),
            ("5;a ", none, ";= \t", "\r"),
            ("5;a=", &token[..], "\" \t", ""),
            ("5;a= ", &token[..], "\" \t", ""),
            ("5;a=b", &token[..], "; \t\r", ""),
            ("5;a=b ", none, "; \t", "\r"),
            ("5;a=\"", &text[..], "\t", ""),
            ("5;a=\"\\", &text[..], "\t", ""),
            ("5;a=\"\\\"", &text[..], "\t", ""),
            ("5;a=\"\"", none, "; \t\r", ""),
            ("5\r", none, "\n", ""),
            // After the data.
            ("5\r\n", none, "\r", ""),
            ("5\r\n\r", none, "\n", ""),
            ("5\r\n\r\n", hex, "", ""),
        ] {
            for is_lenient in [false, true] {
                for byte in 0..=u8::MAX {
                    let is_allowed = class.contains(&byte)
                        || further.as_bytes().contains(&byte)
                        || (is_lenient && in_responses.as_bytes().contains(&byte));
                    let step = parse_framing(before, is_lenient).unwrap().parse_byte(byte);
                    assert_eq!(step.is_some(), is_allowed, "{before:?} {byte} {is_lenient}");
                }
            }
        }
    }

    #[test]
    fn all_extensions_of_a_message_share_one_limit() {
        let is_valid = |text: &str| parse_framing(text, false).is_some();
        // Each of these extensions counts as two bytes.
        assert!(is_valid(&"1;a\r\n\r\n".repeat(512)));
        assert!(!is_valid(&format!("{}1;ab\r\n", "1;a\r\n\r\n".repeat(511))));
        assert!(
            is_valid(&"01\r\n\r\n".repeat(2_000)),
            "sizes and line ends do not count"
        );

        for (before, repeated) in [
            ("1", " "),
            ("1;", " "),
            ("1;", "a"),
            ("1;a", " "),
            ("1;a=", " "),
            ("1;a=", "b"),
            ("1;a=\"", "b"),
            ("1;a=\"", "\\"),
        ] {
            for (count, want) in [(1_000, true), (1_030, false)] {
                let text = format!("{before}{}", repeated.repeat(count));
                assert_eq!(is_valid(&text), want, "{before:?} {repeated:?} {count}");
            }
        }
    }
}
