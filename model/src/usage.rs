//! The replicated usage of quotas. Each period of a quota has its own key, so no clock can replace
//! the usage of one period with another. A key has one count for each process of each node.
//!
//! A [`Count`] only grows in its order, and two reports are merged by taking the maximum. So a
//! report may be repeated, delayed or forwarded by another node (a state-based CRDT: Shapiro,
//! Preguiça, Baquero and Zawirski, "A comprehensive study of convergent and commutative replicated
//! data types", 2011). A reset raises the number of resets, and reports with a lower number are
//! ignored.
//!
//! The leader deletes old periods with an entry of its own. After four starts of a node in a
//! period, its earlier counts are added up. So a node that stops without a quorum, or moves to a
//! restored cluster, saves its whole view of a key (`quotas/backlog.rs`).

mod lacking;

use std::{cmp::Ordering, collections::BTreeMap, sync::Arc};

use base::clock::Timestamp;
pub use base::limit_key::{consumer_in, property_in};
use imbl::{OrdMap, OrdSet, ordmap::DiffItem};
use serde::{Deserialize, Serialize};

use crate::{NodeId, Revision};

/// The maximum number of keys. Only the nodes' tables have the usage of further keys.
pub const KEYS_MAX: usize = 300_000;
/// The number of keys that resets may add to a full store.
const RESET_KEYS_MAX: usize = 100_000;
/// The minimum time for which the usage of a completed period is kept, in seconds.
const RETENTION_S_MIN: u64 = 7 * 86_400;
/// The unit of period numbers, in seconds: a period is numbered by the hour in which it begins.
const PERIOD_UNIT_S: u64 = 3_600;
/// The maximum number of processes of one node that have their own count. The counts of older
/// processes are added up.
pub const PROCESSES_MAX: usize = 4;
/// The maximum length of each string field in a key's usage, in bytes.
pub const TEXT_BYTES_MAX: usize = 512;
/// Precedes the policy in the usage of an earlier owner of a team's prefix. It is stored, so it
/// can't change, and only [`QuotaUsage`] reads it.
const FORMER_PREFIX: &str = "(former) ";
/// The start time that stands for the total of a node's older processes.
const OLD_TOTAL_AT_MS: u64 = 0;
/// 2^64 divided by the golden ratio. Multiplying by it spreads small numbers over all bits.
const GOLDEN_RATIO: u64 = 0x9E37_79B9_7F4A_7C15;

/// A process of a node, identified by its start time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeProcess {
    /// The node.
    pub node: NodeId,
    /// When the process started, in milliseconds since the Unix epoch. 0 stands for all older
    /// processes whose counts were added up.
    pub at_ms: u64,
}

impl NodeProcess {
    /// Returns what stands for the total of the older processes of this node.
    fn old_total(self) -> Self {
        Self {
            at_ms: OLD_TOTAL_AT_MS,
            ..self
        }
    }

    fn is_old_total(self) -> bool {
        self.at_ms == OLD_TOTAL_AT_MS
    }
}

/// The usage of a key by one process. The derived order compares `refunds` first, and `used` only
/// grows between refunds. So the greater of two counts is the later one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Count {
    /// How often the process has refunded a cost of the key.
    pub refunds: u32,
    /// The sum of the costs, minus the refunds.
    pub used: u64,
}

/// Returns the key under which `counter` is counted in one period. Applied to that key, it returns
/// `counter` again.
pub fn period_key(counter: u64, period: u32) -> u64 {
    counter ^ u64::from(period).wrapping_mul(GOLDEN_RATIO)
}

/// The usage of one key in one period. For a rate limit that was reset, it has only the name and
/// the number of resets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaUsage {
    /// The digest of the key: see [`period_key`].
    pub key: u64,
    /// The number of the period: the hour in which it begins, counted from the Unix epoch. 0 for a
    /// rate limit.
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
    /// How often an admin has reset the key.
    pub resets: u32,
    /// The number of requests that each process counted since the last reset. Not in JSON.
    #[serde(skip)]
    pub counts: BTreeMap<NodeProcess, Count>,
    /// Only in a report: the revision of the config by which the node has judged whether the key is
    /// [former usage](Self::mark_as_former). Not in JSON.
    #[serde(skip)]
    pub reported_at: Option<Revision>,
}

impl QuotaUsage {
    /// Returns the total of all nodes.
    pub fn total(&self) -> u64 {
        self.counts
            .values()
            .fold(0, |sum, count| sum.saturating_add(count.used))
    }

    /// False for a rate limit.
    pub fn is_quota(&self) -> bool {
        self.period != 0
    }

    /// Returns the start of the period, rounded down to an hour.
    pub fn begins_at(&self) -> Timestamp {
        Timestamp::from_secs(u64::from(self.period) * PERIOD_UNIT_S)
    }

    /// True if this period ends when `next` begins.
    pub fn is_followed_by(&self, next: &Self) -> bool {
        self.ends_at_s / PERIOD_UNIT_S == u64::from(next.period)
    }

    /// Returns when the usage can be deleted: after the next period, which may be an eighth longer.
    pub fn expires_at(&self) -> Timestamp {
        let length_s = if self.is_quota() {
            self.ends_at_s.saturating_sub(self.begins_at().as_secs())
        } else {
            0
        };
        let retention_s = length_s.saturating_add(length_s / 8).max(RETENTION_S_MIN);
        Timestamp::from_secs(self.ends_at_s.saturating_add(retention_s))
    }

    /// Marks this as the usage of an earlier owner of a team's prefix. The platform still sees it,
    /// because it may be an unpaid bill. No team sees it, and no reset clears it.
    pub fn mark_as_former(&mut self) {
        if !self.is_former() {
            self.policy.insert_str(0, FORMER_PREFIX);
        }
    }

    /// True after [`Self::mark_as_former`].
    pub fn is_former(&self) -> bool {
        self.policy.starts_with(FORMER_PREFIX)
    }

    /// Returns the name of the policy without the mark of [former usage](Self::mark_as_former).
    pub fn unmarked_policy(&self) -> &str {
        self.policy
            .strip_prefix(FORMER_PREFIX)
            .unwrap_or(&self.policy)
    }

    /// Returns the usage after a report about the same key, or `None` if nothing changes.
    pub fn merged(&self, report: &Self) -> Option<Self> {
        let counts = match report.resets.cmp(&self.resets) {
            Ordering::Less => return None,
            Ordering::Equal => self.counts.clone(),
            Ordering::Greater => BTreeMap::new(),
        };

        // The policy of a key never changes, and only the store knows whether it is former usage.
        let mut merged = Self {
            policy: self.policy.clone(),
            counts,
            reported_at: None,
            ..report.clone()
        };
        for (process, reported) in &report.counts {
            if !merged.is_in_old_total(*process) {
                let count = merged.counts.entry(*process).or_default();
                *count = (*count).max(*reported);
            }
        }
        merged.merge_old_processes();
        (merged != *self).then_some(merged)
    }

    /// Returns true if the count of this process is already part of the total of older processes.
    pub fn is_in_old_total(&self, process: NodeProcess) -> bool {
        if process.is_old_total() || !self.counts.contains_key(&process.old_total()) {
            return false;
        }

        // Processes move into the total oldest first, so it includes all before the oldest with its
        // own count.
        let oldest = self.processes_of(process.node).next();
        oldest.is_some_and(|oldest| process.at_ms < oldest.at_ms)
    }

    /// Returns the processes of a node that have their own count, the oldest first.
    fn processes_of(&self, node: NodeId) -> impl Iterator<Item = NodeProcess> {
        let first = NodeProcess {
            node,
            at_ms: OLD_TOTAL_AT_MS + 1,
        };
        let last = NodeProcess {
            node,
            at_ms: u64::MAX,
        };
        self.counts.range(first..=last).map(|(process, _)| *process)
    }

    /// Returns the oldest process of a node that has more than [`PROCESSES_MAX`] counts.
    fn excess_process(&self, node: NodeId) -> Option<NodeProcess> {
        if self.processes_of(node).count() <= PROCESSES_MAX {
            return None;
        }
        self.processes_of(node).next()
    }

    /// Moves the counts of excess processes into the total of their node's older processes.
    fn merge_old_processes(&mut self) {
        if self.counts.len() <= PROCESSES_MAX {
            return;
        }
        let nodes: Vec<NodeId> = self.counts.keys().map(|process| process.node).collect();
        for node in nodes {
            while let Some(oldest) = self.excess_process(node) {
                let count = self.counts.remove(&oldest).unwrap_or_default();
                let sum = self.counts.entry(oldest.old_total()).or_default();
                sum.used = sum.used.saturating_add(count.used);
            }
        }
    }
}

/// The replicated usage of all quotas. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Usage {
    by_key: OrdMap<u64, Arc<QuotaUsage>>,
    /// The keys that have a consumer, each after the [`hash_name`] of that consumer.
    by_consumer: OrdSet<(u32, u64)>,
}

/// Stands for the name of a consumer in an index, which so needs no copy of the name.
fn hash_name(consumer: &str) -> u32 {
    crc32fast::hash(consumer.as_bytes())
}

fn index_entry(usage: &QuotaUsage) -> Option<(u32, u64)> {
    Some((hash_name(consumer_in(&usage.by)?), usage.key))
}

impl Usage {
    /// Applies reports, and returns the keys whose usage was changed. New keys beyond
    /// `capacity` are ignored.
    pub fn apply(&mut self, reports: &[QuotaUsage], capacity: usize) -> Vec<u64> {
        let mut changed = Vec::new();
        for report in reports {
            let texts = [&report.policy, &report.limit_name, &report.by];
            if texts.iter().any(|text| text.len() > TEXT_BYTES_MAX) {
                continue;
            }

            let merged = match self.by_key.get(&report.key) {
                Some(usage) => usage.merged(report),
                None if !self.has_room_for(report, capacity) => continue,
                None => {
                    // Start without counts and resets, so that either is a change.
                    let unused = QuotaUsage {
                        counts: BTreeMap::new(),
                        resets: 0,
                        reported_at: None,
                        ..report.clone()
                    };
                    unused.merged(report)
                }
            };
            if let Some(usage) = merged {
                self.insert(usage);
                changed.push(report.key);
            }
        }
        changed
    }

    /// True if the key of this report may be added. Resets have a reserve of their own.
    fn has_room_for(&self, report: &QuotaUsage, capacity: usize) -> bool {
        let keys_max = if report.resets == 0 {
            capacity
        } else {
            capacity + RESET_KEYS_MAX
        };
        self.by_key.len() < keys_max
    }

    /// Marks the selected keys as [former usage](QuotaUsage::mark_as_former), and returns them.
    pub fn mark_as_former(&mut self, is_inherited: impl Fn(&QuotaUsage) -> bool) -> Vec<u64> {
        let inherited = self
            .iter()
            .filter(|used| !used.is_former() && is_inherited(used));
        let inherited: Vec<Arc<QuotaUsage>> = inherited.cloned().collect();
        for used in &inherited {
            let mut former = QuotaUsage::clone(used);
            former.mark_as_former();
            self.insert(former);
        }
        inherited.iter().map(|used| used.key).collect()
    }

    /// Returns the number of keys.
    pub fn key_count(&self) -> usize {
        self.by_key.len()
    }

    /// Replaces the usage of a key.
    pub fn insert(&mut self, usage: QuotaUsage) {
        let usage = Arc::new(usage);
        let old = self.by_key.insert(usage.key, usage.clone());
        // Most reports only raise a count.
        if old.as_ref().is_some_and(|old| old.by == usage.by) {
            return;
        }

        if let Some(entry) = old.as_deref().and_then(index_entry) {
            self.by_consumer.remove(&entry);
        }
        if let Some(entry) = index_entry(&usage) {
            self.by_consumer.insert(entry);
        }
    }

    /// Deletes the usage of a key.
    pub fn remove(&mut self, key: u64) {
        let old = self.by_key.remove(&key);
        if let Some(entry) = old.as_deref().and_then(index_entry) {
            self.by_consumer.remove(&entry);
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

    /// Returns the usage of a consumer's keys in the order of the keys. Reads no other keys.
    pub fn of_consumer(&self, consumer: &str) -> Vec<&QuotaUsage> {
        let hash = hash_name(consumer);
        self.by_consumer
            .range::<_, (u32, u64)>((hash, 0)..=(hash, u64::MAX))
            .filter_map(|(_, key)| self.by_key.get(key))
            .map(Arc::as_ref)
            .filter(|used| consumer_in(&used.by) == Some(consumer))
            .collect()
    }

    /// Returns the number of keys that have a consumer.
    pub fn consumer_key_count(&self) -> usize {
        self.by_consumer.len()
    }

    /// Returns true if both are clones of the same value. Does not compare the content.
    pub fn is_same(&self, other: &Self) -> bool {
        self.by_key.ptr_eq(&other.by_key)
    }

    /// Returns the keys whose usage differs, in time proportional to their number.
    pub fn changed_since(&self, before: &Self) -> Vec<u64> {
        let differing = before.by_key.diff(&self.by_key).map(|item| match item {
            DiffItem::Add(key, _) | DiffItem::Remove(key, _) => *key,
            DiffItem::Update { new: (key, _), .. } => *key,
        });
        differing.collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CAPACITY: usize = 100;

    fn start(node: u64, at_ms: u64) -> NodeProcess {
        NodeProcess {
            node: NodeId(node),
            at_ms,
        }
    }

    fn used(key: u64, period: u32, counts: &[(u64, u64, u64)]) -> QuotaUsage {
        QuotaUsage {
            key,
            period,
            ends_at_s: u64::from(period) * 3_600 + 31 * 86_400,
            policy: "p".into(),
            limit_name: String::new(),
            by: String::new(),
            limit: 10,
            resets: 0,
            reported_at: None,
            counts: counts
                .iter()
                .map(|(node, at_ms, used)| {
                    (
                        start(*node, *at_ms),
                        Count {
                            refunds: 0,
                            used: *used,
                        },
                    )
                })
                .collect(),
        }
    }

    #[test]
    fn the_index_of_consumers_follows_each_change() {
        let mut usage = Usage::default();
        // The first two names have the same hash.
        for (key, by) in [
            (1, "consumer plumless"),
            (2, "consumer buckeroo"),
            (3, "route a, consumer plumless"),
            (4, "consumer plumless"),
            (4, "address 192.0.2.1"),
            (5, "consumer plumless"),
            (5, "consumer plumless"),
        ] {
            usage.insert(QuotaUsage {
                by: by.to_owned(),
                ..used(key, 24, &[])
            });
        }
        usage.remove(1);

        let found = usage.of_consumer("plumless");
        assert_eq!(Vec::from_iter(found.iter().map(|used| used.key)), [3, 5]);
        assert_eq!(usage.consumer_key_count(), 3);
    }

    #[test]
    fn counts_only_grow_until_a_reset() {
        let mut usage = Usage::default();
        assert_eq!(
            usage.apply(&[used(1, 24, &[(1, 5, 10), (2, 5, 3)])], CAPACITY),
            [1]
        );
        assert_eq!(
            usage.apply(&[used(1, 24, &[(1, 5, 8)])], CAPACITY),
            [] as [u64; 0]
        );
        assert_eq!(
            usage.apply(&[used(1, 24, &[(1, 6, 2), (2, 5, 4)])], CAPACITY),
            [1]
        );
        assert_eq!(usage.get(1).unwrap().total(), 16);

        let reset = QuotaUsage {
            resets: 1,
            ..used(1, 24, &[])
        };
        let after = QuotaUsage {
            resets: 1,
            ..used(1, 24, &[(2, 5, 1)])
        };
        usage.apply(
            &[reset.clone(), after, used(1, 24, &[(1, 5, 99)]), reset],
            CAPACITY,
        );
        assert_eq!(
            usage.get(1).unwrap().total(),
            1,
            "late reports and a repeated reset change nothing"
        );
    }

    #[test]
    fn a_refund_lowers_a_count_in_any_order_of_reports() {
        let report = |(refunds, used): (u32, u64)| QuotaUsage {
            counts: [(start(1, 5), Count { refunds, used })].into(),
            ..self::used(1, 24, &[])
        };
        for order in [[(0, 400), (1, 10), (1, 15)], [(1, 15), (1, 10), (0, 400)]] {
            let mut usage = Usage::default();
            usage.apply(&order.map(report), CAPACITY);
            assert_eq!(usage.get(1).unwrap().total(), 15);
        }
    }

    #[test]
    fn a_short_month_is_kept_until_the_next_one_has_ended() {
        let february = QuotaUsage {
            ends_at_s: 29 * 86_400,
            ..used(1, 24, &[])
        };
        let march = used(2, 29 * 24, &[]);
        assert!(
            february.is_followed_by(&march) && february.expires_at().as_secs() > march.ends_at_s
        );
        assert_eq!(period_key(period_key(7, 24), 24), 7);
    }

    #[test]
    fn the_counts_of_old_processes_are_added_up_once() {
        let mut usage = Usage::default();
        for at_ms in 1..=9 {
            usage.apply(&[used(1, 24, &[(1, at_ms, 10)])], CAPACITY);
        }
        let known = usage.get(1).unwrap().clone();
        assert_eq!((known.total(), known.counts.len()), (90, PROCESSES_MAX + 1));
        // A late report about an old process changes nothing, and neither does a repeated report.
        usage.apply(
            &[used(1, 24, &[(1, 2, 50)]), QuotaUsage::clone(&known)],
            CAPACITY,
        );
        assert_eq!(usage.get(1).unwrap().total(), 90);
    }

    #[test]
    fn the_number_of_keys_and_the_length_of_names_are_limited() {
        let mut usage = Usage::default();
        let many: Vec<QuotaUsage> = (10..10 + CAPACITY as u64)
            .map(|key| used(key, 700, &[(1, 1, 1)]))
            .collect();
        usage.apply(&many, CAPACITY);

        let before = usage.clone();
        assert_eq!(
            usage.apply(&[used(3, 700, &[(1, 1, 1)])], CAPACITY),
            [] as [u64; 0],
            "there is no room"
        );
        assert_eq!(
            usage.apply(
                &[QuotaUsage {
                    resets: 1,
                    ..used(3, 700, &[])
                }],
                CAPACITY
            ),
            [3]
        );

        usage.remove(10);
        assert_eq!(usage.changed_since(&before), [3, 10]);
        assert!(usage.is_same(&usage.clone()) && !usage.is_same(&before));
        let long = QuotaUsage {
            by: "x".repeat(TEXT_BYTES_MAX + 1),
            ..used(11, 700, &[(1, 1, 9)])
        };
        assert_eq!(usage.apply(&[long], CAPACITY), [] as [u64; 0]);
    }

    proptest! {
        #[test]
        fn reports_have_the_same_result_in_any_order(
            reports in prop::collection::vec(
                (1_u64..3, 1_u32..3, 1_u64..3, 1_u64..4, 0_u64..9),
                0..20,
            ),
            seed in any::<u64>(),
        ) {
            let reports: Vec<QuotaUsage> = reports
                .iter()
                .map(|&(key, resets, node, at_ms, count)| QuotaUsage {
                    resets,
                    ..used(key, 24, &[(node, at_ms, count)])
                })
                .collect();
            let mut shuffled = reports.clone();
            let mut dice = seed;
            for at in (1..shuffled.len()).rev() {
                dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                shuffled.swap(at, usize::try_from((dice >> 33) % (at as u64 + 1)).unwrap());
            }
            let mut one = Usage::default();
            let mut other = Usage::default();
            one.apply(&reports, CAPACITY);
            for report in &shuffled {
                other.apply(std::slice::from_ref(report), CAPACITY);
            }
            prop_assert!(one.iter().eq(other.iter()));
        }
    }
}
