//! Forwarding of normal requests and responses, with real sockets on both sides.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use crate::support::{Origin, header, ok, settings, start, start_with_target, status, wait_until};
use model::Kind;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

#[tokio::test]
async fn connections_are_reused() {
    let origin = Origin::with_body("hello").await;
    let gateway = start_with_target(origin.address);
    let mut client = gateway.client().await;
    for _ in 0..3 {
        client
            .write("GET /a/./b/../c?x=1 HTTP/1.1\r\nHost: Example:80\r\n\r\n")
            .await;
        let response = client.response().await;
        assert_eq!((response.status, response.body.as_str()), (200, "hello"));
        assert!(header(&response.head, "date").is_some());
    }

    let got = origin.last().head;
    assert!(got.starts_with("GET /a/c?x=1 HTTP/1.1\r\n"), "{got}");
    assert_eq!(header(&got, "host"), Some("Example:80"));
    assert_eq!(header(&got, "via"), Some("1.1 phalanx"));
    assert_eq!(
        gateway.metric("phalanx_upstream_connections_total"),
        Some(1.0)
    );
    wait_until(|| gateway.metric("phalanx_requests_total{class=\"2xx\"}") == Some(3.0)).await;
}

#[tokio::test]
async fn hop_by_hop_and_forged_headers_are_removed() {
    let origin = Origin::with_response(|_| {
        "HTTP/1.1 200 OK\r\nConnection: x-hop\r\nX-Hop: 1\r\nKeep-Alive: timeout=9\r\nX-End: 1\r\n\
         Content-Length: 0\r\n\r\n"
            .to_owned()
    })
    .await;
    let gateway = start_with_target(origin.address);
    let response = gateway
        .send(
            "GET / HTTP/1.1\r\nHost: a\r\nConnection: close, X-Mine, X-Forwarded-For, Host\r\n\
             X-Mine: 1\r\nTE: trailers\r\n\
             Keep-Alive: 1\r\nX-Forwarded-For: 6.6.6.6\r\nX_Forwarded_For: 6.6.6.6\r\n\
             X-Forwarded.Proto: https\r\n\
             Forwarded: for=6.6.6.6\r\nX-Real-IP: 6.6.6.6\r\nX_Consumer: root\r\n\
             X-Consumer: root\r\nX-Request-Id: mine\r\n\
             X-End: 1\r\nContent_Length: 5\r\n\r\n",
        )
        .await;
    assert_eq!(status(&response), "200");
    assert_eq!(header(&response, "x-end"), Some("1"));
    assert_eq!(header(&response, "x-hop"), None);
    assert_eq!(header(&response, "keep-alive"), None);

    let got = origin.last().head;
    assert!(
        !got.contains("6.6.6.6") && !got.contains("root") && !got.contains("mine"),
        "{got}"
    );

    for gone in [
        "x-mine",
        "keep-alive",
        "forwarded",
        "x-real-ip",
        "content_length",
    ] {
        assert_eq!(header(&got, gone), None, "{got}");
    }

    for (name, value) in [
        ("x-forwarded-for", "127.0.0.1"),
        ("x-forwarded-proto", "http"),
        ("x-forwarded-host", "a"),
        ("te", "trailers"),
        ("connection", "te"),
        ("x-end", "1"),
        ("host", "a"),
    ] {
        assert_eq!(header(&got, name), Some(value), "{name} in {got}");
    }
    assert!(header(&got, "x-request-id").is_some());
}

#[tokio::test]
async fn headers_of_trusted_proxies_are_accepted() {
    let origin = Origin::with_body("").await;
    let mut settings = settings();
    settings.options.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
    let gateway = crate::support::start_with_upstream(
        settings,
        json!({"targets": [{"address": origin.address.to_string()}]}),
    );
    gateway
        .send(
            "GET / HTTP/1.1\r\nHost: a\r\nConnection: close, x-forwarded-for\r\n\
             X-Forwarded-For: 192.0.2.1\r\n\
             X-Forwarded-Proto: https\r\nX-Request-Id: mine\r\nX_Forwarded_For: 6.6.6.6\r\n\r\n",
        )
        .await;

    let got = origin.last().head;
    assert_eq!(
        header(&got, "x-forwarded-for"),
        Some("192.0.2.1, 127.0.0.1")
    );
    assert_eq!(header(&got, "x-forwarded-proto"), Some("https"));
    assert_eq!(header(&got, "x-request-id"), Some("mine"));
    assert!(!got.contains("6.6.6.6"));
}

#[tokio::test]
async fn routes_redirect_respond_rewrite_and_change_headers() {
    let origin = Origin::with_body("hello").await;
    let upstream = json!({"targets": [{"address": origin.address.to_string()}]});
    let gateway = start(
        settings(),
        &[
            (Kind::Upstream, "u", upstream),
            (
                Kind::Route,
                "go",
                json!({"match": [{"path": {"prefix": "/old"}}],
                    "redirect": {"status": 308, "scheme": "https", "path": {"prefix": "/new"}}}),
            ),
            (
                Kind::Route,
                "say",
                json!({
                    "match": [{"path": {"exact": "/say"}}],
                    "respond": {
                        "status": 418,
                        "headers": {"X-Pot": "tea"},
                        "body": "short and stout",
                    },
                }),
            ),
            (
                Kind::Route,
                "forward",
                json!({"match": [{"path": {"prefix": "/in"}}], "upstream": "u",
                    "request": {"path": {"prefix": "/out"}, "host": "inside", "headers":
                        {"remove": ["X-Gone"], "set": {"X-Set": "1"}, "add": {"X-More": "2"}}},
                    "response": {"headers": {"set": {"X-Back": "3"}}}}),
            ),
        ],
    );
    let get = |path: &str| {
        format!(
            "GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\nX-Gone: 1\r\nX-More: 1\r\n\r\n"
        )
    };
    let response = gateway.send(get("/old/x?y=z")).await;
    assert_eq!(status(&response), "308");
    assert_eq!(header(&response, "location"), Some("https://a/new/x?y=z"));

    let response = gateway.send(get("/say")).await;
    assert!(
        response.ends_with("\r\n\r\nshort and stout") && status(&response) == "418",
        "{response}"
    );
    assert_eq!(header(&response, "x-pot"), Some("tea"));

    let response = gateway.send(get("/in/x?y")).await;
    assert_eq!(header(&response, "x-back"), Some("3"));
    let got = origin.last().head;
    assert!(
        got.starts_with("GET /out/x?y HTTP/1.1\r\n")
            && got.contains("x-more: 1\r\n")
            && got.contains("x-more: 2\r\n")
    );
    assert_eq!(
        (
            header(&got, "host"),
            header(&got, "x-set"),
            header(&got, "x-gone")
        ),
        (Some("inside"), Some("1"), None)
    );
    assert_eq!(header(&got, "x-forwarded-host"), Some("a"));

    let response = gateway.send(get("/nothing")).await;
    assert_eq!(status(&response), "404");
    assert_eq!(
        header(&response, "content-type"),
        Some("application/problem+json")
    );
    assert!(
        response.contains("\"code\":\"no_route\"") && response.contains("request_id"),
        "{response}"
    );
}

#[tokio::test]
async fn a_response_varies_by_the_headers_that_decide_its_route() {
    let route =
        |matcher: serde_json::Value| json!({"match": [matcher], "respond": {"status": 200}});
    let beta = json!({"x-beta": {"present": true}});
    let gateway = start(
        settings(),
        &[
            (Kind::Route, "a", route(json!({"path": {"exact": "/a"}}))),
            (
                Kind::Route,
                "a-beta",
                route(json!({"path": {"exact": "/a"}, "headers": beta})),
            ),
            (
                Kind::Route,
                "b-beta",
                route(json!({"path": {"exact": "/b"}, "headers": beta})),
            ),
            (Kind::Route, "c", route(json!({"path": {"exact": "/c"}}))),
        ],
    );

    for (path, line, want) in [
        ("/a", "X-Beta: 1\r\n", ("200", Some("x-beta"))),
        ("/a", "", ("200", Some("x-beta"))),
        ("/b", "", ("404", Some("x-beta"))),
        ("/c", "X-Beta: 1\r\n", ("200", None)),
    ] {
        let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{line}\r\n");
        let response = gateway.send(request).await;
        assert_eq!(
            (status(&response), header(&response, "vary")),
            want,
            "{path}"
        );
    }
}

#[tokio::test]
async fn responses_without_bodies_are_forwarded() {
    let origin = Origin::with_response(|got| {
        if got.head.starts_with("HEAD") {
            "HTTP/1.1 200 OK\r\nContent-Length: 1234\r\n\r\n".to_owned()
        } else if got.head.contains("/304") {
            "HTTP/1.1 304 Not Modified\r\nETag: \"x\"\r\n\r\n".to_owned()
        } else {
            "HTTP/1.1 204 No Content\r\n\r\n".to_owned()
        }
    })
    .await;
    let gateway = start_with_target(origin.address);
    let mut client = gateway.client().await;
    client
        .write(
            "HEAD / HTTP/1.1\r\nHost: a\r\n\r\nGET /304 HTTP/1.1\r\nHost: a\r\n\r\n\
             GET / HTTP/1.1\r\nHost: a\r\n\r\n",
        )
        .await;

    let head = client.head().await;
    assert_eq!(header(&head, "content-length"), Some("1234"));
    assert_eq!(client.response().await.status, 304);
    assert_eq!(client.response().await.status, 204);
}

#[tokio::test]
async fn http_1_0_clients_are_supported() {
    let origin = Origin::with_response(|_| {
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n".to_owned()
    })
    .await;
    let gateway = start_with_target(origin.address);
    let response = gateway.send("GET / HTTP/1.0\r\n\r\n").await;
    assert!(
        response.starts_with("HTTP/1.1 200") && response.ends_with("\r\n\r\nhello"),
        "{response}"
    );
    assert_eq!(header(&response, "transfer-encoding"), None);
    assert_eq!(header(&origin.last().head, "via"), Some("1.0 phalanx"));
}

#[tokio::test]
async fn trailers_are_forwarded_in_both_directions() {
    let origin = Origin::with_response(|_| {
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: X-Sum\r\n\r\n2\r\nok\r\n0\r\n\
         X-Sum: 7\r\n\r\n"
            .to_owned()
    })
    .await;
    let gateway = start_with_target(origin.address);
    let response = gateway
        .send(
            "POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nTE: trailers\r\n\
             Trailer: X-Check\r\n\
             Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\nX-Check: 1\r\n\r\n",
        )
        .await;
    assert!(
        response
            .to_lowercase()
            .ends_with("2\r\nok\r\n0\r\nx-sum: 7\r\n\r\n"),
        "{response:?}"
    );
    assert_eq!(
        origin.last().body.to_lowercase(),
        "3\r\nabc\r\n0\r\nx-check: 1\r\n\r\n"
    );
}

#[tokio::test]
async fn a_client_that_expects_100_gets_it_before_its_body() {
    let origin = Origin::with_body("done").await;
    let gateway = start_with_target(origin.address);
    let mut client = gateway.client().await;
    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n")
        .await;
    client.exact("HTTP/1.1 100 Continue\r\n\r\n").await;
    client.write("hello").await;
    assert_eq!(client.response().await.body, "done");
    let got = origin.last();
    assert_eq!(
        (got.body.as_str(), header(&got.head, "expect")),
        ("hello", None)
    );
}

#[tokio::test]
async fn a_request_that_expects_100_can_be_refused_without_it() {
    let gateway = start(settings(), &[]);
    let mut client = gateway.client().await;
    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n")
        .await;
    // The gateway has no config.
    assert_eq!(client.response().await.status, 503);
}

#[tokio::test]
async fn large_bodies_are_forwarded_completely() {
    let origin = Origin::with_response(|got| ok(&got.body)).await;
    let gateway = start_with_target(origin.address);
    let body: String = (0..500_000)
        .map(|number| format!("{number:08}\n"))
        .collect();
    let mut client = gateway.client().await;
    for _ in 0..2 {
        client
            .write(format!(
                "PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n",
                body.len()
            ))
            .await;
        client.write(&body).await;
        let response = client.response().await;
        assert!(response.status == 200 && response.body == body);
    }
}

#[tokio::test]
async fn bodies_stream_both_ways_at_once() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = start_with_target(listener.local_addr().unwrap());
    let mut client = gateway.client().await;
    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n")
        .await;

    let (mut origin, _) = listener.accept().await.unwrap();
    let mut seen = vec![0; 4096];
    let _ = origin.read(&mut seen).await.unwrap();
    origin
        .write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        .await
        .unwrap();
    assert!(client.head().await.starts_with("HTTP/1.1 200"));

    for turn in 0..5 {
        client.write("1\r\na\r\n").await;
        let mut got = String::new();
        while !got.ends_with("1\r\na\r\n") {
            let count = origin.read(&mut seen).await.unwrap();
            got.push_str(std::str::from_utf8(&seen[..count]).unwrap());
        }
        let chunk = format!("1\r\n{turn}\r\n");
        origin.write_all(chunk.as_bytes()).await.unwrap();
        client.exact(&chunk).await;
    }
}

#[tokio::test]
async fn a_slow_client_slows_down_the_target() {
    static SENT: AtomicUsize = AtomicUsize::new(0);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = start_with_target(listener.local_addr().unwrap());
    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    const TOTAL: usize = 256 << 20;

    let origin = tokio::spawn(async move {
        let (mut origin, _) = listener.accept().await.unwrap();
        let mut seen = [0; 4096];
        let _ = origin.read(&mut seen).await.unwrap();
        origin
            .write_all(format!("HTTP/1.1 200 OK\r\nContent-Length: {TOTAL}\r\n\r\n").as_bytes())
            .await
            .unwrap();
        let block = vec![b'x'; 1 << 16];
        while origin.write_all(&block).await.is_ok() {
            SENT.fetch_add(block.len(), Ordering::Relaxed);
        }
    });
    client.head().await;

    let mut before = usize::MAX;
    let mut still = 0;
    wait_until(|| {
        let now = SENT.load(Ordering::Relaxed);
        still = if now == before { still + 1 } else { 0 };
        before = now;
        still > 40
    })
    .await;
    assert!(
        before < 64 << 20,
        "{before} bytes went into something without bounds"
    );
    drop(client);
    origin.await.unwrap();
}

#[tokio::test]
async fn a_slow_origin_is_a_timeout_without_details() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let upstream = json!({"targets": [{"address": address}], "timeout": {"response": "100ms"}});
    let gateway = crate::support::start_with_upstream(settings(), upstream);
    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let response = client.response().await;
    assert_eq!(response.status, 504);
    assert!(
        !response.body.contains(&address) && response.body.contains("\"code\":\"timeout\""),
        "{response:?}"
    );
}

#[tokio::test]
async fn clients_that_stall_or_idle_are_disconnected() {
    let origin = Origin::with_response(|_| ok("hello")).await;
    let mut settings = settings();
    settings.limits.header_timeout = Duration::from_millis(100);
    settings.limits.idle_timeout = Duration::from_millis(200);
    settings.limits.stall_timeout = Duration::from_millis(100);

    let gateway = crate::support::start_with_upstream(
        settings,
        json!({"targets": [{"address": origin.address.to_string()}]}),
    );
    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost:").await;
    assert_eq!(client.rest().await, "");

    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(client.rest().await.ends_with("hello"));
    let mut client = gateway.client().await;
    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nh")
        .await;
    assert!(!client.rest().await.contains("200"));
}

#[tokio::test]
async fn errors_for_grpc_clients_use_grpc() {
    let origin = Origin::with_body("hello").await;
    let keys = json!({"type": "api-key"});
    let gateway = start(
        settings(),
        &[
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": origin.address.to_string()}]}),
            ),
            (
                Kind::Upstream,
                "gone",
                json!({"targets": [{"address": "127.0.0.1:1"}]}),
            ),
            (Kind::Policy, "keys", keys),
            (
                Kind::Route,
                "r",
                json!({
                    "match": [{"path": {"prefix": "/a.B"}}],
                    "policies": ["keys"],
                    "upstream": "u",
                }),
            ),
            (
                Kind::Route,
                "gone",
                json!({"match": [{"path": {"prefix": "/c.D"}}], "upstream": "gone"}),
            ),
        ],
    );
    for (path, kind, status) in [
        ("/a.B/C", "application/grpc", "16"),
        ("/c.D/E", "application/grpc+proto", "14"),
        ("/nobody/E", "application/grpc-web-text", "12"),
        ("/%2f", "application/grpc", "3"),
    ] {
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: a\r\nContent-Type: {kind}\r\nContent-Length: 0\r\n\
             TE: trailers\r\n\r\n"
        );
        let mut client = gateway.client().await;
        client.write(request).await;

        let response = client.response().await;
        assert_eq!(
            (response.status, response.body.as_str()),
            (200, ""),
            "{path}"
        );
        assert_eq!(
            header(&response.head, "grpc-status"),
            Some(status),
            "{path}"
        );
        assert_eq!(header(&response.head, "content-type"), Some(kind));
        assert!(header(&response.head, "grpc-message").is_some_and(|message| !message.is_empty()));
    }

    let mut client = gateway.client().await;
    client
        .write("GET /a.B/C HTTP/1.1\r\nHost: a\r\nContent-Type: application/grpc\r\n\r\n")
        .await;
    assert_eq!(
        client.response().await.status,
        401,
        "what is no POST is no gRPC"
    );
}
