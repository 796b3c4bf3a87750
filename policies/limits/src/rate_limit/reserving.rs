//! Admits requests whose cost is known only from the response body. Each reserves an estimate.

use std::sync::Arc;

use futures::future::join_all;
use http::{HeaderValue, header::RETRY_AFTER};
use limits::Decision;
use policy::{BodyUse, Declaration, Exchange, Policy, Refusal, Verdict};

use super::{
    Limit, RateLimit,
    meter::Meter,
    reservation::{Reserved, Reserving, reserve},
    spec::Cost,
    tokens::{Endpoint, Estimate},
};
use crate::partition::Partition;

/// The longest `Retry-After`, in seconds. A refund can make room at any time, and Anthropic's clients obey
/// even a delay of hours.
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

impl Policy for ReservingLimit {
    fn declare(&self) -> Declaration {
        self.policy.declare()
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let policy = &*self.policy;
        let endpoint = matches!(policy.cost, Cost::Tokens).then(|| Endpoint::from_path(exchange.path));
        let body = policy.body.max(endpoint.map_or(BodyUse::None, Endpoint::body_use));
        match policy.on_partition.check(exchange).and_then(|()| exchange.load_body(body)) {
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
    /// Returns `None` for a request that can't cost anything. Only a limit of tokens has an `endpoint`.
    fn claim(
        &self,
        endpoint: Option<Endpoint>,
        exchange: &mut Exchange<'_>,
    ) -> Result<Option<Claim>, Refusal> {
        let (partition, amount) = self.policy.measure(exchange)?;
        let smallest = self.policy.limits.iter().map(Limit::quota).min().unwrap_or_default();
        let estimate = match endpoint {
            Some(endpoint) => Estimate::prepare(endpoint, smallest, exchange)?,
            None => Some(Estimate::from_amount(amount)),
        };
        Ok(estimate.map(|estimate| Claim { partition, estimate }))
    }

    /// Begins the reservations in all limits, so that the request waits for other nodes only once.
    fn reserve(&self, claim: Claim, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let (limits, amount) = (&self.policy.limits, claim.estimate.amount);
        if let Some(at) = limits.iter().position(|limit| amount > limit.quota()) {
            let (limit, unit) = (limits[at].quota(), unit(&limits[at]));
            let text = format!(
                "The request may cost {amount}{unit}, which is more than the whole limit of {limit}. \
                 Send a smaller one, or ask for less output."
            );
            let mut refusal = self.policy.refusal(&claim.partition, at, 0, text);
            // Waiting does not help.
            refusal.headers.retain(|(name, _)| *name != RETRY_AFTER && *name != super::fields::RATELIMIT);
            return self.refuse(exchange, claim.estimate, refusal);
        }
        let (mut decided, mut waiting) = (Vec::with_capacity(limits.len()), Vec::new());
        for (at, limit) in limits.iter().enumerate() {
            let current = limit.at(&claim.partition, exchange.now_us);
            match reserve(exchange.rates, current.key, current.rule, amount, exchange.now_us) {
                Reserving::Decided(Reserved { decision: Decision::Refuse { retry_after_us }, .. }) => {
                    return self.refuse_for_limit(claim, at, retry_after_us, exchange);
                }
                Reserving::Decided(reserved) => decided.push((at, reserved)),
                Reserving::Waiting(future) => waiting.push(async move { (at, future.await) }),
            }
        }
        if waiting.is_empty() {
            return self.decide(claim, decided, exchange);
        }
        let this = self.clone();
        Ok(Verdict::wait(async move {
            decided.extend(join_all(waiting).await);
            decided.sort_by_key(|(at, _)| *at);
            move |exchange: &mut Exchange<'_>| this.decide(claim, decided, exchange)
        }))
    }

    /// Admits the request if all limits do. `decided` has the index and the decision of each limit.
    fn decide(
        &self,
        claim: Claim,
        decided: Vec<(usize, Reserved)>,
        exchange: &mut Exchange<'_>,
    ) -> Result<Verdict, Refusal> {
        let policy = &*self.policy;
        let mut limit_header = policy.limit_header();
        let mut reservations = Vec::with_capacity(decided.len());
        for (at, Reserved { decision, reservation }) in decided {
            let limit = &policy.limits[at];
            let current = limit.at(&claim.partition, exchange.now_us);
            match decision {
                Decision::Admit { remaining, refill_us, .. } => {
                    reservations.extend(reservation);
                    limit_header.admitted(limit, remaining, refill_us.unwrap_or(current.left_us));
                    policy.report_name(limit, &current, exchange);
                }
                Decision::Refuse { retry_after_us } => {
                    return self.refuse_for_limit(claim, at, retry_after_us, exchange);
                }
            }
        }
        policy.admit(&claim.partition, limit_header, exchange);
        Meter::start(&policy.cost, claim.estimate, reservations, exchange);
        Ok(Verdict::Pass)
    }

    /// Refuses a request that does not fit into the rest of the limit at this index, unless it is free.
    fn refuse_for_limit(
        &self,
        claim: Claim,
        at: usize,
        retry_after_us: u64,
        exchange: &mut Exchange<'_>,
    ) -> Result<Verdict, Refusal> {
        if claim.estimate.is_free {
            return Ok(Verdict::Pass);
        }
        let limit = &self.policy.limits[at];
        let current = limit.at(&claim.partition, exchange.now_us);
        self.policy.report_name(limit, &current, exchange);
        let after_us = current.ends_at_s.map_or(retry_after_us, |_| retry_after_us.min(current.left_us));
        let (amount, unit) = (claim.estimate.amount, unit(limit));
        let text = match amount {
            0 => "The limit is used up.".to_owned(),
            _ => format!("The request may cost {amount}{unit}, which is more than the rest of the limit."),
        };
        let mut refusal = self.policy.refusal(&claim.partition, at, after_us, text);
        if let Some((_, value)) = refusal.headers.iter_mut().find(|(name, _)| *name == RETRY_AFTER) {
            *value = HeaderValue::from(after_us.div_ceil(1_000_000).min(RETRY_AFTER_S_MAX));
        }
        self.refuse(exchange, claim.estimate, refusal)
    }

    /// Refuses a request. With `shadow`, the request passes uncounted, but its cost is still reported.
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
