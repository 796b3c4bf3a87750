//! Policies `rate-limit` and `quota`: limit the requests or LLM tokens in a time window or a calendar
//! period. All nodes count together. Further requests are refused with 429.
//!
//! The crate `limits` has the counters. This module selects the counters and limits of a request,
//! and reports them to clients.

mod body_cost;
mod calendar;
mod charges;
mod fields;
mod meter;
mod per;
mod reservation;
mod reserving;
mod spec;
mod tokens;

use std::{borrow::Cow, cell::Cell, num::NonZeroU64, sync::Arc};

use http::HeaderValue;
use limits::{Decision, Rule};
use model::{Code, Name, usage::period_key};
use policy::{
    BodyUse, BuildContext, BuildResult, Declaration, Exchange, Policy, PolicyType, Refusal, ResponseHook,
    Stage, Verdict,
    support::{KeyName, QuotaPeriod},
};
use smallvec::SmallVec;

use self::{
    calendar::Calendar,
    charges::{Charge, Charges},
    reserving::ReservingLimit,
    spec::{Cost, Quota, Rate, Spec},
};
use crate::{
    partition::{self, Partition, Property},
    reasons,
    refused::CustomRefusal,
    scope::OnPartition,
};

/// One in this many admitted requests reports the name of its counter to the admin API. Quotas
/// report more often, and also the first request of a period, because nodes agree on used quotas by
/// name.
const NAME_INTERVAL: u32 = 64;
const QUOTA_NAME_INTERVAL: u32 = 16;
/// In a window of at least this many milliseconds, the first request reports the name, so that an
/// admin can reset the key.
const NAMED_WINDOW_MS_MIN: u32 = 3_600_000;

#[derive(Debug)]
pub(crate) struct RateLimit {
    name: Name,
    by: Box<[Property]>,
    /// The group that this policy variant is for, if the variant has separate counters.
    group: Option<Name>,
    /// Longest window first. If a request exceeds several limits, the response describes the
    /// limit that lasts longest.
    limits: Box<[Limit]>,
    cost: Cost,
    /// The form in which `by` and `cost` need the request body.
    body: BodyUse,
    on_partition: OnPartition,
    is_shadow: bool,
    /// Creates the `RateLimit-Policy` header. `None` if responses have no such headers.
    policy_header: Option<fields::PolicyHeader>,
    refused: CustomRefusal,
}

/// One limit of a policy.
#[derive(Debug)]
struct Limit {
    /// The name, if the policy has several limits.
    name: Option<Name>,
    /// The name in response headers.
    label: String,
    span: Span,
    counts_tokens: bool,
}

#[derive(Debug)]
enum Span {
    Window(Rule),
    Calendar(Calendar),
}

/// The state of a limit at a point in time.
struct CurrentLimit {
    rule: Rule,
    key: NonZeroU64,
    /// The time left in the window or period, in microseconds.
    left_us: u64,
    /// The end of a calendar period, in seconds since the Unix epoch.
    ends_at_s: Option<u64>,
}

impl Limit {
    fn at(&self, partition: &Partition, now_us: u64) -> CurrentLimit {
        // After a change of the unit, counting starts again. No kind of counter has this bit.
        let unit = u32::from(self.counts_tokens) << 30;
        match &self.span {
            Span::Window(rule) => CurrentLimit {
                rule: *rule,
                key: partition.key(rule.window_ms() | unit),
                left_us: rule.remaining_us(now_us),
                ends_at_s: None,
            },
            Span::Calendar(calendar) => {
                let period = calendar.at(now_us);
                let key = period_key(
                    partition.key(calendar.kind() | unit).get(),
                    period.rule.period().unwrap_or_default(),
                );
                CurrentLimit {
                    rule: period.rule,
                    key: NonZeroU64::new(key).unwrap_or(NonZeroU64::MIN),
                    left_us: period.ends_us.saturating_sub(now_us),
                    ends_at_s: Some(period.ends_us / 1_000_000),
                }
            }
        }
    }

    /// Returns the permitted number of requests or tokens.
    fn quota(&self) -> u32 {
        match &self.span {
            Span::Window(rule) => rule.limit(),
            Span::Calendar(calendar) => calendar.limit(),
        }
    }

    /// Returns the length of the window if it is a whole number of seconds. Calendar periods vary
    /// in length, so they have none.
    fn window_s(&self) -> Option<u32> {
        match &self.span {
            Span::Window(rule) => {
                Some(rule.window_ms()).filter(|ms| ms.is_multiple_of(1_000)).map(|ms| ms / 1_000)
            }
            Span::Calendar(_) => None,
        }
    }

    /// Returns a sort key that is larger for longer windows and periods.
    fn order(&self) -> u32 {
        match &self.span {
            Span::Window(rule) => rule.window_ms(),
            Span::Calendar(calendar) => calendar.order(),
        }
    }
}

impl PolicyType for RateLimit {
    const NAME: &'static str = "rate-limit";
    const EXAMPLE: &'static str = "{by: consumer, limit: {requests: 100, per: 1s}}";
    const STAGE: Stage = Stage::Limit;
    const OVERRIDABLE: &'static [&'static str] = &["limit", "limits", "cost", "shadow", "refusal", "headers"];
    type Spec = Spec<Rate>;

    fn build(spec: Self::Spec, context: BuildContext<'_>) -> BuildResult {
        Ok(spec.compile(context)?.into_policy())
    }
}

/// The policy type `quota`: a [`RateLimit`] over calendar periods.
pub(crate) struct QuotaType;

impl PolicyType for QuotaType {
    const NAME: &'static str = "quota";
    const EXAMPLE: &'static str = "{by: consumer, limit: {requests: 100000, per: month}}";
    const STAGE: Stage = Stage::Limit;
    const OVERRIDABLE: &'static [&'static str] = RateLimit::OVERRIDABLE;
    type Spec = Spec<Quota>;

    fn build(spec: Self::Spec, context: BuildContext<'_>) -> BuildResult {
        Ok(spec.compile(context)?.into_policy())
    }
}

impl Policy for RateLimit {
    fn declare(&self) -> Declaration {
        let names = self.policy_header.iter().flat_map(|_| [fields::RATELIMIT, fields::RATELIMIT_POLICY]);
        let declaration = partition::declare(&self.by, self.cost.declare());
        Declaration {
            response_headers: names.collect(),
            is_shared_limit: self.by.is_empty(),
            // Tokens are estimated from the body.
            is_early_limit: declaration.is_early_limit && !matches!(self.cost, Cost::Tokens),
            ..declaration
        }
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        self.on_partition.check(exchange)?;
        if let Some(wait) = exchange.load_body(self.body)? {
            return Ok(wait);
        }
        let (partition, cost) = self.measure(exchange)?;
        let mut counted =
            Charges { charges: SmallVec::new(), at_us: exchange.now_us, header: self.cost.response_header() };
        let mut limit_header = self.limit_header();
        for (at, limit) in self.limits.iter().enumerate() {
            let current = limit.at(&partition, exchange.now_us);
            let CurrentLimit { key, rule, left_us, .. } = current;
            match exchange.rates.acquire(key, rule, cost, exchange.now_us) {
                Decision::Admit { remaining, refill_us, is_first } => {
                    counted.charges.push(Charge { key, rule, cost });
                    limit_header.admitted(limit, remaining, refill_us.unwrap_or(left_us));
                    self.sample_name(limit, &current, is_first, exchange);
                }
                Decision::Refuse { retry_after_us } => {
                    counted.refund(exchange.rates);
                    if counted.header.is_some() {
                        exchange.hooks.on_response(counted);
                    }
                    self.report_name(limit, &current, exchange);
                    // A used-up quota recovers only at the end of its period.
                    let after_us = current.ends_at_s.map_or(retry_after_us, |_| left_us);
                    return Err(self.refusal(&partition, at, after_us, ""));
                }
            }
        }
        self.admit(&partition, limit_header, exchange);
        exchange.hooks.on_response(counted);
        Ok(Verdict::Pass)
    }
}

impl RateLimit {
    fn into_policy(self) -> Arc<dyn Policy> {
        match self.cost {
            Cost::Body(_) | Cost::Tokens => Arc::new(ReservingLimit { policy: Arc::new(self) }),
            _ => Arc::new(self),
        }
    }

    /// Returns the partition of a request, and the cost to charge now.
    fn measure(&self, exchange: &Exchange<'_>) -> Result<(Partition, u32), Refusal> {
        let partition = Partition::new(&self.name, self.group.as_ref(), &self.by, exchange);
        Ok((partition.map_err(|ambiguous| ambiguous.refusal())?, self.cost.of_request(exchange)?))
    }

    fn limit_header(&self) -> fields::LimitHeader {
        fields::LimitHeader::new(self.policy_header.is_some() && !self.is_shadow)
    }

    /// Describes the limits in the response to an admitted request.
    fn admit(&self, partition: &Partition, limit_header: fields::LimitHeader, exchange: &mut Exchange<'_>) {
        if let Some(now) = limit_header.value() {
            let policy = self.policy_header.as_ref().and_then(|policy| policy.value(partition));
            if let Some(policy) = policy {
                exchange.hooks.add_header(fields::RATELIMIT_POLICY, policy);
            }
            exchange.hooks.add_header(fields::RATELIMIT, now);
        }
    }

    /// Creates the response for a request that exceeds the limit at this index.
    fn refusal(
        &self,
        partition: &Partition,
        at: usize,
        retry_after_us: u64,
        detail: impl Into<Cow<'static, str>>,
    ) -> Refusal {
        let limit = &self.limits[at];
        let after_s = retry_after_us.div_ceil(1_000_000);
        let mut refusal = Refusal::new(Code::Exhausted, reasons::RATE_LIMITED, detail);
        refusal.headers.push((http::header::RETRY_AFTER, HeaderValue::from(after_s)));
        if let Some(policy) = &self.policy_header {
            let fields = [
                (fields::RATELIMIT_POLICY, policy.value(partition)),
                (fields::RATELIMIT, fields::exhausted(limit, after_s)),
            ];
            refusal.headers.extend(fields.into_iter().filter_map(|(name, value)| Some((name, value?))));
        }
        let form = refusal.form.insert(Box::default());
        form.problem = Some(fields::QUOTA_EXCEEDED);
        form.members.insert("violated-policies".into(), serde_json::json!([limit.label]));
        self.refused.customize(refusal)
    }

    /// Reports the name of the counter for some of the admitted requests.
    fn sample_name(&self, limit: &Limit, current: &CurrentLimit, is_first: bool, exchange: &Exchange<'_>) {
        let one_of = if current.ends_at_s.is_some() { QUOTA_NAME_INTERVAL } else { NAME_INTERVAL };
        let is_lasting = || current.ends_at_s.is_some() || current.rule.window_ms() >= NAMED_WINDOW_MS_MIN;
        if is_first && is_lasting() || is_sampled(one_of) {
            self.report_name(limit, current, exchange);
        }
    }

    fn report_name(&self, limit: &Limit, current: &CurrentLimit, exchange: &Exchange<'_>) {
        if exchange.rates.has_room_for_name(current.ends_at_s.is_some()) {
            let quota = current.ends_at_s.zip(current.rule.period()).map(|(ends_at_s, period)| QuotaPeriod {
                number: period,
                ends_at_s,
                limit: limit.quota(),
            });
            exchange.rates.queue_name(KeyName {
                key: current.key,
                policy: self.name.clone(),
                limit: limit.name.clone(),
                by: partition::describe(&self.by, exchange),
                quota,
            });
        }
    }
}

/// Returns `true` once every `interval` calls on this thread.
fn is_sampled(interval: u32) -> bool {
    thread_local! {
        static CALLS: Cell<u32> = const { Cell::new(0) };
    }
    let calls = CALLS.get().wrapping_add(1);
    CALLS.set(calls);
    calls.is_multiple_of(interval)
}

#[cfg(test)]
mod tests;
