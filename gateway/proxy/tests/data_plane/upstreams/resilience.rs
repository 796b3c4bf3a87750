//! Retries and ejection when targets fail, upgrades, and draining.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use crate::support::{
    Client, Origin, header, ok, settings, start_with_target, start_with_upstream, unused_address,
    wait_until,
};

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
const POST: &str = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello";

fn targets(addresses: &[SocketAddr]) -> Value {
    let targets: Vec<_> = addresses
        .iter()
        .map(|address| json!({"address": address.to_string()}))
        .collect();
    json!({"targets": targets})
}

#[tokio::test]
async fn requests_that_were_not_sent_are_retried_with_any_method() {
    let origin = Origin::with_body("hello").await;
    let gateway = start_with_upstream(settings(), targets(&[unused_address(), origin.address]));
    let mut client = gateway.client().await;
    for request in [GET, POST, GET, POST, GET, POST] {
        client.write(request).await;
        assert_eq!(client.response().await.status, 200);
    }
    assert_eq!(origin.count(), 6);
    assert!(
        origin
            .requests
            .lock()
            .unwrap()
            .iter()
            .all(|got| got.head.starts_with("GET") || got.body == "hello")
    );
}

#[tokio::test]
async fn a_target_of_weight_0_gets_no_retry_either() {
    let origin = Origin::with_body("hello").await;
    let mut upstream = targets(&[unused_address(), origin.address]);
    upstream["targets"][1]["weight"] = json!(0);
    let gateway = start_with_upstream(settings(), upstream);
    let mut client = gateway.client().await;
    client.write(GET).await;
    assert_eq!(client.response().await.status, 502);
    assert_eq!(origin.count(), 0);
}

#[tokio::test]
async fn consecutive_failures_eject_a_target() {
    let origin = Origin::with_body("hello").await;
    let mut upstream = targets(&[unused_address(), origin.address]);
    upstream["health"] = json!({"passive": {"failures": 2, "eject": "1h"}});
    let gateway = start_with_upstream(settings(), upstream);
    let mut client = gateway.client().await;
    for _ in 0..20 {
        client.write(GET).await;
        assert_eq!(client.response().await.status, 200);
    }
    assert_eq!(gateway.metric("phalanx_ejections_total"), Some(1.0));
    assert_eq!(gateway.metric("phalanx_upstream_failures_total"), Some(2.0));
}

#[tokio::test]
async fn if_all_targets_are_ejected_all_are_used() {
    let up = Arc::new(AtomicBool::new(false));
    let with_response = up.clone();
    let origin = Origin::with_response(move |_| {
        if with_response.load(Ordering::Relaxed) {
            ok("back")
        } else {
            "HTTP/1.1 503 X\r\nContent-Length: 0\r\n\r\n".into()
        }
    })
    .await;
    let mut upstream = targets(&[origin.address]);
    upstream["health"] = json!({"passive": {"failures": 1, "eject": "1h"}});

    let gateway = start_with_upstream(settings(), upstream);
    let mut client = gateway.client().await;
    client.write(GET).await;
    assert_eq!(client.response().await.status, 503);

    up.store(true, Ordering::Relaxed);
    client.write(GET).await;
    assert_eq!(client.response().await.body, "back");
}

#[tokio::test]
async fn a_sent_request_is_repeated_only_if_that_is_safe() {
    let breaking = Origin::with_response(|_| String::new()).await;
    let origin = Origin::with_body("hello").await;
    let mut upstream = targets(&[breaking.address, origin.address]);
    upstream["health"] = json!({"passive": {"failures": 0}});

    let gateway = start_with_upstream(settings(), upstream);
    for _ in 0..4 {
        let mut client = gateway.client().await;
        client.write(GET).await;
        assert_eq!(client.response().await.status, 200);
    }

    let mut statuses = Vec::new();
    for _ in 0..4 {
        let mut client = gateway.client().await;
        client.write(POST).await;
        statuses.push(client.response().await.status);
    }
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 200, 502, 502]);

    let posts = |origin: &Origin| {
        origin
            .requests
            .lock()
            .unwrap()
            .iter()
            .filter(|got| got.head.starts_with("POST"))
            .count()
    };
    assert_eq!((posts(&breaking), posts(&origin)), (2, 2));
}

#[tokio::test]
async fn a_closed_idle_connection_fails_no_request() {
    // The target sends one response on each connection, and then closes it without announcing that.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = start_with_target(listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut seen = [0; 4096];
            let _ = stream.read(&mut seen).await;
            let _ = stream.write_all(ok("once").as_bytes()).await;
        }
    });

    let mut client = gateway.client().await;
    for _ in 0..50 {
        client.write(GET).await;
        assert_eq!(client.response().await.status, 200);
    }
    assert_eq!(gateway.metric("phalanx_ejections_total"), Some(0.0));
}

#[tokio::test]
async fn an_unreachable_target_is_502_without_details() {
    let address = unused_address();
    let gateway = start_with_target(address);
    let mut client = gateway.client().await;
    client.write(GET).await;
    let response = client.response().await;
    assert_eq!(response.status, 502);
    assert!(
        !response.body.contains(&address.port().to_string()),
        "{response:?}"
    );
}

#[tokio::test]
async fn a_failure_keeps_the_connection_if_little_of_the_body_is_left() {
    let gateway = start_with_target(unused_address());
    let mut client = gateway.client().await;
    for _ in 0..2 {
        client
            .write("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\n")
            .await;
        let response = client.response().await;
        assert_eq!(
            (response.status, header(&response.head, "connection")),
            (502, None)
        );
        client.write("hello").await;
    }

    let many = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 100000\r\n\r\n";
    let waiting = "POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n";
    for request in [many, waiting] {
        let mut client = gateway.client().await;
        client.write(request).await;
        let response = client.response().await;
        assert_eq!(
            (response.status, header(&response.head, "connection")),
            (502, Some("close"))
        );
    }

    // If the target has received a part of the body, the gateway still reads the rest.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = json!([{"address": listener.local_addr().unwrap().to_string()}]);
    let gateway = start_with_upstream(
        settings(),
        json!({"targets": target, "timeout": {"request": "100ms"}}),
    );
    let mut client = gateway.client().await;
    for _ in 0..2 {
        client
            .write("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhel")
            .await;
        let response = client.response().await;
        assert_eq!(
            (response.status, header(&response.head, "connection")),
            (504, None)
        );
        client.write("lo").await;
    }
}

#[tokio::test]
async fn targets_can_have_host_names() {
    let origin = Origin::at(Ipv4Addr::LOCALHOST, |_| ok("hello")).await;
    let address = format!("localhost:{}", origin.address.port());
    let gateway = start_with_upstream(settings(), json!({"targets": [{"address": address}]}));
    let mut client = gateway.client().await;
    for _ in 0..3 {
        client.write(GET).await;
        // `localhost` has an IPv4 and an IPv6 address, and the origin only listens on the IPv4
        // address.
        assert_eq!(client.response().await.status, 200);
    }
}

const UPGRADE: &str =
    "GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";

/// Starts a target that accepts upgrades and then echoes.
async fn echo_target() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut client = Client(tokio::io::BufReader::new(stream));
                let head = client.head().await;
                assert_eq!(header(&head, "upgrade"), Some("websocket"));
                assert_eq!(header(&head, "connection"), Some("upgrade"));
                client
                    .write(
                        "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\n\
                         Upgrade: websocket\r\n\r\n",
                    )
                    .await;
                let (mut from, mut to) = tokio::io::split(client.0);
                let _ = tokio::io::copy(&mut from, &mut to).await;
            });
        }
    });
    address
}

#[tokio::test]
async fn an_upgrade_becomes_a_tunnel() {
    let gateway = start_with_target(echo_target().await);
    let mut client = gateway.client().await;
    client.write(UPGRADE).await;
    let head = client.head().await;
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    assert_eq!(header(&head, "upgrade"), Some("websocket"));

    for text in [
        "ping",
        "no\nHTTP\r\nat all\r\n\r\n",
        "GET / HTTP/1.1\nX\r\n\r\n",
    ] {
        client.write(text).await;
        client.exact(text).await;
    }
    assert_eq!(gateway.metric("phalanx_tunnels_total"), Some(1.0));
}

#[tokio::test]
async fn after_a_refused_upgrade_the_connection_still_serves_requests() {
    let origin = Origin::with_body("no").await;
    let gateway = start_with_target(origin.address);
    let mut client = gateway.client().await;
    // Data that follows before the 101 is treated as the next request (Pingora CVE-2026-2833).
    client
        .write(format!("{UPGRADE}GET /next HTTP/1.1\r\nHost: a\r\n\r\n"))
        .await;
    assert_eq!(client.response().await.body, "no");
    assert_eq!(client.response().await.body, "no");
    assert!(origin.last().head.starts_with("GET /next"));
}

#[tokio::test]
async fn an_upgrade_needs_its_connection_header() {
    let origin = Origin::with_body("plain").await;
    let gateway = start_with_target(origin.address);
    let mut client = gateway.client().await;
    client
        .write("GET / HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\n\r\n")
        .await;
    assert_eq!(client.response().await.body, "plain");
    assert_eq!(header(&origin.last().head, "upgrade"), None);

    for protocol in ["h2c", "H2C", "HTTP/2.0", "TLS/1.2", "HTTP/2.0, h2c", ""] {
        let upgrade = format!(
            "Connection: upgrade, http2-settings\r\nHTTP2-Settings: AAMAAABk\r\nUpgrade: {protocol}"
        );
        client
            .write(format!("GET / HTTP/1.1\r\nHost: a\r\n{upgrade}\r\n\r\n"))
            .await;
        assert_eq!(client.response().await.body, "plain");
        let got = origin.last().head;
        assert_eq!(
            (header(&got, "upgrade"), header(&got, "http2-settings")),
            (None, None),
            "{protocol}"
        );
    }
}

#[tokio::test]
async fn draining_completes_requests_and_closes_idle_connections() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = start_with_target(listener.local_addr().unwrap());
    let address = gateway.inner.address();
    let mut idle = gateway.client().await;
    let mut busy = gateway.client().await;
    busy.write(GET).await;

    let (mut origin, _) = listener.accept().await.unwrap();
    let mut seen = [0; 4096];
    let _ = origin.read(&mut seen).await.unwrap();
    let draining = tokio::spawn(gateway.inner.drain(Duration::from_secs(60)));
    assert_eq!(idle.rest().await, "");

    crate::support::with_timeout(async {
        while tokio::net::TcpStream::connect(address).await.is_ok() {}
    })
    .await;
    origin.write_all(ok("hello").as_bytes()).await.unwrap();

    let response = busy.response().await;
    assert_eq!(response.body, "hello");
    assert_eq!(header(&response.head, "connection"), Some("close"));
    assert_eq!(busy.rest().await, "");
    crate::support::with_timeout(draining).await.unwrap();
}

#[tokio::test]
async fn draining_closes_the_listener_during_a_flood_of_connections() {
    let gateway = start_with_target(unused_address());
    let address = gateway.inner.address();
    let flood = move || {
        while let Ok(mut stream) = std::net::TcpStream::connect(address) {
            // A request costs the worker more than the client, so the listener's queue stays full.
            let _ = std::io::Write::write_all(&mut stream, GET.as_bytes());
        }
    };
    let clients: Vec<_> = (0..4).map(|_| std::thread::spawn(flood)).collect();
    wait_until(|| gateway.metric("phalanx_connections_total") > Some(500.0)).await;

    gateway.inner.drain(Duration::ZERO).await;
    wait_until(|| clients.iter().all(std::thread::JoinHandle::is_finished)).await;
}

#[tokio::test]
async fn after_the_grace_period_tunnels_and_hanging_requests_are_cut_off() {
    let gateway = start_with_target(echo_target().await);
    let mut client = gateway.client().await;
    client.write(UPGRADE).await;
    client.head().await;
    let draining = tokio::spawn(gateway.inner.drain(Duration::from_millis(200)));
    client.write("still").await;
    client.exact("still").await;
    assert_eq!(client.rest().await, "");
    crate::support::with_timeout(draining).await.unwrap();
}

#[tokio::test]
async fn two_gateways_can_not_use_the_same_address() {
    let gateway = start_with_target(unused_address());
    let mut taken = settings();
    taken.listen.push(gateway.inner.address());
    let (_config, config) = tokio::sync::watch::channel(Default::default());
    let started = gateway_proxy::Gateway::start(
        taken,
        policies_standard::standard(),
        config,
        &gateway_proxy::Registry::new(),
    );
    assert!(matches!(started, Err(gateway_proxy::Error::Listen { .. })));
    wait_until(|| gateway.metric("phalanx_connections ") == Some(0.0)).await;
}
