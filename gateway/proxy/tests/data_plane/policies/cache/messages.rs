//! Parts of messages that a cache can lose or mix up: trailers, interim responses, versions of a
//! page, and encodings.

use std::io::Read;

use http_body_util::Full;
use model::Kind;
use serde_json::json;
use tokio::io::AsyncReadExt;

use super::{cache_status, cached, cached_with, counting, get, page};
use crate::{
    client::{get as get_http2, read_response, self_signed},
    support::{Origin, TestGateway, header, settings, start, wait_until, with_timeout},
};

#[tokio::test]
async fn trailers_are_stored_too() {
    let origin = Origin::with_response(|_| {
        "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nTrailer: X-Sum\r\n\
         Transfer-Encoding: chunked\r\n\r\n\
         3\r\none\r\n0\r\nX-Sum: 7\r\n\r\n"
            .into()
    })
    .await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    for status in ["fwd=uri-miss; stored", "hit; ttl="] {
        wait_until(|| origin.count() == 0 || !gateway.cache().explain(&page("a/")).is_empty())
            .await;
        client
            .write("GET / HTTP/1.1\r\nHost: a\r\nTE: trailers\r\nConnection: TE\r\n\r\n")
            .await;
        let head = client.head().await;
        assert!(
            header(&head, "cache-status").unwrap().contains(status),
            "{head}"
        );
        client.exact("3\r\none\r\n0\r\nx-sum: 7\r\n\r\n").await;
    }
    assert_eq!(origin.count(), 1);
}

#[tokio::test]
async fn interim_responses_reach_only_the_client_that_caused_them() {
    let origin = Origin::with_response(|_| {
        "HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\nX-Early: 1\r\n\r\n\
            HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 2\r\n\r\nok"
            .into()
    })
    .await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    client
        .write("GET / HTTP/1.1\r\nHost: a.example\r\n\r\n")
        .await;
    client
        .exact("HTTP/1.1 103 Early Hints\r\nlink: </a.css>\r\nx-early: 1\r\n\r\n")
        .await;
    assert_eq!(client.response().await.body, "ok");

    let stored = get(&mut client, "/", "").await;
    assert_eq!(
        (
            stored.status,
            header(&stored.head, "x-early"),
            origin.count()
        ),
        (200, None, 1)
    );
}

#[tokio::test]
async fn a_target_that_confirms_another_version_is_asked_again() {
    let origin = Origin::with_response(|request| match header(&request.head, "if-none-match") {
        Some(_) => "HTTP/1.1 304 Not Modified\r\nETag: \"new\"\r\n\r\n".into(),
        None => {
            let tag = header(&request.head, "x-version").unwrap();
            let control = "Cache-Control: max-age=60\r\nAge: 60\r\n";
            format!("HTTP/1.1 200 OK\r\n{control}ETag: \"{tag}\"\r\nContent-Length: 3\r\n\r\n{tag}")
        }
    })
    .await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    assert_eq!(
        get(&mut client, "/", "X-Version: old\r\n").await.body,
        "old"
    );

    let got = get(&mut client, "/", "X-Version: new\r\n").await;
    assert_eq!(
        (got.status, &*got.body, origin.count()),
        (200, "new", 3),
        "{}",
        got.head
    );
    assert_eq!(cache_status(&got), "phalanx; fwd=stale; stored");

    // The stored response is the new one, which the target confirms.
    let got = get(&mut client, "/", "X-Version: none\r\n").await;
    assert_eq!((&*got.body, origin.count()), ("new", 4));
}

#[tokio::test]
async fn a_change_also_removes_the_pages_that_its_response_names() {
    let origin = Origin::with_response(|request| {
        let control = "Cache-Control: max-age=60\r\nContent-Length: 0\r\n";
        let named = "Location: /orders/é?new\r\nContent-Location: http://a.example:8080/orders\r\n";
        let other = "Location: http://b.example/orders/8\r\n";
        match request.head.split(' ').next().unwrap() {
            "GET" => format!("HTTP/1.1 200 OK\r\n{control}\r\n"),
            "POST" => format!("HTTP/1.1 201 Created\r\n{named}{control}\r\n"),
            _ => format!("HTTP/1.1 303 See Other\r\n{other}{control}\r\n"),
        }
    })
    .await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    let pages = ["/orders/%C3%A9", "/orders", "/orders/8"];
    for path in pages {
        get(&mut client, path, "").await;
    }
    for (method, asked) in [("POST", [true, true, false]), ("PATCH", [false; 3])] {
        client
            .write(format!(
                "{method} /new HTTP/1.1\r\nHost: a.example\r\nContent-Length: 0\r\n\r\n"
            ))
            .await;
        client.response().await;
        for (path, asked) in pages.into_iter().zip(asked) {
            let before = origin.count();
            get(&mut client, path, "").await;
            assert_eq!(origin.count() > before, asked, "{method} {path}");
        }
    }
}

#[tokio::test]
async fn a_hit_is_not_compressed_again() {
    let text = "hello ".repeat(50_000);
    let body = text.clone();
    let origin = Origin::with_response(move |_| {
        let control = "Cache-Control: max-age=60\r\nETag: \"a\"\r\nContent-Type: text/plain\r\n";
        format!(
            "HTTP/1.1 200 OK\r\n{control}Content-Length: {}\r\n\r\n{body}",
            body.len()
        )
    })
    .await;
    let route = json!({"upstream": "u", "policies": ["small", "pages"]});
    let objects = [
        (Kind::Policy, "small", json!({"type": "compress"})),
        (Kind::Route, "r", route),
    ];
    let gateway = cached_with(&origin, json!({}), &objects);
    let mut client = gateway.client().await;
    let stored = || gateway.metric("phalanx_cache_bytes").unwrap();
    for round in 0..3 {
        client
            .write("GET / HTTP/1.1\r\nHost: a.example\r\nAccept-Encoding: gzip\r\n\r\n")
            .await;
        let head = client.head().await;
        assert_eq!(header(&head, "content-encoding"), Some("gzip"));
        assert_eq!(
            (header(&head, "etag"), header(&head, "vary")),
            (Some("W/\"a;compressed\""), Some("accept-encoding"))
        );

        let mut compressed = Vec::new();
        match header(&head, "content-length") {
            Some(length) => {
                compressed.resize(length.parse().unwrap(), 0);
                with_timeout(client.0.read_exact(&mut compressed))
                    .await
                    .unwrap();
            }
            None => loop {
                let mut part =
                    vec![0; usize::from_str_radix(client.line().await.trim(), 16).unwrap() + 2];
                with_timeout(client.0.read_exact(&mut part)).await.unwrap();
                match part.len() {
                    2 => break,
                    length => compressed.extend_from_slice(&part[..length - 2]),
                }
            },
        }

        let mut read = String::new();
        flate2::read::GzDecoder::new(&*compressed)
            .read_to_string(&mut read)
            .unwrap();
        assert!(read == text, "round {round}");
        // The memory of the compressed body counts too.
        wait_until(|| stored() > (text.len() + compressed.len()) as f64).await;
    }

    let plain = get(&mut client, "/", "").await;
    assert!(plain.body == text && header(&plain.head, "content-encoding").is_none());
    let compressed = gateway.metric("phalanx_compress_in_bytes_total{encoding=\"gzip\"}");
    assert_eq!((compressed, origin.count()), (Some(text.len() as f64), 1));
}

#[tokio::test]
async fn callers_with_the_same_groups_share_a_copy() {
    let origin = counting("Cache-Control: max-age=60\r\n").await;
    let auth = Origin::with_response(|got| {
        let user = header(&got.head, "x-name").unwrap();
        format!("HTTP/1.1 200 OK\r\nX-Consumer: {user}\r\nContent-Length: 0\r\n\r\n")
    })
    .await;
    let asks = json!({
        "type": "forward-auth",
        "upstream": "auth",
        "take": ["x-consumer"],
        "consumer": "claims['x-consumer']",
    });
    let objects = [
        (
            Kind::Upstream,
            "auth",
            json!({"targets": [{"address": auth.address.to_string()}]}),
        ),
        (Kind::Policy, "asks", asks),
        (Kind::Group, "staff", json!({})),
        (Kind::Group, "buyers", json!({})),
        (
            Kind::Consumer,
            "ann",
            json!({"groups": ["staff", "buyers"]}),
        ),
        (
            Kind::Consumer,
            "bob",
            json!({"groups": ["buyers", "staff"]}),
        ),
        (Kind::Consumer, "eve", json!({"groups": ["staff"]})),
        (Kind::Consumer, "joe", json!({})),
        (
            Kind::Route,
            "r",
            json!({"upstream": "u", "policies": ["asks", "pages"]}),
        ),
    ];
    let gateway = cached_with(&origin, json!({"by": "group"}), &objects);
    let mut client = gateway.client().await;
    for (name, number) in [
        ("ann", "1"),
        ("bob", "1"),
        ("eve", "2"),
        ("joe", "3"),
        ("joe", "4"),
        ("eve", "2"),
    ] {
        assert_eq!(
            get(&mut client, "/", &format!("X-Name: {name}\r\n"))
                .await
                .body,
            number,
            "{name}"
        );
    }
}

pub(super) async fn http2_gateway(origin: &Origin) -> (TestGateway, crate::client::Http2) {
    let certificate = self_signed(&["a.example"]);
    let mut settings = settings();
    settings.listen_tls = vec!["127.0.0.1:0".parse().unwrap()];
    let gateway = start(
        settings,
        &[
            (Kind::Certificate, "a", certificate.default()),
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": origin.address.to_string()}]}),
            ),
            (Kind::Policy, "pages", json!({"type": "cache"})),
            (
                Kind::Route,
                "r",
                json!({"upstream": "u", "policies": ["pages"]}),
            ),
        ],
    );
    let client = gateway.http2("a.example", &certificate).await;
    (gateway, client)
}

#[tokio::test]
async fn http2_clients_get_stored_responses() {
    let origin = Origin::with_response(|_| {
        "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nETag: \"a\"\r\nContent-Length: 10\r\n\r\n\
         0123456789"
            .into()
    })
    .await;
    let (_gateway, mut client) = http2_gateway(&origin).await;
    let streams =
        (0..100).map(|_| read_response(client.send_request(get_http2("https://a.example/"))));
    for (head, body) in futures::future::join_all(streams.collect::<Vec<_>>()).await {
        assert_eq!((head.status.as_u16(), &*body), (200, "0123456789"));
    }
    for (method, name, value, status, length, want) in [
        ("GET", "x", "", 200, "10", "0123456789"),
        ("HEAD", "x", "", 200, "10", ""),
        ("GET", "range", "bytes=2-3", 206, "2", "23"),
        ("GET", "if-none-match", "\"a\"", 304, "", ""),
    ] {
        let request = http::Request::builder()
            .method(method)
            .uri("https://a.example/")
            .header(name, value);
        let (head, body) =
            read_response(client.send_request(request.body(Full::default()).unwrap())).await;
        let got_length = head
            .headers
            .get("content-length")
            .map_or("", |length| length.to_str().unwrap());
        assert_eq!(
            (head.status.as_u16(), got_length, &*body),
            (status, length, want),
            "{method} {name}"
        );
    }
    assert_eq!(origin.count(), 1);
}
