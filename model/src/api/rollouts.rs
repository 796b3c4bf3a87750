//! Operations about rollouts: the open change, canaries, and the default guard.

use std::{str::FromStr, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::CLUSTER_WRITE;
use crate::{
    Name, Revision, duration,
    rollout::{CanaryProgress, CanaryState, DefaultGuard, GuardRow, Reason, ResponseCounts},
};

crate::operations! {
    /// Show the open change, all canaries and the default guard.
    GetRollouts: GET "/v1/rollouts", Viewer => 200 RolloutStatus, admits_teams = true;

    /// Move the canary of a route to its next step.
    PromoteCanary {
        /// The name of the route.
        pub route: Name,
    }: POST "/v1/rollouts/{route}/promote", Operator => 200 CanaryStatus, common = CLUSTER_WRITE,
        admits_teams = true;
    /// Send no more requests to the canary of a route.
    AbortCanary {
        /// The name of the route.
        pub route: Name,
    }: POST "/v1/rollouts/{route}/abort", Operator => 200 CanaryStatus, common = CLUSTER_WRITE,
        admits_teams = true;
    /// Return the canary of a route to its first step.
    RestartCanary {
        /// The name of the route.
        pub route: Name,
    }: POST "/v1/rollouts/{route}/restart", Operator => 200 CanaryStatus, common = CLUSTER_WRITE,
        admits_teams = true;

    /// Guard all changes that don't name their own guard.
    SetDefaultGuard: PUT "/v1/cluster/guard", Admin, DefaultGuard => 204, common = CLUSTER_WRITE;
    /// Guard only the changes that name a guard.
    DeleteDefaultGuard: DELETE "/v1/cluster/guard", Admin => 204, common = CLUSTER_WRITE;
}

/// The value of the parameter `guard`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum GuardChoice {
    /// No guard, even if the cluster has a default.
    Off,
    /// A guard of this duration, in place of the default.
    For(Duration),
}

/// A text is neither `off` nor a duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}, or off")]
pub struct ParseGuardChoiceError(duration::ParseDurationError);

impl FromStr for GuardChoice {
    type Err = ParseGuardChoiceError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "off" => Ok(Self::Off),
            _ => duration::parse(text)
                .map(Self::For)
                .map_err(ParseGuardChoiceError),
        }
    }
}

impl TryFrom<String> for GuardChoice {
    type Error = ParseGuardChoiceError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<GuardChoice> for String {
    fn from(choice: GuardChoice) -> Self {
        match choice {
            GuardChoice::Off => "off".to_owned(),
            GuardChoice::For(duration) => duration::format(duration),
        }
    }
}

/// The rollouts of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutStatus {
    /// The change that is guarded or waits for a confirmation. `null` if there is none.
    pub change: Option<OpenChange>,
    /// The canaries, by the name of their route.
    pub canaries: Vec<CanaryStatus>,
    /// The guard of changes that don't name their own. `null` if there is none.
    pub default_guard: Option<DefaultGuard>,
}

/// Which nodes serve an open change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RolloutPhase {
    /// Only the first node.
    OneNode,
    /// All nodes.
    AllNodes,
}

/// A change that the cluster may still revert. Until it ends, most other changes are refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OpenChange {
    /// The revision that the change has made.
    pub revision: Revision,
    /// The author of the change.
    pub author: String,
    /// The author's message. It may be empty.
    pub message: String,
    /// The first objects of the change, such as `policy plan`.
    pub objects: Vec<String>,
    /// Which nodes serve the change.
    pub phase: RolloutPhase,
    /// The name of the first node. `null` once all nodes serve the change.
    pub node: Option<String>,
    /// The duration of each phase of the guard, in milliseconds. `null` if the change has no guard,
    /// or no longer, and only waits for a confirmation.
    pub guard_ms: Option<u64>,
    /// The time until the phase ends, in milliseconds. Without a guard: the time until the revert.
    pub left_ms: u64,
    /// Why the change is not reverted although traffic is worse. `null` if it is not worse.
    pub note: Option<String>,
    /// The traffic so far: at most 10 rows, the worse ones first, then the busiest.
    pub rows: Vec<GuardRow>,
}

/// The canary of a route.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CanaryStatus {
    /// The name of the route.
    pub route: Name,
    /// The upstream with the new version.
    pub upstream: Name,
    /// The state of the canary.
    pub state: CanaryState,
    /// The percentage of the clients that go to the canary.
    pub percent: u8,
    /// Why the canary has failed. `null` if it has not.
    pub reason: Option<Reason>,
    /// The responses of the route's `upstream`, in the current or last step.
    pub stable: ResponseCounts,
    /// The responses of the canary, in the same step.
    pub canary: ResponseCounts,
    /// The minimum time until the step ends, in milliseconds. `null` unless the canary is running.
    pub left_ms: Option<u64>,
    /// What else the step waits for. After an abort: a warning if the route's `upstream` is down.
    pub note: Option<String>,
}

impl CanaryProgress {
    /// Describes the canary of `route` for users.
    pub fn status(&self, route: &Name) -> CanaryStatus {
        CanaryStatus {
            route: route.clone(),
            upstream: self.spec.upstream.clone(),
            state: self.state(),
            percent: self.percent(),
            reason: self.failure,
            stable: self.stable,
            canary: self.canary,
            left_ms: None,
            note: None,
        }
    }
}
