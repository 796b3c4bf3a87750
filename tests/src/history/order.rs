//! Checks the revisions in a history: each committed write creates the next revision, in the order
//! of real time.
//!
//! This checks strict serializability (Papadimitriou, "The Serializability of Concurrent Database
//! Updates", 1979) of the whole config as one object. Porcupine checks one route at a time, so it
//! does not notice a transaction of which only one route was written.

use std::collections::BTreeMap;

use super::{Action, Condition, History, Operation, Outcome, Value};
use crate::EPOCH_STRIDE;

/// Returns all violations of the order of revisions.
pub(super) fn check(history: &History) -> Vec<String> {
    let mut problems = Vec::new();
    let commits = commits(history, &mut problems);
    gaps(history, &commits, &mut problems);
    real_time(history, &mut problems);
    bases(history, &commits, &mut problems);
    contents(history, &commits, &history.operations, &mut problems);
    problems
}

/// Returns the reads whose values differ from the writes up to their revision.
pub(crate) fn check_reads(history: &History, reads: &[Operation]) -> Vec<String> {
    let mut problems = Vec::new();
    let commits = commits(history, &mut problems);
    contents(history, &commits, reads, &mut problems);
    problems
}

type Commits<'a> = BTreeMap<u64, &'a Operation>;

/// Returns the committed writes by revision, and reports revisions that two writes claim.
fn commits<'a>(history: &'a History, problems: &mut Vec<String>) -> Commits<'a> {
    let mut commits = Commits::new();
    for operation in &history.operations {
        let Outcome::Committed(revision) = operation.outcome else {
            continue;
        };
        if let Some(other) = commits.insert(revision, operation) {
            problems.push(format!(
                "two writes made revision {revision}: {other} and {operation}"
            ));
        }
    }
    commits
}

/// Checks that there are enough writes of unknown outcome to explain the missing revisions.
fn gaps(history: &History, commits: &Commits<'_>, problems: &mut Vec<String>) {
    let Some((first, _)) = commits.first_key_value() else {
        return;
    };
    let Some((last, _)) = commits.last_key_value() else {
        return;
    };

    // The revisions that a restore skips are no gap.
    let revisions = (last - first) % EPOCH_STRIDE + 1;
    let gaps = revisions.saturating_sub(commits.len() as u64);
    let open = history
        .operations
        .iter()
        .filter(|operation| operation.has_unknown_outcome())
        .count() as u64;
    if gaps > open {
        let gap =
            format!("{gaps} of the revisions {first} to {last} belong to no acknowledged write");
        problems.push(format!(
            "{gap}, but only {open} writes have an unknown outcome"
        ));
    }
}

/// Checks that an operation that began after another one had ended has no older revision.
fn real_time(history: &History, problems: &mut Vec<String>) {
    let mut ended: Vec<&Operation> = history
        .operations
        .iter()
        .filter(|operation| operation.revision().is_some())
        .collect();
    ended.sort_by_key(|operation| operation.returned_us);

    let mut ended = ended.into_iter().peekable();
    let mut newest = None::<&Operation>;
    let mut calls: Vec<&Operation> = history.operations.iter().collect();
    calls.sort_by_key(|operation| operation.called_us);
    for operation in calls {
        while let Some(before) = ended.next_if(|before| before.returned_us < operation.called_us) {
            if newest.is_none_or(|newest| newest.revision() < before.revision()) {
                newest = Some(before);
            }
        }

        let Some(newest) = newest else {
            continue;
        };
        let Some(revision) = operation.revision() else {
            continue;
        };
        let writes = matches!(operation.outcome, Outcome::Committed(_));
        if Some(revision) < newest.revision() || (writes && Some(revision) == newest.revision()) {
            problems.push(format!(
                "{operation} has an older revision than an operation that ended before it began: \
                 {newest}"
            ));
        }
    }
}

/// True for a write of other objects than the clients' routes, such as an API key.
fn writes_no_route(operation: &Operation) -> bool {
    matches!(&operation.action, Action::Write { values, .. } if values.is_empty())
}

/// True if no route has changed between `base` and `revision`. New keys are no conflict for a base.
fn follows(history: &History, commits: &Commits<'_>, base: u64, revision: u64) -> bool {
    let keeps_routes = |between: u64| match commits.get(&between) {
        Some(commit) => writes_no_route(commit),
        None => history
            .operations
            .iter()
            .any(|other| other.has_unknown_outcome() && writes_no_route(other)),
    };
    let is_same_epoch = base / EPOCH_STRIDE == revision / EPOCH_STRIDE;
    is_same_epoch && revision > base && (base + 1..revision).all(keeps_routes)
}

/// Checks that a write with a base revision was the next change of routes, and that the config had
/// changed if the write was rejected for its base.
fn bases(history: &History, commits: &Commits<'_>, problems: &mut Vec<String>) {
    for operation in &history.operations {
        let Action::Write {
            only_if: Condition::Base(base),
            ..
        } = operation.action
        else {
            continue;
        };
        match operation.outcome {
            Outcome::Committed(revision) if !follows(history, commits, base, revision) => {
                problems.push(format!("{operation} does not follow its base revision"))
            }
            Outcome::ConditionFailed => {
                let newer = |other: &&Operation| {
                    let may = match other.outcome {
                        Outcome::Committed(revision) => revision > base,
                        _ => other.has_unknown_outcome(),
                    };
                    may && other.called_us <= operation.returned_us
                };
                if !history.operations.iter().any(|other| newer(&other)) {
                    problems.push(format!(
                        "{operation}: rejected, but the config had not changed since the base \
                         revision"
                    ));
                }
            }
            _ => {}
        }
    }
}

/// Checks that reads of all routes return the values written up to their revision.
fn contents(
    history: &History,
    commits: &Commits<'_>,
    reads: &[Operation],
    problems: &mut Vec<String>,
) {
    for operation in reads {
        if !matches!(operation.action, Action::ReadAll) {
            continue;
        }
        let Outcome::Returned(seen, Some(revision)) = &operation.outcome else {
            continue;
        };
        for (route, (value, at)) in last_writes(commits, *revision) {
            let have = seen.get(route).copied().flatten();
            // A missing revision may belong to a write of unknown outcome.
            let gap = (at + 1..=*revision).any(|revision| !commits.contains_key(&revision));
            let overwritten = gap
                && history.operations.iter().any(|other| {
                    other.has_unknown_outcome() && other.written_value(route) == Some(have)
                });
            if have != value && !overwritten {
                problems.push(format!(
                    "{operation}: {route} was set to {value:?} in revision {at}"
                ));
            }
        }
    }
}

/// Returns the last value of each route up to this revision, and the revision that set it.
fn last_writes<'a>(commits: &Commits<'a>, revision: u64) -> BTreeMap<&'a String, (Value, u64)> {
    let mut last = BTreeMap::new();
    for (at, operation) in commits.range(..=revision) {
        let Action::Write { values, .. } = &operation.action else {
            continue;
        };
        last.extend(values.iter().map(|(route, value)| (route, (*value, *at))));
    }
    last
}
