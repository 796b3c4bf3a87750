//! XML, as lists of its texts and attributes.
//!
//! Parsers that build a tree and resolve namespaces need quadratic time for elements with many
//! attributes. So this reads one token after another.

use encoding_rs::{Encoding, UTF_8};
use quick_xml::{
    Reader, XmlVersion,
    events::{BytesStart, Event},
};

use super::{DEPTH_MAX, TOO_DEEP, media_type};
use crate::{request::Body, unclear::Unclear};

/// The most texts and attributes of a document.
const VALUES_MAX: usize = 20_000;
const INVALID: Unclear = Unclear::Malformed("its body is not valid XML");
const CHARSETS: Unclear = Unclear::Malformed("its body names another charset than its Content-Type");

/// Reads the texts and attributes of a document. `charset` is that of `Content-Type`.
pub(super) fn read(raw: &[u8], charset: Option<&str>, body: &mut Body) -> Result<(), Unclear> {
    read_events(raw, charset, false, body)
}

/// Reads a body that may be XML or HTML, up to its first mistake. Parsers for XML stop there, too.
pub(super) fn read_tolerantly(raw: &[u8], body: &mut Body) -> Result<(), Unclear> {
    match read_events(raw, None, true, body) {
        Err(INVALID) => Ok(()),
        result => result,
    }
}

fn read_events(raw: &[u8], charset: Option<&str>, allows_html: bool, body: &mut Body) -> Result<(), Unclear> {
    let (raw, marked) = match raw.strip_prefix(b"\xef\xbb\xbf") {
        Some(raw) => (raw, Some(UTF_8)),
        None => (raw, None),
    };
    let declared = declared_charset(raw)?;
    let named = charset.and_then(|name| Encoding::for_label(name.as_bytes()));
    let mut encodings = [marked, named, declared].into_iter().flatten();
    let encoding = encodings.next().unwrap_or(UTF_8);
    if encodings.any(|other| other != encoding) {
        return Err(CHARSETS);
    }
    let text = encoding.decode_without_bom_handling_and_without_replacement(raw).ok_or(INVALID)?;
    // Parsers would read a text with zeros as UTF-16.
    if text.contains('\0') {
        return Err(INVALID);
    }
    let mut reader = Reader::from_str(&text);
    let mut document = Document { body, text: String::new() };
    let mut depth = 0usize;
    loop {
        match reader.read_event().map_err(|_| INVALID)? {
            Event::Start(element) => {
                depth += 1;
                if depth > DEPTH_MAX {
                    return Err(TOO_DEEP);
                }
                document.element(&element)?;
            }
            Event::Empty(element) => document.element(&element)?,
            Event::End(_) => {
                depth = depth.saturating_sub(1);
                document.end_text()?;
            }
            // A comment within a text does not divide it.
            Event::Comment(_) | Event::PI(_) | Event::Decl(_) => {}
            // Such a body may really be JSON or a form.
            Event::Text(text) if depth == 0 && !text.xml10_content().trim_ascii().is_empty() => {
                return Err(INVALID);
            }
            Event::Text(text) => document.text.push_str(&text.xml10_content()),
            Event::CData(text) => document.text.push_str(&text.xml10_content()),
            Event::GeneralRef(reference) => {
                let character = match &*reference {
                    "lt" => '<',
                    "gt" => '>',
                    "amp" => '&',
                    "apos" => '\'',
                    "quot" => '"',
                    _ => reference.resolve_char_ref().ok().flatten().ok_or(INVALID)?,
                };
                document.text.push(character);
            }
            Event::DocType(kind) if allows_html && is_html(&kind.xml10_content()) => {}
            Event::DocType(_) => return Err(Unclear::Malformed("its body has a document type definition")),
            Event::Eof if depth == 0 => return document.end_text(),
            Event::Eof => return Err(INVALID),
        }
    }
}

/// True for the document type of a web page, which defines no entities.
fn is_html(kind: &str) -> bool {
    let name = kind.split_ascii_whitespace().next();
    name.is_some_and(|name| name.eq_ignore_ascii_case("html")) && !kind.contains('[')
}

/// Returns the charset in `<?xml version="1.0" encoding="utf-8"?>`.
fn declared_charset(raw: &[u8]) -> Result<Option<&'static Encoding>, Unclear> {
    let Some(declaration) = raw.trim_ascii_start().strip_prefix(b"<?xml") else { return Ok(None) };
    let end = memchr::memchr(b'>', declaration).ok_or(INVALID)?;
    let declaration =
        declaration.get(..end).and_then(|text| std::str::from_utf8(text).ok()).ok_or(INVALID)?;
    let Some((_, after)) = declaration.split_once("encoding") else { return Ok(None) };
    let value = after.trim_ascii_start().strip_prefix('=').ok_or(INVALID)?.trim_ascii_start();
    let quote = value.chars().next().filter(|quote| matches!(quote, '"' | '\'')).ok_or(INVALID)?;
    let name = value.split(quote).nth(1).ok_or(INVALID)?;
    media_type::check_charset(name.as_bytes())?;
    Ok(Encoding::for_label(name.as_bytes()))
}

#[derive(Debug)]
struct Document<'a> {
    body: &'a mut Body,
    /// The text since the last tag.
    text: String,
}

impl Document<'_> {
    fn element(&mut self, element: &BytesStart<'_>) -> Result<(), Unclear> {
        self.end_text()?;
        for attribute in element.attributes() {
            let attribute = attribute.map_err(|_| INVALID)?;
            let value = attribute.normalized_value(XmlVersion::Implicit1_0).map_err(|_| INVALID)?;
            self.count()?;
            self.body.xml_attributes.push(value.as_bytes().to_vec());
        }
        Ok(())
    }

    /// Adds the text before a tag, unless it only indents the tag.
    fn end_text(&mut self) -> Result<(), Unclear> {
        if !self.text.trim_ascii().is_empty() {
            self.count()?;
            self.body.xml_texts.push(self.text.as_bytes().to_vec());
        }
        self.text.clear();
        Ok(())
    }

    fn count(&self) -> Result<(), Unclear> {
        let count = self.body.xml_texts.len() + self.body.xml_attributes.len();
        if count < VALUES_MAX {
            Ok(())
        } else {
            Err(Unclear::Malformed("its body has more than 20,000 values"))
        }
    }
}
