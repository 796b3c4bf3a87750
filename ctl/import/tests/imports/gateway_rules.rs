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

/// Imports the gateway `infra/g` with these listeners, a route `shop/a`, and one more object.
fn import_with_gateway(listeners: &str, kind: &str, rule: &str, object: &str) -> Imported {
    let text = format!(
        "
{{kind: Gateway, metadata: {{name: g, namespace: infra}}, spec: {{listeners: [{listeners}]}}}}
---
{{kind: {kind}, metadata: {{name: a, namespace: shop}},
  spec: {{parentRefs: [{{name: g, namespace: infra, port: 443}}], rules: [{{{rule}}}]}}}}
---
{{{object}}}"
    );
    import::gateway_api("g", &text, &Options::default()).unwrap()
}

/// Returns an HTTPS listener with further fields.
fn https(fields: &str) -> String {
    format!("{{name: l, port: 443, protocol: HTTPS, {fields}}}")
}

/// Returns the fields of a ReferenceGrant in `namespace`.
fn grant(namespace: &str, from: &str, to: &str) -> String {
    format!(
        "kind: ReferenceGrant, metadata: {{name: r, namespace: {namespace}}}, \
         spec: {{from: [{{group: gateway.networking.k8s.io, {from}}}], to: [{{group: '', {to}}}]}}"
    )
}

/// Asserts that the only route is not served, and that the report has this reason.
#[track_caller]
fn assert_not_served(imported: &Imported, effect: Effect, reason: &str) {
    let has_reason = imported
        .findings
        .iter()
        .any(|finding| finding.effect == effect && finding.text.contains(reason));
    assert!(has_reason, "{reason}\n{}", imported.document);
    assert_eq!(imported.closed, 1);
    assert!(imported.value["routes"]["a"]["upstream"].is_null());
    assert!(imported.value["tcp_routes"].is_null());
}

const BACKEND: &str = "backendRefs: [{name: s}]";
const FROM_ALL: &str = "allowedRoutes: {namespaces: {from: All}}";

#[test]
fn a_route_that_no_listener_admits_is_left_out() {
    let only_grpc = "allowedRoutes: {namespaces: {from: All}, kinds: [{kind: GRPCRoute}]}";
    for (listener, reason) in [
        (https("hostname: a.test"), "`allowedRoutes.namespaces`"),
        (https(only_grpc), "`allowedRoutes.kinds`"),
        (https("allowedRoutes: All"), "unreadable"),
        (
            format!("{{port: 80, protocol: HTTP, {FROM_ALL}}}"),
            "`parentRefs`",
        ),
        (
            format!("{{port: 443, protocol: TCP, {FROM_ALL}}}"),
            "`parentRefs`",
        ),
    ] {
        let imported = import_with_gateway(&listener, "HTTPRoute", BACKEND, "");
        assert_not_served(&imported, Effect::Missing, reason);
    }

    let imported = import_with_gateway("{port: 443, protocol: TCP}", "TCPRoute", BACKEND, "");
    assert_not_served(&imported, Effect::Missing, "`allowedRoutes.namespaces`");
}

#[test]
fn a_route_gets_only_the_hosts_of_the_listeners_that_admit_it() {
    let open = https(&format!("hostname: a.test, {FROM_ALL}"));
    let listeners = format!("{open}, {}", https("hostname: b.test"));
    let imported = import_with_gateway(&listeners, "HTTPRoute", BACKEND, "");
    assert_eq!(imported.closed, 0);
    assert_eq!(imported.value["routes"]["a"]["hosts"], json!(["a.test"]));
}

#[test]
fn a_selector_needs_the_labels_of_the_namespace() {
    let with = |selector: &str, object: &str| {
        let allowed =
            format!("allowedRoutes: {{namespaces: {{from: Selector, selector: {{{selector}}}}}}}");
        import_with_gateway(&https(&allowed), "HTTPRoute", BACKEND, object)
    };
    let labelled = "kind: Namespace, metadata: {name: shop, labels: {public: 'true'}}";
    let unlabelled = "kind: Namespace, metadata: {name: shop}";
    for selector in [
        "matchLabels: {public: 'true'}",
        "matchExpressions: [{key: public, operator: In, values: ['true']}]",
    ] {
        assert_eq!(with(selector, labelled).closed, 0);
        assert_not_served(&with(selector, unlabelled), Effect::Missing, "`shop`");
        assert_not_served(&with(selector, ""), Effect::Closed, "Namespace `shop`");
    }
    assert_eq!(
        with("matchLabels: {kubernetes.io/metadata.name: shop}", "").closed,
        0
    );
}

#[test]
fn a_backend_or_mirror_in_another_namespace_needs_a_grant() {
    let from = "kind: HTTPRoute, namespace: shop";
    for rule in [
        "backendRefs: [{name: b, namespace: bank}]",
        "backendRefs: [{name: s}], filters: [
           {type: RequestMirror, requestMirror: {backendRef: {name: b, namespace: bank}}}]",
    ] {
        let with = |object: &str| import_with_gateway(&https(FROM_ALL), "HTTPRoute", rule, object);
        assert_eq!(with(&grant("bank", from, "kind: Service")).closed, 0);
        for object in [
            String::new(),
            grant("shop", from, "kind: Service"),
            grant("bank", from, "kind: Service, name: c"),
            grant("bank", from, "kind: Secret"),
            grant("bank", "kind: GRPCRoute, namespace: shop", "kind: Service"),
            grant("bank", "kind: HTTPRoute, namespace: infra", "kind: Service"),
        ] {
            assert_not_served(&with(&object), Effect::Closed, "ReferenceGrant in `bank`");
        }
    }
}

#[test]
fn a_certificate_in_another_namespace_needs_a_grant() {
    let listener = https(&format!(
        "{FROM_ALL}, tls: {{certificateRefs: [{{name: c, namespace: keys}}]}}"
    ));
    let with = |object: &str| import_with_gateway(&listener, "HTTPRoute", BACKEND, object);
    assert_not_served(&with(""), Effect::Closed, "ReferenceGrant in `keys`");

    let granted = grant("keys", "kind: Gateway, namespace: infra", "kind: Secret");
    assert_eq!(with(&granted).closed, 0);
}

#[test]
fn a_route_without_a_namespace_needs_no_permission() {
    let text = "
{kind: Gateway, metadata: {name: g, namespace: infra},
  spec: {listeners: [{port: 80, protocol: HTTP}]}}
---
{kind: HTTPRoute, metadata: {name: a},
  spec: {parentRefs: [{name: g, namespace: infra}],
    rules: [{backendRefs: [{name: s, namespace: b}]}]}}";
    let imported = import::gateway_api("g", text, &Options::default()).unwrap();
    assert_eq!(imported.value["routes"]["a"]["upstream"], "s");
}
