//! Splits a value into the tokens of SQL.

use memchr::{memchr, memchr_iter, memchr2, memmem};

use super::{
    token::{Kind, TEXT_MAX, Token},
    words,
};
use crate::byte_table::byte_table;

/// The quoting context of a value in a statement, and the SQL dialect.
#[derive(Debug, Clone, Copy)]
pub(super) struct Context {
    /// The opening quote that is assumed before the value, or 0 for none.
    pub(super) quote: u8,
    /// True for MySQL, where `#` begins a comment, and `--` only before a space.
    pub(super) is_mysql: bool,
}

/// Reads the tokens of a value. Each byte is looked at a few times at most.
#[derive(Debug)]
pub(super) struct Lexer<'a> {
    value: &'a [u8],
    context: Context,
    at: usize,
    /// True if MySQL would see different comments than other databases.
    pub(super) depends_on_dialect: bool,
    /// The number of tokens.
    pub(super) count: usize,
}

impl<'a> Lexer<'a> {
    pub(super) fn new(value: &'a [u8], context: Context) -> Self {
        Self {
            value,
            context,
            at: 0,
            depends_on_dialect: false,
            count: 0,
        }
    }

    /// Returns a lexer that resumes at the same offset, in another copy of the value.
    pub(super) fn with_value<'b>(&self, value: &'b [u8]) -> Lexer<'b> {
        let Self {
            context,
            at,
            depends_on_dialect,
            count,
            ..
        } = *self;
        Lexer {
            value,
            context,
            at,
            depends_on_dialect,
            count,
        }
    }

    /// Returns the number of bytes that were read.
    pub(super) fn position(&self) -> usize {
        self.at
    }

    /// Returns the next token.
    pub(super) fn next(&mut self) -> Option<Token<'a>> {
        let token = if self.at == 0 && self.context.quote != 0 {
            let (token, next) = self.quoted(0, self.context.quote, 0);
            self.at = next.max(1);
            token
        } else {
            while is_skipped(self.byte(self.at)?) {
                self.at += 1;
            }
            let (token, next) = self.token(self.byte(self.at)?);
            self.at = next.max(self.at + 1);
            token
        };
        self.count += 1;
        Some(token)
    }

    /// Reads the token that starts with `first`. Also returns the offset after it.
    fn token(&mut self, first: u8) -> (Token<'a>, usize) {
        let at = self.at;
        match first {
            b'\'' | b'"' => self.quoted(at + 1, first, first),
            b'0'..=b'9' | b'.' => self.number(),
            b'-' => self.dash(),
            b'/' => self.slash(),
            b'#' => {
                self.depends_on_dialect = true;
                if self.context.is_mysql {
                    self.comment_line()
                } else {
                    self.take(Kind::Operator, 1)
                }
            }
            b'!' | b'&' | b'*' | b':' | b'<' | b'=' | b'>' | b'|' => self.operator(first),
            b'%' | b'+' | b'^' | b'~' => self.take(Kind::Operator, 1),
            b'(' => self.take(Kind::Open, 1),
            b')' => self.take(Kind::Close, 1),
            b'{' => self.take(Kind::OpenBrace, 1),
            b'}' => self.take(Kind::CloseBrace, 1),
            b',' => self.take(Kind::Comma, 1),
            b';' => self.take(Kind::Semicolon, 1),
            b'?' | b']' => self.take(Kind::Unknown, 1),
            b'@' => self.variable(),
            b'$' => self.dollar(),
            b'[' => {
                // A bracketed identifier in SQL Server.
                let len = memchr(b']', self.rest(at)).map_or(self.value.len() - at, |end| end + 1);
                self.take(Kind::Word, len)
            }
            // An alias of NULL in MySQL.
            b'\\' if self.byte(at + 1) == Some(b'N') => self.take(Kind::Number, 2),
            b'\\' => self.take(Kind::Backslash, 1),
            b'`' => self.backticks(at),
            _ => self.word_or_literal(first),
        }
    }

    /// A word, or a literal that begins with a letter: `x'1f'`, `b'01'`, `n'text'`, `q'(text)'`.
    fn word_or_literal(&mut self, first: u8) -> (Token<'a>, usize) {
        let at = self.at;
        let second = self.byte(self.at + 1);
        let third = self.byte(self.at + 2);
        match (first.to_ascii_lowercase(), second, third) {
            (b'e' | b'n', Some(b'\''), Some(_)) => self.quoted(at + 2, b'\'', b'\''),
            (b'b', Some(b'\''), Some(_)) => {
                self.digits_in_quotes(|byte| matches!(byte, b'0' | b'1'))
            }
            (b'x', Some(b'\''), Some(_)) => self.digits_in_quotes(|byte| byte.is_ascii_hexdigit()),
            (b'u', Some(b'&'), Some(b'\'')) => {
                let (mut token, next) = self.quoted(at + 3, b'\'', b'u');
                if token.closing != 0 {
                    token.closing = b'u';
                }
                (token, next)
            }
            (b'q', Some(b'\''), Some(delimiter)) => self.oracle_literal(at + 2, delimiter),
            (b'n', Some(b'q' | b'Q'), Some(b'\'')) => match self.byte(at + 3) {
                Some(delimiter) => self.oracle_literal(at + 3, delimiter),
                None => self.word(),
            },
            _ => self.word(),
        }
    }

    fn word(&self) -> (Token<'a>, usize) {
        let rest = self.rest(self.at);
        let mut len = 0;
        while let Some(byte) = rest.get(len)
            && !ends_word(*byte)
        {
            // `SELECT.1` and "SELECT`name`" are two tokens.
            if len < TEXT_MAX
                && matches!(byte, b'.' | b'`')
                && let Some(kind) = rest.get(..len).and_then(words::kind)
                && kind != Kind::Word
            {
                return self.take(kind, len);
            }
            len += 1;
        }

        let (mut token, next) = self.take(Kind::Word, len);
        if len <= TEXT_MAX {
            token.kind = words::kind(token.text()).unwrap_or(Kind::Word);
        }
        (token, next)
    }

    /// Reads a string literal up to `quote`. A doubled or backslash-escaped quote doesn't end it.
    fn quoted(&self, start: usize, quote: u8, opening: u8) -> (Token<'a>, usize) {
        let mut at = start;
        while let Some(byte) = self.byte(at) {
            if byte == b'\\' || (byte == quote && self.byte(at + 1) == Some(quote)) {
                at += 2;
            } else if byte == quote {
                return (
                    Token::new(Kind::Text, self.value, start, at).with_quotes(opening, quote),
                    at + 1,
                );
            } else {
                at = memchr2(quote, b'\\', self.rest(at))
                    .map_or(self.value.len(), |found| at + found);
            }
        }

        let end = self.value.len();
        (
            Token::new(Kind::Text, self.value, start.min(end), end).with_quotes(opening, 0),
            end,
        )
    }

    /// A name in backticks, which can be a function.
    fn backticks(&self, at: usize) -> (Token<'a>, usize) {
        let (mut token, next) = self.quoted(at + 1, b'`', b'`');
        let is_function = words::kind(token.text()) == Some(Kind::Function);
        token.kind = if is_function {
            Kind::Function
        } else {
            Kind::Word
        };
        (token, next)
    }

    /// Reads an Oracle quoted literal: `q'[text]'`.
    fn oracle_literal(&self, delimiter_at: usize, delimiter: u8) -> (Token<'a>, usize) {
        if !(33..=127).contains(&delimiter) {
            return self.word();
        }
        let closing = match delimiter {
            b'(' => b')',
            b'[' => b']',
            b'{' => b'}',
            b'<' => b'>',
            other => other,
        };
        self.delimited(delimiter_at + 1, &[closing, b'\''], b'q')
    }

    /// Reads a string literal up to this delimiter.
    fn delimited(&self, start: usize, delimiter: &[u8], mark: u8) -> (Token<'a>, usize) {
        let (end, closing, next) = match memmem::find(self.rest(start), delimiter) {
            Some(found) => (start + found, mark, start + found + delimiter.len()),
            None => (self.value.len(), 0, self.value.len()),
        };
        (
            Token::new(Kind::Text, self.value, start.min(end), end).with_quotes(mark, closing),
            next,
        )
    }

    fn digits_in_quotes(&self, is_digit: fn(u8) -> bool) -> (Token<'a>, usize) {
        let digits = self.count_from(self.at + 2, is_digit);
        if self.byte(self.at + 2 + digits) == Some(b'\'') {
            self.take(Kind::Number, digits + 3)
        } else {
            self.word()
        }
    }

    /// `$1,000.00`, `$$text$$`, `$tag$text$tag$`, or a word.
    fn dollar(&self) -> (Token<'a>, usize) {
        let at = self.at;
        let digits = self.count_from(at + 1, |byte| {
            byte.is_ascii_digit() || matches!(byte, b'.' | b',')
        });
        if digits == 1 && self.byte(at + 1) == Some(b'.') {
            return self.word();
        }
        if digits > 0 {
            return self.take(Kind::Number, 1 + digits);
        }

        let letters = self.count_from(at + 1, |byte| byte.is_ascii_alphabetic());
        match (
            self.byte(at + 1 + letters),
            self.value.get(at..at + 2 + letters),
        ) {
            (Some(b'$'), Some(tag)) => self.delimited(at + 2 + letters, tag, b'$'),
            _ => self.take(Kind::Word, 1),
        }
    }

    fn variable(&self) -> (Token<'a>, usize) {
        let signs = if self.byte(self.at + 1) == Some(b'@') {
            2
        } else {
            1
        };
        let start = self.at + signs;
        let (mut token, next) = match self.byte(start) {
            Some(b'`') => self.backticks(start),
            Some(quote @ (b'\'' | b'"')) => self.quoted(start + 1, quote, quote),
            _ => {
                let len = self.count_from(start, |byte| !ends_variable(byte));
                (
                    Token::new(Kind::Variable, self.value, start, start + len),
                    start + len,
                )
            }
        };
        token.kind = Kind::Variable;
        (token, next)
    }

    fn number(&self) -> (Token<'a>, usize) {
        let at = self.at;
        let prefix = (
            self.byte(at),
            self.byte(at + 1).map(|byte| byte.to_ascii_lowercase()),
        );
        let is_digit: Option<fn(u8) -> bool> = match prefix {
            (Some(b'0'), Some(b'x')) => Some(|byte| byte.is_ascii_hexdigit()),
            (Some(b'0'), Some(b'b')) => Some(|byte| matches!(byte, b'0' | b'1')),
            _ => None,
        };
        if let Some(is_digit) = is_digit {
            let digits = self.count_from(at + 2, is_digit);
            return self.take(
                if digits == 0 {
                    Kind::Word
                } else {
                    Kind::Number
                },
                2 + digits,
            );
        }

        let digits = |from| self.count_from(from, |byte| byte.is_ascii_digit());
        let mut end = at + digits(at);
        if self.byte(end) == Some(b'.') {
            end += 1 + digits(end + 1);
            if end == at + 1 {
                return self.take(Kind::Dot, 1);
            }
        }

        let mut kind = Kind::Number;
        if let Some(b'e' | b'E') = self.byte(end) {
            end += 1;
            if let Some(b'+' | b'-') = self.byte(end) {
                end += 1;
            }
            let exponent = digits(end);
            end += exponent;
            if exponent == 0 {
                kind = Kind::Word;
            }
        }

        // Oracle's float suffixes: `1.5f`. But `1from` is a number and a word.
        if let Some(b'd' | b'D' | b'f' | b'F') = self.byte(end)
            && self
                .byte(end + 1)
                .is_none_or(|next| is_space(next) || matches!(next, b';' | b'u' | b'U'))
        {
            end += 1;
        }
        self.take(kind, end - at)
    }

    fn dash(&mut self) -> (Token<'a>, usize) {
        if self.byte(self.at + 1) != Some(b'-') {
            return self.take(Kind::Operator, 1);
        }
        if self.byte(self.at + 2).is_none_or(is_space) {
            return self.comment_line();
        }
        if self.context.is_mysql {
            return self.take(Kind::Operator, 1);
        }
        self.depends_on_dialect = true;
        self.comment_line()
    }

    fn slash(&self) -> (Token<'a>, usize) {
        if self.byte(self.at + 1) != Some(b'*') {
            return self.take(Kind::Operator, 1);
        }
        let rest = self.rest(self.at + 2);
        let Some(end) = find_pair(rest, *b"*/") else {
            let is_code = rest.first() == Some(&b'!');
            let kind = if is_code { Kind::Evil } else { Kind::Comment };
            return self.take(kind, self.value.len() - self.at);
        };

        // PostgreSQL nests comments, and MySQL runs comments that begin with `!`.
        let is_nested = find_pair(rest.get(..=end).unwrap_or_default(), *b"/*").is_some();
        let kind = if is_nested || rest.first() == Some(&b'!') {
            Kind::Evil
        } else {
            Kind::Comment
        };
        self.take(kind, end + 4)
    }

    fn comment_line(&self) -> (Token<'a>, usize) {
        let rest = self.rest(self.at);
        let len = memchr(b'\n', rest).unwrap_or(rest.len());
        let (token, next) = self.take(Kind::Comment, len);
        (token, next + 1)
    }

    /// An operator of up to three bytes, or a colon.
    fn operator(&self, first: u8) -> (Token<'a>, usize) {
        let rest = self.rest(self.at);
        if rest.starts_with(b"<=>") {
            return self.take(Kind::Operator, 3);
        }
        match rest.get(..2).map(words::kind) {
            Some(Some(kind)) => self.take(kind, 2),
            Some(None) if first == b':' => self.take(Kind::Colon, 1),
            _ => self.take(Kind::Operator, 1),
        }
    }

    /// Returns a token that consists of the next bytes.
    fn take(&self, kind: Kind, len: usize) -> (Token<'a>, usize) {
        (
            Token::new(kind, self.value, self.at, self.at + len),
            self.at + len,
        )
    }

    fn byte(&self, at: usize) -> Option<u8> {
        self.value.get(at).copied()
    }

    fn rest(&self, from: usize) -> &'a [u8] {
        self.value.get(from..).unwrap_or_default()
    }

    fn count_from(&self, from: usize, is_counted: impl Fn(u8) -> bool) -> usize {
        self.rest(from)
            .iter()
            .take_while(|byte| is_counted(**byte))
            .count()
    }
}

/// Returns the offset of a pair of bytes. For short texts, this is faster than a general search.
fn find_pair(text: &[u8], [first, second]: [u8; 2]) -> Option<usize> {
    memchr_iter(first, text).find(|at| text.get(at + 1) == Some(&second))
}

/// True for white space in SQL, including the no-break space of Latin-1.
fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | 9..=13 | 0 | 0xa0)
}

/// True for bytes between tokens.
fn is_skipped(byte: u8) -> bool {
    matches!(byte, 0..=32 | 127 | 0xa0)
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
    let mut marks: &[u8] = b"<>:\\?=@!#~+-*/&|^%(),';\"`";
    while let [mark, rest @ ..] = marks {
        if *mark == byte {
            return true;
        }
        marks = rest;
    }
    matches!(byte, b' ' | 9..=13 | 0)
}
