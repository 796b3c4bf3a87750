//! Unusual ends of requests: unread bodies, early responses, half-closed connections, and messages
//! that contradict themselves.

use crate::support::{
    Client, Origin, TestGateway,
    frames::{self, DATA, END_HEADERS, END_STREAM, HEADERS, fields, frame},
    header, ok, settings, start, start_with_target, start_with_upstream, status, wait_until,
    with_timeout,
};
use model::Kind;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
};

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
/// Much more than fits into the socket buffers on the way.
const MANY_BYTES: usize = 64 << 20;

/// Starts a gateway with a target that the test controls through the listener.
async fn gateway_and_listener() -> (TestGateway, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    (start_with_target(listener.local_addr().unwrap()), listener)
}

async fn accept(listener: &TcpListener) -> Client {
    Client(BufReader::new(
        with_timeout(listener.accept()).await.unwrap().0,
    ))
}

/// Starts a gateway with a route that responds itself.
fn gateway_with_own_response() -> TestGateway {
    start(
        settings(),
        &[(
            Kind::Route,
            "r",
            json!({"respond": {"status": 200, "body": "mine"}}),
        )],
    )
}

#[tokio::test]
async fn any_method_can_have_a_body() {
    let origin = Origin::with_body("hello").await;
    let gateway = start_with_target(origin.address);
    let mut client = gateway.client().await;
    for method in ["GET", "DELETE", "OPTIONS", "POST"] {
        client
            .write(format!(
                "{method} / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n\
                 0\r\n\r\n"
            ))
            .await;
        assert_eq!(client.response().await.status, 200, "{method}");
        assert_eq!(origin.last().body, "3\r\nabc\r\n0\r\n\r\n", "{method}");

        client
            .write(format!(
                "{method} / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc"
            ))
            .await;
        assert_eq!(client.response().await.status, 200, "{method}");
        assert_eq!(origin.last().body, "abc", "{method}");
    }
}

#[tokio::test]
async fn trailers_can_not_forge_identity_headers() {
    let origin = Origin::with_body("").await;
    let gateway = start_with_target(origin.address);
    gateway
        .send(
            "POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\
             Trailer: X-Consumer, X_Auth_User, X-Forwarded-For, X-Check, Transfer-Encoding\r\n\
             Transfer-Encoding: chunked\r\n\r\n0\r\nX-Consumer: root\r\nX_Auth_User: root\r\n\
             X-Forwarded-For: 6.6.6.6\r\n\
             X-Check: 1\r\nTransfer-Encoding: gzip\r\nHost: b\r\nContent-Length: 9\r\n\
             Trailer: X-Consumer\r\n\r\n",
        )
        .await;
    assert_eq!(origin.last().body.to_lowercase(), "0\r\nx-check: 1\r\n\r\n");
}

#[tokio::test]
async fn trailers_can_not_replace_headers_that_decide_about_a_request() {
    let origin = Origin::with_body("").await;
    let gateway = start_with_target(origin.address);
    let rules = json!({"type": "authorize", "deny": [{"when": "'x-role' in request.headers"}]});
    let by = json!([{"header": "x-team"}, {"expression": "request.headers['x-tool']"}]);
    let limit = json!({"type": "concurrency", "by": by, "limit": 9});
    let by_header = json!([{"path": {"exact": "/a"}, "headers": {"x-beta": {"present": true}}}]);
    gateway
        .put(&[
            (
                Kind::Upstream,
                "a",
                json!({"targets": [{"address": origin.address.to_string()}]}),
            ),
            (Kind::Policy, "may", rules),
            (Kind::Policy, "limit", limit),
            (
                Kind::Route,
                "beta",
                json!({"match": by_header, "respond": {"status": 403}}),
            ),
            (
                Kind::Route,
                "a",
                json!({
                    "match": [{"path": {"exact": "/a"}}],
                    "policies": ["may", "limit"],
                    "upstream": "a",
                }),
            ),
        ])
        .await;

    gateway
        .send(
            "POST /a HTTP/1.1\r\nHost: a\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\
             \r\n\
             0\r\nX-Role: admin\r\nX-Beta: 1\r\nX-HTTP-Method-Override: DELETE\r\nX-Check: 1\r\n\
             X-Team: a\r\nX-Tool: a\r\n\r\n",
        )
        .await;
    assert_eq!(origin.last().body.to_lowercase(), "0\r\nx-check: 1\r\n\r\n");
}

#[tokio::test]
async fn an_early_error_response_ends_the_upload() {
    for closes in [false, true] {
        let (gateway, listener) = gateway_and_listener().await;
        let mut client = gateway.client().await;
        client
            .write(format!(
                "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {MANY_BYTES}\r\n\r\nbegin"
            ))
            .await;

        let mut origin = accept(&listener).await;
        origin.head().await;
        origin
            .write("HTTP/1.1 413 Content Too Large\r\nContent-Length: 3\r\n\r\nbig")
            .await;

        let kept = if closes { None } else { Some(origin) };
        let response = client.response().await;
        assert_eq!((response.status, response.body.as_str()), (413, "big"));
        // The rest of the body can't be forwarded: either the client can't send it, or the gateway
        // discards it.
        let block = vec![b'x'; 1 << 16];
        let sending = async {
            for _ in 0..MANY_BYTES / block.len() {
                if client.0.get_mut().write_all(&block).await.is_err() {
                    return;
                }
            }
        };
        with_timeout(sending).await;
        drop((client, kept));

        // The connection to the target can't be reused, because its request is incomplete. The next
        // request gets a new one.
        let mut client = gateway.client().await;
        client.write(GET).await;
        let mut origin = accept(&listener).await;
        assert!(origin.head().await.starts_with("GET"));
        origin.write(ok("next")).await;
        assert_eq!(client.response().await.body, "next");
    }
}

/// Starts a gateway whose target neither reads nor responds.
async fn gateway_with_silent_target() -> (TestGateway, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let upstream = json!({"targets": [{"address": address}], "timeout": {"response": "100ms"}});
    (start_with_upstream(settings(), upstream), listener)
}

#[tokio::test]
async fn a_target_that_does_not_read_the_body_times_out() {
    let (gateway, _listener) = gateway_with_silent_target().await;
    let mut client = gateway.client().await;
    client
        .write(format!(
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {MANY_BYTES}\r\n\r\n"
        ))
        .await;

    let (from, mut to) = client.0.into_inner().into_split();
    let sending = tokio::spawn(async move {
        let block = vec![b'x'; 1 << 16];
        while to.write_all(&block).await.is_ok() {}
    });
    let mut response = String::new();
    with_timeout(tokio::io::AsyncReadExt::read_to_string(
        &mut { from },
        &mut response,
    ))
    .await
    .unwrap();
    assert_eq!(
        (status(&response), header(&response, "connection")),
        ("504", Some("close")),
        "{response}"
    );
    sending.abort();
}

#[tokio::test]
async fn a_pause_of_the_client_is_no_timeout_of_the_target() {
    let (gateway, listener) = gateway_with_silent_target().await;
    let mut client = gateway.client().await;
    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\n01234")
        .await;

    let mut origin = accept(&listener).await;
    origin.head().await;
    // Four requests of another client time out one after another, which takes much longer than one
    // timeout.
    let mut other = gateway.client().await;
    for _ in 0..4 {
        other.write(GET).await;
        assert_eq!(other.response().await.status, 504);
    }
    client.write("56789").await;
    origin.exact("0123456789").await;
    origin.write(ok("patient")).await;
    assert_eq!(client.response().await.body, "patient");
}

#[tokio::test]
async fn the_response_timeout_starts_when_the_upload_is_complete() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let upstream = json!({
        "targets": [{"address": listener.local_addr().unwrap().to_string()}],
        "timeout": {"response": "100ms"},
    });
    let mut settings = settings();
    settings.options.http2_plain = true;

    let gateway = start_with_upstream(settings, upstream);
    // The body is complete, but END_STREAM comes in a separate frame, or never.
    for (length, body, ends) in [
        ("5", "hello", true),
        ("5", "hello", false),
        ("0", "", false),
    ] {
        let mut client = TcpStream::connect(gateway.inner.address()).await.unwrap();
        frames::greet(&mut client).await;
        let head = fields(&[
            (":method", "POST"),
            (":scheme", "http"),
            (":path", "/"),
            (":authority", "a"),
            ("content-length", length),
        ]);
        let mut request = frame(HEADERS, END_HEADERS, 1, &head);
        if !body.is_empty() {
            request.extend(frame(DATA, 0, 1, body.as_bytes()));
        }
        if ends {
            request.extend(frame(DATA, END_STREAM, 1, b""));
        }
        client.write_all(&request).await.unwrap();

        let mut origin = accept(&listener).await;
        origin.head().await;
        origin.exact(body).await;
        let response = loop {
            let frame = with_timeout(frames::next(&mut client)).await.unwrap();
            if frame.kind == HEADERS {
                break frame;
            }
        };

        // `:status` from the static table of HPACK, and 504 in Huffman code.
        assert_eq!(
            response.payload[..5],
            [0x48, 0x83, 108, 13, 127],
            "{length} {ends}: {response:?}"
        );
    }
}

#[tokio::test]
async fn an_upload_can_continue_after_an_early_response() {
    let (gateway, listener) = gateway_and_listener().await;
    let mut client = gateway.client().await;
    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\n01234")
        .await;

    let mut origin = accept(&listener).await;
    origin.head().await;
    origin.write(ok("early")).await;
    assert_eq!(client.response().await.body, "early");

    client.write(format!("56789{GET}")).await;
    origin.exact("0123456789").await;
    // The connection may be back in the pool by now, or not yet.
    let elsewhere = async {
        let mut origin = accept(&listener).await;
        (origin.head().await, origin)
    };
    let (head, mut origin) = tokio::select! {
        there = elsewhere => there,
        head = origin.head() => (head, origin),
    };
    assert!(head.starts_with("GET"), "{head}");
    origin.write(ok("next")).await;
    assert_eq!(client.response().await.body, "next");
}

#[tokio::test]
async fn an_upload_can_continue_after_an_early_response_with_connection_close() {
    let (gateway, listener) = gateway_and_listener().await;
    let mut client = gateway.client().await;
    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 10\r\n\r\n01234")
        .await;

    let mut origin = accept(&listener).await;
    origin.head().await;
    origin.write(ok("early")).await;
    let response = client.response().await;
    assert_eq!(
        (response.body.as_str(), header(&response.head, "connection")),
        ("early", Some("close"))
    );

    client.write("56789").await;
    origin.exact("0123456789").await;
    assert_eq!(client.rest().await, "");
}

#[tokio::test]
async fn an_unread_small_body_keeps_the_connection() {
    let gateway = gateway_with_own_response();
    let mut client = gateway.client().await;
    for turn in 0..3 {
        client
            .write("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\n")
            .await;
        let response = client.response().await;
        assert_eq!(
            (response.status, header(&response.head, "connection")),
            (200, None),
            "{turn}"
        );

        client.write("0123456789").await;
        client
            .write("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n")
            .await;
        assert_eq!(client.response().await.body, "mine");
        client.write("3\r\nabc\r\n0\r\n\r\n").await;
    }
}

#[tokio::test]
async fn an_unread_large_body_closes_the_connection() {
    let gateway = gateway_with_own_response();
    let mut client = gateway.client().await;
    client
        .write(format!(
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {MANY_BYTES}\r\n\r\n"
        ))
        .await;
    let response = client.response().await;
    assert_eq!(
        (response.body.as_str(), header(&response.head, "connection")),
        ("mine", Some("close"))
    );
    assert_eq!(client.rest().await, "");
}

#[tokio::test]
async fn a_final_response_instead_of_100_closes_the_connection() {
    let gateway = gateway_with_own_response();
    let mut client = gateway.client().await;
    let head = "POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 37\r\n\r\n";
    client.write(head).await;
    let response = client.response().await;
    assert_eq!(
        (response.body.as_str(), header(&response.head, "connection")),
        ("mine", Some("close"))
    );
    // The client's next bytes could be the body or the next request. They must not be treated as
    // either.
    let _ = client.0.get_mut().write_all(GET.as_bytes()).await;
    assert_eq!(client.rest().await, "");
}

#[tokio::test]
async fn responses_without_a_body_get_no_body_headers() {
    let origin = Origin::with_response(|got| {
        let line = got.head.lines().next().unwrap_or_default();
        match line.split(' ').nth(1) {
            Some("/204-length") => "HTTP/1.1 204 No Content\r\nContent-Length: 0\r\n\r\n",
            Some("/204-chunked") => "HTTP/1.1 204 No Content\r\nTransfer-Encoding: chunked\r\n\r\n",
            Some("/304") => {
                "HTTP/1.1 304 Not Modified\r\nContent-Length: 10\r\nETag: \"x\"\r\n\r\n"
            }
            Some("/head-chunked") => "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n",
            Some("/205") => "HTTP/1.1 205 Reset Content\r\nContent-Length: 0\r\n\r\n",
            _ => "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nlast",
        }
        .to_owned()
    })
    .await;
    let gateway = start_with_target(origin.address);
    let mut client = gateway.client().await;
    for (method, path, want) in [
        ("GET", "/204-length", "204"),
        ("GET", "/204-chunked", "204"),
        ("GET", "/304", "304"),
        ("HEAD", "/head-chunked", "200"),
        ("HEAD", "/304", "304"),
        ("GET", "/205", "205"),
    ] {
        client
            .write(format!("{method} {path} HTTP/1.1\r\nHost: a\r\n\r\n"))
            .await;
        let head = client.head().await;
        assert_eq!(status(&head), want, "{path}: {head}");
        if want == "204" {
            // RFC 9110, section 8.6; RFC 9112, section 6.1.
            assert_eq!(header(&head, "content-length"), None, "{path}: {head}");
        }
        if method == "GET" {
            assert_eq!(header(&head, "transfer-encoding"), None, "{path}: {head}");
        }
    }
    client.write(GET).await;
    assert_eq!(client.response().await.body, "last");
}

#[tokio::test]
async fn an_unexpected_100_is_ignored() {
    let origin = Origin::with_response(|_| {
        format!(
            "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 100\r\nX: y\r\n\r\n{}",
            ok("final")
        )
    })
    .await;
    let gateway = start_with_target(origin.address);
    let mut client = gateway.client().await;
    for _ in 0..2 {
        client.write(GET).await;
        assert_eq!(client.response().await.body, "final");
    }
}

#[tokio::test]
async fn responses_with_204_and_304_have_no_content_length() {
    for status in [204, 304] {
        let gateway = start(
            settings(),
            &[(Kind::Route, "r", json!({"respond": {"status": status}}))],
        );
        let mut client = gateway.client().await;
        for method in ["HEAD", "GET"] {
            client
                .write(format!("{method} / HTTP/1.1\r\nHost: a\r\n\r\n"))
                .await;
            let response = client.response().await;
            // RFC 9110, section 8.6.
            assert_eq!(
                (response.status, header(&response.head, "content-length")),
                (status, None),
                "{method}"
            );
        }
    }
}

#[tokio::test]
async fn an_incomplete_response_body_is_recognizable() {
    for (response, want) in [
        ("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhalf", "half"),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n",
            "4\r\nhalf\r\n",
        ),
        (
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\nzz",
            "4\r\nhalf\r\n",
        ),
    ] {
        let (gateway, listener) = gateway_and_listener().await;
        let mut client = gateway.client().await;
        client.write(GET).await;
        let mut origin = accept(&listener).await;
        origin.head().await;
        origin.write(response).await;
        client.head().await;
        client.exact(want).await;
        drop(origin);
        assert_eq!(client.rest().await, "", "{response:?}");
    }
}

#[tokio::test]
async fn an_incomplete_response_body_resets_http_1_0_connections() {
    let (gateway, listener) = gateway_and_listener().await;
    for (rest, whole) in [("", false), ("0\r\n\r\n", true)] {
        let mut client = gateway.client().await;
        client.write("GET / HTTP/1.0\r\nHost: a\r\n\r\n").await;
        let mut origin = accept(&listener).await;
        origin.head().await;
        origin
            .write("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n")
            .await;
        client.head().await;
        client.exact("half").await;
        origin.write(rest).await;
        drop(origin);
        let mut more = Vec::new();
        let result = with_timeout(client.0.read_to_end(&mut more)).await;
        assert_eq!((result.is_ok(), more.len()), (whole, 0), "{result:?}");
    }
}

#[tokio::test]
async fn unread_data_does_not_cut_off_the_response() {
    let gateway = gateway_with_own_response();
    // One byte more than the gateway reads at once follows the request.
    let head = "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nX: ";
    let filled = "x".repeat(8 * 1024 - head.len() - 4);
    for _ in 0..10 {
        let mut client = gateway.client().await;
        client.write(format!("{head}{filled}\r\n\r\n!")).await;
        assert!(client.rest().await.ends_with("mine"));
    }
}

#[tokio::test]
async fn a_body_without_length_is_forwarded_completely() {
    for version in ["1.0", "1.1"] {
        let (gateway, listener) = gateway_and_listener().await;
        let mut client = gateway.client().await;
        client.write(GET).await;
        let mut origin = accept(&listener).await;
        origin.head().await;
        origin
            .write(format!("HTTP/{version} 200 OK\r\n\r\nhello"))
            .await;

        let head = client.head().await;
        assert_eq!(
            header(&head, "transfer-encoding"),
            Some("chunked"),
            "{head}"
        );

        client.exact("5\r\nhello\r\n").await;
        drop(origin);
        client.exact("0\r\n\r\n").await;
        client.write(GET).await;

        let mut origin = accept(&listener).await;
        origin.head().await;
        origin.write(ok("next")).await;
        assert_eq!(client.response().await.body, "next");
    }
}

#[tokio::test]
async fn unrequested_responses_of_a_target_are_discarded() {
    let (gateway, listener) = gateway_and_listener().await;
    let mut client = gateway.client().await;
    client.write(GET).await;
    let mut origin = accept(&listener).await;
    origin.head().await;
    origin
        .write(format!("{}{}", ok("asked"), ok("unasked")))
        .await;
    assert_eq!(client.response().await.body, "asked");
    assert_eq!(origin.rest().await, "");

    client.write(GET).await;
    let mut origin = accept(&listener).await;
    origin.head().await;
    origin.write(ok("fresh")).await;
    assert_eq!(client.response().await.body, "fresh");
    assert_eq!(gateway.metric("phalanx_retries_total"), Some(0.0));
}

#[tokio::test]
async fn a_disconnect_of_the_client_cancels_the_request() {
    // The client disconnects while the target has not responded, during the response, and during
    // the upload.
    let upload = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\nhalf";
    for (request, response) in [
        (GET, ""),
        (GET, "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhalf"),
        (upload, ""),
    ] {
        let (gateway, listener) = gateway_and_listener().await;
        let mut client = gateway.client().await;
        client.write(request).await;
        let mut origin = accept(&listener).await;
        origin.head().await;
        origin.write(response).await;
        if !response.is_empty() {
            client.head().await;
        }
        drop(client);
        origin.rest().await;
        wait_until(|| gateway.metric("phalanx_connections ") == Some(0.0)).await;
        assert_eq!(gateway.metric("phalanx_upstream_failures_total"), Some(0.0));
    }
}

#[tokio::test]
async fn pipelined_requests_are_answered_in_order() {
    let origin = Origin::with_response(|got| {
        let path = got.head.split(' ').nth(1).unwrap_or_default();
        ok(&format!("{path} {}", got.body))
    })
    .await;
    let gateway = start_with_target(origin.address);
    let mut client = gateway.client().await;
    let mut all = String::new();
    for number in 0..50 {
        all.push_str(&format!(
            "POST /{number} HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nab"
        ));
        all.push_str(&format!("GET /{number} HTTP/1.1\r\nHost: a\r\n\r\n\r\n"));
    }
    client.write(all).await;
    for number in 0..50 {
        assert_eq!(client.response().await.body, format!("/{number} ab"));
        assert_eq!(client.response().await.body, format!("/{number} "));
    }
}

#[tokio::test]
async fn http_1_0_clients_can_use_keep_alive() {
    let origin = Origin::with_body("hello").await;
    let gateway = start_with_target(origin.address);
    let mut client = gateway.client().await;
    for _ in 0..2 {
        client
            .write("GET / HTTP/1.0\r\nHost: a\r\nConnection: keep-alive\r\n\r\n")
            .await;
        let response = client.response().await;
        assert_eq!(
            (response.body.as_str(), header(&response.head, "connection")),
            ("hello", Some("keep-alive"))
        );
    }
}

#[tokio::test]
async fn data_before_the_101_prevents_the_upgrade() {
    let (gateway, listener) = gateway_and_listener().await;
    let mut client = gateway.client().await;
    client
        .write(
            "GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nno\n\
             HTTP",
        )
        .await;

    let mut origin = accept(&listener).await;
    origin.head().await;
    origin
        .write(
            "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n",
        )
        .await;

    let response = client.rest().await;
    assert_eq!(status(&response), "400", "{response}");
    assert_eq!(origin.rest().await, "");
    assert_eq!(gateway.metric("phalanx_tunnels_total"), Some(0.0));

    wait_until(|| gateway.metric("phalanx_requests_total{class=\"4xx\"}") == Some(1.0)).await;
    assert_eq!(
        gateway.metric("phalanx_refusals_total{reason=\"invalid\",code=\"invalid\"}"),
        Some(1.0)
    );
}

#[tokio::test]
async fn forwarding_loops_are_detected() {
    let gateway = start(settings(), &[]);
    let address = gateway.inner.address().to_string();
    let upstream = json!({"targets": [{"address": address}], "retry": {"attempts": 0}});
    let route = json!({"upstream": "u"});
    let config = crate::support::with(
        &gateway.config.borrow().clone(),
        &[(Kind::Upstream, "u", upstream), (Kind::Route, "r", route)],
    );
    let mut installed = gateway.inner.installed();
    gateway.config.send_replace(config.clone().into());
    installed
        .wait_for(|installed| installed.revision == config.revision)
        .await
        .unwrap();

    let mut client = gateway.client().await;
    client.write(GET).await;
    let response = client.response().await;
    assert_eq!(response.status, 508, "{response:?}");
}

#[tokio::test]
async fn invalid_responses_result_in_502_and_do_not_affect_later_requests() {
    let large = "x".repeat(70_000);
    let many = "X: y\r\n".repeat(300);
    for response in [
        "HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n".to_owned(),
        "HTTP/2.0 200 OK\r\nContent-Length: 0\r\n\r\n".to_owned(),
        "HTTP/1.1 99 Low\r\nContent-Length: 0\r\n\r\n".to_owned(),
        "HTTP/1.1 OK\r\nContent-Length: 0\r\n\r\n".to_owned(),
        "HTTP/1.1 200 OK\r\nX: a\0b\r\nContent-Length: 0\r\n\r\n".to_owned(),
        "HTTP/1.1 200 OK\r\nContent-Length: 99999999999999999999\r\n\r\n".to_owned(),
        format!("HTTP/1.1 200 OK\r\nX: {large}\r\nContent-Length: 0\r\n\r\n"),
        format!("HTTP/1.1 200 OK\r\n{many}Content-Length: 0\r\n\r\n"),
    ] {
        let (gateway, listener) = gateway_and_listener().await;
        let mut client = gateway.client().await;
        let request = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n";
        client.write(request).await;

        let mut origin = accept(&listener).await;
        origin.head().await;
        origin.write(&response).await;
        let short = &response[..response.len().min(60)];
        assert_eq!(client.response().await.status, 502, "{short:?}");
        assert_eq!(origin.rest().await, "", "{short:?}");

        client.write(request).await;
        let mut origin = accept(&listener).await;
        origin.head().await;
        origin.write(ok("next")).await;
        assert_eq!(client.response().await.body, "next", "{short:?}");
    }
}

#[tokio::test]
async fn max_forwards_is_respected() {
    let origin = Origin::with_body("hello").await;
    let gateway = start_with_upstream(
        settings(),
        json!({"targets": [{"address": origin.address.to_string()}]}),
    );
    let mut client = gateway.client().await;
    for (method, hops, want) in [
        ("OPTIONS", "5", Some("4")),
        ("TRACE", "1", Some("0")),
        ("GET", "5", Some("5")),
        ("OPTIONS", "x", Some("x")),
    ] {
        client
            .write(format!(
                "{method} / HTTP/1.1\r\nHost: a\r\nMax-Forwards: {hops}\r\n\r\n"
            ))
            .await;
        assert_eq!(client.response().await.status, 200);
        assert_eq!(
            header(&origin.last().head, "max-forwards"),
            want,
            "{method} {hops}"
        );
    }

    let count = origin.count();
    client
        .write("OPTIONS / HTTP/1.1\r\nHost: a\r\nMax-Forwards: 0\r\n\r\n")
        .await;
    assert_eq!(client.response().await.status, 200);
    assert_eq!(origin.count(), count);
}
