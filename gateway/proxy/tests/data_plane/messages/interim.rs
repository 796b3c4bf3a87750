//! Interim responses of targets (RFC 9110, section 15.2): which clients get them, when, and how
//! many.

use crate::support::{
    Client, Origin, TestGateway, frame_client::start_with_routes, header, http2::Http2Origin, ok,
    settings, start, start_with_target, start_with_upstream, status, wait_until, with_timeout,
};
use model::Kind;
use serde_json::json;
use tokio::{
    io::BufReader,
    net::{TcpListener, TcpStream},
};

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
const HINT: &str = "HTTP/1.1 103 Early Hints\r\nLink: </a.css>; rel=preload\r\n\r\n";
/// The same response as the client receives it.
const FORWARDED_HINT: &str = "HTTP/1.1 103 Early Hints\r\nlink: </a.css>; rel=preload\r\n\r\n";

/// Starts a gateway with a target that the test controls through the listener.
async fn gateway_and_listener() -> (TestGateway, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    (start_with_target(listener.local_addr().unwrap()), listener)
}

async fn accept(listener: &TcpListener) -> Client {
    let (stream, _) = with_timeout(listener.accept()).await.unwrap();
    Client(BufReader::new(stream))
}

fn forwarded_interims(gateway: &TestGateway) -> Option<f64> {
    gateway.metric("phalanx_interim_responses_total")
}

#[tokio::test]
async fn interim_responses_arrive_before_the_final_response() {
    let (gateway, listener) = gateway_and_listener().await;
    let mut client = gateway.client().await;
    client.write(GET).await;
    let mut target = accept(&listener).await;
    for turn in 1..=3 {
        target.head().await;
        target.write("HTTP/1.1 102 Processing\r\n\r\n").await;
        client.exact("HTTP/1.1 102 Processing\r\n\r\n").await;
        for half in [HINT.split_at(30).0, HINT.split_at(30).1] {
            target.write(half).await;
        }
        client.exact(FORWARDED_HINT).await;

        // These interim responses come together with the final one.
        target
            .write(format!("{HINT}HTTP/1.1 199\r\n\r\n{}", ok("final")))
            .await;
        client.exact(FORWARDED_HINT).await;
        client.exact("HTTP/1.1 199 \r\n\r\n").await;
        assert_eq!(client.response().await.body, "final");
        assert_eq!(forwarded_interims(&gateway), Some(4.0 * f64::from(turn)));
        client.write(GET).await;
    }
}

#[tokio::test]
async fn hop_by_hop_and_framing_headers_are_removed() {
    let (gateway, listener) = gateway_and_listener().await;
    let mut client = gateway.client().await;
    client.write(GET).await;
    let mut target = accept(&listener).await;
    target.head().await;
    target
        .write(
            "HTTP/1.1 103 Early Hints\r\nConnection: x-mine, close\r\nX-Mine: 1\r\n\
             Keep-Alive: timeout=1\r\n\
             Content-Length: 5\r\nContent_Length: 6\r\nUpgrade: x\r\nLink: </a>\r\nLink: </b>\r\n\
             \r\n",
        )
        .await;

    client
        .exact("HTTP/1.1 103 Early Hints\r\nlink: </a>\r\nlink: </b>\r\n\r\n")
        .await;
    target.write(ok("final")).await;
    assert_eq!(client.response().await.body, "final");

    client.write(GET).await;
    target.head().await;
    target
        .write(
            "HTTP/1.1 103 Early Hints\r\nTransfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n",
        )
        .await;
    assert_eq!(
        client.response().await.status,
        502,
        "it may be read in two ways"
    );
}

#[tokio::test]
async fn only_http_1_1_clients_get_interim_responses() {
    let origin = Origin::with_response(|_| format!("{HINT}{}", ok("final"))).await;
    let mut settings = settings();
    settings.options.http2_plain = true;
    let gateway = start_with_upstream(
        settings,
        json!({"targets": [{"address": origin.address.to_string()}]}),
    );
    let old = gateway.send("GET / HTTP/1.0\r\nHost: a\r\n\r\n").await;
    assert_eq!(status(&old), "200", "{old}");

    let stream = TcpStream::connect(gateway.inner.address()).await.unwrap();
    let (sender, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let mut sender = with_timeout(sender.ready()).await.unwrap();
    let request = http::Request::get("http://a/").body(()).unwrap();
    let (mut response, _) = sender.send_request(request, true).unwrap();
    let interim = std::future::poll_fn(|cx| response.poll_informational(cx));
    assert!(with_timeout(interim).await.is_none());
    assert_eq!(with_timeout(response).await.unwrap().status(), 200);
    assert_eq!(forwarded_interims(&gateway), Some(0.0));
}

#[tokio::test]
async fn the_gateway_sends_100_continue_itself() {
    let (gateway, listener) = gateway_and_listener().await;
    let mut client = gateway.client().await;
    client
        .write("POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n")
        .await;
    client.exact("HTTP/1.1 100 Continue\r\n\r\n").await;

    let mut target = accept(&listener).await;
    target.head().await;
    target
        .write(format!("HTTP/1.1 100 Continue\r\n\r\n{HINT}"))
        .await;
    client.exact(FORWARDED_HINT).await;
    client.write("hello").await;
    target.exact("hello").await;
    target.write(ok("done")).await;
    assert_eq!(client.response().await.body, "done");
}

/// Sends a request with `Expect: 100-continue` over HTTP/2, and its body only after an interim
/// response. Returns the statuses of the interim response and of the final one.
async fn expect_over_http2(gateway: &TestGateway, path: &str) -> (Option<u16>, u16) {
    let stream = TcpStream::connect(gateway.inner.address()).await.unwrap();
    let (sender, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let mut sender = with_timeout(sender.ready()).await.unwrap();
    let request = http::Request::post(format!("http://a{path}"))
        .header("content-type", "application/json")
        .header("expect", "100-continue");
    let (mut response, mut body) = sender
        .send_request(request.body(()).unwrap(), false)
        .unwrap();
    let interim = with_timeout(std::future::poll_fn(|cx| response.poll_informational(cx))).await;
    let interim = interim.map(|interim| interim.unwrap().status().as_u16());
    if interim.is_some() {
        body.send_data("{}".into(), true).unwrap();
        let second = std::future::poll_fn(|cx| response.poll_informational(cx));
        assert!(with_timeout(second).await.is_none());
    }
    (
        interim,
        with_timeout(response).await.unwrap().status().as_u16(),
    )
}

#[tokio::test]
async fn http2_clients_get_100_continue_only_if_their_body_is_needed() {
    let http1 = Origin::with_body("done").await;
    let http2 = Http2Origin::start(10).await;
    for upstream in [
        json!({"targets": [{"address": http1.address.to_string()}]}),
        json!({"targets": [{"address": http2.address.to_string()}], "protocol": "http2"}),
    ] {
        let gateway = start_with_routes(settings(), upstream);
        let policy = json!({"type": "transform", "request": {"body": "{'all': body}"}});
        let route = json!({
            "match": [{"path": {"exact": "/edited"}}],
            "policies": ["edit"],
            "upstream": "u",
        });
        gateway
            .put(&[
                (Kind::Policy, "edit", policy),
                (Kind::Route, "edited", route),
            ])
            .await;
        assert_eq!(expect_over_http2(&gateway, "/").await, (Some(100), 200));
        assert_eq!(
            expect_over_http2(&gateway, "/edited").await,
            (Some(100), 200)
        );
        assert_eq!(expect_over_http2(&gateway, "/locked").await, (None, 401));
    }

    let unreachable = crate::support::tcp::to(&[crate::support::unused_address()]);
    let gateway = start_with_routes(settings(), unreachable);
    assert_eq!(expect_over_http2(&gateway, "/").await, (None, 502));
}

#[tokio::test]
async fn a_failure_after_an_interim_response_is_retried() {
    let (gateway, listener) = gateway_and_listener().await;
    let mut client = gateway.client().await;
    client.write(GET).await;
    let mut target = accept(&listener).await;
    target.head().await;
    target.write(HINT).await;
    client.exact(FORWARDED_HINT).await;
    drop(target);
    // The gateway retries the GET request.
    let mut target = accept(&listener).await;
    target.head().await;
    target.write(format!("{HINT}{}", ok("after all"))).await;
    client.exact(FORWARDED_HINT).await;
    assert_eq!(client.response().await.body, "after all");
}

#[tokio::test]
async fn interim_responses_do_not_extend_the_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = start_with_upstream(
        settings(),
        json!({
            "targets": [{"address": listener.local_addr().unwrap().to_string()}],
            "timeout": {"response": "300ms"},
            "retry": {"attempts": 0},
        }),
    );
    let mut client = gateway.client().await;
    client.write(GET).await;

    let mut target = accept(&listener).await;
    target.head().await;
    let talking = async {
        let mut pauses = tokio::time::interval(std::time::Duration::from_millis(100));
        for _ in 0..16 {
            pauses.tick().await;
            if tokio::io::AsyncWriteExt::write_all(target.0.get_mut(), HINT.as_bytes())
                .await
                .is_err()
            {
                break;
            }
        }
        std::future::pending::<()>().await;
    };
    let answered = async {
        loop {
            let response = client.response().await;
            if response.status != 103 {
                break response.status;
            }
        }
    };
    let timed_out = with_timeout(async {
        tokio::select! {
            () = talking => 0,
            status = answered => status,
        }
    });
    assert_eq!(timed_out.await, 504);
}

#[tokio::test]
async fn the_number_and_size_of_interim_responses_are_limited() {
    let large = format!(
        "HTTP/1.1 103 Early Hints\r\nX: {}\r\n\r\n",
        "y".repeat(30_000)
    );
    for (name, interims, want) in [
        ("as many as there may be", HINT.repeat(16), (16, 200)),
        ("one more", HINT.repeat(17), (16, 502)),
        ("as large as they may be", large.repeat(2), (2, 200)),
        ("larger", large.repeat(3), (2, 502)),
    ] {
        let origin = Origin::with_response(move |_| format!("{interims}{}", ok("final"))).await;
        let gateway = start_with_target(origin.address);
        let mut client = gateway.client().await;
        client.write(GET).await;
        let mut interims = 0;
        let last = loop {
            let response = client.response().await;
            if response.status != 103 {
                break response.status;
            }
            interims += 1;
        };
        assert_eq!((interims, last), want, "{name}");
    }
}

#[tokio::test]
async fn interim_responses_of_mirrors_are_ignored() {
    let target = Origin::with_body("final").await;
    let copied = Origin::with_response(|_| format!("{HINT}{}", ok(""))).await;
    let to = |origin: &Origin| json!({"targets": [{"address": origin.address.to_string()}]});
    let gateway = start(
        settings(),
        &[
            (Kind::Upstream, "u", to(&target)),
            (Kind::Upstream, "v", to(&copied)),
            (
                Kind::Route,
                "r",
                json!({"upstream": "u", "mirror": [{"upstream": "v"}]}),
            ),
        ],
    );
    let mut client = gateway.client().await;
    for turn in 1..=3 {
        client.write(GET).await;
        assert_eq!(client.response().await.body, "final");
        wait_until(|| copied.count() == turn).await;
    }
    assert_eq!(forwarded_interims(&gateway), Some(0.0));
}

#[tokio::test]
async fn an_interim_response_before_an_upgrade_is_forwarded() {
    let (gateway, listener) = gateway_and_listener().await;
    let mut client = gateway.client().await;
    client
        .write("GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n")
        .await;

    let mut target = accept(&listener).await;
    target.head().await;
    target
        .write(format!(
            "{HINT}HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n\
             hello"
        ))
        .await;
    client.exact(FORWARDED_HINT).await;

    let head = client.head().await;
    assert_eq!(
        (status(&head), header(&head, "upgrade")),
        ("101", Some("x"))
    );

    client.exact("hello").await;
    client.write("back").await;
    target.exact("back").await;
    wait_until(|| gateway.metric("phalanx_tunnels_total") == Some(1.0)).await;
}
