//! Timeouts, and limits of the connections and requests of an upstream.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use crate::support::{
    Client, Origin, TestGateway, ok, settings, start, start_with_upstream, wait_until,
};
use model::Kind;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
};

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

/// Starts a gateway with a target that the test controls through the listener.
async fn gateway_and_listener(fields: Value) -> (TcpListener, TestGateway) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut upstream =
        json!({"targets": [{"address": listener.local_addr().unwrap().to_string()}]});
    upstream
        .as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    (listener, start_with_upstream(settings(), upstream))
}

/// Accepts the next connection to the target and reads the head of a request.
async fn request(listener: &TcpListener) -> Client {
    let (stream, _) = crate::support::with_timeout(listener.accept())
        .await
        .unwrap();
    let mut client = Client(BufReader::new(stream));
    client.head().await;
    client
}

#[tokio::test]
async fn a_response_body_that_pauses_too_long_is_cut_off() {
    let (listener, gateway) = gateway_and_listener(json!({"timeout": {"idle": "100ms"}})).await;
    let mut client = gateway.client().await;
    client.write(GET).await;
    let mut target = request(&listener).await;
    target
        .write("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhalf")
        .await;
    let got = client.rest().await;
    assert!(
        got.starts_with("HTTP/1.1 200") && got.ends_with("half"),
        "{got}"
    );
    // The gateway also closes the connection to the target.
    assert_eq!(target.rest().await, "");
}

#[tokio::test]
async fn a_slow_but_steady_response_body_is_not_cut_off() {
    let (listener, gateway) = gateway_and_listener(json!({"timeout": {"idle": "400ms"}})).await;
    let mut client = gateway.client().await;
    client.write(GET).await;
    let mut target = request(&listener).await;
    target
        .write("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n")
        .await;
    client.head().await;
    for _ in 0..10 {
        tokio::time::sleep(Duration::from_millis(60)).await;
        target.write("x").await;
        client.exact("x").await;
    }
}

#[tokio::test]
async fn the_total_timeout_includes_the_response_body() {
    let (listener, gateway) = gateway_and_listener(
        json!({"timeout": {"request": "150ms"}, "retry": {"on": ["timeout"]}}),
    )
    .await;
    let mut client = gateway.client().await;
    client.write(GET).await;

    let mut target = request(&listener).await;
    assert_eq!(client.response().await.status, 504);
    assert_eq!(
        target.rest().await,
        "",
        "it is told that nobody waits any more"
    );

    // A body that never ends is aborted, although data keeps coming.
    client.write(GET).await;
    let mut target = request(&listener).await;
    target
        .write("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        .await;

    let sending = async { while target.0.get_mut().write_all(b"1\r\nx\r\n").await.is_ok() {} };
    let (got, ()) =
        crate::support::with_timeout(async { tokio::join!(client.rest(), sending) }).await;
    assert!(got.starts_with("HTTP/1.1 200") && !got.ends_with("\r\n0\r\n\r\n"));
}

#[tokio::test]
async fn timeouts_of_the_route_take_precedence() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = json!([{"address": listener.local_addr().unwrap().to_string()}]);
    let upstream = json!({"targets": target, "timeout": {"request": "1h"}});
    let retries =
        json!({"targets": target, "timeout": {"attempt": "50ms"}, "retry": {"on": ["timeout"]}});
    let gateway = start(
        settings(),
        &[
            (Kind::Upstream, "u", upstream),
            (Kind::Upstream, "v", retries),
            (
                Kind::Route,
                "r",
                json!({"upstream": "u", "timeout": {"request": "100ms"}}),
            ),
            (
                Kind::Route,
                "s",
                json!({
                    "upstream": "v",
                    "match": [{"path": {"prefix": "/s"}}],
                    "timeout": {"attempt": "0s"},
                }),
            ),
        ],
    );
    let mut client = gateway.client().await;
    client.write(GET).await;

    let _silent = request(&listener).await;
    assert_eq!(client.response().await.status, 504);
    // The route `/s` sets no timeout for attempts, so its requests may take longer.
    client.write("GET /s HTTP/1.1\r\nHost: a\r\n\r\n").await;

    let mut target = request(&listener).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    target.write(ok("late")).await;
    assert_eq!(client.response().await.body, "late");
}

#[tokio::test]
async fn a_longer_timeout_of_a_route_step_or_policy_replaces_the_response_timeout() {
    let origin = Origin::with_body("late").await;
    for mut route in [
        json!({"upstream": "slow", "timeout": {"request": "1m"}}),
        json!({"upstream": "slow", "timeout": {"attempt": "1m"}}),
        json!({"upstream": "slow", "timeout": {"request": "0s"}}),
        json!({"compose": {"steps": {"a": {"upstream": "slow", "timeout": "1m"}}}}),
        json!({"upstream": "fast", "policies": ["auth"]}),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let targets = json!([{"address": listener.local_addr().unwrap().to_string()}]);
        route["hosts"] = json!(["a"]);
        let gateway = start(
            settings(),
            &[
                (
                    Kind::Upstream,
                    "slow",
                    json!({"targets": targets, "timeout": {"response": "50ms"}}),
                ),
                (
                    Kind::Upstream,
                    "fast",
                    json!({"targets": [{"address": origin.address.to_string()}]}),
                ),
                (
                    Kind::Policy,
                    "auth",
                    json!({"type": "forward-auth", "upstream": "slow", "timeout": "1m"}),
                ),
                (Kind::Route, "patient", route.clone()),
                (Kind::Route, "other", json!({"upstream": "slow"})),
            ],
        );
        let mut patient = gateway.client().await;
        patient.write(GET).await;
        let mut target = request(&listener).await;

        // Once a later request has timed out, the upstream's limit has passed for the first one
        // too.
        let mut other = gateway.client().await;
        other.write("GET / HTTP/1.1\r\nHost: b\r\n\r\n").await;
        assert_eq!(other.response().await.status, 504);

        target
            .write(
                "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}",
            )
            .await;
        assert_eq!(patient.response().await.status, 200, "{route}");
    }
}

#[tokio::test]
async fn a_target_that_causes_total_timeouts_is_ejected() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let good = Origin::with_body("hello").await;
    let targets =
        [silent.local_addr().unwrap(), good.address].map(|to| json!({"address": to.to_string()}));
    let health = json!({"passive": {"failures": 2, "eject": "1h"}});
    let gateway = start_with_upstream(
        settings(),
        json!({"targets": targets, "health": health, "timeout": {"request": "100ms"}}),
    );
    let mut client = gateway.client().await;
    let mut statuses = Vec::new();
    for _ in 0..8 {
        client.write(GET).await;
        statuses.push(client.response().await.status);
    }
    assert_eq!(
        statuses.iter().filter(|status| **status == 504).count(),
        2,
        "{statuses:?}"
    );
    assert_eq!(
        gateway.metric("phalanx_upstream_ejections_total{upstream=\"u\"}"),
        Some(1.0)
    );
}

#[tokio::test]
async fn requests_above_the_limit_are_refused_at_once() {
    let (listener, gateway) = gateway_and_listener(json!({"limits": {"requests": 1}})).await;
    let mut first = gateway.client().await;
    let mut second = gateway.client().await;
    first.write(GET).await;

    let mut target = request(&listener).await;
    second.write(GET).await;
    let refused = second.response().await;
    assert_eq!(refused.status, 503);
    assert!(refused.body.contains("\"overflow\""), "{refused:?}");
    assert_eq!(
        gateway.metric("phalanx_upstream_overflows_total{upstream=\"u\"}"),
        Some(1.0)
    );

    // A request is in flight until the last byte of its response.
    target
        .write("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na")
        .await;
    first.head().await;
    second.write(GET).await;
    assert_eq!(second.response().await.status, 503);

    target.write("b").await;
    first.exact("ab").await;
    second.write(GET).await;
    target.head().await;
    target.write(ok("")).await;
    assert_eq!(second.response().await.status, 200);
}

#[tokio::test]
async fn requests_wait_for_a_free_connection() {
    let (listener, gateway) =
        gateway_and_listener(json!({"limits": {"connections": 1}, "timeout": {"connect": "20s"}}))
            .await;
    let mut first = gateway.client().await;
    let mut second = gateway.client().await;
    first.write(GET).await;

    let mut target = request(&listener).await;
    second.write(GET).await;
    target.write(ok("one")).await;
    assert_eq!(first.response().await.body, "one");

    target.head().await;
    target.write(ok("two")).await;
    assert_eq!(second.response().await.body, "two");
    assert_eq!(
        gateway.metric("phalanx_upstream_connections_total"),
        Some(1.0)
    );
}

#[tokio::test]
async fn the_number_and_time_of_waiting_requests_are_limited() {
    let limits = json!({"connections": 1, "pending": 1});
    let (listener, gateway) =
        gateway_and_listener(json!({"limits": limits, "timeout": {"connect": "300ms"}})).await;
    let mut first = gateway.client().await;
    let mut second = gateway.client().await;
    let mut third = gateway.client().await;
    first.write(GET).await;

    let _silent = request(&listener).await;
    second.write(GET).await;
    third.write(GET).await;
    let refused = [
        second.response().await.status,
        third.response().await.status,
    ];
    assert_eq!(refused, [503, 503]);
    assert_eq!(
        gateway.metric("phalanx_upstream_overflows_total{upstream=\"u\"}"),
        Some(2.0)
    );
}

#[tokio::test]
async fn waiting_in_vain_for_a_connection_does_not_count_against_the_target() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let upstream = json!({
        "targets": [{"address": listener.local_addr().unwrap().to_string()}],
        "limits": {"connections": 1},
        "timeout": {"connect": "20s"},
        "health": {"passive": {"failures": 1, "eject": "1h"}},
    });
    let route = |path: &str, timeout: Value| {
        json!({
            "upstream": "u",
            "match": [{"path": {"prefix": path}}],
            "timeout": timeout,
        })
    };
    let gateway = start(
        settings(),
        &[
            (Kind::Upstream, "u", upstream),
            (Kind::Route, "r", json!({"upstream": "u"})),
            (
                Kind::Route,
                "a",
                route("/attempt", json!({"attempt": "100ms"})),
            ),
            (
                Kind::Route,
                "t",
                route("/total", json!({"request": "100ms"})),
            ),
        ],
    );
    let mut holder = gateway.client().await;
    holder.write(GET).await;

    let mut target = request(&listener).await;
    target
        .write("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nha")
        .await;
    assert!(holder.head().await.starts_with("HTTP/1.1 200"));

    let mut client = gateway.client().await;
    for path in ["/attempt", "/total"] {
        client
            .write(format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n"))
            .await;
        let response = client.response().await;
        assert!(
            response.status == 503 && response.body.contains("overflow"),
            "{path}: {response:?}"
        );
    }
    assert_eq!(gateway.metric("phalanx_upstream_failures_total"), Some(0.0));
    assert_eq!(gateway.metric("phalanx_ejections_total"), Some(0.0));
    assert_eq!(
        gateway.metric("phalanx_upstream_overflows_total{upstream=\"u\"}"),
        Some(2.0)
    );
}

/// The open connections and pending requests of the targets.
#[derive(Debug, Default)]
struct TargetStatistics {
    open: AtomicUsize,
    active_requests: AtomicUsize,
    active_requests_max: AtomicUsize,
}

#[tokio::test]
async fn connections_are_limited_across_workers_and_targets() {
    let seen = Arc::new(TargetStatistics::default());
    let mut targets = Vec::new();
    for _ in 0..3 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        targets.push(json!({"address": listener.local_addr().unwrap().to_string()}));
        let seen = seen.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, seen.clone()));
            }
        });
    }

    let mut settings = settings();
    settings.options.workers = 2;
    let limits = json!({"connections": 4});
    let gateway = start_with_upstream(
        settings,
        json!({"targets": targets, "limits": limits, "timeout": {"connect": "20s"}}),
    );
    let mut clients = Vec::new();
    for _ in 0..24 {
        let mut client = gateway.client().await;
        clients.push(tokio::spawn(async move {
            for _ in 0..20 {
                client.write(GET).await;
                assert_eq!(client.response().await.status, 200);
            }
        }));
    }

    for client in clients {
        crate::support::with_timeout(client).await.unwrap();
    }
    // A target may notice closed connections late, so it may count more open connections than there
    // are. Connections with a request that waits for its response are certainly open.
    let most = seen.active_requests_max.load(Relaxed);
    assert!(most <= 4, "{most} at once");
    wait_until(|| seen.open.load(Relaxed) <= 4).await;
}

/// Responds to requests until the connection ends.
async fn serve(mut stream: TcpStream, seen: Arc<TargetStatistics>) {
    seen.open.fetch_add(1, Relaxed);
    let mut head = [0; 4096];
    while matches!(stream.read(&mut head).await, Ok(1..)) {
        seen.active_requests_max
            .fetch_max(seen.active_requests.fetch_add(1, Relaxed) + 1, Relaxed);
        tokio::task::yield_now().await;
        seen.active_requests.fetch_sub(1, Relaxed);
        if stream.write_all(ok("x").as_bytes()).await.is_err() {
            break;
        }
    }
    seen.open.fetch_sub(1, Relaxed);
}
