//! Tests of the policies that requirements add to requests.

use gateway_routes::{CompiledConfig, required::with_readings};
use model::{Change, Config, Kind, Name, Op, Requirement, api::ExplainRequest, document::Document};
use proptest::{prelude::*, sample::select};
use serde_json::{Value, json};

/// Returns the change that adds these routes and requirements to `config`, with some policies.
fn change(config: &Config, routes: Value, requirements: Value) -> Change {
    let ip = json!({"type": "ip", "deny": ["10.0.0.0/8"]});
    let document = json!({
        "version": 1,
        "upstreams": {"u": {"targets": [{"address": "10.0.0.1:80"}]}},
        "policies": {
            "keys": {"type": "api-key"},
            "ip": ip,
            "short": {"type": "cache"},
            "long": {"type": "cache"},
        },
        "routes": routes,
        "requirements": requirements,
    });
    Document::read(&document.to_string())
        .unwrap()
        .change(config)
}

fn config(routes: Value, requirements: Value) -> Config {
    let mut config = Config::default();
    config.apply(&change(&config, routes, requirements));
    config
}

/// Returns the policies of a request, or `None` if no route takes it.
fn policies(compiled: &CompiledConfig, url: &str) -> Option<String> {
    let request = ExplainRequest {
        method: "GET".into(),
        url: url.into(),
        ..ExplainRequest::default()
    };
    let explanation = compiled.explain(&request);
    let names = explanation
        .policies
        .iter()
        .map(|policy| match &policy.required_by {
            Some(requirement) => format!("{}:{requirement}", policy.name),
            None => policy.name.to_string(),
        });
    let names: Vec<String> = names.collect();
    explanation.route.is_some().then(|| names.join(" "))
}

#[test]
fn routes_follow_changes_of_requirements() {
    let mut config = config(
        json!({"r": {"policies": ["keys"], "upstream": "u"}}),
        json!({}),
    );
    let compiled = CompiledConfig::new(policies_standard::standard())
        .install(&config)
        .unwrap();
    let admin = json!({"admin": {"for": ["a/admin"], "policies": ["keys", "ip"]}});
    config.apply(&change(&config, json!({}), admin));

    let compiled = compiled.install(&config).unwrap();
    assert_eq!(
        policies(&compiled, "http://a/admin").unwrap(),
        "ip:admin keys:admin"
    );
    assert_eq!(policies(&compiled, "http://a/shop").unwrap(), "keys");

    config.remove(Kind::Requirement, &Name::new("admin").unwrap());
    assert_eq!(
        policies(&compiled.install(&config).unwrap(), "http://a/admin").unwrap(),
        "keys"
    );
}

#[test]
fn a_request_never_has_two_policies_of_a_type_that_allows_one() {
    let catalog = policies_standard::standard();
    let cached = config(
        json!({"r": {"policies": ["short"], "upstream": "u"}}),
        json!({}),
    );
    let more = change(&cached, json!({}), json!({"all": {"policies": ["long"]}}));
    let violations = gateway_check::check(&catalog, &cached, &more);
    assert_eq!(violations[0].path, "routes.r.policies");
    assert!(
        violations[0]
            .message
            .contains("long (required by all) and short"),
        "{violations:?}"
    );

    let apart = json!({
        "api": {"for": ["a/api"], "policies": ["short"]},
        "rest": {"except": ["a/api"], "policies": ["long"]},
    });
    let compiled = CompiledConfig::new(policies_standard::standard())
        .install(&config(json!({"r": {"upstream": "u"}}), apart))
        .unwrap();
    assert_eq!(policies(&compiled, "http://a/api").unwrap(), "short:api");
    assert_eq!(policies(&compiled, "http://a/").unwrap(), "long:rest");
    assert_eq!(policies(&compiled, "http://a/API"), None);
}

#[test]
fn a_required_policy_can_not_be_deleted_or_get_a_type_that_needs_no_route() {
    let catalog = policies_standard::standard();
    let config = config(json!({}), json!({"all": {"policies": ["keys"]}}));
    let kind = Kind::Policy;
    let name = Name::new("keys").unwrap();
    let only = |op: Op| Change {
        base: config.revision,
        ops: vec![op],
    };
    let violations = model::check::check(
        &config,
        &only(Op::Delete {
            kind,
            name: name.clone(),
        }),
        &catalog,
    );
    assert!(
        violations[0]
            .message
            .contains("used by requirements.all.policies[0]"),
        "{violations:?}"
    );

    let doc = r#"{"type":"token-issuer","host":"a.example","audience":["a"]}"#
        .as_bytes()
        .into();
    let violations = gateway_check::check(&catalog, &config, &only(Op::Put { kind, name, doc }));
    assert_eq!(violations[0].path, "requirements.all.policies[0]");
}

#[test]
fn host_prefixes_without_effect_get_a_warning() {
    let route = json!({"hosts": ["a.x"], "match": [{"path": {"prefix": "/api"}}], "upstream": "u"});
    let before = config(json!({"r": route}), json!({}));
    let compiled = CompiledConfig::new(policies_standard::standard())
        .install(&before)
        .unwrap();
    for (host_prefixes, except, expected) in [
        (vec![], vec!["b.x"], vec![]),
        (vec!["*.x", "a.x/api/admin"], vec!["a.x/api/open"], vec![]),
        (vec!["a.x/api", "a.x/apj"], vec![], vec!["a.x/apj in `for`"]),
        (
            vec!["a.y/api"],
            vec!["z.x"],
            vec!["a.y/api in `for`", "z.x in `except`"],
        ),
    ] {
        let spec = json!({"for": host_prefixes, "except": except, "policies": ["ip"]});
        let change = change(&before, json!({}), json!({"q": spec}));
        let mut after = before.clone();
        after.apply(&change);
        let warnings = gateway_check::warnings(&compiled, &after, &change.ops);
        assert_eq!(warnings.len(), expected.len(), "{warnings:?}");
        assert!(
            warnings
                .iter()
                .zip(expected)
                .all(|(warning, text)| warning.contains(text)),
            "{warnings:?}"
        );
    }
}

fn path(segments: &'static [&'static str]) -> impl Strategy<Value = String> {
    let segments = prop::collection::vec(select(segments), 0..3);
    segments.prop_map(|all| {
        all.iter()
            .map(|segment| format!("/{segment}"))
            .collect::<Vec<_>>()
            .concat()
    })
}

fn host_prefixes() -> impl Strategy<Value = Vec<String>> {
    let host_prefix = (
        select(vec!["a.x", "*.x", "*.a.x", "*"]),
        path(&["a", "b", "A"]),
    );
    prop::collection::vec(
        host_prefix.prop_map(|(host, path)| format!("{host}{path}")),
        0..3,
    )
}

proptest! {
    /// The comparison of routes with host prefixes must agree with a test of each request.
    #[test]
    fn a_request_has_a_policy_exactly_if_its_requirement_holds(
        (included, except) in (host_prefixes(), host_prefixes()),
        (route_hosts, kind) in (
            select(vec!["", "a.x", "*.x", "b.a.x y"]), select(vec!["prefix", "exact"]),
        ),
        (start, rest) in (
            path(&["a", "b", "A", "a%2Fb", "a;x"]),
            path(&["a", "B", "", ";x", "b;x", "%61", "a%2fb"]),
        ),
        host in select(vec!["a.x", "b.x", "b.a.x", "y"]),
    ) {
        let hosts: Vec<&str> = route_hosts.split_whitespace().collect();
        let pattern = if start.is_empty() {
            "/"
        } else {
            start.as_str()
        };
        let route = json!({
            "hosts": hosts,
            "match": [{"path": {kind: pattern}}],
            "raw_path": true,
            "upstream": "u",
        });
        let spec = json!({"for": included, "except": except, "policies": ["ip"]});
        let requirement: Requirement = serde_json::from_value(spec.clone()).unwrap();
        let compiled = CompiledConfig::new(policies_standard::standard())
            .install(&config(json!({"r": route}), json!({"q": spec})))
            .unwrap();
        for sent in [pattern.to_owned(), format!("{start}{rest}/")] {
            if let Some(found) = policies(&compiled, &format!("http://{host}{sent}")) {
                let holds =
                    with_readings(&sent, |readings| requirement.holds(host, readings)).unwrap();
                prop_assert_eq!(found, if holds { "ip:q" } else { "" }, "{}", sent);
            }
        }
    }
}

#[test]
fn a_route_from_kubernetes_that_a_new_requirement_closes_gets_a_warning() {
    let cors = json!({"type": "cors", "origins": ["https://a.example"]});
    let listeners = json!([{"listener": "proxy", "attached": true}]);
    let route = json!({
        "respond": {"status": 200},
        "policies": ["k8s.p.cors"],
        "kubernetes": {
            "kind": "HTTPRoute", "name": "a/b", "created_s": 1, "rule": 0, "listeners": listeners,
        },
    });
    let before = Config::default().with_ops(&[
        testkit::put(Kind::Policy, "k8s.p.cors", &cors),
        testkit::put(Kind::Route, "k8s.p.a", &route),
    ]);
    let ops = [
        testkit::put(Kind::Policy, "cors", &cors),
        testkit::put(Kind::Requirement, "all", &json!({"policies": ["cors"]})),
    ];

    let compiled = CompiledConfig::new(policies_standard::standard());
    let warnings = gateway_check::warnings(&compiled, &before.with_ops(&ops), &ops);
    assert!(warnings.iter().any(|text| text.contains("will answer 500")));
}
