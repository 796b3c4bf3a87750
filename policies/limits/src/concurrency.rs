//! Policy `concurrency`: limits the number of requests in flight. The limit is fixed and shared by
//! all nodes, or adapts to the speed of the targets.

mod adaptive;

use std::sync::Arc;

use http::{HeaderValue, header};
use limits::{Bounds, Key, KeyName, LimitName, PolicyId, Request, Rule, Timeframe};
use model::{Code, Name, policy::CredentialUse};
use policy::{
    BuildContext, BuildResult, Declaration, Exchange, Isolation, Policy, PolicyType, ProblemType,
    Reason, Refusal, Review, Stage, Verdict, Violations,
};
use schemars::JsonSchema;
use serde::Deserialize;

use self::adaptive::{AdaptiveLimits, AdaptivePermit};
use crate::{
    partition::{self, By, Partition, Property, group_with_own_counters},
    reasons,
    refused::{CustomRefusal, RefusalSpec},
    reservation::{Reserved, Reserving, hold},
    scope::{Counting, OnPartition, PartitionRule},
};

/// The counter kind for concurrency limits, which is a part of a counter's key. Rate limits use
/// the length of their window, which is never 0.
const IN_FLIGHT: u32 = 0;
/// The maximum limit.
const LIMIT_MAX: u32 = Rule::LIMIT_MAX - 1;
/// The value of `Retry-After` in seconds. It is a guess, because nobody knows when another request
/// will end.
const RETRY_AFTER_S: u64 = 1;
/// The problem types of refusals, with their titles (draft-ietf-httpapi-ratelimit-headers-11).
const QUOTA_EXCEEDED: ProblemType = ProblemType {
    uri: "https://iana.org/assignments/http-problem-types#quota-exceeded",
    title: "Too many requests at once",
};
const REDUCED_CAPACITY: ProblemType = ProblemType {
    uri: "https://iana.org/assignments/http-problem-types#temporary-reduced-capacity",
    title: "There is more to do than can be done now",
};

/// Limits how many requests are in flight at the same time. Needs either `limit` or `adaptive`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// The maximum number of requests in flight.
    #[schemars(range(min = 1, max = LIMIT_MAX))]
    limit: Option<u32>,
    /// Find the limit by measuring how long the upstream takes to answer. Each node does this by
    /// itself. Not with `limit`, `by`, `scope` or `on_partition`.
    adaptive: Option<AdaptiveSpec>,
    /// Count requests separately for each `consumer`, `group`, API `key`, `address`, `route`,
    /// `{header: NAME}`, `{network: {v4: 32, v6: 64}}` or `{expression: TEXT}`. With a list, each
    /// combination has its own count. With `all`, all requests count together. Required with
    /// `limit`.
    by: Option<By>,
    /// With `cluster`, all nodes share one limit. With `node`, each node has its own. The default
    /// is `cluster`.
    scope: Option<Counting>,
    /// What nodes do while they are partitioned from most voters. The default is `local`.
    on_partition: Option<OnPartition>,
    /// The response to refused requests. The default is 429 and a problem document.
    #[serde(default)]
    refusal: RefusalSpec,
}

/// A limit that follows the response times of the upstream.
#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
struct AdaptiveSpec {
    /// The lowest limit.
    #[serde(default = "min_default")]
    #[schemars(range(min = 1))]
    min: u32,
    /// The highest limit. At least `min`.
    #[serde(default = "max_default")]
    #[schemars(range(min = 1, max = LIMIT_MAX))]
    max: u32,
    /// How many times slower than usual the upstream may get before the limit falls.
    #[serde(default = "tolerance_default")]
    #[schemars(range(min = 1, max = 100))]
    tolerance: f64,
}

fn min_default() -> u32 {
    10
}

fn max_default() -> u32 {
    1_000
}

fn tolerance_default() -> f64 {
    1.5
}

/// The policy type. It compiles to a [`FixedLimit`] or an [`AdaptiveLimit`].
pub(crate) struct Concurrency;

/// A limit that the config sets. A request that waits for other nodes keeps a clone.
#[derive(Debug, Clone)]
struct FixedLimit(Arc<FixedSettings>);

#[derive(Debug)]
struct FixedSettings {
    counts_name: String,
    name: Arc<LimitName>,
    /// The request properties that select a counter.
    by: Box<[Property]>,
    /// The group that this policy variant is for, if the variant has separate counters.
    group: Option<Name>,
    rule: Rule,
    on_partition: PartitionRule,
    refused: CustomRefusal,
}

/// A limit that each node finds for each route.
#[derive(Debug)]
struct AdaptiveLimit {
    bounds: Bounds,
    limits: Arc<AdaptiveLimits>,
    refused: CustomRefusal,
}

impl PolicyType for Concurrency {
    const NAME: &'static str = "concurrency";
    const EXAMPLE: &'static str = "{by: consumer, limit: 10}";
    const STAGE: Stage = Stage::Forward;
    const PROTECTS: bool = true;
    const IS_FOR_TEAMS: bool = true;
    const OVERRIDABLE: &'static [&'static str] = &["limit", "shadow", "refusal"];
    type Spec = Spec;

    fn build(spec: Spec, context: BuildContext<'_>) -> BuildResult {
        match (spec.limit, spec.adaptive) {
            (Some(limit), None) => spec.build_fixed(limit, context),
            (None, Some(adaptive)) => spec.build_adaptive(adaptive, context),
            (Some(_), Some(_)) | (None, None) => {
                let mut violations = Violations::default();
                violations.add("", "needs either limit or adaptive".to_owned());
                violations.require(None)
            }
        }
    }

    fn credentials(_: &Name, spec: &Spec) -> CredentialUse {
        spec.by.as_ref().map_or_default(partition::credential_use)
    }

    fn review(spec: &Spec, review: &mut Review) {
        if spec.limit.is_some() && spec.adaptive.is_none() {
            partition::review(spec.by.as_ref(), review);
        }
    }

    fn refuses_in(spec: &Spec) -> Option<Isolation> {
        spec.on_partition?.refuses_in()
    }
}

impl Spec {
    fn build_fixed(self, limit: u32, context: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        let by = partition::compile(self.by.unwrap_or_default(), "by", &mut violations);
        let scope = self
            .scope
            .unwrap_or_default()
            .compile(self.on_partition, &mut violations);
        let counts_name = partition::counts_name(context);
        let rule = Rule::new(
            limit,
            Timeframe::InFlight(scope),
            PolicyId::from_name(&counts_name),
        );
        let refused = self.refusal.compile("refusal", &mut violations);
        let (rule, refused) = violations.require(rule.zip(refused))?;

        let fixed = FixedSettings {
            counts_name,
            name: Arc::new(LimitName {
                policy: context.name.to_string(),
                limit: None,
            }),
            group: group_with_own_counters(&by, context.group),
            by,
            rule,
            on_partition: PartitionRule::new(scope, self.on_partition),
            refused,
        };
        Ok(Arc::new(FixedLimit(Arc::new(fixed))))
    }

    fn build_adaptive(self, adaptive: AdaptiveSpec, context: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        let fields = [
            ("by", self.by.is_some()),
            ("scope", self.scope.is_some()),
            ("on_partition", self.on_partition.is_some()),
        ];
        for (field, is_set) in fields {
            if is_set {
                let message =
                    "needs a fixed limit: adaptive limits are found by each node for each route";
                violations.add(field, message.to_owned());
            }
        }

        let bounds = adaptive.compile("adaptive", &mut violations);
        let refused = self.refusal.compile("refusal", &mut violations);
        let refused = violations.require(refused)?;
        Ok(Arc::new(AdaptiveLimit {
            bounds,
            limits: context.stats.extension(),
            refused,
        }))
    }
}

impl AdaptiveSpec {
    fn compile(&self, path: &str, violations: &mut Violations) -> Bounds {
        if self.max < self.min {
            violations.add(format!("{path}.max"), "must be at least min".to_owned());
        }
        Bounds {
            min: self.min,
            max: self.max,
            tolerance: self.tolerance,
        }
    }
}

impl Policy for FixedLimit {
    fn declare(&self) -> Declaration {
        declare(&self.0.by)
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let fixed = &self.0;
        fixed.on_partition.check(exchange)?;
        if let Some(wait) = exchange.load_body(partition::body_use(&fixed.by))? {
            return Ok(wait);
        }

        let partition = Partition::new(
            &fixed.counts_name,
            fixed.group.as_ref(),
            &fixed.by,
            exchange,
        )
        .map_err(|ambiguous| ambiguous.refusal())?;
        let key = partition.key(IN_FLIGHT);
        let request = Request {
            key,
            rule: fixed.rule,
            cost: 1,
        };

        let now = crate::decision_time(exchange);
        match hold(exchange.rates.limiter(), request, now) {
            Reserving::Decided(reserved) => fixed.decide(key, reserved, exchange),
            Reserving::Waiting(future) => {
                let fixed = fixed.clone();
                Ok(Verdict::wait(async move {
                    let reserved = future.await;
                    move |exchange: &mut Exchange<'_>| fixed.decide(key, reserved, exchange)
                }))
            }
        }
    }
}

impl FixedSettings {
    /// Holds the permit until the exchange ends, or refuses the request if it has none.
    fn decide(
        &self,
        key: Key,
        reserved: Reserved,
        exchange: &mut Exchange<'_>,
    ) -> Result<Verdict, Refusal> {
        // The key is a hash, so a new counter needs a readable name for the admin API.
        if reserved.decision.needs_name {
            let name = KeyName {
                limit: self.name.clone(),
                by: partition::describe(&self.by, exchange).into(),
            };
            exchange.rates.limiter().set_name(key, name);
        }
        if let Some(permit) = reserved.reservation {
            exchange.hooks.hold(permit);
            return Ok(Verdict::Pass);
        }

        let mut refusal = Refusal::new(Code::Exhausted, reasons::TOO_MANY_IN_FLIGHT, "");
        let form = refusal.form.insert(Box::default());
        form.problem = Some(QUOTA_EXCEEDED);
        form.members.insert(
            "violated-policies".into(),
            serde_json::json!([self.name.policy]),
        );
        Err(self.refused.customize(with_retry_after(refusal)))
    }
}

impl Policy for AdaptiveLimit {
    fn declare(&self) -> Declaration {
        declare(&[])
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let limit = self.limits.get_or_create(exchange.route);
        if let Some(permit) = AdaptivePermit::start(limit, self.bounds) {
            exchange.hooks.hold(permit);
            return Ok(Verdict::Pass);
        }

        let mut refusal = Refusal::new(Code::Unavailable, Reason::Overloaded, "");
        refusal.form.insert(Box::default()).problem = Some(REDUCED_CAPACITY);
        Err(self.refused.customize(with_retry_after(refusal)))
    }
}

fn declare(by: &[Property]) -> Declaration {
    partition::declare(
        by,
        Declaration {
            is_transparent: true,
            ..Declaration::complete()
        },
    )
}

fn with_retry_after(refusal: Refusal) -> Refusal {
    refusal.with_header(header::RETRY_AFTER, HeaderValue::from(RETRY_AFTER_S))
}

#[cfg(test)]
mod tests;
