//! Tests of the warnings about ways around requirements.

use gateway_routes::CompiledConfig;
use model::{Config, document::Document};
use serde_json::{Value, json};

/// Adds the objects of a document to a config. Returns the warnings about requirements.
fn apply(config: &mut Config, mut document: Value) -> Vec<String> {
    document["version"] = json!(1);
    let change = Document::read(&document.to_string())
        .unwrap()
        .change(config);
    config.apply(&change);
    let mut warnings = crate::warnings(
        &CompiledConfig::new(policies_standard::standard())
            .install(config)
            .unwrap(),
        config,
        &change.ops,
    );
    warnings.retain(|warning| warning.starts_with("requirement "));
    warnings
}

/// Returns a config in which `api/admin` needs a key. The upstreams `u` and `twin` share a target.
fn protected() -> Config {
    let upstream = |address: &str| json!({"targets": [{"address": address}]});
    let document = json!({
        "upstreams": {
            "u": upstream("10.0.0.1:80"),
            "twin": {"targets": [{"address": "10.0.0.3:80"}, {"address": "10.0.0.1:80"}]},
            "other": upstream("10.0.0.2:80"),
        },
        "policies": {
            "keys": {"type": "api-key"},
            "partners": {"type": "basic"},
            "stored": {"type": "cache"},
        },
        "routes": {"api": {"hosts": ["api"], "upstream": "u"}},
        "requirements": {
            "admin": {"for": ["api/admin"], "except": ["api/admin/health"], "policies": ["keys"]},
        },
    });
    let mut config = Config::default();
    assert_eq!(apply(&mut config, document), Vec::<String>::new());
    config
}

fn assert_warning(warnings: &[String], expected: &str) {
    assert_eq!(
        warnings.len(),
        usize::from(!expected.is_empty()),
        "{expected}: {warnings:?}"
    );
    assert!(
        warnings.concat().contains(expected),
        "{expected}: {warnings:?}"
    );
}

fn rewriting(host: &str, path: Value, rewrite: Value) -> Value {
    json!({
        "hosts": [host],
        "match": [{"path": path}],
        "request": {"path": rewrite},
        "upstream": "u",
    })
}

#[test]
fn each_way_to_a_protected_path_gets_a_warning_with_a_request() {
    let matching = |one: Value| json!({"hosts": ["b"], "match": [one], "upstream": "u"});
    let split = json!([
        {"upstream": "other"},
        {"upstream": "u", "request": {"path": {"full": "/admin/a"}}},
    ]);
    for (route, expected) in [
        (
            json!({"upstream": "u"}),
            "GET any.invalid/admin (route r, prefix /) reaches /admin of upstream u",
        ),
        (
            json!({"upstream": "u"}),
            "keys, which GET api/admin needs: let the requirement cover /admin, or",
        ),
        (
            json!({"hosts": ["*.x"], "upstream": "twin"}),
            "GET any.x/admin ",
        ),
        (
            json!({"hosts": ["b"], "upstream": "u", "policies": ["partners"]}),
            "GET b/admin ",
        ),
        // The other policy may let everybody pass.
        (
            json!({
                "match": [{"path": {"prefix": "/admin"}}],
                "upstream": "u",
                "policies": ["partners"],
            }),
            "GET any.invalid/admin ",
        ),
        (
            json!({"hosts": ["b"], "upstream": "other", "mirror": [{"upstream": "u"}]}),
            "GET b/admin ",
        ),
        (
            json!({"hosts": ["b"], "upstreams": split}),
            "GET b/ (route r, prefix /) reaches /admin/a ",
        ),
        (
            matching(json!({"methods": ["PUT"], "port": 81})),
            "PUT b/admin (route r, PUT prefix / port 81)",
        ),
        (
            matching(json!({"headers": {"x-a": {"regex": "a+"}}})),
            "GET b/admin ",
        ),
        (
            matching(json!({"path": {"exact": "/admin/users"}})),
            "GET b/admin/users ",
        ),
        (
            matching(json!({"path": {"template": "/{area}/users"}})),
            "GET b/admin/users ",
        ),
        (
            matching(json!({"path": {"regex": "/[a-z]+"}})),
            "GET b/admin ",
        ),
    ] {
        assert_warning(
            &apply(&mut protected(), json!({"routes": {"r": route}})),
            expected,
        );
    }
    let tcp = json!({"tcp_routes": {"t": {"upstream": "twin"}}});
    assert_warning(&apply(&mut protected(), tcp), "TCP route t reaches /admin ");
}

#[test]
fn each_rewrite_to_a_protected_path_gets_a_warning_with_a_request() {
    let step = |path: &str| json!({"steps": {"s": {"upstream": "u", "path": path}}});
    for (route, expected) in [
        (
            rewriting("api", json!({"prefix": "/v1"}), json!({"prefix": "/"})),
            "GET api/v1/admin ",
        ),
        (
            rewriting(
                "api",
                json!({"prefix": "/staff"}),
                json!({"prefix": "/admin"}),
            ),
            "GET api/staff ",
        ),
        (
            rewriting(
                "b",
                json!({"template": "/{a}/x/{b}"}),
                json!({"full": "/{request.params.b}?a=1"}),
            ),
            "GET b/1/x/admin ",
        ),
        (
            rewriting(
                "b",
                json!({"regex": "/v1(/|$)(.*)"}),
                json!({"full": "/{request.params['2']}"}),
            ),
            "GET b/v1/admin ",
        ),
        (
            json!({"hosts": ["b"], "compose": step("/admin/users")}),
            "reaches /admin/users ",
        ),
        (
            json!({
                "match": [{"path": {"template": "/all/{area}"}}],
                "compose": step("/{area}/list"),
            }),
            "GET any.invalid/all/admin ",
        ),
    ] {
        assert_warning(
            &apply(&mut protected(), json!({"routes": {"r": route}})),
            expected,
        );
    }
}

#[test]
fn routes_that_open_no_protected_path_get_no_warning() {
    let at = |prefix: &str| json!([{"path": {"prefix": prefix}}]);
    for routes in [
        json!({"r": {"upstream": "other"}}),
        json!({"r": {"upstream": "u", "policies": ["keys"]}}),
        json!({"r": {"upstream": "u", "match": at("/shop")}}),
        json!({"r": {"upstream": "u", "match": at("/admin/health")}}),
        json!({
            "r": {"upstream": "u"},
            "closed": {"match": at("/admin"), "respond": {"status": 404}},
        }),
        json!({"r": rewriting("b", json!({"prefix": "/admin"}), json!({"prefix": "/shop"}))}),
        json!({
            "api": {"hosts": ["api"], "request": {"host": "a.internal"}, "upstream": "u"},
            "r": {"request": {"host": "b.internal"}, "upstream": "u"},
        }),
        json!({
            "api": {"hosts": ["api"], "match": [{"methods": ["POST"]}], "upstream": "u"},
            "r": {"hosts": ["b"], "match": [{"methods": ["GET"]}], "upstream": "u"},
        }),
    ] {
        assert_warning(&apply(&mut protected(), json!({"routes": routes})), "");
    }
}

#[test]
fn a_requirement_must_cover_all_hosts_of_a_route() {
    for (hosts, host_prefixes, except, policy, expected) in [
        (
            vec![],
            vec!["api/admin"],
            vec![],
            "keys",
            "GET any.invalid/admin ",
        ),
        (vec!["api", "b"], vec!["api"], vec![], "keys", "GET b/ "),
        (
            vec!["*.x"],
            vec!["a.x/admin"],
            vec![],
            "keys",
            "GET any.x/admin ",
        ),
        (
            vec!["*.x"],
            vec!["*.x"],
            vec!["status.x"],
            "keys",
            "GET status.x/ ",
        ),
        (vec![], vec!["/admin"], vec!["/admin/health"], "keys", ""),
        (vec![], vec!["*/admin"], vec![], "keys", ""),
        (vec![], vec![], vec!["/health"], "keys", ""),
        (
            vec!["api", "b"],
            vec!["api/admin", "b/admin"],
            vec![],
            "keys",
            "",
        ),
        (vec![], vec!["api/admin"], vec![], "stored", ""),
    ] {
        let document = json!({
            "routes": {"api": {"hosts": hosts, "upstream": "u"}},
            "requirements": {
                "admin": {"for": host_prefixes, "except": except, "policies": [policy]},
            },
        });
        assert_warning(&apply(&mut protected(), document), expected);
    }
}

#[test]
fn only_a_change_that_can_open_a_way_gets_its_warning() {
    let mut config = protected();
    assert_warning(
        &apply(&mut config, json!({"routes": {"r": {"upstream": "other"}}})),
        "",
    );
    let moved = json!({"upstreams": {"other": {"targets": [{"address": "10.0.0.1:80"}]}}});
    assert_warning(&apply(&mut config, moved), "GET any.invalid/admin ");
    let shop = json!({"match": [{"path": {"prefix": "/shop"}}], "upstream": "u"});
    assert_warning(&apply(&mut config, json!({"routes": {"shop": shop}})), "");
}

#[test]
fn a_further_target_of_the_protected_upstream_can_open_a_way() {
    let mut config = protected();
    apply(&mut config, json!({"routes": {"r": {"upstream": "other"}}}));
    for (address, expected) in [
        ("10.0.0.2:81", ""),
        ("10.0.0.2:80", "GET any.invalid/admin "),
    ] {
        let targets = json!([{"address": "10.0.0.1:80"}, {"address": address}]);
        let document = json!({"upstreams": {"u": {"targets": targets}}});
        assert_warning(&apply(&mut config, document), expected);
    }
}

#[test]
fn a_bypass_between_the_routes_of_a_team_names_no_path_of_another_owner() {
    let mut config = Config::default();
    let platform = json!({
        "teams": {"pay": {"owns": ["api/pay"], "uses": {"upstreams": ["u"]}}},
        "upstreams": {"u": {"targets": [{"address": "10.0.0.1:80"}]}},
        "policies": {"keys": {"type": "api-key"}},
        "requirements": {"admin": {"for": ["api/pay/admin", "other/hush"], "policies": ["keys"]}},
    });
    apply(&mut config, platform);

    let stripping = |from: &str| rewriting("api", json!({"prefix": from}), json!({"prefix": "/"}));
    let mut routes = json!({"pay.a": stripping("/pay/admin"), "pay.b": stripping("/pay/b")});
    let warnings = apply(&mut config.clone(), json!({"routes": routes}));
    assert_warning(&warnings, "GET api/pay/b");

    // This route takes all examples that the team's own paths provide.
    let taken = ["/pay/b", "/pay/b/", "/pay/b/1"].map(|path| json!({"path": {"exact": path}}));
    routes["pay.c"] = json!({"hosts": ["api"], "match": taken, "respond": {"status": 404}});
    let warnings = apply(&mut config, json!({"routes": routes}));
    assert_warning(&warnings, "route pay.b reaches paths of upstream u");
    assert!(!warnings[0].contains("hush"), "{warnings:?}");
}

#[test]
fn a_rewrite_gets_around_a_requirement_for_all_hosts() {
    let on_host = |host: &str| json!({"hosts": [host], "upstream": "u"});
    let mut config = Config::default();
    let document = json!({
        "upstreams": {"u": {"targets": [{"address": "10.0.0.1:80"}]}},
        "policies": {"keys": {"type": "api-key"}},
        "routes": {"a": on_host("a"), "b": on_host("b")},
        "requirements": {"internal": {"for": ["/internal"], "policies": ["keys"]}},
    });
    assert_warning(&apply(&mut config, document), "");

    // Either route of the bypass may be the new one.
    let stripping = rewriting("c", json!({"prefix": "/v1"}), json!({"prefix": "/"}));
    for routes in [json!({"c": stripping}), json!({"d": on_host("d")})] {
        let warnings = apply(&mut config, json!({"routes": routes}));
        assert_warning(&warnings, "GET c/v1/internal ");
    }
}
