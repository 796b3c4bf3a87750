//! Targets that are slow to accept a connection: a busy one gets time, and a dead one is avoided.

use std::{net::SocketAddr, time::Duration};

use crate::support::{
    Client, Origin, TestGateway, ok, settings, start_with_upstream,
    tls::{self, Ca, TlsOrigin},
    wait_until, with_timeout,
};
use rustls::version::TLS13;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, BufReader, copy_bidirectional},
    net::{TcpListener, TcpSocket, TcpStream},
};

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
const EJECTIONS: &str = "phalanx_ejections_total";

/// Starts a gateway that prefers the targets in this order, and ejects one after a single failure.
fn start(addresses: &[SocketAddr], mut upstream: Value) -> TestGateway {
    let targets = addresses
        .iter()
        .enumerate()
        .map(|(index, address)| json!({"address": address.to_string(), "priority": index}));
    upstream["targets"] = targets.collect();
    upstream["health"]["passive"] = json!({"failures": 1, "eject": "1h"});
    start_with_upstream(settings(), upstream)
}

fn with_tls() -> Value {
    json!({"tls": {"verify": false}})
}

async fn tls_origin() -> TlsOrigin {
    let mut config = tls::server(&Ca::new(), &["a"], &[&TLS13]);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    TlsOrigin::start(config).await
}

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

async fn accept(listener: &TcpListener) -> TcpStream {
    with_timeout(listener.accept()).await.unwrap().0
}

/// Returns a listener that drops each SYN, and the connection that fills its backlog.
async fn black_hole() -> (TcpListener, TcpStream) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let listener = socket.listen(0).unwrap();
    let filler = TcpStream::connect(listener.local_addr().unwrap()).await;
    (listener, filler.unwrap())
}

async fn send(gateway: &TestGateway) -> Client {
    let mut client = gateway.client().await;
    client.write(GET).await;
    client
}

#[tokio::test]
async fn a_request_keeps_its_place_at_a_busy_target_if_no_other_accepts() {
    let origin = tls_origin().await;
    let (busy, busy_address) = listen().await;
    let (frozen, frozen_address) = listen().await;
    let gateway = start(&[busy_address, frozen_address], with_tls());
    let mut client = send(&gateway).await;
    let mut waiting = accept(&busy).await;

    // The probe shows that `timeout.connect` has passed.
    let _probe = accept(&frozen).await;
    let mut worker = TcpStream::connect(origin.address).await.unwrap();
    tokio::spawn(async move { copy_bidirectional(&mut waiting, &mut worker).await });
    assert_eq!(client.response().await.status, 200);
    assert_eq!(gateway.metric(EJECTIONS), Some(0.0));
}

#[tokio::test]
async fn a_target_without_handshakes_is_left_for_a_healthy_one_and_ejected() {
    let origin = tls_origin().await;
    let (_frozen, frozen_address) = listen().await;
    let gateway = start(&[frozen_address, origin.address], with_tls());
    assert_eq!(send(&gateway).await.response().await.status, 200);
    assert_eq!(gateway.metric(EJECTIONS), Some(1.0));
}

#[tokio::test]
async fn a_target_that_drops_packets_is_left_for_a_healthy_one_and_ejected() {
    let origin = Origin::with_body("healthy").await;
    let (dead, _filler) = black_hole().await;
    let gateway = start(&[dead.local_addr().unwrap(), origin.address], json!({}));
    assert_eq!(send(&gateway).await.response().await.body, "healthy");
    assert_eq!(gateway.metric(EJECTIONS), Some(1.0));
}

#[tokio::test]
async fn a_healthy_target_is_found_behind_many_that_drop_packets() {
    let origin = Origin::with_body("healthy").await;
    let mut holes = Vec::new();
    let mut addresses = Vec::new();
    for _ in 0..4 {
        let (dead, filler) = black_hole().await;
        addresses.push(dead.local_addr().unwrap());
        holes.push((dead, filler));
    }
    addresses.push(origin.address);

    let gateway = start(&addresses, json!({}));
    assert_eq!(send(&gateway).await.response().await.body, "healthy");
    drop(holes);
}

#[tokio::test]
async fn requests_stop_waiting_for_a_target_that_answers_nobody() {
    let (dead, _filler) = black_hole().await;
    let upstream = json!({"retry": {"attempts": 0}});
    let gateway = start(&[dead.local_addr().unwrap()], upstream);
    let _patient = send(&gateway).await;

    for _ in 0..15 {
        let mut client = send(&gateway).await;
        let answered = tokio::time::timeout(Duration::from_secs(3), client.response()).await;
        if let Ok(response) = answered {
            assert_eq!(response.status, 502);
            return;
        }
    }
    panic!("each request still waits for the target");
}

#[tokio::test]
async fn the_last_target_gets_the_response_timeout_once() {
    let (dead, _filler) = black_hole().await;
    let upstream = json!({"timeout": {"response": "1200ms"}});
    let gateway = start(&[dead.local_addr().unwrap()], upstream);
    assert_eq!(send(&gateway).await.response().await.status, 502);
    let attempts = gateway.metric("phalanx_upstream_attempts_total{upstream=\"u\"}");
    assert_eq!(attempts, Some(1.0));
}

#[tokio::test]
async fn a_request_waits_for_a_free_connection_beyond_the_default_connect_timeout() {
    let (listener, address) = listen().await;
    let gateway = start(&[address], json!({"limits": {"connections": 1}}));
    let mut first = send(&gateway).await;
    let mut target = Client(BufReader::new(accept(&listener).await));
    target.head().await;

    let mut second = send(&gateway).await;
    let early = tokio::time::timeout(Duration::from_millis(1_500), second.head()).await;
    assert!(early.is_err(), "{early:?}");
    target.write(ok("one")).await;
    assert_eq!(first.response().await.body, "one");
    target.head().await;
    target.write(ok("two")).await;
    assert_eq!(second.response().await.body, "two");
}

#[tokio::test]
async fn a_health_check_leaves_the_idle_connections_of_requests_open() {
    let (listener, address) = listen().await;
    let check = json!({"http": {"path": "/healthz"}, "interval": "100ms"});
    let gateway = start(&[address], json!({"health": {"active": check}}));
    // Each response names its connection.
    tokio::spawn(async move {
        while let Ok((stream, peer)) = listener.accept().await {
            tokio::spawn(async move {
                let mut target = Client(BufReader::new(stream));
                while matches!(target.0.fill_buf().await, Ok([_, ..])) {
                    target.head().await;
                    target.write(ok(&peer.to_string())).await;
                }
            });
        }
    });

    let connection = send(&gateway).await.response().await.body;
    let checks = || {
        let count = gateway.metric("phalanx_upstream_checks_total{upstream=\"u\"}");
        count.unwrap_or_default()
    };
    let checks_before = checks();
    wait_until(|| checks() >= checks_before + 3.0).await;
    assert_eq!(send(&gateway).await.response().await.body, connection);
}
