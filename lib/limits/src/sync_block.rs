//! Sync blocks: the additional state of each key that nodes share. A block contains this node's
//! request rates and the last report of each peer.

use std::{
    cmp::Ordering,
    sync::{
        OnceLock,
        atomic::{
            AtomicU32, AtomicU64,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
};

use crossbeam_queue::ArrayQueue;

use crate::{
    RATE_TTL_US,
    record::Record,
    share,
    slot::{CLOCK_LAG_US_MAX, Count},
    time::Tick,
    timeline::Timelines,
};

/// Reports that are older than this are treated as this old. Otherwise their 32-bit timestamps
/// would wrap around.
const AGE_US_MAX: u64 = 60_000_000;
/// The highest rate that is accepted from a peer, in requests per second.
const RATE_MAX: f32 = 1e9;
/// The number of peers whose reports are allocated together.
const SEGMENT_PEERS: usize = 16;
/// Flag: the count of a calendar period is replicated.
const REPLICATED: u32 = !Record::REFUNDS_MAX;

/// This node's part of a block.
#[derive(Debug, Default)]
pub(crate) struct LocalState {
    /// The key that the block belongs to.
    pub(crate) key: AtomicU64,
    /// Admitted and received requests per second, as the bits of an `f32`.
    admitted_rate: AtomicU32,
    request_rate: AtomicU32,
    /// When the rates were last measured, and the counters at that time.
    pub(crate) measured_at: AtomicU32,
    pub(crate) measured_window: AtomicU32,
    pub(crate) measured_admitted: AtomicU32,
    pub(crate) measured_refused: AtomicU32,
    /// The last window whose predecessor was added to the metrics.
    pub(crate) last_completed_window: AtomicU32,
    /// When the key was last pushed.
    pub(crate) pushed_at: AtomicU32,
    /// The number of refunds in that push.
    pub(crate) pushed_refunds: AtomicU32,
    /// How often the interval between resends was doubled because the count did not change.
    pub(crate) doublings: AtomicU32,
    /// The theoretical time of the next push, for the rate limit on pushes (see
    /// `Pusher::push_backlog_us`).
    pub(crate) theoretical_push_at: AtomicU32,
}

impl LocalState {
    pub(crate) fn admitted_rate(&self) -> f32 {
        f32::from_bits(self.admitted_rate.load(Relaxed))
    }

    pub(crate) fn request_rate(&self) -> f32 {
        f32::from_bits(self.request_rate.load(Relaxed))
    }

    pub(crate) fn set_rates(&self, admitted: f32, requested: f32) {
        self.admitted_rate.store(admitted.to_bits(), Relaxed);
        self.request_rate.store(requested.to_bits(), Relaxed);
    }
}

/// The last report of a peer about a key.
#[derive(Debug, Default)]
pub(crate) struct StoredReport {
    /// The window number in the upper half, the number of admitted requests in the lower half.
    count: AtomicU64,
    /// The number of requests that the peer admitted in the previous window.
    previous: AtomicU32,
    /// The value of [`Record::timelines`] for the count.
    pub(crate) timelines: Timelines,
    /// Admitted and received requests per second, as the bits of an `f32`.
    admitted_rate: AtomicU32,
    request_rate: AtomicU32,
    /// When the report was received, or 0 if there is none.
    received_at: AtomicU32,
    /// The value of [`Record::last_at`] for the count.
    pub(crate) last_at: AtomicU32,
    /// The value of [`Record::refunds`] for the count, and the flag [`REPLICATED`].
    refunds: AtomicU32,
}

/// A fixed number of blocks, each with a slot for every peer.
#[derive(Debug)]
pub(crate) struct SyncBlocks {
    peers: usize,
    local: Box<[LocalState]>,
    /// Each segment has the reports of [`SEGMENT_PEERS`] peers for all blocks. Segments are allocated
    /// in order and on demand, so a small cluster does not pay for the maximum number of peers.
    segments: Box<[OnceLock<Box<[StoredReport]>>]>,
    free: ArrayQueue<u32>,
}

impl SyncBlocks {
    pub(crate) fn new(keys: usize, peers: usize) -> Self {
        let free = ArrayQueue::new(keys.max(1));
        // Block 0 stands for "no block".
        (1..=keys).filter_map(|number| u32::try_from(number).ok()).for_each(|number| {
            let _ = free.push(number);
        });
        let local = (0..=keys).map(|_| LocalState::default()).collect();
        let segments = (0..peers.div_ceil(SEGMENT_PEERS)).map(|_| OnceLock::new()).collect();
        Self { peers, local, segments, free }
    }

    /// Takes a free block. Returns `None` if all are in use.
    pub(crate) fn claim(&self) -> Option<u32> {
        self.free.pop()
    }

    /// Returns the number of free blocks.
    pub(crate) fn free_blocks(&self) -> usize {
        self.free.len()
    }

    /// True if there is a slot for the reports of this peer.
    pub(crate) fn has_peer(&self, peer: usize) -> bool {
        peer < self.peers
    }

    /// Clears a block and frees it. Does nothing for block 0.
    pub(crate) fn release(&self, block: u32) {
        if block == 0 {
            return;
        }
        let local = self.local(block);
        local.key.store(0, Relaxed);
        local.set_rates(0.0, 0.0);
        local.doublings.store(0, Relaxed);
        local.pushed_refunds.store(0, Relaxed);
        self.reports(block).for_each(StoredReport::clear);
        // The queue has room for all blocks.
        let _ = self.free.push(block);
    }

    pub(crate) fn local(&self, block: u32) -> &LocalState {
        &self.local[block as usize]
    }

    /// Returns `block` if it belongs to `key`, and otherwise 0. The block of a slot may still
    /// belong to the key that used the slot before.
    pub(crate) fn owned_by(&self, key: u64, block: u32) -> u32 {
        if self.local(block).key.load(Relaxed) == key { block } else { 0 }
    }

    /// Returns the allocated reports about a key, in the order of the peer numbers. Block 0 has none.
    pub(crate) fn reports(&self, block: u32) -> impl Iterator<Item = &StoredReport> + Clone {
        let first = block as usize * SEGMENT_PEERS;
        let segments = if block == 0 { &self.segments[..0] } else { &self.segments[..] };
        segments
            .iter()
            .map_while(OnceLock::get)
            .flat_map(move |segment| segment[first..first + SEGMENT_PEERS].iter())
    }

    /// Returns the report of one peer about a key, and allocates it if necessary. Block 0 has none.
    pub(crate) fn report(&self, block: u32, peer: usize) -> Option<&StoredReport> {
        if block == 0 || !self.has_peer(peer) {
            return None;
        }
        for segment in &self.segments[..=peer / SEGMENT_PEERS] {
            segment.get_or_init(|| {
                (0..self.local.len() * SEGMENT_PEERS).map(|_| StoredReport::default()).collect()
            });
        }
        self.segments[peer / SEGMENT_PEERS].get()?.get(block as usize * SEGMENT_PEERS + peer % SEGMENT_PEERS)
    }

    /// True if any peer has reported within this time.
    pub(crate) fn has_report_within(&self, block: u32, time_us: u64, now: Tick) -> bool {
        self.reports(block).any(|report| {
            let at = report.received_at.load(Relaxed);
            at != 0 && now.since_us(Tick(at)) < time_us
        })
    }

    /// True if everything that peers have reported about this period is replicated.
    pub(crate) fn is_replicated(&self, block: u32, period: u32) -> bool {
        self.reports(block).all(|report| report.is_replicated(period))
    }

    /// Keeps the timestamps of old reports from wrapping around, and clears the rates of these
    /// reports.
    pub(crate) fn clamp_timestamps(&self, block: u32, now: Tick) {
        let old = Tick(now.0.wrapping_sub(Tick::at(AGE_US_MAX).0));
        for report in self.reports(block) {
            let at = report.received_at.load(Relaxed);
            if at != 0 && now.after_us(Tick(at)).unsigned_abs() > AGE_US_MAX {
                report.admitted_rate.store(0, Relaxed);
                report.request_rate.store(0, Relaxed);
                report.received_at.store(old.0.max(1), Relaxed);
            }
        }
    }

    /// Deletes all reports of a peer.
    pub(crate) fn delete_peer(&self, peer: usize) {
        let Some(segment) = self.segments.get(peer / SEGMENT_PEERS).and_then(OnceLock::get) else { return };
        segment.iter().skip(peer % SEGMENT_PEERS).step_by(SEGMENT_PEERS).for_each(StoredReport::clear);
    }

    /// Returns the report of each peer, converted to this window.
    pub(crate) fn peer_reports(
        &self,
        block: u32,
        window: u32,
        now: Tick,
    ) -> impl Iterator<Item = share::PeerReport> + Clone + '_ {
        self.numbered_peer_reports(block, window, now).map(|(_, report)| report)
    }

    /// Returns the report of each peer with the peer's number, converted to this window.
    pub(crate) fn numbered_peer_reports(
        &self,
        block: u32,
        window: u32,
        now: Tick,
    ) -> impl Iterator<Item = (usize, share::PeerReport)> + Clone + '_ {
        let reports = self.reports(block).enumerate();
        reports.filter_map(move |(number, report)| Some((number, report.for_window(window, now)?)))
    }
}

impl StoredReport {
    pub(crate) fn clear(&self) {
        self.received_at.store(0, Relaxed);
        self.count.store(0, Relaxed);
        for word in [&self.previous, &self.admitted_rate, &self.request_rate, &self.last_at, &self.refunds] {
            word.store(0, Relaxed);
        }
    }

    /// Takes over the counts of the node's former process, and clears that report unless it is this one.
    /// The new process counts its refunds from 0.
    pub(crate) fn take_from(&self, other: &Self) {
        if other.received_at.load(Relaxed) == 0 {
            return;
        }
        self.refunds.store(0, Relaxed);
        if !std::ptr::eq(self, other) {
            self.count.fetch_max(other.count.load(Relaxed), Relaxed);
            self.previous.store(other.previous.load(Relaxed), Relaxed);
            self.timelines.store(other.timelines.load());
            self.received_at.store(other.received_at.load(Relaxed), Relaxed);
            self.last_at.store(other.last_at.load(Relaxed), Relaxed);
            other.clear();
        }
    }

    /// Returns the number of refunds. Read it before the counts.
    pub(crate) fn refunds(&self) -> u32 {
        self.refunds.load(Acquire) & !REPLICATED
    }

    /// Stores the replicated usage of a calendar period, unless the report is later.
    pub(crate) fn store_replicated(&self, period: u32, admitted: u32, refunds: u32, now: Tick) {
        let count = Count { window: period, admitted }.state();
        if self.received_at.load(Relaxed) == 0 {
            self.clear();
            self.received_at.store(now.0.max(1), Relaxed);
        }
        if (refunds, count) >= (self.refunds(), self.count.load(Relaxed)) {
            self.count.store(count, Relaxed);
            self.refunds.store(refunds | REPLICATED, Release);
        }
    }

    /// True if the reported usage of this period is replicated. A count of 0 need not be.
    fn is_replicated(&self, period: u32) -> bool {
        let Count { window: reported_window, admitted } = Count::from_state(self.count.load(Relaxed));
        reported_window != period || admitted == 0 || self.refunds.load(Relaxed) & REPLICATED != 0
    }

    /// Stores a record, and returns false if it is older than the current report.
    pub(crate) fn update(&self, record: &Record, now: Tick) -> bool {
        let count = Count { window: record.window, admitted: record.current }.state();
        let (refunds_before, before) = (self.refunds(), self.count.load(Relaxed));
        let refunds = record.refunds.min(Record::REFUNDS_MAX);
        let windows_ahead = record.window.wrapping_sub(Count::from_state(before).window).cast_signed();
        let is_first = self.received_at.load(Relaxed) == 0;
        let is_recent = now.since_us(Tick(self.received_at.load(Relaxed))) < CLOCK_LAG_US_MAX;
        match (windows_ahead, refunds.cmp(&refunds_before)) {
            // The record is delayed or repeated.
            (-2..0, _) | (0, Ordering::Less) if !is_first && is_recent => return false,
            // Between two refunds, the larger count is the later one. So delayed and repeated records do
            // no harm. With fewer refunds, the peer has dropped the key and counts them from 0 again.
            (0, Ordering::Equal | Ordering::Less) if !is_first => {
                self.count.store(before.max(count), Relaxed);
                self.previous.fetch_max(record.previous, Relaxed);
            }
            // The peer has refunded a cost, the next window has begun, or its clock was changed.
            _ => {
                self.count.store(count, Relaxed);
                self.previous.store(record.previous, Relaxed);
            }
        }
        if (refunds, self.count.load(Relaxed)) != (refunds_before, before) {
            self.refunds.store(refunds, Release);
        }
        if self.count.load(Relaxed) != before {
            self.last_at.store(record.last_at, Relaxed);
        }
        if self.count.load(Relaxed) == count {
            self.timelines.store(record.timelines);
        }
        // Peers may send any bits: treat an invalid rate as 0.
        let valid = |rate: f32| if rate.is_finite() { rate.clamp(0.0, RATE_MAX) } else { 0.0 };
        self.admitted_rate.store(valid(record.admitted_rate).to_bits(), Relaxed);
        self.request_rate.store(valid(record.request_rate).to_bits(), Relaxed);
        self.received_at.store(now.0.max(1), Relaxed);
        true
    }

    /// Returns the requests that the peer has reported for this window and for the previous one.
    pub(crate) fn counts(&self, window: u32) -> (u32, u32) {
        let Count { window: reported_window, admitted } = Count::from_state(self.count.load(Relaxed));
        let previous = self.previous.load(Relaxed);
        match reported_window.wrapping_sub(window) {
            0 => (admitted, previous),
            // The peer's last report is from the previous window, or its clock is slightly ahead.
            u32::MAX => (0, admitted),
            1 => (previous, 0),
            _ => (0, 0),
        }
    }

    /// Converts the report to the window that is current on this node. Returns `None` if the peer
    /// has not reported.
    fn for_window(&self, window: u32, now: Tick) -> Option<share::PeerReport> {
        let at = self.received_at.load(Relaxed);
        if at == 0 {
            return None;
        }
        let (current, previous) = self.counts(window);
        let age_us = now.since_us(Tick(at));
        let rate = |bits: &AtomicU32| {
            let per_second = f64::from(f32::from_bits(bits.load(Relaxed)));
            if age_us < RATE_TTL_US { per_second / 1e6 } else { 0.0 }
        };
        Some(share::PeerReport {
            current: current.into(),
            previous: previous.into(),
            timeline: self.timelines.of_window(window.wrapping_sub(1)).load(Relaxed),
            admitted_rate: rate(&self.admitted_rate),
            request_rate: rate(&self.request_rate),
            age_us: age_us as f64,
        })
    }
}
