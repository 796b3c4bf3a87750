//! Promise 4: a write that reports "nothing changed" has changed nothing, and a write of unknown
//! outcome is committed at most once.

use std::collections::{BTreeMap, BTreeSet};

use super::Observed;
use crate::history::{Action, Operation, Outcome};

/// Finds values of rejected writes that were read, and values that returned after they had been
/// replaced. Each value belongs to one write.
pub(super) fn check(observed: &Observed) -> Vec<String> {
    let refused = refused(observed);
    let mut problems = Vec::new();
    let mut by_revision = BTreeMap::<u64, BTreeMap<&str, u64>>::new();
    let reads = observed
        .history
        .operations
        .iter()
        .chain(&observed.reports.views)
        .chain(&observed.final_reads);
    for read in reads {
        let Outcome::Returned(values, revision) = &read.outcome else {
            continue;
        };
        for (route, value) in values
            .iter()
            .filter_map(|(route, value)| Some((route, (*value)?)))
        {
            if let Some(write) = refused.get(&value) {
                problems.push(format!(
                    "{read} returned the value of a rejected write: {write}"
                ));
            }
            if let (Action::ReadAll, Some(revision)) = (&read.action, revision) {
                by_revision
                    .entry(*revision)
                    .or_default()
                    .insert(route, value);
            }
        }
    }

    // The current value of each route, and all its earlier values.
    let mut past = BTreeMap::<&str, (Option<u64>, BTreeSet<u64>)>::new();
    let routes: BTreeSet<&str> = by_revision
        .values()
        .flat_map(|values| values.keys().copied())
        .collect();
    for (revision, values) in &by_revision {
        for route in &routes {
            let (now, before) = past.entry(route).or_default();
            let value = values.get(route).copied();
            if value != *now {
                before.extend(now.take());
                *now = value;
            }
            if value.is_some_and(|value| before.contains(&value)) {
                problems.push(format!(
                    "{route} has the earlier value {value:?} again at revision {revision}: a \
                     write was committed twice"
                ));
            }
        }
    }
    problems
}

/// Returns the rejected writes by their values.
fn refused(observed: &Observed) -> BTreeMap<u64, &Operation> {
    let mut refused = BTreeMap::new();
    for operation in &observed.history.operations {
        let Action::Write { values, .. } = &operation.action else {
            continue;
        };
        if matches!(
            operation.outcome,
            Outcome::Rejected(_) | Outcome::ConditionFailed | Outcome::NotFound
        ) {
            refused.extend(
                values
                    .values()
                    .filter_map(|value| Some(((*value)?, operation))),
            );
        }
    }
    refused
}

#[cfg(test)]
mod tests {
    use super::{
        super::samples::{observed, read, write},
        *,
    };

    #[test]
    fn a_rejected_write_that_was_committed_is_found() {
        let mut observed = observed();
        observed
            .history
            .operations
            .push(write(30, "b", Some(9), Outcome::Rejected(String::new())));
        assert_eq!(check(&observed), Vec::<String>::new());
        observed
            .reports
            .views
            .push(read("node1", 50, 3, &[("a", 2), ("b", 9)]));
        assert_eq!(check(&observed).len(), 1);
    }

    #[test]
    fn a_write_that_was_committed_twice_is_found() {
        let mut observed = observed();
        observed
            .reports
            .views
            .push(read("node1", 50, 3, &[("a", 1)]));
        assert_eq!(check(&observed).len(), 1);
    }
}
