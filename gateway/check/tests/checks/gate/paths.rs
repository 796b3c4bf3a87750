//! Overlaps, bypasses, suffixes and maintenance pages.

use super::*;

#[test]
fn a_new_gap_is_a_loss_also_in_a_first_change_and_an_old_one_is_not() {
    let host = |name: &str, upstream: &str| {
        route_with(
            name,
            json!({"hosts": ["api.example"], "upstream": upstream}),
        )
    };
    let unprotected = config(&[delete(Kind::Route, "admin")]);
    assert_eq!(
        flag(
            &unprotected,
            &[route("admin", "/admin", &["keys"]), host("api", "u")]
        ),
        "admin"
    );

    let before = config(&[host("api", "u")]);
    assert_eq!(flag(&before, &[host("api", "v")]), "");
    assert_eq!(
        flag(&before, &[delete(Kind::Route, "api"), host("renamed", "u")]),
        ""
    );
}

#[test]
fn a_required_policy_is_lost_by_an_exception_or_a_rewrite() {
    let required = |except: &[&str]| {
        let spec = json!({"for": ["/ops"], "except": except, "policies": ["limit"]});
        put(Kind::Requirement, "ops", &spec)
    };
    let before = config(&[required(&[])]);
    assert_eq!(flag(&before, &[required(&["/ops/up"])]), "site");

    let strip =
        json!({"match": [{"path": {"prefix": "/v1"}}], "request": {"path": {"prefix": "/"}}});
    assert_eq!(flag(&before, &[route_with("v1", strip)]), "limit");
}

fn maintenance() -> Op {
    let everything = json!([{"path": {"template": "/{rest...}"}}]);
    route_with(
        "closed",
        json!({"match": everything, "respond": {"status": 503}}),
    )
}

#[test]
fn a_change_is_judged_beneath_a_maintenance_page() {
    let panel = |policies: &[&str]| route("admin", "/admin/panel", policies);
    let open = config(&[panel(&["keys"])]);
    let closed = open.with_ops(&[maintenance()]);
    let everything = json!([{"path": {"template": "/{rest...}"}}]);
    let renamed = vec![
        delete(Kind::Route, "closed"),
        route_with(
            "later",
            json!({"match": everything, "respond": {"status": 503}}),
        ),
        route("a", "/admin/panel/a", &[]),
    ];
    for (before, ops, expected) in [
        (&open, vec![maintenance()], ""),
        (&open, vec![maintenance(), panel(&[])], "admin"),
        (&open, vec![maintenance(), delete(Kind::Route, "admin")], ""),
        (
            &open,
            vec![maintenance(), route("a", "/admin/panel/a", &[])],
            "admin",
        ),
        (&closed, renamed, "admin"),
        (&closed, vec![panel(&[])], "admin"),
        (&closed, vec![delete(Kind::Route, "admin")], "admin"),
        (&closed, vec![route("a", "/admin/panel/a", &[])], "admin"),
        (&closed, vec![panel(&["keys", "limit"])], ""),
        (&closed, vec![delete(Kind::Route, "closed")], ""),
    ] {
        assert_eq!(flag(before, &ops), expected, "{ops:?}");
    }
}

#[test]
fn a_suffix_is_lost_if_no_route_guards_the_target_that_has_its_page() {
    let upstream = |addresses: &[&str]| {
        let targets = addresses.iter().map(|address| json!({"address": address}));
        put(
            Kind::Upstream,
            "pay.u",
            &json!({"targets": Vec::from_iter(targets)}),
        )
    };
    let protected = |name: &str, prefix: &str, action: &str, value: Value| {
        let matches = json!([{"path": {"prefix": prefix}}]);
        route_with(
            name,
            json!({"match": matches, "policies": ["keys"], action: value}),
        )
    };
    let admin = |action: &str, value: Value| protected("admin", "/admin", action, value);
    let team = json!({"owns": ["a.example/pay"], "uses": {"policies": ["keys"]}});
    let preflight = json!({
        "match": [{"path": {"prefix": "/admin"}, "methods": ["OPTIONS"]}],
        "respond": {"status": 204},
    });
    let before = config(&[
        put(Kind::Team, "pay", &team),
        upstream(&["10.0.0.1:80"]),
        protected("pay.api", "/pay", "upstream", json!("pay.u")),
    ]);
    for (op, expected) in [
        (admin("redirect", json!({"host": "b.example"})), "admin"),
        (admin("upstream", json!("v")), ""),
        (admin("respond", json!({"status": 503})), ""),
        (route_with("preflight", preflight), ""),
        (route_with("site", json!({"upstream": "v"})), ""),
        // A team guards a suffix only on its own targets.
        (upstream(&["10.0.0.3:80"]), "pay.api"),
        (upstream(&["10.0.0.3:80", "10.0.0.1:80"]), ""),
    ] {
        assert_eq!(flag(&before, std::slice::from_ref(&op)), expected, "{op:?}");
    }
}

#[test]
fn an_old_overlap_hides_no_new_one_and_survives_new_policies() {
    let admin = |prefixes: &[&str], policies: &[&str]| {
        let matches = prefixes
            .iter()
            .map(|prefix| json!({"path": {"prefix": prefix}}));
        route_with(
            "admin",
            json!({"match": Vec::from_iter(matches), "policies": policies}),
        )
    };
    let before = config(&[
        policy("office", json!({"type": "ip", "allow": ["10.0.0.0/8"]})),
        route_with("api", json!({"hosts": ["api.example"]})),
    ]);
    assert_eq!(
        flag(&before, &[admin(&["/admin", "/billing"], &["keys"])]),
        "admin"
    );
    assert_eq!(
        flag(&before, &[admin(&["/admin", "/admin/a"], &["keys"])]),
        ""
    );
    assert_eq!(
        flag(&before, &[admin(&["/admin"], &["keys", "office"])]),
        ""
    );
}

#[test]
fn a_route_of_a_team_without_hosts_gets_around_no_requirement() {
    let before = config(&[
        delete(Kind::Route, "admin"),
        put(
            Kind::Team,
            "pay",
            &json!({"owns": ["pay.example"], "uses": {"upstreams": ["u"]}}),
        ),
        put(
            Kind::Requirement,
            "ops",
            &json!({"for": ["/ops"], "policies": ["keys"]}),
        ),
    ]);
    let strip =
        json!({"match": [{"path": {"prefix": "/v1"}}], "request": {"path": {"prefix": "/"}}});
    assert_eq!(flag(&before, &[route_with("pay.v1", strip)]), "keys");
}

#[test]
fn a_match_for_a_suffix_takes_it_also_on_the_host_of_its_guard() {
    let matches = json!([{"path": {"prefix": "/staff"}}]);
    let staff = json!({"hosts": ["a.example"], "match": matches, "policies": ["keys"]});
    let before = config(&[route_with("staff", staff)]);
    let json = route_with(
        "json",
        json!({"match": [{"path": {"exact": "/staff.json"}}]}),
    );
    assert_eq!(flag(&before, &[json]), "staff");
}

#[test]
fn a_stripped_prefix_without_its_slash_is_a_way_to_the_root() {
    let required = json!({"for": ["/v1"], "policies": ["keys"]});
    let before = config(&[
        delete(Kind::Route, "admin"),
        put(Kind::Requirement, "v1", &required),
        route_with(
            "below",
            json!({"match": [{"path": {"template": "/v1/{rest...}"}}], "upstream": "v"}),
        ),
    ]);
    let strip =
        json!({"match": [{"path": {"prefix": "/v1"}}], "request": {"path": {"prefix": "/"}}});
    assert_eq!(flag(&before, &[route_with("v1", strip)]), "keys");
}

#[test]
fn a_bypass_is_found_in_the_part_of_a_route_that_its_team_owns() {
    let team = json!({"owns": ["a.example/v1/pay"], "uses": {"upstreams": ["u"]}});
    let before = config(&[
        delete(Kind::Route, "admin"),
        put(Kind::Team, "pay", &team),
        put(
            Kind::Requirement,
            "v1",
            &json!({"for": ["/v1"], "policies": ["keys"]}),
        ),
    ]);
    let strip =
        json!({"match": [{"path": {"prefix": "/v1"}}], "request": {"path": {"prefix": "/"}}});
    assert_eq!(flag(&before, &[route_with("pay.v1", strip)]), "keys");
}

#[test]
fn a_renamed_route_must_not_open_protected_pages_on_a_new_host() {
    let site = |name: &str, hosts: &[&str]| route_with(name, json!({"hosts": hosts}));
    let matches = json!([{"path": {"prefix": "/admin"}}]);
    let admin = json!({"hosts": ["www.example"], "match": matches, "policies": ["keys"]});
    let before = config(&[site("site", &["www.example"]), route_with("admin", admin)]);
    for (hosts, expected) in [
        (&["www.example", "new.example"][..], "keys"),
        (&["new.example"], "keys"),
        (&[], "keys"),
        (&["www.example"], ""),
    ] {
        let ops = [delete(Kind::Route, "site"), site("web", hosts)];
        assert_eq!(flag(&before, &ops), expected, "{hosts:?}");
    }
}

/// Returns a config with only these routes, and the further policies `office` and `basic`.
fn only(routes: &[Op]) -> Config {
    let base = [
        delete(Kind::Route, "site"),
        delete(Kind::Route, "admin"),
        policy("office", json!({"type": "ip", "allow": ["10.0.0.0/8"]})),
        policy("basic", json!({"type": "basic"})),
    ];
    config(&base).with_ops(routes)
}

fn at(name: &str, host: Option<&str>, path: Value, policies: &[&str], upstream: &str) -> Op {
    let spec = json!({
        "hosts": Vec::from_iter(host),
        "match": [{"path": path}],
        "policies": policies,
        "upstream": upstream,
    });
    route_with(name, spec)
}

#[test]
fn a_disputed_suffix_hides_no_overlap() {
    let before = only(&[
        at("one", None, json!({"template": "/a/{p}"}), &["keys"], "u"),
        at(
            "all",
            None,
            json!({"template": "/a/{p...}"}),
            &["office"],
            "u",
        ),
    ]);
    let styles = at("styles", None, json!({"regex": r".*\.css"}), &["keys"], "u");
    assert_eq!(flag(&before, &[styles]), "styles");
}

#[test]
fn a_suffix_is_lost_on_a_host_where_another_route_has_its_stem() {
    let guard = |path: &str| at("guard", None, json!({"exact": path}), &["office"], "u");
    let before = only(&[
        route("site", "/", &[]),
        guard("/a.css"),
        at(
            "other",
            Some("b.example"),
            json!({"prefix": "/a"}),
            &["office"],
            "v",
        ),
    ]);
    assert_eq!(flag(&before, &[guard("/a")]), "guard");
}

#[test]
fn a_required_policy_is_lost_also_where_only_another_case_needs_it() {
    let team = json!({"owns": ["a.example"], "uses": {"upstreams": ["u"]}});
    let required = json!({"for": ["a.example/ops"], "except": ["/ops"], "policies": ["office"]});
    let before = only(&[
        put(Kind::Team, "web", &team),
        put(Kind::Requirement, "ops", &required),
        route("web.site", "/", &[]),
    ]);
    let open = policy("office", json!({"type": "ip", "allow": ["0.0.0.0/0"]}));
    assert_eq!(flag(&before, &[open]), "web.site");
}

#[test]
fn another_spelling_is_lost_also_for_only_some_methods_or_paths() {
    let reads = json!({"match": [{"path": {"template": "/a/{p}"}, "methods": ["GET"]}]});
    let before = only(&[
        route("site", "/", &[]),
        route("a", "/a", &["keys"]),
        route_with("reads", reads),
    ]);
    let upper = at(
        "upper",
        Some("b.example"),
        json!({"exact": "/A/b"}),
        &[],
        "u",
    );
    assert_eq!(flag(&before, &[upper]), "a");

    // Only the paths of `files` had a route in lower case.
    let before = only(&[
        at(
            "upper",
            Some("*.example"),
            json!({"prefix": "/A"}),
            &["keys"],
            "u",
        ),
        at("files", None, json!({"template": "/a/{p}/b"}), &[], "u"),
    ]);
    let lower = at(
        "lower",
        Some("b.example"),
        json!({"prefix": "/a"}),
        &[],
        "u",
    );
    assert_eq!(flag(&before, &[lower]), "upper");
}

#[test]
fn a_disputed_suffix_hides_no_loss() {
    let styles = |host| {
        at(
            "styles",
            host,
            json!({"regex": r"/a/.*\.css"}),
            &["twin"],
            "u",
        )
    };
    let required = json!({"for": ["/a"], "except": ["b.example"], "policies": ["keys"]});
    let before = only(&[
        put(Kind::Requirement, "a", &required),
        policy("twin", json!({"type": "api-key"})),
        route("site", "/", &[]),
        styles(None),
        at(
            "upper",
            None,
            json!({"regex": "/A/[^/]+"}),
            &["keys", "limit"],
            "u",
        ),
    ]);
    let ops = [styles(Some("a.example"))];
    let losses = judge(&before, &ops, Owner::Platform, &Intent::default()).unwrap_err();
    assert!(
        losses.to_string().contains("would go to route site"),
        "{losses}"
    );
}

#[test]
fn a_spelling_is_lost_on_the_host_of_a_third_route() {
    let before = only(&[
        at(
            "folders",
            Some("a.example"),
            json!({"template": "/a/{p}/"}),
            &[],
            "u",
        ),
        at(
            "styles",
            None,
            json!({"regex": r"/a/.*\.css"}),
            &["keys"],
            "u",
        ),
    ]);
    let all = at(
        "all",
        Some("*.example"),
        json!({"prefix": "/a"}),
        &["keys"],
        "u",
    );
    assert_eq!(flag(&before, &[all]), "styles");
}

#[test]
fn a_bypass_is_found_on_a_host_that_the_owner_of_its_wildcard_lacks() {
    let team = |host: &str| json!({"owns": [host], "uses": {"upstreams": ["u"]}});
    let required = json!({"for": ["*.example/a/b"], "policies": ["keys"]});
    let before = only(&[
        put(Kind::Team, "pay", &team("*.example")),
        put(Kind::Team, "web", &team("a.example")),
        put(Kind::Requirement, "b", &required),
        at(
            "pay.a",
            Some("*.example"),
            json!({"prefix": "/a"}),
            &[],
            "u",
        ),
    ]);
    let strip = json!({
        "match": [{"path": {"prefix": "/a"}}],
        "request": {"path": {"prefix": "/"}},
        "upstream": "v",
    });
    assert_eq!(flag(&before, &[route_with("strip", strip)]), "keys");
}

#[test]
fn a_route_that_gets_other_paths_keeps_the_protection_of_its_pages() {
    let api = |prefix: &str, rewrite: &str, policies: &[&str]| {
        let spec = json!({
            "match": [{"path": {"prefix": prefix}}],
            "request": {"path": {"prefix": rewrite}},
            "policies": policies,
        });
        route_with("api", spec)
    };
    let before = only(&[api("/api", "/v1", &["keys"])]);
    assert_eq!(flag(&before, &[api("/new", "/v1", &[])]), "keys");
    assert_eq!(flag(&before, &[api("/new", "/v1", &["keys"])]), "");
    assert_eq!(flag(&before, &[api("/new", "/", &[])]), "keys");
    assert_eq!(flag(&before, &[api("/new", "/v2", &[])]), "");
}

#[test]
fn a_template_must_not_reach_a_required_prefix_under_its_rewritten_name() {
    let required = json!({"for": ["/api/staff"], "policies": ["keys"]});
    let api =
        json!({"match": [{"path": {"prefix": "/api"}}], "request": {"path": {"prefix": "/"}}});
    let before = only(&[
        put(Kind::Requirement, "staff", &required),
        route_with("api", api),
    ]);
    let open = |template: &str| [at("open", None, json!({"template": template}), &[], "u")];
    assert_eq!(flag(&before, &open("/{part}/list")), "keys");
    assert_eq!(flag(&before, &open("/docs/{page}")), "");
}
