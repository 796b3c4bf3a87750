//! Metrics of sinks.

use gateway_core::observe::metrics::gauge;

use super::Family;
use crate::compiled::CompiledConfig;

pub(super) fn collect(compiled: &CompiledConfig) -> Vec<Family> {
    let by_sink = &["sink"];
    let mut sent = Family::counter(
        "phalanx_sink_sent_total",
        by_sink,
        "Spans and log lines that a sink has accepted.",
    );
    let mut dropped = Family::counter(
        "phalanx_sink_dropped_total",
        by_sink,
        "Spans and log lines that a sink never gets, because it was too slow or refused them.",
    );
    let mut failures = Family::counter(
        "phalanx_sink_failures_total",
        by_sink,
        "Requests to a sink that have failed. Most are repeated.",
    );
    let mut delay = Family::gauge(
        "phalanx_sink_delay_seconds",
        by_sink,
        "The age of the oldest data that a sink has not taken yet.",
    );
    let mut spool = Family::gauge(
        "phalanx_sink_spool_bytes",
        by_sink,
        "The size of the spool of a sink on this node.",
    );

    for sink in &*compiled.sinks.queued {
        let name = &[sink.name.as_str()];
        let state = sink.queue.state(&sink.name);
        sent.add(name, state.sent);
        dropped.add(name, state.dropped);
        failures.add(name, state.failures);
        delay.push(name, gauge(&[], state.delay.as_secs_f64()));
        spool.add(name, state.spool_bytes);
    }
    vec![sent, dropped, failures, delay, spool]
}
