use gateway_routes::CompiledConfig;
use model::{Config, Op};
use serde_json::{Value, json};
use testkit::put;

use super::*;

/// Returns the operation that stores a schema with this one file.
fn store(config: &mut Config, name: &str, file: &str, text: &str) -> Op {
    let holder = config.holder_of(&Name::new(name).unwrap());
    let digest = config
        .contents
        .assume_files(&holder, [(file, text.as_bytes())])
        .unwrap();
    put(Kind::Schema, name, &json!({"digest": digest}))
}

fn openapi(config: &mut Config, name: &str, paths: Value) -> Op {
    let document = json!({"openapi": "3.1.0", "paths": paths});
    store(config, name, "api.json", &document.to_string())
}

fn order(id_type: &str) -> Value {
    let id = json!({"name": "id", "in": "path", "required": true, "schema": {"type": id_type}});
    json!({"get": {"parameters": [id]}})
}

fn route(name: &str, host: &str, policies: &[&str]) -> Op {
    let spec = json!({"hosts": [host], "policies": policies, "respond": {"status": 200}});
    put(Kind::Route, name, &spec)
}

fn validate(is_shadow: bool) -> Op {
    let spec = json!({"type": "validate", "schema": "shop", "base": "/api", "shadow": is_shadow});
    put(Kind::Policy, "contract", &spec)
}

/// Returns a config whose route has these policies.
fn shop(policies: &[&str]) -> Config {
    let mut config = Config::default();
    let paths = json!({"/orders": {"get": {}, "post": {}}, "/orders/{id}": order("string")});
    let schema = openapi(&mut config, "shop", paths);
    config.with_ops(&[schema, validate(false), route("shop", "h", policies)])
}

/// Returns the warnings about recent requests. Each is `METHOD HOST/PATH`, with its weight.
fn warnings_for(
    visibility: &Visibility,
    before: &Config,
    ops: &[Op],
    requests: &[(&str, f64)],
) -> Vec<String> {
    let mut samples: Vec<RecentRequest> = Vec::new();
    for (request, weight) in requests {
        let (method, url) = request.split_once(' ').unwrap();
        let (host, path) = url.split_at(url.find('/').unwrap());
        let sample = json!({
            "method": method, "host": host, "path": path, "query": "",
            "headers": [["api-key", ""]], "route": "shop",
            "listener": "proxy", "port": 80, "is_trusted": false, "weight": weight,
        });
        samples.push(serde_json::from_value(sample).unwrap());
    }

    let after = before.with_ops(ops);
    // After a write, the node may already serve the new config.
    let [planned, applied] = [before, &after].map(|serving| {
        let compiled = CompiledConfig::new(policies_standard::standard());
        let compiled = compiled.install(serving).unwrap();
        let effects = crate::effects(&compiled, visibility, before, &after, ops, &samples);
        let mut warnings = effects.warnings;
        warnings.retain(|warning| warning.contains("of recent requests"));
        warnings
    });
    assert_eq!(planned, applied);
    planned
}

fn warnings(before: &Config, ops: &[Op], requests: &[(&str, f64)]) -> Vec<String> {
    warnings_for(&Visibility::ALL, before, ops, requests)
}

#[test]
fn a_new_schema_names_the_requests_that_it_newly_refuses() {
    let mut config = shop(&["contract"]);
    let needs_more = json!({
        "parameters": [{"name": "q", "in": "query", "required": true, "schema": {}}],
        "requestBody": {"required": true, "content": {"application/json": {}}},
    });
    let paths = json!({"/orders": {"post": needs_more}, "/orders/{id}": order("integer")});
    let schema = openapi(&mut config, "shop", paths);
    let requests = [
        ("GET h/api/orders/last", 0.5),
        ("GET h/api/orders", 50.0),
        ("GET h/api/%6Frders", 0.0),
        ("GET h/api/orders", 8.0),
        ("GET h/api/orders/7", 11.5),
        ("POST h/api/orders", 10.0),
        ("GET h/api/never", 20.0),
    ];
    let expected = [
        "GET h/api/orders is removed: 58 %",
        "GET h/api/orders/last has an invalid path parameter: less than 1 %",
        "GET h/api/{id} is removed: less than 1 %",
    ];
    assert_eq!(
        warnings(&config, &[schema], &requests),
        expected
            .map(|start| format!("{start} of recent requests, which policy contract would refuse"))
    );
}

#[test]
fn a_route_or_a_policy_can_begin_to_enforce_a_schema() {
    let requests = [("GET h/api/never", 1.0), ("OPTIONS h/api/orders", 1.0)];
    let expected = [
        "GET h/api/never is not in the schema: 50 % of recent requests, which policy \
                     contract would refuse",
    ];
    let attach = [route("shop", "h", &["contract"])];
    assert_eq!(warnings(&shop(&[]), &attach, &requests), expected);

    let in_shadow = shop(&[]).with_ops(&[validate(true)]);
    assert!(warnings(&in_shadow, &attach, &requests).is_empty());
    let in_shadow = in_shadow.with_ops(&attach);
    assert_eq!(
        warnings(&in_shadow, &[validate(false)], &requests),
        expected
    );
}

#[test]
fn rare_requests_are_summed_up() {
    let requests = Vec::from_iter(('a'..='j').map(|letter| format!("GET h/{letter}")));
    let requests = Vec::from_iter(requests.iter().map(|request| (request.as_str(), 1.0)));
    let found = warnings(&shop(&[]), &[route("shop", "h", &["contract"])], &requests);
    assert_eq!(
        found[NAMED_MAX..],
        ["schemas would also refuse other requests: 50 % of recent requests"]
    );
}

#[test]
fn a_team_sees_only_its_own_requests() {
    let team = put(Kind::Team, "pay", &json!({"owns": ["pay.example"]}));
    let mut config = shop(&[]).with_ops(&[team, route("pay.api", "pay.example", &[])]);
    let policy = json!({"type": "validate", "schema": "pay.api"});
    let ops = [
        openapi(&mut config, "pay.api", json!({"/cards": {"get": {}}})),
        put(Kind::Policy, "pay.contract", &policy),
        route("pay.api", "pay.example", &["pay.contract"]),
        route("shop", "h", &["contract"]),
    ];
    let requests = [("GET pay.example/old", 1.0), ("GET h/secret", 9.0)];
    assert_eq!(warnings(&config, &ops, &requests).len(), 2);

    let visibility = Visibility::new(Name::new("pay").ok());
    assert_eq!(
        warnings_for(&visibility, &config, &ops, &requests),
        [
            "GET pay.example/old is not in the schema: 100 % of recent requests, which policy \
          pay.contract would refuse"
        ]
    );
}

#[test]
fn a_removed_grpc_method_is_named_in_both_protocols() {
    let proto = |method: &str| {
        format!(
            r#"syntax = "proto3"; import "google/api/annotations.proto"; message M {{}}
            service S {{
                rpc Stay(M) returns (M) {{ option (google.api.http) = {{ get: "/Stay" }}; }}
                rpc {method}(M) returns (M) {{ option (google.api.http) = {{ get: "/{method}" }}; }}
            }}"#
        )
    };
    let mut config = Config::default();
    let old = store(&mut config, "s", "a.proto", &proto("Old"));
    let new = store(&mut config, "s", "a.proto", &proto("New"));
    let policy = json!({"type": "transcode", "schema": "s", "grpc": true});
    let config = config.with_ops(&[
        old,
        put(Kind::Policy, "json", &policy),
        route("r", "h", &["json"]),
    ]);

    let requests = [
        ("GET h/Old", 4.0),
        ("POST h/S/Old", 3.0),
        ("GET h/Stay", 2.0),
        ("POST h/S/Stay", 1.0),
    ];
    let expected = [
        "GET h/Old is removed: 40 %",
        "POST h/S/Old is removed: 30 %",
    ];
    assert_eq!(
        warnings(&config, &[new], &requests),
        expected.map(|start| format!("{start} of recent requests, which policy json would refuse"))
    );
}

#[test]
fn a_request_counts_once_although_its_credential_may_give_it_another_route() {
    let mut config = shop(&["contract"]);
    let schema = openapi(&mut config, "shop", json!({"/orders": {"post": {}}}));
    let matches = json!([{"headers": {"api-key": {"regex": "beta-.+"}}}]);
    let beta = json!({"hosts": ["h"], "match": matches, "respond": {"status": 200}});
    let ops = [schema, put(Kind::Route, "beta", &beta)];

    let requests = [("GET h/api/orders", 1.0), ("POST h/api/orders", 4.0)];
    let expected = "GET h/api/orders is removed: 20 % of recent requests, which policy contract \
                    would refuse";
    assert_eq!(warnings(&config, &ops, &requests), [expected]);
}
