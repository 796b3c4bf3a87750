//! Describes one field: its type with its range, its default, and its meaning.

use serde_json::Value;

use super::{Schemas, fields};
use crate::generate::tables::{items, text, to_cell_style};

/// The beginnings of a sentence that says the default in a doc comment. The schema lacks a default
/// that is not a value, or that can't be serialized.
const DEFAULT_SENTENCES: [&str; 2] = [" The default is ", " By default, "];

/// Returns the cells `type`, `default` and `meaning`. With `explains_values`, the meaning also has
/// the doc comments of an enum's values, unless it names a value itself.
pub(super) fn describe<'d>(
    schemas: Schemas<'d>,
    field: &'d Value,
    is_required: bool,
    explains_values: bool,
) -> [String; 3] {
    let description = text(schemas.keyword(field, "description"));
    let paragraph = description
        .split("\n\n")
        .next()
        .unwrap_or_default()
        .replace('\n', " ");
    let (mut meaning, documented_default) = split_default(&paragraph);
    if explains_values {
        append_values(&mut meaning, &described_values(schemas, field));
    }

    let kind = format_type(schemas, field);
    let default = match documented_default {
        Some(default) => default,
        None if is_required => "required".to_owned(),
        None => format_default(schemas.keyword(field, "default"), &kind),
    };
    let range = format_range(schemas, field, &kind);
    [kind + range.as_str(), default, to_cell_style(&meaning)]
}

/// Appends each value of an enum with its description, unless `meaning` already names a value.
fn append_values(meaning: &mut String, values: &[(&str, &str)]) {
    let is_named = |word: &str| {
        meaning.contains(&format!("`{word}`")) || meaning.contains(&format!("`{{{word}:"))
    };
    if values.iter().any(|&(word, _)| is_named(word)) {
        return;
    }

    for (word, description) in values {
        meaning.push_str(&format!(" `{word}`: {}.", to_cell_style(description)));
    }
}

/// Returns the type of a field, such as `text or list`.
fn format_type<'d>(schemas: Schemas<'d>, field: &'d Value) -> String {
    let forms = forms(schemas, field);
    let has_choice = forms.len() > 1;
    let mut kinds: Vec<String> = Vec::new();
    for kind in forms.iter().flat_map(|form| name_form(form, has_choice)) {
        if !kinds.contains(&kind) {
            kinds.push(kind);
        }
    }

    let kind = match kinds.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} or {last}", others.join(", ")),
        _ => kinds.concat(),
    };
    match (kind.as_str(), text(schemas.keyword(field, "x-text"))) {
        ("string", "url") => "URL".to_owned(),
        ("string", marked @ ("expression" | "path" | "regex")) => marked.to_owned(),
        _ => kind,
    }
}

/// Returns the description without its sentence about the default, and the default in that
/// sentence.
fn split_default(description: &str) -> (String, Option<String>) {
    let Some((before, rest)) = DEFAULT_SENTENCES
        .iter()
        .find_map(|start| description.split_once(start))
    else {
        return (description.to_owned(), None);
    };
    match rest.split_once(". ") {
        Some((default, after)) => (format!("{before} {after}"), Some(default.to_owned())),
        None => (
            before.to_owned(),
            Some(rest.trim_end_matches('.').to_owned()),
        ),
    }
}

/// Returns the schemas of the forms in which a field can be written.
fn forms<'d>(schemas: Schemas<'d>, field: &'d Value) -> Vec<&'d Value> {
    let schema = schemas.resolve(field);
    let alternatives: Vec<&Value> = items(&schema["anyOf"])
        .chain(items(&schema["oneOf"]))
        .flat_map(|alternative| forms(schemas, alternative))
        .collect();
    if alternatives.is_empty() || schema.get("properties").is_some() {
        vec![schema]
    } else {
        alternatives
    }
}

/// True for the variants of an enum that have content: an object in which exactly one field is set.
fn is_choice(form: &Value) -> bool {
    form["maxProperties"] == 1 && form.get("properties").is_some()
}

/// Returns the name of a form's type, or its possible values.
fn name_form(form: &Value, is_alternative: bool) -> Vec<String> {
    if let Some(values) = form["enum"].as_array() {
        return values
            .iter()
            .map(|value| format!("`{}`", literal(value)))
            .collect();
    }
    if is_alternative && (is_choice(form) || fields(form).count() == 1) {
        return fields(form)
            .map(|(name, _)| format!("`{{{name}: …}}`"))
            .collect();
    }

    let json_type = text(items(&form["type"]).next().unwrap_or(&form["type"]));
    let example = text(&form["examples"][0]);
    let is_map =
        form["additionalProperties"].is_object() || form.get("patternProperties").is_some();
    let name = match (json_type, example) {
        (_, "250ms") => "duration",
        (_, "64KiB") => "size",
        ("string", _) if text(&form["pattern"]).starts_with("^[a-z0-9](") => "name",
        ("string", _) => "string",
        ("integer" | "number", _) => "number",
        ("boolean", _) => "boolean",
        ("array", _) => "list",
        ("object", _) if is_map => "map",
        ("object", _) => "object",
        _ => "any value",
    };
    vec![name.to_owned()]
}

/// Returns the values of an enum that have a doc comment. The field can also be a list of them.
fn described_values<'d>(schemas: Schemas<'d>, field: &'d Value) -> Vec<(&'d str, &'d str)> {
    let element = schemas.resolve(field).get("items").unwrap_or(field);
    let mut values = Vec::new();
    for form in forms(schemas, element) {
        let words = items(&form["enum"]).map(text);
        let descriptions = items(&form["markdownEnumDescriptions"]).map(text);
        values.extend(words.zip(descriptions));

        if is_choice(form) {
            for (name, variant) in fields(form) {
                values.push((name, text(&variant["description"])));
            }
        }
    }
    values.retain(|(_, description)| !description.is_empty());
    values
}

/// Formats the default of the schema. The cell stays empty if the default is not known.
fn format_default(default: &Value, kind: &str) -> String {
    match (literal(default).as_str(), kind) {
        ("null", "boolean") => "`false`".to_owned(),
        (
            "null" | "" | "[]",
            "list" | "map" | "name" | "string" | "URL" | "expression" | "path" | "regex",
        ) => "none".to_owned(),
        ("null", _) => String::new(),
        ("0ms", _) => "`0s`".to_owned(),
        (default, _) => format!("`{default}`"),
    }
}

/// Returns the end of the cell `type`, such as `, 1 to 4`.
fn format_range<'d>(schemas: Schemas<'d>, field: &'d Value, kind: &str) -> String {
    let (min, max, unit) = match kind {
        "number" => ("minimum", "maximum", ""),
        "list" => ("minItems", "maxItems", " items"),
        "map" => ("minProperties", "maxProperties", " items"),
        "string" => ("minLength", "maxLength", " characters"),
        _ => ("x-minimum", "x-maximum", ""),
    };
    let bound = |keyword: &str| match schemas.keyword(field, keyword) {
        Value::Null => None,
        value => Some(format_bound(value)),
    };
    match (bound(min), bound(max)) {
        (Some(min), Some(max)) => format!(", {min} to {max}{unit}"),
        (None, Some(max)) => format!(", at most {max}{unit}"),
        (Some(min), None) if unit.is_empty() && min != "0" => format!(", at least {min}"),
        _ => String::new(),
    }
}

/// Formats a bound. An integer gets commas between its thousands.
fn format_bound(bound: &Value) -> String {
    match bound.as_u64() {
        Some(number @ 1_000..) => {
            let thousands = format_bound(&Value::from(number / 1_000));
            format!("{thousands},{:03}", number % 1_000)
        }
        _ => literal(bound),
    }
}

/// Formats a value as YAML.
fn literal(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(list) => format!(
            "[{}]",
            list.iter().map(literal).collect::<Vec<_>>().join(", ")
        ),
        other => other.to_string().trim_end_matches(".0").to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn cells(field: &Value) -> String {
        let mode = json!({
            "enum": ["pass", "deny"],
            "markdownEnumDescriptions": ["Serve it.", "Send 403."],
        });
        describe(Schemas(&json!({"Mode": mode})), field, false, true).join(" | ")
    }

    #[test]
    fn the_type_has_the_range_of_the_schema() {
        for (field, expected) in [
            (
                json!({"type": "integer", "minimum": 1, "maximum": 65_535}),
                "number, 1 to 65,535 |",
            ),
            (json!({"type": "integer", "minimum": 0}), "number |"),
            (
                json!({"type": "string", "examples": ["250ms"], "x-minimum": "5s"}),
                "duration, at least 5s |",
            ),
            (
                json!({"type": ["string", "integer"], "examples": ["64KiB"], "x-maximum": "1GiB"}),
                "size, at most 1GiB |",
            ),
            (
                json!({"type": "array", "maxItems": 8}),
                "list, at most 8 items |",
            ),
            (
                json!({"anyOf": [{"enum": ["a"]}, {"properties": {"b": {}}}, {"type": "array"}]}),
                "`a`, `{b: …}` or list |",
            ),
        ] {
            assert!(cells(&field).starts_with(expected), "{}", cells(&field));
        }
    }

    #[test]
    fn the_default_comes_from_the_doc_comment_or_else_from_the_schema() {
        let said = json!({
            "type": "array",
            "default": [],
            "description": "Hosts. By default, all. Or one.",
        });
        assert_eq!(cells(&said), "list | all | hosts. Or one");
        assert_eq!(
            cells(&json!({"type": "array", "default": ["a", 1.0]})),
            "list | `[a, 1]` | "
        );
        assert_eq!(
            cells(&json!({"type": "boolean", "description": "Hide it."})),
            "boolean | `false` | hide it"
        );
        assert_eq!(cells(&json!({"type": "integer"})), "number |  | ");
    }

    #[test]
    fn the_values_of_an_enum_are_explained_unless_the_field_does_that() {
        let field = |description: &str| json!({"$ref": "#/$defs/Mode", "description": description});
        let expected = "`pass` or `deny` | `pass` | what to do. `pass`: serve it. `deny`: send 403";
        assert_eq!(
            cells(&field("What to do. The default is `pass`.")),
            expected
        );
        assert_eq!(
            cells(&field("Refuse with `deny`.")),
            "`pass` or `deny` |  | refuse with `deny`"
        );
    }
}
