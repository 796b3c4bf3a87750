//! The counts that outlive a process: snapshots, and quotas in the Raft store. This follows
//! node/src/tasks/catch_up.rs and node/src/tasks/quotas.rs.

use std::time::Duration;

use limits::{Lag, Limiter, NodeBoot, Reader, Snapshot, Timestamp};

use super::{Cluster, Event};

/// The time until a peer's snapshot is taken and merged.
const FETCH_DELAY: Duration = Duration::from_millis(50);
/// The time between two reports of a node to the Raft store.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Merges the snapshot of the boot `from` into the limiter of the boot `me`.
pub(super) fn restore(
    limiter: &Limiter,
    me: NodeBoot,
    from: NodeBoot,
    snapshot: &Snapshot,
    now: Timestamp,
) {
    for (&owner, part) in &snapshot.parts {
        let owner = if owner == NodeBoot::LOCAL {
            from
        } else {
            owner
        };
        limiter
            .restore(owner, me, part, now)
            .expect("the snapshot is intact");
    }
    for debt in &snapshot.debts {
        limiter.restore_debt(*debt, now);
    }
    for (key, name) in &snapshot.names {
        limiter.set_name(*key, name.clone());
    }
}

impl Cluster {
    /// Saves the counts of a node that stops.
    pub(super) fn save(&mut self, node: usize) {
        self.report(node);
        let Some(gateway) = self.gateway(node) else {
            return;
        };
        gateway.limiter.flush();
        let file = gateway
            .limiter
            .snapshot(Reader::Successor, 0, usize::MAX, self.clock(node));
        self.machines[node].file = Some((gateway.boot, file));
        self.poll(node);
    }

    pub(super) fn schedule_catch_up(&mut self, node: usize) {
        self.timeline
            .schedule(self.now + FETCH_DELAY, Event::CatchUp(node));
    }

    pub(super) fn schedule_fetch(&mut self, node: usize, lag: Lag) {
        let is_peer = |peer: &usize| self.machines[*peer].node == lag.boot().node;
        let peer = self.indexes().find(is_peer).expect("the peer is a member");
        self.timeline
            .schedule(self.now + FETCH_DELAY, Event::Fetch { node, peer });
    }

    /// Asks all peers for their counts.
    pub(super) fn catch_up(&mut self, node: usize) {
        for peer in self.indexes().filter(|peer| *peer != node) {
            self.fetch(node, peer);
        }
        self.follow_store(node);
        self.poll(node);
    }

    /// Gives a node the snapshot of a connected peer, without the counts of other connected peers.
    pub(super) fn fetch(&mut self, node: usize, peer: usize) {
        let Some((asking, answering)) = self.gateway(node).zip(self.gateway(peer)) else {
            return;
        };
        if !self.are_connected(node, peer) {
            return;
        }

        let mut skipped = Vec::new();
        for other in self.indexes() {
            if other != node && other != peer && self.are_connected(node, other) {
                skipped.push(self.machines[other].node);
            }
        }
        let reader = Reader::Peer(&skipped);
        let snapshot = answering
            .limiter
            .snapshot(reader, 0, usize::MAX, self.clock(peer));
        let clock = self.clock(node);
        restore(
            &asking.limiter,
            asking.boot,
            answering.boot,
            &snapshot,
            clock,
        );
        self.wake_if_asked(peer);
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
        let is_silent = |boot| gateway.heard.values().all(|heard| heard.boot != boot);
        let mut report = gateway.limiter.unstored_usage(is_silent, self.clock(node));
        report.retain(|key| {
            !key.usage.counts.is_empty() && (key.name.is_some() || self.store.has(key.key))
        });
        if report.is_empty() || !self.has_majority(node) {
            return;
        }

        self.store.commit(gateway.boot, report);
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
            self.store.install(&gateway.limiter, gateway.boot);
        }
    }

    fn has_majority(&self, node: usize) -> bool {
        let connected = self
            .indexes()
            .filter(|other| self.are_connected(node, *other));
        connected.count() > self.setup.nodes / 2
    }
}
