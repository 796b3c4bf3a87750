//! Timeouts of exchanges and tunnels in which data flows in only one direction.
//!
//! A second exchange serves as the clock: it begins later and is silent. Once its timeout has
//! expired, the first exchange has outlived the same timeout.

use std::{pin::pin, time::Duration};

use crate::support::{
    Client, TestGateway,
    http2::{DATA, Frames, HEADERS},
    settings, start_with_upstream, wait_until, with_timeout,
};
use futures::FutureExt;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
};

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
const ENDLESS_POST: &str = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000000000\r\n\r\n";
const ENDLESS_OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 1000000000000\r\n\r\n";
/// Longer than any pause of a busy machine.
const LIMIT: Duration = Duration::from_secs(2);
const LIMIT_TEXT: &str = "2s";

struct Test {
    gateway: TestGateway,
    listener: TcpListener,
}

impl Test {
    async fn start(stall_timeout: Duration, mut upstream: Value) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        upstream["targets"] = json!([{"address": listener.local_addr().unwrap().to_string()}]);
        let mut settings = settings();
        settings.limits.stall_timeout = stall_timeout;
        Self {
            gateway: start_with_upstream(settings, upstream),
            listener,
        }
    }

    async fn with_upstream(upstream: Value) -> Self {
        Self::start(Duration::from_secs(60), upstream).await
    }

    /// Forwards the head of a request. Returns the client and the target.
    async fn request(&self, request: &str) -> (Client, Client) {
        let mut client = self.gateway.client().await;
        client.write(request).await;
        let mut target = Client(BufReader::new(
            with_timeout(self.listener.accept()).await.unwrap().0,
        ));
        target.head().await;
        (client, target)
    }

    /// Forwards the heads of a request and of its response. Returns the client and the target.
    async fn exchange(&self, request: &str, response: &str) -> (Client, Client) {
        let (mut client, mut target) = self.request(request).await;
        target.write(response).await;
        assert_eq!(
            client.line().await.trim_end(),
            response.lines().next().unwrap()
        );
        client.head().await;
        (client, target)
    }

    /// Opens a tunnel. Returns the client and the target.
    async fn tunnel(&self) -> (Client, Client) {
        let upgrade = "Connection: upgrade\r\nUpgrade: tcp\r\n\r\n";
        let request = format!("GET / HTTP/1.1\r\nHost: a\r\n{upgrade}");
        self.exchange(
            &request,
            &format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}"),
        )
        .await
    }

    async fn wait_for_stalls(&self, count: f64) {
        let stalls = || {
            self.gateway
                .metric("phalanx_client_limits_total{limit=\"stall_timeout\"}")
        };
        wait_until(|| stalls() == Some(count)).await;
    }
}

/// Repeats `step` until `clock` is ready, and then once more.
async fn repeat_until(clock: impl Future, mut step: impl AsyncFnMut()) {
    let mut clock = pin!(clock);
    while clock.as_mut().now_or_never().is_none() {
        step().await;
        tokio::task::yield_now().await;
    }
    step().await;
}

async fn pass_byte(from: &mut Client, to: &mut Client) {
    from.write("x").await;
    to.exact("x").await;
}

#[tokio::test]
async fn an_upload_resets_the_idle_timeout() {
    let test = Test::with_upstream(json!({"timeout": {"idle": LIMIT_TEXT}})).await;
    let (mut client, mut target) = test.exchange(ENDLESS_POST, ENDLESS_OK).await;
    let (mut silent, _its_target) = test.exchange(ENDLESS_POST, ENDLESS_OK).await;
    repeat_until(silent.rest(), async || {
        pass_byte(&mut client, &mut target).await
    })
    .await;
    pass_byte(&mut target, &mut client).await;
}

#[tokio::test]
async fn an_upload_to_an_http2_target_resets_the_idle_timeout() {
    let test = Test::with_upstream(json!({
        "protocol": "http2",
        "limits": {"connections": 1},
        "timeout": {"idle": LIMIT_TEXT},
    }))
    .await;
    let mut client = test.gateway.client().await;
    let mut silent = test.gateway.client().await;

    // END_HEADERS, and `:status: 200` from the static table of HPACK.
    let flags = 4;
    let ok = [0x88];
    client.write(ENDLESS_POST).await;
    let mut target = with_timeout(Frames::accept(&test.listener)).await;
    let stream = with_timeout(target.request()).await.unwrap();
    target.write(HEADERS, flags, stream, &ok).await;
    client.head().await;
    silent.write(GET).await;

    let other = with_timeout(target.request()).await.unwrap();
    target.write(HEADERS, flags, other, &ok).await;
    let send = async || {
        client.write("x").await;
        while with_timeout(target.read()).await.unwrap() != (DATA, 0, stream) {}
        // WINDOW_UPDATE, for the connection and for the stream.
        for id in [0, stream] {
            target.write(8, 0, id, &1_u32.to_be_bytes()).await;
        }
    };
    repeat_until(silent.rest(), send).await;
    target.write(DATA, 0, stream, b"done").await;
    client.exact("4\r\ndone\r\n").await;
}

#[tokio::test]
async fn a_response_resets_the_stall_timeout_of_the_upload() {
    let test = Test::start(LIMIT, json!({})).await;
    let (mut client, mut target) = test.exchange(ENDLESS_POST, ENDLESS_OK).await;
    let (mut silent, _its_target) = test.exchange(ENDLESS_POST, ENDLESS_OK).await;
    repeat_until(silent.rest(), async || {
        pass_byte(&mut target, &mut client).await
    })
    .await;
    pass_byte(&mut client, &mut target).await;
}

#[tokio::test]
async fn a_target_that_reads_more_slowly_than_the_client_sends_does_not_time_out() {
    let test = Test::with_upstream(json!({"timeout": {"response": LIMIT_TEXT}})).await;
    let (client, mut target) = test.request(ENDLESS_POST).await;
    let (reader, mut writer) = client.0.into_inner().into_split();
    tokio::spawn(async move {
        let block = vec![b'x'; 1 << 16];
        while writer.write_all(&block).await.is_ok() {}
    });

    let mut part = vec![0; 4_096];
    // The gateway checks the time limit at intervals, so one round is not enough.
    for _ in 0..2 {
        let (mut silent, _its_target) = test.request(GET).await;
        let read = async || {
            with_timeout(target.0.read_exact(&mut part)).await.unwrap();
        };
        repeat_until(silent.head(), read).await;
    }
    assert!(
        reader.try_read(&mut part).is_err(),
        "the client has got a response"
    );
}

/// True if the connection ends with a reset.
async fn is_reset(side: &mut Client) -> bool {
    with_timeout(tokio::io::copy(&mut side.0, &mut tokio::io::sink()))
        .await
        .is_err()
}

#[tokio::test]
async fn a_half_closed_tunnel_ends_unless_data_flows() {
    let test = Test::start(LIMIT, json!({})).await;
    let (mut open, mut open_target) = test.tunnel().await;
    let (mut client, mut target) = test.tunnel().await;
    client.0.shutdown().await.unwrap();
    assert_eq!(target.rest().await, "");

    let mut first = test.tunnel().await;
    let mut second = test.tunnel().await;
    first.0.0.shutdown().await.unwrap();
    second.1.0.shutdown().await.unwrap();
    repeat_until(test.wait_for_stalls(2.0), async || {
        pass_byte(&mut target, &mut client).await
    })
    .await;
    assert!(is_reset(&mut first.0).await && is_reset(&mut second.1).await);

    // A tunnel that is only silent has no time limit.
    pass_byte(&mut open, &mut open_target).await;
    drop(target);
    assert!(!is_reset(&mut client).await);
}

#[tokio::test]
async fn a_tunnel_ends_if_one_side_does_not_read() {
    for is_client_sending in [false, true] {
        let test = Test::start(Duration::from_millis(100), json!({})).await;
        let (client, target) = test.tunnel().await;
        let (mut sender, mut receiver) = if is_client_sending {
            (client, target)
        } else {
            (target, client)
        };
        let block = vec![b'x'; 1 << 16];
        with_timeout(async { while sender.0.write_all(&block).await.is_ok() {} }).await;
        test.wait_for_stalls(1.0).await;
        assert!(is_reset(&mut receiver).await, "{is_client_sending}");
    }
}

#[tokio::test]
async fn a_tunnel_passes_a_reset_on() {
    let test = Test::with_upstream(json!({})).await;
    for is_client_failing in [false, true] {
        let (client, target) = test.tunnel().await;
        let (failing, mut other) = if is_client_failing {
            (client, target)
        } else {
            (target, client)
        };
        socket2::SockRef::from(failing.0.get_ref())
            .set_linger(Some(Duration::ZERO))
            .unwrap();
        drop(failing);
        assert!(is_reset(&mut other).await, "{is_client_failing}");
    }
}
