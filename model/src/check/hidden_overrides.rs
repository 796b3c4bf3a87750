//! Refuses a change that hides the override of a group.
//!
//! If several groups of a consumer override a policy, only the first one counts. So a customer who
//! gets `paid` after `free` would keep the limit of `free`. A group that a consumer already has may
//! be hidden by the order of the list: that is how a new group takes precedence.

use std::collections::{BTreeMap, BTreeSet};

use itertools::Itertools;
use serde_json::{Map, Value};

use super::Violations;
use crate::{Change, Config, Consumer, Kind, Name};

/// The fields of a policy that a group replaces.
type Override = Map<String, Value>;

/// An override that has no effect for a consumer.
struct Hidden<'c> {
    policy: &'c Name,
    /// The first group that overrides the policy.
    winner: &'c Name,
    /// The group whose override is hidden, and its position in the consumer's list.
    group: &'c Name,
    index: usize,
}

pub(super) fn check(before: &Config, after: &Config, change: &Change, violations: &mut Violations) {
    for name in change.put_names(Kind::Consumer) {
        if violations.is_full() {
            return;
        }
        if let Some(entry) = after.consumers.get(name) {
            check_added_groups(before, after, name, &entry.spec, violations);
        }
    }
    check_edited_groups(before, after, change, violations);
}

/// Refuses a group that a consumer gets if an earlier group hides its override.
fn check_added_groups(
    before: &Config,
    after: &Config,
    name: &Name,
    consumer: &Consumer,
    violations: &mut Violations,
) {
    for hidden in find_hidden(after, consumer) {
        if was_member(before, name, consumer, hidden.group) {
            continue;
        }

        let Hidden {
            policy,
            winner,
            group,
            index,
        } = hidden;
        let others = consumer.groups.iter().filter(|other| *other != winner);
        let flags = others.map(|other| format!("--group {other}")).join(" ");
        let message = format!(
            "group {group} would have no effect on policy {policy}, because group {winner} comes \
             first and overrides it too. Keep one of them: `{flags}` replaces the groups"
        );
        violations.set_object(Kind::Consumer, name);
        violations.add(format_args!("groups[{index}]"), message);
        // The advice changes the list, and so the other findings.
        return;
    }
}

/// Refuses the edits of groups that newly hide an override, each with one consumer as an example.
fn check_edited_groups(
    before: &Config,
    after: &Config,
    change: &Change,
    violations: &mut Violations,
) {
    let [old_overrides, new_overrides] = [before, after].map(|config| {
        move |group: &Name| config.groups.get(group).map(|entry| &entry.spec.policies)
    });
    let is_edited =
        |group: &Name| old_overrides(group).is_some_and(|old| Some(old) != new_overrides(group));
    let edited_groups = change
        .put_names(Kind::Group)
        .filter(|group| is_edited(group))
        .map(|group| (Kind::Group, group));
    let members = after.users_of_any(Kind::Consumer, edited_groups);

    let mut reported = BTreeSet::new();
    for (name, entry) in after.consumers.select(members) {
        for hidden in find_hidden(after, &entry.spec) {
            let Hidden {
                policy,
                winner,
                group,
                ..
            } = hidden;
            let Some((old_winner, old_hidden)) = old_overrides(winner).zip(old_overrides(group))
            else {
                continue;
            };
            let old_pair = old_winner.get(policy).zip(old_hidden.get(policy));
            // Groups that the consumer gets in this change have their own rule.
            let was_in = |group: &Name| was_member(before, name, &entry.spec, group);
            if old_pair.is_some_and(|(first, later)| hides(first, later))
                || !was_in(winner)
                || !was_in(group)
            {
                continue;
            }

            let new_fields = new_overrides(group).and_then(|overrides| overrides.get(policy));
            let edited = if old_hidden.get(policy) == new_fields {
                winner
            } else {
                group
            };
            if reported.insert((edited, policy)) {
                let message = format!(
                    "group {group} would have no effect on policy {policy} for consumers such as \
                     {name}, because their group {winner} comes first and overrides it too. First \
                     take them out of one group: `--group` of `gwctl consumer set` replaces the \
                     groups"
                );
                violations.set_object(Kind::Group, edited);
                violations.add(format_args!("policies.{policy}"), message);
            }
        }
    }
}

/// Returns the overrides of a consumer's groups that an earlier group hides.
fn find_hidden<'c>(config: &'c Config, consumer: &'c Consumer) -> Vec<Hidden<'c>> {
    let mut hidden = Vec::new();
    if consumer.groups.len() < 2 {
        return hidden;
    }

    let mut winners = BTreeMap::new();
    for (index, group) in consumer.groups.iter().enumerate() {
        let Some(entry) = config.groups.get(group) else {
            continue;
        };
        for (policy, fields) in &entry.spec.policies {
            let (winner, winning_fields) = *winners.entry(policy).or_insert((group, fields));
            if winner != group && hides(winning_fields, fields) {
                hidden.push(Hidden {
                    policy,
                    winner,
                    group,
                    index,
                });
            }
        }
    }
    hidden
}

/// True if the later override of a policy sets something that the first one does not.
fn hides(first: &Override, later: &Override) -> bool {
    later
        .iter()
        .any(|(field, value)| first.get(field) != Some(value))
}

/// True if the consumer was in this group before the change, possibly under another name.
fn was_member(before: &Config, name: &Name, consumer: &Consumer, group: &Name) -> bool {
    before
        .holders_of_names(name, consumer)
        .filter_map(|(_, holder)| before.consumers.get(holder))
        .any(|old| old.spec.groups.contains(group))
}
