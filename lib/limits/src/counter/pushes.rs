//! When the peers must hear of this node's entries of a key.
//!
//! A node pushes rarely while much of a limit is left, and each request when little is left. It
//! pushes a refund at once, because the peers would otherwise refuse too much. The *rest* that is
//! too small for a push is pushed once, when the client pauses.
//!
//! A refund can still be late or lost, because no response waits for the peers to confirm it.
//!
//! With more than 12 nodes, a key far below its limit is pushed for every second request at most:
//! while three quarters of the limit remain, and two requests for each node. The unreported
//! requests fit into the remainder, which a client can see too high by one request for each node. A
//! limit below twice the number of nodes still pushes every request. A timer for batches would send
//! each request to all nodes, which costs more.
//!
//! A push is due at 1/8 of the node's even part of the remainder. In a window below 10 s, the node
//! waits for 1/4 while three quarters of the limit remain. The rest is pushed within 5 s of the
//! key's last request.
//!
//! A push carries ages, not times, so the offset between two clocks adds nothing. On a peer whose
//! clock is behind, a request counts longer, by at most the travel time of its push.

use std::time::Duration;

use super::{Context, Counter};
use crate::{Scope, Timestamp, log::Entry};

/// A push is due once the unpushed cost reaches `remaining / nodes / PUSH_DIVISOR`.
const PUSH_DIVISOR: u64 = 8;
/// The divisor for a key that is far below the limit of a short window. Its requests mostly expire
/// before the peers need them, and need not survive this node.
const RELAXED_PUSH_DIVISOR: u64 = 4;
/// In a larger cluster, a node may leave one request unpushed if its key is far below the limit.
const FEW_NODES_MAX: u32 = 12;
/// A client has paused after this time without a request. It is as long as the promised 5 s allow,
/// so that the ordinary gaps between requests rarely count.
pub(crate) const PAUSE: Duration = Duration::from_millis(4_400);

/// The queue in which a key waits for its push.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// New keys and rests. There can be very many of them at once.
    Bulk,
    /// Keys that get further requests.
    Urgent,
}

/// The changes since the last push of a key.
#[derive(Debug)]
pub(crate) struct PushState {
    /// This node's new costs, less its refunds.
    growth: i32,
    /// The highest limit under which they were admitted. A peer would otherwise take them for an
    /// excess after the limit is lowered.
    pub(crate) limit: u32,
    /// The time of this node's oldest changed entry, or [`Timestamp::NEVER`] if none has changed.
    changed_since: Timestamp,
    /// True if this node had holds at the last push.
    pub(super) peers_know_holds: bool,
    /// True if all of this node's holds have ended since the last push.
    pub(super) have_holds_ended: bool,
    /// The queue in which the key waits, if any.
    pub(crate) queued: Option<Priority>,
    /// False until the first push.
    was_pushed: bool,
    /// True while the pusher waits for a pause of the key.
    pub(crate) is_watched: bool,
    /// When this node has last added a cost.
    pub(crate) active_at: Timestamp,
}

impl PushState {
    /// Returns the state of a key that has no changes, and was never pushed.
    pub(super) fn new() -> Self {
        Self {
            growth: 0,
            limit: 0,
            changed_since: Timestamp::NEVER,
            peers_know_holds: false,
            have_holds_ended: false,
            queued: None,
            was_pushed: false,
            is_watched: false,
            active_at: Timestamp::EPOCH,
        }
    }

    /// Returns the queue for the key's next push.
    pub(crate) fn next_priority(&self) -> Priority {
        let is_new_key = !self.was_pushed && self.queued.is_none();
        if is_new_key {
            Priority::Bulk
        } else {
            Priority::Urgent
        }
    }

    /// Notes that this node's entry with the time `at` has grown or shrunk.
    pub(super) fn record_change(&mut self, at: Timestamp, growth: i64, limit: u32) {
        self.limit = self.limit.max(limit);
        let sum = i64::from(self.growth) + growth;
        self.growth = i32::try_from(sum).unwrap_or(if sum < 0 { i32::MIN } else { i32::MAX });
        self.changed_since = self.changed_since.min(at);
    }

    /// Notes that an entry has expired. The peers no longer need to hear of it.
    pub(super) fn record_expiry(&mut self, entry: &Entry) {
        if self.growth > 0 && entry.is_local() && entry.at >= self.changed_since {
            self.growth = self.growth.saturating_sub_unsigned(entry.cost).max(0);
        }
    }

    /// Makes the next push contain all of this node's entries.
    pub(super) fn include_all(&mut self) {
        self.changed_since = Timestamp::EPOCH;
    }

    /// True if any of this node's entries has changed.
    pub(crate) fn has_changes(&self) -> bool {
        self.changed_since != Timestamp::NEVER
    }

    /// True if the peers count more than this node has admitted.
    pub(crate) fn has_refund(&self) -> bool {
        // A peer would count both a settled hold, and the charge that it reads from the store.
        self.growth < 0 || self.have_holds_ended
    }

    /// Returns by how much this node's cost exceeds the cost that it has pushed.
    pub(crate) fn unpushed_cost(&self) -> u32 {
        u32::try_from(self.growth).unwrap_or(0)
    }
}

impl Counter {
    /// True if the peers must hear of this node's entries now.
    pub(crate) fn is_push_due(&self, context: Context) -> bool {
        if self.rule.scope() == Scope::Node {
            return false;
        }
        if self.push.has_refund() {
            return true;
        }

        let unpushed = u64::from(self.push.unpushed_cost());
        if self.rule.counts_failures() {
            return unpushed > 0;
        }

        let nodes = u64::from(context.nodes);
        let remaining = u64::from(self.remaining());
        // At least three quarters of the limit remain, and at least two requests for each node.
        let is_far_below_limit = remaining >= (u64::from(self.rule.limit()) * 3 / 4).max(2 * nodes);
        let may_defer_one = is_far_below_limit && context.nodes > FEW_NODES_MAX;
        let unpushed_min = if may_defer_one { 2 } else { 1 };

        let has_short_window = self.rule.window().is_some() && !self.rule.has_long_window();
        let divisor = if is_far_below_limit && has_short_window {
            RELAXED_PUSH_DIVISOR
        } else {
            PUSH_DIVISOR
        };
        // Compares with `remaining / nodes / divisor`, without rounding.
        unpushed >= unpushed_min && unpushed * divisor * nodes >= remaining
    }

    /// True if the peers lack costs that may still count after a pause.
    pub(crate) fn has_rest(&self) -> bool {
        self.push.unpushed_cost() > 0
            && self.rule.scope() == Scope::Cluster
            && self.rule.window().is_none_or(|window| window > PAUSE)
    }

    /// Returns this node's entries that the peers lack.
    pub(crate) fn unpushed(&self) -> Vec<Entry> {
        self.log
            .entries()
            .iter()
            .rev()
            .take_while(|entry| entry.at >= self.push.changed_since)
            .filter(|entry| entry.is_local())
            .copied()
            .collect()
    }

    pub(crate) fn mark_pushed(&mut self) {
        self.push = PushState {
            was_pushed: true,
            is_watched: self.push.is_watched,
            peers_know_holds: self.has_local_holds(),
            ..PushState::new()
        };
    }
}
