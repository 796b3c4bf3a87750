//! Upgrades of HTTP/1.1 connections: which protocols a target is offered, and which responses open
//! a tunnel.

use serde_json::json;
use tokio::{io::BufReader, net::TcpListener};

use crate::support::{
    Client, header, recorder::Recorder, settings, start_with_target, start_with_upstream, status,
    with_timeout,
};

#[tokio::test]
async fn a_target_is_offered_only_permitted_protocols_of_http_1_1_clients() {
    let target = Recorder::start().await;
    let gateway = start_with_target(target.address);
    for (version, connection, upgrade, offered) in [
        ("1.1", "upgrade", "tcp", "tcp"),
        ("1.1", "upgrade", "h2c, tcp", "tcp"),
        ("1.1", "upgrade", "tcp\r\nUpgrade: h2c", "tcp"),
        ("1.1", "upgrade", "h2c", ""),
        ("1.1", "keep-alive", "tcp", ""),
        ("1.0", "upgrade", "tcp", ""),
    ] {
        let request = format!(
            "GET / HTTP/{version}\r\nHost: a\r\nConnection: {connection}\r\n\
             Upgrade: {upgrade}\r\n\r\n"
        );
        let mut client = gateway.client().await;
        client.write(&request).await;
        assert_eq!(client.response().await.status, 200, "{request:?}");

        let seen = target.take().remove(0);
        assert_eq!(seen.values("upgrade").concat(), offered, "{request:?}");
        assert_eq!(
            seen.values("connection").is_empty(),
            offered.is_empty(),
            "{request:?}"
        );
    }
}

#[tokio::test]
async fn only_a_protocol_that_was_offered_opens_a_tunnel() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let upstream = json!({
        "targets": [{"address": listener.local_addr().unwrap().to_string()}],
        "health": {"passive": {"failures": 1_000}},
        "retry": {"attempts": 0},
    });
    let gateway = start_with_upstream(settings(), upstream);
    for (requested, chosen, want) in [
        ("a, tcp", "Upgrade: TCP\r\n", "101"),
        ("tcp", "", "502"),
        ("tcp", "Upgrade: tcp2\r\n", "502"),
        ("tcp", "Upgrade: tcp, h2c\r\n", "502"),
        ("h2c, tcp", "Upgrade: h2c\r\n", "502"),
        ("h2c", "Upgrade: h2c\r\n", "502"),
    ] {
        let mut client = gateway.client().await;
        let request = "GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\n";
        client
            .write(format!("{request}Upgrade: {requested}\r\n\r\n"))
            .await;

        let (stream, _) = with_timeout(listener.accept()).await.unwrap();
        let mut target = Client(BufReader::new(stream));
        target.head().await;
        let response = format!(
            "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade, x-hop\r\nX-Hop: 1\r\n\
             Transfer_Encoding: chunked\r\nContent-Length: 1\r\n{chosen}\r\n"
        );
        target.write(response).await;

        let head = client.head().await;
        assert_eq!(status(&head), want, "{requested} {chosen:?}");
        if want == "101" {
            assert_eq!(header(&head, "connection"), Some("upgrade"));
            for name in [
                "x-hop",
                "transfer_encoding",
                "transfer-encoding",
                "content-length",
            ] {
                assert_eq!(header(&head, name), None, "{head}");
            }
        }
    }
}
