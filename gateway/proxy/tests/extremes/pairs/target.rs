//! A target that speaks REST, gRPC and SOAP, and names in each response the caller that it has
//! seen. It is also an auth service and an identity provider.

use std::{convert::Infallible, net::SocketAddr};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use futures::stream::{self, Iter};
use http::{HeaderMap, HeaderValue, Method, Response, header, request::Parts};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use serde_json::json;
use tokio::net::TcpListener;

type Body = StreamBody<Iter<std::vec::IntoIter<Result<Frame<Bytes>, Infallible>>>>;

const ETAG: &str = "\"1\"";

pub(super) async fn start() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let _ = stream.set_nodelay(true);
            let service = service_fn(|request: http::Request<Incoming>| async {
                let (head, body) = request.into_parts();
                let _ = body.collect().await;
                Ok::<_, Infallible>(respond(&head))
            });
            tokio::spawn(async move {
                let server = auto::Builder::new(TokioExecutor::new());
                let _ = server.serve_connection(TokioIo::new(stream), service).await;
            });
        }
    });
    address
}

fn respond(head: &Parts) -> Response<Body> {
    let get = |name: &str| {
        head.headers
            .get(name)
            .map_or("", |value| value.to_str().unwrap())
    };
    let claims = get("authorization")
        .split('.')
        .nth(1)
        .and_then(|part| URL_SAFE_NO_PAD.decode(part).ok());
    let has = |name: &str| {
        claims
            .as_ref()
            .is_some_and(|claims| String::from_utf8_lossy(claims).contains(name))
    };
    let of_token = ["alice", "bob"].into_iter().find(|name| has(name));
    let who = head
        .headers
        .get("x-user")
        .map(|_| get("x-user"))
        .or(of_token)
        .unwrap_or("nobody");
    let json = [
        ("content-type", "application/json"),
        ("cache-control", "max-age=60"),
        ("etag", ETAG),
    ];
    let page = json!({"who": who, "b1": 1, "active": true, "aud": "a1", "sub": "a1"}).to_string();
    if head.uri.path() == "/auth" {
        return build(
            200,
            &[("x-user", who), ("set-cookie", &format!("session={who}"))],
            "",
            None,
        );
    }

    if get("content-type").starts_with("application/grpc") {
        // The message `Item`, in a frame.
        let length = u8::try_from(who.len()).unwrap();
        let message = format!(
            "\0\0\0\0{}\n{}{who}",
            char::from(length + 2),
            char::from(length)
        );
        return build(
            200,
            &[("content-type", "application/grpc")],
            &message,
            Some("grpc-status"),
        );
    }

    if head.headers.contains_key("soapaction") {
        let envelope = format!(
            "<s:Envelope \
             xmlns:s='http://schemas.xmlsoap.org/soap/envelope/'><s:Body><r><who>{who}</who></r></s:Body></s:Envelope>"
        );
        return build(200, &[("content-type", "text/xml")], &envelope, None);
    }

    let with = |more: (&'static str, &str), status, body: &str, trailer| {
        build(status, &[json[0], json[1], json[2], more], body, trailer)
    };
    let mut response = match (
        get("if-match"),
        get("if-none-match"),
        get("range"),
        get("x-shape"),
    ) {
        (tag, ..) if !tag.is_empty() && tag != ETAG => build(412, &[], "", None),
        (_, ETAG, ..) => build(304, &json[1..], "", None),
        (.., "bytes=0-4", _) => with(
            ("content-range", &format!("bytes 0-4/{}", page.len())),
            206,
            &page[..5],
            None,
        ),
        (.., "items=1-1", _) => with(
            ("content-range", "items 1-1/*"),
            200,
            r#"{"row":"second"}"#,
            None,
        ),
        (.., "items=0-0", _) => with(("content-range", "items 0-0/2"), 206, &page, None),
        (.., "trailers") => with(("trailer", "x-done"), 200, &page, Some("x-done")),
        (.., "empty") => build(429, &[("retry-after", "1")], "", None),
        _ => with(("accept-ranges", "bytes"), 200, &page, None),
    };
    if head.headers.contains_key("x-user") {
        response
            .headers_mut()
            .insert("x-for-user", HeaderValue::from_static("1"));
    }
    if get("x-shape") == "stream" {
        response.headers_mut().remove(header::CONTENT_LENGTH);
    }
    if head.method == Method::HEAD {
        *response.body_mut() = StreamBody::new(stream::iter(Vec::new()));
    }
    response
}

/// Builds a response. It has a length, unless it has a trailer, whose value is 0.
fn build(
    status: u16,
    headers: &[(&'static str, &str)],
    body: &str,
    trailer: Option<&'static str>,
) -> Response<Body> {
    let trailers = trailer.map(|name| {
        Frame::trailers(HeaderMap::from_iter([(
            name.parse().unwrap(),
            HeaderValue::from_static("0"),
        )]))
    });
    let data = (!body.is_empty()).then(|| Frame::data(Bytes::from(body.to_owned())));
    let frames: Vec<_> = data.into_iter().chain(trailers).map(Ok).collect();
    let mut response = Response::builder().status(status);
    for (name, value) in headers {
        response = response.header(*name, *value);
    }
    if trailer.is_none() && status != 304 {
        response = response.header(header::CONTENT_LENGTH, body.len());
    }
    response
        .body(StreamBody::new(stream::iter(frames)))
        .unwrap()
}
