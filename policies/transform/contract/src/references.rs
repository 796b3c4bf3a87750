//! Limits the chains of schemas that apply to the same value, by `$ref`, `allOf` and the like. The
//! validator recurses along such a chain without an access to the value, so no budget can stop it.

use std::{
    collections::{HashMap, hash_map::Entry},
    ptr,
};

use jsonschema::{Draft, ReferencingError, Registry, uri};
use serde_json::Value;

/// The maximum number of schemas in a chain.
const CHAIN_MAX: usize = 100;

/// Maps each schema, by address, to the subschemas that apply to the same value.
type Graph = HashMap<*const Value, Vec<*const Value>>;

/// Returns the schemas within a schema that apply to the same value.
pub(crate) fn parts(schema: &Value) -> impl Iterator<Item = &Value> {
    let named = |keywords: &'static [&'static str]| {
        keywords.iter().filter_map(|keyword| schema.get(keyword))
    };
    let lists = named(&["allOf", "anyOf", "oneOf"])
        .filter_map(Value::as_array)
        .flatten();
    let objects = named(&["dependentSchemas", "dependencies"]).filter_map(Value::as_object);
    named(&["not", "if", "then", "else"])
        .chain(lists)
        .chain(objects.flat_map(|schemas| schemas.values()))
}

/// Checks that no chain is too long. A cycle counts once: the validator does not repeat it.
pub(crate) fn check_chains(root: &Value, draft: Draft) -> Result<(), String> {
    let failed = |error: ReferencingError| error.to_string();
    let resource = draft.create_resource_ref(root);
    let base = uri::from_str(
        resource
            .id()
            .unwrap_or("json-schema:///")
            .trim_end_matches('#'),
    )
    .map_err(failed)?;
    let registry = Registry::new()
        .draft(draft)
        .retrieve_known_draft_meta_schemas(true);
    let registry = registry
        .add(base.as_str(), root)
        .and_then(|added| added.prepare())
        .map_err(failed)?;

    let mut graph = Graph::new();
    let mut order = Vec::new();
    let mut open = vec![(root, registry.resolver(base.clone()), draft)];
    while let Some((schema, resolver, draft)) = open.pop() {
        let Entry::Vacant(entry) = graph.entry(ptr::from_ref(schema)) else {
            continue;
        };
        order.push(ptr::from_ref(schema));

        let next = entry.insert(parts(schema).map(ptr::from_ref).collect());
        for inner in draft.subresources_of(schema).chain(parts(schema)) {
            let draft = draft.detect(inner);
            let inside = resolver.in_subresource(draft.create_resource_ref(inner));
            open.extend(inside.ok().map(|resolver| (inner, resolver, draft)));
        }

        let text = |keyword: &str| schema.get(keyword).and_then(Value::as_str);
        let targets = [
            text("$ref").map(|reference| resolver.lookup(reference)),
            text("$dynamicRef").map(|reference| resolver.lookup_dynamic_ref(reference)),
            text("$recursiveRef").map(|_| resolver.lookup_recursive_ref()),
        ];

        // A broken reference can only be in an unused schema, or compiling would have failed.
        for target in targets.into_iter().flatten().flatten() {
            next.push(ptr::from_ref(target.contents()));
            open.push(target.into_inner());
        }
    }

    // All cluster nodes must get the same result, so it must not depend on hash order.
    let mut lengths = HashMap::new();
    if order
        .into_iter()
        .all(|schema| chain_length(&graph, schema, CHAIN_MAX, &mut lengths).is_some())
    {
        return Ok(());
    }
    Err(format!(
        "more than {CHAIN_MAX} schemas lead to each other by `$ref`, `allOf` and the like: \
         shorten the chain"
    ))
}

/// Returns the length of the longest chain that begins at a schema, or `None` if it exceeds `max`.
fn chain_length(
    graph: &Graph,
    schema: *const Value,
    max: usize,
    lengths: &mut HashMap<*const Value, usize>,
) -> Option<usize> {
    if let Some(length) = lengths.get(&schema) {
        return Some(*length).filter(|length| *length <= max);
    }
    let rest_max = max.checked_sub(1)?;
    let mut longest = 0;
    lengths.insert(schema, 0);
    for next in graph.get(&schema).into_iter().flatten() {
        longest = longest.max(chain_length(graph, *next, rest_max, lengths)?);
    }
    lengths.insert(schema, longest + 1);
    Some(longest + 1)
}
