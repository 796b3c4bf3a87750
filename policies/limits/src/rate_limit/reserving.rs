//! Admits requests whose cost is known only from the response body. Each reserves an estimate.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use http::{HeaderValue, header::RETRY_AFTER};
use limits::{Decision, Request, Shortage};
use model::Name;
use policy::{
    BodyUse, Declaration, Exchange, Policy, Refusal, Verdict, remaining_chain::QuotaStatus,
};

use super::{
    Limit, RateLimit,
    cost::Cost,
    fields::{RATELIMIT, whole_seconds},
    meter::Meter,
    refill_after,
    tokens::{Endpoint, Estimate},
};
use crate::{
    partition::Partition,
    reservation::{Reserved, Reserving, reserve},
};

/// The longest `Retry-After`, in seconds. A refund can make room at any time, and Anthropic's
/// clients obey even a delay of hours.
const RETRY_AFTER_S_MAX: u64 = 60;

/// A rate limit or quota of `tokens`, or with the cost `response_body`.
#[derive(Debug, Clone)]
pub(super) struct ReservingLimit {
    pub(super) policy: Arc<RateLimit>,
}

/// The amount that a request reserves in each limit, and the partition that it is counted for.
#[derive(Debug, Clone, Copy)]
struct Claim {
    partition: Partition,
    estimate: Estimate,
}

/// The decision of one limit.
struct Outcome {
    /// The index of the limit.
    index: usize,
    request: Request,
    reserved: Reserved,
}

impl Policy for ReservingLimit {
    fn declare(&self) -> Declaration {
        self.policy.declare()
    }

    fn quotas(&self, exchange: &Exchange<'_>, route: &Name) -> Vec<QuotaStatus> {
        self.policy.quotas(exchange, route)
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let policy = &*self.policy;
        if let Err(refusal) = policy.check_can_count(exchange) {
            return self.refuse(exchange, Estimate::default(), refusal);
        }

        let endpoint = match policy.cost {
            Cost::Tokens => Some(Endpoint::from_path(exchange.path)),
            _ => None,
        };
        let endpoint_body = endpoint.map_or(BodyUse::None, Endpoint::body_use);
        match exchange.load_body(policy.body.max(endpoint_body)) {
            Ok(None) => {}
            Ok(Some(wait)) => return Ok(wait),
            Err(refusal) => return self.refuse(exchange, Estimate::default(), refusal),
        }

        match self.claim(endpoint, exchange) {
            Ok(Some(claim)) => self.reserve(claim, exchange),
            Ok(None) => Ok(Verdict::Pass),
            Err(refusal) => self.refuse(exchange, Estimate::default(), refusal),
        }
    }
}

impl ReservingLimit {
    /// Estimates the cost of a request. Returns `None` if it can't cost anything. Only a limit of
    /// tokens has an `endpoint`.
    fn claim(
        &self,
        endpoint: Option<Endpoint>,
        exchange: &mut Exchange<'_>,
    ) -> Result<Option<Claim>, Refusal> {
        let (partition, amount) = self.policy.measure(exchange)?;
        let quotas = self.policy.limits.iter().map(Limit::quota);
        let smallest_quota = quotas.min().unwrap_or_default();
        let estimate = match endpoint {
            Some(endpoint) => Estimate::prepare(endpoint, smallest_quota, exchange)?,
            None => Some(Estimate::from_amount(amount)),
        };
        Ok(estimate.map(|estimate| Claim {
            partition,
            estimate,
        }))
    }

    /// Begins the reservations in all limits, so that the request waits for other nodes only once.
    fn reserve(&self, claim: Claim, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let limits = &self.policy.limits;
        let amount = claim.estimate.amount;
        if let Some(limit) = limits.iter().find(|limit| amount > limit.quota()) {
            return self.refuse_oversized(claim, limit, exchange);
        }

        let now = crate::decision_time(exchange);
        let mut decided = Vec::with_capacity(limits.len());
        let mut waiting = Vec::new();
        for (index, limit) in limits.iter().enumerate() {
            let request = limit.request(&claim.partition, amount, now);
            let outcome = move |reserved| Outcome {
                index,
                request,
                reserved,
            };
            match reserve(exchange.rates.limiter(), request, now) {
                // One refusal is enough. Dropping the other reservations refunds them.
                Reserving::Decided(reserved) if reserved.reservation.is_none() => {
                    drop((decided, waiting));
                    return self.decide(claim, vec![outcome(reserved)], exchange);
                }
                Reserving::Decided(reserved) => decided.push(outcome(reserved)),
                Reserving::Waiting(future) => waiting.push(async move { outcome(future.await) }),
            }
        }

        if waiting.is_empty() {
            return self.decide(claim, decided, exchange);
        }
        let this = self.clone();
        Ok(Verdict::wait(async move {
            decided.extend(join_all(waiting).await);
            // The header lists the limits in their order.
            decided.sort_by_key(|outcome| outcome.index);
            move |exchange: &mut Exchange<'_>| this.decide(claim, decided, exchange)
        }))
    }

    /// Admits the request if all limits do.
    fn decide(
        &self,
        claim: Claim,
        decided: Vec<Outcome>,
        exchange: &mut Exchange<'_>,
    ) -> Result<Verdict, Refusal> {
        let policy = &*self.policy;
        let mut limit_header = policy.limit_header();
        let mut reservations = Vec::with_capacity(decided.len());
        let now = crate::decision_time(exchange);

        for Outcome {
            index,
            request,
            reserved,
        } in &decided
        {
            policy.name_key(
                &policy.limits[*index],
                request.key,
                &reserved.decision,
                exchange,
            );
        }
        if let Some(refused) = decided.iter().find(|it| it.reserved.reservation.is_none()) {
            let limit = &policy.limits[refused.index];
            let decision = refused.reserved.decision;
            drop(decided);
            return self.refuse_exhausted(claim, limit, &decision, exchange);
        }

        for Outcome {
            index,
            request,
            reserved,
        } in decided
        {
            if let Some(admission) = reserved.decision.admission {
                let refill_after = refill_after(request, &reserved.decision, now);
                limit_header.add(&policy.limits[index], admission.remaining, refill_after);
            }
            reservations.extend(reserved.reservation);
        }

        policy.add_headers(&claim.partition, &limit_header, exchange);
        Meter::start(&policy.cost, claim.estimate, reservations, exchange);
        Ok(Verdict::Pass)
    }

    /// Refuses a request that may cost more than the whole limit.
    fn refuse_oversized(
        &self,
        claim: Claim,
        limit: &Limit,
        exchange: &mut Exchange<'_>,
    ) -> Result<Verdict, Refusal> {
        let amount = claim.estimate.amount;
        let unit = unit_suffix(limit);
        let quota = limit.quota();
        let text = format!(
            "The request may cost {amount}{unit}, which is more than the whole limit of {quota}. \
             Send a smaller one, or ask for less output."
        );

        let shortage = Shortage {
            remaining: 0,
            wait: Duration::ZERO,
        };
        let mut refusal = self.policy.refusal(&claim.partition, limit, shortage, text);
        // Waiting does not help.
        refusal
            .headers
            .retain(|(name, _)| *name != RETRY_AFTER && *name != RATELIMIT);
        self.refuse(exchange, claim.estimate, refusal)
    }

    /// Refuses a request that does not fit into the rest of the limit, unless the request is free.
    fn refuse_exhausted(
        &self,
        claim: Claim,
        limit: &Limit,
        decision: &Decision,
        exchange: &mut Exchange<'_>,
    ) -> Result<Verdict, Refusal> {
        if claim.estimate.is_free {
            return Ok(Verdict::Pass);
        }

        let amount = claim.estimate.amount;
        let unit = unit_suffix(limit);
        let text = match amount {
            0 => "The limit is used up.".to_owned(),
            _ => format!(
                "The request may cost {amount}{unit}, which is more than the rest of the limit."
            ),
        };

        let policy = &*self.policy;
        let (limit, shortage) =
            policy.find_longest_wait(&claim.partition, amount, limit, decision, exchange);
        let mut refusal = policy.refusal(&claim.partition, limit, shortage, text);
        let mut headers = refusal.headers.iter_mut();
        if let Some((_, value)) = headers.find(|(name, _)| *name == RETRY_AFTER) {
            *value = HeaderValue::from(whole_seconds(shortage.wait).min(RETRY_AFTER_S_MAX));
        }
        self.refuse(exchange, claim.estimate, refusal)
    }

    /// Refuses a request. With `shadow`, the request passes uncounted, but its cost is still
    /// reported.
    fn refuse(
        &self,
        exchange: &mut Exchange<'_>,
        estimate: Estimate,
        refusal: Refusal,
    ) -> Result<Verdict, Refusal> {
        if self.policy.is_shadow {
            Meter::start(&self.policy.cost, estimate, Vec::new(), exchange);
        }
        Err(refusal)
    }
}

/// Returns the text that follows an amount of this limit.
fn unit_suffix(limit: &Limit) -> &'static str {
    if limit.counts_tokens { " tokens" } else { "" }
}

#[cfg(test)]
mod tests;
