//! Forwarding of bytes on TCP routes, and how connections end.

use std::time::Duration;

use crate::support::{
    start,
    tcp::{Target, Tcp, exact, install, open, put, rest, to, with_listener},
    wait_until, with_timeout,
};
use model::{Change, Kind, Name, Op};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

#[tokio::test]
async fn targets_can_send_first_and_half_closes_are_forwarded() {
    let target = Target::start("220 hello\r\n", true).await;
    let gateway = start(
        with_listener(|_| {}),
        &[
            (Kind::Upstream, "u", to(&[target.address])),
            (
                Kind::TcpRoute,
                "r",
                json!({"listeners": ["one", "two"], "upstream": "u"}),
            ),
        ],
    );
    for listener in ["one", "two"] {
        let mut stream = open(gateway.tcp(listener)).await;
        exact(&mut stream, "220 hello\r\n").await;
        stream.write_all(b"MAIL").await.unwrap();
        exact(&mut stream, "MAIL").await;
        // Only the client has closed its side, so the target can still send.
        stream.shutdown().await.unwrap();
        assert_eq!(rest(&mut stream).await, (b"bye".to_vec(), true));
    }

    wait_until(|| gateway.ended_connections("closed") == 2.0).await;
    assert_eq!(
        gateway.metric("phalanx_tcp_bytes_total{direction=\"out\"}"),
        Some(2.0 * (11 + 4 + 3) as f64)
    );

    // The other way round: the target closes its side and can still receive.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    put(
        &gateway,
        &[(Kind::Upstream, "u", to(&[listener.local_addr().unwrap()]))],
    )
    .await;

    let mut client = open(gateway.tcp("one")).await;
    let (mut accepted, _) = with_timeout(listener.accept()).await.unwrap();
    accepted.write_all(b"all").await.unwrap();
    accepted.shutdown().await.unwrap();
    assert_eq!(rest(&mut client).await, (b"all".to_vec(), true));

    client.write_all(b"thanks").await.unwrap();
    client.shutdown().await.unwrap();
    assert_eq!(rest(&mut accepted).await, (b"thanks".to_vec(), true));
    wait_until(|| gateway.ended_connections("closed") == 3.0).await;
}

#[tokio::test]
async fn idle_connections_are_closed_if_configured() {
    let target = Target::start("", true).await;
    let route = |idle: &str| json!({"listeners": ["one"], "upstream": "u", "idle_timeout": idle});
    let gateway = start(
        with_listener(|_| {}),
        &[
            (Kind::Upstream, "u", to(&[target.address])),
            (Kind::TcpRoute, "r", route("200ms")),
        ],
    );
    rest(&mut open(gateway.tcp("one")).await).await;
    wait_until(|| gateway.ended_connections("idle") == 1.0).await;
    put(&gateway, &[(Kind::TcpRoute, "r", route("0s"))]).await;

    let mut kept = open(gateway.tcp("one")).await;
    kept.write_all(b"here").await.unwrap();
    exact(&mut kept, "here").await;
    put(&gateway, &[(Kind::TcpRoute, "r", route("200ms"))]).await;
    rest(&mut open(gateway.tcp("one")).await).await;
    kept.write_all(b"still").await.unwrap();
    exact(&mut kept, "still").await;
    wait_until(|| gateway.ended_connections("idle") == 2.0).await;
}

#[tokio::test]
async fn resets_are_forwarded_as_resets() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = start(
        with_listener(|_| {}),
        &[
            (Kind::Upstream, "u", to(&[listener.local_addr().unwrap()])),
            (
                Kind::TcpRoute,
                "r",
                json!({"listeners": ["one"], "upstream": "u"}),
            ),
        ],
    );
    let mut client = open(gateway.tcp("one")).await;
    let (mut target, _) = with_timeout(listener.accept()).await.unwrap();
    target.write_all(b"half of").await.unwrap();
    exact(&mut client, "half of").await;
    socket2::SockRef::from(&target)
        .set_linger(Some(Duration::ZERO))
        .unwrap();
    drop(target);
    assert_eq!(rest(&mut client).await, (Vec::new(), false));

    wait_until(|| gateway.ended_connections("target_reset") == 1.0).await;
    let client = open(gateway.tcp("one")).await;
    let (mut target, _) = with_timeout(listener.accept()).await.unwrap();
    socket2::SockRef::from(&client)
        .set_linger(Some(Duration::ZERO))
        .unwrap();
    drop(client);
    assert_eq!(rest(&mut target).await, (Vec::new(), false));
    wait_until(|| gateway.ended_connections("client_reset") == 1.0).await;
}

#[tokio::test]
async fn a_slow_receiver_slows_down_the_sender_without_data_loss() {
    static PIECE: [u8; 64 * 1024] = [7; 64 * 1024];
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = start(
        with_listener(|_| {}),
        &[
            (Kind::Upstream, "u", to(&[listener.local_addr().unwrap()])),
            (
                Kind::TcpRoute,
                "r",
                json!({"listeners": ["one"], "upstream": "u"}),
            ),
        ],
    );
    for client_sends in [true, false] {
        let client = open(gateway.tcp("one")).await;
        let (target, _) = with_timeout(listener.accept()).await.unwrap();
        let (mut from, mut to) = if client_sends {
            (client, target)
        } else {
            (target, client)
        };

        // The sender writes until all buffers are full: sockets hold some megabytes, and the
        // gateway very little.
        let mut sent = 0;
        while let Ok(written) =
            tokio::time::timeout(Duration::from_millis(500), from.write(&PIECE)).await
        {
            sent += written.unwrap();
            assert!(sent < 64 << 20, "there is no end to it");
        }

        let sending = tokio::spawn(async move { from.shutdown().await.map(|()| from) });
        let mut got = 0;
        let mut buffer = vec![0; 1 << 20];
        loop {
            match with_timeout(to.read(&mut buffer)).await.unwrap() {
                0 => break,
                count => got += count,
            }
        }
        assert_eq!(got, sent, "client sends: {client_sends}");
        drop(sending.await.unwrap());
    }
}

#[tokio::test]
async fn connections_survive_the_deletion_of_their_route_and_upstream() {
    let old = Target::start("old", true).await;
    let new = Target::start("new", true).await;
    let route = json!({"listeners": ["one"], "upstream": "u"});
    let gateway = start(
        with_listener(|_| {}),
        &[
            (Kind::Upstream, "u", to(&[old.address])),
            (Kind::TcpRoute, "r", route),
        ],
    );
    let mut kept = open(gateway.tcp("one")).await;
    exact(&mut kept, "old").await;
    put(&gateway, &[(Kind::Upstream, "u", to(&[new.address]))]).await;
    exact(&mut open(gateway.tcp("one")).await, "new").await;

    let mut config = gateway.config.borrow().as_ref().clone();
    let gone = |kind, name: &str| Op::Delete {
        kind,
        name: Name::new(name).unwrap(),
    };
    let ops = vec![gone(Kind::TcpRoute, "r"), gone(Kind::Upstream, "u")];
    config.apply(&Change {
        base: config.revision,
        ops,
    });
    install(&gateway, config).await;
    assert_eq!(rest(&mut open(gateway.tcp("one")).await).await.0, b"");

    kept.write_all(b"still here").await.unwrap();
    exact(&mut kept, "still here").await;
    kept.shutdown().await.unwrap();
    assert_eq!(rest(&mut kept).await, (b"bye".to_vec(), true));
}

#[tokio::test]
async fn a_drain_waits_for_connections_and_cuts_off_the_remaining_ones() {
    let target = Target::start("hi", true).await;
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("access.log");
    let settings = with_listener(|settings| {
        let to = gateway_proxy::Destination::File(log.clone());
        settings.access_log = Some(gateway_proxy::AccessLog { to, json: true });
    });
    let gateway = start(
        settings,
        &[
            (Kind::Upstream, "u", to(&[target.address])),
            (
                Kind::TcpRoute,
                "r",
                json!({"listeners": ["one"], "upstream": "u"}),
            ),
        ],
    );
    let address = gateway.tcp("one");
    let mut ending = open(address).await;
    let mut staying = open(address).await;
    exact(&mut ending, "hi").await;
    exact(&mut staying, "hi").await;

    let draining = tokio::spawn(gateway.inner.drain(Duration::from_secs(2)));
    wait_until(|| std::net::TcpStream::connect(address).is_err()).await;
    for stream in [&mut ending, &mut staying] {
        stream.write_all(b"on").await.unwrap();
        exact(stream, "on").await;
    }
    ending.shutdown().await.unwrap();
    assert_eq!(rest(&mut ending).await, (b"bye".to_vec(), true));
    assert_eq!(
        rest(&mut staying).await,
        (Vec::new(), false),
        "it has not ended, it was cut"
    );

    with_timeout(draining).await.unwrap();
    let lines = std::fs::read_to_string(log).unwrap();
    let lines: Vec<Value> = lines
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let ends = lines.iter().map(|line| {
        (
            line["end"].as_str().unwrap(),
            line["bytes_out"].as_u64().unwrap(),
        )
    });
    assert!(ends.clone().any(|end| end == ("closed", 7)), "{lines:?}");
    assert!(ends.clone().any(|end| end == ("cut", 4)), "{lines:?}");
    assert_eq!(lines[0]["tcp_route"], "r");
    assert_eq!(lines[0]["target"], target.address.to_string());
}
