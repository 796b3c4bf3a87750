//! Converts form or query fields to a JSON value. Brackets in names build objects and lists, as in
//! `address[city]=Rome`, `tags[]=new` and `items[0][price]=7`.

use std::{borrow::Cow, collections::BTreeMap};

use jsonschema::paths::LocationSegment;
use serde_json::{Map, Value};

use crate::{Violation, expected, shape::Shape, table::decode};

/// The maximum number of brackets in a name, and in all names together.
const LEVELS_MAX: usize = 16;
pub(crate) const BRACKETS_MAX: usize = 10_000;

/// A field with its values or its nested fields.
#[derive(Debug, Default)]
struct Field<'t> {
    /// The values, still percent-encoded.
    texts: Vec<&'t str>,
    inner: BTreeMap<&'t str, Field<'t>>,
}

/// Builds an object from fields with decoded names and percent-encoded values.
pub(crate) fn object<'t>(
    pairs: impl Iterator<Item = (&'t str, &'t str)>,
    shape: &Shape,
    location: &str,
) -> Result<Value, Violation> {
    let mut tree = FieldTree::default();
    for (name, text) in pairs {
        // A declared member name may itself contain brackets.
        if let Some(start @ 1..) = name.find('[')
            && !shape.members.contains_key(name)
            && let Some(keys) = keys(&name[start..])
        {
            tree.add(Some(&name[..start]), keys, text, location)?;
        } else {
            tree.add(Some(name), std::iter::empty(), text, location)?;
        }
    }
    tree.root.members(Some(shape), location)
}

/// Returns the value of a parameter in the style `deepObject`, or `None` if the query lacks it.
pub(crate) fn parameter<'t>(
    pairs: impl Iterator<Item = (&'t str, &'t str)>,
    name: &str,
    shape: &Shape,
    location: &str,
) -> Result<Option<Value>, Violation> {
    let mut tree = FieldTree::default();
    for (sent_name, text) in pairs {
        let Some(brackets) = sent_name.strip_prefix(name) else {
            continue;
        };
        if brackets.is_empty() {
            tree.root.texts.push(text);
        } else if let Some(keys) = keys(brackets) {
            tree.add(None, keys, text, location)?;
        }
    }

    let field = tree.root;
    if field.texts.is_empty() && field.inner.is_empty() {
        return Ok(None);
    }
    field.value(Some(shape), location).map(Some)
}

/// Returns the keys in `[a][b]`.
fn keys(brackets: &str) -> Option<impl Iterator<Item = &str>> {
    Some(brackets.strip_prefix('[')?.strip_suffix(']')?.split("]["))
}

/// Groups values by the keys in their names.
#[derive(Default)]
struct FieldTree<'t> {
    root: Field<'t>,
    /// The number of brackets in all names so far.
    brackets: usize,
}

impl<'t> FieldTree<'t> {
    /// Adds the value of `member[key][key]`. Without `member`, the keys begin at the root.
    fn add(
        &mut self,
        member: Option<&'t str>,
        keys: impl Iterator<Item = &'t str>,
        text: &'t str,
        location: &str,
    ) -> Result<(), Violation> {
        let mut field = match member {
            Some(name) => self.root.inner.entry(name).or_default(),
            None => &mut self.root,
        };
        for (level, key) in keys.enumerate() {
            self.brackets += 1;
            if level >= LEVELS_MAX || self.brackets > BRACKETS_MAX {
                return Err(Violation::new(
                    location,
                    "has too many brackets in its names",
                ));
            }
            field = field.inner.entry(key).or_default();
        }
        field.texts.push(text);
        Ok(())
    }
}

impl Field<'_> {
    fn value(self, shape: Option<&Shape>, location: &str) -> Result<Value, Violation> {
        let list = shape.filter(|shape| shape.is_list);
        let element = list.and_then(|list| list.element.as_deref());
        if self.texts.is_empty() {
            if list.is_some() && self.has_only_indexes() {
                return self.elements(element, location);
            }
            return self.members(shape, location);
        }

        // Upstream targets disagree on which duplicate wins.
        let is_repeated_scalar = list.is_none() && self.texts.len() > 1;
        if is_repeated_scalar || !self.inner.is_empty() {
            return Err(Violation::new(location, "may occur only once"));
        }

        Ok(match self.texts.as_slice() {
            // Some APIs take an empty string in place of a list.
            [""] if list.is_some_and(Shape::allows_scalar) => scalar(shape, ""),
            [text] if list.is_none() => scalar(shape, text),
            texts => texts.iter().map(|text| scalar(element, text)).collect(),
        })
    }

    /// True if all nested fields have the form `[7]` or `[]`.
    fn has_only_indexes(&self) -> bool {
        self.inner
            .keys()
            .all(|key| key.bytes().all(|byte| byte.is_ascii_digit()))
    }

    /// Returns the nested fields as a list whose elements have this shape.
    fn elements(self, shape: Option<&Shape>, location: &str) -> Result<Value, Violation> {
        // The keys are in alphabetical order, so a stable sort by length gives numeric order.
        let mut fields: Vec<_> = self.inner.into_iter().collect();
        fields.sort_by_key(|(key, _)| key.len());

        let mut elements = Vec::new();
        for (key, field) in fields {
            if key.is_empty() && field.inner.is_empty() {
                elements.extend(field.texts.iter().map(|text| scalar(shape, text)));
            } else {
                let location = format!("{location}[{}]", elements.len());
                elements.push(field.value(shape, &location)?);
            }
        }
        Ok(Value::Array(elements))
    }

    /// Returns the nested fields as an object.
    fn members(self, shape: Option<&Shape>, location: &str) -> Result<Value, Violation> {
        let mut members = Map::new();
        for (name, field) in self.inner {
            let segment = LocationSegment::Property(name.into());
            let location = expected::format_path(location, std::iter::once(segment));
            let member_shape = shape.and_then(|shape| shape.member(name));
            members.insert(name.to_owned(), field.value(member_shape, &location)?);
        }
        Ok(members.into())
    }
}

/// Decodes a value, and coerces it to a type that its shape allows.
fn scalar(shape: Option<&Shape>, encoded: &str) -> Value {
    let text = form_decode(encoded);
    match shape {
        Some(shape) => shape.value(&text),
        None => Value::from(&*text),
    }
}

/// Decodes a name or a value of a query or a form.
pub(crate) fn form_decode(text: &str) -> Cow<'_, str> {
    if text.contains('+') {
        Cow::Owned(decode(&text.replace('+', " ")).into_owned())
    } else {
        decode(text)
    }
}
