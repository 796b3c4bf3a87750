//! Clients with HTTP/2 and gRPC.

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use hyper::client::conn::http2::handshake;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use tokio::net::TcpStream;

use super::{
    Rig, denial,
    processor::{REQUEST_BODY, REQUEST_HEADERS, RESPONSE_BODY, RESPONSE_HEADERS, field, set_body},
};
use crate::client::{Http2, get, read_response};

async fn connect(rig: &Rig) -> Http2 {
    let stream = TcpStream::connect(rig.gateway.inner.address())
        .await
        .unwrap();
    let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream))
        .await
        .unwrap();
    tokio::spawn(connection);
    sender
}

fn post(kind: &str) -> Request<Full<Bytes>> {
    Request::post("http://h/a")
        .header("content-type", kind)
        .body(Full::from("ping"))
        .unwrap()
}

#[tokio::test]
async fn a_processor_changes_the_bodies_of_an_http2_client() {
    let mut rig = Rig::start(json!({"request": "buffered", "response": "buffered"})).await;
    let mut client = connect(&rig).await;
    let response = client.send_request(post("text/plain"));
    let mut call = rig.processor.call().await;
    assert!(
        call.reply(REQUEST_HEADERS, &[])
            .await
            .contains(":authority\x1a\x01h")
    );

    call.reply(REQUEST_BODY, &set_body("longer request")).await;
    call.reply(RESPONSE_HEADERS, &[]).await;
    call.reply(RESPONSE_BODY, &set_body("longer response"))
        .await;
    assert_eq!(read_response(response).await.1, "longer response");
    assert_eq!(rig.origin.last().body, "longer request");
}

#[tokio::test]
async fn the_stream_is_cancelled_if_an_http2_client_resets_its_request() {
    let mut rig = Rig::start(json!({})).await;
    let mut client = connect(&rig).await;
    let response = client.send_request(get("http://h/a"));
    let mut call = rig.processor.call().await;
    call.reply(REQUEST_HEADERS, &[]).await;
    call.expect(RESPONSE_HEADERS).await;
    drop(response);
    assert_eq!(call.reset_code().await, Some(h2::Reason::CANCEL));
}

#[tokio::test]
async fn the_stream_is_cancelled_if_an_http2_client_leaves_with_an_unread_body() {
    let mut rig = Rig::start(json!({})).await;
    let mut client = connect(&rig).await;
    let response = client.send_request(post("text/plain"));
    let mut call = rig.processor.call().await;
    call.expect(REQUEST_HEADERS).await;
    drop(response);
    assert_eq!(call.reset_code().await, Some(h2::Reason::CANCEL));
}

#[tokio::test]
async fn a_grpc_client_gets_an_immediate_response_as_a_status() {
    // `grpc_status: NOT_FOUND`, without an HTTP status.
    let not_found = field(7, [field(3, "100%"), field(4, [8_u8, 5])].concat());
    for (mode, kind) in [("headers", REQUEST_HEADERS), ("none", RESPONSE_HEADERS)] {
        let mut rig = Rig::start(json!({"request": mode})).await;
        let mut client = connect(&rig).await;
        for (immediate, status, text) in [(denial(), "7", "no"), (not_found.clone(), "5", "100%25")]
        {
            let response = client.send_request(post("application/grpc"));
            let mut call = rig.processor.call().await;
            call.expect(kind).await;
            call.send(&immediate);
            let (head, body) = read_response(response).await;
            assert_eq!((head.status.as_u16(), &*body), (200, ""), "{mode}");
            let names = ["content-type", "grpc-status", "grpc-message"];
            let values = names.map(|name| head.headers[name].to_str().unwrap());
            assert_eq!(values, ["application/grpc", status, text], "{mode}");
        }
    }
}
