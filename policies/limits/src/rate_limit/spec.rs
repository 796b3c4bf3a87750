//! The config of rate limits and quotas, and its compilation.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use jiff::tz::TimeZone;
use limits::{LimitName, PolicyId, Rule, Scope, Timeframe};
use model::Name;
use policy::{BodyUse, BuildContext, Isolation, Review, Violations};
use schemars::{JsonSchema, Schema};
use serde::Deserialize;
use serde_json::Value;

use super::{
    Limit, LimitTimeframe, RateLimit,
    calendar::{Calendar, Length},
    cost::{Cost, CostSpec, read_cost},
    failures::{self, FailureSpec},
    fields, per,
};
use crate::{
    partition::{self, By, group_with_own_counters},
    refused::RefusalSpec,
    scope::{Counting, OnPartition, PartitionRule},
};

/// The shortest window. Nodes can't synchronize their counts faster.
const WINDOW_MIN: Duration = Duration::from_millis(100);

/// The fields of a rate limit or quota.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, bound(deserialize = "A: Deserialize<'de>"))]
#[schemars(bound = "A: JsonSchema + CompileLimit", description = A::SUMMARY)]
#[schemars(transform = A::edit_schema)]
pub(crate) struct Spec<A> {
    /// Count requests separately for each `consumer`, `group`, API `key`, `address`, `route`,
    /// `{header: NAME}`, `{network: {v4: 32, v6: 64}}` or `{expression: TEXT}`. With a list, each
    /// combination has its own count. With `all`, all requests count together. Required.
    #[serde(default)]
    pub(super) by: By,
    /// With `cluster`, all nodes share one limit. With `node`, each node has its own. The default
    /// is `cluster`.
    #[serde(default)]
    scope: Counting,
    /// The limit.
    limit: Option<A>,
    /// Several limits in place of `limit`, each with a name. A request must be within all of them.
    #[serde(default)]
    #[schemars(extend("maxProperties" = 8))]
    limits: BTreeMap<Name, A>,
    /// How much of the limit a request uses: a number, or a header, an expression or the response
    /// body with the number. The default is `1`.
    #[serde(default, deserialize_with = "read_cost")]
    cost: CostSpec,
    /// Count only the requests that fail, and ban a client that has used up the limit. An item is a
    /// reason from the access log, or a status from 400 to 599. By default, all requests count.
    #[schemars(length(min = 1, max = 32), extend("x-text" = "plain", "x-level" = 4))]
    failures: Option<Vec<FailureSpec>>,
    /// What nodes do while they are partitioned from most voters. The default is `local`.
    on_partition: Option<OnPartition>,
    /// Report in `RateLimit` headers how much of the limit is left.
    #[serde(default = "headers_default")]
    headers: bool,
    /// The response to refused requests. The default is 429 and a problem document.
    #[serde(default)]
    refusal: RefusalSpec,
}

fn headers_default() -> bool {
    true
}

/// A config syntax for a limit.
pub(super) trait CompileLimit {
    /// The description of the policy type in the schema.
    const SUMMARY: &str;

    /// Removes the fields that this syntax refuses from the schema of the policy.
    fn edit_schema(_schema: &mut Schema) {}

    /// Returns the field `requests`. A valid limit has either this field or `tokens`.
    fn requests(&self) -> Option<u32>;

    /// Returns the field `tokens`.
    fn tokens(&self) -> Option<u32>;

    /// Returns the error if the limit can't count failures.
    fn objection_to_failures(&self) -> Option<&'static str>;

    /// Compiles the limit. Errors are reported at this path.
    fn timeframe(
        &self,
        amount: u32,
        scope: Scope,
        policy: PolicyId,
        path: &str,
        violations: &mut Violations,
    ) -> Option<LimitTimeframe>;
}

/// A number of requests or tokens in each day, week or month.
#[derive(Deserialize, JsonSchema)]
#[serde(
    deny_unknown_fields,
    expecting = "a quota, as {requests: 10000, per: month}"
)]
pub(crate) struct Quota {
    /// The number of requests in each period.
    #[schemars(range(min = 1, max = Rule::LIMIT_MAX))]
    requests: Option<u32>,
    /// In place of `requests`: the number of tokens of an LLM, input and output together.
    #[schemars(range(min = 1, max = Rule::LIMIT_MAX))]
    tokens: Option<u32>,
    /// The calendar period: `day` (or `1d`), `week` (or `7d`), or `month`. Weeks begin on Monday.
    #[serde(deserialize_with = "per::period")]
    #[schemars(with = "String", extend("enum" = ["day", "week", "month", "1d", "24h", "7d"]))]
    per: Length,
    /// The time zone in which periods begin, as `Europe/Berlin`.
    #[serde(default = "zone_default")]
    #[schemars(extend("x-text" = "plain"))]
    time_zone: String,
}

fn zone_default() -> String {
    "UTC".to_owned()
}

impl CompileLimit for Quota {
    const SUMMARY: &str = "Limits requests or LLM tokens per day, week or month. Remembers them \
                           after a restart. Needs either `limit` or `limits`.";

    fn edit_schema(schema: &mut Schema) {
        if let Some(Value::Object(fields)) = schema.get_mut("properties") {
            fields.retain(|name, _| name != "failures");
        }
    }

    fn objection_to_failures(&self) -> Option<&'static str> {
        Some("is not possible for a quota: use the type rate-limit, whose window can be 1d")
    }

    fn requests(&self) -> Option<u32> {
        self.requests
    }

    fn tokens(&self) -> Option<u32> {
        self.tokens
    }

    fn timeframe(
        &self,
        amount: u32,
        scope: Scope,
        policy: PolicyId,
        path: &str,
        violations: &mut Violations,
    ) -> Option<LimitTimeframe> {
        if scope != Scope::Cluster {
            let message =
                "is not possible for a quota: all nodes count it together, so remove scope: node";
            violations.add(path.to_owned(), message.to_owned());
        }

        let Ok(zone) = TimeZone::get(&self.time_zone) else {
            let message = format!(
                "{:?} is not a time zone: write for example Europe/Berlin or UTC",
                self.time_zone
            );
            violations.add(format!("{path}.time_zone"), message);
            return None;
        };
        Calendar::new(amount, self.per, zone, policy).map(LimitTimeframe::Calendar)
    }
}

/// A number of requests or tokens per time window.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, expecting = "a rate, as {requests: 100, per: 1s}")]
pub(crate) struct Rate {
    /// The number of requests per window.
    #[schemars(range(min = 1, max = Rule::LIMIT_MAX))]
    requests: Option<u32>,
    /// In place of `requests`: the number of tokens of an LLM, input and output together.
    #[schemars(range(min = 1, max = Rule::LIMIT_MAX))]
    tokens: Option<u32>,
    /// The window length, from 100ms to 1d, such as `10s`. It can also be `second`, `minute`,
    /// `hour` or `day`.
    #[serde(deserialize_with = "per::window")]
    #[schemars(schema_with = "per::window_schema")]
    per: Duration,
    /// How many requests may come at once. By default, all of `requests`.
    #[schemars(range(min = 1, max = Rule::LIMIT_MAX))]
    burst: Option<u32>,
}

impl CompileLimit for Rate {
    const SUMMARY: &str = "Limits requests or LLM tokens per second, minute or hour. Needs either \
                           `limit` or `limits`.";

    fn objection_to_failures(&self) -> Option<&'static str> {
        if self.tokens.is_some() {
            Some("is not possible with a limit of tokens: write requests in the limit")
        } else if self.burst.is_some() {
            Some(
                "is not possible with burst, which would ban after another number of failures \
                 than requests: remove it, or add a second limit",
            )
        } else {
            None
        }
    }

    fn requests(&self) -> Option<u32> {
        self.requests
    }

    fn tokens(&self) -> Option<u32> {
        self.tokens
    }

    fn timeframe(
        &self,
        amount: u32,
        scope: Scope,
        policy: PolicyId,
        path: &str,
        violations: &mut Violations,
    ) -> Option<LimitTimeframe> {
        let burst = self.burst.unwrap_or(amount);
        let length_ms = self.window_ms(amount, burst, path, violations)?;
        Rule::new(burst, Timeframe::Window { length_ms, scope }, policy).map(LimitTimeframe::Window)
    }
}

impl Rate {
    /// Returns the time in which `burst` requests are permitted on average. A limit of `burst`
    /// requests in that window has the same average rate. For example, 100 requests per second with
    /// a burst of 20 become 20 requests per 200 ms.
    fn window_ms(
        &self,
        amount: u32,
        burst: u32,
        path: &str,
        violations: &mut Violations,
    ) -> Option<u32> {
        let per_ms = self.per.as_millis();
        let window_ms = (per_ms * u128::from(burst)).div_ceil(u128::from(amount));
        let window_ms = u64::try_from(window_ms).unwrap_or(u64::MAX);
        let window = Duration::from_millis(window_ms);
        if (WINDOW_MIN..=Rule::WINDOW_MAX).contains(&window) {
            return u32::try_from(window_ms).ok();
        }

        if self.burst.is_some() {
            let refill_time = model::duration::format(window);
            let message = format!("is refilled in {refill_time}, which must be 100ms to 1d");
            violations.add(format!("{path}.burst"), message);
        } else {
            violations.add(format!("{path}.per"), "must be 100ms to 1d".to_owned());
        }
        None
    }
}

impl<A> Spec<A> {
    /// Refuses a missing `by`, unknown failures, and a default cost that `max` would lower.
    pub(super) fn review(&self, review: &mut Review) {
        match &self.failures {
            // A ban without `by` does not compile.
            Some(items) => failures::review(items, review),
            None => partition::review(Some(&self.by), review),
        }
        self.cost.review(review);
    }

    pub(super) fn counts_failures(&self) -> bool {
        self.failures.is_some()
    }

    /// Returns the isolation in which the policy refuses all requests.
    pub(super) fn refuses_in(&self) -> Option<Isolation> {
        self.on_partition?.refuses_in()
    }

    /// Compiles the policy, or returns all violations in its config.
    pub(super) fn compile(
        self,
        context: BuildContext<'_>,
    ) -> Result<RateLimit, Vec<model::Violation>>
    where
        A: CompileLimit,
    {
        let mut violations = Violations::default();
        let by = partition::compile(self.by, "by", &mut violations);
        let scope = self.scope.compile(self.on_partition, &mut violations);

        let has_named_limits = !self.limits.is_empty();
        let has_exactly_one_form = self.limit.is_some() != has_named_limits;
        if !has_exactly_one_form {
            violations.add("", "needs either limit or limits".to_owned());
        }
        let mut limits = Vec::with_capacity(self.limits.len() + 1);
        if let Some(spec) = &self.limit {
            limits.extend(compile_limit(spec, context, None, scope, &mut violations));
        }
        for (key, spec) in &self.limits {
            limits.extend(compile_limit(
                spec,
                context,
                Some(key),
                scope,
                &mut violations,
            ));
        }

        if self.failures.is_some() {
            let mut specs = self.limit.iter().chain(self.limits.values());
            if let Some(message) = specs.find_map(A::objection_to_failures) {
                violations.add("failures", message.to_owned());
            }
        }

        let counts_tokens = check_unit(&limits, context, &mut violations);
        limits.sort_by_key(|limit| std::cmp::Reverse(limit.order()));
        check_distinct_windows(&limits, &mut violations);

        let cost = if counts_tokens {
            check_cost_is_default(&self.cost, &mut violations);
            Some(Cost::Tokens)
        } else {
            self.cost.compile("cost", &mut violations)
        };
        if let Some(cost) = &cost {
            check_cost_fits(cost, &limits, &mut violations);
        }

        let refusal = self.refusal.compile("refusal", &mut violations);
        let (cost, refused) = violations.require(cost.zip(refusal))?;

        let is_partitioned = !by.is_empty();
        let policy_header = self
            .headers
            .then(|| fields::PolicyHeader::new(&limits, is_partitioned));
        let cost_body_use = BodyUse::of(&cost.declare().variables);
        let policy = RateLimit {
            counts_name: partition::counts_name(context),
            group: group_with_own_counters(&by, context.group),
            policy_header,
            body: partition::body_use(&by).max(cost_body_use),
            by,
            limits: limits.into(),
            cost,
            failures: None,
            on_partition: PartitionRule::new(scope, self.on_partition),
            is_shadow: context.is_shadow,
            refused,
        };
        match &self.failures {
            Some(items) => failures::compile(policy, items, context),
            None => Ok(policy),
        }
    }
}

/// Compiles one limit of a policy. `key` is its name in `limits`, or `None` for the field `limit`.
fn compile_limit(
    spec: &impl CompileLimit,
    context: BuildContext<'_>,
    key: Option<&Name>,
    scope: Scope,
    violations: &mut Violations,
) -> Option<Limit> {
    let policy = context.name;
    let name = LimitName {
        policy: policy.to_string(),
        limit: key.map(Name::to_string),
    };
    let path = config_path(&name);
    let Some(amount) = spec.requests().xor(spec.tokens()) else {
        violations.add(path, "needs either requests or tokens".to_owned());
        return None;
    };

    let mut policy_id = PolicyId::from_name(&partition::counts_name(context));
    if context.is_shadow {
        policy_id = policy_id.in_shadow();
    }
    let timeframe = spec.timeframe(amount, scope, policy_id, &path, violations)?;
    let label = match key {
        Some(key) => format!("{policy}/{key}"),
        None => policy.to_string(),
    };
    Some(Limit {
        name: Arc::new(name),
        label,
        timeframe,
        counts_tokens: spec.tokens().is_some(),
    })
}

/// Returns the path of a limit in the config of its policy.
fn config_path(name: &LimitName) -> String {
    match &name.limit {
        Some(key) => format!("limits.{key}"),
        None => "limit".to_owned(),
    }
}

/// Checks that a policy has one unit, in all its limits and for all groups. Returns `true` for
/// tokens.
fn check_unit(limits: &[Limit], context: BuildContext<'_>, violations: &mut Violations) -> bool {
    let counts_tokens = match context.config {
        // The variant for a group must have the unit of the policy itself.
        Some(config) if context.group.is_some() => config.counts_tokens(context.name.as_str()),
        _ => limits.iter().any(|limit| limit.counts_tokens),
    };
    let (unit, wrong_unit) = if counts_tokens {
        ("tokens", "requests")
    } else {
        ("requests", "tokens")
    };

    for limit in limits {
        if limit.counts_tokens == counts_tokens {
            continue;
        }
        let path = config_path(&limit.name);
        let message = format!(
            "the policy counts {unit}: write {unit} here too, or limit {wrong_unit} by a second \
             policy"
        );
        violations.add(format!("{path}.{wrong_unit}"), message);
    }
    counts_tokens
}

/// Checks that no two limits have the same window. The limits must be sorted.
fn check_distinct_windows(limits: &[Limit], violations: &mut Violations) {
    for pair in limits.windows(2) {
        if pair[0].order() == pair[1].order() {
            let label = &pair[0].label;
            let message = format!("has the same window as {label}: remove one of them");
            violations.add("limits", message);
        }
    }
}

/// Checks that a limit of tokens sets no cost, because the tokens are the cost.
fn check_cost_is_default(cost: &CostSpec, violations: &mut Violations) {
    if !matches!(cost, CostSpec::Fixed(1)) {
        let message =
            "is not possible with a limit of tokens: remove it, or write requests in the limit";
        violations.add("cost", message.to_owned());
    }
}

/// Checks that the most expensive request fits into each limit.
fn check_cost_fits(cost: &Cost, limits: &[Limit], violations: &mut Violations) {
    if let Some(max) = cost.max()
        && let Some(quota) = limits.iter().map(Limit::quota).min()
        && max > quota
    {
        violations.add("cost", format!("can exceed {quota}, the smallest limit"));
    }
}
