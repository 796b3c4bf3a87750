//! WebSockets to HTTP/2 targets (RFC 8441), from clients of both versions, and targets that do not
//! support them.

use std::{
    convert::Infallible,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use crate::support::{
    TestGateway,
    frames::{HEADERS, PREFACE, SETTINGS, frame, next, setting},
    header,
    http2::Frames,
    settings, start, start_with_upstream, status, wait_until, with_timeout,
};
use bytes::Bytes;
use h2::ext::Protocol;
use http::{Method, Request, Response};
use http_body_util::Full;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use model::Kind;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

/// The example of RFC 6455, section 1.3: `Sec-WebSocket-Key` and `Sec-WebSocket-Accept`.
const KEY: &str = "dGhlIHNhbXBsZSBub25jZQ==";
const PROOF: &str = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";

/// A WebSocket request of an HTTP/1.1 client.
fn websocket_request(path: &str) -> String {
    format!(
        "GET {path} HTTP/1.1\r\nHost: a.example\r\nConnection: Upgrade\r\nUpgrade: WebSocket\r\n\
         Sec-WebSocket-Key: {KEY}\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: chat\r\n\
         Origin: https://a.example\r\n\r\n"
    )
}

/// An HTTP/2 target that accepts WebSockets, sends a greeting and echoes. It responds to all other
/// requests with their path.
#[derive(Clone)]
struct Target {
    address: SocketAddr,
    connections: Arc<AtomicUsize>,
    /// The heads of the requests for tunnels.
    tunnel_requests: Arc<Mutex<Vec<String>>>,
}

impl Target {
    async fn start(takes_websockets: bool) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = Self {
            address: listener.local_addr().unwrap(),
            connections: Arc::default(),
            tunnel_requests: Arc::default(),
        };
        let serving = target.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                serving.connections.fetch_add(1, SeqCst);
                serving.serve(stream, takes_websockets);
            }
        });
        target
    }

    fn serve(&self, stream: TcpStream, takes_websockets: bool) {
        let mut server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        if takes_websockets {
            server.enable_connect_protocol();
        }
        let target = self.clone();
        let service = service_fn(move |request| {
            let target = target.clone();
            async move { Ok::<_, Infallible>(target.response(request)) }
        });
        tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
    }

    fn response(&self, mut request: Request<Incoming>) -> Response<Full<Bytes>> {
        if *request.method() != Method::CONNECT {
            return Response::new(request.uri().path().to_owned().into());
        }
        let protocol = request
            .extensions()
            .get::<hyper::ext::Protocol>()
            .map(|protocol| protocol.as_str().to_owned());
        self.tunnel_requests.lock().unwrap().push(format!(
            "{protocol:?} {}",
            crate::support::tls::head(&request)
        ));

        let mut response = Response::new(Full::default());
        match request.uri().path() {
            "/refused" => {
                *response.status_mut() = http::StatusCode::FORBIDDEN;
                *response.body_mut() = "not you".into();
            }
            "/created" => *response.status_mut() = http::StatusCode::CREATED,
            _ => {
                response
                    .headers_mut()
                    .insert("sec-websocket-protocol", "chat".parse().unwrap());
                response
                    .headers_mut()
                    .insert("sec-websocket-accept", "nonsense".parse().unwrap());
                response
                    .headers_mut()
                    .insert("content-length", "0".parse().unwrap());

                let upgrade = hyper::upgrade::on(&mut request);
                tokio::spawn(async move {
                    let mut stream = TokioIo::new(upgrade.await.unwrap());
                    stream.write_all(b"welcome").await.unwrap();
                    let mut bytes = [0; 64];
                    while let Ok(count @ 1..) = stream.read(&mut bytes).await {
                        stream.write_all(&bytes[..count]).await.unwrap();
                    }
                    stream.write_all(b"bye").await.unwrap();
                });
            }
        }
        response
    }

    fn upstream(&self) -> Value {
        upstream(self.address)
    }

    fn last_tunnel_request(&self) -> String {
        self.tunnel_requests
            .lock()
            .unwrap()
            .last()
            .cloned()
            .unwrap_or_default()
    }
}

fn upstream(address: SocketAddr) -> Value {
    json!({
        "targets": [{"address": address.to_string()}],
        "protocol": "http2",
        "retry": {"attempts": 0},
    })
}

async fn problem(gateway: &TestGateway, request: impl AsRef<[u8]>) -> (u16, String) {
    let mut client = gateway.client().await;
    client.write(request).await;
    let response = client.response().await;
    let problem: Value = serde_json::from_str(&response.body).unwrap();
    (
        response.status,
        problem["code"].as_str().unwrap().to_owned(),
    )
}

#[tokio::test]
async fn http1_clients_get_an_http1_response() {
    let target = Target::start(true).await;
    let gateway = start_with_upstream(settings(), target.upstream());
    for turn in 1..=3 {
        let mut client = gateway.client().await;
        client.write(websocket_request("/chat?room=1")).await;
        let head = client.head().await;
        assert_eq!(status(&head), "101", "{head}");

        for (name, value) in [
            ("connection", Some("upgrade")),
            ("upgrade", Some("websocket")),
            ("sec-websocket-accept", Some(PROOF)),
            ("sec-websocket-protocol", Some("chat")),
            ("content-length", None),
            ("transfer-encoding", None),
        ] {
            assert_eq!(header(&head, name), value, "{name}: {head}");
        }

        let requested = target.last_tunnel_request();
        assert!(
            requested
                .starts_with("Some(\"websocket\") CONNECT http://a.example/chat?room=1 HTTP/2.0\n"),
            "{requested}"
        );

        for there in [
            "sec-websocket-version: 13\n",
            "sec-websocket-protocol: chat\n",
            "origin: https://a.example\n",
        ] {
            assert!(requested.contains(there), "{there}: {requested}");
        }
        for gone in [
            "\nupgrade: ",
            "\nconnection: ",
            "\nhost: ",
            "sec-websocket-key",
            "content-length",
        ] {
            assert!(!requested.contains(gone), "{gone}: {requested}");
        }

        client.exact("welcome").await;
        client.write("hello").await;
        client.exact("hello").await;
        assert_eq!(
            gateway.metric("phalanx_tunnels_total"),
            Some(f64::from(turn))
        );

        // Other requests don't share the connection of the tunnel.
        let mut other = gateway.client().await;
        other.write("GET /other HTTP/1.1\r\nHost: a\r\n\r\n").await;
        assert_eq!(other.response().await.body, "/other");
        client.write("x".repeat(100_000)).await;
        client.exact(&"x".repeat(100_000)).await;
        client.0.get_mut().shutdown().await.unwrap();
        assert_eq!(client.rest().await, "bye", "the end of each is the other's");
    }
    assert_eq!(target.connections.load(SeqCst), 2);
}

#[tokio::test]
async fn http2_clients_get_an_http2_response() {
    let target = Target::start(true).await;
    let mut settings = settings();
    settings.options.http2_plain = true;
    // Policies see the target's 101, not the client's 200.
    let document =
        "openapi: 3.1.0\npaths:\n  /chat: {get: {responses: {'101': {description: Open}}}}";
    let files =
        model::PolicyFiles::pack(&[("api.yaml".to_owned(), document.to_owned())].into()).unwrap();
    let objects = [
        (Kind::Schema, "api", serde_json::to_value(files).unwrap()),
        (Kind::Upstream, "u", target.upstream()),
        (
            Kind::Policy,
            "validate",
            json!({"type": "validate", "schema": "api", "responses": true}),
        ),
        (
            Kind::Route,
            "r",
            json!({"policies": ["validate"], "upstream": "u"}),
        ),
    ];
    let gateway = start(settings, &objects);
    let stream = TcpStream::connect(gateway.inner.address()).await.unwrap();
    let (sender, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);

    let mut sender = with_timeout(sender.ready()).await.unwrap();
    with_timeout(async {
        while !sender.is_extended_connect_protocol_enabled() {
            tokio::task::yield_now().await;
        }
    })
    .await;

    let request =
        Request::connect("http://a.example/chat").extension(Protocol::from_static("websocket"));
    let (response, mut sending) = sender
        .send_request(request.body(()).unwrap(), false)
        .unwrap();
    let response = with_timeout(response).await.unwrap();
    assert_eq!(
        (
            response.status().as_u16(),
            &response.headers()["sec-websocket-protocol"]
        ),
        (200, &"chat".parse().unwrap())
    );
    assert!(!response.headers().contains_key("sec-websocket-accept"));

    sending.send_data("hello".into(), true).unwrap();
    let mut body = response.into_body();
    let mut all = Vec::new();
    while let Some(bytes) = with_timeout(body.data()).await {
        all.extend_from_slice(&bytes.unwrap());
    }
    assert_eq!(all, b"welcomehellobye");
    assert!(!target.last_tunnel_request().contains("sec-websocket-key"));
}

#[tokio::test]
async fn targets_without_support_get_no_request_and_do_not_fail() {
    let target = Target::start(false).await;
    let gateway = start_with_upstream(settings(), target.upstream());
    for _ in 0..2 {
        assert_eq!(
            problem(&gateway, websocket_request("/")).await,
            (502, "no_upgrade".to_owned())
        );
    }

    let mut client = gateway.client().await;
    client.write("GET /other HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(client.response().await.body, "/other");
    assert_eq!(
        (
            target.last_tunnel_request().as_str(),
            target.connections.load(SeqCst)
        ),
        ("", 1)
    );
    assert_eq!(gateway.metric("phalanx_upstream_failures_total"), Some(0.0));
}

#[tokio::test]
async fn other_responses_of_the_target_are_forwarded() {
    let target = Target::start(true).await;
    let gateway = start_with_upstream(settings(), target.upstream());
    let mut client = gateway.client().await;
    client.write(websocket_request("/refused")).await;
    let response = client.response().await;
    assert_eq!((response.status, response.body.as_str()), (403, "not you"));
    client.write("GET /other HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(client.response().await.body, "/other");
    // Only status 200 opens a tunnel.
    assert_eq!(
        problem(&gateway, websocket_request("/created")).await.0,
        502
    );
    assert_eq!(gateway.metric("phalanx_tunnels_total"), Some(0.0));
}

#[tokio::test]
async fn invalid_websocket_requests_are_not_forwarded() {
    let target = Target::start(true).await;
    let gateway = start_with_upstream(settings(), target.upstream());
    let other = websocket_request("/").replace("WebSocket\r\n", "other\r\n");
    assert_eq!(
        problem(&gateway, other).await,
        (502, "no_upgrade".to_owned())
    );

    let key = format!("Sec-WebSocket-Key: {KEY}\r\n");
    let second = format!("Sec-WebSocket-Key: {KEY}\r\nSec-WebSocket-Key: x\r\n");
    for (why, request) in [
        ("no key", websocket_request("/").replace(&key, "")),
        ("two keys", websocket_request("/").replace(&key, &second)),
        (
            "a key that is none",
            websocket_request("/").replace(KEY, "key"),
        ),
        (
            "no host",
            websocket_request("/").replace("Host: a.example", "Host: "),
        ),
    ] {
        assert_eq!(
            problem(&gateway, request).await,
            (400, "invalid".to_owned()),
            "{why}"
        );
    }
    assert_eq!(target.last_tunnel_request(), "");
}

#[tokio::test]
async fn the_gateway_waits_for_the_settings_of_the_target() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = Target::start(true).await;
    let gateway = start_with_upstream(settings(), upstream(listener.local_addr().unwrap()));
    let mut client = gateway.client().await;
    client.write(websocket_request("/chat")).await;

    let (mut stream, _) = with_timeout(listener.accept()).await.unwrap();
    // An incomplete SETTINGS frame.
    stream.write_all(&[0, 0, 6, SETTINGS]).await.unwrap();
    drop(stream);
    assert_eq!(
        client.response().await.status,
        502,
        "the target closed the connection before its settings"
    );

    client.write(websocket_request("/chat")).await;
    let (stream, _) = with_timeout(listener.accept()).await.unwrap();
    target.serve(stream, true);
    assert_eq!(status(&client.head().await), "101");
    client.exact("welcome").await;
}

#[tokio::test]
async fn settings_can_arrive_byte_by_byte() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = start_with_upstream(settings(), upstream(listener.local_addr().unwrap()));
    let mut client = gateway.client().await;
    client.write(websocket_request("/chat")).await;

    let (mut stream, _) = with_timeout(listener.accept()).await.unwrap();
    stream.set_nodelay(true).unwrap();
    // The setting is ENABLE_CONNECT_PROTOCOL (RFC 8441, section 3).
    for byte in frame(SETTINGS, 0, 0, &setting(8, 1)) {
        stream.write_all(&[byte]).await.unwrap();
        tokio::task::yield_now().await;
    }

    let mut preface = [0; PREFACE.len()];
    with_timeout(stream.read_exact(&mut preface)).await.unwrap();
    while with_timeout(next(&mut stream))
        .await
        .expect("the request follows the settings")
        .kind
        != HEADERS
    {}
}

#[tokio::test]
async fn a_silent_target_fails_after_the_connect_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut upstream = upstream(listener.local_addr().unwrap());
    upstream["timeout"] = json!({"connect": "100ms"});
    let gateway = start_with_upstream(settings(), upstream);
    let mut client = gateway.client().await;
    client.write(websocket_request("/")).await;

    let _silent = with_timeout(listener.accept()).await.unwrap();
    assert_eq!(client.response().await.status, 502);
    assert_eq!(gateway.metric("phalanx_upstream_failures_total"), Some(1.0));
    // A target that uses HTTP/2, but does not respond to the WebSocket request.
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;

    let mut frames = with_timeout(Frames::accept(&listener)).await;
    let stream = frames.request().await.unwrap();
    frames.ok(stream).await;
    assert_eq!(client.response().await.status, 200);
}

#[tokio::test]
async fn a_tunnel_counts_as_in_flight_until_it_ends() {
    let target = Target::start(true).await;
    let mut upstream = target.upstream();
    upstream["limits"] = json!({"requests": 1});
    let gateway = start_with_upstream(settings(), upstream);
    let mut client = gateway.client().await;
    client.write(websocket_request("/chat")).await;
    assert_eq!(status(&client.head().await), "101");
    assert_eq!(
        problem(&gateway, "GET /a HTTP/1.1\r\nHost: a\r\n\r\n").await,
        (503, "overflow".to_owned())
    );

    drop(client);
    wait_until(|| gateway.metric("phalanx_connections") == Some(0.0)).await;
    let mut other = gateway.client().await;
    other.write("GET /a HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(other.response().await.body, "/a");
}
