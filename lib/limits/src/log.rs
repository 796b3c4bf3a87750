//! The sliding log of a key: the requests of all nodes that still count, in the order of time.
//!
//! Only the node that wrote an entry changes it, and each change makes the entry
//! [newer](Entry::is_newer_than). Other nodes keep the newest version that they have seen. So
//! reports may be late, repeated or forwarded (a state-based CRDT: Shapiro, Preguiça, Baquero and
//! Zawirski, "A comprehensive study of convergent and commutative replicated data types", 2011).

use serde::{Deserialize, Serialize};

use crate::{NodeBoot, ShortNodeId, Timestamp};

/// Whether the cost of an entry is final.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The cost stays, even if its node is lost.
    Charge,
    /// A permit or a reservation. It ends with its requests, and so with its node.
    Hold,
}

/// Identifies an entry among the entries of its node. The lowest bit is its [`Kind`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EntryId(u32);

impl EntryId {
    /// Returns the id of an entry that its node writes at this time.
    pub(crate) fn new(kind: Kind, at: Timestamp) -> Self {
        #[expect(
            clippy::cast_possible_truncation,
            reason = "the lower bits tell entries apart"
        )]
        let time = at.as_micros() as u32;
        let hold_bit = u32::from(kind == Kind::Hold);
        Self((time << 1) | hold_bit)
    }

    pub(crate) fn kind(self) -> Kind {
        if self.0 & 1 == 1 {
            Kind::Hold
        } else {
            Kind::Charge
        }
    }
}

/// One or more requests that one node has admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The time of the first request. For the charges of a quota, the start of the boot.
    pub(crate) at: Timestamp,
    pub(crate) node: ShortNodeId,
    pub(crate) id: EntryId,
    /// The sum of the costs, less the refunds.
    pub(crate) cost: u32,
    /// For a charge, the number of refunds. For a hold, the sum of the released costs.
    pub(crate) refunds: u32,
}

impl Entry {
    /// Returns the entry of a boot in a quota, without any cost.
    pub(crate) fn for_boot(boot: NodeBoot) -> Self {
        let id = EntryId::new(Kind::Charge, boot.started_at);
        Self {
            at: boot.started_at,
            node: boot.node,
            id,
            cost: 0,
            refunds: 0,
        }
    }

    /// Returns the boot of a charge in a quota.
    pub(crate) fn boot(&self) -> NodeBoot {
        NodeBoot {
            node: self.node,
            started_at: self.at,
        }
    }

    pub(crate) fn is_local(&self) -> bool {
        self.node == ShortNodeId::LOCAL
    }

    pub(crate) fn is_hold(&self) -> bool {
        self.id.kind() == Kind::Hold
    }

    pub(crate) fn is_local_hold(&self) -> bool {
        self.is_local() && self.is_hold()
    }

    /// True if this is a later version than `other`. Only a refund lowers the cost.
    pub(crate) fn is_newer_than(&self, other: &Self) -> bool {
        (self.refunds, self.cost) > (other.refunds, other.cost)
    }
}

/// The entries of a key, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Log {
    entries: Vec<Entry>,
    /// The sum of their costs.
    used: u64,
}

impl Log {
    pub(crate) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Returns the sum of all costs.
    pub(crate) fn used(&self) -> u64 {
        self.used
    }

    /// Returns the sum of the costs of the selected entries.
    pub(crate) fn sum(&self, is_selected: impl Fn(&Entry) -> bool) -> u64 {
        self.entries
            .iter()
            .filter(|entry| is_selected(entry))
            .map(|entry| u64::from(entry.cost))
            .sum()
    }

    /// Returns the number of entries for which memory is allocated.
    pub(crate) fn capacity(&self) -> usize {
        self.entries.capacity()
    }

    pub(crate) fn get(&self, node: ShortNodeId, id: EntryId) -> Option<Entry> {
        self.position(node, id).map(|index| self.entries[index])
    }

    /// Stores an entry, unless the log has a newer version of it. If the versions have different
    /// times, the earlier time wins, because a delayed report can only make a time later.
    pub(crate) fn merge(&mut self, entry: Entry) {
        let Some(index) = self.position(entry.node, entry.id) else {
            return self.insert(entry);
        };
        let stored = self.entries[index];
        let newest = if entry.is_newer_than(&stored) {
            entry
        } else {
            stored
        };
        self.used -= u64::from(stored.cost);

        if entry.at < stored.at {
            self.entries.remove(index);
            self.insert(Entry {
                at: entry.at,
                ..newest
            });
        } else {
            self.entries[index] = Entry {
                at: stored.at,
                ..newest
            };
            self.used += u64::from(newest.cost);
        }
    }

    /// Removes the first `count` entries.
    pub(crate) fn remove_oldest(&mut self, count: usize) {
        for entry in self.entries.drain(..count) {
            self.used -= u64::from(entry.cost);
        }
    }

    pub(crate) fn retain(&mut self, is_kept: impl FnMut(&Entry) -> bool) {
        self.entries.retain(is_kept);
        self.used = self.sum(|_| true);
    }

    /// Moves all later entries to this time.
    pub(crate) fn clamp(&mut self, latest: Timestamp) {
        for entry in &mut self.entries {
            entry.at = entry.at.min(latest);
        }
    }

    /// Frees the memory of removed entries, if they were the majority.
    pub(crate) fn shrink(&mut self) {
        if self.entries.len() < self.entries.capacity() / 2 {
            self.entries.shrink_to_fit();
        }
    }

    fn position(&self, node: ShortNodeId, id: EntryId) -> Option<usize> {
        self.entries
            .iter()
            .rposition(|entry| entry.id == id && entry.node == node)
    }

    fn insert(&mut self, entry: Entry) {
        // Most keys have few entries, so doubling would waste much of the table's memory.
        if self.entries.len() == self.entries.capacity() {
            self.entries.reserve_exact((self.entries.len() / 4).max(1));
        }
        let index = self.entries.partition_point(|other| other.at <= entry.at);
        self.entries.insert(index, entry);
        self.used += u64::from(entry.cost);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry() -> impl Strategy<Value = Entry> {
        (0_u64..50, 0_u64..3, 0_u32..4, any::<u32>(), 0_u32..3).prop_map(
            |(at, node, id, cost, refunds)| Entry {
                at: Timestamp::from_micros(at),
                node: ShortNodeId::from_id(node),
                id: EntryId(id),
                cost,
                refunds,
            },
        )
    }

    fn merge_all<'e>(entries: impl Iterator<Item = &'e Entry>) -> Log {
        let mut log = Log::default();
        for entry in entries {
            log.merge(*entry);
        }
        log
    }

    proptest! {
        #[test]
        fn the_order_and_repetition_of_reports_do_not_matter(
            entries in prop::collection::vec(entry(), 0..40),
        ) {
            let forward = merge_all(entries.iter());
            let backward = merge_all(entries.iter().rev().chain(&entries));

            prop_assert!(forward.entries.is_sorted_by_key(|entry| entry.at));
            prop_assert_eq!(forward.used(), forward.sum(|_| true));
            prop_assert_eq!(forward.entries.len(), backward.entries.len());
            for entry in &forward.entries {
                prop_assert_eq!(backward.get(entry.node, entry.id), Some(*entry));
            }
        }
    }
}
