//! The cases that the oracle does not generate.

use model::Change;
use serde_json::{Value, json};
use testkit::put;

use super::*;

fn route(name: &str, matcher: &Value, policies: &[&str]) -> Op {
    let spec = json!({"match": [matcher], "policies": policies, "upstream": "u"});
    put(Kind::Route, name, &spec)
}

/// Returns the errors for the route `web.r`, beside the platform's `/billing` and these objects.
fn errors(stored: &[Op], matcher: &Value) -> String {
    let config = Config::default().with_ops(&[
        put(Kind::Team, "web", &json!({"owns": ["a"]})),
        put(
            Kind::Upstream,
            "u",
            &json!({"targets": [{"address": "a:1"}]}),
        ),
        put(Kind::Policy, "keys", &json!({"type": "api-key"})),
        route("fallback", &json!({}), &[]),
        route(
            "secret",
            &json!({"path": {"prefix": "/billing"}, "methods": ["GET"]}),
            &["keys"],
        ),
    ]);
    let change = Change {
        base: config.revision,
        ops: vec![route("web.r", matcher, &[])],
    };
    let errors = crate::check(
        &policies_standard::standard(),
        &config.with_ops(stored),
        &change,
    );
    errors.iter().map(ToString::to_string).collect()
}

#[test]
fn no_match_hides_a_takeover() {
    for matcher in [
        json!({"path": {"template": "/{page...}"}}),
        json!({"path": {"prefix": "/Billing"}}),
        json!({"path": {"regex": "/billing/(%2F.|%00.|invoices.*)"}}),
        json!({"path": {"prefix": "/billing/a"}, "headers": {"x": {"regex": r"\x00|.{3,}"}}}),
        json!({"methods": ["HEAD"]}),
        json!({"path": {"prefix": "/billing/a"}, "query": {"city": {"regex": "M[üö]nchen"}}}),
        json!({
            "path": {"prefix": "/billing/a"}, "scheme": "http",
            "headers": {"x-forwarded-proto": {"present": false}},
        }),
        json!({
            "path": {"prefix": "/billing/a"}, "scheme": "https",
            "headers": {"x-forwarded-proto": {"exact": "http"}},
        }),
    ] {
        let found = errors(&[], &matcher);
        assert!(
            found.contains("would take") && !found.contains("secret"),
            "{matcher}: {found}"
        );
    }
}

#[test]
fn a_team_keeps_the_requests_that_it_has() {
    let stored = [route(
        "web.r",
        &json!({"path": {"prefix": "/billing/pay"}}),
        &[],
    )];
    for (prefix, is_accepted) in [
        ("/billing/pay", true),
        ("/billing/pay/v2", true),
        ("/billing/a", false),
    ] {
        let found = errors(
            &stored,
            &json!({"path": {"prefix": prefix}, "methods": ["GET"]}),
        );
        assert_eq!(found.is_empty(), is_accepted, "{prefix}: {found}");
    }
}

#[test]
fn a_route_that_exceeds_the_budget_of_the_search_is_refused() {
    let stored = [route(
        "files",
        &json!({"path": {"regex": "/x[ab]*a[ab]{20}"}}),
        &["keys"],
    )];
    let found = errors(&stored, &json!({"path": {"regex": "/x[ab]*b[ab]{20}$"}}));
    assert!(found.contains("too complex"), "{found}");
}

#[test]
fn a_team_cant_take_another_spelling_of_a_protected_path_beside_any_fallback() {
    let report = route("report", &json!({"path": {"exact": "/report"}}), &["keys"]);
    let open = route("fallback", &json!({}), &[]);
    let closed = put(
        Kind::Route,
        "fallback",
        &json!({"respond": {"status": 404}}),
    );
    let elsewhere = route("fallback", &json!({"path": {"prefix": "/other"}}), &[]);
    let disputing = route("fallback", &json!({}), &["staff"]);
    let staff = put(
        Kind::Policy,
        "staff",
        &json!({"type": "ip", "allow": ["10.0.0.0/8"]}),
    );
    let protected = route("fallback", &json!({}), &["keys"]);
    for fallback in [open, closed, elsewhere, disputing, protected] {
        let stored = [report.clone(), staff.clone(), fallback];
        for path in ["/report/", "/Report", "/Report/"] {
            let found = errors(&stored, &json!({"path": {"exact": path}}));
            assert!(found.contains(&format!("take GET a{path} ")), "{found}");
        }
        let found = errors(&stored, &json!({"path": {"prefix": "/Report"}}));
        assert!(found.contains("would take GET a/Report"), "{found}");
        assert_eq!(errors(&stored, &json!({})), "");
    }
}

#[test]
fn a_team_cant_uncover_a_route_that_takes_a_protected_path() {
    let stored = [
        route("report", &json!({"path": {"exact": "/report"}}), &["keys"]),
        route("web.hidden", &json!({"path": {"regex": "/report/$"}}), &[]),
        route("web.r", &json!({"path": {"template": "/{page}/"}}), &[]),
    ];
    let found = errors(&stored, &json!({"path": {"exact": "/other"}}));
    assert!(
        found.contains("web.hidden: would take GET a/report/"),
        "{found}"
    );
}

#[test]
fn a_fixed_response_for_another_spelling_cant_get_a_target() {
    let matcher = json!({"path": {"regex": "/report/$"}});
    let closed = json!({"match": [matcher], "respond": {"status": 404}});
    let stored = [
        route("report", &json!({"path": {"exact": "/report"}}), &["keys"]),
        put(Kind::Route, "web.r", &closed),
    ];
    let found = errors(&stored, &matcher);
    assert!(found.contains("would take GET a/report/"), "{found}");
}

#[test]
fn the_namespace_of_a_team_cant_take_a_protected_route() {
    let team = json!({"owns": ["a"], "namespaces": ["prod/web"]});
    let closed = json!({"match": [{"path": {"prefix": "/billing"}}], "respond": {"status": 403}});
    let config = Config::default().with_ops(&[
        put(Kind::Team, "web", &team),
        put(Kind::Route, "closed", &closed),
    ]);
    let rule = json!({
        "match": [{"path": {"prefix": "/billing"}, "methods": ["GET"]}],
        "respond": {"status": 200},
        "kubernetes": {
            "kind": "HTTPRoute", "name": "web/a", "created_s": 1, "rule": 0,
            "listeners": [{"listener": "proxy", "attached": true}],
        },
    });
    let change = Change {
        base: config.revision,
        ops: vec![put(Kind::Route, "k8s.prod.web.a", &rule)],
    };
    let errors = crate::check(&policies_standard::standard(), &config, &change);
    assert!(errors[0].message.starts_with("would take GET a/billing"));
}

/// Returns the errors for the route `web.r`, beside only these routes.
fn errors_beside(routes: &[(&str, &Value)], spec: &Value) -> String {
    let upstream = json!({"targets": [{"address": "a:1"}]});
    let mut stored = vec![
        put(Kind::Team, "web", &json!({"owns": ["a.example"]})),
        put(Kind::Upstream, "u", &upstream),
        put(Kind::Policy, "keys", &json!({"type": "api-key"})),
    ];
    for (name, spec) in routes {
        stored.push(put(Kind::Route, name, spec));
    }
    let config = Config::default().with_ops(&stored);
    let change = Change {
        base: config.revision,
        ops: vec![put(Kind::Route, "web.r", spec)],
    };
    let errors = crate::check(&policies_standard::standard(), &config, &change);
    errors.iter().map(ToString::to_string).collect()
}

#[test]
fn each_kind_of_protection_keeps_a_route_on_a_host_of_the_team() {
    let closed = json!({"status": 403});
    let taker = json!({
        "hosts": ["a.example"], "match": [{"path": {"prefix": "/admin/a"}}], "upstream": "u",
    });
    for (mut platform, is_protected) in [
        (json!({"policies": ["keys"], "upstream": "u"}), true),
        (json!({"respond": closed}), true),
        (json!({"upstreams": [{"respond": closed}]}), true),
        (json!({"respond": {"status": 200}}), false),
        (json!({"upstream": "u"}), false),
    ] {
        platform["match"] = json!([{"path": {"prefix": "/admin"}}]);
        for (hosts, can_compete) in [
            (json!(["b.example", "a.example"]), true),
            (json!(["*.example"]), true),
            (json!(["b.example"]), false),
        ] {
            platform["hosts"] = hosts;
            let found = errors_beside(&[("admin", &platform)], &taker);
            assert_eq!(
                found.contains("would take"),
                is_protected && can_compete,
                "{platform}: {found}"
            );
        }
    }
}

#[test]
fn only_its_own_literal_route_lets_a_team_keep_another_spelling() {
    let closed = |path: Value| json!({"match": [{"path": path}], "respond": {"status": 404}});
    let report = json!({
        "match": [{"path": {"exact": "/report"}}], "policies": ["keys"], "upstream": "u",
    });
    let literal = closed(json!({"exact": "/report/"}));
    let wide = closed(json!({"template": "/{page}/"}));
    let mut narrower = literal.clone();
    narrower["match"][0]["methods"] = json!(["GET"]);

    for (old, is_refused) in [(&literal, false), (&wide, true)] {
        let found = errors_beside(&[("report", &report), ("web.old", old)], &narrower);
        assert_eq!(found.contains("would take"), is_refused, "{old}: {found}");
    }
}

#[test]
fn a_closed_route_of_the_platform_keeps_its_requests() {
    let billing = json!([{"path": {"prefix": "/billing"}}]);
    let with = |field: &str, value: Value| {
        let mut spec = json!({"match": billing, "policies": ["keys"], "upstream": "u"});
        spec[field] = value;
        put(Kind::Route, "secret", &spec)
    };
    let unreadable_upstream = put(Kind::Upstream, "old", &json!({"targets": 7}));
    for stored in [
        vec![with("timeout", json!([7]))],
        vec![with("request", json!({"headers": {"set": {"a b": "1"}}}))],
        vec![with("upstream", json!("old")), unreadable_upstream],
        vec![put(Kind::Policy, "keys", &json!({"type": "gone"}))],
    ] {
        let errors = errors(&stored, &json!({"path": {"prefix": "/billing/a"}}));
        assert!(errors.contains("would take"), "{stored:?}: {errors}");
    }
}
