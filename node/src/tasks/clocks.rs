//! Compares the members' clocks. Rate limits, quotas and expiry dates are wrong while they differ.

use std::collections::BTreeSet;

use gateway::Registry;
use model::NodeId;
use prometheus::{GaugeVec, Opts};
use raft::ClockOffsets;
use tokio::sync::watch;

/// The tolerated clock skew, in milliseconds. Most rate limit windows are at least a second long.
pub(crate) const OFFSET_MAX_MS: u64 = 1_000;

/// Registers the clock skew metric.
///
/// # Errors
/// Fails if the registry already has a metric with this name.
pub(crate) fn register_metric(registry: &Registry) -> Result<GaugeVec, prometheus::Error> {
    let opts = Opts::new(
        "phalanx_clock_offset_seconds",
        "How far the clock of another member is ahead of this node's. If clocks differ by \
         more than a second, rate limits let too many requests pass.",
    );
    let gauge = GaugeVec::new(opts, &["node"])?;
    registry.register(Box::new(gauge.clone()))?;
    Ok(gauge)
}

/// Reports differences for as long as this node is a member.
pub(crate) async fn watch(gauge: GaugeVec, mut offsets: watch::Receiver<ClockOffsets>) {
    let mut reported = BTreeSet::new();
    while offsets.changed().await.is_ok() {
        let offsets = offsets.borrow_and_update().clone();
        gauge.reset();
        for (node, ahead_ms) in &offsets {
            #[expect(clippy::cast_precision_loss, reason = "some microseconds in a century")]
            gauge.with_label_values(&[&node.to_string()]).set(*ahead_ms as f64 / 1000.0);
        }
        report(&offsets, &mut reported);
    }
}

/// Logs once when a member's clock drifts, and once when it recovers.
fn report(offsets: &ClockOffsets, reported: &mut BTreeSet<NodeId>) {
    for (node, ahead_ms) in offsets {
        if ahead_ms.unsigned_abs() <= OFFSET_MAX_MS {
            if reported.remove(node) {
                tracing::info!(%node, "the clocks of this node and another member agree again");
            }
        } else if reported.insert(*node) {
            tracing::warn!(
                %node,
                ahead_ms,
                "the clocks of this node and another member differ: rate limits let too many requests pass, and keys \
                 and tokens expire at the wrong time. Synchronize the clocks, for example with NTP"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_differs_is_reported_until_it_is_right() {
        let mut reported = BTreeSet::new();
        let mut after = |ahead_ms| {
            report(&ClockOffsets::from([(NodeId(2), ahead_ms)]), &mut reported);
            !reported.is_empty()
        };
        assert_eq!([0, 900, -3_600_000, 5_000, 40].map(&mut after), [false, false, true, true, false]);
    }
}
