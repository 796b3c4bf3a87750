//! Warns about policies whose effect their route, or another policy of the route, cancels.

use http::{HeaderMap, HeaderValue, Method, header};
use model::{Name, Route, route::PathMatch};

use crate::{check::affected::Affected, plan::Plan};

/// Returns the warnings for the affected routes. `new_plan` has the new routes.
pub(super) fn warnings(affected: &Affected<'_>, new_plan: &Plan) -> Vec<String> {
    let mut warnings = Vec::new();
    for &(name, entry) in &affected.routes {
        let capped = find_capped_body_limit(affected, name, &entry.spec);
        let lost = find_lost_preflight(affected, name, &entry.spec, new_plan);
        for problem in capped.into_iter().chain(lost) {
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

/// Describes a request of the route `name` whose CORS preflight no policy answers.
fn find_lost_preflight(
    affected: &Affected<'_>,
    name: &Name,
    route: &Route,
    new_plan: &Plan,
) -> Option<String> {
    let answers_preflights = |name: &Name| {
        let Some(policy) = affected.policy(name) else {
            return false;
        };
        policy
            .declaration()
            .response_headers
            .contains(&header::ACCESS_CONTROL_ALLOW_METHODS)
    };
    let host = route.hosts.first().map_or("", String::as_str);

    for matching in &route.matches {
        // Simple GET and HEAD requests need no preflight.
        let mut methods = matching.methods.iter().map(String::as_str);
        let Some(method) = methods.find(|method| !matches!(*method, "GET" | "HEAD")) else {
            continue;
        };

        let path = match &matching.path {
            Some(PathMatch::Exact(path) | PathMatch::Prefix(path) | PathMatch::Template(path)) => {
                path.as_str()
            }
            Some(PathMatch::Regex(_)) => continue,
            None => "/",
        };
        let policies = affected.kinds.config.policies_of(name, route).names();
        let cors = policies
            .into_iter()
            .find(|policy| answers_preflights(policy))?;

        // The example is valid only if the match has no further conditions.
        let mut headers = HeaderMap::new();
        let request = new_plan.route_for(host, &method.parse().ok()?, path, &headers);
        let is_valid_example = request.is_some_and(|matched| {
            matched.route.name == *name && matched.policies().any(answers_preflights)
        });
        if !is_valid_example {
            continue;
        }

        headers.insert(
            header::ACCESS_CONTROL_REQUEST_METHOD,
            HeaderValue::from_str(method).ok()?,
        );
        let preflight = new_plan.route_for(host, &Method::OPTIONS, path, &headers);
        if !preflight.is_some_and(|matched| matched.policies().any(answers_preflights)) {
            return Some(format!(
                "policy {cors} never gets the preflight of browsers for {method} {path}: add \
                 OPTIONS to the methods of the match"
            ));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use model::{Config, document::Document};
    use serde_json::{Value, json};

    use super::*;

    fn assert_warning(routes: &Value, expected: &str) {
        let document = json!({
            "version": 1,
            "policies": {
                "web": {"type": "cors", "origins": ["https://a.example"]},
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

        let found = Plan::new(policies_standard::standard())
            .warnings(&config.with_ops(&ops), &ops)
            .concat();
        assert!(
            found.contains(expected) && found.is_empty() == expected.is_empty(),
            "{routes}: {found}"
        );
    }

    fn route(policy: &str, methods: &[&str]) -> Value {
        let entry = json!({"path": {"template": "/a/{id}"}, "methods": methods});
        json!({"match": [entry], "policies": [policy], "respond": {"status": 200}})
    }

    #[test]
    fn a_body_limit_above_a_required_one_causes_a_warning() {
        assert_warning(
            &json!({"r": route("large", &[])}),
            "route r: policy large has no effect",
        );
        assert_warning(&json!({"r": route("small", &[])}), "");
    }

    #[test]
    fn a_route_whose_preflights_miss_its_cors_policy_causes_a_warning() {
        assert_warning(
            &json!({"r": route("web", &["GET", "PUT"])}),
            "for PUT /a/{id}: add OPTIONS",
        );
        assert_warning(&json!({"r": route("web", &["PUT", "OPTIONS"])}), "");
        assert_warning(
            &json!({"r": route("web", &["PUT"]), "rest": route("web", &[])}),
            "",
        );
        assert_warning(&json!({"r": route("small", &["PUT"])}), "");
    }
}
