//! Recent failed and refused requests.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Items;
use crate::{NodeId, Revision};

crate::operations! {
    /// List recent failed and refused requests of all nodes, the newest first.
    #[derive(Default)]
    ListFailedRequests {
        /// Only requests with this id.
        pub id: Option<String>,
        /// Only requests of this route. `(none)` selects requests without a route.
        pub route: Option<String>,
        /// Only requests of this consumer. `(none)` selects requests without a consumer.
        pub consumer: Option<String>,
        /// Only requests with this reason. `(target)` selects responses of targets and of
        /// `respond`.
        pub reason: Option<String>,
        /// Only requests with this status, such as `429`, or with this class, such as `5xx`. A
        /// class includes gRPC errors.
        pub status: Option<String>,
        /// The maximum number of requests: 50 by default, and 1,000 at most.
        pub limit: Option<usize>,
    }: GET "/v1/requests", Viewer => 200 FailedRequests, admits_teams = true;

    /// Find a recent failed or refused request by its id.
    GetFailedRequest {
        /// The id of the request, or one of its `other_ids`. Several requests can have the same id.
        pub id: String,
    }: GET "/v1/requests/{id}", Viewer => 200 FailedRequests, admits_teams = true;

    /// List the reasons for which the gateway refuses or fails requests, with their next steps.
    ListReasons: GET "/v1/reasons", Viewer => 200 Items<ReasonHelp>, admits_teams = true;
}

impl ListFailedRequests {
    const LIMIT_DEFAULT: usize = 50;
    const LIMIT_MAX: usize = 1_000;

    /// Returns the maximum number of requests in the response.
    pub fn items_max(&self) -> usize {
        self.limit
            .unwrap_or(Self::LIMIT_DEFAULT)
            .min(Self::LIMIT_MAX)
    }
}

/// The explanation of a reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReasonHelp {
    /// The name in logs and metrics.
    pub reason: String,
    /// The `code` that clients get.
    pub code: String,
    /// What has happened.
    pub meaning: String,
    /// What to do.
    pub next: String,
}

/// Failed and refused requests.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FailedRequests {
    /// The requests, the newest first.
    pub items: Vec<FailedRequest>,
    /// Nodes that did not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<NodeId>,
}

/// A request that has ended with a 4xx, a 5xx, a gRPC error or a broken response.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FailedRequest {
    /// The id of the request.
    pub request_id: String,
    /// Further ids: those that `request-id` policies have accepted from the client, and the
    /// `X-Request-Id` of a 4xx or 5xx response.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_ids: Vec<String>,
    /// The node that has served the request.
    pub node_id: NodeId,
    /// When the request ended, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The time from the request head to the end of the response, in milliseconds.
    pub duration_ms: f64,
    /// The revision of the config that has served the request.
    pub revision: Revision,
    /// The address of the client.
    pub client: String,
    /// The method. Missing if the request head was invalid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    /// The URL without its query and the values of path parameters, which may contain secrets.
    /// Missing if the request head was invalid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The route that has taken the request, or that a refused request was meant for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<String>,
    /// The consumer that has sent the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consumer: Option<String>,
    /// The upstream that the route has chosen, even if no target was tried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upstream: Option<String>,
    /// The status of the response.
    pub status: u16,
    /// The status of a failed gRPC call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grpc_status: Option<u8>,
    /// Why the gateway refused or failed the request. Missing for responses of targets and of
    /// `respond`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The policy that has refused the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    /// What the policy says about its refusal, such as the rule that has matched or failed. Without
    /// a policy, the rule that an invalid request breaks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// The size of the request body.
    pub bytes_in: u64,
    /// The size of the response body.
    pub bytes_out: u64,
    /// The attempts at targets including hedges, or the steps of a composition. At most 32.
    pub attempts: Vec<RequestAttempt>,
}

/// An attempt at a target, or a step of a composition.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RequestAttempt {
    /// The upstream.
    pub upstream: String,
    /// The target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The step of the composition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// The time from the request head to the start of the attempt, in milliseconds.
    pub start_ms: f64,
    /// The time until the response head or the failure, in milliseconds.
    pub duration_ms: f64,
    /// The status of the response. A gRPC status counts as its HTTP status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// Why the attempt has failed. Without a status and a reason, the request or another attempt
    /// has ended first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}
