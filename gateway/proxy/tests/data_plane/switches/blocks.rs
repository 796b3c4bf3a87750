//! A blocked address gets nothing from any route, and loses its open streams.

use std::time::Duration;

use base::clock::Timestamp;
use gateway_proxy::ProxyProtocol;
use model::{
    Config, Kind,
    api::PolicyResult,
    switch::{Cause, SwitchChange},
};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, BufReader},
    net::TcpListener,
};

use super::{
    CHALLENGE, OTHER_PEER, PEER, PROXY, begin, behind_proxy, connect, forwarded_for, get, route,
    switch, switch_at, try_as, upstream,
};
use crate::{
    observability::explain::explain,
    support::{
        Client, Origin, TestGateway,
        holding::{EVENT_STREAM, HoldingOrigin},
        ok, settings, start, start_config,
        tcp::{Target, Tcp, with_listener},
        wait_until, with, with_timeout,
    },
};

const BLOCKED: &str = r#"phalanx_refusals_total{reason="address_blocked",code="denied"}"#;
const ACCESS_ENDED: &str = r#"phalanx_refusals_total{reason="access_ended",code="denied"}"#;
const HOUR: Duration = Duration::from_secs(3_600);

fn block_for(network: &str, duration: Option<Duration>) -> SwitchChange {
    SwitchChange::Block {
        networks: vec![network.parse().unwrap()],
        duration,
        cause: Cause::default(),
    }
}

pub(super) async fn block(gateway: &TestGateway, network: &str) {
    switch(gateway, &block_for(network, None)).await;
}

/// Starts a gateway behind [`PROXY`] that answers all requests with 200.
fn responding() -> TestGateway {
    let route = json!({"respond": {"status": 200}});
    start(behind_proxy(), &[(Kind::Route, "r", route)])
}

#[tokio::test]
async fn a_blocked_client_gets_403_for_all_but_acme_challenges_until_its_block_is_deleted() {
    let origin = Origin::with_body("hello").await;
    let mut config = Config::default();
    let site = testkit::site(&mut config, "s", json!({}), &[("site/a.txt", "file")]);
    let issuer = json!({"type": "token-issuer", "host": "a.example", "audience": ["shop"]});
    let objects = [
        upstream(origin.address),
        (Kind::Site, "s", site),
        (Kind::Policy, "pages", json!({"type": "cache", "ttl": "1h"})),
        (Kind::Policy, "keys", json!({"type": "api-key"})),
        (Kind::Policy, "tokens", issuer),
        route("plain", json!({"upstream": "u"})),
        route("cached", json!({"upstream": "u", "policies": ["pages"]})),
        route("keyed", json!({"upstream": "u", "policies": ["keys"]})),
        route("site", json!({"site": "s"})),
    ];
    let gateway = start_config(behind_proxy(), with(&config, &objects));
    let urls = [
        "a.example/plain",
        "a.example/cached",
        "a.example/keyed",
        "a.example/site/a.txt",
        "a.example/.auth/tokens/token",
        "a.example/nowhere",
    ];

    block(&gateway, PEER).await;
    for url in urls {
        let other = get(&gateway, OTHER_PEER, url, "").await;
        assert_ne!(other.status, 403, "{url}");
        assert_eq!(get(&gateway, PEER, url, "").await.status, 403, "{url}");
    }
    wait_until(|| gateway.metric(BLOCKED) == Some(urls.len() as f64)).await;
    assert_eq!(get(&gateway, PEER, CHALLENGE, "").await.body, "proof");

    let networks = vec![PEER.parse().unwrap()];
    switch(&gateway, &SwitchChange::Unblock { networks }).await;
    assert_eq!(get(&gateway, PEER, urls[0], "").await.body, "hello");
}

#[tokio::test]
async fn a_block_finds_the_client_behind_proxies_and_spares_an_unreadable_address() {
    let gateway = responding();
    for network in ["203.0.113.0/24", "2001:db8::/64", OTHER_PEER] {
        block(&gateway, network).await;
    }

    for (from, addresses, expected) in [
        (PROXY, "203.0.113.7", 403),
        (PROXY, "[2001:db8::7]:443", 403),
        (PROXY, "192.0.2.1, 203.0.113.7", 403),
        (PROXY, "203.0.113.7, 192.0.2.1", 200),
        (PROXY, "unknown", 200),
        // The reports of an unlisted proxy can refuse a request, but never admit one.
        (PROXY, "203.0.113.7, 10.0.0.5", 403),
        (PEER, "203.0.113.7, 192.0.2.1", 403),
        (PEER, "192.0.2.1", 200),
        (OTHER_PEER, "192.0.2.1", 403),
    ] {
        let response = get(&gateway, from, "a/", &forwarded_for(addresses)).await;
        assert_eq!(response.status, expected, "{from}: {addresses}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_spares_a_trusted_proxy_but_not_the_clients_behind_it() {
    let gateway = responding();
    for network in ["127.0.0.2/31", "203.0.113.7"] {
        block(&gateway, network).await;
    }

    for (from, lines, expected) in [
        (PROXY, String::new(), 200),
        (PROXY, forwarded_for("192.0.2.1"), 200),
        (PROXY, forwarded_for("203.0.113.7"), 403),
        (PROXY, forwarded_for(PEER), 403),
        (PEER, String::new(), 403),
        (PEER, forwarded_for(PROXY), 403),
    ] {
        let response = get(&gateway, from, "a/", &lines).await;
        assert_eq!(response.status, expected, "{from}: {lines}");
    }
    let explained = explain(&gateway, &[("x-forwarded-for", PROXY)]).await;
    assert_eq!(explained.refused, None);
}

#[tokio::test]
async fn a_block_spares_the_open_and_the_new_tcp_connections_of_a_trusted_proxy() {
    let target = Target::start("hello", true).await;
    let route = json!({"listeners": ["one"], "upstream": "u"});
    let objects = [upstream(target.address), (Kind::TcpRoute, "t", route)];
    let mut settings = with_listener(|_| ());
    settings.options.trusted_proxies = vec![PROXY.parse().unwrap()];
    let gateway = start(settings, &objects);
    let mut open = connect(gateway.tcp("one"), PROXY).await;
    open.exact("hello").await;
    let mut blocked = connect(gateway.tcp("one"), PEER).await;
    blocked.exact("hello").await;

    block(&gateway, "127.0.0.2/31").await;
    assert_eq!(blocked.rest().await, "");
    open.write("echo").await;
    open.exact("echo").await;
    let mut new = connect(gateway.tcp("one"), PROXY).await;
    new.exact("hello").await;
}

#[tokio::test]
async fn a_block_applies_to_the_address_in_a_proxy_header() {
    let mut settings = behind_proxy();
    settings.options.proxy_protocol = Some(ProxyProtocol::Any);
    let route = json!({"respond": {"status": 200}});
    let gateway = start(settings, &[(Kind::Route, "r", route)]);
    block(&gateway, "203.0.113.7").await;

    for (address, expected) in [("203.0.113.7", 403), ("203.0.113.8", 200)] {
        let mut client = connect(gateway.inner.address(), PROXY).await;
        let header = format!("PROXY TCP4 {address} 192.0.2.8 56324 80\r\n");
        client.write(header).await;
        client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
        assert_eq!(client.response().await.status, expected, "{address}");
    }
}

#[tokio::test]
async fn each_of_overlapping_blocks_ends_at_its_own_time_while_it_is_still_stored() {
    let gateway = responding();
    let earlier = Timestamp::now() - 2 * HOUR;
    for (network, hours) in [
        ("203.0.113.0/24", 1),
        ("203.0.113.7", 3),
        ("192.0.2.0/24", 3),
        ("192.0.2.7", 1),
    ] {
        switch_at(&gateway, &block_for(network, Some(hours * HOUR)), earlier).await;
    }

    for (client, expected) in [
        ("203.0.113.7", 403),
        ("203.0.113.8", 200),
        ("192.0.2.7", 403),
    ] {
        let response = get(&gateway, PROXY, "a/", &forwarded_for(client)).await;
        assert_eq!(response.status, expected, "{client}");
    }
}

#[tokio::test]
async fn a_block_ends_the_open_streams_of_its_clients_and_no_others() {
    let websocket = "Connection: upgrade\r\nUpgrade: websocket\r\n";
    let tunnel = format!("HTTP/1.1 101 Switching Protocols\r\n{websocket}\r\n5\r\nevent\r\n");
    let download = "HTTP/1.1 200 OK\r\nContent-Length: 9000000\r\n\r\n5\r\nevent\r\n";
    let reported = forwarded_for("203.0.113.7");
    for (lines, response, network) in [
        ("", EVENT_STREAM, PEER),
        ("", download, PEER),
        (websocket, tunnel.as_str(), PEER),
        (reported.as_str(), EVENT_STREAM, "203.0.113.7"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let objects = [
            upstream(listener.local_addr().unwrap()),
            (Kind::Route, "r", json!({"upstream": "u"})),
        ];
        let gateway = start(settings(), &objects);
        let open = async |from: &str, lines: &str, response: &str| {
            let mut client = begin(&gateway, from, "GET", "a/", lines).await;
            let (stream, _) = with_timeout(listener.accept()).await.unwrap();
            let mut target = Client(BufReader::new(stream));
            target.head().await;
            target.write(response).await;
            client.head().await;
            client.exact("5\r\nevent\r\n").await;
            (client, target)
        };
        let (mut blocked, _target) = open(PEER, lines, response).await;
        let (mut other, mut other_target) = open(OTHER_PEER, "", EVENT_STREAM).await;

        block(&gateway, network).await;
        assert_eq!(blocked.rest().await, "", "{response}");
        other_target.write("4\r\nmore\r\n").await;
        other.exact("4\r\nmore\r\n").await;
        if lines != websocket {
            // The end is no failure of the target.
            wait_until(|| gateway.metric(ACCESS_ENDED) == Some(1.0)).await;
        }
    }
}

#[tokio::test]
async fn a_block_ends_an_upload_and_a_grpc_call_that_wait_for_their_response() {
    for (content_type, expected) in [
        ("text/plain", "HTTP/1.1 403"),
        ("application/grpc", "grpc-status: 7"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let objects = [
            upstream(listener.local_addr().unwrap()),
            (Kind::Route, "r", json!({"upstream": "u"})),
        ];
        let gateway = start(settings(), &objects);
        let lines = format!("Content-Type: {content_type}\r\nTransfer-Encoding: chunked\r\n");
        let mut client = begin(&gateway, PEER, "POST", "a/", &lines).await;
        client.write("5\r\nhello\r\n").await;
        let (mut target, _) = with_timeout(listener.accept()).await.unwrap();
        with_timeout(target.read_u8()).await.unwrap();

        block(&gateway, PEER).await;
        let head = client.head().await;
        assert!(head.contains(expected), "{head}");
    }
}

#[tokio::test]
async fn a_block_ends_a_download_from_the_cache() {
    // More than the buffers of two sockets can take.
    const BYTES: usize = 32 << 20;

    let origin = Origin::with_response(|_| ok(&"a".repeat(BYTES))).await;
    let events = HoldingOrigin::start().await;
    let cache = json!({"type": "cache", "ttl": "1h", "max": "64MiB"});
    let objects = [
        upstream(origin.address),
        (Kind::Upstream, "events", events.upstream()),
        (Kind::Policy, "pages", cache),
        route("large", json!({"upstream": "u", "policies": ["pages"]})),
        route("events", json!({"upstream": "events"})),
    ];
    let mut settings = settings();
    settings.limits.cache_memory = 32 * BYTES;
    let gateway = start(settings, &objects);
    get(&gateway, OTHER_PEER, "a/large", "").await;
    let misses = r#"phalanx_cache_requests_total{policy="pages",outcome="miss"}"#;
    wait_until(|| gateway.metric(misses) == Some(1.0)).await;
    let mut client = begin(&gateway, PEER, "GET", "a/large", "").await;
    client.head().await;
    assert_eq!(origin.count(), 1);

    block(&gateway, PEER).await;
    // The only worker judges its open streams before it watches another one.
    let mut other = begin(&gateway, OTHER_PEER, "GET", "a/events", "").await;
    other.head().await;
    assert!(client.rest_bytes().await.len() < BYTES);
}

#[tokio::test]
async fn a_block_closes_the_open_and_the_new_connections_of_a_tcp_route() {
    let target = Target::start("hello", true).await;
    let route = json!({"listeners": ["one"], "upstream": "u"});
    let objects = [upstream(target.address), (Kind::TcpRoute, "t", route)];
    let gateway = start(with_listener(|_| ()), &objects);
    let mut open = connect(gateway.tcp("one"), PEER).await;
    open.exact("hello").await;
    let mut other = connect(gateway.tcp("one"), OTHER_PEER).await;
    other.exact("hello").await;

    block(&gateway, PEER).await;
    assert_eq!(open.rest().await, "");
    let mut new = connect(gateway.tcp("one"), PEER).await;
    assert_eq!(new.rest().await, "");
    wait_until(|| gateway.ended_connections("blocked") == 2.0).await;
    assert_eq!(target.received().len(), 2);

    other.write("echo").await;
    other.exact("echo").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_explanation_and_a_trial_show_a_block() {
    let route = json!({"respond": {"status": 200}, "policies": ["keys"]});
    let objects = [
        (Kind::Policy, "keys", json!({"type": "api-key"})),
        (Kind::Route, "r", route),
    ];
    let gateway = start(settings(), &objects);
    block(&gateway, "203.0.113.0/24").await;

    let blocked = explain(&gateway, &[("x-forwarded-for", "203.0.113.7")]).await;
    assert_eq!(blocked.reason.as_deref(), Some("address_blocked"));
    assert_eq!(blocked.policies[0].result, PolicyResult::NotReached);
    let refused = blocked.refused.unwrap();
    assert!(refused.ends_with("203.0.113.0/24 is blocked"), "{refused}");
    assert_eq!(explain(&gateway, &[]).await.refused, None);

    let trial = try_as(&gateway, "203.0.113.7").await;
    assert_eq!(trial.reason.as_deref(), Some("address_blocked"));
}
