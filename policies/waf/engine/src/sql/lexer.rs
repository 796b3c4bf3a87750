//! Splits a value into the tokens of SQL.
//!
//! The lexer follows libinjection, and accepts the syntax of several databases at once. The
//! `read_*` methods don't move the offset: they return a token and the offset after it to
//! [`Lexer::next`].

use memchr::{memchr, memchr_iter, memchr2, memmem};

use super::{
    token::{Kind, NO_QUOTE, TEXT_BYTES_MAX, Token},
    words,
};
use crate::byte_table::byte_table;

/// The quoting context of a value in a statement, and the SQL dialect.
#[derive(Debug, Clone, Copy)]
pub(super) struct Context {
    /// The opening quote that is assumed before the value, or [`NO_QUOTE`].
    pub(super) quote: u8,
    /// True for MySQL, where `#` begins a comment, and `--` only before a space.
    pub(super) is_mysql: bool,
}

/// A token, and the offset at which the lexer continues after it.
type Lexed<'a> = (Token<'a>, usize);

/// Reads the tokens of a value. Each byte is looked at a few times at most.
#[derive(Debug)]
pub(super) struct Lexer<'a> {
    value: &'a [u8],
    context: Context,
    offset: usize,
    /// True if MySQL would see different comments than other databases.
    pub(super) depends_on_dialect: bool,
    /// The number of tokens read so far.
    pub(super) count: usize,
}

impl<'a> Lexer<'a> {
    pub(super) fn new(value: &'a [u8], context: Context) -> Self {
        Self {
            value,
            context,
            offset: 0,
            depends_on_dialect: false,
            count: 0,
        }
    }

    /// Returns a lexer that resumes at the same offset, in another copy of the value.
    pub(super) fn with_value<'b>(&self, value: &'b [u8]) -> Lexer<'b> {
        Lexer {
            value,
            context: self.context,
            offset: self.offset,
            depends_on_dialect: self.depends_on_dialect,
            count: self.count,
        }
    }

    /// Returns the number of bytes that were read.
    pub(super) fn position(&self) -> usize {
        self.offset
    }

    /// Returns the next token.
    pub(super) fn next(&mut self) -> Option<Token<'a>> {
        let starts_in_literal = self.offset == 0 && self.context.quote != NO_QUOTE;
        // Both branches advance by at least one byte, so that lexing ends.
        let token = if starts_in_literal {
            let (token, next) = self.read_quoted(0, self.context.quote, NO_QUOTE);
            self.offset = next.max(1);
            token
        } else {
            while is_skipped(self.byte_at(self.offset)?) {
                self.offset += 1;
            }
            let (token, next) = self.read_token(self.byte_at(self.offset)?);
            self.offset = next.max(self.offset + 1);
            token
        };
        self.count += 1;
        Some(token)
    }

    /// Reads the token that starts with `first`.
    fn read_token(&mut self, first: u8) -> Lexed<'a> {
        let offset = self.offset;
        match first {
            b'\'' | b'"' => self.read_quoted(offset + 1, first, first),
            b'0'..=b'9' | b'.' => self.read_number(),
            b'-' => self.read_dash(),
            b'/' => self.read_slash(),
            b'#' => {
                self.depends_on_dialect = true;
                if self.context.is_mysql {
                    self.read_line_comment()
                } else {
                    self.token_of_len(Kind::Operator, 1)
                }
            }
            b'!' | b'&' | b'*' | b':' | b'<' | b'=' | b'>' | b'|' => self.read_operator(first),
            b'%' | b'+' | b'^' | b'~' => self.token_of_len(Kind::Operator, 1),
            b'(' => self.token_of_len(Kind::Open, 1),
            b')' => self.token_of_len(Kind::Close, 1),
            b'{' => self.token_of_len(Kind::OpenBrace, 1),
            b'}' => self.token_of_len(Kind::CloseBrace, 1),
            b',' => self.token_of_len(Kind::Comma, 1),
            b';' => self.token_of_len(Kind::Semicolon, 1),
            b'?' | b']' => self.token_of_len(Kind::Unknown, 1),
            b'@' => self.read_variable(),
            b'$' => self.read_dollar(),
            b'[' => {
                // A bracketed identifier in SQL Server.
                let len = memchr(b']', self.rest(offset))
                    .map_or(self.value.len() - offset, |end| end + 1);
                self.token_of_len(Kind::Word, len)
            }
            // An alias of NULL in MySQL.
            b'\\' if self.byte_at(offset + 1) == Some(b'N') => self.token_of_len(Kind::Number, 2),
            b'\\' => self.token_of_len(Kind::Backslash, 1),
            b'`' => self.read_backticks(offset),
            _ => self.read_word_or_literal(first),
        }
    }

    /// A word, or a literal that begins with a letter: `x'1f'`, `b'01'`, `n'text'`, `q'(text)'`.
    fn read_word_or_literal(&mut self, first: u8) -> Lexed<'a> {
        let offset = self.offset;
        let second = self.byte_at(offset + 1);
        let third = self.byte_at(offset + 2);
        match (first.to_ascii_lowercase(), second, third) {
            (b'e' | b'n', Some(b'\''), Some(_)) => self.read_quoted(offset + 2, b'\'', b'\''),
            (b'b', Some(b'\''), Some(_)) => {
                self.read_quoted_digits(|byte| matches!(byte, b'0' | b'1'))
            }
            (b'x', Some(b'\''), Some(_)) => {
                self.read_quoted_digits(|byte| byte.is_ascii_hexdigit())
            }
            // A Unicode literal, `u&'text'`. Its quotes are recorded as `u`.
            (b'u', Some(b'&'), Some(b'\'')) => {
                let (mut token, next) = self.read_quoted(offset + 3, b'\'', b'u');
                if token.closing != NO_QUOTE {
                    token.closing = b'u';
                }
                (token, next)
            }
            (b'q', Some(b'\''), Some(delimiter)) => self.read_oracle_literal(offset + 2, delimiter),
            (b'n', Some(b'q' | b'Q'), Some(b'\'')) => match self.byte_at(offset + 3) {
                Some(delimiter) => self.read_oracle_literal(offset + 3, delimiter),
                None => self.read_word(),
            },
            _ => self.read_word(),
        }
    }

    /// Reads a keyword or an identifier.
    fn read_word(&self) -> Lexed<'a> {
        let rest = self.rest(self.offset);
        let mut len = 0;
        while let Some(byte) = rest.get(len)
            && !ends_word(*byte)
        {
            // `SELECT.1` and "SELECT`name`" are two tokens.
            if len < TEXT_BYTES_MAX
                && matches!(byte, b'.' | b'`')
                && let Some(kind) = rest.get(..len).and_then(words::kind)
                && kind != Kind::Word
            {
                return self.token_of_len(kind, len);
            }
            len += 1;
        }

        let (mut token, next) = self.token_of_len(Kind::Word, len);
        if len <= TEXT_BYTES_MAX {
            token.kind = words::kind(token.text()).unwrap_or(Kind::Word);
        }
        (token, next)
    }

    /// Reads a string literal up to `quote`. A doubled or backslash-escaped quote doesn't end it.
    /// `opening` is recorded as the opening quote of the token.
    fn read_quoted(&self, start: usize, quote: u8, opening: u8) -> Lexed<'a> {
        let mut offset = start;
        while let Some(byte) = self.byte_at(offset) {
            let is_doubled_quote = byte == quote && self.byte_at(offset + 1) == Some(quote);
            if byte == b'\\' || is_doubled_quote {
                offset += 2;
            } else if byte == quote {
                let token = Token::new(Kind::Text, self.value, start, offset);
                return (token.with_quotes(opening, quote), offset + 1);
            } else {
                let rest = self.rest(offset);
                offset += memchr2(quote, b'\\', rest).unwrap_or(rest.len());
            }
        }

        self.unterminated(start, opening)
    }

    /// Returns a string literal that reaches to the end of the value.
    fn unterminated(&self, start: usize, opening: u8) -> Lexed<'a> {
        let end = self.value.len();
        let token = Token::new(Kind::Text, self.value, start.min(end), end);
        (token.with_quotes(opening, NO_QUOTE), end)
    }

    /// A name in backticks, which can be a function.
    fn read_backticks(&self, offset: usize) -> Lexed<'a> {
        let (mut token, next) = self.read_quoted(offset + 1, b'`', b'`');
        let is_function = words::kind(token.text()) == Some(Kind::Function);
        token.kind = if is_function {
            Kind::Function
        } else {
            Kind::Word
        };
        (token, next)
    }

    /// Reads an Oracle quoted literal: `q'[text]'`.
    fn read_oracle_literal(&self, delimiter_offset: usize, delimiter: u8) -> Lexed<'a> {
        if delimiter <= b' ' || !delimiter.is_ascii() {
            return self.read_word();
        }
        let closing = match delimiter {
            b'(' => b')',
            b'[' => b']',
            b'{' => b'}',
            b'<' => b'>',
            _ => delimiter,
        };
        self.read_delimited(delimiter_offset + 1, &[closing, b'\''], b'q')
    }

    /// Reads a string literal up to this delimiter. `mark` is recorded as the quotes of the token.
    fn read_delimited(&self, start: usize, delimiter: &[u8], mark: u8) -> Lexed<'a> {
        let Some(len) = memmem::find(self.rest(start), delimiter) else {
            return self.unterminated(start, mark);
        };
        let end = start + len;
        let token = Token::new(Kind::Text, self.value, start, end);
        (token.with_quotes(mark, mark), end + delimiter.len())
    }

    /// Reads `x'1f'` or `b'01'`, or else a word.
    fn read_quoted_digits(&self, is_digit: fn(u8) -> bool) -> Lexed<'a> {
        let digits_start = self.offset + "x'".len();
        let digits = self.count_from(digits_start, is_digit);
        if self.byte_at(digits_start + digits) == Some(b'\'') {
            self.token_of_len(Kind::Number, digits + "x''".len())
        } else {
            self.read_word()
        }
    }

    /// `$1,000.00`, `$$text$$`, `$tag$text$tag$`, or a word.
    fn read_dollar(&self) -> Lexed<'a> {
        let offset = self.offset;
        let digits = self.count_from(offset + 1, |byte| {
            byte.is_ascii_digit() || matches!(byte, b'.' | b',')
        });
        // `$.` is not an amount of money.
        if digits == 1 && self.byte_at(offset + 1) == Some(b'.') {
            return self.read_word();
        }
        if digits > 0 {
            return self.token_of_len(Kind::Number, 1 + digits);
        }

        let letters = self.count_from(offset + 1, |byte| byte.is_ascii_alphabetic());
        let tag_end = offset + letters + "$$".len();
        match self.value.get(offset..tag_end) {
            Some(tag @ [.., b'$']) => self.read_delimited(tag_end, tag, b'$'),
            _ => self.token_of_len(Kind::Word, 1),
        }
    }

    /// Reads `@name` or `@@name`. The name may be quoted.
    fn read_variable(&self) -> Lexed<'a> {
        let prefix_len = if self.byte_at(self.offset + 1) == Some(b'@') {
            2
        } else {
            1
        };
        let start = self.offset + prefix_len;
        let (mut token, next) = match self.byte_at(start) {
            Some(b'`') => self.read_backticks(start),
            Some(quote @ (b'\'' | b'"')) => self.read_quoted(start + 1, quote, quote),
            _ => {
                let end = start + self.count_from(start, |byte| !ends_variable(byte));
                (Token::new(Kind::Variable, self.value, start, end), end)
            }
        };
        token.kind = Kind::Variable;
        (token, next)
    }

    fn read_number(&self) -> Lexed<'a> {
        match self.rest(self.offset) {
            [b'0', b'x' | b'X', ..] => self.read_prefixed_number(|byte| byte.is_ascii_hexdigit()),
            [b'0', b'b' | b'B', ..] => {
                self.read_prefixed_number(|byte| matches!(byte, b'0' | b'1'))
            }
            _ => self.read_decimal_number(),
        }
    }

    /// Reads `0x1f` or `0b01`. A prefix without digits is a word.
    fn read_prefixed_number(&self, is_digit: impl Fn(u8) -> bool) -> Lexed<'a> {
        let prefix_len = "0x".len();
        match self.count_from(self.offset + prefix_len, is_digit) {
            0 => self.token_of_len(Kind::Word, prefix_len),
            digits => self.token_of_len(Kind::Number, prefix_len + digits),
        }
    }

    /// Reads a number such as `1.5e3`, or a single dot.
    fn read_decimal_number(&self) -> Lexed<'a> {
        let offset = self.offset;
        let count_digits = |from| self.count_from(from, |byte| byte.is_ascii_digit());
        let mut end = offset + count_digits(offset);
        if self.byte_at(end) == Some(b'.') {
            end += 1 + count_digits(end + 1);
            if end == offset + 1 {
                return self.token_of_len(Kind::Dot, 1);
            }
        }

        let mut kind = Kind::Number;
        if let Some(b'e' | b'E') = self.byte_at(end) {
            end += 1;
            if let Some(b'+' | b'-') = self.byte_at(end) {
                end += 1;
            }
            let exponent_len = count_digits(end);
            end += exponent_len;
            if exponent_len == 0 {
                kind = Kind::Word;
            }
        }

        // Oracle's float suffixes: `1.5f`, also in `1fUNION`. But `1from` is a number and a word.
        let ends_suffix = |next: u8| is_space(next) || matches!(next, b';' | b'u' | b'U');
        if let Some(b'd' | b'D' | b'f' | b'F') = self.byte_at(end)
            && self.byte_at(end + 1).is_none_or(ends_suffix)
        {
            end += 1;
        }
        self.token_of_len(kind, end - offset)
    }

    /// Reads a minus sign or a `--` comment. MySQL requires a space after `--`.
    fn read_dash(&mut self) -> Lexed<'a> {
        if self.byte_at(self.offset + 1) != Some(b'-') {
            return self.token_of_len(Kind::Operator, 1);
        }
        if self.byte_at(self.offset + 2).is_none_or(is_space) {
            return self.read_line_comment();
        }
        if self.context.is_mysql {
            return self.token_of_len(Kind::Operator, 1);
        }
        self.depends_on_dialect = true;
        self.read_line_comment()
    }

    /// Reads a division sign or a `/* */` comment. A comment that some databases don't simply skip
    /// is [`Kind::Evil`].
    fn read_slash(&self) -> Lexed<'a> {
        if self.byte_at(self.offset + 1) != Some(b'*') {
            return self.token_of_len(Kind::Operator, 1);
        }

        let rest = self.rest(self.offset + 2);
        // MySQL runs comments that begin with `!`.
        let is_code = rest.starts_with(b"!");
        let Some(end) = find_pair(rest, *b"*/") else {
            let kind = if is_code { Kind::Evil } else { Kind::Comment };
            return self.token_of_len(kind, self.value.len() - self.offset);
        };

        // PostgreSQL nests comments.
        let is_nested = find_pair(rest.get(..=end).unwrap_or_default(), *b"/*").is_some();
        let kind = if is_nested || is_code {
            Kind::Evil
        } else {
            Kind::Comment
        };
        self.token_of_len(kind, end + "/**/".len())
    }

    fn read_line_comment(&self) -> Lexed<'a> {
        let rest = self.rest(self.offset);
        let len = memchr(b'\n', rest).unwrap_or(rest.len());
        let (token, next) = self.token_of_len(Kind::Comment, len);
        // Continue after the line break.
        (token, next + 1)
    }

    /// An operator of up to three bytes, or a colon.
    fn read_operator(&self, first: u8) -> Lexed<'a> {
        let rest = self.rest(self.offset);
        if rest.starts_with(b"<=>") {
            return self.token_of_len(Kind::Operator, 3);
        }
        match rest.get(..2).map(words::kind) {
            Some(Some(kind)) => self.token_of_len(kind, 2),
            // A colon at the very end of the value is an operator, as in libinjection.
            Some(None) if first == b':' => self.token_of_len(Kind::Colon, 1),
            _ => self.token_of_len(Kind::Operator, 1),
        }
    }

    /// Returns a token that consists of the next bytes.
    fn token_of_len(&self, kind: Kind, len: usize) -> Lexed<'a> {
        let end = self.offset + len;
        (Token::new(kind, self.value, self.offset, end), end)
    }

    fn byte_at(&self, offset: usize) -> Option<u8> {
        self.value.get(offset).copied()
    }

    fn rest(&self, from: usize) -> &'a [u8] {
        self.value.get(from..).unwrap_or_default()
    }

    /// Counts the consecutive bytes that satisfy a predicate, starting at the offset `from`.
    fn count_from(&self, from: usize, is_counted: impl Fn(u8) -> bool) -> usize {
        self.rest(from)
            .iter()
            .take_while(|byte| is_counted(**byte))
            .count()
    }
}

/// Returns the offset of a pair of bytes. For short texts, this is faster than a general search.
fn find_pair(text: &[u8], [first, second]: [u8; 2]) -> Option<usize> {
    memchr_iter(first, text).find(|offset| text.get(offset + 1) == Some(&second))
}

/// True for white space in SQL, including the no-break space of Latin-1.
fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r' | 0 | 0xa0)
}

/// True for bytes between tokens.
fn is_skipped(byte: u8) -> bool {
    matches!(byte, 0..=b' ' | 0x7f | 0xa0)
}

fn ends_word(byte: u8) -> bool {
    const ENDS: [bool; 256] = byte_table!(|byte| (is_separator(byte) && byte != b'`')
        || matches!(byte, b'[' | b']' | b'{' | b'}' | 0xa0));
    ENDS.get(usize::from(byte)) == Some(&true)
}

fn ends_variable(byte: u8) -> bool {
    const ENDS: [bool; 256] = byte_table!(|byte| is_separator(byte));
    ENDS.get(usize::from(byte)) == Some(&true)
}

const fn is_separator(byte: u8) -> bool {
    // A manual loop, because `contains` is not a `const fn`.
    let mut marks: &[u8] = b"<>:\\?=@!#~+-*/&|^%(),';\"`";
    while let [mark, rest @ ..] = marks {
        if *mark == byte {
            return true;
        }
        marks = rest;
    }
    matches!(byte, b' ' | b'\t'..=b'\r' | 0)
}
