//! Changes that let more requests through a gap that exists.

use super::*;

/// Returns a route on `a.example`, which outranks the protected `admin` without hosts.
fn on_host(name: &str, matches: &Value, upstream: &str) -> Op {
    let spec = json!({"hosts": ["a.example"], "match": matches, "upstream": upstream});
    route_with(name, spec)
}

fn refusal(name: &str, matches: &Value) -> Op {
    let spec = json!({"hosts": ["a.example"], "match": matches, "respond": {"status": 403}});
    route_with(name, spec)
}

#[test]
fn an_overlap_must_not_gain_the_requests_of_a_fallback() {
    let reads = json!([{"methods": ["GET"]}]);
    let before = config(&[refusal("rest", &json!([{}])), on_host("open", &reads, "u")]);
    let writes = json!([{"methods": ["GET", "POST"]}]);
    assert_eq!(flag(&before, &[on_host("open", &writes, "u")]), "admin");

    let docs = json!([{"methods": ["GET"]}, {"path": {"prefix": "/docs"}}]);
    assert_eq!(flag(&before, &[on_host("open", &docs, "u")]), "");
    let renamed = [delete(Kind::Route, "open"), on_host("new", &reads, "u")];
    assert_eq!(flag(&before, &renamed), "");
}

#[test]
fn an_overlap_must_not_bring_more_requests_to_the_protected_target() {
    let all = json!([{}]);
    for part in [
        json!([{"path": {"prefix": "/admin/users"}}]),
        json!([{"methods": ["POST"]}]),
        json!([{"headers": {"x-beta": {"present": true}}}]),
    ] {
        for (upstream, expected) in [("v", "admin"), ("u", "")] {
            let before = config(&[on_host("open", &all, "u"), on_host("part", &part, upstream)]);
            let deletion = [delete(Kind::Route, "part")];
            assert_eq!(flag(&before, &deletion), expected, "{part} {upstream}");
        }
    }

    let before = config(&[on_host("open", &all, "v")]);
    assert_eq!(flag(&before, &[on_host("open", &all, "u")]), "admin");
}

#[test]
fn the_routes_of_an_overlap_may_move_to_another_target_together() {
    let all = json!([{}]);
    let before = config(&[on_host("open", &all, "u")]);
    let admin = json!({
        "match": [{"path": {"prefix": "/admin"}}], "policies": ["keys"], "upstream": "v",
    });
    let ops = [on_host("open", &all, "v"), route_with("admin", admin)];
    assert_eq!(flag(&before, &ops), "");
    assert_eq!(flag(&before, &ops[..1]), "");
    assert_eq!(flag(&before.with_ops(&ops[..1]), &ops[1..]), "admin");
}

#[test]
fn an_overlap_must_not_reach_the_protected_page_by_another_rewrite_or_address() {
    let rewriting = |prefix: &str| {
        let request = json!({"path": {"prefix": prefix}});
        let matches = json!([{"path": {"prefix": "/"}}]);
        route_with(
            "open",
            json!({"hosts": ["a.example"], "match": matches, "request": request}),
        )
    };
    let before = config(&[rewriting("/public")]);
    assert_eq!(flag(&before, &[rewriting("/static")]), "");
    assert_eq!(
        flag(&before, &[on_host("open", &json!([{}]), "u")]),
        "admin"
    );

    let before = config(&[on_host("open", &json!([{}]), "v")]);
    let moved = |address| {
        put(
            Kind::Upstream,
            "v",
            &json!({"targets": [{"address": address}]}),
        )
    };
    assert_eq!(flag(&before, &[moved("10.0.0.3:80")]), "");
    assert_eq!(flag(&before, &[moved("10.0.0.1:80")]), "admin");
}

/// Returns a config in which `b.example/staff` needs a key, and these objects.
fn required(more: &[Op]) -> Config {
    let required = json!({"for": ["b.example/staff"], "policies": ["keys"]});
    let base = [
        delete(Kind::Route, "admin"),
        route_with("site", json!({"hosts": ["b.example"]})),
        put(Kind::Requirement, "staff", &required),
    ];
    config(&base).with_ops(more)
}

#[test]
fn a_bypass_must_not_gain_the_requests_of_a_deleted_route() {
    let page = json!([{"path": {"prefix": "/staff/pay"}}]);
    let beta = json!([{"headers": {"x-beta": {"present": true}}}]);
    let redirect =
        json!({"hosts": ["a.example"], "match": page, "redirect": {"host": "b.example"}});
    for (part, expected) in [
        (route_with("part", redirect), "keys"),
        (on_host("part", &page, "v"), "keys"),
        (on_host("part", &beta, "v"), "keys"),
        (on_host("part", &page, "u"), ""),
    ] {
        let before = required(&[on_host("open", &json!([{}]), "u"), part.clone()]);
        assert_eq!(
            flag(&before, &[delete(Kind::Route, "part")]),
            expected,
            "{part:?}"
        );
    }
}

#[test]
fn a_regex_must_not_begin_or_widen_a_bypass() {
    let open = |regex: &str| [on_host("open", &json!([{"path": {"regex": regex}}]), "u")];
    let before = required(&[]);
    assert_eq!(flag(&before, &open("/(docs|help)/a")), "");
    assert_eq!(flag(&before, &open("/(docs|staff)/a")), "keys");

    let before = required(&open("/staff/(health)"));
    assert_eq!(flag(&before, &open("/staff/(health|payroll)")), "keys");
    assert_eq!(flag(&before, &open("/staff/health|/docs")), "");
}

#[test]
fn a_bypass_must_not_move_to_another_protected_target() {
    let all = json!([{}]);
    let site = |upstream| {
        route_with(
            "site",
            json!({"hosts": ["b.example"], "upstream": upstream}),
        )
    };
    let other = json!({"hosts": ["b.example"], "match": [{"methods": ["POST"]}], "upstream": "v"});
    let before = required(&[on_host("open", &all, "u")]);
    assert_eq!(flag(&before, &[on_host("open", &all, "v"), site("v")]), "");
    let before = before.with_ops(&[route_with("other", other)]);
    assert_eq!(flag(&before, &[on_host("open", &all, "v")]), "keys");
}

#[test]
fn a_maintenance_page_neither_hides_a_bypass_nor_renews_it() {
    let page = json!({
        "hosts": ["b.example"], "match": [{"path": {"prefix": "/staff"}}], "respond": {"status": 503},
    });
    let before = required(&[route_with("closed", page)]);
    let open = [on_host("open", &json!([{}]), "u")];
    assert_eq!(flag(&before, &open), "keys");
    assert_eq!(
        flag(&before.with_ops(&open), &[delete(Kind::Route, "closed")]),
        ""
    );
}

#[test]
fn a_bypass_must_not_gain_requests() {
    let health = json!({"path": {"prefix": "/staff/health"}, "methods": ["GET"]});
    let before = required(&[on_host("open", &json!([health]), "u")]);
    for (further, is_loss) in [
        (json!({"path": {"prefix": "/staff"}}), true),
        (
            json!({"path": {"prefix": "/staff/health"}, "methods": ["GET", "POST"]}),
            true,
        ),
        (json!({"path": {"prefix": "/docs"}}), false),
    ] {
        let ops = [on_host("open", &json!([health, further]), "u")];
        assert_eq!(!flag(&before, &ops).is_empty(), is_loss, "{further}");
    }
}

#[test]
fn an_overlap_must_not_gain_another_spelling() {
    let admin = json!({
        "hosts": ["a.example"],
        "match": [{"path": {"prefix": "/a"}, "headers": {"x-h": {"present": true}}}],
        "policies": ["keys"],
    });
    let part = json!({
        "hosts": ["*.example"], "match": [{"path": {"regex": "/([^/]+)/b"}}], "upstream": "v",
    });
    let before = config(&[
        delete(Kind::Route, "site"),
        route_with("admin", admin),
        route_with("part", part),
        rule("shop", "/A", &[]),
    ]);
    assert_eq!(flag(&before, &[delete(Kind::Route, "part")]), "admin");
}
