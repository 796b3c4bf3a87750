//! Metrics of requests to upstreams, summed over all upstreams.

use std::sync::Arc;

use gateway_core::observe::metrics::{Count, Family};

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
    pub(crate) fn count_connect_failure(&self, error: &ConnectError) {
        let index = ConnectError::REASONS
            .iter()
            .position(|reason| *reason == error.reason());
        if let Some(index) = index {
            self.connect_failures[index].add(1);
        }
    }
}

/// Returns the metrics with the sums of all workers.
pub fn families(workers: &[Arc<ClientCounts>]) -> Vec<Family> {
    let total = |name, help, read: fn(&ClientCounts) -> &Count| {
        Family::total(name, help, Count::sum(workers, read))
    };
    let mut connect_failures = Family::counter(
        "phalanx_upstream_connect_failures_total",
        &["reason"],
        "Connections to targets that could not be opened, by reason.",
    );
    for (index, reason) in ConnectError::REASONS.into_iter().enumerate() {
        connect_failures.add(
            &[reason.as_str()],
            Count::sum(workers, |counts| &counts.connect_failures[index]),
        );
    }

    vec![
        total(
            "phalanx_upstream_failures_total",
            "Attempts at targets that failed.",
            |counts| &counts.failures,
        ),
        total(
            "phalanx_upstream_connections_total",
            "Connections opened to targets.",
            |counts| &counts.connections,
        ),
        connect_failures,
        total(
            "phalanx_interim_responses_total",
            "Interim responses (1xx) of targets that were passed on to clients.",
            |counts| &counts.interims,
        ),
        total(
            "phalanx_retries_total",
            "Attempts after the first attempt of a request.",
            |counts| &counts.retries,
        ),
        total(
            "phalanx_ejections_total",
            "Targets that this node ejected.",
            |counts| &counts.ejections,
        ),
    ]
}
