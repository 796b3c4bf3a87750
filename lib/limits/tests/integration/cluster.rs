//! A few nodes, whose datagrams a test delivers, drops or reorders, and the requests for them.

use std::{
    collections::BTreeMap,
    sync::{Arc, mpsc},
    time::Duration,
};

use limits::{
    BootCount, Decision, Key, Lag, Limiter, NodeBoot, Peers, Period, PolicyId, Pusher,
    RESERVATION_ROUND_TIMEOUT, Reader, Receipt, Request, Rule, Scope, Settings, ShortNodeId,
    Snapshot, StoredUsage, Timeframe, Timestamp, UsageStore,
};

pub(crate) const MICROSECOND: Duration = Duration::from_micros(1);
pub(crate) const MILLISECOND: Duration = Duration::from_millis(1);
pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const MINUTE: Duration = Duration::from_mins(1);
pub(crate) const HOUR: Duration = Duration::from_hours(1);

/// The time at which each test begins: the start of an hour, and of [`PERIOD`].
pub(crate) const START: Timestamp = Timestamp::from_micros(500_000 * 3_600_000_000);
/// One day.
pub(crate) const PERIOD: Period = Period {
    number: 500_000,
    ends_at_minute: 500_024 * 60,
};
pub(crate) const KEY: Key = Key::MIN;

/// Returns a request for [`KEY`] with the cost 1.
pub(crate) fn request(limit: u32, timeframe: Timeframe) -> Request {
    let rule = Rule::new(limit, timeframe, PolicyId::from_name("api")).unwrap();
    Request {
        key: KEY,
        rule,
        cost: 1,
    }
}

pub(crate) fn window(length: Duration, scope: Scope) -> Timeframe {
    Timeframe::Window {
        length_ms: length.as_millis().try_into().unwrap(),
        scope,
    }
}

pub(crate) fn rate(limit: u32, per: Duration) -> Request {
    request(limit, window(per, Scope::Cluster))
}

pub(crate) fn quota(limit: u32) -> Request {
    request(limit, Timeframe::Period(PERIOD))
}

pub(crate) fn concurrency(limit: u32) -> Request {
    request(limit, Timeframe::InFlight(Scope::Cluster))
}

pub(crate) fn key(number: u64) -> Key {
    Key::new(number).unwrap()
}

/// Varies a request.
pub(crate) trait RequestExt {
    fn with_cost(self, cost: u32) -> Request;
    fn with_key(self, number: u64) -> Request;
}

impl RequestExt for Request {
    fn with_cost(self, cost: u32) -> Request {
        Request { cost, ..self }
    }

    fn with_key(self, number: u64) -> Request {
        Request {
            key: key(number),
            ..self
        }
    }
}

/// One version of the stored usage.
#[derive(Clone, Default)]
pub(crate) struct Store {
    pub(crate) keys: BTreeMap<Key, StoredUsage>,
}

impl Store {
    /// Returns a store that has only [`KEY`].
    pub(crate) fn new(resets: u32, counts: &[BootCount]) -> Self {
        let usage = StoredUsage {
            resets,
            counts: counts.to_vec(),
        };
        Self {
            keys: BTreeMap::from([(KEY, usage)]),
        }
    }
}

impl UsageStore for Store {
    fn get(&self, key: Key) -> Option<StoredUsage> {
        self.keys.get(&key).cloned()
    }
}

/// A datagram on its way to one node.
#[derive(Debug, Clone)]
pub(crate) struct Packet {
    pub(crate) from: NodeBoot,
    pub(crate) to: usize,
    pub(crate) body: Vec<u8>,
    pub(crate) records: usize,
}

pub(crate) struct Member {
    pub(crate) limiter: Arc<Limiter>,
    pub(crate) pusher: Pusher,
    pub(crate) boot: NodeBoot,
    pub(crate) clock: Timestamp,
    /// True if the node neither sends nor receives. Its peers don't notice that by themselves.
    pub(crate) is_silent: bool,
}

impl Member {
    fn new(node: ShortNodeId, keys: usize, clock: Timestamp) -> Self {
        let seed = (node.id() ^ clock.as_micros()).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let limiter = Limiter::new(Settings { keys, seed }, || {});
        let pusher = Pusher::new(Arc::clone(&limiter));
        Self {
            limiter,
            pusher,
            boot: NodeBoot {
                node,
                started_at: clock,
            },
            clock,
            is_silent: false,
        }
    }
}

/// Tests identify a node by its index. Time passes and datagrams travel only when a test says so.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Member>,
    keys: usize,
    /// The lags for which nodes have fetched snapshots.
    pub(crate) lags: Vec<Lag>,
}

impl Cluster {
    pub(crate) fn new(size: usize) -> Self {
        Self::with_keys(size, 10_000)
    }

    pub(crate) fn with_keys(size: usize, keys: usize) -> Self {
        let ids = 1..=size as u64;
        let nodes = ids
            .map(|id| Member::new(ShortNodeId::from_id(id), keys, START))
            .collect();
        let lags = Vec::new();
        let mut cluster = Self { nodes, keys, lags };
        cluster.detect_failures();
        for member in &mut cluster.nodes {
            member.pusher.take_lags();
        }
        cluster
    }

    /// Tells each node which peers it reaches. A silent node reaches none.
    pub(crate) fn detect_failures(&mut self) {
        let size = self.nodes.len();
        let heard = self.nodes.iter().filter(|member| !member.is_silent);
        let heard: Vec<NodeBoot> = heard.map(|member| member.boot).collect();

        for member in &mut self.nodes {
            let mut reachable = heard.clone();
            reachable.retain(|boot| *boot != member.boot && !member.is_silent);
            let is_isolated = reachable.len() < size / 2;
            let peers = Peers {
                me: member.boot.node,
                reachable,
                has_members: size > 1,
                is_isolated,
            };
            member.pusher.set_peers(peers, member.clock);
        }
    }

    /// Silences a node, and lets all nodes notice.
    pub(crate) fn isolate(&mut self, node: usize) {
        self.nodes[node].is_silent = true;
        self.detect_failures();
    }

    /// Replaces a node by a new process without counts. That takes one millisecond.
    pub(crate) fn restart(&mut self, node: usize) {
        self.advance(MILLISECOND);
        let old = &self.nodes[node];
        self.nodes[node] = Member::new(old.boot.node, self.keys, old.clock);
        self.detect_failures();
    }

    /// Returns a node's whole snapshot, and its boot.
    pub(crate) fn snapshot(&self, node: usize, reader: Reader<'_>) -> (NodeBoot, Snapshot) {
        let member = &self.nodes[node];
        let snapshot = member.limiter.snapshot(reader, 0, usize::MAX, member.clock);
        (member.boot, snapshot)
    }

    pub(crate) fn restore(&self, node: usize, (from, snapshot): &(NodeBoot, Snapshot)) {
        let member = &self.nodes[node];
        for (&owner, part) in &snapshot.parts {
            let owner = if owner == NodeBoot::LOCAL {
                *from
            } else {
                owner
            };
            member
                .limiter
                .restore(owner, member.boot, part, member.clock)
                .unwrap();
        }
        for debt in &snapshot.debts {
            member.limiter.restore_debt(*debt, member.clock);
        }
    }

    /// Gives each node the snapshots for its lags.
    fn catch_up(&mut self) {
        for node in 0..self.nodes.len() {
            for lag in self.nodes[node].pusher.take_lags() {
                let mut members = self.nodes.iter();
                if let Some(peer) = members.position(|peer| peer.boot == lag.boot()) {
                    self.restore(node, &self.snapshot(peer, Reader::Peer(&[])));
                    self.lags.push(lag);
                }
            }
        }
    }

    pub(crate) fn set_store(&self, node: usize, store: &Store) {
        self.nodes[node]
            .limiter
            .set_store(store.clone(), store.keys.keys().copied());
    }

    pub(crate) fn acquire(&self, node: usize, request: Request) -> Decision {
        let member = &self.nodes[node];
        member.limiter.acquire(request, member.clock)
    }

    /// Sends a request that must be admitted.
    #[track_caller]
    pub(crate) fn admit(&self, node: usize, request: Request) -> Receipt {
        self.acquire(node, request)
            .admission
            .expect("the request is admitted")
            .receipt
    }

    /// Sends a request until it is refused. Returns how often it was admitted.
    pub(crate) fn exhaust(&self, node: usize, request: Request) -> u32 {
        let mut admitted = 0;
        while self.acquire(node, request).admission.is_some() {
            admitted += 1;
            assert!(
                admitted <= request.rule.limit(),
                "the node exceeds the limit"
            );
        }
        admitted
    }

    /// Asks for a hold. The channel gets the decision.
    pub(crate) fn begin_reserve(&self, node: usize, request: Request) -> mpsc::Receiver<Decision> {
        let member = &self.nodes[node];
        let (sender, receiver) = mpsc::channel();
        let late_sender = sender.clone();
        let waiter = Box::new(move |decision: Decision| late_sender.send(decision).unwrap());
        let decision = if request.rule.is_in_flight() {
            member.limiter.hold(request, member.clock, || waiter)
        } else {
            member.limiter.reserve(request, member.clock, || waiter)
        };
        if let Some(decision) = decision {
            sender.send(decision).unwrap();
        }
        receiver
    }

    /// Asks for a hold, and runs until the decision. Returns `None` if the request is refused.
    pub(crate) fn reserve(&mut self, node: usize, request: Request) -> Option<Receipt> {
        let receiver = self.begin_reserve(node, request);
        for _ in 0..=2 * RESERVATION_ROUND_TIMEOUT.as_millis() {
            self.sync();
            if let Ok(decision) = receiver.try_recv() {
                return decision.admission.map(|admission| admission.receipt);
            }
            self.advance(MILLISECOND);
        }
        panic!("the request got no decision in time");
    }

    pub(crate) fn settle(&self, node: usize, receipt: Receipt, cost: u32) {
        let member = &self.nodes[node];
        member.limiter.settle(receipt, cost, member.clock);
    }

    pub(crate) fn refund(&self, node: usize, receipt: Receipt) {
        self.nodes[node].limiter.refund(receipt);
    }

    /// Returns the usage of a key, as far as the node knows.
    pub(crate) fn used(&self, node: usize, key: Key) -> u64 {
        let member = &self.nodes[node];
        member
            .limiter
            .usage(key, member.clock)
            .map_or(0, |usage| usage.used)
    }

    /// Moves all clocks, and polls no node.
    pub(crate) fn advance(&mut self, time: Duration) {
        for member in &mut self.nodes {
            member.clock = member.clock + time;
        }
    }

    /// Polls each node once. Returns the datagrams, which are lost unless the test delivers them.
    pub(crate) fn poll(&mut self) -> Vec<Packet> {
        let mut packets = Vec::new();
        self.poll_into(&mut packets);
        packets
    }

    pub(crate) fn deliver(&mut self, packet: &Packet) {
        let member = &mut self.nodes[packet.to];
        member
            .pusher
            .receive(packet.from, &packet.body, member.clock)
            .unwrap();
    }

    /// Delivers all datagrams that are due now, and their answers. Returns them.
    pub(crate) fn sync(&mut self) -> Vec<Packet> {
        self.run(Duration::ZERO)
    }

    /// Polls the nodes whenever they ask for it, and delivers all datagrams and snapshots.
    /// Returns the datagrams.
    pub(crate) fn run(&mut self, time: Duration) -> Vec<Packet> {
        let mut delivered = Vec::new();
        let mut left = time;
        loop {
            let mut packets = Vec::new();
            let wait = self.poll_into(&mut packets);
            self.catch_up();
            for packet in &packets {
                self.deliver(packet);
            }
            if !packets.is_empty() {
                delivered.append(&mut packets);
                continue;
            }
            if left.is_zero() {
                return delivered;
            }

            let step = wait.unwrap_or(left).min(left);
            assert!(
                !step.is_zero(),
                "a pusher asks for a poll at once, and has nothing to send"
            );
            self.advance(step);
            left -= step;
        }
    }

    /// True if no node has anything to send or to wait for.
    pub(crate) fn is_idle(&mut self) -> bool {
        let mut packets = Vec::new();
        let wait = self.poll_into(&mut packets);
        wait.is_none() && packets.is_empty()
    }

    /// Returns the time until the next poll of any node.
    fn poll_into(&mut self, packets: &mut Vec<Packet>) -> Option<Duration> {
        let mut waits = Vec::new();
        let mut sent = Vec::new();
        for member in self.nodes.iter_mut().filter(|member| !member.is_silent) {
            let from = member.boot;
            waits.extend(
                member
                    .pusher
                    .poll(member.clock, |datagram| sent.push((from, datagram))),
            );
        }

        for (from, datagram) in sent {
            assert!(datagram.body.len() <= 1_176);
            for (to, member) in self.nodes.iter().enumerate() {
                let node = member.boot.node;
                let is_receiver = datagram
                    .to
                    .map_or(node != from.node, |receiver| receiver == node);
                if is_receiver && !member.is_silent {
                    packets.push(Packet {
                        from,
                        to,
                        body: datagram.body.clone(),
                        records: datagram.records,
                    });
                }
            }
        }
        waits.into_iter().min()
    }
}
