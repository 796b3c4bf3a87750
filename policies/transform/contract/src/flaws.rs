//! Finds the schemas of a bundle that can't be compiled, so that they cost only the operations that
//! use them.

use std::{collections::HashMap, sync::Arc};

use serde_json::{Map, Value, json};

/// The members of a bundle with the schemas of operations, and with the schemas that these refer
/// to.
const NAMED: &str = "properties";
const REFERRED: &str = "$defs";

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
    let mut users = HashMap::<String, Vec<(&str, String)>>::new();
    let mut open = Vec::<(&str, String, Arc<Flaw>)>::new();
    for part in [NAMED, REFERRED] {
        for (name, schema) in bundle[part].as_object().into_iter().flatten() {
            let mut targets = Map::new();
            add_targets(schema, &mut targets);
            for target in targets.keys() {
                users
                    .entry(target.clone())
                    .or_default()
                    .push((part, name.clone()));
            }

            let flaw = match missing.get(name).filter(|_| part == REFERRED) {
                Some(problem) => Some(Flaw {
                    pointer: String::new(),
                    problem: problem.clone(),
                }),
                None => check(&json!({NAMED: {"one": schema}, REFERRED: targets}))
                    .err()
                    .map(|flaw| {
                        let inner = flaw
                            .pointer
                            .strip_prefix("/properties/one")
                            .unwrap_or_default();
                        let name = name.replace('~', "~0").replace('/', "~1");
                        Flaw {
                            pointer: format!("/{part}/{name}{inner}"),
                            problem: flaw.problem,
                        }
                    }),
            };
            open.extend(flaw.map(|flaw| (part, name.clone(), Arc::new(flaw))));
        }
    }

    let mut flaws = Flaws::new();
    while let Some((part, name, flaw)) = open.pop() {
        bundle[part][&name] = Value::Bool(false);
        if part == NAMED {
            flaws.insert(name, flaw);
        } else {
            let users = users.remove(&name).into_iter().flatten();
            open.extend(users.map(|(part, user)| (part, user, flaw.clone())));
        }
    }
    flaws
}

/// Adds the schema `true` for each index that a schema refers to.
fn add_targets(schema: &Value, targets: &mut Map<String, Value>) {
    match schema {
        Value::Array(elements) => elements
            .iter()
            .for_each(|element| add_targets(element, targets)),
        Value::Object(members) => {
            let target = members
                .get("$ref")
                .and_then(|target| target.as_str()?.strip_prefix("#/$defs/"));
            targets.extend(target.map(|target| (target.to_owned(), Value::Bool(true))));
            members
                .values()
                .for_each(|member| add_targets(member, targets));
        }
        _ => {}
    }
}
