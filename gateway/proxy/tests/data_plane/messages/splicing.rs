//! Large bodies move between plain sockets without a copy, unless the gateway needs their data.

use std::time::Duration;

use gateway_proxy::{AccessLog, Destination, Settings};
use model::{Config, Kind, api::TapFilter};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
};

use crate::support::{
    Client, TestGateway, settings, start, start_config,
    tcp::{Tcp, with_listener},
    wait_until, with, with_timeout,
};

/// The size of a large body.
const BYTES: usize = 4 << 20;
const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

/// Returns a large body in which no line repeats.
fn large() -> String {
    let lines: Vec<_> = (0..BYTES / 64).map(|line| format!("{line:63}\n")).collect();
    lines.concat()
}

fn response_head(length: usize) -> String {
    format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n")
}

/// A gateway with an access log, whose target the test plays.
struct Rig {
    gateway: TestGateway,
    listener: TcpListener,
    folder: TempDir,
}

impl Rig {
    async fn start(mut settings: Settings, mut upstream: Value) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        upstream["targets"] = json!([{"address": listener.local_addr().unwrap().to_string()}]);
        let folder = tempfile::tempdir().unwrap();
        let to = Destination::File(folder.path().join("log"));
        settings.access_log = Some(AccessLog { to, json: true });
        let objects = [
            (Kind::Upstream, "u", upstream),
            (Kind::Route, "r", json!({"upstream": "u"})),
        ];
        Self {
            gateway: start(settings, &objects),
            listener,
            folder,
        }
    }

    async fn plain() -> Self {
        Self::start(settings(), json!({})).await
    }

    async fn accept(&self) -> Client {
        let (stream, _) = with_timeout(self.listener.accept()).await.unwrap();
        Client(BufReader::new(stream))
    }

    /// Sends the head of a request. Returns the client, and the target, which has read the head.
    async fn request(&self, head: &str) -> (Client, Client) {
        let mut client = self.gateway.client().await;
        client.write(head).await;
        let mut target = self.accept().await;
        target.head().await;
        (client, target)
    }

    /// Waits for the log record of the first request.
    async fn record(&self) -> Value {
        let read = || std::fs::read_to_string(self.folder.path().join("log")).unwrap_or_default();
        wait_until(|| read().contains('\n')).await;
        serde_json::from_str(read().lines().next().unwrap()).unwrap()
    }
}

fn spliced_bytes(gateway: &TestGateway) -> f64 {
    gateway.metric("phalanx_spliced_bytes_total").unwrap()
}

/// Sends the data at one end, and checks that it arrives at the other.
async fn pass(from: &mut Client, to: &mut Client, data: &str) {
    let mut received = vec![0; data.len()];
    let reading = with_timeout(to.0.read_exact(&mut received));
    let ((), read) = tokio::join!(from.write(data), reading);
    read.unwrap();
    assert!(received == data.as_bytes(), "the data has changed");
}

/// Answers a request with a large body, and checks that the client gets it.
async fn download(client: &mut Client, target: &mut Client) {
    target.write(response_head(BYTES)).await;
    client.head().await;
    pass(target, client, &large()).await;
}

/// Reads a chunked body without trailers.
async fn read_chunks(client: &mut Client) -> Vec<u8> {
    let mut body = Vec::new();
    loop {
        let size = usize::from_str_radix(client.line().await.trim_end(), 16).unwrap();
        let start = body.len();
        body.resize(start + size, 0);
        let reading = client.0.read_exact(&mut body[start..]);
        with_timeout(reading).await.unwrap();
        client.exact("\r\n").await;
        if size == 0 {
            return body;
        }
    }
}

#[tokio::test]
async fn downloads_are_spliced_and_counted_and_keep_both_connections() {
    let rig = Rig::plain().await;
    let (mut client, mut target) = rig.request(GET).await;
    download(&mut client, &mut target).await;
    assert_eq!(rig.record().await["bytes_out"], BYTES);
    assert!(spliced_bytes(&rig.gateway) > 0.0);

    client.write(GET).await;
    target.head().await;
    download(&mut client, &mut target).await;
}

#[tokio::test]
async fn bodies_without_a_length_are_spliced_as_chunks() {
    let body = large();
    let (first, second) = body.split_at(BYTES / 2 + 1);
    let chunks = [first, second, ""].map(|chunk| format!("{:x}\r\n{chunk}\r\n", chunk.len()));
    for rest in [
        format!("\r\n{body}"),
        format!("Transfer-Encoding: chunked\r\n\r\n{}", chunks.concat()),
    ] {
        let rig = Rig::plain().await;
        let (mut client, mut target) = rig.request(GET).await;
        tokio::spawn(async move { target.write(format!("HTTP/1.1 200 OK\r\n{rest}")).await });
        client.head().await;
        assert!(read_chunks(&mut client).await == body.as_bytes());
        assert_eq!(rig.record().await["bytes_out"], BYTES);
        assert!(spliced_bytes(&rig.gateway) > 0.0);
    }
}

#[tokio::test]
async fn a_spliced_download_fails_if_its_target_closes_or_stalls() {
    for (closes, idle, reason) in [
        (true, "1m", "response_incomplete"),
        (false, "1s", "response_timeout"),
    ] {
        let rig = Rig::start(settings(), json!({"timeout": {"idle": idle}})).await;
        let (mut client, mut target) = rig.request(GET).await;
        let body = large();
        target.write(response_head(2 * BYTES)).await;
        client.head().await;
        pass(&mut target, &mut client, &body).await;
        if closes {
            target.0.get_mut().shutdown().await.unwrap();
        }
        assert_eq!(client.rest().await, "");

        let record = rig.record().await;
        assert_eq!(record["reason"], reason);
        assert_eq!(record["bytes_out"], BYTES);
        assert!(spliced_bytes(&rig.gateway) > 0.0);
    }
}

#[tokio::test]
async fn a_client_that_leaves_or_stalls_ends_the_download_and_leaves_no_data_for_the_next() {
    for leaves in [true, false] {
        let mut settings = settings();
        settings.limits.stall_timeout = Duration::from_secs(1);
        let rig = Rig::start(settings, json!({})).await;
        let (mut client, mut target) = rig.request(GET).await;
        let endless = tokio::spawn(async move {
            target.write(response_head(1 << 40)).await;
            let filler = vec![b'x'; BYTES];
            while target.0.get_mut().write_all(&filler).await.is_ok() {}
        });
        let mut beginning = vec![0; BYTES];
        let reading = client.0.read_exact(&mut beginning);
        with_timeout(reading).await.unwrap();
        if leaves {
            drop(client);
        }
        with_timeout(endless).await.unwrap();
        assert!(spliced_bytes(&rig.gateway) > 0.0);

        let (mut client, mut target) = rig.request(GET).await;
        download(&mut client, &mut target).await;
    }
}

fn upload_head() -> String {
    format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {BYTES}\r\n\r\n")
}

#[tokio::test]
async fn an_upload_is_spliced_and_counted_and_ends_before_the_next_request() {
    let rig = Rig::plain().await;
    let (mut client, mut target) = rig.request(&upload_head()).await;
    let body = large();
    let mut received = vec![0; BYTES];
    let reading = with_timeout(target.0.read_exact(&mut received));
    let ((), read) = tokio::join!(client.write(format!("{body}{GET}")), reading);
    read.unwrap();
    assert!(received == body.as_bytes());

    target.write(response_head(0)).await;
    assert_eq!(client.response().await.status, 200);
    assert!(target.head().await.starts_with("GET / "));
    assert_eq!(rig.record().await["bytes_in"], BYTES);
    assert!(spliced_bytes(&rig.gateway) > 0.0);
}

#[tokio::test]
async fn a_target_gets_no_more_of_a_spliced_upload_than_the_limit() {
    let mut settings = settings();
    settings.limits.body_bytes_max = Some(BYTES as u64 / 2);
    let rig = Rig::start(settings, json!({})).await;
    let head = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
    let (mut client, mut target) = rig.request(&format!("{head}{BYTES:x}\r\nx")).await;
    let body = vec![b'x'; BYTES - 1];
    let (_, received) = tokio::join!(client.0.get_mut().write_all(&body), target.rest());

    assert!(received.matches('x').count() <= BYTES / 2);
    assert_eq!(rig.record().await["status"], 413);
    assert!(spliced_bytes(&rig.gateway) > 0.0);
}

#[tokio::test]
async fn a_body_that_a_policy_reads_is_not_spliced() {
    let rig = Rig::plain().await;
    let route = json!({"upstream": "u", "policies": ["p"]});
    let objects = [
        (Kind::Policy, "p", json!({"type": "compress"})),
        (Kind::Route, "r", route),
    ];
    rig.gateway.put(&objects).await;
    let request = "GET / HTTP/1.1\r\nHost: a\r\nAccept-Encoding: gzip\r\n\r\n";
    let (mut client, mut target) = rig.request(request).await;
    let body = large();
    let response = format!("HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n\r\n{body}");
    tokio::spawn(async move { target.write(response).await });

    client.head().await;
    let compressed = read_chunks(&mut client).await;
    let decoder = flate2::read::GzDecoder::new(&compressed[..]);
    assert!(std::io::read_to_string(decoder).unwrap() == body);
    assert_eq!(spliced_bytes(&rig.gateway), 0.0);
}

#[tokio::test]
async fn bodies_that_a_tap_copies_are_not_spliced() {
    let rig = Rig::plain().await;
    let filter = TapFilter {
        headers: true,
        body_bytes: 6,
        ..TapFilter::default()
    };
    rig.gateway.inner.open_tap("t", &filter).await.unwrap();
    let (mut client, mut target) = rig.request(&upload_head()).await;
    pass(&mut client, &mut target, &large()).await;
    download(&mut client, &mut target).await;
    assert_eq!(spliced_bytes(&rig.gateway), 0.0);
}

/// Checks that large data is spliced in each direction, and that a half-close arrives after it.
async fn assert_relays(gateway: &TestGateway, mut client: Client, mut target: Client) {
    let data = large();
    pass(&mut client, &mut target, &data).await;
    client.0.get_mut().shutdown().await.unwrap();
    assert_eq!(target.rest().await, "");
    let upwards = spliced_bytes(gateway);
    assert!(upwards > 0.0);

    pass(&mut target, &mut client, &data).await;
    drop(target);
    assert_eq!(client.rest().await, "");
    assert!(spliced_bytes(gateway) > upwards);
}

#[tokio::test]
async fn a_tcp_route_splices_and_counts_both_directions() {
    let rig = Rig::start(with_listener(|_| {}), json!({})).await;
    let gateway = &rig.gateway;
    let route = json!({"listeners": ["one"], "upstream": "u"});
    gateway.put(&[(Kind::TcpRoute, "t", route)]).await;
    let client = Client::connect(gateway.tcp("one")).await;
    assert_relays(gateway, client, rig.accept().await).await;

    wait_until(|| gateway.ended_connections("closed") == 1.0).await;
    for direction in ["in", "out"] {
        let name = format!("phalanx_tcp_bytes_total{{direction=\"{direction}\"}}");
        assert_eq!(gateway.metric(&name), Some(BYTES as f64));
    }
}

#[tokio::test]
async fn a_tunnel_splices_after_the_bytes_that_came_with_the_response() {
    let rig = Rig::plain().await;
    let upgrade = "Connection: upgrade\r\nUpgrade: tcp\r\n\r\n";
    let request = format!("GET / HTTP/1.1\r\nHost: a\r\n{upgrade}");
    let (mut client, mut target) = rig.request(&request).await;
    let response = format!("HTTP/1.1 101 Switching Protocols\r\n{upgrade}first");
    target.write(response).await;
    client.head().await;
    client.exact("first").await;
    assert_relays(&rig.gateway, client, target).await;
}

/// Checks that the gateway itself has the large body, and splices all of it and a range.
async fn assert_stored_body_is_spliced(gateway: &TestGateway) {
    let body = large();
    let mut client = gateway.client().await;
    for (range, expected) in [
        ("", &body[..]),
        ("Range: bytes=5-1000004\r\n", &body[5..1_000_005]),
    ] {
        let before = spliced_bytes(gateway);
        let request = format!("GET / HTTP/1.1\r\nHost: a\r\n{range}\r\n");
        client.write(request).await;
        assert!(client.response().await.body == expected, "{range}");
        wait_until(|| spliced_bytes(gateway) - before > (expected.len() / 2) as f64).await;
    }
}

#[tokio::test]
async fn the_cache_stores_a_large_body_and_splices_its_hits() {
    let rig = Rig::plain().await;
    let route = json!({"upstream": "u", "policies": ["p"]});
    let objects = [
        (Kind::Policy, "p", json!({"type": "cache", "ttl": "1h"})),
        (Kind::Route, "r", route),
    ];
    rig.gateway.put(&objects).await;
    let (mut client, mut target) = rig.request(GET).await;
    download(&mut client, &mut target).await;
    assert_stored_body_is_spliced(&rig.gateway).await;
}

#[tokio::test]
async fn a_large_file_of_a_site_is_spliced() {
    let mut config = Config::default();
    let body = large();
    let site = testkit::site(&mut config, "s", json!({}), &[("index.html", &body[..])]);
    let objects = [
        (Kind::Site, "s", site),
        (Kind::Route, "r", json!({"site": "s"})),
    ];
    let gateway = start_config(settings(), with(&config, &objects));
    assert_stored_body_is_spliced(&gateway).await;
}
