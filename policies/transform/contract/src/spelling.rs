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
    let is_closed = schema.get("additionalProperties") == Some(&Value::Bool(false))
        && !schema.contains_key("patternProperties");
    if is_closed {
        return;
    }

    let mut names: BTreeSet<&str> = declared_names(schema).collect();
    // A failing `if` or `not` stops before its own keyword, so its names are added here.
    let mut conditions: Vec<&Value> = ["if", "not"]
        .iter()
        .filter_map(|name| schema.get(*name))
        .collect();
    while let Some(condition) = conditions.pop() {
        names.extend(condition.as_object().into_iter().flat_map(declared_names));
        conditions.extend(references::parts(condition));
    }
    if !names.is_empty() {
        let names = names.into_iter().collect();
        schema.insert(KEYWORD.to_owned(), names);
    }
}

/// Returns the member names that a schema itself mentions, without its subschemas.
fn declared_names(schema: &Map<String, Value>) -> impl Iterator<Item = &str> {
    let keywords = [
        "properties",
        "dependentRequired",
        "dependentSchemas",
        "dependencies",
    ];
    let keys = keywords
        .into_iter()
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
        let names = names
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str);
        Self(names.map(str::to_owned).collect())
    }
}

impl<'i> Keyword<'i, Metered> for Names {
    fn validate(&self, _: Cursor<'i>) -> Result<(), ValidationError<'i>> {
        Ok(())
    }

    /// Marks each member name of the object as declared or as a variant. Always returns `true`.
    fn is_valid(&self, Cursor { check, index, .. }: Cursor<'i>) -> bool {
        for name in check.tree.names(index) {
            let Item::Text { mark, .. } = check.tree.item(*name) else {
                continue;
            };
            let sent_name = check.tree.text(*name);
            check.meter.spend(1);
            if mark.get() == Mark::Declared
                || self
                    .0
                    .binary_search_by_key(&sent_name, String::as_str)
                    .is_ok()
            {
                mark.set(Mark::Declared);
                continue;
            }

            // Most comparisons end at the first character. Only separators make them long.
            let separators = sent_name
                .bytes()
                .filter(|byte| !byte.is_ascii_alphanumeric())
                .count();
            let steps = sent_name.len() / 8 + self.0.len() * (1 + separators / 8);
            check.meter.spend(steps);
            if self
                .0
                .iter()
                .any(|name| check.spelling.matches(sent_name, name))
            {
                mark.set(Mark::Variant);
                check.has_variants.set(true);
            }
        }
        true
    }
}

/// Returns the reversed path to the first member whose name is a variant spelling.
pub(crate) fn find_variant(tree: &Tree, index: u32) -> Option<Vec<LocationSegment<'_>>> {
    if let Item::List { .. } = tree.item(index) {
        for (position, element) in tree.elements(index).enumerate() {
            if let Some(mut path) = find_variant(tree, element) {
                path.push(LocationSegment::Index(position));
                return Some(path);
            }
        }
        return None;
    }

    for &name in tree.names(index) {
        let segment = LocationSegment::Property(tree.text(name).into());
        if let Item::Text { mark, .. } = tree.item(name)
            && mark.get() == Mark::Variant
        {
            return Some(vec![segment]);
        }
        // The value of a member follows its name.
        if let Some(mut path) = find_variant(tree, name + 1) {
            path.push(segment);
            return Some(path);
        }
    }
    None
}
