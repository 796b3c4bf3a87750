//! Refuses a limit for each API key, if clients can rotate their keys. Each new key would get a new
//! count. A key works on every route of its owner, so the routes of the policies don't matter.

use gateway_core::support::violations::Violations;
use model::{Config, Kind, Name, Op, PolicyCatalog, policy::CredentialUse};
use policy::Catalog;

/// Checks the policies that `ops` put into `config`.
pub(super) fn check(catalog: &Catalog, config: &Config, ops: &[Op], violations: &mut Violations) {
    let declared = |name: &Name| {
        let entry = config.policies.get(name);
        let declared = entry.and_then(|entry| catalog.credentials(name, &entry.spec));
        declared.unwrap_or_default()
    };
    let is_limit = |used: &CredentialUse| used.counts_by_api_key || !used.counted_names.is_empty();
    let is_concerned = |used: CredentialUse| {
        used.rotates_api_keys || used.api_key_source.is_some() || is_limit(&used)
    };
    let mut changed = ops.iter().filter(|op| op.kind() == Kind::Policy);
    if !changed.any(|op| is_concerned(declared(op.name()))) {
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
}

#[cfg(test)]
mod tests {
    use model::document::Document;
    use serde_json::{Value, json};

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
