//! Promise 13 for the monthly bill: `gwctl usage --month` has each served request exactly once,
//! under its route and under the groups that its consumer had at that time.
//!
//! Each member's bill must agree with the target's count, for each `--by`. A failed request may
//! count or not. An event that may lose counts of quotas may take its node's last minute from
//! the bill, but only if the bill warns of a gap.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    LimitedRequest, Observed,
    usage::{Bounds, LISTED_MAX, unsaved_period},
};
use crate::bill::{Bill, BillRow, Split};

/// A bill may lose a minute, which is this much more than the 5 s of a quota. In microseconds.
const FURTHER_LOSS_US: u64 = 55_000_000;

/// The bill that one node reports at the end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BillReport {
    /// The name of the node.
    pub node: String,
    /// How the bill is split.
    pub split: Split,
    /// The bill, or the reason why the node did not report.
    pub bill: Result<Bill, String>,
}

impl Observed {
    /// Returns the differences between the bills and the served requests.
    pub fn bill_mismatches(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut sums = BTreeMap::<&str, BTreeSet<u64>>::new();
        for BillReport { node, split, bill } in &self.usage.bills {
            let found = match bill {
                Ok(bill) => {
                    let sum = bill.admitted.values().sum();
                    sums.entry(node).or_default().insert(sum);
                    compare(self, *split, bill)
                }
                Err(why) => vec![format!("reading it failed: {why}")],
            };
            for problem in found.into_iter().take(LISTED_MAX) {
                problems.push(format!("{node}, bill with {split:?}: {problem}"));
            }
        }

        for (node, sums) in sums {
            if sums.len() > 1 {
                problems.push(format!("{node}: the sum depends on `--by`: {sums:?}"));
            }
        }
        problems
    }
}

/// Returns the row of a request, or `None` if the request has no consumer.
fn find_row(request: &LimitedRequest, split: Split) -> Option<BillRow> {
    let mut row = BillRow {
        consumer: request.by.strip_prefix("consumer ")?.to_owned(),
        ..BillRow::default()
    };
    if split.has_groups() {
        row.groups.clone_from(&request.groups);
    }
    if split.has_route() {
        row.route.clone_from(&request.route);
    }
    Some(row)
}

/// Returns the bounds of each row that has served requests.
fn bound_served(observed: &Observed, split: Split, has_gap: bool) -> BTreeMap<BillRow, Bounds> {
    let mut uncopied = Vec::new();
    for loss in &observed.usage.losses {
        let from_us = *unsaved_period(observed, loss).start();
        let period = from_us.saturating_sub(FURTHER_LOSS_US)..=loss.to_us;
        uncopied.push((&loss.node, period));
    }

    let mut rows = BTreeMap::<BillRow, Bounds>::new();
    for request in &observed.usage.served {
        let Some(row) = find_row(request, split) else {
            continue;
        };
        let is_uncopied = uncopied
            .iter()
            .any(|(node, period)| **node == request.node && period.contains(&request.at_us));
        let bounds = rows.entry(row).or_default();
        bounds.min += u64::from(!(has_gap && is_uncopied));
        bounds.max += 1;
    }
    rows
}

fn compare(observed: &Observed, split: Split, bill: &Bill) -> Vec<String> {
    let served = bound_served(observed, split, !bill.warnings.is_empty());
    let failed = observed.usage.failed.iter();
    let failed: Vec<BillRow> = failed
        .filter(|(_, status)| *status != Some(429))
        .filter_map(|(request, _)| find_row(request, split))
        .collect();

    // The target does not count the requests of other consumers.
    let consumers: BTreeSet<&String> = served.keys().map(|row| &row.consumer).collect();
    let mut rows: BTreeSet<&BillRow> = served.keys().chain(bill.admitted.keys()).collect();
    rows.retain(|row| consumers.contains(&row.consumer));

    let mut problems = Vec::new();
    for row in rows {
        // The groups of a failed request are unknown, so it may be in any row of its route.
        let uncertain = failed
            .iter()
            .filter(|other| other.consumer == row.consumer && other.route == row.route);
        let Bounds { min, max } = served.get(row).copied().unwrap_or_default();
        let max = max + uncertain.count() as u64;
        let admitted = bill.admitted.get(row).copied().unwrap_or_default();
        if !(min..=max).contains(&admitted) {
            problems.push(format!(
                "{row:?} has {admitted} admitted, expected {min} to {max}; warnings: {:?}",
                bill.warnings
            ));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::{
        super::{AcceptedLoss, LossReason, samples::observed},
        *,
    };

    const SECOND_US: u64 = 1_000_000;

    fn request(second: u64, group: &str) -> LimitedRequest {
        LimitedRequest {
            policy: "plan",
            by: "consumer acme".to_owned(),
            route: "orders".to_owned(),
            groups: vec![group.to_owned()],
            node: "node1".to_owned(),
            at_us: second * SECOND_US,
        }
    }

    /// Returns a report with rows of `acme`, each with its group, its route and its count.
    fn report(split: Split, rows: &[(&str, &str, u64)]) -> BillReport {
        let mut bill = Bill::default();
        for (group, route, admitted) in rows {
            let row = BillRow {
                consumer: "acme".to_owned(),
                groups: group.split_whitespace().map(str::to_owned).collect(),
                route: (*route).to_owned(),
            };
            bill.admitted.insert(row, *admitted);
        }
        BillReport {
            node: "node2".to_owned(),
            split,
            bill: Ok(bill),
        }
    }

    /// Returns observations in which node 1 served `free` after 20 s and `paid` after 50 and 90 s,
    /// and had a quorum after 100 s.
    fn with_rows(rows: &[(&str, &str, u64)]) -> Observed {
        let mut observed = observed();
        observed.reports.samples[2].at_us = 100 * SECOND_US;
        observed.usage.served = vec![
            request(20, "free"),
            request(50, "paid"),
            request(90, "paid"),
        ];
        observed.usage.bills = vec![report(Split::GroupAndRoute, rows)];
        observed
    }

    fn with_counts(free: u64, paid: u64) -> Observed {
        with_rows(&[("free", "orders", free), ("paid", "orders", paid)])
    }

    fn holds(observed: &Observed) -> bool {
        observed.bill_mismatches().is_empty()
    }

    #[test]
    fn a_request_that_is_missing_or_in_a_wrong_row_is_found() {
        assert!(holds(&with_counts(1, 2)));
        assert_eq!(with_counts(1, 1).violations()[0].invariant, 13);
        assert!(!holds(&with_counts(1, 3)));
        assert!(!holds(&with_rows(&[("paid", "orders", 3)])));

        let right = [("free", "orders", 1), ("paid", "orders", 2)];
        let other_route = ("paid", "closed", 1);
        assert!(!holds(&with_rows(&[right[0], right[1], other_route])));

        let mut silent = with_rows(&right);
        silent.usage.bills[0].bill = Err("exit code 5".to_owned());
        assert!(!holds(&silent));
    }

    #[test]
    fn a_failed_request_may_count_but_equally_for_each_split() {
        let with_failure = |status: u16, total: u64| {
            let mut observed = with_counts(1, 3);
            observed.usage.failed = vec![(request(95, "unknown"), Some(status))];
            let by_consumer = report(Split::Consumer, &[("", "", total)]);
            observed.usage.bills.push(by_consumer);
            observed
        };
        assert!(holds(&with_failure(502, 4)));
        assert!(!holds(&with_failure(502, 3)));
        assert!(!holds(&with_failure(429, 4)));
    }

    #[test]
    fn a_loss_excuses_only_the_last_minute_of_its_node_and_only_with_a_warning() {
        let with_loss = |free: u64, node: &str, warnings: &[&str]| {
            let mut observed = with_counts(free, 0);
            observed.usage.losses = vec![AcceptedLoss {
                node: node.to_owned(),
                reason: LossReason::Killed,
                from_us: 100 * SECOND_US,
                to_us: 101 * SECOND_US,
            }];
            let bill = observed.usage.bills[0].bill.as_mut().unwrap();
            bill.warnings = warnings.iter().map(|text| (*text).to_owned()).collect();
            observed
        };
        assert!(holds(&with_loss(1, "node1", &["a gap"])));
        assert!(!holds(&with_loss(0, "node1", &["a gap"])));
        assert!(!holds(&with_loss(1, "node1", &[])));
        assert!(!holds(&with_loss(1, "node2", &["a gap"])));
    }
}
