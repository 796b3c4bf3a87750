//! Checks a history for violations of consistency.

use std::{collections::BTreeSet, fmt, time::Duration};

use porcupine_rs::{CheckResult, check_operations_timeout};

use super::{Action, History, Operation, Outcome, order, register};

/// Time limit for checking one route. Exceeding it counts as a violation.
const SEARCH: Duration = Duration::from_secs(120);

/// A reason why a history is not consistent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation(pub String);

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Returns all violations in a history. Each route must be linearizable (Herlihy and Wing, 1990;
/// porcupine searches after Wing and Gong, 1993, and Lowe, 2017), revisions must be consistent over
/// all routes, and no response may be unexpected.
pub fn judge(history: &History) -> Vec<Violation> {
    let odd = history
        .operations
        .iter()
        .filter(|operation| matches!(operation.outcome, Outcome::Unexpected(_)));
    let odd = odd.map(|operation| format!("unexpected response: {operation}"));
    let routes = routes(history);
    let linearizable = routes
        .iter()
        .filter_map(|route| linearizable(history, route).err());
    odd.chain(order::check(history))
        .chain(linearizable)
        .map(Violation)
        .collect()
}

fn routes(history: &History) -> BTreeSet<String> {
    let mut routes = BTreeSet::new();
    for operation in &history.operations {
        match &operation.action {
            Action::Write { values, .. } => routes.extend(values.keys().cloned()),
            Action::Read(route) => {
                routes.insert(route.clone());
            }
            Action::ReadAll => {}
        }
    }
    routes
}

fn search(history: &History, route: &str, until_us: u64) -> CheckResult {
    check_operations_timeout(
        &register::events(&history.operations, route, until_us),
        SEARCH,
    )
}

fn linearizable(history: &History, route: &str) -> Result<(), String> {
    match search(history, route, u64::MAX) {
        CheckResult::Ok => Ok(()),
        CheckResult::Unknown => Err(format!(
            "the check whether {route} is linearizable did not finish within {SEARCH:?}"
        )),
        CheckResult::Illegal => Err(culprit(history, route)),
    }
}

/// Describes the first response that makes the route not linearizable. Every prefix of a
/// linearizable history is linearizable (Herlihy and Wing), so a binary search finds it.
fn culprit(history: &History, route: &str) -> String {
    let mut ends: Vec<&Operation> = history.operations.iter().collect();
    ends.sort_by_key(|operation| operation.returned_us);
    let bad = ends.partition_point(|operation| {
        search(history, route, operation.returned_us) == CheckResult::Ok
    });
    match ends.get(bad) {
        Some(operation) => format!("{route} is not linearizable since this response: {operation}"),
        None => format!("{route} is not linearizable"),
    }
}
