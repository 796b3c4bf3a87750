//! The metrics of a run, and their limits.

use std::collections::BTreeMap;

/// A metric. The columns of the table have the same order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Metric {
    /// Failed requests to nodes that should have served them.
    Failed,
    /// Acknowledged writes that are missing at the end.
    Lost,
    /// Seconds until there was a new leader.
    NewLeader,
    /// Seconds until a restarted node had the newest config, or until all nodes agreed.
    CaughtUp,
    /// Elections in addition to the one that the fault causes.
    Elections,
    /// The 99th percentile of the time until a write was acknowledged, or failed with an unknown
    /// outcome, in milliseconds.
    WriteP99,
    /// Milliseconds until every node without impairments rejected a revoked key.
    Revoked,
    /// Seconds until a paused leader noticed that it was no longer the leader.
    SteppedDown,
    /// Seconds until every node served a request.
    Proxying,
    /// Seconds until a change of the members was complete or undone, or a repair of counts ended.
    Settled,
    /// Seconds until a broken target received no more requests.
    Ejected,
    /// Requests that were retried although that is not allowed.
    Repeated,
    /// The median latency during the fault, divided by that before it.
    Slowdown,
}

impl Metric {
    /// All metrics.
    pub const ALL: [Self; 13] = [
        Self::Failed,
        Self::Lost,
        Self::NewLeader,
        Self::CaughtUp,
        Self::Elections,
        Self::WriteP99,
        Self::Revoked,
        Self::SteppedDown,
        Self::Proxying,
        Self::Settled,
        Self::Ejected,
        Self::Repeated,
        Self::Slowdown,
    ];

    /// The name in tables.
    pub fn name(self) -> &'static str {
        match self {
            Self::Failed => "failed requests",
            Self::Lost => "lost writes",
            Self::NewLeader => "new leader, s",
            Self::CaughtUp => "caught up, s",
            Self::Elections => "extra elections",
            Self::WriteP99 => "write p99, ms",
            Self::Revoked => "key revoked, ms",
            Self::SteppedDown => "stepped down, s",
            Self::Proxying => "proxying, s",
            Self::Settled => "settled, s",
            Self::Ejected => "ejected, s",
            Self::Repeated => "repeated",
            Self::Slowdown => "proxy p50, times",
        }
    }
}

/// The maximum of a metric.
pub type Limit = (Metric, f64);

/// The metrics of one run. If something was measured several times, the worst value counts.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Metrics(pub BTreeMap<Metric, f64>);

impl Metrics {
    /// Adds a measurement.
    pub fn add(&mut self, metric: Metric, value: f64) {
        let worst = self.0.entry(metric).or_insert(value);
        *worst = worst.max(value);
    }

    /// Returns the limits that were exceeded. A metric without a measurement exceeds its limit.
    pub fn missed<'a>(&'a self, limits: &'a [Limit]) -> impl Iterator<Item = &'a Limit> {
        limits
            .iter()
            .filter(|(metric, limit)| self.0.get(metric).is_none_or(|value| value > limit))
    }
}

/// Returns the quantile `part / of` of sorted values, such as 99 / 100. `None` if there are no
/// values.
pub fn quantile(sorted: &[u64], part: usize, of: usize) -> Option<u64> {
    sorted
        .get((sorted.len() * part / of).min(sorted.len().saturating_sub(1)))
        .copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn higher_and_missing_values_exceed_a_limit() {
        let mut metrics = Metrics::default();
        metrics.add(Metric::NewLeader, 2.0);
        metrics.add(Metric::NewLeader, 1.0);
        let missed = |limits| metrics.missed(limits).count();
        assert_eq!(missed(&[(Metric::NewLeader, 2.0)]), 0);
        assert_eq!(missed(&[(Metric::NewLeader, 1.5)]), 1);
        assert_eq!(missed(&[(Metric::Lost, 0.0)]), 1);
    }

    #[test]
    fn quantiles_work_with_few_values() {
        let sorted: Vec<u64> = (0..100).collect();
        assert_eq!(
            (quantile(&sorted, 99, 100), quantile(&sorted, 1, 2)),
            (Some(99), Some(50))
        );
        assert_eq!(
            (quantile(&[7], 99, 100), quantile(&[], 1, 2)),
            (Some(7), None)
        );
    }
}
