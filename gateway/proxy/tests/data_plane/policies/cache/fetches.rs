//! Request coalescing: one request to the target for many clients.

use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpSocket, TcpStream},
};

use super::{cached, get, page};
use crate::support::{Client, Origin, TestGateway, wait_until, with_timeout};

/// A target whose connections the test serves itself.
struct Target(TcpListener);

impl Target {
    async fn start(policy: Value) -> (Self, TestGateway) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        // The gateway may open a connection for each client at once.
        let listener = socket.listen(1024).unwrap();
        let origin = Origin {
            address: listener.local_addr().unwrap(),
            requests: Default::default(),
        };
        (Self(listener), cached(&origin, policy))
    }

    /// Waits for a request.
    async fn request(&self) -> TcpStream {
        loop {
            let (mut stream, _) = with_timeout(self.0.accept()).await.unwrap();
            // The gateway may open a connection that it does not need any more.
            let Ok(first) = with_timeout(stream.read_u8()).await else {
                continue;
            };
            let mut head = vec![first];
            while !head.ends_with(b"\r\n\r\n") {
                head.push(with_timeout(stream.read_u8()).await.unwrap());
            }
            return stream;
        }
    }
}

async fn waiting(gateway: &TestGateway, count: usize) {
    wait_until(|| gateway.metric("phalanx_cache_waiting") == Some(count as f64)).await;
}

/// Sends the same request from this many clients, and waits until all but the first wait for its
/// response.
async fn many(gateway: &TestGateway, target: &Target, count: usize) -> (Vec<Client>, TcpStream) {
    let mut clients = vec![gateway.client().await];
    clients[0].write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let first = target.request().await;
    for _ in 1..count {
        let mut client = gateway.client().await;
        client.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
        clients.push(client);
    }
    waiting(gateway, count - 1).await;
    (clients, first)
}

#[tokio::test]
async fn many_clients_read_one_response_while_it_arrives() {
    let (target, gateway) = Target::start(json!({})).await;
    let (mut clients, mut first) = many(&gateway, &target, 1000).await;
    let head = "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nTransfer-Encoding: chunked\r\n\r\n";
    first
        .write_all(format!("{head}3\r\none\r\n").as_bytes())
        .await
        .unwrap();
    for client in &mut clients {
        client.head().await;
        client.exact("3\r\none\r\n").await;
    }

    // The first client leaves, which the others don't notice.
    clients.remove(0);
    first.write_all(b"3\r\ntwo\r\n0\r\n\r\n").await.unwrap();
    for client in &mut clients {
        client.exact("3\r\ntwo\r\n0\r\n\r\n").await;
    }

    let metric = "phalanx_cache_requests_total{policy=\"pages\",outcome=\"joined\"}";
    assert_eq!(gateway.metric(metric), Some(999.0));
    wait_until(|| !gateway.cache().explain(&page("a/")).is_empty()).await;
    let mut late = gateway.client().await;
    late.write("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(late.response().await.body, "onetwo");
}

#[tokio::test]
async fn a_response_that_is_not_stored_sends_all_clients_to_the_target() {
    let (target, gateway) = Target::start(json!({})).await;
    let (mut clients, mut first) = many(&gateway, &target, 1000).await;
    // Each request needs a connection of its own.
    let head =
        "HTTP/1.1 200 OK\r\nCache-Control: no-store\r\nConnection: close\r\nContent-Length: 2";
    let response = format!("{head}\r\n\r\nok");
    let response = response.as_bytes();
    first.write_all(response).await.unwrap();
    assert_eq!(clients[0].response().await.body, "ok");

    // All other requests arrive before the target answers any of them.
    let mut others = Vec::new();
    for _ in 1..1000 {
        others.push(target.request().await);
    }
    for other in &mut others {
        other.write_all(response).await.unwrap();
    }
    for client in &mut clients[1..] {
        assert_eq!(client.response().await.body, "ok");
    }
    let explained = gateway.cache().explain(&page("a/"));
    assert_eq!(explained[0].not_stored.as_ref().unwrap().reason, "no-store");
}

#[tokio::test]
async fn each_variant_is_fetched_once() {
    let (target, gateway) = Target::start(json!({})).await;
    let mut clients = Vec::new();
    let mut requests = Vec::new();
    for (count, language) in ["en", "de"].into_iter().cycle().take(20).enumerate() {
        let mut client = gateway.client().await;
        client
            .write(format!(
                "GET / HTTP/1.1\r\nHost: a\r\nAccept-Language: {language}\r\n\r\n"
            ))
            .await;
        clients.push((client, language));
        if count == 0 {
            requests.push(target.request().await);
        }
    }

    waiting(&gateway, 19).await;
    let respond = async |mut stream: TcpStream, body: &str| {
        let head = "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nVary: Accept-Language\r\n\
                    Content-Length: 2";
        stream
            .write_all(format!("{head}\r\n\r\n{body}").as_bytes())
            .await
            .unwrap();
    };
    respond(requests.remove(0), "en").await;

    let second = target.request().await;
    waiting(&gateway, 9).await;
    respond(second, "de").await;
    for (client, language) in &mut clients {
        assert_eq!(client.response().await.body, *language);
    }
    let metric = "phalanx_cache_requests_total{policy=\"pages\",outcome=\"miss\"}";
    assert_eq!(gateway.metric(metric), Some(2.0));
}

#[tokio::test]
async fn another_client_takes_over_when_the_first_one_leaves() {
    let (target, gateway) = Target::start(json!({})).await;
    let (mut clients, first) = many(&gateway, &target, 100).await;
    drop((clients.remove(0), first));
    let mut second = target.request().await;
    waiting(&gateway, 98).await;
    let response = b"HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 2\r\n\r\nok";
    second.write_all(response).await.unwrap();
    for client in &mut clients {
        assert_eq!(client.response().await.body, "ok");
    }
}

#[tokio::test]
async fn a_large_body_reaches_its_clients_without_being_stored() {
    let (target, gateway) = Target::start(json!({"max": "1MiB"})).await;
    let (clients, mut first) = many(&gateway, &target, 3).await;
    let part = vec![b'x'; 64 * 1024];
    let parts = 64;
    let sending = tokio::spawn(async move {
        let head =
            "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nTransfer-Encoding: chunked\r\n\r\n";
        first.write_all(head.as_bytes()).await.unwrap();
        for _ in 0..parts {
            first.write_all(b"10000\r\n").await.unwrap();
            first.write_all(&part).await.unwrap();
            first.write_all(b"\r\n").await.unwrap();
        }
        first.write_all(b"0\r\n\r\n").await.unwrap();
    });
    let read = async |client: &mut Client| {
        client.head().await;
        let mut bytes = 0;
        loop {
            let size = usize::from_str_radix(client.line().await.trim(), 16).unwrap();
            with_timeout(client.0.read_exact(&mut vec![0; size + 2]))
                .await
                .unwrap();
            if size == 0 {
                return bytes;
            }
            bytes += size;
        }
    };
    let mut clients = clients.into_iter();
    let mut one = clients.next().unwrap();
    let mut two = clients.next().unwrap();
    let mut three = clients.next().unwrap();
    let got = tokio::join!(read(&mut one), read(&mut two), read(&mut three));
    assert_eq!(got, (parts << 16, parts << 16, parts << 16));

    sending.await.unwrap();
    let reason = || {
        gateway
            .cache()
            .explain(&page("a/"))
            .first()?
            .not_stored
            .as_ref()
            .map(|why| why.reason.clone())
    };
    wait_until(|| reason().as_deref() == Some("too-large")).await;
}

#[tokio::test]
async fn a_response_under_way_during_a_purge_is_not_used_again() {
    let (target, gateway) = Target::start(json!({})).await;
    let mut client = gateway.client().await;
    client
        .write("GET / HTTP/1.1\r\nHost: a.example\r\n\r\n")
        .await;

    let mut first = target.request().await;
    gateway.cache().purges.add(
        page("a.example/").page().next().unwrap(),
        policies_cache::PurgeKind::Hard,
    );

    let response = |body: &str| {
        format!(
            "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nConnection: close\r\n\
             Content-Length: 3\r\n\r\n{body}"
        )
    };
    first.write_all(response("old").as_bytes()).await.unwrap();
    assert_eq!(client.response().await.body, "old");

    client
        .write("GET / HTTP/1.1\r\nHost: a.example\r\n\r\n")
        .await;
    target
        .request()
        .await
        .write_all(response("new").as_bytes())
        .await
        .unwrap();
    assert_eq!(client.response().await.body, "new");
    assert_eq!(get(&mut client, "/", "").await.body, "new");
}

/// Returns a response with a body of three bytes, after which the connection ends.
fn closing(status: u16, headers: &str, body: &str) -> Vec<u8> {
    format!(
        "HTTP/1.1 {status} Status\r\n{headers}\r\nConnection: close\r\nContent-Length: 3\r\n\
         \r\n{body}"
    )
    .into()
}

/// Sends a request with these headers from each of ten new clients.
async fn ten(gateway: &TestGateway, headers: &str) -> Vec<Client> {
    let mut clients = Vec::new();
    for _ in 0..10 {
        let mut client = gateway.client().await;
        client
            .write(format!("GET / HTTP/1.1\r\nHost: a\r\n{headers}\r\n"))
            .await;
        clients.push(client);
    }
    clients
}

/// Stores a response with these headers and the body `old`.
async fn store(gateway: &TestGateway, target: &Target, headers: &str) {
    let (mut clients, mut first) = many(gateway, target, 1).await;
    first
        .write_all(&closing(200, headers, "old"))
        .await
        .unwrap();
    assert_eq!(clients[0].response().await.body, "old");
    wait_until(|| !gateway.cache().explain(&page("a/")).is_empty()).await;
}

const PUBLIC: &str = "Cache-Control: public, max-age=3600";

#[tokio::test]
async fn clients_with_cookies_share_the_fetch_of_a_purged_public_page() {
    let (target, gateway) = Target::start(json!({})).await;
    store(&gateway, &target, PUBLIC).await;
    gateway.cache().purges.add(
        policies_cache::Mark::route("r"),
        policies_cache::PurgeKind::Hard,
    );

    let clients = ten(&gateway, "Cookie: a=b\r\n").await;
    waiting(&gateway, 9).await;
    target
        .request()
        .await
        .write_all(&closing(200, PUBLIC, "new"))
        .await
        .unwrap();
    for mut client in clients {
        assert_eq!(client.response().await.body, "new");
    }
}

#[tokio::test]
async fn clients_that_come_after_a_purge_share_a_new_fetch() {
    let (target, gateway) = Target::start(json!({})).await;
    let (early, mut first) = many(&gateway, &target, 2).await;
    gateway.cache().purges.add(
        policies_cache::Mark::route("r"),
        policies_cache::PurgeKind::Hard,
    );

    let late = ten(&gateway, "").await;
    waiting(&gateway, 11).await;
    // The old body is still on its way while the new one is fetched.
    first.write_all(&closing(200, PUBLIC, "ol")).await.unwrap();
    target
        .request()
        .await
        .write_all(&closing(200, PUBLIC, "new"))
        .await
        .unwrap();
    for mut client in late {
        assert_eq!(client.response().await.body, "new");
    }
    first.write_all(b"d").await.unwrap();
    for mut client in early {
        assert_eq!(client.response().await.body, "old");
    }
}

#[tokio::test]
async fn a_failing_target_gets_one_request_for_a_stale_page() {
    let (target, gateway) = Target::start(json!({"stale": {"if_error": "1h"}})).await;
    store(&gateway, &target, "Cache-Control: max-age=9\r\nAge: 9").await;
    let clients = ten(&gateway, "").await;
    waiting(&gateway, 9).await;
    target
        .request()
        .await
        .write_all(&closing(503, "Retry-After: 1", "bad"))
        .await
        .unwrap();
    for mut client in clients {
        assert_eq!(client.response().await.body, "old");
    }
}
