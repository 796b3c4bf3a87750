//! The replicated usage of quotas. For each key, it contains one count for each process of each
//! node.
//!
//! Counts only grow, and two reports are merged by taking the maximum. So a report may be repeated,
//! delayed or forwarded by another node (a grow-only counter: Shapiro, Preguiça, Baquero and
//! Zawirski, "A comprehensive study of convergent and commutative replicated data types", 2011).

use std::{collections::BTreeMap, sync::Arc};

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::NodeId;

/// The maximum number of keys. The usage of further keys is lost if all nodes restart.
pub const KEYS_MAX: usize = 100_000;
/// The time for which the usage of a completed period is kept, in seconds.
pub const RETENTION_S: u64 = 7 * 86_400;
/// The unit of period numbers, in seconds: a period is numbered by the hour in which it begins.
const PERIOD_UNIT_S: u64 = 3_600;
/// How far in the future a reported period may begin, in seconds.
const CLOCK_LEAD_S_MAX: u64 = 7_200;
/// The maximum number of processes of one node that have their own count. The counts of older
/// processes are added up.
pub const PROCESSES_MAX: usize = 4;
/// The maximum length of each string field in a key's usage, in bytes.
pub const TEXT_BYTES_MAX: usize = 512;

/// A process of a node, identified by its start time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeProcess {
    /// The node.
    pub node: NodeId,
    /// When the process started, in milliseconds since the Unix epoch. 0 stands for all older
    /// processes whose counts were added up.
    pub at_ms: u64,
}

/// The usage of one key in one period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuotaUsage {
    /// The digest of the key.
    pub key: u64,
    /// The number of the period: the hour in which it begins, counted from the Unix epoch.
    pub period: u32,
    /// When the period ends, in seconds since the Unix epoch.
    pub ends_at_s: u64,
    /// The name of the policy.
    pub policy: String,
    /// The name of the quota, if the policy has several.
    pub limit_name: String,
    /// The client or group that is counted, for example `consumer acme`.
    pub by: String,
    /// The quota for the period.
    pub limit: u64,
    /// The number of requests that each process counted.
    pub counts: BTreeMap<NodeProcess, u64>,
}

impl QuotaUsage {
    /// Returns the total of all nodes.
    pub fn total(&self) -> u64 {
        self.counts.values().fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// Merges a report about the same or a later period. Returns true if anything changed.
    fn merge(&mut self, report: &Self) -> bool {
        if report.period < self.period {
            return false;
        }
        let before = self.clone();
        if report.period > self.period {
            self.counts.clear();
        }
        let counts = std::mem::take(&mut self.counts);
        *self = Self { counts, ..report.clone() };
        for (start, count) in &report.counts {
            if !self.is_in_old_total(*start) {
                let known = self.counts.entry(*start).or_default();
                *known = (*known).max(*count);
            }
        }
        self.merge_old_processes();
        *self != before
    }

    /// Returns true if the count of this process is already part of the total of older processes.
    pub fn is_in_old_total(&self, start: NodeProcess) -> bool {
        let of_node = NodeProcess { at_ms: 0, ..start }..=NodeProcess { at_ms: u64::MAX, ..start };
        let mut known = self.counts.range(of_node).map(|(start, _)| start.at_ms).peekable();
        let has_old_total = known.next_if_eq(&0).is_some();
        has_old_total && start.at_ms != 0 && known.next().is_some_and(|oldest| start.at_ms < oldest)
    }

    fn merge_old_processes(&mut self) {
        let nodes: Vec<NodeId> = self.counts.keys().map(|start| start.node).collect();
        for node in nodes {
            let of_node = NodeProcess { node, at_ms: 1 }..=NodeProcess { node, at_ms: u64::MAX };
            while self.counts.range(of_node.clone()).count() > PROCESSES_MAX {
                let Some((start, count)) =
                    self.counts.range(of_node.clone()).next().map(|(at, count)| (*at, *count))
                else {
                    break;
                };
                self.counts.remove(&start);
                let sum = self.counts.entry(NodeProcess { node, at_ms: 0 }).or_default();
                *sum = sum.saturating_add(count);
            }
        }
    }
}

/// The replicated usage of all quotas. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Usage {
    by_key: OrdMap<u64, Arc<QuotaUsage>>,
    /// The expiry index: the end of each period in seconds since the Unix epoch, and its key.
    keys_by_expiry: OrdSet<(u64, u64)>,
}

impl Usage {
    /// Applies a report that was made at `at_ms` (milliseconds since the Unix epoch). Returns the
    /// keys whose usage was changed or deleted. The result depends only on the arguments, so that
    /// all nodes agree.
    pub fn apply(&mut self, report: &[QuotaUsage], at_ms: u64) -> Vec<u64> {
        let mut changed = Vec::new();
        while let Some((ends_at_s, key)) = self.keys_by_expiry.get_min().copied()
            && ends_at_s.saturating_add(RETENTION_S) < at_ms / 1_000
        {
            self.remove(key);
            changed.push(key);
        }
        for report in report {
            // The reporting node's clock is ahead. Its report would replace the usage of the
            // current period.
            if u64::from(report.period) * PERIOD_UNIT_S > at_ms / 1_000 + CLOCK_LEAD_S_MAX {
                continue;
            }
            let text = [&report.policy, &report.limit_name, &report.by];
            if text.iter().any(|text| text.len() > TEXT_BYTES_MAX) {
                continue;
            }
            let known = self.by_key.get(&report.key).map(|used| QuotaUsage::clone(used));
            let mut used = match known {
                Some(used) => used,
                None if self.is_full() && !self.delete_completed_period(at_ms, &mut changed) => continue,
                None => QuotaUsage { counts: BTreeMap::new(), ..report.clone() },
            };
            if used.merge(report) {
                self.insert(used);
                changed.push(report.key);
            }
        }
        changed
    }

    /// Returns true if the maximum number of keys is reached.
    pub fn is_full(&self) -> bool {
        self.by_key.len() >= KEYS_MAX
    }

    /// Deletes the usage of one completed period to make room. Returns false if there is none.
    fn delete_completed_period(&mut self, at_ms: u64, changed: &mut Vec<u64>) -> bool {
        let first =
            self.keys_by_expiry.get_min().copied().filter(|(ends_at_s, _)| *ends_at_s < at_ms / 1_000);
        let Some((_, key)) = first else { return false };
        self.remove(key);
        changed.push(key);
        true
    }

    /// Replaces the usage of a key.
    pub fn insert(&mut self, used: QuotaUsage) {
        self.remove(used.key);
        self.keys_by_expiry.insert((used.ends_at_s, used.key));
        self.by_key.insert(used.key, Arc::new(used));
    }

    fn remove(&mut self, key: u64) {
        if let Some(used) = self.by_key.remove(&key) {
            self.keys_by_expiry.remove(&(used.ends_at_s, key));
        }
    }

    /// Returns the usage of a key.
    pub fn get(&self, key: u64) -> Option<&Arc<QuotaUsage>> {
        self.by_key.get(&key)
    }

    /// Returns the usage of all keys in the order of the keys.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<QuotaUsage>> {
        self.by_key.values()
    }

    /// Returns true if both are clones of the same value. Does not compare the content.
    pub fn is_same(&self, other: &Self) -> bool {
        self.by_key.ptr_eq(&other.by_key)
    }

    /// Returns the keys whose usage differs, in time proportional to their number.
    pub fn changed_since(&self, before: &Self) -> Vec<u64> {
        use imbl::ordmap::DiffItem;
        let differing = before.by_key.diff(&self.by_key).map(|item| match item {
            DiffItem::Add(key, _) | DiffItem::Remove(key, _) => *key,
            DiffItem::Update { new, .. } => *new.0,
        });
        differing.collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn start(node: u64, at_ms: u64) -> NodeProcess {
        NodeProcess { node: NodeId(node), at_ms }
    }

    /// A time at which all periods of these tests have begun, and none has ended.
    const NOW_MS: u64 = 730 * 3_600_000;

    fn used(key: u64, period: u32, counts: &[(u64, u64, u64)]) -> QuotaUsage {
        QuotaUsage {
            key,
            period,
            ends_at_s: u64::from(period) * 3_600 + 31 * 86_400,
            policy: "p".into(),
            limit_name: String::new(),
            by: String::new(),
            limit: 10,
            counts: counts.iter().map(|(node, at_ms, count)| (start(*node, *at_ms), *count)).collect(),
        }
    }

    #[test]
    fn counts_only_grow_until_a_new_period_begins() {
        let mut usage = Usage::default();
        assert_eq!(usage.apply(&[used(1, 24, &[(1, 5, 10), (2, 5, 3)])], NOW_MS), [1]);
        assert_eq!(usage.apply(&[used(1, 24, &[(1, 5, 8)])], NOW_MS), [] as [u64; 0]);
        assert_eq!(usage.apply(&[used(1, 24, &[(1, 6, 2), (2, 5, 4)])], NOW_MS), [1]);
        assert_eq!(usage.get(1).unwrap().total(), 16);
        usage.apply(&[used(1, 48, &[(2, 5, 1)])], NOW_MS);
        usage.apply(&[used(1, 24, &[(1, 5, 99)])], NOW_MS);
        assert_eq!(usage.get(1).unwrap().total(), 1);
    }

    #[test]
    fn the_counts_of_old_processes_are_added_up_once() {
        let mut usage = Usage::default();
        for at_ms in 1..=9 {
            usage.apply(&[used(1, 24, &[(1, at_ms, 10)])], NOW_MS);
        }
        let known = usage.get(1).unwrap().clone();
        assert_eq!((known.total(), known.counts.len()), (90, PROCESSES_MAX + 1));
        // A late report about an old process changes nothing, and neither does a repeated report.
        usage.apply(&[used(1, 24, &[(1, 2, 50)]), QuotaUsage::clone(&known)], NOW_MS);
        assert_eq!(usage.get(1).unwrap().total(), 90);
    }

    #[test]
    fn completed_periods_are_deleted_and_the_number_of_keys_is_limited() {
        let mut usage = Usage::default();
        usage.apply(&[used(1, 24, &[(1, 1, 1)])], NOW_MS);
        let over_ms = (24 * 3_600 + 31 * 86_400 + RETENTION_S + 1) * 1_000;
        let before = usage.clone();
        assert_eq!(usage.apply(&[used(2, 700, &[(1, 1, 1)])], over_ms), [1, 2]);
        assert_eq!(usage.changed_since(&before), [1, 2]);
        assert!(usage.get(1).is_none() && usage.is_same(&usage.clone()) && !usage.is_same(&before));
        let many: Vec<QuotaUsage> =
            (10..10 + KEYS_MAX as u64).map(|key| used(key, 700, &[(1, 1, 1)])).collect();
        usage.apply(&many, over_ms);
        assert_eq!(usage.iter().count(), KEYS_MAX);
        assert_eq!(usage.apply(&[used(3, 700, &[(1, 1, 1)])], over_ms), [] as [u64; 0], "there is no room");
        let all_over_ms = (700 * 3_600 + 31 * 86_400 + 1) * 1_000;
        assert_eq!(
            usage.apply(&[used(3, 1_400, &[(1, 1, 1)])], all_over_ms).len(),
            2,
            "a completed period makes room"
        );
        assert_eq!(
            usage.apply(&[used(4, 9_000, &[(1, 1, 1)])], all_over_ms),
            [] as [u64; 0],
            "the period has not begun"
        );
        let long = QuotaUsage { by: "x".repeat(TEXT_BYTES_MAX + 1), ..used(2, 700, &[(1, 1, 9)]) };
        assert_eq!(usage.apply(&[long], over_ms), [] as [u64; 0]);
    }

    proptest! {
        #[test]
        fn reports_have_the_same_result_in_any_order(
            reports in prop::collection::vec((1_u64..3, 1_u32..3, 1_u64..3, 1_u64..4, 0_u64..9), 0..20),
            seed in any::<u64>(),
        ) {
            let reports: Vec<QuotaUsage> = reports.iter().map(|(key, period, node, at_ms, count)| used(*key, *period, &[(*node, *at_ms, *count)])).collect();
            let mut shuffled = reports.clone();
            let mut dice = seed;
            for at in (1..shuffled.len()).rev() {
                dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                shuffled.swap(at, usize::try_from((dice >> 33) % (at as u64 + 1)).unwrap());
            }
            let (mut one, mut other) = (Usage::default(), Usage::default());
            one.apply(&reports, NOW_MS);
            shuffled.iter().for_each(|report| drop(other.apply(std::slice::from_ref(report), NOW_MS)));
            prop_assert!(one.iter().eq(other.iter()));
        }
    }
}
