//! Writes the console's TypeScript types from the OpenAPI document.

use std::collections::BTreeMap;

use serde_json::Value;

const HEADER: &str = "\
// deno-fmt-ignore-file
// Written by `cargo xtask generate` from the OpenAPI document. model/src/api explains the fields.

export * from \"./objects.d.ts\";
";
/// The objects of the config whose fields the console reads.
const OBJECTS: [&str; 3] = ["Consumer", "Key", "Route"];

/// Returns the types of all JSON responses and of [`OBJECTS`], with the types that they refer to.
pub(super) fn types(openapi: &Value) -> String {
    let mut writer = Writer {
        pending: OBJECTS.into(),
    };
    let responses = values(&openapi["paths"])
        .flat_map(values)
        .flat_map(|one| values(&one["responses"]));
    writer.pending.extend(
        responses.filter_map(|one| reference(&one["content"]["application/json"]["schema"])),
    );

    let mut types = BTreeMap::new();
    while let Some(name) = writer.pending.pop() {
        types
            .entry(name)
            .or_insert_with(|| writer.write(&openapi["components"]["schemas"][name], ""));
    }
    types.iter().fold(HEADER.to_owned(), |text, (name, body)| {
        format!("{text}\nexport type {name} = {body};\n")
    })
}

fn values(object: &Value) -> impl Iterator<Item = &Value> {
    object
        .as_object()
        .into_iter()
        .flat_map(|fields| fields.values())
}

/// Returns the name of the schema that this one refers to.
fn reference(schema: &Value) -> Option<&str> {
    schema["$ref"].as_str()?.rsplit('/').next()
}

struct Writer<'a> {
    /// Referenced schemas that are still to be written.
    pending: Vec<&'a str>,
}

impl<'a> Writer<'a> {
    fn write(&mut self, schema: &'a Value, indent: &str) -> String {
        if let Some(name) = reference(schema) {
            self.pending.push(name);
            return name.to_owned();
        }

        // Next to a `type`, `anyOf` and `oneOf` only add constraints, such as required fields.
        let choices = schema["anyOf"].as_array().or(schema["oneOf"].as_array());
        let choices = choices.filter(|_| schema["type"].is_null());
        let union: Vec<String> = match (choices, schema["enum"].as_array(), &schema["type"]) {
            (Some(choices), ..) => choices
                .iter()
                .map(|choice| self.write(choice, indent))
                .collect(),
            (_, Some(words), _) => words.iter().map(Value::to_string).collect(),
            (.., Value::Array(kinds)) => kinds
                .iter()
                .map(|kind| self.write_as(kind, schema, indent))
                .collect(),
            (.., kind) => vec![self.write_as(kind, schema, indent)],
        };
        union.join(" | ")
    }

    /// Writes a schema as one of its JSON types.
    fn write_as(&mut self, kind: &Value, schema: &'a Value, indent: &str) -> String {
        match (
            kind.as_str().unwrap_or("unknown"),
            schema["prefixItems"].as_array(),
            schema["properties"].as_object(),
        ) {
            ("integer", ..) => "number".to_owned(),
            ("array", Some(items), _) => {
                format!(
                    "[{}]",
                    items
                        .iter()
                        .map(|item| self.write(item, indent))
                        .collect::<Vec<_>>()
                        .join(", ")
                )
            }
            ("array", ..) => format!("Array<{}>", self.write(&schema["items"], indent)),
            ("object", _, Some(fields)) => {
                let inner = format!("{indent}  ");
                let mut text = "{\n".to_owned();
                for (name, field) in fields {
                    let is_required = schema["required"]
                        .as_array()
                        .into_iter()
                        .flatten()
                        .any(|one| one == name);
                    text += &format!(
                        "{inner}{name}{}: {};\n",
                        if is_required { "" } else { "?" },
                        self.write(field, &inner)
                    );
                }
                format!("{text}{indent}}}")
            }
            ("object", ..) => {
                let value = values(&schema["patternProperties"])
                    .next()
                    .unwrap_or(&schema["additionalProperties"]);
                format!("Record<string, {}>", self.write(value, indent))
            }
            (other, ..) => other.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_response_is_written_with_the_types_that_it_refers_to() {
        let response = json!({
            "content": {"application/json": {"schema": {"$ref": "#/components/schemas/Page"}}},
        });
        let text = types(&json!({
            "paths": {"/a": {"get": {"responses": {"200": response}}}},
            "components": {"schemas": {
                "Page": {"type": "object", "required": ["next"], "properties": {
                    "next": {"type": ["integer", "null"]},
                    "verbs": {"type": "array", "items": {"$ref": "#/components/schemas/Verb"}},
                }},
                "Unused": {"type": "string"},
                "Verb": {"type": "string", "enum": ["add", "delete"]},
            }},
        }));
        assert!(
            text.contains("type Page = {\n  next: number | null;\n  verbs?: Array<Verb>;\n};"),
            "{text}"
        );
        assert!(
            text.contains("type Verb = \"add\" | \"delete\";") && !text.contains("Unused"),
            "{text}"
        );
    }
}
