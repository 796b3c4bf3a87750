//! Credentials with a protected prefix reach the target, unless the config sets their names.

use model::Kind;
use serde_json::{Value, json};

use crate::{
    observability::explain::explain,
    support::{Origin, TestGateway, header, settings, start, status, tcp::to},
};

/// Starts a gateway with the upstream `u` and these objects.
fn start_with(origin: &Origin, pass_headers: &[&str], more: &[(Kind, &str, Value)]) -> TestGateway {
    let mut settings = settings();
    settings.limits.underscores_in_headers = true;
    for name in pass_headers {
        settings.options.pass_headers.push(name.parse().unwrap());
    }
    let upstream = json!({"targets": [{"address": origin.address.to_string()}]});
    let mut objects = vec![(Kind::Upstream, "u", upstream)];
    objects.extend(more.iter().cloned());
    start(settings, &objects)
}

/// Sends these headers, and returns the names of those that reach the target.
async fn forwarded(gateway: &TestGateway, origin: &Origin, names: &[&str]) -> String {
    let lines: Vec<String> = names.iter().map(|name| format!("{name}: 1\r\n")).collect();
    let lines = lines.concat();
    let request = format!("GET /x HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{lines}\r\n");
    let response = gateway.send(request).await;
    assert_eq!(status(&response), "200", "{response}");

    let head = origin.last().head;
    let mut names = names.to_vec();
    names.retain(|name| header(&head, name).is_some());
    names.join(" ")
}

#[tokio::test]
async fn a_header_that_the_config_sets_is_dropped_on_all_routes() {
    let origin = Origin::with_body("").await;
    let changes = json!({"set": {"X-Auth-Sig": "a", "x-auth-user": "a", "x-auth-secret": "a"}});
    let other = json!({"hosts": ["b"], "upstream": "u", "request": {"headers": changes}});
    let setter = json!({"type": "request-id", "header": "x-auth-key"});
    let objects = [
        (Kind::Policy, "p", setter),
        (Kind::Route, "other", other),
        (Kind::Route, "r", json!({"upstream": "u"})),
    ];
    let listed = ["x-auth-email", "x-auth-user", "x-auth-secret"];
    let gateway = start_with(&origin, &listed, &objects);

    let sent = [
        "x-auth-token",
        "x-auth-email",
        "x-auth-secret",
        "x-auth-key",
        "x_auth_key",
        "x-auth-sig",
        "x-auth-user",
        "x-auth-groups",
        "x-consumer",
    ];
    assert_eq!(
        forwarded(&gateway, &origin, &sent).await,
        "x-auth-token x-auth-email x-auth-secret"
    );

    let reasons = explain(&gateway, &sent.map(|name| (name, "1")))
        .await
        .drop_reasons;
    assert_eq!(reasons.len(), 6, "{reasons:?}");
    assert!(reasons["x-auth-key"].contains("can set it"));
    assert!(reasons["x-auth-groups"].contains("pass_headers"));
    assert!(reasons["x-consumer"].contains("trusted_identity_proxies"));
}

#[tokio::test]
async fn a_proxy_that_is_trusted_with_identities_may_send_a_header_that_the_config_sets() {
    let origin = Origin::with_body("").await;
    let changes = json!({"set": {"x-auth-key": "a"}});
    let other = json!({"hosts": ["b"], "upstream": "u", "request": {"headers": changes}});
    let objects = [
        (Kind::Upstream, "u", to(&[origin.address])),
        (Kind::Route, "other", other),
        (Kind::Route, "r", json!({"upstream": "u"})),
    ];
    for (proxy, want) in [("127.0.0.1/32", "x-auth-key"), ("192.0.2.1/32", "")] {
        let mut settings = settings();
        settings.options.trusted_identity_proxies = vec![proxy.parse().unwrap()];
        let gateway = start(settings, &objects);
        assert_eq!(forwarded(&gateway, &origin, &["x-auth-key"]).await, want);
    }
}

#[tokio::test]
async fn a_step_gets_a_credential_only_if_it_names_the_header() {
    let origin = Origin::with_body("").await;
    let step = json!({"upstream": "u", "send": ["x-auth-key"]});
    let route = json!({"compose": {"steps": {"a": step}}});
    let gateway = start_with(&origin, &["x-auth-email"], &[(Kind::Route, "r", route)]);
    let sent = ["x-auth-token", "x-auth-key", "x-auth-email"];
    assert_eq!(forwarded(&gateway, &origin, &sent).await, "x-auth-key");
}

#[tokio::test]
async fn the_explanation_matches_routes_without_the_dropped_headers() {
    let origin = Origin::with_body("").await;
    let matches = json!([{"headers": {"x-auth-user": {"present": true}}}]);
    let route = json!({"match": matches, "upstream": "u"});
    let gateway = start_with(&origin, &[], &[(Kind::Route, "r", route)]);
    let explanation = explain(&gateway, &[("x-auth-user", "ann")]).await;
    assert_eq!(explanation.route, None);
    assert_eq!(explanation.dropped_headers, ["x-auth-user"]);
}

#[tokio::test]
async fn a_trailer_can_not_replace_a_header_that_the_upstream_sets() {
    let origin = Origin::with_body("").await;
    let mut upstream = to(&[origin.address]);
    upstream["headers"] = json!({"x-tenant": "a"});
    let gateway = crate::support::start_with_upstream(settings(), upstream);
    let head = "POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nTransfer-Encoding: chunked";
    gateway
        .send(format!(
            "{head}\r\n\r\n0\r\nX-Tenant: b\r\nX-Sum: 1\r\n\r\n"
        ))
        .await;
    assert_eq!(origin.last().body, "0\r\nx-sum: 1\r\n\r\n");
}

#[tokio::test]
async fn a_header_that_a_namespace_sets_is_dropped_only_on_its_own_routes() {
    let origin = Origin::with_body("").await;
    let rule = |namespace: &str, host: &str| {
        let listeners = json!([{"listener": "proxy", "attached": true}]);
        json!({"hosts": [host], "upstream": "u", "kubernetes": {
            "kind": "HTTPRoute", "name": format!("{namespace}/a"), "created_s": 1, "rule": 0,
            "listeners": listeners,
        }})
    };
    let mut setter = rule("shop", "b");
    setter["request"] = json!({"headers": {"set": {"x-auth-token": "a"}}});

    for (name, route, expected) in [
        ("r", json!({"upstream": "u"}), "x-auth-token"),
        ("k8s.prod.blog.r", rule("blog", "a"), "x-auth-token"),
        ("k8s.prod.shop.r", rule("shop", "a"), ""),
    ] {
        let objects = [
            (Kind::Route, "k8s.prod.shop.a", setter.clone()),
            (Kind::Route, name, route),
        ];
        let gateway = start_with(&origin, &[], &objects);
        assert_eq!(
            forwarded(&gateway, &origin, &["x-auth-token"]).await,
            expected,
            "{name}"
        );
    }
}
