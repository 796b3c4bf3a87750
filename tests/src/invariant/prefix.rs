//! Promise 2: a node has applied all log entries up to its revision, and its revision never
//! decreases.

use std::collections::BTreeMap;

use super::Observed;
use crate::history::{Outcome, Values};

/// Finds revisions that decrease, also across restarts, and nodes with different routes at the same
/// revision.
pub(super) fn check(observed: &Observed) -> Vec<String> {
    let mut problems = Vec::new();
    // A node that joins again gets a new id, and starts from the beginning.
    let mut newest = BTreeMap::<(&str, u64), u64>::new();
    for sample in &observed.reports.samples {
        let before = newest.entry((&sample.node, sample.id)).or_default();
        if sample.revision < *before {
            let node = &sample.node;
            let at = sample.at_us / 1_000;
            problems.push(format!(
                "{node} went back from revision {before} to {}, at {at} ms",
                sample.revision
            ));
        }
        *before = sample.revision.max(*before);
    }

    let mut contents = BTreeMap::<u64, (&str, &Values)>::new();
    for view in observed.reports.views.iter().chain(&observed.final_reads) {
        let Outcome::Returned(values, Some(revision)) = &view.outcome else {
            continue;
        };
        let (node, first) = *contents.entry(*revision).or_insert((&view.node, values));
        if first != values {
            problems.push(format!(
                "at revision {revision}, {node} has {first:?} and {} has {values:?}",
                view.node
            ));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::{
        super::samples::{observed, read},
        *,
    };

    #[test]
    fn a_decreasing_revision_is_found() {
        let mut observed = observed();
        observed.reports.samples[2].revision = 4;
        assert_eq!(check(&observed).len(), 1);
        // A node with another id may have any revision.
        observed.reports.samples[2].id = 4;
        assert_eq!(check(&observed), Vec::<String>::new());
    }

    #[test]
    fn different_routes_at_one_revision_are_found() {
        let mut observed = observed();
        observed
            .reports
            .views
            .push(read("node1", 16, 1, &[("a", 7)]));
        assert_eq!(check(&observed).len(), 1);
    }
}
