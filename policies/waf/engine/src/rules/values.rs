//! The values of a request that rules can inspect, in lists.

use std::ops::Range;

use ahash::AHashMap;

use super::{
    rule::Phase,
    target::List,
    texts::{STORED_BYTES_MAX, Span, Texts, ValueContent},
};
use crate::{
    escapes::decode_path,
    request::{Field, Fields, Request, Syntax},
    work::{WorkMeter, Yielded},
};

/// The cost per skipped segment, and per byte of a shortened name, in nanoseconds.
const SEGMENT_COST: usize = 20;
const NAME_BYTE_COST: usize = 4;
/// The maximum length of a name whose indexes are removed, in bytes.
const SHORTENED_BYTES_MAX: usize = 16 << 10;
/// Beyond this many values, short ones are stored compactly.
const COMPACT_VALUES_MIN: usize = 512;

/// The lists that the phases add. Names come after their values, and segments after their path.
#[rustfmt::skip]
const HEAD: &[List] = &[
    List::RequestLine, List::Method, List::Protocol, List::Uri, List::Path, List::LastSegment, List::Query,
    List::ClientAddress, List::RequestId, List::BodySyntax, List::Headers, List::HeaderNames, List::Cookies,
    List::CookieNames, List::QueryArguments, List::QueryNames,
];
#[rustfmt::skip]
const BODY: &[List] = &[
    List::BodyArguments, List::BodyNames, List::ArgumentsSize, List::Files, List::FileFields, List::FilesSize,
    List::PartHeaders, List::XmlTexts, List::XmlAttributes, List::Body, List::BodySize,
];
const RESPONSE_HEAD: &[List] = &[
    List::ResponseStatus,
    List::ResponseHeaders,
    List::ResponseHeaderNames,
];
const RESPONSE_BODY: &[List] = &[List::ResponseBody];

/// One value, with its name if it has one.
#[derive(Debug, Clone, Copy)]
pub(super) struct Value {
    pub list: List,
    pub name: Span,
    pub content: ValueContent,
}

/// All values of a request, by list.
#[derive(Debug, Default)]
pub(super) struct Values {
    values: Vec<Value>,
    lists: [Range<u32>; List::COUNT],
    /// The lists of the phase that are not fully added yet.
    missing: &'static [List],
    /// The index of the first value in the current list.
    start: u32,
    /// The number of items read from the current list. For segments, a number of bytes.
    read: usize,
    short_names: NameShortener,
    /// Maps the hash of each shortened name to its value index. Collisions use the next free key.
    known_names: AHashMap<u32, u32>,
}

impl Values {
    pub(super) fn len(&self) -> usize {
        self.values.len()
    }

    pub(super) fn get(&self, index: usize) -> Option<Value> {
        self.values.get(index).copied()
    }

    pub(super) fn range(&self, list: List) -> Range<usize> {
        self.lists
            .get(list as usize)
            .map_or(0..0, |range| range.start as usize..range.end as usize)
    }

    /// Begins to add the values of a phase.
    pub(super) fn begin(&mut self, phase: Phase) {
        self.begin_lists(match phase {
            Phase::Head => HEAD,
            Phase::Body => BODY,
            Phase::ResponseHead => RESPONSE_HEAD,
            Phase::ResponseBody => RESPONSE_BODY,
            Phase::End => &[],
        });
    }

    fn begin_lists(&mut self, lists: &'static [List]) {
        (self.missing, self.start, self.read) =
            (lists, u32::try_from(self.len()).unwrap_or(u32::MAX), 0);
        if !self.known_names.is_empty() {
            self.known_names = AHashMap::new();
        }
    }

    /// True while values of the phase remain to be added.
    pub(super) fn is_adding(&self) -> bool {
        !self.missing.is_empty()
    }

    /// Adds the missing values.
    pub(super) fn advance(&mut self, request: &Request, texts: &mut Texts) -> Result<(), Yielded> {
        while let Some((list, rest)) = self.missing.split_first() {
            texts.work.check()?;
            self.add_list(*list, request, texts)?;
            let start = self.start;
            self.begin_lists(rest);
            if let Some(range) = self.lists.get_mut(*list as usize) {
                *range = start..self.start;
            }
        }
        Ok(())
    }

    fn add_list(
        &mut self,
        list: List,
        request: &Request,
        texts: &mut Texts,
    ) -> Result<(), Yielded> {
        let Request { body, response, .. } = request;
        let mut adder = ListBuilder {
            values: self,
            texts,
            list,
        };
        match list {
            List::RequestLine => adder.add_computed(
                &[
                    &request.method,
                    &request.target,
                    request.protocol.as_bytes(),
                ]
                .join(&b' '),
            ),
            List::Method => adder.add_one(&request.method),
            List::Protocol => adder.add_one(request.protocol.as_bytes()),
            List::Uri => adder.add_one(&request.target),
            List::Path => adder.add_computed(&decode_path(request.path())),
            List::LastSegment => adder.add_segments(),
            List::Query => adder.add_one(request.raw_query()),
            List::ClientAddress => adder.add_one(request.client_address.as_bytes()),
            List::RequestId => adder.add_one(request.id.as_bytes()),
            List::BodySyntax => adder.add_one(syntax_name(request).as_bytes()),
            List::Headers => adder.add_fields(&request.headers),
            List::HeaderNames => adder.add_names(List::Headers),
            List::Cookies => adder.add_fields(&request.cookies),
            List::CookieNames => adder.add_names(List::Cookies),
            List::QueryArguments => adder.add_fields(&request.query),
            List::QueryNames => adder.add_names(List::QueryArguments),
            List::BodyArguments => {
                // Each argument adds two values: its name and its value.
                let count = 2 * body.arguments.len()
                    + body.part_headers.len()
                    + body.xml_texts.len()
                    + body.xml_attributes.len();
                if adder.values.read == 0 {
                    adder.values.values.reserve(count + BODY.len());
                }
                adder.add_arguments(&body.arguments)
            }
            List::BodyNames => adder.add_names(List::BodyArguments),
            List::ArgumentsSize => {
                let query: usize = request
                    .query
                    .iter()
                    .map(|field| field.name.len() + field.value.len())
                    .sum();
                adder.add_number(query + body.arguments.bytes().len())
            }
            List::Files => adder.add_all(&body.files, |file| (&file.field, &file.name)),
            List::FileFields => adder.add_all(&body.files, |file| (&file.field, &file.field)),
            List::FilesSize => adder.add_number(body.files.iter().map(|file| file.len).sum()),
            List::PartHeaders => adder.add_each(|index| body.part_headers.get(index)),
            List::XmlTexts => adder.add_all(&body.xml_texts, |text| (b"", text)),
            List::XmlAttributes => adder.add_all(&body.xml_attributes, |text| (b"", text)),
            // As in ModSecurity 2, a parsed body is not inspected again as raw bytes.
            List::Body
                if body.raw.is_empty() || !matches!(body.syntax, Syntax::None | Syntax::Form) =>
            {
                Ok(())
            }
            List::Body => adder.add_one(&body.raw),
            List::BodySize => adder.add_number(body.raw.len() + body.multipart_len),
            List::ResponseStatus => adder.add_number(response.status.into()),
            List::ResponseHeaders => adder.add_fields(&response.headers),
            List::ResponseHeaderNames => adder.add_names(List::ResponseHeaders),
            List::ResponseBody => adder.add_one(&response.body),
        }
    }
}

/// Adds the values of one list.
struct ListBuilder<'a> {
    values: &'a mut Values,
    texts: &'a mut Texts,
    list: List,
}

impl ListBuilder<'_> {
    fn push(&mut self, name: Span, value: Span) {
        let content = if self.values.len() < COMPACT_VALUES_MIN {
            ValueContent::Text(self.texts.add(value))
        } else {
            self.texts.add_compactly(value)
        };
        self.values.values.push(Value {
            list: self.list,
            name,
            content,
        });
    }

    fn add_one(&mut self, value: &[u8]) -> Result<(), Yielded> {
        self.add_named(b"", value)
    }

    /// Adds a value without yielding, because the value would then have to be computed again.
    fn add_computed(&mut self, value: &[u8]) -> Result<(), Yielded> {
        self.texts.work.check()?;
        let value = self.texts.store(value);
        self.push(Span::default(), value);
        Ok(())
    }

    fn add_named(&mut self, name: &[u8], value: &[u8]) -> Result<(), Yielded> {
        if value.len() > STORED_BYTES_MAX {
            let content = ValueContent::Text(self.texts.insert(value)?);
            self.values.values.push(Value {
                list: self.list,
                name: self.texts.store(name),
                content,
            });
        } else {
            let name = self.texts.store(name);
            let value = self.texts.store(value);
            self.push(name, value);
        }
        Ok(())
    }

    fn add_number(&mut self, number: usize) -> Result<(), Yielded> {
        self.add_computed(number.to_string().as_bytes())
    }

    fn add_fields(&mut self, fields: &[Field]) -> Result<(), Yielded> {
        self.add_all(fields, Field::parts)
    }

    /// Adds a name and a value for each item.
    fn add_all<T>(
        &mut self,
        items: &[T],
        read: impl Fn(&T) -> (&[u8], &[u8]),
    ) -> Result<(), Yielded> {
        self.add_each(|index| items.get(index).map(&read))
    }

    /// Adds the name and the value that `get` returns for each index.
    fn add_each<'f>(
        &mut self,
        get: impl Fn(usize) -> Option<(&'f [u8], &'f [u8])>,
    ) -> Result<(), Yielded> {
        while let Some((name, value)) = get(self.values.read) {
            self.texts.work.check()?;
            self.add_named(name, value)?;
            self.values.read += 1;
        }
        Ok(())
    }

    /// Adds the arguments of the body. Only long values are copied, since that can yield.
    fn add_arguments(&mut self, fields: &Fields) -> Result<(), Yielded> {
        self.texts.share_arguments(fields.bytes().clone());
        while let Some((name, value)) = fields.ranges(self.values.read) {
            self.texts.work.check()?;
            let name = Span::in_arguments(&name);
            if value.len() > STORED_BYTES_MAX {
                let content = ValueContent::Text(
                    self.texts
                        .insert(fields.bytes().get(value).unwrap_or_default())?,
                );
                self.values.values.push(Value {
                    list: self.list,
                    name,
                    content,
                });
            } else {
                self.push(name, Span::in_arguments(&value));
            }
            self.values.read += 1;
        }
        Ok(())
    }

    /// Adds the names of a list as values. Names that differ only in the indexes of JSON lists are
    /// added once, since bulk requests have thousands of them.
    fn add_names(&mut self, list: List) -> Result<(), Yielded> {
        for index in self.values.range(list).skip(self.values.read) {
            self.texts.work.check()?;
            self.values.read += 1;
            let Some(Value { name, .. }) = self.values.get(index) else {
                break;
            };

            let Values {
                values,
                short_names,
                known_names,
                ..
            } = &mut *self.values;
            let (bytes, work) = self.texts.bytes_and_work(name);
            let Some(short) = short_names.shorten(bytes, work) else {
                self.push(name, name);
                continue;
            };

            let texts = &*self.texts;
            let known = |key: u32| {
                let value = values.get(*known_names.get(&key)? as usize)?;
                Some(texts.bytes(texts.value_span(value.content)))
            };
            let mut key =
                u32::try_from(known_names.hasher().hash_one(short) >> 32).unwrap_or_default();
            while known(key).is_some_and(|other| other != short) {
                key = key.wrapping_add(1);
            }
            if known(key).is_none() {
                known_names.insert(key, u32::try_from(values.len()).unwrap_or(u32::MAX));
                let short = self.texts.store(short);
                self.push(name, short);
            }
        }
        Ok(())
    }

    /// Adds the last path segment. Many applications have parameters in their paths, so unlike
    /// ModSecurity, this also adds earlier segments that could be an attack.
    fn add_segments(&mut self) -> Result<(), Yielded> {
        let is_usual =
            |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.~:@,+".contains(byte) || *byte >= 0x80;
        let Some(path) = self.values.get(self.values.range(List::Path).start) else {
            return Ok(());
        };

        let path = self.texts.value_span(path.content);
        while let Some(end) = path.len().checked_sub(self.values.read) {
            self.texts.work.check()?;
            let before = self.texts.bytes(Texts::part(path, &(0..end)));
            let segment = before
                .rsplit(|byte| *byte == b'/')
                .next()
                .unwrap_or_default();
            let len = segment.len();
            let is_wanted = end == path.len() || !segment.iter().all(is_usual);
            if is_wanted {
                self.push(Span::default(), Texts::part(path, &(end - len..end)));
            } else {
                self.texts.work.add(SEGMENT_COST);
            }
            self.values.read += len + 1;
        }
        Ok(())
    }
}

/// Returns ModSecurity's name for the body processor. The body may not have been read yet.
fn syntax_name(request: &Request) -> &'static str {
    let has_type = request
        .headers
        .iter()
        .any(|header| header.name == b"content-type");
    let syntax = match request.body.syntax {
        Syntax::None if has_type => request.body_syntax().unwrap_or_default(),
        syntax => syntax,
    };
    match syntax {
        Syntax::None | Syntax::GraphQl => "",
        Syntax::Form => "URLENCODED",
        Syntax::Multipart => "MULTIPART",
        Syntax::Json => "JSON",
        Syntax::Xml => "XML",
    }
}

/// Removes the indexes from JSON argument names: `json.users.7.roles.0` becomes `json.users.roles`.
///
/// Consecutive names share prefixes, so all names together can be a hundred times as long as the
/// document. Only the parts that differ are split again.
#[derive(Debug, Default)]
struct NameShortener {
    previous: Vec<u8>,
    short: Vec<u8>,
    /// For each part of the previous name: its end in that name, and in the short one.
    ends: Vec<(usize, usize)>,
}

impl NameShortener {
    /// Returns `None` if the name has no index, or is too long to read without yielding.
    fn shorten(&mut self, name: &[u8], work: &mut WorkMeter) -> Option<&[u8]> {
        if !name.starts_with(b"json.") || name.len() > SHORTENED_BYTES_MAX {
            return None;
        }
        // A part is shared only if the dot after it is shared too.
        let same = self.ends.partition_point(|(end, _)| {
            name.get(..=*end)
                .is_some_and(|start| self.previous.starts_with(start))
        });
        name.clone_into(&mut self.previous);
        self.ends.truncate(same);

        let (mut end, short_end) = self.ends.last().copied().unwrap_or(("json".len(), 0));
        work.add(name.len() / 4 + (name.len() - end) * NAME_BYTE_COST);
        self.short.truncate(short_end);
        if short_end == 0 {
            self.short.extend(b"json");
        }
        for part in name
            .get(end + 1..)
            .unwrap_or_default()
            .split(|byte| *byte == b'.')
        {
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

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prop_assert_eq, proptest};

    use super::*;

    #[test]
    fn each_list_is_added_in_one_phase() {
        let mut lists: Vec<_> = [HEAD, BODY, RESPONSE_HEAD, RESPONSE_BODY].concat();
        lists.sort_by_key(|list| *list as usize);
        assert!(
            lists
                .into_iter()
                .map(|list| list as usize)
                .eq(0..List::COUNT)
        );
    }

    proptest! {
        #[test]
        fn a_short_name_does_not_depend_on_the_names_before(names in vec(r"json(?:\.[a1]{0,2}){0,4}|a\.1", 1..8)) {
            let mut short = NameShortener::default();
            for name in &names {
                let parts = name.split('.').filter(|part| part.parse::<u8>().is_err());
                let expected = Some(parts.collect::<Vec<_>>().join(".")).filter(|short| short != name && name != "a.1");
                prop_assert_eq!(short.shorten(name.as_bytes(), &mut WorkMeter::unlimited()), expected.as_ref().map(String::as_bytes));
            }
        }
    }
}
