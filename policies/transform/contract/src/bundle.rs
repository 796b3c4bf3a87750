//! Converts the schemas of an OpenAPI document to JSON Schema (2020-12), and bundles them with all
//! schemas that they reference.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value, json};

use crate::{
    document::Document,
    memory::{MemoryBudget, VALUE_BYTES, value_bytes},
};

/// Whether schemas are for requests or for responses. Some members belong only to one direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Request,
    Response,
}

/// Keywords whose value is a schema, or a list of schemas.
const SUBSCHEMA_KEYWORDS: [&str; 16] = [
    "items",
    "additionalProperties",
    "not",
    "if",
    "then",
    "else",
    "contains",
    "propertyNames",
    "unevaluatedItems",
    "unevaluatedProperties",
    "allOf",
    "anyOf",
    "oneOf",
    "prefixItems",
    "contentSchema",
    "additionalItems",
];

/// Keywords whose value is an object of schemas.
const SCHEMA_MAP_KEYWORDS: [&str; 3] = ["properties", "patternProperties", "dependentSchemas"];

/// Keywords that are copied unchanged. Unlisted keywords are only annotations.
const COPIED_KEYWORDS: [&str; 21] = [
    "type",
    "enum",
    "const",
    "multipleOf",
    "maximum",
    "exclusiveMaximum",
    "minimum",
    "exclusiveMinimum",
    "maxLength",
    "minLength",
    "pattern",
    "format",
    "maxItems",
    "minItems",
    "uniqueItems",
    "maxContains",
    "minContains",
    "maxProperties",
    "minProperties",
    "required",
    "dependentRequired",
];

/// The maximum `allOf` nesting depth that is searched for members.
const ALL_OF_DEPTH_MAX: usize = 4;

/// Converted schemas.
#[derive(Debug)]
pub(crate) struct Bundle<'d> {
    document: &'d Document,
    pub(crate) direction: Direction,
    /// Limits the copies of schemas, parameters and responses that several operations refer to.
    pub(crate) memory: MemoryBudget,
    /// The index of each reference. The schema with index 7 is at `#/$defs/7`.
    numbers: HashMap<String, usize>,
    /// The references, by index.
    references: Vec<String>,
    /// The problems of the references that lead nowhere, by index.
    pub(crate) missing: HashMap<String, String>,
}

impl<'d> Bundle<'d> {
    pub(crate) fn new(document: &'d Document, direction: Direction) -> Self {
        Self {
            document,
            direction,
            memory: MemoryBudget::default(),
            numbers: HashMap::new(),
            references: Vec::new(),
            missing: HashMap::new(),
        }
    }

    /// Converts a schema.
    pub(crate) fn convert(&mut self, schema: &Value) -> Value {
        let is_allowed = self.memory.spend(0) && self.memory.spend(value_bytes(schema));
        if is_allowed {
            self.convert_part(schema, schema)
        } else {
            Value::Bool(true)
        }
    }

    /// Converts a subschema.
    fn convert_inner(&mut self, schema: &Value) -> Value {
        self.convert_part(schema, schema)
    }

    /// Converts a schema that is `whole` itself, or a part of its `allOf`.
    fn convert_part(&mut self, schema: &Value, whole: &Value) -> Value {
        let Some(schema) = schema.as_object() else {
            return schema.clone();
        };
        let mut converted = Map::new();
        if let Some(reference) = schema.get("$ref").and_then(Value::as_str) {
            converted.insert("$ref".to_owned(), self.refer(reference));
            // OpenAPI 3.0 ignores all keywords next to `$ref`.
            if self.document.is_3_0 {
                return converted.into();
            }
        }
        for (keyword, value) in schema {
            let value = match (&**keyword, value) {
                ("required", _) => self.required_members(whole, value),
                ("allOf", Value::Array(parts)) => parts
                    .iter()
                    .map(|part| self.convert_part(part, whole))
                    .collect(),
                (own, _) if COPIED_KEYWORDS.contains(&own) => value.clone(),
                (own, Value::Object(schemas)) if SCHEMA_MAP_KEYWORDS.contains(&own) => schemas
                    .iter()
                    .map(|(name, schema)| (name.clone(), self.convert_inner(schema)))
                    .collect(),
                (own, _) if SCHEMA_MAP_KEYWORDS.contains(&own) => value.clone(),
                (own, Value::Array(schemas)) if SUBSCHEMA_KEYWORDS.contains(&own) => schemas
                    .iter()
                    .map(|schema| self.convert_inner(schema))
                    .collect(),
                (own, _) if SUBSCHEMA_KEYWORDS.contains(&own) => self.convert_inner(value),
                _ => continue,
            };
            converted.insert(keyword.clone(), value);
        }

        // These forms belong to OpenAPI 3.0, but real documents keep them in 3.1.
        convert_limit(&mut converted, "minimum", "exclusiveMinimum");
        convert_limit(&mut converted, "maximum", "exclusiveMaximum");
        if schema.get("nullable") == Some(&Value::Bool(true)) {
            return nullable(converted);
        }
        converted.into()
    }

    /// Returns a reference to the converted schema.
    fn refer(&mut self, reference: &str) -> Value {
        let next = self.references.len();
        let number = *self.numbers.entry(reference.to_owned()).or_insert(next);
        if number == next {
            self.references.push(reference.to_owned());
        }
        format!("#/$defs/{number}").into()
    }

    /// Returns the required members that belong to this direction.
    fn required_members(&self, schema: &Value, required: &Value) -> Value {
        let Some(names) = required.as_array() else {
            return required.clone();
        };
        let is_needed = |name: &&Value| {
            !name
                .as_str()
                .is_some_and(|name| self.is_excluded(schema, name, ALL_OF_DEPTH_MAX))
        };

        // Real documents repeat names, which JSON Schema does not allow.
        let mut seen = HashSet::new();
        names
            .iter()
            .filter(is_needed)
            .filter(|name| seen.insert(name.as_str()))
            .cloned()
            .collect()
    }

    /// True if a schema, or a part of its `allOf`, excludes a member in this direction (`readOnly`
    /// or `writeOnly`).
    fn is_excluded(&self, schema: &Value, member: &str, depth: usize) -> bool {
        // Allocates nothing, but the charge limits the time for mutually recursive schemas.
        if !self.memory.spend(VALUE_BYTES) {
            return false;
        }
        let other = if self.direction == Direction::Request {
            "readOnly"
        } else {
            "writeOnly"
        };
        let is_marked = |property: &Value| property.get(other) == Some(&Value::Bool(true));
        let property = schema
            .get("properties")
            .and_then(|properties| properties.get(member));
        let parts = schema
            .get("allOf")
            .and_then(Value::as_array)
            .filter(|_| depth > 0)
            .into_iter()
            .flatten();
        property.is_some_and(|own| is_marked(own) || self.document.follow(own).is_ok_and(is_marked))
            || parts
                .take_while(|_| self.memory.spend(VALUE_BYTES))
                .filter_map(|part| self.document.follow(part).ok())
                .any(|part| self.is_excluded(part, member, depth - 1))
    }

    /// Converts all referenced schemas, and returns one object schema with `members` as its
    /// properties. So a schema that many operations share is compiled only once.
    pub(crate) fn finish(&mut self, members: Map<String, Value>) -> Value {
        let mut definitions = Map::new();
        // Converting a schema can add further references.
        let mut number = 0;
        while let Some(reference) = self.references.get(number).cloned() {
            let schema = match self.document.resolve(&reference) {
                Ok(schema) => self.convert(schema),
                Err(problem) => {
                    self.missing.insert(number.to_string(), problem);
                    Value::Bool(true)
                }
            };
            definitions.insert(number.to_string(), schema);
            number += 1;
        }
        json!({ "properties": members, "$defs": definitions })
    }

    /// Maps a JSON pointer into the result of `finish` to a location in the document.
    pub(crate) fn place(&self, pointer: &str) -> String {
        let mut parts = pointer.splitn(4, '/').skip(1);
        let kind = parts.next();
        let name = parts.next().unwrap_or_default();
        let rest = parts.next();
        let place = match kind {
            Some("$defs") => name
                .parse()
                .ok()
                .and_then(|number: usize| self.references.get(number).cloned()),
            _ => None,
        };
        let place = place.unwrap_or_else(|| name.replace("~1", "/").replace("~0", "~"));
        rest.map_or(place.clone(), |rest| format!("{place}/{rest}"))
    }
}

/// In OpenAPI 3.0, `exclusiveMinimum` is true or false. In JSON Schema, it is the limit itself.
fn convert_limit(schema: &mut Map<String, Value>, limit: &str, exclusive: &str) {
    match schema.get(exclusive) {
        Some(Value::Bool(true)) => {
            schema.remove(exclusive);
            if let Some(limit) = schema.remove(limit) {
                schema.insert(exclusive.to_owned(), limit);
            }
        }
        Some(Value::Bool(false)) => {
            schema.remove(exclusive);
        }
        _ => {}
    }
}

/// Returns a schema that also allows null.
fn nullable(mut schema: Map<String, Value>) -> Value {
    match schema.get("type") {
        Some(Value::String(own)) if !schema.contains_key("enum") => {
            let types = json!([own, "null"]);
            schema.insert("type".to_owned(), types);
            schema.into()
        }
        _ => json!({ "anyOf": [schema, { "type": "null" }] }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn convert(version: &str, direction: Direction, schema: &str) -> Value {
        let document = json!({"openapi": version, "components": {"schemas": {
            "Id": {"type": "integer", "readOnly": true},
            "Node": {"properties": {"next": {"$ref": "#/components/schemas/Node"}}},
        }}});
        let document = Document::parse(document.to_string().as_bytes()).unwrap();
        let mut bundle = Bundle::new(&document, direction);
        let schema = bundle.convert(&serde_json::from_str(schema).unwrap());
        let mut whole = bundle.finish(Map::from_iter([("s".to_owned(), schema)]));
        assert!(bundle.missing.is_empty());
        if whole["$defs"] == json!({}) {
            whole["properties"]["s"].take()
        } else {
            whole
        }
    }

    #[test]
    fn schemas_of_openapi_3_0_become_json_schema() {
        for (schema, expected) in [
            (
                r#"{"type": "string", "nullable": true, "example": "x"}"#,
                r#"{"type": ["string", "null"]}"#,
            ),
            (
                r#"{"enum": ["a"], "nullable": true}"#,
                r#"{"anyOf": [{"enum": ["a"]}, {"type": "null"}]}"#,
            ),
            (
                r#"{"minimum": 1, "exclusiveMinimum": true}"#,
                r#"{"exclusiveMinimum": 1}"#,
            ),
            (
                r#"{"maximum": 1, "exclusiveMaximum": false}"#,
                r#"{"maximum": 1}"#,
            ),
            (
                r#"{"properties": {"nullable": {"items": {"nullable": false}}}}"#,
                r#"{"properties": {"nullable": {"items": {}}}}"#,
            ),
        ] {
            let expected: Value = serde_json::from_str(expected).unwrap();
            assert_eq!(
                convert("3.0.3", Direction::Request, schema),
                expected,
                "{schema}"
            );
        }
    }

    #[test]
    fn common_errors_in_openapi_3_1_have_their_obvious_meaning() {
        let schema = r#"{"type": "number", "nullable": true, "minimum": 0, "exclusiveMinimum": true, "required": ["a", "a"]}"#;
        let expected =
            json!({"type": ["number", "null"], "exclusiveMinimum": 0, "required": ["a"]});
        assert_eq!(convert("3.1.0", Direction::Request, schema), expected);
    }

    #[test]
    fn members_are_required_only_in_their_direction() {
        let schema = r##"{"required": ["id", "secret", "name"], "properties": {
            "id": {"$ref": "#/components/schemas/Id"}, "secret": {"writeOnly": true}, "name": {}}}"##;
        let required =
            |direction| convert("3.1.0", direction, schema)["properties"]["s"]["required"].clone();
        assert_eq!(required(Direction::Request), json!(["secret", "name"]));
        assert_eq!(required(Direction::Response), json!(["id", "name"]));
    }

    #[test]
    fn references_can_form_circles() {
        let whole = convert(
            "3.0.0",
            Direction::Request,
            r##"{"$ref": "#/components/schemas/Node", "type": "string"}"##,
        );
        let expected = json!({
            "properties": {"s": {"$ref": "#/$defs/0"}},
            "$defs": {"0": {"properties": {"next": {"$ref": "#/$defs/0"}}}},
        });
        assert_eq!(whole, expected);
    }
}
