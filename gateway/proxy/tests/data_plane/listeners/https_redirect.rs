//! Routes match the scheme and the listener of a request, and redirect HTTP to HTTPS.

use crate::client::{client_config, connect, self_signed};
use crate::support::{Client, TestGateway, header, settings, start, status, with_timeout};
use model::Kind;
use rustls::version::TLS13;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Returns the response to this request line and these headers, over TLS if there is a certificate.
async fn ask(
    gateway: &TestGateway,
    is_tls: Option<&crate::client::TestCertificate>,
    request: &str,
    headers: &str,
) -> String {
    let text =
        format!("{request} HTTP/1.1\r\nHost: a.example\r\nConnection: close\r\n{headers}\r\n");
    let Some(certificate) = is_tls else {
        return gateway.send(text).await;
    };

    let mut stream = connect(
        gateway.tls(),
        "a.example",
        client_config(&[certificate], &[], &[&TLS13]),
    )
    .await
    .unwrap();
    stream.write_all(text.as_bytes()).await.unwrap();

    let mut all = Vec::new();
    let _ = with_timeout(stream.read_to_end(&mut all)).await;
    String::from_utf8(all).unwrap()
}

fn start_gateway(
    routes: &[(&str, Value)],
    certificate: &crate::client::TestCertificate,
    is_trusted: bool,
) -> TestGateway {
    let mut settings = settings();
    settings.listen_tls = vec!["127.0.0.1:0".parse().unwrap()];
    if is_trusted {
        settings.options.trusted_proxies = vec!["127.0.0.1".parse().unwrap()];
    }
    let mut objects: Vec<_> = routes
        .iter()
        .map(|(name, spec)| (Kind::Route, *name, spec.clone()))
        .collect();
    objects.push((Kind::Certificate, "c", certificate.spec()));
    start(settings, &objects)
}

#[tokio::test]
async fn plain_http_is_redirected_before_policies_run_and_https_is_served() {
    let certificate = self_signed(&["a.example"]);
    let shop = json!({"https_redirect": true, "respond": {"status": 200, "body": "shop"}});
    let gateway = start_gateway(&[("shop", shop)], &certificate, false);
    let redirected = ask(&gateway, None, "POST /cart?a=b", "Content-Length: 0\r\n").await;
    assert_eq!(status(&redirected), "308");
    assert_eq!(
        header(&redirected, "location"),
        Some("https://a.example/cart?a=b")
    );
    assert!(
        ask(&gateway, Some(&certificate), "GET /cart", "")
            .await
            .ends_with("shop")
    );

    let no_host = gateway.send("GET / HTTP/1.0\r\n\r\n").await;
    assert_eq!(status(&no_host), "400");
    // Only a trusted proxy can say that the client uses HTTPS.
    let claimed = ask(&gateway, None, "GET /", "X-Forwarded-Proto: https\r\n").await;
    assert_eq!(status(&claimed), "308");
}

#[tokio::test]
async fn behind_a_proxy_that_ends_tls_the_scheme_is_the_one_of_the_client() {
    let certificate = self_signed(&["a.example"]);
    let routes = [
        (
            "shop",
            json!({
                "match": [{"path": {"prefix": "/shop"}}],
                "https_redirect": true,
                "respond": {"status": 200},
            }),
        ),
        ("http", json!({"redirect": {"scheme": "https"}})),
        ("https", json!({"respond": {"status": 204}})),
    ];
    let gateway = start_gateway(&routes, &certificate, true);
    for (path, proto, want) in [
        ("/shop", "https", "200"),
        ("/shop", "https, http", "200"),
        ("/shop", "http", "308"),
        ("/", "https", "204"),
        ("/", "http", "302"),
    ] {
        let headers = format!("X-Forwarded-Proto: {proto}\r\n");
        let response = ask(&gateway, None, &format!("GET {path}"), &headers).await;
        assert_eq!(status(&response), want, "{path} {proto}");
    }
}

#[tokio::test]
async fn a_route_can_be_for_one_listener() {
    let certificate = self_signed(&["a.example"]);
    let on = |listener: &str, body: &str| {
        json!({
            "match": [{"listener": listener}],
            "respond": {"status": 200, "body": body},
        })
    };
    let gateway = start_gateway(
        &[
            ("in", on("proxy", "plain")),
            ("out", on("proxy-tls", "tls")),
        ],
        &certificate,
        true,
    );
    for proto in ["http", "https"] {
        let headers = format!("X-Forwarded-Proto: {proto}\r\n");
        assert!(
            ask(&gateway, None, "GET /", &headers)
                .await
                .ends_with("plain"),
            "{proto}"
        );
        assert!(
            ask(&gateway, Some(&certificate), "GET /", &headers)
                .await
                .ends_with("tls"),
            "{proto}"
        );
    }
}

#[tokio::test]
async fn each_address_is_served_with_its_own_port() {
    const REQUEST: &str = "GET / HTTP/1.1\r\nHost: a.example\r\nConnection: close\r\n\r\n";
    let certificate = self_signed(&["a.example"]);
    let mut settings = settings();
    settings.listen = vec![settings.listen[0]; 2];
    settings.listen_tls = settings.listen.clone();
    let gateway = start(settings, &[(Kind::Certificate, "c", certificate.spec())]);

    let plain = gateway.inner.addresses();
    let tls = gateway.inner.addresses_tls();
    let matches = json!([{"port": plain[1].port()}, {"port": tls[1].port()}]);
    let route = json!({"match": matches, "respond": {"status": 200}});
    gateway.put(&[(Kind::Route, "second", route)]).await;

    for (index, want) in [(0, "404"), (1, "200")] {
        let mut client = Client::connect(plain[index]).await;
        client.write(REQUEST).await;
        assert_eq!(status(&client.head().await), want);

        let config = client_config(&[&certificate], &[], &[&TLS13]);
        let mut stream = connect(tls[index], "a.example", config).await.unwrap();
        stream.write_all(REQUEST.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        let _ = with_timeout(stream.read_to_end(&mut response)).await;
        assert_eq!(status(&String::from_utf8(response).unwrap()), want);
    }
}

/// Starts a gateway whose default certificate has `a.example`, with routes that authenticate.
fn start_with_passwords(
    certificate: &crate::client::TestCertificate,
    configure: impl FnOnce(&mut gateway_proxy::Settings),
) -> TestGateway {
    let mut settings = settings();
    settings.listen_tls = vec!["127.0.0.1:0".parse().unwrap()];
    configure(&mut settings);

    let route = |matching: Value, policy: &str| {
        json!({
            "match": [matching],
            "policies": [policy],
            "respond": {"status": 200},
        })
    };
    let path = |path: &str| json!({"path": {"exact": path}});
    let legacy = json!({"path": {"exact": "/legacy"}, "scheme": "http"});
    let trial = json!({"type": "api-key", "shadow": true});
    let local = json!({"type": "ip", "allow": ["127.0.0.1"]});
    let objects = [
        (Kind::Certificate, "c", certificate.default()),
        (Kind::Policy, "passwords", json!({"type": "basic"})),
        (Kind::Policy, "trial", trial),
        (Kind::Policy, "local", local),
        (Kind::Route, "private", route(path("/"), "passwords")),
        (Kind::Route, "legacy", route(legacy, "passwords")),
        (Kind::Route, "trial", route(path("/trial"), "trial")),
        (Kind::Route, "local", route(path("/local"), "local")),
    ];
    start(settings, &objects)
}

#[tokio::test]
async fn a_route_that_authenticates_takes_no_plain_http_at_a_host_with_a_certificate() {
    const PAGE: &str = "Accept: text/html\r\n";
    const PAGE_BEHIND_PROXY: &str = "Accept: text/html\r\nX-Forwarded-Proto: https\r\n";
    let certificate = self_signed(&["a.example"]);
    let gateway = start_with_passwords(&certificate, |_| ());
    for (request, headers, want) in [
        ("GET /", "", "403"),
        ("GET /", "Authorization: Basic YTpi\r\n", "403"),
        ("GET /", PAGE, "308"),
        ("GET /", PAGE_BEHIND_PROXY, "403"),
        ("GET /legacy", "", "401"),
        ("GET /trial", "", "200"),
        ("GET /local", "", "200"),
    ] {
        let response = ask(&gateway, None, request, headers).await;
        assert_eq!(status(&response), want, "{request} {headers}");
        let has_challenge = header(&response, "www-authenticate").is_some();
        assert_eq!(has_challenge, want == "401", "{response}");
    }

    let redirected = ask(&gateway, None, "GET /?a=b", PAGE).await;
    assert_eq!(
        header(&redirected, "location"),
        Some("https://a.example/?a=b")
    );
    let over_tls = ask(&gateway, Some(&certificate), "GET /", "").await;
    assert_eq!(status(&over_tls), "401");
    let other_host = "GET / HTTP/1.1\r\nHost: b.example\r\nConnection: close\r\n\r\n";
    assert_eq!(status(&gateway.send(other_host).await), "401");
}

#[tokio::test]
async fn plain_http_may_authenticate_behind_a_trusted_proxy_or_without_a_tls_listener() {
    let certificate = self_signed(&["a.example"]);
    let behind_proxy = start_with_passwords(&certificate, |settings| {
        settings.options.trusted_proxies = vec!["127.0.0.1".parse().unwrap()];
    });
    for (scheme, want) in [("https", "401"), ("http", "403")] {
        let headers = format!("X-Forwarded-Proto: {scheme}\r\n");
        let response = ask(&behind_proxy, None, "GET /", &headers).await;
        assert_eq!(status(&response), want, "{scheme}");
    }

    let without_tls = start_with_passwords(&certificate, |settings| settings.listen_tls.clear());
    assert_eq!(status(&ask(&without_tls, None, "GET /", "").await), "401");
}

#[tokio::test]
async fn a_rule_from_kubernetes_takes_plain_http_only_without_an_https_listener() {
    let gateway = start_with_passwords(&self_signed(&["a.example"]), |_| ());
    for (has_https, want) in [(true, "403"), (false, "401")] {
        let origin = json!({
            "kind": "HTTPRoute", "name": "shop/a", "created_s": 1, "rule": 0,
            "listeners": [
                {"listener": "proxy", "attached": true},
                {"listener": "proxy-tls", "attached": has_https},
            ],
        });
        let rule = json!({
            "match": [{"path": {"exact": "/rule"}}],
            "policies": ["passwords"],
            "respond": {"status": 200},
            "kubernetes": origin,
        });
        gateway.put(&[(Kind::Route, "k8s.prod.shop.a", rule)]).await;
        assert_eq!(status(&ask(&gateway, None, "GET /rule", "").await), want);
    }
}

#[tokio::test]
async fn the_reason_says_whether_a_credential_has_come_over_plain_http() {
    use crate::observability::explain::explain;

    let gateway = start_with_passwords(&self_signed(&["a.example"]), |_| ());
    let route = json!({"policies": ["passwords"], "respond": {"status": 200}});
    gateway.put(&[(Kind::Route, "private", route)]).await;
    for (name, reason) in [
        ("authorization", "credential_unencrypted"),
        ("user-agent", "https_required"),
    ] {
        let explanation = explain(&gateway, &[("host", "a.example"), (name, "Basic YTpi")]).await;
        assert_eq!(explanation.reason.as_deref(), Some(reason));
    }
}
