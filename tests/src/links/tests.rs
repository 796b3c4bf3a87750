use std::io::{ErrorKind, Read, Write};

use super::*;
use crate::{until, until_true};

const PATIENCE: Duration = Duration::from_secs(60);

/// Three nodes, each with an IP address of its own, and their relays.
struct Nodes {
    links: Links,
    tcp: Vec<TcpListener>,
    udp: Vec<UdpSocket>,
    relays: Vec<SocketAddr>,
}

fn nodes() -> Nodes {
    let links = Links::new(1);
    let mut tcp = Vec::new();
    let mut udp = Vec::new();
    let relays = (1..=3).map(|last| {
        let (listener, socket) = bind_both(SocketAddr::from(([127, 0, 0, last], 0)));
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let address = listener.local_addr().unwrap();
        tcp.push(listener);
        udp.push(socket);
        links.add_relay(SocketAddr::from(([127, 0, 0, 1], 0)), address, None)
    });
    let relays = relays.collect();
    Nodes {
        links,
        tcp,
        udp,
        relays,
    }
}

impl Nodes {
    fn send(&self, from: usize, to: usize, text: &str) {
        self.udp[from]
            .send_to(text.as_bytes(), self.relays[to])
            .unwrap();
    }

    fn receive(&self, at: usize) -> String {
        let mut buffer = [0; 100];
        let length = self.udp[at].recv(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    }

    /// Returns both ends of a connection from the first node to the second. Connections from
    /// 127.0.0.1 belong to the first node.
    fn connect(&self) -> (TcpStream, TcpStream) {
        let client = TcpStream::connect(self.relays[1]).unwrap();
        let (server, _) = self.tcp[1].accept().unwrap();
        for stream in [&client, &server] {
            stream.set_read_timeout(Some(PATIENCE)).unwrap();
        }
        (client, server)
    }
}

fn send(mut from: &TcpStream, text: &str) {
    from.write_all(text.as_bytes()).unwrap();
}

fn expect_text(mut at: &TcpStream, text: &str) {
    let mut buffer = vec![0; text.len()];
    at.read_exact(&mut buffer).unwrap();
    assert_eq!(String::from_utf8_lossy(&buffer), text);
}

fn expect_nothing(mut at: &TcpStream) {
    at.set_nonblocking(true).unwrap();
    let error = at.read(&mut [0]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WouldBlock);
    at.set_nonblocking(false).unwrap();
}

#[test]
fn data_on_a_cut_link_arrives_after_the_link_is_restored() {
    let nodes = nodes();
    let (client, server) = nodes.connect();
    nodes.links.cut(0, 1);
    send(&client, "question");
    send(&server, "the other direction is open");
    expect_text(&client, "the other direction is open");
    expect_nothing(&server);
    nodes.links.heal();
    expect_text(&server, "question");
    nodes.links.cut(1, 0);
    send(&server, "answer");
    send(&client, "the first direction is open");
    expect_text(&server, "the first direction is open");
    expect_nothing(&client);
    nodes.links.restore(1, 0);
    expect_text(&client, "answer");
}

#[test]
fn connections_need_both_directions() {
    let nodes = nodes();
    nodes.tcp[1].set_nonblocking(true).unwrap();
    for link in [[0, 1], [1, 0]] {
        nodes.links.cut(link[0], link[1]);
        let client = TcpStream::connect(nodes.relays[1]).unwrap();
        assert_eq!(
            nodes.tcp[1].accept().unwrap_err().kind(),
            ErrorKind::WouldBlock
        );
        send(&client, "at last");
        nodes.links.restore(link[0], link[1]);
        let (server, _) = until("the connection is made", || nodes.tcp[1].accept().ok());
        server.set_nonblocking(false).unwrap();
        expect_text(&server, "at last");
    }
}

#[test]
fn the_end_of_a_stream_is_forwarded() {
    let nodes = nodes();
    let (client, server) = nodes.connect();
    send(&client, "all");
    client.shutdown(std::net::Shutdown::Write).unwrap();
    let mut received = String::new();
    (&server).read_to_string(&mut received).unwrap();
    assert_eq!(received, "all");
    send(&server, "still");
    expect_text(&client, "still");
}

#[test]
fn cutting_udp_does_not_affect_tcp() {
    let nodes = nodes();
    nodes.links.cut_protocol(Protocol::Udp, 0, 1);
    nodes.send(0, 1, "lost");
    nodes.send(2, 1, "from another");
    assert_eq!(nodes.receive(1), "from another");
    let (client, server) = nodes.connect();
    send(&client, "question");
    expect_text(&server, "question");
    nodes.links.restore(0, 1);
    nodes.send(0, 1, "healed");
    assert_eq!(nodes.receive(1), "healed");
}

#[test]
fn quality_is_set_for_each_link_until_it_is_restored() {
    let nodes = nodes();
    nodes.links.set_quality(&NetworkQuality {
        loss_percent: 100,
        delay_ms: 0..0,
    });
    nodes
        .links
        .set_link_quality(Protocol::Udp, 2, 1, &NetworkQuality::default());
    nodes.send(0, 1, "lost");
    nodes.send(2, 1, "from another");
    assert_eq!(nodes.receive(1), "from another");
    nodes.links.heal();
    nodes.send(0, 1, "healed");
    assert_eq!(nodes.receive(1), "healed");
}

#[test]
fn a_healed_link_delivers_the_data_that_it_has_delayed() {
    let nodes = nodes();
    let (client, server) = nodes.connect();
    nodes.links.set_bandwidth(0, 1, 1);
    let text = "x".repeat(1_000);
    send(&client, &text);
    until_true("the data is in transit", || {
        let (_, empty_at) = nodes.links.shared.lock().queues[&[0, 1]];
        empty_at > Instant::now() + PATIENCE
    });

    nodes.links.heal();
    expect_text(&server, &text);
}

#[test]
fn datagrams_can_overtake_delayed_ones() {
    let nodes = nodes();
    nodes.links.set_link_quality(
        Protocol::Udp,
        0,
        1,
        &NetworkQuality {
            loss_percent: 0,
            delay_ms: 1_000..1_001,
        },
    );
    nodes.send(0, 1, "slow");
    nodes.send(2, 1, "fast");
    assert_eq!([nodes.receive(1), nodes.receive(1)], ["fast", "slow"]);
}

#[test]
fn a_stream_keeps_its_order_on_a_bad_link() {
    let nodes = nodes();
    nodes.links.set_quality(&NetworkQuality {
        loss_percent: 20,
        delay_ms: 0..20,
    });

    let (client, server) = nodes.connect();
    for number in 10..30 {
        send(&client, &number.to_string());
        expect_text(&server, &number.to_string());
    }
    for number in 10..99 {
        send(&client, &number.to_string());
    }
    expect_text(
        &server,
        &(10..99)
            .map(|number| number.to_string())
            .collect::<String>(),
    );
}

#[test]
fn dropping_the_links_stops_the_relays() {
    let Nodes { links, relays, .. } = nodes();
    drop(links);
    for relay in relays {
        until_true("the relay has stopped", || {
            TcpStream::connect(relay).is_err()
        });
    }
}
