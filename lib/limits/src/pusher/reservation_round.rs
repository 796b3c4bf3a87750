//! Asks the peers before a hold is refused, or admitted beyond this node's allowance
//! (docs/design/limits.md#holds).
//!
//! A *reservation round* is one query about a key to all peers, with their replies. An *allowance*
//! is the part of a limit that a node may use without a round.
//!
//! A node claims an allowance before it sends a query, and uses none of it until the peers have
//! replied. So of any two rounds, at least one sees the claim of the other. A reply has the
//! peer's entries and its allowance at one moment, and their sum can only grow with the peer's next
//! round.

use std::{collections::BTreeMap, time::Duration};

use super::{Datagram, Pusher};
use crate::{
    Decision, Key, NodeBoot, Request, ShortNodeId, Timestamp,
    counter::{Context, Counter, Priority},
    limiter::WaitingRequest,
    log::{Entry, Kind},
    wire::{ENTRIES_MAX, Message, Query, Record, Reply},
};

/// A round ends after this time, without the peers that have not replied. A request that has
/// waited for this long is admitted, unless there is evidence against it.
pub const RESERVATION_ROUND_TIMEOUT: Duration = Duration::from_millis(250);
/// The time after which a query is sent again to the peers that have not replied.
const QUERY_INTERVAL: Duration = Duration::from_millis(25);
/// The backoff before another round for the same requests.
const BACKOFF: Duration = Duration::from_millis(1);

/// The requests that wait for the peers.
pub(super) struct ReservationRounds {
    by_key: BTreeMap<Key, WaitQueue>,
    /// The number of the last round.
    last_number: u32,
}

impl ReservationRounds {
    /// Starts at a random number, so that a new process ignores the replies to its predecessor.
    pub(super) fn new(seed: u64) -> Self {
        Self {
            by_key: BTreeMap::new(),
            last_number: (seed >> 32) as u32,
        }
    }

    /// Returns the round that is in progress for a key.
    fn active_mut(&mut self, key: Key) -> Option<&mut ReservationRound> {
        self.by_key.get_mut(&key)?.round.as_mut()
    }
}

/// The requests that wait for one key.
#[derive(Default)]
struct WaitQueue {
    /// In the order of their arrival.
    requests: Vec<WaitingRequest>,
    round: Option<ReservationRound>,
    /// When to begin the next round, or to repeat the query of this one.
    due_at: Timestamp,
}

/// A query to all reachable peers.
struct ReservationRound {
    query: Query,
    started_at: Timestamp,
    /// The allowance that this node wants. A peer's query can lower it.
    claim: u32,
    /// The part of the claim that is for the waiting requests.
    need: u32,
    /// The holds that were known at the beginning.
    holds: Vec<Entry>,
    /// The peers that have not replied yet.
    awaited: Vec<ShortNodeId>,
    /// The peers that have replied.
    replied: Vec<ShortNodeId>,
    /// The sum of the allowances in the replies.
    peer_allowances: u32,
    /// The sum of the permits in the replies. A peer may reuse a permit that it releases later.
    peer_permits: u64,
}

impl ReservationRound {
    /// Returns the part of `limit` that is neither in use, nor in the allowance of a peer.
    fn unclaimed(&self, counter: &Counter, limit: u32) -> u32 {
        // The log may no longer have the permits that peers have released since their replies. The
        // peers may reuse these permits, so the higher usage counts.
        let used_with_permits = counter.certain_usage() + self.peer_permits;
        let used = counter.log.used().max(used_with_permits);
        let remaining = limit.saturating_sub(u32::try_from(used).unwrap_or(u32::MAX));
        remaining.saturating_sub(self.peer_allowances)
    }

    /// Returns the proven usage at the beginning of the round, plus the costs of the requests
    /// that were already waiting then.
    fn proven_demand(&self, counter: &Counter, requests: &[WaitingRequest]) -> u64 {
        let waiting_cost: u64 = requests
            .iter()
            .filter(|waiting| waiting.arrived_at <= self.started_at)
            .map(|waiting| u64::from(waiting.request.cost))
            .sum();
        counter.proven_usage(&self.holds) + waiting_cost
    }
}

impl Pusher {
    /// Advances the rounds of all keys with waiting requests. Returns when the next step is due.
    pub(super) fn advance_reservation_rounds(&mut self, context: Context) -> Option<Timestamp> {
        let arrived = std::mem::take(&mut self.limiter.queues.lock().waiting);
        // The queues are moved out, because `advance_reservation_round` borrows the whole pusher.
        let mut queues = std::mem::take(&mut self.reservation_rounds.by_key);
        for waiting in arrived {
            let queue = queues.entry(waiting.request.key).or_default();
            queue.requests.push(waiting);
        }

        for queue in queues.values_mut() {
            self.advance_reservation_round(queue, context);
        }
        queues.retain(|_, queue| !queue.requests.is_empty());

        let next_due = queues.values().map(|queue| queue.due_at).min();
        self.reservation_rounds.by_key = queues;
        next_due
    }

    /// Begins the round of one key, repeats its query, or finishes it.
    fn advance_reservation_round(&mut self, queue: &mut WaitQueue, context: Context) {
        queue
            .requests
            .retain(|waiting| !waiting.waiter.is_cancelled());
        let Some(latest) = queue.requests.last().map(|waiting| waiting.request) else {
            return;
        };

        let is_due = queue.due_at <= context.now;
        if queue.round.is_none() && is_due {
            queue.round = Some(self.begin_reservation_round(latest, &queue.requests, context));
        }
        let Some(mut round) = queue.round.take() else {
            return;
        };

        round.awaited.retain(|node| self.peers.is_reachable(*node));
        let deadline = round.started_at + RESERVATION_ROUND_TIMEOUT;
        if round.awaited.is_empty() || deadline <= context.now {
            self.finish_reservation_round(latest, &round, &mut queue.requests, context);
            queue.due_at = context.now + BACKOFF;
            return;
        }

        if is_due {
            for node in &round.awaited {
                self.outbox
                    .push(Datagram::new(Some(*node), &Message::Query(round.query)));
            }
            queue.due_at = deadline.min(context.now + QUERY_INTERVAL);
        }
        queue.round = Some(round);
    }

    /// Claims the costs of the waiting requests that may fit, and an even share of the remainder.
    /// `latest` is the last of the requests, which has the newest rule.
    fn begin_reservation_round(
        &mut self,
        latest: Request,
        requests: &[WaitingRequest],
        context: Context,
    ) -> ReservationRound {
        self.reservation_rounds.last_number = self.reservation_rounds.last_number.wrapping_add(1);
        self.limiter.update_refreshed(latest, context, |counter| {
            let available = u64::from(latest.rule.limit()).saturating_sub(counter.certain_usage());
            let need = cost_that_fits(requests, available);
            let share = counter.remaining().saturating_sub(need) / context.nodes;
            let peers = self.peers.reachable.iter();
            let awaited = peers.map(|boot| boot.node).collect();

            // The claim replaces the allowance, and is not used until the peers have replied.
            counter.allowance = 0;
            ReservationRound {
                query: Query {
                    key: latest.key,
                    number: self.reservation_rounds.last_number,
                    share,
                },
                started_at: context.now,
                claim: need + share,
                need,
                holds: counter.holds(),
                awaited,
                replied: Vec::new(),
                peer_allowances: 0,
                peer_permits: 0,
            }
        })
    }

    /// Lowers this node's allowance as the node `from` asks, and replies.
    pub(super) fn reply(&mut self, from: ShortNodeId, query: Query, context: Context) {
        let Query { key, number, share } = query;
        let mut reply = Reply {
            key,
            number,
            allowance: 0,
            sent_at: context.wall_clock,
            record: None,
            is_complete: true,
        };

        if let Some(round) = self.reservation_rounds.active_mut(key) {
            // If both nodes need the rest of the limit, the lower id wins.
            let kept_need = if self.peers.me < from { round.need } else { 0 };
            round.claim = round.claim.min(kept_need.saturating_add(share));
            reply.allowance = round.claim;
        }

        self.add_counter_to_reply(&mut reply, share, context);
        self.outbox
            .push(Datagram::new(Some(from), &Message::Reply(reply)));
    }

    /// Lowers the allowance of the reply's key to `share`, and reports the allowance together with
    /// this node's entries.
    fn add_counter_to_reply(&self, reply: &mut Reply, share: u32, context: Context) {
        let key = reply.key;
        let mut shard = self.limiter.table.lock(key);
        let Some(counter) = shard.counters.get_mut(&key) else {
            return;
        };

        counter.allowance = counter.allowance.min(share);
        reply.allowance = reply.allowance.saturating_add(counter.allowance);

        let newest_first = counter.log.entries().iter().rev();
        let mut local_entries = newest_first.filter(|entry| entry.is_local());
        let entries: Vec<Entry> = local_entries.by_ref().take(ENTRIES_MAX).copied().collect();
        reply.is_complete = local_entries.next().is_none();
        reply.record = Some(Record::new(key, counter, &entries, context));
        if !reply.is_complete {
            // The peer must also leave room for the unpushed entries that don't fit into the reply.
            reply.allowance = reply.allowance.saturating_add(counter.push.unpushed_cost());
        }

        // The peer now counts these entries. Push them too, because only the refund of a pushed
        // entry triggers another push.
        if counter.push.has_changes() {
            self.limiter.queue_push(key, counter, Priority::Urgent);
        }
    }

    /// Adds a peer's reply to its round. Ignores late and repeated replies.
    pub(super) fn receive_reply(&mut self, from: NodeBoot, reply: &Reply, context: Context) {
        let Some(round) = self.reservation_rounds.active_mut(reply.key) else {
            return;
        };
        if round.query.number != reply.number || !round.awaited.contains(&from.node) {
            return;
        }

        round.awaited.retain(|node| *node != from.node);
        round.replied.push(from.node);
        round.peer_allowances = round.peer_allowances.saturating_add(reply.allowance);

        if let Some(record) = &reply.record {
            if record.rule.is_in_flight() {
                round.peer_permits += record.cost();
            }
            self.merge(from, record, reply.sent_at, context);
        }
        if reply.is_complete {
            self.forget_unreported_holds(from.node, reply);
        }
    }

    /// Removes the holds of `peer` that are missing in its complete reply, and so have ended.
    fn forget_unreported_holds(&self, peer: ShortNodeId, reply: &Reply) {
        let mut shard = self.limiter.table.lock(reply.key);
        let Some(counter) = shard.counters.get_mut(&reply.key) else {
            return;
        };

        let reported = match &reply.record {
            Some(record) => &record.entries[..],
            None => &[],
        };
        let is_reported = |hold: &Entry| reported.iter().any(|entry| entry.id == hold.id);
        counter.forget_holds(|hold| hold.node == peer && !is_reported(hold));
    }

    /// Takes the allowance that the peers have left, and decides about the waiting requests. Those
    /// without a decision stay in `requests`.
    fn finish_reservation_round(
        &self,
        latest: Request,
        round: &ReservationRound,
        requests: &mut Vec<WaitingRequest>,
        context: Context,
    ) {
        let limit = latest.rule.limit();
        let mut decided = Vec::new();
        self.limiter.update_refreshed(latest, context, |counter| {
            // The holds of peers that have not replied are unconfirmed, so they don't count.
            counter.forget_holds(|hold| !round.replied.contains(&hold.node));
            let unclaimed = round.unclaimed(counter, limit);
            counter.allowance = counter.allowance.saturating_add(round.claim).min(unclaimed);

            let is_exceeded = round.proven_demand(counter, requests) > u64::from(limit);
            if is_exceeded {
                counter.record_overload(context.now);
            }

            for waiting in std::mem::take(requests) {
                match decide(counter, &waiting, is_exceeded, context) {
                    Some(decision) => decided.push((waiting.waiter, decision)),
                    None => requests.push(waiting),
                }
            }
        });

        // A waiter may refund its hold, so it must run without the lock.
        for (waiter, decision) in decided {
            waiter.decide(decision);
        }
    }
}

/// Sums the costs of the requests in order, and skips each cost with which the sum would exceed
/// `available`.
fn cost_that_fits(requests: &[WaitingRequest], available: u64) -> u32 {
    let mut sum = 0;
    for waiting in requests {
        let cost = waiting.request.cost;
        if u64::from(sum) + u64::from(cost) <= available {
            sum += cost;
        }
    }
    sum
}

/// Decides about a request after a round. `is_exceeded` is true if the round has proven that
/// the key asks for more than its limit. Returns `None` if the request needs another round.
fn decide(
    counter: &mut Counter,
    waiting: &WaitingRequest,
    is_exceeded: bool,
    context: Context,
) -> Option<Decision> {
    let request = waiting.request;
    let fits = counter.fits(request.cost);
    let is_certainly_over_limit =
        !fits && (is_exceeded || !counter.fits_without_peer_holds(request.cost));
    if is_certainly_over_limit {
        return Some(counter.refuse(request, context));
    }

    let is_within_allowance = fits && request.cost <= counter.allowance;
    let has_timed_out = waiting.arrived_at + RESERVATION_ROUND_TIMEOUT <= context.now;
    if !is_within_allowance && !has_timed_out {
        return None;
    }

    // The request counts from its arrival. Otherwise its wait would take room in the next window.
    let on_arrival = Context {
        now: waiting.arrived_at,
        ..context
    };
    Some(counter.admit(request, Kind::Hold, on_arrival))
}
