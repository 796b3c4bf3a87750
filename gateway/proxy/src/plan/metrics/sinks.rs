//! Metrics of sinks.

use std::sync::Arc;

use arc_swap::ArcSwap;
use gateway_core::observe::{
    metrics::{Registry, counter, family, gauge},
    queue::SinkState,
};
use prometheus::proto::MetricType;

use crate::plan::Plan;

const SENT: (&str, &str) = ("phalanx_sink_sent_total", "Spans and log lines that a sink has accepted.");
const DROPPED: (&str, &str) = (
    "phalanx_sink_dropped_total",
    "Spans and log lines that a sink never gets, because it was too slow or refused them.",
);
const FAILURES: (&str, &str) =
    ("phalanx_sink_failures_total", "Requests to a sink that have failed. Most are repeated.");
const DELAY: (&str, &str) =
    ("phalanx_sink_delay_seconds", "The age of the oldest data that a sink has not taken yet.");
const SPOOL: (&str, &str) = ("phalanx_sink_spool_bytes", "The size of the spool of a sink on this node.");
const METRICS: [(&str, &str); 5] = [SENT, DROPPED, FAILURES, DELAY, SPOOL];

/// Registers the counts of the sinks in the current Plan.
pub(super) fn register(registry: &Registry, plan: Arc<ArcSwap<Plan>>) -> Result<(), prometheus::Error> {
    registry.add_all(&METRICS.map(|metric| (metric, &["sink"][..])), move || {
        let plan = plan.load();
        let sinks: Vec<SinkState> = plan.sinks.all.iter().map(|sink| sink.queue.state(&sink.name)).collect();
        let counters = |name, read: fn(&SinkState) -> u64| {
            let metrics = sinks.iter().map(|sink| counter(&[("sink", sink.name.as_str())], read(sink)));
            family(name, MetricType::COUNTER, metrics.collect())
        };
        let gauges = |name, read: fn(&SinkState) -> f64| {
            let metrics = sinks.iter().map(|sink| gauge(&[("sink", sink.name.as_str())], read(sink)));
            family(name, MetricType::GAUGE, metrics.collect())
        };
        vec![
            counters(SENT, |sink| sink.sent),
            counters(DROPPED, |sink| sink.dropped),
            counters(FAILURES, |sink| sink.failures),
            gauges(DELAY, |sink| sink.delay.as_secs_f64()),
            gauges(SPOOL, |sink| sink.spool_bytes as f64),
        ]
    })
}
