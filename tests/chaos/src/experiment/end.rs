//! Ends a run, and checks the observations.

use super::{Experiment, PREFIX};
use crate::{
    metrics::{Metric, Metrics, quantile},
    quotas::{read_bills, read_usage},
    releases::Releases,
};
use phalanx_tests::{
    Member,
    cluster::back_up_and_restore,
    history::{Operation, Outcome},
    invariant::{Observed, Violation},
    try_until_true, watch,
};

/// The results of a run.
pub struct RunResult {
    /// The metrics.
    pub metrics: Metrics,
    /// The observations.
    pub observed: Observed,
    /// The violated promises.
    pub violations: Vec<Violation>,
    /// The logs of the nodes, by name.
    pub logs: Vec<(String, String)>,
}

impl Experiment {
    /// Stops all clients, reads the final state, and checks the promises.
    pub fn end(mut self) -> RunResult {
        // A node can be down permanently, so its impairment must outlast the traffic.
        let served = self.traffic.stop();
        let mut usage = self.quotas.stop();
        usage.losses = std::mem::take(&mut self.nodes.losses);
        let now_us = self.recording.now_us();
        for period in &mut self.impaired_periods {
            period.to_us = period.to_us.min(now_us);
        }

        let extra = self
            .nodes
            .term()
            .saturating_sub(self.first_term + self.expected_elections);
        let elapsed = self.recording.elapsed();
        let began = std::time::Instant::now() - elapsed;
        let mut history = self.recording.stop();
        let mut released = self.releases.map(Releases::stop).unwrap_or_default();
        let reports = self.watch.stop();
        let status = |member: &Member| member.admin.status();
        let is_member = |member: &Member| {
            let status = status(member);
            status["node_id"].is_u64() && status["removed"] != true
        };
        let members: Vec<Member> = self.nodes.members().into_iter().filter(is_member).collect();
        let keys = self.keys.stop(&members);
        history.operations.extend(keys.operations);
        history.operations.append(&mut released.operations);
        history
            .operations
            .sort_by_key(|operation| (operation.called_us, operation.returned_us));

        let final_reads = members
            .iter()
            .map(|member| watch::last_read(member, began, PREFIX))
            .collect();
        let lost_files = released.check(&members);
        let restored = members
            .first()
            .map(|member| back_up_and_restore(&member.admin));
        let mut observed = Observed {
            history,
            reports,
            final_reads,
            impaired_periods: self.impaired_periods,
            failures: served.failures,
            repeated_requests: self.repeated_requests,
            damaged_starts: self.damaged_starts,
            revoked: keys.revoked,
            restored,
            floating_ips: self.floating_ip_states.into_inner(),
            usage,
        };

        // After a timeout, the last reports violate promise 13.
        try_until_true(|| {
            observed.usage.reports = read_usage(&members);
            observed.usage_mismatches().is_empty()
        });
        if self.checks_bill {
            try_until_true(|| {
                observed.usage.bills = read_bills(&members);
                observed.bill_mismatches().is_empty()
            });
        }

        let log = |index| (self.nodes.member(index).name, self.nodes.log(index));
        let logs = self.nodes.indexes().into_iter().map(log).collect();
        let mut writes: Vec<u64> = write_latencies(&observed.history.operations).collect();
        writes.sort_unstable();

        let mut metrics = self.metrics;
        metrics.add(
            Metric::Failed,
            count(observed.unexpected_failures().count()),
        );
        metrics.add(Metric::Lost, count(observed.lost()));
        metrics.add(
            Metric::Elections,
            count(usize::try_from(extra).unwrap_or(usize::MAX)),
        );
        if let Some(us) = quantile(&writes, 99, 100) {
            metrics.add(
                Metric::WriteP99,
                std::time::Duration::from_micros(us).as_secs_f64() * 1_000.0,
            );
        }
        if let Some(us) = observed.slowest_revocation_us() {
            metrics.add(
                Metric::Revoked,
                std::time::Duration::from_micros(us).as_secs_f64() * 1_000.0,
            );
        }

        let mut violations = observed.violations();
        violations.extend(lost_files);
        RunResult {
            metrics,
            observed,
            violations,
            logs,
        }
    }
}

fn count(number: usize) -> f64 {
    u32::try_from(number).unwrap_or(u32::MAX).into()
}

/// Returns how long writes took until they were acknowledged or failed with an unknown outcome, in
/// microseconds.
fn write_latencies(operations: &[Operation]) -> impl Iterator<Item = u64> {
    let writes = operations
        .iter()
        .filter(|it| it.has_unknown_outcome() || matches!(it.outcome, Outcome::Committed(_)));
    writes.map(|operation| operation.returned_us - operation.called_us)
}
