//! Limits the chains of schemas that apply to the same value, by `$ref`, `allOf` and the like. The
//! validator recurses along such a chain without an access to the value, so no budget can stop it.

use std::{
    collections::{HashMap, hash_map::Entry},
    ptr,
};

use jsonschema::{Draft, Registry, uri};
use serde_json::Value;

/// The maximum number of schemas in a chain.
const CHAIN_MAX: usize = 100;

/// Maps each schema, by address, to the subschemas that apply to the same value.
type Edges = HashMap<*const Value, Vec<*const Value>>;

/// The schemas of a document. Their addresses are only keys, and are never dereferenced.
pub(crate) struct Graph {
    edges: Edges,
    /// The schemas in the order of their discovery. All cluster nodes must get the same result, so
    /// it must not depend on hash order.
    order: Vec<*const Value>,
}

/// Returns the schemas within a schema that apply to the same value.
pub(crate) fn parts(schema: &Value) -> impl Iterator<Item = &Value> {
    let values_of = |keywords: &'static [&'static str]| {
        keywords.iter().filter_map(|keyword| schema.get(keyword))
    };
    let lists = values_of(&["allOf", "anyOf", "oneOf"])
        .filter_map(Value::as_array)
        .flatten();
    let objects = values_of(&["dependentSchemas", "dependencies"]).filter_map(Value::as_object);
    values_of(&["not", "if", "then", "else"])
        .chain(lists)
        .chain(objects.flat_map(|schemas| schemas.values()))
}

impl Graph {
    /// Checks that no chain is too long. A cycle counts once: the validator does not repeat it.
    pub(crate) fn check_chains(&self) -> Result<(), String> {
        let mut lengths = HashMap::new();
        for schema in &self.order {
            if chain_length(&self.edges, *schema, CHAIN_MAX, &mut lengths).is_none() {
                return Err(format!(
                    "more than {CHAIN_MAX} schemas lead to each other by `$ref`, `allOf` and the \
                     like: shorten the chain"
                ));
            }
        }
        Ok(())
    }
}

/// Finds all schemas that are reachable from the root, and resolves their references.
pub(crate) fn build_graph(root: &Value, draft: Draft) -> Result<Graph, String> {
    let resource = draft.create_resource_ref(root);
    let id = resource.id().unwrap_or("json-schema:///");
    let base = uri::from_str(id.trim_end_matches('#')).map_err(|error| error.to_string())?;
    let registry = Registry::new()
        .draft(draft)
        .retrieve_known_draft_meta_schemas(true)
        .add(base.as_str(), root)
        .and_then(|builder| builder.prepare())
        .map_err(|error| error.to_string())?;

    let mut edges = Edges::new();
    let mut order = Vec::new();
    let mut pending = vec![(root, registry.resolver(base.clone()), draft)];
    while let Some((schema, resolver, draft)) = pending.pop() {
        let Entry::Vacant(entry) = edges.entry(ptr::from_ref(schema)) else {
            continue;
        };
        order.push(ptr::from_ref(schema));

        let successors = entry.insert(parts(schema).map(ptr::from_ref).collect());
        for subschema in draft.subresources_of(schema).chain(parts(schema)) {
            let draft = draft.detect(subschema);
            if let Ok(resolver) = resolver.in_subresource(draft.create_resource_ref(subschema)) {
                pending.push((subschema, resolver, draft));
            }
        }

        let reference_in = |keyword: &str| schema.get(keyword).and_then(Value::as_str);
        let targets = [
            reference_in("$ref").map(|reference| resolver.lookup(reference)),
            reference_in("$dynamicRef").map(|reference| resolver.lookup_dynamic_ref(reference)),
            reference_in("$recursiveRef").map(|_| resolver.lookup_recursive_ref()),
        ];
        // Compiling reports a broken reference, unless its schema is unused.
        for target in targets.into_iter().flatten().flatten() {
            successors.push(ptr::from_ref(target.contents()));
            pending.push(target.into_inner());
        }
    }

    Ok(Graph { edges, order })
}

/// Returns the length of the longest chain that begins at a schema, or `None` if it exceeds `max`.
fn chain_length(
    edges: &Edges,
    schema: *const Value,
    max: usize,
    lengths: &mut HashMap<*const Value, usize>,
) -> Option<usize> {
    if let Some(&length) = lengths.get(&schema) {
        return (length <= max).then_some(length);
    }
    let rest_max = max.checked_sub(1)?;

    // A cycle ends when it returns to this entry.
    lengths.insert(schema, 0);
    let mut longest = 0;
    for next in edges.get(&schema).into_iter().flatten() {
        longest = longest.max(chain_length(edges, *next, rest_max, lengths)?);
    }
    lengths.insert(schema, longest + 1);
    Some(longest + 1)
}
