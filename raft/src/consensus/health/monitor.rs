//! The task that probes the disk, exchanges reports, and gives up the leadership of a node whose
//! disk holds up the cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::{Discriminant, discriminant},
    time::Duration,
};

use cluster_proto::raft::ProbeDetail;
use futures::{StreamExt, stream::FuturesUnordered};
use model::NodeId;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, MissedTickBehavior, timeout};

use super::{
    Assessment, Fault, REPORT_LIFETIME, SLOW_AFTER, backlog::Position, report::Report,
    rollback::Rollbacks,
};
use crate::{
    consensus::{Consensus, Role},
    state::types::LogId,
};

/// The time between two checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// An idle disk is probed this often, so that a fault shows before the next change needs the disk.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// A leader steps down if its disk is this many times slower than the disks of a majority.
const SLOWER_FACTOR: u32 = 4;

struct Monitor<'a> {
    consensus: &'a Consensus,
    /// The position at the last check.
    position: Position,
    /// The kind of the fault at the last check.
    fault: Option<Discriminant<Fault>>,
    /// Since when this node has been a leader with a slow or failed disk.
    slow_since: Option<Instant>,
    /// The last term in which this node has stepped down.
    stepped_down_term: Option<u64>,
    /// On the leader: the members that have lost log entries which they had acknowledged.
    rollbacks: Rollbacks,
}

/// Checks this node's health every second.
pub(crate) async fn run(consensus: Consensus) {
    let monitor = Monitor {
        consensus: &consensus,
        position: Position::default(),
        fault: None,
        slow_since: None,
        stepped_down_term: None,
        rollbacks: Rollbacks::default(),
    };
    Box::pin(monitor.run()).await;
}

impl Monitor<'_> {
    async fn run(mut self) {
        let mut ticks = tokio::time::interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut metrics = self.consensus.inner.raft.metrics();
        // One call to each member at a time. A silent member does not delay the others.
        let mut calls = FuturesUnordered::new();
        let mut in_flight = BTreeSet::new();
        let mut nodes_to_call: Vec<NodeId> = Vec::new();
        loop {
            for node in nodes_to_call {
                if in_flight.insert(node) {
                    let lost = self.rollbacks.lost.get(&node).copied();
                    calls.push(exchange_reports(self.consensus, node, lost));
                }
            }
            nodes_to_call = tokio::select! {
                biased;
                _ = ticks.tick() => self.check(),
                Some((node, recovered)) = calls.next() => {
                    in_flight.remove(&node);
                    // Another rollback may have been found during the call, and must be kept.
                    if self.rollbacks.lost.get(&node).copied() == recovered {
                        self.rollbacks.lost.remove(&node);
                    }
                    self.step_down_if_slowest().await;
                    Vec::new()
                }
                Ok(()) = WatchReceiver::changed(&mut metrics) => self.find_rollbacks(),
            };
        }
    }

    /// Checks this node. Returns the members with which it must exchange reports.
    fn check(&mut self) -> Vec<NodeId> {
        let consensus = self.consensus;
        consensus.inner.health.probe_if_idle(PROBE_INTERVAL);
        consensus.end_abstention();

        let status = consensus.status();
        let Assessment {
            position,
            fault,
            is_lagging,
            ..
        } = consensus.assess();
        let has_fault_changed = self.record_fault(fault.as_ref());

        let is_slow = status.role == Role::Leader
            && (fault.is_some() || consensus.disk_delay() >= SLOW_AFTER);
        if !is_slow {
            self.slow_since = None;
        } else if self.slow_since.is_none() {
            self.slow_since = Some(Instant::now());
        }

        let before = std::mem::replace(&mut self.position, position);
        // Stuck: work that was already pending at the previous check is still not done.
        let is_stuck = position.applied < before.committed || position.installed < before.revision;
        let may_lag = is_lagging || !status.quorum || is_stuck;
        let must_announce = fault.is_some() || has_fault_changed;
        let needs_exchange = must_announce || is_slow || may_lag;
        if !needs_exchange || consensus.was_removed_itself() {
            // Members that were rolled back must still be notified.
            return self.rollbacks.lost.keys().copied().collect();
        }

        let mut members = status.voters;
        // Include the learners: every member displays faults, and without a quorum a learner may be
        // the only reachable member with the newer config.
        if must_announce || (is_lagging && !status.quorum) {
            let cluster = consensus.cluster().borrow().clone();
            let learners = status.learners.into_iter();
            members.extend(learners.filter(|id| !cluster.is_stopped(*id)));
        }
        members.retain(|node| *node != consensus.identity().node_id);
        members
    }

    /// Stores the kind of the current fault. If the kind has changed, logs that and returns true.
    fn record_fault(&mut self, fault: Option<&Fault>) -> bool {
        let kind = fault.map(discriminant);
        if kind == self.fault {
            return false;
        }

        self.fault = kind;
        match fault {
            Some(fault @ Fault::Behind) => tracing::warn!(%fault, "this node is behind"),
            Some(fault) => tracing::error!(%fault, "this node can't store changes"),
            None => tracing::info!("this node is healthy again"),
        }
        true
    }

    /// On the leader: returns the members that have just turned out to be rolled back.
    fn find_rollbacks(&mut self) -> Vec<NodeId> {
        let rolled_back = {
            let metrics = self.consensus.inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            // Only a leader has replication metrics.
            let no_followers = BTreeMap::new();
            let replication = metrics.replication.as_ref().unwrap_or(&no_followers);
            self.rollbacks.observe(metrics.current_term, replication)
        };
        for node in &rolled_back {
            tracing::warn!(
                %node,
                "a member has lost log entries that it had acknowledged: its data directory was \
                 rolled back. It receives them again"
            );
        }
        rolled_back
    }

    /// Transfers the leadership if a majority without this node has much faster disks. If all disks
    /// are slow, another leader would not help.
    async fn step_down_if_slowest(&mut self) {
        let Some(slow_since) = self.slow_since else {
            return;
        };
        let consensus = self.consensus;
        let status = consensus.status();
        let disk = consensus.inner.health.disk.state();
        let delay = if disk.failure.is_some() {
            // A failed disk counts as slower than any other.
            Duration::MAX
        } else {
            disk.delay
        };
        let has_stepped_down = self.stepped_down_term == Some(status.term);
        if status.role != Role::Leader || delay < SLOW_AFTER || has_stepped_down {
            return;
        }

        // The first report makes a member probe its disk. Only later ones show the result.
        let shows_fast_disk = |report: &Report| {
            report.at >= slow_since + INTERVAL
                && report.fault.is_none()
                && report.disk_delay < delay / SLOWER_FACTOR
        };
        let reports = consensus.inner.health.lock().reports.clone();
        let is_fast = |node: NodeId| reports.get(&node).is_some_and(shows_fast_disk);
        if !status.has_majority(is_fast) {
            return;
        }

        let candidates = status
            .voters
            .iter()
            .copied()
            .filter(|voter| is_fast(*voter));
        let Some(to) = choose_newest_log(consensus, candidates) else {
            return;
        };

        self.stepped_down_term = Some(status.term);
        tracing::warn!(
            %to,
            operation = %disk.operation,
            delay = ?disk.delay,
            "the disk of this node is much slower than those of the other voters: it gives up the \
             leadership"
        );

        // This also ends the heartbeats, so an election follows even if the transfer fails. If
        // Raft's task hangs, it sends no heartbeats anyway.
        let _ = timeout(
            INTERVAL,
            consensus.inner.raft.trigger().transfer_leader(to.0),
        )
        .await;
    }
}

/// Returns the candidate to which this leader has replicated the most.
fn choose_newest_log(
    consensus: &Consensus,
    candidates: impl Iterator<Item = NodeId>,
) -> Option<NodeId> {
    let metrics = consensus.inner.raft.metrics();
    let matched = metrics
        .borrow_watched()
        .replication
        .clone()
        .unwrap_or_default();
    candidates.max_by_key(|voter| matched.get(&voter.0).copied())
}

/// Exchanges reports with a member. `lost` is the log entry that the member has lost in a rollback,
/// if any. Returns the member's id, and `lost` if the member has recovered.
async fn exchange_reports(
    consensus: &Consensus,
    node: NodeId,
    lost: Option<LogId>,
) -> (NodeId, Option<LogId>) {
    let probing = consensus.probe(node, ProbeDetail::None, lost);
    let Ok(Ok(reply)) = timeout(REPORT_LIFETIME, probing).await else {
        return (node, None);
    };

    let is_healthy = reply.health.is_some_and(|health| health.fault.is_none());
    let recovered = if is_healthy { lost } else { None };
    (node, recovered)
}
