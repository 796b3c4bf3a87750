//! Warns about policies whose effect another policy of their route cancels.

use model::{Name, Route};

use crate::affected::Affected;

/// Returns the warnings for the affected routes.
pub(crate) fn warnings(affected: &Affected<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    for &(name, entry) in &affected.routes {
        if let Some(problem) = find_capped_body_limit(affected, name, &entry.spec) {
            warnings.push(format!("route {name}: {problem}"));
        }
    }
    warnings
}

/// Describes a body limit of a route that a lower limit cancels. All limits apply here, which
/// surprises users of nginx and Kong, where the more specific limit replaces the general one.
fn find_capped_body_limit(affected: &Affected<'_>, name: &Name, route: &Route) -> Option<String> {
    // A limit that groups can override is not compared.
    let fixed_limit = |name: &Name| {
        let policy = affected
            .policy(name)
            .filter(|policy| !policy.has_variants())?;
        policy.declaration().body_bytes_max
    };

    for policy in &route.policies {
        let Some(policy_limit) = fixed_limit(policy) else {
            continue;
        };
        let policies = affected.kinds.config.policies_of(name, route);
        for other in policies.names() {
            if policies.always_runs(other)
                && fixed_limit(other).is_some_and(|limit| limit < policy_limit)
            {
                return Some(format!(
                    "policy {policy} has no effect, because policy {} has a lower body limit: use \
                     only one of them for this route",
                    policies.describe(other)
                ));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use gateway_routes::CompiledConfig;
    use model::{Config, document::Document};
    use serde_json::{Value, json};

    fn assert_warning(routes: &Value, expected: &str) {
        let document = json!({
            "version": 1,
            "policies": {
                "small": {"type": "body-limit", "max": "1KiB"},
                "usual": {"type": "body-limit", "max": "1MiB"},
                "large": {"type": "body-limit", "max": "1GiB"},
            },
            "requirements": {"all": {"policies": ["usual"]}},
            "routes": routes,
        });
        let config = Config::default();
        let ops = Document::read(&document.to_string())
            .unwrap()
            .change(&config)
            .ops;

        let found = crate::warnings(
            &CompiledConfig::new(policies_standard::standard()),
            &config.with_ops(&ops),
            &ops,
        )
        .concat();
        assert!(
            found.contains(expected) && found.is_empty() == expected.is_empty(),
            "{routes}: {found}"
        );
    }

    fn route(policy: &str) -> Value {
        json!({"policies": [policy], "respond": {"status": 200}})
    }

    #[test]
    fn a_body_limit_above_a_required_one_causes_a_warning() {
        assert_warning(
            &json!({"r": route("large")}),
            "route r: policy large has no effect",
        );
        assert_warning(&json!({"r": route("small")}), "");
    }
}
