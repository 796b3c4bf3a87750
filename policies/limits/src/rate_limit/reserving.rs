//! Admits requests whose cost is known only from the response body. Each reserves an estimate.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use http::{HeaderValue, header::RETRY_AFTER};
use limits::Request;
use policy::{BodyUse, Declaration, Exchange, Policy, Refusal, Verdict};

use super::{
    Limit, RateLimit,
    fields::whole_seconds,
    meter::Meter,
    refill_after,
    spec::Cost,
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

/// What a request wants to reserve in each limit.
#[derive(Debug, Clone, Copy)]
struct Claim {
    partition: Partition,
    estimate: Estimate,
}

/// The decision of one limit.
struct Outcome {
    /// The index of the limit.
    at: usize,
    request: Request,
    reserved: Reserved,
}

impl Policy for ReservingLimit {
    fn declare(&self) -> Declaration {
        self.policy.declare()
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let policy = &*self.policy;
        let endpoint =
            matches!(policy.cost, Cost::Tokens).then(|| Endpoint::from_path(exchange.path));
        let body = policy
            .body
            .max(endpoint.map_or(BodyUse::None, Endpoint::body_use));
        match policy
            .on_partition
            .check(exchange)
            .and_then(|()| exchange.load_body(body))
        {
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
    /// Returns `None` for a request that can't cost anything. Only a limit of tokens has an
    /// `endpoint`.
    fn claim(
        &self,
        endpoint: Option<Endpoint>,
        exchange: &mut Exchange<'_>,
    ) -> Result<Option<Claim>, Refusal> {
        let (partition, amount) = self.policy.measure(exchange)?;
        let smallest = self
            .policy
            .limits
            .iter()
            .map(Limit::quota)
            .min()
            .unwrap_or_default();
        let estimate = match endpoint {
            Some(endpoint) => Estimate::prepare(endpoint, smallest, exchange)?,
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
        if let Some(at) = limits.iter().position(|limit| amount > limit.quota()) {
            let limit = limits[at].quota();
            let unit = unit(&limits[at]);
            let text = format!(
                "The request may cost {amount}{unit}, which is more than the whole limit of \
                 {limit}. Send a smaller one, or ask for less output."
            );
            let mut refusal = self
                .policy
                .refusal(&claim.partition, at, Duration::ZERO, text);
            // Waiting does not help.
            refusal
                .headers
                .retain(|(name, _)| *name != RETRY_AFTER && *name != super::fields::RATELIMIT);
            return self.refuse(exchange, claim.estimate, refusal);
        }

        let now = crate::decision_time(exchange);
        let mut decided = Vec::with_capacity(limits.len());
        let mut waiting = Vec::new();
        for (at, limit) in limits.iter().enumerate() {
            let request = limit.request(&claim.partition, amount, now);
            match reserve(exchange.rates.limiter(), request, now) {
                Reserving::Decided(reserved) if reserved.reservation.is_none() => {
                    return self.decide(
                        claim,
                        vec![Outcome {
                            at,
                            request,
                            reserved,
                        }],
                        exchange,
                    );
                }
                Reserving::Decided(reserved) => decided.push(Outcome {
                    at,
                    request,
                    reserved,
                }),
                Reserving::Waiting(future) => waiting.push(async move {
                    Outcome {
                        at,
                        request,
                        reserved: future.await,
                    }
                }),
            }
        }

        if waiting.is_empty() {
            return self.decide(claim, decided, exchange);
        }
        let this = self.clone();
        Ok(Verdict::wait(async move {
            decided.extend(join_all(waiting).await);
            decided.sort_by_key(|outcome| outcome.at);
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
            at,
            request,
            reserved,
        } in decided
        {
            let limit = &policy.limits[at];
            policy.name_key(limit, request.key, &reserved.decision, exchange);
            let refill_after = refill_after(request, &reserved.decision, now);

            let Some(admission) = reserved.decision.admission else {
                return self.refuse_for_limit(claim, at, refill_after, exchange);
            };
            reservations.extend(reserved.reservation);
            limit_header.admitted(limit, admission.remaining, refill_after);
        }

        policy.admit(&claim.partition, limit_header, exchange);
        Meter::start(&policy.cost, claim.estimate, reservations, exchange);
        Ok(Verdict::Pass)
    }

    /// Refuses a request that does not fit into the rest of the limit at this index, unless it is
    /// free.
    fn refuse_for_limit(
        &self,
        claim: Claim,
        at: usize,
        retry_after: Duration,
        exchange: &mut Exchange<'_>,
    ) -> Result<Verdict, Refusal> {
        if claim.estimate.is_free {
            return Ok(Verdict::Pass);
        }
        let limit = &self.policy.limits[at];
        let amount = claim.estimate.amount;
        let unit = unit(limit);
        let text = match amount {
            0 => "The limit is used up.".to_owned(),
            _ => format!(
                "The request may cost {amount}{unit}, which is more than the rest of the limit."
            ),
        };
        let mut refusal = self.policy.refusal(&claim.partition, at, retry_after, text);
        if let Some((_, value)) = refusal
            .headers
            .iter_mut()
            .find(|(name, _)| *name == RETRY_AFTER)
        {
            *value = HeaderValue::from(whole_seconds(retry_after).min(RETRY_AFTER_S_MAX));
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
fn unit(limit: &Limit) -> &'static str {
    if limit.counts_tokens { " tokens" } else { "" }
}

#[cfg(test)]
mod tests;
