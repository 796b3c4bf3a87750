//! `connections_max`: one address can use most connections, but can't lock out others.

use std::{net::SocketAddr, time::Duration};

use gateway_proxy::Settings;
use tokio::{
    io::{AsyncWriteExt, BufReader},
    net::TcpSocket,
};

use crate::support::{
    Client, TestGateway,
    frame_client::{limit_count, start_with_routes},
    frames::{PREFACE, SETTINGS, frame},
    holding::HoldingOrigin,
    settings,
    tcp::client_hello,
    wait_until, with_timeout,
};

const CONNECTIONS_MAX: usize = 64;
/// The connections that one address can have.
const OPEN_PART: usize = 56;
const BUSY: &str = "127.0.0.2";

/// A gateway with two workers, whose timeouts are longer than any test.
struct Fixture {
    gateway: TestGateway,
    origin: HoldingOrigin,
}

impl Fixture {
    async fn start(change: impl FnOnce(&mut Settings)) -> Self {
        let mut settings = settings();
        settings.options.workers = 2;
        settings.listen_tls = vec!["127.0.0.1:0".parse().unwrap()];
        settings.limits.connections_max = CONNECTIONS_MAX;
        settings.limits.handshake_timeout = Duration::from_secs(3_600);
        settings.limits.header_timeout = Duration::from_secs(3_600);
        settings.limits.idle_timeout = Duration::from_secs(3_600);
        change(&mut settings);

        let origin = HoldingOrigin::start().await;
        let gateway = start_with_routes(settings, origin.upstream());
        Self { gateway, origin }
    }

    /// Sends a request that waits at the target. Returns `None` if the connection is refused.
    async fn hold(&self, from: &str) -> Option<Client> {
        let refused = || self.gateway.inner.connection_counts().refused;
        let refused_before = refused();
        let held_before = self.origin.held();
        let request = b"GET /held HTTP/1.1\r\nHost: a\r\n\r\n";
        let client = connect(from, self.gateway.inner.address(), request).await;

        wait_until(|| self.origin.held() > held_before || refused() > refused_before).await;
        (refused() == refused_before).then_some(client)
    }

    /// Repeats [`Self::hold`] until `count` requests wait.
    async fn hold_many(&self, from: &str, count: usize) -> Vec<Client> {
        let mut clients = Vec::new();
        with_timeout(async {
            while clients.len() < count {
                clients.extend(self.hold(from).await);
            }
        })
        .await;
        clients
    }

    /// Holds one request from each of `count` new addresses.
    async fn hold_from_others(&self, count: usize) -> Vec<Client> {
        let mut clients = Vec::new();
        // In rare cases, an address shares its counter with another one.
        for host in 100..110 {
            if clients.len() < count {
                clients.extend(self.hold(&format!("127.0.0.{host}")).await);
            }
        }
        assert_eq!(clients.len(), count);
        clients
    }

    async fn wait_for_connections(&self, count: usize) {
        wait_until(|| self.gateway.metric("phalanx_connections ") == Some(count as f64)).await;
    }

    async fn assert_all_are_served(&self, clients: impl IntoIterator<Item = Client>) {
        self.origin.release();
        for mut client in clients {
            assert_eq!(client.response().await.status, 200);
        }
    }
}

async fn connect(from: &str, to: SocketAddr, first_bytes: &[u8]) -> Client {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(format!("{from}:0").parse().unwrap()).unwrap();
    let mut stream = with_timeout(socket.connect(to)).await.unwrap();
    // The gateway may have refused the connection already.
    let _ = stream.write_all(first_bytes).await;
    Client(BufReader::new(stream))
}

#[tokio::test]
async fn idle_connections_make_room_and_requests_in_flight_stay() {
    let http2 = [PREFACE, &frame(SETTINGS, 0, 0, &[])].concat();
    let hello = client_hello("a.example");
    let floods: [(bool, &[u8]); 6] = [
        (false, b""),
        (false, b"GET /own HTTP/1.1\r\nHo"),
        (false, b"GET /own HTTP/1.1\r\nHost: a\r\n\r\n"),
        (false, &http2),
        (true, b""),
        (true, &hello[..20]),
    ];
    for (is_tls, first_bytes) in floods {
        let fixture = Fixture::start(|_| {}).await;
        let address = if is_tls {
            fixture.gateway.inner.addresses_tls()[0]
        } else {
            fixture.gateway.inner.address()
        };

        let mut waiting = fixture.hold_many(BUSY, 1).await;
        let mut idle = Vec::new();
        for _ in 1..OPEN_PART {
            idle.push(connect(BUSY, address, first_bytes).await);
        }
        fixture.wait_for_connections(OPEN_PART).await;

        // These are more than the reserve has.
        waiting.extend(fixture.hold_many("127.0.0.3", 12).await);
        fixture.assert_all_are_served(waiting).await;
    }
}

#[tokio::test]
async fn a_busy_address_gets_most_connections_and_leaves_the_rest_to_others() {
    let fixture = Fixture::start(|_| {}).await;
    let mut waiting = fixture.hold_many(BUSY, OPEN_PART).await;
    assert!(fixture.hold(BUSY).await.is_none());
    wait_until(|| limit_count(&fixture.gateway, "connections_max") == 1.0).await;

    waiting.extend(fixture.hold_from_others(3).await);
    fixture.assert_all_are_served(waiting).await;
}

#[tokio::test]
async fn a_busy_address_loses_connections_when_others_need_them() {
    let fixture = Fixture::start(|_| {}).await;
    let _busy = fixture.hold_many(BUSY, OPEN_PART).await;
    let others = fixture.hold_from_others(5).await;

    let evicted = || fixture.gateway.metric("phalanx_connections_evicted_total");
    wait_until(|| evicted() >= Some(5.0)).await;
    wait_until(|| fixture.origin.held() <= OPEN_PART).await;
    fixture.assert_all_are_served(others).await;
}

#[tokio::test]
async fn a_trusted_proxy_gets_all_connections() {
    let fixture = Fixture::start(|settings| {
        settings.options.trusted_proxies = vec![BUSY.parse().unwrap()];
    })
    .await;
    let waiting = fixture.hold_many(BUSY, CONNECTIONS_MAX).await;
    assert!(fixture.hold(BUSY).await.is_none());
    fixture.assert_all_are_served(waiting).await;

    fixture.wait_for_connections(0).await;
    let mut client = fixture.gateway.client().await;
    client.write("GET /own HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(client.response().await.status, 200);
}
