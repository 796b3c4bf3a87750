//! Metrics about the exchange of rate limit counters.

use gateway::Registry;
use prometheus::{IntCounter, IntGauge};

pub(super) struct Metrics {
    pub(super) sent: IntCounter,
    pub(super) sent_bytes: IntCounter,
    pub(super) received: IntCounter,
    admitted: IntCounter,
    over: IntCounter,
    nodes: IntGauge,
    isolated: IntGauge,
}

impl Metrics {
    pub(super) fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let counter = |name: &str, help: &str| {
            let counter = IntCounter::new(name, help)?;
            registry.register(Box::new(counter.clone()))?;
            Ok::<_, prometheus::Error>(counter)
        };
        let metrics = Self {
            sent: counter(
                "phalanx_rate_limit_records_sent_total",
                "Rate limit counters sent to other nodes, counted once for each receiver.",
            )?,
            sent_bytes: counter(
                "phalanx_rate_limit_sent_bytes_total",
                "Bytes of rate limit counters sent to other nodes, including IP headers.",
            )?,
            received: counter(
                "phalanx_rate_limit_records_received_total",
                "Rate limit counters received from other nodes.",
            )?,
            admitted: counter(
                "phalanx_rate_limit_admitted_total",
                "Requests that all nodes admitted in finished windows, for keys whose counters \
                 the nodes exchange. Each node reports the sum, so don't add them up.",
            )?,
            over: counter(
                "phalanx_rate_limit_over_total",
                "Requests in `phalanx_rate_limit_admitted_total` that exceeded the limit. Each \
                 node reports the sum, too.",
            )?,
            nodes: IntGauge::new(
                "phalanx_rate_limit_nodes",
                "Reachable nodes that share the rate limits, including this one.",
            )?,
            isolated: IntGauge::new(
                "phalanx_rate_limit_isolated",
                "Whether this node reaches no majority of the voters over UDP: 1 or 0.",
            )?,
        };
        registry.register(Box::new(metrics.nodes.clone()))?;
        registry.register(Box::new(metrics.isolated.clone()))?;
        Ok(metrics)
    }

    /// Sets the totals of finished windows: requests admitted, and how many of them exceeded the
    /// limit.
    pub(super) fn set_totals(&self, admitted: u64, over: u64) {
        self.admitted.inc_by(admitted.saturating_sub(self.admitted.get()));
        self.over.inc_by(over.saturating_sub(self.over.get()));
    }

    pub(super) fn set_reachable(&self, nodes: u32, is_isolated: bool) {
        self.nodes.set(nodes.into());
        self.isolated.set(is_isolated.into());
    }
}
