//! Finds the targets that cause an incident while the other targets of their upstream work well.
//!
//! Passive health checks miss a target that is slow, that hangs until clients leave, or that
//! answers 500.

use base::clock::Timestamp;
use traffic::{By, Columns, Quantiles, Query, Row, Sum, Symptom};

use super::{Incident, describe::is_abandoned};
use crate::{
    cluster::handle::ClusterHandle,
    doctor::Doctor,
    node::Node,
    traffic::{SummaryRange, ask_for, summaries},
};

/// The longest period in which the attempts at the targets are compared, in seconds.
const WINDOW_MAX_S: u64 = 30;
/// The smallest sample that counts: of bad attempts for an error rate, and of all attempts for a
/// latency.
const SAMPLE_MIN: u64 = 3;
/// Outliers are only named if, at their error rate, the other targets would have at least this many
/// bad attempts. Otherwise the sample is too small.
const EXPECTED_MIN: f64 = 10.0;
/// A slow target takes twice the p95 of the other targets, and at least this many microseconds
/// more.
const SLOWDOWN_MIN_US: f64 = 50_000.0;

/// The attempts at one target.
struct Attempts {
    target: String,
    total: u64,
    /// The attempts that have failed in the way of the incident.
    bad: u64,
    /// The latencies, in microseconds.
    times: Option<Quantiles>,
}

impl Attempts {
    fn from_row(row: Row, symptom: Symptom) -> Option<Self> {
        let Columns::Part {
            client_errors,
            errors,
            times,
        } = row.columns
        else {
            return None;
        };
        let bad = match symptom {
            Symptom::ClientErrors => client_errors,
            _ => errors,
        };
        Some(Self {
            target: row.keys.into_iter().next()?,
            total: row.requests,
            bad,
            times,
        })
    }

    /// The share of bad attempts, or 0 if they are too few to tell.
    fn bad_share(&self) -> f64 {
        if self.bad < SAMPLE_MIN {
            return 0.0;
        }
        self.bad as f64 / self.total as f64
    }

    /// The median time in microseconds, or 0 if the attempts are too few to tell.
    fn median_us(&self) -> f64 {
        match self.times {
            Some(times) if self.total >= SAMPLE_MIN => times.p50,
            _ => 0.0,
        }
    }
}

/// Updates the targets of the open incidents from the statistics of all nodes.
pub(in crate::doctor) async fn find_outliers(
    doctor: &Doctor,
    node: &Node,
    cluster: &ClusterHandle,
) {
    let since_s = {
        let incidents = doctor.incidents.lock();
        incidents
            .open()
            .filter(|incident| incident.needs_outliers())
            .map(|incident| incident.regression.since.as_secs())
            .min()
    };
    let Some(since_s) = since_s else { return };

    let now_s = Timestamp::now().as_secs();
    let times_s = since_s.max(now_s.saturating_sub(WINDOW_MAX_S))..now_s + 1;
    let range = SummaryRange::new(times_s, Query::new(By::Target).parts());
    let answers = ask_for(&node.traffic, cluster, range).await.answers;
    let mut sum = Sum::default();
    // There is only one range, and the query does not group by node, so it needs no names.
    for (_, summary) in summaries(&answers, 0) {
        sum.add("", summary);
    }

    let mut incidents = doctor.incidents.lock();
    for incident in &mut incidents.0 {
        if incident.needs_outliers() {
            incident.update_outliers(&sum);
        }
    }
}

impl Incident {
    fn update_outliers(&mut self, sum: &Sum) {
        let harm = self.harm();
        let query = Query {
            route: self.group.routes.first().cloned(),
            upstream: harm.failure.upstream.as_deref().map(str::to_owned),
            top: usize::MAX,
            ..Query::new(By::Target)
        };
        let Ok(answer) = query.answer(sum, |_| None) else {
            return;
        };

        // Clients abandon requests because a target is slow.
        let are_requests_abandoned = is_abandoned(harm.failure.reason.as_deref());
        let symptom = if are_requests_abandoned {
            Symptom::Slow
        } else {
            harm.symptom
        };
        self.only_targets = select_outliers(answer.rows, symptom);
    }

    /// True if the incident may come from single targets. False once it has fallen below half of
    /// its peak, so that the last result stays during the recovery.
    fn needs_outliers(&self) -> bool {
        let harm = self.harm();
        let is_acute = self.is_open() && harm.share * 2.0 >= self.regression.peak();
        let is_from_upstream = harm.failure.upstream.is_some() && harm.failure.policy.is_none();
        let is_unexplained_route = self.group.routes.len() == 1 && self.dependency.is_none();
        is_acute && is_from_upstream && is_unexplained_route
    }
}

/// Returns the targets that have the symptom, or none if the targets are alike.
fn select_outliers(rows: Vec<Row>, symptom: Symptom) -> Vec<String> {
    let targets: Vec<Attempts> = rows
        .into_iter()
        .filter_map(|row| Attempts::from_row(row, symptom))
        .collect();
    let slow = if symptom == Symptom::Slow {
        find_slow(&targets)
    } else {
        None
    };

    // A timeout at one target, and a retry at another, also make a response slow.
    let outliers = slow.or_else(|| find_failing(&targets)).unwrap_or_default();
    let mut names: Vec<String> = outliers
        .iter()
        .map(|attempts| attempts.target.clone())
        .collect();
    names.sort_unstable();
    names
}

/// Splits the targets into those whose `badness` is over half of the highest, and the others.
fn split(targets: &[Attempts], badness: fn(&Attempts) -> f64) -> (Vec<&Attempts>, Vec<&Attempts>) {
    let highest = targets.iter().map(badness).fold(0.0, f64::max);
    targets
        .iter()
        .partition(|attempts| badness(attempts) * 2.0 > highest)
}

/// Returns the targets with the most failures, if the others have at most a tenth of their rate.
fn find_failing(targets: &[Attempts]) -> Option<Vec<&Attempts>> {
    let (failing, others) = split(targets, Attempts::bad_share);
    let failing_bad: f64 = failing.iter().map(|attempts| attempts.bad as f64).sum();
    let failing_total: f64 = failing.iter().map(|attempts| attempts.total as f64).sum();
    let others_bad: f64 = others.iter().map(|attempts| attempts.bad as f64).sum();
    let others_total: f64 = others.iter().map(|attempts| attempts.total as f64).sum();

    // The bad attempts that the other targets would have at the rate of the failing ones.
    let expected_bad = others_total * failing_bad / f64::max(failing_total, 1.0);
    (expected_bad >= EXPECTED_MIN && others_bad * 10.0 <= expected_bad).then_some(failing)
}

/// Returns the slowest targets, if their medians are far above the p95 of the others.
fn find_slow(targets: &[Attempts]) -> Option<Vec<&Attempts>> {
    let (slow, others) = split(targets, Attempts::median_us);
    let others_p95_us = others
        .iter()
        .filter(|attempts| attempts.total >= SAMPLE_MIN)
        .filter_map(|attempts| Some(attempts.times?.p95))
        .reduce(f64::max)?;
    let threshold_us = f64::max(2.0 * others_p95_us, others_p95_us + SLOWDOWN_MIN_US);
    let are_all_slower = slow
        .iter()
        .all(|attempts| attempts.median_us() > threshold_us);
    (!slow.is_empty() && are_all_slower).then_some(slow)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each target has 20 attempts, and is given by its errors and its response time in
    /// milliseconds.
    fn outliers(symptom: Symptom, targets: &[(u64, f64)]) -> String {
        let rows = ('a'..='z').zip(targets).map(|(name, &(errors, ms))| {
            let times = Some(Quantiles {
                p50: ms * 1_000.0,
                p95: ms * 1_500.0,
                p99: ms * 2_000.0,
            });
            Row {
                keys: vec![name.to_string()],
                requests: 20,
                cost: 0,
                columns: Columns::Part {
                    client_errors: 0,
                    errors,
                    times,
                },
            }
        });
        select_outliers(rows.collect(), symptom).concat()
    }

    #[test]
    fn targets_are_named_only_if_the_others_work_well() {
        assert_eq!(
            outliers(Symptom::Errors, &[(0, 5.0), (20, 5.0), (1, 5.0), (18, 5.0)]),
            "bd"
        );
        assert_eq!(
            outliers(Symptom::Errors, &[(4, 5.0), (12, 5.0), (5, 900.0)]),
            ""
        );
        assert_eq!(outliers(Symptom::Errors, &[(20, 5.0)]), "");
        assert_eq!(outliers(Symptom::Slow, &[(0, 5.0), (0, 900.0)]), "b");
        assert_eq!(outliers(Symptom::Slow, &[(0, 5.0), (20, 5.0)]), "b");
        assert_eq!(outliers(Symptom::Slow, &[(0, 400.0), (0, 900.0)]), "");
        assert_eq!(outliers(Symptom::Slow, &[(0, 1.0), (0, 9.0)]), "");
    }
}
