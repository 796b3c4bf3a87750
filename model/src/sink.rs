//! Sinks: where the nodes send traces and log lines of requests, the audit log, and notifications.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Name, TextOrSecret};

/// The maximum number of sinks in a cluster.
pub const SINKS_MAX: usize = 16;
/// The maximum number of headers in the requests to a sink.
pub const HEADERS_MAX: usize = 16;
/// The name of the problem in a notification about a change that the cluster has reverted.
pub const REVERTED: &str = "Reverted";

/// A receiver of traces and log lines, or of notifications.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Sink {
    /// The protocol: `otlp`, `syslog` or `webhook`. `syslog` has no `path`, `headers` or `traces`.
    /// `webhook` has no `traces`, `logs`, `audit` or `spool`.
    #[serde(rename = "type")]
    pub kind: SinkType,
    /// The upstream of the receiver, with its TLS, targets and health checks.
    pub upstream: Name,
    /// The part of the URL before `/v1/traces` and `/v1/logs`, as `/otlp`. For a webhook, the whole
    /// path and query. A text, or `{secret: NAME}`.
    #[serde(default = "empty_path", skip_serializing_if = "is_empty_path")]
    pub path: TextOrSecret,
    /// Headers that the receiver wants, for example with a key. A value is a text, or
    /// `{secret: NAME}`. A secret can have a `prefix`, such as `"Bearer "`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = HEADERS_MAX))]
    pub headers: BTreeMap<String, TextOrSecret>,
    /// Send traces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traces: Option<SinkTraces>,
    /// Send a log line for each request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logs: Option<SinkLogs>,
    /// Send the audit log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub audit: bool,
    /// The size of each node's buffer for unsent data. If it is full, new data is dropped.
    #[serde(default = "default_buffer", with = "crate::size::Text")]
    #[schemars(extend("x-minimum" = "1MiB", "x-maximum" = "4GiB"))]
    pub buffer: u64,
    /// The disk space of each node for data that waits. Such data is also sent after a restart.
    /// With 0, data waits only in memory. Other values are at least 1MiB.
    #[serde(default, with = "crate::size::Text")]
    pub spool: u64,
    /// The body of a webhook's requests. The default is `json`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<WebhookFormat>,
    /// The problems that a webhook does not get, such as `FewFiles` or `Reverted`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-text" = "plain"))]
    pub ignore: Vec<String>,
}

impl Sink {
    /// True if `path` is set.
    pub fn has_path(&self) -> bool {
        !is_empty_path(&self.path)
    }
}

/// The protocol of a sink.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum SinkType {
    /// OpenTelemetry over HTTP, for an OpenTelemetry collector, Jaeger, Tempo and many others.
    Otlp,
    /// Syslog over TCP or TLS, for log lines only.
    Syslog,
    /// Notifications over HTTP, about the problems of `gwctl doctor` and about reverted changes.
    Webhook,
}

/// The body of a webhook's requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum WebhookFormat {
    /// The id of the cluster, a text, and the list of notifications.
    Json,
    /// Only the text, for an incoming webhook of Slack.
    Slack,
}

/// Which requests a sink gets as traces.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SinkTraces {
    /// The percentage of requests to sample, also a fraction such as `0.1`.
    #[serde(default = "percent_default")]
    #[schemars(range(min = 0, max = 100))]
    pub percent: f64,
    /// An expression for other requests to send, or `"false"`. It can use the fields of a log line.
    /// The spans of their targets are missing, because `traceparent` has said that the trace is not
    /// recorded.
    #[serde(default = "always_default")]
    #[schemars(extend("x-text" = "expression"))]
    pub always: String,
}

/// Which requests a sink gets as log lines.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SinkLogs {
    /// Only requests for which this expression is true. It can use the fields of a log line, such
    /// as `status`. The default is all requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-text" = "expression"))]
    pub when: Option<String>,
    /// Request headers to add to each line, such as `user-agent`. Values are cut at 512 bytes.
    /// `authorization`, `proxy-authorization`, `cookie` and `x-api-key` are refused.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    // With these limits, a line fits into a syslog message.
    #[schemars(length(max = 16), inner(length(max = 64)), extend("x-text" = "plain"))]
    pub headers: Vec<String>,
    /// Fields to leave out of each line, such as `client`. This does not change spans.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-text" = "plain"))]
    pub omit: Vec<String>,
}

fn empty_path() -> TextOrSecret {
    TextOrSecret::Text(String::new())
}

fn is_empty_path(path: &TextOrSecret) -> bool {
    matches!(path, TextOrSecret::Text(text) if text.is_empty())
}

fn default_buffer() -> u64 {
    16 << 20
}

fn percent_default() -> f64 {
    1.0
}

fn always_default() -> String {
    "status >= 500".to_owned()
}
