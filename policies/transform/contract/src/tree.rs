//! A compact JSON tree with 16 bytes per value. A `serde_json::Value` needs up to 130 times the
//! size of its document.
//!
//! The tree is a flat list of items in document order. For example, `{"a": [1, 2]}` is the five
//! items object, `"a"`, list, `1` and `2`.
//!
//! Duplicate members are rejected. Parsers disagree on which one wins, so such a body could bypass
//! validation.

use std::{cell::Cell, fmt};

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use crate::{budget::Meter, json_size::JsonSize};

/// A list or object with this many items in it is large: the validator may cache its result.
const LARGE_ITEMS: u32 = 16;
/// The number of levels that `serde_json` reads.
const LEVELS_MAX: usize = 127;

/// How a member name relates to the schemas of its object. The highest mark wins.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mark {
    #[default]
    Unknown,
    /// A schema has another spelling of the name.
    Variant,
    /// A schema has exactly this name.
    Declared,
}

/// A value or a member name. The children of a list or object follow it, up to index `end`.
#[derive(Debug)]
pub(crate) enum Item {
    Null,
    Boolean(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    /// A string or name, in [`Tree::texts`].
    Text {
        start: u32,
        end: u32,
        mark: Cell<Mark>,
    },
    List {
        length: u32,
        end: u32,
    },
    /// `names` is the position of its first name in [`Tree::names`].
    Object {
        length: u32,
        end: u32,
        names: u32,
    },
}

/// Values in document order. The first item is the root object, which holds all added values.
#[derive(Debug)]
pub(crate) struct Tree {
    items: Vec<Item>,
    /// All strings and names, concatenated.
    texts: String,
    /// The indexes of the names of each object, sorted by name. A value follows its name.
    names: Vec<u32>,
    /// The number of large lists and objects.
    pub(crate) large_count: usize,
}

impl Default for Tree {
    fn default() -> Self {
        Self {
            // A placeholder for the root object, until `finish`.
            items: vec![Item::Null],
            texts: String::new(),
            names: Vec::new(),
            large_count: 0,
        }
    }
}

impl Tree {
    /// Adds a JSON document as the member `name` of the root object. The error is the text of a
    /// violation, such as `must be valid JSON: …`.
    pub(crate) fn add_json(
        &mut self,
        name: &str,
        json: &[u8],
        meter: &Meter<'_>,
    ) -> Result<(), String> {
        let size = JsonSize::measure(json);
        // Each item but the last is followed by a comma, colon or bracket, which bounds the count
        // even for invalid JSON. One more item is for `name`.
        let items = (size.values + size.members).min(json.len() / 2 + 1) + 1;
        let members = size.members.min(items);
        let text_bytes = size.text_bytes + name.len();

        meter.reserve(items * size_of::<Item>() + members * size_of::<u32>() + text_bytes);
        self.items.reserve_exact(items);
        self.names.reserve_exact(members + 1);
        self.texts.reserve_exact(text_bytes);

        let count_before = self.items.len();
        self.push_text(name);
        let mut reader = serde_json::Deserializer::from_slice(json);
        let parsed = Builder(self)
            .deserialize(&mut reader)
            .and_then(|()| reader.end());
        if let Err(error) = parsed {
            self.items.truncate(count_before);
            return Err(describe_parse_error(&error));
        }
        Ok(())
    }

    /// Adds a value as the member `name` of the root object.
    pub(crate) fn add_value(&mut self, name: &str, value: &Value) {
        self.push_text(name);
        Builder(self)
            .deserialize(value)
            .expect("a value has each member once");
    }

    /// Closes the root object.
    pub(crate) fn finish(&mut self) {
        self.close_object(0);
    }

    pub(crate) fn item(&self, index: u32) -> &Item {
        &self.items[index as usize]
    }

    /// Returns the text or name at an index. It is empty for other items.
    pub(crate) fn text(&self, index: u32) -> &str {
        match *self.item(index) {
            Item::Text { start, end, .. } => &self.texts[start as usize..end as usize],
            _ => "",
        }
    }

    /// Returns the index after a value and its content.
    pub(crate) fn after(&self, index: u32) -> u32 {
        match *self.item(index) {
            Item::List { end, .. } | Item::Object { end, .. } => end,
            _ => index + 1,
        }
    }

    /// Returns the indexes of the elements of a list.
    pub(crate) fn elements(&self, list: u32) -> impl Iterator<Item = u32> {
        let end = self.after(list);
        let within = move |index: u32| (index < end).then_some(index);
        std::iter::successors(within(list + 1), move |index| within(self.after(*index)))
    }

    /// Returns the indexes of the names of an object, sorted by name. Other items have none.
    pub(crate) fn names(&self, object: u32) -> &[u32] {
        match *self.item(object) {
            Item::Object { length, names, .. } => &self.names[names as usize..][..length as usize],
            _ => &[],
        }
    }

    fn push(&mut self, item: Item) -> u32 {
        self.items.push(item);
        to_u32(self.items.len() - 1)
    }

    fn push_text(&mut self, text: &str) {
        let start = to_u32(self.texts.len());
        self.texts.push_str(text);
        self.push(Item::Text {
            start,
            end: to_u32(self.texts.len()),
            mark: Cell::default(),
        });
    }

    /// Closes the list or object at `index` around all later items, and returns its end.
    fn close(&mut self, index: u32) -> u32 {
        let end = to_u32(self.items.len());
        if end - index >= LARGE_ITEMS {
            self.large_count += 1;
        }
        end
    }

    /// Closes the object at `index`. Returns `false` if it has a duplicate member.
    fn close_object(&mut self, index: u32) -> bool {
        let end = self.close(index);

        // Take the list, because sorting it borrows the rest of the tree.
        let mut all_names = std::mem::take(&mut self.names);
        let first = all_names.len();
        let mut name = index + 1;
        while name < end {
            all_names.push(name);
            // Skip the member's value, which follows its name.
            name = self.after(name + 1);
        }

        let names = &mut all_names[first..];
        names.sort_unstable_by_key(|name| self.text(*name));
        let is_unique = names
            .windows(2)
            .all(|pair| self.text(pair[0]) != self.text(pair[1]));
        self.items[index as usize] = Item::Object {
            length: to_u32(names.len()),
            end,
            names: to_u32(first),
        };
        self.names = all_names;
        is_unique
    }
}

fn describe_parse_error(error: &serde_json::Error) -> String {
    let line = error.line();
    let column = error.column();
    if error.is_data() {
        // Duplicate members are the only data error that `Builder` raises.
        format!("must not have a member twice in an object: see line {line}, column {column}")
    } else if error.to_string().starts_with("recursion limit") {
        format!(
            "must not have more than {LEVELS_MAX} levels of lists and objects: see line {line}, \
             column {column}"
        )
    } else {
        format!("must be valid JSON: see line {line}, column {column}")
    }
}

fn to_u32(index: usize) -> u32 {
    u32::try_from(index).expect("messages are far smaller than 4 GiB")
}

/// Appends one value to a tree.
struct Builder<'t>(&'t mut Tree);

impl Builder<'_> {
    fn add<E>(self, item: Item) -> Result<(), E> {
        self.0.push(item);
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Builder<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Builder<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.add(Item::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.add(Item::Boolean(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.add(Item::Signed(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.add(Item::Unsigned(value))
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        self.add(Item::Float(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<(), E> {
        self.0.push_text(value);
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        // A placeholder, until the length and the end are known.
        let index = self.0.push(Item::Null);
        let mut length = 0;
        while list.next_element_seed(Builder(self.0))?.is_some() {
            length += 1;
        }
        let end = self.0.close(index);
        self.0.items[index as usize] = Item::List { length, end };
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        // A placeholder, until `close_object`.
        let index = self.0.push(Item::Null);
        while object.next_key_seed(Builder(self.0))?.is_some() {
            object.next_value_seed(Builder(self.0))?;
        }
        if self.0.close_object(index) {
            Ok(())
        } else {
            Err(A::Error::custom("a member occurs twice"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Unlimited;

    fn parse(json: &[u8]) -> Result<(), String> {
        Tree::default().add_json("", json, &Meter::new(&Unlimited, json.len()))
    }

    #[test]
    fn a_value_needs_16_bytes() {
        assert_eq!(size_of::<Item>(), 16);
    }

    #[test]
    fn a_member_may_occur_only_once() {
        for json in [
            r#"{"a": 1, "b": [], "a": 1}"#,
            r#"[{"b": {"a": 1, "\u0061": 2}}]"#,
        ] {
            assert!(
                parse(json.as_bytes()).unwrap_err().contains("twice"),
                "{json}"
            );
        }
        assert!(parse(br#"[{"a": 1}, {"a": {"a": 1}}]"#).is_ok());
    }

    #[test]
    fn malformed_documents_are_refused() {
        for json in [&b""[..], b"{", b"[1,]", b"1 2", b"\xff"] {
            assert!(parse(json).unwrap_err().contains("valid JSON"));
        }
    }

    #[test]
    fn the_error_for_a_deep_document_names_the_nesting() {
        let nested = |levels: usize| "[".repeat(levels) + &"]".repeat(levels);
        assert!(parse(nested(LEVELS_MAX).as_bytes()).is_ok());
        for levels in [LEVELS_MAX + 1, 100_000] {
            let error = parse(nested(levels).as_bytes()).unwrap_err();
            assert!(error.contains("more than 127 levels"), "{error}");
        }
    }
}
