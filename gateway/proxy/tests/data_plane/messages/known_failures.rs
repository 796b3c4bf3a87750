//! Known vulnerabilities of other gateways: the test makes the attack, and checks that it has no
//! effect.
//!
//! | vulnerability | tested in |
//! |---|---|
//! | APISIX CVE-2020-13945 (default admin key), Kong CVE-2020-11710 (open admin) | `tests/tests/clusters/security/roles.rs` |
//! | HTTP/2 rapid reset, CVE-2023-44487 | `listeners/tls.rs` |
//! | the rules of HTTP/1.1 | `http_rules.rs`, `transfer_encoding.rs` |

use crate::support::{
    TestGateway, header,
    recorder::{RecordedRequest, Recorder},
    settings, start, status, with_timeout,
};
use model::Kind;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Starts a gateway that permits `/admin` only for 10.0.0.0/8, which does not include the tests,
/// and everything else for all clients.
async fn guarded_gateway() -> (Recorder, TestGateway) {
    let target = Recorder::start().await;
    let objects = [
        (
            Kind::Upstream,
            "u",
            json!({"targets": [{"address": target.address.to_string()}]}),
        ),
        (
            Kind::Policy,
            "inside",
            json!({"type": "ip", "allow": ["10.0.0.0/8"]}),
        ),
        (
            Kind::Route,
            "admin",
            guarded_by(json!([{"path": {"prefix": "/admin"}}])),
        ),
        (Kind::Route, "rest", json!({"upstream": "u"})),
    ];
    let gateway = start(settings(), &objects);
    (target, gateway)
}

fn guarded_by(matches: Value) -> Value {
    json!({"match": matches, "policies": ["inside"], "upstream": "u"})
}

/// Returns the status of the response, and the requests that the target has received.
async fn send(
    target: &Recorder,
    gateway: &TestGateway,
    request: impl AsRef<[u8]>,
) -> (String, Vec<RecordedRequest>) {
    let mut client = gateway.client().await;
    client.write(request).await;
    let response = client.head().await;
    (status(&response).to_owned(), target.take())
}

/// Checks that each request is refused with this status, and that the target receives nothing.
async fn check_refusals(cases: &[(&str, &[u8], &str)]) {
    let (target, gateway) = guarded_gateway().await;
    for (failure, request, want) in cases {
        let (status, seen) = send(&target, &gateway, request).await;
        assert_eq!((status.as_str(), seen), (*want, Vec::new()), "{failure}");
    }
}

#[tokio::test]
async fn policies_apply_to_every_spelling_of_a_path() {
    check_refusals(&[
        (
            "Envoy CVE-2019-9901: dot segments",
            b"GET /public/../admin/x HTTP/1.1\r\nHost: a\r\n\r\n",
            "403",
        ),
        (
            "APISIX CVE-2021-43557: the raw target",
            b"GET /public/%2e%2e/admin HTTP/1.1\r\nHost: a\r\n\r\n",
            "403",
        ),
        (
            "APISIX CVE-2021-43557: a single dot",
            b"GET /./admin/ HTTP/1.1\r\nHost: a\r\n\r\n",
            "403",
        ),
        (
            "Envoy CVE-2021-29492: an encoded slash",
            b"GET /public%2Fadmin HTTP/1.1\r\nHost: a\r\n\r\n",
            "400",
        ),
        (
            "Envoy CVE-2021-29492: an encoded backslash",
            b"GET /x%5C..%5Cadmin HTTP/1.1\r\nHost: a\r\n\r\n",
            "400",
        ),
        (
            "Envoy CVE-2021-32779: a fragment",
            b"GET /admin#x HTTP/1.1\r\nHost: a\r\n\r\n",
            "400",
        ),
        (
            "Envoy CVE-2021-32779: a fragment before it",
            b"GET /x#/../admin HTTP/1.1\r\nHost: a\r\n\r\n",
            "400",
        ),
        (
            "Traefik CVE-2025-66490: encoded letters",
            b"GET /%61dm%69n HTTP/1.1\r\nHost: a\r\n\r\n",
            "403",
        ),
        (
            "Traefik CVE-2025-66490: an encoded NUL",
            b"GET /admin%00 HTTP/1.1\r\nHost: a\r\n\r\n",
            "400",
        ),
        (
            "Traefik CVE-2025-66490: encoded twice",
            b"GET /%2561dmin HTTP/1.1\r\nHost: a\r\n\r\n",
            "400",
        ),
        (
            "OPA-Envoy CVE-2026-26205: two slashes",
            b"GET //admin/x HTTP/1.1\r\nHost: a\r\n\r\n",
            "403",
        ),
        (
            "OPA-Envoy CVE-2026-26205: more",
            b"GET ////x/..//admin HTTP/1.1\r\nHost: a\r\n\r\n",
            "403",
        ),
        (
            "nginx CVE-2013-4547: a space",
            b"GET /x /../admin HTTP/1.1\r\nHost: a\r\n\r\n",
            "400",
        ),
        (
            "nginx CVE-2013-4547: a space and NUL",
            b"GET /x \0/admin HTTP/1.1\r\nHost: a\r\n\r\n",
            "400",
        ),
        (
            "Caddy CVE-2026-27587: escapes in either case",
            b"GET /%61%44min/%2E%2e/%61dmin HTTP/1.1\r\nHost: a\r\n\r\n",
            "403",
        ),
    ])
    .await;
}

#[tokio::test]
async fn the_matched_path_is_the_forwarded_path() {
    // Traefik CVE-2025-66490 and APISIX CVE-2021-43557: the route, its policies and the target must
    // see the same path.
    let (target, gateway) = guarded_gateway().await;
    for (sent, forwarded) in [
        ("/a%3Fb", "/a%3Fb"),
        ("/a%23b", "/a%23b"),
        ("/a%3bb", "/a%3Bb"),
        ("/%7Ex//y/./z", "/~x/y/z"),
        ("/admin/../b?c=../admin", "/b?c=../admin"),
        ("/Other/", "/Other/"),
    ] {
        let request = format!("GET {sent} HTTP/1.1\r\nHost: a\r\n\r\n");
        let (status, seen) = send(&target, &gateway, request).await;
        assert_eq!(status, "200", "{sent}");
        assert_eq!(seen[0].line(), format!("GET {forwarded} HTTP/1.1"));
    }
}

#[tokio::test]
async fn repeated_headers_must_match_in_every_reading() {
    // Envoy CVE-2021-32777 and CVE-2026-26308: only the last value was matched, or each value
    // separately.
    let target = Recorder::start().await;
    let route = |value: &str| {
        json!({
            "match": [{"headers": {"x-team": {"exact": value}}}],
            "upstream": "u",
        })
    };
    let gateway = start(
        settings(),
        &[
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": target.address.to_string()}]}),
            ),
            (Kind::Route, "blue", route("blue")),
            (Kind::Route, "both", route("red, blue")),
            (
                Kind::Route,
                "regex",
                json!({"match": [{"headers": {"x-word": {"regex": "[a-z]+"}}}], "upstream": "u"}),
            ),
        ],
    );
    for (headers, want) in [
        ("X-Team: blue\r\n", "200"),
        ("X-Team: red, blue\r\n", "200"),
        ("X-Team: red\r\nX-Team: blue\r\n", "400"),
        ("X-Team: blue\r\nX-Team: red\r\n", "404"),
        ("X-Team: blue\r\nX-Team: blue\r\n", "404"),
        ("X-Word: a\r\n", "200"),
        ("X-Word: 1\r\nX-Word: a\r\n", "404"),
        ("X-Word: a\r\nX-Word: 1\r\n", "404"),
    ] {
        let request = format!("GET / HTTP/1.1\r\nHost: a\r\n{headers}\r\n");
        let (status, seen) = send(&target, &gateway, request).await;
        assert_eq!(
            (status.as_str(), seen.len()),
            (want, usize::from(want == "200")),
            "{headers}"
        );
    }
}

#[tokio::test]
async fn identity_headers_of_clients_are_ignored() {
    let (target, gateway) = guarded_gateway().await;
    let claims = [
        ("Envoy CVE-2023-27487", "X-Original-Url: /public"),
        ("Envoy CVE-2023-27487", "X-Rewrite-Url: /public"),
        ("Envoy CVE-2023-27487", "X-Phalanx-Path: /public"),
        ("Envoy CVE-2024-45806", "X-Forwarded-For: 10.0.0.1"),
        (
            "Envoy CVE-2024-45806",
            "X-Forwarded-For: 127.0.0.1, 192.168.0.1",
        ),
        ("Envoy CVE-2024-45806", "Forwarded: for=10.0.0.1"),
        ("APISIX CVE-2022-24112", "X-Real-Ip: 10.0.0.1"),
        ("APISIX CVE-2022-24112", "X-Client-Ip: 10.0.0.1"),
        ("APISIX CVE-2022-24112", "True-Client-Ip: 10.0.0.1"),
        ("Traefik GHSA-x677-9fxg-v5c5", "X_Auth_User: root"),
        ("Traefik GHSA-x677-9fxg-v5c5", "X.Auth-User: root"),
        ("Traefik GHSA-x677-9fxg-v5c5", "X_Consumer: root"),
        ("Traefik GHSA-x677-9fxg-v5c5", "X_Forwarded.For: 10.0.0.1"),
    ];
    for (failure, claim) in claims {
        // The upgrade is refused, and the target receives nothing.
        let guarded = format!("GET /admin HTTP/1.1\r\nHost: a\r\n{claim}\r\n\r\n");
        assert_eq!(
            send(&target, &gateway, guarded).await,
            ("403".to_owned(), Vec::new()),
            "{failure}: {claim}"
        );

        let open = format!("GET /x HTTP/1.1\r\nHost: a\r\n{claim}\r\n\r\n");
        let (status, seen) = send(&target, &gateway, open).await;
        assert_eq!(
            (status.as_str(), seen[0].line().as_str()),
            ("200", "GET /x HTTP/1.1"),
            "{failure}: {claim}"
        );

        let head = String::from_utf8_lossy(&seen[0].head);
        let value = claim.split_once(": ").unwrap().1;
        assert!(!head.contains(value), "{failure}: {claim} in {head}");
    }
}

#[tokio::test]
async fn the_connection_header_can_not_remove_important_headers() {
    // Traefik CVE-2021-32813 and CVE-2024-45410.
    let (target, gateway) = guarded_gateway().await;
    for name in [
        "X-Forwarded-For",
        "X-Forwarded-Proto",
        "X-Forwarded-Host",
        "Host",
        "Via",
        "X-Request-Id",
    ] {
        for connection in [
            name.to_owned(),
            name.to_lowercase(),
            format!("close, {name}"),
            format!("{name},{name}"),
        ] {
            let request = format!("GET / HTTP/1.1\r\nHost: a\r\nConnection: {connection}\r\n\r\n");
            let (status, seen) = send(&target, &gateway, request).await;
            assert_eq!(status, "200", "{connection}");
            assert_eq!(seen[0].values(name).len(), 1, "{connection}: {:?}", seen[0]);
        }
    }

    let lengths =
        "POST / HTTP/1.1\r\nHost: a\r\nConnection: content-length\r\nContent-Length: 3\r\n\r\nabc";
    let (_, seen) = send(&target, &gateway, lengths).await;
    assert_eq!((&seen[0].body[..], seen[0].fault()), (&b"abc"[..], None));
}

#[tokio::test]
async fn hosts_are_matched_case_insensitively() {
    // Caddy CVE-2026-27588: with more than 100 hosts, matching was case-sensitive.
    let target = Recorder::start().await;
    let hosts = |from: usize| {
        (from..from + 60)
            .map(|n| format!("h{n}.example"))
            .collect::<Vec<_>>()
    };
    let mut objects = vec![
        (
            Kind::Upstream,
            "u",
            json!({"targets": [{"address": target.address.to_string()}]}),
        ),
        (
            Kind::Policy,
            "inside",
            json!({"type": "ip", "allow": ["10.0.0.0/8"]}),
        ),
        (Kind::Route, "rest", json!({"upstream": "u"})),
    ];
    let names = ["a", "b", "c"];
    for (at, name) in names.iter().enumerate() {
        let route = json!({"hosts": hosts(60 * at), "policies": ["inside"], "upstream": "u"});
        objects.push((Kind::Route, name, route));
    }

    let gateway = start(settings(), &objects);
    for host in [
        "h0.example",
        "H0.EXAMPLE",
        "h179.Example",
        "H179.example:80",
        "h100.exaMple",
    ] {
        let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
        assert_eq!(
            send(&target, &gateway, request).await,
            ("403".to_owned(), Vec::new()),
            "{host}"
        );
    }
}

#[tokio::test]
async fn ambiguous_message_lengths_are_rejected() {
    check_refusals(&[
        (
            "hyper CVE-2021-32714: a chunk's size overflows",
            b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\nf0000000000000003\r\nabc\r\n0\r\n\r\n",
            "400",
        ),
        (
            "hyper RUSTSEC-2021-0020: Transfer-Encoding twice",
            b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: identity\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
            "400",
        ),
        (
            "hyper RUSTSEC-2021-0020: not chunked at its end",
            b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked, identity\r\nContent-Length: 5\r\n\r\n0\r\n\r\n",
            "400",
        ),
        (
            "hyper RUSTSEC-2021-0078: a plus before a length",
            b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: +3\r\n\r\nabc",
            "400",
        ),
        (
            "Pingora CVE-2026-2835: Transfer-Encoding in HTTP/1.0",
            b"POST / HTTP/1.0\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
            "400",
        ),
        (
            "Pingora CVE-2026-2835: Transfer-Encoding of several codings",
            b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: identity, chunked\r\n\r\n0\r\n\r\n",
            "400",
        ),
    ])
    .await;
}

#[tokio::test]
async fn no_data_is_forwarded_before_the_upgrade_is_accepted() {
    // Pingora CVE-2026-2833: data after the request was sent to the target before its 101.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = crate::support::start_with_target(listener.local_addr().unwrap());
    let mut client = gateway.client().await;
    client
        .write(
            "GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n\
             GET /admin HTTP/1.1\r\nHost: a\r\n\r\n",
        )
        .await;

    let (mut target, _) = listener.accept().await.unwrap();
    let mut seen = Vec::new();
    while !seen.ends_with(b"\r\n\r\n") {
        assert!(with_timeout(target.read_buf(&mut seen)).await.unwrap() > 0);
    }
    target
        .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        .await
        .unwrap();
    assert_eq!(client.response().await.status, 200);

    let seen = String::from_utf8(seen).unwrap();
    assert!(
        seen.starts_with("GET / HTTP/1.1\r\n") && !seen.contains("/admin"),
        "{seen}"
    );

    // The data is treated as a separate request.
    let mut next = Vec::new();
    while !next.ends_with(b"\r\n\r\n") {
        assert!(with_timeout(target.read_buf(&mut next)).await.unwrap() > 0);
    }

    let next = String::from_utf8(next).unwrap();
    assert!(
        next.starts_with("GET /admin HTTP/1.1\r\n") && header(&next, "via").is_some(),
        "{next}"
    );
}

#[tokio::test]
async fn error_responses_reveal_no_internals() {
    // APISIX CVE-2022-29266: an error message contained the secret for verifying tokens.
    let objects = [
        (
            Kind::Upstream,
            "hidden",
            json!({"targets": [{"address": "127.0.0.1:1"}]}),
        ),
        (
            Kind::Policy,
            "secret-policy",
            json!({"type": "api-key", "in": {"header": "x-api-key"}}),
        ),
        (
            Kind::Route,
            "keyed",
            json!({
                "match": [{"path": {"prefix": "/keyed"}}],
                "policies": ["secret-policy"],
                "upstream": "hidden",
            }),
        ),
        (Kind::Route, "open", json!({"upstream": "hidden"})),
    ];
    let gateway = start(settings(), &objects);
    for (request, want) in [
        (
            "GET /keyed HTTP/1.1\r\nHost: a\r\n\
             X-Api-Key: gw_live_000000000000000000000000000000AAAAAA\r\n\r\n",
            "401",
        ),
        ("GET /keyed HTTP/1.1\r\nHost: a\r\n\r\n", "401"),
        ("GET /open HTTP/1.1\r\nHost: a\r\n\r\n", "502"),
    ] {
        let mut client = gateway.client().await;
        client.write(request).await;
        let response = client.response().await;
        assert_eq!(response.status.to_string(), want);
        let text = format!("{}{}", response.head, response.body);
        for inside in ["127.", "hidden", "secret-policy", "gw_live", "keyed"] {
            assert!(!text.contains(inside), "{inside} in {text}");
        }
    }
}
