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
