//! The values of a request that rules can inspect, in lists.

use std::ops::Range;

use ahash::AHashSet;

use super::{
    target::List,
    texts::{Span, TextId, Texts},
    transform::Transform,
};
use crate::request::{Field, Request, Response, Syntax};

/// The room for the transformations of a body, as a multiple of its size and in bytes.
const ROOM_FACTOR: usize = 48;
const ROOM_BYTES_MAX: usize = 16 << 20;

/// One value, with its name if it has one.
#[derive(Debug, Clone, Copy)]
pub(super) struct Value {
    pub list: List,
    pub name: Span,
    pub text: TextId,
}

/// All values of a request, by list.
#[derive(Debug, Default)]
pub(super) struct Values {
    values: Vec<Value>,
    lists: [Range<u32>; List::COUNT],
}

impl Values {
    pub(super) fn len(&self) -> usize {
        self.values.len()
    }

    pub(super) fn get(&self, index: usize) -> Option<Value> {
        self.values.get(index).copied()
    }

    pub(super) fn range(&self, list: List) -> Range<usize> {
        self.lists.get(list as usize).map_or(0..0, |range| range.start as usize..range.end as usize)
    }

    /// Adds a list of names and values. A list is added once.
    fn add<'a>(
        &mut self,
        texts: &mut Texts,
        list: List,
        values: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
    ) {
        let start = self.count();
        for (name, value) in values {
            let name = texts.store(name);
            let value = texts.store(value);
            self.values.push(Value { list, name, text: texts.add(value) });
        }
        self.end_list(list, start);
    }

    /// Notes that the values from `start` on are a list.
    fn end_list(&mut self, list: List, start: u32) {
        let end = self.count();
        if let Some(range) = self.lists.get_mut(list as usize) {
            *range = start..end;
        }
    }

    fn count(&self) -> u32 {
        u32::try_from(self.values.len()).unwrap_or(u32::MAX)
    }

    fn add_one(&mut self, texts: &mut Texts, list: List, value: &[u8]) {
        self.add(texts, list, [(&b""[..], value)]);
    }

    /// Adds the values of fields, and their names as values. Names that differ only in the indexes
    /// of JSON lists are added once, since bulk requests have thousands of them.
    fn add_fields(&mut self, texts: &mut Texts, lists: [List; 2], fields: &[Field]) {
        let [values, names] = lists;
        let first = self.len();
        self.add(texts, values, fields.iter().map(|field| (field.name.as_slice(), field.value.as_slice())));
        let (start, mut known, mut short) = (self.count(), AHashSet::new(), ShortNames::default());
        for (field, index) in fields.iter().zip(first..) {
            let Some(Value { name, .. }) = self.get(index) else { continue };
            let text = match short.shorten(&field.name) {
                None => name,
                Some(short) if known.contains(short) => continue,
                Some(short) => {
                    known.insert(short.to_vec());
                    texts.store(short)
                }
            };
            self.values.push(Value { list: names, name, text: texts.add(text) });
        }
        self.end_list(names, start);
    }

    pub(super) fn add_head(&mut self, texts: &mut Texts, request: &Request) {
        let target = request.target.as_slice();
        let (path, query) = split_once(target, b'?');
        let path = percent_decode(path);
        let line = [&request.method, target, request.protocol.as_bytes()].join(&b' ');
        self.add_one(texts, List::RequestLine, &line);
        self.add_one(texts, List::Method, &request.method);
        self.add_one(texts, List::Protocol, request.protocol.as_bytes());
        self.add_one(texts, List::Uri, target);
        self.add_one(texts, List::Path, &path);
        self.add(texts, List::LastSegment, segments(&path).map(|segment| (&b""[..], segment)));
        self.add_one(texts, List::Query, query);
        self.add_one(texts, List::ClientAddress, request.client_address.as_bytes());
        self.add_one(texts, List::RequestId, request.id.as_bytes());
        // The body may not have been read yet.
        let has_type = request.headers.iter().any(|header| header.name == b"content-type");
        let syntax = match request.body.syntax {
            Syntax::None if has_type => request.body_syntax().unwrap_or_default(),
            syntax => syntax,
        };
        let syntax = match syntax {
            Syntax::None => "",
            Syntax::Form => "URLENCODED",
            Syntax::Multipart => "MULTIPART",
            Syntax::Json => "JSON",
            Syntax::Xml => "XML",
        };
        self.add_one(texts, List::BodySyntax, syntax.as_bytes());
        self.add_fields(texts, [List::Headers, List::HeaderNames], &request.headers);
        self.add_fields(texts, [List::Cookies, List::CookieNames], &request.cookies);
        self.add_fields(texts, [List::QueryArguments, List::QueryNames], &request.query);
    }

    pub(super) fn add_body(&mut self, texts: &mut Texts, request: &Request) {
        let body = &request.body;
        let count = 2 * body.arguments.len() + body.xml_texts.len() + body.xml_attributes.len();
        texts.reserve((body.raw.len() * ROOM_FACTOR).min(ROOM_BYTES_MAX), count + count / 4);
        self.values.reserve(count + List::COUNT);
        self.add_fields(texts, [List::BodyArguments, List::BodyNames], &body.arguments);
        let arguments = request.query.iter().chain(&body.arguments);
        let size: usize = arguments.map(|field| field.name.len() + field.value.len()).sum();
        self.add_one(texts, List::ArgumentsSize, size.to_string().as_bytes());
        self.add(
            texts,
            List::Files,
            body.files.iter().map(|file| (file.field.as_slice(), file.name.as_slice())),
        );
        self.add(
            texts,
            List::FileFields,
            body.files.iter().map(|file| (file.field.as_slice(), file.field.as_slice())),
        );
        let size: usize = body.files.iter().map(|file| file.len).sum();
        self.add_one(texts, List::FilesSize, size.to_string().as_bytes());
        let headers = body.part_headers.iter();
        self.add(
            texts,
            List::PartHeaders,
            headers.map(|field| (field.name.as_slice(), field.value.as_slice())),
        );
        self.add(texts, List::XmlTexts, body.xml_texts.iter().map(|text| (&b""[..], text.as_slice())));
        self.add(
            texts,
            List::XmlAttributes,
            body.xml_attributes.iter().map(|text| (&b""[..], text.as_slice())),
        );
        // As in ModSecurity 2, bodies that were taken apart are not inspected again as a whole.
        if matches!(body.syntax, Syntax::None | Syntax::Form) && !body.raw.is_empty() {
            self.add_one(texts, List::Body, &body.raw);
        }
        self.add_one(texts, List::BodySize, body.raw.len().to_string().as_bytes());
    }

    pub(super) fn add_response_head(&mut self, texts: &mut Texts, response: &Response) {
        self.add_one(texts, List::ResponseStatus, response.status.to_string().as_bytes());
        self.add_fields(texts, [List::ResponseHeaders, List::ResponseHeaderNames], &response.headers);
    }

    pub(super) fn add_response_body(&mut self, texts: &mut Texts, response: &Response) {
        self.add_one(texts, List::ResponseBody, &response.body);
    }
}

/// Returns the last segment of a path. Since many applications have values in their paths, it also
/// returns the segments before that could be an attack, which ModSecurity does not inspect by
/// themselves.
fn segments(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    let is_usual = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.~:@,+".contains(byte) || *byte >= 0x80;
    let segments = path.rsplit(|byte| *byte == b'/').enumerate();
    let wanted = segments.filter(move |(index, segment)| *index == 0 || !segment.iter().all(is_usual));
    wanted.map(|(_, segment)| segment)
}

/// Removes the indexes from the names of a JSON document: `json.users.7.roles.0` becomes
/// `json.users.roles`.
///
/// Each name begins like the one before, so the names can be a hundred times as long as the
/// document. Only the parts that differ are read.
#[derive(Default)]
struct ShortNames<'a> {
    previous: &'a [u8],
    short: Vec<u8>,
    /// For each part of the previous name: its end in that name, and in the short one.
    ends: Vec<(usize, usize)>,
}

impl<'a> ShortNames<'a> {
    /// Returns `None` if the name has no index.
    fn shorten(&mut self, name: &'a [u8]) -> Option<&[u8]> {
        name.strip_prefix(b"json.")?;
        let previous = std::mem::replace(&mut self.previous, name);
        // A part is the same if the dot after it is, too.
        let same = self
            .ends
            .partition_point(|(end, _)| name.get(..=*end).is_some_and(|start| previous.starts_with(start)));
        self.ends.truncate(same);
        let (mut end, short_end) = self.ends.last().copied().unwrap_or(("json".len(), 0));
        self.short.truncate(short_end);
        if short_end == 0 {
            self.short.extend(b"json");
        }
        for part in name.get(end + 1..).unwrap_or_default().split(|byte| *byte == b'.') {
            if part.is_empty() || !part.iter().all(u8::is_ascii_digit) {
                self.short.push(b'.');
                self.short.extend(part);
            }
            end += 1 + part.len();
            self.ends.push((end, self.short.len()));
        }
        (self.short.len() < name.len()).then_some(&self.short)
    }
}

fn split_once(text: &[u8], separator: u8) -> (&[u8], &[u8]) {
    let mut parts = text.splitn(2, |byte| *byte == separator);
    (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
}

/// Decodes a path. `+` is no space in it.
fn percent_decode(path: &[u8]) -> Vec<u8> {
    let mut parts = path.split(|byte| *byte == b'+');
    let mut output = Transform::UrlDecode.apply(parts.next().unwrap_or_default());
    for part in parts {
        output.push(b'+');
        output.extend(Transform::UrlDecode.apply(part));
    }
    output
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prop_assert_eq, proptest};

    use super::*;

    proptest! {
        #[test]
        fn a_short_name_does_not_depend_on_the_names_before(names in vec(r"json(?:\.[a1]{0,2}){0,4}|a\.1", 1..8)) {
            let mut short = ShortNames::default();
            for name in &names {
                let parts = name.split('.').filter(|part| part.parse::<u8>().is_err());
                let expected = Some(parts.collect::<Vec<_>>().join(".")).filter(|short| short != name && name != "a.1");
                prop_assert_eq!(short.shorten(name.as_bytes()), expected.as_ref().map(String::as_bytes));
            }
        }
    }
}
