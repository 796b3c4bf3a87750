//! A simulated subnet with nodes, their kernels, and the ARP cache of a client.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use base::clock;

use crate::{HandoverStep, Inputs, Machine, NodeId, Obstacle, PAUSE, Packet, Report, Role, TICK};

pub(super) const STEP_MS: u64 = 10;
/// How long a stopping node waits for long requests.
pub(super) const GRACE_MS: u64 = 10_000;
const HEARTBEAT_MS: u64 = 250;
/// The id of a machine that is no member.
pub(super) const FOREIGN: NodeId = 99;
/// How long an address stays in the kernel after its announcer was killed.
const LIFETIME_MS: u64 = 3_000;

#[derive(Default)]
pub(super) struct Node {
    /// `None` while the process does not run.
    pub(super) machine: Option<Machine>,
    pub(super) obstacle: Option<Obstacle>,
    /// The nodes that reach more targets.
    pub(super) better: Vec<NodeId>,
    pub(super) is_paused: bool,
    pub(super) is_unplugged: bool,
    /// True if connections stay open during a handover.
    pub(super) is_busy: bool,
    /// True if each address has a request that a handover would cut.
    pub(super) has_long_request: bool,
    /// The addresses in the kernel, and when each expires.
    kernel: BTreeMap<IpAddr, u64>,
    tick_at: u64,
    heartbeat_at: u64,
}

enum Message {
    Report(Report),
    Arp(IpAddr, Packet),
}

pub(super) struct World {
    pub(super) now: u64,
    pub(super) nodes: BTreeMap<NodeId, Node>,
    pub(super) ips: Vec<IpAddr>,
    pub(super) voters: Vec<NodeId>,
    /// Applies to the nodes that start later.
    pub(super) timeout_ms: u64,
    /// The directions in which reports are lost. ARP still works.
    pub(super) cuts: Vec<(NodeId, NodeId)>,
    /// The share of lost reports and ARP packets.
    pub(super) loss_percent: u64,
    /// The addresses of the foreign machine.
    pub(super) foreign: Vec<IpAddr>,
    /// The machine that last announced each address.
    pub(super) cache: BTreeMap<IpAddr, NodeId>,
    /// Each time that a node has taken an address.
    pub(super) takes: Vec<(IpAddr, NodeId)>,
    in_flight: Vec<(u64, NodeId, NodeId, Message)>,
    random: u64,
}

impl World {
    pub(super) fn new(seed: u64, nodes: u64, voters: u64, ips: u8) -> Self {
        let mut world = Self {
            now: 0,
            nodes: (1..=nodes).map(|id| (id, Node::default())).collect(),
            ips: (0..ips)
                .map(|at| IpAddr::from([192, 0, 2, 100 + at]))
                .collect(),
            voters: (1..=voters).collect(),
            timeout_ms: clock::millis(PAUSE),
            cuts: Vec::new(),
            loss_percent: 0,
            foreign: Vec::new(),
            cache: BTreeMap::new(),
            takes: Vec::new(),
            in_flight: Vec::new(),
            random: seed,
        };
        for id in 1..=nodes {
            world.start(id);
        }
        world
    }

    /// Returns a random number below `end`, by the generator of Knuth's MMIX.
    pub(super) fn below(&mut self, end: u64) -> u64 {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        ((self.random >> 32) * end) >> 32
    }

    pub(super) fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    pub(super) fn start(&mut self, id: NodeId) {
        let now = self.now;
        let phase = self.below(HEARTBEAT_MS);
        let machine = Machine::new(id, Duration::from_millis(now))
            .with_timeout(Duration::from_millis(self.timeout_ms));
        let node = self.node(id);
        node.machine = Some(machine);
        node.obstacle = None;
        node.is_paused = false;
        node.heartbeat_at = now + phase;
    }

    pub(super) fn kill(&mut self, id: NodeId) {
        let node = self.node(id);
        node.machine = None;
        node.kernel.clear();
    }

    pub(super) fn kill_announcer(&mut self, id: NodeId) {
        let until = self.now + LIFETIME_MS;
        let node = self.node(id);
        node.obstacle = Some(Obstacle::AnnouncerSilent);
        for expires_at in node.kernel.values_mut() {
            *expires_at = until;
        }
    }

    /// Returns the machines that answer for the address.
    pub(super) fn holders(&self, ip: IpAddr) -> Vec<NodeId> {
        let has = |node: &Node| !node.is_unplugged && node.kernel.contains_key(&ip);
        self.nodes
            .iter()
            .filter(|(_, node)| has(node))
            .map(|(id, _)| *id)
            .collect()
    }

    /// Returns the node that serves the client's requests to the address.
    pub(super) fn server(&self, ip: IpAddr) -> Option<NodeId> {
        // Without an entry in its cache, the client asks.
        let holders = self.holders(ip);
        let id = *self.cache.get(&ip).or(holders.first())?;
        (holders.contains(&id) && !self.nodes[&id].is_paused).then_some(id)
    }

    /// True if a report is on its way that makes its receiver the holder.
    pub(super) fn is_being_passed(&self, ip: IpAddr) -> bool {
        self.in_flight.iter().any(|(_, _, to, message)| {
            let Message::Report(report) = message else {
                return false;
            };
            report.entries[&ip].role == Role::Released(*to)
        })
    }

    /// Returns the numbers of addresses of all nodes, sorted.
    pub(super) fn loads(&self) -> Vec<usize> {
        let mut loads: Vec<usize> = self.nodes.values().map(|node| node.kernel.len()).collect();
        loads.sort_unstable();
        loads
    }

    pub(super) fn run(&mut self, duration_ms: u64) {
        for _ in 0..duration_ms / STEP_MS {
            self.step();
        }
    }

    /// Runs until the condition holds. Returns how long that took, at most a minute.
    pub(super) fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> u64 {
        let start = self.now;
        while !is_done(self) && self.now < start + 60_000 {
            self.step();
        }
        self.now - start
    }

    pub(super) fn step(&mut self) {
        self.now += STEP_MS;
        let now = self.now;
        let nodes = &self.nodes;
        // The messages for a paused process wait in its sockets.
        let is_due = |(at, _, to, message): &mut (u64, NodeId, NodeId, Message)| {
            *at <= now
                && (!nodes[to].is_paused || matches!(message, Message::Arp(_, Packet::Probe)))
        };
        for (_, from, to, message) in self.in_flight.extract_if(.., is_due).collect::<Vec<_>>() {
            self.deliver(from, to, message);
        }
        for id in 1..=self.nodes.len() as u64 {
            self.run_node(id);
        }
    }

    fn deliver(&mut self, from: NodeId, to: NodeId, message: Message) {
        let now = self.now;
        let node = self.node(to);
        let is_news = match (message, &mut node.machine) {
            (Message::Arp(ip, Packet::Probe), _) if node.kernel.contains_key(&ip) => {
                return self.send(to, from, Message::Arp(ip, Packet::Announcement));
            }
            (Message::Arp(ip, Packet::Announcement), Some(machine))
                if node.obstacle != Some(Obstacle::AnnouncerSilent) =>
            {
                machine.record_conflict(
                    ip,
                    [u8::try_from(from).unwrap(); 6],
                    Duration::from_millis(now),
                );
                true
            }
            (Message::Report(report), Some(machine)) => {
                machine.receive(from, report, Duration::from_millis(now))
            }
            _ => false,
        };
        if is_news {
            node.tick_at = now;
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, message: Message) {
        let is_unplugged = |id| self.nodes.get(&id).is_some_and(|node| node.is_unplugged);
        let is_cut = matches!(message, Message::Report(_)) && self.cuts.contains(&(from, to));
        if from != to
            && !is_unplugged(from)
            && !is_unplugged(to)
            && !is_cut
            && self.below(100) >= self.loss_percent
        {
            let at = self.now + self.below(3) * STEP_MS;
            self.in_flight.push((at, from, to, message));
        }
    }

    fn run_node(&mut self, id: NodeId) {
        let now = self.now;
        let timeout_ms = self.timeout_ms;
        let node = self.nodes.get_mut(&id).unwrap();
        node.kernel.retain(|_, expires_at| now < *expires_at);

        let Some(machine) = node.machine.as_mut().filter(|_| !node.is_paused) else {
            return;
        };
        let mut packets = Vec::new();
        if now >= node.tick_at {
            node.tick_at = now + clock::millis(TICK);
            // A new announcer leaves the addresses of the killed one alone.
            let is_stale = |ip: &IpAddr| {
                node.kernel
                    .get(ip)
                    .is_some_and(|until| *until > now + timeout_ms)
            };
            let obstacle = |ip: &IpAddr| {
                node.obstacle
                    .or(is_stale(ip).then_some(Obstacle::Configured))
            };
            let addresses = self.ips.iter().map(|ip| (*ip, obstacle(ip))).collect();
            for (ip, step) in machine.steps() {
                if node.has_long_request {
                    machine.record_long_request(
                        ip,
                        Duration::from_millis(GRACE_MS),
                        Duration::from_millis(now),
                    );
                }
                if step == HandoverStep::Drain && !node.is_busy {
                    machine.record_drained(ip, Duration::from_millis(now));
                }
            }

            machine.set_better_nodes(node.better.clone());
            let before = machine.report().clone();
            packets = machine.tick(
                &Inputs {
                    voters: self.voters.clone(),
                    addresses,
                },
                Duration::from_millis(now),
            );
            if before != *machine.report() {
                node.heartbeat_at = now;
            }

            let held_before = |ip: &IpAddr| {
                before
                    .entries
                    .get(ip)
                    .is_some_and(|entry| entry.role.holds())
            };
            self.takes.extend(
                machine
                    .held_by(id)
                    .filter(|ip| !held_before(ip))
                    .map(|ip| (ip, id)),
            );
            node.kernel.retain(|_, until| *until > now + timeout_ms);
            node.kernel
                .extend(machine.held_by(id).map(|ip| (ip, now + timeout_ms)));
        }

        let report = (now >= node.heartbeat_at).then(|| machine.report().clone());
        if report.is_some() {
            node.heartbeat_at = now + HEARTBEAT_MS;
        }
        for to in 1..=self.nodes.len() as u64 {
            if let Some(report) = &report {
                self.send(id, to, Message::Report(report.clone()));
            }
            for (ip, packet) in &packets {
                self.send(id, to, Message::Arp(*ip, *packet));
            }
        }

        for (ip, packet) in packets {
            match packet {
                Packet::Probe if self.foreign.contains(&ip) => {
                    self.send(FOREIGN, id, Message::Arp(ip, Packet::Announcement))
                }
                Packet::Announcement if !self.nodes[&id].is_unplugged => {
                    self.cache.insert(ip, id);
                }
                _ => {}
            }
        }
    }
}
