//! Policies `rate-limit` and `quota`: limit the requests or LLM tokens in a time window or a
//! calendar period. All nodes count together. Further requests are refused with 429.
//!
//! The crate `limits` has the counters. This module selects the counters and limits of a request,
//! and reports them to clients.
//!
//! [`Spec`] compiles to a [`RateLimit`]. Its [`Cost`] decides which policy handles the requests:
//! [`ChargingLimit`] charges the cost on arrival, and [`ReservingLimit`] reserves an estimate until
//! the response body shows the cost. With `failures`, [`Ban`] charges only the requests that fail.

mod ban;
mod body_cost;
mod calendar;
mod charges;
mod charging;
mod cost;
mod failures;
mod fields;
mod meter;
mod per;
mod reserving;
mod spec;
mod status;
mod tokens;

use std::{borrow::Cow, sync::Arc, time::Duration};

use base::clock::Timestamp;
use http::HeaderValue;
use limits::{Decision, Key, KeyName, LimitName, Request, Rule, Shortage, Timeframe};
use model::{Code, Config, Name, policy::CredentialUse, usage::period_key};
use policy::{
    BodyUse, BuildContext, BuildResult, CountedFailures, Declaration, Exchange, Isolation, Policy,
    PolicyType, Purpose, Refusal, Review, Stage, StoredCounts,
};

use self::{
    ban::Ban,
    calendar::Calendar,
    charging::ChargingLimit,
    cost::Cost,
    reserving::ReservingLimit,
    spec::{Quota, Rate, Spec},
};
use crate::{
    partition::{self, Partition, Property},
    reasons,
    refused::CustomRefusal,
    scope::{self, PartitionRule},
};

/// Marks the counter kind of a limit of tokens, so that counting starts again when the unit of a
/// limit changes. No window or calendar period has this bit.
const KIND_TOKENS: u32 = 1 << 30;
/// Marks the counter kind of a limit of failures in the same way. No window has this bit.
const KIND_FAILURES: u32 = 1 << 29;

/// A compiled `rate-limit` or `quota`.
#[derive(Debug)]
pub(crate) struct RateLimit {
    counts_name: String,
    /// The request properties that select a counter. If empty, all requests share one.
    by: Box<[Property]>,
    /// The group that this policy variant is for, if the variant has separate counters.
    group: Option<Name>,
    /// Longest window first.
    limits: Box<[Limit]>,
    cost: Cost,
    /// Set if only these failures count.
    failures: Option<CountedFailures>,
    /// The form in which `by` and `cost` need the request body.
    body: BodyUse,
    on_partition: PartitionRule,
    is_shadow: bool,
    /// Creates the `RateLimit-Policy` header. `None` if responses have no such headers.
    policy_header: Option<fields::PolicyHeader>,
    refused: CustomRefusal,
}

/// One limit of a policy.
#[derive(Debug)]
struct Limit {
    /// The name in the admin API.
    name: Arc<LimitName>,
    /// The name in response headers.
    label: String,
    timeframe: LimitTimeframe,
    counts_tokens: bool,
}

/// The time over which a limit counts.
#[derive(Debug)]
enum LimitTimeframe {
    Window(Rule),
    Calendar(Calendar),
}

impl Limit {
    /// Returns the request to the limiter that charges `cost` to this partition.
    fn request(&self, partition: &Partition, cost: u32, now: Timestamp) -> Request {
        let unit_flag = self.unit_flag();
        match &self.timeframe {
            LimitTimeframe::Window(rule) => Request {
                key: partition.key(window_ms(*rule) | unit_flag),
                rule: *rule,
                cost,
            },
            LimitTimeframe::Calendar(calendar) => {
                let rule = calendar.at(now.as_micros()).rule;
                let counter = partition.key(calendar.kind() | unit_flag);
                // Each period has its own key, so counting starts at 0 again.
                let period_number = rule.period().map_or(0, |period| period.number);
                let key = period_key(counter.get(), period_number);
                Request {
                    key: Key::new(key).unwrap_or(Key::MIN),
                    rule,
                    cost,
                }
            }
        }
    }

    /// Returns the name of this limit's key for the client that `by` describes.
    fn key_name(&self, by: String) -> KeyName {
        KeyName {
            limit: self.name.clone(),
            by: by.into(),
        }
    }

    /// Returns the bit of the counter kind that says what the limit counts.
    fn unit_flag(&self) -> u32 {
        match &self.timeframe {
            LimitTimeframe::Window(rule) if rule.counts_failures() => KIND_FAILURES,
            _ if self.counts_tokens => KIND_TOKENS,
            _ => 0,
        }
    }

    /// Returns what the limit counts.
    fn unit(&self) -> &'static str {
        if self.counts_tokens {
            "tokens"
        } else {
            "requests"
        }
    }

    /// Returns the permitted number of requests or tokens.
    fn quota(&self) -> u32 {
        match &self.timeframe {
            LimitTimeframe::Window(rule) => rule.limit(),
            LimitTimeframe::Calendar(calendar) => calendar.limit(),
        }
    }

    /// Returns the length of the window if it is a whole number of seconds. Calendar periods vary
    /// in length, so they have none.
    fn window_s(&self) -> Option<u32> {
        let LimitTimeframe::Window(rule) = &self.timeframe else {
            return None;
        };
        let length_ms = window_ms(*rule);
        length_ms.is_multiple_of(1_000).then_some(length_ms / 1_000)
    }

    /// Returns a sort key that is larger for longer windows and periods.
    fn order(&self) -> u32 {
        match &self.timeframe {
            LimitTimeframe::Window(rule) => window_ms(*rule),
            LimitTimeframe::Calendar(calendar) => calendar.order(),
        }
    }
}

/// Returns the length of a rule's window in milliseconds, or 0 if it has none.
fn window_ms(rule: Rule) -> u32 {
    match rule.timeframe() {
        Timeframe::Window { length_ms, .. } | Timeframe::FailureWindow { length_ms, .. } => {
            length_ms
        }
        Timeframe::Period(_) | Timeframe::InFlight(_) => 0,
    }
}

/// Returns the time until a limit has more room. A quota has more only in its next period.
fn refill_after(request: Request, decision: &Decision, now: Timestamp) -> Duration {
    match request.rule.period() {
        Some(period) => period.ends_at().since(now),
        None => decision.refill_after.unwrap_or_default(),
    }
}

impl PolicyType for RateLimit {
    const NAME: &'static str = "rate-limit";
    const EXAMPLE: &'static str = "{by: consumer, limit: {requests: 100, per: 1s}}";
    const STAGE: Stage = Stage::Limit;
    const IS_FOR_TEAMS: bool = true;
    const OVERRIDABLE: &'static [&'static str] =
        &["limit", "limits", "cost", "shadow", "refusal", "headers"];
    type Spec = Spec<Rate>;

    fn build(spec: Self::Spec, context: BuildContext<'_>) -> BuildResult {
        Ok(spec.compile(context)?.into_policy(context))
    }

    fn review(spec: &Self::Spec, review: &mut Review) {
        spec.review(review);
    }

    fn refuses_in(spec: &Self::Spec) -> Option<Isolation> {
        spec.refuses_in()
    }

    fn credentials(_: &Name, spec: &Self::Spec) -> CredentialUse {
        partition::credential_use(&spec.by)
    }

    /// A ban limits no requests that succeed, and a limit of all requests bans nobody.
    fn is_weakened(old: &Self::Spec, new: &Self::Spec, _: [&Config; 2]) -> bool {
        old.counts_failures() != new.counts_failures()
    }
}

/// The policy type `quota`: a [`RateLimit`] over calendar periods.
pub(crate) struct QuotaType;

impl PolicyType for QuotaType {
    const NAME: &'static str = "quota";
    const EXAMPLE: &'static str = "{by: consumer, limit: {requests: 100000, per: month}}";
    const STAGE: Stage = Stage::Limit;
    const IS_FOR_TEAMS: bool = true;
    const OVERRIDABLE: &'static [&'static str] = RateLimit::OVERRIDABLE;
    const RUNS_FOR_ENDPOINTS: bool = false;
    type Spec = Spec<Quota>;

    fn build(spec: Self::Spec, context: BuildContext<'_>) -> BuildResult {
        Ok(spec.compile(context)?.into_policy(context))
    }

    fn review(spec: &Self::Spec, review: &mut Review) {
        spec.review(review);
    }

    fn refuses_in(spec: &Self::Spec) -> Option<Isolation> {
        spec.refuses_in()
    }

    fn credentials(_: &Name, spec: &Self::Spec) -> CredentialUse {
        partition::credential_use(&spec.by)
    }
}

impl RateLimit {
    fn into_policy(self, context: BuildContext<'_>) -> Arc<dyn Policy> {
        let policy = Arc::new(self);
        if policy.failures.is_some() {
            let is_dry_run = context.purpose == Purpose::Explain;
            Arc::new(Ban { policy, is_dry_run })
        } else if matches!(policy.cost, Cost::Body(_) | Cost::Tokens) {
            Arc::new(ReservingLimit { policy })
        } else {
            Arc::new(ChargingLimit { policy })
        }
    }

    fn declare(&self) -> Declaration {
        let response_headers = if self.policy_header.is_some() {
            vec![fields::RATELIMIT, fields::RATELIMIT_POLICY]
        } else {
            Vec::new()
        };
        let declaration = partition::declare(&self.by, self.cost.declare());
        // Tokens are estimated from the body.
        let counts_tokens = matches!(self.cost, Cost::Tokens);
        Declaration {
            response_headers,
            is_early_limit: declaration.is_early_limit && !counts_tokens,
            parses_request_body: declaration.parses_request_body || counts_tokens,
            stored_counts: self.stored_counts(),
            failures: self.failures.clone(),
            ..declaration
        }
    }

    /// Returns the inputs of [`Partition::new`] and [`Limit::request`] that come from the config.
    /// Returns `None` for a rate limit.
    fn stored_counts(&self) -> Option<StoredCounts> {
        let describe = |limit: &Limit| {
            let LimitTimeframe::Calendar(calendar) = &limit.timeframe else {
                return None;
            };
            Some(format!("{} per {}", limit.unit(), calendar.describe()))
        };
        Some(StoredCounts {
            limits: self.limits.iter().map(describe).collect::<Option<_>>()?,
            by: self.by.iter().map(Property::identity).collect(),
            is_per_route: self.by.contains(&Property::Route),
            group: self.group.clone(),
        })
    }

    /// Refuses a request that this node can't count. The cluster accepts no usage of quotas from a
    /// former member, so a node admits none once it hands over its counts.
    fn check_can_count(&self, exchange: &Exchange<'_>) -> Result<(), Refusal> {
        let is_quota = |limit: &Limit| matches!(limit.timeframe, LimitTimeframe::Calendar(_));
        if exchange.freshness.is_leaving() && self.limits.iter().any(is_quota) {
            return Err(scope::unavailable());
        }
        self.on_partition.check(exchange)
    }

    /// Returns the partition of a request, and the cost to charge now.
    fn measure(&self, exchange: &Exchange<'_>) -> Result<(Partition, u32), Refusal> {
        let partition = Partition::new(&self.counts_name, self.group.as_ref(), &self.by, exchange)
            .map_err(|ambiguous| ambiguous.refusal())?;
        let cost = self.cost.of_request(exchange)?;
        Ok((partition, cost))
    }

    /// Starts the `RateLimit` header of a request. Clients don't see a policy with `shadow`.
    fn limit_header(&self) -> fields::LimitHeader {
        if self.policy_header.is_some() && !self.is_shadow {
            fields::LimitHeader::new()
        } else {
            fields::LimitHeader::disabled()
        }
    }

    /// Describes the limits in the response to an admitted request.
    fn add_headers(
        &self,
        partition: &Partition,
        limit_header: &fields::LimitHeader,
        exchange: &mut Exchange<'_>,
    ) {
        let Some(remaining) = limit_header.finish() else {
            return;
        };
        if let Some(policy_header) = &self.policy_header
            && let Some(value) = policy_header.value(partition)
        {
            exchange.hooks.add_header(fields::RATELIMIT_POLICY, value);
        }
        exchange.hooks.add_header(fields::RATELIMIT, remaining);
    }

    /// Returns the limit for which a refused request must wait longest. `refusing` has made the
    /// `decision`. The request must hold nothing in other limits.
    fn find_longest_wait<'p>(
        &'p self,
        partition: &Partition,
        cost: u32,
        refusing: &'p Limit,
        decision: &Decision,
        exchange: &Exchange<'_>,
    ) -> (&'p Limit, Shortage) {
        let now = crate::decision_time(exchange);
        let shortages = self.limits.iter().rev().filter_map(|limit| {
            let request = limit.request(partition, cost, now);
            Some((limit, exchange.rates.limiter().shortage(request, now)?))
        });

        // The cost fits if another request has just been refunded.
        let wait = decision.refill_after.unwrap_or(Duration::from_secs(1));
        let ended = (refusing, Shortage { remaining: 0, wait });
        shortages
            .max_by_key(|(_, shortage)| shortage.wait)
            .unwrap_or(ended)
    }

    /// Creates the response for a request that exceeds `limit`.
    fn refusal(
        &self,
        partition: &Partition,
        limit: &Limit,
        shortage: Shortage,
        detail: impl Into<Cow<'static, str>>,
    ) -> Refusal {
        let mut refusal = Refusal::new(Code::Exhausted, reasons::RATE_LIMITED, detail);

        let headers = &mut refusal.headers;
        let retry_after_s = fields::whole_seconds(shortage.wait);
        headers.push((http::header::RETRY_AFTER, HeaderValue::from(retry_after_s)));
        if let Some(policy_header) = &self.policy_header {
            if let Some(value) = policy_header.value(partition) {
                headers.push((fields::RATELIMIT_POLICY, value));
            }
            if let Some(value) = fields::exceeded(limit, shortage) {
                headers.push((fields::RATELIMIT, value));
            }
        }

        let form = refusal.form.insert(Box::default());
        form.problem = Some(fields::QUOTA_EXCEEDED);
        form.members
            .insert("violated-policies".into(), serde_json::json!([limit.label]));
        self.refused.customize(refusal)
    }

    /// Gives a new key the name that the admin API shows.
    fn name_key(&self, limit: &Limit, key: Key, decision: &Decision, exchange: &Exchange<'_>) {
        if decision.needs_name {
            let name = limit.key_name(partition::describe(&self.by, exchange));
            exchange.rates.limiter().set_name(key, name);
        }
    }
}

#[cfg(test)]
mod tests;
