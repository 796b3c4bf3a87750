//! Divides health checks among nodes that have the same targets, and holds the results that they
//! exchange.
//!
//! Each target is checked by some of the nodes, which are chosen by rendezvous hashing (D. G.
//! Thaler and C. V. Ravishankar, "Using name-based mappings to increase hit rates", 1998). Nodes
//! that know the same members choose alike, and if a node leaves, only its own targets move to
//! others. This module sends nothing: the cluster picks up outgoing results with
//! [`Checks::next_outgoing`] and delivers others with [`Checks::receive`].

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use arc_swap::ArcSwap;
use crossbeam_queue::SegQueue;
use tokio::sync::Notify;

use crate::endpoint::maglev;

/// The maximum number of results waiting in each direction. Further results are dropped; the next
/// check replaces them.
const WAITING_MAX: usize = 16_384;

/// The result of health checks of one target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckResult {
    /// A digest of the target and its health check settings, equal on all nodes with the same
    /// config.
    pub target: u64,
    /// True if the target is healthy, after as many successful checks in a row as its settings
    /// require.
    pub is_healthy: bool,
}

/// The nodes that share health checks.
#[derive(Debug, Default)]
pub(crate) struct CheckingNodes {
    /// The id of this node.
    pub(crate) me: u64,
    /// The ids of the other nodes.
    others: Box<[u64]>,
}

impl CheckingNodes {
    /// True if no other node shares the checks.
    pub(crate) fn is_alone(&self) -> bool {
        self.others.is_empty()
    }

    /// True if this node belongs to the `checkers` nodes that check this target.
    pub(crate) fn is_responsible(&self, target: u64, checkers: u32) -> bool {
        // The nodes with the highest scores check the target, and the node id breaks a tie. The
        // function from `maglev` serves only as a hash that all nodes compute alike.
        let score = |node: u64| maglev::next_choice(target, node);
        let own_score = score(self.me);
        let higher = self
            .others
            .iter()
            .filter(|other| (score(**other), **other) > (own_score, self.me));
        higher.take(checkers as usize).count() < checkers as usize
    }
}

/// Health checks that are shared between nodes.
#[derive(Debug, Default)]
pub struct Checks {
    nodes: ArcSwap<CheckingNodes>,
    outgoing: SegQueue<CheckResult>,
    /// The results of other nodes, each with the id of its node.
    received: SegQueue<(u64, CheckResult)>,
    urgent: Notify,
    is_running: AtomicBool,
}

impl Checks {
    /// Shares checks with these other nodes from now on. `me` is the id of this node.
    pub fn share(&self, me: u64, others: &[u64]) {
        let others = others
            .iter()
            .copied()
            .filter(|other| *other != me)
            .collect();
        self.nodes.store(Arc::new(CheckingNodes { me, others }));
    }

    /// True if this node checks targets, so that other nodes can rely on it.
    pub fn is_running(&self) -> bool {
        self.is_running.load(Relaxed)
    }

    /// Takes the next result that the other nodes should get.
    pub fn next_outgoing(&self) -> Option<CheckResult> {
        self.outgoing.pop()
    }

    /// Waits until there is a result that should be sent at once.
    pub async fn wait_for_urgent(&self) {
        self.urgent.notified().await;
    }

    /// Takes a result from another node.
    pub fn receive(&self, from: u64, result: CheckResult) {
        // If the queue is full, the next check replaces this result.
        if self.received.len() < WAITING_MAX {
            self.received.push((from, result));
        }
    }

    /// Reports this node as checking targets until the returned guard is dropped.
    pub(crate) fn mark_running(self: &Arc<Self>) -> RunningGuard {
        self.is_running.store(true, Relaxed);
        RunningGuard(self.clone())
    }

    pub(crate) fn nodes(&self) -> arc_swap::Guard<Arc<CheckingNodes>> {
        self.nodes.load()
    }

    pub(crate) fn next_received(&self) -> Option<(u64, CheckResult)> {
        self.received.pop()
    }

    /// Queues a result for the other nodes. It is urgent if it differs from the last one.
    pub(crate) fn publish(&self, result: CheckResult, has_changed: bool) {
        // If the queue is full, the next check replaces this result.
        if self.outgoing.len() < WAITING_MAX {
            self.outgoing.push(result);
        }
        if has_changed {
            self.urgent.notify_one();
        }
    }
}

/// While this exists, the node is reported as checking targets.
pub(crate) struct RunningGuard(Arc<Checks>);

impl Drop for RunningGuard {
    fn drop(&mut self) {
        self.0.is_running.store(false, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn full_queues_drop_further_results() {
        let checks = Checks::default();
        let result = CheckResult {
            target: 1,
            is_healthy: true,
        };
        for _ in 0..=WAITING_MAX {
            checks.publish(result, false);
            checks.receive(2, result);
        }
        assert_eq!(checks.outgoing.len(), WAITING_MAX);
        assert_eq!(checks.received.len(), WAITING_MAX);
    }

    fn checkers(nodes: &[u64], target: u64, count: u32) -> Vec<u64> {
        let is_one = |me: u64| {
            let others = nodes.iter().copied().filter(|other| *other != me).collect();
            CheckingNodes { me, others }.is_responsible(target, count)
        };
        nodes.iter().copied().filter(|me| is_one(*me)).collect()
    }

    proptest! {
        #[test]
        fn nodes_agree_and_only_the_targets_of_a_removed_node_move(
            nodes in proptest::collection::btree_set(any::<u64>(), 1..12),
            target: u64,
            count in 1_u32..5,
        ) {
            let nodes: Vec<u64> = nodes.into_iter().collect();
            let checkers_before = checkers(&nodes, target, count);
            prop_assert_eq!(checkers_before.len(), nodes.len().min(count as usize));
            for removed in &nodes {
                let mut remaining = nodes.clone();
                remaining.retain(|node| node != removed);
                let new_checkers = checkers(&remaining, target, count);
                for checker in &checkers_before {
                    prop_assert!(checker == removed || new_checkers.contains(checker));
                }
            }
        }
    }

    #[test]
    fn targets_are_spread_evenly() {
        let nodes = [1, 2, 3, 4];
        let mut counts = [0; 4];
        for target in 0..4_000_u64 {
            for node in checkers(&nodes, target.wrapping_mul(0xD134_2543_DE82_EF95), 2) {
                counts[usize::try_from(node).unwrap() - 1] += 1;
            }
        }
        assert!(
            counts.iter().all(|count| (1_800..2_200).contains(count)),
            "{counts:?}"
        );
    }

    #[test]
    fn a_single_node_checks_all_targets() {
        let alone = CheckingNodes::default();
        assert!(alone.is_alone() && (0..100).all(|target| alone.is_responsible(target, 1)));
    }

    #[test]
    fn results_above_the_limit_are_dropped() {
        let checks = Checks::default();
        for target in 0..WAITING_MAX as u64 + 5 {
            checks.publish(
                CheckResult {
                    target,
                    is_healthy: true,
                },
                false,
            );
            checks.receive(
                1,
                CheckResult {
                    target,
                    is_healthy: true,
                },
            );
        }
        assert_eq!(
            std::iter::from_fn(|| checks.next_outgoing()).count(),
            WAITING_MAX
        );
        assert_eq!(
            std::iter::from_fn(|| checks.next_received()).count(),
            WAITING_MAX
        );
    }
}
