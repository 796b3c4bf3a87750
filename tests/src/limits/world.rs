//! The simulated nodes, their network and faults, and the central limiter.

use std::{
    collections::{BTreeMap, VecDeque},
    num::NonZeroU64,
    ops::Range,
    sync::Arc,
};

use limits::{Decision, Limiter, Pusher, Record, Rule, Settings};

use super::{
    measure::Windows,
    scenario::{Arrival, Scenario},
};
use crate::rng::Rng;

/// The start of a run in microseconds since the Unix epoch. All windows begin there.
pub(super) const START_US: u64 = 20_000 * 86_400_000_000;
/// The digest of the only key.
pub(super) const KEY: NonZeroU64 = NonZeroU64::new(0x5EED_0FAC_ADE5).unwrap();

/// The properties of the network between nodes, and of their clocks.
#[derive(Debug, Clone)]
pub struct Net {
    /// The delay of a datagram, in microseconds.
    pub delay_us: Range<u64>,
    /// How long the sending thread takes to wake up, in microseconds.
    pub wake_us: Range<u64>,
    /// Lost datagrams, in percent.
    pub loss: u64,
    /// The maximum clock skew, in microseconds.
    pub skew_us: u64,
}

impl Default for Net {
    fn default() -> Self {
        Self { delay_us: 300..1_500, wake_us: 20..300, loss: 1, skew_us: 2_000 }
    }
}

/// A fault of the nodes or their network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// Isolates this many nodes, starting with the first.
    Isolate(usize),
    /// All nodes notice which nodes they reach.
    Detect,
    /// Reconnects all nodes.
    Heal,
    /// Restarts this node with empty memory. It learns the counts of long windows from the others.
    Restart(usize),
    /// Moves the time of this node forward by this many microseconds.
    SetClock(usize, i64),
}

struct Node {
    limiter: Arc<Limiter>,
    pusher: Pusher,
    /// The time of its clock at the beginning of the run.
    start_us: u64,
    /// When to poll the node next.
    poll_at_us: Option<u64>,
    /// The peer number under which other nodes know it. It changes with each restart.
    peer: usize,
    /// Nodes reach each other if they are in the same group.
    group: usize,
    /// Its counts before the last step of its time, which it restores after the next one.
    before_last_step: Vec<Record>,
}

enum Event {
    Poll(usize),
    Deliver { to: usize, peer: usize, record: Record },
    Fault(Fault),
}

/// A sliding log for all requests. It shares no code with the limiter under test.
struct ReferenceLimiter {
    rule: Rule,
    window: u64,
    /// The times of the requests that still count.
    times_us: VecDeque<u64>,
    /// The times of the requests that the cluster has admitted in this window.
    cluster_times_us: VecDeque<u64>,
}

impl ReferenceLimiter {
    /// Decides about a request, about which the cluster has decided too.
    ///
    /// A log repeats each difference in all later windows. So for a large limit, each window starts
    /// from the requests that the cluster has admitted, and a difference counts once.
    fn admits(&mut self, mut at_us: u64, cluster_admits: bool) -> bool {
        let window_us = u64::from(self.rule.window_ms()) * 1_000;
        if !self.rule.is_small() {
            if self.window != at_us / window_us {
                self.window = at_us / window_us;
                self.times_us = std::mem::take(&mut self.cluster_times_us);
            }
            // A request counts from the start of its thirtieth of the window.
            at_us = (at_us * 30 / window_us * window_us).div_ceil(30);
            self.cluster_times_us.extend(cluster_admits.then_some(at_us));
        }
        let expired = self.times_us.partition_point(|time_us| time_us + window_us <= at_us);
        self.times_us.drain(..expired);
        let fits = self.times_us.len() < self.rule.limit() as usize;
        self.times_us.extend(fits.then_some(at_us));
        fits
    }
}

/// The simulated cluster, and the central limiter.
pub struct World {
    nodes: Vec<Node>,
    central: ReferenceLimiter,
    rule: Rule,
    net: Net,
    rng: Rng,
    /// Events by time and sequence number.
    events: BTreeMap<(u64, u64), Event>,
    number: u64,
    /// The time of the last request.
    last_us: Option<u64>,
    /// The number of records sent.
    pub sent: u64,
    /// The admitted requests.
    pub windows: Windows,
}

/// Creates the limiter of a node in a cluster of this size. Each node restarts at most once.
fn limiter(nodes: usize, seed: u64) -> (Arc<Limiter>, Pusher) {
    Limiter::new(Settings { keys: 64, shared_keys: 16, peers: 2 * nodes, seed })
}

fn count(nodes: usize) -> u32 {
    u32::try_from(nodes).unwrap_or(u32::MAX)
}

impl World {
    fn new(nodes: usize, rule: Rule, windows: u64, net: Net, seed: u64) -> Self {
        let mut rng = Rng::new(seed, 1);
        let skews = 2 * net.skew_us + 1;
        let node = |number: usize| {
            let (limiter, pusher) = limiter(nodes, seed * 1_000 + number as u64);
            limiter.set_nodes(count(nodes), false);
            let start_us = START_US + rng.below(skews) - net.skew_us;
            Node {
                limiter,
                pusher,
                start_us,
                poll_at_us: None,
                peer: number,
                group: 0,
                before_last_step: Vec::new(),
            }
        };
        let nodes: Vec<Node> = (0..nodes).map(node).collect();
        let central = ReferenceLimiter {
            rule,
            window: 0,
            times_us: VecDeque::new(),
            cluster_times_us: VecDeque::new(),
        };
        Self {
            nodes,
            central,
            rule,
            net,
            rng,
            events: BTreeMap::new(),
            number: 0,
            last_us: None,
            sent: 0,
            windows: Windows::new(windows),
        }
    }

    fn schedule(&mut self, at_us: u64, event: Event) {
        self.number += 1;
        self.events.insert((at_us, self.number), event);
    }

    /// Processes all events before this time.
    fn run_until(&mut self, end_us: u64) {
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 < end_us) {
            let ((at_us, _), event) = next.remove_entry();
            match event {
                Event::Poll(node) if self.nodes[node].poll_at_us == Some(at_us) => self.poll(node, at_us),
                // The node has been polled since.
                Event::Poll(_) => {}
                Event::Deliver { to, peer, record } => {
                    let node = &mut self.nodes[to];
                    node.pusher.receive(peer, &record, node.start_us + at_us);
                    self.poll(to, at_us);
                }
                Event::Fault(fault) => self.apply(&fault, at_us),
            }
        }
    }

    fn apply(&mut self, fault: &Fault, at_us: u64) {
        let all = self.nodes.len();
        match fault {
            Fault::Isolate(nodes) => {
                (1..).zip(&mut self.nodes).take(*nodes).for_each(|(group, node)| node.group = group);
            }
            Fault::Heal => self.nodes.iter_mut().for_each(|node| node.group = 0),
            Fault::Detect => {
                for node in &self.nodes {
                    let reached = self.nodes.iter().filter(|other| other.group == node.group).count();
                    node.limiter.set_nodes(count(reached), reached <= all / 2);
                }
            }
            Fault::Restart(place) => {
                let node = &mut self.nodes[*place];
                (node.limiter, node.pusher) = limiter(all, node.peer as u64);
                node.limiter.set_nodes(count(all), false);
                node.peer += all;
                let new = node.peer;
                self.nodes.iter_mut().for_each(|other| other.pusher.replace_peer(new - all, new));
                self.catch_up(*place, at_us);
                self.poll(*place, at_us);
            }
            Fault::SetClock(place, forward_us) => {
                let node = &mut self.nodes[*place];
                let counts =
                    node.limiter.long_windows(node.start_us + at_us).map(|known| known.own).collect();
                node.start_us = node.start_us.saturating_add_signed(*forward_us);
                for record in std::mem::replace(&mut node.before_last_step, counts) {
                    node.pusher.restore(&record, node.start_us + at_us);
                }
                self.poll(*place, at_us);
            }
        }
    }

    /// Gives a node what the nodes that it reaches know about long windows.
    fn catch_up(&mut self, place: usize, at_us: u64) {
        let mut heard = Vec::new();
        for other in self.nodes.iter().filter(|other| other.group == self.nodes[place].group) {
            for known in other.limiter.long_windows(other.start_us + at_us) {
                heard.push((other.peer, known.own));
                heard.extend(known.peers.into_iter().flatten());
            }
        }
        let node = &mut self.nodes[place];
        for (peer, record) in heard {
            match peer == node.peer {
                true => node.pusher.restore(&record, node.start_us + at_us),
                false => node.pusher.receive(peer, &record, node.start_us + at_us),
            }
        }
    }

    fn poll(&mut self, number: usize, now_us: u64) {
        let node = &mut self.nodes[number];
        let mut records = Vec::new();
        let next = node.pusher.poll(node.start_us + now_us, |record| records.push(record));
        node.poll_at_us = next.map(|at_us| at_us.saturating_sub(node.start_us).max(now_us + 1));
        let (peer, group, poll_at_us) = (node.peer, node.group, node.poll_at_us);
        if let Some(at_us) = poll_at_us {
            self.schedule(at_us, Event::Poll(number));
        }
        for record in records {
            for to in (0..self.nodes.len()).filter(|to| *to != number) {
                self.sent += 1;
                let Range { start, end } = self.net.delay_us;
                let delay_us = start + self.rng.below(end - start);
                if !self.rng.percent(self.net.loss) && self.nodes[to].group == group {
                    self.schedule(now_us + delay_us, Event::Deliver { to, peer, record });
                }
            }
        }
    }

    fn arrive(&mut self, arrival: Arrival) {
        self.run_until(arrival.at_us);
        let window_us = u64::from(self.rule.window_ms()) * 1_000;
        let window = usize::try_from(arrival.at_us / window_us).unwrap_or_default();
        let is_cold = self.last_us.is_none_or(|last_us| arrival.at_us - last_us >= window_us / 2);
        self.windows.cold[window] |= is_cold;
        self.last_us = Some(arrival.at_us);
        let node = &self.nodes[arrival.node];
        let mut is_due = false;
        let decision = node.limiter.acquire(KEY, self.rule, 1, node.start_us + arrival.at_us, &mut is_due);
        let is_admitted = matches!(decision, Decision::Admit { .. });
        self.windows.cluster[window] += u64::from(is_admitted);
        self.windows.central[window] += u64::from(self.central.admits(arrival.at_us, is_admitted));
        if is_due {
            self.wake(arrival.node, arrival.at_us);
        }
    }

    /// Polls this node soon, unless it will be polled earlier anyway.
    fn wake(&mut self, number: usize, now_us: u64) {
        let Range { start, end } = self.net.wake_us;
        let at_us = now_us + start + self.rng.below(end - start);
        let node = &mut self.nodes[number];
        if node.poll_at_us.is_none_or(|planned_us| planned_us > at_us) {
            node.poll_at_us = Some(at_us);
            self.schedule(at_us, Event::Poll(number));
        }
    }
}

/// Simulates a scenario. `faults` have their times in microseconds since the beginning.
pub fn run(
    scenario: Scenario,
    nodes: usize,
    rule: Rule,
    windows: u64,
    net: Net,
    faults: Vec<(u64, Fault)>,
    seed: u64,
) -> World {
    let mut world = World::new(nodes, rule, windows, net, seed);
    faults.into_iter().for_each(|(at_us, fault)| world.schedule(at_us, Event::Fault(fault)));
    let window_us = u64::from(rule.window_ms()) * 1_000;
    for arrival in scenario.arrivals(rule.limit(), window_us, windows, nodes, &mut Rng::new(seed, 2)) {
        world.arrive(arrival);
    }
    world
}
