//! Limits on the load that a node sends to an upstream.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Limits on the load that one node sends to an upstream. Requests above a limit are refused with
/// status 503.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Limits {
    /// The maximum number of requests in flight, up to the last byte of the response, and of open
    /// tunnels. 0 means no limit.
    #[schemars(range(max = 1_000_000))]
    pub requests: u32,
    /// The maximum number of connections to all targets together, including idle ones. 0 means no
    /// limit.
    #[schemars(range(max = 1_000_000))]
    pub connections: u32,
    /// The maximum number of requests that wait for a connection when `connections` is reached.
    /// Each waits for at most `timeout.response`, or for `timeout.connect` if you change that.
    #[schemars(range(max = 1_000_000))]
    pub pending: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            requests: 0,
            connections: 0,
            pending: 1_024,
        }
    }
}
