//! A checked document, and the values in it.

use std::{borrow::Cow, fmt, ops::Range, sync::Arc};

use bytes::Bytes;

use super::{
    ESCAPED_FLAG, InvalidJson, LENGTH_MASK, NAME_FLAG, RawText, Token, decode, position, scan,
};
use crate::cost::search_ticks;

/// A validated JSON document with the offsets of its values.
pub(crate) struct Document {
    json: Bytes,
    tokens: Vec<Token>,
    /// True if ambiguous members are errors.
    is_strict: bool,
}

impl fmt::Debug for Document {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Document({} bytes)", self.json.len())
    }
}

impl Document {
    /// Checks a document.
    pub(crate) fn parse(json: Bytes, is_strict: bool) -> Result<Arc<Self>, InvalidJson> {
        let tokens = scan(&json)?;
        Ok(Arc::new(Self {
            json,
            tokens,
            is_strict,
        }))
    }
}

/// A value in a document.
#[derive(Clone, Copy)]
pub(crate) struct View<'d> {
    pub(crate) document: &'d Arc<Document>,
    /// The index of its first token.
    pub(crate) index: u32,
}

impl<'d> View<'d> {
    /// Returns the value whose first token has this index.
    #[inline]
    pub(crate) fn new(document: &'d Arc<Document>, index: u32) -> Self {
        Self { document, index }
    }

    #[inline]
    fn token(self) -> Token {
        self.document.tokens[self.index as usize]
    }

    /// True if ambiguous members of the document are errors.
    #[inline]
    pub(crate) fn is_strict(self) -> bool {
        self.document.is_strict
    }

    /// True for the name of a member.
    #[inline]
    pub(crate) fn is_name(self) -> bool {
        // A document has fewer tokens than bytes, so the index in a list or object lacks this bit.
        self.token().info & NAME_FLAG != 0
    }

    /// Returns true for the same position in the same document.
    pub(crate) fn is_same(self, other: Self) -> bool {
        self.index == other.index && Arc::ptr_eq(self.document, other.document)
    }

    /// Returns the first byte of the value, which determines its type.
    #[inline]
    pub(crate) fn first_byte(self) -> u8 {
        self.document.json[self.token().start as usize]
    }

    #[inline]
    pub(crate) fn is_number(self) -> bool {
        matches!(self.first_byte(), b'-' | b'0'..=b'9')
    }

    /// Returns the byte range of the value in the document.
    #[inline]
    pub(crate) fn range(self) -> Range<usize> {
        let token = self.token();
        let start = token.start as usize;
        let end = match self.document.json[start] {
            // The token before `info` is the closing bracket.
            b'{' | b'[' => self.document.tokens[token.info as usize - 1].start as usize + 1,
            _ => start + (token.info & LENGTH_MASK) as usize,
        };
        start..end
    }

    /// Returns the raw bytes of the value in the document.
    #[inline]
    pub(crate) fn raw(self) -> &'d [u8] {
        &self.document.json[self.range()]
    }

    /// Returns the whole document.
    pub(crate) fn document(self) -> &'d [u8] {
        &self.document.json
    }

    /// Returns a string before its escapes are decoded, or `None` for other types.
    #[inline]
    pub(crate) fn raw_text(self) -> Option<RawText<'d>> {
        (self.first_byte() == b'"').then(|| self.string_content())
    }

    /// Returns a string's content without the quotes. The value must be a string.
    #[inline]
    fn string_content(self) -> RawText<'d> {
        let token = self.token();
        let start = token.start as usize;
        // The scanner has checked the quotes.
        let end = start + (token.info & LENGTH_MASK) as usize - 1;
        RawText::json(
            &self.document.json[start + 1..end],
            token.info & ESCAPED_FLAG != 0,
        )
    }

    /// Returns the memory of the whole document, in bytes.
    pub(crate) fn document_memory(self) -> usize {
        self.document.json.len() + self.document.tokens.capacity() * size_of::<Token>()
    }

    /// Returns the decoded string. The value must be a string.
    pub(crate) fn text(self) -> Cow<'d, str> {
        let raw = self.raw();
        // The scanner has checked the encoding and the quotes.
        let content =
            std::str::from_utf8(raw.get(1..raw.len() - 1).unwrap_or_default()).unwrap_or_default();
        if self.token().info & ESCAPED_FLAG == 0 {
            Cow::Borrowed(content)
        } else {
            decode(content).into()
        }
    }

    /// Returns the elements of a list, or the alternating names and values of an object.
    #[inline]
    pub(crate) fn children(self) -> Children<'d> {
        Children {
            next: Self {
                index: self.index + 1,
                ..self
            },
            // The index of the closing bracket.
            end: self.token().info.saturating_sub(1),
        }
    }

    /// Searches an object for the last member with this name.
    pub(crate) fn member(self, name: RawText<'_>) -> MemberSearch<Self> {
        let mut children = self.children();
        let mut member = None;
        let mut count = 0;
        let mut compared_bytes = 0;
        let quoted_size = position(name.size() + 2);
        while let Some(key) = children.next() {
            let value = children.next();
            count += 1;

            // Most names differ in length, which the token stores.
            let info = key.token().info;
            let has_no_escapes = info & ESCAPED_FLAG == 0 && !name.has_escapes();
            if info & LENGTH_MASK != quoted_size && has_no_escapes {
                continue;
            }

            let key = key.string_content();
            if key.can_equal(name) {
                compared_bytes += key.work_to_order(name);
                if key.equals(name) {
                    member = value;
                }
            }
        }

        MemberSearch {
            member,
            ticks: search_ticks(count, compared_bytes),
        }
    }
}

/// The result of searching an object for a member.
pub(crate) struct MemberSearch<V> {
    pub(crate) member: Option<V>,
    /// The cost of the search, which a run must charge.
    pub(crate) ticks: u64,
}

/// The elements of a list, or the alternating names and values of an object.
#[derive(Clone)]
pub(crate) struct Children<'d> {
    next: View<'d>,
    end: u32,
}

impl<'d> Iterator for Children<'d> {
    type Item = View<'d>;

    #[inline]
    fn next(&mut self) -> Option<View<'d>> {
        if self.next.index >= self.end {
            return None;
        }

        let child = self.next;
        let token = child.token();
        self.next.index = match child.document.json[token.start as usize] {
            // Skip the whole container.
            b'{' | b'[' => token.info,
            _ => child.index + 1,
        };
        Some(child)
    }
}
