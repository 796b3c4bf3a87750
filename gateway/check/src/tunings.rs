//! Finds the *tunings* in a change: edits that leave everything unchanged that a check of routes
//! reads, such as a new number in a limit, or a new timeout of an upstream. The routes of such an
//! object need no check, however many they are. The object itself is checked as usual.

use std::collections::BTreeSet;

use model::{
    Config, Kind, Name, Op, Policy, PolicyCatalog, Upstream, duration, size, upstream::Target,
};
use policy::{Catalog, Stage, host::Compiler};
use serde_json::{Map, Value};

/// Further tunings count as other edits. A tuning costs two compilations, and saves little in a
/// large change.
const TUNINGS_MAX: usize = 64;

/// The objects that a change only tunes.
pub(crate) type Tunings<'o> = BTreeSet<(Kind, &'o Name)>;

/// Returns the tunings among the `ops` that turn the first config into the second.
pub(crate) fn find<'o>(catalog: &Catalog, configs: [&Config; 2], ops: &'o [Op]) -> Tunings<'o> {
    let is_tuned = |&(kind, name): &(Kind, &Name)| match kind {
        Kind::Policy => is_tuned_policy(catalog, configs, name),
        Kind::Group => is_tuned_group(configs, name),
        Kind::Upstream => is_tuned_upstream(configs, name),
        _ => false,
    };
    let objects = ops.iter().map(Op::target);
    objects.filter(is_tuned).take(TUNINGS_MAX).collect()
}

/// Returns the operations for all other objects.
pub(crate) fn other_ops(ops: &[Op], tunings: &Tunings<'_>) -> Vec<Op> {
    let others = ops.iter().filter(|op| !tunings.contains(&op.target()));
    others.cloned().collect()
}

/// The checks of routes know a policy by its type, its declaration, its references, the names and
/// lists in its document, and by whether its type takes an edit for a weakening. Only of a
/// transformation do they read more.
fn is_tuned_policy(catalog: &Catalog, configs: [&Config; 2], name: &Name) -> bool {
    let [Some(old), Some(new)] = configs.map(|config| config.policies.get(name)) else {
        return false;
    };
    let old: &Policy = &old.spec;
    let new: &Policy = &new.spec;
    let Some(kind) = catalog.get(&new.kind) else {
        return false;
    };
    let [before, after] = configs;
    let has_same_declaration = || {
        let old = Compiler::check(catalog, before).build(name, old);
        let new = Compiler::check(catalog, after).build(name, new);
        matches!((old, new), (Ok(old), Ok(new)) if old.declaration() == new.declaration())
    };

    old != new
        && old.kind == new.kind
        && kind.stage != Stage::Transform
        && are_fields_equal_but_for_amounts(&old.body, &new.body)
        && catalog.references(old) == catalog.references(new)
        && !(kind.is_weakened)(old, new, [before, after])
        && !(kind.is_weakened)(new, old, [after, before])
        && has_same_declaration()
}

fn are_fields_equal_but_for_amounts(old: &Map<String, Value>, new: &Map<String, Value>) -> bool {
    old.len() == new.len()
        && old.iter().all(|(field, old)| {
            new.get(field)
                .is_some_and(|new| is_equal_but_for_amounts(old, new))
        })
}

/// True if two values differ at most in numbers, durations and sizes outside lists.
fn is_equal_but_for_amounts(old: &Value, new: &Value) -> bool {
    let is_amount = |text: &str| duration::parse(text).is_ok() || size::parse(text).is_ok();
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => are_fields_equal_but_for_amounts(old, new),
        (Value::Number(_), Value::Number(_)) => true,
        (Value::String(old), Value::String(new)) if is_amount(old) && is_amount(new) => true,
        _ => old == new,
    }
}

/// The checks of routes read only whether any group overrides a policy.
fn is_tuned_group(configs: [&Config; 2], name: &Name) -> bool {
    let versions = configs.map(|config| config.groups.get(name));
    versions
        .into_iter()
        .flatten()
        .flat_map(|entry| entry.spec.policies.keys())
        .all(|policy| {
            let is_overridden = |config: &Config| config.overrides_of(policy).next().is_some();
            configs.into_iter().all(is_overridden)
        })
}

/// The checks of routes read which servers an upstream has and what it sends to them, but not how
/// it chooses one or how long it waits.
fn is_tuned_upstream(configs: [&Config; 2], name: &Name) -> bool {
    let [Some(old), Some(new)] = configs.map(|config| config.upstreams.get(name)) else {
        return false;
    };
    let old: &Upstream = &old.spec;
    let new: &Upstream = &new.spec;
    if old == new || old.targets.len() != new.targets.len() {
        return false;
    }

    let pairs = old.targets.iter().zip(&new.targets);
    let targets = pairs.map(|(old, new)| Target {
        weight: new.weight,
        priority: new.priority,
        ..old.clone()
    });
    let tuned = Upstream {
        targets: targets.collect(),
        slow_start: new.slow_start,
        panic_percent: new.panic_percent,
        dns_refresh: new.dns_refresh,
        balance: new.balance.clone(),
        health: new.health.clone(),
        retry: new.retry.clone(),
        timeout: new.timeout.clone(),
        limits: new.limits.clone(),
        ..old.clone()
    };
    tuned == *new
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use testkit::put;

    use super::*;

    fn is_tuning(kind: Kind, old: &Value, new: &Value) -> bool {
        let before = Config::default().with_ops(&[put(kind, "a", old)]);
        let ops = [put(kind, "a", new)];
        let after = before.with_ops(&ops);
        assert!(before.unreadable.is_empty() && after.unreadable.is_empty());
        !find(&policies_standard::standard(), [&before, &after], &ops).is_empty()
    }

    #[test]
    fn only_new_amounts_tune_a_policy() {
        let limit = |by: &str, requests: u32, per: &str| json!({"type": "rate-limit", "by": by, "limit": {"requests": requests, "per": per}});
        let old = limit("address", 9, "1s");
        let mut shadow = limit("address", 10, "1s");
        shadow["shadow"] = json!(true);
        for (new, expected) in [
            (limit("address", 10, "1s"), true),
            (limit("address", 9, "2s"), true),
            (limit("consumer", 10, "1s"), false),
            (shadow, false),
            (old.clone(), false),
        ] {
            assert_eq!(is_tuning(Kind::Policy, &old, &new), expected, "{new}");
        }
    }

    #[test]
    fn an_amount_that_a_policy_declares_is_no_tuning() {
        let [old, new] = ["1KiB", "2KiB"].map(|max| json!({"type": "body-limit", "max": max}));
        assert!(!is_tuning(Kind::Policy, &old, &new));
    }

    #[test]
    fn a_group_is_no_tuning_if_it_adds_the_first_override_or_removes_the_last() {
        let with = |cost: u32| json!({"policies": {"limit": {"cost": cost}}});
        assert!(is_tuning(Kind::Group, &with(1), &with(2)));
        assert!(!is_tuning(Kind::Group, &json!({}), &with(1)));
        assert!(!is_tuning(Kind::Group, &with(1), &json!({})));
    }

    #[test]
    fn a_tuned_upstream_keeps_its_servers_and_its_requests() {
        let targets = json!([{"address": "10.0.0.1:80"}]);
        let old = json!({"targets": targets});
        for (new, expected) in [
            (
                json!({"targets": targets, "timeout": {"response": "7s"}}),
                true,
            ),
            (
                json!({"targets": [{"address": "10.0.0.1:80", "weight": 7}]}),
                true,
            ),
            (json!({"targets": [{"address": "10.0.0.2:80"}]}), false),
            (
                json!({"targets": targets, "headers": {"x-user": "admin"}}),
                false,
            ),
        ] {
            assert_eq!(is_tuning(Kind::Upstream, &old, &new), expected, "{new}");
        }
    }
}
