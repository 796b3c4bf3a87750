//! Tokenizes HTML as current and old browsers do.

use std::ops::Range;

use memchr::{memchr, memmem};

/// Stands in for the quote character of an attribute value that has no quotes.
pub(super) const UNQUOTED: u8 = 0;

/// The HTML context into which an application inserts a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Context {
    /// Between tags.
    Text,
    /// In an attribute value with this quote character, or [`UNQUOTED`].
    Attribute(u8),
}

/// An HTML token, with its range in the value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Part {
    /// The name of an element.
    Element(Range<usize>),
    /// The name of an attribute.
    Attribute(Range<usize>),
    /// The value of the last attribute.
    Value(Range<usize>),
    /// The text of a comment.
    Comment(Range<usize>),
    /// A document type.
    Doctype(Range<usize>),
}

/// The tokenizer state.
#[derive(Debug, Clone, Copy)]
enum State {
    Text,
    Attribute,
    AfterAttributeName,
    /// In an attribute value with this quote character, or [`UNQUOTED`].
    Value(u8),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Tag {
    Start,
    End,
}

/// An offset in a value, with the state of the reader.
#[derive(Debug, Clone, Copy)]
pub(super) struct Position {
    pub offset: usize,
    state: State,
}

impl Position {
    /// Returns the start position for a context.
    pub(super) fn new(context: Context) -> Self {
        let state = match context {
            Context::Text => State::Text,
            // The value itself, or the text after it, may begin another attribute.
            Context::Attribute(UNQUOTED) => State::Attribute,
            Context::Attribute(quote) => State::Value(quote),
        };
        Self { offset: 0, state }
    }
}

/// The HTML tokenizer. It reads each byte only a few times.
#[derive(Debug)]
pub(super) struct Parts<'a> {
    value: &'a [u8],
    offset: usize,
    state: State,
}

impl<'a> Parts<'a> {
    pub(super) fn new(value: &'a [u8], Position { offset, state }: Position) -> Self {
        Self {
            value,
            offset,
            state,
        }
    }

    pub(super) fn position(&self) -> Position {
        Position {
            offset: self.offset,
            state: self.state,
        }
    }

    pub(super) fn is_at_end(&self) -> bool {
        // An attribute value is a token even if it is empty, as in `onload=`.
        self.offset >= self.value.len() && !matches!(self.state, State::Value(_))
    }

    /// Advances by at most one token.
    pub(super) fn step(&mut self) -> Option<Part> {
        match self.state {
            State::Text => {
                self.read_through(b"<");
                self.read_markup()
            }
            State::Attribute => self.read_attribute_name(),
            State::AfterAttributeName => {
                self.read_equals_sign();
                None
            }
            State::Value(quote) => Some(self.read_attribute_value(quote)),
        }
    }

    fn peek(&self) -> Option<u8> {
        self.value.get(self.offset).copied()
    }

    fn rest(&self) -> &'a [u8] {
        self.value.get(self.offset..).unwrap_or_default()
    }

    /// Returns the range up to the delimiter `end`, and skips the delimiter.
    fn read_through(&mut self, end: &[u8]) -> Range<usize> {
        let start = self.offset.min(self.value.len());
        let delimiter = if let [byte] = end {
            memchr(*byte, self.rest())
        } else {
            memmem::find(self.rest(), end)
        };
        let (len, skipped) = match delimiter {
            Some(len) => (len, end.len()),
            None => (self.rest().len(), 0),
        };
        self.offset = start + len + skipped;
        start..start + len
    }

    /// Returns the range up to the first byte for which `is_end` is true.
    fn take_until(&mut self, is_end: impl Fn(u8) -> bool) -> Range<usize> {
        let start = self.offset.min(self.value.len());
        let len = self
            .rest()
            .iter()
            .position(|byte| is_end(*byte))
            .unwrap_or(self.rest().len());
        self.offset = start + len;
        start..self.offset
    }

    /// Skips white space, and null bytes, which old browsers ignore.
    fn skip_spaces(&mut self) {
        self.take_until(|byte| !is_space(byte) && byte != 0);
    }

    /// Reads the markup after `<`.
    fn read_markup(&mut self) -> Option<Part> {
        match self.peek()? {
            b'!' => {
                self.offset += 1;
                self.read_declaration()
            }
            b'/' => {
                self.offset += 1;
                match self.peek()? {
                    b'>' => None,
                    byte if byte.is_ascii_alphabetic() => self.read_element(Tag::End),
                    _ => Some(Part::Comment(self.read_through(b">"))),
                }
            }
            b'?' => {
                self.offset += 1;
                Some(Part::Comment(self.read_through(b">")))
            }
            b'%' => {
                self.offset += 1;
                Some(Part::Comment(self.read_through(b"%>")))
            }
            byte if byte.is_ascii_alphabetic() || byte == 0 => self.read_element(Tag::Start),
            _ => None,
        }
    }

    fn read_element(&mut self, tag: Tag) -> Option<Part> {
        let name = self.take_until(|byte| is_space(byte) || matches!(byte, b'/' | b'>'));
        if tag == Tag::End && self.peek() == Some(b'>') {
            return None;
        }
        self.state = State::Attribute;
        Some(Part::Element(name))
    }

    /// Reads the declaration after `<!`.
    fn read_declaration(&mut self) -> Option<Part> {
        let rest = self.rest();
        if let Some(name) = rest.get(.."doctype".len())
            && name.eq_ignore_ascii_case(b"doctype")
        {
            return Some(Part::Doctype(self.read_through(b">")));
        }
        if rest.starts_with(b"[CDATA[") {
            self.read_through(b"]]>");
            return None;
        }

        let Some(comment) = rest.strip_prefix(b"--") else {
            return Some(Part::Comment(self.read_through(b">")));
        };
        self.offset += 2;

        let start = self.offset;
        // The whole comments `<!-->` and `<!--->`.
        for end in [">", "->"] {
            if comment.starts_with(end.as_bytes()) {
                self.offset += end.len();
                return Some(Part::Comment(start..start));
            }
        }
        Some(Part::Comment(self.read_comment()))
    }

    /// Reads a comment up to `-->` or `-!>`. Old browsers ignore null bytes between the dashes.
    fn read_comment(&mut self) -> Range<usize> {
        let start = self.offset;
        while let Some(distance) = self.rest().iter().position(|byte| *byte == b'-') {
            let dash = self.offset + distance;
            self.offset = dash + 1;
            self.take_until(|byte| byte != 0);
            if matches!(self.rest(), [b'-' | b'!', b'>', ..]) {
                self.offset += 2;
                return start..dash;
            }
        }
        self.offset = self.value.len();
        start..self.offset
    }

    fn read_attribute_name(&mut self) -> Option<Part> {
        // A slash between attributes has no meaning.
        self.take_until(|byte| !is_space(byte) && !matches!(byte, 0 | b'/'));
        if self.peek()? == b'>' {
            self.state = State::Text;
            return None;
        }

        let start = self.offset;
        // The first byte belongs to the name, even if it is `=`.
        self.offset += 1;
        let end = self
            .take_until(|byte| is_space(byte) || matches!(byte, b'/' | b'=' | b'>'))
            .end;
        self.state = State::AfterAttributeName;
        Some(Part::Attribute(start..end))
    }

    fn read_equals_sign(&mut self) {
        self.skip_spaces();
        if self.peek() != Some(b'=') {
            self.state = State::Attribute;
            return;
        }
        self.offset += 1;
        self.skip_spaces();

        // Old browsers also accept backticks as quotes.
        if let Some(quote @ (b'"' | b'\'' | b'`')) = self.peek() {
            self.offset += 1;
            self.state = State::Value(quote);
        } else {
            self.state = State::Value(UNQUOTED);
        }
    }

    fn read_attribute_value(&mut self, quote: u8) -> Part {
        self.state = State::Attribute;
        Part::Value(match quote {
            UNQUOTED => self.take_until(|byte| is_space(byte) || byte == b'>'),
            quote => self.read_through(&[quote]),
        })
    }
}

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}
