//! The charges of a request, which are corrected when its final cost is known.

use std::{cell::RefCell, rc::Rc, sync::Arc};

use http::{HeaderMap, HeaderName, Response};
use limits::{Limiter, Receipt};
use policy::{ResponseBody, ResponseFacts, ResponseHook, support::RateLimits};
use smallvec::SmallVec;

/// A response header with the cost of the request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CostHeader {
    pub(super) name: HeaderName,
    /// The cost if the response has no such header, or if its value is not a number.
    pub(super) default: u32,
    /// The highest cost that is accepted.
    pub(super) max: u32,
}

impl CostHeader {
    /// The cost in these response headers.
    pub(super) fn read(&self, headers: &HeaderMap) -> u32 {
        // The last header line comes from the nearest server.
        let last = headers.get_all(&self.name).iter().next_back();
        // Parsed as `u128`, so that a huge cost saturates instead of counting as missing.
        let reported = last.and_then(|value| value.to_str().ok()?.trim().parse::<u128>().ok());
        let cost = match reported {
            Some(cost) => u32::try_from(cost).unwrap_or(u32::MAX),
            None => self.default,
        };
        cost.min(self.max)
    }
}

/// A worker's reference to the limiter. With a clone of the `Arc` for each request, all workers
/// would write to one reference count.
#[derive(Debug)]
pub(super) struct WorkerLimiter(pub(super) Arc<Limiter>);

impl WorkerLimiter {
    pub(super) fn get(limiter: &Arc<Limiter>) -> Rc<Self> {
        thread_local! {
            static LATEST: RefCell<Option<Rc<WorkerLimiter>>> = const { RefCell::new(None) };
        }
        LATEST.with_borrow_mut(|latest| {
            // A thread may use several limiters, as in tests.
            latest.take_if(|latest| !Arc::ptr_eq(&latest.0, limiter));
            latest
                .get_or_insert_with(|| Rc::new(Self(limiter.clone())))
                .clone()
        })
    }
}

/// Corrects the counters when the response arrives, or when a later limit refuses the request.
#[derive(Debug)]
pub(super) struct Charges {
    /// One for each limit.
    receipts: SmallVec<Receipt, 2>,
    /// The header with the cost, if the upstream decides it. Clients don't get the header.
    header: Option<Arc<CostHeader>>,
    /// Set if some receipts are for holds: provisional charges, which must be settled even if no
    /// response arrives.
    limiter: Option<Rc<WorkerLimiter>>,
}

impl Charges {
    pub(super) fn new(header: Option<Arc<CostHeader>>) -> Self {
        Self {
            receipts: SmallVec::new(),
            header,
            limiter: None,
        }
    }

    /// Returns the number of receipts.
    pub(super) fn len(&self) -> usize {
        self.receipts.len()
    }

    pub(super) fn add(&mut self, receipt: Receipt) {
        self.receipts.push(receipt);
    }

    /// Makes the costs final if the exchange ends without a response.
    pub(super) fn settle_on_drop(&mut self, limiter: &Arc<Limiter>) {
        self.limiter
            .get_or_insert_with(|| WorkerLimiter::get(limiter));
    }
}

impl Drop for Charges {
    fn drop(&mut self) {
        let Some(limiter) = &self.limiter else { return };
        for receipt in self.receipts.drain(..) {
            limiter.0.confirm(receipt);
        }
    }
}

impl ResponseHook for Charges {
    fn refund(&mut self, rates: &RateLimits) {
        for receipt in self.receipts.drain(..) {
            rates.limiter().refund(receipt);
        }
    }

    fn respond(
        mut self: Box<Self>,
        response: &mut Response<ResponseBody>,
        facts: &ResponseFacts<'_>,
    ) {
        let mut reported = None;
        if let Some(header) = &self.header {
            // The header of a stored response has the cost of an earlier request.
            if !facts.is_from_policy {
                reported = Some(header.read(response.headers()));
            }
            response.headers_mut().remove(&header.name);
        }

        for receipt in self.receipts.drain(..) {
            let charged = receipt.request.cost;
            // A failed request uses no quota. A rate limit still counts it, to protect the target.
            let is_free = facts.is_failure && receipt.request.rule.period().is_some();
            let cost = if is_free {
                0
            } else {
                reported.unwrap_or(charged)
            };

            let limiter = facts.rates.limiter();
            if cost == charged {
                limiter.confirm(receipt);
            } else {
                limiter.settle(receipt, cost, (facts.now)());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_of_a_worker_share_one_reference_to_their_own_limiter() {
        for rates in [RateLimits::standalone(), RateLimits::standalone()] {
            let first = WorkerLimiter::get(rates.limiter());
            let second = WorkerLimiter::get(rates.limiter());
            assert!(Arc::ptr_eq(&first.0, rates.limiter()));
            assert!(Rc::ptr_eq(&first, &second));
        }
    }
}
