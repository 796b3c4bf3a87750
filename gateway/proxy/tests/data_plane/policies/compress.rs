//! Compression of responses, with real sockets on both sides.

use std::io::Read;

use crate::support::{
    Client, Origin, TestGateway, header, settings, start, wait_until, with_timeout,
};
use model::Kind;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
};

/// Starts a gateway that compresses the responses of this target.
fn compressing(address: std::net::SocketAddr) -> TestGateway {
    start(
        settings(),
        &[
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": address.to_string()}]}),
            ),
            (Kind::Policy, "small", json!({"type": "compress"})),
            (
                Kind::Route,
                "r",
                json!({"policies": ["small"], "upstream": "u"}),
            ),
        ],
    )
}

/// Reads the next chunk. The last one is empty.
async fn chunk(client: &mut Client) -> Vec<u8> {
    let line = client.line().await;
    let length = usize::from_str_radix(line.trim_end(), 16).unwrap();
    let mut bytes = vec![0; length + 2];
    with_timeout(client.0.read_exact(&mut bytes)).await.unwrap();
    bytes.truncate(length);
    bytes
}

/// Decompresses as much of the data as is there.
fn gunzipped(bytes: &[u8]) -> String {
    let mut text = Vec::new();
    // Decompression of an unfinished stream ends with an error.
    let _ = flate2::read::GzDecoder::new(bytes).read_to_end(&mut text);
    String::from_utf8(text).unwrap()
}

#[tokio::test]
async fn each_event_arrives_without_waiting_for_the_next() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = compressing(listener.local_addr().unwrap());
    let mut client = gateway.client().await;
    client
        .write("GET / HTTP/1.1\r\nHost: a\r\nAccept-Encoding: gzip\r\n\r\n")
        .await;

    let (target, _) = with_timeout(listener.accept()).await.unwrap();
    let mut target = Client(BufReader::new(target));
    let asked = target.head().await;
    assert_eq!(header(&asked, "accept-encoding"), Some("gzip"));

    target
        .write(
            "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\
             Transfer-Encoding: chunked\r\n\r\n",
        )
        .await;

    let head = client.head().await;
    assert_eq!(header(&head, "content-encoding"), Some("gzip"));
    assert_eq!(header(&head, "vary"), Some("accept-encoding"));
    let mut seen = Vec::new();
    let mut sent = String::new();
    for number in 0..3 {
        let event = format!("data: {number}\n\n");
        target
            .write(format!("{:x}\r\n{event}\r\n", event.len()))
            .await;
        sent.push_str(&event);
        while gunzipped(&seen) != sent {
            seen.extend(chunk(&mut client).await);
        }
    }

    target.write("0\r\n\r\n").await;
    loop {
        let chunk = chunk(&mut client).await;
        if chunk.is_empty() {
            break;
        }
        seen.extend(chunk);
    }

    let mut whole = String::new();
    flate2::read::GzDecoder::new(&seen[..])
        .read_to_string(&mut whole)
        .unwrap();
    assert_eq!(whole, sent);

    wait_until(|| {
        gateway.metric("phalanx_compress_in_bytes_total{encoding=\"gzip\"}")
            == Some(sent.len() as f64)
    })
    .await;
    let out = gateway.metric("phalanx_compress_out_bytes_total{encoding=\"gzip\"}");
    assert_eq!(out, Some(seen.len() as f64));
}

#[tokio::test]
async fn an_incomplete_body_stays_incomplete_when_compressed() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = compressing(listener.local_addr().unwrap());
    let mut client = gateway.client().await;
    client
        .write("GET / HTTP/1.1\r\nHost: a\r\nAccept-Encoding: zstd\r\n\r\n")
        .await;

    let (mut target, _) = with_timeout(listener.accept()).await.unwrap();
    let mut asked = vec![0; 1024];
    assert!(with_timeout(target.read(&mut asked)).await.unwrap() > 0);
    let text = "word ".repeat(1000);
    let head = "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 10000\r\n\r\n";
    target
        .write_all(format!("{head}{text}").as_bytes())
        .await
        .unwrap();

    let head = client.head().await;
    assert_eq!(header(&head, "content-encoding"), Some("zstd"));
    assert_eq!(header(&head, "content-length"), None);
    drop(target);

    let mut all = Vec::new();
    let _ = with_timeout(client.0.read_to_end(&mut all)).await;
    assert!(!all.ends_with(b"0\r\n\r\n"), "the end of a whole body");
}

#[tokio::test]
async fn compressed_and_plain_responses_share_a_connection() {
    let origin = Origin::with_response(|_| {
        let body = "words ".repeat(500);
        format!(
            "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
    })
    .await;
    let gateway = compressing(origin.address);
    let mut client = gateway.client().await;
    for _ in 0..3 {
        client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
        let response = client.response().await;
        assert_eq!((response.status, response.body.len()), (200, 3000));
        assert_eq!(header(&response.head, "vary"), Some("accept-encoding"));

        client
            .write("GET / HTTP/1.1\r\nHost: a\r\nAccept-Encoding: gzip\r\n\r\n")
            .await;
        let head = client.head().await;
        assert_eq!(header(&head, "content-encoding"), Some("gzip"));

        let mut seen = Vec::new();
        loop {
            let chunk = chunk(&mut client).await;
            if chunk.is_empty() {
                break;
            }
            seen.extend(chunk);
        }
        assert_eq!(gunzipped(&seen).len(), 3000);
    }
    assert_eq!(
        gateway.metric("phalanx_upstream_connections_total"),
        Some(1.0)
    );
}

#[tokio::test]
async fn an_upload_can_continue_after_an_early_response() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = compressing(listener.local_addr().unwrap());
    let mut client = gateway.client().await;
    client
        .write(
            "POST / HTTP/1.1\r\nHost: a\r\nAccept-Encoding: gzip\r\nContent-Length: 10\r\n\r\n\
             01234",
        )
        .await;

    let mut target = Client(BufReader::new(
        with_timeout(listener.accept()).await.unwrap().0,
    ));
    target.head().await;
    target
        .write(format!(
            "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: 3000\r\n\r\n{}",
            "words ".repeat(500)
        ))
        .await;
    assert_eq!(
        header(&client.head().await, "content-encoding"),
        Some("gzip")
    );

    while !chunk(&mut client).await.is_empty() {}
    client.write("56789").await;
    target.exact("0123456789").await;
}
