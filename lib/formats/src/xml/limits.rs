//! Refuses documents that would need much more time or memory than their size suggests.
//!
//! `roxmltree` compares each attribute of an element with all others, and copies the namespaces of
//! an element to each of its children that declares one. 1 MiB could so take minutes, or gigabytes.

use memchr::{memchr, memchr2, memmem};

use super::{InvalidXml, LEVELS_MAX};
use crate::members::{NAME_BYTES, VALUE_BYTES};

/// The maximum number of attributes of an element.
pub(super) const ATTRIBUTES_MAX: usize = 256;
/// The maximum number of namespace declarations that are in scope at once.
const NAMESPACES_MAX: usize = 512;
/// The maximum number of copied declarations in a document. Each takes 2 bytes.
const NAMESPACE_COPIES_MAX: usize = 1_000_000;

/// The memory of an element, a text, a comment or an attribute in the tree, in bytes.
const NODE_BYTES: usize = 56;

/// An element whose end tag is still to come.
#[derive(Default)]
struct OpenElement<'x> {
    /// The number of namespace declarations in scope.
    namespaces: usize,
    /// The name of its last child.
    last_child_name: &'x [u8],
    /// The memory for its members while it is converted, in bytes.
    bytes: usize,
    /// The peak memory for the members of any child, in bytes.
    peak_child_bytes: usize,
}

impl<'x> OpenElement<'x> {
    fn add_child(&mut self, name: &'x [u8]) {
        // Consecutive children with one name become one list, which stores the name once.
        self.bytes += if self.last_child_name == name {
            VALUE_BYTES
        } else {
            NAME_BYTES
        };
        self.last_child_name = name;
    }

    /// Adds the memory of a closed child element.
    fn close_child(&mut self, child: &Self) {
        self.peak_child_bytes = self
            .peak_child_bytes
            .max(child.bytes + child.peak_child_bytes);
    }
}

/// Checks a document against the limits, and returns the memory for its tree and its conversion, in
/// bytes. This covers only the part before the first syntax error, which `roxmltree` reports.
pub(super) fn check(xml: &[u8]) -> Result<usize, InvalidXml> {
    let mut usage = Usage::default();
    let mut rest = xml;
    while let Some(text_length) = memchr(b'<', rest) {
        if text_length > 0 {
            usage.nodes += 1;
        }
        let markup = &rest[text_length..];
        let Some(length) = usage.add_markup(markup)? else {
            break;
        };
        rest = &markup[length..];
    }
    Ok(usage.bytes())
}

/// The resources that the scanned part of a document needs.
#[derive(Default)]
struct Usage<'x> {
    current: OpenElement<'x>,
    /// The elements around `current`, from the outermost to the innermost.
    ancestors: Vec<OpenElement<'x>>,
    /// The number of namespace declarations that the parser copies.
    namespace_copies: usize,
    /// The number of tags, comments and other parts that begin with `<`.
    markups: usize,
    nodes: usize,
    attributes: usize,
}

impl<'x> Usage<'x> {
    /// Counts the part that begins with `<`. Returns its length, or `None` if it is unterminated.
    fn add_markup(&mut self, markup: &'x [u8]) -> Result<Option<usize>, InvalidXml> {
        self.markups += 1;
        if markup.starts_with(b"</") {
            self.close_element();
            return Ok(Some(end_tag_length(markup)));
        }

        self.nodes += 1;
        Ok(match markup {
            [b'<', b'!', b'-', b'-', ..] => markup_length(markup, "<!--".len(), b"-->"),
            [b'<', b'!', ..] => markup_length(markup, "<![CDATA[".len(), b"]]>"),
            [b'<', b'?', ..] => markup_length(markup, "<?".len(), b"?>"),
            _ => Some(self.open_element(markup)?),
        })
    }

    /// Counts a start tag, and returns its length.
    fn open_element(&mut self, markup: &'x [u8]) -> Result<usize, InvalidXml> {
        let tag = Tag::scan(markup);
        let namespaces_in_scope = self.current.namespaces + tag.namespaces;
        if tag.namespaces > 0 {
            self.namespace_copies += namespaces_in_scope;
        }
        if tag.attributes > ATTRIBUTES_MAX {
            return Err(InvalidXml::new("an element has too many attributes"));
        }
        if namespaces_in_scope > NAMESPACES_MAX || self.namespace_copies > NAMESPACE_COPIES_MAX {
            return Err(InvalidXml::new("it has too many namespaces"));
        }
        self.attributes += tag.attributes + tag.namespaces;

        let mut words = markup[..tag.length].split(|byte| matches!(byte, 0..=b' ' | b'/' | b'>'));
        self.current.add_child(words.next().unwrap_or_default());

        let child = OpenElement {
            namespaces: namespaces_in_scope,
            bytes: tag.attributes * NAME_BYTES,
            ..OpenElement::default()
        };
        if tag.is_empty {
            self.current.close_child(&child);
        } else if self.ancestors.len() < LEVELS_MAX {
            let parent = std::mem::replace(&mut self.current, child);
            self.ancestors.push(parent);
        } else {
            return Err(InvalidXml::new("it has too many levels of elements"));
        }
        Ok(tag.length)
    }

    fn close_element(&mut self) {
        if let Some(mut parent) = self.ancestors.pop() {
            parent.close_child(&self.current);
            self.current = parent;
        }
    }

    /// Returns the memory for the tree and its conversion.
    fn bytes(&self) -> usize {
        // The parser preallocates one node for each `<`. With more nodes, it copies them to a
        // larger list.
        let copied_nodes = if self.nodes > self.markups {
            self.markups
        } else {
            0
        };
        let tree_bytes =
            (self.nodes + copied_nodes + self.attributes) * NODE_BYTES + self.namespace_copies * 4;
        tree_bytes + self.current.bytes + self.current.peak_child_bytes
    }
}

/// Returns the length of an end tag. A malformed one ends before the next `<`.
fn end_tag_length(markup: &[u8]) -> usize {
    let name_start = "</".len();
    let Some(name_length) = memchr2(b'>', b'<', &markup[name_start..]) else {
        return name_start;
    };
    let name_end = name_start + name_length;
    if markup[name_end] == b'>' {
        name_end + 1
    } else {
        name_end
    }
}

/// Returns the length of a comment, a processing instruction or a CDATA section.
fn markup_length(markup: &[u8], start: usize, end: &[u8]) -> Option<usize> {
    Some(start + memmem::find(markup.get(start..)?, end)? + end.len())
}

/// A start tag.
#[derive(Debug, PartialEq, Eq)]
struct Tag {
    attributes: usize,
    namespaces: usize,
    /// True for `<a/>`.
    is_empty: bool,
    length: usize,
}

impl Tag {
    /// Counts the attributes of the tag at the start of `markup` by their quoted values.
    fn scan(markup: &[u8]) -> Self {
        let mut tag = Self {
            attributes: 0,
            namespaces: 0,
            is_empty: false,
            length: markup.len(),
        };

        // The offset after the previous attribute value. The next name lies between it and a quote.
        let mut after_value = 0;
        let mut offset = 1;
        while let Some(byte) = markup.get(offset) {
            match byte {
                b'>' => {
                    tag.is_empty = markup[offset - 1] == b'/';
                    tag.length = offset + 1;
                    return tag;
                }
                b'"' | b'\'' => {
                    tag.attributes += 1;
                    // The first attribute follows the name of the element.
                    let mut words = markup[after_value..offset].split(u8::is_ascii_whitespace);
                    let name = words.find(|word| !word.is_empty() && !word.starts_with(b"<"));
                    if name.is_some_and(|name| name.starts_with(b"xmlns")) {
                        tag.namespaces += 1;
                    }

                    let Some(length) = memchr(*byte, &markup[offset + 1..]) else {
                        return tag;
                    };
                    offset += length + 1;
                    after_value = offset + 1;
                }
                _ => {}
            }
            offset += 1;
        }
        tag
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_of_a_tag_are_counted() {
        let scan = |tag: &str| {
            let Tag {
                attributes,
                namespaces,
                is_empty,
                length,
            } = Tag::scan(tag.as_bytes());
            assert_eq!(length, tag.len() - 1);
            (attributes, namespaces, is_empty)
        };
        assert_eq!(scan("<a>x"), (0, 0, false));
        assert_eq!(scan("<a/>x"), (0, 0, true));
        assert_eq!(
            scan("<a b = '/>' xmlns=\"'\"\n xmlns:c = 'd' >x"),
            (3, 2, false)
        );
        assert_eq!(scan("<xmlns xmlns='a'/>x"), (1, 1, true));
        assert_eq!(scan("<a\n\txmlns:b='>'>x"), (1, 1, false));
    }

    #[test]
    fn the_memory_grows_with_nodes_and_with_different_names() {
        let bytes = |content: &str| {
            check(format!("<r>{}</r>", content.repeat(1_000)).as_bytes()).unwrap() / 1_000
        };
        assert_eq!(bytes("<a/>"), NODE_BYTES + VALUE_BYTES);
        assert_eq!(bytes("<a/>x"), 3 * NODE_BYTES + VALUE_BYTES);
        assert_eq!(bytes("<a/><b/>"), 2 * (NODE_BYTES + NAME_BYTES));
        // Only the members of open elements are in memory.
        assert_eq!(bytes("<a><b/><c/></a>"), 3 * NODE_BYTES + VALUE_BYTES + 1);
    }

    #[test]
    fn markup_in_texts_is_skipped() {
        let check = |xml: &str| check(xml.as_bytes()).map(drop);
        let nested = "<a>".repeat(200);
        for (start, end) in [
            ("<!--", "-->"),
            ("<![CDATA[", "]]>"),
            ("<?p ", "?>"),
            ("<a b='", "'/>"),
        ] {
            assert_eq!(
                check(&format!("<r>{start}{nested}{end}</r>")),
                Ok(()),
                "{start}"
            );
        }
        assert!(check(&format!("<!---->{nested}")).is_err());
        assert_eq!(check(&"<a></a>".repeat(200)), Ok(()));

        for unfinished in ["<", "<!", "<!--", "<a b='", "<a", "</", "<?"] {
            assert_eq!(check(unfinished), Ok(()), "{unfinished}");
        }
    }
}
