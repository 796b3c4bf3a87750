//! Uploads of HTTP/2 clients: only END_STREAM completes one, and none harms the other streams of
//! its connection.

use bytes::Bytes;
use tokio::{io::BufReader, net::TcpListener};

use crate::support::{
    Client,
    frame_client::{
        CANCEL, FRAME_BYTES, FrameClient, NO_ERROR, flood_count, reset_frame, start_with_routes,
    },
    frames::{DATA, END_STREAM, frame},
    holding::{EVENT_STREAM, HoldingOrigin, ManualOrigin},
    settings,
    tcp::to,
    with_timeout,
};

/// The ways to break off an upload: a reset with a code, or the end of the connection.
const BREAKS: [Option<u32>; 3] = [Some(NO_ERROR), Some(CANCEL), None];

/// Sends more of the body, and breaks it off in the same write.
async fn break_off(client: &mut FrameClient, stream: u32, code: Option<u32>) {
    let reset = code
        .map(|code| reset_frame(stream, code))
        .unwrap_or_default();
    client
        .write(&[frame(DATA, 0, stream, b"more"), reset].concat())
        .await;
    if code.is_none() {
        client.close().await;
    }
}

#[tokio::test]
async fn an_http1_target_gets_no_last_chunk_of_a_broken_upload() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = start_with_routes(settings(), to(&[listener.local_addr().unwrap()]));
    for code in BREAKS {
        for responds_early in [false, true] {
            let mut client = FrameClient::connect(&gateway).await;
            let stream = client.open("POST", "/").await;
            client.upload(stream, b"half", FRAME_BYTES).await;
            let mut target = Client(BufReader::new(
                with_timeout(listener.accept()).await.unwrap().0,
            ));
            target.head().await;
            target.exact("4\r\nhalf").await;
            if responds_early {
                target.write(EVENT_STREAM).await;
                client
                    .until(|client| client.stream(stream).head.is_some())
                    .await;
            }
            break_off(&mut client, stream, code).await;
            let rest = target.rest().await;
            assert!(!rest.contains('0'), "{code:?}, {responds_early}: {rest:?}");
        }
    }
}

#[tokio::test]
async fn an_http2_target_gets_a_reset_for_a_broken_upload() {
    let mut origin = ManualOrigin::start().await;
    let gateway = start_with_routes(settings(), origin.upstream());
    for code in BREAKS {
        let mut client = FrameClient::connect(&gateway).await;
        let stream = client.open("POST", "/").await;
        client.upload(stream, b"half", FRAME_BYTES).await;
        let mut request = origin.request().await;
        break_off(&mut client, stream, code).await;
        let error = request.read().await.unwrap_err();
        assert!(
            error.is_reset() && error.reason() != Some(h2::Reason::NO_ERROR),
            "{code:?}: {error}"
        );
    }
}

/// Sends data until the gateway no longer enlarges the window of the stream. Returns the number of
/// bytes.
async fn fill_window(client: &mut FrameClient, stream: u32) -> usize {
    let mut sent = 0;
    while client.stream(stream).window > 0 {
        let data = vec![b'x'; client.stream(stream).window];
        client.upload(stream, &data, FRAME_BYTES).await;
        client.sync().await;
        sent += data.len();
    }
    sent
}

#[tokio::test]
async fn blocked_uploads_block_no_other_upload_of_their_connection() {
    // In the second case, all other streams of the connection are blocked.
    for (streams_max, count) in [(128, 8), (4, 3)] {
        let mut origin = ManualOrigin::start().await;
        let mut settings = settings();
        settings.limits.http2.streams_max = streams_max;
        let gateway = start_with_routes(settings, origin.upstream());
        let mut client = FrameClient::connect(&gateway).await;
        let mut blocked = Vec::new();
        for _ in 0..count {
            let stream = client.open("POST", "/").await;
            let request = origin.request().await;
            blocked.push((stream, request, fill_window(&mut client, stream).await));
        }

        let stream = client.open("POST", "/").await;
        let body = vec![b'y'; 1 << 20];
        let mut request = origin.request().await;
        let sending = async {
            client.upload(stream, &body, FRAME_BYTES).await;
            client.end_upload(stream).await;
        };
        let ((), received) = tokio::join!(sending, request.read());
        assert_eq!(received.unwrap().len(), body.len());
        request.respond(Bytes::new());
        assert_eq!(client.ended(stream).await.status(), Some(200));

        for (stream, mut request, sent) in blocked {
            client.end_upload(stream).await;
            assert_eq!(
                request.read().await.unwrap().len(),
                sent,
                "a blocked upload goes on"
            );
            request.respond(Bytes::new());
            assert_eq!(client.ended(stream).await.status(), Some(200));
        }
    }
}

#[tokio::test]
async fn tiny_frames_wait_for_a_blocked_target_and_keep_their_order() {
    let mut origin = ManualOrigin::start().await;
    let gateway = start_with_routes(settings(), origin.upstream());
    let mut client = FrameClient::connect(&gateway).await;
    let stream = client.open("POST", "/").await;
    let mut request = origin.request().await;

    // The body fits into the window of the stream. Its first part blocks the target.
    let body: Vec<u8> = (0..=250_u8).cycle().take(230_000).collect();
    let (first, rest) = body.split_at(130_000);
    client.upload(stream, first, FRAME_BYTES).await;
    client.upload(stream, rest, 10).await;
    client.assert_is_served().await;
    client.end_upload(stream).await;

    let is_unchanged = request.read().await.unwrap() == body;
    assert!(is_unchanged);
    request.respond(Bytes::new());
    assert_eq!(client.ended(stream).await.status(), Some(200));
}

#[tokio::test]
async fn empty_frames_do_not_add_up_over_the_life_of_a_connection() {
    let mut origin = ManualOrigin::start().await;
    let gateway = start_with_routes(settings(), origin.upstream());
    let mut client = FrameClient::connect(&gateway).await;
    // Many requests with a few empty frames, and one request with many.
    for (requests, parts) in [(120, 1), (1, 500)] {
        for _ in 0..requests {
            let stream = client.open("POST", "/").await;
            let part = [
                frame(DATA, 0, stream, b"").repeat(3),
                frame(DATA, 0, stream, b"x"),
            ]
            .concat();
            client
                .write(&[part.repeat(parts), frame(DATA, END_STREAM, stream, b"")].concat())
                .await;
            let mut request = origin.request().await;
            assert_eq!(request.read().await.unwrap(), b"x".repeat(parts));
            request.respond(Bytes::new());
            assert_eq!(client.ended(stream).await.status(), Some(200));
        }
    }
    client.assert_is_served().await;
}

#[tokio::test]
async fn thousands_of_refused_uploads_leave_the_connection_open() {
    let origin = HoldingOrigin::start().await;
    let gateway = start_with_routes(settings(), origin.upstream());
    let mut client = FrameClient::connect(&gateway).await;
    let mut in_flight = Vec::new();
    for _ in 0..20 {
        for stream in client.open_many(100, "POST", "/locked", &[]).await {
            client
                .until(|client| client.stream(stream).reset.is_some())
                .await;
            let refused = client.stream(stream);
            assert_eq!(
                (refused.status(), refused.reset),
                (Some(401), Some(NO_ERROR))
            );
            in_flight.extend(frame(DATA, 0, stream, b"late"));
        }
    }

    // The gateway has forgotten most of these streams when their data arrives.
    client.write(&in_flight).await;
    client.assert_is_served().await;
    assert_eq!((flood_count(&gateway), origin.requests()), (0.0, 0));
}
