//! HTTP/2 requests that their clients cancel: they cost targets nothing, only early resets count,
//! and a new connection does not help a client that cancels too many.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use crate::support::{
    Client, TestGateway,
    frame_client::{
        CANCEL, ENHANCE_YOUR_CALM, FrameClient, INTERNAL_ERROR, NO_ERROR, REFUSED_STREAM,
        flood_count, limit_count, reset_frame, start_with_routes,
    },
    frames::{
        self, END_HEADERS, END_STREAM, GOAWAY, HEADERS, PRIORITY, WINDOW_UPDATE, frame, request,
    },
    holding::HoldingOrigin,
    ok, settings, start_with_upstream, wait_until, with_timeout,
};
use gateway_proxy::Settings;
use model::Kind;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

/// The limit of cancelled requests in [`start_strict_gateway`], and a number far above it.
const RESETS_MAX: u32 = 4;
const MANY: usize = 30;

/// How a client has a request cancelled.
#[derive(Debug, Clone, Copy)]
enum By {
    /// It cancels the request itself (rapid reset, CVE-2023-44487).
    Reset,
    /// It breaks a rule, so that the gateway cancels the request (MadeYouReset, CVE-2025-8671).
    Fault,
    /// It breaks a rule that is checked while the frame is decoded.
    InvalidFrame,
}

impl By {
    const ALL: [Self; 3] = [Self::Reset, Self::Fault, Self::InvalidFrame];

    fn frame(self, stream: u32) -> Vec<u8> {
        match self {
            Self::Reset => reset_frame(stream, CANCEL),
            // The window becomes larger than the largest (RFC 9113, section 6.9.1).
            Self::Fault => frame(WINDOW_UPDATE, 0, stream, &0x7fff_ffff_u32.to_be_bytes()),
            // The stream depends on itself (RFC 7540, section 5.3.1).
            Self::InvalidFrame => frame(
                PRIORITY,
                0,
                stream,
                &[&stream.to_be_bytes()[..], &[15]].concat(),
            ),
        }
    }
}

/// A gateway with HTTP/2 on its plain port, and the number of connections that its target has got.
async fn start_gateway() -> (TestGateway, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let connections = Arc::new(AtomicUsize::new(0));
    let counted = connections.clone();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            counted.fetch_add(1, SeqCst);
            tokio::spawn(async move {
                let mut request = Vec::new();
                while stream
                    .read_buf(&mut request)
                    .await
                    .is_ok_and(|count| count > 0)
                {
                    if request.ends_with(b"\r\n\r\n") {
                        request.clear();
                        stream.write_all(ok("hello").as_bytes()).await.unwrap();
                    }
                }
            });
        }
    });

    let mut settings = settings();
    settings.options.http2_plain = true;
    (
        start_with_upstream(
            settings,
            json!({"targets": [{"address": address.to_string()}]}),
        ),
        connections,
    )
}

/// Opens a connection, sends `cancelled` requests that are cancelled at once, and then a normal
/// request. Returns `true` if the normal request is answered, and `false` if the gateway ends the
/// connection.
async fn is_answered_after(gateway: &TestGateway, cancelled: u32, by: By) -> bool {
    let mut io = Client::connect(gateway.inner.address())
        .await
        .0
        .into_inner();
    frames::greet(&mut io).await;

    let get = |stream| frame(HEADERS, END_HEADERS | END_STREAM, stream, &request("GET"));
    let both = |at| [get(2 * at + 1), by.frame(2 * at + 1)].concat();
    let last = 2 * cancelled + 1;
    let all: Vec<u8> = (0..cancelled).flat_map(both).chain(get(last)).collect();
    if io.write_all(&all).await.is_err() {
        return false;
    }
    loop {
        match with_timeout(frames::next(&mut io)).await {
            Some(frame) if frame.kind == HEADERS && frame.stream == last => return true,
            Some(frame) if frame.kind != GOAWAY => {}
            _ => return false,
        }
    }
}

#[tokio::test]
async fn a_request_that_is_cancelled_at_once_costs_the_target_nothing() {
    for by in By::ALL {
        let (gateway, connections) = start_gateway().await;
        assert!(is_answered_after(&gateway, 40, by).await, "{by:?}");
        // The first cancelled request may have begun to connect.
        assert!(connections.load(SeqCst) <= 2, "{by:?}: {connections:?}");
    }
}

#[tokio::test]
async fn a_new_connection_does_not_reset_the_limit_of_cancelled_requests() {
    let (gateway, _) = start_gateway().await;
    // On a busy machine, the gateway may notice the resets too late to count them.
    let mut tries = 0;
    while is_answered_after(&gateway, 190, By::Reset).await {
        tries += 1;
        assert!(tries < 10, "a new connection has the whole limit");
    }
    assert!(is_answered_after(&gateway, 45, By::Reset).await);

    let mut connections = 0;
    while is_answered_after(&gateway, 45, By::Reset).await {
        connections += 1;
        assert!(connections < 500, "the client goes on for ever");
    }
    assert!(
        is_answered_after(&gateway, 0, By::Reset).await,
        "other clients with the same address are served"
    );
    assert!(
        is_answered_after(&gateway, 5, By::Reset).await,
        "and may cancel a few requests"
    );
}

async fn start_strict_gateway(mut settings: Settings) -> (TestGateway, HoldingOrigin) {
    let origin = HoldingOrigin::start().await;
    settings.limits.http2.resets_max = RESETS_MAX;
    (start_with_routes(settings, origin.upstream()), origin)
}

/// Opens many event streams, and waits for the first event of each.
async fn open_event_streams(client: &mut FrameClient) -> Vec<u32> {
    let streams = client.open_many(MANY, "GET", "/events", &[]).await;
    client
        .until(|client| {
            streams
                .iter()
                .all(|stream| client.stream(*stream).body == b"event")
        })
        .await;
    streams
}

#[tokio::test]
async fn requests_that_are_cancelled_during_their_response_do_not_count() {
    let (gateway, origin) = start_strict_gateway(settings()).await;
    let mut client = FrameClient::connect(&gateway).await;
    let streams = open_event_streams(&mut client).await;
    wait_until(|| origin.held() == MANY).await;
    client.cancel(&streams).await;
    wait_until(|| origin.held() == 0).await;
    client.assert_is_served().await;
    assert_eq!(flood_count(&gateway), 0.0);
}

#[tokio::test]
async fn requests_that_are_cancelled_after_a_wait_do_not_count() {
    let (gateway, origin) = start_strict_gateway(settings()).await;
    let mut upstream = origin.upstream();
    upstream["timeout"]["response"] = json!("200ms");
    let route = json!({"match": [{"path": {"exact": "/held/briefly"}}], "upstream": "brief"});
    gateway
        .put(&[
            (Kind::Upstream, "brief", upstream),
            (Kind::Route, "brief", route),
        ])
        .await;

    let mut client = FrameClient::connect(&gateway).await;
    let streams = client.open_many(MANY, "GET", "/held", &[]).await;
    wait_until(|| origin.held() == MANY).await;
    // The timeout of a later request shows that the others have waited long enough.
    let later = client.open("GET", "/held/briefly").await;
    assert_eq!(client.ended(later).await.status(), Some(504));

    client.cancel(&streams).await;
    wait_until(|| origin.held() == 0).await;
    client.assert_is_served().await;
    assert_eq!(flood_count(&gateway), 0.0);
}

#[tokio::test]
async fn responses_that_the_target_breaks_off_do_not_count() {
    let (gateway, origin) = start_strict_gateway(settings()).await;
    let mut client = FrameClient::connect(&gateway).await;
    let streams = open_event_streams(&mut client).await;
    origin.release();
    for stream in streams {
        assert_eq!(client.ended(stream).await.reset, Some(INTERNAL_ERROR));
    }
    client.assert_is_served().await;
    assert_eq!(flood_count(&gateway), 0.0);
}

#[tokio::test]
async fn streams_that_are_reset_after_the_stall_timeout_do_not_count() {
    let mut settings = settings();
    settings.limits.stall_timeout = Duration::from_secs(1);
    let (gateway, _origin) = start_strict_gateway(settings).await;
    let mut client = FrameClient::connect(&gateway).await;
    for stream in client.open_many(MANY, "POST", "/", &[]).await {
        assert!(client.ended(stream).await.reset.is_some());
    }
    client.sync().await;
    assert!(client.goaways.is_empty() && !client.is_closed);
    assert_eq!(flood_count(&gateway), 0.0);
}

/// Sends requests that are cancelled in the same write, until the gateway sends GOAWAY.
async fn flood(client: &mut FrameClient, by: By) {
    let flooding = async {
        while client.goaways.is_empty() && !client.is_closed {
            let heads = client.heads(MANY, "GET", "/own", &[]);
            let pairs: Vec<_> = heads
                .into_iter()
                .flat_map(|(stream, head)| [head, by.frame(stream)])
                .collect();
            client.write(&pairs.concat()).await;
            client.sync().await;
        }
    };
    with_timeout(flooding).await;
}

#[tokio::test]
async fn at_the_limit_new_requests_are_refused_and_the_open_one_finishes() {
    for by in By::ALL {
        let (gateway, origin) = start_strict_gateway(settings()).await;
        let mut client = FrameClient::connect(&gateway).await;
        let held = client.open("GET", "/held").await;
        wait_until(|| origin.held() == 1).await;
        flood(&mut client, by).await;
        assert_eq!(client.goaways, [NO_ERROR], "{by:?}");

        let late = client.open("GET", "/own").await;
        assert_eq!(
            client.ended(late).await.reset,
            Some(REFUSED_STREAM),
            "{by:?}"
        );

        origin.release();
        let response = client.ended(held).await;
        assert_eq!(
            (response.status(), response.body.as_slice()),
            (Some(200), &b"hello"[..]),
            "{by:?}"
        );

        client.until(|client| client.is_closed).await;
        assert_eq!(
            (
                flood_count(&gateway),
                limit_count(&gateway, "http2_resets_max")
            ),
            (1.0, 1.0),
            "{by:?}"
        );
    }
}

#[tokio::test]
async fn a_client_that_follows_the_graceful_shutdown_gets_its_open_response() {
    let (gateway, origin) = start_strict_gateway(settings()).await;
    let mut client = FrameClient::connect(&gateway).await;
    let held = client.open("GET", "/held").await;
    wait_until(|| origin.held() == 1).await;
    flood(&mut client, By::Reset).await;
    // The second GOAWAY names the last stream (RFC 9113, section 6.8).
    client.answer_ping().await;
    client
        .until(|client| client.goaways == [NO_ERROR, NO_ERROR])
        .await;
    origin.release();
    assert_eq!(client.ended(held).await.status(), Some(200));
    client.until(|client| client.is_closed).await;
}

#[tokio::test]
async fn an_attacker_that_ignores_the_graceful_shutdown_is_disconnected() {
    for by in By::ALL {
        let (gateway, _origin) = start_strict_gateway(settings()).await;
        let mut other = FrameClient::connect(&gateway).await;
        let mut attacker = FrameClient::connect(&gateway).await;
        // The attacker neither answers the PING nor closes its side.
        flood(&mut attacker, by).await;
        attacker.until(|client| client.is_closed).await;
        assert_eq!(attacker.goaways.last(), Some(&ENHANCE_YOUR_CALM), "{by:?}");
        wait_until(|| gateway.metric("phalanx_connections") == Some(1.0)).await;
        assert_eq!(flood_count(&gateway), 1.0, "{by:?}");
        other.assert_is_served().await;
    }
}

#[tokio::test]
async fn requests_that_are_cancelled_one_round_trip_later_count_too() {
    let (gateway, _origin) = start_strict_gateway(settings()).await;
    let mut client = FrameClient::connect(&gateway).await;
    // On a busy machine, the resets of many rounds may be too late. One round in time is enough.
    let flooding = async {
        while client.goaways.is_empty() && !client.is_closed {
            let streams = client.open_many(10, "GET", "/held", &[]).await;
            client.sync().await;
            client.cancel(&streams).await;
        }
    };
    with_timeout(flooding).await;
    wait_until(|| flood_count(&gateway) == 1.0).await;
}
