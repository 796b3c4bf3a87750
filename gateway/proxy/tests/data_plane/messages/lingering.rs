//! The lingering close: clients that send their whole upload before they read an early response.

use std::time::Duration;

use crate::{
    client::{client_config, connect, self_signed},
    support::{Client, settings, start, start_with_target, status, wait_until, with_timeout},
};
use model::Kind;
use rustls::version::TLS13;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::TcpListener,
};

/// More than fits into the socket buffers on the way.
const UPLOAD_BYTES: usize = 32 << 20;

fn post(bytes: usize) -> String {
    format!("POST / HTTP/1.1\r\nHost: a.example\r\nContent-Length: {bytes}\r\n\r\n")
}

/// Sends a large request without reading. Panics if the gateway resets the connection.
async fn upload(client: &mut (impl AsyncWrite + Unpin)) {
    client
        .write_all(post(UPLOAD_BYTES).as_bytes())
        .await
        .unwrap();
    let block = vec![b'x'; 1 << 16];
    for _ in 0..UPLOAD_BYTES / block.len() {
        with_timeout(client.write_all(&block)).await.unwrap();
    }
    with_timeout(client.flush()).await.unwrap();
}

#[tokio::test]
async fn a_large_upload_gets_the_refusal_of_the_gateway() {
    let certificate = self_signed(&["a.example"]);
    let mut settings = settings();
    settings.listen_tls = vec!["127.0.0.1:0".parse().unwrap()];
    let route = json!({"respond": {"status": 403}});
    let gateway = start(
        settings,
        &[
            (Kind::Certificate, "a", certificate.spec()),
            (Kind::Route, "r", route),
        ],
    );

    let mut plain = gateway.client().await;
    upload(&mut plain.0).await;
    assert_eq!(plain.response().await.status, 403);

    let config = client_config(&[&certificate], &["http/1.1"], &[&TLS13]);
    let mut secure = connect(gateway.tls(), "a.example", config).await.unwrap();
    upload(&mut secure).await;
    let mut response = String::new();
    with_timeout(secure.read_to_string(&mut response))
        .await
        .unwrap();
    assert_eq!(status(&response), "403");

    drop((plain, secure));
    wait_until(|| gateway.metric("phalanx_connections ") == Some(0.0)).await;
}

#[tokio::test]
async fn a_large_upload_gets_the_refusal_of_a_target_that_closes_or_stops_reading() {
    for closes in [true, false] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let gateway = start_with_target(listener.local_addr().unwrap());
        let mut client = gateway.client().await;
        let refusing = async {
            let (stream, _) = with_timeout(listener.accept()).await.unwrap();
            stream.set_nodelay(true).unwrap();
            let mut target = Client(BufReader::new(stream));
            target.head().await;
            target
                .write("HTTP/1.1 413 Content Too Large\r\nContent-Length: 3\r\n\r\nbig")
                .await;
            if closes { None } else { Some(target) }
        };
        let ((), _kept) = tokio::join!(upload(&mut client.0), refusing);
        let response = client.response().await;
        assert_eq!(
            (response.status, response.body.as_str()),
            (413, "big"),
            "{closes}"
        );
    }
}

#[tokio::test]
async fn an_endless_upload_delays_neither_other_clients_nor_a_shutdown() {
    let gateway = start(
        settings(),
        &[(Kind::Route, "r", json!({"respond": {"status": 403}}))],
    );
    let mut client = gateway.client().await;
    client.write(post(1 << 40)).await;
    assert_eq!(client.response().await.status, 403);

    let sending = tokio::spawn(async move {
        let block = vec![b'x'; 1 << 16];
        while client.0.write_all(&block).await.is_ok() {}
    });
    let other = gateway
        .send("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        .await;
    assert_eq!(status(&other), "403");

    // The test would give up before the long time limit of the lingering close.
    with_timeout(gateway.inner.drain(Duration::from_secs(60))).await;
    with_timeout(sending).await.unwrap();
}
