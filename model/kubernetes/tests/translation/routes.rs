//! Rules, backends and filters.

use std::sync::Arc;

use model::Kind;
use serde_json::{Value, json};

use crate::cluster::{
    Cluster, authority, condition, extension, gateway, grant, key, object, orders, passthrough,
    route, service, set_header, tls_policy,
};

const UPSTREAM: &str = "k8s.prod.shop.orders.8080";

/// Returns the generated route of a rule, and the status of its parent.
fn translate(rule: Value) -> (Value, Value) {
    let mut cluster = Cluster::new();
    let route = route("shop/a", json!([rule]));
    let external = object(
        "Service",
        "shop/external",
        json!({"type": "ExternalName", "ports": [{"port": 8080}]}),
    );
    cluster.apply(&[route.clone(), service("other/orders"), external]);
    assert_eq!(cluster.phalanx.check_all(&cluster.translation), Ok(()));
    (
        cluster.generated(Kind::Route, "shop.a.http-0"),
        cluster.status(&route)["parents"][0].clone(),
    )
}

#[test]
fn filters_become_fields_of_the_route() {
    let rewrite = json!({"type": "URLRewrite", "urlRewrite": {"path": {"replacePrefixMatch": ""}}});
    let redirect = json!({"type": "RequestRedirect", "requestRedirect": {"hostname": "b.example"}});
    let copies = json!({"backendRef": orders(), "fraction": {"numerator": 1, "denominator": 4}});
    let mirror = json!({"type": "RequestMirror", "requestMirror": copies});
    for (filter, field, expected) in [
        (
            set_header("X-A", "{request.host}"),
            "request",
            json!({"headers": {"set": {"x-a": "{{request.host}}"}}}),
        ),
        (rewrite, "request", json!({"path": {"prefix": "/"}})),
        (
            redirect,
            "redirect",
            json!({"status": 302, "host": "b.example"}),
        ),
        (
            mirror,
            "mirror",
            json!([{"upstream": UPSTREAM, "percent": 25}]),
        ),
        (extension("staff"), "policies", json!(["staff"])),
        (
            json!({"type": "CORS", "cors": {"allowOrigins": ["*"]}}),
            "policies",
            json!(["k8s.prod.shop.a.http-0"]),
        ),
    ] {
        let (route, parent) = translate(json!({"filters": [filter], "backendRefs": [orders()]}));
        assert_eq!(route[field], expected, "{parent}");
        assert_eq!(condition(&parent, "Programmed"), "True Programmed");
    }
}

#[test]
fn the_share_of_a_bad_backend_gets_500() {
    for (backend, reason) in [
        (json!({"name": "missing", "port": 8080}), "BackendNotFound"),
        (json!({"name": "orders", "port": 1}), "BackendNotFound"),
        (
            json!({"name": "orders", "namespace": "other", "port": 8080}),
            "RefNotPermitted",
        ),
        (json!({"name": "external", "port": 8080}), "InvalidKind"),
        (json!({"name": "orders", "kind": "Bucket"}), "InvalidKind"),
        (
            json!({"name": "other", "group": "phalanx.internal", "kind": "Upstream"}),
            "RefNotPermitted",
        ),
    ] {
        let (route, parent) = translate(json!({"backendRefs": [orders(), backend]}));
        let shares =
            json!([{"upstream": UPSTREAM, "weight": 1}, {"respond": {"status": 500}, "weight": 1}]);
        assert_eq!(route["upstreams"], shares);
        assert_eq!(
            condition(&parent, "ResolvedRefs"),
            format!("False {reason}")
        );
        assert_eq!(condition(&parent, "Accepted"), "True Accepted");
    }
}

#[test]
fn a_rule_without_its_policy_answers_500() {
    for (policy, reason) in [
        ("later", "False BackendNotFound"),
        ("private", "False RefNotPermitted"),
    ] {
        let (route, parent) =
            translate(json!({"filters": [extension(policy)], "backendRefs": [orders()]}));
        assert_eq!(route["respond"]["status"], 500);
        assert_eq!(condition(&parent, "ResolvedRefs"), reason);
    }
}

#[test]
fn a_rule_with_objects_from_gwctl_cannot_forge_the_caller() {
    let legacy = json!({"group": "phalanx.internal", "kind": "Upstream", "name": "legacy"});
    let mirror = json!({"type": "RequestMirror", "requestMirror": {"backendRef": legacy}});
    for (header, is_refused) in [
        ("X-Consumer", true),
        ("x_forwarded_for", true),
        ("x-team", false),
    ] {
        let set = set_header(header, "a");
        let mut filtered = legacy.clone();
        filtered["filters"] = json!([set]);
        for rule in [
            json!({"filters": [set], "backendRefs": [legacy]}),
            json!({"filters": [set, extension("staff")], "backendRefs": [orders()]}),
            json!({"filters": [set, mirror], "backendRefs": [orders()]}),
            json!({"backendRefs": [orders(), filtered]}),
        ] {
            assert_eq!(
                translate(rule.clone()).0["respond"]["status"] == 500,
                is_refused,
                "{rule}"
            );
        }
        assert_eq!(
            translate(json!({"filters": [set], "backendRefs": [orders()]})).0["upstream"],
            UPSTREAM
        );
    }
}

#[test]
fn only_the_rule_that_undoes_a_required_policy_is_closed() {
    let rule =
        |header: &str| json!({"filters": [set_header(header, "a")], "backendRefs": [orders()]});
    let route = route("shop/a", json!([rule("X-Consumer"), rule("X-Team")]));
    let mut cluster = Cluster::new();
    cluster.apply(std::slice::from_ref(&route));
    cluster.put(Kind::Policy, "keys", &json!({"type": "api-key"}));
    cluster.put(Kind::Requirement, "all", &json!({"policies": ["keys"]}));

    let generated = |name: &str| cluster.generated(Kind::Route, name);
    assert_eq!(generated("shop.a.http-0")["respond"]["status"], 500);
    assert_eq!(generated("shop.a.http-1")["upstream"], UPSTREAM);

    let parent = &cluster.status(&route)["parents"][0];
    assert_eq!(
        condition(parent, "PartiallyInvalid"),
        "True UnsupportedValue"
    );
    assert!(parent.to_string().contains("keys (required by all)"));
}

#[test]
fn large_weights_keep_their_proportions() {
    let backend = |weight: u32| json!({"name": "orders", "port": 8080, "weight": weight});
    let (route, _) =
        translate(json!({"backendRefs": [backend(1_000_000), backend(500_000), backend(1)]}));
    let weights: Value = (0..3_usize)
        .map(|at| route["upstreams"][at]["weight"].clone())
        .collect();
    assert_eq!(weights, json!([62_500, 31_250, 1]));
}

#[test]
fn a_refused_rule_answers_500_unless_its_match_is_the_cause() {
    let bad_filter = json!({"filters": [set_header("a b", "c")], "backendRefs": [orders()]});
    let bad_match = json!({"matches": [{"path": {"type": "RegularExpression", "value": "("}}]});
    let (_, parent) = translate(bad_filter.clone());
    assert_eq!(condition(&parent, "Accepted"), "False UnsupportedValue");

    let mut cluster = Cluster::new();
    let route = route(
        "shop/a",
        json!([bad_filter, bad_match, {"backendRefs": [orders()]}]),
    );
    cluster.apply(std::slice::from_ref(&route));
    assert_eq!(
        cluster.generated(Kind::Route, "shop.a.http-0")["respond"]["status"],
        500
    );
    assert_eq!(cluster.generated(Kind::Route, "shop.a.http-1"), Value::Null);
    assert_eq!(
        cluster.generated(Kind::Route, "shop.a.http-2")["upstream"],
        UPSTREAM
    );
    assert_eq!(
        condition(&cluster.status(&route)["parents"][0], "PartiallyInvalid"),
        "True UnsupportedValue"
    );
}

#[test]
fn the_valid_matches_of_a_rule_with_a_bad_match_answer_500() {
    for bad in [
        json!({"path": {"type": "RegularExpression", "value": "/(?=x)"}}),
        json!({"path": {"type": "Glob", "value": "/*"}}),
        json!({"headers": [{"type": "RegularExpression", "name": "a", "value": "("}]}),
        json!({"headers": 1}),
    ] {
        let matches = json!([bad, {"path": {"value": "/admin"}}]);
        let (route, _) = translate(json!({"matches": matches, "backendRefs": [orders()]}));
        assert_eq!(
            route["match"],
            json!([{"path": {"prefix": "/admin"}}]),
            "{bad}"
        );
        assert_eq!(route["respond"]["status"], 500);
        assert_eq!(
            translate(json!({"matches": [bad], "backendRefs": [orders()]})).0,
            Value::Null
        );
    }
}

#[test]
fn the_rules_of_a_route_share_a_budget_for_regular_expressions() {
    let rule = |regex: &str| {
        let matches = json!([{"path": {"type": "RegularExpression", "value": regex}}]);
        json!({"matches": matches, "backendRefs": [orders()]})
    };

    // The estimate counts each \pL, but the compiler merges them, which keeps this test fast.
    let large = rule(&format!("/[{}]", r"\pL".repeat(100)));
    let mut cluster = Cluster::new();
    let route = route("shop/a", json!([large, large, rule("/a+")]));
    cluster.apply(std::slice::from_ref(&route));

    let exists = |name: &str| cluster.generated(Kind::Route, name).is_object();
    assert_eq!(
        ["shop.a.http-0", "shop.a.http-1", "shop.a.http-2"].map(exists),
        [true, false, true]
    );
    assert!(
        cluster
            .status(&route)
            .to_string()
            .contains("too large together")
    );
}

#[test]
fn only_a_route_that_already_has_a_slow_regex_may_keep_it() {
    let slow = "/.*a.{400}c";
    let with_regex = |name: &str, regex: &str| {
        let matches = json!([{"path": {"type": "RegularExpression", "value": regex}}]);
        route(
            name,
            json!([{"matches": matches, "backendRefs": [orders()]}]),
        )
    };
    let mut cluster = Cluster::new();
    cluster.apply(&[with_regex("shop/old", "/a+")]);
    let mut stored = cluster.generated(Kind::Route, "shop.old.http-0");
    stored["match"][0]["path"]["regex"] = json!(slow);
    let served = cluster.config().with_ops(&[model::Op::Put {
        kind: Kind::Route,
        name: model::Name::new("k8s.prod.shop.old.http-0").unwrap(),
        doc: model::document::canonical(&stored),
    }]);

    let new = with_regex("shop/new", slow);
    cluster.apply(&[with_regex("shop/old", slow), new.clone()]);
    let gaps = kubernetes::Gaps::new(&[], &model::Name::new("prod").unwrap(), &served);
    let mut translator = cluster.phalanx.translator();
    cluster.translation = translator
        .translate_with_gaps(&cluster.objects, &gaps, &cluster.phalanx)
        .unwrap();
    assert_eq!(cluster.generated(Kind::Route, "shop.old.http-0"), stored);
    assert!(
        cluster
            .status(&new)
            .to_string()
            .contains("can take too long")
    );
}

#[test]
fn a_reference_heals_when_its_grant_arrives() {
    let mut cluster = Cluster::new();
    let backend = json!({"name": "orders", "namespace": "other", "port": 8080});
    cluster.apply(&[
        route("shop/a", json!([{"backendRefs": [backend]}])),
        service("other/orders"),
    ]);
    assert_eq!(
        cluster.generated(Kind::Upstream, "other.orders.8080"),
        Value::Null
    );

    cluster.apply(&[grant("other/shop")]);
    let targets = json!([{"registry": "prod", "service": "other/orders", "port": "web"}]);
    assert_eq!(
        cluster.generated(Kind::Upstream, "other.orders.8080")["targets"],
        targets
    );
}

#[test]
fn a_service_with_a_tls_policy_never_gets_plain_text() {
    let mut cluster = Cluster::new();
    let policies = [tls_policy("shop/a"), tls_policy("shop/b")];
    let accepted = |cluster: &Cluster, at: usize| {
        condition(&cluster.status(&policies[at])["ancestors"][0], "Accepted")
    };
    cluster.apply(&policies);
    cluster.apply(&[route("shop/a", json!([{"backendRefs": [orders()]}]))]);
    assert_eq!(
        cluster.generated(Kind::Route, "shop.a.http-0")["respond"]["status"],
        500
    );
    assert_eq!(accepted(&cluster, 0), "False NoValidCACertificate");

    cluster.apply(&[authority("shop/ca")]);
    assert_eq!(
        cluster.generated(Kind::Upstream, "shop.orders.8080")["tls"]["sni"],
        "a.example"
    );
    assert_eq!(
        [accepted(&cluster, 0), accepted(&cluster, 1)],
        ["True Accepted", "False Conflicted"]
    );
}

#[test]
fn oversized_authorities_are_refused_before_they_are_copied() {
    let mut cluster = Cluster::new();
    let policy = tls_policy("shop/a");
    let mut bundle = authority("shop/ca");
    bundle["data"]["ca.crt"] = json!("a".repeat(300_000));
    cluster.apply(&[
        policy.clone(),
        bundle,
        route("shop/a", json!([{"backendRefs": [orders()]}])),
    ]);
    assert!(
        cluster
            .status(&policy)
            .to_string()
            .contains("the CAs have more than 262144 bytes")
    );
}

#[test]
fn a_large_object_is_generated_only_if_all_nodes_accept_it() {
    for level in [3, 4] {
        let mut cluster = Cluster::new();
        cluster.phalanx.feature_level = level;
        let policy = tls_policy("shop/a");
        let mut bundle = authority("shop/ca");
        let pem = bundle["data"]["ca.crt"].as_str().unwrap();
        let repeated = pem.repeat(100_000 / pem.len());
        bundle["data"]["ca.crt"] = json!(repeated);
        cluster.apply(&[
            policy.clone(),
            bundle,
            route("shop/a", json!([{"backendRefs": [orders()]}])),
        ]);
        let status = cluster.status(&policy).to_string();
        assert_eq!(status.contains("upgrade them"), level == 3, "{status}");
    }
}

#[test]
fn a_tls_route_without_its_backend_keeps_its_hosts() {
    let mut cluster = Cluster::new();
    let mut route = route(
        "shop/a",
        json!([{"backendRefs": [{"name": "db", "port": 8080}]}]),
    );
    route["kind"] = json!("TLSRoute");
    cluster.apply(&[
        gateway("shop/main", json!([passthrough("db.example")])),
        route,
    ]);

    let generated = cluster.generated(Kind::TcpRoute, "shop.a.tls-0");
    assert_eq!(generated["hosts"], json!(["db.example"]));
    assert_eq!(generated["upstream"], "k8s.prod.shop.unresolved");
    cluster.apply(&[service("shop/db")]);
    assert_eq!(
        cluster.generated(Kind::TcpRoute, "shop.a.tls-0")["upstream"],
        "k8s.prod.shop.db.8080-tls"
    );
}

#[test]
fn only_changed_routes_are_checked() {
    let mut cluster = Cluster::new();
    let rules = json!([{"backendRefs": [orders()]}]);
    let first = route("shop/a", rules.clone());
    cluster.apply(std::slice::from_ref(&first));

    let status = cluster.translation.statuses[&key(&first)].clone();
    cluster.phalanx.checks.set(0);
    cluster.apply(&[
        route("shop/b", rules),
        service("shop/unused"),
        gateway("shop/db", json!([passthrough("")])),
    ]);
    assert_eq!(cluster.phalanx.checks.get(), 1);
    assert!(Arc::ptr_eq(
        &status,
        &cluster.translation.statuses[&key(&first)]
    ));
}

#[test]
fn an_http_route_and_a_grpc_route_on_one_host_get_their_own_requests() {
    let rules = json!([{"backendRefs": [orders()]}]);
    // The names decide a tie.
    for name in ["a", "z"] {
        let mut calls = route(&format!("shop/{name}"), rules.clone());
        calls["kind"] = json!("GRPCRoute");
        let mut cluster = Cluster::new();
        cluster.apply(&[calls, route("shop/pages", rules.clone())]);

        assert!(cluster.route_for("text/html").ends_with("http-0"));
        assert!(
            cluster
                .route_for("application/grpc+proto")
                .ends_with("grpc-0")
        );
    }
}

#[test]
fn a_path_stays_unchanged_only_if_all_its_readings_belong_to_one_rule() {
    let rule = |path: Value, filters: Value| {
        let matches = json!([{"path": path}]);
        json!({"matches": matches, "filters": filters, "backendRefs": [orders()]})
    };
    let one_segment = json!({"type": "RegularExpression", "value": "/files/[^/]+"});
    let rules = json!([
        rule(json!({"value": "/app"}), json!([])),
        rule(json!({"value": "/app/admin"}), json!([extension("staff")])),
        rule(json!({"value": "/app/guest"}), json!([set_header("x-role", "guest")])),
        {
            "matches": [{"path": {"value": "/app/api"}}],
            "backendRefs": [{"name": "api", "port": 8080}],
        },
        rule(one_segment, json!([])),
    ]);
    let mut cluster = Cluster::new();
    cluster.apply(&[route("shop/a", rules), service("shop/api")]);

    let route_and_path = |sent: &str| {
        let explanation = cluster.explain(sent, "text/html");
        Some((explanation.route?.to_string(), explanation.path))
    };
    let served_by =
        |rule: u8, path: &str| Some((format!("k8s.prod.shop.a.http-{rule}"), path.to_owned()));
    for (sent, rule) in [
        ("/app/job/feature%252Fx/", 0),
        ("/app/bucket/a//b", 0),
        ("/app/admin/a%2Fb", 1),
        ("/app/api/repositories/https%3A%2F%2Fgit.example%2Fa.git", 3),
    ] {
        assert_eq!(route_and_path(sent), served_by(rule, sent), "{sent}");
    }
    for (sent, rule, normalised) in [
        ("/app//admin", 1, "/app/admin"),
        ("/app//guest", 2, "/app/guest"),
        ("//app/api", 3, "/app/api"),
        ("/app/x/../guest", 2, "/app/guest"),
    ] {
        assert_eq!(route_and_path(sent), served_by(rule, normalised), "{sent}");
    }
    for sent in [
        "/app/admin%2Fusers",
        "/app/guest%2Fusers",
        "/app/%2567uest",
        "/app/api%252Fusers",
        "/app/..%2Fsecret",
        "/files/a%2Fsecret",
    ] {
        let explanation = cluster.explain(sent, "text/html");
        assert!(explanation.refused.is_some(), "{sent}");
    }
}

#[test]
fn a_rule_with_only_wildcard_paths_is_not_accepted() {
    for path in ["/admin/*", "/users/:id"] {
        let (_, parent) =
            translate(json!({"matches": [{"path": {"value": path}}], "backendRefs": [orders()]}));
        assert_eq!(condition(&parent, "Accepted"), "False UnsupportedValue");
        assert!(parent.to_string().contains("PathPrefix"), "{parent}");
    }
}

#[test]
fn a_part_without_effect_is_reported_while_its_rule_is_served() {
    for (field, value) in [
        (
            "matches",
            json!([{"path": {"value": "/a"}}, {"path": {"value": "/a/*"}}]),
        ),
        (
            "matches",
            json!([{"path": {"type": "RegularExpression", "value": "/a/*"}}]),
        ),
        ("sessionPersistence", json!({"type": "Cookie"})),
    ] {
        let (route, parent) = translate(json!({field: value, "backendRefs": [orders()]}));
        assert_eq!(route["upstream"], UPSTREAM);
        assert_eq!(
            condition(&parent, "PartiallyInvalid"),
            "True UnsupportedValue"
        );
    }
}
