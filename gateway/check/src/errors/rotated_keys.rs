//! Refuses limits and conditions that depend on the API key, if clients can rotate their keys. Each
//! new key would get a new count, and would escape the conditions for the old one. A key works on
//! every route of its owner, so the routes of the policies don't matter.

use gateway_core::support::violations::Violations;
use model::{Config, Kind, Name, Op, PolicyCatalog, policy::CredentialUse};
use policy::{Catalog, facts::reads_key_id};
use serde_json::Value;

/// The fields whose expressions decide what a caller may do, or how much.
const DECIDING_FIELDS: [&str; 2] = ["when", "cost"];

/// Checks the policies, groups and routes that `ops` put into `before`, which leads to `config`.
pub(super) fn check(
    catalog: &Catalog,
    [before, config]: [&Config; 2],
    ops: &[Op],
    violations: &mut Violations,
) {
    let declared_in = |config: &Config, name: &Name| {
        let entry = config.policies.get(name);
        let declared = entry.and_then(|entry| catalog.credentials(name, &entry.spec));
        declared.unwrap_or_default()
    };
    let declared = |name: &Name| declared_in(config, name);
    let is_limit = |used: &CredentialUse| used.counts_by_api_key || !used.counted_names.is_empty();
    let is_concerned = |used: CredentialUse| {
        used.rotates_api_keys || used.api_key_source.is_some() || is_limit(&used)
    };
    let mut changed = ops.iter().filter(|op| {
        op.kind() == Kind::Policy && declared(op.name()) != declared_in(before, op.name())
    });
    let puts_condition = ops.iter().any(|op| {
        matches!(op.kind(), Kind::Policy | Kind::Group | Kind::Route)
            && matches!(op, Op::Put { doc, .. } if tests_key(doc))
    });
    if !puts_condition && !changed.any(|op| is_concerned(declared(op.name()))) {
        return;
    }

    let mut rotating = Vec::new();
    let mut sources = Vec::new();
    let mut limits = Vec::new();
    for name in config.policies.keys() {
        let used = declared(name);
        if used.rotates_api_keys {
            rotating.push(name);
        }
        if let Some(source) = &used.api_key_source {
            sources.push((name, source.clone()));
        }
        if is_limit(&used) {
            limits.push((name, used));
        }
    }

    for (limit, used) in limits {
        let owner = config.owner(limit.as_str());
        let is_own = |name: &Name| config.belongs_to(owner, name.as_str());
        let Some(account) = rotating.iter().find(|name| is_own(name)) else {
            continue;
        };
        let counts_by_source = sources.iter().any(|(policy, source)| {
            let mut names = used.counted_names.iter();
            is_own(policy) && names.any(|name| name.eq_ignore_ascii_case(source))
        });
        if used.counts_by_api_key || counts_by_source {
            let message = format!(
                "counts by API key, so a customer gets a new count by rotating its key with \
                 policy {account}: write `by: consumer`, or don't allow `rotate`"
            );
            violations.add(format!("policies.{limit}.by"), message);
        }
    }
    check_conditions(config, &rotating, violations);
}

/// Refuses the conditions on the key's id, for each owner with one of the `rotating` policies.
fn check_conditions(config: &Config, rotating: &[&Name], violations: &mut Violations) {
    if rotating.is_empty() {
        return;
    }

    let policies = config.policies.iter();
    let groups = config.groups.iter();
    let routes = config.routes.iter();
    let objects = policies
        .map(|(name, entry)| ("policies", name, &entry.doc))
        .chain(groups.map(|(name, entry)| ("groups", name, &entry.doc)))
        .chain(routes.map(|(name, entry)| ("routes", name, &entry.doc)));
    for (section, name, _) in objects.filter(|(_, _, doc)| tests_key(doc)) {
        let owner = config.owner(name.as_str());
        let mut accounts = rotating.iter();
        if let Some(account) = accounts.find(|account| config.belongs_to(owner, account.as_str())) {
            let message = format!(
                "has a condition on the id of the API key, which a customer escapes by rotating \
                 its key with policy {account}: test its consumer or group, or don't allow `rotate`"
            );
            violations.add(format!("{section}.{name}"), message);
        }
    }
}

/// True if one of the [`DECIDING_FIELDS`] in this JSON document reads the id of the API key.
fn tests_key(doc: &[u8]) -> bool {
    let mentions_caller = str::from_utf8(doc).is_ok_and(|text| text.contains("caller"));
    mentions_caller
        && serde_json::from_slice::<Value>(doc).is_ok_and(|value| has_key_condition(&value, false))
}

/// `is_deciding` is true inside one of the [`DECIDING_FIELDS`].
fn has_key_condition(value: &Value, is_deciding: bool) -> bool {
    match value {
        Value::Object(fields) => fields.iter().any(|(name, field)| {
            has_key_condition(
                field,
                is_deciding || DECIDING_FIELDS.contains(&name.as_str()),
            )
        }),
        Value::Array(items) => items
            .iter()
            .any(|item| has_key_condition(item, is_deciding)),
        Value::String(text) => is_deciding && reads_key_id(text),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use model::document::Document;
    use serde_json::json;

    use super::*;

    /// Applies the first document, and returns the errors of the second.
    fn errors(stored: Value, changed: Value) -> String {
        let change = |config: &Config, mut document: Value| {
            document["version"] = 1.into();
            let document = Document::read(&document.to_string()).unwrap();
            document.change(config)
        };
        let empty = Config::default();
        let config = empty.with_ops(&change(&empty, stored).ops);
        let catalog = policies_standard::standard();
        let violations = crate::check(&catalog, &config, &change(&config, changed));
        violations.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn customers_cannot_rotate_their_way_to_a_new_count() {
        let account =
            |allow: &str| json!({"policies": {"me": {"type": "account", "allow": [allow]}}});
        let by_id = json!({"expression": "caller.key"});
        for limit in [
            json!({"type": "quota", "by": "key", "limit": {"requests": 1, "per": "day"}}),
            json!({"type": "rate-limit", "by": by_id, "limit": {"requests": 1, "per": "1h"}}),
            json!({"type": "concurrency", "by": ["consumer", "key"], "limit": 1}),
        ] {
            let own = json!({"policies": {"plan": limit}});
            for found in [
                errors(own.clone(), account("rotate")),
                errors(account("rotate"), own.clone()),
            ] {
                assert!(found.contains("plan.by: counts by API key"), "{found}");
            }
            assert_eq!(errors(own, account("usage")), "");

            let of_team = json!({"teams": {"pay": {}}, "policies": {"pay.plan": limit}});
            assert_eq!(errors(of_team, account("rotate")), "");
        }
    }

    #[test]
    fn customers_cannot_rotate_their_way_past_a_condition() {
        let account =
            |allow: &str| json!({"policies": {"me": {"type": "account", "allow": [allow]}}});
        let denying = |when: &str| json!({"policies": {"rules": {"type": "authorize", "deny": [{"when": when}]}}});
        let by_key = denying("caller.key == 'k1'");
        for found in [
            errors(by_key.clone(), account("rotate")),
            errors(account("rotate"), by_key.clone()),
        ] {
            assert!(found.contains("rules: has a condition on"), "{found}");
        }
        assert_eq!(errors(by_key, account("usage")), "");
        let by_consumer = denying("caller.consumer == 'ann'");
        assert_eq!(errors(by_consumer, account("rotate")), "");
    }

    #[test]
    fn the_id_of_the_key_is_found_in_each_spelling_and_in_costs() {
        let limit = json!({"requests": 9, "per": "day"});
        let stored = json!({"policies": {
            "me": {"type": "account", "allow": ["rotate"]},
            "plan": {"type": "quota", "by": "consumer", "limit": limit},
        }});

        for (read, is_refused) in [
            ("caller.key", true),
            ("caller['key']", true),
            ("caller\n  .key", true),
            ("caller.?key.orValue('')", true),
            ("caller.claims.key", true),
            ("caller.claims['key']", true),
            ("caller.claims.keyring", false),
            ("caller.labels.key", false),
        ] {
            let rules = json!({"type": "authorize", "deny": [{"when": format!("{read} == 'k1'")}]});
            let counted = json!({"type": "quota", "by": {"expression": read}, "limit": limit});
            let cost =
                json!({"expression": {"value": format!("{read} == 'k1' ? 2 : 1"), "max": 2}});
            let priced = json!({"type": "quota", "by": "consumer", "limit": limit, "cost": cost});
            for changed in [
                json!({"policies": {"rules": rules}}),
                json!({"policies": {"counted": counted}}),
                json!({"policies": {"priced": priced}}),
                json!({"groups": {"paid": {"policies": {"plan": {"cost": cost}}}}}),
            ] {
                let found = errors(stored.clone(), changed.clone());
                assert_eq!(found.contains("rotating"), is_refused, "{changed}: {found}");
            }
        }
    }

    #[test]
    fn a_limit_by_the_header_of_the_key_counts_by_api_key() {
        let read = json!({"expression": "request.headers['x-pass']"});
        for (by, is_refused) in [
            (json!({"header": "X-Pass"}), true),
            (read, true),
            (json!({"header": "x-pass-id"}), false),
        ] {
            let stored = json!({"policies": {
                "me": {"type": "account", "allow": ["rotate"]},
                "plan": {"type": "quota", "by": by, "limit": {"requests": 1, "per": "day"}},
            }});
            let keys = json!({"type": "api-key", "in": {"header": "x-pass"}});
            let found = errors(stored, json!({"policies": {"keys": keys}}));
            assert_eq!(found.contains("counts by API key"), is_refused, "{by}");
        }
    }

    #[test]
    fn an_account_needs_a_route_of_its_owner_that_finds_consumers() {
        let stored = json!({
            "teams": {"pay": {"owns": ["pay.example"], "uses": {"policies": ["keys", "me"]}}},
            "policies": {"keys": {"type": "api-key"}, "me": {"type": "account"}},
        });
        let route = |name: &str, host: &str, policies: &[&str]| {
            let spec = json!({"hosts": [host], "policies": policies, "respond": {"status": 200}});
            json!({"routes": {name: spec}})
        };
        let required = json!({"requirements": {"all": {"for": ["a"], "policies": ["me"]}}});
        for (changed, expected) in [
            (route("api", "a", &["me"]), "would refuse everybody"),
            (
                route("pay.api", "pay.example", &["keys", "me"]),
                "same owner",
            ),
            (required, "same owner"),
        ] {
            let found = errors(stored.clone(), changed);
            assert!(found.contains(expected), "{found}");
        }
        assert_eq!(errors(stored, route("api", "a", &["keys", "me"])), "");
    }
}
