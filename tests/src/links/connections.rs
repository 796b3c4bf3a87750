//! Forwards TCP connections.

use std::{
    io::{Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{
        Arc,
        mpsc::{self, Receiver, SyncSender},
    },
    thread,
    time::{Duration, Instant},
};

use super::{Link, Protocol, Shared, State, sender::connecting_node};

/// How long to wait for a link before giving up a connection: as long as Linux by default (tcp(7),
/// `tcp_syn_retries`).
const CONNECT_PATIENCE: Duration = Duration::from_secs(127);
/// Maximum number of bytes read at once.
const SEGMENT_BYTES_MAX: usize = 64 << 10;
/// Maximum number of segments in transit in one direction of a connection. A sender beyond it must
/// wait.
const IN_TRANSIT_MAX: usize = 64;

/// A part of a stream that is in transit.
struct Segment {
    /// Empty at the end of the stream.
    bytes: Vec<u8>,
    sent_at: Instant,
    /// When the bytes arrive, unless the links are healed earlier.
    due: Instant,
}

/// Accepts connections to a node until the links are dropped.
pub(super) fn relay(shared: &Arc<Shared>, listener: &TcpListener, index: usize) {
    for stream in listener.incoming().flatten() {
        if shared.lock().closed {
            break;
        }
        let shared = shared.clone();
        // Both ends of a connection notice its errors.
        thread::spawn(move || forward(&shared, stream, index));
    }
}

fn forward(shared: &Arc<Shared>, stream: TcpStream, index: usize) -> Option<()> {
    let nodes = shared.lock().nodes.clone();
    let client = connecting_node(&nodes, &stream)?;
    let request_link = [client, index];
    let response_link = [index, client];

    // A TCP handshake needs packets in both directions.
    let sent_at = Instant::now();
    let due = sent_at + shared.delay(request_link) + shared.delay(response_link);
    shared.wait_for_arrival(sent_at, due);
    if !shared.wait_until_open(&[request_link, response_link], Some(CONNECT_PATIENCE)) {
        return None;
    }

    let to = TcpStream::connect(nodes[index].address).ok()?;
    for stream in [&stream, &to] {
        stream.set_nodelay(true).ok()?;
    }

    let server = to.try_clone().ok()?;
    let client = stream.try_clone().ok()?;
    copy(shared, server, client, response_link).ok()?;
    copy(shared, stream, to, request_link).ok()
}

/// Copies one direction of a connection until it ends.
fn copy(shared: &Arc<Shared>, from: TcpStream, to: TcpStream, link: Link) -> std::io::Result<()> {
    let (sender, receiver) = mpsc::sync_channel(IN_TRANSIT_MAX);
    let reads = shared.clone();
    let writes = shared.clone();
    let source = from.try_clone()?;
    thread::spawn(move || read(&reads, source, &sender, link));
    thread::spawn(move || {
        write(&writes, &receiver, &to, link);
        // An error means that both directions have already ended.
        let _ = to.shutdown(Shutdown::Write);
        let _ = from.shutdown(Shutdown::Read);
    });
    Ok(())
}

fn read(shared: &Shared, mut from: TcpStream, sender: &SyncSender<Segment>, link: Link) {
    let mut buffer = vec![0; SEGMENT_BYTES_MAX];
    loop {
        let length = from.read(&mut buffer).unwrap_or(0);
        let sent_at = Instant::now();
        let passed = shared.lock().enqueue(link, length);
        let segment = Segment {
            bytes: buffer[..length].to_vec(),
            sent_at,
            due: passed + shared.delay(link),
        };
        if sender.send(segment).is_err() || length == 0 {
            break;
        }
    }
}

/// Delivers segments in order when they are due, and holds them back while the link is cut.
fn write(shared: &Shared, receiver: &Receiver<Segment>, mut to: &TcpStream, link: Link) {
    for segment in receiver {
        shared.wait_for_arrival(segment.sent_at, segment.due);
        let open = shared.wait_until_open(&[link], None);
        if !open || segment.bytes.is_empty() || to.write_all(&segment.bytes).is_err() {
            break;
        }
    }
}

impl Shared {
    /// Returns the delay of the next segment on this link.
    fn delay(&self, link: Link) -> Duration {
        let mut state = self.lock();
        let quality = state.quality(Protocol::Tcp, link);
        quality.segment_delay(&mut state.rng)
    }

    /// Waits until `due`, or until the links are healed. A delay includes all retransmissions, so
    /// otherwise a healed link would still lose packets.
    fn wait_for_arrival(&self, sent_at: Instant, due: Instant) {
        let wait = due.saturating_duration_since(Instant::now());
        let state = self.lock();
        let is_delayed = |state: &mut State| state.healed_at < sent_at;
        drop(self.healed.wait_timeout_while(state, wait, is_delayed));
    }
}
