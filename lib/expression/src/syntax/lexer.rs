//! Splits the text of an expression into tokens.

use super::{SourceError, literal::quoted};
use crate::Value;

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
    Whole(u64),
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
    at: usize,
}

impl<'t> Lexer<'t> {
    pub(super) fn new(text: &'t str) -> Self {
        Self { text, at: 0 }
    }

    /// Returns the next token. At the end of the text, this is [`Kind::End`].
    pub(super) fn next(&mut self) -> Result<Token<'t>, SourceError> {
        self.skip_space();
        let start = self.at;
        let rest = &self.text[start..];
        let kind = match rest.bytes().next() {
            None => Kind::End,
            Some(b'0'..=b'9') => self.scan_number()?,
            Some(b'.') if rest[1..].starts_with(|next: char| next.is_ascii_digit()) => {
                self.scan_number()?
            }
            Some(b'`') => {
                let name = rest[1..].split_once('`').map(|(name, _)| name);
                let name = name
                    .ok_or_else(|| SourceError::new(start, "the name has no closing backquote"))?;
                self.at += name.len() + 2;
                Kind::Quoted(name)
            }
            Some(_) => {
                if let Some((value, length)) =
                    quoted(rest).map_err(|(at, message)| SourceError::new(start + at, message))?
                {
                    self.at += length;
                    Kind::Literal(value)
                } else {
                    self.name_or_symbol()?
                }
            }
        };
        Ok(Token {
            kind,
            start,
            end: self.at,
        })
    }

    fn skip_space(&mut self) {
        loop {
            let rest = &self.text[self.at..];
            let trimmed = rest.trim_start_matches([' ', '\t', '\n', '\r', '\u{c}']);
            self.at = self.text.len() - trimmed.len();
            if !trimmed.starts_with("//") {
                return;
            }
            self.at += trimmed.find('\n').unwrap_or(trimmed.len());
        }
    }

    fn name_or_symbol(&mut self) -> Result<Kind<'t>, SourceError> {
        let rest = &self.text[self.at..];
        let length = name_length(rest);
        if length > 0 {
            self.at += length;
            return Ok(Kind::Name(&rest[..length]));
        }
        if let Some(symbol) = SYMBOLS.iter().find(|symbol| rest.starts_with(**symbol)) {
            self.at += symbol.len();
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
            self.at,
            format!("unexpected `{}`{hint}", character.escape_debug()),
        ))
    }

    fn scan_number(&mut self) -> Result<Kind<'t>, SourceError> {
        let start = self.at;
        let rest = &self.text[start..];
        let wrong = |message: &str| Err(SourceError::new(start, message));
        let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
        let (length, whole) =
            if let Some(hex) = rest.strip_prefix("0x").or_else(|| rest.strip_prefix("0X")) {
                let count = hex.bytes().take_while(u8::is_ascii_hexdigit).count();
                (count + 2, u64::from_str_radix(&hex[..count], 16))
            } else {
                let mut length = digits(rest);
                let whole = rest[..length].parse();
                let mut is_double = false;
                if let Some(fraction) = rest[length..].strip_prefix('.')
                    && digits(fraction) > 0
                {
                    length += 1 + digits(fraction);
                    is_double = true;
                }
                if let Some(exponent) = rest[length..].strip_prefix(['e', 'E']) {
                    let sign = usize::from(exponent.starts_with(['+', '-']));
                    if digits(&exponent[sign..]) > 0 {
                        length += 1 + sign + digits(&exponent[sign..]);
                        is_double = true;
                    }
                }
                if is_double {
                    self.at += length;
                    self.end_of_number(start)?;
                    let value: f64 = rest[..length].parse().unwrap_or(f64::NAN);
                    return Ok(Kind::Literal(value.into()));
                }
                (length, whole)
            };
        let Ok(whole) = whole else {
            return wrong("this number is too large");
        };
        self.at += length;
        if self.text[self.at..].starts_with(['u', 'U']) {
            self.at += 1;
            self.end_of_number(start)?;
            return Ok(Kind::Literal(crate::value::Number::Uint(whole).into()));
        }
        self.end_of_number(start)?;
        Ok(Kind::Whole(whole))
    }

    fn end_of_number(&self, start: usize) -> Result<(), SourceError> {
        if name_length(&self.text[self.at..]) == 0 {
            return Ok(());
        }
        Err(SourceError::new(
            start,
            "a name can't begin with a digit; write a text in quotes",
        ))
    }
}

/// Returns the length of the identifier at the start of `text`, or 0.
fn name_length(text: &str) -> usize {
    if text.starts_with(|first: char| first.is_ascii_digit()) {
        // Only after a number: `12ab` is not a number followed by a name.
        return text.bytes().take_while(u8::is_ascii_digit).count();
    }
    text.bytes()
        .take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
        .count()
}

/// Returns the position of the brace that ends an expression in a template. The text begins after
/// the opening brace.
pub(crate) fn find_closing_brace(text: &str) -> Result<usize, SourceError> {
    let mut lexer = Lexer::new(text);
    let mut open = 0_usize;
    loop {
        let token = lexer.next()?;
        match token.kind {
            Kind::Symbol("{") => open += 1,
            Kind::Symbol("}") if open == 0 => return Ok(token.start),
            Kind::Symbol("}") => open -= 1,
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
