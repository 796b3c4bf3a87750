//! Limits for clients: each is enforced, is counted in the metrics under the name of its setting,
//! and does not affect other clients.

use std::time::Duration;

use crate::support::{
    Client, Origin, TestGateway, header, ok, settings, start_with_upstream, status, wait_until,
};
use gateway_proxy::Settings;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
/// The delay between two bytes of a slow client.
const DRIP: Duration = Duration::from_millis(5);

async fn start_gateway(change: impl FnOnce(&mut Settings)) -> TestGateway {
    let origin = Origin::with_response(|_| ok("hello")).await;
    let mut settings = settings();
    change(&mut settings);
    start_with_upstream(
        settings,
        json!({"targets": [{"address": origin.address.to_string()}]}),
    )
}

fn limit_count(gateway: &TestGateway, limit: &str) -> f64 {
    gateway
        .metric(&format!("phalanx_client_limits_total{{limit=\"{limit}\"}}"))
        .unwrap()
}

async fn is_served(gateway: &TestGateway) {
    let mut client = gateway.client().await;
    client.write(GET).await;
    assert_eq!(client.response().await.body, "hello");
}

/// Sends a byte now and then until the gateway closes the connection.
async fn send_slowly(client: &mut Client, begins: &str) {
    client.write(begins).await;
    let (mut reader, mut writer) = client.0.get_mut().split();
    let dripping = async {
        while writer.write_all(b"x").await.is_ok() {
            tokio::time::sleep(DRIP).await;
        }
    };
    let mut response = Vec::new();
    let ended = reader.read_to_end(&mut response);
    crate::support::with_timeout(async {
        tokio::select! {
            () = dripping => {}
            _ = ended => {}
        }
    })
    .await;
}

#[tokio::test]
async fn heads_that_are_too_large_are_refused_at_the_limit() {
    let gateway = start_gateway(|settings| {
        settings.limits.head_bytes_max = 10_000;
        settings.limits.target_bytes_max = 1_000;
        settings.limits.headers_max = 20;
    })
    .await;
    let many = |count: usize| {
        format!(
            "GET / HTTP/1.1\r\nHost: a\r\n{}\r\n",
            "x: y\r\n".repeat(count)
        )
    };
    let large = |bytes: usize| {
        format!(
            "GET / HTTP/1.1\r\nHost: a\r\nx: {}\r\n\r\n",
            "y".repeat(bytes)
        )
    };
    let long = |bytes: usize| format!("GET /{} HTTP/1.1\r\nHost: a\r\n\r\n", "z".repeat(bytes));
    for (what, request, want, limit) in [
        ("lines", many(19), "200", ""),
        ("lines", many(20), "431", "headers_max"),
        ("lines without an end", many(5_000), "431", "headers_max"),
        ("a line", large(9_900), "200", ""),
        ("a line", large(10_000), "431", "head_bytes_max"),
        (
            "a line without an end",
            large(1_000_000),
            "431",
            "head_bytes_max",
        ),
        ("a target", long(999), "200", ""),
        ("a target", long(1_000), "414", "target_bytes_max"),
        (
            "a target without an end",
            long(1_000_000),
            "414",
            "target_bytes_max",
        ),
        ("a method without an end", "M".repeat(100_000), "400", ""),
        (
            "empty lines without an end",
            "\r\n".repeat(50_000),
            "431",
            "head_bytes_max",
        ),
    ] {
        let before = if limit.is_empty() {
            0.0
        } else {
            limit_count(&gateway, limit)
        };
        let mut client = gateway.client().await;

        // The gateway may close the connection while the client is still sending.
        let _ = client.0.get_mut().write_all(request.as_bytes()).await;
        let response = client.head().await;
        assert_eq!(
            status(&response),
            want,
            "{what} of {} bytes: {response}",
            request.len()
        );

        drop(client);
        if !limit.is_empty() {
            wait_until(|| limit_count(&gateway, limit) == before + 1.0).await;
        }
    }
    is_served(&gateway).await;
}

#[tokio::test]
async fn a_431_names_the_settings_to_raise() {
    let gateway = start_gateway(|settings| settings.limits.headers_max = 20).await;
    let request = format!("GET / HTTP/1.1\r\nHost: a\r\n{}\r\n", "x: y\r\n".repeat(20));
    let mut client = gateway.client().await;
    client.write(&request).await;

    let response = client.rest().await;
    assert!(response.contains("headers_max"), "{response}");
    assert!(response.contains("head_bytes_max"), "{response}");
}

#[tokio::test]
async fn chunk_extensions_and_trailers_are_limited() {
    let gateway = start_gateway(|settings| settings.limits.head_bytes_max = 10_000).await;
    let head = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
    for rest in [
        format!("0\r\nx: {}\r\n\r\n", "y".repeat(100_000)),
        format!("0\r\n{}\r\n", "x: y\r\n".repeat(20_000)),
        format!("1;{}\r\nx\r\n0\r\n\r\n", "e".repeat(100_000)),
        format!("{}0\r\n\r\n", "1;e\r\nx\r\n".repeat(2_000)),
        format!("{}1\r\nx\r\n0\r\n\r\n", "0".repeat(100_000)),
    ] {
        let mut client = gateway.client().await;
        let _ = client
            .0
            .get_mut()
            .write_all(format!("{head}{rest}").as_bytes())
            .await;
        let response = client.head().await;
        assert_eq!(status(&response), "400", "{}: {response}", &rest[..10]);
        assert_eq!(header(&response, "connection"), Some("close"));
    }
    is_served(&gateway).await;
}

#[tokio::test]
async fn slowly_sent_heads_time_out_while_other_clients_are_served() {
    let gateway =
        start_gateway(|settings| settings.limits.header_timeout = Duration::from_millis(300)).await;
    let mut slow = Vec::new();
    for _ in 0..30 {
        slow.push(gateway.client().await);
    }

    let dripping =
        futures::future::join_all(slow.iter_mut().map(|client| send_slowly(client, "GET /?")));
    let others = async {
        loop {
            is_served(&gateway).await;
        }
    };
    tokio::select! {
        _ = dripping => {}
        () = others => {}
    }
    wait_until(|| limit_count(&gateway, "header_timeout") == 30.0).await;

    // Heads of later requests on the same connection have the same timeout.
    let mut client = gateway.client().await;
    client.write(GET).await;
    assert_eq!(client.response().await.status, 200);
    send_slowly(&mut client, "GET /?").await;
    wait_until(|| limit_count(&gateway, "header_timeout") == 31.0).await;
}

#[tokio::test]
async fn a_connection_without_a_request_is_closed() {
    let gateway =
        start_gateway(|settings| settings.limits.idle_timeout = Duration::from_millis(100)).await;
    assert_eq!(gateway.client().await.rest().await, "");
    let mut client = gateway.client().await;
    client.write(GET).await;
    assert!(client.rest().await.ends_with("hello"));
    wait_until(|| limit_count(&gateway, "idle_timeout") == 2.0).await;
}

#[tokio::test]
async fn stalled_and_slow_request_bodies_are_cut_off() {
    let gateway = start_gateway(|settings| {
        settings.limits.stall_timeout = Duration::from_millis(100);
        settings.limits.client_rate_min = 1 << 30;
    })
    .await;
    let head = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 100000\r\n\r\n";
    let mut client = gateway.client().await;
    client.write(head).await;
    assert!(!client.rest().await.contains("200"));
    wait_until(|| limit_count(&gateway, "stall_timeout") == 1.0).await;
    send_slowly(&mut gateway.client().await, head).await;
    wait_until(|| limit_count(&gateway, "client_rate_min") == 1.0).await;
    is_served(&gateway).await;
}

/// Starts a gateway whose target responds with much more data than fits into any buffer.
async fn gateway_with_endless_response(change: impl FnOnce(&mut Settings)) -> TestGateway {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut origin, _)) = listener.accept().await {
            tokio::spawn(async move {
                let _ = origin.read(&mut [0; 4096]).await;
                let _ = origin
                    .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000000\r\n\r\n")
                    .await;
                while origin.write_all(&[b'x'; 65_536]).await.is_ok() {}
            });
        }
    });

    let mut settings = settings();
    change(&mut settings);
    start_with_upstream(
        settings,
        json!({"targets": [{"address": address.to_string()}]}),
    )
}

#[tokio::test]
async fn clients_that_read_too_slowly_are_cut_off() {
    let gateway = gateway_with_endless_response(|settings| {
        settings.limits.stall_timeout = Duration::from_millis(200);
        settings.limits.client_rate_min = 1 << 40;
    })
    .await;
    let mut client = gateway.client().await;
    client.write(GET).await;
    wait_until(|| limit_count(&gateway, "stall_timeout") == 1.0).await;

    let mut some = vec![0; 65_536];
    // On a busy machine, a client may pause so often that it exceeds the other limit again.
    while limit_count(&gateway, "client_rate_min") == 0.0 {
        let mut client = gateway.client().await;
        client.write(GET).await;
        // The client keeps reading, but too slowly.
        while crate::support::with_timeout(client.0.read_exact(&mut some))
            .await
            .is_ok()
        {
            tokio::time::sleep(DRIP).await;
        }
    }
}

#[tokio::test]
async fn a_slow_target_does_not_count_against_the_client() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut settings = settings();
    settings.limits.stall_timeout = Duration::from_millis(100);
    settings.limits.client_rate_min = 1 << 30;

    let gateway = start_with_upstream(
        settings,
        json!({"targets": [{"address": listener.local_addr().unwrap().to_string()}]}),
    );
    let mut client = gateway.client().await;
    client.write(GET).await;

    let (origin, _) = listener.accept().await.unwrap();
    let mut origin = Client(tokio::io::BufReader::new(origin));
    origin.head().await;
    origin
        .write("HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n")
        .await;
    client.head().await;
    for _ in 0..100 {
        origin.write("x").await;
        client.exact("x").await;
        tokio::time::sleep(DRIP).await;
    }
    assert_eq!(
        (
            limit_count(&gateway, "stall_timeout"),
            limit_count(&gateway, "client_rate_min")
        ),
        (0.0, 0.0)
    );
}

#[tokio::test]
async fn a_slowly_sent_response_head_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let gateway = start_with_upstream(
        settings(),
        json!({"targets": [{"address": address}], "timeout": {"response": "200ms"}}),
    );
    tokio::spawn(async move {
        let (mut origin, _) = listener.accept().await.unwrap();
        let _ = origin.read(&mut [0; 4096]).await;
        origin.write_all(b"HTTP/1.1 200 OK\r\nx: ").await.unwrap();
        while origin.write_all(b"y").await.is_ok() {
            tokio::time::sleep(DRIP).await;
        }
    });

    let mut client = gateway.client().await;
    client.write(GET).await;
    assert_eq!(client.response().await.status, 504);
}
