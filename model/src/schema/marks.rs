//! Finds the feature level of a document by the `x-level` marks in its schema (ADR 0033).

use serde_json::{Map, Value};

use super::{PolicyType, component, components};
use crate::{Kind, Op, feature::FeatureLevel};

/// The keyword that gives a part of a schema its feature level.
pub(super) const MARK: &str = "x-level";

/// The named schemas that contain a mark, or lead to one by references.
#[derive(Debug)]
pub struct Marks(Map<String, Value>);

impl Marks {
    /// Generates the schemas of all kinds and of these types of policies. This is slow, so keep the
    /// result.
    pub fn new(policies: &[PolicyType]) -> Self {
        Self::from_schemas(components(policies))
    }

    fn from_schemas(mut rest: Map<String, Value>) -> Self {
        let mut marks = Self(Map::new());
        while let Some(name) =
            rest.iter().find(|(_, schema)| marks.leads_to_mark(schema)).map(|(name, _)| name.clone())
        {
            marks.0.extend(rest.remove_entry(&name));
        }
        marks
    }

    /// Returns the level that a build needs for these operations. Only documents of kinds with marks
    /// are parsed.
    pub fn feature_level(&self, ops: &[Op]) -> FeatureLevel {
        let levels = ops.iter().filter_map(|op| match op {
            Op::Put { kind, doc, .. } => self.document_level(*kind, doc),
            // Older builds can't read the name of a new kind.
            Op::Delete { kind, .. } | Op::SetCreated { kind, .. } => mark(self.0.get(component(*kind))?),
        });
        FeatureLevel::from_number(levels.max().unwrap_or(0))
    }

    fn document_level(&self, kind: Kind, doc: &[u8]) -> Option<u64> {
        let schema = self.0.get(component(kind))?;
        // The checks of the change refuse a document that is not JSON.
        self.level(schema, &serde_json::from_slice(doc).ok()?)
    }

    /// Returns the highest mark among the parts of the schema that the value uses.
    fn level(&self, schema: &Value, value: &Value) -> Option<u64> {
        if !schema.is_object() || value.is_null() {
            return None;
        }
        let alternatives = items(&schema["anyOf"]).chain(items(&schema["oneOf"]));
        let applying = alternatives
            .filter(|alternative| selects(value, alternative))
            .chain(items(&schema["allOf"]))
            .chain(schema.get("then").filter(|_| selects(value, &schema["if"])))
            .chain(self.target(schema));
        let own = applying.map(|part| self.level(part, value)).fold(mark(schema), Option::max);
        let fields = entries(value).map(|(name, field)| match schema["properties"].get(name) {
            Some(declared) => self.level(declared, field),
            None => entries(&schema["patternProperties"])
                .map(|(_, part)| self.level(part, field))
                .fold(self.level(&schema["additionalProperties"], field), Option::max),
        });
        let elements = items(value).enumerate().map(|(index, element)| {
            self.level(schema["prefixItems"].get(index).unwrap_or(&schema["items"]), element)
        });
        fields.chain(elements).fold(own, Option::max)
    }

    /// Returns the schema that `$ref` points to, if that schema leads to a mark.
    fn target(&self, schema: &Value) -> Option<&Value> {
        self.0.get(schema["$ref"].as_str()?.rsplit_once('/')?.1)
    }

    fn leads_to_mark(&self, schema: &Value) -> bool {
        let mut parts = entries(schema).map(|(_, part)| part).chain(items(schema));
        mark(schema).is_some() || self.target(schema).is_some() || parts.any(|part| self.leads_to_mark(part))
    }
}

fn mark(schema: &Value) -> Option<u64> {
    schema[MARK].as_u64()
}

/// True if the value has the constants and required fields that identify a variant of an enum, or a
/// type of policy.
fn selects(value: &Value, schema: &Value) -> bool {
    let has_constant = |schema: &Value, value: &Value| schema.get("const").is_none_or(|only| only == value);
    has_constant(schema, value)
        && items(&schema["required"]).filter_map(Value::as_str).all(|name| value.get(name).is_some())
        && entries(value).all(|(name, field)| has_constant(&schema["properties"][name], field))
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use schemars::{Schema, SchemaGenerator, json_schema};
    use serde_json::json;

    use super::*;
    use crate::{Name, document};

    fn level(marks: &Marks, kind: Kind, spec: &Value) -> u32 {
        let put = Op::Put { kind, name: Name::new("a").unwrap(), doc: document::canonical(spec) };
        marks.feature_level(&[put]).level
    }

    /// Returns the marks of a later release with a new field of routes, and a new kind.
    fn later_marks() -> Marks {
        let mut schemas = components(&[]);
        schemas[component(Kind::Route)]["properties"]["canary"][MARK] = 2.into();
        schemas[component(Kind::FloatingIp)][MARK] = 2.into();
        Marks::from_schemas(schemas)
    }

    #[test]
    fn only_a_route_with_the_marked_field_needs_its_level() {
        let marks = later_marks();
        assert_eq!(level(&marks, Kind::Route, &json!({"upstream": "a", "canary": {"upstream": "b"}})), 2);
        let named_canary = json!({"upstream": "canary", "respond": {"headers": {"canary": "1"}}});
        assert_eq!(level(&marks, Kind::Route, &named_canary), 1);
        let delete = Op::Delete { kind: Kind::Route, name: Name::new("a").unwrap() };
        assert_eq!(marks.feature_level(&[delete]), FeatureLevel::first_release());
        assert!(!marks.0.contains_key(component(Kind::Key)), "keys are not parsed");
    }

    #[test]
    fn every_operation_on_a_marked_kind_needs_its_level() {
        let marks = later_marks();
        assert_eq!(level(&marks, Kind::FloatingIp, &json!({"ip": "192.0.2.100"})), 2);
        let delete = Op::Delete { kind: Kind::FloatingIp, name: Name::new("a").unwrap() };
        assert_eq!(marks.feature_level(&[delete]).level, 2);
    }

    #[test]
    fn a_mark_counts_only_for_its_type_of_policy() {
        fn old(_: &mut SchemaGenerator) -> Schema {
            json_schema!({"properties": {"field": {"x-level": 2}}})
        }
        fn new(_: &mut SchemaGenerator) -> Schema {
            json_schema!({"x-level": 2})
        }
        let marks = Marks::new(&[
            PolicyType { name: "old", example: "{}", schema: old },
            PolicyType { name: "new", example: "{}", schema: new },
        ]);
        for (policy, expected) in [
            (json!({"type": "old"}), 1),
            (json!({"type": "old", "field": 1}), 2),
            (json!({"type": "other", "field": 1}), 1),
            (json!({"type": "new"}), 2),
        ] {
            assert_eq!(level(&marks, Kind::Policy, &policy), expected, "{policy}");
        }
    }

    #[test]
    fn marked_variants_are_found_in_lists_maps_and_recursive_types() {
        let mut mode = json_schema!({"oneOf": [
            {"const": "old"},
            {"const": "new", "x-level": 2},
            {"properties": {"old": {}}, "required": ["old"]},
            {"properties": {"new": {}}, "required": ["new"], "x-level": 2},
        ]});
        crate::schema::tidy::tidy(&mut mode);
        let route = json!({"properties": {
            "list": {"items": {"$ref": "#/$defs/Mode"}},
            "map": {"additionalProperties": {"$ref": "#/$defs/Route"}},
        }});
        let schemas = [("Mode".to_owned(), mode.to_value()), ("Route".to_owned(), route)];
        let marks = Marks::from_schemas(Map::from_iter(schemas));
        for (route, expected) in [
            (json!({"list": ["old", {"old": 1}], "map": {"new": {}}}), 1),
            (json!({"list": ["old", "new"]}), 2),
            (json!({"map": {"a": {"list": [{"new": 1}]}}}), 2),
        ] {
            assert_eq!(level(&marks, Kind::Route, &route), expected, "{route}");
        }
    }
}
