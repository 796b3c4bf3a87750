//! Protects the request headers that required policies set from the routes of teams.
//!
//! Responses need no check, because policies change them after the route.

use gateway_core::{message::headers::is_same_in_any_spelling, support::violations::Violations};
use http::HeaderName;
use model::{Name, Owner, Route};
use policy::{CONSUMER_HEADER, Stage};

use crate::check::affected::Affected;

/// Refuses a team's route that changes a request header which a required policy sets. The
/// platform's routes may do so, because the platform also owns the requirements.
pub(super) fn check(
    affected: &Affected<'_>,
    name: &Name,
    route: &Route,
    violations: &mut Violations,
) {
    let config = affected.kinds.config;
    if config.requirements.is_empty() || config.owner(name.as_str()).team().is_none() {
        return;
    }

    let policies = config.policies_of(name, route);
    let changed = changed_headers(affected, name, route);
    for requirement in &policies.requirements {
        for required in &requirement.spec.policies {
            for header in written_headers(affected, required) {
                if !changed
                    .iter()
                    .any(|other| is_same_in_any_spelling(other, header.as_str()))
                {
                    continue;
                }
                let writer = policies.describe(required);
                let message = format!(
                    "can't change the request header {header}, because policy {writer} sets it. \
                     Use another header in the route, its policies and its upstreams"
                );
                violations.add(format!("routes.{name}"), message);
            }
        }
    }
}

/// Returns the request headers that a policy sets for targets.
fn written_headers(affected: &Affected<'_>, name: &Name) -> Vec<HeaderName> {
    let Some(policy) = affected.policy(name) else {
        return Vec::new();
    };
    let mut headers = policy.declaration().identity_headers.clone();
    headers.extend_from_slice(&policy.declaration().written_request_headers);
    if policy.stage == Stage::Authenticate {
        headers.push(HeaderName::from_static(CONSUMER_HEADER));
    }
    headers
}

/// Returns the request headers that a route and its owner's policies and upstreams change, in lower
/// case.
fn changed_headers(affected: &Affected<'_>, route_name: &Name, route: &Route) -> Vec<String> {
    let mut headers = Vec::<String>::new();
    let splits = route.upstreams.iter().map(|split| &split.request.headers);
    let mirrors = route.mirror.iter().map(|mirror| &mirror.request.headers);
    for changes in splits.chain(mirrors).chain([&route.request.headers]) {
        let names = changes
            .set
            .keys()
            .chain(changes.add.keys())
            .chain(&changes.remove);
        headers.extend(names.map(|name| name.to_ascii_lowercase()));
    }
    if let Some(compose) = &route.compose {
        for step in compose.steps.values() {
            headers.extend(step.headers.keys().map(|name| name.to_ascii_lowercase()));
        }
    }

    let config = affected.kinds.config;
    for name in config.all_policies_of(route_name, route) {
        if config.owner(name.as_str()) != Owner::Platform
            && let Some(policy) = affected.policy(name)
        {
            let written = &policy.declaration().written_request_headers;
            let removed = &policy.declaration().removed_request_headers;
            headers.extend(written.iter().chain(removed).map(ToString::to_string));
        }
    }
    for name in route.all_upstreams() {
        if config.owner(name.as_str()) != Owner::Platform
            && let Some(upstream) = config.upstreams.get(name)
        {
            let names = upstream.spec.headers.keys();
            headers.extend(names.map(|name| name.to_ascii_lowercase()));
        }
    }
    headers
}

#[cfg(test)]
mod tests {
    use std::slice;

    use model::{Change, Config, Kind, Op};
    use serde_json::{Value, json};

    use crate::plan::testing::put;

    fn set(header: &str) -> Value {
        json!({"headers": {"set": {header: "a"}}})
    }

    #[test]
    fn a_team_cannot_change_a_header_that_a_required_policy_sets() {
        let remove = json!({"headers": {"remove": ["x-zone"]}});
        let jwt = json!({
            "type": "jwt",
            "issuer": "https://idp.example",
            "audience": ["a"],
            "headers": {"x-user": "{claims.sub}"},
        });
        let config = Config::default().with_ops(&[
            put(Kind::Team, "pay", &json!({"owns": ["pay.example"]})),
            put(
                Kind::Upstream,
                "pay.u",
                &json!({"targets": [{"address": "10.0.0.1:80"}]}),
            ),
            put(Kind::Policy, "staff", &jwt),
            put(
                Kind::Policy,
                "zone",
                &json!({"type": "transform", "request": set("x-zone")}),
            ),
            put(
                Kind::Policy,
                "pay.strip",
                &json!({"type": "transform", "request": remove}),
            ),
            put(
                Kind::Requirement,
                "all",
                &json!({"policies": ["staff", "zone"]}),
            ),
        ]);

        let mirror = json!([{"upstream": "pay.u", "request": remove}]);
        for (name, field, value, expected) in [
            (
                "pay.r",
                "request",
                set("X_User"),
                "x-user, because policy staff",
            ),
            ("pay.r", "request", set("x-consumer"), "x-consumer, because"),
            ("pay.r", "request", remove, "zone (required by all)"),
            ("pay.r", "mirror", mirror, "x-zone, because"),
            ("pay.r", "policies", json!(["pay.strip"]), "x-zone, because"),
            ("pay.r", "request", set("x-other"), ""),
            ("r", "request", set("x-user"), ""),
        ] {
            let mut route = json!({"hosts": ["pay.example"], "upstream": "pay.u"});
            route[field] = value;
            let change = Change {
                base: config.revision,
                ops: vec![put(Kind::Route, name, &route)],
            };
            let violations = crate::check(&policies_standard::standard(), &config, &change);
            let found: String = violations.iter().map(ToString::to_string).collect();
            assert!(found.contains(expected), "{route}: {found}");
            assert_eq!(found.is_empty(), expected.is_empty(), "{route}: {found}");
        }
    }

    #[test]
    fn the_upstream_of_a_team_cannot_replace_a_required_header() {
        let upstream = |name: &str, header: &str| {
            let spec = json!({"targets": [{"address": "10.0.0.1:80"}], "headers": {header: "a"}});
            put(Kind::Upstream, name, &spec)
        };
        let base = Config::default().with_ops(&[
            put(Kind::Team, "pay", &json!({"owns": ["pay.example"]})),
            put(Kind::Policy, "keys", &json!({"type": "api-key"})),
            put(Kind::Requirement, "all", &json!({"policies": ["keys"]})),
            upstream("pay.u", "x-other"),
            upstream("shared", "x-consumer"),
        ]);
        let is_refused = |stored: &Op, new: &Op| {
            let config = base.with_ops(slice::from_ref(stored));
            let change = Change {
                base: config.revision,
                ops: vec![new.clone()],
            };
            let violations = crate::check(&policies_standard::standard(), &config, &change);
            violations.iter().any(|violation| {
                violation
                    .message
                    .contains("x-consumer, because policy keys")
            })
        };

        let forging = upstream("pay.u", "X-Consumer");
        let harmless = upstream("pay.u", "x-another");
        for mut spec in [
            json!({"upstream": "pay.u"}),
            json!({"upstreams": [{"upstream": "shared"}, {"upstream": "pay.u"}]}),
            json!({"upstream": "shared", "mirror": [{"upstream": "pay.u"}]}),
            json!({"compose": {"steps": {"a": {"upstream": "pay.u"}}}}),
        ] {
            spec["hosts"] = json!(["pay.example"]);
            let route = put(Kind::Route, "pay.r", &spec);
            assert!(is_refused(&forging, &route), "{spec}");
            assert!(is_refused(&route, &forging), "{spec}");
            assert!(!is_refused(&route, &harmless), "{spec}");
        }
    }
}
