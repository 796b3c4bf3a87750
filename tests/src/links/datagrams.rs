//! Forwards UDP datagrams.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    net::{SocketAddr, UdpSocket},
    sync::{
        Arc,
        mpsc::{self, Receiver, RecvTimeoutError, SyncSender},
    },
    thread,
    time::{Duration, Instant},
};

use super::{Protocol, Shared};

/// The maximum size of a UDP datagram over IPv4.
const DATAGRAM_BYTES_MAX: usize = 65_507;
/// Maximum number of datagrams in transit to a node. More are dropped.
const IN_TRANSIT_MAX: usize = 4_096;
/// Interval between checks whether the links have been dropped.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A datagram in transit: delivery time, sequence number, destination and content. The next one to
/// deliver is the greatest.
type Datagram = Reverse<(Instant, u64, SocketAddr, Vec<u8>)>;

/// Forwards datagrams to a node until the links are dropped.
pub(super) fn relay(shared: &Arc<Shared>, socket: &UdpSocket, index: usize) {
    let (queue, queued) = mpsc::sync_channel(IN_TRANSIT_MAX);
    let sender = socket.try_clone().expect("the socket can be cloned");
    thread::spawn(move || deliver(&sender, &queued));
    receive(shared, socket, index, &queue);
}

fn receive(shared: &Shared, socket: &UdpSocket, index: usize, queue: &SyncSender<Datagram>) {
    socket
        .set_read_timeout(Some(CHECK_INTERVAL))
        .expect("the timeout is not zero");
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    for number in 0.. {
        let received = socket.recv_from(&mut buffer);
        let mut state = shared.lock();
        if state.closed {
            break;
        }

        // An error is a timeout, or an ICMP response because the node is stopped.
        let Ok((length, from)) = received else {
            continue;
        };
        let Some(sender) = state.nodes.iter().position(|end| end.address == from) else {
            continue;
        };

        let link = [sender, index];
        let to = state.nodes[index].address;
        if state.cut.contains(&(Protocol::Udp, link)) {
            continue;
        }

        let quality = state.quality(Protocol::Udp, link);
        let delay = quality.datagram_delay(&mut state.rng);
        let passed = state.enqueue(link, length);
        drop(state);
        if let Some(delay) = delay {
            let datagram = Reverse((passed + delay, number, to, buffer[..length].to_vec()));
            // Like a router, a full queue drops datagrams.
            let _ = queue.try_send(datagram);
        }
    }
}

/// Sends each datagram when it is due, until the receiving thread ends.
fn deliver(socket: &UdpSocket, queued: &Receiver<Datagram>) {
    let mut in_transit = BinaryHeap::<Datagram>::new();
    loop {
        let next = in_transit
            .peek()
            .map(|Reverse((due, ..))| due.saturating_duration_since(Instant::now()));
        if next.is_some_and(|wait| wait.is_zero()) {
            if let Some(Reverse((_, _, to, bytes))) = in_transit.pop() {
                // Datagrams may be lost.
                let _ = socket.send_to(&bytes, to);
            }
            continue;
        }
        match queued.recv_timeout(next.unwrap_or(CHECK_INTERVAL)) {
            Ok(datagram) if in_transit.len() < IN_TRANSIT_MAX => in_transit.push(datagram),
            Ok(_) | Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
}
