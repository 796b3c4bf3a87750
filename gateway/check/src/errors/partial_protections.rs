//! Refuses a new or changed route that protects fewer requests than it seems to, because of a path
//! regex or the condition of a refusal.
//!
//! The check ignores the other routes, so an open route that is added later finds no gap either.
//!
//! A route protects if it controls access, inspects or hides content, or refuses requests.

use expression::Program;
use gateway_core::support::violations::Violations;
use model::{
    Config, Name, Route,
    check::foreign_syntax,
    route::{PathMatch, Respond},
};
use policy::{Stage, facts::body_scope};

use crate::affected::Affected;

/// Checks the routes that are new or changed since the config `before`.
pub(super) fn check(before: &Config, affected: &Affected<'_>, violations: &mut Violations) {
    for &(name, entry) in &affected.routes {
        let stored = before.routes.get(name);
        // The controller would close a rule that is valid in Kubernetes.
        if name.belongs_to_controller() || stored.is_some_and(|old| old.spec == entry.spec) {
            continue;
        }
        check_regexes(affected, name, &entry.spec, violations);
        check_refusals(name, &entry.spec, violations);
    }
}

fn check_regexes(affected: &Affected<'_>, name: &Name, route: &Route, violations: &mut Violations) {
    for (index, matching) in route.matches.iter().enumerate() {
        if let Some(PathMatch::Regex(regex)) = &matching.path
            && is_protected(affected, route)
            && let Err(error) = foreign_syntax::check_protected_regex(regex)
        {
            let path = format!("routes.{name}.match[{index}].path.regex");
            violations.add(path, error.to_string());
        }
    }
}

/// Refuses a constant that never matches in the condition of a refusal.
fn check_refusals(name: &Name, route: &Route, violations: &mut Violations) {
    for (index, split) in route.upstreams.iter().enumerate() {
        if let Some(text) = &split.when
            && is_refusal(split.respond.as_deref())
            && let Ok(when) = Program::compile(text, body_scope())
        {
            for mismatch in when.mismatches() {
                let path = format!("routes.{name}.upstreams[{index}].when");
                violations.add(path, mismatch.to_string());
            }
        }
    }
}

/// True if the route itself refuses requests or hides members. A requirement does not count,
/// because it holds on every route.
fn is_protected(affected: &Affected<'_>, route: &Route) -> bool {
    let protects = |name: &Name| match affected.kinds.enforcing_stage(name) {
        Some(Stage::Transform) => affected
            .policy(name)
            .is_some_and(|policy| policy.declaration().removes_members),
        Some(stage) => stage.decides_access() || stage == Stage::Inspect,
        None => false,
    };
    let mut splits = route.upstreams.iter();
    is_refusal(route.respond.as_deref())
        || splits.any(|split| is_refusal(split.respond.as_deref()))
        || route.policies.iter().any(protects)
}

fn is_refusal(respond: Option<&Respond>) -> bool {
    respond.is_some_and(|fixed| fixed.status >= 400)
}

#[cfg(test)]
mod tests {
    use model::{Change, Kind, Op};
    use serde_json::{Value, json};
    use testkit::put;

    use super::*;
    use crate::{Input, check_applied};

    /// Returns the errors of a change that puts `route`, in a config with the `stored` objects.
    fn errors(stored: &[Op], route: &Value, input: Input) -> String {
        let upstream = json!({"targets": [{"address": "10.0.0.1:80"}]});
        let keys = json!({"type": "api-key", "allow": "all"});
        let base = [
            put(Kind::Upstream, "u", &upstream),
            put(Kind::Policy, "keys", &keys),
            put(Kind::Policy, "zip", &json!({"type": "compress"})),
        ];
        let before = Config::default().with_ops(&base).with_ops(stored);
        let change = Change {
            base: before.revision,
            ops: vec![put(Kind::Route, "r", route)],
        };

        let after = before.with_ops(&change.ops);
        let catalog = policies_standard::standard();
        let violations = check_applied(&catalog, &before, &after, &change, input);
        violations.iter().map(ToString::to_string).collect()
    }

    fn route(regex: &str, policy: &str) -> Value {
        json!({"match": [{"path": {"regex": regex}}], "policies": [policy], "upstream": "u"})
    }

    #[test]
    fn a_regex_that_misses_paths_is_refused_only_in_a_protected_route() {
        for (regex, advice, corrected) in [
            ("/admin", "append `(/.*)?`", "/admin$"),
            (r"/admin\b", "append `(/.*)?`", "/admin/?"),
            ("/(a|b)", "append `(/.*)?`", "/(a|b)(/.*)?"),
            ("^/v[0-9]+/a", "append `(/.*)?`", "/v[0-9]+/a"),
            (r"/\.git/.*", "only at the root", r".*/\.git/.*"),
            ("/(admin|büro)/.*", "a part", "/(admin|b%C3%BCro)/.*"),
            ("/(admin|a b)/.*", "a part", "/(admin|a%20b)/.*"),
            ("/(admin|%7Eann)/.*", "a part", "/(admin|~ann)/.*"),
            ("/admin/.*|staff/.*", "a part", "/admin/.*|/staff/.*"),
            (r"/a\s?b/.*", "a part", r"/a(%20)?b/.*(\?.*)?"),
        ] {
            let found = errors(&[], &route(regex, "keys"), Input::New);
            assert!(found.contains(advice), "{regex}: {found}");
            assert_eq!(errors(&[], &route(corrected, "keys"), Input::New), "");
            assert_eq!(errors(&[], &route(regex, "zip"), Input::New), "");

            let refusal =
                json!({"match": [{"path": {"regex": regex}}], "respond": {"status": 403}});
            assert_eq!(errors(&[], &refusal, Input::New), found);
        }
    }

    #[test]
    fn a_stored_route_is_named_and_can_be_applied_unchanged_or_restored() {
        let admin = route("/admin", "keys");
        let stored = [put(Kind::Route, "r", &admin)];
        assert_ne!(errors(&[], &admin, Input::Stored), "");
        assert_eq!(errors(&stored, &admin, Input::New), "");
        assert_eq!(errors(&[], &admin, Input::Restored), "");
    }

    #[test]
    fn a_refusal_whose_condition_never_matches_is_refused() {
        for (method, status, is_refused) in [
            ("delete", 403, true),
            ("DELETE", 403, false),
            ("delete", 200, false),
        ] {
            let when = format!("request.method == '{method}'");
            let fixed = json!({"when": when, "respond": {"status": status}});
            let route = json!({"upstreams": [fixed, {"upstream": "u"}]});
            let found = errors(&[], &route, Input::New);
            assert_eq!(found.contains("upstreams[0].when"), is_refused, "{found}");
        }
    }
}
