//! Shares the results of health checks with the other members by gossip, so that each target is
//! checked by few nodes.
//!
//! A result is sent once. A node that misses it uses the result of another node, or checks the
//! target itself. The heartbeats of a node say whether it runs checks. When a node has been silent
//! for too long, the others take over its targets.
//!
//! Results are encrypted datagrams on the gossip socket, with nine bytes for each check and node.
//! They are not keys of chitchat, because each result would be a new version of a key, kept in
//! memory for every target on every node.

mod metrics;
#[doc(hidden)]
pub mod wire;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use gateway_proxy::CheckResult;
use model::NodeId;

use self::metrics::Metrics;
use super::counters::Malformed;

/// After this long without a datagram from a node, the others no longer rely on its checks.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// How often results that are not urgent are sent.
const SEND_INTERVAL: Duration = Duration::from_millis(100);
/// After this long without results, the send timer stops, so that an idle node does not wake up for
/// it. New results then go out with the next heartbeat.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// The maximum number of datagrams per [`SEND_INTERVAL`]. Further results wait.
const DATAGRAMS_MAX: usize = 32;

/// Exchanges results of health checks with other nodes. Owned by the task that reads the gossip
/// socket.
pub(crate) struct HealthGossip {
    checks: Arc<gateway_proxy::Checks>,
    /// When each member that runs checks was last heard.
    heard: BTreeMap<NodeId, Instant>,
    /// The nodes that share checks, as last set in the data plane: this node first.
    shared: Vec<u64>,
    metrics: Metrics,
    /// When results may be sent next.
    send_at: Instant,
    /// When the send timer stops, unless there are new results.
    idle_at: Instant,
}

impl HealthGossip {
    /// Exchanges the results of `checks`.
    ///
    /// # Errors
    /// Fails if `registry` already has metrics with these names.
    pub(crate) fn new(
        checks: Arc<gateway_proxy::Checks>,
        registry: &gateway_proxy::Registry,
    ) -> Result<Self, prometheus::Error> {
        let now = Instant::now();
        Ok(Self {
            checks,
            heard: BTreeMap::new(),
            shared: Vec::new(),
            metrics: Metrics::new(registry)?,
            send_at: now,
            idle_at: now,
        })
    }

    /// The health checks of this node.
    pub(crate) fn checks(&self) -> &Arc<gateway_proxy::Checks> {
        &self.checks
    }

    /// Makes the next [`Self::send_due`] send results, because a result is urgent.
    pub(crate) fn make_due(&mut self) {
        self.send_at = Instant::now();
    }

    /// Records that the member `from` is alive and runs checks.
    pub(crate) fn hear(&mut self, from: NodeId, now: Instant) {
        self.heard.insert(from, now);
    }

    /// Merges the results in a datagram from the member `from`.
    ///
    /// # Errors
    /// [`Malformed`] if the body can't be decoded. No result is merged then.
    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        body: &[u8],
        now: Instant,
    ) -> Result<(), Malformed> {
        let results = wire::decode(body).ok_or(Malformed)?;
        self.hear(from, now);
        self.metrics.received.inc_by(results.len() as u64);
        for result in results {
            self.checks.receive(from.0, result);
        }
        Ok(())
    }

    /// Calls `send` with each body that is due and its receivers. Returns when to call this again,
    /// unless [`Self::make_due`] is called earlier, or `None` if the next heartbeat is soon enough.
    pub(crate) fn send_due(
        &mut self,
        me: NodeId,
        members: &BTreeMap<NodeId, Option<SocketAddr>>,
        now: Instant,
        mut send: impl FnMut(&[u8], &[NodeId]),
    ) -> Option<Instant> {
        let is_heard = |heard_at: &Instant| now.saturating_duration_since(*heard_at) < PEER_TIMEOUT;
        self.heard
            .retain(|node, heard_at| members.contains_key(node) && is_heard(heard_at));
        let others: Vec<NodeId> = self
            .heard
            .keys()
            .copied()
            .filter(|node| *node != me)
            .collect();
        self.share_checks(me, &others);

        if now >= self.send_at {
            self.send_at = now + SEND_INTERVAL;
            self.send_results(&others, now, &mut send);
        }
        (now < self.idle_at).then_some(self.send_at)
    }

    /// Divides the health checks among this node and `others`, if these have changed.
    fn share_checks(&mut self, me: NodeId, others: &[NodeId]) {
        let nodes = std::iter::once(&me).chain(others).map(|node| node.0);
        if nodes.clone().eq(self.shared.iter().copied()) {
            return;
        }

        self.shared = nodes.collect();
        self.checks.share(me.0, &self.shared[1..]);
        let count = i64::try_from(self.shared.len()).unwrap_or(i64::MAX);
        self.metrics.nodes.set(count);
    }

    fn send_results(
        &mut self,
        others: &[NodeId],
        now: Instant,
        send: &mut impl FnMut(&[u8], &[NodeId]),
    ) {
        for _ in 0..DATAGRAMS_MAX {
            let next = std::iter::from_fn(|| self.checks.next_outgoing());
            let results: Vec<CheckResult> = next.take(wire::RESULTS_MAX).collect();
            if results.is_empty() {
                break;
            }
            self.idle_at = now + IDLE_AFTER;
            if !others.is_empty() {
                self.metrics
                    .sent
                    .inc_by((others.len() * results.len()) as u64);
                send(&wire::encode(&results), others);
            }
        }
    }
}

#[cfg(test)]
mod tests;
