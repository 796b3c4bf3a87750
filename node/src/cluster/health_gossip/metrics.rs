//! Metrics about the exchange of health check results.

use gateway_proxy::Registry;
use prometheus::{IntCounter, IntGauge};

pub(super) struct Metrics {
    pub(super) sent: IntCounter,
    pub(super) received: IntCounter,
    pub(super) nodes: IntGauge,
}

impl Metrics {
    pub(super) fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let metrics = Self {
            sent: IntCounter::new(
                "phalanx_check_results_sent_total",
                "Results of health checks sent to other nodes, counted once for each receiver.",
            )?,
            received: IntCounter::new(
                "phalanx_check_results_received_total",
                "Results of health checks received from other nodes.",
            )?,
            nodes: IntGauge::new(
                "phalanx_check_nodes",
                "Nodes that share the health checks of targets, including this one.",
            )?,
        };
        registry.register(Box::new(metrics.sent.clone()))?;
        registry.register(Box::new(metrics.received.clone()))?;
        registry.register(Box::new(metrics.nodes.clone()))?;
        metrics.nodes.set(1);
        Ok(metrics)
    }
}
