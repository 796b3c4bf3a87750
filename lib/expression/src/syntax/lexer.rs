//! Splits the text of an expression into tokens.

use super::{SourceError, literal::quoted};
use crate::{Value, value::Number};

/// A token and its position in the text.
#[derive(Debug, Clone)]
pub(super) struct Token<'t> {
    pub(super) kind: Kind<'t>,
    pub(super) start: usize,
    pub(super) end: usize,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Kind<'t> {
    End,
    Name(&'t str),
    /// A name in backquotes, which is only allowed for members.
    Quoted(&'t str),
    /// An integer without its sign.
    Integer(u64),
    /// A decimal number, an unsigned number, a string, or bytes.
    Literal(Value),
    Symbol(&'static str),
}

const SYMBOLS: [&str; 24] = [
    "&&", "||", "==", "!=", "<=", ">=", "<", ">", "+", "-", "*", "/", "%", "!", "?", ":", ".", ",",
    "(", ")", "[", "]", "{", "}",
];

/// Reads one token after the other.
#[derive(Debug, Clone)]
pub(super) struct Lexer<'t> {
    text: &'t str,
    offset: usize,
}

impl<'t> Lexer<'t> {
    pub(super) fn new(text: &'t str) -> Self {
        Self { text, offset: 0 }
    }

    /// Returns the next token. At the end of the text, this is [`Kind::End`].
    pub(super) fn next(&mut self) -> Result<Token<'t>, SourceError> {
        self.skip_space();
        let start = self.offset;
        let rest = &self.text[start..];
        let kind = match rest.bytes().next() {
            None => Kind::End,
            Some(b'0'..=b'9') => self.scan_number()?,
            Some(b'.') if rest[1..].starts_with(|next: char| next.is_ascii_digit()) => {
                self.scan_number()?
            }
            Some(b'`') => {
                let Some((name, _)) = rest[1..].split_once('`') else {
                    return Err(SourceError::new(start, "the name has no closing backquote"));
                };
                self.offset += name.len() + 2;
                Kind::Quoted(name)
            }
            Some(_) => {
                let literal = quoted(rest)
                    .map_err(|error| SourceError::new(start + error.offset, error.message))?;
                if let Some((value, length)) = literal {
                    self.offset += length;
                    Kind::Literal(value)
                } else {
                    self.scan_name_or_symbol()?
                }
            }
        };
        Ok(Token {
            kind,
            start,
            end: self.offset,
        })
    }

    fn skip_space(&mut self) {
        loop {
            let rest = &self.text[self.offset..];
            let trimmed = rest.trim_start_matches([' ', '\t', '\n', '\r', '\u{c}']);
            self.offset = self.text.len() - trimmed.len();
            if !trimmed.starts_with("//") {
                return;
            }
            self.offset += trimmed.find('\n').unwrap_or(trimmed.len());
        }
    }

    fn scan_name_or_symbol(&mut self) -> Result<Kind<'t>, SourceError> {
        let rest = &self.text[self.offset..];
        let length = name_length(rest);
        if length > 0 {
            self.offset += length;
            return Ok(Kind::Name(&rest[..length]));
        }
        if let Some(symbol) = SYMBOLS.iter().find(|symbol| rest.starts_with(**symbol)) {
            self.offset += symbol.len();
            return Ok(Kind::Symbol(symbol));
        }

        let hint = match rest.bytes().next() {
            Some(b'=') => "; to compare two values, write `==`",
            Some(b'&') => "; write `&&`",
            Some(b'|') => "; write `||`",
            _ => "",
        };
        let character = rest.chars().next().unwrap_or_default();
        Err(SourceError::new(
            self.offset,
            format!("unexpected `{}`{hint}", character.escape_debug()),
        ))
    }

    fn scan_number(&mut self) -> Result<Kind<'t>, SourceError> {
        let start = self.offset;
        let rest = &self.text[start..];
        if let Some(hex) = rest.strip_prefix("0x").or_else(|| rest.strip_prefix("0X")) {
            let count = hex.bytes().take_while(u8::is_ascii_hexdigit).count();
            self.offset += "0x".len() + count;
            return self.finish_integer(start, &hex[..count], 16);
        }

        let integer_end = count_digits(rest);
        let fraction_end = integer_end + fraction_length(&rest[integer_end..]);
        let end = fraction_end + exponent_length(&rest[fraction_end..]);
        self.offset += end;
        if end == integer_end {
            return self.finish_integer(start, &rest[..end], 10);
        }

        self.check_end_of_number(start)?;
        let value: f64 = rest[..end].parse().unwrap_or(f64::NAN);
        Ok(Kind::Literal(value.into()))
    }

    /// Parses the digits that were just scanned, and reads the suffix of an unsigned integer.
    fn finish_integer(
        &mut self,
        start: usize,
        digits: &str,
        radix: u32,
    ) -> Result<Kind<'t>, SourceError> {
        let Ok(value) = u64::from_str_radix(digits, radix) else {
            return Err(SourceError::new(start, "this number is too large"));
        };

        let kind = if self.text[self.offset..].starts_with(['u', 'U']) {
            self.offset += 1;
            Kind::Literal(Number::Uint(value).into())
        } else {
            Kind::Integer(value)
        };
        self.check_end_of_number(start)?;
        Ok(kind)
    }

    /// Fails if a name directly follows the number that begins at `start`.
    fn check_end_of_number(&self, start: usize) -> Result<(), SourceError> {
        if name_length(&self.text[self.offset..]) == 0 {
            return Ok(());
        }
        Err(SourceError::new(
            start,
            "a name can't begin with a digit; write a string in quotes",
        ))
    }
}

/// Counts the decimal digits at the start of `text`.
fn count_digits(text: &str) -> usize {
    text.bytes().take_while(u8::is_ascii_digit).count()
}

/// Returns the length of a fraction such as `.25` at the start of `text`, or 0.
fn fraction_length(text: &str) -> usize {
    match text.strip_prefix('.').map(count_digits) {
        None | Some(0) => 0,
        Some(digits) => 1 + digits,
    }
}

/// Returns the length of an exponent such as `e-3` at the start of `text`, or 0.
fn exponent_length(text: &str) -> usize {
    let Some(signed) = text.strip_prefix(['e', 'E']) else {
        return 0;
    };
    let unsigned = signed.strip_prefix(['+', '-']).unwrap_or(signed);
    match count_digits(unsigned) {
        0 => 0,
        digits => text.len() - unsigned.len() + digits,
    }
}

/// Returns the length of the identifier at the start of `text`, or 0.
fn name_length(text: &str) -> usize {
    if text.starts_with(|first: char| first.is_ascii_digit()) {
        // This happens only after a suffix, as in `1u2`. A length above 0 makes that an error.
        return count_digits(text);
    }
    text.bytes()
        .take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
        .count()
}

/// Returns the position of the brace that ends an expression in a template. The text begins after
/// the opening brace.
pub(crate) fn find_closing_brace(text: &str) -> Result<usize, SourceError> {
    let mut lexer = Lexer::new(text);
    let mut depth = 0_usize;
    loop {
        let token = lexer.next()?;
        match token.kind {
            Kind::Symbol("{") => depth += 1,
            Kind::Symbol("}") if depth == 0 => return Ok(token.start),
            Kind::Symbol("}") => depth -= 1,
            Kind::End => {
                return Err(SourceError::new(
                    0,
                    "the expression has no closing brace; write `{{` for a brace",
                ));
            }
            _ => {}
        }
    }
}
