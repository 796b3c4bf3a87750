//! HTTP/2 requests that their clients cancel: they cost targets nothing, and a new connection does not help a client that
//! cancels too many.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::SeqCst},
};

use crate::support::{
    Client, TestGateway,
    frames::{self, END_HEADERS, END_STREAM, GOAWAY, HEADERS, RST_STREAM, WINDOW_UPDATE, frame, request},
    ok, settings, start_with_upstream, with_timeout,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

/// How a client has a request cancelled.
#[derive(Debug, Clone, Copy)]
enum By {
    /// It cancels the request itself (rapid reset, CVE-2023-44487).
    Reset,
    /// It breaks a rule, so that the gateway cancels the request (MadeYouReset, CVE-2025-8671).
    Fault,
}

impl By {
    fn frame(self, stream: u32) -> Vec<u8> {
        match self {
            // The code is CANCEL (RFC 9113, section 7).
            Self::Reset => frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes()),
            // The window becomes larger than the largest (section 6.9.1).
            Self::Fault => frame(WINDOW_UPDATE, 0, stream, &0x7fff_ffff_u32.to_be_bytes()),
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
                while stream.read_buf(&mut request).await.is_ok_and(|count| count > 0) {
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
        start_with_upstream(settings, serde_json::json!({"targets": [{"address": address.to_string()}]})),
        connections,
    )
}

/// Opens a connection, sends `cancelled` requests that are cancelled at once, and then a normal request. Returns `true` if
/// the normal request is answered, and `false` if the gateway ends the connection.
async fn is_answered_after(gateway: &TestGateway, cancelled: u32, by: By) -> bool {
    let mut io = Client::connect(gateway.inner.address()).await.0.into_inner();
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
    for by in [By::Reset, By::Fault] {
        let (gateway, connections) = start_gateway().await;
        assert!(is_answered_after(&gateway, 40, by).await, "{by:?}");
        // The first cancelled request may have begun to connect.
        assert!(connections.load(SeqCst) <= 2, "{by:?}: {connections:?}");
    }
}

#[tokio::test]
async fn a_new_connection_does_not_reset_the_limit_of_cancelled_requests() {
    let (gateway, _) = start_gateway().await;
    assert!(!is_answered_after(&gateway, 190, By::Reset).await, "a new connection has no new limit");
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
    assert!(is_answered_after(&gateway, 5, By::Reset).await, "and may cancel a few requests");
}
