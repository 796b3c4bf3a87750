use serde_json::{Value, json};

use crate::{
    Change, Config, Kind, Name, Op, Violation, document::canonical, kubeconfig::tests::GOOD,
    policy::TestCatalog,
};

fn put(kind: Kind, name: &str, value: &Value) -> Op {
    Op::Put {
        kind,
        name: Name::new(name).unwrap(),
        doc: canonical(value),
    }
}

fn upstream(name: &str, targets: &Value) -> Op {
    put(Kind::Upstream, name, &json!({"targets": targets}))
}

/// Checks `op` in a config with two registries and the objects of `existing`.
fn check(existing: &[Op], op: Op) -> Vec<Violation> {
    let east = json!({"type": "kubernetes", "kubeconfig": "east", "namespaces": ["shop"]});
    let dc1 = json!({"type": "consul", "address": "http://127.0.0.1:8500", "token": "consul"});
    let config = Config::default().with_ops(&[
        put(Kind::Secret, "east", &json!({"value": GOOD})),
        put(Kind::Secret, "consul", &json!({"value": "hush"})),
        put(Kind::Registry, "east", &east),
        put(Kind::Registry, "dc1", &dc1),
    ]);
    let config = config.with_ops(existing);
    crate::check::check(
        &config,
        &Change {
            base: config.revision,
            ops: vec![op],
        },
        &TestCatalog,
    )
}

/// Returns the paths of the violations without `prefix`, separated by spaces.
fn paths(violations: &[Violation], prefix: &str) -> String {
    let paths: Vec<&str> = violations
        .iter()
        .map(|one| one.path.strip_prefix(prefix).unwrap())
        .collect();
    paths.join(" ")
}

#[test]
fn the_fields_of_a_registry_must_fit_its_type() {
    let controller = |settings: Value| json!({"type": "kubernetes", "gateway_api": settings});
    for (registry, expected) in [
        (json!({"type": "kubernetes", "kubeconfig": "east"}), ""),
        (
            json!({"type": "kubernetes", "address": "https://a", "token": "consul"}),
            "address token",
        ),
        (
            json!({"type": "kubernetes", "namespaces": ["a", "a", "a.b"]}),
            "namespaces[1] namespaces[2]",
        ),
        (
            json!({"type": "kubernetes", "kubeconfig": "missing"}),
            "kubeconfig",
        ),
        (
            json!({"type": "kubernetes", "kubeconfig": "consul"}),
            "kubeconfig",
        ),
        (
            json!({"type": "consul", "address": "https://[::1]:8501/", "datacenter": "dc1"}),
            "",
        ),
        (
            json!({"type": "consul", "namespaces": ["a"]}),
            "namespaces address",
        ),
        (
            json!({"type": "consul", "address": "127.0.0.1:8500"}),
            "address",
        ),
        (
            json!({"type": "consul", "address": "http://a:hush@b"}),
            "address",
        ),
        (
            json!({"type": "consul", "address": "http://[::1]", "ca": "a", "token": "east"}),
            "ca token",
        ),
        (
            controller(json!({"service": "gateway/phalanx", "uses": {"policies": ["missing"]}})),
            "",
        ),
        (
            controller(json!({"service": "a/b", "addresses": ["::1"]})),
            "gateway_api.service",
        ),
        (
            controller(json!({"addresses": ["a:80"]})),
            "gateway_api.addresses[0]",
        ),
        (
            controller(json!({"platform_namespaces": ["infra", "a.b"]})),
            "gateway_api.platform_namespaces[1]",
        ),
        (
            controller(json!({"controller": "phalanx"})),
            "gateway_api.controller",
        ),
        (
            controller(json!({"ports": {"proxy": 443}})),
            "gateway_api.ports",
        ),
    ] {
        let violations = check(&[], put(Kind::Registry, "x", &registry));
        assert_eq!(paths(&violations, "registries.x."), expected, "{registry}");
        assert!(
            !format!("{violations:?}").contains("hush"),
            "{violations:?}"
        );
    }
    let violations = check(&[], put(Kind::Registry, "a.b", &controller(json!({}))));
    assert_eq!(paths(&violations, "registries."), "a.b.gateway_api");
}

#[test]
fn credentials_reach_another_machine_only_with_tls_or_plaintext() {
    for (address, token, is_plaintext, expected) in [
        ("http://10.0.0.1:8500", Some("consul"), false, "address"),
        ("http://10.0.0.1:8500", Some("consul"), true, ""),
        ("http://10.0.0.1:8500", None, false, ""),
        ("https://10.0.0.1:8501", Some("consul"), false, ""),
        ("http://localhost:8500", Some("consul"), false, ""),
    ] {
        let mut registry = json!({"type": "consul", "address": address, "plaintext": is_plaintext});
        if let Some(token) = token {
            registry["token"] = token.into();
        }
        let violations = check(&[], put(Kind::Registry, "x", &registry));
        assert_eq!(paths(&violations, "registries.x."), expected, "{registry}");
    }

    let remote = GOOD.replace("https://", "http://");
    for (text, expected) in [
        (remote.replace(", user: c", ""), ""),
        (remote.replace("hush:6443", "127.0.0.1:8001"), ""),
        (remote, "kubeconfig"),
    ] {
        let violations = check(&[], put(Kind::Secret, "east", &json!({"value": text})));
        assert_eq!(paths(&violations, "registries.east."), expected, "{text}");
    }
}

#[test]
fn a_service_port_named_https_needs_tls() {
    let targets = json!([{"registry": "east", "service": "shop/orders", "port": "https"}]);
    let violations = check(&[], upstream("x", &targets));
    assert_eq!(paths(&violations, "upstreams.x."), "tls");

    let with_tls = json!({"targets": targets, "tls": {"sni": "orders.shop.svc"}});
    assert_eq!(check(&[], put(Kind::Upstream, "x", &with_tls)), []);
}

#[test]
fn a_token_in_place_of_the_name_of_its_secret_is_not_quoted() {
    let token = "0b1c2d3e-aaaa-bbbb-cccc-123456789012";
    let registry = json!({"type": "consul", "address": "https://a", "token": token});
    let violations = format!("{:?}", check(&[], put(Kind::Registry, "x", &registry)));
    assert!(
        violations.contains("name of a secret") && !violations.contains(token),
        "{violations}"
    );
}

#[test]
fn the_fields_of_a_target_must_fit_its_source() {
    let orders = json!({"registry": "east", "service": "shop/orders", "port": "http"});
    let billing = json!({"registry": "dc1", "service": "billing", "tags": ["v2"], "hold": "0s"});
    for (targets, expected) in [
        (
            json!([
                orders,
                billing,
                {"registered": ["10.0.5.0/24"], "hold": "1h"},
                {"address": "a:1"},
            ]),
            "",
        ),
        (
            json!([{}, {"address": "a:1", "registered": ["::1"]}]),
            "[0] [1]",
        ),
        (
            json!([{"address": "a:1", "hold": "1m", "port": "http"}]),
            "[0].hold [0].port",
        ),
        (
            json!([{"registry": "west", "service": "shop/orders"}]),
            "[0].registry",
        ),
        (json!([{"registry": "east"}]), "[0].service"),
        (
            json!([{"registry": "east", "service": "orders", "tags": ["a"]}]),
            "[0].service [0].tags",
        ),
        (
            json!([{"registry": "east", "service": "bank/orders"}]),
            "[0].service",
        ),
        (
            json!([{"registry": "east", "service": "shop/orders", "port": "8080"}]),
            "[0].port",
        ),
        (
            json!([{"registry": "dc1", "service": "a/b", "port": "http"}]),
            "[0].service [0].port",
        ),
        (json!([orders, orders]), "[1].service"),
        (
            json!([{"registered": ["a"]}, {"registered": ["::1"]}]),
            "[0].registered[0] [1].registered",
        ),
    ] {
        assert_eq!(
            paths(&check(&[], upstream("x", &targets)), "upstreams.x.targets"),
            expected,
            "{targets}"
        );
    }
}

#[test]
fn a_later_change_of_a_secret_is_checked() {
    let value = GOOD.replace("token: hush", "exec: {command: hush}");
    let violations = check(&[], put(Kind::Secret, "east", &json!({"value": value})));
    assert_eq!(paths(&violations, ""), "registries.east.kubeconfig");
}

#[test]
fn only_upstreams_from_gwctl_keep_a_namespace_in_a_registry() {
    let targets = json!([{"registry": "east", "service": "shop/orders"}]);
    let existing = [
        upstream("orders", &targets),
        upstream("k8s.east.shop.orders", &targets),
    ];
    let narrowed = put(
        Kind::Registry,
        "east",
        &json!({"type": "kubernetes", "namespaces": ["bank"]}),
    );
    assert_eq!(
        paths(&check(&existing, narrowed), ""),
        "upstreams.orders.targets[0].service"
    );
}

#[test]
fn a_controller_may_name_a_port_whose_name_is_a_number() {
    let targets = json!([{"registry": "east", "service": "shop/orders", "port": "8080"}]);
    assert_eq!(check(&[], upstream("k8s.east.shop.orders", &targets)), []);
}

#[test]
fn registries_and_their_secrets_can_not_be_deleted_while_in_use() {
    let delete = |kind| Op::Delete {
        kind,
        name: Name::new("east").unwrap(),
    };
    let targets = json!([{"registry": "east", "service": "shop/orders"}]);
    for (users, kind, advice) in [
        (
            &["orders"][..],
            Kind::Registry,
            "upstreams.orders.targets[0].registry",
        ),
        (
            &["k8s.east.a", "k8s.east.b"][..],
            Kind::Registry,
            "--remove gateway_api",
        ),
        (&[][..], Kind::Secret, "registries.east.kubeconfig"),
    ] {
        let existing: Vec<Op> = users.iter().map(|name| upstream(name, &targets)).collect();
        let violations = check(&existing, delete(kind));
        assert!(
            violations.len() == 1 && violations[0].message.contains(advice),
            "{violations:?}"
        );
    }
}

#[test]
fn an_upstream_that_a_generated_route_names_must_first_leave_uses() {
    let route = put(Kind::Route, "k8s.east.a", &json!({"upstream": "legacy"}));
    let existing = [upstream("legacy", &json!([{"address": "a:1"}])), route];
    let violations = check(
        &existing,
        Op::Delete {
            kind: Kind::Upstream,
            name: Name::new("legacy").unwrap(),
        },
    );
    assert!(
        violations[0].message.contains("gateway_api.uses"),
        "{violations:?}"
    );
}
