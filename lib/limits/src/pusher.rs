//! Shares counts with the other nodes: pushes the keys that are due, and merges the pushes of the
//! peers.
//!
//! [`Pusher::poll`] produces the datagrams, and [`Pusher::receive`] handles them on a peer. The
//! caller owns the socket. `repair` resends lost pushes, and `reservation_round` asks the peers
//! about a request that waits. If this node has missed too much, the caller fetches a snapshot: see
//! [`Lag`].
//!
//! Pushes are numbered, so a receiver that sees a gap asks for the missing ones. A client at the
//! very end of a rate limit can outrun the push of a refund.

mod repair;
mod reservation_round;

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

pub use self::reservation_round::RESERVATION_ROUND_TIMEOUT;
use self::{
    repair::{Gaps, History},
    reservation_round::ReservationRounds,
};
use crate::{
    Key, Limiter, Malformed, NodeBoot, Rule, ShortNodeId, Timestamp,
    counter::{Context, PAUSE, Priority},
    limiter::Origin,
    wire::{ENTRIES_MAX, Message, Push, RECORDS_BYTES_MAX, Record},
};

/// The average time between two rounds of pushes is this, multiplied by the number of peers. So a
/// node sends about the same number of datagrams in a cluster of any size.
const ROUND_INTERVAL_PER_PEER: Duration = Duration::from_micros(500);
/// After a pause, this many rounds may follow each other at once.
const ROUND_BURST: u32 = 32;
/// A round takes one more interval for each multiple of this size. That is about 5 MB per second.
const BYTES_PER_INTERVAL: u64 = 2 * RECORDS_BYTES_MAX;
/// A round ends once it has this many bytes.
const ROUND_BYTES: u64 = 8 * RECORDS_BYTES_MAX;

/// The other nodes, as the failure detector sees them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peers {
    /// This node. If two nodes need the rest of a limit at once, the lower id wins.
    pub me: ShortNodeId,
    /// The processes whose datagrams arrive.
    pub reachable: Vec<NodeBoot>,
    /// True if the cluster has other members, reachable or not.
    pub has_members: bool,
    /// True if this node reaches no majority of the voters.
    pub is_isolated: bool,
}

impl Default for Peers {
    fn default() -> Self {
        Self {
            me: ShortNodeId::LOCAL,
            reachable: Vec::new(),
            has_members: false,
            is_isolated: false,
        }
    }
}

impl Peers {
    fn is_reachable(&self, node: ShortNodeId) -> bool {
        self.reachable.iter().any(|boot| boot.node == node)
    }
}

/// A datagram to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Datagram {
    /// The receiver. `None` for all other members.
    pub to: Option<ShortNodeId>,
    /// The content, of at most 1,176 bytes.
    pub body: Vec<u8>,
    /// The number of keys that it reports, for metrics.
    pub records: usize,
}

impl Datagram {
    fn new(to: Option<ShortNodeId>, message: &Message) -> Self {
        Self {
            to,
            body: message.encode(),
            records: message.records().len(),
        }
    }
}

/// This node lacks counts that only a [snapshot](Limiter::snapshot) of a peer can supply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lag {
    /// The process is new, or was unreachable.
    Returned(NodeBoot),
    /// Too many pushes of the process were lost. All had numbers below this one.
    Gap(NodeBoot, u64),
}

impl Lag {
    /// Returns the peer that has the counts.
    pub fn boot(self) -> NodeBoot {
        let (Self::Returned(boot) | Self::Gap(boot, _)) = self;
        boot
    }
}

/// Statistics about the rate limits and quotas that nodes have reported to each other.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// The costs that all nodes have admitted.
    pub admitted: u64,
    /// The part of them that exceeded a limit.
    pub excess: u64,
    /// The records that this node has received.
    pub received: u64,
}

impl Totals {
    /// False for concurrency limits and bans, whose counts are not admissions that a limit bounds.
    fn covers(rule: Rule) -> bool {
        !rule.is_in_flight() && !rule.counts_failures()
    }
}

/// Shares the counts of a [`Limiter`] with the peers. Each limiter has at most one.
pub struct Pusher {
    limiter: Arc<Limiter>,
    peers: Peers,
    history: History,
    gaps: BTreeMap<ShortNodeId, Gaps>,
    lags: Vec<Lag>,
    reservation_rounds: ReservationRounds,
    /// The datagrams that the next poll returns.
    outbox: Vec<Datagram>,
    /// When the next round would be due without any burst (generic cell rate algorithm, ITU-T
    /// I.371).
    next_round_at: Timestamp,
    totals: Totals,
}

impl Pusher {
    /// Creates the pusher of a limiter, without peers.
    pub fn new(limiter: Arc<Limiter>) -> Self {
        Self {
            reservation_rounds: ReservationRounds::new(limiter.seed),
            limiter,
            peers: Peers::default(),
            history: History::default(),
            gaps: BTreeMap::new(),
            lags: Vec::new(),
            outbox: Vec::new(),
            next_round_at: Timestamp::EPOCH,
            totals: Totals::default(),
        }
    }

    /// Returns the statistics since the start.
    pub fn totals(&self) -> Totals {
        self.totals
    }

    /// Returns the lags since the last call. Call this after each poll.
    pub fn take_lags(&mut self) -> Vec<Lag> {
        std::mem::take(&mut self.lags)
    }

    /// Sets the peers. The holds of a process that is no longer reachable end. Poll afterwards.
    pub fn set_peers(&mut self, peers: Peers, now: Timestamp) {
        let nodes = u32::try_from(peers.reachable.len() + 1).unwrap_or(u32::MAX);
        self.limiter.nodes.store(nodes, Relaxed);
        self.limiter.has_peers.store(peers.has_members, Relaxed);
        self.limiter.is_isolated.store(peers.is_isolated, Relaxed);

        let before = std::mem::replace(&mut self.peers, peers);
        if before.reachable == self.peers.reachable {
            return;
        }

        let lost_nodes: Vec<ShortNodeId> = before
            .reachable
            .iter()
            .filter(|boot| !self.peers.reachable.contains(boot))
            .map(|boot| boot.node)
            .collect();
        self.revoke_allowances_and_holds(&lost_nodes);

        for boot in &self.peers.reachable {
            if !before.reachable.contains(boot) {
                self.lags.push(Lag::Returned(*boot));
            }
        }

        let context = self.limiter.context(now);
        self.history.announce_position(context.now);
    }

    /// Revokes all allowances of this node, and the holds of `lost_nodes`.
    fn revoke_allowances_and_holds(&self, lost_nodes: &[ShortNodeId]) {
        for shard in self.limiter.table.shards() {
            let mut shard = shard.lock();
            for counter in shard.counters.values_mut() {
                // A node that was unreachable has not left room for this allowance.
                counter.allowance = 0;
                if !lost_nodes.is_empty() {
                    // A released hold stays, so that a repeated older push can't bring it back.
                    counter.forget_holds(|hold| hold.cost > 0 && lost_nodes.contains(&hold.node));
                }
            }
        }
    }

    /// Handles a datagram from a peer. Poll afterwards.
    ///
    /// # Errors
    /// [`Malformed`] if it can't be decoded. Nothing changes then.
    pub fn receive(
        &mut self,
        from: NodeBoot,
        body: &[u8],
        now: Timestamp,
    ) -> Result<(), Malformed> {
        let message = Message::decode(body)?;
        let context = self.limiter.context(now);
        match message {
            Message::Push(push) => self.receive_push(from, &push, context),
            Message::Position(position) => {
                self.gaps_of(from).record_position(position, context.now)
            }
            Message::Resend(numbers) => self.resend(from.node, &numbers, context.now),
            Message::Query(query) => self.reply(from.node, query, context),
            Message::Reply(reply) => self.receive_reply(from, &reply, context),
        }
        Ok(())
    }

    /// Decides about waiting requests, and sends the datagrams that are due. Returns the time until
    /// the next poll, or `None` if there is nothing to wait for.
    pub fn poll(&mut self, now: Timestamp, mut send: impl FnMut(Datagram)) -> Option<Duration> {
        let context = self.limiter.context(now);
        let reservation_due = self.advance_reservation_rounds(context);
        let watch_due = self.queue_rests(context);
        let push_due = self.push(context);
        let repair_due = self.repair(context.now);

        for datagram in self.outbox.drain(..) {
            send(datagram);
        }

        let next_due = [reservation_due, watch_due, push_due, repair_due]
            .into_iter()
            .flatten()
            .min()?;
        Some(next_due.since(context.now))
    }

    fn receive_push(&mut self, from: NodeBoot, push: &Push, context: Context) {
        self.gaps_of(from).record_push(push.number, context.now);

        // The push is at least as old as its resend delay, even if the sender's clock is ahead.
        let delay = Duration::from_micros(push.resent_after_us);
        let sent_at = push.sent_at.min(context.wall_clock - delay);
        for record in &push.records {
            self.merge(from, record, sent_at, context);
        }
    }

    /// Merges a peer's record into the limiter, and updates the statistics.
    fn merge(&mut self, from: NodeBoot, record: &Record, sent_at: Timestamp, context: Context) {
        self.totals.received += 1;
        let merged = self
            .limiter
            .merge(from, record, sent_at, Origin::Datagram, context);
        if Totals::covers(record.rule) {
            self.totals.admitted += merged.growth;
            self.totals.excess += merged.excess;
        }
    }

    /// Queues the rests of the keys whose clients have paused. Returns when the next look is due.
    fn queue_rests(&self, context: Context) -> Option<Timestamp> {
        // Only a clock that was set back can put a time much further away.
        let is_due = |at: Timestamp| at <= context.now || at > context.now + 2 * PAUSE;
        loop {
            let mut queues = self.limiter.queues.lock();
            let &Reverse((due_at, key)) = queues.watched.peek()?;
            if !is_due(due_at) {
                return Some(due_at);
            }
            queues.watched.pop();
            drop(queues);

            let mut shard = self.limiter.table.lock(key);
            let Some(counter) = shard.counters.get_mut(&key) else {
                continue;
            };
            counter.push.is_watched = false;
            if !counter.has_rest() {
                continue;
            }
            let active_at = counter.push.active_at;
            let was_clock_set_back = active_at > context.now + PAUSE / 2;
            if context.now < active_at + PAUSE && !was_clock_set_back {
                self.limiter.watch(key, counter);
            } else {
                self.limiter.queue_push(key, counter, Priority::Bulk);
            }
        }
    }

    /// Sends a round of pushes, if keys wait and the send rate allows it. Returns when the next
    /// round is due.
    fn push(&mut self, context: Context) -> Option<Timestamp> {
        let interval = ROUND_INTERVAL_PER_PEER * (context.nodes - 1).max(1);
        let burst = interval * ROUND_BURST;
        // Only a clock that was set back can put the next round much further away.
        self.next_round_at = self
            .next_round_at
            .clamp(context.now, context.now + 2 * burst);

        if self.next_round_at - burst <= context.now {
            let bytes = self.push_round(context);
            let intervals = u32::try_from(bytes.div_ceil(BYTES_PER_INTERVAL)).unwrap_or(u32::MAX);
            self.next_round_at = self.next_round_at + interval * intervals;
        }

        let queues = self.limiter.queues.lock();
        queues.has_pushes().then(|| self.next_round_at - burst)
    }

    /// Pushes the keys at the front of the queues. Returns the size of their records.
    fn push_round(&mut self, context: Context) -> u64 {
        let mut round_bytes = 0;
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        while round_bytes < ROUND_BYTES
            && let Some(key) = self.pop_queued_key()
        {
            for record in self.take_records(key, context) {
                let bytes = record.bytes();
                if batch_bytes + bytes > RECORDS_BYTES_MAX {
                    self.send_push(std::mem::take(&mut batch), context);
                    batch_bytes = 0;
                }
                batch.push(record);
                batch_bytes += bytes;
                round_bytes += bytes;
            }
        }

        if !batch.is_empty() {
            self.send_push(batch, context);
        }
        round_bytes
    }

    fn pop_queued_key(&self) -> Option<Key> {
        let mut queues = self.limiter.queues.lock();
        queues
            .urgent
            .pop_front()
            .or_else(|| queues.bulk.pop_front())
    }

    /// Returns the records with this node's unpushed entries of a key.
    fn take_records(&mut self, key: Key, context: Context) -> Vec<Record> {
        let mut shard = self.limiter.table.lock(key);
        let Some(counter) = shard.counters.get_mut(&key) else {
            // The key was evicted.
            return Vec::new();
        };
        if counter.push.queued.is_none() {
            // The key was already pushed from the other queue.
            return Vec::new();
        }

        if Totals::covers(counter.rule()) {
            self.totals.admitted += u64::from(counter.push.unpushed_cost());
        }
        let records = counter
            .unpushed()
            .chunks(ENTRIES_MAX)
            .map(|entries| Record::new(key, counter, entries, context))
            .collect();
        counter.mark_pushed();
        records
    }

    /// Puts a numbered push for all peers into the outbox, and keeps a copy for retransmission.
    fn send_push(&mut self, records: Vec<Record>, context: Context) {
        let number = self.history.position().next;
        let push = Push {
            number,
            sent_at: context.wall_clock,
            resent_after_us: 0,
            records,
        };
        let datagram = Datagram::new(None, &Message::Push(push));
        self.history.record(datagram.body.clone(), context.now);
        self.limiter.pushes.store(number + 1, Relaxed);
        self.outbox.push(datagram);
    }
}
