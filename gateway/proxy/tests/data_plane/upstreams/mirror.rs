//! Mirroring: copies of requests are sent to other upstreams.

use crate::support::{Origin, TestGateway, header, settings, start, wait_until};
use model::Kind;
use serde_json::{Value, json};
use tokio::net::TcpListener;

fn with_mirror(origin: &Origin, mirror: std::net::SocketAddr, fields: Value) -> TestGateway {
    let target =
        |address: std::net::SocketAddr| json!({"targets": [{"address": address.to_string()}]});
    let mut wanted = json!({"upstream": "copies"});
    wanted
        .as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    start(
        settings(),
        &[
            (Kind::Upstream, "u", target(origin.address)),
            (Kind::Upstream, "copies", target(mirror)),
            (
                Kind::Route,
                "r",
                json!({"upstream": "u", "mirror": [wanted]}),
            ),
        ],
    )
}

#[tokio::test]
async fn the_mirror_gets_a_copy_and_its_response_is_ignored() {
    let origin = Origin::with_body("hello").await;
    let copies = Origin::with_body("copied").await;
    let gateway = with_mirror(&origin, copies.address, json!({}));
    let mut client = gateway.client().await;
    client
        .write("GET /a?b HTTP/1.1\r\nHost: a\r\nX-Mine: 1\r\n\r\n")
        .await;
    assert_eq!(client.response().await.body, "hello");

    wait_until(|| copies.count() == 1).await;
    let got = copies.last().head;
    let wanted = origin.last().head;
    assert!(
        got.starts_with("GET /a?b HTTP/1.1\r\n") && header(&got, "x-mine") == Some("1"),
        "{got}"
    );
    assert_eq!(
        header(&got, "x-request-id"),
        header(&wanted, "x-request-id")
    );

    client
        .write("POST /p HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello")
        .await;
    assert_eq!(client.response().await.body, "hello");

    wait_until(|| copies.count() == 2).await;
    assert_eq!(
        (copies.last().body.as_str(), origin.last().body.as_str()),
        ("hello", "hello")
    );
    assert_eq!(
        gateway.metric("phalanx_upstream_mirrors_total{upstream=\"copies\"}"),
        Some(2.0)
    );
}

#[tokio::test]
async fn a_hanging_mirror_delays_no_request() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let origin = Origin::with_body("hello").await;
    let gateway = with_mirror(&origin, silent.local_addr().unwrap(), json!({}));
    let mut client = gateway.client().await;
    for _ in 0..400 {
        client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
        assert_eq!(client.response().await.body, "hello");
    }

    // The number of copies in flight is limited. On a slow machine, the first copies may time out.
    let count = |name| {
        gateway
            .metric(&format!("phalanx_upstream_{name}{{upstream=\"copies\"}}"))
            .unwrap()
    };
    let sent = count("mirrors_total");
    let dropped = count("mirrors_dropped_total");
    assert!(
        sent >= 256.0 && dropped > 0.0 && sent + dropped == 400.0,
        "{sent} {dropped}"
    );
}

#[tokio::test]
async fn a_body_that_is_too_large_is_not_copied() {
    let origin = Origin::with_body("hello").await;
    let copies = Origin::with_body("copied").await;
    let gateway = with_mirror(&origin, copies.address, json!({}));
    let mut client = gateway.client().await;
    let long = "x".repeat(65_537);
    client
        .write(format!(
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 65537\r\n\r\n{long}"
        ))
        .await;
    assert_eq!(client.response().await.body, "hello");
    assert_eq!(origin.last().body.len(), 65_537);

    wait_until(|| {
        gateway.metric("phalanx_upstream_mirrors_dropped_total{upstream=\"copies\"}") == Some(1.0)
    })
    .await;
    assert_eq!(copies.count(), 0);
}

#[tokio::test]
async fn the_percentage_decides_how_many_requests_are_mirrored() {
    let origin = Origin::with_body("hello").await;
    let copies = Origin::with_body("copied").await;
    let gateway = with_mirror(&origin, copies.address, json!({"percent": 30}));
    let mut client = gateway.client().await;
    for _ in 0..200 {
        client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
        client.response().await;
    }
    let sent = gateway
        .metric("phalanx_upstream_mirrors_total{upstream=\"copies\"}")
        .unwrap();
    assert!((20.0..=110.0).contains(&sent), "{sent} of 200");
}
