//! Tells uploaded files from documents, if `Content-Type` declares no syntax.
//!
//! One file in 150 with random bytes begins like JSON, XML or a form. But binary bytes alone don't
//! make a file, because attackers can put them into a string, a comment or a field, or append them.
//! So a binary body is a file only if its beginning also breaks that syntax. Where the bytes end
//! too early to show this, the body is a document.
//!
//! Binary bytes are no syntax error, and only misplaced brackets break JSON. In a file that begins
//! like a form, a named field with 10 consecutive bytes of text is inspected with all its bytes.
//!
//! Valid XML without a type is not also read as a form if it has a declaration or a namespace. Only
//! the fields that hide in its texts and comments are. A POST loses this exception if it has a
//! comment, an instruction or a bare `&`. S3 clients send none of these.
//!
//! Files have no size limit, so a document must not pass as one. The first 2 KiB decide. So raw
//! data that begins with `{` or `[` and has no misplaced bracket there must fit `max`.
//!
//! A form parser that accepts broken escapes has no syntax to break. It can find fields that the
//! WAF skips:
//!
//! | skipped fields | reason |
//! |---|---|
//! | after the first `max` bytes | real files must pass, and an attacker can append a field to one |
//! | with binary bytes or line breaks, in a file that doesn't begin like a form | a tar archive of HTML pages has such fields: `&page=2">`, and then `<script>` |
//! | with only short texts between binary bytes | random bytes have such fields, and would cause false positives |
//!
//! The content decides, also within gzip, zstd and the `aws-chunked` of S3 clients. A file that has
//! no type, or that begins like a form, is searched for form fields in its first `max` bytes. Text
//! without a type is inspected as a form, JSON or XML. Other text with line breaks, such as CSV, is
//! a file if it is larger than `max`.

use memchr::{memchr_iter, memmem};

use super::{form, guess};
use crate::request::{BodyKind, Syntax};

/// The number of bytes that decide about a body.
const SAMPLE_BYTES: usize = 2 << 10;
/// A sample is binary if more than one in this many bytes is no text. Half of random bytes are not.
const BINARY_RATIO: usize = 10;
/// The markup that may contain any bytes, without its `<`.
const XML_SECTIONS: [&[u8]; 4] = [b"!--", b"![CDATA[", b"!DOCTYPE", b"!doctype"];
/// Stands for a character outside ASCII in a sample of UTF-16 or UTF-32. It is not valid UTF-8.
const NOT_ASCII: u8 = 0x80;

/// What the head of a request says about a body without a declared syntax.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Label {
    /// `Content-Type` names a type that is not inspected.
    OtherType,
    /// There is no `Content-Type`, and the method is not POST.
    Untyped,
}

/// The last token in lenient JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JsonToken {
    /// Punctuation that a name or a value may follow.
    Separator,
    /// An unquoted name or value.
    Word,
    ClosingBracket,
}

/// Returns the kind of a body. `is_truncated` is true if the body continues after `raw`.
pub(super) fn classify(raw: &[u8], label: Label, is_truncated: bool) -> BodyKind {
    let sample = sample_at(raw, 0);
    let syntax = Syntax::guess(sample);
    if Syntax::needs_more(sample) {
        return BodyKind::Document;
    }
    if syntax == Syntax::Form && !has_broken_escape(sample) {
        return BodyKind::Document;
    }

    let narrowed = narrow(sample);
    let text = guess::skip_padding(narrowed.as_deref().unwrap_or(sample));
    let is_document = match syntax {
        Syntax::Json => {
            let has_more = is_truncated || raw.len() > sample.len();
            // Random bytes in UTF-16 are one endless word, so reaching their end shows nothing.
            let is_wide_json = narrowed.is_some() && continues_as_json(text, false);
            !is_binary(text) || is_wide_json || continues_as_json(sample, has_more)
        }
        Syntax::Xml => !is_binary(text) || continues_as_xml(text),
        Syntax::Form => !is_binary(text) || continues_as_form(text),
        _ if label == Label::OtherType => false,
        // Formats such as PDF begin with text.
        _ if is_binary(text) || is_binary(sample_at(raw, raw.len() / 2)) => false,
        _ => {
            // Clients encode the line breaks of a form.
            let is_large_text_file = is_truncated && text.contains(&b'\n');
            !is_large_text_file
        }
    };

    if is_document {
        BodyKind::Document
    } else if syntax == Syntax::Form || label != Label::OtherType {
        BodyKind::File
    } else {
        BodyKind::Opaque
    }
}

/// True if a body begins with an XML declaration, or with a tag that declares a namespace. Other
/// markup may be a piece of HTML.
pub(super) fn is_marked_as_xml(raw: &[u8]) -> bool {
    let text = guess::skip_padding(sample_at(raw, 0));
    let tag = text.split(|byte| *byte == b'>').next().unwrap_or_default();
    tag.starts_with(b"<?xml") || (tag.starts_with(b"<") && memmem::find(tag, b"xmlns").is_some())
}

/// True if XML has text that its parser skips, but a parser for forms reads: a comment, an
/// instruction, or an unusual declaration. An `&` that begins no entity can begin any field.
pub(super) fn can_hide_fields(xml: &[u8]) -> bool {
    const ENTITIES: [&[u8]; 6] = [b"&amp;", b"&lt;", b"&gt;", b"&quot;", b"&apos;", b"&#"];

    let mut rest = guess::skip_padding(xml);
    if let Some(declaration) = rest.strip_prefix(b"<?xml") {
        let len = declaration
            .iter()
            .take_while(|byte| byte.is_ascii_alphanumeric() || b" \r\n=\"'.-".contains(byte))
            .count();
        let end = declaration
            .get(len..)
            .and_then(|end| end.strip_prefix(b"?>"));
        rest = end.unwrap_or(rest);
    }

    let is_entity = |offset| {
        let text = sample_at(rest, offset);
        ENTITIES.iter().any(|entity| text.starts_with(entity))
    };
    memmem::find(rest, b"<!--").is_some()
        || memmem::find(rest, b"<?").is_some()
        || !memchr_iter(b'&', rest).all(is_entity)
}

fn sample_at(raw: &[u8], offset: usize) -> &[u8] {
    let rest = raw.get(offset..).unwrap_or_default();
    rest.get(..SAMPLE_BYTES).unwrap_or(rest)
}

/// Returns a byte for each character of UTF-16 or UTF-32, or `None` for other encodings.
fn narrow(sample: &[u8]) -> Option<Vec<u8>> {
    let bytes = guess::wide_characters(sample)?
        .skip_while(|character| *character == '\u{feff}')
        .map(|character| u8::try_from(character).map_or(NOT_ASCII, |byte| byte.min(NOT_ASCII)));
    Some(bytes.collect())
}

/// True if many bytes are control characters, or are not valid UTF-8.
fn is_binary(sample: &[u8]) -> bool {
    let invalid: usize = sample
        .utf8_chunks()
        .map(|chunk| chunk.invalid().len())
        .sum();
    let controls = sample
        .iter()
        .filter(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace())
        .count();
    (invalid + controls) * BINARY_RATIO > sample.len()
}

/// True if a `%` is not followed by two hex digits. Strict parsers, such as Rack's, refuse such a
/// form.
fn has_broken_escape(sample: &[u8]) -> bool {
    sample.windows(3).any(|window| match window {
        [b'%', digits @ ..] => !digits.iter().all(u8::is_ascii_hexdigit),
        _ => false,
    })
}

/// True if the first field of a form begins with more text than chance explains.
fn continues_as_form(text: &[u8]) -> bool {
    text.iter()
        .take(form::TEXT_RUN_BYTES)
        .all(|byte| matches!(byte, b' '..=b'~'))
}

/// True if a lenient parser for JSON reaches a string, or the end of the text. `has_more` is true
/// if the document may be closed after the text.
///
/// Unquoted words may contain any bytes, so only the structure decides: no bracket opens after a
/// word, and no word follows a closing bracket. Random bytes break this rule after about 100 bytes.
fn continues_as_json(text: &[u8], has_more: bool) -> bool {
    let utf8_len = text
        .utf8_chunks()
        .next()
        .map_or(0, |chunk| chunk.valid().len());
    let mut previous = JsonToken::Separator;
    let mut is_in_comment = false;
    for offset in 0..text.len() {
        let rest = text.get(offset..).unwrap_or_default();
        // Syntax errors before the first binary byte don't make a file.
        let is_past_text = offset >= utf8_len;
        match rest {
            [b'\n' | b'\r', ..] => {
                is_in_comment = false;
                if previous == JsonToken::Word {
                    previous = JsonToken::Separator;
                }
            }
            _ if is_in_comment => {}
            [b'#', ..] => is_in_comment = true,
            // Parsers disagree on where these comments end.
            [b'/', b'/' | b'*', ..] => return true,
            [b'"' | b'\'', ..]
                if (previous != JsonToken::Word || !is_past_text) && starts_with_string(rest) =>
            {
                return true;
            }
            [b'{' | b'[', ..] if previous == JsonToken::Word && is_past_text => return false,
            [b'{' | b'[' | b',' | b':' | b';' | b'=', ..] => previous = JsonToken::Separator,
            // Parsers may ignore the bytes after a document, and this much text is no accident.
            [b'}' | b']', ..] if !is_past_text && offset >= form::TEXT_RUN_BYTES => return true,
            [b'}' | b']', ..] => previous = JsonToken::ClosingBracket,
            // Gson takes `=>` for `:`, and the sample may end within the `//` of a comment.
            [0..=b' ' | b'>', ..] | [b'/'] => {}
            _ if previous == JsonToken::ClosingBracket && is_past_text => return false,
            _ => previous = JsonToken::Word,
        }
    }
    has_more || utf8_len == text.len() || previous == JsonToken::ClosingBracket
}

/// True if the quote at the beginning opens a string that punctuation follows, or that doesn't end.
fn starts_with_string(string: &[u8]) -> bool {
    let mut bytes = string.iter().copied();
    let quote = bytes.next();
    while let Some(byte) = bytes.next() {
        if byte == b'\\' {
            bytes.next();
        } else if Some(byte) == quote {
            break;
        }
    }
    // Some parsers take all control characters for white space.
    let next = bytes.find(|byte| *byte > b' ');
    // Gson also takes `=` for `:`, `;` for `,`, and `#` for a comment.
    next.is_none_or(|byte| b":,]}/=;#".contains(&byte))
}

/// True unless the first or the second tag is malformed.
fn continues_as_xml(text: &[u8]) -> bool {
    for offset in memchr_iter(b'<', text).take(2) {
        let markup = text.get(offset + 1..).unwrap_or_default();
        let is_section = XML_SECTIONS
            .iter()
            .any(|opening| markup.starts_with(opening) || opening.starts_with(markup));
        if is_section {
            return true;
        }
        if let Some(instruction) = markup.strip_prefix(b"?") {
            let next = skip_xml_name(instruction).first();
            return next.is_none_or(|byte| *byte == b'?' || byte.is_ascii_whitespace());
        }

        let tag = markup.strip_prefix(b"/").unwrap_or(markup);
        match skip_xml_name(tag).trim_ascii_start() {
            [b'>', ..] | [b'/', b'>', ..] | [b'/'] => {}
            attributes => return starts_with_attribute(attributes),
        }
    }
    true
}

/// True if the text begins with a name, `=` and a quote, or ends before that.
fn starts_with_attribute(text: &[u8]) -> bool {
    match skip_xml_name(text).trim_ascii_start() {
        [] => true,
        [b'=', value @ ..] => matches!(value.trim_ascii_start(), [] | [b'"' | b'\'', ..]),
        _ => false,
    }
}

fn skip_xml_name(text: &[u8]) -> &[u8] {
    let len = text
        .iter()
        .take_while(|byte| {
            !byte.is_ascii() || byte.is_ascii_alphanumeric() || b"_:-.".contains(byte)
        })
        .count();
    text.get(len..).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LABELS: [Label; 2] = [Label::OtherType, Label::Untyped];

    /// Returns a sample of pseudo-random bytes (xorshift).
    fn noise(seed: u64) -> Vec<u8> {
        let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let next = || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state.to_be_bytes()[0]
        };
        std::iter::repeat_with(next).take(SAMPLE_BYTES).collect()
    }

    #[test]
    fn random_bytes_are_no_document_whatever_they_begin_with() {
        for beginning in ["", "{", "[", " [", "{\0", "<", "a="] {
            for seed in 1..=20 {
                let file = [beginning.as_bytes(), &noise(seed)].concat();
                for label in LABELS {
                    assert_ne!(
                        classify(&file, label, true),
                        BodyKind::Document,
                        "{beginning:?} {seed} {label:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn binary_padding_does_not_make_a_document_a_file() {
        for (before, after) in [
            (r#"{"a": ""#, r#""}"#),
            (r#"{""#, r#"": 1}"#),
            (r#"[1, "\""#, r#"" ]"#),
            ("{é: '", "'}"),
            ("{/*", "*/}"),
            (r#"["a"]"#, ""),
            ("<a>", "</a>"),
            ("<a><b>", "</b></a>"),
            ("<a b = '", "'/>"),
            ("<!-- < ", "--><a/>"),
            ("<?a < ", "?><a/>"),
            ("<a><![CDATA[<", "]]></a>"),
            ("<a>b</a>", ""),
            ("a=", "&b=c"),
            ("a=1234567890%", ""),
        ] {
            for len in [500, 2 * SAMPLE_BYTES] {
                let padding = b"\x01\xff".repeat(len / 2);
                let body = [before.as_bytes(), &padding, after.as_bytes()].concat();
                for label in LABELS {
                    assert_eq!(
                        classify(&body, label, true),
                        BodyKind::Document,
                        "{before} {len} {label:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn unquoted_binary_words_do_not_make_json_a_file() {
        for (before, after) in [
            ("{", r#": 1, "q": "a"}"#),
            ("{a: ", "; q => 'a'}"),
            ("{a'", "'b: 1, q: 'a'}"),
            ("{\u{1}'", "'b: 1, q: 'a'}"),
            ("{\0", ": 1, q: 'a'}"),
            ("[[", "], {q = 'a'}]"),
            ("[", "# a{\n, 'a']"),
            ("[", "/* a{ */, 'a']"),
            ("[1] 2 [", ", 'a']"),
        ] {
            for len in [100, 2 * SAMPLE_BYTES] {
                let padding = vec![0xff; len];
                let body = [before.as_bytes(), &padding, after.as_bytes(), &noise(1)].concat();
                for label in LABELS {
                    let kind = classify(&body, label, false);
                    assert_eq!(kind, BodyKind::Document, "{before:?} {after:?} {len}");
                }
            }
        }
    }

    #[test]
    fn wide_text_is_a_document() {
        let json = format!("\u{feff}[\"{}\"]", "語".repeat(100));
        let body: Vec<u8> = json.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(classify(&body, Label::OtherType, false), BodyKind::Document);
    }

    #[test]
    fn zeros_and_large_tables_are_no_documents() {
        for body in [vec![0; 100], b"a,b\n".repeat(100)] {
            assert_eq!(
                LABELS.map(|label| classify(&body, label, true)),
                [BodyKind::Opaque, BodyKind::File]
            );
        }
    }

    #[test]
    fn text_without_a_type_is_a_document_unless_it_is_large_and_has_lines() {
        for (text, is_truncated, expected) in [
            ("a,b ", false, BodyKind::Document),
            ("a,b\n", false, BodyKind::Document),
            ("a,b ", true, BodyKind::Document),
            ("a,b\n", true, BodyKind::File),
        ] {
            let body = text.repeat(100);
            let kind = classify(body.as_bytes(), Label::Untyped, is_truncated);
            assert_eq!(kind, expected, "{text:?} {is_truncated}");
        }
    }
}
