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
    place: &str,
) -> Result<Value, Violation> {
    let fields = pairs.map(|(name, text)| {
        // A declared member name may itself contain brackets.
        let start = name
            .find('[')
            .filter(|start| *start > 0 && !shape.members.contains_key(name));
        let parts = start.and_then(|start| Some((&name[..start], keys(&name[start..])?)));
        let (first, keys) = parts.map_or((name, None), |(first, keys)| (first, Some(keys)));
        (
            std::iter::once(first).chain(keys.into_iter().flatten()),
            text,
        )
    });
    collect(fields, 1, place)?.members(Some(shape), place)
}

/// Returns the value of a parameter in the style `deepObject`, or `None` if the query lacks it.
pub(crate) fn parameter<'t>(
    pairs: impl Iterator<Item = (&'t str, &'t str)>,
    name: &str,
    shape: &Shape,
    place: &str,
) -> Result<Option<Value>, Violation> {
    let fields = pairs.filter_map(|(own, text)| {
        let brackets = own.strip_prefix(name)?;
        let keys = if brackets.is_empty() {
            None
        } else {
            Some(keys(brackets)?)
        };
        Some((keys.into_iter().flatten(), text))
    });
    let field = collect(fields, 0, place)?;
    let is_missing = field.texts.is_empty() && field.inner.is_empty();
    (!is_missing)
        .then(|| field.value(Some(shape), place))
        .transpose()
}

/// Returns the keys in `[a][b]`.
fn keys(brackets: &str) -> Option<impl Iterator<Item = &str>> {
    Some(brackets.strip_prefix('[')?.strip_suffix(']')?.split("]["))
}

/// Groups values by key path. The first `plain` keys of each path had no brackets.
fn collect<'t>(
    fields: impl Iterator<Item = (impl Iterator<Item = &'t str>, &'t str)>,
    plain: usize,
    place: &str,
) -> Result<Field<'t>, Violation> {
    let mut root = Field::default();
    let mut brackets = 0;
    for (keys, text) in fields {
        let mut field = &mut root;
        for (level, key) in keys.enumerate() {
            brackets += usize::from(level >= plain);
            if level >= LEVELS_MAX + plain || brackets > BRACKETS_MAX {
                return Err(Violation::new(place, "has too many brackets in its names"));
            }
            field = field.inner.entry(key).or_default();
        }
        field.texts.push(text);
    }
    Ok(root)
}

impl Field<'_> {
    fn value(self, shape: Option<&Shape>, place: &str) -> Result<Value, Violation> {
        let plain = |shape: Option<&Shape>, text: &str| {
            let text = form_decode(text);
            shape.map_or_else(|| Value::from(&*text), |shape| shape.value(&text))
        };
        let list = shape.filter(|shape| shape.is_list);
        let element = list.and_then(|list| list.element.as_deref());
        match (&*self.texts, self.inner.is_empty()) {
            ([], _)
                if list.is_some()
                    && self
                        .inner
                        .keys()
                        .all(|key| key.bytes().all(|byte| byte.is_ascii_digit())) =>
            {
                let mut fields: Vec<_> = self.inner.into_iter().collect();
                fields.sort_by_key(|(key, _)| key.len());
                let mut elements = Vec::new();
                for (key, field) in fields {
                    if key.is_empty() && field.inner.is_empty() {
                        elements.extend(field.texts.iter().map(|text| plain(element, text)));
                    } else {
                        elements
                            .push(field.value(element, &format!("{place}[{}]", elements.len()))?);
                    }
                }
                Ok(elements.into())
            }
            ([], _) => self.members(shape, place),
            // Some APIs take an empty string in place of a list.
            ([""], true) if list.is_some_and(Shape::allows_scalar) => Ok(plain(shape, "")),
            (texts, true) if list.is_some() => {
                Ok(texts.iter().map(|text| plain(element, text)).collect())
            }
            ([text], true) => Ok(plain(shape, text)),
            // Upstream targets disagree on which duplicate wins.
            _ => Err(Violation::new(place, "may occur only once")),
        }
    }

    fn members(self, shape: Option<&Shape>, place: &str) -> Result<Value, Violation> {
        let mut members = Map::new();
        for (name, field) in self.inner {
            let place = expected::place(
                place,
                std::iter::once(LocationSegment::Property(name.into())),
            );
            members.insert(
                name.to_owned(),
                field.value(shape.and_then(|shape| shape.member(name)), &place)?,
            );
        }
        Ok(members.into())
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
