//! Finds member names that a target could confuse with a declared name, such as `Amount` for
//! `amount`. Such members would bypass validation.
//!
//! Each schema that declares members gets a custom keyword, which marks the member names of the
//! validated objects. The keyword never fails, because `not` and `if` would invert its failure.

use std::collections::BTreeSet;

use jsonschema::{Keyword, ValidationError, paths::LocationSegment};
use serde_json::{Map, Value};

use crate::{
    cursor::{Cursor, Metered},
    references,
    tree::{Item, Mark, Tree},
};

/// The keyword. Its value is a list of names.
pub(crate) const KEYWORD: &str = "phalanx:names";

/// Adds the keyword to a schema that declares members and allows additional ones.
pub(crate) fn add_keyword(schema: &mut Map<String, Value>) {
    if schema.get("additionalProperties") == Some(&Value::Bool(false))
        && !schema.contains_key("patternProperties")
    {
        return;
    }

    let mut names: BTreeSet<&str> = own_names(schema).collect();
    // A failing `if` or `not` stops before its own keyword, so its names are added here.
    let mut conditions: Vec<&Value> = ["if", "not"]
        .iter()
        .filter_map(|name| schema.get(*name))
        .collect();
    while let Some(condition) = conditions.pop() {
        names.extend(condition.as_object().into_iter().flat_map(own_names));
        conditions.extend(references::parts(condition));
    }
    if !names.is_empty() {
        let names = names.into_iter().collect();
        schema.insert(KEYWORD.to_owned(), names);
    }
}

fn own_names(schema: &Map<String, Value>) -> impl Iterator<Item = &str> {
    let keywords = [
        "properties",
        "dependentRequired",
        "dependentSchemas",
        "dependencies",
    ]
    .into_iter();
    let keys = keywords
        .filter_map(|keyword| schema.get(keyword)?.as_object())
        .flat_map(Map::keys);
    let required = schema
        .get("required")
        .and_then(Value::as_array)
        .into_iter()
        .flatten();
    keys.map(String::as_str)
        .chain(required.filter_map(Value::as_str))
}

/// The compiled keyword, with sorted names.
pub(crate) struct Names(Vec<String>);

impl Names {
    pub(crate) fn new(names: &Value) -> Self {
        Self(
            names
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str)
                .map(str::to_owned)
                .collect(),
        )
    }
}

impl<'i> Keyword<'i, Metered> for Names {
    fn validate(&self, _: Cursor<'i>) -> Result<(), ValidationError<'i>> {
        Ok(())
    }

    fn is_valid(&self, Cursor { check, index, .. }: Cursor<'i>) -> bool {
        for name in check.tree.names(index) {
            let (sent, Item::Text { mark, .. }) = (check.tree.text(*name), check.tree.item(*name))
            else {
                continue;
            };
            check.meter.spend(1);
            if mark.get() == Mark::Declared
                || self.0.binary_search_by_key(&sent, String::as_str).is_ok()
            {
                mark.set(Mark::Declared);
                continue;
            }

            // Most comparisons end at the first character. Only separators make them long.
            let separators = sent
                .bytes()
                .filter(|byte| !byte.is_ascii_alphanumeric())
                .count();
            check
                .meter
                .spend(sent.len() / 8 + self.0.len() * (1 + separators / 8));
            if self.0.iter().any(|name| check.spelling.matches(sent, name)) {
                mark.set(Mark::Variant);
                check.has_variants.set(true);
            }
        }
        true
    }
}

/// Returns the reversed path to the first member whose name is a variant spelling.
pub(crate) fn find_variant(tree: &Tree, index: u32) -> Option<Vec<LocationSegment<'_>>> {
    let (mut path, segment) = match tree.item(index) {
        Item::List { .. } => tree
            .elements(index)
            .enumerate()
            .find_map(|(number, element)| {
                Some((find_variant(tree, element)?, LocationSegment::Index(number)))
            })?,
        _ => tree.names(index).iter().find_map(|name| {
            let is_variant =
                matches!(tree.item(*name), Item::Text { mark, .. } if mark.get() == Mark::Variant);
            let path = if is_variant {
                Vec::new()
            } else {
                find_variant(tree, name + 1)?
            };
            Some((path, LocationSegment::Property(tree.text(*name).into())))
        })?,
    };
    path.push(segment);
    Some(path)
}
