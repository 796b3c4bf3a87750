//! Policy `concurrency`: limits the number of requests in flight. The limit is fixed and shared by
//! all nodes, or adapts to the speed of the targets.

mod adaptive;

use std::sync::Arc;

use http::{HeaderValue, header};
use limits::{Acquired, Bounds, ConcurrencyLimit};
use model::{Code, Name};
use policy::{
    BuildContext, BuildResult, Declaration, Exchange, Policy, PolicyType, Reason, Refusal, Stage, Verdict,
    Violations, support::KeyName,
};
use schemars::JsonSchema;
use serde::Deserialize;

use self::adaptive::{Adaptive, AdaptiveLimits};
use crate::{
    partition::{self, By, Partition, Property, group_with_own_counters},
    reasons,
    refused::{CustomRefusal, RefusalSpec},
    scope::{Counting, OnPartition, read_on_partition},
};

/// The counter kind for concurrency limits. It is distinct, because no window has length 0.
const IN_FLIGHT: u32 = 0;
/// The value of `Retry-After` in seconds. It is a guess, because nobody knows when another request
/// will end.
const RETRY_AFTER_S: u64 = 1;
/// The problem types of refusals, with their titles (draft-ietf-httpapi-ratelimit-headers-11).
const QUOTA_EXCEEDED: (&str, &str) =
    ("https://iana.org/assignments/http-problem-types#quota-exceeded", "Too many requests at once");
const REDUCED_CAPACITY: (&str, &str) = (
    "https://iana.org/assignments/http-problem-types#temporary-reduced-capacity",
    "There is more to do than can be done now",
);

/// Limits how many requests are in flight at the same time. Needs either `limit` or `adaptive`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// The maximum number of requests in flight.
    #[schemars(range(min = 1, max = ConcurrencyLimit::LIMIT_MAX))]
    limit: Option<u32>,
    /// Find the limit by measuring how long the upstream takes to answer. Each node does this by
    /// itself. Not with `limit`, `by`, `scope` or `on_partition`.
    adaptive: Option<AdaptiveSpec>,
    /// Count requests separately for each `consumer`, `group`, API `key`, `address`, `route`,
    /// `{header: NAME}`, `{network: {v4: 32, v6: 64}}` or `{expression: TEXT}`. With a list, each
    /// combination has its own count. The default is all requests together.
    by: Option<By>,
    /// With `cluster`, all nodes share one limit. With `node`, each node has its own. The default
    /// is `cluster`.
    scope: Option<Counting>,
    /// What nodes do while they are partitioned from most voters. The default is `local`.
    #[serde(default, deserialize_with = "read_on_partition")]
    #[schemars(extend("x-text" = "plain"))]
    on_partition: Option<OnPartition>,
    /// The response to refused requests. The default is 429 and a problem document.
    #[serde(default)]
    refusal: RefusalSpec,
}

/// A limit that follows the response times of the upstream.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
struct AdaptiveSpec {
    /// The lowest limit.
    #[serde(default = "min_default")]
    #[schemars(range(min = 1))]
    min: u32,
    /// The highest limit. At least `min`.
    #[serde(default = "max_default")]
    #[schemars(range(min = 1, max = ConcurrencyLimit::LIMIT_MAX))]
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

#[derive(Debug)]
pub(crate) struct Concurrency {
    name: Name,
    limit: Limit,
    refused: CustomRefusal,
}

#[derive(Debug)]
enum Limit {
    Fixed { by: Box<[Property]>, group: Option<Name>, limit: ConcurrencyLimit, on_partition: OnPartition },
    Adaptive(Bounds, Arc<AdaptiveLimits>),
}

impl PolicyType for Concurrency {
    const NAME: &'static str = "concurrency";
    const EXAMPLE: &'static str = "{by: consumer, limit: 10}";
    const STAGE: Stage = Stage::Forward;
    const OVERRIDABLE: &'static [&'static str] = &["limit", "shadow", "refusal"];
    type Spec = Spec;

    fn build(spec: Spec, context: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        let limit = match (spec.limit, &spec.adaptive) {
            (Some(limit), None) => {
                let by = partition::compile(spec.by.unwrap_or_default(), "by", &mut violations);
                let scope = spec.scope.unwrap_or_default().compile(spec.on_partition, &mut violations);
                let limit = ConcurrencyLimit::new(limit, scope);
                let group = group_with_own_counters(&by, context.group);
                let on_partition = spec.on_partition.unwrap_or_default();
                limit.map(|limit| Limit::Fixed { by, group, limit, on_partition })
            }
            (None, Some(adaptive)) => {
                let fixed = [spec.by.is_some(), spec.scope.is_some(), spec.on_partition.is_some()];
                for (field, _) in
                    ["by", "scope", "on_partition"].into_iter().zip(fixed).filter(|(_, is_there)| *is_there)
                {
                    let message =
                        "needs a fixed limit: adaptive limits are found by each node for each route";
                    violations.add(field, message.to_owned());
                }
                let bounds = adaptive.compile("adaptive", &mut violations);
                Some(Limit::Adaptive(bounds, context.stats.extension()))
            }
            (Some(_), Some(_)) | (None, None) => {
                violations.add("", "needs either limit or adaptive".to_owned());
                None
            }
        };
        let refused = spec.refusal.compile("refusal", &mut violations);
        let (limit, refused) = violations.require(limit.zip(refused))?;
        Ok(Arc::new(Concurrency { name: context.name.clone(), limit, refused }))
    }
}

impl AdaptiveSpec {
    fn compile(&self, path: &str, violations: &mut Violations) -> Bounds {
        if self.max < self.min {
            violations.add(format!("{path}.max"), "must be at least min".to_owned());
        }
        Bounds { min: self.min, max: self.max, tolerance: self.tolerance }
    }
}

impl Policy for Concurrency {
    fn declare(&self) -> Declaration {
        let by: &[Property] = if let Limit::Fixed { by, .. } = &self.limit { by } else { &[] };
        partition::declare(by, Declaration { is_transparent: true, ..Declaration::complete() })
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        match &self.limit {
            Limit::Fixed { by, group, limit, on_partition } => {
                on_partition.check(exchange)?;
                if let Some(wait) = exchange.load_body(partition::body_use(by))? {
                    return Ok(wait);
                }
                let partition = Partition::new(&self.name, group.as_ref(), by, exchange);
                let key = partition.map_err(|ambiguous| ambiguous.refusal())?.key(IN_FLIGHT);
                let acquired = exchange.rates.acquire_in_flight(key, *limit);
                if acquired.is_none() && exchange.rates.has_room_for_name(false) {
                    let (policy, by) = (self.name.clone(), partition::describe(by, exchange));
                    exchange.rates.queue_name(KeyName { key, policy, limit: None, by, quota: None });
                }
                match acquired {
                    Some(Acquired::Counted(permit)) => exchange.hooks.hold(permit),
                    Some(Acquired::Uncounted) => {}
                    None => return Err(self.too_many()),
                }
            }
            Limit::Adaptive(bounds, limits) => match Adaptive::start(limits.get(exchange.route), *bounds) {
                Some(adaptive) => exchange.hooks.hold(adaptive),
                None => return Err(self.overloaded()),
            },
        }
        Ok(Verdict::Pass)
    }
}

impl Concurrency {
    fn too_many(&self) -> Refusal {
        let mut refusal = Refusal::new(Code::Exhausted, reasons::TOO_MANY_IN_FLIGHT, "");
        let form = refusal.form.insert(Box::default());
        form.problem = Some(QUOTA_EXCEEDED);
        form.members.insert("violated-policies".into(), serde_json::json!([self.name]));
        self.with_retry_after(refusal)
    }

    fn overloaded(&self) -> Refusal {
        let mut refusal = Refusal::new(Code::Unavailable, Reason::Overloaded, "");
        refusal.form.insert(Box::default()).problem = Some(REDUCED_CAPACITY);
        self.with_retry_after(refusal)
    }

    fn with_retry_after(&self, refusal: Refusal) -> Refusal {
        self.refused.customize(refusal.with_header(header::RETRY_AFTER, HeaderValue::from(RETRY_AFTER_S)))
    }
}

#[cfg(test)]
mod tests;
