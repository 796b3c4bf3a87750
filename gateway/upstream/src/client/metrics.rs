//! Metrics of requests to upstreams, summed over all upstreams.

use gateway_core::observe::metrics::{Count, Counts, Workers};
use prometheus::proto::MetricFamily;

use super::connect::ConnectError;

/// The counts of one worker.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct ClientCounts {
    pub(crate) failures: Count,
    pub(crate) connections: Count,
    connect_failures: [Count; ConnectError::REASONS.len()],
    pub(crate) retries: Count,
    pub(crate) interims: Count,
    pub(crate) ejections: Count,
}

impl ClientCounts {
    /// Counts a connection to a target that could not be opened.
    pub(crate) fn connect_failed(&self, why: &ConnectError) {
        if let Some(index) = ConnectError::REASONS.iter().position(|reason| *reason == why.reason()) {
            self.connect_failures[index].add(1);
        }
    }
}

impl Counts for ClientCounts {
    fn families(all: &Workers<Self>) -> Vec<MetricFamily> {
        let connect_failures = ConnectError::REASONS
            .iter()
            .enumerate()
            .map(|(index, reason)| (reason.as_str(), all.sum(|counts| &counts.connect_failures[index])));
        vec![
            all.total("phalanx_upstream_failures_total", "Attempts at targets that failed.", |counts| {
                &counts.failures
            }),
            all.total("phalanx_upstream_connections_total", "Connections opened to targets.", |counts| {
                &counts.connections
            }),
            all.totals(
                ("phalanx_upstream_connect_failures_total", "reason"),
                "Connections to targets that could not be opened, by reason.",
                connect_failures,
            ),
            all.total(
                "phalanx_interim_responses_total",
                "Interim responses (1xx) of targets that were passed on to clients.",
                |counts| &counts.interims,
            ),
            all.total("phalanx_retries_total", "Attempts after the first attempt of a request.", |counts| {
                &counts.retries
            }),
            all.total("phalanx_ejections_total", "Targets that this node ejected.", |counts| {
                &counts.ejections
            }),
        ]
    }
}
