//! A rate limit with `failures`: it counts only failed requests, and refuses a client that has used
//! up the limit.
//!
//! - An arrival only looks at the counts, so good requests are never refused for their number.
//!   `lib/limits/src/limiter/failures.rs` says how nodes share the failures.
//! - A failure is charged before the client gets the head, also above the limit. The hook of an
//!   early limit sees the refusals of all later policies, before `error-pages` changes them.
//! - A failure also counts if a later policy has replaced the response. An attacker could still
//!   tell that response from a success.
//! - A success forgives nothing. An attacker would log in to its own account between guesses.
//! - The ban's own refusals don't count, or a client that keeps trying would prolong it.
//! - A status never matches a refusal of the gateway. Git and browsers first ask without a
//!   password, and the 401 for that is no guess.
//! - Admitted requests get no `RateLimit` headers, which would reveal the reason of a 401.
//!
//! Why not `Hooks::on_target_response`: it removes `Range` and `Accept-Encoding` from the request.

use std::{rc::Rc, sync::Arc};

use http::{Response, StatusCode};
use limits::{Limiter, Request, Shortage, Timestamp};
use policy::{
    CountedFailures, Declaration, Exchange, Policy, Reason, Refusal, ResponseBody, ResponseFacts,
    ResponseHook, ResponseStatus, Verdict,
};

use super::{Limit, RateLimit, charges::WorkerLimiter};
use crate::{
    decision_time,
    partition::{self, Partition, Subject},
};

/// A rate limit that has `failures`.
#[derive(Debug)]
pub(super) struct Ban {
    pub(super) policy: Arc<RateLimit>,
    /// True for `route explain`, which reads the live counts and must leave no trace in them.
    pub(super) is_dry_run: bool,
}

/// A limit that has no room for another failure.
struct UsedUp<'p> {
    limit: &'p Limit,
    request: Request,
    shortage: Shortage,
}

impl Policy for Ban {
    fn declare(&self) -> Declaration {
        self.policy.declare()
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let policy = &*self.policy;
        if let Some(wait) = exchange.load_body(policy.body)? {
            return Ok(wait);
        }
        let (partition, cost) = policy.measure(exchange)?;
        if cost == 0 {
            return Ok(Verdict::Pass);
        }
        policy.check_can_count(exchange)?;

        let limiter = exchange.rates.limiter();
        if let Some(used_up) = self.find_used_up(&partition, cost, exchange) {
            if !self.is_dry_run {
                limiter.count_refusal(used_up.request);
            }
            let detail = "Too many requests of this client have failed. Try again later.";
            return Err(policy.refusal(&partition, used_up.limit, used_up.shortage, detail));
        }

        if !self.is_dry_run {
            let counts_leaving = policy
                .failures
                .as_ref()
                .is_some_and(|failures| failures.reasons.contains(&Reason::ClientGone));
            let attempt = Attempt {
                policy: self.policy.clone(),
                partition,
                cost,
                subject: Subject::new(&policy.by, exchange),
                charged_on_drop: counts_leaving.then(|| WorkerLimiter::get(limiter)),
            };
            exchange.hooks.on_response(attempt);
        }
        Ok(Verdict::Pass)
    }

    fn explain(&self, exchange: &Exchange<'_>, _refused: Option<Reason>) -> Option<String> {
        let policy = &*self.policy;
        let (partition, cost) = policy.measure(exchange).ok()?;
        if cost == 0 {
            return Some("the request costs 0, so it is exempt".to_owned());
        }

        let now = decision_time(exchange);
        let describe = |limit: &Limit| {
            let request = limit.request(&partition, cost, now);
            let used = exchange.rates.limiter().standing(request, now).used;
            format!("{used} of {} in `{}`", limit.quota(), limit.label)
        };
        let counts: Vec<String> = policy.limits.iter().rev().map(describe).collect();
        let client = partition::describe(&policy.by, exchange);
        Some(format!("the failures of {client}: {}", counts.join(", ")))
    }
}

impl Ban {
    /// Returns the limit for which the client must wait longest, or `None` if it is not banned.
    fn find_used_up(
        &self,
        partition: &Partition,
        cost: u32,
        exchange: &Exchange<'_>,
    ) -> Option<UsedUp<'_>> {
        let limiter = exchange.rates.limiter();
        let now = decision_time(exchange);
        let mut longest: Option<UsedUp<'_>> = None;
        for limit in &self.policy.limits {
            let request = limit.request(partition, cost, now);
            let standing = limiter.standing(request, now);
            // The key came from a peer, and the node that has named it may be lost.
            if standing.needs_name && !self.is_dry_run {
                let by = partition::describe(&self.policy.by, exchange);
                limiter.set_name(request.key, limit.key_name(by));
            }

            if let Some(shortage) = standing.shortage
                && longest
                    .as_ref()
                    .is_none_or(|other| other.shortage.wait < shortage.wait)
            {
                longest = Some(UsedUp {
                    limit,
                    request,
                    shortage,
                });
            }
        }
        longest
    }
}

/// An admitted request that may still fail.
#[derive(Debug)]
struct Attempt {
    policy: Arc<RateLimit>,
    partition: Partition,
    cost: u32,
    subject: Subject,
    /// Set until the response's head, if the policy counts `client_gone`.
    charged_on_drop: Option<Rc<WorkerLimiter>>,
}

impl Attempt {
    /// Charges the failure to all limits.
    fn charge(&self, limiter: &Limiter, now: Timestamp) {
        for limit in &self.policy.limits {
            let request = limit.request(&self.partition, self.cost, now);
            let needs_name = limiter.count_failure(request, now);
            if needs_name {
                limiter.set_name(request.key, limit.key_name(self.subject.describe()));
            }
        }
    }
}

impl ResponseHook for Attempt {
    fn respond(
        mut self: Box<Self>,
        response: &mut Response<ResponseBody>,
        facts: &ResponseFacts<'_>,
    ) {
        self.charged_on_drop = None;
        let current = ResponseStatus::new(response, facts.reason);
        let mut statuses = facts.replaced.iter().copied().chain([current]);
        if let Some(failures) = &self.policy.failures
            && statuses.any(|status| is_failure(failures, status))
        {
            self.charge(facts.rates.limiter(), (facts.now)());
        }
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if let Some(limiter) = &self.charged_on_drop {
            self.charge(&limiter.0, Timestamp::now());
        }
    }
}

fn is_failure(
    failures: &CountedFailures,
    ResponseStatus { status, reason }: ResponseStatus,
) -> bool {
    if reason.is_some_and(|reason| failures.reasons.contains(&reason)) {
        return true;
    }
    failures.statuses.contains(&status) && reason.is_none_or(|it| is_passed_on(it, status))
}

/// True if the gateway's error only passes on the status of a target. Otherwise a login behind a
/// composition or `transcode` could be guessed without end.
fn is_passed_on(reason: Reason, status: StatusCode) -> bool {
    // A composition's own errors are 400 and 5xx.
    let is_from_step = reason == Reason::StepFailed && (401..500).contains(&status.as_u16());
    is_from_step || reason.is_reported_by_target()
}
