//! The policy `cache`: which responses it stores, which callers get them, and how often targets are
//! asked.

mod callers;
mod explain;
mod fetches;
mod matrix;
mod messages;
mod poisoning;
mod ranges;
mod reported;
mod steps;
mod targets;
mod undeclared;
mod validation;

use std::time::Duration;

use model::Kind;
use serde_json::{Value, json};

use crate::support::{
    Client, Origin, ReceivedRequest, ReceivedResponse, TestGateway, header, settings, start,
    wait_until,
};

/// Starts a gateway with a cached route to this target.
fn cached(origin: &Origin, policy: Value) -> TestGateway {
    cached_with(origin, policy, &[])
}

/// The same with more objects.
fn cached_with(origin: &Origin, mut policy: Value, more: &[(Kind, &str, Value)]) -> TestGateway {
    policy["type"] = "cache".into();
    let upstream = json!({
        "targets": [{"address": origin.address.to_string()}],
        "timeout": {"connect": "1m", "response": "5m"},
    });
    let mut objects = vec![
        (Kind::Upstream, "u", upstream),
        (Kind::Policy, "pages", policy),
        (
            Kind::Route,
            "r",
            json!({"upstream": "u", "policies": ["pages"]}),
        ),
    ];
    objects.retain(|(kind, name, _)| {
        !more
            .iter()
            .any(|(other, same, _)| (kind, name) == (other, same))
    });
    objects.extend(more.iter().cloned());

    let mut settings = settings();
    settings.limits.cache_wait = Duration::from_secs(3600);
    start(settings, &objects)
}

/// A target that sends these headers, and the number of the request as its body.
async fn counting(headers: &'static str) -> Origin {
    let count = std::sync::atomic::AtomicUsize::new(1);
    Origin::with_response(move |_| {
        let number = count
            .fetch_add(1, std::sync::atomic::Ordering::Relaxed)
            .to_string();
        format!(
            "HTTP/1.1 200 OK\r\n{headers}Content-Length: {}\r\n\r\n{number}",
            number.len()
        )
    })
    .await
}

/// Sends a GET request for this path with these headers.
async fn get(client: &mut Client, path: &str, headers: &str) -> ReceivedResponse {
    client
        .write(format!(
            "GET {path} HTTP/1.1\r\nHost: a.example\r\n{headers}\r\n"
        ))
        .await;
    client.response().await
}

fn page(url: &str) -> policies_cache::PageAddress {
    policies_cache::PageAddress::parse(url).unwrap()
}

fn cache_status(response: &ReceivedResponse) -> &str {
    header(&response.head, "cache-status").unwrap_or_default()
}

#[tokio::test]
async fn a_stored_response_answers_further_requests() {
    let origin = counting("Cache-Control: max-age=60\r\nAge: 5\r\nETag: \"a\"\r\n").await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    let first = get(&mut client, "/a", "").await;
    assert_eq!(
        (&*first.body, cache_status(&first)),
        ("1", "phalanx; fwd=uri-miss; stored")
    );

    wait_until(|| {
        gateway.metric("phalanx_cache_requests_total{policy=\"pages\",outcome=\"miss\"}")
            == Some(1.0)
    })
    .await;

    let second = get(&mut client, "/a", "").await;
    assert_eq!(second.body, "1", "{}", second.head);
    assert!(
        cache_status(&second).starts_with("phalanx; hit; ttl=5"),
        "{}",
        second.head
    );
    assert!(header(&second.head, "age").unwrap().parse::<u32>().unwrap() >= 5);
    assert_eq!(header(&second.head, "date"), header(&second.head, "date"));

    // The client already has the response.
    let same = get(&mut client, "/a", "If-None-Match: \"a\"\r\n").await;
    assert_eq!((same.status, &*same.body), (304, ""));
    client
        .write("HEAD /a HTTP/1.1\r\nHost: a.example\r\n\r\n")
        .await;

    let head = client.head().await;
    assert_eq!(header(&head, "content-length"), Some("1"), "{head}");
    assert_eq!(
        (&*get(&mut client, "/b", "").await.body, origin.count()),
        ("2", 2)
    );
    assert_eq!(
        gateway.metric("phalanx_cache_requests_total{policy=\"pages\",outcome=\"hit\"}"),
        Some(3.0)
    );
}

#[tokio::test]
async fn a_range_is_cut_from_the_stored_body() {
    let origin = Origin::with_response(|_| {
        "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nETag: \"a\"\r\nContent-Length: 10\r\n\r\n\
         0123456789"
            .into()
    })
    .await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    get(&mut client, "/", "").await;
    for (headers, status, range, body) in [
        ("Range: bytes=2-4\r\n", 206, Some("bytes 2-4/10"), "234"),
        (
            "Range: bytes=-1\r\nIf-Range: \"a\"\r\n",
            206,
            Some("bytes 9-9/10"),
            "9",
        ),
        (
            "Range: bytes=2-4\r\nIf-Range: \"b\"\r\n",
            200,
            None,
            "0123456789",
        ),
        ("Range: bytes=0-1,3-4\r\n", 200, None, "0123456789"),
        ("Range: bytes=10-\r\n", 416, Some("bytes */10"), ""),
    ] {
        let got = get(&mut client, "/", headers).await;
        let want = (status, range, body);
        assert_eq!(
            (got.status, header(&got.head, "content-range"), &*got.body),
            want,
            "{headers}"
        );
    }
    assert_eq!(origin.count(), 1);
}

#[tokio::test]
async fn only_complete_responses_to_plain_requests_are_stored() {
    let origin = Origin::with_response(|request| {
        let path = request.head.split(' ').nth(1).unwrap_or_default();
        let fresh = "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\n";
        match path {
            "/short" => format!("{fresh}Content-Length: 9\r\nConnection: close\r\n\r\n1234"),
            "/chunked" => format!("{fresh}Transfer-Encoding: chunked\r\n\r\n4\r\n1234\r\n"),
            "/part" => "HTTP/1.1 206 Partial Content\r\nCache-Control: max-age=60\r\n\
                Content-Range: bytes 0-1/9\r\nContent-Length: 2\r\n\r\n12"
                .into(),
            _ => format!("{fresh}Content-Length: 2\r\n\r\nok"),
        }
    })
    .await;
    let gateway = cached(&origin, json!({}));
    for (count, (method, path, rest)) in [
        ("GET", "/part", "\r\n"),
        ("GET", "/part", "\r\n"),
        ("GET", "/body", "Content-Length: 1\r\n\r\nx"),
        ("GET", "/body", "Content-Length: 1\r\n\r\ny"),
        ("GET", "/put", "X-HTTP-Method-Override: PUT\r\n\r\n"),
        ("GET", "/put", "X-HTTP-Method-Override: PUT\r\n\r\n"),
        ("HEAD", "/head", "\r\n"),
        ("GET", "/head", "\r\n"),
    ]
    .into_iter()
    .enumerate()
    {
        let request = format!("{method} {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{rest}");
        assert!(gateway.send(request).await.starts_with("HTTP/1.1 20"));
        assert_eq!(origin.count(), count + 1, "{method} {path}");
    }
}

#[tokio::test]
async fn a_response_of_unknown_end_is_not_stored() {
    let closing = Origin::with_response(|_| String::new()).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let requests = closing.requests.clone();
    tokio::spawn(async move {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 4096]).await;
            requests.lock().unwrap().push(ReceivedRequest::default());
            let _ = stream
                .write_all(b"HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\n\r\nhalf of it")
                .await;
        }
    });

    let origin = Origin { address, ..closing };
    let gateway = cached(&origin, json!({}));
    for count in 1..=2 {
        let got = gateway
            .send("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
            .await;
        assert!(
            got.contains("detail=unframed") && got.contains("half of it"),
            "{got}"
        );
        assert_eq!(origin.count(), count);
    }
}

#[tokio::test]
async fn an_incomplete_body_is_not_stored() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let origin = Origin {
        address,
        requests: Default::default(),
    };
    let requests = origin.requests.clone();
    tokio::spawn(async move {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 4096]).await;
            requests.lock().unwrap().push(ReceivedRequest::default());
            let head =
                "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 99\r\n\r\nhalf";
            let _ = stream.write_all(head.as_bytes()).await;
        }
    });

    let gateway = cached(&origin, json!({}));
    for count in 1..=2 {
        let got = gateway
            .send("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
            .await;
        assert!(got.ends_with("half"), "{got}");
        assert_eq!(origin.count(), count);
    }
}

#[tokio::test]
async fn a_stale_response_is_validated() {
    let origin = Origin::with_response(|request| match header(&request.head, "if-none-match") {
        Some("\"old\"") => {
            "HTTP/1.1 304 Not Modified\r\nX-New: yes\r\nCache-Control: max-age=60\r\n\r\n".into()
        }
        _ => "HTTP/1.1 200 OK\r\nETag: \"old\"\r\nCache-Control: max-age=0\r\nX-Old: yes\r\n\
            Content-Length: 4\r\n\r\nbody"
            .into(),
    })
    .await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    get(&mut client, "/", "").await;

    let got = get(&mut client, "/", "If-None-Match: \"client\"\r\n").await;
    assert_eq!((got.status, &*got.body), (200, "body"), "{}", got.head);
    assert_eq!(
        cache_status(&got),
        "phalanx; fwd=stale; fwd-status=304; stored"
    );
    assert_eq!(
        (header(&got.head, "x-old"), header(&got.head, "x-new")),
        (Some("yes"), Some("yes"))
    );
    let got = get(&mut client, "/", "If-None-Match: \"old\"\r\n").await;
    assert_eq!((got.status, origin.count()), (304, 2));
}

#[tokio::test]
async fn a_client_that_has_the_page_fills_the_cache() {
    let origin = Origin::with_response(|request| match header(&request.head, "if-none-match") {
        Some(_) => "HTTP/1.1 304 Not Modified\r\nETag: \"a\"\r\n\r\n".into(),
        None => {
            "HTTP/1.1 200 OK\r\nETag: \"a\"\r\nCache-Control: max-age=60\r\nContent-Length: 4\r\n\
             \r\nbody"
                .into()
        }
    })
    .await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    let got = get(&mut client, "/", "If-None-Match: \"a\"\r\n").await;
    assert_eq!((got.status, &*got.body), (304, ""));
    assert_eq!(cache_status(&got), "phalanx; fwd=uri-miss; stored");
    let got = get(&mut client, "/", "").await;
    assert_eq!((got.status, &*got.body, origin.count()), (200, "body", 1));
}

#[tokio::test]
async fn stale_responses_are_used_while_they_are_refreshed() {
    let origin =
        counting("Cache-Control: max-age=9, stale-while-revalidate=60\r\nAge: 10\r\n").await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    get(&mut client, "/a?q=1", "X-Request: 1\r\n").await;

    let got = get(&mut client, "/a?q=1", "X-Request: 2\r\n").await;
    assert_eq!(
        (&*got.body, cache_status(&got)),
        ("1", "phalanx; hit; ttl=-1"),
        "{}",
        got.head
    );

    wait_until(|| origin.count() == 2).await;
    assert_eq!(header(&origin.last().head, "x-request"), Some("2"));
    assert!(origin.last().head.starts_with("GET /a?q=1 "));
    // The refresh is not a request of a client.
    assert_eq!(
        gateway.metric("phalanx_requests_total{class=\"2xx\"}"),
        Some(2.0)
    );
    wait_until(|| gateway.metric("phalanx_cache_waiting") == Some(0.0)).await;
}

#[tokio::test]
async fn stale_responses_are_used_if_the_target_fails() {
    let origin = Origin::with_response(|request| match header(&request.head, "x-fail") {
        Some("close") => String::new(),
        Some(status) => format!("HTTP/1.1 {status} Error\r\nContent-Length: 5\r\n\r\nerror"),
        None => "HTTP/1.1 200 OK\r\nAge: 9\r\nCache-Control: max-age=9\r\nETag: \"a\"\r\n\
                 Content-Length: 4\r\n\r\ngood"
            .into(),
    })
    .await;
    let gateway = cached(&origin, json!({"stale": {"if_error": "1h"}}));
    let mut client = gateway.client().await;
    get(&mut client, "/", "").await;
    for fail in ["close", "500", "503"] {
        let got = get(&mut client, "/", &format!("X-Fail: {fail}\r\n")).await;
        assert_eq!((got.status, &*got.body), (200, "good"), "{fail}");
    }
    assert_eq!(get(&mut client, "/", "X-Fail: 404\r\n").await.status, 404);

    let refusals =
        gateway.metric("phalanx_refusals_total{reason=\"connection_closed\",code=\"unavailable\"}");
    assert!(matches!(refusals, None | Some(0.0)), "{refusals:?}");
}

#[tokio::test]
async fn changes_and_purges_remove_responses() {
    let origin = counting("Cache-Control: max-age=60\r\nSurrogate-Key: red blue\r\n").await;
    let gateway = cached(&origin, json!({}));
    let mut client = gateway.client().await;
    let cache = gateway.cache();
    let purges = &cache.purges;
    assert_eq!(
        header(&get(&mut client, "/a/b?c", "").await.head, "surrogate-key"),
        None
    );

    let stored = gateway.cache().explain(&page("a.example/a/b"));
    assert_eq!(
        (&*stored[0].url, &*stored[0].variants[0].tags),
        (
            "http://a.example/a/b?c",
            &["red".to_owned(), "blue".into()][..]
        )
    );

    for (count, purge) in [
        policies_cache::Mark::tag("blue"),
        page("a.example/a/b").page().next().unwrap(),
        page("a.example/a/").prefix_marks().unwrap()[0],
        policies_cache::Mark::route("r"),
    ]
    .into_iter()
    .enumerate()
    {
        let body = get(&mut client, "/a/b?c", "").await.body;
        assert_eq!(
            (&*body, origin.count()),
            (&*(count + 1).to_string(), count + 1)
        );
        purges.add(purge, policies_cache::PurgeKind::Hard);
        assert_eq!(
            get(&mut client, "/a/b?c", "").await.body,
            (count + 2).to_string()
        );
    }

    client
        .write("POST /a/b HTTP/1.1\r\nHost: A.example:80\r\nContent-Length: 0\r\n\r\n")
        .await;
    assert_eq!(
        (
            client.response().await.status,
            &*get(&mut client, "/a/b?c", "").await.body
        ),
        (200, "7")
    );
}

#[tokio::test]
async fn a_changed_policy_does_not_serve_its_old_output() {
    let origin = Origin::with_response(|_| {
        "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Type: application/json\r\n\
            Content-Length: 7\r\n\r\n{\"a\":1}"
            .into()
    })
    .await;
    let transform = |name: &str| {
        json!({
            "type": "transform",
            "response": {"body": format!("{{'{name}': body.a}}")},
        })
    };
    let route = json!({"upstream": "u", "policies": ["pages", "t"]});
    let gateway = cached_with(
        &origin,
        json!({}),
        &[
            (Kind::Policy, "t", transform("b")),
            (Kind::Route, "r", route),
        ],
    );
    let mut client = gateway.client().await;
    for _ in 0..2 {
        assert_eq!(get(&mut client, "/", "").await.body, "{\"b\":1}");
    }
    assert_eq!(origin.count(), 1);
    gateway.put(&[(Kind::Policy, "t", transform("c"))]).await;
    assert_eq!(get(&mut client, "/", "").await.body, "{\"c\":1}");
}

#[tokio::test]
async fn a_transformed_response_of_unknown_end_is_not_stored() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let origin = Origin {
        address: listener.local_addr().unwrap(),
        requests: Default::default(),
    };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut target = Client(tokio::io::BufReader::new(stream));
            target.head().await;
            let head =
                "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Type: application/json";
            target.write(format!("{head}\r\n\r\n12")).await;
        }
    });

    let objects = [
        (
            Kind::Policy,
            "wrap",
            json!({"type": "transform", "response": {"body": "{'a': body}"}}),
        ),
        (
            Kind::Route,
            "r",
            json!({"upstream": "u", "policies": ["pages", "wrap"]}),
        ),
    ];
    let gateway = cached_with(&origin, json!({}), &objects);
    let got = gateway
        .send("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        .await;
    assert!(
        got.contains("detail=unframed") && got.contains(r#"{"a":12"#),
        "{got}"
    );
}
