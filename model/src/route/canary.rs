//! The canary of a route: a new version that gets its requests in steps.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Name, defaults::is_default, duration, upstream::HashKey};

const DEFAULT_STEPS: [u8; 4] = [5, 25, 50, 100];
const DEFAULT_EVERY: Duration = Duration::from_secs(600);

/// Moves the requests of a route to a new version in steps. If the new version is worse than the
/// route's `upstream`, it gets no more requests. The cluster never edits the route.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Canary {
    /// The upstream with the new version.
    pub upstream: Name,
    /// Rising percentages of the clients that end with 100. The default is `[5, 25, 50, 100]`.
    #[serde(default = "default_steps", skip_serializing_if = "is_default_steps")]
    #[schemars(length(min = 1, max = 100), inner(range(min = 1, max = 100)))]
    pub steps: Vec<u8>,
    /// The minimum duration of a step. A step also needs 100 requests. The default is `10m`.
    #[serde(
        default = "default_every",
        with = "duration::Text",
        skip_serializing_if = "is_default_every"
    )]
    #[schemars(extend("x-minimum" = "10s", "x-maximum" = "24h"))]
    pub every: Duration,
    /// What identifies a client: `{header: NAME}`, `{cookie: NAME}`, `{query: NAME}` or `address`.
    /// A request without this part counts by its address. The default is `address`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub by: Option<HashKey>,
}

fn default_steps() -> Vec<u8> {
    DEFAULT_STEPS.into()
}

fn is_default_steps(steps: &[u8]) -> bool {
    steps == DEFAULT_STEPS
}

fn default_every() -> Duration {
    DEFAULT_EVERY
}

fn is_default_every(every: &Duration) -> bool {
    *every == DEFAULT_EVERY
}
