//! Trials: test runs of a request through a route.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CONFIG_READ, PlannedVersion};
use crate::{Name, document::DOCUMENT_BYTES_MAX};

crate::operations! {
    /// Show how a route handles a request and its response.
    TryRequest: POST "/v1/try", Operator, TrialRequest => 200 Trial,
        common = CONFIG_READ, has_document = true, body_bytes_max = DOCUMENT_BYTES_MAX;
}

/// A request for a trial. The node runs all of its checks and changes on it, but counts nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TrialRequest {
    /// The method.
    pub method: String,
    /// The absolute URL, or a path that begins with `/`. With a path, the header `Host` is
    /// required.
    pub url: String,
    /// The headers of the request, in order.
    #[serde(default)]
    pub headers: Vec<(String, String)>,
    /// The body.
    #[serde(default)]
    pub body: String,
    /// Mock responses that replace the targets' responses: by the name of the step of a
    /// composition, or `""` for the target of any other route.
    #[serde(default)]
    pub responses: BTreeMap<String, TrialResponse>,
    /// Also send requests that may change something at a target, such as POST.
    #[serde(default)]
    pub write: bool,
    /// A document, as for `POST /v1/apply`. The trial runs as if it were applied.
    pub document: Option<String>,
    /// The versions of files that `document` names, but that are not uploaded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<PlannedVersion>,
}

/// The response of a target in a trial.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TrialResponse {
    /// The status.
    #[serde(default = "status_default")]
    pub status: u16,
    /// The headers. Without `Content-Type`, the body is JSON.
    #[serde(default)]
    pub headers: Vec<(String, String)>,
    /// The body.
    #[serde(default)]
    pub body: String,
}

fn status_default() -> u16 {
    200
}

/// The outcome of a trial.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Trial {
    /// The route that takes the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<Name>,
    /// The policy that has refused the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    /// What the policy says about its refusal, such as the rule that has matched or failed. Without
    /// a policy, the rule that an invalid request breaks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// Why the gateway has refused or failed the request, as in the access log and metrics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The file with which a site has answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// The requests to targets, in the order in which they were sent.
    pub calls: Vec<TrialCall>,
    /// Why expressions, transformations or steps have failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<String>,
    /// The response that the client gets.
    pub response: TrialMessage,
}

/// A request to a target.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TrialCall {
    /// The step of the composition, or an empty string for other routes.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub step: String,
    /// The upstream.
    pub upstream: Name,
    /// The method, and the path with the query.
    pub target: String,
    /// The headers and the body of the request.
    pub sent: TrialMessage,
    /// The source of the response.
    pub source: TrialSource,
    /// The response. `None` if the request was not sent, or if no response came in time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub received: Option<TrialMessage>,
    /// The time until the response was there, in milliseconds.
    pub duration_ms: f64,
}

/// The source of a response in a trial.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TrialSource {
    /// The target.
    Target,
    /// The [`TrialRequest`].
    Request,
    /// The request was not sent, because it may change something.
    NotSent,
}

/// A request or response in a trial. Credentials are hidden.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct TrialMessage {
    /// The status of a response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The headers, in order.
    pub headers: Vec<(String, String)>,
    /// The beginning of the body, if it is text.
    pub body: String,
    /// The length of the whole body, in bytes.
    pub body_bytes: u64,
}
