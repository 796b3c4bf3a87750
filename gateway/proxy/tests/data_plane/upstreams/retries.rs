//! Retries: which requests are resent, after which failures, and how often.

use crate::support::{
    Client, Origin, ReceivedResponse, TestGateway, header,
    http2::{DATA, Frames, HEADERS, RST_STREAM},
    ok, settings, start_with_upstream, unused_address, wait_until, with_timeout,
};
use serde_json::{Value, json};
use tokio::{io::BufReader, net::TcpListener};

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
const POST: &str = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello";
const CHUNKED: &str = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\
                       Trailer: X-Sum\r\n\r\n5\r\nhello\r\n0\r\nX-Sum: 7\r\n\r\n";

async fn with_body(head: &'static str) -> Origin {
    Origin::with_response(move |_| format!("HTTP/1.1 {head}\r\nContent-Length: 4\r\n\r\nbusy"))
        .await
}

/// Starts a gateway with these targets, and without ejection.
fn start_with_targets(origins: &[&Origin], fields: Value) -> TestGateway {
    let targets: Vec<_> = origins
        .iter()
        .map(|one| json!({"address": one.address.to_string()}))
        .collect();
    let mut upstream = json!({"targets": targets, "health": {"passive": {"failures": 0}}});
    upstream
        .as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    start_with_upstream(settings(), upstream)
}

async fn ask(gateway: &TestGateway, request: &str) -> ReceivedResponse {
    let mut client = gateway.client().await;
    client.write(request).await;
    client.response().await
}

fn bodies(origin: &Origin) -> Vec<String> {
    origin
        .requests
        .lock()
        .unwrap()
        .iter()
        .map(|got| got.body.clone())
        .collect()
}

#[tokio::test]
async fn a_status_is_retried_if_configured() {
    let busy = with_body("503 X").await;
    let good = Origin::with_body("hello").await;
    let by_default = start_with_targets(&[&busy, &good], json!({}));
    let mut statuses = [
        ask(&by_default, GET).await.status,
        ask(&by_default, GET).await.status,
    ];
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 503]);

    let named = start_with_targets(&[&busy, &good], json!({"retry": {"on": ["503"]}}));
    for _ in 0..4 {
        assert_eq!(ask(&named, GET).await.status, 200);
    }

    let count = |what: &str| named.metric(&format!("phalanx_upstream_{what}")).unwrap();
    let retries = count("retries_total{upstream=\"u\",reason=\"status\"}");
    assert!(retries >= 1.0);
    assert_eq!(count("requests_total{upstream=\"u\"}"), 4.0);
    assert_eq!(count("attempts_total{upstream=\"u\"}"), 4.0 + retries);
}

#[tokio::test]
async fn the_last_response_is_forwarded_and_connections_are_reused() {
    let busy = with_body("503 X").await;
    let gateway = start_with_targets(&[&busy], json!({"retry": {"attempts": 3, "on": ["5xx"]}}));
    for requests in 1..=3 {
        let response = ask(&gateway, GET).await;
        assert_eq!((response.status, response.body.as_str()), (503, "busy"));
        assert_eq!(busy.count(), requests * 4);
    }
    assert_eq!(
        gateway.metric("phalanx_upstream_connections_total"),
        Some(1.0)
    );
}

#[tokio::test]
async fn non_idempotent_methods_are_only_retried_if_configured() {
    let busy = with_body("503 X").await;
    let all = json!(["connect", "reset", "timeout", "5xx", "gateway_error", 503]);
    let by_default = start_with_targets(
        &[&busy],
        json!({"retry": {"on": all, "body_bytes_max": 1000}}),
    );
    assert_eq!(ask(&by_default, POST).await.status, 503);
    assert_eq!(
        ask(&by_default, &POST.replace("POST", "PATCH"))
            .await
            .status,
        503
    );
    assert_eq!(busy.count(), 2);

    let enabled = start_with_targets(
        &[&busy],
        json!({"retry": {"on": all, "methods": ["POST"], "attempts": 1}}),
    );
    assert_eq!(ask(&enabled, POST).await.status, 503);
    assert_eq!(busy.count(), 4);
    assert_eq!(ask(&enabled, GET).await.status, 503);
    assert_eq!(
        busy.count(),
        5,
        "GET is not among the methods that are named"
    );
}

#[tokio::test]
async fn a_saved_body_is_resent_completely() {
    let busy = with_body("503 X").await;
    let kept = json!({"on": ["503"], "methods": ["POST"], "body_bytes_max": 64, "attempts": 2});
    let gateway = start_with_targets(&[&busy], json!({"retry": kept}));
    assert_eq!(ask(&gateway, POST).await.status, 503);
    assert_eq!(bodies(&busy), ["hello"; 3]);
    assert_eq!(ask(&gateway, CHUNKED).await.status, 503);
    assert_eq!(
        bodies(&busy)[3..],
        ["5\r\nhello\r\n0\r\nx-sum: 7\r\n\r\n"; 3]
    );

    // Bodies that are too long to be saved, with and without a Content-Length.
    let long = "x".repeat(65);
    let with_length = format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 65\r\n\r\n{long}");
    let without_length = CHUNKED.replace("5\r\nhello", &format!("41\r\n{long}"));
    assert_eq!(ask(&gateway, &with_length).await.status, 503);
    assert_eq!(ask(&gateway, &without_length).await.status, 503);
    assert_eq!(busy.count(), 8);
}

#[tokio::test]
async fn requests_with_an_unsaved_body_are_not_retried() {
    let breaking = Origin::with_response(|_| String::new()).await;
    let put = POST.replace("POST", "PUT");
    let not_kept = start_with_targets(&[&breaking], json!({}));
    assert_eq!(ask(&not_kept, &put).await.status, 502);
    assert_eq!(breaking.count(), 1);
    let kept = start_with_targets(&[&breaking], json!({"retry": {"body_bytes_max": 64}}));
    assert_eq!(ask(&kept, &put).await.status, 502);
    assert_eq!(bodies(&breaking), ["hello"; 4]);
}

#[tokio::test]
async fn a_timeout_is_retried_if_configured() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let good = Origin::with_body("hello").await;
    let addresses =
        [silent.local_addr().unwrap(), good.address].map(|to| json!({"address": to.to_string()}));
    for timeout in [json!({"attempt": "100ms"}), json!({"response": "100ms"})] {
        let upstream =
            json!({"targets": addresses, "retry": {"on": ["timeout"]}, "timeout": timeout});
        let gateway = start_with_upstream(settings(), upstream);
        for _ in 0..4 {
            assert_eq!(ask(&gateway, GET).await.body, "hello");
        }
        let retries = "phalanx_upstream_retries_total{upstream=\"u\",reason=\"timeout\"}";
        assert!(gateway.metric(retries) >= Some(1.0));
    }

    let untold = start_with_upstream(
        settings(),
        json!({"targets": addresses, "timeout": {"attempt": "100ms"}}),
    );
    let mut statuses = [
        ask(&untold, GET).await.status,
        ask(&untold, GET).await.status,
    ];
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 504]);
}

#[tokio::test]
async fn the_retry_budget_limits_retries() {
    let busy = with_body("503 X").await;
    let budget = json!({"percent": 20, "min_per_s": 0});
    let gateway = start_with_targets(
        &[&busy],
        json!({"retry": {"on": ["503"], "attempts": 5, "budget": budget}}),
    );
    let mut client = gateway.client().await;
    for _ in 0..100 {
        client.write(GET).await;
        assert_eq!(client.response().await.status, 503);
    }
    assert!((110..=120).contains(&busy.count()), "{}", busy.count());

    let refused = gateway
        .metric("phalanx_upstream_retries_refused_total{upstream=\"u\"}")
        .unwrap();
    assert!(refused >= 80.0, "{refused}");
}

#[tokio::test]
async fn retry_after_prevents_retries() {
    let busy = with_body("503 X\r\nRetry-After: 3600").await;
    let gateway = start_with_targets(&[&busy], json!({"retry": {"on": ["503"]}}));
    assert_eq!(ask(&gateway, GET).await.status, 503);
    assert_eq!(busy.count(), 1);
    // `Retry-After` only applies to the target that sends it.
    let good = Origin::with_response(|_| ok("hello")).await;
    let gateway = start_with_targets(&[&busy, &good], json!({"retry": {"on": ["503"]}}));
    for _ in 0..2 {
        assert_eq!(ask(&gateway, GET).await.status, 200);
    }
}

#[tokio::test]
async fn requests_that_were_not_sent_try_all_targets_within_the_attempts() {
    let unused_address = unused_address();
    let good = Origin::with_body("hello").await;
    let none = json!({"percent": 0, "min_per_s": 0});
    let targets =
        json!([{"address": unused_address.to_string()}, {"address": good.address.to_string()}]);
    let upstream = json!({"targets": targets, "retry": {"attempts": 1, "budget": none},
        "health": {"passive": {"failures": 0}}});
    let gateway = start_with_upstream(settings(), upstream);
    for _ in 0..4 {
        assert_eq!(ask(&gateway, POST).await.status, 200);
    }
    assert_eq!(
        gateway.metric("phalanx_upstream_retries_refused_total{upstream=\"u\"}"),
        Some(0.0)
    );
}

fn attempts(gateway: &TestGateway) -> Option<f64> {
    gateway.metric("phalanx_upstream_attempts_total{upstream=\"u\"}")
}

#[tokio::test]
async fn a_request_that_the_target_has_processed_is_not_sent_again() {
    let origin = Origin::with_response(|request| match request.head.split(' ').nth(1) {
        Some("/close") => String::new(),
        Some("/invalid") => "HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n".to_owned(),
        Some("/error") => "HTTP/1.1 500 X\r\nGrpc-Status: 14\r\nContent-Length: 0\r\n\r\n".into(),
        _ => ok(""),
    })
    .await;
    let retry = json!({"on": ["connect", "reset", "5xx"], "body_bytes_max": 64});
    let gateway = start_with_targets(&[&origin], json!({"retry": retry}));
    let post = POST.replace(" / ", " /close ");
    let call = post.replace("Host: a", "Host: a\r\nContent-Type: application/grpc");
    let failed_call = call.replace("/close", "/error");

    for request in [post, call, failed_call, GET.replace(" / ", " /invalid ")] {
        // The second request uses the idle connection of the first one.
        let before = origin.count();
        ask(&gateway, GET).await;
        ask(&gateway, &request).await;
        assert_eq!(origin.count(), before + 2, "{request}");
    }
}

#[tokio::test]
async fn refused_connections_are_retried_as_often_as_configured() {
    let targets = json!([{"address": unused_address().to_string()}]);
    for (retry, expected) in [
        (json!({"attempts": 3, "backoff": {"base": "0s"}}), 4.0),
        (json!({"on": ["reset"]}), 1.0),
    ] {
        let gateway = start_with_upstream(settings(), json!({"targets": targets, "retry": retry}));
        assert_eq!(ask(&gateway, POST).await.status, 502);
        assert_eq!(attempts(&gateway), Some(expected), "{retry}");
    }
}

#[tokio::test]
async fn a_retry_waits_for_retry_after_unless_the_total_timeout_comes_first() {
    let busy = with_body("503 X\r\nRetry-After: 30").await;
    let retry = json!({"on": ["503"], "backoff": {"base": "0s", "max": "1m"}});
    let hurried = json!({"retry": retry, "timeout": {"request": "10s"}});
    let gateway = start_with_targets(&[&busy], hurried);
    assert_eq!(ask(&gateway, GET).await.status, 503);
    assert_eq!(busy.count(), 1);

    let gateway = start_with_targets(&[&busy], json!({"retry": retry}));
    let mut waiting = gateway.client().await;
    waiting.write(GET).await;
    let retries = "phalanx_upstream_retries_total{upstream=\"u\",reason=\"status\"}";
    wait_until(|| gateway.metric(retries) >= Some(1.0)).await;
    // A later request, which is not retried, ends before the first one has its next attempt.
    assert_eq!(ask(&gateway, POST).await.status, 503);
    assert_eq!(attempts(&gateway), Some(2.0));
}

/// Accepts a connection, and reads the head of its first request.
async fn accept(listener: &TcpListener) -> Client {
    let (stream, _) = with_timeout(listener.accept()).await.unwrap();
    let mut connection = Client(BufReader::new(stream));
    connection.head().await;
    connection
}

#[tokio::test]
async fn after_a_broken_connection_retries_avoid_the_idle_connections_of_its_target() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = json!({"address": listener.local_addr().unwrap().to_string()});
    let gateway = start_with_upstream(settings(), json!({"targets": [target]}));
    let mut client = gateway.client().await;
    let mut other = gateway.client().await;
    client.write(GET).await;
    let mut one = accept(&listener).await;
    other.write(GET).await;
    let mut two = accept(&listener).await;
    one.write(ok("")).await;
    two.write(ok("")).await;
    client.response().await;
    other.response().await;

    client.write(GET).await;
    let uses_one = tokio::select! {
        _ = one.head() => true,
        _ = two.head() => false,
    };
    let (used, _idle) = if uses_one { (one, two) } else { (two, one) };
    drop(used);
    drop(accept(&listener).await);
    accept(&listener).await.write(ok("third")).await;
    assert_eq!(client.response().await.body, "third");
}

/// Starts a gateway with this `retry`, and an HTTP/2 target whose frames the test writes.
async fn start_with_http2_target(retry: Value) -> (TestGateway, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = json!({"address": listener.local_addr().unwrap().to_string()});
    let upstream = json!({"targets": [target], "protocol": "http2", "retry": retry});
    (start_with_upstream(settings(), upstream), listener)
}

/// Waits for a request, and reads this many bytes of its body. Returns its stream.
async fn read_request(frames: &mut Frames, length: usize) -> u32 {
    let stream = with_timeout(frames.request()).await.unwrap();
    if length > 0 {
        // WINDOW_UPDATE, for the connection and for the stream.
        for id in [0, stream] {
            frames.write(8, 0, id, &1_000_000_u32.to_be_bytes()).await;
        }
    }
    let mut bytes = 0;
    while bytes < length {
        let (kind, _, length) = with_timeout(frames.frame()).await.unwrap();
        bytes += if kind == DATA { length } else { 0 };
    }
    stream
}

#[tokio::test]
async fn a_reset_stream_is_not_resent_unless_that_is_safe() {
    const INTERNAL_ERROR: u8 = 2;
    const REFUSED_STREAM: u8 = 7;
    const CANCEL: u8 = 8;
    let grpc = "Content-Type: application/grpc\r\n";
    let large_head = format!("X-Large: {}\r\n", "a".repeat(9_000));

    for (method, headers, length, has_head, code) in [
        ("POST", "", 5, false, INTERNAL_ERROR),
        ("POST", "", 0, false, CANCEL),
        ("POST", "", 64 * 1024 + 1, false, REFUSED_STREAM),
        ("POST", grpc, 5, false, INTERNAL_ERROR),
        ("POST", grpc, 5, true, INTERNAL_ERROR),
        ("GET", large_head.as_str(), 0, false, INTERNAL_ERROR),
    ] {
        let (gateway, listener) = start_with_http2_target(json!({"on": ["reset", 503]})).await;
        let body = "x".repeat(length);
        let request = format!(
            "{method} / HTTP/1.1\r\nHost: a\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
        );
        let serving = async {
            let mut frames = with_timeout(Frames::accept(&listener)).await;
            let stream = read_request(&mut frames, length).await;
            if has_head {
                // END_HEADERS, and `:status: 200`.
                frames.write(HEADERS, 4, stream, &[0x88]).await;
            }
            frames.write(RST_STREAM, 0, stream, &[0, 0, 0, code]).await;
            frames
        };
        let (_response, _frames) = tokio::join!(ask(&gateway, &request), serving);
        assert_eq!(attempts(&gateway), Some(1.0), "{method} {length} {code}");
    }
}

#[tokio::test]
async fn a_refused_call_is_resent_with_its_body() {
    let retry = json!({"on": ["reset", 503], "attempts": 1});
    let (gateway, listener) = start_with_http2_target(retry).await;
    let mut client = gateway.client().await;
    client
        .write(POST.replace("Host: a", "Host: a\r\nContent-Type: application/grpc"))
        .await;

    let mut frames = with_timeout(Frames::accept(&listener)).await;
    let stream = read_request(&mut frames, 5).await;
    // The error code is REFUSED_STREAM.
    frames.write(RST_STREAM, 0, stream, &[0, 0, 0, 7]).await;
    let stream = read_request(&mut frames, 5).await;
    frames.ok(stream).await;
    assert!(client.head().await.starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn a_refusal_counts_as_an_attempt_only_on_a_connection_that_was_not_idle() {
    // The error codes are REFUSED_STREAM and HTTP_1_1_REQUIRED.
    for code in [7, 13] {
        let (gateway, listener) = start_with_http2_target(json!({"attempts": 1})).await;
        let mut client = gateway.client().await;
        client.write(GET).await;
        let mut frames = with_timeout(Frames::accept(&listener)).await;
        for _ in 0..2 {
            let stream = read_request(&mut frames, 0).await;
            frames.write(RST_STREAM, 0, stream, &[0, 0, 0, code]).await;
        }
        assert_eq!(client.response().await.status, 502, "{code}");

        // The connection is idle now, so the request has one attempt more.
        client.write(GET).await;
        for _ in 0..2 {
            let stream = read_request(&mut frames, 0).await;
            frames.write(RST_STREAM, 0, stream, &[0, 0, 0, code]).await;
        }
        let stream = read_request(&mut frames, 0).await;
        frames.ok(stream).await;
        assert!(client.head().await.starts_with("HTTP/1.1 200"), "{code}");
    }
}

#[tokio::test]
async fn a_request_with_a_sticky_cookie_is_retried_at_another_target() {
    let failing = Origin::with_response(|request| {
        if header(&request.head, "x-fail").is_some() {
            String::new()
        } else {
            ok("first")
        }
    })
    .await;
    let good = Origin::with_body("second").await;
    let targets = json!([
        {"address": failing.address.to_string()},
        {"address": good.address.to_string(), "priority": 1},
    ]);
    let gateway = start_with_targets(&[], json!({"targets": targets, "sticky": {"cookie": "at"}}));
    let first = ask(&gateway, GET).await;
    let cookie = header(&first.head, "set-cookie").unwrap();
    let pair = cookie.split(';').next().unwrap();

    let request = format!("GET / HTTP/1.1\r\nHost: a\r\nCookie: {pair}\r\nX-Fail: 1\r\n\r\n");
    let moved = ask(&gateway, &request).await;
    assert_eq!(moved.body, "second");
    // The new cookie is for the target that has responded.
    assert!(header(&moved.head, "set-cookie").is_some_and(|new| new != cookie));
}
