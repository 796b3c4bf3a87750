//! Request bodies above the limit, and requests that are delayed, with real sockets on both sides.

use std::{net::SocketAddr, sync::Arc};

use crate::{
    auth::any_of::{PEPPER, issued_key, key_of},
    support::{
        Origin, TestGateway, header, settings, start, start_config, start_with_upstream, status,
        wait_until, with, with_timeout,
    },
};
use model::{Config, Kind, config::Secrets};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

fn with_policy(address: SocketAddr, policy: Value) -> TestGateway {
    start(
        settings(),
        &[
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": address.to_string()}]}),
            ),
            (Kind::Policy, "p", policy),
            (
                Kind::Route,
                "r",
                json!({"policies": ["p"], "upstream": "u"}),
            ),
        ],
    )
}

#[tokio::test]
async fn a_body_with_a_content_length_above_the_limit_is_not_read() {
    let origin = Origin::with_body("hello").await;
    let gateway = with_policy(origin.address, json!({"type": "body-limit", "max": "1KiB"}));
    let mut client = gateway.client().await;
    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello")
        .await;
    assert_eq!(client.response().await.status, 200);

    // The rest of the body is small, so the gateway reads it and keeps the connection.
    client
        .write(format!(
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2000\r\n\r\n{}",
            "x".repeat(2000)
        ))
        .await;

    let response = client.response().await;
    assert_eq!(
        (response.status, header(&response.head, "connection")),
        (413, None)
    );

    let problem: Value = serde_json::from_str(&response.body).unwrap();
    assert_eq!(
        (&problem["code"], &problem["detail"]),
        (
            &json!("body_too_large"),
            &json!("The request body may have at most 1KiB.")
        )
    );

    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2000\r\nExpect: 100-continue\r\n\r\n")
        .await;
    let response = client.response().await;
    assert_eq!(
        (response.status, header(&response.head, "connection")),
        (413, Some("close"))
    );
    assert_eq!(origin.count(), 1);
}

#[tokio::test]
async fn a_chunked_body_above_the_limit_is_cut_off() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = with_policy(
        listener.local_addr().unwrap(),
        json!({"type": "body-limit", "max": 1000}),
    );
    let mut client = gateway.client().await;
    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n")
        .await;

    let chunk = format!("190\r\n{}\r\n", "x".repeat(400));
    client.write(format!("{chunk}{chunk}")).await;
    let (mut target, _) = with_timeout(listener.accept()).await.unwrap();
    let mut got = Vec::new();
    let mut buffer = [0; 4096];
    while !got.ends_with(b"x\r\n") || got.len() < 1000 {
        let count = with_timeout(target.read(&mut buffer)).await.unwrap();
        assert_ne!(count, 0);
        got.extend_from_slice(&buffer[..count]);
    }
    client.write(&chunk).await;

    let response = client.response().await;
    assert_eq!(
        (response.status, header(&response.head, "connection")),
        (413, Some("close"))
    );
    assert!(
        response.body.contains("body_too_large"),
        "{}",
        response.body
    );
    assert_eq!(client.rest().await, "");

    // The connection ends without the last chunk, so the target can see that the body is
    // incomplete.
    let _ = with_timeout(target.read_to_end(&mut got)).await;
    assert!(!got.ends_with(b"0\r\n\r\n"));
    assert_eq!(gateway.metric("phalanx_upstream_failures_total"), Some(0.0));
}

#[tokio::test]
async fn the_limit_of_the_node_applies_to_every_route() {
    let origin = Origin::with_body("hello").await;
    let mut settings = settings();
    settings.limits.body_bytes_max = Some(10);
    let gateway = start_with_upstream(
        settings,
        json!({"targets": [{"address": origin.address.to_string()}]}),
    );
    let response = gateway
        .send(
            "POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 11\r\n\r\n\
             hello world",
        )
        .await;
    assert!(response.starts_with("HTTP/1.1 413"), "{response}");

    let response = gateway
        .send(
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\nb\r\n\
             hello world\r\n0\r\n\r\n",
        )
        .await;
    assert!(response.starts_with("HTTP/1.1 413"), "{response}");

    let response = gateway
        .send(
            "POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\
             \r\na\r\nhello word\r\n0\r\n\r\n",
        )
        .await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    assert_eq!(
        gateway.metric("phalanx_client_limits_total{limit=\"body_bytes_max\"}"),
        Some(2.0)
    );
}

#[tokio::test]
async fn a_delayed_request_delays_no_other() {
    let origin = Origin::with_body("hello").await;
    let delay = json!({
        "type": "fault",
        "match": {"headers": {"x-slow": {"present": true}}},
        "delay": {"duration": "5m"},
    });
    let gateway = with_policy(origin.address, delay);
    let mut slow = gateway.client().await;
    slow.write("GET / HTTP/1.1\r\nHost: a\r\nX-Slow: 1\r\n\r\n")
        .await;
    wait_until(|| gateway.metric("phalanx_fault_delays_total") == Some(1.0)).await;

    let mut other = gateway.client().await;
    other.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(other.response().await.status, 200);
    assert_eq!(origin.count(), 1);

    // A delayed request ends when its client disconnects.
    drop(slow);
    wait_until(|| gateway.metric("phalanx_connections") == Some(1.0)).await;
    assert_eq!(origin.count(), 1);
}

#[tokio::test]
async fn a_waiting_request_with_an_unread_body_ends_when_its_client_leaves() {
    let origin = Origin::with_body("hello").await;
    let gateway = with_policy(
        origin.address,
        json!({"type": "fault", "delay": {"duration": "5m"}}),
    );
    let long = format!("Content-Length: 20000\r\n\r\n{}", "x".repeat(20_000));
    let mut count = 0.0;
    for ending in [
        "Content-Length: 2\r\n\r\n{}",
        "Content-Length: 9\r\n\r\n{}",
        "Content-Length: 2\r\nExpect: 100-continue\r\n\r\n",
        "Transfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n",
        long.as_str(),
    ] {
        let mut client = gateway.client().await;
        client
            .write(format!("POST / HTTP/1.1\r\nHost: a\r\n{ending}"))
            .await;
        count += 1.0;
        wait_until(|| gateway.metric("phalanx_fault_delays_total") == Some(count)).await;
        drop(client);
        wait_until(|| gateway.metric("phalanx_connections") == Some(0.0)).await;
    }
    assert_eq!(origin.count(), 0);
}

#[tokio::test]
async fn the_unread_body_of_a_half_closed_client_is_forwarded_after_a_wait() {
    let origin = Origin::with_body("hello").await;
    let gateway = with_policy(
        origin.address,
        json!({"type": "fault", "delay": {"duration": "200ms"}}),
    );
    let mut client = gateway.client().await;
    let body = "x".repeat(20_000);
    let head = "POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 20000";
    client.write(format!("{head}\r\n\r\n{body}")).await;
    client.0.get_mut().shutdown().await.unwrap();

    let response = client.rest().await;
    assert!(
        response.contains("HTTP/1.1 200 OK\r\n") && response.ends_with("hello"),
        "{response}"
    );
    assert_eq!(origin.last().body, body);
}

#[tokio::test]
async fn a_delayed_request_is_forwarded_afterwards() {
    let origin = Origin::with_body("hello").await;
    let delay = json!({
        "type": "fault",
        "delay": {"duration": "60ms"},
        "abort": {"percent": 0, "status": 500},
    });
    let gateway = with_policy(origin.address, delay);
    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(client.response().await.status, 200);
    assert_eq!(gateway.metric("phalanx_fault_delays_total"), Some(1.0));

    let failing = json!({"type": "fault", "delay": {"duration": "1ms"}, "abort": {"status": 418}});
    let gateway = with_policy(origin.address, failing);
    let mut client = gateway.client().await;
    client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(client.response().await.status, 418);
    assert_eq!(gateway.metric("phalanx_fault_delays_total"), Some(1.0));
    assert_eq!(origin.count(), 1);
}

#[tokio::test]
async fn slow_uploads_of_one_network_leave_memory_for_others() {
    let origin = Origin::with_body("").await;
    let mut settings = settings();
    settings.limits.body_memory = 400_000;
    settings.options.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];

    let policy =
        json!({"type": "transform", "request": {"headers": {"set": {"x-size": "{body.size()}"}}}});
    let gateway = start(
        settings,
        &[
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": origin.address.to_string()}]}),
            ),
            (Kind::Policy, "p", policy),
            (
                Kind::Route,
                "r",
                json!({"policies": ["p"], "upstream": "u"}),
            ),
        ],
    );
    let upload = |client: &str, bytes: usize| {
        format!(
            "POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Type: application/json\r\n\
             X-Forwarded-For: {client}\r\nContent-Length: {bytes}\r\n\r\n\"{}\"",
            "x".repeat(bytes - 2)
        )
    };
    let mut slow = gateway.client().await;
    slow.write(upload("203.0.113.1", 90_000).strip_suffix('"').unwrap())
        .await;
    with_timeout(async {
        while status(&gateway.send(upload("203.0.113.1", 20_000)).await) != "503" {}
    })
    .await;

    // Two networks are rarely counted together, three never in a test.
    let mut others = Vec::new();
    for client in ["203.0.113.2", "203.0.113.3"] {
        others.push(status(&gateway.send(upload(client, 20_000)).await).to_owned());
    }
    assert!(others.iter().any(|status| status == "200"), "{others:?}");
    slow.write("\"").await;
    assert!(slow.rest().await.starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn unauthenticated_uploads_leave_memory_for_known_callers_and_for_small_bodies() {
    const BYTES: usize = 100_000;
    let rule = json!({"type": "authorize", "allow": [{"when": "raw_body.size() > 0"}]});
    let route = |path: &str, policies: &[&str]| {
        json!({
            "match": [{"path": {"exact": path}}],
            "policies": policies,
            "respond": {"status": 200},
        })
    };
    let objects = [
        (Kind::Consumer, "acme", json!({})),
        (Kind::Key, "k1", key_of("acme", &issued_key(1))),
        (Kind::Policy, "keys", json!({"type": "api-key"})),
        (Kind::Policy, "rule", rule),
        (Kind::Route, "public", route("/public", &["rule"])),
        (Kind::Route, "private", route("/private", &["keys", "rule"])),
    ];
    let mut config = with(&Config::default(), &objects);
    config.cluster_secrets = Some(Arc::new(Secrets::single(PEPPER)));

    let mut settings = settings();
    settings.limits.body_memory = 16 * BYTES;
    settings.options.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
    let gateway = start_config(settings, config);
    let upload = |path: &str, network: usize, bytes: usize| {
        format!(
            "POST {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\nX-Api-Key: {}\r\n\
             X-Forwarded-For: 203.0.113.{network}\r\nContent-Length: {bytes}\r\n\r\n{}",
            issued_key(1),
            "x".repeat(bytes)
        )
    };
    let mut slow = Vec::new();
    for network in 1..=6 {
        let mut client = gateway.client().await;
        client
            .write(upload("/public", network, BYTES).strip_suffix('x').unwrap())
            .await;
        slow.push(client);
    }

    let used = || gateway.metric(r#"phalanx_body_memory_bytes{budget="requests"}"#);
    wait_until(|| used() == Some(6.0 * 99_999.0)).await;
    for (path, network, bytes, wanted) in [
        ("/public", 8, BYTES, 503),
        ("/public", 1, 2_000, 503),
        ("/private", 8, BYTES, 200),
    ] {
        let mut client = gateway.client().await;
        client.write(upload(path, network, bytes)).await;
        assert_eq!(client.response().await.status, wanted, "{path} {bytes}");
    }

    // In rare cases, a network shares its counter with another one.
    let mut others = Vec::new();
    for network in [9, 10] {
        let response = gateway.send(upload("/public", network, 2_000)).await;
        others.push(status(&response).to_owned());
    }
    assert!(others.iter().any(|status| status == "200"), "{others:?}");
}

#[tokio::test]
async fn a_body_that_can_never_fit_into_the_memory_gets_413_with_the_setting() {
    let rule = json!({"type": "authorize", "allow": [{"when": "raw_body.size() > 0"}]});
    let route = json!({"policies": ["p"], "respond": {"status": 200}});
    let mut settings = settings();
    settings.limits.body_memory = 4 << 10;
    let gateway = start(
        settings,
        &[(Kind::Policy, "p", rule), (Kind::Route, "r", route)],
    );

    let head = "POST / HTTP/1.1\r\nHost: a\r\nConnection: close";
    for (bytes, wanted) in [(1_024, "200"), (1_025, "413")] {
        let body = "x".repeat(bytes);
        for framed in [
            format!("Content-Length: {bytes}\r\n\r\n{body}"),
            format!("Transfer-Encoding: chunked\r\n\r\n{bytes:x}\r\n{body}\r\n0\r\n\r\n"),
        ] {
            let response = gateway.send(format!("{head}\r\n{framed}")).await;
            assert_eq!(status(&response), wanted, "{response}");
            assert_eq!(response.contains("`body_memory`"), wanted == "413");
        }
    }
}

#[tokio::test]
async fn the_firewall_charges_the_values_of_a_body() {
    let objects = [
        (Kind::Policy, "p", json!({"type": "waf", "shadow": false})),
        (
            Kind::Route,
            "r",
            json!({"policies": ["p"], "respond": {"status": 200}}),
        ),
    ];
    for (memory, status) in [(4 << 20, 200), (1 << 20, 503)] {
        let mut settings = settings();
        settings.limits.body_memory = memory;
        let gateway = start(settings, &objects);
        let mut client = gateway.client().await;
        let body = json!(vec!["b"; 4_000]).to_string();
        let head = "POST / HTTP/1.1\r\nHost: a\r\nContent-Type: application/json";
        client
            .write(format!(
                "{head}\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            ))
            .await;
        assert_eq!(client.response().await.status, status, "{memory}");
    }
}

#[tokio::test]
async fn the_limit_holds_for_a_body_that_a_policy_decompresses() {
    let origin = Origin::with_body("hello").await;
    let edit = json!({"type": "transform", "request": {"edit": {"remove": ["b"]}}});
    for reader in [edit, json!({"type": "waf", "shadow": false})] {
        let gateway = start(
            settings(),
            &[
                (
                    Kind::Upstream,
                    "u",
                    json!({"targets": [{"address": origin.address.to_string()}]}),
                ),
                (
                    Kind::Policy,
                    "small",
                    json!({"type": "body-limit", "max": "10KiB"}),
                ),
                (Kind::Policy, "reader", reader),
                (
                    Kind::Route,
                    "r",
                    json!({"policies": ["small", "reader"], "upstream": "u"}),
                ),
            ],
        );
        for (length, status) in [(9_000, 200), (90_000, 413)] {
            let mut encoder =
                flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
            serde_json::to_writer(&mut encoder, &json!({"a": "x".repeat(length), "b": 1})).unwrap();
            let body = encoder.finish().unwrap();
            let head = "POST / HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\n\
                        Content-Encoding: gzip";
            let mut client = gateway.client().await;
            client
                .write(format!("{head}\r\nContent-Length: {}\r\n\r\n", body.len()))
                .await;
            client.write(body).await;

            let response = client.response().await;
            assert_eq!(
                (response.status, response.body.contains("10KiB")),
                (status, status == 413)
            );
        }
    }
}

#[tokio::test]
async fn the_time_of_an_upload_is_no_latency() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (sender, batches) = std::sync::mpsc::sync_channel(8);
    let upstream = json!({"targets": [{"address": listener.local_addr().unwrap().to_string()}]});
    let mut counting = settings();
    counting.traffic = Some(sender);

    let gateway = start(
        counting,
        &[
            (Kind::Upstream, "u", upstream),
            (Kind::Route, "r", json!({"upstream": "u"})),
        ],
    );
    let mut client = gateway.client().await;
    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nhalf")
        .await;

    let mut target = listener.accept().await.unwrap().0;
    let mut received = Vec::new();
    while !received.ends_with(b"half") {
        received.push(target.read_u8().await.unwrap());
    }
    target
        .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
        .await
        .unwrap();
    assert_eq!(client.response().await.status, 204);

    drop(client);
    let mut counts = traffic::Counts::default();
    while counts.totals().stats.tally.requests == 0 {
        counts.add_batch(&batches.recv().unwrap());
    }
    assert_eq!(counts.totals().stats.tally.duration_us, 0);
}

#[tokio::test]
async fn an_aborted_upload_ends_a_response_that_has_begun() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = with_policy(
        listener.local_addr().unwrap(),
        json!({"type": "body-limit", "max": 1000}),
    );
    let mut client = gateway.client().await;
    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nhalf")
        .await;

    let (mut target, _) = listener.accept().await.unwrap();
    target.read_u8().await.unwrap();
    target
        .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf")
        .await
        .unwrap();
    client.head().await;
    client.exact("half").await;
    drop(client);
    with_timeout(target.read_to_end(&mut Vec::new()))
        .await
        .unwrap();
}

#[tokio::test]
async fn a_target_that_answers_early_and_reads_late_gets_the_whole_body() {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4_096).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(1).unwrap();

    // The policy reads the body first. It is larger than any send buffer.
    let length = 8 << 20;
    let objects = [
        (
            Kind::Upstream,
            "u",
            json!({"targets": [{"address": listener.local_addr().unwrap().to_string()}]}),
        ),
        (
            Kind::Policy,
            "size",
            json!({"type": "body-limit", "max": "16MiB"}),
        ),
        (
            Kind::Policy,
            "p",
            json!({"type": "authorize", "allow": [{"when": "raw_body.size() > 0"}]}),
        ),
        (
            Kind::Route,
            "r",
            json!({"policies": ["size", "p"], "upstream": "u"}),
        ),
    ];
    let gateway = start(settings(), &objects);
    let mut client = gateway.client().await;
    client
        .write(format!(
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n"
        ))
        .await;
    client.write(vec![0; length]).await;

    let (mut target, _) = listener.accept().await.unwrap();
    target.read_u8().await.unwrap();
    target
        .write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
        .await
        .unwrap();
    assert_eq!(client.response().await.status, 204);

    let mut received = Vec::new();
    with_timeout(target.read_to_end(&mut received))
        .await
        .unwrap();
    assert!(received.len() > length, "{} bytes", received.len());
}
