//! Each bound of an owner holds by itself, for every field and every kind.

use super::*;
use crate::check::ownership::TEAM_OBJECTS_MAX;

/// Returns the sorted paths that only [`boundaries`] refuses, beside these stored objects.
fn out_of_bounds(stored: &[Op], op: Op) -> Vec<String> {
    let config = with_owners().with_ops(stored);
    let change = change(&config, vec![op]);
    let after = config.with_ops(&change.ops);
    let mut paths: Vec<String> = boundaries(&after, &change, &TestCatalog)
        .into_iter()
        .map(|violation| violation.path)
        .collect();
    paths.sort();
    paths
}

fn composed(step: &Value) -> Value {
    json!({"compose": {"steps": {"a": step}, "respond": {"body": "'a'"}}})
}

#[test]
fn no_field_of_a_team_names_an_object_of_another_team() {
    let secret = json!({"x-a": {"secret": "OWNER.s"}});
    let mut with_headers = upstream("10.2.0.1:80");
    with_headers["headers"] = secret.clone();
    for (kind, spec) in [
        (Kind::Route, json!({"policies": ["p", "OWNER.p"]})),
        (
            Kind::Route,
            json!({"canary": {"upstream": "OWNER.u", "every": "1h"}}),
        ),
        (
            Kind::Route,
            json!({"upstreams": [{"upstream": "u"}, {"upstream": "OWNER.u"}]}),
        ),
        (
            Kind::Route,
            json!({"mirror": [{"upstream": "u"}, {"upstream": "OWNER.u"}]}),
        ),
        (
            Kind::Route,
            composed(&json!({"upstream": "OWNER.u", "path": "/"})),
        ),
        (
            Kind::Route,
            composed(&json!({"upstream": "u", "path": "/", "policies": ["OWNER.p"]})),
        ),
        (
            Kind::Route,
            json!({"request": {"headers": {"set": secret}}}),
        ),
        (Kind::Upstream, with_headers),
        (Kind::Policy, json!({"type": "t", "upstream": "OWNER.u"})),
        (Kind::Consumer, json!({"groups": ["OWNER.g"]})),
        (Kind::Group, json!({"policies": {"OWNER.p": {}}})),
    ] {
        for (owner, violations) in [("pay", 0), ("web", 1)] {
            let text = spec.to_string().replace("OWNER", owner);
            let op = put(kind, "pay.x", &serde_json::from_str(&text).unwrap());
            assert_eq!(out_of_bounds(&[], op).len(), violations, "{text}");
        }
    }
}

#[test]
fn no_value_of_a_team_comes_from_a_secret_of_the_platform() {
    let values = json!({"a": {"secret": "s"}});
    let request = json!({"headers": {"set": values}});
    let step = |field: &str| composed(&json!({"upstream": "u", "path": "/", field: values}));
    let with_token = |secret: &str, parameters: &Value| {
        let client = json!({"id": "a", "secret": secret});
        let token = json!({"issuer": "https://a", "client": client, "parameters": parameters});
        json!({"targets": [], "token": token})
    };
    for (kind, spec, field) in [
        (
            Kind::Route,
            json!({"request": {"headers": {"add": values}}}),
            "request.headers",
        ),
        (
            Kind::Route,
            json!({"request": {"query": {"set": values}}}),
            "request.query",
        ),
        (
            Kind::Route,
            json!({"upstreams": [{"upstream": "u", "request": request}]}),
            "upstreams[0].request",
        ),
        (
            Kind::Route,
            json!({"mirror": [{"upstream": "u", "request": request}]}),
            "mirror[0].request",
        ),
        (
            Kind::Route,
            json!({"request": {"query": {"add": values}}}),
            "request.query",
        ),
        (Kind::Route, step("headers"), "compose.steps.a.headers"),
        (Kind::Route, step("query"), "compose.steps.a.query"),
        (Kind::Upstream, with_token("s", &json!({})), "token.client"),
        (
            Kind::Upstream,
            with_token("pay.s", &values),
            "token.parameters",
        ),
    ] {
        let paths = out_of_bounds(&[], put(kind, "pay.x", &spec));
        assert!(
            paths.iter().any(|path| path.contains(field)),
            "{spec}: {paths:?}"
        );
    }
}

#[test]
fn uses_offers_a_name_only_for_its_kind_and_only_if_the_platform_has_it() {
    for (spec, path) in [
        (json!({"upstream": "p"}), "routes.pay.x.upstream"),
        (json!({"upstream": "g"}), "routes.pay.x.upstream"),
        (json!({"policies": ["u"]}), "routes.pay.x.policies[0]"),
        (json!({"policies": ["g"]}), "routes.pay.x.policies[0]"),
    ] {
        assert_eq!(out_of_bounds(&[], put(Kind::Route, "pay.x", &spec)), [path]);
    }
    let config = with_owners();
    assert_eq!(config.uses(PAY, Kind::Group), [Name::new("g").unwrap()]);
    assert!(config.uses(PAY, Kind::Secret).is_empty());
    assert!(config.uses(Owner::Team("web"), Kind::Upstream).is_empty());

    let mut team = pay();
    team["uses"]["upstreams"] = json!(["web.u"]);
    let route = put(Kind::Route, "pay.x", &json!({"upstream": "web.u"}));
    assert_eq!(
        out_of_bounds(&[put(Kind::Team, "pay", &team)], route),
        ["routes.pay.x.upstream"]
    );
}

#[test]
fn uses_has_no_name_of_a_team_and_no_new_team_claims_one() {
    for field in ["policies", "upstreams", "groups"] {
        let team = put(Kind::Team, "idle", &json!({"uses": {field: ["web.x"]}}));
        assert_eq!(
            out_of_bounds(&[], team),
            [format!("teams.idle.uses.{field}[0]")]
        );
    }

    let uses = json!({"uses": {"upstreams": ["new.u"]}});
    let registry = json!({"type": "kubernetes", "gateway_api": uses});
    let stored = [
        put(Kind::Team, "idle", &uses),
        put(Kind::Registry, "prod", &registry),
    ];
    assert_eq!(
        out_of_bounds(&stored, put(Kind::Team, "new", &json!({}))),
        [
            "registries.prod.gateway_api.uses.upstreams[0]",
            "teams.idle.uses.upstreams[0]"
        ]
    );
}

#[test]
fn a_team_keeps_the_objects_in_uses_that_its_policies_name() {
    let policy = put(
        Kind::Policy,
        "pay.p",
        &json!({"type": "t", "upstream": "u"}),
    );
    let mut narrower = pay();
    narrower["uses"]["upstreams"] = json!([]);
    assert_eq!(
        out_of_bounds(&[policy], put(Kind::Team, "pay", &narrower)),
        ["policies.pay.p.upstream"]
    );
}

#[test]
fn a_team_can_have_exactly_ten_kinds() {
    let mut open = Vec::new();
    for kind in Kind::ALL {
        let paths = out_of_bounds(&[], put(kind, "pay.x", &json!({})));
        if !paths.contains(&format!("{}.pay.x", kind.plural())) {
            open.push(kind.plural());
        }
    }
    open.sort_unstable();
    assert_eq!(
        open.join(" "),
        "address_lists consumers groups keys policies routes schemas secrets sites upstreams"
    );

    let document = Document::read(r#"{"version": 1, "teams": {"pay.x": {}}}"#).unwrap();
    assert_eq!(foreign_objects(&with_owners(), &document, PAY).len(), 1);
    assert!(!may_change(PAY, &[put(Kind::Team, "pay", &pay())]));
}

#[test]
fn no_timeout_of_a_team_reaches_an_upstream_of_the_platform() {
    for (name, is_shared) in [("pay.u", false), ("u", true)] {
        let split = json!([{"upstream": "pay.u"}, {"upstream": name}]);
        for (spec, field) in [
            (
                json!({"upstream": name, "timeout": {"request": "1ms"}}),
                "timeout",
            ),
            (
                json!({"upstreams": split, "timeout": {"attempt": "1ms"}}),
                "timeout",
            ),
            (
                composed(&json!({"upstream": name, "path": "/", "timeout": "1ms"})),
                "compose.steps.a.timeout",
            ),
        ] {
            let expected = Vec::from_iter(is_shared.then(|| format!("routes.pay.x.{field}")));
            assert_eq!(
                out_of_bounds(&[], put(Kind::Route, "pay.x", &spec)),
                expected
            );
        }
    }
}

#[test]
fn each_host_and_each_match_of_a_team_must_be_able_to_get_a_request() {
    let matches = json!([{"path": {"prefix": "/pay"}}, {"path": {"prefix": "/shop"}}]);
    for (name, spec, paths) in [
        (
            "pay.x",
            json!({"hosts": ["api.example", "web.example"], "match": matches}),
            "routes.pay.x.hosts[1]",
        ),
        (
            "pay.x",
            json!({"hosts": ["api.example"], "match": matches}),
            "routes.pay.x.match[1].path",
        ),
        (
            "pay.x",
            json!({"hosts": ["api.example", "a.pay.example"], "match": matches}),
            "",
        ),
        ("idle.x", json!({}), "routes.idle.x.hosts"),
    ] {
        let found = out_of_bounds(&[], put(Kind::Route, name, &spec));
        assert_eq!(found.join(" "), paths);
    }
}

#[test]
fn each_way_in_which_an_upstream_of_a_team_reaches_a_server_is_bounded() {
    let inside = json!({"address": "10.2.0.1:80"});
    let token = json!({"issuer": "https://idp.corp", "client": {"id": "a", "secret": "pay.s"}});
    for (spec, field) in [
        (json!({"targets": [inside], "token": token}), "token"),
        (
            json!({"targets": [inside], "tls": {"certificate": "c"}}),
            "tls.certificate",
        ),
        (
            json!({"targets": [inside, {"address": "10.3.0.1:80"}]}),
            "targets[1].address",
        ),
        (
            json!({"targets": [{"address": "pay.corp:80"}]}),
            "targets[0].address",
        ),
        (
            json!({"targets": [{"address": "a.pay.corp.evil.example:80"}]}),
            "targets[0].address",
        ),
        (
            json!({"targets": [{"registered": ["10.2.0.0/24", "10.3.0.0/24"]}]}),
            "targets[0].registered[1]",
        ),
        (
            json!({"targets": [{"registry": "east", "service": "pay/cards"}]}),
            "targets[0].service",
        ),
        (
            json!({"targets": [{"registry": "prod", "service": "payroll/cards"}]}),
            "targets[0].service",
        ),
    ] {
        assert_eq!(
            out_of_bounds(&[], put(Kind::Upstream, "pay.x", &spec)),
            [format!("upstreams.pay.x.{field}")]
        );
    }
}

#[test]
fn each_entry_in_the_definition_of_a_team_is_checked() {
    assert_eq!(refused(Kind::Team, &"a".repeat(63), &json!({})), "");
    for (spec, field) in [
        (json!({"owns": ["a.test", "api.example/pay"]}), "owns[1]"),
        (json!({"owns": ["a.test", "a.test"]}), "owns[1]"),
        (json!({"targets": ["a.corp", "*"]}), "targets[1]"),
        (json!({"namespaces": ["a/a", "prod/pay"]}), "namespaces[1]"),
        (json!({"namespaces": ["a/a", "a b/a"]}), "namespaces[1]"),
        (json!({"namespaces": ["a/a", "prod/a/b"]}), "namespaces[1]"),
    ] {
        assert_eq!(refused(Kind::Team, "a", &spec), format!("teams.a.{field}"));
    }
}

#[test]
fn the_size_of_a_change_counts_deletions_but_no_keys_and_no_files() {
    let many = |op: Op| vec![op; TEAM_OBJECTS_MAX + 1];
    assert!(!may_change(PAY, &many(delete(Kind::Route, "pay.a"))));
    assert!(may_change(PAY, &many(delete(Kind::Key, "of-pay"))));

    let sized = |kind, bytes: usize| Op::Put {
        kind,
        name: Name::new("pay.a").unwrap(),
        doc: vec![b' '; bytes].into(),
    };
    assert!(!may_change(PAY, &[sized(Kind::Route, (2 << 20) + 1)]));
    assert!(may_change(PAY, &[sized(Kind::Schema, (2 << 20) + 1)]));
}

#[test]
fn a_key_does_not_hide_the_other_objects_of_a_change() {
    let expired = delete(Kind::Key, "of-web");
    let of_pay = delete(Kind::Upstream, "pay.u");
    let mut ops = vec![expired, of_pay];
    assert!(may_change(Owner::Platform, &ops));
    ops.push(delete(Kind::Upstream, "web.u"));
    assert!(!may_change(Owner::Platform, &ops));

    let controller = Owner::Controller("prod");
    assert!(!may_change(controller, &[delete(Kind::Key, "of-web")]));
}

#[test]
fn an_object_of_any_kind_keeps_its_team_from_being_deleted() {
    for (kind, spec) in [
        (Kind::Route, json!({})),
        (Kind::Upstream, upstream("10.0.0.1:80")),
        (Kind::Policy, json!({"type": "t"})),
        (Kind::Consumer, json!({})),
        (Kind::Group, json!({})),
        (Kind::Secret, json!({"value": "x"})),
        (Kind::Schema, json!({})),
        (Kind::Site, json!({})),
        (Kind::AddressList, json!({})),
    ] {
        for (name, violations) in [("idle.x", 1), ("idler.x", 0)] {
            let config = with_owners().with_ops(&[put(kind, name, &spec)]);
            let found = ownership(&config, &[delete(Kind::Team, "idle")], Owner::Platform);
            assert_eq!(found.len(), violations, "{kind} {name}");
        }
    }
}

#[test]
fn each_small_kind_has_a_maximum_number_of_objects() {
    let sso = json!({"issuer": "https://idp", "grants": []});
    for (kind, count_max, spec) in [
        (Kind::Sink, 16, json!({"type": "syslog", "upstream": "u"})),
        (Kind::Sso, 32, sso),
        (Kind::Registry, 32, json!({"type": "consul"})),
        (Kind::FloatingIp, 64, json!({"ip": "192.0.2.1"})),
        (Kind::Requirement, 128, json!({"policies": ["p"]})),
    ] {
        for count in [count_max, count_max + 1] {
            let ops = (0..count).map(|number| put(kind, &format!("x{number}"), &spec));
            let change = change(&Config::default(), ops.collect());
            let after = Config::default().with_ops(&change.ops);
            let mut violations = Violations::default();
            counts::check(&after, &change, &mut violations);
            assert_eq!(violations.list.len(), count - count_max, "{count} {kind}");
        }
    }
}
