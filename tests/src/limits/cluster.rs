//! The simulated nodes, and the network between them.

mod faults;
mod persistence;
mod requests;

use std::{
    collections::BTreeMap,
    ops::Range,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use limits::{
    Datagram, Key, Limiter, NodeBoot, Peers, Pusher, Settings, ShortNodeId, Snapshot, Timestamp,
};

pub use self::faults::{DETECTED_WITHIN, Fault};
use self::requests::Requests;
use super::{Call, call::START, store::Store, timeline::Timeline};
use crate::rng::Rng;

/// How long the thread of the pusher takes to wake up.
const WAKE_DELAY: Range<Duration> = Duration::from_micros(20)..Duration::from_micros(300);

/// The properties of the network between the nodes, and of their clocks.
#[derive(Debug, Clone)]
pub struct Network {
    /// The delay of a datagram. Each one gets its own, so they overtake each other.
    pub delay: Range<Duration>,
    /// Lost datagrams, in percent.
    pub loss: u64,
    /// The maximum error of a clock, in either direction.
    pub skew: Duration,
}

impl Default for Network {
    fn default() -> Self {
        let delay = Duration::from_micros(300)..Duration::from_micros(1_500);
        Self {
            delay,
            loss: 1,
            skew: Duration::from_millis(2),
        }
    }
}

/// The properties of a cluster.
#[derive(Debug, Clone)]
pub struct Setup {
    /// The number of nodes. All are voters.
    pub nodes: usize,
    /// The number of keys in the table of each node.
    pub keys: usize,
    /// The network.
    pub network: Network,
    /// The source of all random choices.
    pub seed: u64,
}

impl Setup {
    /// Returns the setup for a local network, and a table of 1,000 keys.
    pub fn new(nodes: usize, seed: u64) -> Self {
        Self {
            nodes,
            keys: 1_000,
            network: Network::default(),
            seed,
        }
    }
}

/// The parts of a node that outlive its processes.
struct Machine {
    node: ShortNodeId,
    /// What its clock would have shown at the beginning of the run.
    clock_origin: Timestamp,
    /// Machines reach each other if they are on the same side.
    side: usize,
    /// The snapshot that the last graceful stop has saved.
    file: Option<(NodeBoot, Snapshot)>,
    /// Its copy of the Raft store.
    store: Store,
    gateway: Option<Gateway>,
}

/// The running process of a node.
struct Gateway {
    boot: NodeBoot,
    limiter: Arc<Limiter>,
    pusher: Pusher,
    /// Set by the limiter if it wants a poll.
    is_woken: Arc<AtomicBool>,
    poll_at: Option<Duration>,
    /// The peers that count as reachable, by index.
    heard: BTreeMap<usize, Heard>,
}

/// The last heartbeat of a peer.
#[derive(Clone, Copy)]
struct Heard {
    boot: NodeBoot,
    at: Duration,
}

/// Each `usize` is the index of a node, unless it has a name.
enum Event {
    Poll(usize),
    Deliver {
        from: NodeBoot,
        to: usize,
        body: Rc<[u8]>,
    },
    Send {
        node: usize,
        call: Box<Call>,
    },
    End {
        request: usize,
    },
    Fault(Fault),
    Detect(usize),
    CatchUp(usize),
    Fetch {
        node: usize,
        peer: usize,
    },
    Report(usize),
}

/// A simulated cluster. Nodes are identified by their index.
pub struct Cluster {
    setup: Setup,
    machines: Vec<Machine>,
    rng: Rng,
    now: Duration,
    timeline: Timeline<Event>,
    is_udp_blocked: bool,
    /// The pairs of nodes between which no datagram arrives, in both orders.
    cut_links: Vec<(usize, usize)>,
    /// The latest version of the Raft store.
    store: Store,
    requests: Requests,
    datagrams: u64,
}

impl Cluster {
    /// Starts all nodes. They know each other from the beginning.
    pub fn new(setup: Setup) -> Self {
        let mut cluster = Self {
            machines: Vec::new(),
            rng: Rng::new(setup.seed, 1),
            now: Duration::ZERO,
            timeline: Timeline::new(),
            is_udp_blocked: false,
            cut_links: Vec::new(),
            store: Store::default(),
            requests: Requests::new(),
            datagrams: 0,
            setup,
        };

        let skew = cluster.setup.network.skew;
        for index in cluster.indexes() {
            cluster.machines.push(Machine {
                node: ShortNodeId::from_id(index as u64 + 1),
                clock_origin: START - skew + cluster.rng.duration(Duration::ZERO..2 * skew),
                side: 0,
                file: None,
                store: Store::default(),
                gateway: None,
            });
            cluster.start_gateway(index);
            cluster.schedule_first_report(index);
        }

        for index in cluster.indexes() {
            cluster.detect(index);
        }
        cluster
    }

    /// Returns the number of nodes, running or not.
    pub fn nodes(&self) -> usize {
        self.setup.nodes
    }

    /// Returns the time since the beginning.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// Returns the number of datagrams sent. One to several peers counts once for each.
    pub fn datagrams(&self) -> u64 {
        self.datagrams
    }

    /// Returns the usage of a key as each running node knows it.
    pub fn known_usage(&self, key: Key) -> Vec<u64> {
        let mut known = Vec::new();
        for machine in &self.machines {
            if let Some(gateway) = &machine.gateway {
                let usage = gateway.limiter.usage(key, machine.clock_origin + self.now);
                known.push(usage.map_or(0, |usage| usage.used));
            }
        }
        known
    }

    /// Returns the number of keys that the running nodes have evicted.
    pub fn evictions(&self) -> u64 {
        let gateways = self
            .machines
            .iter()
            .filter_map(|machine| machine.gateway.as_ref());
        gateways
            .map(|gateway| gateway.limiter.evictions().keys)
            .sum()
    }

    /// Lets this much time pass.
    pub fn run_for(&mut self, duration: Duration) {
        self.run_until(self.now + duration);
    }

    /// Processes all events up to this time.
    pub fn run_until(&mut self, end: Duration) {
        while let Some((at, event)) = self.timeline.next_until(end) {
            self.now = at;
            match event {
                Event::Poll(node) => self.poll_if_due(node),
                Event::Deliver { from, to, body } => self.deliver(from, to, &body),
                Event::Send { node, call } => self.send(node, *call),
                Event::End { request } => self.settle(request),
                Event::Fault(fault) => self.inject(fault),
                Event::Detect(node) => self.detect(node),
                Event::CatchUp(node) => self.catch_up(node),
                Event::Fetch { node, peer } => self.fetch(node, peer),
                Event::Report(node) => self.report_periodically(node),
            }
        }
        self.now = end.max(self.now);
    }

    fn indexes(&self) -> Range<usize> {
        0..self.setup.nodes
    }

    fn clock(&self, node: usize) -> Timestamp {
        self.machines[node].clock_origin + self.now
    }

    fn gateway(&self, node: usize) -> Option<&Gateway> {
        self.machines[node].gateway.as_ref()
    }

    /// True if both nodes run, and TCP connections between them work.
    fn are_connected(&self, one: usize, other: usize) -> bool {
        let one = &self.machines[one];
        let other = &self.machines[other];
        one.side == other.side && one.gateway.is_some() && other.gateway.is_some()
    }

    /// True if datagrams from one node can arrive at another.
    fn can_gossip(&self, from: usize, to: usize) -> bool {
        let is_blocked = self.is_udp_blocked || self.cut_links.contains(&(from, to));
        from != to && !is_blocked && self.are_connected(from, to)
    }

    /// Starts a process with the counts from the disk of its node. It has heard no peer yet.
    fn start_gateway(&mut self, node: usize) {
        let is_woken = Arc::new(AtomicBool::new(false));
        let flag = is_woken.clone();
        let settings = Settings {
            keys: self.setup.keys,
            seed: self.rng.below(u64::MAX),
        };
        let limiter = Limiter::new(settings, move || flag.store(true, Relaxed));

        let clock = self.clock(node);
        let machine = &mut self.machines[node];
        let mut pusher = Pusher::new(limiter.clone());
        let has_members = self.setup.nodes > 1;
        pusher.set_peers(
            Peers {
                me: machine.node,
                has_members,
                ..Peers::default()
            },
            clock,
        );

        let boot = NodeBoot {
            node: machine.node,
            started_at: START + self.now,
        };
        machine.store.install(&limiter, boot);
        if let Some((former, snapshot)) = &machine.file {
            persistence::restore(&limiter, boot, *former, snapshot, clock);
        }

        let heard = BTreeMap::new();
        machine.gateway = Some(Gateway {
            boot,
            limiter,
            pusher,
            is_woken,
            poll_at: None,
            heard,
        });
    }

    /// Schedules a poll if the limiter of a node has asked for one.
    fn wake_if_asked(&mut self, node: usize) {
        if self
            .gateway(node)
            .is_some_and(|gateway| gateway.is_woken.swap(false, Relaxed))
        {
            let delay = self.rng.duration(WAKE_DELAY);
            self.schedule_poll(node, self.now + delay);
        }
    }

    /// Schedules a poll, unless an earlier one is scheduled.
    fn schedule_poll(&mut self, node: usize, at: Duration) {
        let Some(gateway) = &mut self.machines[node].gateway else {
            return;
        };
        if gateway.poll_at.is_none_or(|scheduled| at < scheduled) {
            gateway.poll_at = Some(at);
            self.timeline.schedule(at, Event::Poll(node));
        }
    }

    fn poll_if_due(&mut self, node: usize) {
        let Some(gateway) = &mut self.machines[node].gateway else {
            return;
        };
        if gateway.poll_at == Some(self.now) {
            gateway.poll_at = None;
            self.poll(node);
        }
    }

    fn poll(&mut self, node: usize) {
        let clock = self.clock(node);
        let Some(gateway) = &mut self.machines[node].gateway else {
            return;
        };
        let boot = gateway.boot;
        let mut datagrams = Vec::new();
        let wait = gateway
            .pusher
            .poll(clock, |datagram| datagrams.push(datagram));

        for lag in gateway.pusher.take_lags() {
            self.schedule_fetch(node, lag);
        }
        if let Some(wait) = wait {
            self.schedule_poll(node, self.now + wait.max(Duration::from_micros(1)));
        }
        for datagram in datagrams {
            self.transmit(node, boot, datagram);
        }
        self.take_decisions();
        self.wake_if_asked(node);
    }

    fn transmit(&mut self, node: usize, from: NodeBoot, datagram: Datagram) {
        let body: Rc<[u8]> = datagram.body.into();
        for to in self.indexes() {
            let is_addressed = datagram
                .to
                .is_none_or(|receiver| receiver == self.machines[to].node);
            if to == node || !is_addressed {
                continue;
            }

            self.datagrams += 1;
            if self.can_gossip(node, to) && !self.rng.percent(self.setup.network.loss) {
                let delay = self.rng.duration(self.setup.network.delay.clone());
                self.timeline.schedule(
                    self.now + delay,
                    Event::Deliver {
                        from,
                        to,
                        body: body.clone(),
                    },
                );
            }
        }
    }

    fn deliver(&mut self, from: NodeBoot, to: usize, body: &[u8]) {
        let clock = self.clock(to);
        let Some(gateway) = &mut self.machines[to].gateway else {
            return;
        };
        gateway
            .pusher
            .receive(from, body, clock)
            .expect("the datagram is intact");
        self.poll(to);
    }
}
