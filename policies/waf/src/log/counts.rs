//! Counts the findings of each rule, without a lock.

use std::sync::{
    OnceLock,
    atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
};

use waf_engine::RULES;

/// The maximum number of rules with their own counter.
const RULES_MAX: usize = 4096;
/// The id in a free slot. Rule ids begin at 1.
const FREE_SLOT: u32 = 0;

/// The number of findings of each rule.
#[derive(Debug, Default)]
pub(super) struct RuleCounts {
    /// A hash table with linear probing, of rule ids and their counts. Allocated when a rule set's
    /// rule first matches.
    slots: OnceLock<Box<[(AtomicU32, AtomicU64)]>>,
    /// The counts of the built-in rules.
    built_in: [AtomicU64; RULES.len()],
}

impl RuleCounts {
    pub(super) fn add(&self, rule: u32) {
        if let Some(index) = RULES.iter().position(|built_in| built_in.id == rule) {
            self.built_in[index].fetch_add(1, Relaxed);
            return;
        }

        let slots = self
            .slots
            .get_or_init(|| (0..RULES_MAX).map(|_| Default::default()).collect());
        // Related rules have consecutive ids, so they don't collide.
        let first = rule as usize % RULES_MAX;
        for (id, count) in slots[first..].iter().chain(&slots[..first]) {
            let is_own_slot = match id.compare_exchange(FREE_SLOT, rule, Relaxed, Relaxed) {
                Ok(_) => true,
                Err(owner) => owner == rule,
            };
            if is_own_slot {
                count.fetch_add(1, Relaxed);
                return;
            }
        }
    }

    /// Returns the rule ids with their counts. The built-in rules come first, and are always
    /// included.
    pub(super) fn all(&self) -> impl Iterator<Item = (u32, u64)> {
        let built_in = RULES
            .iter()
            .zip(&self.built_in)
            .map(|(rule, count)| (rule.id, count.load(Relaxed)));
        let slots = self.slots.get().into_iter().flatten();
        let others = slots.map(|(id, count)| (id.load(Relaxed), count.load(Relaxed)));
        built_in.chain(others.filter(|(id, _)| *id != FREE_SLOT))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_with_the_same_slot_are_counted_separately() {
        let counts = RuleCounts::default();
        for rule in [7, 7 + 4096, 7, 4095, 8191, 942_100] {
            counts.add(rule);
        }
        let mut found: Vec<(u32, u64)> = counts.all().filter(|(_, count)| *count > 0).collect();
        found.sort_unstable();
        assert_eq!(
            found,
            [(7, 2), (4095, 1), (4103, 1), (8191, 1), (942_100, 1)]
        );
    }

    #[test]
    fn the_number_of_rules_is_limited() {
        let counts = RuleCounts::default();
        for rule in 1..=5000 {
            counts.add(rule);
        }
        assert_eq!(counts.all().count(), RULES.len() + RULES_MAX);
    }
}
