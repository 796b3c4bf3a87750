//! Promise 1: an acknowledged write is never lost. At the end it is there, or a later write has
//! replaced it.

use std::collections::BTreeMap;

use super::Observed;
use crate::history::{Action, Outcome, Value};

/// Finds lost writes: the last acknowledged write of a route, if a final read returns neither its
/// value nor the value of a write with an unknown outcome. Also finds final reads that are older
/// than an acknowledged write.
pub(super) fn check(observed: &Observed) -> Vec<String> {
    let mut last = BTreeMap::<&str, (u64, Value)>::new();
    let mut open = Vec::<(&str, Value)>::new();
    let mut newest = 0;
    for operation in &observed.history.operations {
        let Action::Write { values, .. } = &operation.action else {
            continue;
        };
        for (route, value) in values {
            match operation.outcome {
                Outcome::Committed(revision)
                    if last
                        .get(route.as_str())
                        .is_none_or(|(at, _)| *at < revision) =>
                {
                    last.insert(route, (revision, *value));
                }
                Outcome::Unknown(_) => open.push((route, *value)),
                _ => {}
            }
        }
        if let Outcome::Committed(revision) = operation.outcome {
            newest = newest.max(revision);
        }
    }

    let mut lost = Vec::new();
    for read in &observed.final_reads {
        let Outcome::Returned(seen, Some(revision)) = &read.outcome else {
            lost.push(format!(
                "the final read of {} failed: {:?}",
                read.node, read.outcome
            ));
            continue;
        };
        if *revision < newest {
            lost.push(format!(
                "{} ends at revision {revision}, but {newest} was acknowledged",
                read.node
            ));
        }
        for (route, (at, value)) in &last {
            let have = seen.get(*route).copied().flatten();
            if have != *value && !open.contains(&(route, have)) {
                let was = format!("{route} was set to {value:?} in revision {at}");
                lost.push(format!("{was}, but {} has {have:?} at the end", read.node));
            }
        }
    }
    lost
}

#[cfg(test)]
mod tests {
    use super::{
        super::samples::{observed, read, write},
        *,
    };

    #[test]
    fn a_lost_write_is_found() {
        let mut observed = observed();
        observed.final_reads[1] = read("node2", 41, 2, &[("a", 1)]);
        assert_eq!(check(&observed).len(), 1);
        // The value may have been replaced by a write of unknown outcome.
        observed
            .history
            .operations
            .push(write(30, "a", Some(1), Outcome::Unknown(String::new())));
        assert_eq!(check(&observed), Vec::<String>::new());
    }

    #[test]
    fn a_node_with_an_old_revision_is_found() {
        let mut observed = observed();
        observed.final_reads[0] = read("node1", 40, 1, &[("a", 2)]);
        assert_eq!(check(&observed).len(), 1);
    }
}
