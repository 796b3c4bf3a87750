//! Reads JSON token by token, without building a tree.
//!
//! [`Tokens::new`] validates the syntax once. After that, the first byte of a token identifies it,
//! and commas and colons are skipped like white space.

use std::borrow::Cow;

use serde::de::IgnoredAny;

use crate::InvalidRequest;

/// A value, or the beginning of a list or an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Token<'j> {
    Null,
    Bool(bool),
    Number(&'j str),
    Text(Cow<'j, str>),
    /// A string with a lone surrogate. No field accepts it.
    Invalid,
    List,
    Object,
}

/// The unread rest of validated JSON. The iterator returns `None` at the end of each list and
/// object. A member's name is a separate token before its value.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tokens<'j>(&'j str);

impl<'j> Tokens<'j> {
    /// Checks the syntax of one value or, with `is_sequence`, of any number of values.
    pub(crate) fn new(json: &'j [u8], is_sequence: bool) -> Result<Self, InvalidRequest> {
        // serde_json skips values without recursion.
        let checked = if is_sequence {
            let mut values = serde_json::Deserializer::from_slice(json).into_iter::<IgnoredAny>();
            values.try_for_each(|value| value.map(drop))
        } else {
            serde_json::from_slice::<IgnoredAny>(json).map(drop)
        };
        checked.map_err(|error| {
            let line = error.line();
            let column = error.column();
            InvalidRequest::Content(format!(
                "The body is not valid JSON: see line {line}, column {column}."
            ))
        })?;

        std::str::from_utf8(json)
            .map(Self)
            .map_err(|_| InvalidRequest::Content("The body is not valid UTF-8.".to_owned()))
    }

    /// Returns the number of unread bytes.
    pub(crate) fn unread(&self) -> usize {
        self.0.len()
    }

    /// Skips the rest of the value that begins with this token. Returns the number of skipped
    /// tokens.
    pub(crate) fn skip_value(&mut self, first: &Token<'_>) -> usize {
        if !matches!(first, Token::List | Token::Object) {
            return 0;
        }

        let mut depth = 1_usize;
        let mut count = 0;
        while depth > 0 {
            match self.next() {
                Some(Token::List | Token::Object) => depth += 1,
                Some(_) => {}
                // A closing bracket.
                None => depth -= 1,
            }
            count += 1;
        }
        count
    }

    fn take_bytes(&mut self, length: usize) -> &'j str {
        let (taken, rest) = self.0.split_at_checked(length).unwrap_or((self.0, ""));
        self.0 = rest;
        taken
    }

    /// Takes the string that begins with the next byte. Only a string with escapes is copied.
    fn take_string(&mut self) -> Token<'j> {
        let bytes = self.0.as_bytes();
        let mut closing_quote = 1;
        let mut has_escapes = false;
        loop {
            match bytes.get(closing_quote) {
                None | Some(b'"') => break,
                Some(b'\\') => {
                    has_escapes = true;
                    closing_quote += 2;
                }
                Some(_) => closing_quote += 1,
            }
        }

        let quoted = self.take_bytes(closing_quote + 1);
        let text = if has_escapes {
            serde_json::from_str(quoted).ok().map(Cow::Owned)
        } else {
            quoted.get(1..closing_quote).map(Cow::Borrowed)
        };
        text.map_or(Token::Invalid, Token::Text)
    }

    fn take_number(&mut self) -> Token<'j> {
        let length = self
            .0
            .bytes()
            .take_while(|byte| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E'))
            .count();
        // Takes at least one byte, so that the iterator always advances.
        Token::Number(self.take_bytes(length.max(1)))
    }
}

impl<'j> Iterator for Tokens<'j> {
    type Item = Token<'j>;

    fn next(&mut self) -> Option<Token<'j>> {
        let is_separator = |byte: &u8| matches!(byte, b',' | b':') || byte.is_ascii_whitespace();
        let separator_count = self.0.bytes().take_while(is_separator).count();
        self.take_bytes(separator_count);

        let (token, length) = match self.0.as_bytes().first()? {
            b'"' => return Some(self.take_string()),
            b']' | b'}' => (None, 1),
            b'[' => (Some(Token::List), 1),
            b'{' => (Some(Token::Object), 1),
            b'n' => (Some(Token::Null), "null".len()),
            b't' => (Some(Token::Bool(true)), "true".len()),
            b'f' => (Some(Token::Bool(false)), "false".len()),
            _ => return Some(self.take_number()),
        };
        self.take_bytes(length);
        token
    }
}
