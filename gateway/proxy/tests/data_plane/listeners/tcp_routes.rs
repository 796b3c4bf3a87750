//! How TCP routes select connections and targets.

use std::{net::SocketAddr, time::Duration};

use crate::client::{client_config_with_pem, connect, self_signed};
use crate::support::{
    Origin, start,
    tcp::{NO_SUCH_NAME, Target, Tcp, client_hello, exact, open, put, rest, to, with_listener},
    tls, unused_address, wait_until, with_timeout,
};
use model::Kind;
use rustls::version::{TLS12, TLS13};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Sends a GET request for this host over TLS, and returns the response or the error.
async fn get(address: SocketAddr, host: &str, pem: &[String]) -> std::io::Result<String> {
    let mut stream = connect(address, host, client_config_with_pem(pem, &["http/1.1"])).await?;
    let request = format!("GET /x HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    // Some servers close the connection without a TLS alert.
    let _ = with_timeout(stream.read_to_string(&mut response)).await;
    Ok(response)
}

#[tokio::test]
async fn the_tls_listener_forwards_some_hosts_and_terminates_tls_for_the_rest() {
    let ca = tls::Ca::new();
    let own = self_signed(&["www.example", "db.example", "x.www.example"]);
    let behind = tls::TlsOrigin::start(tls::server(
        &ca,
        &["db.example", "a.b.pool"],
        &[&TLS13, &TLS12],
    ))
    .await;
    let plain = Origin::with_body("ended").await;
    let gateway = start(
        with_listener(|_| {}),
        &[
            (Kind::Upstream, "db", to(&[behind.address])),
            (Kind::Upstream, "web", to(&[plain.address])),
            (Kind::Route, "r", json!({"upstream": "web"})),
            (
                Kind::TcpRoute,
                "db",
                json!({"hosts": ["db.example", "*.pool", "*.example"], "upstream": "db"}),
            ),
            (Kind::Certificate, "own", own.spec()),
        ],
    );
    let trusted = [ca.pem.clone(), own.certified_key.cert.pem()];
    for host in ["db.example", "a.b.pool"] {
        let response = get(gateway.tls(), host, &trusted).await.unwrap();
        assert!(response.contains("GET /x"), "{host}: {response}");
    }
    assert_eq!(
        behind
            .tls_connections()
            .iter()
            .map(|seen| seen.sni.as_deref())
            .collect::<Vec<_>>(),
        [Some("db.example"), Some("a.b.pool")]
    );

    // There is a certificate for exactly this host, while the route only has a wildcard. The
    // certificate wins.
    for host in ["www.example", "x.www.example"] {
        let response = get(gateway.tls(), host, &trusted).await.unwrap();
        assert!(response.ends_with("ended"), "{host}: {response}");
    }
    assert!(get(gateway.tls(), "nobody.org", &trusted).await.is_err());

    wait_until(|| gateway.metric("phalanx_tls_no_certificate_total") == Some(1.0)).await;
    assert_eq!(gateway.metric("phalanx_tls_handshakes_total"), Some(2.0));
    wait_until(|| gateway.ended_connections("closed") == 2.0).await;
    assert_eq!(gateway.metric("phalanx_tcp_connections"), Some(0.0));
    assert_eq!(
        gateway.metric("phalanx_tcp_route_connections_total{tcp_route=\"db\"}"),
        Some(2.0)
    );

    let garbage = "GET / HTTP/1.1\r\n\r\n";
    let mut stream = open(gateway.tls()).await;
    stream.write_all(garbage.as_bytes()).await.unwrap();
    rest(&mut stream).await;
    wait_until(|| gateway.metric("phalanx_tls_handshake_failures_total") == Some(1.0)).await;
}

#[tokio::test]
async fn a_tls_listener_without_certificates_closes_the_connections_that_no_route_takes() {
    let target = Target::start("", false).await;
    let gateway = start(
        with_listener(|_| {}),
        &[
            (Kind::Upstream, "db", to(&[target.address])),
            (
                Kind::TcpRoute,
                "db",
                json!({"hosts": ["db.example"], "upstream": "db"}),
            ),
        ],
    );
    let mut stream = open(gateway.tls()).await;
    stream.write_all(&client_hello("nobody.org")).await.unwrap();
    assert!(rest(&mut stream).await.0.is_empty());
    wait_until(|| gateway.metric("phalanx_tls_no_certificate_total") == Some(1.0)).await;
}

#[tokio::test]
async fn hosts_without_a_certificate_use_the_catch_all_route() {
    let ca = tls::Ca::new();
    let own = self_signed(&["www.example"]);
    let behind = tls::TlsOrigin::start(tls::server(&ca, &["any.org"], &[&TLS13])).await;
    let gateway = start(
        with_listener(|_| {}),
        &[
            (Kind::Upstream, "u", to(&[behind.address])),
            (
                Kind::Route,
                "r",
                json!({"respond": {"status": 200, "body": "ended"}}),
            ),
            (
                Kind::TcpRoute,
                "rest",
                json!({"listeners": ["proxy-tls"], "upstream": "u"}),
            ),
            (Kind::Certificate, "own", own.spec()),
        ],
    );
    let trusted = [ca.pem.clone(), own.certified_key.cert.pem()];
    assert!(
        get(gateway.tls(), "any.org", &trusted)
            .await
            .unwrap()
            .contains("GET /x")
    );
    assert!(
        get(gateway.tls(), "www.example", &trusted)
            .await
            .unwrap()
            .ends_with("ended")
    );
}

#[tokio::test]
async fn the_client_hello_is_forwarded_unchanged() {
    let named = Target::start("", false).await;
    let any = Target::start("", false).await;
    let gateway = start(
        with_listener(|_| {}),
        &[
            (Kind::Upstream, "named", to(&[named.address])),
            (Kind::Upstream, "any", to(&[any.address])),
            (
                Kind::TcpRoute,
                "named",
                json!({"listeners": ["one"], "hosts": ["*.example"], "upstream": "named"}),
            ),
            (
                Kind::TcpRoute,
                "any",
                json!({"listeners": ["one"], "upstream": "any"}),
            ),
        ],
    );
    let whole = client_hello("db.example");
    let records: Vec<u8> = whole[5..]
        .chunks(50)
        .flat_map(|part| [&[22, 3, 1, 0, u8::try_from(part.len()).unwrap()][..], part].concat())
        .collect();
    let mut sent = Vec::new();
    for bytes in [whole, records] {
        let bytes = [&bytes[..], b"and what follows"].concat();
        for piece in [1, 100, bytes.len()] {
            let mut stream = open(gateway.tcp("one")).await;
            stream.set_nodelay(true).unwrap();
            for piece in bytes.chunks(piece) {
                stream.write_all(piece).await.unwrap();
                tokio::task::yield_now().await;
            }
            stream.shutdown().await.unwrap();
            assert_eq!(rest(&mut stream).await, (b"bye".to_vec(), true));
            sent.push(bytes.clone());
        }
    }
    assert_eq!(named.received(), sent);

    // A ClientHello without a host, one with another host, and a connection without TLS.
    let others = [
        client_hello("192.0.2.1"),
        client_hello("db.org"),
        b"GET / HTTP/1.0\r\n\r\n".to_vec(),
    ];
    for bytes in &others {
        let mut stream = open(gateway.tcp("one")).await;
        stream.write_all(bytes).await.unwrap();
        stream.shutdown().await.unwrap();
        assert_eq!(rest(&mut stream).await, (b"bye".to_vec(), true));
    }
    assert_eq!(any.received(), others);

    let bytes: usize = sent.iter().chain(&others).map(Vec::len).sum();
    assert_eq!(
        gateway.metric("phalanx_tcp_bytes_total{direction=\"in\"}"),
        Some(bytes as f64)
    );
}

#[tokio::test]
async fn unknown_hosts_get_a_tls_alert() {
    let target = Target::start("", false).await;
    let settings =
        with_listener(|settings| settings.limits.handshake_timeout = Duration::from_millis(300));
    let gateway = start(
        settings,
        &[
            (Kind::Upstream, "u", to(&[target.address])),
            (
                Kind::TcpRoute,
                "r",
                json!({"listeners": ["one"], "hosts": ["db.example"], "upstream": "u"}),
            ),
        ],
    );
    for host in ["other.example", "192.0.2.1"] {
        let mut stream = open(gateway.tcp("one")).await;
        stream.write_all(&client_hello(host)).await.unwrap();
        assert_eq!(
            rest(&mut stream).await,
            (NO_SUCH_NAME.to_vec(), true),
            "{host}"
        );
    }

    wait_until(|| gateway.ended_connections("no_route") == 2.0).await;
    // Data that is not TLS, and an invalid ClientHello. Only the latter gets a TLS alert.
    let mut stream = open(gateway.tcp("one")).await;
    stream.write_all(b"*1\r\n$4\r\nPING\r\n").await.unwrap();
    assert_eq!(rest(&mut stream).await.0, b"");

    let mut stream = open(gateway.tcp("one")).await;
    stream
        .write_all(b"\x16\x03\x01\0\x05\x01\0\0\x01\0")
        .await
        .unwrap();
    assert_eq!(rest(&mut stream).await.0.first(), Some(&21));

    wait_until(|| gateway.ended_connections("bad_hello") == 2.0).await;
    // Clients that send slowly, send nothing, or disconnect.
    let mut slow = open(gateway.tcp("one")).await;
    slow.write_all(&client_hello("db.example")[..20])
        .await
        .unwrap();

    let mut silent = open(gateway.tcp("one")).await;
    assert_eq!(
        (rest(&mut slow).await.0, rest(&mut silent).await.0),
        (Vec::new(), Vec::new())
    );

    wait_until(|| gateway.ended_connections("hello_timeout") == 2.0).await;
    assert_eq!(
        gateway.metric("phalanx_client_limits_total{limit=\"handshake_timeout\"}"),
        Some(2.0)
    );

    drop(open(gateway.tcp("one")).await);
    wait_until(|| gateway.ended_connections("gone") == 1.0).await;
    // The other listener has no route.
    let mut stream = open(gateway.tcp("two")).await;
    assert_eq!(rest(&mut stream).await.0, b"");

    wait_until(|| {
        gateway.ended_connections("no_route") == 3.0
            && gateway.metric("phalanx_connections") == Some(0.0)
    })
    .await;
    assert!(target.received().is_empty());
}

#[tokio::test]
async fn unreachable_targets_are_skipped_and_ejected() {
    let target = Target::start("hi", false).await;
    let mut upstream = to(&[unused_address(), target.address]);
    upstream["health"] = json!({"passive": {"failures": 1}});
    let gateway = start(
        with_listener(|_| {}),
        &[
            (Kind::Upstream, "u", upstream),
            (
                Kind::TcpRoute,
                "r",
                json!({"listeners": ["one"], "upstream": "u"}),
            ),
        ],
    );
    for _ in 0..6 {
        exact(&mut open(gateway.tcp("one")).await, "hi").await;
    }
    assert_eq!(gateway.metric("phalanx_retries_total"), Some(1.0));
    assert_eq!(
        gateway.metric("phalanx_upstream_ejections_total{upstream=\"u\"}"),
        Some(1.0)
    );

    // If no target accepts the connection, the gateway closes the client's.
    put(&gateway, &[(Kind::Upstream, "u", to(&[unused_address()]))]).await;
    assert_eq!(rest(&mut open(gateway.tcp("one")).await).await.0, b"");
    wait_until(|| gateway.ended_connections("unconnected") == 1.0).await;
    assert_eq!(gateway.metric("phalanx_retries_total"), Some(1.0 + 2.0));

    // Without `connect` in `retry.on`, it makes only one attempt.
    let mut upstream = to(&[unused_address()]);
    upstream["retry"] = json!({"on": ["reset"]});
    put(&gateway, &[(Kind::Upstream, "u", upstream)]).await;
    assert_eq!(rest(&mut open(gateway.tcp("one")).await).await.0, b"");
    assert_eq!(gateway.metric("phalanx_retries_total"), Some(1.0 + 2.0));
}

#[tokio::test]
async fn routes_and_upstreams_limit_their_connections() {
    let target = Target::start("hi", true).await;
    let mut narrow = to(&[target.address]);
    narrow["limits"] = json!({"connections": 1, "pending": 0});
    let gateway = start(
        with_listener(|_| {}),
        &[
            (Kind::Upstream, "wide", to(&[target.address])),
            (Kind::Upstream, "narrow", narrow),
            (
                Kind::TcpRoute,
                "one",
                json!({"listeners": ["one"], "upstream": "wide", "connections_max": 2}),
            ),
            (
                Kind::TcpRoute,
                "two",
                json!({"listeners": ["two"], "upstream": "narrow"}),
            ),
        ],
    );
    for (listener, max, how) in [("one", 2, "limited"), ("two", 1, "overflow")] {
        let mut kept = Vec::new();
        for _ in 0..max {
            let mut stream = open(gateway.tcp(listener)).await;
            exact(&mut stream, "hi").await;
            kept.push(stream);
        }
        assert_eq!(rest(&mut open(gateway.tcp(listener)).await).await.0, b"");
        wait_until(|| gateway.ended_connections(how) == 1.0).await;
        let gauge = format!("phalanx_tcp_route_connections{{tcp_route=\"{listener}\"}}");
        assert_eq!(gateway.metric(&gauge), Some(f64::from(max)));
        drop(kept.pop());
        wait_until(|| gateway.metric(&gauge) == Some(f64::from(max - 1))).await;
        exact(&mut open(gateway.tcp(listener)).await, "hi").await;
    }
    assert_eq!(
        gateway.metric("phalanx_upstream_overflows_total{upstream=\"narrow\"}"),
        Some(1.0)
    );
}

#[tokio::test]
async fn targets_get_the_client_address_and_each_client_keeps_its_target() {
    let targets = [
        Target::start("", false).await,
        Target::start("", false).await,
    ];
    let mut upstream = to(&[targets[0].address, targets[1].address]);
    upstream["proxy_protocol"] = json!("v1");
    upstream["balance"] = json!({"maglev": {"by": "address"}});

    let gateway = start(
        with_listener(|_| {}),
        &[
            (Kind::Upstream, "u", upstream),
            (
                Kind::TcpRoute,
                "r",
                json!({"listeners": ["one"], "hosts": ["db.example"], "upstream": "u"}),
            ),
        ],
    );
    let client_hello = client_hello("db.example");
    let mut wanted = Vec::new();
    for _ in 0..6 {
        let mut stream = open(gateway.tcp("one")).await;
        let from = stream.local_addr().unwrap().port();
        let to = gateway.tcp("one").port();
        stream.write_all(&client_hello).await.unwrap();
        stream.shutdown().await.unwrap();
        assert_eq!(rest(&mut stream).await.0, b"bye");
        let announced = format!("PROXY TCP4 127.0.0.1 127.0.0.1 {from} {to}\r\n");
        wanted.push([announced.as_bytes(), &client_hello].concat());
    }

    let got = targets.each_ref().map(Target::received);
    assert!(
        got.contains(&wanted) && got.contains(&Vec::new()),
        "all went to one of the two"
    );

    // The PROXY header of the gateway is not counted.
    let bytes = (6 * client_hello.len()) as f64;
    assert_eq!(
        gateway.metric("phalanx_tcp_route_bytes_total{tcp_route=\"r\",direction=\"in\"}"),
        Some(bytes)
    );
}
