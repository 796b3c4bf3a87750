//! gRPC targets that fail or compress, for gRPC, gRPC-Web and JSON clients.

use std::{
    convert::Infallible,
    io::Write,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use base::clock::Timestamp;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, Empty, Full, StreamBody};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use model::Kind;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};

use crate::support::{TestGateway, settings, start, with_timeout};

const PROTO: &str = r#"
syntax = "proto3";
package shop;
import "google/api/annotations.proto";
service Shop {
  rpc Get(Item) returns (Item) { option (google.api.http) = {get: "/items/{id}"}; }
  rpc Add(Item) returns (Item) { option (google.api.http) = {post: "/items/{id}"}; }
  rpc List(Item) returns (stream Item) { option (google.api.http) = {get: "/lists/{id}"}; }
}
message Item { string id = 1; }
"#;
/// The item with the id `7`.
const ITEM: &[u8] = b"\0\0\0\0\x03\x0a\x017";

/// A request of a client: the method, the path and the content type.
type Call = (&'static str, &'static str, &'static str);
const GRPC: Call = ("POST", "/shop.Shop/Get", "application/grpc");
const WEB: Call = ("POST", "/shop.Shop/Get", "application/grpc-web");
const GET: Call = ("GET", "/items/7", "application/json");
const POST: Call = ("POST", "/items/7", "application/json");
const LIST: Call = ("GET", "/lists/7", "application/json");

/// How a target answers.
#[derive(Debug, Clone, Copy)]
enum Answer {
    /// The message of the request, and this status.
    Echo(&'static str),
    /// Only headers, with this status.
    Headers(&'static str),
    /// Headers, and trailers with this status.
    Trailers(&'static str),
    /// The message of the request, compressed.
    Gzip,
}

fn gzip(message: &[u8]) -> Bytes {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(&message[5..]).unwrap();
    let bytes = encoder.finish().unwrap();
    [
        &[1, 0, 0, 0, u8::try_from(bytes.len()).unwrap()][..],
        &bytes[..],
    ]
    .concat()
    .into()
}

fn fields(name: &'static str, value: &'static str) -> HeaderMap {
    HeaderMap::from_iter([(
        HeaderName::from_static(name),
        HeaderValue::from_static(value),
    )])
}

/// Starts a target. Returns it as in the config, and the number of its calls.
async fn target(answer: Answer) -> (Value, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = calls.clone();
    let serve = move |request: Request<Incoming>| {
        counted.fetch_add(1, SeqCst);
        async move {
            let message = request.into_body().collect().await?.to_bytes();
            let end = |status| Frame::trailers(fields("grpc-status", status));
            let (headers, frames) = match answer {
                Answer::Echo(status) => (HeaderMap::new(), vec![Frame::data(message), end(status)]),
                Answer::Headers(status) => (fields("grpc-status", status), Vec::new()),
                Answer::Trailers(status) => (HeaderMap::new(), vec![end(status)]),
                Answer::Gzip => (
                    fields("grpc-encoding", "gzip"),
                    vec![Frame::data(gzip(&message)), end("0")],
                ),
            };
            let mut response = Response::new(if frames.is_empty() {
                Empty::<Bytes>::new().boxed()
            } else {
                StreamBody::new(futures::stream::iter(
                    frames.into_iter().map(Ok::<_, Infallible>),
                ))
                .boxed()
            });
            *response.headers_mut() = headers;
            response
                .headers_mut()
                .extend(fields("content-type", "application/grpc"));
            Ok::<_, hyper::Error>(response)
        }
    };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let http2 = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(http2.serve_connection(TokioIo::new(stream), service_fn(serve.clone())));
        }
    });
    (json!({"address": address.to_string()}), calls)
}

fn gateway(upstream: Value) -> TestGateway {
    gateway_with(settings(), upstream)
}

fn gateway_with(mut settings: gateway_proxy::Settings, mut upstream: Value) -> TestGateway {
    settings.options.http2_plain = true;
    upstream["protocol"] = json!("http2");
    let files =
        model::PolicyFiles::pack(&[("shop.proto".to_owned(), PROTO.to_owned())].into()).unwrap();
    start(
        settings,
        &[
            (Kind::Schema, "shop", serde_json::to_value(files).unwrap()),
            (Kind::Upstream, "u", upstream),
            (Kind::Policy, "web", json!({"type": "grpc-web"})),
            (
                Kind::Policy,
                "json",
                json!({"type": "transcode", "schema": "shop", "grpc": true}),
            ),
            (
                Kind::Route,
                "r",
                json!({"policies": ["web", "json"], "upstream": "u"}),
            ),
        ],
    )
}

/// Sends a request for the item, with these further headers. Returns the body of the response.
async fn send(gateway: &TestGateway, (method, path, kind): Call, headers: HeaderMap) -> Bytes {
    let stream = TcpStream::connect(gateway.inner.address()).await.unwrap();
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
            .await
            .unwrap();
    tokio::spawn(connection);

    let body = if kind.contains("grpc") {
        Bytes::from_static(ITEM)
    } else {
        Bytes::new()
    };
    let request = Request::builder()
        .method(method)
        .uri(format!("http://a.example{path}"));
    let mut request = request
        .header("content-type", kind)
        .body(Full::new(body))
        .unwrap();
    request.headers_mut().extend(headers);

    let response = with_timeout(sender.send_request(request)).await.unwrap();
    with_timeout(response.into_body().collect())
        .await
        .unwrap()
        .to_bytes()
}

/// True if the client gets the item.
async fn succeeds(gateway: &TestGateway, call: Call) -> bool {
    let body = send(gateway, call, HeaderMap::new()).await;
    body.starts_with(ITEM) || body == r#"{"id":"7"}"# || body == r#"[{"id":"7"}]"#
}

#[tokio::test]
async fn unavailable_before_the_first_message_is_retried_for_all_clients() {
    for answer in [Answer::Headers("14"), Answer::Trailers("14")] {
        let (bad, calls) = target(answer).await;
        let (good, _) = target(Answer::Echo("0")).await;
        let retry = json!({"on": ["gateway_error"], "budget": {"min_per_s": 100}});
        let health = json!({"passive": {"failures": 0}});
        let gateway = gateway(json!({"targets": [bad, good], "retry": retry, "health": health}));
        for call in [GRPC, WEB, GET, LIST] {
            for _ in 0..4 {
                assert!(succeeds(&gateway, call).await, "{answer:?} {call:?}");
            }
            assert!(calls.swap(0, SeqCst) > 0, "{answer:?} {call:?}");
        }
    }
}

#[tokio::test]
async fn a_call_is_only_repeated_if_that_is_safe() {
    for (answer, retry, call, attempts) in [
        (Answer::Headers("14"), json!({}), GRPC, 1),
        (Answer::Headers("14"), json!({"on": ["5xx"]}), POST, 1),
        (
            Answer::Headers("14"),
            json!({"on": ["5xx"], "methods": ["GET"]}),
            GRPC,
            1,
        ),
        (Answer::Echo("14"), json!({"on": ["5xx"]}), GRPC, 1),
        (Answer::Headers("13"), json!({"on": ["5xx"]}), GRPC, 1),
        (
            Answer::Headers("13"),
            json!({"on": ["5xx"], "methods": ["POST"]}),
            GRPC,
            3,
        ),
        (Answer::Headers("13"), json!({"on": ["5xx"]}), GET, 3),
    ] {
        let (bad, calls) = target(answer).await;
        send(
            &gateway(json!({"targets": [bad], "retry": retry})),
            call,
            HeaderMap::new(),
        )
        .await;
        assert_eq!(calls.load(SeqCst), attempts, "{answer:?} {retry} {call:?}");
    }
}

#[tokio::test]
async fn a_status_in_the_trailers_counts_for_the_route_and_the_target() {
    for call in [GRPC, WEB] {
        let (sender, batches) = std::sync::mpsc::sync_channel(8);
        let mut settings = settings();
        settings.traffic = Some(sender);
        let gateway = gateway_with(
            settings,
            json!({"targets": [target(Answer::Echo("13")).await.0]}),
        );
        send(&gateway, call, HeaderMap::new()).await;

        let mut counts = traffic::Counts::default();
        while counts.totals().stats.tally.requests == 0 {
            counts.add_batch(&batches.recv().unwrap());
        }
        assert_eq!(counts.totals().stats.tally.errors, 1, "{call:?}");

        let mut sum = traffic::Sum::default();
        sum.add(
            "node",
            &counts.summary(Timestamp::range_from_secs(0..60), traffic::Parts::ALL),
        );
        let rows = traffic::Query::new(traffic::By::Target)
            .answer(&sum, |_| None)
            .unwrap()
            .rows;
        assert!(
            format!("{rows:?}").contains(" errors: 1"),
            "{call:?} {rows:?}"
        );
    }
}

#[tokio::test]
async fn the_deadline_of_a_client_ejects_no_target() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = json!({"address": silent.local_addr().unwrap().to_string()});
    let gateway = start(
        settings(),
        &[
            (
                Kind::Upstream,
                "u",
                json!({"targets": [target], "health": {"passive": {"failures": 1}}}),
            ),
            (Kind::Route, "r", json!({"upstream": "u"})),
        ],
    );
    let mut client = gateway.client().await;
    let headers =
        "Host: a\r\nContent-Type: application/grpc\r\nGrpc-Timeout: 20m\r\nContent-Length: 0";
    client
        .write(format!("POST / HTTP/1.1\r\n{headers}\r\n\r\n"))
        .await;
    assert!(client.response().await.head.contains("grpc-status: 4"));
    assert_eq!(gateway.metric("phalanx_ejections_total"), Some(0.0));
}

#[tokio::test]
async fn a_status_in_the_headers_or_the_trailers_ejects_a_target() {
    for (answer, call, is_ejected) in [
        (Answer::Headers("14"), GRPC, true),
        (Answer::Trailers("14"), WEB, true),
        (Answer::Trailers("14"), GET, true),
        (Answer::Echo("14"), GRPC, true),
        (Answer::Echo("14"), POST, true),
        (Answer::Trailers("5"), GRPC, false),
    ] {
        let (bad, calls) = target(answer).await;
        let (good, _) = target(Answer::Echo("0")).await;
        let health = json!({"passive": {"failures": 2, "eject": "5m"}});
        let gateway = gateway(json!({"targets": [bad, good], "health": health}));
        for _ in 0..10 {
            send(&gateway, call, HeaderMap::new()).await;
        }
        assert_eq!(calls.load(SeqCst) == 2, is_ejected, "{answer:?} {call:?}");
    }
}

#[tokio::test]
async fn only_clients_that_can_read_compressed_messages_get_them() {
    let (compressing, _) = target(Answer::Gzip).await;
    let gateway = gateway(json!({"targets": [compressing]}));
    for call in [WEB, GET, POST, LIST] {
        assert!(succeeds(&gateway, call).await, "{call:?}");
    }
    for call in [GRPC, WEB] {
        let body = send(
            &gateway,
            call,
            fields("grpc-accept-encoding", "identity, gzip"),
        )
        .await;
        assert!(body.starts_with(&gzip(ITEM)), "{call:?}");
    }
}
