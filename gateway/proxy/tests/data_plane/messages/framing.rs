//! Requests with invalid framing, hosts or paths, sent byte by byte to a gateway with a real
//! target.

use crate::support::{Origin, header, start_with_target, status, wait_until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Sends each request, and expects this status with a problem document, a closed connection, and no
/// request at the target.
async fn check_refusals(want: &str, requests: &[&str]) {
    let origin = Origin::with_body("hello").await;
    let gateway = start_with_target(origin.address);
    for request in requests {
        let response = gateway.send(request).await;
        assert_eq!(status(&response), want, "{request:?} got {response:?}");
        is_problem(&response);
    }

    let count = requests.len() as f64;
    wait_until(|| gateway.metric("phalanx_requests_total{class=\"4xx\"}") == Some(count)).await;
    let reason = match want {
        "414" => "target_too_long",
        "431" => "headers_too_large",
        _ => "invalid",
    };
    let refusals = format!("phalanx_refusals_total{{reason=\"{reason}\",code=\"{reason}\"}}");
    assert_eq!(gateway.metric(&refusals), Some(count));

    let got: Vec<_> = origin
        .requests
        .lock()
        .unwrap()
        .iter()
        .map(|got| got.head.clone())
        .collect();
    assert_eq!(got, [] as [String; 0]);
}

/// Asserts that this is a single complete response with a problem document, and that the connection
/// is closed.
fn is_problem(response: &str) {
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert_eq!(response.matches("HTTP/1.1 ").count(), 1, "{response:?}");
    assert_eq!(header(head, "connection"), Some("close"), "{response:?}");
    assert_eq!(
        header(head, "content-type"),
        Some("application/problem+json"),
        "{response:?}"
    );
    assert_eq!(
        header(head, "content-length").map(str::parse),
        Some(Ok(body.len())),
        "{response:?}"
    );
    assert!(header(head, "date").is_some(), "{response:?}");

    let problem: serde_json::Value = serde_json::from_str(body).unwrap();
    assert_eq!(problem["status"].to_string(), status(response));
    assert_eq!(problem["request_id"].as_str(), header(head, "x-request-id"));
}

#[tokio::test]
async fn invalid_heads_get_400_and_the_connection_is_closed() {
    check_refusals(
        "400",
        &[
            "GET / HTTP/1.1\nHost: a\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\nX: y\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\r\n\n",
            "GET / HTTP/1.1\r\nHost: a\r\nX: a\rb\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\r\nX: a\r\n b\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\r\nX: a\0b\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\r\nX : a\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\r\nX\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\r\n: x\r\n\r\n",
            "GET / HTTP/1.1\r\nHost : a\r\n\r\n",
            "GET  / HTTP/1.1\r\nHost: a\r\n\r\n",
            "GET /a b HTTP/1.1\r\nHost: a\r\n\r\n",
            "GET / HTTP/1.1 \r\nHost: a\r\n\r\n",
            "GET / http/1.1\r\nHost: a\r\n\r\n",
            "G@T / HTTP/1.1\r\nHost: a\r\n\r\n",
            "\0\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n\
             0\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nContent-Length: 1\r\n\r\n\
             0\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nContent-Length: 1\r\n\r\nx",
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nx",
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: +1\r\n\r\nx",
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1, 1\r\n\r\nx",
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: \r\n\r\nx",
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 18446744073709551617\r\n\r\nx",
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length : 1\r\n\r\nx",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked, identity\r\n\r\n0\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: xchunked\r\n\r\n0\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding:\x0bchunked\r\n\r\n0\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding : chunked\r\n\r\n0\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding:\r\n chunked\r\n\r\n0\r\n\r\n",
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: x\r\n\
             \r\n0\r\n\r\n",
            "POST / HTTP/1.0\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        ],
    )
    .await;
}

#[tokio::test]
async fn invalid_hosts_get_400() {
    check_refusals(
        "400",
        &[
            "GET / HTTP/1.1\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\r\nHost: a\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n",
            "GET http://b/ HTTP/1.1\r\nHost: a\r\n\r\n",
            "GET http://a:80/ HTTP/1.1\r\nHost: a\r\n\r\n",
            "GET http://x@a/ HTTP/1.1\r\nHost: a\r\n\r\n",
            "GET http://a/ HTTP/1.1\r\n\r\n",
            "GET ftp://a/ HTTP/1.1\r\nHost: a\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a/b\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a b\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: x@a\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a:b\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a,b\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: [::1\r\n\r\n",
            "GET / HTTP/1.1\r\nHost:\r\n\r\n",
            "CONNECT a:80 HTTP/1.1\r\nHost: a:80\r\n\r\n",
            "GET * HTTP/1.1\r\nHost: a\r\n\r\n",
        ],
    )
    .await;
}

#[tokio::test]
async fn invalid_paths_get_400() {
    check_refusals(
        "400",
        &[
            "GET /a%2Fb HTTP/1.1\r\nHost: a\r\n\r\n",
            "GET /a%5cb HTTP/1.1\r\nHost: a\r\n\r\n",
            "GET /a%00b HTTP/1.1\r\nHost: a\r\n\r\n",
            "GET /a%252Fb HTTP/1.1\r\nHost: a\r\n\r\n",
            "GET /a\\b HTTP/1.1\r\nHost: a\r\n\r\n",
            "GET /a#b HTTP/1.1\r\nHost: a\r\n\r\n",
            "GET /a%zz HTTP/1.1\r\nHost: a\r\n\r\n",
        ],
    )
    .await;
}

#[tokio::test]
async fn heads_above_the_limits_get_414_or_431() {
    let long = "a".repeat(20_000);
    check_refusals(
        "414",
        &[&format!("GET /{long} HTTP/1.1\r\nHost: a\r\n\r\n")],
    )
    .await;

    let huge = "a".repeat(80_000);
    let many = "X: y\r\n".repeat(200);
    check_refusals(
        "431",
        &[
            &format!("GET / HTTP/1.1\r\nHost: a\r\nX: {huge}\r\n\r\n"),
            &format!("GET / HTTP/1.1\r\nHost: a\r\n{many}\r\n"),
        ],
    )
    .await;
}

#[tokio::test]
async fn invalid_chunks_are_rejected() {
    let origin = Origin::with_body("hello").await;
    let gateway = start_with_target(origin.address);
    for body in [
        "x\r\n",
        "+1\r\na\r\n0\r\n\r\n",
        "0x1\r\na\r\n0\r\n\r\n",
        "1 \r\na\r\n0\r\n\r\n",
        "1\na\r\n0\r\n\r\n",
        "1\r\nab\r\n0\r\n\r\n",
        "1\r\na\n0\r\n\r\n",
        "ffffffffffffffff1\r\na\r\n0\r\n\r\n",
        "1;a\nb\r\na\r\n0\r\n\r\n",
        "0\r\nX: y\n\r\n",
    ] {
        let request =
            format!("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n{body}");
        let response = gateway.send(&request).await;
        assert_eq!(status(&response), "400", "{body:?} got {response:?}");
        assert_eq!(
            header(&response, "content-type"),
            Some("application/problem+json")
        );
    }
    assert_eq!(origin.count(), 0);
    wait_until(|| gateway.metric("phalanx_framing_refusals_total") == Some(10.0)).await;
}

#[tokio::test]
async fn earlier_pipelined_requests_are_answered_before_an_error() {
    let origin = Origin::with_body("hello").await;
    let gateway = start_with_target(origin.address);
    for cut in [0, 1, 30, 40] {
        let good = "GET /good HTTP/1.1\r\nHost: a\r\n\r\n";
        let bad = "GET /bad HTTP/1.1\r\nHost: a\r\nX: y\nZ: z\r\n\r\n";
        let mut client = gateway.client().await;
        client.write(&format!("{good}{}", &bad[..cut])).await;
        let answer = client.response().await;
        assert_eq!((answer.status, answer.body.as_str()), (200, "hello"));
        client.write(&bad[cut..]).await;
        let rest = client.rest().await;
        assert_eq!(status(&rest), "400", "{rest:?}");
        is_problem(&rest);
    }

    let response = gateway
        .send(
            "GET /1 HTTP/1.1\r\nHost: a\r\n\r\nGET /2 HTTP/1.1\r\nHost: a\r\n\r\n\
             GET /3 HTTP/1.1\nHost: a\r\n\r\n",
        )
        .await;
    let statuses: Vec<_> = response
        .match_indices("HTTP/1.1 ")
        .map(|(at, _)| &response[at + 9..at + 12])
        .collect();
    assert_eq!(statuses, ["200", "200", "400"], "{response:?}");
    is_problem(response.rsplit_once("hello").unwrap().1);
}

/// The response of the library hyper to an invalid head.
const BARE: &str = "HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

#[tokio::test]
async fn a_400_of_the_target_is_forwarded_unchanged() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = start_with_target(listener.local_addr().unwrap());
    let mut client = gateway.client().await;
    // The next head has already arrived when the end of the body is forwarded.
    client
        .write("GET / HTTP/1.1\r\nHost: a\r\n\r\nGET / HTTP/1.1\nHost: a\r\n\r\n")
        .await;

    let (mut origin, _) = listener.accept().await.unwrap();
    let mut seen = [0; 4096];
    let _ = origin.read(&mut seen).await.unwrap();
    let head = format!(
        "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n",
        2 * BARE.len()
    );
    origin.write_all(head.as_bytes()).await.unwrap();
    client.head().await;
    for _ in 0..2 {
        origin.write_all(BARE.as_bytes()).await.unwrap();
        client.exact(BARE).await;
    }
    is_problem(&client.rest().await);

    let origin = Origin::with_response(|_| BARE.to_owned()).await;
    let gateway = start_with_target(origin.address);
    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let response = client.response().await;
    assert_eq!((response.status, response.body.as_str()), (400, ""));
    assert_eq!(header(&response.head, "content-type"), None);
}

#[tokio::test]
async fn a_body_that_looks_like_a_request_is_not_parsed() {
    let origin = Origin::with_body("hello").await;
    let gateway = start_with_target(origin.address);
    let inner = "GET /inner HTTP/1.1\nHost: a\r\n\r\n";
    let mut client = gateway.client().await;
    client
        .write(&format!(
            "POST /outer HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{inner}",
            inner.len()
        ))
        .await;
    assert_eq!(client.response().await.status, 200);
    assert_eq!(origin.last().body, inner);

    client
        .write(&format!(
            "POST /outer HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n{:x}\r\n\
             {inner}\r\n0\r\n\r\n",
            inner.len()
        ))
        .await;
    assert_eq!(client.response().await.status, 200);
    assert!(origin.last().body.contains(inner));
    assert_eq!(origin.count(), 2);
}

#[tokio::test]
async fn responses_with_ambiguous_framing_get_502() {
    for response in [
        "HTTP/1.1 200 OK\r\nContent-Length: 5\r\nContent-Length: 6\r\n\r\nhello",
        "HTTP/1.1 200 OK\r\nContent-Length: +5\r\n\r\nhello",
        "HTTP/1.1 200 OK\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n",
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\nConnection: upgrade\r\n\r\n",
        "SSH-2.0-OpenSSH\r\n\r\n",
    ] {
        let origin = Origin::with_response(move |_| response.to_owned()).await;
        let gateway = start_with_target(origin.address);
        let mut client = gateway.client().await;
        client
            .write("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n")
            .await;
        let answer = client.response().await;
        assert_eq!(answer.status, 502, "{response:?}");
        assert!(
            !answer.body.contains("127.") && answer.body.contains("bad_gateway"),
            "{answer:?}"
        );
    }
}
