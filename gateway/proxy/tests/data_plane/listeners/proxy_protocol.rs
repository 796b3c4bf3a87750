//! The PROXY protocol of clients, and the limit of connections from one address.

use crate::client::{client_config, self_signed};
use crate::support::{
    Client, Origin, TestGateway, header, settings, start, wait_until, with_timeout,
};
use gateway_proxy::{ProxyProtocol, Settings};
use model::Kind;
use rustls::version::TLS13;
use rustls_pki_types::ServerName;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::TlsConnector;

const GET: &str = "GET / HTTP/1.1\r\nHost: a.example\r\nConnection: close\r\n\r\n";
const V1: &str = "PROXY TCP4 192.0.2.7 192.0.2.8 56324 80\r\n";

fn start_gateway(origin: &Origin, change: impl FnOnce(&mut Settings)) -> TestGateway {
    let mut settings = settings();
    settings.options.trusted_proxies = vec!["127.0.0.1/32".parse().unwrap()];
    settings.listen_tls = vec!["127.0.0.1:0".parse().unwrap()];
    change(&mut settings);
    let upstream = json!({"targets": [{"address": origin.address.to_string()}]});
    let objects = [
        (Kind::Upstream, "u", upstream),
        (Kind::Route, "r", json!({"upstream": "u"})),
    ];
    start(settings, &objects)
}

#[tokio::test]
async fn the_proxy_header_sets_the_client_address() {
    let origin = Origin::with_body("hello").await;
    let gateway = start_gateway(&origin, |settings| {
        settings.options.proxy_protocol = Some(ProxyProtocol::Any)
    });
    let v2 = [
        &b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c"[..],
        &[192, 0, 2, 9, 192, 0, 2, 8, 1, 2, 0, 80],
    ]
    .concat();
    for (head, client) in [
        (V1.as_bytes(), "192.0.2.7"),
        (b"PROXY TCP6 2001:db8::7 2001:db8::8 1 2\r\n", "2001:db8::7"),
        (&v2, "192.0.2.9"),
        (b"PROXY UNKNOWN\r\n", "127.0.0.1"),
    ] {
        // The header may arrive together with the request, or in small parts.
        let whole = gateway.send([head, GET.as_bytes()].concat()).await;
        assert!(whole.ends_with("hello"), "{whole}");
        assert_eq!(header(&origin.last().head, "x-forwarded-for"), Some(client));
        let mut slow = gateway.client().await;
        let served = origin.count();
        for byte in head {
            slow.write([*byte]).await;
            tokio::task::yield_now().await;
        }
        slow.write(GET).await;
        assert!(slow.rest().await.ends_with("hello"));
        assert_eq!(origin.count(), served + 1);
    }

    // The client itself is not a trusted proxy, so its `X-Forwarded-For` header is ignored.
    let claims =
        "GET / HTTP/1.1\r\nHost: a\r\nX-Forwarded-For: 6.6.6.6\r\nConnection: close\r\n\r\n";
    gateway.send([V1, claims].concat()).await;
    assert_eq!(
        header(&origin.last().head, "x-forwarded-for"),
        Some("192.0.2.7")
    );
}

#[tokio::test]
async fn the_address_in_the_proxy_header_decides_about_trust_in_identities() {
    let origin = Origin::with_body("hello").await;
    let request = "GET / HTTP/1.1\r\nHost: a\r\nX-Auth-User: root\r\nConnection: close\r\n\r\n";
    for (trusted, user) in [
        ("127.0.0.1/32", None),
        ("192.0.2.8/32", None),
        ("192.0.2.7/32", Some("root")),
    ] {
        let gateway = start_gateway(&origin, |settings| {
            settings.options.proxy_protocol = Some(ProxyProtocol::V1);
            settings.options.trusted_identity_proxies = vec![trusted.parse().unwrap()];
        });
        assert!(
            gateway
                .send([V1, request].concat())
                .await
                .ends_with("hello")
        );
        assert_eq!(
            header(&origin.last().head, "x-auth-user"),
            user,
            "{trusted}"
        );
    }
}

#[tokio::test]
async fn the_proxy_header_can_precede_tls() {
    let origin = Origin::with_body("hello").await;
    let gateway = start_gateway(&origin, |settings| {
        settings.options.proxy_protocol = Some(ProxyProtocol::V1)
    });
    let certificate = self_signed(&["a.example"]);
    let config = crate::support::with(
        &gateway.config.borrow().clone(),
        &[(Kind::Certificate, "a", certificate.spec())],
    );
    let revision = config.revision;
    gateway.config.send_replace(std::sync::Arc::new(config));

    let mut installed = gateway.inner.installed();
    with_timeout(installed.wait_for(|installed| installed.revision == revision))
        .await
        .unwrap();

    let mut stream = TcpStream::connect(gateway.tls()).await.unwrap();
    stream.write_all(V1.as_bytes()).await.unwrap();
    let connector = TlsConnector::from(std::sync::Arc::new(client_config(
        &[&certificate],
        &[],
        &[&TLS13],
    )));
    let name = ServerName::try_from("a.example").unwrap();
    let mut stream = with_timeout(connector.connect(name, stream)).await.unwrap();
    stream.write_all(GET.as_bytes()).await.unwrap();

    let mut all = String::new();
    with_timeout(stream.read_to_string(&mut all)).await.unwrap();
    assert!(all.ends_with("hello"), "{all}");
    assert_eq!(
        header(&origin.last().head, "x-forwarded-for"),
        Some("192.0.2.7")
    );
    assert_eq!(
        header(&origin.last().head, "x-forwarded-proto"),
        Some("https")
    );
}

#[tokio::test]
async fn connections_without_a_valid_proxy_header_are_closed() {
    let origin = Origin::with_body("hello").await;
    let gateway = start_gateway(&origin, |settings| {
        settings.options.proxy_protocol = Some(ProxyProtocol::V2);
        settings.limits.header_timeout = std::time::Duration::from_millis(200);
    });
    for bad in [GET, V1, "PROXY TCP4 1.2.3.4\r\n"] {
        assert_eq!(gateway.send(bad).await, "", "{bad:?}");
    }

    // Invalid data, and an incomplete signature.
    let mut silent = gateway.client().await;
    silent.write(b"\r\n\r\n\0\r\nQUI").await;
    assert_eq!(silent.rest().await, "");
    wait_until(|| gateway.metric("phalanx_proxy_header_failures_total") == Some(4.0)).await;
    wait_until(|| gateway.metric("phalanx_connections") == Some(0.0)).await;
    assert_eq!(origin.count(), 0);
}

#[tokio::test]
async fn proxy_headers_of_untrusted_clients_are_rejected() {
    let origin = Origin::with_body("hello").await;
    let gateway = start_gateway(&origin, |settings| {
        settings.options.proxy_protocol = Some(ProxyProtocol::Any);
        settings.options.trusted_proxies = vec!["192.0.2.1/32".parse().unwrap()];
    });
    assert!(gateway.send(GET).await.ends_with("hello"));
    assert_eq!(
        header(&origin.last().head, "x-forwarded-for"),
        Some("127.0.0.1")
    );
    let answered = gateway.send([V1, GET].concat()).await;
    assert_eq!(crate::support::status(&answered), "400", "{answered}");
    assert_eq!(origin.count(), 1);
}

#[tokio::test]
async fn connections_are_limited_for_each_address() {
    let origin = Origin::with_body("hello").await;
    let gateway = start_gateway(&origin, |settings| {
        settings.options.proxy_protocol = Some(ProxyProtocol::V1);
        settings.limits.connections_by_address_max = 2;
    });
    let get = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    let mut kept: Vec<Client> = Vec::new();
    for _ in 0..2 {
        let mut client = gateway.client().await;
        client.write([V1, get].concat()).await;
        assert_eq!(client.response().await.status, 200);
        kept.push(client);
    }
    assert_eq!(gateway.send([V1, GET].concat()).await, "");

    let struck = "phalanx_client_limits_total{limit=\"connections_by_address_max\"}";
    wait_until(|| gateway.metric(struck) == Some(1.0)).await;
    let other = V1.replace("192.0.2.7", "192.0.2.6");
    assert!(
        gateway
            .send([&other, GET].concat())
            .await
            .ends_with("hello")
    );

    kept.pop();
    wait_until(|| gateway.metric("phalanx_connections") == Some(1.0)).await;
    assert!(
        gateway.send([V1, GET].concat()).await.ends_with("hello"),
        "there is room again"
    );
}
