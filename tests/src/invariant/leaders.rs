//! Promise 7: each term has at most one leader, and node ids are never reused.

use std::collections::{BTreeMap, BTreeSet};

use super::Observed;
use crate::EPOCH_STRIDE;

/// Finds terms with two leaders, ids that two nodes have had, and ids that decrease or return after
/// their removal.
pub(super) fn check(observed: &Observed) -> Vec<String> {
    let mut problems = Vec::new();
    let mut leaders = BTreeMap::<(u64, u64), (u64, &str)>::new();
    let mut holders = BTreeMap::<u64, &str>::new();
    let mut ids = BTreeMap::<&str, u64>::new();
    let mut known = BTreeMap::<(&str, u64), (BTreeSet<u64>, BTreeSet<u64>)>::new();
    for sample in &observed.reports.samples {
        let node = sample.node.as_str();
        if let Some(leader) = sample.leader {
            // A restored cluster may use a term of the old one again.
            let epoch = sample.id / EPOCH_STRIDE;
            let (first, by) = *leaders
                .entry((epoch, sample.term))
                .or_insert((leader, node));
            if first != leader {
                let term = sample.term;
                problems.push(format!(
                    "term {term} has two leaders: {first} according to {by}, {leader} according \
                     to {node}"
                ));
            }
        }

        let holder = *holders.entry(sample.id).or_insert(node);
        if holder != node {
            problems.push(format!("{holder} and {node} have the id {}", sample.id));
        }

        let id = ids.entry(node).or_insert(sample.id);
        if sample.id < *id {
            problems.push(format!("{node} has the id {} after {id}", sample.id));
        }
        *id = sample.id.max(*id);

        // The members known to one node never go back in time.
        let (members, removed) = known.entry((node, sample.id)).or_default();
        removed.extend(members.difference(&sample.members));
        members.clone_from(&sample.members);
        if let Some(back) = members.intersection(removed).next() {
            problems.push(format!(
                "{node} reports the id {back}, which was removed before"
            ));
        }
    }

    problems.sort();
    problems.dedup();
    problems
}

#[cfg(test)]
mod tests {
    use super::{super::samples::observed, *};
    use crate::watch::Sample;

    fn found(change: impl FnOnce(&mut Vec<Sample>)) -> usize {
        let mut observed = observed();
        change(&mut observed.reports.samples);
        check(&observed).len()
    }

    #[test]
    fn two_leaders_in_one_term_are_found() {
        assert_eq!(found(|samples| samples[1].leader = Some(2)), 1);
        assert_eq!(
            found(|samples| (samples[1].leader, samples[1].term) = (Some(2), 2)),
            0
        );
        let restored = EPOCH_STRIDE + 1;
        assert_eq!(
            found(|samples| (samples[1].id, samples[1].leader) = (restored, Some(restored))),
            0
        );
    }

    #[test]
    fn a_reused_id_is_found() {
        assert_eq!(found(|samples| samples[1].id = 1), 1);
        assert_eq!(found(|samples| samples[0].id = 4), 1);
        let back = |samples: &mut Vec<Sample>| {
            samples.push(samples[0].clone());
            samples[0].members.insert(4);
            samples[3].members.insert(4);
        };
        assert_eq!(found(back), 1);
    }
}
