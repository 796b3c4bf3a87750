//! Flattens a JSON body (RFC 8259) into the named arguments that rules inspect.
//!
//! The reader keeps its own stack instead of recursing. Its functions are `async` only so that a
//! large body yields to other requests.

use std::collections::BTreeSet;

use super::{DEPTH_MAX, TOO_DEEP, guess::skip_padding};
use crate::{
    arguments::Arguments,
    escapes::read_hex,
    unclear::Unclear,
    yielding::{YieldPoints, yield_now},
};

/// The maximum number of bytes that are checked for UTF-8 without yielding.
const UTF8_CHUNK_BYTES: usize = 8 << 10;
/// The number of hex digits in an escape such as `\u0027`.
const ESCAPE_DIGITS: usize = 4;
const INVALID: Unclear = Unclear::Malformed("its body is not valid JSON");

/// Reads the values of a document, each named by its path, such as `json.items.0.name`. All
/// duplicate members are read, since parsers disagree on which one wins.
pub(super) async fn read(text: &[u8], arguments: &mut Arguments) -> Result<(), Unclear> {
    check_utf8(text).await?;
    let mut reader = Reader::new(text);
    reader.read(arguments).await?;
    if reader.skip_spaces_and_peek().is_none() {
        Ok(())
    } else {
        Err(INVALID)
    }
}

async fn check_utf8(text: &[u8]) -> Result<(), Unclear> {
    let mut rest = text;
    while let Some(chunk) = rest.get(..UTF8_CHUNK_BYTES) {
        let len = match std::str::from_utf8(chunk) {
            Ok(_) => chunk.len(),
            // The chunk ends within a character.
            Err(error) if error.error_len().is_none() => error.valid_up_to(),
            Err(_) => return Err(INVALID),
        };
        rest = rest.get(len..).unwrap_or_default();
        yield_now().await;
    }
    std::str::from_utf8(rest).map(drop).map_err(|_| INVALID)
}

/// Reads the values of concatenated documents that may have syntax errors. Many parsers accept
/// `NaN`, comments or single quotes. So after the first error, the quotes split all text into
/// values. Bytes that are not UTF-8 are kept, as in forms. The text may end anywhere.
pub(super) async fn read_tolerantly(text: &[u8], arguments: &mut Arguments) -> Result<(), Unclear> {
    let mut reader = Reader {
        allows_unclosed_string: true,
        ..Reader::new(text)
    };
    while reader.skip_spaces_and_peek().is_some() {
        match reader.read(arguments).await {
            // The text may end within a name.
            Err(INVALID) if reader.rest().is_empty() => {
                return reader.add_value(b"", arguments).await;
            }
            Err(error) if error == INVALID || (error == TOO_DEEP && arguments.is_tolerant()) => {
                let rest = reader.text.get(reader.value_end..).unwrap_or_default();
                let is_array = text.trim_ascii_start().starts_with(b"[");
                add_text(unquoted_values(rest, is_array), arguments).await?;
                read_quoted(rest, b'"', arguments).await?;
                return read_quoted(rest, b'\'', arguments).await;
            }
            result => result?,
        }
    }
    Ok(())
}

/// Reads an object or array that follows comments or the prefix `)]}'`, which Gson and others skip.
/// Reads nothing of other texts.
pub(super) async fn read_after_comments(
    text: &[u8],
    arguments: &mut Arguments,
) -> Result<(), Unclear> {
    // Parsers disagree on whether a carriage return ends a comment.
    for line_ends in [&b"\r\n"[..], b"\n"] {
        let rest = skip_comments(text, line_ends).await;
        if rest.starts_with(b"{") || (rest.starts_with(b"[") && !is_bracketed_text(rest)) {
            return read_tolerantly(rest, arguments).await;
        }
    }
    Ok(())
}

async fn skip_comments<'t>(text: &'t [u8], line_ends: &[u8]) -> &'t [u8] {
    let mut yielding = YieldPoints::default();
    let mut rest = skip_padding(text);
    loop {
        let end = match rest {
            [b'/', b'*', comment @ ..] => {
                memchr::memmem::find(comment, b"*/").map(|len| len + "/**/".len())
            }
            [b'#', ..] | [b'/', b'/', ..] | [b')', b']', b'}', b'\'', ..] => {
                rest.iter().position(|byte| line_ends.contains(byte))
            }
            _ => return rest,
        };
        rest = skip_padding(end.and_then(|end| rest.get(end..)).unwrap_or_default());
        yielding.reach(text.len() - rest.len()).await;
    }
}

/// True if the text begins like a section of an INI file, or like a link in Markdown.
fn is_bracketed_text(text: &[u8]) -> bool {
    let values = unquoted_values(text, true);
    let may_have_comment = values.iter().any(|byte| b"/#".contains(byte));
    text.get(values.len()) == Some(&b']') && !may_have_comment
}

/// Returns the text before the first quote, in which Gson and others find unquoted values. An array
/// ends at a bracket that other text follows, as in a log or a Markdown link.
fn unquoted_values(text: &[u8], is_array: bool) -> &[u8] {
    let ends_array = |offset: usize| {
        let rest = text.get(offset + 1..).unwrap_or_default();
        let next = rest.iter().find(|byte| **byte > b' ');
        is_array && next.is_some_and(|byte| !b",;]}/#".contains(byte))
    };
    let end = memchr::memchr3_iter(b'"', b'\'', b']', text)
        .find(|offset| text.get(*offset) != Some(&b']') || ends_array(*offset));
    end.and_then(|end| text.get(..end)).unwrap_or(text)
}

/// Reads JSON that looks like UTF-16 or UTF-32. Lenient parsers take the NUL in `{\0` for part of
/// an unquoted name, so `raw` is also read if a string in UTF-8 may begin there.
pub(super) async fn read_wide(
    raw: &[u8],
    decoded: &[u8],
    arguments: &mut Arguments,
) -> Result<(), Unclear> {
    read_tolerantly(decoded, arguments).await?;

    // In wide ASCII text, a NUL is between the punctuation and the quote.
    let has_narrow_string = memchr::memchr2_iter(b'"', b'\'', raw).any(|offset| {
        let previous = raw.get(..offset).and_then(|before| before.last());
        previous.is_some_and(|byte| b"{[,:;=>/ \t\r\n".contains(byte))
    });
    if has_narrow_string {
        read_tolerantly(raw, arguments).await?;
    }
    Ok(())
}

/// Reads the text between each pair of consecutive quotes. A quote in a comment can swap opening
/// and closing quotes, so text on both sides counts.
async fn read_quoted(text: &[u8], quote: u8, arguments: &mut Arguments) -> Result<(), Unclear> {
    let Some(start) = memchr::memchr(quote, text) else {
        return Ok(());
    };

    let mut bytes = text.get(start..).unwrap_or_default().iter().copied();
    let mut value = Vec::new();
    let mut yielding = YieldPoints::default();
    while let Some(byte) = bytes.next() {
        yielding.reach(text.len() - bytes.len()).await;
        if byte == quote {
            add_text(&std::mem::take(&mut value), arguments).await?;
        } else if byte == b'\\' {
            match bytes.next() {
                Some(b'n' | b'r') => value.push(b'\n'),
                Some(b't' | b'f') => value.push(b'\t'),
                // `Arguments::add` decodes this escape.
                Some(b'u') => value.extend(b"\\u"),
                other => value.extend(other),
            }
        } else {
            value.push(byte);
        }
    }
    add_text(&value, arguments).await
}

/// Adds a text as a value, unless it is only punctuation.
async fn add_text(text: &[u8], arguments: &mut Arguments) -> Result<(), Unclear> {
    if text.iter().all(|byte| b" \t\r\n,:{}[]".contains(byte)) {
        return Ok(());
    }
    arguments.add(b"json", text).await
}

/// True if the name of a member has text, and also a part that looks like an index of a list:
/// `http://10.0.0.1/`.
fn has_false_index(name: &[u8]) -> bool {
    let is_digits = |part: &[u8]| !part.is_empty() && part.iter().all(u8::is_ascii_digit);
    let mut parts = name.split(|byte| *byte == b'.');
    name.contains(&b'.') && parts.clone().any(is_digits) && !parts.all(is_digits)
}

/// An open object or array.
#[derive(Debug)]
struct Container {
    /// The length of its name.
    name_len: usize,
    /// The index of the current element. `None` for an object.
    index: Option<usize>,
}

/// The position of the reader after a value and the closing brackets that follow it.
#[derive(Debug, Clone, Copy)]
enum AfterValue {
    /// Before the name of the next member of an object.
    Member,
    /// Before the array element with this index.
    Element(usize),
    /// At the end of the document.
    End,
}

#[derive(Debug)]
struct Reader<'a> {
    text: &'a [u8],
    position: usize,
    yielding: YieldPoints,
    /// The end of the last value that was read completely.
    value_end: usize,
    /// The name of the current value.
    name: Vec<u8>,
    /// The length of the beginning of `name` that has nothing new for rules: an earlier value has
    /// also had it, except for indexes.
    known_name_len: usize,
    /// The parts of dropped names that were added as values. Bulk requests repeat them.
    added_name_parts: BTreeSet<Vec<u8>>,
    /// The open objects and arrays, outermost first.
    containers: Vec<Container>,
    /// True if the end of the text also ends a string.
    allows_unclosed_string: bool,
}

impl<'a> Reader<'a> {
    fn new(text: &'a [u8]) -> Self {
        let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
        Self {
            text,
            position: 0,
            yielding: YieldPoints::default(),
            value_end: 0,
            name: b"json".to_vec(),
            known_name_len: 0,
            added_name_parts: BTreeSet::new(),
            containers: Vec::new(),
            allows_unclosed_string: false,
        }
    }

    /// Reads one document.
    async fn read(&mut self, arguments: &mut Arguments) -> Result<(), Unclear> {
        loop {
            self.yielding.reach(self.position).await;
            let has_opened_container = self.read_value(arguments).await?;
            if has_opened_container {
                continue;
            }

            match self.close_containers()? {
                AfterValue::Member => self.read_member_name(arguments).await?,
                AfterValue::Element(index) => self.push_index(index),
                AfterValue::End => return Ok(()),
            }
        }
    }

    /// Reads the closing brackets after a value, and the comma before the next value.
    #[inline]
    fn close_containers(&mut self) -> Result<AfterValue, Unclear> {
        while !self.containers.is_empty() {
            let next = self.skip_spaces_and_peek();
            let Some(container) = self.containers.last_mut() else {
                break;
            };
            self.name.truncate(container.name_len);
            self.known_name_len = self.known_name_len.min(container.name_len);
            self.position += 1;

            match (next, &mut container.index) {
                (Some(b','), None) => return Ok(AfterValue::Member),
                (Some(b','), Some(index)) => {
                    *index += 1;
                    return Ok(AfterValue::Element(*index));
                }
                (Some(b'}'), None) | (Some(b']'), Some(_)) => {
                    self.containers.pop();
                }
                _ => return Err(INVALID),
            }
        }
        Ok(AfterValue::End)
    }

    /// Reads a value. Returns `true` if it opened an object or array, whose first value is next.
    async fn read_value(&mut self, arguments: &mut Arguments) -> Result<bool, Unclear> {
        let first = self.skip_spaces_and_peek().ok_or(INVALID)?;
        match first {
            b'{' | b'[' => {
                let is_array = first == b'[';
                let closing = if is_array { b']' } else { b'}' };
                self.position += 1;
                if self.skip_spaces_and_peek() == Some(closing) {
                    self.position += 1;
                    // The name itself may carry an attack.
                    self.add_value(b"", arguments).await?;
                    return Ok(false);
                }
                if self.containers.len() >= DEPTH_MAX {
                    return Err(TOO_DEEP);
                }

                self.containers.push(Container {
                    name_len: self.name.len(),
                    index: is_array.then_some(0),
                });
                if is_array {
                    self.push_index(0);
                } else {
                    self.read_member_name(arguments).await?;
                }
                return Ok(true);
            }
            b'"' => {
                let text = self.read_string().await?;
                self.add_value(&text, arguments).await?;
            }
            _ => {
                let text = match first {
                    b'-' | b'0'..=b'9' => self.read_number()?,
                    _ => self.read_literal()?,
                };
                if !self.is_later_element() {
                    self.add_value(text, arguments).await?;
                }
            }
        }

        self.value_end = self.position;
        Ok(false)
    }

    /// Adds a value under the current name.
    async fn add_value(&mut self, value: &[u8], arguments: &mut Arguments) -> Result<(), Unclear> {
        if arguments.would_drop(&self.name) {
            let new_part = self.name.get(self.known_name_len..).unwrap_or_default();
            if self.added_name_parts.insert(new_part.to_vec()) {
                arguments.add(b"", new_part).await?;
            }
        }
        self.known_name_len = self.name.len();
        arguments.add(&self.name, value).await
    }

    /// True for an array element after the first, also in nested arrays. Its name differs from the
    /// first element's only in the indexes. Numbers and literals there are skipped: they are
    /// harmless, and can be numerous, such as coordinates.
    fn is_later_element(&self) -> bool {
        self.containers
            .iter()
            .rev()
            .map_while(|container| container.index)
            .any(|index| index > 0)
    }

    /// Adds the index of an element to the name.
    fn push_index(&mut self, index: usize) {
        let is_name_known = self.known_name_len == self.name.len();
        self.name.push(b'.');

        // A list can have 130,000 elements, for which `write!` would need milliseconds.
        let start = self.name.len();
        let mut rest = index;
        loop {
            let digit = (rest % 10).to_le_bytes()[0];
            self.name.push(b'0' + digit);
            rest /= 10;
            if rest == 0 {
                break;
            }
        }
        // The digits were pushed from last to first.
        self.name.get_mut(start..).unwrap_or_default().reverse();
        if is_name_known {
            self.known_name_len = self.name.len();
        }
    }

    /// Reads the name of a member, up to its value.
    async fn read_member_name(&mut self, arguments: &mut Arguments) -> Result<(), Unclear> {
        if self.skip_spaces_and_peek() != Some(b'"') {
            return Err(INVALID);
        }

        let name = self.read_string().await?;
        if has_false_index(&name) {
            arguments.keep_next_name_whole();
        }

        self.name.push(b'.');
        self.name.extend_from_slice(&name);
        if self.skip_spaces_and_peek() != Some(b':') {
            return Err(INVALID);
        }
        self.position += 1;
        Ok(())
    }

    /// Reads and unescapes a string. The reader must be at its opening quote.
    async fn read_string(&mut self) -> Result<Vec<u8>, Unclear> {
        self.position += 1;
        let mut value = Vec::new();
        loop {
            self.yielding.reach(self.position).await;
            let rest = self.rest();
            let len = rest
                .iter()
                .position(|byte| matches!(byte, b'"' | b'\\' | 0..=31))
                .unwrap_or(rest.len());
            let (plain, after) = rest.split_at_checked(len).ok_or(INVALID)?;
            value.extend_from_slice(plain);
            // Also consume the quote or backslash that ends the plain text.
            self.position += len + 1;

            match after {
                [b'"', ..] => return Ok(value),
                [] if self.allows_unclosed_string => return Ok(value),
                [b'\\', ..] => {
                    let character = match self.read_escape() {
                        Ok(character) => character,
                        // The text ends within the escape.
                        Err(_)
                            if self.allows_unclosed_string && self.rest().len() < ESCAPE_DIGITS =>
                        {
                            self.position = self.text.len();
                            return Ok(value);
                        }
                        Err(error) => return Err(error),
                    };
                    value.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                }
                _ => return Err(INVALID),
            }
        }
    }

    /// Reads an escape after its backslash.
    fn read_escape(&mut self) -> Result<char, Unclear> {
        let letter = self.rest().first().ok_or(INVALID)?;
        self.position += 1;
        Ok(match letter {
            b'"' | b'\\' | b'/' => char::from(*letter),
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => self.read_unicode_escape()?,
            _ => return Err(INVALID),
        })
    }

    /// Reads the digits after `\u`, and also the second escape of a surrogate pair.
    fn read_unicode_escape(&mut self) -> Result<char, Unclear> {
        let high = self.read_code_unit()?;
        let is_high_surrogate = (0xd800..0xdc00).contains(&high);
        if is_high_surrogate && self.rest().starts_with(b"\\u") {
            let high_end = self.position;
            self.position += 2;
            let low = self.read_code_unit()?;
            if let Some(Ok(character)) = char::decode_utf16([high, low]).next() {
                return Ok(character);
            }
            // The second escape is no low surrogate, so it is read again on its own.
            self.position = high_end;
        }

        // Browsers send a lone surrogate if a script has truncated a string.
        Ok(char::from_u32(high.into()).unwrap_or(char::REPLACEMENT_CHARACTER))
    }

    fn read_code_unit(&mut self) -> Result<u16, Unclear> {
        let (unit, _) = read_hex(self.rest(), ESCAPE_DIGITS).ok_or(INVALID)?;
        self.position += ESCAPE_DIGITS;
        Ok(unit)
    }

    fn read_number(&mut self) -> Result<&'a [u8], Unclear> {
        let start = self.position;
        self.skip_one(|byte| byte == b'-');
        // No digit may follow a leading zero.
        let is_zero = self.rest().starts_with(b"0");
        self.require_digits(if is_zero { 1 } else { usize::MAX })?;

        let has_fraction = self.skip_one(|byte| byte == b'.');
        if has_fraction {
            self.require_digits(usize::MAX)?;
        }

        let has_exponent = self.skip_one(|byte| matches!(byte, b'e' | b'E'));
        if has_exponent {
            self.skip_one(|byte| matches!(byte, b'+' | b'-'));
            self.require_digits(usize::MAX)?;
        }
        Ok(self.text.get(start..self.position).unwrap_or_default())
    }

    /// Skips up to `max` digits. Fails if there is none.
    #[inline]
    fn require_digits(&mut self, max: usize) -> Result<(), Unclear> {
        match self.skip(|byte| byte.is_ascii_digit(), max) {
            0 => Err(INVALID),
            _ => Ok(()),
        }
    }

    fn read_literal(&mut self) -> Result<&'a [u8], Unclear> {
        let rest = self.rest();
        let literal = ["true", "false", "null"]
            .map(str::as_bytes)
            .into_iter()
            .find(|literal| rest.starts_with(literal))
            .ok_or(INVALID)?;
        self.position += literal.len();
        Ok(literal)
    }

    /// Skips the next byte if it matches. Returns `true` if it did.
    #[inline]
    fn skip_one(&mut self, is_skipped: impl Fn(u8) -> bool) -> bool {
        self.skip(is_skipped, 1) == 1
    }

    /// Skips up to `max` matching bytes, and returns their count.
    fn skip(&mut self, is_skipped: impl Fn(u8) -> bool, max: usize) -> usize {
        let count = self
            .rest()
            .iter()
            .take(max)
            .take_while(|byte| is_skipped(**byte))
            .count();
        self.position += count;
        count
    }

    /// Skips white space, and returns the next byte without consuming it.
    fn skip_spaces_and_peek(&mut self) -> Option<u8> {
        self.skip(
            |byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'),
            usize::MAX,
        );
        self.rest().first().copied()
    }

    fn rest(&self) -> &'a [u8] {
        self.text.get(self.position..).unwrap_or_default()
    }
}
