//! Streams that end early. Only END_STREAM completes a body (RFC 9113, section 8.1).

use bytes::Bytes;
use h2::Reason;
use http::{Request, Version};
use serde_json::json;
use tokio::{io::BufReader, net::TcpListener};

use super::{
    Rig,
    client::{End, Exchange, VERSIONS, send_head},
    target::Abort,
};
use crate::support::{Client, wait_until, with_timeout};

const ABORTS: [Abort; 8] = [
    Abort::Reset(Reason::NO_ERROR),
    Abort::Reset(Reason::CANCEL),
    Abort::Reset(Reason::REFUSED_STREAM),
    Abort::Exclude(Reason::NO_ERROR),
    Abort::Exclude(Reason::ENHANCE_YOUR_CALM),
    Abort::GoAway(Reason::NO_ERROR),
    Abort::GoAway(Reason::ENHANCE_YOUR_CALM),
    Abort::Close,
];

/// Returns how a client sees a broken body. It never gets the error code of the target.
fn broken(version: Version) -> End {
    if version == Version::HTTP_2 {
        End::Reset(Reason::INTERNAL_ERROR)
    } else {
        End::Closed
    }
}

#[tokio::test]
async fn a_response_that_breaks_off_is_broken_for_the_client_whatever_the_code_of_the_target() {
    let mut rig = Rig::start(json!({})).await;
    for version in VERSIONS {
        for abort in ABORTS {
            for headers in [vec![], vec![("content-length", "12")]] {
                let (exchange, stream) = rig.get(version).await;
                stream.send(&[stream.head(&headers), stream.data("row 1\n")]);
                let body = exchange.head().await;
                stream.abort_after(&[], abort);
                let expected = ("row 1\n".to_owned(), broken(version));
                assert_eq!(
                    body.read().await,
                    expected,
                    "{version:?} {abort:?} {headers:?}"
                );
            }
        }
    }
}

#[tokio::test]
async fn a_response_that_breaks_off_is_not_cached() {
    let mut rig = Rig::with_policy(json!({"type": "cache"})).await;
    let cacheable = [("cache-control", "max-age=600")];
    for version in VERSIONS {
        for abort in ABORTS {
            // A hit would not reach the target.
            let (exchange, stream) = rig.get(version).await;
            stream.abort_after(&[stream.head(&cacheable), stream.data("row 1\n")], abort);
            assert_eq!(
                exchange.head().await.read().await.1,
                broken(version),
                "{version:?} {abort:?}"
            );
        }
    }

    let (exchange, stream) = rig.get(Version::HTTP_11).await;
    stream.abort_after(
        &[stream.head(&cacheable), stream.last("whole")],
        Abort::Reset(Reason::NO_ERROR),
    );
    assert_eq!(exchange.text().await, "whole");
    assert_eq!(
        Exchange::get(&rig.gateway, Version::HTTP_11)
            .await
            .text()
            .await,
        "whole"
    );
}

#[tokio::test]
async fn a_complete_response_stays_complete_if_the_target_then_aborts_the_upload() {
    for version in VERSIONS {
        for abort in [
            Abort::Reset(Reason::NO_ERROR),
            Abort::Reset(Reason::CANCEL),
            Abort::Close,
        ] {
            let mut rig = Rig::start(json!({})).await;
            let (exchange, stream) = rig.post(version, "half").await;
            stream.abort_after(
                &[stream.head(&[]), stream.data("not "), stream.last("needed")],
                abort,
            );
            let expected = ("not needed".to_owned(), End::Complete);
            assert_eq!(
                exchange.head().await.read().await,
                expected,
                "{version:?} {abort:?}"
            );
        }
    }
}

#[tokio::test]
async fn an_upload_that_breaks_off_is_reset_at_the_target() {
    let mut rig = Rig::start(json!({})).await;
    for (version, reason) in [
        (Version::HTTP_11, None),
        (Version::HTTP_2, Some(Reason::NO_ERROR)),
        (Version::HTTP_2, Some(Reason::CANCEL)),
    ] {
        let (mut exchange, stream) = rig.post(version, "half").await;
        if let (Exchange::Http2(_, sender), Some(reason)) = (&mut exchange, reason) {
            sender.send_reset(reason);
        }
        drop(exchange);
        wait_until(|| stream.is_reset() || stream.has_whole_body()).await;
        assert!(!stream.has_whole_body(), "{version:?} {reason:?}");
    }
}

#[tokio::test]
async fn a_grpc_call_is_unavailable_if_the_connection_to_its_target_fails() {
    const MESSAGE: &str = "\0\0\0\0\x01a";
    for abort in [
        Abort::Exclude(Reason::ENHANCE_YOUR_CALM),
        Abort::GoAway(Reason::CANCEL),
    ] {
        let mut rig = Rig::start(json!({})).await;
        let head =
            Request::post("http://a/shop.Orders/Watch").header("content-type", "application/grpc");
        let (response, mut sender) = send_head(&rig.gateway, head.body(()).unwrap()).await;
        sender.send_data(Bytes::from(MESSAGE), true).unwrap();

        let stream = rig.target.request().await;
        stream.send(&[
            stream.head(&[("content-type", "application/grpc")]),
            stream.data(MESSAGE),
        ]);

        let mut body = with_timeout(response).await.unwrap().into_body();
        stream.abort_after(&[], abort);
        while with_timeout(body.data())
            .await
            .transpose()
            .unwrap()
            .is_some()
        {}
        let trailers = with_timeout(body.trailers()).await.unwrap().unwrap();
        assert_eq!(trailers["grpc-status"], "14", "{abort:?}");
    }
}

/// Returns no data, an event, and more than the window of an HTTP/2 client.
fn last_data() -> [String; 3] {
    [
        String::new(),
        "event: error\n\n".to_owned(),
        "x".repeat(10_000),
    ]
}

#[tokio::test]
async fn a_client_gets_the_head_and_the_data_that_arrive_together_with_a_reset() {
    let mut rig = Rig::start(json!({})).await;
    for version in VERSIONS {
        for abort in ABORTS {
            for data in last_data() {
                let (exchange, stream) = rig.get(version).await;
                stream.abort_after(&[stream.head(&[]), stream.data(&data)], abort);
                let (text, end) = exchange.head().await.read().await;
                assert_eq!(
                    (text.len(), end),
                    (data.len(), broken(version)),
                    "{version:?} {abort:?}"
                );
            }
        }
    }
}

#[tokio::test]
async fn a_client_gets_the_head_and_the_data_of_an_http1_target_that_closes_at_once() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let targets = json!([{"address": listener.local_addr().unwrap().to_string()}]);
    let rig = Rig::start(json!({"protocol": "http1", "targets": targets})).await;
    for version in VERSIONS {
        for data in last_data() {
            let exchange = Exchange::get(&rig.gateway, version).await;
            let mut target = Client(BufReader::new(
                with_timeout(listener.accept()).await.unwrap().0,
            ));
            target.head().await;
            target
                .write(format!(
                    "HTTP/1.1 200 OK\r\nContent-Length: 20000\r\n\r\n{data}"
                ))
                .await;
            drop(target);

            let (text, end) = exchange.head().await.read().await;
            assert_eq!(
                (text.len(), end),
                (data.len(), broken(version)),
                "{version:?}"
            );
        }
    }
}
