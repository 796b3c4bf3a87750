//! Compares objects field by field.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::{
    input::field::identifier,
    output::table::join_items,
    text::{join, sanitize},
};

/// The maximum length of an untruncated value, in characters.
const VALUE_CHARS_MAX: usize = 200;
/// The number of context characters before the first difference between long strings.
const CONTEXT_CHARS: usize = 20;

/// The maximum length of a value in a table cell, in characters.
const CELL_CHARS_MAX: usize = 40;

/// A field that differs between two objects.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Change<'a> {
    /// The path of the field, for example `targets[0].weight`.
    path: String,
    before: Option<&'a Value>,
    after: Option<&'a Value>,
}

/// Returns the fields that differ between two objects. `None` stands for an object that does not
/// exist.
pub(crate) fn changes<'a>(before: Option<&'a Value>, after: Option<&'a Value>) -> Vec<Change<'a>> {
    let mut changes = Vec::new();
    compare("", before, after, &mut changes);
    changes
}

impl Change<'_> {
    /// Formats the change in one line, for example `~ timeout.request: 5s -> 10s`.
    pub(crate) fn line(&self) -> String {
        let path = sanitize(&self.path);
        match (self.before, self.after) {
            (None, Some(after)) => format!("+ {path}: {}", shorten(&format_value(after), 0)),
            (Some(before), None) => format!("- {path}: {}", shorten(&format_value(before), 0)),
            (before, after) => {
                let before = before.map(format_value).unwrap_or_default();
                let after = after.map(format_value).unwrap_or_default();
                let first_difference = common_prefix_len(before.chars(), after.chars());
                format!(
                    "~ {path}: {} -> {}",
                    shorten(&before, first_difference),
                    shorten(&after, first_difference)
                )
            }
        }
    }
}

/// Formats the fields of an object for a table cell, for example `limit.per=1s,
/// limit.requests=100`. The field `except` is omitted.
pub(crate) fn summary(spec: &Value, except: &str) -> String {
    let mut parts = Vec::new();
    for field in changes(None, Some(spec)) {
        if field.path == except {
            continue;
        }
        let value = match field.after {
            Some(Value::Array(items)) => join_items(items.iter().map(shorten_value)),
            Some(value) => shorten_value(value),
            None => String::new(),
        };
        parts.push(format!("{}={value}", field.path));
    }
    join_items(parts)
}

/// Formats a value for a table cell. Only the length of a long value is shown.
fn shorten_value(value: &Value) -> String {
    let text = format_value(value);
    match text.chars().count() {
        0..=CELL_CHARS_MAX => text,
        length => format!("({length} characters)"),
    }
}

/// Adds the differences at `path` to `changes`. Descends into objects and lists of objects, and
/// compares all other values as a whole.
fn compare<'a>(
    path: &str,
    before: Option<&'a Value>,
    after: Option<&'a Value>,
    changes: &mut Vec<Change<'a>>,
) {
    let changed = || Change {
        path: path.to_owned(),
        before,
        after,
    };
    if before == after {
        return;
    }

    if let Some(Value::Array(old)) = before
        && let Some(Value::Array(new)) = after
        && old.iter().chain(new).all(Value::is_object)
    {
        let count_before = changes.len();
        compare_lists(path, old, new, changes);
        // If only the order differs, the whole list is shown.
        if changes.len() == count_before {
            changes.push(changed());
        }
        return;
    }

    let mut names = BTreeSet::<&String>::new();
    for side in before.into_iter().chain(after) {
        match side {
            // An empty object is shown as a value, except at the top level.
            Value::Object(fields) if !fields.is_empty() || path.is_empty() => {
                names.extend(fields.keys())
            }
            _ => {
                changes.push(changed());
                return;
            }
        }
    }

    for name in names {
        let path = if path.is_empty() {
            name.clone()
        } else {
            format!("{path}.{name}")
        };
        let old = before.and_then(|object| object.get(name));
        let new = after.and_then(|object| object.get(name));
        compare(&path, old, new, changes);
    }
}

/// Compares lists of objects. Objects are matched by their identifying field, if the list has one,
/// and otherwise by their position.
fn compare_lists<'a>(
    path: &str,
    old: &'a [Value],
    new: &'a [Value],
    changes: &mut Vec<Change<'a>>,
) {
    if let Some(old) = NamedItems::new(path, old)
        && let Some(new) = NamedItems::new(path, new)
    {
        compare_by_name(path, &old, &new, changes);
    } else {
        compare_by_position(path, old, new, changes);
    }
}

/// A list in which each item has a unique name in its identifying field.
struct NamedItems<'a> {
    /// The names, in the order of the list.
    names: Vec<&'a str>,
    by_name: BTreeMap<&'a str, &'a Value>,
}

impl<'a> NamedItems<'a> {
    /// Returns `None` if a name is missing or repeated.
    fn new(path: &str, items: &'a [Value]) -> Option<Self> {
        let field = identifier(path.rsplit('.').next()?)?;
        let names: Vec<&str> = items
            .iter()
            .map(|item| item[field].as_str())
            .collect::<Option<_>>()?;
        let by_name: BTreeMap<_, _> = names.iter().copied().zip(items).collect();
        if by_name.len() < items.len() {
            return None;
        }
        Some(Self { names, by_name })
    }

    fn get(&self, name: &str) -> Option<&'a Value> {
        self.by_name.get(name).copied()
    }
}

/// True if no item was added, removed or moved. An item may have a new name, such as a target with
/// a new address.
fn keeps_positions(old: &NamedItems<'_>, new: &NamedItems<'_>) -> bool {
    if old.names.len() != new.names.len() {
        return false;
    }
    old.names.iter().zip(&new.names).all(|(before, after)| {
        let is_renamed = new.get(before).is_none() && old.get(after).is_none();
        before == after || is_renamed
    })
}

fn compare_by_name<'a>(
    path: &str,
    old: &NamedItems<'a>,
    new: &NamedItems<'a>,
    changes: &mut Vec<Change<'a>>,
) {
    if keeps_positions(old, new) {
        for (index, (before, after)) in old.names.iter().zip(&new.names).enumerate() {
            let path = if before == after {
                format!("{path}[{before}]")
            } else {
                format!("{path}[{index}]")
            };
            compare_items(&path, old.get(before), new.get(after), changes);
        }
        return;
    }

    let names: BTreeSet<&str> = old.names.iter().chain(&new.names).copied().collect();
    for name in names {
        let path = format!("{path}[{name}]");
        compare_items(&path, old.get(name), new.get(name), changes);
    }
}

fn compare_by_position<'a>(
    path: &str,
    old: &'a [Value],
    new: &'a [Value],
    changes: &mut Vec<Change<'a>>,
) {
    // Skip equal items at the beginning and end, so that an inserted item does not look like a
    // change of all following items.
    let start = common_prefix_len(old.iter(), new.iter());
    let old = &old[start..];
    let new = &new[start..];
    let end = common_prefix_len(old.iter().rev(), new.iter().rev());
    let old = &old[..old.len() - end];
    let new = &new[..new.len() - end];

    for index in 0..old.len().max(new.len()) {
        let path = format!("{path}[{}]", start + index);
        compare_items(&path, old.get(index), new.get(index), changes);
    }
}

fn common_prefix_len<I: Iterator<Item: PartialEq>>(old: I, new: I) -> usize {
    old.zip(new).take_while(|(old, new)| old == new).count()
}

/// Compares two items of a list. An added or removed item is shown completely.
fn compare_items<'a>(
    path: &str,
    before: Option<&'a Value>,
    after: Option<&'a Value>,
    changes: &mut Vec<Change<'a>>,
) {
    if before.is_some() && after.is_some() {
        compare(path, before, after, changes);
    } else {
        changes.push(Change {
            path: path.to_owned(),
            before,
            after,
        });
    }
}

/// Formats a value in one line of YAML.
fn format_value(value: &Value) -> String {
    match value {
        Value::String(text) => yaml::word(text),
        Value::Array(items) => format!("[{}]", join(items.iter().map(format_value), ", ")),
        Value::Object(fields) => {
            let fields = fields
                .iter()
                .map(|(name, value)| format!("{}: {}", yaml::word(name), format_value(value)));
            format!("{{{}}}", join(fields, ", "))
        }
        other => other.to_string(),
    }
}

/// Truncates a long string to the part around the character at index `first_difference`.
fn shorten(text: &str, first_difference: usize) -> String {
    let length = text.chars().count();
    if length <= VALUE_CHARS_MAX {
        return sanitize(text);
    }

    let start = first_difference.saturating_sub(CONTEXT_CHARS);
    let part: String = text.chars().skip(start).take(VALUE_CHARS_MAX / 2).collect();
    let before = if start > 0 { "…" } else { "" };
    let after = if start + VALUE_CHARS_MAX / 2 < length {
        "…"
    } else {
        ""
    };
    format!("{before}{}{after} ({length} characters)", sanitize(&part))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn lines(before: &Value, after: &Value) -> Vec<String> {
        let some = |value: &'_ Value| !value.is_null();
        let changes = changes(
            Some(before).filter(|v| some(v)),
            Some(after).filter(|v| some(v)),
        );
        changes.iter().map(Change::line).collect()
    }

    #[test]
    fn changed_fields_are_listed_with_their_old_and_new_values() {
        let before = json!({
            "hosts": ["a"],
            "match": [{"path": {"prefix": "/a"}}],
            "timeout": {"request": "5s"},
            "upstream": "u",
            "balance": "p2c",
        });
        let after = json!({
            "hosts": ["a", "no"],
            "match": [{"path": {"prefix": "/b"}}],
            "policies": ["keys"],
            "upstream": "u",
            "balance": {"maglev": {"by": "address"}},
        });
        let want = [
            "~ balance: p2c -> {maglev: {by: address}}",
            "~ hosts: [a] -> [a, \"no\"]",
            "~ match[0].path.prefix: /a -> /b",
            "+ policies: [keys]",
            "- timeout.request: 5s",
        ];
        assert_eq!(lines(&before, &after), want);
        assert_eq!(lines(&before, &before), [""; 0]);
        assert_eq!(
            lines(
                &json!(null),
                &json!({"respond": {"status": 200}, "tls": {}})
            ),
            ["+ respond.status: 200", "+ tls: {}"]
        );
        assert_eq!(
            lines(&json!({"disabled": true}), &json!(null)),
            ["- disabled: true"]
        );
    }

    #[test]
    fn a_summary_shortens_lists_and_long_values() {
        let policy = json!({
            "type": "x",
            "by": "consumer",
            "limit": {"per": "1s"},
            "list": [1, 2, 3, 4, 5],
            "page": "a".repeat(99),
        });
        let want = "by=consumer, limit.per=1s, list=1, 2, 3, 4 and 1 more, page=(99 characters)";
        assert_eq!(summary(&policy, "type"), want);
    }

    #[test]
    fn list_items_are_matched_by_name_or_position() {
        let targets = |addresses: &[(&str, u16)]| {
            let targets: Value = addresses
                .iter()
                .map(|(address, weight)| json!({"address": address, "weight": weight}))
                .collect();
            json!({ "targets": targets })
        };
        let before = targets(&[("a:1", 1), ("b:1", 1)]);
        let want = [
            "- targets[a:1]: {address: a:1, weight: 1}",
            "~ targets[b:1].weight: 1 -> 2",
        ];
        assert_eq!(lines(&before, &targets(&[("b:1", 2)])), want);
        assert_eq!(
            lines(&before, &targets(&[("b:1", 1), ("a:1", 1)]))[0]
                .split(" -> ")
                .count(),
            2
        );

        let moved = targets(&[("a:1", 1), ("b:2", 1)]);
        assert_eq!(lines(&before, &moved), ["~ targets[1].address: b:1 -> b:2"]);
        let one = json!({"m": 1});
        let two = json!({"m": 2});
        let three = json!({"m": 3});
        assert_eq!(
            lines(
                &json!({"match": [&one, &three]}),
                &json!({"match": [&one, &two, &three]})
            ),
            ["+ match[1]: {m: 2}"]
        );
    }

    #[test]
    fn long_texts_are_shown_where_they_differ() {
        let text = |end: &str| json!({"body": format!("{}{end}", "a".repeat(1_000))});
        let line = &lines(&text("b"), &text("c"))[0];
        assert!(
            line.contains("ab (1001 characters) -> …") && line.contains("ac (1001"),
            "{line}"
        );
        assert!(line.len() < 200, "{line}");
    }
}
