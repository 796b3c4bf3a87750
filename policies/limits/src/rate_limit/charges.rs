//! The charges of a request, which are corrected when its final cost is known.

use std::{num::NonZeroU64, sync::Arc};

use http::{HeaderMap, HeaderName, Response};
use limits::Rule;
use policy::{ResponseBody, ResponseFacts, ResponseHook, support::RateLimits};
use smallvec::SmallVec;

/// The charge of a request on one counter.
#[derive(Debug, Clone)]
pub(super) struct Charge {
    /// The key of the counter.
    pub(super) key: NonZeroU64,
    pub(super) rule: Rule,
    pub(super) cost: u32,
}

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
        let cost = last.and_then(|value| value.to_str().ok()?.trim().parse::<u128>().ok());
        cost.map_or(self.default, |cost| u32::try_from(cost).unwrap_or(u32::MAX)).min(self.max)
    }
}

/// Corrects the counters when the response arrives, or when a later limit refuses the request.
#[derive(Debug)]
pub(super) struct Charges {
    pub(super) charges: SmallVec<[Charge; 2]>,
    /// When the request was charged, in microseconds since the Unix epoch.
    pub(super) at_us: u64,
    /// The header with the cost, if the upstream decides it. Clients don't get the header.
    pub(super) header: Option<Arc<CostHeader>>,
}

impl ResponseHook for Charges {
    fn refund(&mut self, rates: &RateLimits) {
        for charge in self.charges.drain(..) {
            rates.refund(charge.key, charge.rule, charge.cost, self.at_us);
        }
    }

    fn respond(self: Box<Self>, response: &mut Response<ResponseBody>, facts: &ResponseFacts<'_>) {
        let mut reported = None;
        if let Some(header) = &self.header {
            // The header of a stored response has the cost of an earlier request.
            reported = (!facts.is_from_policy).then(|| header.read(response.headers()));
            response.headers_mut().remove(&header.name);
        }
        for Charge { key, rule, cost: charged } in self.charges {
            // A quota is what a client may get. A rate limit also protects a failing target.
            let is_free = facts.is_failure && rule.period().is_some();
            let cost = if is_free { 0 } else { reported.unwrap_or(charged) };
            if cost > charged {
                facts.rates.charge(key, rule, cost - charged, (facts.now_us)());
            } else if cost < charged {
                facts.rates.refund(key, rule, charged - cost, self.at_us);
            }
        }
    }
}
