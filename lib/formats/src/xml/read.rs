//! Converts XML to JSON.
//!
//! An element with only text becomes a scalar. Other elements become objects: `<a id="1">x</a>`
//! gives `{"@id": "1", "#text": "x"}`. A [`Shape`] can declare the types of members.

use std::borrow::Cow;

use expression::JSON_LEVELS_MAX;
use roxmltree::{Document, Node, ParsingOptions};

use super::{InvalidXml, XSI, Xml, limits};
use crate::{members::Members, shape::Shape};

/// The maximum number of elements, texts and comments in a document.
const NODES_MAX: u32 = 250_000;
/// The initial size of the output buffer.
const JSON_CAPACITY_BYTES: usize = 512;

/// The content of an element.
enum Content<'x> {
    Text(Cow<'x, str>),
    Members(Members<'x, Part<'x>>),
}

/// A part of an element that becomes a member.
enum Part<'x> {
    Attribute(&'x str),
    Text(Cow<'x, str>),
    Element(Node<'x, 'x>),
}

/// Parses a document, within the limits.
pub(super) fn parse(xml: &[u8]) -> Result<Document<'_>, InvalidXml> {
    let text = std::str::from_utf8(xml).map_err(|_| InvalidXml::new("it is not UTF-8"))?;
    limits::check(xml)?;
    let options = ParsingOptions {
        nodes_limit: NODES_MAX,
        allow_dtd: false,
        ..ParsingOptions::default()
    };
    Ok(Document::parse_with_options(text, options)?)
}

/// The root element of an XML document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RootElement {
    /// Its name, with the configured prefix of its namespace.
    pub name: String,
    /// Its content as JSON.
    pub json: Vec<u8>,
}

impl Xml {
    /// Returns the approximate memory for reading a document, in bytes. It includes the JSON.
    pub fn memory(xml: &[u8]) -> usize {
        // A document above the limits is refused before it needs memory.
        limits::check(xml).map_or(0, |bytes| bytes + xml.len())
    }

    /// Returns the content of the root element as JSON. The document must be UTF-8.
    ///
    /// # Errors
    ///
    /// If the document is malformed, has a DTD, more than 128 levels, or other parts that would
    /// take much more time or memory than its size suggests.
    pub fn read(&self, xml: &[u8]) -> Result<Vec<u8>, InvalidXml> {
        self.read_named(xml).map(|root| root.json)
    }

    /// Returns the name of the root element, and its content as [`read`](Self::read) does.
    ///
    /// # Errors
    ///
    /// As for [`read`](Self::read).
    pub fn read_named(&self, xml: &[u8]) -> Result<RootElement, InvalidXml> {
        let document = parse(xml)?;
        let root = document.root_element();
        let name = self.member_name(root.tag_name().namespace(), root.tag_name().name());
        Ok(RootElement {
            name: name.into_owned(),
            json: self.convert(root)?,
        })
    }

    /// Returns the content of an element as JSON.
    pub(super) fn convert(&self, element: Node<'_, '_>) -> Result<Vec<u8>, InvalidXml> {
        let mut json = Vec::with_capacity(JSON_CAPACITY_BYTES);
        let mut converter = Converter {
            xml: self,
            levels: 0,
        };
        converter.write_element(element, &self.shape, &mut json)?;
        Ok(json)
    }
}

/// The state of one conversion.
struct Converter<'c> {
    xml: &'c Xml,
    /// The number of open lists and objects.
    levels: usize,
}

impl Converter<'_> {
    fn write_element(
        &mut self,
        element: Node<'_, '_>,
        shape: &Shape,
        json: &mut Vec<u8>,
    ) -> Result<(), InvalidXml> {
        if matches!(element.attribute((XSI, "nil")), Some("true" | "1")) {
            json.extend_from_slice(b"null");
            return Ok(());
        }

        let members = match self.collect_content(element) {
            Content::Members(members) => members,
            Content::Text(text) => {
                shape.scalar.write(&text, json);
                return Ok(());
            }
        };

        self.descend(1)?;
        members.write(shape, json, |part, member_shape, is_in_list, json| {
            match part {
                Part::Attribute(value) => member_shape.scalar.write(value, json),
                // Text takes the type of its element: if `price` is declared as a number, so is the
                // text of `<price currency="EUR">`.
                Part::Text(text) => shape.scalar.write(&text, json),
                Part::Element(element) => {
                    // A list is a level of the JSON, although it has no element of its own.
                    let list_levels = usize::from(is_in_list);
                    self.descend(list_levels)?;
                    self.write_element(element, member_shape, json)?;
                    self.levels -= list_levels;
                }
            }
            Ok::<(), InvalidXml>(())
        })?;
        self.levels -= 1;
        Ok(())
    }

    /// Increases the nesting depth, and fails above the limit.
    fn descend(&mut self, levels: usize) -> Result<(), InvalidXml> {
        self.levels += levels;
        if self.levels > JSON_LEVELS_MAX {
            return Err(InvalidXml::new("it has too many levels of elements"));
        }
        Ok(())
    }

    /// Returns the text of an element, or its members if it has attributes or child elements.
    fn collect_content<'x>(&self, element: Node<'x, 'x>) -> Content<'x> {
        let has_elements = element.first_element_child().is_some();
        let mut text = direct_text(element, has_elements);

        // `xsi` attributes, such as types and schema locations, are content only if that prefix is
        // configured.
        let is_content =
            |namespace: Option<&str>| namespace != Some(XSI) || self.xml.has_prefix("xsi");
        let mut attributes = element
            .attributes()
            .filter(|attribute| is_content(attribute.namespace()))
            .peekable();
        if !has_elements && attributes.peek().is_none() {
            return Content::Text(text);
        }

        let mut members = Members::new();
        for attribute in attributes {
            let name = self
                .xml
                .member_name(attribute.namespace(), attribute.name());
            members.add(
                Cow::Owned(["@", &name].concat()),
                Part::Attribute(attribute.value()),
            );
        }

        for child in element.children() {
            if child.is_element() {
                let name = child.tag_name();
                members.add(
                    self.xml.member_name(name.namespace(), name.name()),
                    Part::Element(child),
                );
            } else if !text.is_empty() && is_text(child, has_elements) {
                // All text nodes become one member, at the position of the first.
                members.add(
                    Cow::Borrowed("#text"),
                    Part::Text(std::mem::take(&mut text)),
                );
            }
        }
        Content::Members(members)
    }
}

/// Returns the text of an element without its children.
fn direct_text<'x>(element: Node<'x, 'x>, has_elements: bool) -> Cow<'x, str> {
    let mut texts = element
        .children()
        .filter(|child| is_text(*child, has_elements))
        .filter_map(|child| child.text());
    let first = texts.next().unwrap_or_default();
    match texts.next() {
        None => Cow::Borrowed(first),
        Some(second) => Cow::Owned([first, second].into_iter().chain(texts).collect()),
    }
}

/// True for a text node, except white space between elements.
fn is_text(node: Node<'_, '_>, has_elements: bool) -> bool {
    let is_space = |byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r');
    if !node.is_text() {
        return false;
    }
    let is_indentation = has_elements && node.text().unwrap_or_default().bytes().all(is_space);
    !is_indentation
}
