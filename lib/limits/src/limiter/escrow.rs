//! Admits requests whose cost can be a large part of the limit (docs/adr/0123).
//!
//! Each node holds an allowance for the key, which it may use without asking its peers. The counts and the
//! allowances of all nodes together stay within the limit (O'Neil, "The escrow transactional method",
//! 1986). A request that exceeds the allowance waits while the pusher asks the peers for more.

use std::{
    collections::{HashMap, VecDeque},
    fmt,
    num::NonZeroU64,
    sync::atomic::Ordering::Relaxed,
};

use super::{Decision, Limiter};
use crate::{Query, Rule, Scope, slot::UNSHARED, time::Tick};

/// At this number of accounts, those without waiting requests are dropped. That costs each of their keys
/// one more exchange.
const ACCOUNTS_MAX: usize = 16_384;

/// Gets the decision about a request that has waited, and its time in microseconds since the Unix epoch.
/// It runs on the pusher's thread, and must not call [`Limiter::reserve`].
pub type Waiter = Box<dyn FnOnce(Decision, u64) + Send>;

/// The accounts of all keys with large costs.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    pub(super) by_key: HashMap<NonZeroU64, Account>,
    /// The keys with waiting requests.
    pub(super) waiting: Vec<NonZeroU64>,
}

/// This node's part of a key's limit.
#[derive(Debug)]
pub(super) struct Account {
    pub(super) rule: Rule,
    /// How much this node may admit without an exchange. During an exchange, it is the requested amount,
    /// and no request passes. Only the start of an exchange raises the number.
    pub(super) allowance: u32,
    /// The most that a peer may still admit by itself, as of the last exchange with it.
    pub(super) peer_share: u32,
    /// In the order of their arrival.
    pub(super) requests: VecDeque<WaitingRequest>,
    pub(super) exchange: Option<Exchange>,
    /// When the last exchange ended, if it has left requests waiting.
    pub(super) left_waiting_at_us: Option<u64>,
}

/// A request that waits for an exchange.
pub(super) struct WaitingRequest {
    pub(super) rule: Rule,
    pub(super) cost: u32,
    pub(super) arrived_us: u64,
    pub(super) waiter: Waiter,
}

impl fmt::Debug for WaitingRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WaitingRequest").field("cost", &self.cost).finish_non_exhaustive()
    }
}

/// A query to all peers that is not fully answered yet.
#[derive(Debug)]
pub(super) struct Exchange {
    pub(super) query: Query,
    /// The part of the allowance that is for the waiting requests.
    pub(super) need: u32,
    /// The peers that have not replied.
    pub(super) silent: Vec<u64>,
    /// The part of the limit that the other peers hold, and that the stored reports don't show.
    pub(super) held: u64,
    pub(super) began_us: u64,
    /// When the query was last sent.
    pub(super) sent_us: Option<u64>,
}

impl Limiter {
    /// Like [`Self::acquire`], for a cost that can be a large part of the limit. While all peers reply, the
    /// cluster never admits more than the limit.
    ///
    /// Returns `None` if the peers must be asked first. It then calls `waiter`, whose result gets the
    /// decision from [`Pusher::exchange`](crate::Pusher::exchange).
    pub fn reserve(
        &self,
        key: NonZeroU64,
        rule: Rule,
        cost: u32,
        now_us: u64,
        wake_pusher: &mut bool,
        waiter: impl FnOnce() -> Waiter,
    ) -> Option<Decision> {
        if self.nodes() < 2 || rule.scope() == Scope::Node {
            return Some(self.acquire(key, rule, cost, now_us, wake_pusher));
        }
        let accounts = &mut *self.escrow.lock();
        let mut nothing = 0;
        let account = accounts.by_key.get_mut(&key);
        let usable = account.filter(|account| account.rule == rule && account.exchange.is_none());
        let allowance = usable.map_or(&mut nothing, |account| &mut account.allowance);
        if let Some(decision) = self.withdraw(allowance, key, rule, cost, now_us, wake_pusher) {
            return Some(decision);
        }
        if accounts.by_key.len().is_multiple_of(ACCOUNTS_MAX) {
            accounts.by_key.retain(|_, account| !account.requests.is_empty());
        }
        let account = accounts.by_key.entry(key).or_insert_with(|| Account {
            rule,
            allowance: 0,
            peer_share: 0,
            requests: VecDeque::new(),
            exchange: None,
            left_waiting_at_us: None,
        });
        if account.requests.is_empty() {
            accounts.waiting.push(key);
            *wake_pusher = true;
        }
        account.requests.push_back(WaitingRequest { rule, cost, arrived_us: now_us, waiter: waiter() });
        None
    }

    /// Admits a request from the allowance, or refuses it because the limit has no room. Returns `None` if
    /// only the allowance is too small.
    pub(super) fn withdraw(
        &self,
        allowance: &mut u32,
        key: NonZeroU64,
        rule: Rule,
        cost: u32,
        now_us: u64,
        wake_pusher: &mut bool,
    ) -> Option<Decision> {
        let Some((index, rest)) = self.rest(key, rule, now_us) else {
            return Some(self.acquire(key, rule, cost, now_us, wake_pusher));
        };
        let (table, missing) = (&self.counters().table, f64::from(cost) - rest);
        let slot = table.slot(index);
        if missing > 0.0 {
            slot.refused.fetch_add(cost, Relaxed);
            let retry_after_us = if rule.is_small() {
                let since_us = now_us.saturating_sub(rule.window_us());
                table.log(index).read(now_us).wait_us(cost, rule.limit(), since_us, rule.window_us())
            } else {
                self.wait_us(index, rule, cost, now_us)
            };
            return Some(Decision::Refuse { retry_after_us });
        }
        *allowance = allowance.checked_sub(cost)?;
        let is_first = slot.count().admitted == 0;
        self.charge(key, rule, cost, now_us, wake_pusher);
        // The peers keep the reservation if this node is killed. A period needs its sync block only until
        // the count is replicated.
        if rule.period().is_some() {
            *wake_pusher |= self.queue_push(index, slot);
        }
        Some(Decision::Admit { remaining: whole(-missing), refill_us: None, is_first })
    }

    /// Returns the slot of a key, and how much of its limit is left by the counts that this node knows.
    /// `None` if there is no room to count the key together with the peers.
    pub(super) fn rest(&self, key: NonZeroU64, rule: Rule, now_us: u64) -> Option<(u32, f64)> {
        let index = self.slot_index(key, rule, now_us)?;
        let slot = self.counters().table.slot(index);
        if slot.has_flag(UNSHARED) {
            return None;
        }
        if rule.is_small() {
            return Some((index, self.remaining_at(index, rule, now_us)));
        }
        let step = slot.advance_step(rule, now_us);
        let share = self.compute_share(index, rule, step, slot.count().admitted, Tick::at(now_us));
        Some((index, share.reported_remaining))
    }
}

/// Rounds down to a cost. Negative numbers become 0.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
pub(crate) fn whole(number: f64) -> u32 {
    number as u32
}
