//! Asks the peers for a larger [allowance](crate::limiter::escrow), and replies to their queries.
//!
//! A node raises its allowance before it sends a query, and uses none of it until the peers have replied.
//! So of any two exchanges, at least one sees the allowance of the other. A reply has the peer's counts and
//! its allowance at one moment, and their sum can only grow with the peer's next exchange.

use std::{num::NonZeroU64, sync::atomic::Ordering::Relaxed};

use super::Pusher;
use crate::{
    Decision, EXCHANGE_TIMEOUT_US, Query, Record, Reply,
    limiter::escrow::{Account, Exchange, whole},
};

/// The time after which a query is sent again to the peers that have not replied, in microseconds.
const RESEND_US: u64 = 25_000;
/// The backoff before another exchange for the same requests, in microseconds.
const BACKOFF_US: u64 = 1_000;
/// The retry delay of a request that is refused because peers hold the rest of the limit, in microseconds.
const HELD_RETRY_US: u64 = 1_000_000;

/// The nodes with which this node exchanges counts.
#[derive(Debug)]
pub(super) struct Peers {
    me: u64,
    reachable: Vec<u64>,
    /// The number of the last exchange.
    last_number: u32,
}

impl Peers {
    /// The seed keeps a new process from accepting the replies to its predecessor.
    pub(super) fn new(seed: u64) -> Self {
        Self { me: 0, reachable: Vec::new(), last_number: (seed >> 32) as u32 }
    }
}

impl Pusher {
    /// Sets the id of this node, and the ids of the peers that it reaches. If two nodes need the rest of a
    /// limit at once, the node with the lower id gets it.
    pub fn set_peers(&mut self, me: u64, reachable: Vec<u64>) {
        self.peers.me = me;
        if self.peers.reachable == reachable {
            return;
        }
        for account in self.limiter.escrow.lock().by_key.values_mut() {
            match &mut account.exchange {
                Some(exchange) => exchange.silent.retain(|node| reachable.contains(node)),
                // Nodes that were unreachable have not left room for this allowance.
                None => account.allowance = 0,
            }
        }
        self.peers.reachable = reachable;
    }

    /// Lowers this node's allowance as the node `from` asks, and returns the reply for that node.
    /// [`Self::poll`] must be called afterwards.
    pub fn reply(&self, from: u64, query: Query, now_us: u64) -> Reply {
        let Query { key, number, share, is_stored } = query;
        let mut accounts = self.limiter.escrow.lock();
        let allowance = accounts.by_key.get_mut(&key).map_or(0, |account| {
            let first = account.exchange.as_ref().filter(|_| self.peers.me < from);
            let need = first.map_or(0, |exchange| exchange.need);
            account.allowance = account.allowance.min(need.saturating_add(share));
            account.allowance
        });
        let own = self.limiter.counters_if_any().and_then(|counters| {
            let index = counters.table.find(key)?;
            let slot = counters.table.slot(index);
            let record = self.limiter.own_record(index, key, slot.rule()?, now_us);
            if is_stored && (record.current > 0 || record.previous > 0) {
                self.limiter.queue_push(index, slot);
            }
            Some(record)
        });
        Reply { number, allowance, record: own.unwrap_or_else(|| Record::new(key, 0, 0)) }
    }

    /// Stores the reply of the node `from`, whose number is `peer`. [`Self::exchange`] must be called
    /// afterwards.
    pub fn receive_reply(&mut self, from: u64, peer: usize, reply: &Reply, now_us: u64) {
        let (limiter, record) = (self.limiter.clone(), &reply.record);
        let mut accounts = limiter.escrow.lock();
        let Some(account) = accounts.by_key.get_mut(&record.key) else { return };
        let Some(exchange) = account.exchange.as_mut().filter(|it| it.query.number == reply.number) else {
            // The peer is distant, but has lowered its allowance.
            account.peer_share = account.peer_share.min(reply.allowance);
            return;
        };
        let Some(at) = exchange.silent.iter().position(|node| *node == from) else { return };
        exchange.silent.swap_remove(at);
        let counted = u64::from(record.current) + u64::from(record.previous);
        if exchange.query.is_stored && (counted > 0 || record.refunds > 0) {
            self.receive(peer, record, now_us);
        }
        let is_stored = exchange.query.is_stored && self.has_block(record.key);
        exchange.held += u64::from(reply.allowance) + if is_stored { 0 } else { counted };
    }

    /// Decides about the requests that wait in [`Limiter::reserve`](crate::Limiter::reserve), and sends
    /// the queries that are due, each with the id of its receiver. Returns when to call this again, as
    /// [`Self::poll`] does, which must be called afterwards.
    pub fn exchange(&mut self, now_us: u64, mut send: impl FnMut(u64, Query)) -> Option<u64> {
        let limiter = self.limiter.clone();
        let (accounts, mut next_us) = (&mut *limiter.escrow.lock(), None);
        accounts.waiting.retain(|key| {
            let Some(account) = accounts.by_key.get_mut(key) else { return false };
            let at_us = self.advance(*key, account, now_us, &mut send);
            next_us = next_us.into_iter().chain(at_us).min();
            at_us.is_some()
        });
        next_us
    }

    /// Does all that is due for a key. Returns when more is due, or `None` if no request waits anymore.
    fn advance(
        &mut self,
        key: NonZeroU64,
        account: &mut Account,
        now_us: u64,
        send: &mut impl FnMut(u64, Query),
    ) -> Option<u64> {
        let has_passed = |since_us: u64, time_us: u64| now_us.abs_diff(since_us) >= time_us;
        loop {
            let Some(exchange) = &mut account.exchange else {
                match account.left_waiting_at_us {
                    _ if account.requests.is_empty() => return None,
                    Some(at_us) if !has_passed(at_us, BACKOFF_US) => return Some(at_us + BACKOFF_US),
                    _ => self.begin(key, account, now_us),
                }
                continue;
            };
            if exchange.silent.is_empty() || has_passed(exchange.began_us, EXCHANGE_TIMEOUT_US) {
                self.finish(key, account, now_us);
                continue;
            }
            let sent_us =
                exchange.sent_us.filter(|at_us| !has_passed(*at_us, RESEND_US)).unwrap_or_else(|| {
                    exchange.silent.iter().for_each(|node| send(*node, exchange.query));
                    now_us
                });
            exchange.sent_us = Some(sent_us);
            return Some((sent_us + RESEND_US).min(exchange.began_us + EXCHANGE_TIMEOUT_US));
        }
    }

    /// Asks for the costs of the waiting requests that fit, and for an even share of the remainder.
    fn begin(&mut self, key: NonZeroU64, account: &mut Account, now_us: u64) {
        account.rule = account.requests.front().map_or(account.rule, |request| request.rule);
        let rest = self.rest(key, account, now_us);
        let left = account.requests.iter().fold(rest, |left, one| left.checked_sub(one.cost).unwrap_or(left));
        let (need, share) = (rest - left, left / self.limiter.nodes());
        account.allowance = need + share;
        self.peers.last_number = self.peers.last_number.wrapping_add(1);
        // Sync blocks are scarce, and a window keeps one until it is over. So it gets none for small counts,
        // unless they have left a request waiting.
        let is_stored =
            account.rule.period().is_some() || account.left_waiting_at_us.is_some() || self.has_block(key);
        account.exchange = Some(Exchange {
            query: Query { key, number: self.peers.last_number, share, is_stored },
            need,
            // If no request fits, all are refused without a query.
            silent: if need == 0 { Vec::new() } else { self.peers.reachable.clone() },
            held: if need == 0 { rest.into() } else { 0 },
            began_us: now_us,
            sent_us: None,
        });
    }

    /// Takes the allowance that the peers have left, and decides about the waiting requests.
    fn finish(&self, key: NonZeroU64, account: &mut Account, now_us: u64) {
        let Some(exchange) = account.exchange.take() else { return };
        let rest = self.rest(key, account, now_us);
        account.peer_share = match exchange.silent.len() {
            0 => exchange.query.share,
            _ => account.peer_share.max(rest / self.limiter.nodes()),
        };
        let held = exchange.held + exchange.silent.len() as u64 * u64::from(account.peer_share);
        let free = u32::try_from(held).map_or(0, |held| rest.saturating_sub(held));
        account.allowance = account.allowance.min(free);
        for request in std::mem::take(&mut account.requests) {
            let (rule, cost) = (request.rule, request.cost);
            let decision = self.limiter.withdraw(&mut account.allowance, key, rule, cost, now_us, &mut false);
            let is_late = now_us.abs_diff(request.arrived_us) >= EXCHANGE_TIMEOUT_US;
            match decision.or(is_late.then_some(Decision::Refuse { retry_after_us: HELD_RETRY_US })) {
                Some(decision) => (request.waiter)(decision, now_us),
                None => account.requests.push_back(request),
            }
        }
        account.left_waiting_at_us = (!account.requests.is_empty()).then_some(now_us);
    }

    fn has_block(&self, key: NonZeroU64) -> bool {
        let table = &self.counters().table;
        table.find(key).is_some_and(|index| table.slot(index).block.load(Relaxed) != 0)
    }

    fn rest(&self, key: NonZeroU64, account: &Account, now_us: u64) -> u32 {
        self.limiter.rest(key, account.rule, now_us).map_or(0, |(_, rest)| whole(rest))
    }
}
