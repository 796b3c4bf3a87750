//! Connections to targets: TLS, verification of certificates, and the PROXY protocol.

use std::sync::Arc;

use crate::support::{
    TestGateway, settings, start_with_upstream,
    tls::{self, Ca, TlsOrigin},
    wait_until, with,
};
use model::{Config, Kind};
use rustls::version::{TLS12, TLS13};
use serde_json::{Value, json};
use tokio::{io::AsyncReadExt, net::TcpListener};

const GET: &str = "GET / HTTP/1.1\r\nHost: shop.example\r\n\r\n";
const FAILURES: &str = "phalanx_upstream_connect_failures_total";

fn upstream(address: impl ToString, tls: Value) -> Value {
    json!({"targets": [{"address": address.to_string()}], "tls": tls})
}

async fn origin(ca: &Ca) -> TlsOrigin {
    let mut config = tls::server(ca, &["orders.internal", "shop.example"], &[&TLS13, &TLS12]);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    TlsOrigin::start(config).await
}

async fn status(gateway: &TestGateway) -> u16 {
    let mut client = gateway.client().await;
    client.write(GET).await;
    client.response().await.status
}

/// Installs this upstream, and waits until it is in use.
async fn change(gateway: &TestGateway, upstream: Value) {
    let config: Config = with(&gateway.config.borrow(), &[(Kind::Upstream, "u", upstream)]);
    let revision = config.revision;
    gateway.config.send_replace(Arc::new(config));
    wait_until(|| gateway.inner.installed().borrow().revision == revision).await;
}

#[tokio::test]
async fn the_certificate_of_a_target_is_verified() {
    let ca = Ca::new();
    let origin = origin(&ca).await;
    let right = json!({"ca": ca.pem, "sni": "orders.internal"});
    let gateway = start_with_upstream(settings(), upstream(origin.address, right.clone()));
    assert_eq!(status(&gateway).await, 200);
    assert_eq!(
        origin.tls_connections()[0].sni.as_deref(),
        Some("orders.internal")
    );
    assert_eq!(
        origin.tls_connections()[0].alpn.as_deref(),
        Some("http/1.1")
    );

    // The existing connection belongs to the old CA and must not be reused.
    change(
        &gateway,
        upstream(
            origin.address,
            json!({"ca": Ca::new().pem, "sni": "orders.internal"}),
        ),
    )
    .await;
    assert_eq!(status(&gateway).await, 502, "signed by another");

    change(
        &gateway,
        upstream(
            origin.address,
            json!({"ca": ca.pem, "sni": "other.internal"}),
        ),
    )
    .await;
    assert_eq!(status(&gateway).await, 502, "for another name");

    change(&gateway, upstream(origin.address, json!({"ca": ca.pem}))).await;
    assert_eq!(status(&gateway).await, 502, "not for its address");
    assert!(gateway.metric(&format!("{FAILURES}{{reason=\"target_certificate\"}}")) >= Some(3.0));

    let named = json!({"ca": ca.pem, "name": "orders.internal"});
    for good in [
        right,
        named,
        json!({"verify": false}),
        json!({"verify": false, "sni": "other.internal"}),
    ] {
        change(&gateway, upstream(origin.address, good.clone())).await;
        assert_eq!(status(&gateway).await, 200, "{good}");
    }

    let names: Vec<_> = origin
        .tls_connections()
        .into_iter()
        .map(|seen| seen.sni)
        .collect();
    assert_eq!(
        names[names.len() - 3..],
        [None, None, Some("other.internal".to_owned())]
    );
}

#[tokio::test]
async fn enabling_tls_applies_to_existing_connections() {
    let origin = crate::support::Origin::with_body("hello").await;
    let clear = json!({"targets": [{"address": origin.address.to_string()}]});
    let gateway = start_with_upstream(settings(), clear);
    assert_eq!(status(&gateway).await, 200);
    change(&gateway, upstream(origin.address, json!({"verify": false}))).await;
    assert_eq!(status(&gateway).await, 502);
    assert_eq!(origin.count(), 1);
    assert!(gateway.metric(&format!("{FAILURES}{{reason=\"target_tls\"}}")) >= Some(1.0));
}

#[tokio::test]
async fn old_tls_versions_of_targets_can_be_refused() {
    let ca = Ca::new();
    let origin = TlsOrigin::start(tls::server(&ca, &["orders.internal"], &[&TLS12])).await;
    let mut spec = json!({"ca": ca.pem, "sni": "orders.internal"});
    let gateway = start_with_upstream(settings(), upstream(origin.address, spec.clone()));
    assert_eq!(status(&gateway).await, 200);
    spec["min_version"] = json!("1.3");
    change(&gateway, upstream(origin.address, spec)).await;
    assert_eq!(status(&gateway).await, 502);
}

#[tokio::test]
async fn connections_are_only_reused_for_the_same_server_name() {
    let ca = Ca::new();
    let origin = origin(&ca).await;
    let tls = json!({"ca": ca.pem, "sni_from": "host"});
    let gateway = start_with_upstream(settings(), upstream(origin.address, tls));
    let mut client = gateway.client().await;
    for (host, want) in [
        ("shop.example", 200),
        ("orders.internal:80", 200),
        ("Shop.Example", 200),
        ("orders.internal:80", 200),
        ("other.internal", 502),
    ] {
        client
            .write(format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n"))
            .await;
        assert_eq!(client.response().await.status, want, "{host}");
    }

    let names: Vec<_> = origin
        .tls_connections()
        .into_iter()
        .filter_map(|seen| seen.sni)
        .collect();
    assert_eq!(names, ["shop.example", "orders.internal"]);
}

#[tokio::test]
async fn connections_to_targets_resume_tls_sessions() {
    let ca = Ca::new();
    let origin = origin(&ca).await;
    let gateway = start_with_upstream(
        settings(),
        upstream(
            origin.address,
            json!({"ca": ca.pem, "sni": "orders.internal"}),
        ),
    );
    let mut first = gateway.client().await;
    first
        .write("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\n")
        .await;

    // This request occupies the first connection. Session tickets only arrive with its response.
    wait_until(|| origin.tls_connections().len() == 1).await;
    first.write("x").await;
    assert_eq!(first.response().await.status, 200);
    let mut held = gateway.client().await;
    held.write("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\n")
        .await;
    assert_eq!(status(&gateway).await, 200);
    assert!(origin.tls_connections().last().unwrap().resumed);
}

#[tokio::test]
async fn a_tls_handshake_with_a_target_can_time_out() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut spec = upstream(silent.local_addr().unwrap(), json!({"verify": false}));
    spec["timeout"] = json!({"connect": "100ms"});
    spec["retry"] = json!({"attempts": 0});
    let gateway = start_with_upstream(settings(), spec);
    assert_eq!(status(&gateway).await, 502);
    assert_eq!(
        gateway.metric(&format!("{FAILURES}{{reason=\"connect_timeout\"}}")),
        Some(1.0)
    );
}

/// Starts a target that records the PROXY header of each connection, and then responds to requests.
async fn target_with_proxy_protocol() -> (std::net::SocketAddr, Arc<std::sync::Mutex<Vec<Vec<u8>>>>)
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let proxy_headers = Arc::<std::sync::Mutex<Vec<Vec<u8>>>>::default();
    let recording = proxy_headers.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let recording = recording.clone();
            tokio::spawn(async move {
                let mut client = crate::support::Client(tokio::io::BufReader::new(stream));
                let mut head = client.line().await.into_bytes();
                if head == b"\r\n" {
                    // A header of version 2 has 28 bytes in total.
                    head.resize(28, 0);
                    client.0.read_exact(&mut head[2..]).await.unwrap();
                }
                recording.lock().unwrap().push(head);
                while !client.head().await.is_empty() {
                    client.write(crate::support::ok("hello")).await;
                }
            });
        }
    });
    (address, proxy_headers)
}

#[tokio::test]
async fn targets_can_get_a_proxy_header() {
    let (address, proxy_headers) = target_with_proxy_protocol().await;
    let spec = json!({"targets": [{"address": address.to_string()}], "proxy_protocol": "v1"});
    let gateway = start_with_upstream(settings(), spec);
    let mut first = gateway.client().await;
    let mut second = gateway.client().await;
    let header = |client: &crate::support::Client| {
        let from = client.0.get_ref().local_addr().unwrap();
        let to = client.0.get_ref().peer_addr().unwrap();
        format!(
            "PROXY TCP4 127.0.0.1 127.0.0.1 {} {}\r\n",
            from.port(),
            to.port()
        )
    };
    let want = [header(&first), header(&second)];
    for _ in 0..2 {
        for client in [&mut first, &mut second] {
            client.write(GET).await;
            assert_eq!(client.response().await.status, 200);
        }
    }

    let seen: Vec<_> = proxy_headers
        .lock()
        .unwrap()
        .iter()
        .map(|head| String::from_utf8_lossy(head).into_owned())
        .collect();
    assert_eq!(
        seen, want,
        "one connection for each of the clients', used again for the same"
    );

    change(
        &gateway,
        json!({"targets": [{"address": address.to_string()}], "proxy_protocol": "v2"}),
    )
    .await;
    first.write(GET).await;
    assert_eq!(first.response().await.status, 200);
    let head = proxy_headers.lock().unwrap().last().unwrap().clone();
    assert_eq!(head[..16], *b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c");
    assert_eq!(
        head[24..26],
        first.0.get_ref().local_addr().unwrap().port().to_be_bytes()
    );
}

#[tokio::test]
async fn targets_can_request_a_client_certificate() {
    let ca = Ca::new();
    let clients = Ca::new();
    let origin = TlsOrigin::start(tls::server_for(&ca, &["orders.internal"], &clients)).await;
    let mut spec = json!({"ca": ca.pem, "sni": "orders.internal", "certificate": "us"});
    let upstream = |spec: &Value| (Kind::Upstream, "u", upstream(origin.address, spec.clone()));
    let certificate = |from: &Ca| (Kind::Certificate, "us", from.object(&["gateway.internal"]));
    let put = async |gateway: &TestGateway, objects: &[(Kind, &str, Value)]| {
        let config = with(&gateway.config.borrow(), objects);
        let revision = config.revision;
        gateway.config.send_replace(Arc::new(config));
        wait_until(|| gateway.inner.installed().borrow().revision == revision).await;
    };
    let route = (Kind::Route, "r", json!({"upstream": "u"}));
    let gateway =
        crate::support::start(settings(), &[upstream(&spec), certificate(&clients), route]);
    assert_eq!(status(&gateway).await, 200);

    // A changed certificate applies to all new requests, so connections with the old one are not
    // reused.
    put(&gateway, &[certificate(&ca)]).await;
    assert_eq!(status(&gateway).await, 502);
    put(&gateway, &[certificate(&clients)]).await;
    assert_eq!(status(&gateway).await, 200);

    spec.as_object_mut().unwrap().remove("certificate");
    put(&gateway, &[upstream(&spec)]).await;
    assert_eq!(status(&gateway).await, 502);
}
