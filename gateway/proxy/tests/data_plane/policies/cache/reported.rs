//! Errors that users have reported about the caches of other gateways and proxies.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use http_body_util::Full;
use serde_json::json;

use super::{cache_status, cached, get, messages::http2_gateway};
use crate::{
    client::read_response,
    support::{Client, Origin, ReceivedRequest, ReceivedResponse, header},
};

const FRESH: &str = "Cache-Control: max-age=60\r\n";

/// A response with this status line, these headers and this body.
fn response(status: &str, headers: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status}\r\n{headers}Content-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// A target that echoes this header of the request.
async fn echo(name: &'static str, headers: &'static str) -> Origin {
    Origin::with_response(move |request| {
        response(
            "200 OK",
            headers,
            header(&request.head, name).unwrap_or("none"),
        )
    })
    .await
}

async fn send(client: &mut Client, method: &str, path: &str, headers: &str) -> ReceivedResponse {
    client
        .write(format!(
            "{method} {path} HTTP/1.1\r\nHost: a.example\r\n{headers}\r\n"
        ))
        .await;
    client.response().await
}

fn path(request: &ReceivedRequest) -> &str {
    request.head.split(' ').nth(1).unwrap()
}

#[tokio::test]
async fn a_compressed_page_reaches_only_clients_that_can_read_it() {
    // Kong/kong#12796. The target does not send `Vary`.
    let origin = Origin::with_response(|request| match header(&request.head, "accept-encoding") {
        Some(_) => response(
            "200 OK",
            &format!("{FRESH}Content-Encoding: gzip\r\n"),
            "compressed",
        ),
        None => response("200 OK", FRESH, "plain"),
    })
    .await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    assert_eq!(
        get(&mut client, "/", "Accept-Encoding: gzip\r\n")
            .await
            .body,
        "compressed"
    );
    assert_eq!(
        get(&mut client, "/", "Accept-Encoding: gzip\r\n")
            .await
            .body,
        "compressed"
    );
    assert_eq!(
        (&*get(&mut client, "/", "").await.body, origin.count()),
        ("plain", 2)
    );
}

#[tokio::test]
async fn a_part_is_not_taken_for_the_whole_page() {
    // darkweak/souin#667.
    let origin = Origin::with_response(|request| match header(&request.head, "range") {
        Some(_) => {
            let headers = format!("{FRESH}ETag: \"a\"\r\nContent-Range: bytes 0-1/4\r\n");
            response("206 Partial Content", &headers, "ab")
        }
        None => response("200 OK", &format!("{FRESH}ETag: \"a\"\r\n"), "abcd"),
    })
    .await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    assert_eq!(
        get(&mut client, "/", "Range: bytes=0-1\r\n").await.body,
        "ab"
    );
    assert_eq!(get(&mut client, "/", "").await.body, "abcd");
    let part = get(&mut client, "/", "Range: bytes=0-1\r\n").await;
    assert_eq!((part.status, &*part.body, origin.count()), (206, "ab", 2));
}

#[tokio::test]
async fn a_confirmed_page_is_sent_whole_and_with_its_age() {
    // caddyserver/cache-handler#137: clients without a condition got a 304. envoyproxy/envoy#15830:
    // the age was missing later. darkweak/souin#846: the body was sent twice.
    let origin = Origin::with_response(|request| match header(&request.head, "if-none-match") {
        Some(_) => format!("HTTP/1.1 304 Not Modified\r\n{FRESH}ETag: \"a\"\r\nAge: 7\r\n\r\n"),
        None => response(
            "200 OK",
            "Cache-Control: max-age=0, stale-if-error=60\r\nETag: \"a\"\r\n",
            "page",
        ),
    })
    .await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    for round in 0..3 {
        let got = get(&mut client, "/", "").await;
        assert_eq!((got.status, &*got.body), (200, "page"), "{round}");
        let age: Option<u32> = header(&got.head, "age").map(|age| age.parse().unwrap());
        assert!(
            round == 0 || age.is_some_and(|age| age >= 7),
            "{}",
            got.head
        );
    }

    // imgproxy/imgproxy#713: a 304 lacked the headers that caches need (RFC 9110, section 15.4.5).
    let same = get(&mut client, "/", "If-None-Match: \"a\"\r\n").await;
    assert_eq!((same.status, origin.count()), (304, 2));
    for name in ["cache-control", "etag", "date"] {
        assert!(header(&same.head, name).is_some(), "{name}: {}", same.head);
    }
}

#[tokio::test]
async fn an_answer_to_head_says_nothing_about_the_body() {
    // caddyserver/cache-handler#59 and tempesta-tech/tempesta#416.
    let origin = Origin::with_response(|request| {
        if request.head.starts_with("HEAD") {
            format!("HTTP/1.1 200 OK\r\n{FRESH}Content-Length: 4\r\n\r\n")
        } else {
            response("200 OK", FRESH, "page")
        }
    })
    .await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    for _ in 0..2 {
        client
            .write("HEAD / HTTP/1.1\r\nHost: a.example\r\n\r\n")
            .await;
        assert_eq!(header(&client.head().await, "content-length"), Some("4"));
        assert_eq!(get(&mut client, "/", "").await.body, "page");
    }
    assert_eq!(origin.count(), 2);
}

#[tokio::test]
async fn pages_for_other_headers_origins_and_hosts_are_kept_apart() {
    // darkweak/souin#192, TupiC/strapi-cache#15, and caddyserver/cache-handler#27.
    for (name, headers) in [
        (
            "user-agent",
            "Cache-Control: max-age=60\r\nVary: User-Agent\r\n",
        ),
        (
            "origin",
            "Cache-Control: max-age=60\r\nAccess-Control-Allow-Origin: https://one\r\n",
        ),
        ("host", "Cache-Control: max-age=60\r\n"),
    ] {
        let origin = echo(name, headers).await;
        let gateway = cached(&origin, json!({}));
        let mut client = gateway.client().await;
        for value in ["one", "two", "one", "two"] {
            let host = if name == "host" { "" } else { "Host: a\r\n" };
            client
                .write(format!("GET / HTTP/1.1\r\n{host}{name}: {value}\r\n\r\n"))
                .await;
            assert_eq!(client.response().await.body, value, "{name}");
        }
        assert_eq!(origin.count(), 2, "{name}");
    }
}

#[tokio::test]
async fn headers_about_the_address_do_not_change_the_page_of_others() {
    // code-dot-org/code-dot-org#31301, webjsdev/webjs#1097 and withastro/astro#14743.
    for name in [
        "X-Forwarded-Host",
        "X-Forwarded-Proto",
        "X-Forwarded-Scheme",
        "X-Forwarded-Port",
        "X-Forwarded-Prefix",
        "X-Forwarded-Server",
        "X-Host",
        "X-Original-URL",
        "X-Rewrite-URL",
        "Forwarded",
    ] {
        let origin = Origin::with_response(|request| {
            let is_reached = request.head.contains("evil");
            response("200 OK", FRESH, if is_reached { "evil" } else { "good" })
        })
        .await;
        let gateway = cached(&origin, json!({}));
        let mut client = gateway.client().await;
        get(&mut client, "/", &format!("{name}: evil.example\r\n")).await;
        assert_eq!(get(&mut client, "/", "").await.body, "good", "{name}");
    }
}

#[tokio::test]
async fn errors_that_one_client_has_caused_do_not_reach_others() {
    // mdn/infra#94, and the attack "Cache-Poisoned Denial of Service".
    for status in [
        "400 Bad Request",
        "412 Condition",
        "413 Too Large",
        "429 Too Many",
        "431 Too Large",
    ] {
        let status: &'static str = status;
        let origin = Origin::with_response(move |request| match header(&request.head, "x-bad") {
            Some(_) => response(status, FRESH, "error"),
            None => response("200 OK", FRESH, "page"),
        })
        .await;
        let gateway = cached(&origin, json!({}));
        let mut client = gateway.client().await;
        assert_eq!(get(&mut client, "/", "X-Bad: 1\r\n").await.body, "error");
        assert_eq!(get(&mut client, "/", "").await.body, "page", "{status}");
    }
}

#[tokio::test]
async fn other_methods_are_neither_answered_nor_obeyed() {
    // apache/apisix#7096: a POST was answered with the page. apache/apisix#9688: anyone could
    // purge.
    let count = AtomicUsize::new(0);
    let origin =
        Origin::with_response(
            move |request| match request.head.split(' ').next().unwrap() {
                "GET" => response("200 OK", FRESH, &count.fetch_add(1, Relaxed).to_string()),
                "POST" => response("422 Unprocessable Content", FRESH, "posted"),
                _ => response("405 Method Not Allowed", "", "refused"),
            },
        )
        .await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    for (method, body) in [("PURGE", "refused"), ("BAN", "refused"), ("POST", "posted")] {
        assert_eq!(get(&mut client, "/", "").await.body, "0", "{method}");
        assert_eq!(
            send(&mut client, method, "/", "Content-Length: 0\r\n")
                .await
                .body,
            body
        );
    }
    assert_eq!(get(&mut client, "/", "").await.body, "0");
}

#[tokio::test]
async fn an_empty_page_replaces_a_long_one() {
    // apache/trafficserver#8779: clients got the old body.
    let count = AtomicUsize::new(0);
    let origin = Origin::with_response(move |_| {
        let body = if count.fetch_add(1, Relaxed) == 0 {
            "long"
        } else {
            ""
        };
        response(
            "200 OK",
            "Cache-Control: max-age=60, must-revalidate\r\nAge: 60\r\nETag: \"a\"\r\n",
            body,
        )
    })
    .await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    for body in ["long", "", ""] {
        assert_eq!(get(&mut client, "/", "").await.body, body);
    }
}

#[tokio::test]
async fn headers_of_the_target_about_caching_reach_the_client() {
    // apache/apisix#3677.
    let headers = "Cache-Control: max-age=60, stale-if-error=5\r\n\
                   Expires: Thu, 18 Aug 2050 02:01:18 GMT\r\n\
                   Last-Modified: Sun, 06 Nov 1994 08:49:37 GMT\r\nVary: X-A\r\n";
    let origin = echo("x-a", headers).await;
    let gateway = cached(&origin, json!({"override": true, "ttl": {"200": "1m"}}));
    let mut client = gateway.client().await;
    for _ in 0..2 {
        let got = get(&mut client, "/", "").await;
        for line in headers.lines() {
            let (name, value) = line.split_once(": ").unwrap();
            assert_eq!(header(&got.head, name), Some(value));
        }
    }
    assert_eq!(origin.count(), 1);
}

#[tokio::test]
async fn a_private_page_with_the_name_of_a_file_is_not_stored() {
    // Web cache deception (OWASP/wstg#1008): the target ignores the end of the path.
    let origin = echo("cookie", "Cache-Control: max-age=60\r\n").await;
    let gateway = cached(&origin, json!({}));
    for file in [
        "/account/x.css",
        "/account;x.js",
        "/account%2Fx.png",
        "/account%00.css",
        "/account?x.css",
    ] {
        let own = get(&mut gateway.client().await, file, "Cookie: user=ann\r\n").await;
        if own.status == 200 {
            assert_eq!(
                (&*own.body, cache_status(&own)),
                ("user=ann", "phalanx; fwd=uri-miss; detail=identified")
            );
        }
        assert!(
            !get(&mut gateway.client().await, file, "")
                .await
                .body
                .contains("ann"),
            "{file}"
        );
    }
}

#[tokio::test]
async fn streams_of_a_connection_get_their_own_pages() {
    // haproxy/haproxy#292: with HTTP/2, images were mixed up.
    let origin =
        Origin::with_response(|request| response("200 OK", FRESH, &path(request).repeat(5000)))
            .await;
    let (_gateway, client) = http2_gateway(&origin).await;
    for _ in 0..2 {
        let pages = (0..100).map(|number| {
            let mut client = client.clone();
            async move {
                let path = format!("/image/{number}");
                let request =
                    http::Request::get(format!("https://a.example{path}")).body(Full::default());
                let (_, body) = read_response(client.send_request(request.unwrap())).await;
                assert!(body == path.repeat(5000), "{path}");
            }
        });
        futures::future::join_all(pages).await;
    }
    assert_eq!(origin.count(), 100);
}
