//! The memory budget for open HTTP/2 requests (`request_memory`): busy clients are refused, others
//! are served, and all memory is released. `descriptors.rs` tests the budget of file descriptors.

use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use serde_json::Value;

use crate::support::{
    TestGateway,
    frame_client::{
        FRAME_BYTES, FrameClient, INTERNAL_ERROR, REFUSED_STREAM, assert_others_are_served,
        flood_count, limit_count, request_memory, start_with_routes,
    },
    frames::{END_HEADERS, END_STREAM, HEADERS, fields, frame},
    holding::{ManualOrigin, patient_upstream},
    http2::Http2Origin,
    settings, wait_until,
};

const BUDGET: usize = 16 << 20;
/// The default of `http2_streams_max`.
const STREAMS: usize = 128;
const BUSY: &str = "127.0.0.2";
const PROXY: &str = "127.0.0.3";
const MANY: [&str; 6] = [
    "127.0.0.11",
    "127.0.0.12",
    "127.0.0.13",
    "127.0.0.14",
    "127.0.0.15",
    "127.0.0.16",
];

fn start_gateway(upstream: Value) -> TestGateway {
    let mut settings = settings();
    settings.limits.request_memory = BUDGET;
    settings.options.trusted_proxies = vec![PROXY.parse().unwrap()];
    start_with_routes(settings, upstream)
}

async fn gateway_and_origin() -> (TestGateway, Http2Origin) {
    let origin = Http2Origin::start(1_000).await;
    (
        start_gateway(patient_upstream(origin.address, "http2")),
        origin,
    )
}

/// Returns the part of the budget that is charged.
fn used_share(gateway: &TestGateway) -> f64 {
    request_memory(gateway) / BUDGET as f64
}

async fn wait_until_unused(gateway: &TestGateway) {
    wait_until(|| request_memory(gateway) == 0.0).await;
}

/// Fills two connections with requests that get no response. That is too much for one network.
async fn exhaust(
    gateway: &TestGateway,
    origin: &Http2Origin,
    address: &str,
    headers: &[(&str, &str)],
) -> [FrameClient; 2] {
    let mut first = FrameClient::connect_from(gateway, address).await;
    first.open_many(STREAMS, "GET", "/never", headers).await;
    wait_until(|| origin.busy.load(SeqCst) == STREAMS).await;
    let mut second = FrameClient::connect_from(gateway, address).await;
    let streams = second.open_many(STREAMS, "GET", "/never", headers).await;
    second.ended(streams[STREAMS - 1]).await;

    let codes: Vec<_> = streams
        .iter()
        .filter_map(|stream| second.stream(*stream).reset)
        .collect();
    assert!(
        !codes.is_empty() && codes.iter().all(|code| *code == REFUSED_STREAM),
        "{codes:?}"
    );

    wait_until(|| origin.busy.load(SeqCst) == 2 * STREAMS - codes.len()).await;
    assert_eq!(limit_count(gateway, "request_memory"), codes.len() as f64);
    [first, second]
}

#[tokio::test]
async fn a_busy_network_is_refused_until_its_requests_end() {
    let (gateway, origin) = gateway_and_origin().await;
    let clients = exhaust(&gateway, &origin, BUSY, &[]).await;
    assert!(
        (0.1..=0.25).contains(&used_share(&gateway)),
        "{}",
        used_share(&gateway)
    );
    assert_others_are_served(&gateway, "/").await;

    // The only request of a connection needs no budget, as in HTTP/1.1.
    let mut late = FrameClient::connect_from(&gateway, BUSY).await;
    late.assert_is_served().await;
    drop(clients);
    wait_until_unused(&gateway).await;
    assert!(late.gets_two_responses("/").await);
    assert_eq!(flood_count(&gateway), 0.0);
}

#[tokio::test]
async fn a_busy_client_behind_a_trusted_proxy_leaves_room_on_the_same_connection() {
    let (gateway, origin) = gateway_and_origin().await;
    let [first, mut second] = exhaust(
        &gateway,
        &origin,
        PROXY,
        &[("x-forwarded-for", "192.0.2.1")],
    )
    .await;
    let mut statuses = Vec::new();
    for address in ["192.0.2.1", "192.0.2.2", "192.0.2.3"] {
        let streams = second
            .open_many(1, "GET", "/", &[("x-forwarded-for", address)])
            .await;
        statuses.push(second.ended(streams[0]).await.status());
    }

    // In rare cases, an address shares its counter with another one.
    assert!(
        statuses[0].is_none() && statuses.contains(&Some(200)),
        "{statuses:?}"
    );
    drop((first, second));
    wait_until_unused(&gateway).await;
}

#[tokio::test]
async fn large_heads_count_with_their_size() {
    let (gateway, _origin) = gateway_and_origin().await;
    let mut client = FrameClient::connect(&gateway).await;
    // Without the cookies, many more requests fit.
    let cookies = vec![("cookie", "a=1"); 800];
    let streams = client.open_many(50, "GET", "/never", &cookies).await;
    assert_eq!(client.ended(streams[49]).await.reset, Some(REFUSED_STREAM));
    assert_eq!(client.stream(streams[20]).reset, None);
    drop(client);
    wait_until_unused(&gateway).await;
}

#[tokio::test]
async fn trailers_are_charged_and_limited_like_headers() {
    let mut origin = ManualOrigin::start().await;
    let gateway = start_gateway(origin.upstream());
    let mut client = FrameClient::connect(&gateway).await;
    let streams = client.open_many(2, "POST", "/", &[]).await;
    let _requests = [origin.request().await, origin.request().await];
    let value = "x".repeat(120);
    let trailers = |stream: u32, count: usize| {
        let block = fields(&vec![("a", value.as_str()); count]);
        frame(HEADERS, END_HEADERS | END_STREAM, stream, &block)
    };

    let before = request_memory(&gateway);
    client.write(&trailers(streams[1], 100)).await;
    wait_until(|| request_memory(&gateway) > before + 12_000.0).await;

    client.write(&trailers(streams[0], 101)).await;
    assert_eq!(client.ended(streams[0]).await.status(), Some(431));
    drop(client);
    wait_until_unused(&gateway).await;
}

#[tokio::test]
async fn many_networks_that_read_nothing_leave_room_for_others() {
    let (gateway, _origin) = gateway_and_origin().await;
    let mut clients = Vec::new();
    let mut codes = Vec::new();
    for address in MANY {
        let mut client = FrameClient::connect_from(&gateway, address).await;
        client.set_windows(0).await;
        for stream in client.open_many(STREAMS, "GET", "/page", &[]).await {
            client
                .until(|client| {
                    client.stream(stream).head.is_some() || client.stream(stream).reset.is_some()
                })
                .await;
            codes.extend(client.stream(stream).reset);
        }
        clients.push(client);
    }
    assert!(codes.contains(&REFUSED_STREAM), "{codes:?}");
    assert!(
        (0.25..1.0).contains(&used_share(&gateway)),
        "{}",
        used_share(&gateway)
    );
    assert_others_are_served(&gateway, "/").await;
    drop(clients);
    wait_until_unused(&gateway).await;
}

#[tokio::test]
async fn unread_responses_of_an_http2_target_are_charged_and_never_shortened() {
    let mut origin = ManualOrigin::start().await;
    let gateway = start_gateway(origin.upstream());
    let mut clients = Vec::new();
    let mut requests = Vec::new();
    for address in MANY {
        let mut client = FrameClient::connect_from(&gateway, address).await;
        client.set_windows(0).await;
        let streams = client.open_many(20, "GET", "/", &[]).await;
        for _ in &streams {
            requests.push(origin.request().await);
        }
        clients.push((client, streams));
    }
    assert!(used_share(&gateway) < 0.2);

    // Each response fits into the window of its stream. Together they exceed the budget.
    let body = Bytes::from(vec![b'x'; 200_000]);
    for request in requests {
        request.respond(body.clone());
    }
    wait_until(|| used_share(&gateway) > 0.4).await;
    assert_others_are_served(&gateway, "/own").await;
    assert!(used_share(&gateway) < 1.0);

    for (client, streams) in &mut clients {
        client.set_windows(1 << 20).await;
        for stream in streams.iter().copied() {
            let ended = client.ended(stream).await;
            if ended.is_complete {
                assert_eq!(ended.body.len(), body.len());
            } else {
                assert_eq!(ended.reset, Some(INTERNAL_ERROR));
            }
        }
    }
    wait_until_unused(&gateway).await;
}

#[tokio::test]
async fn blocked_uploads_above_the_budget_get_503_and_never_look_complete() {
    let mut origin = ManualOrigin::start().await;
    let gateway = start_gateway(origin.upstream());
    let mut client = FrameClient::connect(&gateway).await;
    let mut uploads = Vec::new();
    for _ in 0..40 {
        let stream = client.open("POST", "/").await;
        uploads.push((stream, origin.request().await));
    }

    // Each body fits into the window of its stream. Together they exceed the share of a network.
    let body = vec![b'x'; 250_000];
    for (stream, _) in &uploads {
        client.upload(*stream, &body, FRAME_BYTES).await;
        client.end_upload(*stream).await;
    }
    client.sync().await;
    assert!(
        (0.1..0.3).contains(&used_share(&gateway)),
        "{}",
        used_share(&gateway)
    );
    assert_others_are_served(&gateway, "/own").await;

    let mut statuses = Vec::new();
    for (stream, mut request) in uploads {
        if let Ok(received) = request.read().await {
            assert_eq!(received.len(), body.len());
            request.respond(Bytes::new());
        }
        statuses.extend(client.ended(stream).await.status());
    }
    wait_until_unused(&gateway).await;
    statuses.sort_unstable();
    statuses.dedup();
    assert_eq!(statuses, [200, 503]);
}
