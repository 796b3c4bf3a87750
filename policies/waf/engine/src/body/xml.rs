//! Collects the text nodes and attribute values of an XML body, which rules then inspect.
//!
//! Parsers that build a tree and resolve namespaces need quadratic time for elements with many
//! attributes. So this is a streaming parser.

mod truncated;

use std::borrow::Cow;

use ahash::AHashSet;
use encoding_rs::{Encoding, UTF_8};
use quick_xml::{
    Error, Reader, XmlVersion,
    errors::SyntaxError,
    events::{BytesRef, BytesStart, BytesText, Event, attributes::Attribute},
    name::QName,
};

use super::{DEPTH_MAX, TOO_DEEP, media_type};
use crate::{
    arguments::{TOO_MANY, VALUES_MAX},
    request::{Body, Request},
    unclear::Unclear,
    yielding::{YieldPoints, YieldingInput, yield_now},
};

/// The length from which a text is decoded and normalised in chunks, in bytes.
const CHUNK_BYTES: usize = 2 << 10;
/// Converting to UTF-8 may grow a document by this many bytes, or by a quarter. Some steps can't
/// yield, and a charset must not triple their time.
const GROWTH_BYTES_MAX: usize = 64 << 10;
const INVALID: Unclear = Unclear::Malformed("its body is not valid XML");
const HAS_DTD: Unclear = Unclear::Malformed("its body has a document type definition");
const MALFORMED_DECLARATION: Unclear =
    Unclear::Malformed("its body has a malformed XML declaration");
const CHARSET_CONFLICT: Unclear =
    Unclear::Malformed("its body names another charset than its Content-Type");

/// The markup languages that a body may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Dialect {
    Xml,
    /// Also allows the document type of a web page, and binary bytes.
    XmlOrHtml,
}

/// The kind of a text, which decides how it is normalised.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TextKind {
    /// A text node or CDATA section.
    Content,
    /// The value of an attribute, which may contain references.
    Attribute,
}

/// Reads the texts and attributes of a document. `charset` is the parameter of `Content-Type`.
pub(super) async fn read(
    raw: &[u8],
    charset: Option<&str>,
    request: &Request,
    body: &mut Body,
) -> Result<(), Unclear> {
    read_document(raw, charset, Dialect::Xml, request, body).await
}

/// Reads a body that may be XML or HTML, up to its first error. Parsers for XML stop there, too.
pub(super) async fn read_tolerantly(
    raw: &[u8],
    request: &Request,
    body: &mut Body,
) -> Result<(), Unclear> {
    match read_document(raw, None, Dialect::XmlOrHtml, request, body).await {
        Err(INVALID) => Ok(()),
        result => result,
    }
}

async fn read_document(
    raw: &[u8],
    charset: Option<&str>,
    dialect: Dialect,
    request: &Request,
    body: &mut Body,
) -> Result<(), Unclear> {
    // The parser would reject markup that is cut off, so a truncated body is repaired first.
    let repaired = if request.is_truncated {
        Some(truncated::close(raw).await)
    } else {
        None
    };
    let text = decode(repaired.as_deref().unwrap_or(raw), charset, dialect).await?;

    let mut collector = ValueCollector {
        body,
        text: String::new(),
        is_tolerant: request.is_tolerant,
    };
    let result = read_events(&text, dialect, request.is_truncated, &mut collector).await;
    // The text before an error is stored too, because tolerant callers inspect it.
    result.and(collector.flush_text())
}

/// Returns the document without its byte order mark, and its encoding. The mark, the `charset` of
/// `Content-Type` and the XML declaration must agree, because parsers differ in which one wins.
fn detect_encoding<'r>(
    raw: &'r [u8],
    charset: Option<&str>,
) -> Result<(&'r [u8], &'static Encoding), Unclear> {
    let (raw, from_bom) = match raw.strip_prefix(b"\xef\xbb\xbf") {
        Some(raw) => (raw, Some(UTF_8)),
        None => (raw, None),
    };
    let from_declaration = declared_charset(raw)?;
    let from_header = charset.and_then(|name| Encoding::for_label(name.as_bytes()));
    let mut encodings = [from_bom, from_header, from_declaration]
        .into_iter()
        .flatten();
    let encoding = encodings.next().unwrap_or(UTF_8);
    if encodings.any(|other| other != encoding) {
        return Err(CHARSET_CONFLICT);
    }
    Ok((raw, encoding))
}

/// Returns the document in UTF-8.
async fn decode<'r>(
    raw: &'r [u8],
    charset: Option<&str>,
    dialect: Dialect,
) -> Result<Cow<'r, str>, Unclear> {
    let (raw, encoding) = detect_encoding(raw, charset)?;

    // Parsers would read a document with null bytes as UTF-16.
    if dialect == Dialect::Xml && raw.contains(&0) {
        return Err(INVALID);
    }
    if encoding == UTF_8 {
        return match (std::str::from_utf8(raw), dialect) {
            (Ok(text), _) => Ok(text.into()),
            (Err(_), Dialect::Xml) => Err(INVALID),
            (Err(_), Dialect::XmlOrHtml) => Ok(replace_invalid_bytes(raw).await.into()),
        };
    }

    // The other allowed charsets have one byte for each character.
    let len_max = raw.len() + GROWTH_BYTES_MAX.max(raw.len() / 4);
    let mut text = String::with_capacity(raw.len());
    for chunk in raw.chunks(CHUNK_BYTES) {
        let decoded = encoding
            .decode_without_bom_handling_and_without_replacement(chunk)
            .ok_or(INVALID)?;
        text.push_str(&decoded);
        if text.len() > len_max {
            return Err(Unclear::Unsupported(
                "its body has too many letters that are not ASCII; use UTF-8",
            ));
        }
        yield_now().await;
    }
    Ok(text.into())
}

/// Replaces the bytes that are not UTF-8. Some parsers skip them in comments, or stop before them,
/// so they must not hide the values. The replacement has one byte, so that the text does not grow.
async fn replace_invalid_bytes(raw: &[u8]) -> String {
    let mut text = String::with_capacity(raw.len());
    let mut yielding = YieldPoints::default();
    for chunk in raw.utf8_chunks() {
        text.push_str(chunk.valid());
        if !chunk.invalid().is_empty() {
            text.push('_');
        }
        yielding.reach(text.len()).await;
    }
    text
}

/// Parses the document, and passes its values to the collector. A DTD is refused, because its
/// entities could hide values from the rules.
async fn read_events(
    document: &str,
    dialect: Dialect,
    is_truncated: bool,
    collector: &mut ValueCollector<'_>,
) -> Result<(), Unclear> {
    let mut reader = Reader::from_reader(YieldingInput::new(document.as_bytes()));
    let mut buffer = Vec::new();
    let mut depth = 0usize;
    loop {
        buffer.clear();
        let event = match reader.read_event_into_async(&mut buffer).await {
            Ok(event) => event,
            // The library can miss the end of a valid DTD that spans several reads.
            Err(Error::Syntax(SyntaxError::UnclosedDoctype)) => return Err(HAS_DTD),
            Err(_) => return Err(INVALID),
        };
        if event.len() > CHUNK_BYTES {
            yield_now().await;
        }

        match event {
            Event::Start(element) => {
                depth += 1;
                if depth > DEPTH_MAX && !collector.is_tolerant {
                    return Err(TOO_DEEP);
                }
                collector.add_element(&element).await?;
            }
            Event::Empty(element) => collector.add_element(&element).await?,
            Event::End(_) => {
                depth = depth.saturating_sub(1);
                collector.flush_text()?;
            }
            // A comment does not split a text node.
            Event::Comment(_) | Event::PI(_) | Event::Decl(_) => {}
            // Text outside the root element: the body may really be JSON or a form.
            Event::Text(text) if depth == 0 && !text.trim_ascii().is_empty() => {
                return Err(INVALID);
            }
            Event::Text(text) => {
                append_normalized(&text, TextKind::Content, &mut collector.text).await?;
            }
            Event::CData(text) => {
                append_normalized(&text, TextKind::Content, &mut collector.text).await?;
            }
            Event::GeneralRef(reference) => collector.text.push(resolve_reference(&reference)?),
            Event::DocType(doctype) if dialect == Dialect::XmlOrHtml && is_html(&doctype) => {}
            Event::DocType(_) => return Err(HAS_DTD),
            Event::Eof if depth == 0 || is_truncated => return Ok(()),
            Event::Eof => return Err(INVALID),
        }
    }
}

/// Resolves a predefined entity or a character reference.
fn resolve_reference(reference: &BytesRef<'_>) -> Result<char, Unclear> {
    match &**reference {
        "lt" => Ok('<'),
        "gt" => Ok('>'),
        "amp" => Ok('&'),
        "apos" => Ok('\''),
        "quot" => Ok('"'),
        _ => reference.resolve_char_ref().ok().flatten().ok_or(INVALID),
    }
}

/// True for a web page's `DOCTYPE`, which defines no entities.
fn is_html(doctype: &str) -> bool {
    let name = doctype.split_ascii_whitespace().next();
    name.is_some_and(|name| name.eq_ignore_ascii_case("html")) && !doctype.contains('[')
}

/// Returns the charset in `<?xml version="1.0" encoding="utf-8"?>`.
fn declared_charset(raw: &[u8]) -> Result<Option<&'static Encoding>, Unclear> {
    let declaration = raw.trim_ascii_start().strip_prefix(b"<?xml");
    // `<?xml-stylesheet` is no declaration.
    let declaration = declaration.filter(|rest| rest.first().is_some_and(u8::is_ascii_whitespace));
    let Some(declaration) = declaration else {
        return Ok(None);
    };

    let end = memchr::memchr(b'>', declaration).ok_or(MALFORMED_DECLARATION)?;
    let declaration = declaration
        .get(..end)
        .and_then(|text| std::str::from_utf8(text).ok())
        .ok_or(MALFORMED_DECLARATION)?;
    let Some((_, after)) = declaration.split_once("encoding") else {
        return Ok(None);
    };

    let value = after
        .trim_ascii_start()
        .strip_prefix('=')
        .ok_or(MALFORMED_DECLARATION)?
        .trim_ascii_start();
    let quote = value
        .chars()
        .next()
        .filter(|quote| matches!(quote, '"' | '\''))
        .ok_or(MALFORMED_DECLARATION)?;
    let name = value.split(quote).nth(1).ok_or(MALFORMED_DECLARATION)?;
    media_type::check_charset(name.as_bytes())?;
    Ok(Encoding::for_label(name.as_bytes()))
}

/// Splits off the first chunk, but never inside an entity reference or `\r\n`.
fn split_chunk(text: &str, kind: TextKind) -> (&str, &str) {
    if text.len() <= CHUNK_BYTES {
        return (text, "");
    }

    let (chunk, rest) = text.split_at(text.floor_char_boundary(CHUNK_BYTES));
    let is_in_reference = kind == TextKind::Attribute
        && chunk
            .rsplit_once('&')
            .is_some_and(|(_, reference)| !reference.contains(';'));
    let reference_tail_len = if is_in_reference {
        rest.find(';').map_or(rest.len(), |offset| offset + 1)
    } else {
        0
    };

    let (chunk, rest) = text.split_at(chunk.len() + reference_tail_len);
    if chunk.ends_with('\r') && rest.starts_with('\n') {
        return text.split_at(chunk.len() + 1);
    }
    (chunk, rest)
}

/// Normalises a text, or the value of an attribute with its references. Yields between chunks.
async fn append_normalized(text: &str, kind: TextKind, output: &mut String) -> Result<(), Unclear> {
    let mut rest = text;
    loop {
        let (chunk, after) = split_chunk(rest, kind);
        let normalized = match kind {
            TextKind::Content => BytesText::from_escaped(chunk).xml10_content(),
            TextKind::Attribute => {
                // The library normalises only whole attributes. The name doesn't matter.
                let attribute = Attribute {
                    key: QName(""),
                    value: chunk.into(),
                };
                attribute
                    .normalized_value(XmlVersion::Implicit1_0)
                    .map_err(|_| INVALID)?
            }
        };
        output.push_str(&normalized);

        if after.is_empty() {
            return Ok(());
        }
        rest = after;
        yield_now().await;
    }
}

/// Stores the texts and attribute values of a document in the body.
#[derive(Debug)]
struct ValueCollector<'a> {
    body: &'a mut Body,
    /// The text since the last tag.
    text: String,
    /// True if the number and depth of values have no limit.
    is_tolerant: bool,
}

impl ValueCollector<'_> {
    async fn add_element(&mut self, element: &BytesStart<'_>) -> Result<(), Unclear> {
        self.flush_text()?;

        let mut yielding = YieldPoints::default();
        let mut bytes_read = 0;
        // The library's own duplicate check uses a hash that attackers can make collide.
        let mut names = AHashSet::new();
        for attribute in element.attributes().with_checks(false) {
            let Attribute { key, value } = attribute.map_err(|_| INVALID)?;
            if !names.insert(key) {
                return Err(INVALID);
            }
            let mut text = String::new();
            append_normalized(&value, TextKind::Attribute, &mut text).await?;
            self.check_value_limit()?;
            self.body.xml_attributes.push(text.into_bytes());
            bytes_read += key.as_ref().len() + value.len();
            yielding.reach(bytes_read).await;
        }
        Ok(())
    }

    /// Adds the text before a tag, unless it is only indentation.
    fn flush_text(&mut self) -> Result<(), Unclear> {
        if !self.text.trim_ascii().is_empty() {
            self.check_value_limit()?;
            self.body.xml_texts.push(self.text.as_bytes().to_vec());
        }
        self.text.clear();
        Ok(())
    }

    fn check_value_limit(&self) -> Result<(), Unclear> {
        let count = self.body.xml_texts.len() + self.body.xml_attributes.len();
        if count < VALUES_MAX || self.is_tolerant {
            Ok(())
        } else {
            Err(TOO_MANY)
        }
    }
}
