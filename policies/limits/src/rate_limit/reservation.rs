//! Estimated costs, which the final cost replaces.

use std::{num::NonZeroU64, pin::Pin, sync::Arc, time::Duration};

use base::clock;
use limits::{Decision, EXCHANGE_TIMEOUT_US, Rule, Waiter};
use policy::support::RateLimits;
use tokio::sync::oneshot;

/// After this time, a request decides alone, because no task exchanges counts at the moment.
const WAIT_MAX: Duration = Duration::from_micros(4 * EXCHANGE_TIMEOUT_US);

/// The result of [`reserve`].
pub(crate) enum Reserving {
    /// This node has decided alone.
    Decided(Reserved),
    /// This node asks the other nodes first. Dropping the future costs nothing.
    Waiting(Pin<Box<dyn Future<Output = Reserved>>>),
}

/// The decision about an estimated cost.
#[derive(Debug)]
pub(crate) struct Reserved {
    /// Whether the request may pass.
    pub(crate) decision: Decision,
    /// The charge, if the request may pass.
    pub(crate) reservation: Option<Reservation>,
}

/// An estimated cost that is charged. Dropping it refunds the cost.
#[derive(Debug)]
pub(crate) struct Reservation {
    rates: Arc<RateLimits>,
    key: NonZeroU64,
    rule: Rule,
    /// The amount to refund.
    cost: u32,
    at_us: u64,
}

impl Reservation {
    /// Replaces the estimate by the final cost, even if that exceeds the limit.
    pub(crate) fn settle(mut self, cost: u32, now_us: u64) {
        if cost > self.cost {
            self.rates.charge(self.key, self.rule, cost - self.cost, now_us);
        }
        self.cost = self.cost.saturating_sub(cost);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.cost > 0 {
            self.rates.refund(self.key, self.rule, self.cost, self.at_us);
        }
    }
}

/// Like [`RateLimits::acquire`], for an estimated cost that can be a large part of the limit. While all nodes
/// answer, the reservations of the cluster stay within the limit.
pub(crate) fn reserve(
    rates: &Arc<RateLimits>,
    key: NonZeroU64,
    rule: Rule,
    cost: u32,
    now_us: u64,
) -> Reserving {
    let owner = rates.clone();
    let reserved = move |decision, at_us| {
        let is_admitted = matches!(decision, Decision::Admit { .. });
        Reserved {
            decision,
            reservation: is_admitted.then(|| Reservation { rates: owner, key, rule, cost, at_us }),
        }
    };
    let (sender, receiver) = oneshot::channel();
    let waiter = || -> Waiter {
        let reserved = reserved.clone();
        // If the request is gone, the reservation is dropped.
        Box::new(move |decision, at_us| drop(sender.send(reserved(decision, at_us))))
    };
    let mut is_due = false;
    let decision = rates.limiter().reserve(key, rule, cost, now_us, &mut is_due, waiter);
    if is_due {
        rates.wake();
    }
    if let Some(decision) = decision {
        return Reserving::Decided(reserved(decision, now_us));
    }
    let rates = rates.clone();
    Reserving::Waiting(Box::pin(async move {
        let answer = tokio::time::timeout(WAIT_MAX, receiver).await;
        answer.ok().and_then(Result::ok).unwrap_or_else(|| {
            let now_us = clock::unix_us();
            reserved(rates.acquire(key, rule, cost, now_us), now_us)
        })
    }))
}
