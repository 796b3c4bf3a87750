use std::slice;

use gateway_routes::CompiledConfig;
use model::{Change, Config, Kind, Op};
use serde_json::{Value, json};
use testkit::put;

fn set(header: &str) -> Value {
    json!({"headers": {"set": {header: "a"}}})
}

fn remove(header: &str) -> Value {
    json!({"headers": {"remove": [header]}})
}

fn transform(message: &str, changes: Value) -> Value {
    json!({"type": "transform", message: changes})
}

fn upstream(name: &str, mut spec: Value) -> Op {
    spec["targets"] = json!([{"address": "10.0.0.1:80"}]);
    put(Kind::Upstream, name, &spec)
}

fn route(name: &str, mut spec: Value) -> Op {
    spec["hosts"] = json!(["pay.example"]);
    if spec["compose"].is_null() && spec["upstreams"].is_null() {
        spec["upstream"] = json!("pay.u");
    }
    if name.starts_with("k8s.") {
        spec["kubernetes"] = json!({
            "kind": "HTTPRoute",
            "name": "a/b",
            "created_s": 1,
            "rule": 0,
            "listeners": [{"listener": "proxy", "attached": true}],
        });
    }
    put(Kind::Route, name, &spec)
}

fn require(policy: &str) -> Op {
    put(Kind::Requirement, "all", &json!({"policies": [policy]}))
}

fn base() -> Config {
    let mut ops = vec![
        put(
            Kind::Team,
            "pay",
            &json!({"owns": ["pay.example"], "namespaces": ["p/a"]}),
        ),
        put(Kind::Secret, "pay.s", &json!({"value": "hush"})),
        upstream("pay.u", json!({})),
        upstream("grpc", json!({"protocol": "http2"})),
    ];
    let jwt = json!({
        "type": "jwt",
        "issuer": "https://idp.example",
        "audience": ["a"],
        "headers": {"x-user": "{claims.sub}"},
    });
    let copy = json!({"headers": {"set": {"x-a": "{body.ssn}"}}});
    for (name, spec) in [
        ("staff", jwt),
        ("keys", json!({"type": "api-key", "allow": "all"})),
        (
            "partners",
            json!({"type": "api-key", "allow": "all", "in": {"header": "x-partner"}}),
        ),
        ("id", json!({"type": "request-id"})),
        ("proc", json!({"type": "ext-proc", "upstream": "grpc"})),
        ("zone", transform("request", set("x-zone"))),
        ("sign", transform("request", set("authorization"))),
        ("clean", transform("request", remove("x-zone"))),
        (
            "query",
            transform(
                "request",
                json!({"query": {"set": {"t": "a", "t_id": "a"}}}),
            ),
        ),
        (
            "adding",
            transform("request", json!({"query": {"add": {"t": "a"}}})),
        ),
        (
            "role",
            transform("request", json!({"edit": {"remove": ["role"]}})),
        ),
        (
            "ssn",
            transform("response", json!({"edit": {"remove": ["ssn"]}})),
        ),
        ("frames", transform("response", set("x-frame-options"))),
        (
            "local",
            transform("response", remove("access-control-allow-origin")),
        ),
        (
            "pay.keys",
            json!({"type": "api-key", "in": {"header": "x-pay"}}),
        ),
        ("pay.id", json!({"type": "request-id"})),
        (
            "pay.cors",
            json!({"type": "cors", "origins": ["https://a.example"]}),
        ),
        ("pay.strip", transform("request", remove("x-zone"))),
        (
            "pay.admin",
            transform("request", json!({"body": "{'role': 1}"})),
        ),
        (
            "pay.wrap",
            transform("response", json!({"body": "{'data': body}"})),
        ),
        (
            "pay.status",
            transform("response", json!({"status": "404"})),
        ),
        (
            "marked",
            transform(
                "response",
                json!({"when": "'x-pii' in response.headers", "body": "{}"}),
            ),
        ),
        ("pay.copy", transform("response", copy)),
        (
            "pay.embed",
            transform("response", remove("x-frame-options")),
        ),
    ] {
        ops.push(put(Kind::Policy, name, &spec));
    }
    Config::default().with_ops(&ops)
}

/// Returns the errors of putting `new` after `stored`.
fn errors(stored: &[Op], new: &Op) -> String {
    let config = base().with_ops(stored);
    let change = Change {
        base: config.revision,
        ops: vec![new.clone()],
    };
    let violations = crate::check(&policies_standard::standard(), &config, &change);
    violations.iter().map(ToString::to_string).collect()
}

/// Like [`errors`], for the warnings about undone policies.
fn warnings(stored: &[Op], new: &Op) -> String {
    let ops = slice::from_ref(new);
    let after = base().with_ops(stored).with_ops(ops);
    let mut warnings = crate::warnings(
        &CompiledConfig::new(policies_standard::standard()),
        &after,
        ops,
    );
    warnings.retain(|warning| warning.contains("can undo policy"));
    warnings.concat()
}

#[test]
fn one_rule_holds_for_all_owners_whichever_object_comes_first() {
    let own = |policy: &str| json!({"policies": [policy]});
    let rewrite = |path: &str| json!({"request": {"path": {"full": path}}});
    let side = json!([{"upstream": "pay.u", "request": remove("x-zone")}]);
    let step = json!({"upstream": "pay.u", "headers": {"x-user": "a"}});
    let composed = json!({"compose": {"steps": {"a": step}}});
    for (required, spec, part) in [
        ("staff", json!({"request": set("X_User")}), "x_user"),
        ("staff", composed.clone(), "x-user"),
        ("keys", own("pay.keys"), "x-consumer"),
        ("zone", json!({"mirror": side}), "x-zone"),
        ("zone", json!({"upstreams": side}), "x-zone"),
        ("zone", own("pay.strip"), "x-zone"),
        ("clean", json!({"request": set("x-zone")}), "x-zone"),
        (
            "query",
            json!({"request": {"query": {"remove": ["t"]}}}),
            "parameter t",
        ),
        ("query", rewrite("/a?t=b"), "parameter t"),
        ("query", rewrite("/a?t%2Eid=b"), "parameter t.id"),
        ("query", rewrite("/a?{'t'}=b"), "parameter {'t'}"),
        ("ssn", own("pay.status"), "status"),
        ("marked", json!({"response": remove("x-pii")}), "x-pii"),
        ("role", own("pay.admin"), "request body"),
        ("ssn", own("pay.wrap"), "response body"),
        ("ssn", own("pay.copy"), "response body"),
        ("ssn", composed, "response body"),
        (
            "ssn",
            json!({"response": set("content-type")}),
            "content-type",
        ),
        ("local", own("pay.cors"), "allow-origin"),
        // These routes are harmless.
        ("staff", json!({"request": set("x-other")}), ""),
        ("staff", own("pay.keys"), ""),
        ("marked", own("pay.status"), ""),
        ("id", own("pay.id"), ""),
        ("zone", own("zone"), ""),
        ("clean", own("pay.strip"), ""),
        ("role", own("pay.wrap"), ""),
        ("frames", own("pay.embed"), ""),
        ("frames", json!({"response": remove("x-frame-options")}), ""),
    ] {
        let assert_found = |found: String| {
            assert!(found.contains(part), "{required} {spec}: {found}");
            assert_eq!(
                found.is_empty(),
                part.is_empty(),
                "{required} {spec}: {found}"
            );
        };
        let requirement = [require(required)];
        let team = [route("pay.r", spec.clone())];
        let generated = [route("k8s.p.r", spec.clone())];
        let platform = [route("r", spec.clone())];

        assert_found(errors(&requirement, &team[0]));
        assert_found(errors(&team, &requirement[0]));
        assert_found(errors(&requirement, &generated[0]));
        for (stored, [new]) in [
            (&generated, &requirement),
            (&platform, &requirement),
            (&requirement, &platform),
        ] {
            assert_eq!(errors(stored, new), "", "{required} {spec}");
            assert_found(warnings(stored, new));
        }
    }
}

#[test]
fn the_upstream_of_a_team_cannot_replace_a_required_header() {
    let token = json!({"issuer": "https://idp.example", "client": {"id": "a", "secret": "pay.s"}});
    let harmless = upstream("pay.u", json!({"headers": {"x-other": "a"}}));
    for (required, fields) in [
        ("keys", json!({"headers": {"X-Consumer": "a"}})),
        ("sign", json!({"token": token})),
    ] {
        let forging = upstream("pay.u", fields);
        let is_refused = |stored: &Op, new: &Op| {
            errors(&[require(required), stored.clone()], new).contains("upstream pay.u can undo")
        };
        for spec in [
            json!({}),
            json!({"upstreams": [{"upstream": "pay.u"}]}),
            json!({"compose": {"steps": {"a": {"upstream": "pay.u"}}}}),
        ] {
            let route = route("pay.r", spec.clone());
            assert!(is_refused(&forging, &route), "{spec}");
            assert!(is_refused(&route, &forging), "{spec}");
            assert!(!is_refused(&route, &harmless), "{spec}");
        }
    }
}

#[test]
fn an_upstream_processor_or_authenticator_of_the_platform_gets_a_warning() {
    let spec = json!({"mirror": [{"upstream": "shared"}], "policies": ["proc", "partners"]});
    let stored = [
        upstream("shared", json!({"headers": {"x-consumer": "a"}})),
        route("pay.r", spec),
    ];
    for (required, writer) in [
        ("keys", "its upstream shared"),
        ("keys", "its policy partners"),
        ("frames", "its policy proc"),
    ] {
        assert_eq!(errors(&stored, &require(required)), "");
        assert!(warnings(&stored, &require(required)).contains(writer));
    }
}

#[test]
fn a_stored_conflict_blocks_only_the_changes_that_add_another() {
    let both = json!({"headers": {"set": {"x-zone": "b", "x-new": "b"}}});
    let stored = |name: &str| [require("zone"), route(name, json!({"request": both}))];
    let policy = |changes: Value| put(Kind::Policy, "zone", &transform("request", changes));

    let new_value = policy(json!({"headers": {"set": {"x-zone": "c"}}}));
    assert_eq!(errors(&stored("pay.r"), &new_value), "");

    let new_header = policy(both.clone());
    assert!(errors(&stored("pay.r"), &new_header).contains("x-new"));
    assert_eq!(errors(&stored("k8s.p.r"), &new_header), "");
    assert!(warnings(&stored("k8s.p.r"), &new_header).contains("will answer 500"));
}

#[test]
fn a_required_processor_closes_no_rule_from_kubernetes() {
    let stored = [require("proc")];
    let spec = json!({"request": set("x-any")});
    assert!(errors(&stored, &route("pay.r", spec.clone())).contains("x-any"));

    let generated = route("k8s.p.r", spec);
    assert_eq!(errors(&stored, &generated), "");
    let found = warnings(&stored, &generated);
    assert!(found.contains("x-any") && !found.contains("500"), "{found}");
}

#[test]
fn a_route_cannot_replace_the_headers_that_a_type_of_policy_implies() {
    let login = json!({
        "type": "login",
        "issuer": "https://idp.example",
        "client": {"id": "shop", "secret": "idp"},
        "forward": "access_token",
    });
    let any = json!({"type": "any-of", "policies": ["mtls", "sso"]});
    let soap = json!({"type": "soap", "action": "urn:a", "request": {"xml": {"root": "A"}}});
    for (required, header, is_refused) in [
        ("mtls", "x-client-cert-subject", true),
        ("mtls", "client-cert", true),
        ("any", "x_client_cert_names", true),
        ("sso", "authorization", true),
        ("any", "authorization", true),
        ("soap", "soapaction", true),
        ("mtls", "authorization", false),
        ("keys", "x-client-cert-subject", false),
    ] {
        let stored = [
            put(Kind::Secret, "idp", &json!({"value": "hush"})),
            put(Kind::Policy, "mtls", &json!({"type": "client-certificate"})),
            put(Kind::Policy, "sso", &login),
            put(Kind::Policy, "any", &any),
            put(Kind::Policy, "soap", &soap),
            require(required),
        ];
        let found = errors(&stored, &route("pay.r", json!({"request": set(header)})));
        assert_eq!(
            found.contains("can undo"),
            is_refused,
            "{required} {header}: {found}"
        );
    }
}

#[test]
fn a_step_must_send_what_a_required_transform_writes() {
    let query = |t: &str| json!({"query": {"t": t, "t_id": "{request.query.t_id}"}});
    for (required, mut step, expected) in [
        ("zone", json!({}), "omits the request header x-zone"),
        ("zone", json!({"send": ["X-Zone"]}), ""),
        ("query", json!({}), "Set it to \"{request.query['t']}\""),
        ("query", query("b"), "change the query parameter t."),
        ("query", query("{request.query['t']}"), ""),
        ("adding", json!({}), "Use `query.set`"),
        ("adding", query("{request.query['t']}"), "Use `query.set`"),
        ("clean", json!({}), ""),
        ("clean", json!({"send": ["X-Zone"]}), "`send` restores"),
        ("keys", json!({"send": ["x-api-key"]}), ""),
        ("staff", json!({}), ""),
        ("id", json!({}), ""),
    ] {
        step["upstream"] = json!("pay.u");
        let composed = route("pay.r", json!({"compose": {"steps": {"a": step}}}));
        let found = errors(&[require(required)], &composed);
        assert!(found.contains(expected), "{required}: {found}");
        assert_eq!(found.is_empty(), expected.is_empty(), "{required}: {found}");
    }
}

#[test]
fn a_route_cannot_copy_a_header_that_a_required_policy_removes() {
    let copy = |from: &str| json!({"headers": {"set": {"x-copy": format!("{{{from}}}")}}});
    let internal = "response.headers['x-internal']";
    let computed = "response.headers[request.query.name]";
    let sent = copy("request.headers['x-zone']");
    let own = |policy: &str| json!({"policies": [policy]});
    let split = json!([{"upstream": "pay.u", "response": copy(internal)}]);
    let compose = json!({
        "steps": {"a": {"upstream": "pay.u"}},
        "respond": {"body": "steps.a.headers['x-internal']"},
    });
    let mut soap = json!({"type": "soap", "action": "urn:a", "request": remove("x-zone")});
    soap["request"]["xml"] = json!({"root": "A"});
    let policies = [
        ("hide", transform("response", remove("x-internal"))),
        ("soap", soap),
        ("pay.header", transform("response", copy(internal))),
        ("pay.body", transform("response", json!({"body": internal}))),
        ("pay.sent", transform("request", sent.clone())),
    ]
    .map(|(name, spec)| put(Kind::Policy, name, &spec));

    for (required, spec, is_refused) in [
        ("hide", json!({"response": copy(internal)}), true),
        ("hide", json!({"response": copy(computed)}), true),
        ("hide", json!({"upstreams": split}), true),
        ("hide", json!({"compose": compose}), true),
        ("hide", own("pay.header"), true),
        ("hide", own("pay.body"), true),
        ("soap", own("pay.sent"), true),
        (
            "hide",
            json!({"response": copy("response.headers.etag")}),
            false,
        ),
        // These expressions run after the header is removed.
        ("clean", own("pay.sent"), false),
        ("clean", json!({"request": sent}), false),
    ] {
        let mut stored = policies.to_vec();
        stored.push(require(required));
        let found = errors(&stored, &route("pay.r", spec.clone()));
        assert_eq!(
            found.contains("can copy"),
            is_refused,
            "{required} {spec}: {found}"
        );
    }
}

#[test]
fn a_route_cannot_change_the_format_of_a_body_that_a_required_policy_has_parsed() {
    let own = |policy: &str| json!({"policies": [policy]});
    let step = |body: &str| {
        let headers = json!({"content-type": "a/b"});
        let step = json!({"upstream": "pay.u", "method": "POST", "body": body, "headers": headers});
        json!({"compose": {"steps": {"a": step}}})
    };
    let mut converting = set("content-type");
    converting["body"] = json!("{'data': body}");
    let mut lenient = converting.clone();
    lenient["other"] = json!("pass");
    let policies = [
        ("shield", json!({"type": "waf", "shadow": false})),
        (
            "rules",
            json!({"type": "authorize", "deny": [{"when": "has(body.role)"}]}),
        ),
        (
            "tenants",
            json!({
                "type": "rate-limit", "limit": {"requests": 1, "per": "1s"},
                "by": [{"expression": "body.tenant"}],
            }),
        ),
        (
            "tokens",
            json!({"type": "rate-limit", "by": "all", "limit": {"tokens": 1000, "per": "1s"}}),
        ),
        ("pay.label", transform("request", set("content-type"))),
        ("pay.convert", transform("request", converting)),
        ("pay.lenient", transform("request", lenient)),
        ("pay.form", transform("request", json!({"to": "form"}))),
    ]
    .map(|(name, spec)| put(Kind::Policy, name, &spec));

    for (required, spec, is_refused) in [
        ("shield", json!({"request": remove("content-type")}), true),
        ("rules", json!({"request": set("content-encoding")}), true),
        ("role", json!({"request": set("Content-Type")}), true),
        ("tenants", json!({"request": set("content-type")}), true),
        ("tokens", json!({"request": set("content-type")}), true),
        ("rules", own("pay.label"), true),
        ("rules", own("pay.lenient"), true),
        ("rules", step("body"), true),
        ("rules", step("{'a': 1}"), false),
        ("rules", own("pay.convert"), false),
        ("rules", own("pay.form"), false),
        ("zone", json!({"request": set("content-type")}), false),
    ] {
        let mut stored = policies.to_vec();
        stored.push(require(required));
        let found = errors(&stored, &route("pay.r", spec.clone()));
        let is_found = found.contains("parses the request body");
        assert_eq!(is_found, is_refused, "{required} {spec}: {found}");
    }
}
