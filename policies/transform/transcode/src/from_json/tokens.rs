//! Reads JSON token by token.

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

        let text = std::str::from_utf8(json);
        text.map(Self)
            .map_err(|_| InvalidRequest::Content("The body is not valid UTF-8.".to_owned()))
    }

    /// Returns the number of unread bytes.
    pub(crate) fn unread(&self) -> usize {
        self.0.len()
    }

    /// Skips the rest of the value that begins with this token. Returns the number of skipped
    /// tokens.
    pub(crate) fn skip_value(&mut self, first: &Token<'_>) -> usize {
        let mut depth = usize::from(matches!(first, Token::List | Token::Object));
        let mut count = 0;
        while depth > 0 {
            match self.next() {
                Some(Token::List | Token::Object) => depth += 1,
                Some(_) => {}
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

    fn text(&mut self) -> Token<'j> {
        let bytes = self.0.as_bytes();
        let mut end = 1;
        let mut has_escapes = false;
        while let Some(byte) = bytes.get(end).filter(|byte| **byte != b'"') {
            has_escapes |= *byte == b'\\';
            end += if *byte == b'\\' { 2 } else { 1 };
        }
        let quoted = self.take_bytes(end + 1);
        let text = if has_escapes {
            serde_json::from_str(quoted).ok().map(Cow::Owned)
        } else {
            quoted.get(1..end).map(Cow::Borrowed)
        };
        text.map_or(Token::Invalid, Token::Text)
    }
}

impl<'j> Iterator for Tokens<'j> {
    type Item = Token<'j>;

    fn next(&mut self) -> Option<Token<'j>> {
        let is_separator = |byte: &u8| matches!(byte, b',' | b':') || byte.is_ascii_whitespace();
        self.take_bytes(self.0.bytes().take_while(is_separator).count());
        let (token, length) = match self.0.as_bytes().first()? {
            b'"' => return Some(self.text()),
            b']' | b'}' => (None, 1),
            b'[' => (Some(Token::List), 1),
            b'{' => (Some(Token::Object), 1),
            b'n' => (Some(Token::Null), 4),
            b't' => (Some(Token::Bool(true)), 4),
            b'f' => (Some(Token::Bool(false)), 5),
            _ => {
                let is_digit =
                    |byte: &u8| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E');
                return Some(Token::Number(
                    self.take_bytes(self.0.bytes().take_while(is_digit).count().max(1)),
                ));
            }
        };
        self.take_bytes(length);
        token
    }
}
