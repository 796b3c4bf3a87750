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
}

#[test]
fn a_bypass_must_not_gain_requests() {
    let required = json!({"for": ["b.example/staff"], "policies": ["keys"]});
    let health = json!({"path": {"prefix": "/staff/health"}, "methods": ["GET"]});
    let before = config(&[
        delete(Kind::Route, "admin"),
        route_with("site", json!({"hosts": ["b.example"]})),
        put(Kind::Requirement, "staff", &required),
        on_host("open", &json!([health]), "u"),
    ]);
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
