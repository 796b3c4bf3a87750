//! Finds the quotas that a change makes start again at 0. A quota is any policy that declares
//! [`StoredCounts`].

use std::collections::{BTreeMap, BTreeSet};

use gateway_routes::{route::PolicyKinds, teams::visible_name};
use model::{Kind, Name, Op, Route, Visibility};
use policy::{
    StoredCounts,
    host::{Compiler, build_override},
};

use crate::affected::Affected;

/// A quota that loses its counts, and a sentence about that without the names of hidden objects.
pub(super) type Restart = (Name, String);

/// Returns the quotas that lose their counts. `old` and `new` are the config without and with
/// `ops`. A consumer that moves to a group with other limits has a new plan, which is no restart.
pub(super) fn find(
    old: &Affected<'_>,
    new: &Affected<'_>,
    ops: &[Op],
    visibility: &Visibility,
) -> Vec<Restart> {
    let mut restarts = edited_quotas(old, new, ops, visibility);
    restarts.extend(replaced_quotas(old, new, visibility));
    restarts
}

/// Returns the restarts of quotas that keep their name.
fn edited_quotas(
    old: &Affected<'_>,
    new: &Affected<'_>,
    ops: &[Op],
    visibility: &Visibility,
) -> Vec<Restart> {
    let configs = [old.kinds.config, new.kinds.config];
    let changed = |kind: Kind| ops.iter().filter(move |op| op.kind() == kind).map(Op::name);
    // The groups whose variants can differ, by policy.
    let mut edited = BTreeMap::<&Name, BTreeSet<&Name>>::new();
    for config in configs {
        for policy in changed(Kind::Policy) {
            let groups = config.overrides_of(policy).map(|(group, _)| group);
            edited.entry(policy).or_default().extend(groups);
        }
        for (group, entry) in config.groups.select(changed(Kind::Group)) {
            for policy in entry.spec.policies.keys() {
                edited.entry(policy).or_default().insert(group);
            }
        }
    }

    let mut restarts = Vec::new();
    for (name, groups) in edited {
        if new.policy(name).is_none() || stored_counts(old, name, None).is_none() {
            continue;
        }
        let shown = visible_name(name, visibility);
        if let Some(reason) = restart_reason(old, new, name, None) {
            let sentence = format!("quota {shown} starts again at 0, because {reason}");
            restarts.push((name.clone(), sentence));
            continue;
        }

        for group in groups {
            if let Some(reason) = restart_reason(old, new, name, Some(group)) {
                let group = visible_name(group, visibility);
                let sentence =
                    format!("quota {shown} starts again at 0 for group {group}, because {reason}");
                restarts.push((name.clone(), sentence));
            }
        }
    }
    restarts
}

/// Returns why the members of `group`, or callers without a group, lose their counts of a policy.
fn restart_reason(
    old: &Affected<'_>,
    new: &Affected<'_>,
    policy: &Name,
    group: Option<&Name>,
) -> Option<String> {
    let before = stored_counts(old, policy, group)?;
    let Some(after) = stored_counts(new, policy, group) else {
        return Some("its type changes".to_owned());
    };
    difference(&before, &after)
}

/// Returns why the counts of `before` don't continue in `after`.
fn difference(before: &StoredCounts, after: &StoredCounts) -> Option<String> {
    if before.by != after.by {
        return Some("its `by` changes".to_owned());
    }
    if before.group != after.group {
        return Some("the group gains or loses its own counters".to_owned());
    }

    // A limit that is only added or only removed leaves the other counts unchanged.
    let lost = before.limits.difference(&after.limits).next()?;
    let added = after.limits.difference(&before.limits).next()?;
    Some(format!("it counts {added} instead of {lost}"))
}

/// Returns the restarts on routes that get another quota, or that are counted by another name.
fn replaced_quotas(
    old: &Affected<'_>,
    new: &Affected<'_>,
    visibility: &Visibility,
) -> Vec<Restart> {
    let added_routes: Vec<(&Name, &Route)> = new
        .routes
        .iter()
        .filter(|(name, _)| !old.kinds.config.routes.contains_key(*name))
        .map(|&(name, entry)| (name, &*entry.spec))
        .collect();

    // One route is enough as an example for each quota.
    let mut restarts = BTreeMap::new();
    for &(name, entry) in &old.routes {
        let route = &*entry.spec;
        let before = quotas_of_route(old, name, route);
        if before.is_empty() {
            continue;
        }

        // A route counts as renamed if a new route matches the same requests.
        let successor = match new.kinds.config.routes.get(name) {
            Some(kept) => Some((name, &*kept.spec)),
            None => added_routes
                .iter()
                .copied()
                .find(|(_, added)| added.hosts == route.hosts && added.matches == route.matches),
        };
        let Some((new_name, new_route)) = successor else {
            continue;
        };
        let after = quotas_of_route(new, new_name, new_route);
        let replacement = after.keys().find(|quota| !before.contains_key(*quota));

        for (quota, counts) in &before {
            let is_kept = after.contains_key(quota);
            let reason = match replacement {
                Some(other) if !is_kept => {
                    format!("policy {} replaces it", visible_name(other, visibility))
                }
                _ if is_kept && counts.is_per_route && new_name != name => {
                    "it counts by the name of the route".to_owned()
                }
                _ => continue,
            };
            let [shown, shown_route] = [quota, new_name].map(|name| visible_name(name, visibility));
            restarts.entry(quota.clone()).or_insert_with(|| {
                format!("quota {shown} starts again at 0 on route {shown_route}, because {reason}")
            });
        }
    }
    restarts.into_iter().collect()
}

fn quotas_of_route(
    affected: &Affected<'_>,
    name: &Name,
    route: &Route,
) -> BTreeMap<Name, StoredCounts> {
    let policies = affected.kinds.config.all_policies_of(name, route);
    policies
        .filter_map(|policy| Some((policy.clone(), stored_counts(affected, policy, None)?)))
        .collect()
}

/// Returns what a policy declares for the members of `group`, or for callers without a group.
fn stored_counts(
    affected: &Affected<'_>,
    policy: &Name,
    group: Option<&Name>,
) -> Option<StoredCounts> {
    let PolicyKinds { catalog, config } = affected.kinds;
    if let Some(group) = group
        && let Some(fields) = config.override_of(policy, group)
    {
        let spec = &config.policies.get(policy)?.spec;
        let compiler = Compiler::check(catalog, config);
        let variant = build_override(policy, spec, group, fields, compiler).ok()?;
        return variant.declaration().stored_counts.clone();
    }
    affected.policy(policy)?.declaration().stored_counts.clone()
}

#[cfg(test)]
mod tests;
