//! Exchanges the numbers of requests in flight with the other nodes, and computes how many requests
//! this node may have in flight.
//!
//! The remainder of a limit is divided equally among the nodes that have requests in flight or have
//! refused some, so that all of them can use their share at the same time. A node informs the
//! others at once when it has used a large part of the remainder, and within 50 ms when requests
//! have ended.

use std::{
    collections::{BTreeMap, HashMap},
    num::NonZeroU64,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use crate::{
    PUSH_INTERVAL_US, Scope,
    gauge::{GaugeTable, Gauges, Slot},
};

/// The time between two updates of all keys in use.
pub(crate) const SCAN_INTERVAL_US: u64 = 50_000;
/// The time after which an unchanged count is sent again.
const RESEND_US: u64 = 500_000;
/// The time after which the report of another node is ignored.
const REPORT_TTL_US: u64 = 1_700_000;
/// Until it has heard from its peers, a node may use `1 / FIRST_DIVISOR` of the remainder.
pub(crate) const FIRST_DIVISOR: u32 = 2;
/// A node pushes once it has used `1 / PUSH_DIVISOR` of its equal share of the remainder.
const PUSH_DIVISOR: u32 = 8;
/// The maximum burst of pushes for a key that was idle.
const PUSH_BURST: u64 = 8;
/// How long a node reports that it needs a larger share after it has refused a request.
const NEEDS_MORE_US: u64 = 150_000;
/// The maximum number of keys that are stored for other nodes.
const REPORTED_KEYS_MAX: usize = 65_536;

/// The number of requests that a node has in flight for a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GaugeRecord {
    /// The digest of the key.
    pub key: NonZeroU64,
    /// Requests in flight, less than 2^31.
    pub in_flight: u32,
    /// True if the node has recently refused requests, and so needs a larger share.
    pub needs_more: bool,
}

/// The last report of another node.
#[derive(Debug, Clone, Copy)]
struct NodeReport {
    in_flight: u32,
    needs_more: bool,
    received_at_us: u64,
}

/// A key that this node counts.
#[derive(Debug, Default)]
struct TrackedKey {
    index: u32,
    /// The last record that was sent, and when.
    pushed_count: u32,
    pushed_needs_more: bool,
    pushed_at_us: u64,
    /// The theoretical time of the next push (generic cell rate algorithm, ITU-T I.371).
    theoretical_push_us: u64,
    /// When a request was last refused.
    refused_at_us: u64,
}

impl TrackedKey {
    fn needs_more(&self, now_us: u64) -> bool {
        now_us.abs_diff(self.refused_at_us) < NEEDS_MORE_US
    }

    /// Returns how long the next push must wait, in microseconds.
    fn push_delay_us(&self, now_us: u64) -> u64 {
        let backlog_us = self.theoretical_push_us.saturating_sub(now_us);
        // A larger value is impossible unless the clock was set back.
        let backlog_us = if backlog_us > 2 * PUSH_BURST * PUSH_INTERVAL_US { 0 } else { backlog_us };
        backlog_us.saturating_sub((PUSH_BURST - 1) * PUSH_INTERVAL_US)
    }
}

/// Exchanges the counters of [`Gauges`] with the other nodes.
#[derive(Debug)]
pub struct GaugePusher {
    gauges: Arc<Gauges>,
    node_id: u64,
    nodes: u32,
    tracked: HashMap<u64, TrackedKey>,
    reports: HashMap<u64, BTreeMap<u64, NodeReport>>,
    /// The number of keys that each node has reported.
    keys_by_node: HashMap<u64, usize>,
    /// Keys whose push is delayed by the push rate limit.
    waiting: Vec<u64>,
    /// Duplicate slots to free. They arise when two threads claim a slot for the same key
    /// concurrently.
    duplicate_slots: Vec<u32>,
    next_scan_us: u64,
}

impl GaugePusher {
    pub(crate) fn new(gauges: Arc<Gauges>) -> Self {
        Self {
            gauges,
            node_id: 0,
            nodes: 1,
            tracked: HashMap::new(),
            reports: HashMap::new(),
            keys_by_node: HashMap::new(),
            waiting: Vec::new(),
            duplicate_slots: Vec::new(),
            next_scan_us: 0,
        }
    }

    /// Sets the id of this node, and how many nodes share the limits (including this node).
    pub fn set_nodes(&mut self, node_id: u64, nodes: u32) {
        self.node_id = node_id;
        self.nodes = nodes.max(1);
    }

    /// Stores a record from another node. [`Self::poll`] must be called afterwards.
    pub fn receive(&mut self, node: u64, record: &GaugeRecord, now_us: u64) {
        let key = record.key.get();
        if record.in_flight == 0 && !record.needs_more {
            if let Some(nodes) = self.reports.get_mut(&key) {
                nodes.remove(&node);
            }
        } else if self.reports.contains_key(&key) || self.may_add_key(node) {
            let report = NodeReport {
                in_flight: record.in_flight,
                needs_more: record.needs_more,
                received_at_us: now_us,
            };
            if self.reports.entry(key).or_default().insert(node, report).is_none() {
                *self.keys_by_node.entry(node).or_default() += 1;
            }
        }
        if let Some(tracked) = self.tracked.get(&key) {
            let gauges = self.gauges.clone();
            self.update_share(gauges.table().slot(tracked.index), key, now_us);
        }
    }

    /// True if this node may report another new key. A node can use at most half of the free slots,
    /// so that one node cannot take them all.
    fn may_add_key(&self, node: u64) -> bool {
        self.keys_by_node.get(&node).copied().unwrap_or_default()
            < REPORTED_KEYS_MAX.saturating_sub(self.reports.len())
    }

    /// Sends all records that are due. Returns when to call this function again, in microseconds
    /// since the Unix epoch, or `None` if there is nothing to wait for. If [`Gauges::acquire`]
    /// requests it, call this function earlier.
    pub fn poll(&mut self, now_us: u64, mut send: impl FnMut(GaugeRecord)) -> Option<u64> {
        let gauges = self.gauges.clone();
        let table = gauges.table_if_any()?;
        let mut keys = std::mem::take(&mut self.waiting);
        while let Some(index) = table.queue.pop() {
            let slot = table.slot(index);
            slot.clear_queued();
            let key = slot.key();
            if key != 0 && table.find(key) == Some(index) {
                self.tracked.entry(key).or_default().index = index;
                keys.push(key);
            } else if key != 0 {
                self.duplicate_slots.push(index);
            }
        }
        keys.sort_unstable();
        keys.dedup();
        let next =
            keys.into_iter().filter_map(|key| self.update_key(table, key, false, now_us, &mut send)).min();
        if now_us >= self.next_scan_us || self.next_scan_us - now_us > SCAN_INTERVAL_US {
            self.next_scan_us = now_us + SCAN_INTERVAL_US;
            self.duplicate_slots.retain(|index| !table.free(*index));
            self.reports.retain(|_, nodes| {
                nodes.retain(|_, report| is_current(report, now_us));
                !nodes.is_empty()
            });
            self.keys_by_node.clear();
            for node in self.reports.values().flat_map(BTreeMap::keys) {
                *self.keys_by_node.entry(*node).or_default() += 1;
            }
            for key in self.tracked.keys().copied().collect::<Vec<_>>() {
                self.update_key(table, key, true, now_us, &mut send);
            }
        }
        let next = next.map(|push_delay_us| now_us + push_delay_us);
        let is_idle = self.tracked.is_empty() && self.reports.is_empty() && self.duplicate_slots.is_empty();
        let next_scan = (!is_idle).then_some(self.next_scan_us);
        next.into_iter().chain(next_scan).min()
    }

    /// Updates one key: sends a record if one is due, and computes the share of this node. If
    /// `is_scan` is true, this also reports lower counts and drops unused keys. Returns how long
    /// the push must wait, in microseconds.
    fn update_key(
        &mut self,
        table: &GaugeTable,
        key: u64,
        is_scan: bool,
        now_us: u64,
        send: &mut impl FnMut(GaugeRecord),
    ) -> Option<u64> {
        let tracked = self.tracked.get_mut(&key)?;
        let slot = table.slot(tracked.index);
        let limit = slot.limit().filter(|_| slot.key() == key);
        let (Some(limit), count) = (limit, slot.count()) else {
            self.tracked.remove(&key);
            return None;
        };
        if slot.take_has_refused() {
            tracked.refused_at_us = now_us;
        }
        let needs_more = tracked.needs_more(now_us);
        let is_urgent =
            count >= slot.push_threshold.load(Relaxed) || needs_more && !tracked.pushed_needs_more;
        let has_changed = count != tracked.pushed_count || needs_more != tracked.pushed_needs_more;
        let must_resend = count > 0 && now_us.abs_diff(tracked.pushed_at_us) >= RESEND_US;
        let mut push_delay_us = 0;
        if (is_urgent || is_scan && (has_changed || must_resend))
            && limit.scope() != Scope::Node
            && self.nodes > 1
        {
            push_delay_us = tracked.push_delay_us(now_us);
            if push_delay_us == 0 {
                (tracked.pushed_count, tracked.pushed_needs_more, tracked.pushed_at_us) =
                    (count, needs_more, now_us);
                tracked.theoretical_push_us = tracked.theoretical_push_us.max(now_us) + PUSH_INTERVAL_US;
                if let Some(key) = NonZeroU64::new(key) {
                    send(GaugeRecord { key, in_flight: count, needs_more });
                }
            } else if !is_scan {
                self.waiting.push(key);
            }
        }
        let needs_no_push = limit.scope() == Scope::Node || self.nodes == 1;
        let is_reported = needs_no_push || !has_changed;
        let is_unused =
            is_scan && count == 0 && is_reported && !needs_more && !self.reports.contains_key(&key);
        if is_unused && table.free(tracked.index) {
            self.tracked.remove(&key);
            return None;
        }
        self.update_share(slot, key, now_us);
        if push_delay_us > 0 {
            // `poll` will push the key later, so requests need not wake the pusher until then.
            slot.push_threshold.store(u32::MAX, Relaxed);
        }
        (push_delay_us > 0 && !is_scan).then_some(push_delay_us)
    }

    /// Computes how many requests this node may have in flight for a key.
    fn update_share(&self, slot: &Slot, key: u64, now_us: u64) {
        let (Some(limit), Some(tracked)) = (slot.limit(), self.tracked.get(&key)) else { return };
        let total = limit.limit();
        let reports = self.reports.get(&key).filter(|_| limit.scope() != Scope::Node);
        let reports = reports.into_iter().flatten().filter(|(_, report)| is_current(report, now_us));
        let (mut contenders, mut others) = (Contenders::alone(tracked.needs_more(now_us)), 0_u32);
        for (node, report) in reports {
            others = others.saturating_add(report.in_flight);
            contenders.add(report, *node < self.node_id);
        }
        let count = slot.count();
        let remaining = total.saturating_sub(others).saturating_sub(count);
        let is_shared = self.nodes > 1 && limit.scope() != Scope::Node;
        let equal_share = contenders.equal_share(total);
        let allowed = if count.saturating_add(others) > total {
            // The nodes exceed the limit together. Each keeps at most its equal share, unless the
            // others leave more.
            total.saturating_sub(others).max(count.min(equal_share))
        } else if remaining == 0 && contenders.others_need_more() && count > equal_share {
            // Nothing remains, but other nodes need more. Nodes above their equal share return half
            // of the difference.
            count - (count - equal_share).div_ceil(2)
        } else if contenders.nodes == 1 && is_shared {
            // No other node is known to use this limit, but one could start at the same time.
            (tracked.pushed_count + remaining.div_ceil(FIRST_DIVISOR)).max(count)
        } else {
            count + contenders.share_of_remaining(remaining)
        };
        slot.others.store(others, Relaxed);
        slot.allowed.store(allowed, Relaxed);
        let step = (remaining / (PUSH_DIVISOR * self.nodes)).max(1);
        slot.push_threshold
            .store(if is_shared { tracked.pushed_count.saturating_add(step) } else { u32::MAX }, Relaxed);
    }
}

/// The nodes that use a limit or need a part of it, including this node. Nodes are ordered by id,
/// so that all of them divide a limit in the same way.
#[derive(Debug)]
struct Contenders {
    nodes: u32,
    /// The number of nodes with a lower id than this node.
    before: u32,
    /// The number of nodes that need more.
    needing_more: u32,
    /// The number of nodes with a lower id that need more.
    needing_more_before: u32,
    /// True if this node needs more.
    needs_more: bool,
}

impl Contenders {
    fn alone(needs_more: bool) -> Self {
        Self { nodes: 1, before: 0, needing_more: needs_more.into(), needing_more_before: 0, needs_more }
    }

    fn add(&mut self, report: &NodeReport, is_before: bool) {
        if report.in_flight > 0 || report.needs_more {
            self.nodes += 1;
            self.before += u32::from(is_before);
            self.needing_more += u32::from(report.needs_more);
            self.needing_more_before += u32::from(report.needs_more && is_before);
        }
    }

    fn others_need_more(&self) -> bool {
        self.needing_more > u32::from(self.needs_more)
    }

    /// Returns this node's equal share of `total`. Nodes with lower ids get one more if `total`
    /// cannot be divided equally.
    fn equal_share(&self, total: u32) -> u32 {
        total / self.nodes + u32::from(self.before < total % self.nodes)
    }

    /// Returns this node's share of the remainder. If it cannot be divided equally, nodes that need
    /// more get one more first. If no node needs more, each may take one more, because they will
    /// rarely all do so at the same time.
    fn share_of_remaining(&self, remaining: u32) -> u32 {
        let (even, rest) = (remaining / self.nodes, remaining % self.nodes);
        let has_one_more = match (self.needing_more, self.needs_more) {
            (0, _) => rest > 0,
            (_, true) => self.needing_more_before < rest,
            (needing_more, false) => needing_more + (self.before - self.needing_more_before) < rest,
        };
        even + u32::from(has_one_more)
    }
}

fn is_current(report: &NodeReport, now_us: u64) -> bool {
    now_us.abs_diff(report.received_at_us) < REPORT_TTL_US
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_of_all_nodes_add_up_to_the_remainder() {
        // Each bit stands for a node, and is set if the node needs more.
        for needing_more in 0_u32..16 {
            let needs_more = |node: u32| needing_more >> node & 1 == 1;
            for remaining in 0..20 {
                let share = |node_id: u32| {
                    let mut contenders = Contenders::alone(needs_more(node_id));
                    for node in (0..4).filter(|node| *node != node_id) {
                        contenders.add(
                            &NodeReport { in_flight: 1, needs_more: needs_more(node), received_at_us: 0 },
                            node < node_id,
                        );
                    }
                    contenders.share_of_remaining(remaining)
                };
                let shares: Vec<u32> = (0..4).map(share).collect();
                let sum: u32 = shares.iter().sum();
                match needing_more {
                    0 => assert!(
                        shares.iter().all(|share| *share == remaining.div_ceil(4)),
                        "{remaining}: {shares:?}"
                    ),
                    _ => assert_eq!(sum, remaining, "{needing_more:b}: {shares:?}"),
                }
            }
        }
    }
}
