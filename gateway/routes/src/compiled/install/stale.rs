//! Finds the policies that a new config makes stale, and the order in which to compile
//! the policies.

use std::collections::{BTreeMap, BTreeSet};

use model::{Config, Kind, Name, PolicyCatalog, objects::Diff};
use policy::Catalog;

/// Returns the groups whose overrides have changed, by the overridden policy.
pub(super) fn changed_overrides<'a>(
    old: &'a Config,
    new: &'a Config,
) -> BTreeMap<&'a Name, Vec<&'a Name>> {
    let mut groups = BTreeMap::<&Name, Vec<&Name>>::new();
    for diff in old.groups.diff(&new.groups) {
        let group = diff.name();
        let versions = [old, new].map(|config| config.groups.get(group));
        let policies: BTreeSet<&Name> = versions
            .into_iter()
            .flatten()
            .flat_map(|entry| entry.spec.policies.keys())
            .collect();
        for policy in policies {
            if old.override_of(policy, group) != new.override_of(policy, group) {
                groups.entry(policy).or_default().push(group);
            }
        }
    }
    groups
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

    // References can be transitive, so repeat until a round finds no further policy.
    while !changed.is_empty() {
        let users = new.policies_using(&changed, catalog);
        changed.clear();
        for name in users {
            if policies.insert(name) {
                changed.insert((Kind::Policy, name));
            }
        }
    }
    policies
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
