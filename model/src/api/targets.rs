//! Operations about the targets of upstreams: their state, and drains.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Name, NodeId};

/// The maximum number of targets in a [`TargetHealthReport`].
pub const LISTED_TARGETS_MAX: usize = 1_000;

crate::operations! {
    /// Show the state and the open requests of targets, on all nodes.
    GetTargetHealth {
        /// Only the targets of this upstream.
        pub upstream: Option<Name>,
        /// Only this target: `IP:PORT`, or a DNS name as in the config.
        pub target: Option<String>,
    }: GET "/v1/health/targets", Viewer => 200 TargetHealthReport, admits_teams = true;

    /// Send no new requests to a target. Its open requests continue.
    DrainTarget {
        /// The name of the upstream.
        pub name: Name,
    }: POST "/v1/upstreams/{name}/drain", Operator, DrainRequest => 204,
        common = &["timeout", "message"];

    /// Send requests to a drained target again.
    UndrainTarget {
        /// The name of the upstream.
        pub name: Name,
    }: POST "/v1/upstreams/{name}/undrain", Operator, DrainRequest => 200 UndrainResult,
        common = &["timeout", "message"];
}

/// The target whose drain begins or ends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DrainRequest {
    /// `IP:PORT`, also of one address of a DNS name. Or a DNS name as in the config, for all of its
    /// addresses.
    pub target: String,
}

/// The result of a request to end a drain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UndrainResult {
    /// False if the target had no drain, so that nothing was changed.
    pub was_drained: bool,
}

/// The state of targets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TargetHealthReport {
    /// The total number of targets, of all upstreams or of the requested one.
    pub targets: usize,
    /// The number of targets that at least one node does not use.
    pub out: usize,
    /// The targets, at most 1,000. Targets that are not in use come first.
    pub items: Vec<TargetHealth>,
    /// The services without instances, and the `registered` entries without leases, on any node. At
    /// most 1,000. They don't count as targets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub empty: Vec<EmptySource>,
    /// The nodes that have not answered. Nodes that have shut down gracefully are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<NodeId>,
}

/// An entry of an upstream's `targets` that provides no target.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct EmptySource {
    /// The name of the upstream.
    pub upstream: Name,
    /// The service, as in `prod:shop/orders:http`, or `registered`.
    pub target: String,
    /// Why it provides no target.
    pub why: String,
}

/// The state of a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TargetHealth {
    /// The name of the upstream.
    pub upstream: Name,
    /// The target as in the config. A DNS name, a service or `registered` is followed by one of its
    /// addresses, as in `orders:80/10.0.1.7:80` or `prod:shop/orders:http/10.0.1.7:80`.
    pub target: String,
    /// `IP:PORT`, or null for a name without an address.
    pub address: Option<String>,
    /// The zone of the target, or null.
    pub zone: Option<String>,
    /// Where the address comes from: `config`, `dns`, `kubernetes`, `consul` or `registered`.
    #[serde(default)]
    pub source: String,
    /// The weight of the target.
    #[serde(default)]
    pub weight: u32,
    /// `unhealthy` (health checks failed), `ejected` (requests failed), `unresolved` (the source
    /// has not answered), `drained` (by a drain or the weight 0), `not_ready` or `terminating` (as
    /// the registry says) or `in_use`. If nodes differ, the first of these that a node reports.
    pub state: String,
    /// The states on all nodes in words, such as `ejected on gw-3, in use on 2 nodes`.
    #[serde(default)]
    pub summary: String,
    /// Why the target is not in use, or else its last failure if it has not responded since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// The address or DNS name with which the target was drained.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<String>,
    /// The requests in flight, with WebSockets and connections of TCP routes.
    #[serde(default)]
    pub open_requests: usize,
    /// The time until the ejection ends, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub back_in_ms: Option<u64>,
    /// The number of consecutive failed requests.
    pub failures: u32,
    /// True if there are active health checks for the target.
    pub checked: bool,
    /// The recent results of health checks by node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub found: Vec<TargetCheckResult>,
    /// The state on each node that has this target.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<TargetOnNode>,
}

/// The state of a target on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TargetOnNode {
    /// The id of the node.
    pub node_id: NodeId,
    /// The state, with the same values as for the cluster.
    pub state: String,
    /// True if the node has applied a drain of the target.
    pub has_drain: bool,
    /// The node's requests in flight at the target.
    pub open_requests: usize,
}

/// The result of one node's health checks for a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TargetCheckResult {
    /// The id of the node.
    pub node_id: NodeId,
    /// True if the target is healthy.
    pub healthy: bool,
    /// The age of the result in milliseconds.
    pub age_ms: u64,
}
