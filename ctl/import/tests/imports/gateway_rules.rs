//! Rules of the Gateway API. The crate `kubernetes` has the tests of their translation. These tests
//! check that their fields reach it, and what the importer does with the result.

use import::{Effect, Imported, Options};
use serde_json::json;

use crate::config;

/// Imports a route `a` with one rule, and checks that the document is valid.
fn import_rule(kind: &str, rule: &str) -> Imported {
    let text = format!("{{kind: {kind}, metadata: {{name: a}}, spec: {{rules: [{{{rule}}}]}}}}");
    let imported = import::gateway_api("g", &text, &Options::default()).unwrap();
    config(&imported.document, &[]);
    imported
}

fn unread(imported: &Imported) -> Option<&str> {
    let mut texts = imported
        .findings
        .iter()
        .map(|finding| finding.text.as_str());
    texts.find_map(|text| text.strip_prefix("these options of the rule are left out: "))
}

#[test]
fn filters_of_a_backend_and_retries_are_imported() {
    let imported = import_rule(
        "HTTPRoute",
        "retry: {attempts: 2, codes: [503]}, backendRefs: [{name: s, port: 80, filters: [
           {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: X-A, value: 1}]}}]}]",
    );
    let entry =
        json!({"upstream": "s", "weight": 1, "request": {"headers": {"set": {"x-a": "1"}}}});
    assert_eq!(imported.value["routes"]["a"]["upstreams"], json!([entry]));
    assert_eq!(imported.value["upstreams"]["s"]["retry"]["attempts"], 2);
    assert_eq!((imported.closed, unread(&imported)), (0, None));
}

#[test]
fn filters_get_numbers_and_booleans() {
    let imported = import_rule(
        "HTTPRoute",
        "backendRefs: [{name: s}], filters: [
           {type: CORS, cors: {allowOrigins: ['https://a.example'], allowCredentials: true, maxAge: 5}},
           {type: RequestMirror, requestMirror: {backendRef: {name: m}, fraction: {numerator: 1, denominator: 4}}}]",
    );
    let route = &imported.value["routes"]["a"];
    assert_eq!(route["mirror"], json!([{"upstream": "m", "percent": 25}]));
    assert_eq!(route["policies"], json!(["cors"]));

    let policy = &imported.value["policies"]["cors"];
    assert_eq!(
        (&policy["credentials"], &policy["max_age"]),
        (&json!(true), &json!("5s"))
    );
    assert_eq!(
        (&policy["methods"], &policy["headers"]),
        (&json!([]), &json!([]))
    );
}

#[test]
fn a_grpc_route_matches_methods_and_uses_http2() {
    let imported = import_rule(
        "GRPCRoute",
        "matches: [{method: {method: Get}}], backendRefs: [{name: s}]",
    );
    assert_eq!(
        imported.value["routes"]["a"]["match"][0]["path"],
        json!({"template": "/{service}/Get"})
    );
    assert_eq!(imported.value["upstreams"]["s"]["protocol"], "http2");
}

#[test]
fn a_part_without_an_equivalent_closes_the_rule() {
    for part in [
        "filters: [{type: ExtensionRef, extensionRef: {kind: Login, name: l}}]",
        "filters: [{type: ExternalAuth}]",
        "filters: [{type: URLRewrite, urlRewrite: {path: {replaceFullPath: /$1}}}]",
        "filters: [{type: RequestMirror, requestMirror: {backendRef: {kind: Bucket, name: b}}}]",
        "matches: [{path: {type: Glob, value: /a}}]",
        "matches: [{path: {type: RegularExpression, value: '/(?!a)'}}]",
    ] {
        let imported = import_rule("HTTPRoute", &format!("backendRefs: [{{name: s}}], {part}"));
        assert_eq!(
            imported.value["routes"]["a"]["respond"]["status"], 501,
            "{part}"
        );
    }
}

#[test]
fn a_tcp_route_to_another_kind_of_backend_is_left_out() {
    let imported = import_rule("TCPRoute", "backendRefs: [{kind: Bucket, name: b}]");
    assert!(imported.value["tcp_routes"].is_null());
    assert_eq!(imported.findings[0].effect, Effect::Missing);
}

#[test]
fn a_tls_route_without_a_host_of_its_listener_is_left_out() {
    let text = "
{kind: Gateway, metadata: {name: g}, spec: {listeners: [{name: l, port: 443, protocol: TLS, hostname: a.test}]}}
---
{kind: TLSRoute, metadata: {name: r},
  spec: {parentRefs: [{name: g}], hostnames: [b.test], rules: [{backendRefs: [{name: s}]}]}}";
    assert!(
        import::gateway_api("g", text, &Options::default())
            .unwrap()
            .value["tcp_routes"]
            .is_null()
    );
}

#[test]
fn unknown_fields_are_reported_at_any_depth() {
    let imported = import_rule(
        "HTTPRoute",
        "matches: [{port: 1}], backendRefs: [{name: s, odd: 1}]",
    );
    assert_eq!(unread(&imported), Some("`backendRefs.odd`, `matches.port`"));
}
