//! Admits requests whose cost is known when they arrive, or from a header of the response.

use std::sync::Arc;

use limits::{Decision, Request};
use model::Name;
use policy::{
    Declaration, Exchange, Policy, Refusal, ResponseHook, Verdict, remaining_chain::QuotaStatus,
};

use super::{RateLimit, charges::Charges, cost::Cost, fields::LimitHeader, refill_after};
use crate::{
    decision_time,
    partition::Partition,
    reservation::{Reserving, hold_with_receipt},
};

/// A rate limit or quota that does not read the body of the response.
#[derive(Debug, Clone)]
pub(super) struct ChargingLimit {
    pub(super) policy: Arc<RateLimit>,
}

/// A request on its way through the limits of a policy.
struct Progress {
    partition: Partition,
    cost: u32,
    /// Has a receipt for each limit that has admitted the request.
    charges: Charges,
    limit_header: LimitHeader,
}

impl Progress {
    /// Returns the index of the first limit that has not decided yet.
    fn next_limit(&self) -> usize {
        self.charges.len()
    }
}

impl Policy for ChargingLimit {
    fn declare(&self) -> Declaration {
        self.policy.declare()
    }

    fn quotas(&self, exchange: &Exchange<'_>, route: &Name) -> Vec<QuotaStatus> {
        self.policy.quotas(exchange, route)
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let policy = &*self.policy;
        policy.check_can_count(exchange)?;
        if let Some(wait) = exchange.load_body(policy.body)? {
            return Ok(wait);
        }

        let (partition, cost) = policy.measure(exchange)?;
        let progress = Progress {
            partition,
            cost,
            charges: Charges::new(policy.cost.response_header()),
            limit_header: policy.limit_header(),
        };
        self.charge(progress, exchange)
    }
}

impl ChargingLimit {
    /// Charges the limits that have not decided yet, one after the other.
    fn charge(
        &self,
        mut progress: Progress,
        exchange: &mut Exchange<'_>,
    ) -> Result<Verdict, Refusal> {
        let policy = &*self.policy;
        let limiter = exchange.rates.limiter();
        let now = decision_time(exchange);

        while let Some(limit) = policy.limits.get(progress.next_limit()) {
            let request = limit.request(&progress.partition, progress.cost, now);
            // The response can still lower the cost: a failed request uses no quota, and a header
            // can report less than the default. Other nodes must not treat such a cost as final.
            let is_provisional =
                request.rule.period().is_some() || matches!(policy.cost, Cost::Response(_));
            if !is_provisional {
                let decision = if progress.partition.is_shared {
                    limiter.acquire_shared(request, now)
                } else {
                    limiter.acquire(request, now)
                };
                self.record(&mut progress, request, decision, exchange)?;
                continue;
            }

            progress.charges.settle_on_drop(limiter);
            match hold_with_receipt(limiter, request, now) {
                Reserving::Decided(decision) => {
                    self.record(&mut progress, request, decision, exchange)?;
                }
                Reserving::Waiting(future) => {
                    // The peers must be asked. Afterwards the proxy calls the inner closure, which
                    // continues with the next limit.
                    let this = self.clone();
                    return Ok(Verdict::wait(async move {
                        let reserved = future.await;
                        move |exchange: &mut Exchange<'_>| {
                            let decision = reserved.into_decision();
                            this.record(&mut progress, request, decision, exchange)?;
                            this.charge(progress, exchange)
                        }
                    }));
                }
            }
        }

        policy.add_headers(&progress.partition, &progress.limit_header, exchange);
        exchange.hooks.on_response(progress.charges);
        Ok(Verdict::Pass)
    }

    /// Records the decision of the next limit. A refusal refunds the earlier limits.
    fn record(
        &self,
        progress: &mut Progress,
        request: Request,
        decision: Decision,
        exchange: &mut Exchange<'_>,
    ) -> Result<(), Refusal> {
        let policy = &*self.policy;
        let limit = &policy.limits[progress.next_limit()];
        policy.name_key(limit, request.key, &decision, exchange);

        let Some(admission) = decision.admission else {
            progress.charges.refund(exchange.rates);
            // With `shadow`, the request passes anyway, so the hook must still remove the cost
            // header from the response.
            if let Some(header) = policy.cost.response_header() {
                exchange.hooks.on_response(Charges::new(Some(header)));
            }
            let (limit, shortage) = policy.find_longest_wait(
                &progress.partition,
                progress.cost,
                limit,
                &decision,
                exchange,
            );
            return Err(policy.refusal(&progress.partition, limit, shortage, ""));
        };

        let refill_after = refill_after(request, &decision, decision_time(exchange));
        progress.charges.add(admission.receipt);
        progress
            .limit_header
            .add(limit, admission.remaining, refill_after);
        Ok(())
    }
}
