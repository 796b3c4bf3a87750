//! Warns about caches that can't store any response of their route.

use std::collections::{BTreeMap, BTreeSet};

use model::{Config, Kind, Name};
use policy::{Dependence, Stage, host::Compiler};

use crate::plan::{CompiledRoute, Plan, route::PolicyKinds};

/// Returns a warning for each changed route whose messages depend on more than its cache tells apart.
/// `put` are the objects of the change, and `after` is the config with the change applied.
pub(super) fn warnings(plan: &Plan, after: &Config, put: &BTreeSet<(Kind, &Name)>) -> Vec<String> {
    let kinds = PolicyKinds { catalog: &plan.catalog, config: after };
    let has = |kind: Kind| put.iter().any(|(own, _)| *own == kind);
    let (has_policy, has_requirement) = (has(Kind::Policy), has(Kind::Requirement));
    let is_put = |policy: &Name| put.contains(&(Kind::Policy, policy));
    let is_cache = |policy: &Name| kinds.get(policy).is_some_and(|kind| kind.stage == Stage::Cache);
    // Each policy is compiled at most once.
    let mut declared: BTreeMap<Name, Dependence> = BTreeMap::new();
    let mut dependence_of = |policy: &Name| {
        *declared.entry(policy.clone()).or_insert_with(|| {
            let compiled = (!is_put(policy)).then_some(&plan.policies);
            let compiler = Compiler { compiled, ..Compiler::check(&plan.catalog, after) };
            let declaration =
                compiler.policy(policy).map(|built| built.declaration().clone()).unwrap_or_default();
            if declaration.is_transparent { Dependence::None } else { declaration.dependence }
        })
    };
    let mut warnings = Vec::new();
    for (name, entry) in after.routes.iter().take_while(|_| !put.is_empty()) {
        let is_new = has_requirement || put.contains(&(Kind::Route, name));
        if !is_new && !has_policy {
            continue;
        }
        let policies = after.policies_of(&entry.spec);
        let names = policies.names();
        let Some(cache) = names.iter().copied().find(|own| is_cache(own)) else { continue };
        let is_new = is_new || names.iter().copied().any(is_put);
        if !is_new && entry.spec.compose.is_none() {
            continue;
        }
        let Ok(route) = CompiledRoute::compile(name, entry, &after.requirements, &kinds) else { continue };
        let of_steps = || route.steps().iter().flat_map(|step| &step.policies);
        if !is_new && !of_steps().any(is_put) {
            continue;
        }
        let later = route.policies.iter().skip_while(|own| *own != cache).skip(1);
        let later = later.filter(|own| policies.always_runs(own)).chain(of_steps());
        let of_policies = later.map(|own| (dependence_of(own), Some(own))).max().unwrap_or_default();
        let (dependence, cause) = of_policies.max((route.dependence(), None));
        if dependence > dependence_of(cache) {
            let cause = cause.map_or_else(|| "the route".to_owned(), |own| format!("policy {own}"));
            let problem = if dependence == Dependence::Caller {
                "depends on the caller: store a copy for each caller"
            } else {
                "reads the headers, address or id of the request: remove that expression"
            };
            warnings.push(format!(
                "route {name}: policy {cache} never stores a response, because {cause} {problem}, or remove \
                 the cache"
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use model::document::Document;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cache_that_never_stores_causes_a_warning() {
        let set = |value: &str| json!({"headers": {"set": {"x-a": value}}});
        let policies = json!({
            "all": {"type": "cache"},
            "own": {"type": "cache", "by": "consumer"},
            "edit": {"type": "transform", "request": set("{caller.consumer}")},
        });
        for (names, value, expected) in [
            (&["all"][..], "{request.address}", "all never stores a response, because the route reads"),
            (&["own"][..], "{request.address}", "because the route reads"),
            (&["edit", "all"][..], "1", "because policy edit depends on the caller"),
            (&["edit", "own"][..], "{caller.consumer}", ""),
            (&["all"][..], "{request.path}", ""),
            (&["edit"][..], "{request.address}", ""),
        ] {
            let route = json!({"policies": names, "upstream": "u", "request": set(value)});
            let document = json!({"version": 1, "policies": policies, "routes": {"r": route}});
            let mut config = Config::default();
            let change = Document::read(&document.to_string()).unwrap().change(&config, false);
            config.apply(&change);
            let found = Plan::new(policies::standard()).warnings(&config, &change.ops).concat();
            assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{route}: {found}");
        }
    }
}
