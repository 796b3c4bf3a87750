//! The server behind the gateway. It is also the identity provider and the service for
//! `forward-auth`, and accepts no credentials. It panics if it gets a request that the gateway must
//! not send.

use std::{
    error::Error,
    future::poll_fn,
    io::{self, ErrorKind},
    net::{SocketAddr, TcpListener},
    pin::pin,
    sync::Mutex,
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, header, request::Parts};
use http_body_util::{BodyExt, Full, combinators::BoxBody};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use serde_json::json;

type Body = BoxBody<Bytes, std::convert::Infallible>;

/// The public key of the example in RFC 7515, appendix A.3.
const KEYS: &str = r#"{"keys": [{"kty": "EC", "crv": "P-256", "kid": "k",
    "x": "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU",
    "y": "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0"}]}"#;

/// Held while the server handles a request. hyper responds to an invalid request before it returns
/// the error, so without this lock the failure would be blamed on the next input.
static REQUEST_LOCK: Mutex<()> = Mutex::new(());

/// Waits until the server has checked all requests that it has answered.
pub(super) fn wait_for_checks() {
    drop(REQUEST_LOCK.lock());
}

/// Starts a server that discards everything, and returns its address.
pub(super) fn start_syslog() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("the socket is bound");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = io::copy(&mut stream, &mut io::sink());
        }
    });
    address
}

/// Starts the server in a thread, and returns its address.
pub(super) fn start() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    listener.set_nonblocking(true).expect("the socket is open");
    let address = listener.local_addr().expect("the socket is bound");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.expect("a runtime can be created");
    std::thread::spawn(move || runtime.block_on(serve(listener, address)));
    address
}

async fn serve(listener: TcpListener, address: SocketAddr) {
    let listener = tokio::net::TcpListener::from_std(listener).expect("the socket does not block");
    loop {
        let (stream, _) = listener
            .accept()
            .await
            .expect("connections can be accepted");
        stream.set_nodelay(true).expect("the socket is open");

        let connection = async move {
            let service = service_fn(|request| respond(request, address));
            let mut server = auto::Builder::new(TokioExecutor::new());
            // The gateway adds headers to the 100 that a client may send.
            server.http1().max_headers(200);
            let Err(error) = server.serve_connection(TokioIo::new(stream), service).await else {
                return;
            };
            let is_invalid = error.downcast_ref().is_some_and(hyper::Error::is_parse);
            assert!(
                !is_invalid,
                "the gateway has sent an invalid request: {error}"
            );
        };
        tokio::spawn(async move {
            let mut connection = pin!(connection);
            poll_fn(|cx| {
                let _guard = REQUEST_LOCK.lock();
                connection.as_mut().poll(cx)
            })
            .await;
        });
    }
}

/// A body may be truncated, because the client may disconnect. Its chunks and trailers must still
/// be valid.
fn check_body_error(error: &hyper::Error) {
    let kind = error
        .source()
        .and_then(|source| source.downcast_ref())
        .map(io::Error::kind);
    let is_invalid = matches!(kind, Some(ErrorKind::InvalidInput | ErrorKind::InvalidData));
    assert!(
        !is_invalid,
        "the gateway has sent an invalid body: {error:?}"
    );
}

fn check_head(head: &Parts) {
    let path = head.uri.path();
    let normal = gateway_proxy::path::normalise(path).unwrap_or(path.into());
    assert_ne!(
        normal.split('/').nth(1),
        Some("private"),
        "a stranger has reached {path}"
    );
    for name in head.headers.keys() {
        let name = name.as_str().replace('_', "-");
        let is_identity = name == "x-consumer" || name == "x-auth-user";
        assert!(!is_identity, "a stranger has set the header {name}");
    }
}

async fn respond(request: Request<Incoming>, address: SocketAddr) -> hyper::Result<Response<Body>> {
    let (head, body) = request.into_parts();
    check_head(&head);
    let body = body
        .collect()
        .await
        .inspect_err(check_body_error)?
        .to_bytes();
    Ok(match head.uri.path() {
        "/idp/.well-known/openid-configuration" => create_json(200, describe_provider(address)),
        "/idp/keys" => create_json(200, KEYS),
        "/idp/introspect" => create_json(200, r#"{"active": false}"#),
        "/idp/token" => create_json(400, r#"{"error": "invalid_grant"}"#),
        "/forward-auth" => create_json(401, "{}"),
        "/v1/traces" | "/v1/logs" => Response::default(),
        _ if body.is_empty() => create_page(),
        _ => echo(&head, body),
    })
}

fn describe_provider(address: SocketAddr) -> String {
    let url = |path: &str| format!("http://{address}/idp{path}");
    let document = json!({
        "issuer": url(""),
        "jwks_uri": url("/keys"),
        "authorization_endpoint": url("/authorize"),
        "token_endpoint": url("/token"),
        "introspection_endpoint": url("/introspect"),
        "end_session_endpoint": url("/logout"),
    });
    document.to_string()
}

fn create_json(status: u16, body: impl Into<Bytes>) -> Response<Body> {
    let response = Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, "application/json");
    response
        .body(Full::new(body.into()).boxed())
        .expect("the status is valid")
}

/// Returns a response that can be cached, compressed and converted.
fn create_page() -> Response<Body> {
    let mut response = create_json(
        200,
        json!({"id": 7, "text": "words ".repeat(200)}).to_string(),
    );
    let headers = [
        (header::CACHE_CONTROL, "max-age=60"),
        (header::CONTENT_LOCATION, "/page"),
        (header::ETAG, "\"v1\""),
        (header::LAST_MODIFIED, "Sun, 06 Nov 1994 08:49:37 GMT"),
        (header::VARY, "accept-language"),
    ];
    response
        .headers_mut()
        .extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

/// Echoes the request body, so that the fuzzer also controls response bodies.
fn echo(head: &Parts, body: Bytes) -> Response<Body> {
    let trailers = HeaderMap::from_iter([("grpc-status".parse().expect("a valid name"), 0.into())]);
    let mut response = Response::new(
        Full::new(body)
            .with_trailers(async { Some(Ok(trailers)) })
            .boxed(),
    );
    for name in [header::CONTENT_TYPE, header::CONTENT_ENCODING] {
        response
            .headers_mut()
            .extend(head.headers.get(&name).map(|value| (name, value.clone())));
    }
    response
}
