//! Types for the traffic of the cluster. Times are in seconds since 1970, durations in
//! milliseconds.

use std::{collections::BTreeMap, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Name, NodeId, Revision, defaults::is_default, duration::OptionalText};

crate::operations! {
    /// Show requests and errors by route, consumer, upstream, target, node or reason.
    #[derive(Default)]
    GetTraffic {
        /// The period of the report.
        #[serde(flatten)]
        pub period: TrafficPeriod,
        /// How the rows are grouped: `route` (the default), `consumer`, `route,consumer`,
        /// `upstream`, `target`, `node`, `status`, `reason`, `reason,policy`, `address`, `path`,
        /// `label:NAME` or `label:NAME,consumer`. `code` is the same as `reason`.
        pub by: Option<String>,
        /// The maximum number of rows. The default is 20.
        #[schemars(range(min = 1, max = 1_000))]
        pub limit: Option<usize>,
        /// Only the requests of this route.
        pub route: Option<String>,
        /// Only the requests of this consumer.
        pub consumer: Option<String>,
        /// Only the requests to this upstream. It excludes `consumer`.
        pub upstream: Option<String>,
        /// Only the requests that this node has served.
        pub node: Option<NodeId>,
    }: GET "/v1/traffic", Viewer => 200 TrafficReport, admits_teams = true;

    /// Show the traffic over time, for a chart.
    GetTrafficSeries {
        /// The period of the chart.
        #[serde(flatten)]
        pub period: TrafficPeriod,
        /// Only the requests of this route.
        pub route: Option<String>,
        /// Only the requests of this consumer. The points then have no durations.
        pub consumer: Option<String>,
        /// Only the requests to this upstream. It excludes `consumer`.
        pub upstream: Option<String>,
        /// Only the requests that this node has served.
        pub node: Option<NodeId>,
    }: GET "/v1/traffic/series", Viewer => 200 TrafficSeries, admits_teams = true;

    /// Show the admitted requests of all consumers, for billing.
    GetAdmittedRequests {
        /// The period of the report.
        #[serde(flatten)]
        pub period: TrafficPeriod,
        /// Only this consumer.
        pub consumer: Option<String>,
        /// Splits the requests of each consumer: by `group`, `route` or `group,route`.
        pub by: Option<String>,
    }: GET "/v1/traffic/admitted", Viewer => 200 AdmittedReport, admits_teams = true;

    /// Compare the traffic before and after a change of the config.
    CompareTraffic {
        /// The revision that the change has made.
        pub revision: Revision,
    }: GET "/v1/traffic/compare", Viewer => 200 TrafficComparison, admits_teams = true;

    /// List the routes without requests.
    ListUnusedRoutes {
        /// The length of the period until now. The default is 90d.
        #[serde(default, with = "OptionalText")]
        pub since: Option<Duration>,
    }: GET "/v1/traffic/unused", Viewer => 200 UnusedRoutes, admits_teams = true;
}

/// The parameters that select a period of time.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct TrafficPeriod {
    /// The length of the period, if `from_s` is missing. The default is 5m.
    #[serde(default, with = "OptionalText")]
    pub since: Option<Duration>,
    /// The start of the period, in seconds since the Unix epoch.
    pub from_s: Option<u64>,
    /// The end of the period, in seconds since the Unix epoch. The default is now.
    pub to_s: Option<u64>,
}

/// Requests and errors by route, consumer or target.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TrafficReport {
    /// The start of the statistics. It is later than requested if no node has older statistics. It
    /// is rounded down to a step: 10 s within the last 5 minutes, and a minute before that.
    pub from_s: u64,
    /// The end of the statistics.
    pub to_s: u64,
    /// All requests of that time.
    pub total: TrafficTotal,
    /// How the rows are grouped, as `route` or `label:team,consumer`.
    pub by: String,
    /// The busiest rows.
    pub rows: Vec<TrafficRow>,
    /// How many further rows there are.
    #[serde(default, skip_serializing_if = "is_default")]
    pub more: usize,
    /// The nodes that have answered.
    pub nodes: Vec<NodeId>,
    /// Nodes that did not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<NodeId>,
    /// Former members whose requests are partly missing, because the others store only whole days
    /// of them, or because a restore lacked their newest requests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<NodeId>,
    /// The names of the former members in this report.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former: Vec<FormerNode>,
    /// The times in this period whose requests a restored backup lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restores: Vec<RestoreGap>,
}

/// A node that has statistics, but is no longer a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FormerNode {
    /// The id that the node had.
    pub id: NodeId,
    /// The name that the node had.
    pub name: String,
}

/// Sums over requests.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct TrafficTotal {
    /// The number of requests.
    pub requests: u64,
    /// Responses with a status 4xx.
    pub client_errors: u64,
    /// Responses with a status 5xx, and calls of gRPC that failed at the server.
    pub errors: u64,
    /// The size of the bodies of requests and responses.
    pub bytes: u64,
    /// The sum of the costs that policies have reported, such as the tokens of an LLM. Missing
    /// if 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cost: u64,
    /// From the request head to the end of the response. Missing without requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ms: Option<Quantiles>,
}

/// Latency percentiles in milliseconds, accurate to 5 %.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Quantiles {
    /// 50 %.
    pub p50: f64,
    /// 95 %.
    pub p95: f64,
    /// 99 %.
    pub p99: f64,
}

/// How a route has become worse.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Worse {
    /// The share of errors has risen.
    Errors {
        /// The share before, from 0 to 1.
        from: f64,
        /// The share now.
        to: f64,
    },
    /// 4xx responses have replaced successful responses.
    ClientErrors {
        /// The share before, from 0 to 1.
        from: f64,
        /// The share now.
        to: f64,
    },
    /// Redirects have replaced successful responses.
    Redirects {
        /// The share before, from 0 to 1.
        from: f64,
        /// The share now.
        to: f64,
    },
    /// Many more requests take over twice the earlier p95. The values are the p99 latencies.
    Slower {
        /// The duration before.
        from_ms: f64,
        /// The duration now.
        to_ms: f64,
    },
}

/// Requests with something in common. Which fields a row has depends on how the rows are grouped.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct TrafficRow {
    /// A value for each word in `by`, such as the names of a route and a consumer. A target is
    /// followed by its upstream.
    pub keys: Vec<String>,
    /// The number of requests.
    pub requests: u64,
    /// Responses with a status 4xx.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_errors: Option<u64>,
    /// Errors of the server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub errors: Option<u64>,
    /// For consumers: requests that the gateway has refused, for example by a rate limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<u64>,
    /// The size of the bodies of requests and responses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// The sum of the costs that policies have reported. Missing if 0, and for targets, statuses,
    /// addresses and paths.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cost: u64,
    /// For targets, and for nodes without a filter: until the target's response began. Otherwise
    /// from the request head to the end of the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ms: Option<Quantiles>,
    /// For consumers: the average duration of a request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub average_ms: Option<f64>,
    /// For routes: the consumer with the most requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub busiest: Option<BusiestConsumer>,
    /// For consumers: the time of the last request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_s: Option<u64>,
}

/// The consumer with the most requests on a route.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BusiestConsumer {
    /// The name of the consumer.
    pub consumer: String,
    /// The number of its requests.
    pub requests: u64,
}

/// The admitted requests of all consumers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AdmittedReport {
    /// The start of the statistics. It is later than requested if no node has older statistics.
    /// Missing if no node has statistics for the period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_s: Option<u64>,
    /// The end of the statistics.
    pub to_s: u64,
    /// All consumers of the config, and deleted consumers with requests, by name. With `by`, a
    /// consumer can have several items.
    pub items: Vec<ConsumerRequests>,
    /// Admitted requests that are in no item, because version 0.4.0 or older has counted them, and
    /// there were more than 20,000 pairs of route and consumer.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unassigned: u64,
    /// True if requests are missing, because stored statistics are damaged or unreadable, or a
    /// bill is too large to read or to copy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub incomplete: bool,
    /// Nodes that did not answer. Their requests count as far as the answering node has copies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<NodeId>,
    /// Former members whose requests are partly missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<NodeId>,
    /// The names of the former members in this report.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former: Vec<FormerNode>,
    /// The nodes in `left` that were lost before their last requests were copied.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<LostNode>,
    /// The crashes of members in this period. Each may have lost the requests of one minute.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub crashes: Vec<Crash>,
    /// The times in this period whose requests a restored backup lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restores: Vec<RestoreGap>,
}

/// The time between a backup and its restore. The requests of this time are missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoreGap {
    /// The time of the backup.
    pub from_s: u64,
    /// The time of the restore.
    pub to_s: u64,
}

/// A former member whose last requests no other node has copied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LostNode {
    /// The former member.
    pub node_id: NodeId,
    /// Its requests from this time on are missing.
    pub from_s: u64,
}

/// A node has crashed, was killed or has lost power, at least once between two times.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Crash {
    /// The node that has crashed.
    pub node_id: NodeId,
    /// The last sign of life before the crash.
    pub from_s: u64,
    /// The next start of the node.
    pub to_s: u64,
}

/// The requests of a consumer. Each request is admitted, refused, failed or abandoned.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ConsumerRequests {
    /// The name of the consumer.
    pub consumer: String,
    /// The labels of the consumer. A deleted one has its last labels, while the history has them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// With `by=group`: the groups that the consumer had during these requests, as `paid`,
    /// `eu+paid` or `(none)`. `(unknown)` if version 0.4.0 or older has counted the requests. A
    /// consumer without requests has its present groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// With `by=route`: the route of these requests, or `(none)` for a consumer without requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<String>,
    /// Requests that have passed all policies, whatever status their target sent.
    pub admitted: u64,
    /// Requests that the gateway has refused, for example by a rate limit.
    pub refused: u64,
    /// Requests that got a 5xx from the gateway itself, for example because no target responded.
    pub failed: u64,
    /// Requests whose client left before any response. They count towards quotas.
    #[serde(default)]
    pub abandoned: u64,
}

/// The traffic over time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TrafficSeries {
    /// The start of the period.
    pub from_s: u64,
    /// The end of the period.
    pub to_s: u64,
    /// The length of a step, in seconds.
    pub step_s: u64,
    /// The steps with requests.
    pub points: Vec<TrafficPoint>,
    /// The revisions that were installed in this time, and when the first node had them. Only
    /// revisions that the history lists; with `route`, only changes that concern it.
    pub installs: Vec<(Revision, u64)>,
    /// Nodes that did not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<NodeId>,
}

/// The traffic of one step.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TrafficPoint {
    /// The beginning of the step.
    pub from_s: u64,
    /// The number of requests.
    pub requests: u64,
    /// Responses with a status 4xx.
    pub client_errors: u64,
    /// Errors of the server.
    pub errors: u64,
    /// From the request head to the end of the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ms: Option<Quantiles>,
}

/// The traffic of 10 minutes before and after a revision.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TrafficComparison {
    /// The revision.
    pub revision: Revision,
    /// When the first node had installed it.
    pub installed_s: u64,
    /// Routes that have become worse come first, and then the busiest.
    pub routes: Vec<ComparedRoute>,
    /// Other revisions that can have the same effects, and are too near in time to be told apart.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub together_with: Vec<Revision>,
    /// Nodes that did not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<NodeId>,
}

/// A route before and after a revision.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ComparedRoute {
    /// The route.
    pub route: String,
    /// Its traffic before the revision.
    pub before: ComparedSide,
    /// Its traffic after the revision.
    pub after: ComparedSide,
    /// Set if random variation does not explain the difference.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worse: Option<Worse>,
    /// True if some of its requests now get no route, or a route that the caller can't see. Only
    /// set for a team, whose comparison lacks the responses to these requests.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_lost_requests: bool,
}

/// One side of a [`ComparedRoute`].
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ComparedSide {
    /// The number of requests.
    pub requests: u64,
    /// Responses with a status 4xx.
    pub client_errors: u64,
    /// Errors of the server.
    pub errors: u64,
    /// The p99 latency.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub p99_ms: Option<f64>,
}

/// Routes without requests.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UnusedRoutes {
    /// The start of the statistics. It can be later than asked for, because no node has older
    /// statistics.
    pub from_s: u64,
    /// The routes.
    pub routes: Vec<Name>,
    /// Nodes that did not answer. They may have had requests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<NodeId>,
}
