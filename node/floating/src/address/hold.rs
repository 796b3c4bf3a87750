//! The state of the node that holds an address: when it announces the address, and how far a
//! handover has come. All times are milliseconds of a monotonic clock.

use base::handover::HandoverStep;

use super::Packet;
use crate::report::{NodeId, Role};

/// The minimum time between two announcements.
const FAST_INTERVAL_MS: u64 = 1_000;
/// How long a new holder announces the address each second.
const FAST_PHASE_MS: u64 = 5_000;
/// The time between later announcements.
const SLOW_INTERVAL_MS: u64 = 10_000;
/// When [`HandoverStep::Drain`] begins, from the start of the handover.
const DRAIN_AT_MS: u64 = 1_000;
/// The earliest end of a handover. Until then, a handshake may be on its way.
const END_MIN_MS: u64 = DRAIN_AT_MS + 250;
/// When [`HandoverStep::Close`] begins.
const CLOSE_AT_MS: u64 = DRAIN_AT_MS + 2_500;
/// The latest end of a handover. Clients repeat a dropped SYN after 1 s and after 3 s.
const END_MAX_MS: u64 = CLOSE_AT_MS + 200;
/// How long a handover that balances the addresses may be postponed.
const POSTPONED_MAX_MS: u64 = 60_000;

#[derive(Debug)]
struct Handover {
    successor: NodeId,
    /// The start of the steps. Postponing moves it.
    since: u64,
    /// The start before any postponing.
    first_since: u64,
    is_drained: bool,
}

/// This node holds the address.
#[derive(Debug)]
pub(super) struct Hold {
    /// The claim number. 0 until this node has a stable majority.
    pub(super) claim: u32,
    /// Until then, the node keeps the address in a conflict also without a majority.
    pub(super) defends_until: u64,
    /// When this node took the address.
    since: u64,
    announced_at: Option<u64>,
    /// True if the neighbours may have heard another machine since the last announcement.
    must_defend: bool,
    /// True if another node may have held the address too at the last tick.
    has_rival: bool,
    handover: Option<Handover>,
}

impl Hold {
    pub(super) fn new(claim: u32, now: u64) -> Self {
        Self {
            claim,
            defends_until: 0,
            since: now,
            announced_at: None,
            must_defend: false,
            has_rival: false,
            handover: None,
        }
    }

    /// Announces the address again as soon as the rate limit allows it.
    pub(super) fn defend(&mut self) {
        self.must_defend = true;
    }

    /// Records whether another node may hold the address too. That rival may announce the address
    /// until it yields, so this node also announces once more after the rival is gone.
    pub(super) fn track_rival(&mut self, has_rival: bool) {
        if self.has_rival || has_rival {
            self.defend();
        }
        self.has_rival = has_rival;
    }

    /// Calls `send` for each packet that is due.
    pub(super) fn send_due(&mut self, has_conflict: bool, now: u64, mut send: impl FnMut(Packet)) {
        // One more interval, so that the announcement at the end of the phase is included.
        let is_new_holder = now < self.since + FAST_PHASE_MS + FAST_INTERVAL_MS;
        let is_urgent = self.must_defend || has_conflict || is_new_holder;
        let interval = if is_urgent {
            FAST_INTERVAL_MS
        } else {
            SLOW_INTERVAL_MS
        };
        if self.announced_at.is_some_and(|last| now < last + interval) {
            return;
        }

        // The probe finds a machine that has the address, but does not announce it.
        if self.announced_at.is_some() {
            send(Packet::Probe);
        }
        send(Packet::Announcement);
        self.announced_at = Some(now);
        self.must_defend = false;
    }

    pub(super) fn role(&self) -> Role {
        self.successor().map_or(Role::Holder, Role::Leaving)
    }

    pub(super) fn successor(&self) -> Option<NodeId> {
        self.handover.as_ref().map(|handover| handover.successor)
    }

    /// Starts a handover, or changes its successor. `None` cancels it.
    pub(super) fn set_successor(&mut self, successor: Option<NodeId>, now: u64) {
        let old = self.handover.take();
        self.handover = successor.map(|successor| match old {
            Some(old) => Handover { successor, ..old },
            None => Handover {
                successor,
                since: now,
                first_since: now,
                is_drained: false,
            },
        });
    }

    /// Starts [`HandoverStep::Notify`] again, unless that step has ended. It is extended at most
    /// until `deadline`, or without one for about a minute.
    pub(super) fn postpone(&mut self, deadline: Option<u64>, now: u64) {
        if let Some(handover) = &mut self.handover
            && now < handover.since + DRAIN_AT_MS
        {
            let latest_since = match deadline {
                Some(deadline) => deadline.saturating_sub(DRAIN_AT_MS),
                None => handover.first_since + POSTPONED_MAX_MS,
            };
            handover.since = handover.since.max(now.min(latest_since));
        }
    }

    /// Records that no connection is open. That does not count before `END_MIN_MS`.
    pub(super) fn record_drained(&mut self, now: u64) {
        if let Some(handover) = &mut self.handover {
            handover.is_drained |= now >= handover.since + END_MIN_MS;
        }
    }

    pub(super) fn is_handed_over(&self, now: u64) -> bool {
        self.handover
            .as_ref()
            .is_some_and(|handover| handover.is_drained || now >= handover.since + END_MAX_MS)
    }

    pub(super) fn step(&self, now: u64) -> Option<HandoverStep> {
        let handover = self.handover.as_ref()?;
        Some(match now.saturating_sub(handover.since) {
            ..DRAIN_AT_MS => HandoverStep::Notify,
            DRAIN_AT_MS..CLOSE_AT_MS => HandoverStep::Drain,
            _ => HandoverStep::Close,
        })
    }
}
