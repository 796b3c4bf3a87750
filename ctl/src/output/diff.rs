//! Compares objects field by field.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::{input::field::identifier, output::table::join_items, text::sanitize};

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
            (None, Some(after)) => format!("+ {path}: {}", shorten(&text(after), 0)),
            (Some(before), None) => format!("- {path}: {}", shorten(&text(before), 0)),
            (before, after) => {
                let before = before.map(text).unwrap_or_default();
                let after = after.map(text).unwrap_or_default();
                let common = before
                    .chars()
                    .zip(after.chars())
                    .take_while(|(one, other)| one == other)
                    .count();
                format!(
                    "~ {path}: {} -> {}",
                    shorten(&before, common),
                    shorten(&after, common)
                )
            }
        }
    }
}

/// Formats the fields of an object for a table cell, for example `limit.per=1s,
/// limit.requests=100`. The field `except` is omitted.
pub(crate) fn summary(spec: &Value, except: &str) -> String {
    let fields = changes(None, Some(spec));
    join_items(
        fields
            .into_iter()
            .filter(|field| field.path != except)
            .map(|field| {
                let value = match field.after {
                    Some(Value::Array(items)) => join_items(items.iter().map(shorten_value)),
                    other => other.map(shorten_value).unwrap_or_default(),
                };
                format!("{}={value}", field.path)
            }),
    )
}

/// Formats a value for a table cell. Only the length of a long value is shown.
fn shorten_value(value: &Value) -> String {
    let text = text(value);
    match text.chars().count() {
        0..=CELL_CHARS_MAX => text,
        length => format!("({length} characters)"),
    }
}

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
    if let (Some(Value::Array(old)), Some(Value::Array(new))) = (before, after)
        && old.iter().chain(new).all(Value::is_object)
    {
        let known = changes.len();
        compare_lists(path, old, new, changes);
        if changes.len() == known {
            changes.push(changed());
        }
        return;
    }

    let fields = |side: Option<&'a Value>| match side {
        None => Some(None),
        // An empty object is shown as a value, except at the top level.
        Some(Value::Object(fields)) if !fields.is_empty() || path.is_empty() => Some(Some(fields)),
        Some(_) => None,
    };

    // Compare the fields one by one, unless one side is not an object or is empty.
    let (Some(old), Some(new)) = (fields(before), fields(after)) else {
        changes.push(changed());
        return;
    };

    let names: BTreeSet<&String> = old
        .into_iter()
        .chain(new)
        .flat_map(|fields| fields.keys())
        .collect();
    for name in names {
        let path = if path.is_empty() {
            name.clone()
        } else {
            format!("{path}.{name}")
        };
        compare(
            &path,
            old.and_then(|old| old.get(name)),
            new.and_then(|new| new.get(name)),
            changes,
        );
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
    let name = |item: &'a Value| {
        identifier(path.rsplit('.').next()?).and_then(|field| item[field].as_str())
    };
    let names = |items: &'a [Value]| items.iter().map(name).collect::<Option<BTreeSet<&str>>>();
    if let (Some(olds), Some(news)) = (names(old), names(new))
        && (olds.len(), news.len()) == (old.len(), new.len())
    {
        // An item at the same index whose identifier has changed, such as a target with a new
        // address.
        let is_renamed = |(old, new): (&'a Value, &'a Value)| {
            name(old).is_some_and(|old| !news.contains(old))
                && name(new).is_some_and(|new| !olds.contains(new))
        };
        let is_in_place =
            |(old, new): (&'a Value, &'a Value)| name(old) == name(new) || is_renamed((old, new));
        if old.len() == new.len() && old.iter().zip(new).all(is_in_place) {
            for (at, (old, new)) in old.iter().zip(new).enumerate() {
                let key = match name(old).filter(|_| !is_renamed((old, new))) {
                    Some(name) => name.to_owned(),
                    None => at.to_string(),
                };
                compare_items(&format!("{path}[{key}]"), Some(old), Some(new), changes);
            }
            return;
        }

        for one in olds.union(&news) {
            let find = |items: &'a [Value]| items.iter().find(|item| name(item) == Some(*one));
            compare_items(&format!("{path}[{one}]"), find(old), find(new), changes);
        }
        return;
    }

    // Skip equal items at the beginning and end, so that an inserted item does not look like a
    // change of all following items.
    let start = old
        .iter()
        .zip(new)
        .take_while(|(old, new)| old == new)
        .count();
    let old = &old[start..];
    let new = &new[start..];
    let end = old
        .iter()
        .rev()
        .zip(new.iter().rev())
        .take_while(|(old, new)| old == new)
        .count();
    let old = &old[..old.len() - end];
    let new = &new[..new.len() - end];
    for at in 0..old.len().max(new.len()) {
        compare_items(
            &format!("{path}[{}]", start + at),
            old.get(at),
            new.get(at),
            changes,
        );
    }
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
fn text(value: &Value) -> String {
    match value {
        Value::String(text) => yaml::word(text),
        Value::Array(items) => format!(
            "[{}]",
            items.iter().map(text).collect::<Vec<_>>().join(", ")
        ),
        Value::Object(fields) => {
            let fields = fields
                .iter()
                .map(|(name, value)| format!("{}: {}", yaml::word(name), text(value)));
            format!("{{{}}}", fields.collect::<Vec<_>>().join(", "))
        }
        other => other.to_string(),
    }
}

/// Truncates a long string to the part around its first difference, at character `common`.
fn shorten(text: &str, common: usize) -> String {
    let length = text.chars().count();
    if length <= VALUE_CHARS_MAX {
        return sanitize(text);
    }
    let start = common.saturating_sub(CONTEXT_CHARS);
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
