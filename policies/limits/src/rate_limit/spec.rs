//! The config of rate limits and quotas, and its compilation.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use expression::Program;
use http::HeaderName;
use jiff::tz::TimeZone;
use limits::{LimitName, PolicyId, Rule, Scope};
use model::Name;
use policy::{
    BodyUse, BuildContext, Declaration, Exchange, Refusal, Review, Violations, facts::body_scope,
    message::reading, parse_part,
};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer};

use super::{
    Limit, RateLimit, Span,
    body_cost::{BodyCost, BodyCostSpec},
    calendar::{Calendar, Length},
    charges::CostHeader,
    fields, per,
};
use crate::{
    partition::{self, By, group_with_own_counters},
    refused::RefusalSpec,
    scope::{Counting, OnPartition, QuotaOnPartition, read_on_partition},
};

/// The shortest window. Nodes can't synchronize their counts faster.
const WINDOW_MIN: Duration = Duration::from_millis(100);

/// The fields of a rate limit or quota.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, bound(deserialize = "A: Deserialize<'de>"))]
#[schemars(bound = "A: JsonSchema + CompileLimit", description = A::SUMMARY)]
pub(crate) struct Spec<A> {
    /// Count requests separately for each `consumer`, `group`, API `key`, `address`, `route`,
    /// `{header: NAME}`, `{network: {v4: 32, v6: 64}}` or `{expression: TEXT}`. With a list, each
    /// combination has its own count. The default is all requests together.
    #[serde(default)]
    by: By,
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
    #[serde(default, deserialize_with = "number_or_header")]
    cost: CostSpec,
    /// What nodes do while they are partitioned from most voters. The default is `local`.
    #[serde(default, deserialize_with = "read_on_partition")]
    #[schemars(with = "Option<A::OnPartitionSchema>", extend("x-text" = "plain"))]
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

    /// The type that describes the values of `on_partition` in the schema.
    type OnPartitionSchema: JsonSchema;

    /// Returns the fields `requests` and `tokens`.
    fn amounts(&self) -> (Option<u32>, Option<u32>);

    /// Compiles the limit. Errors are reported at this path.
    fn span(
        &self,
        amount: u32,
        scope: Scope,
        policy: PolicyId,
        path: &str,
        violations: &mut Violations,
    ) -> Option<Span>;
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

    type OnPartitionSchema = QuotaOnPartition;

    fn amounts(&self) -> (Option<u32>, Option<u32>) {
        (self.requests, self.tokens)
    }

    fn span(
        &self,
        amount: u32,
        scope: Scope,
        policy: PolicyId,
        path: &str,
        violations: &mut Violations,
    ) -> Option<Span> {
        if scope != Scope::Cluster {
            let message =
                "is not possible for a quota: all nodes count it together, so remove scope: node";
            violations.add(path.to_owned(), message.to_owned());
        }
        let zone = TimeZone::get(&self.time_zone);
        if zone.is_err() {
            let message = format!(
                "{:?} is not a time zone: write for example Europe/Berlin or UTC",
                self.time_zone
            );
            violations.add(format!("{path}.time_zone"), message);
        }
        Calendar::new(amount, self.per, zone.ok()?, policy).map(Span::Calendar)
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

/// What a request costs: a number, or a header or an expression that provides it.
#[derive(JsonSchema)]
#[schemars(untagged, inline)]
enum CostSpec {
    Fixed(#[schemars(range(min = 1))] u32),
    Header(CostSource),
}

/// A header with the cost of a request.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[schemars(inline)]
enum CostSource {
    /// A header of the request.
    RequestHeader(CostFrom),
    /// A header of the upstream's response.
    ResponseHeader(CostFrom),
    /// An expression about the request.
    Expression(CostComputed),
    /// The usage in the body of the upstream's response.
    ResponseBody(BodyCostSpec),
}

/// An expression for the cost of a request.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
struct CostComputed {
    /// The expression. Its value must be an integer.
    #[schemars(extend("x-text" = "expression"))]
    value: String,
    /// The cost if the expression fails.
    #[serde(default = "cost_default")]
    default: u32,
    /// The highest cost. Higher values count as this one.
    max: u32,
}

impl Default for CostSpec {
    fn default() -> Self {
        Self::Fixed(1)
    }
}

/// A header with the cost of a request.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
struct CostFrom {
    /// The name of the header.
    #[schemars(extend("x-text" = "plain"))]
    name: String,
    /// The cost if the header is missing or not a number.
    #[serde(default = "cost_default")]
    default: u32,
    /// The highest cost. Higher numbers in the header count as this one.
    max: u32,
}

fn cost_default() -> u32 {
    1
}

/// The cost of a request.
#[derive(Debug)]
pub(super) enum Cost {
    Fixed(u32),
    Request(CostHeader),
    Response(Arc<CostHeader>),
    Expression {
        value: Program,
        default: u32,
        max: u32,
    },
    Body(Arc<BodyCost>),
    /// The tokens of an LLM. The module `tokens` estimates them.
    Tokens,
}

impl Cost {
    /// Returns the cost to charge when the request arrives. If it is ambiguous, charges the
    /// maximum, unless the body is at fault.
    pub(super) fn of_request(&self, exchange: &Exchange<'_>) -> Result<u32, Refusal> {
        Ok(match self {
            Self::Fixed(cost) => *cost,
            Self::Request(header)
                if reading::header(exchange.headers, header.name.as_str()).len() > 1 =>
            {
                header.max
            }
            Self::Request(header) => header.read(exchange.headers),
            Self::Expression {
                value,
                default,
                max,
            } => {
                let cost = match exchange.measure(value, |cost| cost.as_int()) {
                    Err(ambiguous) if !ambiguous.is_in_body() => return Ok(*max),
                    cost => cost.map_err(|ambiguous| ambiguous.refusal())?,
                };
                cost.map_or(*default, |cost| {
                    u32::try_from(cost.max(0)).unwrap_or(u32::MAX)
                })
                .min(*max)
            }
            Self::Response(header) => header.default.min(header.max),
            Self::Body(cost) => cost.reservation(exchange)?,
            Self::Tokens => 0,
        })
    }

    /// Declares the inputs of the cost.
    pub(super) fn declare(&self) -> Declaration {
        let mut inputs = Declaration::complete();
        match self {
            Self::Fixed(_) | Self::Response(_) | Self::Tokens => {}
            Self::Request(header) => inputs.reads = vec![header.name.clone()],
            Self::Expression { value, .. } => inputs.variables = value.names().to_vec(),
            Self::Body(cost) => {
                inputs.variables = [cost.reserve.names(), cost.value.names()].concat()
            }
        }
        inputs
    }

    /// Returns the response header with the final cost, if the target decides it.
    pub(super) fn response_header(&self) -> Option<Arc<CostHeader>> {
        if let Self::Response(header) = self {
            Some(header.clone())
        } else {
            None
        }
    }

    /// Returns the highest possible cost, if there is one.
    fn max(&self) -> Option<u32> {
        match self {
            Self::Fixed(cost) => Some(*cost),
            Self::Request(header) => Some(header.max),
            Self::Response(header) => Some(header.max),
            Self::Expression { max, .. } => Some(*max),
            Self::Body(_) | Self::Tokens => None,
        }
    }
}

fn number_or_header<'de, D: Deserializer<'de>>(from: D) -> Result<CostSpec, D::Error> {
    let value = serde_json::Value::deserialize(from)?;
    match value.is_number() {
        true => parse_part(&value).map(CostSpec::Fixed),
        false => parse_part(&value).map(CostSpec::Header),
    }
}

impl<A> Spec<A> {
    /// Refuses a default cost that `max` would lower.
    pub(super) fn review(&self, review: &mut Review) {
        if let CostSpec::Header(
            CostSource::RequestHeader(CostFrom { default, max, .. })
            | CostSource::ResponseHeader(CostFrom { default, max, .. })
            | CostSource::Expression(CostComputed { default, max, .. }),
        ) = &self.cost
            && default > max
        {
            review.refuse(
                "cost",
                format!("the default of {default} would count as {max}: raise `max`"),
            );
        }
    }

    pub(super) fn compile(
        self,
        context: BuildContext<'_>,
    ) -> Result<RateLimit, Vec<model::Violation>>
    where
        A: CompileLimit,
    {
        let name = context.name;
        let mut violations = Violations::default();
        let by = partition::compile(self.by, "by", &mut violations);
        let scope = self.scope.compile(self.on_partition, &mut violations);
        let policy = PolicyId::from_name(name.as_str());
        let mut limits = Vec::with_capacity(self.limits.len() + 1);
        if self.limit.is_some() != self.limits.is_empty() {
            violations.add("", "needs either limit or limits".to_owned());
        }

        let named = self
            .limits
            .iter()
            .map(|(which, quota)| (Some(which), quota));
        for (which, quota) in self.limit.iter().map(|quota| (None, quota)).chain(named) {
            let path = which.map_or_else(|| "limit".to_owned(), |which| format!("limits.{which}"));
            let label = which.map_or_else(|| name.to_string(), |which| format!("{name}/{which}"));
            let (requests, tokens) = quota.amounts();
            let Some(amount) = requests.xor(tokens) else {
                violations.add(path, "needs either requests or tokens".to_owned());
                continue;
            };
            let Some(span) = quota.span(amount, scope, policy, &path, &mut violations) else {
                continue;
            };

            let name = Arc::new(LimitName {
                policy: name.to_string(),
                limit: which.map(Name::to_string),
            });
            limits.push(Limit {
                name,
                label,
                span,
                counts_tokens: tokens.is_some(),
            });
        }

        let counts_tokens = check_unit(&limits, context, &mut violations);
        limits.sort_by_key(|limit| std::cmp::Reverse(limit.order()));
        for pair in limits.windows(2) {
            if pair[0].order() == pair[1].order() {
                let message = format!(
                    "has the same window as {}: remove one of them",
                    pair[0].label
                );
                violations.add("limits", message);
            }
        }

        if counts_tokens && !matches!(self.cost, CostSpec::Fixed(1)) {
            let message =
                "is not possible with a limit of tokens: remove it, or write requests in the limit";
            violations.add("cost", message.to_owned());
        }

        let cost = if counts_tokens {
            Some(Cost::Tokens)
        } else {
            self.cost.compile("cost", &mut violations)
        };
        if let Some(max) = cost.as_ref().and_then(Cost::max)
            && let Some(least) = limits.iter().map(Limit::quota).min()
            && max > least
        {
            violations.add("cost", format!("can exceed {least}, the smallest limit"));
        }

        let refusal = self.refusal.compile("refusal", &mut violations);
        let (cost, refused) = violations.require(cost.zip(refusal))?;
        Ok(RateLimit {
            name: name.clone(),
            group: group_with_own_counters(&by, context.group),
            policy_header: self
                .headers
                .then(|| fields::PolicyHeader::new(&limits, !by.is_empty())),
            body: partition::body_use(&by).max(BodyUse::of(&cost.declare().variables)),
            by,
            limits: limits.into(),
            cost,
            on_partition: self.on_partition.unwrap_or_default(),
            is_shadow: context.is_shadow,
            refused,
        })
    }
}

/// Checks that a policy has one unit, in all its limits and for all groups. Returns `true` for
/// tokens.
fn check_unit(limits: &[Limit], context: BuildContext<'_>, violations: &mut Violations) -> bool {
    let counts_tokens = match context.group.and(context.config) {
        Some(config) => config.counts_tokens(context.name.as_str()),
        None => limits.iter().any(|limit| limit.counts_tokens),
    };
    let (unit, other) = if counts_tokens {
        ("tokens", "requests")
    } else {
        ("requests", "tokens")
    };
    for limit in limits
        .iter()
        .filter(|limit| limit.counts_tokens != counts_tokens)
    {
        let path = limit
            .name
            .limit
            .as_ref()
            .map_or_else(|| "limit".to_owned(), |which| format!("limits.{which}"));
        let message = format!(
            "the policy counts {unit}: write {unit} here too, or limit {other} by a second policy"
        );
        violations.add(format!("{path}.{other}"), message);
    }
    counts_tokens
}

impl CompileLimit for Rate {
    const SUMMARY: &str = "Limits requests or LLM tokens per second, minute or hour. Needs either \
                           `limit` or `limits`.";

    type OnPartitionSchema = OnPartition;

    fn amounts(&self) -> (Option<u32>, Option<u32>) {
        (self.requests, self.tokens)
    }

    fn span(
        &self,
        amount: u32,
        scope: Scope,
        policy: PolicyId,
        path: &str,
        violations: &mut Violations,
    ) -> Option<Span> {
        let burst = self.burst.unwrap_or(amount);
        let length_ms = self.window_ms(amount, burst, path, violations)?;
        Rule::new(burst, limits::Span::Window { length_ms, scope }, policy).map(Span::Window)
    }
}

impl Rate {
    /// Returns the time in which `burst` requests are permitted on average. A limit of `burst`
    /// requests in that window has the same average rate.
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
        if !(WINDOW_MIN..=Rule::WINDOW_MAX).contains(&Duration::from_millis(window_ms)) {
            let (field, message) = match self.burst {
                None => ("per", "must be 100ms to 1d".to_owned()),
                Some(_) => {
                    let refill_time = model::duration::format(Duration::from_millis(window_ms));
                    (
                        "burst",
                        format!("is refilled in {refill_time}, which must be 100ms to 1d"),
                    )
                }
            };
            violations.add(format!("{path}.{field}"), message);
            return None;
        }
        u32::try_from(window_ms).ok()
    }
}

impl CostSpec {
    fn compile(self, path: &str, violations: &mut Violations) -> Option<Cost> {
        let header = |from: CostFrom, violations: &mut Violations| {
            let Ok(name) = HeaderName::from_bytes(from.name.as_bytes()) else {
                violations.add(
                    path.to_owned(),
                    format!("{:?} is not a header name", from.name),
                );
                return None;
            };
            Some(CostHeader {
                name,
                default: from.default,
                max: from.max,
            })
        };
        match self {
            Self::Fixed(cost) => Some(Cost::Fixed(cost)),
            Self::Header(CostSource::RequestHeader(from)) => {
                header(from, violations).map(Cost::Request)
            }
            Self::Header(CostSource::ResponseHeader(from)) => {
                header(from, violations).map(|header| Cost::Response(header.into()))
            }
            Self::Header(CostSource::ResponseBody(spec)) => spec
                .compile(&format!("{path}.response_body"), violations)
                .map(|cost| Cost::Body(cost.into())),
            Self::Header(CostSource::Expression(CostComputed {
                value,
                default,
                max,
            })) => {
                let value = Program::compile(&value, body_scope()).map_err(|problems| {
                    violations.add_problems(path, &problems);
                });
                value.ok().map(|value| Cost::Expression {
                    value,
                    default,
                    max,
                })
            }
        }
    }
}
