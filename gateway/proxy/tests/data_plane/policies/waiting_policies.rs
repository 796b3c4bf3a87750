//! Policies that wait for another service, or read the body of a request.

use base::clock::Timestamp;

use crate::support::{Origin, TestGateway, header, settings, start, unused_address, wait_until};
use model::Kind;
use serde_json::{Value, json};
use tokio::net::TcpListener;

fn target(address: std::net::SocketAddr) -> Value {
    json!({"targets": [{"address": address.to_string()}]})
}

fn with_policy(origin: &Origin, auth: std::net::SocketAddr, policy: Value) -> TestGateway {
    start(
        settings(),
        &[
            (Kind::Upstream, "u", target(origin.address)),
            (Kind::Upstream, "auth", target(auth)),
            (Kind::Policy, "p", policy),
            (
                Kind::Route,
                "r",
                json!({"upstream": "u", "policies": ["p"]}),
            ),
        ],
    )
}

#[tokio::test]
async fn another_service_decides_about_each_request() {
    let origin = Origin::with_body("hello").await;
    let auth = Origin::with_response(|got| {
        let answer = match header(&got.head, "cookie") {
            Some("user=ann") => {
                "HTTP/1.1 200 OK\r\nX-User: ann\r\nSet-Cookie: new=1\r\nContent-Length: 2\r\n\r\nok"
            }
            Some(_) => "HTTP/1.1 403 Forbidden\r\nContent-Length: 2\r\n\r\nno",
            None => "HTTP/1.1 302 Found\r\nLocation: /login\r\nContent-Length: 0\r\n\r\n",
        };
        answer.to_owned()
    })
    .await;
    let policy = json!({
        "type": "forward-auth", "upstream": "auth", "path": "/check?x=1", "take": ["x-user"],
        "client_headers": ["set-cookie"]
    });
    let gateway = with_policy(&origin, auth.address, policy);
    let mut client = gateway.client().await;
    client
        .write(
            "POST /a?b HTTP/1.1\r\nHost: a\r\nCookie: user=ann\r\nX-User: eve\r\n\
             Content-Length: 4\r\n\r\nbody",
        )
        .await;

    let answer = client.response().await;
    assert_eq!(
        (&*answer.body, header(&answer.head, "set-cookie")),
        ("hello", Some("new=1"))
    );

    let asked = auth.last().head;
    assert!(asked.starts_with("GET /check?x=1 HTTP/1.1\r\n"), "{asked}");
    for (name, value) in [
        ("x-forwarded-method", "POST"),
        ("x-forwarded-uri", "/a?b"),
        ("x-forwarded-host", "a"),
        ("x-forwarded-proto", "http"),
        ("x-forwarded-for", "127.0.0.1"),
    ] {
        assert_eq!(header(&asked, name), Some(value), "{name}");
    }
    assert_eq!(header(&asked, "content-length"), None);
    assert_eq!(
        header(&asked, "x-user"),
        None,
        "the service must not get the client's value"
    );
    assert_eq!(
        (header(&origin.last().head, "x-user"), &*origin.last().body),
        (Some("ann"), "body")
    );

    // The service is asked about an upgrade like about any other request.
    let upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\n\
                   Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    client
        .write(format!(
            "GET / HTTP/1.1\r\nHost: a\r\nCookie: user=eve\r\n{upgrade}\r\n"
        ))
        .await;
    assert_eq!(
        (
            client.response().await.status,
            header(&auth.last().head, "upgrade")
        ),
        (403, None)
    );

    client
        .write("GET / HTTP/1.1\r\nHost: a\r\nCookie: user=eve\r\n\r\n")
        .await;
    let answer = client.response().await;
    assert_eq!((answer.status, &*answer.body), (403, "no"));
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let answer = client.response().await;
    assert_eq!(
        (answer.status, header(&answer.head, "location")),
        (302, Some("/login"))
    );
    assert_eq!(origin.count(), 1, "only one request was allowed");
}

#[tokio::test]
async fn the_service_gets_only_some_headers_and_its_answer_finds_the_caller() {
    let origin = Origin::with_body("hello").await;
    let auth = Origin::with_response(|got| match header(&got.head, "authorization") {
        Some("ann") => "HTTP/1.1 200 OK\r\nX-User: Ann A.\r\nContent-Length: 0\r\n\r\n".to_owned(),
        _ => "HTTP/1.1 200 OK\r\nX-User: eve\r\nContent-Length: 0\r\n\r\n".to_owned(),
    })
    .await;
    let policy = json!({
        "type": "forward-auth", "upstream": "auth", "send": ["authorization"], "take": ["x-user"],
        "consumer": "claims['x-user']", "headers": {"x-label": "<{claims['x-user']}>"},
        "cache": {"by": ["authorization", "path"], "ttl": "1h"}
    });
    let gateway = with_policy(&origin, auth.address, policy);
    gateway
        .put(&[(Kind::Consumer, "ann", json!({"aliases": ["Ann A."]}))])
        .await;

    let mut client = gateway.client().await;
    let mut send = async |path: &str, headers: &str| {
        client
            .write(format!(
                "GET {path} HTTP/1.1\r\nHost: a\r\nCookie: a=1\r\n{headers}\r\n"
            ))
            .await;
        client.response().await.status
    };
    for _ in 0..3 {
        assert_eq!(
            send("/a", "Authorization: ann\r\nX_User: root\r\n").await,
            200
        );
        let got = origin.last().head;
        for (name, value) in [
            ("x-consumer", "ann"),
            ("x-user", "Ann A."),
            ("x-label", "<Ann A.>"),
        ] {
            assert_eq!(header(&got, name), Some(value), "{name}");
        }
        assert_eq!(header(&got, "x_user"), None);
    }
    assert_eq!(auth.count(), 1, "the acceptance counts for equal requests");

    let asked = auth.last().head;
    assert_eq!(
        (header(&asked, "host"), header(&asked, "cookie")),
        (Some("a"), None),
        "{asked}"
    );
    assert_eq!(send("/b", "Authorization: ann\r\n").await, 200);
    assert_eq!(
        send("/a", "Authorization: eve\r\n").await,
        403,
        "there is no such consumer"
    );
    assert_eq!(
        (send("/a", "").await, send("/a", "").await, auth.count()),
        (403, 403, 5)
    );
}

#[tokio::test]
async fn the_service_must_accept_each_method_and_path_that_a_target_can_read() {
    let origin = Origin::with_body("hello").await;
    let auth = Origin::with_response(|got| {
        let is_denied = header(&got.head, "x-forwarded-method") == Some("DELETE")
            || header(&got.head, "x-forwarded-uri").is_some_and(|uri| uri.starts_with("/admin/"));
        let status = if is_denied { "403 Forbidden" } else { "200 OK" };
        format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n")
    })
    .await;
    let policy = json!({
        "type": "forward-auth", "upstream": "auth", "send": ["authorization"],
        "cache": {"by": ["authorization", "method", "path"], "ttl": "1h"}
    });
    let gateway = with_policy(&origin, auth.address, policy);
    for (target, headers, status, calls) in [
        ("/a", "", "200", 1),
        ("/a", "", "200", 0),
        ("/a", "X-HTTP-Method-Override: DELETE\r\n", "403", 2),
        ("/a?_method=delete", "", "403", 2),
        ("/admin;x/users", "", "403", 2),
        ("/a;v=1", "X-HTTP-Method-Override: PUT\r\n", "200", 4),
        ("/a", "X-HTTP-Method-Override: A, B, C, D\r\n", "400", 0),
        ("/a?_method=a%00b", "", "400", 0),
    ] {
        let before = auth.count();
        let common = "Host: a\r\nAuthorization: ann\r\nContent-Length: 0\r\nConnection: close";
        let response = gateway
            .send(&format!(
                "POST {target} HTTP/1.1\r\n{common}\r\n{headers}\r\n"
            ))
            .await;
        let got = (crate::support::status(&response), auth.count() - before);
        assert_eq!(got, (status, calls), "{target} {headers}");
    }
}

#[tokio::test]
async fn a_service_that_is_too_slow_counts_as_unavailable() {
    let origin = Origin::with_body("hello").await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let policy = json!({"type": "forward-auth", "upstream": "auth", "timeout": "20ms"});
    let gateway = with_policy(&origin, silent.local_addr().unwrap(), policy);
    let response = gateway
        .send("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        .await;
    assert_eq!(
        (
            crate::support::status(&response),
            header(&response, "retry-after")
        ),
        ("503", Some("5")),
        "{response}"
    );
    assert_eq!(origin.count(), 0);
}

#[tokio::test]
async fn a_service_behind_its_own_policy_is_not_asked_forever() {
    let origin = Origin::with_body("hello").await;
    let gateway = with_policy(
        &origin,
        origin.address,
        json!({"type": "forward-auth", "upstream": "auth"}),
    );
    let itself = target(gateway.inner.address());
    let config = crate::support::with(
        &gateway.config.borrow().clone(),
        &[(Kind::Upstream, "auth", itself)],
    );
    let revision = config.revision;
    gateway.config.send_replace(std::sync::Arc::new(config));

    let installed = gateway.inner.installed();
    crate::support::wait_until(|| installed.borrow().revision == revision).await;
    let response = gateway
        .send("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        .await;
    assert_eq!(crate::support::status(&response), "503", "{response}");
    let refusals = "phalanx_refusals_total{reason=\"loop\",code=\"loop\"}";
    wait_until(|| gateway.metric(refusals) == Some(1.0)).await;
}

#[tokio::test]
async fn without_the_service_nobody_passes() {
    let origin = Origin::with_body("hello").await;
    let closed = unused_address();
    let gateway = with_policy(
        &origin,
        closed,
        json!({"type": "forward-auth", "upstream": "auth"}),
    );
    let response = gateway
        .send("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        .await;
    assert_eq!(
        (crate::support::status(&response), origin.count()),
        ("503", 0),
        "{response}"
    );
    let refusals = "phalanx_refusals_total{reason=\"auth_unavailable\",code=\"unavailable\"}";
    wait_until(|| gateway.metric(refusals) == Some(1.0)).await;
}

#[tokio::test]
async fn a_body_is_checked_before_the_target_gets_it() {
    let origin = Origin::with_body("hello").await;
    let rule = json!({"when": "raw_body.size() == 0 || string(raw_body) == 'hello'"});
    let objects = [
        (Kind::Upstream, "u", target(origin.address)),
        (
            Kind::Policy,
            "size",
            json!({"type": "body-limit", "max": 8}),
        ),
        (
            Kind::Policy,
            "p",
            json!({"type": "authorize", "allow": [rule]}),
        ),
        (
            Kind::Route,
            "r",
            json!({"upstream": "u", "policies": ["size", "p"]}),
        ),
    ];
    let gateway = start(settings(), &objects);
    let mut client = gateway.client().await;
    client
        .write(
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhe\r\n3\r\n\
             llo\r\n0\r\n\r\n",
        )
        .await;
    assert_eq!(client.response().await.body, "hello");
    assert_eq!(
        origin.last().body,
        "5\r\nhello\r\n0\r\n\r\n",
        "in one piece now"
    );

    // A refused body is read already, so the connection can be used again.
    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nno")
        .await;
    let answer = client.response().await;
    assert_eq!(
        (answer.status, header(&answer.head, "connection")),
        (403, None),
        "{}",
        answer.body
    );
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(client.response().await.body, "hello");

    for (request, want) in [
        ("Content-Length: 5\r\n\r\nhullo", "403"),
        ("Content-Length: 9\r\n\r\nhello you", "413"),
    ] {
        let response = gateway
            .send(format!(
                "POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{request}"
            ))
            .await;
        assert_eq!(crate::support::status(&response), want, "{response}");
    }
    assert_eq!(origin.count(), 2);
}

#[tokio::test]
async fn a_limit_decides_at_the_end_of_a_slow_body() {
    let origin = Origin::with_body("hello").await;
    let by = json!({"expression": "raw_body.size()"});
    let policy = json!({"type": "rate-limit", "by": by, "limit": {"requests": 1, "per": "100ms"}});
    let gateway = with_policy(&origin, origin.address, policy);

    let mut slow = gateway.client().await;
    slow.write("POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n")
        .await;
    slow.exact("HTTP/1.1 100 Continue\r\n\r\n").await;
    let mut quick = gateway.client().await;
    quick
        .write("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nbody")
        .await;
    assert_eq!(quick.response().await.status, 200);

    let expired_at_ms = Timestamp::now().as_millis() + 100;
    wait_until(|| Timestamp::now().as_millis() > expired_at_ms).await;
    slow.write("body").await;
    assert_eq!(slow.response().await.status, 200);
}
