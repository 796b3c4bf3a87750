//! Refuses a policy that accepts the API keys meant for another policy, unless it says so.
//!
//! A key belongs to a consumer, so every policy of the consumer's owner can accept it. With two
//! such policies, each needs `allow`. The members of an `any-of` count as one policy, unless
//! one of them has `allow`, or is also used without the others.

use std::collections::{BTreeMap, BTreeSet};

use gateway_core::support::violations::Violations;
use model::{Config, Kind, Name, Op, PolicyCatalog};
use policy::Catalog;

/// Checks the policies that `ops` change, and those that begin to share their keys. So stored
/// policies can be corrected one by one.
pub(super) fn check(
    catalog: &Catalog,
    before: &Config,
    after: &Config,
    ops: &[Op],
    violations: &mut Violations,
) {
    let accepts_keys = |config: &Config, name: &Name| {
        let entry = config.policies.get(name);
        let declared = entry.and_then(|entry| catalog.credentials(name, &entry.spec));
        declared.is_some_and(|declared| declared.accepts_api_keys)
    };
    let concerns_keys = ops.iter().map(Op::target).any(|(kind, name)| {
        kind == Kind::Policy
            && (accepts_keys(after, name) || accepts_keys(before, name))
            && !keeps_its_role(catalog, [before, after], name)
    });
    if !concerns_keys && !uses_further_open_policy(catalog, before, after, ops) {
        return;
    }

    let new = KeyPolicies::new(catalog, after);
    if new.without_allow.is_empty() {
        return;
    }
    let old = KeyPolicies::new(catalog, before);
    for &name in &new.without_allow {
        // A stored policy that shares its keys already blocks no route.
        if !concerns_keys && old.owners.keys().any(|other| old.share_keys(name, other)) {
            continue;
        }

        let [old_spec, new_spec] =
            [before, after].map(|config| config.policies.get(name).map(|entry| &entry.spec));
        let is_changed = old_spec != new_spec;
        let other = new.owners.keys().find(|other| {
            new.share_keys(name, other) && (is_changed || !old.share_keys(name, other))
        });
        if let Some(other) = other {
            let message = describe(name, other, is_changed);
            violations.add(format!("policies.{name}.allow"), message);
        }
    }
}

/// True if a policy has `allow` before and after an edit, and keeps its members. The edit then
/// changes nothing that this check reads.
fn keeps_its_role(catalog: &Catalog, configs: [&Config; 2], name: &Name) -> bool {
    let [old, new] = configs.map(|config| {
        let policy = &config.policies.get(name)?.spec;
        let mut members = catalog.references(policy)?;
        members.retain(|used| used.kind == Kind::Policy);
        Some((catalog.credentials(name, policy)?, members))
    });
    old == new && new.is_some_and(|(declared, _)| !declared.lacks_allow)
}

/// True if an object begins to use a policy that lacks `allow`.
fn uses_further_open_policy(
    catalog: &Catalog,
    before: &Config,
    after: &Config,
    ops: &[Op],
) -> bool {
    let lacks_allow = |name: &Name| {
        let entry = after.policies.get(name);
        let declared = entry.and_then(|entry| catalog.credentials(name, &entry.spec));
        declared.is_some_and(|declared| declared.lacks_allow)
    };
    ops.iter().map(Op::target).any(|(kind, name)| {
        let old = used_policies(before, kind, name);
        used_policies(after, kind, name)
            .into_iter()
            .any(|policy| !old.contains(&policy) && lacks_allow(policy))
    })
}

/// Returns the policies that an object applies to requests. A registry stands for its rules from
/// Kubernetes, because their authors can't add `allow` to a policy.
fn used_policies<'c>(config: &'c Config, kind: Kind, name: &Name) -> Vec<&'c Name> {
    let mut used = Vec::new();
    match kind {
        Kind::Route if !name.belongs_to_controller() => {
            if let Some(entry) = config.routes.get(name) {
                used.extend(config.all_policies_of(name, &entry.spec));
            }
        }
        Kind::Requirement => {
            if let Some(entry) = config.requirements.get(name) {
                used.extend(&entry.spec.policies);
            }
        }
        Kind::Registry => {
            if let Some(entry) = config.registries.get(name)
                && let Some(api) = &entry.spec.gateway_api
            {
                used.extend(&api.uses.policies);
            }
        }
        _ => {}
    }
    used
}

fn describe(name: &Name, other: &Name, is_changed: bool) -> String {
    let place = if is_changed {
        "With gwctl, add".to_owned()
    } else {
        format!(
            "Edit {name} first: in its file, in the console, or by `gwctl policy set {name}` \
             with"
        )
    };
    format!(
        "is missing, so this policy also accepts the API keys meant for policy {other}. Name its \
         callers with `allow: {{groups: [GROUP]}}`, or accept every consumer with `allow: all`. \
         {place} `--set allow.groups=GROUP` or `--set allow=all`"
    )
}

/// The policies of a config that check API keys themselves.
#[derive(Default)]
struct KeyPolicies<'c> {
    /// The team of each policy, or `None` for the platform.
    owners: BTreeMap<&'c Name, Option<String>>,
    without_allow: Vec<&'c Name>,
    /// The members of each policy that leaves the check of a key to other policies.
    combinations: Vec<BTreeSet<Name>>,
    /// The policies that are used outside of a combination. Empty unless a member lacks `allow`.
    used_alone: BTreeSet<&'c Name>,
}

impl<'c> KeyPolicies<'c> {
    fn new(catalog: &Catalog, config: &'c Config) -> Self {
        let mut found = Self::default();
        for (name, entry) in &config.policies {
            let declared = catalog.credentials(name, &entry.spec).unwrap_or_default();
            if !declared.accepts_api_keys {
                continue;
            }

            let references = catalog.references(&entry.spec).into_iter().flatten();
            let members: BTreeSet<Name> = references
                .filter(|used| used.kind == Kind::Policy)
                .map(|used| used.name)
                .collect();
            if !members.is_empty() {
                found.combinations.push(members);
                continue;
            }

            let team = config.owner(name.as_str()).team().map(ToString::to_string);
            found.owners.insert(name, team);
            if declared.lacks_allow {
                found.without_allow.push(name);
            }
        }

        let mut members = found.combinations.iter().flatten();
        if members.any(|member| found.without_allow.contains(&member)) {
            for kind in [Kind::Route, Kind::Requirement, Kind::Registry] {
                for name in config.names(kind) {
                    found.used_alone.extend(used_policies(config, kind, &name));
                }
            }
        }
        found
    }

    /// True if both policies check the keys of the same consumers, and `first` can do so without
    /// `second`.
    fn share_keys(&self, first: &Name, second: &Name) -> bool {
        let mut lists = self
            .combinations
            .iter()
            .filter(|members| members.contains(first))
            .peekable();
        // Otherwise a client could avoid the list of `second` by sending its key for `first`.
        let is_always_combined = self.without_allow.contains(&second)
            && !self.used_alone.contains(first)
            && lists.peek().is_some()
            && lists.all(|members| members.contains(second));
        let owners = self.owners.get(first).zip(self.owners.get(second));
        first != second
            && owners.is_some_and(|(first, second)| first == second)
            && !is_always_combined
    }
}

#[cfg(test)]
mod tests {
    use model::{Change, Violation, document::Document};

    use super::*;
    use crate::{Input, check_applied};

    const OPEN: &str = "a: {type: api-key}, b: {type: basic}";

    fn change(config: &Config, policies: &str) -> Change {
        let text = format!(
            "{{version: 1, teams: {{pay: {{owns: [pay.example]}}}}, policies: {{{policies}}}}}"
        );
        Document::read(&text).unwrap().change(config)
    }

    /// Applies policies to a config whose `stored` policies were not checked.
    fn violations(stored: &str, policies: &str, input: Input) -> Vec<Violation> {
        let empty = Config::default();
        let before = empty.with_ops(&change(&empty, stored).ops);
        let change = change(&before, policies);
        let after = before.with_ops(&change.ops);
        let catalog = policies_standard::standard();
        check_applied(&catalog, &before, &after, &change, input)
    }

    /// Returns the names of the policies that need `allow`.
    fn refused(stored: &str, policies: &str, input: Input) -> String {
        let violations = violations(stored, policies, input);
        let paths: Vec<&str> = violations.iter().map(|one| &*one.path).collect();
        paths
            .join(" ")
            .replace("policies.", "")
            .replace(".allow", "")
    }

    #[test]
    fn each_of_two_policies_for_keys_must_say_whom_it_accepts() {
        let issuer = "a: {type: api-key}, b: {type: token-issuer, host: a.example, audience: [a]}";
        let either = format!("{OPEN}, either: {{type: any-of, policies: [a, b]}}");
        let third = format!("{either}, c: {{type: api-key, allow: all}}");
        for (policies, expected) in [
            ("a: {type: api-key}", ""),
            (OPEN, "a b"),
            (issuer, "a b"),
            ("a: {type: api-key}, b: {type: basic, allow: all}", "a"),
            (
                "a: {type: api-key, allow: {groups: [g]}}, b: {type: basic, allow: all}",
                "",
            ),
            ("a: {type: api-key}, pay.b: {type: api-key}", ""),
            (
                "pay.a: {type: api-key}, pay.b: {type: api-key}",
                "pay.a pay.b",
            ),
            (either.as_str(), ""),
            (third.as_str(), "a b"),
            (
                "a: {type: api-key, allow: all}, b: {type: api-key, in: bearer}, \
                 either: {type: any-of, policies: [a, b]}",
                "b",
            ),
        ] {
            assert_eq!(refused("", policies, Input::New), expected, "{policies}");
        }
    }

    #[test]
    fn a_second_policy_is_refused_with_the_commands_for_both_policies() {
        let found = violations("a: {type: api-key}", "b: {type: basic}", Input::New);
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].message.contains("`gwctl policy set a`"));
        for violation in found {
            for advice in ["`allow: all`", "`--set allow=all`", "allow.groups=GROUP"] {
                assert!(violation.message.contains(advice), "{violation}");
            }
        }
    }

    #[test]
    fn stored_policies_stay_until_they_change_or_share_further_keys() {
        for (policies, expected) in [
            (OPEN, ""),
            ("a: {type: api-key, allow: all}", ""),
            ("a: {type: api-key, hide: false}", "a"),
            ("c: {type: api-key, allow: all}", "a b"),
        ] {
            assert_eq!(refused(OPEN, policies, Input::New), expected, "{policies}");
        }
    }

    #[test]
    fn doctor_names_stored_policies_and_an_undo_restores_them() {
        assert_eq!(refused("", OPEN, Input::Stored), "a b");
        assert_eq!(refused("", OPEN, Input::Restored), "");
    }

    #[test]
    fn a_member_that_is_also_used_without_the_others_needs_allow() {
        let stored = format!("{OPEN}, either: {{type: any-of, policies: [a, b]}}");
        let only_b = "only-b: {type: any-of, policies: [b]}";
        assert_eq!(refused(&stored, only_b, Input::New), "b");

        let empty = Config::default();
        let before = empty.with_ops(&change(&empty, &stored).ops);
        for object in [
            "routes: {r: {policies: [NAME], respond: {status: 200}}}",
            "requirements: {q: {policies: [NAME], for: [a.example]}}",
            "registries: {k: {type: kubernetes, gateway_api: {uses: {policies: [NAME]}}}}",
        ] {
            for (policy, expected) in [("either", ""), ("b", "policies.b.allow")] {
                let text = format!("{{version: 1, {}}}", object.replace("NAME", policy));
                let change = Document::read(&text).unwrap().change(&before);
                let found = crate::check(&policies_standard::standard(), &before, &change);
                let paths: String = found.iter().map(|one| one.path.as_str()).collect();
                assert_eq!(paths, expected, "{text}");
            }
        }
    }

    #[test]
    fn the_members_of_a_deleted_combination_need_allow() {
        let stored = format!("{OPEN}, either: {{type: any-of, policies: [a, b]}}");
        let empty = Config::default();
        let before = empty.with_ops(&change(&empty, &stored).ops);
        let deletion = Change {
            base: before.revision,
            ops: vec![Op::Delete {
                kind: Kind::Policy,
                name: Name::new("either").unwrap(),
            }],
        };
        let found = crate::check(&policies_standard::standard(), &before, &deletion);
        assert_eq!(found.len(), 2, "{found:?}");
    }
}
