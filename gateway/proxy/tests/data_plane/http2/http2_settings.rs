//! Settings for HTTP/2 as clients and targets see them: windows, frame sizes, streams, and pings.

use std::{collections::BTreeMap, sync::atomic::Ordering::SeqCst, time::Duration};

use crate::support::{
    frames::{
        DATA, END_HEADERS, END_STREAM, Frame, GOAWAY, HEADERS, PING, PREFACE, SETTINGS,
        WINDOW_UPDATE, fields, frame, greet, next, setting,
    },
    http2::Http2Origin,
    settings, start_with_upstream, wait_until, with_timeout,
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

/// RFC 9113, section 6.5.2.
const ENABLE_PUSH: u16 = 2;
const MAX_CONCURRENT_STREAMS: u16 = 3;
const INITIAL_WINDOW_SIZE: u16 = 4;
const MAX_FRAME_SIZE: u16 = 5;
const MAX_HEADER_LIST_SIZE: u16 = 6;
/// The initial window of a connection (section 6.9.2).
const WINDOW_AT_FIRST: u32 = 65_535;

async fn frame_of(io: &mut TcpStream, kind: u8) -> Frame {
    loop {
        let frame = with_timeout(next(io)).await.expect("the connection stands");
        if frame.kind == kind {
            return frame;
        }
    }
}

/// Returns the settings of the gateway, and by how much it enlarges the window of the connection.
async fn read_settings(io: &mut TcpStream) -> (BTreeMap<u16, u32>, u32) {
    let settings = frame_of(io, SETTINGS).await;
    let pairs = settings.payload.chunks(6).map(|pair| {
        let value = pair[2..].try_into().unwrap();
        (
            u16::from_be_bytes([pair[0], pair[1]]),
            u32::from_be_bytes(value),
        )
    });
    let pairs = pairs.collect();
    let update = frame_of(io, WINDOW_UPDATE).await;
    (
        pairs,
        u32::from_be_bytes(update.payload.try_into().unwrap()),
    )
}

fn upstream(address: impl ToString, http2: Value) -> Value {
    json!({
        "targets": [{"address": address.to_string()}],
        "protocol": "http2",
        "http2": http2,
        "retry": {"attempts": 0},
    })
}

#[tokio::test]
async fn clients_get_the_configured_settings() {
    let mut settings = settings();
    settings.options.http2_plain = true;
    settings.limits.http2.streams_max = 7;
    settings.limits.http2.stream_window_bytes = 100_000;
    settings.limits.http2.frame_bytes_max = 20_000;

    let gateway = crate::support::start(settings, &[]);
    let mut client = TcpStream::connect(gateway.inner.address()).await.unwrap();
    client
        .write_all(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat())
        .await
        .unwrap();

    let (settings, more) = read_settings(&mut client).await;
    let of = [MAX_CONCURRENT_STREAMS, INITIAL_WINDOW_SIZE, MAX_FRAME_SIZE].map(|id| settings[&id]);
    assert_eq!(of, [7, 100_000, 20_000]);
    assert_eq!(settings[&MAX_HEADER_LIST_SIZE], 64 << 10);
    assert_eq!(
        more + WINDOW_AT_FIRST,
        7 * 100_000,
        "as much as for all of its streams"
    );
}

#[tokio::test]
async fn the_frame_size_is_limited_as_configured() {
    let origin = crate::support::Origin::with_response(|got| {
        crate::support::ok(&got.body.len().to_string())
    })
    .await;
    let mut settings = settings();
    settings.options.http2_plain = true;
    settings.limits.http2.frame_bytes_max = 20_000;

    let gateway = start_with_upstream(
        settings,
        json!({"targets": [{"address": origin.address.to_string()}]}),
    );
    for (bytes, want) in [(20_000, DATA), (20_001, GOAWAY)] {
        let mut client = TcpStream::connect(gateway.inner.address()).await.unwrap();
        greet(&mut client).await;
        let length = bytes.to_string();
        let head = fields(&[
            (":method", "POST"),
            (":scheme", "http"),
            (":path", "/"),
            (":authority", "a"),
            ("content-length", &length),
        ]);
        client
            .write_all(&frame(HEADERS, END_HEADERS, 1, &head))
            .await
            .unwrap();
        client
            .write_all(&frame(DATA, END_STREAM, 1, &vec![b'x'; bytes]))
            .await
            .unwrap();
        assert!(
            frame_of(&mut client, want)
                .await
                .payload
                .starts_with(if want == DATA { b"20000" } else { b"" })
        );
    }
}

#[tokio::test]
async fn clients_that_do_not_answer_pings_are_disconnected() {
    let mut settings = settings();
    settings.options.http2_plain = true;
    settings.limits.http2.ping_interval = Some(Duration::from_millis(50));
    settings.limits.http2.ping_timeout = Duration::from_secs(2);

    let gateway = crate::support::start(settings, &[]);
    let mut client = TcpStream::connect(gateway.inner.address()).await.unwrap();
    greet(&mut client).await;
    for _ in 0..3 {
        let ping = frame_of(&mut client, PING).await;
        assert_eq!((ping.flags, ping.payload.len()), (0, 8));
        client
            .write_all(&frame(PING, END_STREAM, 0, &ping.payload))
            .await
            .unwrap();
    }

    frame_of(&mut client, PING).await;
    while with_timeout(next(&mut client)).await.is_some() {}
    wait_until(|| gateway.metric("phalanx_connections") == Some(0.0)).await;
}

/// Accepts a connection and reads its preface.
async fn accept(listener: &TcpListener) -> TcpStream {
    let (mut target, _) = with_timeout(listener.accept()).await.unwrap();
    with_timeout(target.read_exact(&mut [0; PREFACE.len()]))
        .await
        .unwrap();
    target
}

#[tokio::test]
async fn targets_get_the_configured_settings() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let http2 = json!({"streams_max": 3, "stream_window": "100KiB", "frame_max": "20KiB"});
    let gateway = start_with_upstream(settings(), upstream(listener.local_addr().unwrap(), http2));
    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let mut target = accept(&listener).await;
    let (settings, more) = read_settings(&mut target).await;
    let of = [INITIAL_WINDOW_SIZE, MAX_FRAME_SIZE].map(|id| settings[&id]);
    assert_eq!(of, [100 << 10, 20 << 10]);
    assert_eq!(settings[&MAX_HEADER_LIST_SIZE], 64 << 10);
    assert_eq!(settings[&ENABLE_PUSH], 0);
    assert_eq!(
        more + WINDOW_AT_FIRST,
        3 * (100 << 10),
        "as much as for all of its streams"
    );
}

#[tokio::test]
async fn a_download_from_a_distant_target_gets_a_larger_window_until_the_next_request() {
    const WINDOW: u32 = 16 << 10;
    const DISTANCE: Duration = Duration::from_millis(150);
    let acknowledgement = frame(SETTINGS, END_STREAM, 0, &[]);
    let data = [b'x'; WINDOW as usize];

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let http2 = json!({"streams_max": 5, "stream_window": "16KiB"});
    let gateway = start_with_upstream(settings(), upstream(listener.local_addr().unwrap(), http2));
    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let mut target = accept(&listener).await;
    target.write_all(&frame(SETTINGS, 0, 0, &[])).await.unwrap();
    frame_of(&mut target, HEADERS).await;
    tokio::time::sleep(DISTANCE).await;
    target.write_all(&acknowledgement).await.unwrap();

    // Each download is larger than the configured window of the connection.
    let length = (8 * WINDOW).to_string();
    let head = fields(&[(":status", "200"), ("content-length", &length)]);
    for stream in [1, 3] {
        let start = [
            frame(HEADERS, END_HEADERS, stream, &head),
            frame(DATA, 0, stream, &data),
        ];
        target.write_all(&start.concat()).await.unwrap();
        let enlarged = next_settings(&mut target).await;
        assert_eq!(enlarged, setting(INITIAL_WINDOW_SIZE, 8 * WINDOW));

        let rest = [
            acknowledgement.clone(),
            frame(DATA, 0, stream, &data).repeat(6),
            frame(DATA, END_STREAM, stream, &data),
        ];
        target.write_all(&rest.concat()).await.unwrap();
        assert_eq!(client.response().await.body.len(), 8 * data.len());

        client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
        let reset = next_settings(&mut target).await;
        assert_eq!(reset, setting(INITIAL_WINDOW_SIZE, WINDOW));
        frame_of(&mut target, HEADERS).await;
        target.write_all(&acknowledgement).await.unwrap();
    }
}

/// Returns the payload of the next SETTINGS frame that is no acknowledgement.
async fn next_settings(io: &mut TcpStream) -> Vec<u8> {
    loop {
        let payload = frame_of(io, SETTINGS).await.payload;
        if !payload.is_empty() {
            return payload;
        }
    }
}

#[tokio::test]
async fn streams_max_limits_the_calls_that_share_a_connection() {
    for (streams_max, connections) in [(2, 5), (5, 2), (100, 1)] {
        let origin = Http2Origin::start(200).await;
        let gateway = start_with_upstream(
            settings(),
            upstream(origin.address, json!({"streams_max": streams_max})),
        );
        let mut clients = Vec::new();
        for _ in 0..10 {
            let mut client = gateway.client().await;
            client
                .write("GET /held HTTP/1.1\r\nHost: a\r\nContent-Type: application/grpc\r\n\r\n")
                .await;
            clients.push(client);
        }
        wait_until(|| origin.busy.load(SeqCst) == 10).await;
        assert_eq!(
            origin.connections.load(SeqCst),
            connections,
            "{streams_max}"
        );

        origin.release.send_replace(true);
        for mut client in clients {
            assert!(client.head().await.starts_with("HTTP/1.1 200"));
        }
    }
}

#[tokio::test]
async fn targets_that_do_not_answer_pings_count_as_failed() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let http2 = json!({"ping_interval": "50ms", "ping_timeout": "2s"});
    let gateway = start_with_upstream(settings(), upstream(listener.local_addr().unwrap(), http2));
    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;

    let mut target = accept(&listener).await;
    target.write_all(&frame(SETTINGS, 0, 0, &[])).await.unwrap();
    frame_of(&mut target, HEADERS).await;
    for _ in 0..3 {
        let ping = frame_of(&mut target, PING).await;
        target
            .write_all(&frame(PING, END_STREAM, 0, &ping.payload))
            .await
            .unwrap();
    }

    // The target no longer answers pings, so the gateway stops waiting for the response.
    assert_eq!(client.response().await.status, 502);
    assert_eq!(gateway.metric("phalanx_upstream_failures_total"), Some(1.0));
    while with_timeout(next(&mut target)).await.is_some() {}
}
