//! The access log and the metrics say why the gateway itself refused or failed a request.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use crate::{
    auth::any_of::{PEPPER, issued_key, key_of},
    support::{
        Origin, TestGateway, settings, start, start_config, status, unused_address, with,
        with_timeout,
    },
};
use model::{Config, Kind, config::Secrets};
use serde_json::{Value, json};
use tokio::{io::AsyncWriteExt, net::TcpListener};

/// Starts a target that sends these bytes on each connection, whatever the request is, and closes
/// it.
async fn target(bytes: &'static [u8]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.readable().await;
            let _ = stream.try_read(&mut [0; 4096]);
            let _ = stream.write_all(bytes).await;
        }
    });
    address
}

#[tokio::test]
async fn each_failure_has_its_reason_in_the_log_and_in_the_metrics() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let upstream = |address: SocketAddr, more: Value| {
        let mut spec =
            json!({"targets": [{"address": address.to_string()}], "retry": {"attempts": 0}});
        spec.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        spec
    };

    // A SETTINGS frame, which is the first frame of a server that only supports HTTP/2.
    let http2 = target(b"\0\0\0\x04\0\0\0\0\0").await;
    let upstreams = [
        (
            "refused",
            upstream(unused_address(), json!({})),
            "connect_refused",
            "502",
        ),
        ("http2", upstream(http2, json!({})), "wrong_protocol", "502"),
        (
            "tls",
            upstream(target(b"\x15\x03\x03\0\x02\x02\x0a").await, json!({})),
            "wrong_protocol",
            "502",
        ),
        (
            "plain",
            upstream(
                target(b"HTTP/1.1 400 Bad Request\r\n\r\n").await,
                json!({"tls": {"verify": false}}),
            ),
            "wrong_protocol",
            "502",
        ),
        (
            "closed",
            upstream(target(b"").await, json!({})),
            "target_closed",
            "502",
        ),
        (
            "nonsense",
            upstream(target(b"HTTP/1.1 abc\r\n\r\n").await, json!({})),
            "invalid_response",
            "502",
        ),
        (
            "silent",
            upstream(
                silent.local_addr().unwrap(),
                json!({"timeout": {"response": "100ms"}}),
            ),
            "response_timeout",
            "504",
        ),
        (
            "late",
            upstream(
                silent.local_addr().unwrap(),
                json!({"timeout": {"request": "100ms"}}),
            ),
            "request_timeout",
            "504",
        ),
        (
            "short",
            upstream(
                target(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc").await,
                json!({}),
            ),
            "response_incomplete",
            "200",
        ),
    ];
    let mut objects = vec![(
        Kind::Policy,
        "nobody",
        json!({"type": "ip", "deny": ["127.0.0.0/8"]}),
    )];
    for (name, spec, ..) in &upstreams {
        let path = format!("/{name}");
        objects.push((Kind::Upstream, name, spec.clone()));
        objects.push((
            Kind::Route,
            name,
            json!({"match": [{"path": {"exact": path}}], "upstream": name}),
        ));
    }

    let denied = json!({
        "match": [{"path": {"exact": "/denied"}}],
        "policies": ["nobody"],
        "respond": {"status": 200},
    });
    objects.push((Kind::Route, "denied", denied));

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.log");
    let mut settings = settings();
    let to = gateway_proxy::Destination::File(path.clone());
    settings.access_log = Some(gateway_proxy::AccessLog { to, json: true });

    let gateway = start(settings, &objects);
    let others = [
        ("denied", "address_denied", "403"),
        ("nowhere", "no_route", "404"),
    ];
    let expected: Vec<_> = upstreams
        .iter()
        .map(|(name, _, reason, status)| (*name, *reason, *status))
        .chain(others)
        .collect();
    for (name, reason, want) in &expected {
        let response = gateway
            .send(format!(
                "GET /{name} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"
            ))
            .await;
        assert_eq!(status(&response), *want, "{name} {reason}");
    }

    with_timeout(gateway.inner.drain(Duration::from_secs(60))).await;
    let log = std::fs::read_to_string(&path).unwrap();
    let lines: Vec<Value> = log
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let logged: Vec<_> = lines
        .iter()
        .map(|line| (line["path"].as_str().unwrap(), line["reason"].as_str()))
        .collect();
    let wanted: Vec<_> = expected
        .iter()
        .map(|(name, reason, _)| (format!("/{name}"), Some(*reason)))
        .collect();
    assert_eq!(
        logged,
        wanted
            .iter()
            .map(|(path, reason)| (&**path, *reason))
            .collect::<Vec<_>>()
    );
    assert_eq!(lines[upstreams.len()]["policy"], json!("nobody"));

    let text = prometheus::TextEncoder::new()
        .encode_to_string(&gateway.registry.gather())
        .unwrap();
    for line in [
        "phalanx_refusals_total{reason=\"wrong_protocol\",code=\"bad_gateway\"} 3",
        "phalanx_refusals_total{reason=\"no_route\",code=\"no_route\"} 1",
        "phalanx_upstream_connect_failures_total{reason=\"wrong_protocol\"} 3",
        "phalanx_upstream_responses_total{upstream=\"silent\",class=\"5xx\"} 1",
        "phalanx_route_requests_total{route=\"denied\",class=\"4xx\"} 1",
        "phalanx_route_request_duration_seconds_count{route=\"silent\"} 1",
    ] {
        assert!(text.contains(line), "{line} is not in\n{text}");
    }
}

#[tokio::test]
async fn a_refusal_names_its_policy_and_a_consumer_whose_key_was_verified() {
    let not_json =
        b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 1\r\n\r\n{";
    let origin = target(not_json).await;
    let auth = target(b"HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n").await;
    let upstream = |address: SocketAddr| json!({"targets": [{"address": address.to_string()}]});
    let route = |policy: &str| {
        let path = format!("/{policy}");
        json!({"match": [{"path": {"exact": path}}], "policies": [policy], "upstream": "u"})
    };
    let mut expired = key_of("acme", &issued_key(1));
    expired["expires_at_s"] = json!(2);

    let mapping = json!({"type": "transform", "response": {"body": "body.a"}});
    let objects = [
        (Kind::Upstream, "u", upstream(origin)),
        (Kind::Upstream, "auth", upstream(auth)),
        (Kind::Consumer, "acme", json!({})),
        (Kind::Consumer, "off", json!({"disabled": true})),
        (Kind::Consumer, "other", json!({})),
        (Kind::Key, "k1", expired),
        (Kind::Key, "k2", key_of("off", &issued_key(2))),
        (Kind::Key, "k3", key_of("other", &issued_key(3))),
        (
            Kind::Policy,
            "keys",
            json!({"type": "api-key", "allow": {"consumers": ["acme"]}}),
        ),
        (
            Kind::Policy,
            "ask",
            json!({"type": "forward-auth", "upstream": "auth"}),
        ),
        (Kind::Policy, "map", mapping),
        (Kind::Route, "keys", route("keys")),
        (Kind::Route, "ask", route("ask")),
        (Kind::Route, "map", route("map")),
    ];
    let mut config = with(&Config::default(), &objects);
    config.cluster_secrets = Some(Arc::new(Secrets::single(PEPPER)));

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.log");
    let mut settings = settings();
    let to = gateway_proxy::Destination::File(path.clone());
    settings.access_log = Some(gateway_proxy::AccessLog { to, json: true });

    let gateway = start_config(settings, config);
    let cases = [
        ("keys", 1, "key_expired", Some("acme")),
        ("keys", 2, "consumer_disabled", Some("off")),
        ("keys", 3, "consumer_not_allowed", Some("other")),
        ("keys", 4, "key_unknown", None),
        ("ask", 4, "rule_denied", None),
        ("map", 4, "transform_failed", None),
    ];
    for (policy, seed, ..) in cases {
        let key = issued_key(seed);
        let head = format!("GET /{policy} HTTP/1.1\r\nHost: a\r\nX-Api-Key: {key}\r\n");
        gateway
            .send(format!("{head}Connection: close\r\n\r\n"))
            .await;
    }
    with_timeout(gateway.inner.drain(Duration::from_secs(60))).await;

    let log = std::fs::read_to_string(&path).unwrap();
    let lines = log
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    let logged: Vec<_> = lines
        .map(|one| json!([one["policy"], one["reason"], one["consumer"]]))
        .collect();
    assert_eq!(
        logged,
        cases.map(|(policy, _, reason, consumer)| json!([policy, reason, consumer]))
    );
}

#[tokio::test]
async fn an_early_refusal_keeps_its_route_and_its_rule() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.log");
    let mut settings = settings();
    let to = gateway_proxy::Destination::File(path.clone());
    settings.access_log = Some(gateway_proxy::AccessLog { to, json: true });
    settings.limits.body_bytes_max = Some(1);

    let orders = json!({
        "match": [{"path": {"prefix": "/orders"}, "methods": ["GET", "TRACE"]}],
        "respond": {"status": 200},
    });
    let gateway = start(settings, &[(Kind::Route, "orders", orders)]);

    let preflight = "Origin: https://b\r\nAccess-Control-Request-Method: GET\r\n";
    let too_long_if_encoded = format!("GET /orders/{}", "é".repeat(3_000));
    let orders = Some("orders");
    let cases = [
        ("GET /orders/2027%2F14", "", orders, Some("`raw_path`")),
        (
            "OPTIONS /orders/a%2Fb",
            preflight,
            orders,
            Some("`raw_path`"),
        ),
        ("GET /orders/100%", "", orders, Some("hexadecimal")),
        (
            "TRACE /orders",
            "Content-Length: 1\r\n",
            orders,
            Some("TRACE"),
        ),
        ("GET /orders", "Expect: more\r\n", orders, None),
        ("GET /orders", "Content-Length: 2\r\n", orders, None),
        (too_long_if_encoded.as_str(), "", None, None),
        ("GET /other/a%2Fb", "", None, Some("`raw_path`")),
        ("GET /orders/..%2Fother", "", None, Some("encoded slash")),
        ("GET /orders", "Host: b\r\n", None, Some("Host")),
        ("GET /orders", "no header\r\n", None, Some("")),
    ];
    for (request, headers, ..) in cases {
        let head = format!("{request} HTTP/1.1\r\nHost: a\r\n{headers}");
        let body = if headers.starts_with("Content-Length") {
            "ab"
        } else {
            ""
        };
        gateway
            .send(format!("{head}Connection: close\r\n\r\n{body}"))
            .await;
    }
    with_timeout(gateway.inner.drain(Duration::from_secs(60))).await;

    let log = std::fs::read_to_string(&path).unwrap();
    assert_eq!(log.lines().count(), cases.len(), "{log}");
    for (text, (_, _, route, rule)) in log.lines().zip(cases) {
        let line: Value = serde_json::from_str(text).unwrap();
        assert_eq!(line["route"].as_str(), route, "{text}");
        match (line["detail"].as_str(), rule) {
            (Some(detail), Some(rule)) => assert!(detail.contains(rule), "{text}"),
            (detail, rule) => assert_eq!(detail, rule, "{text}"),
        }
    }
}

#[tokio::test]
async fn a_disconnect_of_the_client_is_no_failure_of_the_target() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway: TestGateway = crate::support::start_with_target(silent.local_addr().unwrap());
    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let _held = with_timeout(silent.accept()).await.unwrap();
    drop(client);
    let gone = "phalanx_refusals_total{reason=\"client_gone\",code=\"client_gone\"}";
    crate::support::wait_until(|| gateway.metric(gone) == Some(1.0)).await;
    let route = "phalanx_route_requests_total{route=\"r\",class=\"4xx\"}";
    crate::support::wait_until(|| gateway.metric(route) == Some(1.0)).await;
}

#[tokio::test]
async fn a_complete_http2_response_is_not_logged_as_a_disconnect() {
    let origin = Origin::with_response(|got| match got.head.split(' ').next() {
        Some("HEAD") => "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n".to_owned(),
        Some("DELETE") => "HTTP/1.1 204 No Content\r\n\r\n".to_owned(),
        _ => crate::support::ok("hello"),
    })
    .await;
    let certificate = crate::client::self_signed(&["a.example"]);
    let mut settings = settings();
    settings.listen_tls = vec!["127.0.0.1:0".parse().unwrap()];

    let objects = [
        (Kind::Certificate, "c", certificate.spec()),
        (
            Kind::Upstream,
            "u",
            json!({"targets": [{"address": origin.address.to_string()}]}),
        ),
        (Kind::Route, "r", json!({"upstream": "u"})),
        (
            Kind::Route,
            "own",
            json!({
                "match": [{"path": {"exact": "/own"}}],
                "respond": {"status": 200, "body": "own"},
            }),
        ),
    ];
    let gateway = start(settings, &objects);
    let mut http2 = gateway.http2("a.example", &certificate).await;
    let mut sent = 0.0;
    for method in ["GET", "HEAD", "DELETE"] {
        for path in ["/", "/own"] {
            let mut request = crate::client::get(&format!("https://a.example{path}"));
            *request.method_mut() = method.parse().unwrap();
            let (head, _) = crate::client::read_response(http2.send_request(request)).await;
            assert!(head.status.is_success(), "{method} {path}");
            sent += 1.0;
        }
    }

    crate::support::wait_until(|| {
        gateway.metric("phalanx_requests_total{class=\"2xx\"}") == Some(sent)
    })
    .await;
    let gone = "phalanx_refusals_total{reason=\"client_gone\",code=\"client_gone\"}";
    assert_eq!(gateway.metric(gone), Some(0.0));
}

#[tokio::test]
async fn a_route_keeps_its_counts_when_it_changes_and_loses_them_when_it_is_deleted() {
    let origin = Origin::with_body("hello").await;
    let gateway = crate::support::start_with_target(origin.address);
    let request = "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    gateway.send(request).await;

    let count = "phalanx_route_requests_total{route=\"r\",class=\"2xx\"}";
    crate::support::wait_until(|| gateway.metric(count) == Some(1.0)).await;
    let config = |route: Value| {
        let config = gateway.config.borrow().clone();
        std::sync::Arc::new(crate::support::with(&config, &[(Kind::Route, "r", route)]))
    };
    let mut installed = gateway.inner.installed();
    installed.mark_unchanged();
    gateway.config.send_replace(config(
        json!({"upstream": "u", "match": [{"path": {"prefix": "/"}}]}),
    ));
    with_timeout(installed.changed()).await.unwrap();
    gateway.send(request).await;
    crate::support::wait_until(|| gateway.metric(count) == Some(2.0)).await;
    gateway.config.send_replace(std::sync::Arc::default());
    crate::support::wait_until(|| gateway.metric(count).is_none()).await;
}
