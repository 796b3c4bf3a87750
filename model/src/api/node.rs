//! Operations about the node that answers.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

crate::operations! {
    /// Check that the process runs.
    CheckLiveness: GET "/healthz", Public => 200 ProbeResult;
    /// Check that load balancers may send clients to this node.
    CheckReadiness: GET "/readyz", Public => 200 ProbeResult;
    /// Get this document.
    GetOpenApi: GET "/openapi.json", Public => 200 Value;
    /// List the policy types of this build, in the order in which they run. A team gets only the
    /// types that it may have.
    ListPolicyTypes: GET "/v1/policy-types", Viewer => 200 super::Items<String>,
        admits_teams = true;
    /// Get the metrics in the text format of Prometheus.
    GetMetrics: GET "/metrics", Viewer => 200 String,
        media_type = "text/plain; version=0.0.4", works_when_removed = true;
}

/// The response to a successful liveness or readiness probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProbeResult {
    /// `ok` for liveness, and `ready` for readiness.
    pub status: String,
}
