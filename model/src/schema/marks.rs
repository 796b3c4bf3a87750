//! Finds the feature level of a document by the `x-level` marks in its schema
//! (docs/design/consensus.md#giving-a-change-its-level).
//!
//! The level is the highest mark among the parts that the document uses. Only documents of kinds
//! that have a mark are parsed.

use serde_json::{Map, Value};

use super::{PolicyType, component, components};
use crate::{
    Kind, Op,
    feature::{FEATURE_LEVEL, FeatureLevel},
    object_schema::walk::{FieldSchema, entries, items, resolve_ref},
};

/// The keyword that gives a part of a schema its feature level.
pub(super) const MARK: &str = "x-level";

/// The named schemas, to find the marks in them.
#[derive(Debug)]
pub struct Marks {
    schemas: Map<String, Value>,
    /// The schemas that contain a mark, or lead to one by references.
    marked: Map<String, Value>,
}

impl Marks {
    /// Generates the schemas of all kinds and of these types of policies. This is slow, so keep the
    /// result.
    pub fn new(policies: &[PolicyType]) -> Self {
        Self::from_schemas(components(policies))
    }

    fn from_schemas(mut unmarked: Map<String, Value>) -> Self {
        let mut marks = Self {
            schemas: unmarked.clone(),
            marked: Map::new(),
        };
        // Each marked schema can mark further schemas that refer to it.
        while let Some(name) = marks.find_marked(&unmarked) {
            let entry = unmarked.remove_entry(&name);
            marks.marked.extend(entry);
        }
        marks
    }

    /// Returns the name of the first schema that leads to a mark.
    fn find_marked(&self, schemas: &Map<String, Value>) -> Option<String> {
        schemas
            .iter()
            .find(|(_, schema)| self.leads_to_mark(schema))
            .map(|(name, _)| name.clone())
    }

    /// Returns the level that a build needs for these operations. Only documents of kinds with
    /// marks are parsed.
    pub fn feature_level(&self, ops: &[Op]) -> FeatureLevel {
        let levels = ops.iter().filter_map(|op| match op {
            Op::Put { kind, doc, .. } => self.document_level(*kind, doc),
            // Older builds can't read the name of a new kind.
            Op::Delete { kind, .. } | Op::SetCreated { kind, .. } => {
                level_mark(self.marked.get(component(*kind))?)
            }
        });

        let mut highest = 0;
        for level in levels {
            highest = highest.max(level);
            // No mark is higher, so the other 100,000 keys of an import need not be parsed.
            if highest >= u64::from(FEATURE_LEVEL) {
                break;
            }
        }
        FeatureLevel::from_number(highest)
    }

    /// Returns the highest mark among the parts of the schema that the document uses.
    fn document_level(&self, kind: Kind, doc: &[u8]) -> Option<u64> {
        if !self.marked.contains_key(component(kind)) {
            return None;
        }
        // The checks of the change refuse a document that is not JSON.
        let value: Value = serde_json::from_slice(doc).ok()?;

        let mut level: Option<u64> = None;
        let root = FieldSchema::new(&self.schemas, component(kind), &value);
        root.walk(&mut String::new(), &value, &mut |_, field, _| {
            for part in &field.parts {
                level = level.max(level_mark(part));
            }
        });
        level
    }

    /// True if the schema has a mark at any depth, or refers to a schema in `marked`.
    fn leads_to_mark(&self, schema: &Value) -> bool {
        let mut parts = entries(schema).map(|(_, part)| part).chain(items(schema));
        level_mark(schema).is_some()
            || resolve_ref(&self.marked, schema).is_some()
            || parts.any(|part| self.leads_to_mark(part))
    }
}

fn level_mark(schema: &Value) -> Option<u64> {
    schema[MARK].as_u64()
}

#[cfg(test)]
mod tests {
    use schemars::{Schema, SchemaGenerator, json_schema};
    use serde_json::json;

    use super::*;
    use crate::{Name, document};

    fn level(marks: &Marks, kind: Kind, spec: &Value) -> u32 {
        let put = Op::Put {
            kind,
            name: Name::new("a").unwrap(),
            doc: document::canonical(spec),
        };
        marks.feature_level(&[put]).level
    }

    /// Returns the marks of a later release with a new field of routes, and a new kind.
    fn later_marks() -> Marks {
        let mut schemas = components(&[]);
        schemas[component(Kind::Route)]["properties"]["canary"][MARK] = 4.into();
        schemas[component(Kind::FloatingIp)][MARK] = 4.into();
        Marks::from_schemas(schemas)
    }

    #[test]
    fn only_a_route_with_the_marked_field_needs_its_level() {
        let marks = later_marks();
        assert_eq!(
            level(
                &marks,
                Kind::Route,
                &json!({"upstream": "a", "canary": {"upstream": "b"}})
            ),
            4
        );

        let named_canary = json!({"upstream": "canary", "respond": {"headers": {"canary": "1"}}});
        assert_eq!(level(&marks, Kind::Route, &named_canary), 3);
        let delete = Op::Delete {
            kind: Kind::Route,
            name: Name::new("a").unwrap(),
        };
        assert_eq!(marks.feature_level(&[delete]), FeatureLevel::base());
    }

    #[test]
    fn a_key_needs_level_4_only_with_its_origin_or_its_rotation() {
        let marks = Marks::new(&[]);
        for (key, expected) in [
            (json!({"consumer": "c", "expires_at_s": 9}), 3),
            (json!({"origin": "imported"}), 4),
            (json!({"replaces": "k1"}), 4),
            (json!({"replaced_by": "k1"}), 4),
        ] {
            assert_eq!(level(&marks, Kind::Key, &key), expected, "{key}");
        }
    }

    #[test]
    fn a_registry_needs_level_4_only_with_platform_namespaces() {
        let marks = Marks::new(&[]);
        for (controller, expected) in [
            (json!({"service": "gateway/phalanx"}), 3),
            (json!({"platform_namespaces": ["infra"]}), 4),
        ] {
            let registry = json!({"type": "kubernetes", "gateway_api": controller});
            assert_eq!(level(&marks, Kind::Registry, &registry), expected);
        }
    }

    #[test]
    fn every_operation_on_a_marked_kind_needs_its_level() {
        let marks = later_marks();
        assert_eq!(
            level(&marks, Kind::FloatingIp, &json!({"ip": "192.0.2.100"})),
            4
        );
        let delete = Op::Delete {
            kind: Kind::FloatingIp,
            name: Name::new("a").unwrap(),
        };
        assert_eq!(marks.feature_level(&[delete]).level, 4);
    }

    #[test]
    fn a_mark_counts_only_for_its_type_of_policy() {
        fn old(_: &mut SchemaGenerator) -> Schema {
            json_schema!({"properties": {"field": {"x-level": 4}}})
        }
        fn new(_: &mut SchemaGenerator) -> Schema {
            json_schema!({"x-level": 4})
        }

        let marks = Marks::new(&[
            PolicyType {
                name: "old",
                example: "{}",
                schema: old,
            },
            PolicyType {
                name: "new",
                example: "{}",
                schema: new,
            },
        ]);
        for (policy, expected) in [
            (json!({"type": "old"}), 3),
            (json!({"type": "old", "field": 1}), 4),
            (json!({"type": "other", "field": 1}), 3),
            (json!({"type": "new"}), 4),
        ] {
            assert_eq!(level(&marks, Kind::Policy, &policy), expected, "{policy}");
        }
    }

    #[test]
    fn marked_variants_are_found_in_lists_maps_and_recursive_types() {
        let mut mode = json_schema!({"oneOf": [
            {"const": "old"},
            {"const": "new", "x-level": 4},
            {"properties": {"old": {}}, "required": ["old"]},
            {"properties": {"new": {}}, "required": ["new"], "x-level": 4},
        ]});
        crate::schema::tidy::tidy(&mut mode);

        let route = json!({"properties": {
            "list": {"items": {"$ref": "#/$defs/Mode"}},
            "map": {"additionalProperties": {"$ref": "#/$defs/Route"}},
        }});
        let schemas = [
            ("Mode".to_owned(), mode.to_value()),
            ("Route".to_owned(), route),
        ];
        let marks = Marks::from_schemas(Map::from_iter(schemas));
        for (route, expected) in [
            (json!({"list": ["old", {"old": 1}], "map": {"new": {}}}), 3),
            (json!({"list": ["old", "new"]}), 4),
            (json!({"map": {"a": {"list": [{"new": 1}]}}}), 4),
        ] {
            assert_eq!(level(&marks, Kind::Route, &route), expected, "{route}");
        }
    }
}
