//! The counts that outlive a process: snapshots of long windows, and quotas in the Raft store. This
//! follows node/src/tasks/windows.rs and node/src/tasks/quotas.rs.

use std::time::Duration;

use limits::Node;

use super::{Cluster, Event};

/// When a node asks its peers for their counts, after a start or a step of its clock.
const CATCH_UP_DELAYS: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(3)];
/// The time between two reports of a node to the Raft store.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

impl Cluster {
    /// Saves the counts of a node that stops.
    pub(super) fn save(&mut self, node: usize) {
        self.report(node);
        let Some(gateway) = self.gateway(node) else {
            return;
        };
        let file = gateway
            .limiter
            .snapshot(Node::LOCAL, usize::MAX, self.clock(node));
        self.machines[node].file = Some(file);
    }

    pub(super) fn schedule_catch_up(&mut self, node: usize) {
        for delay in CATCH_UP_DELAYS {
            self.timeline
                .schedule(self.now + delay, Event::CatchUp(node));
        }
    }

    /// Asks all connected peers for their counts.
    pub(super) fn catch_up(&mut self, node: usize) {
        for peer in self.indexes() {
            if peer != node && self.are_connected(node, peer) {
                self.learn_from(node, peer);
            }
        }
        self.follow_store(node);
        self.poll(node);
    }

    /// Gives a node the counts that a peer has of itself, of this node, and of silent nodes.
    fn learn_from(&self, node: usize, peer: usize) {
        let Some(asking) = self.gateway(node) else {
            return;
        };
        let Some(answering) = self.gateway(peer) else {
            return;
        };

        for owner in self.indexes() {
            if owner != node && answering.heard.contains_key(&owner) {
                continue;
            }
            let owner_for = |viewer| {
                if owner == viewer {
                    Node::LOCAL
                } else {
                    self.machines[owner].node
                }
            };
            let snapshot =
                answering
                    .limiter
                    .snapshot(owner_for(peer), usize::MAX, self.clock(peer));
            let restored = asking
                .limiter
                .restore(owner_for(node), &snapshot, self.clock(node));
            restored.expect("the snapshot is intact");
        }
    }

    pub(super) fn schedule_first_report(&mut self, node: usize) {
        let at = self.rng.duration(Duration::ZERO..REPORT_INTERVAL);
        self.timeline.schedule(at, Event::Report(node));
    }

    pub(super) fn report_periodically(&mut self, node: usize) {
        self.follow_store(node);
        self.report(node);
        self.timeline
            .schedule(self.now + REPORT_INTERVAL, Event::Report(node));
    }

    /// Commits the unstored counts of a node and of its silent peers, if it reaches a majority.
    fn report(&mut self, node: usize) {
        let Some(gateway) = self.gateway(node) else {
            return;
        };
        let is_silent = |process| gateway.heard.values().all(|heard| heard.process != process);
        let report = gateway
            .limiter
            .unstored_usage(usize::MAX, is_silent, self.clock(node));
        if report.is_empty() || !self.has_majority(node) {
            return;
        }

        self.store.commit(gateway.process, report);
        for follower in self.indexes() {
            self.follow_store(follower);
        }
    }

    /// Gives a node the latest version of the store, if it reaches a majority.
    fn follow_store(&mut self, node: usize) {
        if self.machines[node].store.version == self.store.version || !self.has_majority(node) {
            return;
        }
        self.machines[node].store = self.store.clone();
        if let Some(gateway) = self.gateway(node) {
            self.store.install(&gateway.limiter, gateway.process);
        }
    }

    fn has_majority(&self, node: usize) -> bool {
        let connected = self
            .indexes()
            .filter(|other| self.are_connected(node, *other));
        connected.count() > self.setup.nodes / 2
    }
}
