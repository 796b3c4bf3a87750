//! Promise 13: a quota counts each served request exactly once.
//!
//! At the end of each run, `gwctl usage` on every member must agree with the requests that the
//! target has counted. Only failed requests and the losses that [`LossReason`] names are allowed:
//!
//! - A failed request may count or not.
//! - A killed node may lose its last 5 s, and its time without a quorum or a working disk.
//! - A node that is evicted while it is isolated loses its unsaved counts.
//! - A restore loses the counts after the backup.
//!
//! One consumer reaches its limit, and only that one may get 429. A fixed 200 must count, and a
//! fixed 503 must not. A node that is removed under load may lose nothing.
//!
//! `chaos matrix --fault counts` runs five faults that may lose nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use super::{BillReport, Impairment, Observed};

/// A node passes each count on within this time, in microseconds (quota.md).
const SAVE_INTERVAL_US: u64 = 5_000_000;
/// The maximum number of problems that are listed for one report, and of listed refusals.
pub(super) const LISTED_MAX: usize = 5;

/// A request to a route with a limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LimitedRequest {
    /// The policy that counts the request.
    pub policy: &'static str,
    /// The key, as `gwctl usage` shows it, such as `consumer acme`.
    pub by: String,
    /// The name of the route.
    pub route: String,
    /// The sorted groups of the consumer, as the target has seen them. Empty for other requests.
    pub groups: Vec<String>,
    /// The node that the client used.
    pub node: String,
    /// When the request reached the target, or else was sent, in microseconds since the beginning.
    pub at_us: u64,
}

/// Why the counts of a node may be missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LossReason {
    /// The node was killed, lost power or exited with an error, so it could not save its last
    /// counts. Without a quorum or a working disk, it could not save earlier counts either.
    Killed,
    /// The node was evicted while it was isolated. The cluster accepts no counts from a node that
    /// is not a member.
    Evicted,
    /// The cluster was restored, and has only the counts in the backup.
    Restored,
}

/// An event that may lose counts of a node. Times are in microseconds since the beginning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcceptedLoss {
    /// The name of the node.
    pub node: String,
    /// The kind of event.
    pub reason: LossReason,
    /// Start of the event. Counts that were not saved by then may be missing too.
    pub from_us: u64,
    /// End of the event.
    pub to_us: u64,
}

/// A row of `gwctl usage`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsageRow {
    /// The key, such as `consumer acme`.
    pub by: String,
    /// The requests that the node knows of.
    pub used: u64,
    /// The requests in the Raft log.
    pub replicated: u64,
}

/// The usage of one quota, as one node reports it at the end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsageReport {
    /// The name of the node.
    pub node: String,
    /// The name of the quota.
    pub policy: &'static str,
    /// The number of keys, or the reason why the node did not report.
    pub keys: Result<usize, String>,
    /// A row for each key.
    pub rows: Vec<UsageRow>,
}

/// The requests to routes with limits, and the usage that the nodes report.
#[derive(Debug, Clone, Default)]
pub struct Usage {
    /// Requests that the target or a fixed 200 served, without the failed ones.
    pub served: Vec<LimitedRequest>,
    /// Requests that a client sent without getting a 200, each with its status if it has one. Those
    /// that got a fixed 503 are left out, because they must not count.
    pub failed: Vec<(LimitedRequest, Option<u16>)>,
    /// The limits that clients reach, by key. No other key reaches its limit.
    pub limits: BTreeMap<String, u64>,
    /// Events that may lose counts.
    pub losses: Vec<AcceptedLoss>,
    /// A report of each quota from each remaining member.
    pub reports: Vec<UsageReport>,
    /// The bill of each remaining member, once for each `--by`.
    pub bills: Vec<BillReport>,
}

/// The counts that a key may have.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Bounds {
    pub(super) min: u64,
    pub(super) max: u64,
}

/// The bounds of the keys of one policy.
type BoundsByKey<'a> = BTreeMap<&'a str, Bounds>;

/// Finds wrong refusals, exceeded limits, and counts that differ from the served requests.
pub(super) fn check(observed: &Observed) -> Vec<String> {
    let policies = bounds_by_policy(observed);
    let bounds_of = |by: &str| {
        let bounds = policies.values().find_map(|keys| keys.get(by));
        bounds.copied().unwrap_or_default()
    };
    let limits = &observed.usage.limits;
    let has_reached_limit = |by: &str| {
        limits
            .get(by)
            .is_some_and(|limit| bounds_of(by).max >= *limit)
    };

    let failed = observed.usage.failed.iter();
    let refused =
        failed.filter(|(request, status)| *status == Some(429) && !has_reached_limit(&request.by));
    let mut problems: Vec<String> = refused
        .take(LISTED_MAX)
        .map(|(request, _)| format!("a request within its limit got 429: {request:?}"))
        .collect();

    for (by, limit) in limits {
        // In a partition, each node may admit the rest of the limit.
        let served = observed.usage.served.iter();
        let served = served.filter(|request| request.by == *by);
        let nodes: BTreeSet<&str> = served.map(|request| request.node.as_str()).collect();
        let counted = bounds_of(by).min;
        if counted > limit * nodes.len() as u64 {
            problems.push(format!(
                "`{by}` got {counted} requests with a limit of {limit}"
            ));
        }
    }
    problems.extend(observed.usage_mismatches());
    problems
}

impl Observed {
    /// Returns the differences between the reported usage and the served requests.
    pub fn usage_mismatches(&self) -> Vec<String> {
        let mut policies = bounds_by_policy(self);
        let mut problems = Vec::new();
        for report in &self.usage.reports {
            let expected = policies.entry(report.policy).or_default();
            for problem in compare(report, expected).into_iter().take(LISTED_MAX) {
                problems.push(format!("{}, {}: {problem}", report.node, report.policy));
            }
        }
        problems
    }
}

fn bounds_by_policy(observed: &Observed) -> BTreeMap<&str, BoundsByKey<'_>> {
    let losses = observed.usage.losses.iter();
    let unsaved: Vec<_> = losses
        .map(|loss| (&loss.node, unsaved_period(observed, loss)))
        .collect();

    let mut policies = BTreeMap::<&str, BoundsByKey<'_>>::new();
    for request in &observed.usage.served {
        let may_be_lost = unsaved
            .iter()
            .any(|(node, period)| **node == request.node && period.contains(&request.at_us));
        let keys = policies.entry(request.policy).or_default();
        let bounds = keys.entry(request.by.as_str()).or_default();
        bounds.min += u64::from(!may_be_lost);
        bounds.max += 1;
    }

    // A client can't know whether a failed request was admitted, or whether it was refunded.
    let failed = observed.usage.failed.iter();
    for (request, _) in failed.filter(|(_, status)| *status != Some(429)) {
        let keys = policies.entry(request.policy).or_default();
        keys.entry(request.by.as_str()).or_default().max += 1;
    }
    policies
}

/// Returns the period whose requests may be missing after this event.
pub(super) fn unsaved_period(observed: &Observed, loss: &AcceptedLoss) -> RangeInclusive<u64> {
    let until_us = match loss.reason {
        LossReason::Killed => could_save_until_us(observed, loss),
        LossReason::Evicted => loss.from_us,
        // A backup has only committed counts, and the commit of the last round may be missing.
        LossReason::Restored => loss.from_us.saturating_sub(SAVE_INTERVAL_US),
    };
    until_us.saturating_sub(SAVE_INTERVAL_US)..=loss.to_us
}

/// Returns when a killed node last had a quorum and a working disk.
fn could_save_until_us(observed: &Observed, kill: &AcceptedLoss) -> u64 {
    let samples = observed.reports.samples.iter();
    let had_quorum_us = samples
        .filter(|sample| sample.node == kill.node && sample.quorum && sample.at_us <= kill.from_us)
        .map(|sample| sample.at_us)
        .max();

    let mut until_us = had_quorum_us.unwrap_or_default();
    for period in &observed.impaired_periods {
        // After an impairment, the node needs one more interval to save its counts.
        let is_recent = period.to_us.saturating_add(SAVE_INTERVAL_US) >= kill.from_us;
        if period.node == kill.node && period.impairment != Impairment::Down && is_recent {
            until_us = until_us.min(period.from_us);
        }
    }
    until_us
}

fn compare(report: &UsageReport, expected: &BoundsByKey<'_>) -> Vec<String> {
    let keys = match &report.keys {
        Ok(keys) => *keys,
        Err(why) => return vec![format!("reading the usage failed: {why}")],
    };

    let mut problems = Vec::new();
    let keys_min = expected.values().filter(|bounds| bounds.min > 0).count();
    let keys_max = expected.len();
    if !(keys_min..=keys_max).contains(&keys) {
        problems.push(format!("{keys} keys, expected {keys_min} to {keys_max}"));
    }

    let mut listed = BTreeSet::new();
    for row in &report.rows {
        let by = row.by.as_str();
        if !listed.insert(by) {
            problems.push(format!("`{by}` has several rows"));
        }
        let Bounds { min, max } = expected.get(by).copied().unwrap_or_default();
        if !(min..=max).contains(&row.used) || !(min..=max).contains(&row.replicated) {
            problems.push(format!(
                "`{by}` has {} used and {} replicated, expected {min} to {max}",
                row.used, row.replicated
            ));
        }
    }

    for (by, bounds) in expected {
        if bounds.min > 0 && !listed.contains(by) {
            problems.push(format!("`{by}` has no row, expected {}", bounds.min));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::{
        super::{ImpairedPeriod, samples::observed},
        *,
    };

    const SECOND_US: u64 = 1_000_000;

    fn request(second: u64) -> LimitedRequest {
        LimitedRequest {
            policy: "plan",
            by: "consumer acme".to_owned(),
            route: "orders".to_owned(),
            groups: Vec::new(),
            node: "node1".to_owned(),
            at_us: second * SECOND_US,
        }
    }

    /// Returns observations in which node 1 served requests after 1, 12 and 18 s, and had a quorum
    /// after 20 s. The report has a row for each of these counts.
    fn with_rows(counts: &[u64]) -> Observed {
        let row = |count: &u64| UsageRow {
            by: "consumer acme".to_owned(),
            used: *count,
            replicated: *count,
        };
        let mut observed = observed();
        observed.reports.samples[2].at_us = 20 * SECOND_US;
        observed.usage.served = vec![request(1), request(12), request(18)];
        observed.usage.reports = vec![UsageReport {
            node: "node2".to_owned(),
            policy: "plan",
            keys: Ok(counts.len()),
            rows: counts.iter().map(row).collect(),
        }];
        observed
    }

    /// Like [`with_rows`], with one row and an event after 20 s.
    fn with_loss(count: u64, node: &str, reason: LossReason) -> Observed {
        let mut observed = with_rows(&[count]);
        observed.usage.losses = vec![AcceptedLoss {
            node: node.to_owned(),
            reason,
            from_us: 20 * SECOND_US,
            to_us: 21 * SECOND_US,
        }];
        observed
    }

    fn holds(observed: &Observed) -> bool {
        check(observed).is_empty()
    }

    #[test]
    fn wrong_counts_and_missing_or_repeated_rows_are_found() {
        assert!(holds(&with_rows(&[3])));
        assert_eq!(with_rows(&[2]).violations()[0].invariant, 13);
        assert!(!holds(&with_rows(&[4])));
        assert!(!holds(&with_rows(&[])));
        assert!(!holds(&with_rows(&[3, 3])));

        let mut truncated = with_rows(&[]);
        truncated.usage.reports[0].keys = Ok(1);
        assert!(!holds(&truncated));

        let mut unsaved = with_rows(&[3]);
        unsaved.usage.reports[0].rows[0].replicated = 2;
        assert!(!holds(&unsaved));

        let mut silent = with_rows(&[3]);
        silent.usage.reports[0].keys = Err("status 503".to_owned());
        assert!(!holds(&silent));
    }

    #[test]
    fn a_failed_request_may_count_but_a_refusal_is_found() {
        let with_failure = |count: u64, status: Option<u16>| {
            let mut observed = with_rows(&[count]);
            observed.usage.failed = vec![(request(19), status)];
            observed
        };
        assert!(holds(&with_failure(3, None)));
        assert!(holds(&with_failure(4, Some(502))));
        assert!(!holds(&with_failure(5, None)));
        assert!(!holds(&with_failure(3, Some(429))));
    }

    #[test]
    fn a_limit_refuses_only_once_it_is_reached_and_a_refusal_never_counts() {
        let with_limit = |count: u64, limit: u64| {
            let mut observed = with_rows(&[count]);
            observed.usage.failed = vec![(request(19), Some(429))];
            observed.usage.limits = BTreeMap::from([("consumer acme".to_owned(), limit)]);
            observed
        };
        assert!(holds(&with_limit(3, 3)));
        assert!(!holds(&with_limit(3, 4)), "refused too early");
        assert!(!holds(&with_limit(3, 2)), "served too many");
        assert!(!holds(&with_limit(4, 3)), "the refusal has counted");
    }

    #[test]
    fn a_loss_excuses_only_the_unsaved_requests_of_its_node() {
        assert!(holds(&with_loss(2, "node1", LossReason::Killed)));
        assert!(!holds(&with_loss(1, "node1", LossReason::Killed)));
        assert!(!holds(&with_loss(4, "node1", LossReason::Killed)));
        assert!(!holds(&with_loss(2, "node2", LossReason::Killed)));
        assert!(!holds(&with_loss(1, "node1", LossReason::Evicted)));
        assert!(holds(&with_loss(1, "node1", LossReason::Restored)));

        let mut isolated = with_loss(1, "node1", LossReason::Killed);
        isolated.impaired_periods = vec![ImpairedPeriod {
            node: "node1".to_owned(),
            impairment: Impairment::Isolated,
            from_us: 14 * SECOND_US,
            to_us: 20 * SECOND_US,
        }];
        assert!(holds(&isolated));
    }
}
