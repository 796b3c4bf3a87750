//! The JSON types that a schema allows. Parameters arrive as strings, and must be coerced to these
//! types before validation.

use std::collections::HashMap;

use serde_json::{Number, Value};

/// The maximum number of schemas that are read for one parameter, and their maximum depth.
const SCHEMAS_MAX: usize = 5_000;
const DEPTH_MAX: usize = 64;
/// The nesting depths to try, in order. If one needs too many schemas, the next one is used.
const LEVELS: [usize; 3] = [8, 4, 2];

/// The types that a schema allows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) is_list: bool,
    pub(crate) is_object: bool,
    has_number: bool,
    has_boolean: bool,
    /// True if an empty string may stand for null.
    has_null: bool,
    has_text: bool,
    /// The shape of the elements of a list.
    pub(crate) element: Option<Box<Shape>>,
    pub(crate) members: HashMap<String, Shape>,
    /// The shape of all other members.
    other: Option<Box<Shape>>,
}

impl Shape {
    /// Returns the shape of a schema in a bundle.
    pub(crate) fn new(schema: &Value, bundle: &Value) -> Self {
        let mut shape = Self::default();
        for levels in LEVELS {
            let mut left = SCHEMAS_MAX;
            shape = Self::default();
            shape.add(schema, bundle, (levels, DEPTH_MAX), &mut left);
            if left > 0 {
                break;
            }
        }
        shape
    }

    /// Adds a schema. References can form cycles, so `depth` and `left` bound the recursion.
    fn add(
        &mut self,
        schema: &Value,
        bundle: &Value,
        (levels, depth): (usize, usize),
        left: &mut usize,
    ) {
        let (Some(depth), Some(fewer)) = (depth.checked_sub(1), left.checked_sub(1)) else {
            return;
        };
        *left = fewer;
        if let Some(reference) = schema.get("$ref").and_then(Value::as_str)
            && let Some(target) = reference
                .strip_prefix('#')
                .and_then(|pointer| bundle.pointer(pointer))
        {
            self.add(target, bundle, (levels, depth), left);
        }
        match schema.get("type") {
            Some(Value::String(own)) => self.add_type(own),
            Some(Value::Array(all)) => all
                .iter()
                .filter_map(Value::as_str)
                .for_each(|own| self.add_type(own)),
            _ => {}
        }

        let constants = schema
            .get("enum")
            .and_then(Value::as_array)
            .into_iter()
            .flatten();
        for constant in constants.chain(schema.get("const")) {
            self.add_type(match constant {
                Value::Null => "null",
                Value::Bool(_) => "boolean",
                Value::Number(_) => "number",
                Value::String(_) => "string",
                Value::Array(_) => "array",
                Value::Object(_) => "object",
            });
        }

        for combined in ["allOf", "anyOf", "oneOf"] {
            let schemas = schema
                .get(combined)
                .and_then(Value::as_array)
                .into_iter()
                .flatten();
            for schema in schemas {
                self.add(schema, bundle, (levels, depth), left);
            }
        }

        for branch in ["then", "else"]
            .into_iter()
            .filter_map(|branch| schema.get(branch))
        {
            self.add(branch, bundle, (levels, depth), left);
        }

        let Some(levels) = levels.checked_sub(1) else {
            return;
        };
        if let Some(items) = schema.get("items") {
            self.element
                .get_or_insert_default()
                .add(items, bundle, (levels, depth), left);
        }
        if let Some(other) = schema
            .get("additionalProperties")
            .filter(|other| other.is_object())
        {
            self.other
                .get_or_insert_default()
                .add(other, bundle, (levels, depth), left);
        }

        for (name, property) in schema
            .get("properties")
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
        {
            self.members.entry(name.clone()).or_default().add(
                property,
                bundle,
                (levels, depth),
                left,
            );
        }
    }

    fn add_type(&mut self, own: &str) {
        match own {
            "null" => self.has_null = true,
            "boolean" => self.has_boolean = true,
            "number" | "integer" => self.has_number = true,
            "string" => self.has_text = true,
            "array" => self.is_list = true,
            "object" => self.is_object = true,
            _ => {}
        }
    }

    /// Returns the approximate memory of the shape, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let members = self
            .members
            .iter()
            .map(|(name, member)| name.len() + member.bytes());
        let inner = self
            .element
            .iter()
            .chain(&self.other)
            .map(|shape| shape.bytes());
        2 * size_of::<Self>() + members.chain(inner).sum::<usize>()
    }

    /// True if the value may be a scalar: a number, a boolean or a string.
    pub(crate) fn allows_scalar(&self) -> bool {
        self.has_number || self.has_boolean || self.has_text
    }

    /// True for a list whose elements can't be strings.
    pub(crate) fn has_non_string_elements(&self) -> bool {
        self.element
            .as_ref()
            .is_some_and(|element| element.allows_scalar() && !element.has_text)
    }

    /// Returns the shape of a member of an object.
    pub(crate) fn member(&self, name: &str) -> Option<&Self> {
        self.members.get(name).or(self.other.as_deref())
    }

    /// Coerces a string to an allowed type. If none fits, it stays a string and fails validation.
    pub(crate) fn value(&self, text: &str) -> Value {
        if self.has_number
            && let Ok(number) = text.parse::<Number>()
        {
            return Value::Number(number);
        }
        match text {
            // Python writes booleans with a capital letter.
            "true" | "True" if self.has_boolean => Value::Bool(true),
            "false" | "False" if self.has_boolean => Value::Bool(false),
            "" if self.has_null && !self.has_text => Value::Null,
            _ => text.into(),
        }
    }

    /// Coerces a list element.
    pub(crate) fn element_value(&self, text: &str) -> Value {
        self.element
            .as_ref()
            .map_or_else(|| text.into(), |element| element.value(text))
    }

    /// Coerces the value of an object member.
    pub(crate) fn member_value(&self, name: &str, text: &str) -> Value {
        self.member(name)
            .map_or_else(|| text.into(), |member| member.value(text))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn texts_get_the_type_that_the_schema_allows() {
        let bundle = json!({"$defs": {"0": {"type": "integer"}, "1": {"$ref": "#/$defs/1"}}});
        for (schema, text, value) in [
            (json!({"type": "integer"}), "7", json!(7)),
            (json!({"type": "integer"}), "07", json!("07")),
            (json!({"type": "string"}), "7", json!("7")),
            (json!({}), "7", json!("7")),
            (json!({"$ref": "#/$defs/0"}), "-7", json!(-7)),
            (json!({"$ref": "#/$defs/1"}), "7", json!("7")),
            (
                json!({"oneOf": [{"type": "number"}, {"enum": ["all"]}]}),
                "1.5",
                json!(1.5),
            ),
            (
                json!({"oneOf": [{"type": "number"}, {"enum": ["all"]}]}),
                "all",
                json!("all"),
            ),
            (json!({"type": ["boolean", "null"]}), "true", json!(true)),
            (json!({"type": ["boolean", "null"]}), "", json!(null)),
            (json!({"type": "boolean"}), "True", json!(true)),
            (json!({"type": "boolean"}), "False", json!(false)),
            (json!({"type": "boolean"}), "yes", json!("yes")),
        ] {
            assert_eq!(
                Shape::new(&schema, &bundle).value(text),
                value,
                "{schema} {text}"
            );
        }

        let object = Shape::new(
            &json!({"properties": {"a": {"type": "integer"}}, "items": {"type": "boolean"}}),
            &bundle,
        );
        assert_eq!(
            (object.member_value("a", "1"), object.member_value("b", "1")),
            (json!(1), json!("1"))
        );
        assert_eq!(object.element_value("true"), json!(true));
    }
}
