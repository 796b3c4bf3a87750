//! Sinks get traces and log lines of requests.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use model::Kind;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;

use crate::support::{
    Origin, TestGateway, header, settings, start, unused_address, wait_until, with_timeout,
};

fn with_sink(origin: &Origin, sink: std::net::SocketAddr, fields: &Value) -> TestGateway {
    let target = |address: std::net::SocketAddr| json!({"targets": [{"address": address.to_string()}]});
    let mut spec = json!({"type": "otlp", "upstream": "receiver", "path": "/otlp"});
    spec.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    start(
        settings(),
        &[
            (Kind::Upstream, "u", target(origin.address)),
            (Kind::Upstream, "receiver", target(sink)),
            (Kind::Secret, "key", json!({"value": "geheim"})),
            (Kind::Sink, "s", spec),
            (Kind::Route, "orders", json!({"upstream": "u"})),
        ],
    )
}

#[tokio::test]
async fn a_sink_gets_traces_that_targets_continue() {
    let (origin, receiver) = (Origin::with_body("hello").await, Origin::with_body("").await);
    let fields = json!({"traces": {"percent": 100}, "headers": {"x-key": {"secret": "key"}}});
    let gateway = with_sink(&origin, receiver.address, &fields);
    let mut client = gateway.client().await;
    let own = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    client.write(format!("GET /a HTTP/1.1\r\nHost: a\r\nTraceparent: {own}\r\n\r\n")).await;
    assert_eq!(client.response().await.body, "hello");
    let head = origin.last().head;
    let context = header(&head, "traceparent").unwrap();
    // The client is not trusted, so it can't put its requests into traces of others.
    assert!(
        !context.contains("4bf92f") && context.starts_with("00-") && context.ends_with("-01"),
        "{context}"
    );
    wait_until(|| receiver.count() == 1).await;
    let got = receiver.last();
    assert!(got.head.starts_with("POST /otlp/v1/traces HTTP/1.1\r\n"), "{}", got.head);
    assert_eq!(header(&got.head, "x-key"), Some("geheim"));
    assert_eq!(header(&got.head, "content-type"), Some("application/x-protobuf"));
    for text in ["GET orders", "url.path", "phalanx.upstream"] {
        assert!(got.body.contains(text), "{text} is missing");
    }
    wait_until(|| gateway.metric("phalanx_sink_sent_total{sink=\"s\"}") == Some(2.0)).await;
}

#[tokio::test]
async fn a_trace_says_which_step_has_failed_and_why() {
    let origin = Origin::with_response(|_| "HTTP/1.1 500 No\r\nContent-Length: 0\r\n\r\n".to_owned()).await;
    let receiver = Origin::with_body("").await;
    let target = |origin: &Origin| json!({"targets": [{"address": origin.address.to_string()}]});
    let step = json!({"upstream": "u", "optional": true});
    let gateway = start(
        settings(),
        &[
            (Kind::Upstream, "u", target(&origin)),
            (Kind::Upstream, "receiver", target(&receiver)),
            (Kind::Sink, "s", json!({"type": "otlp", "upstream": "receiver", "traces": {"percent": 100}})),
            (Kind::Route, "r", json!({"compose": {"steps": {"orders": step, "user": step}}})),
        ],
    );
    gateway.send("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await;
    // The request, two steps, and a request of each step.
    wait_until(|| gateway.metric("phalanx_sink_sent_total{sink=\"s\"}") == Some(5.0)).await;
    let exports = receiver.requests.lock().unwrap();
    for text in ["step orders", "step user", "the target responded with 500"] {
        assert!(exports.iter().any(|export| export.body.contains(text)), "{text} is missing");
    }
    let requests = origin.requests.lock().unwrap();
    assert_ne!(header(&requests[0].head, "traceparent"), header(&requests[1].head, "traceparent"));
}

#[tokio::test]
async fn only_wanted_requests_are_sent_and_a_busy_sink_gets_them_later() {
    let origin = Origin::with_body("hello").await;
    let asked = AtomicUsize::new(0);
    let receiver = Origin::with_response(move |_| {
        let status = if asked.fetch_add(1, Relaxed) == 0 { "503 Busy" } else { "200 OK" };
        format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n")
    })
    .await;
    let fields = json!({"logs": {"when": "path == '/wanted'"}});
    let gateway = with_sink(&origin, receiver.address, &fields);
    let mut client = gateway.client().await;
    for path in ["/wanted", "/other", "/wanted"] {
        client.write(format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n")).await;
        assert_eq!(client.response().await.body, "hello");
    }
    wait_until(|| gateway.metric("phalanx_sink_sent_total{sink=\"s\"}") == Some(2.0)).await;
    assert_eq!(gateway.metric("phalanx_sink_failures_total{sink=\"s\"}"), Some(1.0));
    let got = receiver.last();
    assert!(got.head.starts_with("POST /otlp/v1/logs ") && !got.body.contains("/other"), "{}", got.head);
    // Without a sink for traces, the headers for traces stay as they are.
    assert_eq!(header(&origin.last().head, "traceparent"), None);
}

#[tokio::test]
async fn a_syslog_server_gets_log_lines() {
    let origin = Origin::with_body("hello").await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let fields = json!({"type": "syslog", "path": "", "logs": {}});
    let gateway = with_sink(&origin, listener.local_addr().unwrap(), &fields);
    let mut client = gateway.client().await;
    client.write("GET /a HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(client.response().await.body, "hello");
    let (mut stream, _) = with_timeout(listener.accept()).await.unwrap();
    let mut got = String::new();
    with_timeout(stream.read_to_string(&mut got)).await.unwrap();
    let (length, message) = got.split_once(' ').unwrap();
    assert_eq!(length.parse::<usize>().unwrap(), message.len());
    assert!(message.starts_with("<134>1 ") && message.contains("\"path\":\"/a\""), "{message}");
    drop(stream);
    wait_until(|| gateway.metric("phalanx_sink_sent_total{sink=\"s\"}") == Some(1.0)).await;
}

#[tokio::test]
async fn a_dead_sink_delays_no_request() {
    let origin = Origin::with_body("hello").await;
    let gateway = with_sink(&origin, unused_address(), &json!({"traces": {"percent": 100}, "logs": {}}));
    let mut client = gateway.client().await;
    for _ in 0..400 {
        client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
        assert_eq!(client.response().await.body, "hello");
    }
    wait_until(|| gateway.metric("phalanx_sink_failures_total{sink=\"s\"}") > Some(0.0)).await;
}
