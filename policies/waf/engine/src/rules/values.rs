//! The values of a request that rules can inspect, in lists.
//!
//! All values are in one vector, in which each [`List`] is a range. Their bytes are in [`Texts`].
//! Adding the lists of a phase can yield at the end of a time slice, and resumes at the same value.
//!
//! Rules read the arguments of a body without a copy. Beyond 512 values, a short value keeps its
//! transformations only while it is inspected. Only the limit for work bounds the memory for the
//! transformations of long values, for transformed values that match, and for the matches of a rule
//! that reads `MATCHED_VARS`.

use std::ops::Range;

use ahash::AHashMap;

use super::{
    rule::Phase,
    target::List,
    texts::{STORED_BYTES_MAX, Span, Texts, ValueContent},
};
use crate::{
    escapes::decode_path,
    request::{Body, Field, Fields, Request, Syntax},
    work::{WorkMeter, Yielded},
};

/// The cost per skipped path segment, in nanoseconds.
const SEGMENT_COST: usize = 20;
/// The cost per byte of shortening a name, in nanoseconds.
const NAME_BYTE_COST: usize = 4;
/// The speed at which a name is compared and copied.
const COPIED_BYTES_PER_NANOSECOND: usize = 4;
/// The maximum length of a name whose indexes are removed, in bytes.
const SHORTENED_BYTES_MAX: usize = 16 << 10;
/// Beyond this many values, short ones are stored compactly.
const COMPACT_VALUES_MIN: usize = 512;

/// The lists that the phases add. Names come after their values, and segments after their path.
const HEAD: &[List] = &[
    List::RequestLine,
    List::Method,
    List::Protocol,
    List::Uri,
    List::Path,
    List::LastSegment,
    List::Query,
    List::ClientAddress,
    List::RequestId,
    List::BodySyntax,
    List::Headers,
    List::HeaderNames,
    List::Cookies,
    List::CookieNames,
    List::QueryArguments,
    List::QueryNames,
];
const BODY: &[List] = &[
    List::BodyArguments,
    List::BodyNames,
    List::ArgumentsSize,
    List::Files,
    List::FileFields,
    List::FilesSize,
    List::PartHeaders,
    List::XmlTexts,
    List::XmlAttributes,
    List::Body,
    List::BodySize,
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
    /// For each list, its range in `values`.
    lists: [Range<u32>; List::COUNT],
    /// The lists of the phase that are not fully added yet.
    pending_lists: &'static [List],
    /// The index of the first value in the current list.
    list_start: u32,
    /// The next item of the current list, for resuming after a yield. For path segments, the number
    /// of bytes already read from the end of the path.
    resume_index: usize,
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

    /// Makes the first of `lists` the current list, and resets the state of the previous one.
    fn begin_lists(&mut self, lists: &'static [List]) {
        self.pending_lists = lists;
        self.list_start = u32::try_from(self.len()).unwrap_or(u32::MAX);
        self.resume_index = 0;
        if !self.known_names.is_empty() {
            self.known_names = AHashMap::new();
        }
    }

    /// True while values of the phase remain to be added.
    pub(super) fn is_adding(&self) -> bool {
        !self.pending_lists.is_empty()
    }

    /// Adds the pending lists of the phase.
    pub(super) fn advance(&mut self, request: &Request, texts: &mut Texts) -> Result<(), Yielded> {
        while let Some((list, rest)) = self.pending_lists.split_first() {
            texts.work.check()?;
            self.add_list(*list, request, texts)?;
            let start = self.list_start;
            // This moves `list_start` to the end of the list that was just added.
            self.begin_lists(rest);
            if let Some(range) = self.lists.get_mut(*list as usize) {
                *range = start..self.list_start;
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
        let mut builder = ListBuilder {
            values: self,
            texts,
            list,
        };
        match list {
            List::RequestLine => builder.add_computed(&request_line(request)),
            List::Method => builder.add_one(&request.method),
            List::Protocol => builder.add_one(request.protocol.as_bytes()),
            List::Uri => builder.add_one(&request.target),
            List::Path => builder.add_computed(&decode_path(request.path())),
            List::LastSegment => builder.add_segments(),
            List::Query => builder.add_one(request.raw_query()),
            List::ClientAddress => builder.add_one(request.client_address.as_bytes()),
            List::RequestId => builder.add_one(request.id.as_bytes()),
            List::BodySyntax => builder.add_one(syntax_name(request).as_bytes()),
            List::Headers => builder.add_fields(&request.headers),
            List::HeaderNames => builder.add_names(List::Headers, &[]),
            List::Cookies => builder.add_fields(&request.cookies),
            List::CookieNames => builder.add_names(List::Cookies, &[]),
            List::QueryArguments => builder.add_fields(&request.query),
            List::QueryNames => builder.add_names(List::QueryArguments, &[]),
            List::BodyArguments => {
                builder.reserve_for_body(body);
                builder.add_arguments(&body.arguments)
            }
            List::BodyNames => builder.add_names(List::BodyArguments, body.arguments.whole_names()),
            List::ArgumentsSize => builder.add_number(arguments_size(request)),
            List::Files => builder.add_all(&body.files, |file| (&file.field, &file.name)),
            List::FileFields => builder.add_all(&body.files, |file| (&file.field, &file.field)),
            List::FilesSize => builder.add_number(body.files.iter().map(|file| file.len).sum()),
            List::PartHeaders => builder.add_each(|index| body.part_headers.get(index)),
            List::XmlTexts => builder.add_all(&body.xml_texts, |text| (b"", text)),
            List::XmlAttributes => builder.add_all(&body.xml_attributes, |text| (b"", text)),
            // As in ModSecurity 2, a parsed body is not inspected again as raw bytes.
            List::Body => match body.syntax {
                Syntax::None | Syntax::Form if !body.raw.is_empty() => builder.add_one(&body.raw),
                _ => Ok(()),
            },
            List::BodySize => builder.add_number(body.raw.len() + body.multipart_len),
            List::ResponseStatus => builder.add_number(response.status.into()),
            List::ResponseHeaders => builder.add_fields(&response.headers),
            List::ResponseHeaderNames => builder.add_names(List::ResponseHeaders, &[]),
            List::ResponseBody => builder.add_one(&response.body),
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
    /// Reserves capacity for all values of a body, unless the list is resumed.
    fn reserve_for_body(&mut self, body: &Body) {
        if self.values.resume_index > 0 {
            return;
        }
        // Each argument adds two values: its name and its value.
        let count = 2 * body.arguments.len()
            + body.part_headers.len()
            + body.xml_texts.len()
            + body.xml_attributes.len();
        // The extra slots are for lists with a single value, such as the size of the body.
        self.values.values.reserve(count + BODY.len());
    }

    fn push(&mut self, name: Span, value: Span) {
        let content = if self.values.len() < COMPACT_VALUES_MIN {
            ValueContent::Text(self.texts.add(value))
        } else {
            self.texts.add_compactly(value)
        };
        self.push_content(name, content);
    }

    fn push_content(&mut self, name: Span, content: ValueContent) {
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
            // Nothing else may be stored until `insert` is complete, so the name comes second.
            let text = self.texts.insert(value)?;
            let name = self.texts.store(name);
            self.push_content(name, ValueContent::Text(text));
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
        name_and_value: impl Fn(&T) -> (&[u8], &[u8]),
    ) -> Result<(), Yielded> {
        self.add_each(|index| items.get(index).map(&name_and_value))
    }

    /// Adds the name and the value that `get` returns for each index.
    fn add_each<'f>(
        &mut self,
        get: impl Fn(usize) -> Option<(&'f [u8], &'f [u8])>,
    ) -> Result<(), Yielded> {
        while let Some((name, value)) = get(self.values.resume_index) {
            self.texts.work.check()?;
            self.add_named(name, value)?;
            self.values.resume_index += 1;
        }
        Ok(())
    }

    /// Adds the arguments of the body. Short values stay in the shared buffer. Long ones are copied
    /// with [`Texts::insert`], which can yield while it scans them.
    fn add_arguments(&mut self, fields: &Fields) -> Result<(), Yielded> {
        self.texts.share_arguments(fields.bytes().clone());
        while let Some((name, value)) = fields.ranges(self.values.resume_index) {
            self.texts.work.check()?;
            let name = Span::in_arguments(&name);
            if value.len() > STORED_BYTES_MAX {
                let bytes = fields.bytes().get(value).unwrap_or_default();
                let text = self.texts.insert(bytes)?;
                self.push_content(name, ValueContent::Text(text));
            } else {
                self.push(name, Span::in_arguments(&value));
            }
            self.values.resume_index += 1;
        }
        Ok(())
    }

    /// Adds the names of a list as values. Names that differ only in the indexes of JSON lists are
    /// added once, since bulk requests have thousands of them. The names at the positions
    /// `whole_names` of the list are added unchanged.
    fn add_names(&mut self, list: List, whole_names: &[usize]) -> Result<(), Yielded> {
        for index in self.values.range(list).skip(self.values.resume_index) {
            self.texts.work.check()?;
            // Only the names in a body can have indexes.
            let is_whole = list != List::BodyArguments
                || whole_names.binary_search(&self.values.resume_index).is_ok();
            self.values.resume_index += 1;
            let Some(Value { name, .. }) = self.values.get(index) else {
                break;
            };
            if is_whole {
                self.push(name, name);
                continue;
            }

            let Values {
                values,
                short_names,
                known_names,
                ..
            } = &mut *self.values;
            let (bytes, work) = self.texts.bytes_and_work(name);
            let Some(shortened) = short_names.shorten(bytes, work) else {
                self.push(name, name);
                continue;
            };

            if let Some(key) = free_key(shortened, known_names, values, self.texts) {
                known_names.insert(key, u32::try_from(values.len()).unwrap_or(u32::MAX));
                let value = self.texts.store(shortened);
                self.push(name, value);
            }
        }
        Ok(())
    }

    /// Adds the last path segment. Many applications have parameters in their paths, so unlike
    /// ModSecurity, this also adds earlier segments that could be an attack.
    fn add_segments(&mut self) -> Result<(), Yielded> {
        let Some(path_value) = self.values.get(self.values.range(List::Path).start) else {
            return Ok(());
        };

        // Read the segments from the last to the first.
        let path = self.texts.value_span(path_value.content);
        while let Some(end) = path.len().checked_sub(self.values.resume_index) {
            self.texts.work.check()?;
            let before = self.texts.bytes(Texts::part(path, &(0..end)));
            let segment = before
                .rsplit(|byte| *byte == b'/')
                .next()
                .unwrap_or_default();
            let len = segment.len();
            let is_last = end == path.len();
            if is_last || !segment.iter().all(is_harmless_in_segment) {
                self.push(Span::default(), Texts::part(path, &(end - len..end)));
            } else {
                self.texts.work.add(SEGMENT_COST);
            }
            self.values.resume_index += len + "/".len();
        }
        Ok(())
    }
}

/// True for the bytes of an ordinary path segment, which need not be inspected.
fn is_harmless_in_segment(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-_.~:@,+".contains(byte) || !byte.is_ascii()
}

/// Returns the key under which to add a shortened name, or `None` if it is already known.
fn free_key(
    name: &[u8],
    known_names: &AHashMap<u32, u32>,
    values: &[Value],
    texts: &Texts,
) -> Option<u32> {
    // The key is the upper half of the hash. Collisions are resolved by linear probing.
    let hash = known_names.hasher().hash_one(name);
    let mut key = u32::try_from(hash >> 32).unwrap_or_default();
    while let Some(index) = known_names.get(&key)
        && let Some(value) = values.get(*index as usize)
    {
        if texts.bytes(texts.value_span(value.content)) == name {
            return None;
        }
        key = key.wrapping_add(1);
    }
    Some(key)
}

fn request_line(request: &Request) -> Vec<u8> {
    let parts: [&[u8]; 3] = [
        &request.method,
        &request.target,
        request.protocol.as_bytes(),
    ];
    parts.join(&b' ')
}

/// Returns the total size of the names and values of all arguments, in bytes.
fn arguments_size(request: &Request) -> usize {
    let in_query: usize = request
        .query
        .iter()
        .map(|field| field.name.len() + field.value.len())
        .sum();
    in_query + request.body.arguments.bytes().len()
}

/// Returns ModSecurity's name for the body processor. The body may not have been read yet.
fn syntax_name(request: &Request) -> &'static str {
    let has_content_type = request
        .headers
        .iter()
        .any(|header| header.name == b"content-type");
    let syntax = match request.body.syntax {
        Syntax::None if has_content_type => request.body_syntax().unwrap_or_default(),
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
    /// The previous name in full.
    previous: Vec<u8>,
    /// The previous name without its indexes.
    short: Vec<u8>,
    /// The end of each part of the previous name.
    ends: Vec<PartEnd>,
}

/// The offset at which a part ends, in the full name and in the shortened name.
#[derive(Debug, Clone, Copy)]
struct PartEnd {
    in_name: usize,
    in_short: usize,
}

impl NameShortener {
    /// Returns `None` if the name has no index, or is too long to read without yielding.
    fn shorten(&mut self, name: &[u8], work: &mut WorkMeter) -> Option<&[u8]> {
        if !name.starts_with(b"json.") || name.len() > SHORTENED_BYTES_MAX {
            return None;
        }

        // A part is shared only if the dot after it is shared too.
        let shared_parts = self.ends.partition_point(|end| {
            name.get(..=end.in_name)
                .is_some_and(|start| self.previous.starts_with(start))
        });
        name.clone_into(&mut self.previous);
        self.ends.truncate(shared_parts);

        let (mut end, short_end) = match self.ends.last() {
            Some(last) => (last.in_name, last.in_short),
            None => ("json".len(), 0),
        };
        // The shared prefix is only compared and copied, which is cheaper than splitting.
        let unshared_len = name.len() - end;
        work.add(name.len() / COPIED_BYTES_PER_NANOSECOND + unshared_len * NAME_BYTE_COST);
        self.short.truncate(short_end);
        if short_end == 0 {
            self.short.extend(b"json");
        }

        let rest = name.get(end + 1..).unwrap_or_default();
        for part in rest.split(|byte| *byte == b'.') {
            let is_index = !part.is_empty() && part.iter().all(u8::is_ascii_digit);
            if !is_index {
                self.short.push(b'.');
                self.short.extend(part);
            }
            end += 1 + part.len();
            self.ends.push(PartEnd {
                in_name: end,
                in_short: self.short.len(),
            });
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
        fn a_short_name_does_not_depend_on_the_names_before(
            names in vec(r"json(?:\.[a1]{0,2}){0,4}|a\.1", 1..8),
        ) {
            let mut short = NameShortener::default();
            for name in &names {
                let parts = name.split('.').filter(|part| part.parse::<u8>().is_err());
                let joined = parts.collect::<Vec<_>>().join(".");
                let is_shortened = joined != *name && name != "a.1";
                let actual = short.shorten(name.as_bytes(), &mut WorkMeter::unlimited());
                prop_assert_eq!(actual, is_shortened.then_some(joined.as_bytes()));
            }
        }
    }
}
