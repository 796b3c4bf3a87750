//! Time limits for upstreams.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::duration::format;

/// Time limits for forwarding a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Timeout {
    /// For opening a connection, or for a free one if `limits.connections` is reached. After the
    /// default of 1s, a request only moves to another target that accepts a connection. Otherwise
    /// it waits for up to `response`. Any other value is a fixed limit.
    #[serde(with = "crate::duration::Text")]
    #[schemars(extend("x-minimum" = "1ms", "x-maximum" = "1h"))]
    pub connect: Duration,
    /// From the last byte of the request to the response header. Then the client gets status 504.
    /// While the request is being sent, it limits the time in which the target takes none of it.
    /// A longer `attempt` or `request` replaces the default, and so does the deadline of a gRPC
    /// call, up to `idle`.
    #[serde(
        with = "crate::duration::OptionalText",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(extend("x-minimum" = "1ms", "x-maximum" = "1h"))]
    #[schemars(extend("default" = format(Timeout::RESPONSE_DEFAULT)))]
    pub response: Option<Duration>,
    /// For one attempt, from its start to the response header. Then a retry follows if `retry.on`
    /// contains `timeout`, or the client gets status 504. 0s means no limit. The default is `0s`.
    #[serde(
        with = "crate::duration::Text",
        skip_serializing_if = "Duration::is_zero"
    )]
    #[schemars(extend("x-maximum" = "1h"))]
    pub attempt: Duration,
    /// Without data in either direction, after the response header. Then the response is aborted.
    /// 0s means no limit. A longer `request` replaces the default.
    #[serde(
        with = "crate::duration::OptionalText",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(extend("x-maximum" = "1d", "default" = format(Timeout::IDLE_DEFAULT)))]
    pub idle: Option<Duration>,
    /// For the whole exchange with all attempts, until the last byte of the response. Then the
    /// client gets status 504, or the response is aborted. 0s means no limit. The default is `0s`.
    #[serde(
        with = "crate::duration::Text",
        skip_serializing_if = "Duration::is_zero"
    )]
    #[schemars(extend("x-maximum" = "1d"))]
    pub request: Duration,
    /// How long an unused connection stays open for further requests. The default is `30s`. Choose
    /// less than the time after which the target itself closes it, for example 4s for Node.js. 0s
    /// means that each request gets a new connection.
    #[serde(
        with = "crate::duration::Text",
        skip_serializing_if = "Timeout::is_keep_alive_default"
    )]
    #[schemars(extend("x-maximum" = "1h"))]
    pub keep_alive: Duration,
}

impl Timeout {
    const CONNECT_DEFAULT: Duration = Duration::from_secs(1);
    const KEEP_ALIVE_DEFAULT: Duration = Duration::from_secs(30);
    const RESPONSE_DEFAULT: Duration = Duration::from_secs(60);
    const IDLE_DEFAULT: Duration = Duration::from_secs(300);

    /// Returns the longest wait for a connection. A target without TLS lets a request wait in its
    /// backlog for `response`, so the default grants that time to any busy target.
    ///
    /// Stored configs contain the default, so a configured 1s can't be told from it.
    pub fn connect_max(&self) -> Duration {
        if self.connect == Self::CONNECT_DEFAULT {
            self.connect.max(self.response_or_default())
        } else {
            self.connect
        }
    }

    /// Returns `response`, or its default.
    pub fn response_or_default(&self) -> Duration {
        self.response.unwrap_or(Self::RESPONSE_DEFAULT)
    }

    /// Returns `idle`, or its default.
    pub fn idle_or_default(&self) -> Duration {
        self.idle.unwrap_or(Self::IDLE_DEFAULT)
    }

    fn is_keep_alive_default(keep_alive: &Duration) -> bool {
        *keep_alive == Self::KEEP_ALIVE_DEFAULT
    }
}

impl Default for Timeout {
    fn default() -> Self {
        Self {
            connect: Self::CONNECT_DEFAULT,
            response: None,
            attempt: Duration::ZERO,
            idle: None,
            request: Duration::ZERO,
            keep_alive: Self::KEEP_ALIVE_DEFAULT,
        }
    }
}
