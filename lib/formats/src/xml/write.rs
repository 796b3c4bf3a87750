//! Converts JSON to XML.

use std::ops::Range;

use expression::Value;

use super::{XSI, Xml, limits::ATTRIBUTES_MAX};
use crate::{TooLarge, members::Members};

const DECLARATION: &[u8] = b"<?xml version=\"1.0\" encoding=\"UTF-8\"?>";

/// The element name for the items of an unnamed list, such as a nested list.
const ITEM: &str = "item";

impl Xml {
    /// Returns a value as an XML document in UTF-8.
    ///
    /// # Errors
    ///
    /// If the document would have more than `bytes_max` bytes, or an element more than 256
    /// attributes.
    pub fn write(&self, value: &Value, bytes_max: usize) -> Result<Vec<u8>, TooLarge> {
        self.write_named(&self.root, value, bytes_max)
    }

    /// Returns a value as a document whose root element has this name.
    ///
    /// # Errors
    ///
    /// As for [`write`](Self::write).
    pub fn write_named(
        &self,
        root: &str,
        value: &Value,
        bytes_max: usize,
    ) -> Result<Vec<u8>, TooLarge> {
        let mut writer = Writer::new(self, bytes_max);
        writer.write_element(root, value)?;
        writer.finish()
    }
}

/// Writes a document.
pub(super) struct Writer<'w> {
    xml: &'w Xml,
    bytes: Vec<u8>,
    bytes_max: usize,
    /// The offset after the name of the root element, where namespaces are declared.
    root_end: Option<usize>,
    /// True if `xsi:nil` was written, so its namespace must be declared.
    has_null: bool,
}

impl<'w> Writer<'w> {
    pub(super) fn new(xml: &'w Xml, bytes_max: usize) -> Self {
        let mut bytes = Vec::with_capacity(512);
        bytes.extend_from_slice(DECLARATION);
        Self {
            xml,
            bytes,
            bytes_max,
            root_end: None,
            has_null: false,
        }
    }

    /// Begins a start tag. `write_name` appends the name of the element. Returns the range of that
    /// name in the output, from which the end tag is copied.
    pub(super) fn start(&mut self, write_name: impl FnOnce(&mut Vec<u8>)) -> Range<usize> {
        self.bytes.push(b'<');
        let start = self.bytes.len();
        write_name(&mut self.bytes);
        let end = self.bytes.len();
        self.root_end.get_or_insert(end);
        start..end
    }

    /// Appends text to the document unchanged.
    pub(super) fn push(&mut self, xml: &str) {
        self.bytes.extend_from_slice(xml.as_bytes());
    }

    fn write_element(&mut self, name: &str, value: &Value) -> Result<(), TooLarge> {
        let xml = self.xml;
        let name_range = self.start(|bytes| xml.write_name(name, bytes));
        if value.is_null() {
            self.has_null = true;
            self.push(" xsi:nil=\"true\"");
        }
        self.write_attributes(value)?;
        self.push(">");

        let content_start = self.bytes.len();
        self.write_content(value)?;
        if self.bytes.len() == content_start {
            // Without content, `<a>` becomes `<a/>`.
            self.bytes.truncate(content_start - 1);
            self.push("/>");
        } else {
            self.push("</");
            self.bytes.extend_from_within(name_range);
            self.push(">");
        }
        Ok(())
    }

    fn write_attributes(&mut self, value: &Value) -> Result<(), TooLarge> {
        let Some(members) = value.iter_members() else {
            return Ok(());
        };

        let mut attributes = Members::new();
        let mut attributes_left = ATTRIBUTES_MAX;
        for (name, value) in members {
            let name = name.to_text().unwrap_or_default();
            if let Some(name) = attribute_name(&name, &value) {
                attributes_left = attributes_left.checked_sub(1).ok_or(TooLarge)?;
                attributes.add(name.to_owned().into(), value);
            }
        }

        for (name, mut values) in attributes.into_groups() {
            // If a JSON member is repeated, the last one wins.
            let Some(value) = values.pop() else { continue };
            self.push(" ");
            self.xml.write_name(&name, &mut self.bytes);
            self.push("=\"");
            let text = value.to_text().unwrap_or_default();
            escape(&text, Context::Attribute, &mut self.bytes);
            self.push("\"");
        }
        Ok(())
    }

    /// Appends the content of an element.
    pub(super) fn write_content(&mut self, value: &Value) -> Result<(), TooLarge> {
        // A list's name is repeated for each element, so a short input can expand greatly.
        if self.bytes.len() > self.bytes_max {
            return Err(TooLarge);
        }

        if let Some(elements) = value.iter_elements() {
            for element in elements {
                self.write_element(ITEM, &element)?;
            }
        } else if let Some(members) = value.iter_members() {
            for (name, value) in members {
                let name = name.to_text().unwrap_or_default();
                if attribute_name(&name, &value).is_some() {
                    continue;
                }
                if name == "#text"
                    && let Some(text) = value.to_text()
                {
                    escape(&text, Context::Content, &mut self.bytes);
                } else if let Some(elements) = value.iter_elements() {
                    for element in elements {
                        self.write_element(&name, &element)?;
                    }
                } else {
                    self.write_element(&name, &value)?;
                }
            }
        } else if let Some(text) = value.to_text() {
            escape(&text, Context::Content, &mut self.bytes);
        }
        Ok(())
    }

    /// Declares the namespaces at the root element, and returns the document.
    pub(super) fn finish(mut self) -> Result<Vec<u8>, TooLarge> {
        let mut declarations = Vec::new();
        for namespace in &self.xml.namespaces {
            declare_namespace(&namespace.prefix, &namespace.uri, &mut declarations);
        }
        if self.has_null && !self.xml.has_prefix("xsi") {
            declare_namespace("xsi", XSI, &mut declarations);
        }

        let offset = self.root_end.unwrap_or(self.bytes.len());
        self.bytes.splice(offset..offset, declarations);
        if self.bytes.len() > self.bytes_max {
            Err(TooLarge)
        } else {
            Ok(self.bytes)
        }
    }
}

/// Appends the attribute `xmlns:prefix="uri"`. An empty prefix declares the default namespace.
fn declare_namespace(prefix: &str, uri: &str, xml: &mut Vec<u8>) {
    xml.extend_from_slice(b" xmlns");
    if !prefix.is_empty() {
        xml.push(b':');
        xml.extend_from_slice(prefix.as_bytes());
    }
    xml.extend_from_slice(b"=\"");
    escape(uri, Context::Attribute, xml);
    xml.push(b'"');
}

/// Returns the name of the attribute that a member becomes, or `None` if it becomes an element.
/// Attributes can't have lists, objects or null.
fn attribute_name<'n>(name: &'n str, value: &Value) -> Option<&'n str> {
    let name = name
        .strip_prefix('@')
        .filter(|name| !name.is_empty() && *name != "xmlns")?;
    let is_scalar =
        !value.is_null() && value.iter_elements().is_none() && value.iter_members().is_none();
    is_scalar.then_some(name)
}

/// The part of a document that contains a text. Attribute values need more escapes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Context {
    Attribute,
    Content,
}

/// Appends a text. Characters that XML can't have become U+FFFD.
fn escape(text: &str, context: Context, xml: &mut Vec<u8>) {
    let is_special = |character: char| match character {
        '&' | '<' | '>' | '\r' | '\u{fffe}' | '\u{ffff}' => true,
        '"' | '\n' | '\t' => context == Context::Attribute,
        _ => character < ' ',
    };

    let mut rest = text;
    while let Some(offset) = rest.find(is_special) {
        xml.extend_from_slice(&rest.as_bytes()[..offset]);
        let special = rest[offset..].chars().next().unwrap_or_default();
        let escaped = match special {
            '&' => "&amp;",
            '<' => "&lt;",
            '>' => "&gt;",
            '"' => "&quot;",
            '\r' => "&#13;",
            '\n' => "&#10;",
            '\t' => "&#9;",
            _ => "\u{fffd}",
        };
        xml.extend_from_slice(escaped.as_bytes());
        rest = &rest[offset + special.len_utf8()..];
    }
    xml.extend_from_slice(rest.as_bytes());
}
