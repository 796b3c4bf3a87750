//! Metrics about the exchange of rate limit counters.

use gateway_proxy::Registry;
use limits::{Datagram, Limiter, Totals};
use prometheus::{IntCounter, IntGauge};

use crate::cluster::gossip::seal::ADDED_BYTES;

/// The size of the IPv4 and UDP headers.
const IP_HEADER_BYTES: usize = 20 + 8;
/// The bytes that a datagram has on the wire in addition to its body.
const DATAGRAM_OVERHEAD_BYTES: usize = IP_HEADER_BYTES + ADDED_BYTES;

pub(super) struct Metrics {
    sent: IntCounter,
    sent_bytes: IntCounter,
    received: IntCounter,
    admitted: IntCounter,
    over: IntCounter,
    evicted: IntCounter,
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
                "Requests under rate limits and quotas that the nodes have reported to each other. \
                 Each node reports the sum, so don't add them up.",
            )?,
            over: counter(
                "phalanx_rate_limit_over_total",
                "Requests in `phalanx_rate_limit_admitted_total` that exceeded the limit. Each \
                 node reports the sum, too.",
            )?,
            evicted: counter(
                "phalanx_rate_limit_evicted_keys_total",
                "Keys that this node has forgotten, because it had more than `rate_limit_keys`. \
                 Their clients may get more than their limit.",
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

    /// Counts a datagram that was sent to this many nodes.
    pub(super) fn count_sent(&self, datagram: &Datagram, receivers: usize) {
        self.sent.inc_by((receivers * datagram.records) as u64);
        self.sent_bytes
            .inc_by((receivers * (datagram.body.len() + DATAGRAM_OVERHEAD_BYTES)) as u64);
    }

    /// Copies the state of the limiter, and the statistics of its pusher.
    pub(super) fn update(&self, limiter: &Limiter, totals: Totals) {
        self.nodes.set(limiter.nodes().into());
        self.isolated.set(limiter.is_isolated().into());

        let counters = [
            (&self.received, totals.received),
            (&self.admitted, totals.admitted),
            (&self.over, totals.excess),
            (&self.evicted, limiter.evictions().keys),
        ];
        for (counter, total) in counters {
            // A Prometheus counter can't be set, so add the difference.
            counter.inc_by(total.saturating_sub(counter.get()));
        }
    }
}
