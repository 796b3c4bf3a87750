//! HTTP/2 clients that flood, read slowly or never finish a head. The limits end attacks, and spare
//! ordinary clients.

use std::time::Duration;

use gateway_proxy::Settings;
use model::Kind;
use rustls::version::TLS13;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::client::{client_config, connect, self_signed};
use crate::support::{
    TestGateway,
    frame_client::{
        CANCEL, ENHANCE_YOUR_CALM, FrameClient, PAGE_BYTES, REFUSED_STREAM,
        assert_others_are_served, flood_count, limit_count, reset_frame, start_with_routes,
    },
    frames::{
        CONTINUATION, DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, PROTOCOL_ERROR, SETTINGS,
        frame, request,
    },
    holding::HoldingOrigin,
    settings, wait_until, with_timeout,
};

/// A header that makes a request malformed (RFC 9113, section 8.2.2).
const FORBIDDEN: &[(&str, &str)] = &[("connection", "close")];
/// So many responses to `/page` are more than the buffers of a connection hold.
const PAGES: usize = 400;
/// The delay between two reads of a slow client.
const DRIP: Duration = Duration::from_millis(5);

async fn start_gateway(change: impl FnOnce(&mut Settings)) -> (TestGateway, HoldingOrigin) {
    let origin = HoldingOrigin::start().await;
    let mut settings = settings();
    change(&mut settings);
    (start_with_routes(settings, origin.upstream()), origin)
}

#[tokio::test]
async fn a_thousand_malformed_requests_only_end_their_own_streams() {
    // Behind many pages, the gateway may stop reading until the client reads.
    for pages in [0, PAGES] {
        let (gateway, _origin) =
            start_gateway(|settings| settings.limits.http2.streams_max = 1_000).await;
        let mut client = FrameClient::connect(&gateway).await;
        client.open_many(pages, "GET", "/page", &[]).await;
        for stream in client.open_many(1_000, "GET", "/", FORBIDDEN).await {
            assert_eq!(client.ended(stream).await.reset, Some(PROTOCOL_ERROR));
        }
        client.assert_is_served().await;
    }
}

#[tokio::test]
async fn a_thousand_streams_above_the_limit_are_refused_while_the_open_one_goes_on() {
    let (gateway, origin) = start_gateway(|settings| settings.limits.http2.streams_max = 1).await;
    let mut client = FrameClient::connect(&gateway).await;
    let held = client.open("GET", "/held").await;
    for stream in client.open_many(1_000, "GET", "/", &[]).await {
        assert_eq!(client.ended(stream).await.reset, Some(REFUSED_STREAM));
    }
    origin.release();
    assert_eq!(client.ended(held).await.body, b"hello");
    client.assert_is_served().await;
}

#[tokio::test]
async fn a_flood_of_malformed_requests_ends_the_connection_after_the_open_stream() {
    let (gateway, origin) = start_gateway(|_| {}).await;
    let mut client = FrameClient::connect(&gateway).await;
    let held = client.open("GET", "/held").await;
    client.open_many(2_000, "GET", "/", FORBIDDEN).await;
    client.until(|client| !client.goaways.is_empty()).await;
    assert_eq!(flood_count(&gateway), 1.0);
    origin.release();
    assert_eq!(client.ended(held).await.body, b"hello");
    client.until(|client| client.is_closed).await;
}

#[tokio::test]
async fn a_connection_ends_gracefully_after_a_thousand_responses_with_unwritten_data() {
    let (gateway, origin) = start_gateway(|_| {}).await;
    let mut client = FrameClient::connect(&gateway).await;
    client.set_windows(0).await;
    let held = client.open("GET", "/held").await;
    for _ in 0..10 {
        let streams = client.open_many(100, "GET", "/own", &[]).await;
        client
            .until(|client| {
                streams
                    .iter()
                    .all(|stream| client.stream(*stream).head.is_some())
            })
            .await;
        let resets: Vec<_> = streams
            .iter()
            .flat_map(|stream| reset_frame(*stream, CANCEL))
            .collect();
        client.write(&resets).await;
    }

    client.until(|client| !client.goaways.is_empty()).await;
    origin.release();
    client.enlarge_window(held, 100).await;
    assert_eq!(client.ended(held).await.body, b"hello");
    assert_eq!(flood_count(&gateway), 0.0);
}

#[tokio::test]
async fn a_client_that_never_reads_is_not_read_without_bound() {
    let (gateway, origin) = start_gateway(|settings| {
        settings.limits.http2.streams_max = 1_000;
        settings.limits.stall_timeout = Duration::from_secs(3);
    })
    .await;
    let mut client = FrameClient::connect(&gateway).await;

    // The pages block the gateway's writes. Then it would have to queue a reset for each malformed
    // request.
    let mut heads = client.heads(PAGES, "GET", "/page", &[]);
    heads.extend(client.heads(10_000, "GET", "/", FORBIDDEN));
    heads.extend(client.heads(1, "GET", "/", &[]));
    let heads: Vec<_> = heads.into_iter().map(|(_, head)| head).collect();
    client.write(&heads.concat()).await;
    wait_until(|| gateway.metric("phalanx_connections") == Some(0.0)).await;
    assert_eq!(
        origin.requests(),
        0,
        "the gateway has read the last request"
    );
}

#[tokio::test]
async fn a_flood_of_empty_frames_ends_only_its_own_connection() {
    let (gateway, _origin) = start_gateway(|_| {}).await;
    // The flood is counted when the client closes its side. On a busy machine, that may be too
    // late.
    let flooding = async {
        while flood_count(&gateway) == 0.0 {
            let mut client = FrameClient::connect(&gateway).await;
            let stream = client.open("POST", "/held").await;
            while !client.is_closed {
                client
                    .write(&frame(DATA, 0, stream, b"").repeat(2_000))
                    .await;
                client.sync().await;
            }
            assert_eq!(client.goaways, [ENHANCE_YOUR_CALM]);
            client.close().await;
            wait_until(|| gateway.metric("phalanx_connections") == Some(0.0)).await;
        }
    };
    with_timeout(flooding).await;
    assert_others_are_served(&gateway, "/").await;
}

/// Takes ten bytes of a response now and then, until the stream `watched` is reset.
async fn read_slowly(client: &mut FrameClient, stream: u32, watched: u32) {
    while client.stream(watched).reset.is_none() {
        assert!(!client.stream(stream).is_complete, "the reset never came");
        client.enlarge_window(stream, 10).await;
        client.sync().await;
        tokio::time::sleep(DRIP).await;
    }
}

#[tokio::test]
async fn a_client_that_reads_slowly_but_steadily_outlasts_the_stall_timeout() {
    let (gateway, _origin) =
        start_gateway(|settings| settings.limits.stall_timeout = Duration::from_secs(1)).await;
    // On a busy machine, the client itself may stall.
    let reading = async {
        loop {
            let mut client = FrameClient::connect(&gateway).await;
            client.set_windows(0).await;
            // Each page is one chunk. The reset of the second stream shows that the timeout has
            // passed.
            let streams = client.open_many(2, "GET", "/page", &[]).await;
            let steady = streams[0];
            let stalled = streams[1];
            read_slowly(&mut client, steady, stalled).await;
            client.enlarge_window(steady, 1 << 20).await;
            if client.ended(steady).await.is_complete {
                return client.stream(steady).body.len();
            }
        }
    };
    assert_eq!(with_timeout(reading).await, PAGE_BYTES);
}

#[tokio::test]
async fn a_stream_that_is_read_below_the_minimum_rate_is_reset() {
    let (gateway, _origin) = start_gateway(|settings| {
        settings.limits.stall_timeout = Duration::from_secs(1);
        settings.limits.client_rate_min = 1 << 30;
    })
    .await;
    // On a busy machine, the client may exceed the other limit.
    let reading = async {
        while limit_count(&gateway, "client_rate_min") == 0.0 {
            let mut client = FrameClient::connect(&gateway).await;
            client.set_windows(0).await;
            let stream = client.open("GET", "/page").await;
            read_slowly(&mut client, stream, stream).await;
            assert!(!client.stream(stream).is_complete && client.goaways.is_empty());
        }
    };
    with_timeout(reading).await;
}

#[tokio::test]
async fn an_unfinished_preface_or_head_ends_after_the_header_timeout() {
    let (gateway, _origin) = start_gateway(|settings| {
        settings.listen_tls = vec!["127.0.0.1:0".parse().unwrap()];
        settings.limits.header_timeout = Duration::from_millis(200);
    })
    .await;
    let certificate = self_signed(&["a.example"]);
    gateway
        .put(&[(Kind::Certificate, "c", certificate.spec())])
        .await;

    let greeted = |rest: &[u8]| [PREFACE, &frame(SETTINGS, 0, 0, &[]), rest].concat();
    let whole = frame(HEADERS, END_HEADERS | END_STREAM, 1, &request("GET"));
    let unfinished = frame(HEADERS, END_STREAM, 3, &request("GET"));
    let cases = [
        ("no preface", Vec::new()),
        ("a part of the preface", PREFACE[..10].to_vec()),
        ("no settings", PREFACE.to_vec()),
        ("a part of a frame's header", greeted(&whole[..3])),
        ("a part of a frame", greeted(&whole[..20])),
        ("no END_HEADERS", greeted(&unfinished)),
        (
            "no last CONTINUATION",
            greeted(&[unfinished.clone(), frame(CONTINUATION, 0, 3, &[])].concat()),
        ),
        (
            "a later request",
            greeted(&[whole.clone(), unfinished.clone()].concat()),
        ),
    ];
    let mut clients = Vec::new();
    for (case, bytes) in cases {
        let config = client_config(&[&certificate], &["h2"], &[&TLS13]);
        let mut client = connect(gateway.tls(), "a.example", config).await.unwrap();
        // On a busy machine, the timeout may have passed already.
        let _ = client.write_all(&bytes).await;
        let _ = client.flush().await;
        clients.push((case, client));
    }

    for (case, client) in &mut clients {
        let mut received = Vec::new();
        // The other timeouts are longer than this.
        let ended =
            tokio::time::timeout(Duration::from_secs(20), client.read_to_end(&mut received)).await;
        assert!(ended.is_ok(), "{case}");
    }
    wait_until(|| limit_count(&gateway, "header_timeout") == clients.len() as f64).await;
}
