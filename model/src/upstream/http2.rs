//! Settings for HTTP/2 connections to targets.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Settings for HTTP/2 connections to targets (RFC 9113, sections 5.2, 6.5.2 and 6.7).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Http2 {
    /// The maximum number of concurrent requests on a connection. The target may set a lower limit.
    #[schemars(range(min = 1, max = 1_024))]
    pub streams_max: u32,
    /// How many bytes of a response a target may send before the client has received them. A
    /// download from a distant target gets a larger window if memory allows it. The window of a
    /// connection is this value times `streams_max`, which may be at most 1GiB.
    #[serde(with = "crate::size::Text")]
    #[schemars(extend("x-minimum" = "16KiB", "x-maximum" = "16MiB"))]
    pub stream_window: u64,
    /// The maximum size of a frame from a target.
    #[serde(with = "crate::size::Text")]
    #[schemars(extend("x-minimum" = "16KiB", "x-maximum" = "1MiB"))]
    pub frame_max: u64,
    /// If a connection with open requests is silent for this time, the gateway sends a PING frame.
    /// 0s turns this off, and other values are at least 1s.
    #[serde(with = "crate::duration::Text")]
    #[schemars(extend("x-maximum" = "1h"))]
    pub ping_interval: Duration,
    /// The time limit for the response to a PING frame. Then the connection is closed, and its
    /// requests fail with `reset`.
    #[serde(with = "crate::duration::Text")]
    #[schemars(extend("x-minimum" = "1s", "x-maximum" = "1h"))]
    pub ping_timeout: Duration,
}

impl Default for Http2 {
    fn default() -> Self {
        Self {
            streams_max: 128,
            stream_window: 256 << 10,
            frame_max: 16 << 10,
            ping_interval: Duration::ZERO,
            ping_timeout: Duration::from_secs(20),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_fields_have_default_values() {
        let read: Http2 =
            serde_json::from_str(r#"{"stream_window":"1MiB","ping_interval":"30s"}"#).unwrap();
        let want = Http2 {
            stream_window: 1 << 20,
            ping_interval: Duration::from_secs(30),
            ..Http2::default()
        };
        assert_eq!(read, want);
        let written = serde_json::to_string(&Http2::default()).unwrap();
        assert_eq!(
            written,
            r#"{"streams_max":128,"stream_window":"256KiB","frame_max":"16KiB","ping_interval":"0ms","ping_timeout":"20s"}"#
        );
    }
}
