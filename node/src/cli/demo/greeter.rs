//! A small gRPC service, which the demo offers as a JSON API.

use std::convert::Infallible;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, header};
use http_body::Frame;
use http_body_util::{BodyExt, Limited, StreamBody, combinators::BoxBody};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::TokioExecutor;
use tokio::net::TcpListener;

use crate::cli::origin;

/// The name of the file with the service.
pub(super) const FILE: &str = "greeter.proto";
/// The service.
pub(super) const PROTO: &str = include_str!("greeter.proto");

/// The protobuf tag of a string in field 1.
const STRING_FIELD_1_TAG: u8 = 0x0a;
/// The size of the gRPC message prefix: the compression flag and the length.
const MESSAGE_PREFIX_BYTES: usize = 5;
/// The maximum name length, so that the length varint fits in one byte.
const NAME_BYTES_MAX: usize = 100;
const REQUEST_BYTES_MAX: usize = 1 << 10;

/// Serves the calls on this listener. Never returns.
pub(super) async fn serve(listener: TcpListener) {
    loop {
        let stream = origin::accept(&listener).await;
        // Errors only mean that the gateway closed the connection.
        tokio::spawn(
            http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service_fn(greet)),
        );
    }
}

async fn greet(
    request: Request<Incoming>,
) -> Result<Response<BoxBody<Bytes, Infallible>>, Infallible> {
    let body = Limited::new(request.into_body(), REQUEST_BYTES_MAX)
        .collect()
        .await
        .map(|body| body.to_bytes())
        .unwrap_or_default();
    let name = match body.get(MESSAGE_PREFIX_BYTES..) {
        Some([STRING_FIELD_1_TAG, _length, name @ ..]) => {
            String::from_utf8_lossy(&name[..name.len().min(NAME_BYTES_MAX)])
        }
        _ => "stranger".into(),
    };

    let message = encode_message(&format!("Hello, {name}!"));
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));

    let frames = [Frame::data(Bytes::from(message)), Frame::trailers(trailers)];
    let mut response =
        Response::new(StreamBody::new(futures::stream::iter(frames.map(Ok))).boxed());
    response.headers_mut().insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/grpc"),
    );
    Ok(response)
}

/// Encodes a gRPC message whose only field is this short text.
fn encode_message(text: &str) -> Vec<u8> {
    let text_length = u8::try_from(text.len()).unwrap_or(u8::MAX);
    let field_head = [STRING_FIELD_1_TAG, text_length];
    let message_length = u8::try_from(field_head.len() + text.len()).unwrap_or(u8::MAX);
    let prefix: [u8; MESSAGE_PREFIX_BYTES] = [0, 0, 0, 0, message_length];
    [&prefix[..], &field_head[..], text.as_bytes()].concat()
}
