//! Rollouts: the cluster judges a change by its traffic. A guard compares the traffic before and
//! after a change of the config, and a canary compares two upstreams
//! (docs/design/operations.md#judging-traffic).

mod canary;
mod guard;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::{
    canary::{Canaries, CanaryProgress, CanaryState},
    guard::{
        DefaultGuard, Guard, GuardDurationError, GuardReport, GuardRow, NO_ROUTE, Verdict,
        check_guard_duration,
    },
};

/// The number of requests from which traffic counts as tested: before and after a guarded change,
/// and in each step of a canary.
pub const REQUESTS_MIN: u64 = 100;

/// Why a change was reverted, or a canary has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
#[schemars(rename = "RolloutReason")]
pub enum Reason {
    /// More server errors.
    Errors,
    /// More 4xx responses in place of successes.
    ClientErrors,
    /// More redirects or preflights in place of successes.
    Redirects,
    /// More slow responses.
    Slow,
    /// The node that went first has failed.
    Node,
    /// Somebody has reverted the change, or aborted the canary.
    Person,
}

/// The responses on one side of a comparison.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ResponseCounts {
    /// All requests.
    pub requests: u64,
    /// Server errors: 5xx, incomplete responses, and the server errors of gRPC.
    pub errors: u64,
    /// 4xx responses, from the gateway or from a target.
    pub client_errors: u64,
    /// Redirects, and responses to preflights.
    #[serde(default)]
    pub redirects: u64,
    /// Successes that took twice the usual p95, and at least 50 ms more.
    pub slow: u64,
    /// The time in which these requests arrived, in seconds. 0 if it is not known.
    #[serde(default)]
    pub seconds: u64,
}
