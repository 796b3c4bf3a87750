//! Asks the peers before a hold is refused, or admitted beyond this node's allowance
//! (docs/adr/0123).
//!
//! A node claims an allowance before it sends a query, and uses none of it until the peers have
//! replied. So of any two exchanges, at least one sees the claim of the other. A reply has the
//! peer's entries and its allowance at one moment, and their sum can only grow with the peer's next
//! exchange.

use std::{collections::BTreeMap, time::Duration};

use super::{Datagram, Pusher};
use crate::{
    Decision, Key, Node, Process, Request, Timestamp,
    counter::{Context, Counter, Priority},
    limiter::WaitingRequest,
    log::{Entry, Kind},
    wire::{ENTRIES_MAX, Message, Query, Record, Reply},
};

/// An exchange ends after this time, without the peers that have not replied. A request that has
/// waited for this long gets the benefit of the doubt.
pub const EXCHANGE_TIMEOUT: Duration = Duration::from_millis(250);
/// The time after which a query is sent again to the peers that have not replied.
const QUERY_INTERVAL: Duration = Duration::from_millis(25);
/// The backoff before another exchange for the same requests.
const BACKOFF: Duration = Duration::from_millis(1);

/// The requests that wait for the peers.
pub(super) struct Exchanges {
    by_key: BTreeMap<Key, WaitQueue>,
    /// The number of the last exchange.
    last_number: u32,
}

impl Exchanges {
    /// The seed keeps a new process from accepting the replies to its predecessor.
    pub(super) fn new(seed: u64) -> Self {
        Self {
            by_key: BTreeMap::new(),
            last_number: (seed >> 32) as u32,
        }
    }
}

/// The requests that wait for one key.
#[derive(Default)]
struct WaitQueue {
    /// In the order of their arrival.
    requests: Vec<WaitingRequest>,
    exchange: Option<Exchange>,
    /// When to begin the next exchange, or to repeat the query of this one.
    due_at: Timestamp,
}

/// A query to all reachable peers.
struct Exchange {
    query: Query,
    began_at: Timestamp,
    /// The allowance that this node wants. A peer's query can lower it.
    claim: u32,
    /// The part of the claim that is for the waiting requests.
    need: u32,
    /// The holds that were known at the beginning.
    holds: Vec<Entry>,
    silent: Vec<Node>,
    replied: Vec<Node>,
    /// The sum of the allowances in the replies.
    peer_allowances: u32,
    /// The sum of the permits in the replies. A peer may reuse a permit that it releases later.
    peer_permits: u64,
}

impl Pusher {
    /// Does all that is due for the waiting requests. Returns when more is due.
    pub(super) fn advance_exchanges(&mut self, context: Context) -> Option<Timestamp> {
        let arrived = std::mem::take(&mut self.limiter.queues.lock().waiting);
        for waiting in arrived {
            self.exchanges
                .by_key
                .entry(waiting.request.key)
                .or_default()
                .requests
                .push(waiting);
        }

        let mut queues = std::mem::take(&mut self.exchanges.by_key);
        queues.retain(|_, queue| {
            self.advance(queue, context);
            !queue.requests.is_empty()
        });
        self.exchanges.by_key = queues;
        self.exchanges
            .by_key
            .values()
            .map(|queue| queue.due_at)
            .min()
    }

    fn advance(&mut self, queue: &mut WaitQueue, context: Context) {
        queue
            .requests
            .retain(|waiting| !waiting.waiter.is_cancelled());
        let Some(latest) = queue.requests.last().map(|waiting| waiting.request) else {
            return;
        };
        let is_due = queue.due_at <= context.now;
        if queue.exchange.is_none() && is_due {
            queue.exchange = Some(self.begin(latest, &queue.requests, context));
        }
        let Some(mut exchange) = queue.exchange.take() else {
            return;
        };

        exchange
            .silent
            .retain(|node| self.peers.is_reachable(*node));
        let ends_at = exchange.began_at + EXCHANGE_TIMEOUT;
        if exchange.silent.is_empty() || ends_at <= context.now {
            self.finish(latest, &exchange, &mut queue.requests, context);
            queue.due_at = context.now + BACKOFF;
            return;
        }

        if is_due {
            for node in &exchange.silent {
                self.outbox
                    .push(Datagram::new(Some(*node), &Message::Query(exchange.query)));
            }
            queue.due_at = ends_at.min(context.now + QUERY_INTERVAL);
        }
        queue.exchange = Some(exchange);
    }

    /// Claims the costs of the waiting requests that may fit, and an even share of the remainder.
    /// `latest` is the last of the requests, which has the newest rule.
    fn begin(
        &mut self,
        latest: Request,
        requests: &[WaitingRequest],
        context: Context,
    ) -> Exchange {
        self.exchanges.last_number = self.exchanges.last_number.wrapping_add(1);
        self.limiter.update_refreshed(latest, context, |counter| {
            let room = u64::from(latest.rule.limit()).saturating_sub(counter.certain_usage());
            let mut need = 0;
            for cost in requests.iter().map(|waiting| waiting.request.cost) {
                if u64::from(need) + u64::from(cost) <= room {
                    need += cost;
                }
            }

            let share = counter.remaining().saturating_sub(need) / context.nodes;
            counter.allowance = 0;
            Exchange {
                query: Query {
                    key: latest.key,
                    number: self.exchanges.last_number,
                    share,
                },
                began_at: context.now,
                claim: need + share,
                need,
                holds: counter.holds(),
                silent: self
                    .peers
                    .reachable
                    .iter()
                    .map(|process| process.node)
                    .collect(),
                replied: Vec::new(),
                peer_allowances: 0,
                peer_permits: 0,
            }
        })
    }

    /// Lowers this node's allowance as the node `from` asks, and replies.
    pub(super) fn reply(&mut self, from: Node, query: Query, context: Context) {
        let Query { key, number, share } = query;
        let mut reply = Reply {
            key,
            number,
            allowance: 0,
            sent_at: context.clock,
            record: None,
            is_complete: true,
        };

        let queue = self.exchanges.by_key.get_mut(&key);
        if let Some(exchange) = queue.and_then(|queue| queue.exchange.as_mut()) {
            let kept_need = if self.peers.me < from {
                exchange.need
            } else {
                0
            };
            exchange.claim = exchange.claim.min(kept_need.saturating_add(share));
            reply.allowance = exchange.claim;
        }

        if let Some(counter) = self.limiter.table.lock(key).counters.get_mut(&key) {
            counter.allowance = counter.allowance.min(share);
            reply.allowance = reply.allowance.saturating_add(counter.allowance);

            let newest_first = counter.log.entries().iter().rev();
            let mut local = newest_first.filter(|entry| entry.is_local());
            let entries: Vec<Entry> = local.by_ref().take(ENTRIES_MAX).copied().collect();
            reply.is_complete = local.next().is_none();
            reply.record = Some(Record::new(key, counter, &entries, context));

            if !reply.is_complete {
                reply.allowance = reply.allowance.saturating_add(counter.push.unpushed_cost());
            }
            // The peer keeps these entries. Only after a push is their refund due at once.
            if counter.push.has_changes() {
                self.limiter.queue_push(key, counter, Priority::Urgent);
            }
        }
        self.outbox
            .push(Datagram::new(Some(from), &Message::Reply(reply)));
    }

    pub(super) fn receive_reply(&mut self, from: Process, reply: &Reply, context: Context) {
        let queue = self.exchanges.by_key.get_mut(&reply.key);
        let Some(exchange) = queue.and_then(|queue| queue.exchange.as_mut()) else {
            return;
        };
        if exchange.query.number != reply.number || !exchange.silent.contains(&from.node) {
            return;
        }
        exchange.silent.retain(|node| *node != from.node);
        exchange.replied.push(from.node);
        exchange.peer_allowances = exchange.peer_allowances.saturating_add(reply.allowance);

        if let Some(record) = &reply.record {
            if record.rule.is_in_flight() {
                exchange.peer_permits += record.cost();
            }
            self.merge(from, record, reply.sent_at, context);
        }
        if reply.is_complete
            && let Some(counter) = self
                .limiter
                .table
                .lock(reply.key)
                .counters
                .get_mut(&reply.key)
        {
            let reported = reply
                .record
                .as_ref()
                .map_or(&[][..], |record| &record.entries);
            let is_reported = |hold: &Entry| reported.iter().any(|entry| entry.id == hold.id);
            counter.forget_holds(|hold| hold.node == from.node && !is_reported(hold));
        }
    }

    /// Takes the allowance that the peers have left, and decides about the waiting requests. Those
    /// without a decision stay in `requests`.
    fn finish(
        &self,
        latest: Request,
        exchange: &Exchange,
        requests: &mut Vec<WaitingRequest>,
        context: Context,
    ) {
        let mut decided = Vec::new();
        self.limiter.update_refreshed(latest, context, |counter| {
            counter.forget_holds(|hold| !exchange.replied.contains(&hold.node));
            let used = counter
                .log
                .used()
                .max(counter.certain_usage() + exchange.peer_permits);
            let remaining = latest
                .rule
                .limit()
                .saturating_sub(u32::try_from(used).unwrap_or(u32::MAX));
            let free = remaining.saturating_sub(exchange.peer_allowances);
            counter.allowance = counter.allowance.saturating_add(exchange.claim).min(free);

            let waited = requests
                .iter()
                .filter(|waiting| waiting.arrived_at <= exchange.began_at);
            let demand: u64 = waited.map(|waiting| u64::from(waiting.request.cost)).sum();
            let wanted = counter.proven_usage(&exchange.holds) + demand;
            let is_exceeded = wanted > latest.rule.limit().into();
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

/// Decides about a request after an exchange. `is_exceeded` is true if the exchange has proven that
/// the key asks for more than its limit. Returns `None` if the request needs another exchange.
fn decide(
    counter: &mut Counter,
    waiting: &WaitingRequest,
    is_exceeded: bool,
    context: Context,
) -> Option<Decision> {
    let request = waiting.request;
    let fits = counter.fits(request.cost);
    if !fits && (is_exceeded || !counter.fits_without_peer_holds(request.cost)) {
        return Some(counter.refuse(request, context));
    }

    let is_allowed = fits && request.cost <= counter.allowance;
    let is_late = waiting.arrived_at + EXCHANGE_TIMEOUT <= context.now;
    // The request counts from its arrival. Otherwise its wait would take room in the next window.
    let on_arrival = Context {
        now: waiting.arrived_at,
        ..context
    };
    (is_allowed || is_late).then(|| counter.admit(request, Kind::Hold, on_arrival))
}
