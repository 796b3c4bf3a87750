//! Tests of the requests and routes that requirements cover.

use serde_json::{Value, json};

use super::*;

fn requirement(host_prefixes: &[&str], except: &[&str]) -> Requirement {
    serde_json::from_value(json!({"policies": ["p"], "for": host_prefixes, "except": except}))
        .unwrap()
}

#[test]
fn any_reading_may_fit_for_but_all_must_fit_except() {
    let internal = requirement(
        &["*.corp", "api/admin/"],
        &["status.corp", "api/admin/open"],
    );
    for (host, readings, holds) in [
        ("a.b.corp", &["/"][..], true),
        ("corp", &["/"], false),
        ("status.corp", &["/"], false),
        ("api", &["/admin"], true),
        ("api", &["/ADMIN/x"], true),
        ("api", &["/administrator"], false),
        ("api", &["/admin;x", "/admin"], true),
        ("api", &["/admin/open/a;x", "/admin/open/a"], false),
        ("api", &["/admin/open;x", "/admin/open"], true),
        ("api", &["/admin/OPEN"], true),
        ("", &["/admin"], false),
    ] {
        assert_eq!(internal.holds(host, readings), holds, "{host} {readings:?}");
    }
    assert!(requirement(&[], &["api"]).holds("", &["/"]));

    for (host_prefix, host) in [("/admin", "x"), ("*/admin", "x"), ("*/admin", "")] {
        let admin = requirement(&[host_prefix], &["*/admin/open"]);
        let holds = ["/admin/a", "/admin/open", "/shop"].map(|path| admin.holds(host, &[path]));
        assert_eq!(holds, [true, false, false], "{host_prefix} {host}");
    }
}

#[test]
fn only_routes_that_lie_partly_inside_need_a_test() {
    let internal = requirement(&["*.corp", "api/admin"], &["status.corp", "api/admin/open"]);
    let at = |path: Value| json!({"hosts": ["api"], "match": [{"path": path}]});
    for (route, coverage) in [
        (json!({}), Coverage::Part),
        (json!({"hosts": ["wiki.corp", "*.eu.corp"]}), Coverage::All),
        (json!({"hosts": ["*.corp"]}), Coverage::Part),
        (json!({"hosts": ["wiki.corp", "shop"]}), Coverage::Part),
        (json!({"hosts": ["status.corp", "shop"]}), Coverage::None),
        (at(json!({"prefix": "/Admin/users"})), Coverage::All),
        (at(json!({"prefix": "/admin"})), Coverage::Part),
        (at(json!({"exact": "/admin"})), Coverage::All),
        (at(json!({"exact": "/"})), Coverage::None),
        (at(json!({"prefix": "/admin/open/a"})), Coverage::None),
        (at(json!({"prefix": "/admin%2Fusers"})), Coverage::Part),
        (at(json!({"template": "/{x}/users"})), Coverage::Part),
        (at(json!({"template": "/shop/{x}"})), Coverage::None),
        (at(json!({"regex": "/shop|/admin"})), Coverage::Part),
    ] {
        let found = internal.route_coverage(&serde_json::from_value(route.clone()).unwrap());
        assert_eq!(found, coverage, "{route}");
    }
}

#[test]
fn requirements_for_different_requests_do_not_overlap() {
    let admin = requirement(&["api/admin"], &[]);
    assert!(
        admin.overlaps(&requirement(&[], &[]))
            && admin.overlaps(&requirement(&["api/admin/a"], &[]))
    );
    assert!(!admin.overlaps(&requirement(&["api/shop", "www"], &[])));
    assert!(!admin.overlaps(&requirement(&[], &["api"])));
}
