//! Warns about policies whose effect another policy of their route cancels.

use http::StatusCode;
use model::{Name, Route};
use policy::{CountedFailures, Phase, Stage};

use crate::affected::Affected;

/// Returns the warnings for the affected routes.
pub(crate) fn warnings(affected: &Affected<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    for &(name, entry) in &affected.routes {
        if let Some(problem) = find_capped_body_limit(affected, name, &entry.spec) {
            warnings.push(format!("route {name}: {problem}"));
        }
        if let Some(problem) = find_blind_ban(affected, name, &entry.spec) {
            warnings.push(format!("route {name}: {problem}"));
        }
    }
    warnings
}

/// Describes a ban that counts the status 401 in place of the reasons for which the gateway itself
/// refuses credentials.
fn find_blind_ban(affected: &Affected<'_>, name: &Name, route: &Route) -> Option<String> {
    let is_blind = |failures: &CountedFailures| {
        let mut phases = failures.reasons.iter().map(|reason| reason.phase());
        failures.statuses.contains(&StatusCode::UNAUTHORIZED)
            && !phases.any(|phase| phase == Phase::Access)
    };
    let has_stage = |name: &Name, stage: Stage| {
        let kind = affected.kinds.get(name);
        kind.is_some_and(|kind| kind.stage == stage)
    };

    let policies = affected.kinds.config.policies_of(name, route);
    let names = policies.names();
    for &ban in names.iter().filter(|name| has_stage(name, Stage::Limit)) {
        let policy = affected.policy(ban);
        let failures = policy
            .as_ref()
            .and_then(|policy| policy.declaration().failures.as_ref());
        if !failures.is_some_and(is_blind) {
            continue;
        }

        let authenticating = names.iter().find(|other| {
            affected.kinds.enforcing_stage(other) == Some(Stage::Authenticate)
                && policies.can_meet(other, ban)
        });
        if let Some(authenticating) = authenticating {
            return Some(format!(
                "policy {ban} counts the 401 of targets, but not the refusals of policy \
                 {authenticating}: add their reasons to `failures`, such as password_wrong, \
                 key_unknown, key_malformed, token_signature or rule_denied"
            ));
        }
    }
    None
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

    fn ban(failures: &Value) -> Value {
        let limit = json!({"requests": 5, "per": "1m"});
        json!({"type": "rate-limit", "by": "address", "failures": failures, "limit": limit})
    }

    fn assert_warning(routes: &Value, expected: &str) {
        let document = json!({
            "version": 1,
            "policies": {
                "small": {"type": "body-limit", "max": "1KiB"},
                "usual": {"type": "body-limit", "max": "1MiB"},
                "large": {"type": "body-limit", "max": "1GiB"},
                "keys": {"type": "api-key", "allow": "all"},
                "by-status": ban(&json!([401, "attack_found"])),
                "by-reason": ban(&json!([401, "key_unknown"])),
                "scanners": ban(&json!([404])),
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

    #[test]
    fn a_ban_that_expects_the_status_401_from_the_gateway_causes_a_warning() {
        for (policies, expected) in [
            (["keys", "by-status"], "such as password_wrong, key_unknown"),
            (["keys", "by-reason"], ""),
            (["keys", "scanners"], ""),
            (["small", "by-status"], ""),
        ] {
            let route = json!({"policies": policies, "respond": {"status": 200}});
            assert_warning(&json!({"r": route}), expected);
        }
    }
}
