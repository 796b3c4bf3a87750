//! Finds all fields in the JSON schema of the config.

use std::fmt;

use model::Kind;
use serde_json::{Value, json};

/// The name of the shared objects in `examples.yaml`. It is also a valid header name and host.
pub(crate) const NAME: &str = "a1";

/// The type of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    Number,
    Duration,
    Size,
    Text,
    List,
    Map,
    /// Any JSON value.
    Any,
}

impl Shape {
    /// Returns `true` if extremes can be derived from this value.
    pub(crate) fn fits(self, value: &Value) -> bool {
        match self {
            Self::List => value.as_array().is_some_and(|items| !items.is_empty()),
            Self::Map => value.as_object().is_some_and(|entries| !entries.is_empty()),
            Self::Text => value.as_str().is_some_and(|text| !text.is_empty()),
            _ => true,
        }
    }
}

/// A part of the path to a field.
#[derive(Debug, Clone)]
pub(crate) enum Step {
    Member(String),
    /// A member that excludes all others of its object.
    Variant(String),
    /// The first item of a list.
    Item,
    /// The first entry of a map.
    Entry,
}

/// A field of an object of the config.
#[derive(Debug, Clone)]
pub(crate) struct Field {
    pub(crate) kind: Kind,
    /// The type of the policy, or null for other objects.
    pub(crate) policy_type: Value,
    pub(crate) path: Vec<Step>,
    pub(crate) shape: Shape,
    pub(crate) schema: Value,
    /// Values of which one is probably valid.
    pub(crate) ordinary: Vec<Value>,
}

impl Field {
    /// Returns the object and the values along the path, as far as they exist.
    pub(crate) fn follow<'v>(&self, object: &'v Value) -> impl Iterator<Item = &'v Value> {
        let mut steps = self.path.iter();
        std::iter::successors(Some(object), move |value| match steps.next()? {
            Step::Member(name) | Step::Variant(name) => value.get(name),
            Step::Item => value.get(0),
            Step::Entry => value.as_object()?.values().next(),
        })
    }

    /// Returns the object with this value in the field. Missing parents are created.
    pub(crate) fn set(&self, object: &Value, value: &Value) -> Value {
        let mut object = object.clone();
        let mut slot = &mut object;
        for step in &self.path {
            let first = slot
                .as_object()
                .and_then(|entries| entries.keys().next().cloned());
            let name = match step {
                Step::Item => {
                    if slot.get(0).is_none() {
                        *slot = json!([null]);
                    }
                    slot = &mut slot[0];
                    continue;
                }
                Step::Entry => first.unwrap_or_else(|| NAME.to_owned()),
                Step::Member(name) | Step::Variant(name) => name.clone(),
            };
            if !slot.is_object() || (matches!(step, Step::Variant(_)) && slot.get(&name).is_none())
            {
                *slot = json!({});
            }
            slot = &mut slot[name];
        }
        *slot = value.clone();
        object
    }
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.policy_type.as_str().unwrap_or(self.kind.singular()))?;
        self.path.iter().try_for_each(|step| match step {
            Step::Member(name) | Step::Variant(name) => write!(f, ".{name}"),
            Step::Item => f.write_str("[0]"),
            Step::Entry => f.write_str(".*"),
        })
    }
}

/// Returns all fields of all objects, except booleans and enumerations.
pub(crate) fn all(root: &Value) -> Vec<Field> {
    let mut fields = Vec::new();
    for kind in Kind::ALL.into_iter().filter(|kind| kind.is_in_documents()) {
        let object = resolve(
            root,
            &root["properties"][kind.plural()]["additionalProperties"],
        );
        let types: Vec<(&Value, &Value)> = match object["allOf"].as_array() {
            Some(types) => types
                .iter()
                .map(|of| (&of["if"]["properties"]["type"], &of["then"]))
                .collect(),
            None => vec![(&object["type"], object)],
        };
        for (condition, schema) in types {
            let mut found = Vec::new();
            walk(root, schema, &[], &mut found);
            // Only a controller can set this field, so no document can have it. And no node gets
            // a `from`.
            found.retain(|(path, ..)| match path.first() {
                Some(Step::Member(name)) if kind.has_files() => name != "from",
                Some(Step::Member(name)) => name != "kubernetes",
                _ => true,
            });
            fields.extend(found.into_iter().map(|(path, shape, schema)| Field {
                kind,
                policy_type: condition["const"].clone(),
                path,
                shape,
                schema: schema.clone(),
                ordinary: ordinary(root, schema),
            }));
        }
    }
    fields
}

fn resolve<'s>(root: &'s Value, schema: &'s Value) -> &'s Value {
    schema["$ref"]
        .as_str()
        .map_or(schema, |pointer| root.pointer(&pointer[1..]).unwrap())
}

fn variants(schema: &Value) -> impl Iterator<Item = &Value> {
    ["anyOf", "oneOf", "allOf"]
        .into_iter()
        .filter_map(move |word| schema[word].as_array())
        .flatten()
}

fn types(schema: &Value) -> Vec<&str> {
    let types = schema["type"]
        .as_array()
        .map_or(std::slice::from_ref(&schema["type"]), Vec::as_slice);
    types.iter().filter_map(Value::as_str).collect()
}

/// Returns the schema of the values, if `schema` describes a map.
fn entry(schema: &Value) -> Option<&Value> {
    let by_pattern = schema["patternProperties"]
        .as_object()
        .and_then(|patterns| patterns.values().next());
    by_pattern.or(schema
        .get("additionalProperties")
        .filter(|entry| entry.as_bool() != Some(false)))
}

fn walk<'s>(
    root: &'s Value,
    schema: &'s Value,
    path: &[Step],
    found: &mut Vec<(Vec<Step>, Shape, &'s Value)>,
) {
    let schema = resolve(root, schema);
    if schema.get("enum").is_some() || schema.get("const").is_some() {
        return;
    }

    // Some variants only say which members are required.
    let is_form =
        |variant: &&Value| variant.get("type").is_some() || variant.get("required").is_none();
    for variant in variants(schema).filter(is_form) {
        walk(root, variant, path, found);
    }
    if schema.get("type").is_none() && variants(schema).next().is_none() {
        found.push((path.to_vec(), Shape::Any, schema));
    }

    let below = |step: Step| [path, &[step]].concat();
    for name in types(schema) {
        let pattern = schema["pattern"].as_str().unwrap_or_default();
        let shape = match name {
            "boolean" | "null" => continue,
            "integer" | "number" => Shape::Number,
            "string" if pattern.contains("ms|s") => Shape::Duration,
            "string" if pattern.contains("KiB") => Shape::Size,
            "string" => Shape::Text,
            "array" => {
                walk(root, &schema["items"], &below(Step::Item), found);
                Shape::List
            }
            "object" => {
                let step: fn(String) -> Step = if schema["maxProperties"] == 1 {
                    Step::Variant
                } else {
                    Step::Member
                };
                for (name, member) in schema["properties"].as_object().into_iter().flatten() {
                    walk(root, member, &below(step(name.clone())), found);
                }
                let Some(entry) = entry(schema) else { continue };
                walk(root, entry, &below(Step::Entry), found);
                Shape::Map
            }
            other => panic!("the test has no extremes for the type {other}"),
        };
        found.push((path.to_vec(), shape, schema));
    }
}

/// Returns values that fit the schema, and of which one probably passes the check.
fn ordinary(root: &Value, schema: &Value) -> Vec<Value> {
    let schema = resolve(root, schema);
    let given = [
        schema.get("default"),
        schema["enum"].get(0),
        schema.get("minimum"),
    ];
    let mut values: Vec<Value> = given.into_iter().flatten().cloned().collect();
    values.extend(variants(schema).flat_map(|variant| ordinary(root, variant)));
    for name in types(schema) {
        match (name, entry(schema)) {
            ("string", _) => {
                values.extend([NAME, "1s", "/a", "GET", "true", "10.0.0.1"].map(Value::from))
            }
            ("integer" | "number", _) => values.extend([1, 200].map(Value::from)),
            ("array", _) => values.extend(
                ordinary(root, &schema["items"])
                    .iter()
                    .map(|item| json!([item])),
            ),
            ("object", Some(entry)) => {
                values.extend(
                    ordinary(root, entry)
                        .iter()
                        .map(|value| json!({NAME: value})),
                );
            }
            _ => {}
        }
    }
    values
}
