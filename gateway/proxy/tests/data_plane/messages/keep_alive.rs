//! A client connection carries another request only if the gateway and the client both know where
//! the last request and its response have ended.

use tokio::{io::BufReader, net::TcpListener};

use crate::support::{
    Client, Origin, frame_client::start_with_routes, header, ok, settings, tcp::to, unused_address,
    with_timeout,
};

/// A request that the gateway answers itself with `own`, and that ends the connection.
const LAST: &str = "GET /own HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
const CHUNKED: &str = "HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";

#[tokio::test]
async fn a_request_after_an_unneeded_body_is_served_only_if_the_body_is_small_and_valid() {
    let gateway = start_with_routes(settings(), to(&[unused_address()]));
    let chunks = |bytes: usize| format!("{bytes:x}\r\n{}\r\n0\r\n\r\n", "x".repeat(bytes));
    for (why, body, responses) in [
        ("at the limit", chunks(64 * 1024), 2),
        ("above the limit", chunks(64 * 1024 + 1), 1),
        ("no last chunk", "1\r\nx\r\n".to_owned(), 1),
        ("invalid trailers", "0\r\na : b\r\n\r\n".to_owned(), 1),
    ] {
        let received = gateway
            .send(format!("POST /own {CHUNKED}{body}{LAST}"))
            .await;
        assert_eq!(
            received.matches("HTTP/1.1 ").count(),
            responses,
            "{why}: {received}"
        );
    }
}

#[tokio::test]
async fn a_body_that_becomes_invalid_after_its_response_ends_the_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = start_with_routes(settings(), to(&[listener.local_addr().unwrap()]));
    for (rest, is_served) in [
        ("", false),
        ("0\r\na : b\r\n\r\n", false),
        ("0\r\n\r\n", true),
    ] {
        let mut client = gateway.client().await;
        client.write(format!("POST / {CHUNKED}1\r\nx\r\n")).await;
        let (stream, _) = with_timeout(listener.accept()).await.unwrap();
        let mut target = Client(BufReader::new(stream));
        target.head().await;
        target.write(ok("early")).await;
        assert_eq!(client.response().await.body, "early");

        client.write(format!("{rest}{LAST}")).await;
        let received = client.rest().await;
        assert_eq!(!received.is_empty(), is_served, "{rest:?}: {received}");
    }
}

#[tokio::test]
async fn a_response_without_a_length_ends_an_http_1_0_connection_despite_keep_alive() {
    let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n";
    let origin = Origin::with_response(move |_| chunked.to_owned()).await;
    let gateway = start_with_routes(settings(), to(&[origin.address]));
    let mut client = gateway.client().await;
    client
        .write("GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n")
        .await;

    let head = client.head().await;
    assert_eq!(header(&head, "connection"), Some("close"), "{head}");
    assert_eq!(client.rest().await, "ok");
}

#[tokio::test]
async fn a_body_that_stalls_after_its_response_ends_the_connection() {
    let gateway = start_with_routes(settings(), to(&[unused_address()]));
    let received = gateway
        .send("POST /own HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\na")
        .await;
    assert!(received.ends_with("own"), "{received}");
}

#[tokio::test]
async fn a_target_that_closes_its_connection_does_not_close_that_of_the_client() {
    let closing = "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
    let origin = Origin::with_response(move |_| closing.to_owned()).await;
    let gateway = start_with_routes(settings(), to(&[origin.address]));
    let received = gateway
        .send(format!("GET / HTTP/1.1\r\nHost: a\r\n\r\n{LAST}"))
        .await;
    assert!(received.ends_with("own"), "{received}");
}

#[tokio::test]
async fn no_request_is_served_after_one_that_is_invalid_or_closes_the_connection() {
    let gateway = start_with_routes(settings(), to(&[unused_address()]));
    for first in [
        "GET /own HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n",
        "GET /own HTTP/1.0\r\n\r\n",
        "GET /own HTTP/1.1\r\nHost: a\r\nHost: a\r\n\r\n",
        "GET /own HTTP/1.1\r\nHost: a\r\nExpect: tea\r\n\r\n",
        "GET /own HTTP/1.1\r\nHost: a\r\nContent-Length: x\r\n\r\n",
        // A gRPC call gets its errors in another format.
        "POST /own HTTP/1.1\r\nHost: a\r\nHost: a\r\nContent-Type: application/grpc\r\n\r\n",
    ] {
        let received = gateway.send(format!("{first}{LAST}")).await;
        assert_eq!(
            received.matches("HTTP/1.1 ").count(),
            1,
            "{first:?}: {received}"
        );
    }
}
