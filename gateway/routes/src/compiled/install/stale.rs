//! Finds the policies and routes that a new config makes stale, and the order in which to compile
//! the policies.

use std::collections::BTreeSet;

use model::{Config, Entry, Kind, Name, PolicyCatalog, Route, objects::Diff, policy::Reference};
use policy::Catalog;

/// Returns the policies whose group overrides may have changed.
pub(super) fn policies_with_changed_overrides<'a>(
    old: &'a Config,
    new: &'a Config,
) -> BTreeSet<&'a Name> {
    let mut policies = BTreeSet::new();
    for item in old.groups.diff(&new.groups) {
        let (before, after) = match item {
            Diff::Removed(_, entry) => (Some(entry), None),
            Diff::Put(_, before, after) => (before, Some(after)),
        };
        for group in before.into_iter().chain(after) {
            policies.extend(group.spec.policies.keys());
        }
    }
    policies
}

/// Returns the policies that refer to changed secrets, policies or files, or whose own keys have
/// changed.
pub(super) fn dependent_policies<'a>(
    catalog: &Catalog,
    old: &'a Config,
    new: &'a Config,
) -> BTreeSet<&'a Name> {
    let mut changed = BTreeSet::new();
    for diff in old.secrets.diff(&new.secrets) {
        changed.insert((Kind::Secret, diff.name()));
    }
    for diff in old.policies.diff(&new.policies) {
        changed.insert((Kind::Policy, diff.name()));
    }
    for diff in old.schemas.diff(&new.schemas) {
        changed.insert((Kind::Schema, diff.name()));
    }
    for diff in old.rule_sets.diff(&new.rule_sets) {
        changed.insert((Kind::RuleSet, diff.name()));
    }
    for diff in old.address_lists.diff(&new.address_lists) {
        changed.insert((Kind::AddressList, diff.name()));
    }

    let mut policies = BTreeSet::new();
    for diff in old.rotating_keys.diff(&new.rotating_keys) {
        let (Diff::Removed(_, key) | Diff::Put(_, _, key)) = diff;
        changed.insert((Kind::Policy, &key.spec.policy));
        policies.insert(&key.spec.policy);
    }
    if changed.is_empty() {
        return policies;
    }

    let references: Vec<_> = new
        .policies
        .iter()
        .filter_map(|(name, entry)| Some((name, catalog.references(&entry.spec)?)))
        .collect();

    // References can be transitive, so repeat until a round finds no further policy.
    loop {
        let count_before = policies.len();
        for (name, references) in &references {
            let is_stale = references
                .iter()
                .any(|reference| changed.contains(&(reference.kind, &reference.name)));
            if is_stale {
                policies.insert(*name);
                changed.insert((Kind::Policy, *name));
            }
        }
        if policies.len() == count_before {
            return policies;
        }
    }
}

/// True if a reference names a secret in `secrets`.
pub fn names_any(references: &[Reference], secrets: &BTreeSet<&Name>) -> bool {
    references
        .iter()
        .any(|reference| secrets.contains(&reference.name))
}

/// Returns the routes that add a secret in `secrets` to requests.
pub fn routes_with_secrets<'c>(
    config: &'c Config,
    secrets: &BTreeSet<&Name>,
) -> Vec<(&'c Name, &'c Entry<Route>)> {
    if secrets.is_empty() {
        return Vec::new();
    }
    config
        .routes
        .iter()
        .filter(|(_, entry)| names_any(&entry.spec.secret_references(), secrets))
        .collect()
}

/// Sorts policies topologically: each comes after the policies that it references and may embed.
pub(super) fn in_build_order<'a>(
    catalog: &Catalog,
    config: &Config,
    mut unvisited: BTreeSet<&'a Name>,
) -> Vec<&'a Name> {
    let mut order = Vec::with_capacity(unvisited.len());
    // A depth-first search. A policy stays on the stack until all its references are visited.
    let mut stack = Vec::new();
    while let Some(name) = stack.pop().or_else(|| unvisited.pop_first()) {
        let references = config
            .policies
            .get(name)
            .and_then(|entry| catalog.references(&entry.spec));
        let mut policies = references
            .iter()
            .flatten()
            .filter(|referenced| referenced.kind == Kind::Policy);
        match policies.find_map(|referenced| unvisited.take(&referenced.name)) {
            Some(referenced) => stack.extend([name, referenced]),
            None => order.push(name),
        }
    }
    order
}

#[cfg(test)]
mod tests {
    use policies_standard::standard;
    use testkit::config;

    use super::*;

    #[test]
    fn a_policy_is_built_after_those_that_it_names_and_circles_end() {
        let config = config(&[
            (
                Kind::Policy,
                "a",
                r#"{"type":"any-of","policies":["d","b"]}"#,
            ),
            (
                Kind::Policy,
                "b",
                r#"{"type":"any-of","policies":["a","c"]}"#,
            ),
            (Kind::Policy, "c", r#"{"type":"basic"}"#),
            (Kind::Policy, "d", r#"{"type":"basic"}"#),
        ]);
        let order = in_build_order(&standard(), &config, config.policies.keys().collect());
        assert_eq!(
            order.into_iter().map(Name::as_str).collect::<Vec<_>>(),
            ["d", "c", "b", "a"]
        );
    }
}
