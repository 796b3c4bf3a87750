//! Looks up fields in the config's JSON Schema, and converts command line values to their types.

use std::sync::LazyLock;

use model::Kind;
use serde_json::{Map, Value, json};

use crate::input::field;

/// Generated from the config types by `cargo xtask generate`.
pub(crate) const CONFIG_SCHEMA: &str = include_str!("../../config.schema.json");

static SCHEMA: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(CONFIG_SCHEMA).unwrap_or_default());

/// All schemas that can describe a value: its own, and those reached through `$ref`, `anyOf` and
/// `oneOf`. Empty for a value that the config's schema does not describe.
pub(crate) struct Shape(Vec<&'static Value>);

impl Shape {
    fn new(schemas: impl Iterator<Item = &'static Value>) -> Self {
        // Skip the boolean schemas, as in `additionalProperties: false`. They describe no fields.
        let objects = schemas.filter(|schema| schema.is_object());
        Self(objects.flat_map(expand).collect())
    }

    /// Returns the shape of an object. The fields of a policy depend on the `type` in `spec`.
    pub(crate) fn for_object(kind: Kind, spec: &Value) -> Self {
        let schema = &SCHEMA["properties"][kind.plural()]["additionalProperties"];
        let general = Self::new(std::iter::once(schema));
        // Each type of policy has an `{if, then}` case in `allOf`.
        let case = general
            .list("allOf")
            .find(|case| case["if"]["properties"]["type"]["const"] == spec["type"]);
        match case {
            Some(case) => Self::new(std::iter::once(&case["then"])),
            None => general,
        }
    }

    /// Returns the values of a keyword in all schemas.
    pub(crate) fn values(&self, keyword: &'static str) -> impl Iterator<Item = &'static Value> {
        self.0
            .iter()
            .copied()
            .filter_map(move |schema| schema.get(keyword))
    }

    /// Like [`Self::values`], but returns the items of the values that are lists.
    pub(crate) fn list(&self, keyword: &'static str) -> impl Iterator<Item = &'static Value> {
        self.values(keyword).flat_map(as_slice)
    }

    /// Returns the shape of a field, or of an entry of a map.
    pub(crate) fn field(&self, name: &str) -> Self {
        let named = self
            .values("properties")
            .filter_map(|fields| fields.get(name));
        let patterns = self
            .values("patternProperties")
            .filter_map(Value::as_object)
            .flat_map(Map::values);
        let additional = self.values("additionalProperties");
        Self::new(named.chain(patterns).chain(additional))
    }

    /// Returns the shape of the items of a list.
    pub(crate) fn items(&self) -> Self {
        Self::new(self.values("items"))
    }

    /// True if any of the schemas has this JSON Schema `type`, such as `array`.
    fn allows(&self, json_type: &str) -> bool {
        self.list("type").any(|allowed| allowed == json_type)
    }

    /// True if an alternative has the value's type. An enum must also list the value.
    fn accepts(&self, value: &Value) -> bool {
        self.0.iter().any(|schema| {
            let types = as_slice(&schema["type"]);
            let is_listed = schema["enum"]
                .as_array()
                .is_none_or(|variants| variants.contains(value));
            is_listed && types.iter().any(|json_type| has_type(value, json_type))
        })
    }

    /// Converts the parts of `value` that have a wrong type, if their meaning is clear. Valid parts
    /// never change, and the node reports the other errors. `name` is the name of the field.
    pub(crate) fn coerce(&self, name: &str, value: &mut Value) {
        if !self.accepts(value)
            && let Some(converted) = self.convert(name, value)
        {
            *value = converted;
        }

        match value {
            Value::Object(fields) => {
                for (name, value) in fields {
                    self.field(name).coerce(name, value);
                }
            }
            Value::Array(items) => {
                for item in items {
                    self.items().coerce(name, item);
                }
            }
            _ => {}
        }
    }

    /// Converts a value that the schema doesn't accept. Returns `None` if its meaning is unclear.
    fn convert(&self, name: &str, value: &Value) -> Option<Value> {
        match value {
            Value::Null | Value::Array(_) => None,
            // `GET,PUT` becomes `["GET", "PUT"]`.
            Value::String(text) if self.allows("array") => split_list(text),
            // A single value becomes a list with one item.
            _ if self.allows("array") => Some(json!([value])),
            // In `targets`, `a:80` becomes `{"address": "a:80"}`.
            Value::String(text) if self.allows("object") => {
                field::identifier(name).map(|key| json!({key: text}))
            }
            // `field::scalar` keeps numbers such as `1.10` as strings.
            Value::String(text) => serde_json::from_str(text)
                .ok()
                .filter(|number: &Value| number.is_number() && self.accepts(number)),
            Value::Object(_) => None,
            // `8080` becomes `"8080"`.
            Value::Bool(_) | Value::Number(_) => self
                .allows("string")
                .then(|| Value::from(value.to_string())),
        }
    }
}

/// True if `value` has this JSON Schema `type`. Null is never converted, so it fits every type.
fn has_type(value: &Value, json_type: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(_) => json_type == "boolean",
        Value::Number(_) => json_type == "integer" || json_type == "number",
        Value::String(_) => json_type == "string",
        Value::Array(_) => json_type == "array",
        Value::Object(_) => json_type == "object",
    }
}

/// Returns a schema, followed by the schema it refers to and by its alternatives.
fn expand(schema: &'static Value) -> Vec<&'static Value> {
    let mut schemas = vec![schema];
    if let Some(reference) = schema["$ref"].as_str()
        && let Some(pointer) = reference.strip_prefix('#')
        && let Some(target) = SCHEMA.pointer(pointer)
    {
        schemas.extend(expand(target));
    }
    if let Some(alternatives) = schema["anyOf"].as_array().or(schema["oneOf"].as_array()) {
        schemas.extend(alternatives.iter().flat_map(expand));
    }
    schemas
}

/// Returns the items of a list, or else the value as the only item.
fn as_slice(value: &Value) -> &[Value] {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// Splits a text at commas. Returns `None` if a comma may be part of a value, as in `CN=a,O=b`.
fn split_list(text: &str) -> Option<Value> {
    let is_ambiguous = text.contains(',') && text.contains([' ', '=', '(', '[', '{', '"', '\'']);
    if is_ambiguous || text.split(',').any(str::is_empty) {
        return None;
    }
    Some(text.split(',').map(field::scalar).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the value of a field after `--set`.
    fn set(kind: Kind, policy_type: &str, option: &str) -> Value {
        let mut spec = json!({"type": policy_type});
        let (path, value) = field::pair(option).unwrap();
        field::set(&mut spec, path, value).unwrap();
        Shape::for_object(kind, &spec).coerce("", &mut spec);
        path.split('.')
            .fold(&spec, |value, key| &value[key])
            .clone()
    }

    #[test]
    fn typed_values_get_the_type_of_their_field() {
        for (policy_type, option, expected) in [
            ("jwt", "audience=books", json!(["books"])),
            (
                "jwt",
                "audience=4711,1.10,true",
                json!(["4711", "1.10", "true"]),
            ),
            (
                "jwt",
                "audience=123456789012345678901234",
                json!(["123456789012345678901234"]),
            ),
            ("jwt", "headers.x-version=2", json!("2")),
            (
                "cors",
                "origins=https://a.example",
                json!(["https://a.example"]),
            ),
            ("cors", "origins={regex: a.*}", json!([{"regex": "a.*"}])),
            ("quota", "cost.response_body.reserve=1000", json!("1000")),
            ("quota", "by=consumer,route", json!(["consumer", "route"])),
            (
                "authorize",
                "deny={when: true, methods: PUT}",
                json!([{"when": "true", "methods": ["PUT"]}]),
            ),
        ] {
            assert_eq!(set(Kind::Policy, policy_type, option), expected, "{option}");
        }
        for (kind, option, expected) in [
            (Kind::Route, "canary.steps=10,100", json!([10, 100])),
            (Kind::Route, "labels.team=7", json!("7")),
            (
                Kind::Upstream,
                "targets=a:80,b:80",
                json!([{"address": "a:80"}, {"address": "b:80"}]),
            ),
            (Kind::Upstream, "retry.on=503", json!([503])),
            (Kind::Consumer, "groups=gold", json!(["gold"])),
            (Kind::Sink, "traces.percent=0.50", json!(0.5)),
        ] {
            assert_eq!(set(kind, "", option), expected, "{option}");
        }
    }

    #[test]
    fn valid_unclear_and_unknown_values_stay() {
        for (policy_type, option) in [
            ("quota", "by=consumer"),
            ("quota", "cost=5"),
            ("quota", "limit=100"),
            ("ip", "allow="),
            ("ip", "allow=10.0.0.1,"),
            ("ip", "unknown=a,b"),
            ("client-certificate", "allow.subjects=CN=a,O=b"),
            ("custom", "audience=1"),
        ] {
            assert_eq!(
                set(Kind::Policy, policy_type, option),
                field::pair(option).unwrap().1,
                "{option}"
            );
        }
    }
}
