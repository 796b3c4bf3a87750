//! Reports the usage of each key, for the admin API and for nodes that start.

use std::{num::NonZeroU64, sync::atomic::Ordering::Relaxed};

use crate::{Limiter, Record, Rule, limiter::escrow::whole, slot::Slot, time::Tick};

/// The usage of a limit with a time window, as far as this node knows.
#[derive(Debug, Clone, PartialEq)]
pub struct Usage {
    /// The digest of the key.
    pub key: NonZeroU64,
    /// The limit.
    pub rule: Rule,
    /// Requests that this node admitted in this window.
    pub admitted: u32,
    /// Requests that this node refused since it started to track the key. Wraps around.
    pub refused: u32,
    /// The remaining limit for all nodes that share it.
    pub remaining: u32,
    /// Requests that each peer reported for this window.
    pub peers: Vec<PeerCount>,
}

/// The count of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerCount {
    /// The number of the peer, as passed to [`crate::Pusher::receive`].
    pub number: usize,
    /// Requests that the peer admitted in this window or period.
    pub admitted: u32,
    /// The [number of refunds](Record::refunds) before that count.
    pub refunds: u32,
}

impl Usage {
    /// Returns how many requests all nodes admitted in this window.
    pub fn admitted_by_cluster(&self) -> u64 {
        self.peers.iter().fold(self.admitted.into(), |sum, peer| sum + u64::from(peer.admitted))
    }

    /// Returns the used fraction of the limit: 1 if nothing remains.
    pub fn used_fraction(&self) -> f64 {
        1.0 - f64::from(self.remaining) / f64::from(self.rule.limit())
    }
}

/// The usage of a calendar period, as far as this node knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeriodUsage {
    /// The digest of the key.
    pub key: NonZeroU64,
    /// The number of the period.
    pub period: u32,
    /// The limit. `None` until this node receives the first request.
    pub limit: Option<u32>,
    /// Requests that this node admitted since it started.
    pub admitted: u32,
    /// The [number of refunds](Record::refunds) before that count.
    pub refunds: u32,
    /// Requests that each peer reported.
    pub peers: Vec<PeerCount>,
    /// Requests that were counted by former processes without a peer number.
    pub base: u32,
    /// How often the key was reset. During a reset, this may still be the earlier number.
    pub resets: u32,
}

/// The counts of a key with a long window, as far as this node knows.
#[derive(Debug, Clone, PartialEq)]
pub struct LongWindow {
    /// The counts of this node.
    pub own: Record,
    /// The counts of each peer, with its number. `None` if the key is not shared with peers.
    pub peers: Option<Vec<(usize, Record)>>,
}

impl PeriodUsage {
    /// Returns the usage by all nodes.
    pub fn total(&self) -> u64 {
        let local = u64::from(self.admitted) + u64::from(self.base);
        self.peers.iter().fold(local, |sum, peer| sum + u64::from(peer.admitted))
    }
}

impl Limiter {
    /// Returns the usage of all calendar periods, in no particular order. Reads the whole table,
    /// but does not block other threads.
    pub fn periods(&self) -> impl Iterator<Item = PeriodUsage> + '_ {
        let slots = self.counters_if_any().map(|counters| counters.table.slots()).unwrap_or_default();
        // Read these first, so that counts from before a reset never get the new number.
        let resets = self.resets.lock().clone();
        (0..).zip(slots).filter_map(move |(index, slot)| {
            let (key, period) = (slot.current_key()?, slot.period()?);
            let (refunds, count) = (self.counters().table.refunds(index), slot.count());
            let peers = self.peer_counts(key, slot, period);
            Some(PeriodUsage {
                key,
                period,
                limit: slot.rule().map(Rule::limit).filter(|limit| *limit != Rule::LIMIT_MAX),
                admitted: if count.window == period { count.admitted } else { 0 },
                refunds,
                peers,
                base: slot.previous.load(Relaxed),
                resets: resets.get(&key).map_or(0, |resets| resets.count),
            })
        })
    }

    /// Returns the usage of all keys with time windows, in no particular order. Reads the whole
    /// table, but does not block other threads.
    pub fn usage(&self, now_us: u64) -> impl Iterator<Item = Usage> + '_ {
        let slots = self.counters_if_any().map(|counters| counters.table.slots()).unwrap_or_default();
        (0..).zip(slots).filter_map(move |(index, slot)| self.usage_of(index, slot, now_us))
    }

    /// Returns the counts of all keys with long windows, in no particular order. Reads the whole
    /// table, but does not block other threads.
    pub fn long_windows(&self, now_us: u64) -> impl Iterator<Item = LongWindow> + '_ {
        let slots = self.counters_if_any().map(|counters| counters.table.slots()).unwrap_or_default();
        // Read these first, so that counts from before a reset never get the new number.
        let resets = self.resets.lock().clone();
        (0..).zip(slots).filter_map(move |(index, slot)| {
            let (key, rule) = (slot.current_key()?, slot.rule().filter(|rule| rule.has_long_window())?);
            let (window, _) = rule.window(now_us);
            let resets = resets.get(&key).map_or(0, |resets| resets.count);
            let record = |(current, previous): (u32, u32), timelines: [u64; 2], last_at: u32| Record {
                previous,
                timelines,
                last_at,
                rule: Some(rule),
                resets,
                ..Record::new(key, window, current)
            };
            let (table, blocks) = (&self.counters().table, &self.counters().blocks);
            let block = blocks.owned_by(key.get(), slot.block.load(Relaxed));
            let reports = blocks.numbered_peer_reports(block, window, Tick::at(now_us));
            let peers = reports.filter_map(|(number, _)| {
                let report = blocks.report(block, number)?;
                let last_at = report.last_at.load(Relaxed);
                Some((number, record(report.counts(window), report.timelines.load(), last_at)))
            });
            Some(LongWindow {
                own: record(slot.counts(window), table.timelines(index).load(), slot.last_at(rule)),
                peers: (block != 0).then(|| peers.collect()),
            })
        })
    }

    /// Returns this node's counts of the slot with this index, without rates.
    pub(crate) fn own_record(&self, index: u32, key: NonZeroU64, rule: Rule, now_us: u64) -> Record {
        let table = &self.counters().table;
        let slot = table.slot(index);
        slot.advance_window(rule, now_us);
        let (refunds, count) = (table.refunds(index), slot.count());
        let unpushed = count.admitted.saturating_sub(slot.pushed.load(Relaxed));
        Record {
            previous: if rule.period().is_some() { 0 } else { slot.previous.load(Relaxed) },
            timelines: table.timelines(index).load(),
            last_at: slot.last_at(rule),
            last_count: if rule.is_small() { unpushed.clamp(1, Rule::SMALL_LIMIT_MAX) } else { 1 },
            rule: rule.is_in_records().then_some(rule),
            resets: self.resets(key),
            refunds,
            ..Record::new(key, count.window, count.admitted)
        }
    }

    /// Returns the counts of the peers that have reported about this window or period.
    fn peer_counts(&self, key: NonZeroU64, slot: &Slot, window: u32) -> Vec<PeerCount> {
        let blocks = &self.counters().blocks;
        let reports = blocks.reports(blocks.owned_by(key.get(), slot.block.load(Relaxed)));
        let counts = reports.enumerate().map(|(number, report)| {
            let refunds = report.refunds();
            PeerCount { number, admitted: report.counts(window).0, refunds }
        });
        counts.filter(|peer| peer.admitted > 0 || peer.refunds > 0).collect()
    }

    fn usage_of(&self, index: u32, slot: &Slot, now_us: u64) -> Option<Usage> {
        let (key, rule) = (slot.current_key()?, slot.rule()?);
        if rule.period().is_some() {
            return None;
        }
        let (window, _) = rule.window(now_us);
        let (admitted, peers) = (slot.counts(window).0, self.peer_counts(key, slot, window));
        let used = (f64::from(rule.limit()) - self.remaining_at(index, rule, now_us)).round();
        let remaining = whole(f64::from(rule.limit()) - used);
        let refused = slot.refused.load(Relaxed);
        (used > 0.0 || refused > 0).then_some(Usage { key, rule, admitted, refused, remaining, peers })
    }
}
