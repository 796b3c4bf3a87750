//! Tests the cost and the accuracy of limits in clusters with many nodes.

use std::{num::NonZeroU64, sync::Arc};

use limits::{Decision, Limiter, Pusher, Rule, Settings};

const NOW_US: u64 = 20_000 * 86_400_000_000;
const KEY: NonZeroU64 = NonZeroU64::new(77).unwrap();

/// Nodes whose records arrive at once, with a limit of 100 per minute.
struct Cluster {
    nodes: Vec<(Arc<Limiter>, Pusher)>,
    /// The number of records, each of which goes to all other nodes.
    pushed: usize,
}

impl Cluster {
    fn new(nodes: u32) -> Self {
        let node = |number: u32| {
            let settings = Settings { keys: 64, shared_keys: 4, peers: nodes as usize, seed: number.into() };
            let (limiter, pusher) = Limiter::new(settings);
            limiter.set_nodes(nodes, false);
            (limiter, pusher)
        };
        Self { nodes: (0..nodes).map(node).collect(), pushed: 0 }
    }

    /// Sends a request to a node, and exchanges the records. Returns true if it was admitted.
    fn request(&mut self, node: usize, now_us: u64) -> bool {
        let rule = Rule::new(100, 60_000).expect("the rule is valid");
        let decision = self.nodes[node % self.nodes.len()].0.acquire(KEY, rule, 1, now_us, &mut false);
        self.exchange(now_us);
        matches!(decision, Decision::Admit { .. })
    }

    fn exchange(&mut self, now_us: u64) {
        for from in 0..self.nodes.len() {
            let mut records = Vec::new();
            self.nodes[from].1.poll(now_us, |record| records.push(record));
            self.pushed += records.len();
            for (_, (_, pusher)) in self.nodes.iter_mut().enumerate().filter(|(to, _)| *to != from) {
                records.iter().for_each(|record| pusher.receive(from, record, now_us));
            }
        }
    }
}

#[test]
fn a_key_far_below_its_limit_is_pushed_for_every_second_request_of_a_node_and_never_resent() {
    let mut cluster = Cluster::new(25);
    for (second, node) in (0..).zip([0, 1, 2, 3, 4, 0]) {
        assert!(cluster.request(node, NOW_US + second * 1_000_000));
    }
    (6..50).for_each(|second| cluster.exchange(NOW_US + second * 1_000_000));
    assert_eq!(cluster.pushed, 1);
}

#[test]
fn requests_at_all_nodes_of_a_large_cluster_keep_to_the_limit() {
    for nodes in [25, 256] {
        let mut cluster = Cluster::new(nodes);
        let admitted =
            (0..150).filter(|number| cluster.request(*number, NOW_US + *number as u64 * 1_500)).count();
        assert!((95..=105).contains(&admitted), "{nodes} nodes: {admitted}");
    }
}
