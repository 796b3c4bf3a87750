//! Finds the schemas of a bundle that can't be compiled (*flaws*), so that only the operations that
//! use them are disabled. A *bundle* is one JSON Schema that holds all schemas of a document.

use std::{collections::HashMap, sync::Arc};

use serde_json::{Map, Value, json};

use crate::document::members;

/// The section of a bundle with the schemas of operations.
const OPERATION_SCHEMAS: &str = "properties";
/// The section of a bundle with the targets of references.
const DEFINITIONS: &str = "$defs";

/// Identifies a schema in a bundle.
#[derive(Clone)]
struct SchemaId {
    /// [`OPERATION_SCHEMAS`] or [`DEFINITIONS`].
    section: &'static str,
    name: String,
}

/// Why a schema can't be compiled.
#[derive(Debug)]
pub(crate) struct Flaw {
    /// A JSON pointer into the bundle. Empty if `problem` names the location.
    pub(crate) pointer: String,
    pub(crate) problem: String,
}

/// The flaws of the named schemas, by name. A flaw spreads along references.
pub(crate) type Flaws = HashMap<String, Arc<Flaw>>;

/// Replaces each flawed schema of a bundle with `false`. `missing` has the problems of references
/// by their indexes. `check` compiles one schema.
pub(crate) fn remove(
    bundle: &mut Value,
    missing: &HashMap<String, String>,
    check: impl Fn(&Value) -> Result<(), Flaw>,
) -> Flaws {
    // For each target of a reference, the schemas that refer to it.
    let mut referrers = HashMap::<String, Vec<SchemaId>>::new();
    let mut flawed = Vec::new();
    for section in [OPERATION_SCHEMAS, DEFINITIONS] {
        for (name, schema) in members(bundle, section) {
            let id = SchemaId {
                section,
                name: name.clone(),
            };
            let mut targets = Map::new();
            add_reference_stubs(schema, &mut targets);
            for target in targets.keys() {
                referrers
                    .entry(target.clone())
                    .or_default()
                    .push(id.clone());
            }

            if section == DEFINITIONS
                && let Some(problem) = missing.get(name)
            {
                let flaw = Flaw {
                    pointer: String::new(),
                    problem: problem.clone(),
                };
                flawed.push((id, Arc::new(flaw)));
            } else if let Err(flaw) = check_alone(&id, schema, &targets, &check) {
                flawed.push((id, Arc::new(flaw)));
            }
        }
    }

    // Spread each flaw to the schemas that refer to it. Removing the referrers ends cycles.
    let mut flaws = Flaws::new();
    while let Some((id, flaw)) = flawed.pop() {
        bundle[id.section][&id.name] = Value::Bool(false);
        if id.section == OPERATION_SCHEMAS {
            flaws.insert(id.name, flaw);
            continue;
        }
        for referrer in referrers.remove(&id.name).unwrap_or_default() {
            flawed.push((referrer, flaw.clone()));
        }
    }
    flaws
}

/// Compiles one schema with stubs for its `targets`. The flaw points into the original bundle.
fn check_alone(
    id: &SchemaId,
    schema: &Value,
    targets: &Map<String, Value>,
    check: impl Fn(&Value) -> Result<(), Flaw>,
) -> Result<(), Flaw> {
    let Err(flaw) = check(&json!({OPERATION_SCHEMAS: {"one": schema}, DEFINITIONS: targets}))
    else {
        return Ok(());
    };

    let relative_pointer = flaw
        .pointer
        .strip_prefix("/properties/one")
        .unwrap_or_default();
    // The escapes of a JSON pointer (RFC 6901).
    let name = id.name.replace('~', "~0").replace('/', "~1");
    Err(Flaw {
        pointer: format!("/{}/{name}{relative_pointer}", id.section),
        problem: flaw.problem,
    })
}

/// Adds the schema `true` for each index that a schema refers to.
fn add_reference_stubs(schema: &Value, targets: &mut Map<String, Value>) {
    match schema {
        Value::Array(elements) => {
            for element in elements {
                add_reference_stubs(element, targets);
            }
        }
        Value::Object(members) => {
            if let Some(Value::String(reference)) = members.get("$ref")
                && let Some(target) = reference.strip_prefix("#/$defs/")
            {
                targets.insert(target.to_owned(), Value::Bool(true));
            }
            for member in members.values() {
                add_reference_stubs(member, targets);
            }
        }
        _ => {}
    }
}
