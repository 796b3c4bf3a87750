//! Invalid responses of targets: the client gets a 502 or an incomplete response, and other clients
//! are not affected.

use crate::support::{
    Client, Origin, header, ok, settings, start_with_target, start_with_upstream, status, tcp::to,
    with_timeout,
};
use model::Kind;
use serde_json::json;
use tokio::{
    io::{AsyncWriteExt, BufReader},
    net::TcpListener,
};

/// A request that must not be sent twice.
const POST: &str = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n";

async fn accept(listener: &TcpListener) -> Client {
    let (stream, _) = with_timeout(listener.accept()).await.unwrap();
    Client(BufReader::new(stream))
}

/// Checks that the next client gets a correct response over a new connection to the target.
async fn next_is_answered(
    gateway: &crate::support::TestGateway,
    listener: &TcpListener,
    why: &str,
) {
    let mut client = gateway.client().await;
    client.write(POST).await;
    let mut target = accept(listener).await;
    target.head().await;
    target.write(ok("next")).await;
    assert_eq!(client.response().await.body, "next", "{why}");
}

#[tokio::test]
async fn invalid_response_heads_result_in_502() {
    let flood = format!(
        "{}{}",
        "HTTP/1.1 103 Early Hints\r\n\r\n".repeat(100),
        ok("")
    );
    let many = format!(
        "HTTP/1.1 200 OK\r\n{}Content-Length: 0\r\n\r\n",
        "X: y\r\n".repeat(1_000)
    );
    let large = format!(
        "HTTP/1.1 200 OK\r\nX: {}\r\nContent-Length: 0\r\n\r\n",
        "y".repeat(100_000)
    );
    for (why, answer) in [
        ("no HTTP", "SSH-2.0-OpenSSH\r\n\r\n"),
        (
            "an empty line before it",
            "\r\nHTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n",
        ),
        (
            "another version",
            "HTTP/2.0 200 OK\r\nContent-Length: 0\r\n\r\n",
        ),
        ("no version", "200 OK\r\nContent-Length: 0\r\n\r\n"),
        (
            "a status below 100",
            "HTTP/1.1 099 OK\r\nContent-Length: 0\r\n\r\n",
        ),
        (
            "a status of two digits",
            "HTTP/1.1 20 OK\r\nContent-Length: 0\r\n\r\n",
        ),
        (
            "a status of four digits",
            "HTTP/1.1 2000 OK\r\nContent-Length: 0\r\n\r\n",
        ),
        (
            "a status that is none",
            "HTTP/1.1 OK\r\nContent-Length: 0\r\n\r\n",
        ),
        (
            "LF alone after the status line",
            "HTTP/1.1 200 OK\nContent-Length: 0\r\n\r\n",
        ),
        (
            "LF alone after a header",
            "HTTP/1.1 200 OK\r\nContent-Length: 0\n\r\n",
        ),
        (
            "LF alone at the end",
            "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\n",
        ),
        (
            "CR in a value",
            "HTTP/1.1 200 OK\r\nX: y\rz\r\nContent-Length: 0\r\n\r\n",
        ),
        (
            "NUL in a value",
            "HTTP/1.1 200 OK\r\nX: y\0\r\nContent-Length: 0\r\n\r\n",
        ),
        (
            "NUL in a name",
            "HTTP/1.1 200 OK\r\nX\0: y\r\nContent-Length: 0\r\n\r\n",
        ),
        (
            "no colon",
            "HTTP/1.1 200 OK\r\nX\r\nContent-Length: 0\r\n\r\n",
        ),
        (
            "two lengths",
            "HTTP/1.1 200 OK\r\nContent-Length: 0\r\nContent-Length: 5\r\n\r\nhello",
        ),
        (
            "a list of lengths",
            "HTTP/1.1 200 OK\r\nContent-Length: 0, 0\r\n\r\n",
        ),
        (
            "a length with a plus",
            "HTTP/1.1 200 OK\r\nContent-Length: +0\r\n\r\n",
        ),
        (
            "a length that is none",
            "HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n",
        ),
        (
            "a length above 64 bits",
            "HTTP/1.1 200 OK\r\nContent-Length: 18446744073709551616\r\n\r\n",
        ),
        (
            "a length and a coding",
            "HTTP/1.1 200 OK\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        ),
        (
            "a coding and a length",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n",
        ),
        (
            "two codings",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n",
        ),
        (
            "chunked twice",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n\
             0\r\n\r\n",
        ),
        (
            "an unknown coding",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: x\r\n\r\n",
        ),
        (
            "a disguised coding",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: \x0bchunked\r\n\r\n0\r\n\r\n",
        ),
        (
            "a coding in HTTP/1.0",
            "HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        ),
        (
            "a 101 that nobody asked for",
            "HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\nConnection: upgrade\r\n\r\n",
        ),
        ("interim responses without end", &flood),
        ("too many headers", &many),
        ("too large a header", &large),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let gateway = start_with_target(listener.local_addr().unwrap());
        let mut client = gateway.client().await;
        client.write(POST).await;

        let mut target = accept(&listener).await;
        target.head().await;
        // The gateway may close the connection before everything is sent.
        let _ = target.0.get_mut().write_all(answer.as_bytes()).await;
        let mut response = client.response().await;
        while response.status == 103 {
            response = client.response().await;
        }
        assert_eq!(
            (response.status, header(&response.head, "content-type")),
            (502, Some("application/problem+json")),
            "{why}"
        );
        next_is_answered(&gateway, &listener, why).await;
    }
}

#[tokio::test]
async fn invalid_response_bodies_are_cut_off() {
    let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\ngood\r\n";
    for (why, rest) in [
        ("a size that is none", "x\r\nbad\r\n0\r\n\r\n"),
        ("a size with a sign", "+3\r\nbad\r\n0\r\n\r\n"),
        (
            "a size above 64 bits",
            "ffffffffffffffff3\r\nbad\r\n0\r\n\r\n",
        ),
        ("LF alone after a size", "3\nbad\r\n0\r\n\r\n"),
        ("no end of data", "2\r\nbad\r\n0\r\n\r\n"),
        ("LF in an extension", "3;\nbad\r\n0\r\n\r\n"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let gateway = start_with_target(listener.local_addr().unwrap());
        let mut client = gateway.client().await;
        client.write(POST).await;
        let mut target = accept(&listener).await;
        target.head().await;
        target.write(chunked).await;
        assert_eq!(status(&client.head().await), "200", "{why}");
        client.exact("4\r\ngood\r\n").await;
        let _ = target.0.get_mut().write_all(rest.as_bytes()).await;
        let rest = client.rest().await;
        assert!(!rest.ends_with("0\r\n\r\n"), "{why}: {rest:?}");
        next_is_answered(&gateway, &listener, why).await;
    }
}

/// A response that can't have a body has none, even if its target sends one (RFC 9112, section
/// 6.3). The extra data must not become the next response.
#[tokio::test]
async fn unexpected_bodies_are_discarded() {
    let poison = ok("poison");
    for (why, request, response) in [
        (
            "204",
            POST,
            format!("HTTP/1.1 204 No Content\r\n\r\n{poison}"),
        ),
        (
            "204 with a length",
            POST,
            format!(
                "HTTP/1.1 204 No Content\r\nContent-Length: {}\r\n\r\n{poison}",
                poison.len()
            ),
        ),
        (
            "204 in chunks",
            POST,
            format!(
                "HTTP/1.1 204 No Content\r\nTransfer-Encoding: chunked\r\n\r\n{:x}\r\n{poison}\r\n\
                 0\r\n\r\n",
                poison.len()
            ),
        ),
        (
            "304",
            POST,
            format!(
                "HTTP/1.1 304 Not Modified\r\nContent-Length: {}\r\n\r\n{poison}",
                poison.len()
            ),
        ),
        (
            "HEAD",
            "HEAD / HTTP/1.1\r\nHost: a\r\n\r\n",
            format!(
                "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{poison}",
                poison.len()
            ),
        ),
        ("more than its length", POST, format!("{}{poison}", ok(""))),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let gateway = start_with_target(listener.local_addr().unwrap());
        let mut client = gateway.client().await;
        client.write(request).await;
        let mut target = accept(&listener).await;
        target.head().await;
        target.write(&response).await;
        let head = client.head().await;
        assert!(
            matches!(status(&head), "200" | "204" | "304"),
            "{why}: {head}"
        );
        assert_eq!(target.rest().await, "", "{why}");
        next_is_answered(&gateway, &listener, why).await;
    }
}

#[tokio::test]
async fn late_data_of_a_target_is_discarded() {
    // A 204 response that announces a body. If that arrived late, it could be errorn for the
    // response to the next request.
    for framing in ["Content-Length: 6", "Transfer-Encoding: chunked"] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let gateway = start_with_target(listener.local_addr().unwrap());
        let mut client = gateway.client().await;
        client.write(POST).await;
        let mut target = accept(&listener).await;
        target.head().await;
        target
            .write(format!("HTTP/1.1 204 No Content\r\n{framing}\r\n\r\n"))
            .await;
        assert_eq!(status(&client.head().await), "204");
        next_is_answered(&gateway, &listener, framing).await;
    }
}

#[tokio::test]
async fn a_426_contains_the_upgrade_header() {
    const CLOSE: &str = "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    // HTTP/1.0 has no upgrades.
    const OLD: &str = "GET / HTTP/1.0\r\nHost: a\r\n\r\n";
    for (offered, request, upgrade, connection) in [
        (
            "Upgrade: websocket, x\r\n",
            GET,
            Some("websocket, x"),
            Some("upgrade"),
        ),
        (
            "Upgrade: websocket\r\nUpgrade: x\r\n",
            GET,
            Some("websocket, x"),
            Some("upgrade"),
        ),
        (
            "Upgrade: websocket\r\n",
            CLOSE,
            Some("websocket"),
            Some("close, upgrade"),
        ),
        ("Upgrade: websocket\r\n", OLD, None, Some("close")),
        // The gateway would not accept an upgrade to these protocols.
        (
            "Upgrade: h2c, websocket, TLS/1.2\r\n",
            GET,
            Some("websocket"),
            Some("upgrade"),
        ),
        ("Upgrade: TLS/1.2, HTTP/1.1\r\n", GET, None, None),
        ("Upgrade: \r\n", GET, None, None),
        ("", GET, None, None),
    ] {
        let response = format!(
            "HTTP/1.1 426 Upgrade Required\r\nConnection: upgrade, y\r\n{offered}Y: z\r\n\
             Content-Length: 0\r\n\r\n"
        );
        let origin = Origin::with_response(move |_| response.clone()).await;
        let gateway = start_with_target(origin.address);
        let mut client = gateway.client().await;
        client.write(request).await;

        let head = client.response().await.head;
        assert_eq!((status(&head), header(&head, "y")), ("426", None), "{head}");
        assert_eq!(
            (header(&head, "upgrade"), header(&head, "connection")),
            (upgrade, connection),
            "{head}"
        );
    }
}

#[tokio::test]
async fn hop_by_hop_fields_are_removed_and_only_a_client_that_asks_gets_trailers() {
    let response = "HTTP/1.1 200 OK\r\nConnection: x-hop\r\nX-Hop: 1\r\nContent_Length: 9\r\n\
                    Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n\
                    0\r\nX-Sum: 1\r\nContent-Length: 9\r\nUpgrade: x\r\n\r\n";
    let origin = Origin::with_response(move |_| response.to_owned()).await;
    let gateway = start_with_target(origin.address);
    for (te, trailers) in [("trailers", "x-sum: 1\r\n"), ("gzip", "")] {
        let request = format!("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nTE: {te}\r\n\r\n");
        let received = gateway.send(request).await;
        let (head, body) = received.split_once("\r\n\r\n").unwrap();
        for name in ["x-hop", "content_length"] {
            assert_eq!(header(head, name), None, "{head}");
        }
        assert_eq!(body, format!("2\r\nok\r\n0\r\n{trailers}\r\n"));
        assert_eq!(
            header(&origin.last().head, "te").is_some(),
            te == "trailers"
        );
    }
}

#[tokio::test]
async fn head_bytes_max_also_limits_the_heads_of_targets() {
    for (bytes, want) in [(19_000, 200), (21_000, 502)] {
        let value = "y".repeat(bytes);
        let response = format!("HTTP/1.1 200 OK\r\nX: {value}\r\nContent-Length: 0\r\n\r\n");
        let origin = Origin::with_response(move |_| response.clone()).await;
        let mut settings = settings();
        settings.limits.head_bytes_max = 20_000;
        let gateway = start_with_upstream(settings, to(&[origin.address]));

        let mut client = gateway.client().await;
        client.write(POST).await;
        assert_eq!(client.response().await.status, want);
    }
}

#[tokio::test]
async fn a_denial_of_forward_auth_loses_its_hop_by_hop_headers() {
    let denial = "HTTP/1.1 403 Forbidden\r\nConnection: x-hop\r\nX-Hop: 1\r\nX-Why: no\r\n\
                  Content_Length: 9\r\nContent-Length: 0\r\n\r\n";
    let origin = Origin::with_response(move |_| denial.to_owned()).await;
    let gateway = start_with_target(origin.address);
    let policy = json!({"type": "forward-auth", "upstream": "u"});
    let route = json!({"policies": ["ask"], "upstream": "u"});
    gateway
        .put(&[(Kind::Policy, "ask", policy), (Kind::Route, "r", route)])
        .await;

    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let head = client.head().await;
    let values = ["x-why", "connection", "x-hop", "content_length"].map(|name| header(&head, name));
    assert_eq!(values, [Some("no"), None, None, None], "{head}");
}
