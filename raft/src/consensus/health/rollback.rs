//! On the leader: finds members that have lost entries which they had acknowledged.

use std::collections::BTreeMap;

use model::NodeId;

use crate::state::types::LogId;

/// The acknowledgements that this leader has received in its term.
#[derive(Debug, Default)]
pub(super) struct Rollbacks {
    term: u64,
    /// The last entry that each member has ever acknowledged.
    acknowledged: BTreeMap<u64, Option<LogId>>,
    /// The entry that a member had before its rollback, until the member reports that it has the
    /// entry again.
    pub(super) lost: BTreeMap<NodeId, LogId>,
}

impl Rollbacks {
    /// Records the last entry that each member is known to have. `matched` is empty on a node that
    /// does not lead. Returns the members with a new rollback.
    pub(super) fn observe(
        &mut self,
        term: u64,
        matched: &BTreeMap<u64, Option<LogId>>,
    ) -> Vec<NodeId> {
        if term != self.term {
            *self = Self {
                term,
                ..Self::default()
            };
        }
        self.acknowledged
            .retain(|node, _| matched.contains_key(node));
        self.lost.retain(|node, _| matched.contains_key(&node.0));

        let mut rolled_back = Vec::new();
        for (node, matched) in matched {
            let acknowledged = self.acknowledged.entry(*node).or_default();
            if *matched >= *acknowledged {
                *acknowledged = *matched;
            } else if let Some(entry) = *acknowledged {
                let previous = self.lost.insert(NodeId(*node), entry);
                if previous.is_none() {
                    rolled_back.push(NodeId(*node));
                }
            }
        }
        rolled_back
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::types::log_id;

    #[test]
    fn a_rollback_is_found_once_and_a_new_term_is_none() {
        let mut rollbacks = Rollbacks::default();
        let mut observe = |term, index: Option<u64>| {
            rollbacks.observe(
                term,
                &BTreeMap::from([(7, index.map(|index| log_id(1, index)))]),
            )
        };
        assert!(observe(1, None).is_empty() && observe(1, Some(9)).is_empty());
        assert!(observe(2, None).is_empty() && observe(2, Some(20)).is_empty());
        assert_eq!(observe(2, None), [NodeId(7)]);
        assert!(observe(2, Some(4)).is_empty());
        assert_eq!(rollbacks.lost[&NodeId(7)], log_id(1, 20));
    }
}
