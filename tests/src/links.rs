//! Relays between nodes, which can block, delay, throttle and drop traffic.
//!
//! Each node advertises the address of a relay instead of its own peer port. A relay forwards TCP
//! and UDP. While a link is cut, it holds back TCP data and drops datagrams. Nobody is notified, as
//! in a network that loses packets, so calls time out. With bad [`NetworkQuality`], datagrams are
//! delayed or lost, and TCP data is only delayed, because TCP retransmits.
//!
//! A relay knows the sender by its IP address if each node has its own. Otherwise it uses the port
//! for gossip, and for TCP it looks up in `/proc` which process owns the other end of the
//! connection.

mod connections;
mod datagrams;
mod quality;
mod sender;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{SocketAddr, TcpListener, TcpStream, UdpSocket},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, atomic::AtomicU32},
    thread,
    time::{Duration, Instant},
};

pub use self::quality::NetworkQuality;
use self::sender::NodeEnd;
use crate::rng::Rng;

/// The link from one node to another, as `[from, to]`. Each direction is a link of its own.
pub type Link = [usize; 2];

/// A protocol between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    /// Carries Raft, join requests and forwarded writes.
    Tcp,
    /// Carries gossip.
    Udp,
}

impl Protocol {
    /// Both protocols.
    pub const ALL: [Self; 2] = [Self::Tcp, Self::Udp];
}

struct State {
    /// The nodes, by index.
    nodes: Vec<NodeEnd>,
    /// The addresses of the relays.
    relays: Vec<SocketAddr>,
    cut: BTreeSet<(Protocol, Link)>,
    /// The quality of all other links.
    default_quality: NetworkQuality,
    quality: BTreeMap<(Protocol, Link), NetworkQuality>,
    /// For each thin link: its bytes per second, and when its queue will be empty.
    queues: BTreeMap<Link, (u64, Instant)>,
    /// The time of the last [`Links::heal`].
    healed_at: Instant,
    rng: Rng,
    closed: bool,
}

impl State {
    fn quality(&self, protocol: Protocol, link: Link) -> NetworkQuality {
        self.quality
            .get(&(protocol, link))
            .unwrap_or(&self.default_quality)
            .clone()
    }

    /// Adds bytes to the queue of a link, and returns when they have passed it.
    fn enqueue(&mut self, link: Link, bytes: usize) -> Instant {
        let now = Instant::now();
        let Some((bytes_per_s, empty_at)) = self.queues.get_mut(&link) else {
            return now;
        };
        *empty_at =
            now.max(*empty_at) + Duration::from_micros(bytes as u64 * 1_000_000 / *bytes_per_s);
        *empty_at
    }
}

struct Shared {
    state: Mutex<State>,
    healed: Condvar,
}

/// The relays of a cluster. Dropping this stops them.
pub struct Links {
    shared: Arc<Shared>,
}

impl Links {
    /// Creates links without relays. `seed` decides which packets are lost and delayed.
    pub fn new(seed: u64) -> Self {
        let state = State {
            nodes: Vec::new(),
            relays: Vec::new(),
            cut: BTreeSet::new(),
            default_quality: NetworkQuality::default(),
            quality: BTreeMap::new(),
            queues: BTreeMap::new(),
            healed_at: Instant::now(),
            rng: Rng::new(seed, 0),
            closed: false,
        };
        Self {
            shared: Arc::new(Shared {
                state: Mutex::new(state),
                healed: Condvar::new(),
            }),
        }
    }

    /// Starts a relay to the next node, which listens at `address`, and returns the address of the
    /// relay. A port of 0 in `relay` selects a free port. `pid` is the process id of the node,
    /// which is needed if nodes share an IP address.
    pub fn add_relay(
        &self,
        relay: SocketAddr,
        address: SocketAddr,
        pid: Option<Arc<AtomicU32>>,
    ) -> SocketAddr {
        let (tcp, udp) = bind_both(relay);
        let relay = tcp.local_addr().expect("the socket is bound");
        let index = {
            let mut state = self.shared.lock();
            state.nodes.push(NodeEnd { address, pid });
            state.relays.push(relay);
            state.nodes.len() - 1
        };
        let shared = self.shared.clone();
        thread::spawn(move || datagrams::relay(&shared, &udp, index));
        let shared = self.shared.clone();
        thread::spawn(move || connections::relay(&shared, &tcp, index));
        relay
    }

    /// Cuts the link from one node to another. The other direction stays open.
    pub fn cut(&self, from: usize, to: usize) {
        for protocol in Protocol::ALL {
            self.cut_protocol(protocol, from, to);
        }
    }

    /// Cuts a link for one protocol.
    pub fn cut_protocol(&self, protocol: Protocol, from: usize, to: usize) {
        self.shared.lock().cut.insert((protocol, [from, to]));
    }

    /// Reopens the link from one node to another.
    pub fn restore(&self, from: usize, to: usize) {
        self.shared
            .lock()
            .cut
            .retain(|(_, link)| *link != [from, to]);
        self.shared.healed.notify_all();
    }

    /// Sets the quality of all links.
    pub fn set_quality(&self, quality: &NetworkQuality) {
        let mut state = self.shared.lock();
        state.quality.clear();
        state.default_quality = quality.clone();
    }

    /// Sets the quality of one link for one protocol.
    pub fn set_link_quality(
        &self,
        protocol: Protocol,
        from: usize,
        to: usize,
        quality: &NetworkQuality,
    ) {
        self.shared
            .lock()
            .quality
            .insert((protocol, [from, to]), quality.clone());
    }

    /// Limits the bandwidth of a link. All its connections and datagrams share one queue, which
    /// holds megabytes. `bytes_per_s` must be above 0.
    pub fn set_bandwidth(&self, from: usize, to: usize, bytes_per_s: u64) {
        self.shared
            .lock()
            .queues
            .insert([from, to], (bytes_per_s, Instant::now()));
    }

    /// Reopens all links, and restores their quality and bandwidth. Delayed TCP data arrives now.
    pub fn heal(&self) {
        self.set_quality(&NetworkQuality::default());

        let mut state = self.shared.lock();
        state.queues.clear();
        state.cut.clear();
        state.healed_at = Instant::now();
        self.shared.healed.notify_all();
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        let relays = {
            let mut state = self.shared.lock();
            state.closed = true;
            std::mem::take(&mut state.relays)
        };
        self.shared.healed.notify_all();
        for relay in relays {
            // Wakes the thread that accepts connections. An error means that it has already ended.
            let _ = TcpStream::connect(relay);
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until TCP traffic can pass these links, or the timeout expires. Returns true if it
    /// can.
    fn wait_until_open(&self, links: &[Link], timeout: Option<Duration>) -> bool {
        let is_cut = |state: &mut State| {
            !state.closed
                && links
                    .iter()
                    .any(|link| state.cut.contains(&(Protocol::Tcp, *link)))
        };
        let mut state = match timeout {
            None => self
                .healed
                .wait_while(self.lock(), is_cut)
                .unwrap_or_else(PoisonError::into_inner),
            Some(timeout) => {
                let waited = self.healed.wait_timeout_while(self.lock(), timeout, is_cut);
                waited.unwrap_or_else(PoisonError::into_inner).0
            }
        };
        !state.closed && !is_cut(&mut state)
    }
}

fn bind_both(address: SocketAddr) -> (TcpListener, UdpSocket) {
    loop {
        let tcp = TcpListener::bind(address)
            .unwrap_or_else(|error| panic!("relay at {address}: {error}"));
        match UdpSocket::bind(tcp.local_addr().expect("the socket is bound")) {
            Ok(udp) => return (tcp, udp),
            Err(error) => assert!(address.port() == 0, "relay datagrams at {address}: {error}"),
        }
    }
}

#[cfg(test)]
mod tests;
