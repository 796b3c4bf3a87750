//! Sample observations for the tests of the checks.

use super::Observed;
use crate::{
    history::{Action, Condition, History, Operation, Outcome, Value, Values},
    watch::{Sample, StatusReports},
};

pub(super) fn values(values: &[(&str, u64)]) -> Values {
    values
        .iter()
        .map(|(name, value)| ((*name).to_owned(), Some(*value)))
        .collect()
}

pub(super) fn operation(node: &str, at_us: u64, action: Action, outcome: Outcome) -> Operation {
    Operation {
        client: 0,
        node: node.to_owned(),
        called_us: at_us,
        returned_us: at_us + 1,
        action,
        outcome,
    }
}

/// Returns a write of one route through `node1`.
pub(super) fn write(at_us: u64, route: &str, value: Value, outcome: Outcome) -> Operation {
    let values = Values::from([(route.to_owned(), value)]);
    operation(
        "node1",
        at_us,
        Action::Write {
            values,
            only_if: Condition::Always,
        },
        outcome,
    )
}

/// Returns a read of all routes at this revision.
pub(super) fn read(node: &str, at_us: u64, revision: u64, seen: &[(&str, u64)]) -> Operation {
    operation(
        node,
        at_us,
        Action::ReadAll,
        Outcome::Returned(values(seen), Some(revision)),
    )
}

pub(super) fn sample(node: &str, id: u64, at_us: u64) -> Sample {
    Sample {
        at_us,
        node: node.to_owned(),
        id,
        term: 1,
        leader: Some(1),
        revision: 5,
        installed: 5,
        quorum: true,
        members: [1, 2, 3].into(),
    }
}

/// Returns observations without violations: `a` was set to 1 and then to 2.
pub(super) fn observed() -> Observed {
    let operations = vec![
        write(10, "a", Some(1), Outcome::Committed(1)),
        write(20, "a", Some(2), Outcome::Committed(2)),
    ];
    let views = vec![
        read("node2", 15, 1, &[("a", 1)]),
        read("node2", 30, 2, &[("a", 2)]),
    ];
    let samples = vec![
        sample("node1", 1, 10),
        sample("node2", 2, 10),
        sample("node1", 1, 20),
    ];
    let final_reads = vec![
        read("node1", 40, 2, &[("a", 2)]),
        read("node2", 41, 2, &[("a", 2)]),
    ];
    let reports = StatusReports { samples, views };
    Observed {
        history: History { operations },
        reports,
        final_reads,
        ..Observed::default()
    }
}

#[test]
fn correct_observations_have_no_violations() {
    assert_eq!(observed().violations(), []);
}
