use std::net::SocketAddr;

use super::*;
use crate::cluster::gossip::seal::Boot;

const HEARTBEATS_PER_S: u32 = 4;

/// Nodes that exchange heartbeats in simulated time. The nodes 0 to 2 vote.
struct Network {
    nodes: Vec<(Heartbeats, HashMap<NodeId, Contact>)>,
    now: Instant,
    /// The receivers of each node's last heartbeat.
    receivers: Vec<Vec<NodeId>>,
}

fn index(node: NodeId) -> usize {
    usize::try_from(node.0).unwrap()
}

impl Network {
    /// Returns a network that has settled.
    fn new(size: u64) -> Self {
        let now = Instant::now();
        let node = |id| {
            let mut heartbeats = Heartbeats::new(NodeId(id), now);
            heartbeats.roles.voters = (0..3).map(NodeId).collect();
            (heartbeats, HashMap::new())
        };
        let mut network = Self {
            nodes: (0..size).map(node).collect(),
            now,
            receivers: Vec::new(),
        };
        network.run(15, |_, _| true);
        network
    }

    /// Simulates this many seconds. `is_linked(from, to)` decides whether a heartbeat arrives.
    fn run(&mut self, seconds: u32, is_linked: impl Fn(u64, u64) -> bool) {
        let boot = Boot {
            started_ms: 1,
            nonce: 1,
        };
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let members: Vec<NodeId> = self
            .nodes
            .iter()
            .map(|(heartbeats, _)| heartbeats.me)
            .collect();
        for _ in 0..HEARTBEATS_PER_S * seconds {
            self.now += HEARTBEAT_INTERVAL;
            self.receivers.clear();
            let now = self.now;
            for from in members.iter().copied() {
                let (heartbeats, contacts) = &mut self.nodes[index(from)];
                let (body, receivers) =
                    heartbeats.prepare(members.iter().copied(), contacts, false, now);
                let (heartbeat, _) = Heartbeat::decode(&body).unwrap();
                for to in receivers.iter().filter(|to| is_linked(from.0, to.0)) {
                    let (heartbeats, contacts) = &mut self.nodes[index(*to)];
                    let contact = contacts
                        .entry(from)
                        .or_insert_with(|| Contact::new(boot, address, now));
                    contact.record(boot, address, now);
                    heartbeats.receive(from, &heartbeat, contacts, now, |_, _| ());
                }
                self.receivers.push(receivers);
            }
        }
    }

    /// Returns how many other members a node counts as healthy.
    fn count_healthy(&self, node: usize) -> usize {
        let (_, contacts) = &self.nodes[node];
        contacts
            .values()
            .filter(|contact| contact.health(self.now) == Health::Healthy)
            .count()
    }
}

#[test]
fn a_follower_sends_four_heartbeats_and_reaches_all_members_at_any_size() {
    for size in [5, 25, 50] {
        let network = Network::new(size);
        let others = network.nodes.len() - 1;
        assert!(
            network.receivers[3..]
                .iter()
                .all(|receivers| receivers.len() == 4)
        );
        assert!((0..=others).all(|node| network.count_healthy(node) == others));
    }
}

#[test]
fn followers_miss_a_dead_follower_within_seconds() {
    let mut network = Network::new(25);
    network.run(3, |from, to| from != 9 && to != 9);
    assert_eq!(
        [0, 9, 10].map(|node| network.count_healthy(node)),
        [23, 0, 23]
    );
}

#[test]
fn without_voters_one_follower_becomes_the_hub() {
    let mut network = Network::new(25);
    for _ in 0..10 {
        network.run(1, |from, to| from > 2 && to > 2);
        assert!((3..25).all(|node| network.count_healthy(node) == 21));
    }
    assert!(
        network.receivers[4..]
            .iter()
            .all(|receivers| receivers.len() <= 5)
    );
}

#[test]
fn the_rotation_finds_a_cut_between_two_followers_and_its_end() {
    let mut network = Network::new(10);
    network.run(10, |from, to| ![(5, 6), (6, 5)].contains(&(from, to)));
    assert_eq!([5, 6, 7].map(|node| network.count_healthy(node)), [8, 8, 9]);
    network.run(1, |_, _| true);
    assert_eq!([5, 6].map(|node| network.count_healthy(node)), [9, 9]);
}

#[test]
fn a_stopped_member_gets_no_heartbeats_until_it_is_heard() {
    let mut network = Network::new(10);
    for (heartbeats, _) in &mut network.nodes {
        heartbeats.roles.stopped = vec![NodeId(9)];
    }
    network.run(3, |from, to| from != 9 && to != 9);
    assert!(
        network
            .receivers
            .iter()
            .all(|receivers| !receivers.contains(&NodeId(9)))
    );
    network.run(1, |_, _| true);
    assert!((0..10).all(|node| network.count_healthy(node) == 9));
}

#[test]
fn a_heartbeat_that_is_too_short_is_refused() {
    let bodies: [&[u8]; 3] = [&[], &[IS_HUB], &[IS_HUB, 1, 0]];
    assert!(bodies.iter().all(|body| Heartbeat::decode(body).is_none()));
}
