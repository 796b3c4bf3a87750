//! The JSON of `GET /v1/tap`, which streams requests as they complete.

use std::{collections::BTreeMap, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{NodeId, Visibility, duration::OptionalText, size};

crate::operations! {
    /// Stream the requests of all nodes as they end, as one JSON object per line.
    StartTap {
        /// Only requests for which this expression is true. It can use the fields of a log line.
        pub when: Option<String>,
        /// How long the tap runs. The default is 1m, and the maximum is 10m.
        #[serde(rename = "for", default, with = "OptionalText")]
        pub duration: Option<Duration>,
        /// Show headers. This needs the role operator.
        #[serde(default)]
        pub headers: bool,
        /// Show this much of each body, at most 64KiB. This needs the role operator.
        #[serde(default, with = "size::Text")]
        pub body: u64,
    }: GET "/v1/tap", Viewer => 200 TapLine, media_type = "application/x-ndjson",
        admits_teams = true;
}

/// Selects the requests that a tap shows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TapFilter {
    /// Only requests for which this expression is true. It can use the fields of a log line.
    pub when: Option<String>,
    /// True to show headers.
    pub headers: bool,
    /// How many bytes of each body to show.
    pub body_bytes: usize,
    /// Only the requests of the visible routes.
    #[serde(rename = "scope", default, skip_serializing_if = "Visibility::is_all")]
    pub visibility: Visibility,
}

impl TapFilter {
    /// The maximum duration of a tap.
    pub const DURATION_MAX: Duration = Duration::from_secs(600);
    /// The maximum number of body bytes that a tap can show.
    pub const BODY_BYTES_MAX: usize = 64 << 10;
    /// The maximum number of requests per second that a tap shows for each node.
    pub const REQUESTS_PER_S_MAX: u32 = 100;

    /// True if the tap shows more than log lines.
    pub fn shows_content(&self) -> bool {
        self.headers || self.body_bytes > 0
    }
}

/// A line in the response to `GET /v1/tap`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum TapLine {
    /// Requests are missing.
    Notice(TapNotice),
    /// A request has ended.
    Request(Box<TappedRequest>),
}

/// Says that requests of a node are missing, and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TapNotice {
    /// A sentence for people.
    pub notice: String,
    /// The node.
    pub node_id: NodeId,
    /// The number of missing requests, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<u64>,
}

/// A request that a tap has seen.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TappedRequest {
    /// The node that has served it.
    pub node_id: NodeId,
    /// The fields of its log line.
    #[serde(flatten)]
    pub line: Map<String, Value>,
    /// The request as the client has sent it. Only with headers or bodies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<TappedMessage>,
    /// The response as the client has got it. Only with headers or bodies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub response: Option<TappedMessage>,
}

/// The headers and the body of a request or response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TappedMessage {
    /// The values of each header. Credentials are hidden.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, Vec<String>>,
    /// The beginning of the body, if it is text.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub body: String,
    /// True if the end of the body is missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub body_cut: bool,
    /// True if the body can't be shown as text.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub body_binary: bool,
}
