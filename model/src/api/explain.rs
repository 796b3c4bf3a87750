//! The JSON for the explanation of which route takes a request or connection, and why.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CONFIG_READ, PlannedVersion};
use crate::{Name, Revision, document::DOCUMENT_BYTES_MAX};

crate::operations! {
    /// Explain which route would take a request, why the others don't, and what its policies
    /// decide.
    Explain: POST "/v1/explain", Viewer, ExplainRequest => 200 Explanation, common = CONFIG_READ,
        body_bytes_max = DOCUMENT_BYTES_MAX, admits_teams = true;
    /// Explain which TCP route would take a connection, and why the others don't.
    ExplainTcp: POST "/v1/explain/tcp", Viewer, TcpExplainRequest => 200 TcpExplanation;
}

/// A request that finds the route that would take a request, explains why the others do not,
/// and reports the decisions of the route's policies.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ExplainRequest {
    /// The method.
    pub method: String,
    /// The absolute URL, or a path that begins with `/`. With a path, `host` is required.
    pub url: String,
    /// The Host header, if the URL has no host.
    pub host: Option<String>,
    /// The headers of the request, in order.
    #[serde(default)]
    pub headers: Vec<(String, String)>,
    /// The body. Without `Content-Type`, it is JSON.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub body: String,
    /// A document, as for `POST /v1/apply`. The explanation is as if it were applied. This needs
    /// the role operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub document: Option<String>,
    /// The versions of files that `document` names, but that are not uploaded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<PlannedVersion>,
}

/// The response to an [`ExplainRequest`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Explanation {
    /// The revision of the config that was used.
    pub revision: Revision,
    /// The normalised host that is used for matching.
    pub host: String,
    /// The normalised path that is used for matching and forwarding.
    pub path: String,
    /// The reason why the gateway refuses the request before it looks for a route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    /// If the gateway refuses the request: the reason as it appears in the access log and metrics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The TCP route that forwards TLS connections for this host without decrypting them. If there
    /// is one, no route receives the requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tcp_route: Option<Name>,
    /// The route that takes the request. A team gets `platform` or `kubernetes` instead of the name
    /// of another owner's route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<Name>,
    /// The headers that the gateway drops before policies run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropped_headers: Vec<String>,
    /// For each dropped header, why it is dropped and how it can pass.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub drop_reasons: BTreeMap<String, String>,
    /// The policies of that route, in the order in which they run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub policies: Vec<ExplainedPolicy>,
    /// A description of the route's action.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub action: Option<String>,
    /// The requests of a route with `compose`, in an order in which they can run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<ExplainedStep>,
    /// The matches that were considered, in order of precedence, at most 100. The match that takes
    /// the request is included.
    pub candidates: Vec<Candidate>,
    /// The number of matches that were omitted from `candidates`, because they differ more from the
    /// request.
    #[serde(default)]
    pub candidates_left_out: usize,
}

impl Explanation {
    /// Reports a header that the gateway drops.
    pub fn add_dropped_header(&mut self, name: &str, reason: &str) {
        self.dropped_headers.push(name.to_owned());
        self.drop_reasons.insert(name.to_owned(), reason.to_owned());
    }
}

/// A policy of a route, with its decision about a request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ExplainedPolicy {
    /// The name of the policy.
    pub name: Name,
    /// The type of the policy.
    #[serde(rename = "type")]
    pub kind: String,
    /// The requirement that needs this policy for the request. If there are several, the first by
    /// name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub required_by: Option<Name>,
    /// The decision of the policy.
    pub result: PolicyResult,
    /// The status of the response, if the policy refuses or answers the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// If the policy refuses the request: the reason as it appears in the access log and metrics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Why the policy decides like this, in words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// The caller, if the policy has identified one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caller: Option<ExplainedCaller>,
}

/// The decision of a policy about a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum PolicyResult {
    /// The request continues.
    Passes,
    /// The policy refuses the request.
    Refuses,
    /// The policy would refuse the request, but is in shadow mode.
    WouldRefuse,
    /// The policy answers the request itself, for example a CORS preflight request.
    Answers,
    /// The policy needs the client's connection or another service, or would count the request.
    NotChecked,
    /// An earlier policy ends the request.
    NotReached,
}

/// The caller, as far as the policies have identified it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ExplainedCaller {
    /// The consumer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consumer: Option<Name>,
    /// The groups of the consumer, and the groups in its token.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<Name>,
    /// The name of the API key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Name>,
    /// The issuer of the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issuer: Option<String>,
    /// The subject of the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
}

/// A step of a route with `compose`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ExplainedStep {
    /// The name of the step.
    pub name: String,
    /// The request with its expressions, for example `GET /users/{id}`.
    pub request: String,
    /// The upstream that gets the request.
    pub upstream: Name,
    /// The steps that must finish before this one starts.
    #[serde(default)]
    pub waits_for: Vec<String>,
    /// The maximum number of requests that the step can send, without retries.
    pub requests_max: u32,
    /// True if the gateway responds without this step when it fails.
    #[serde(default)]
    pub optional: bool,
    /// True if the step may change something at the target.
    #[serde(default)]
    pub writes: bool,
    /// The policies that change its requests and responses, in the order in which they run.
    #[serde(default)]
    pub policies: Vec<Name>,
}

/// A match of a route that was considered.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Candidate {
    /// The name of the route.
    pub route: Name,
    /// The index of the match in the route, from 0.
    pub index: usize,
    /// The conditions of the match, for example `api.example GET prefix /orders`.
    pub matcher: String,
    /// True if the path matches, or at least its first segment.
    pub is_close: bool,
    /// The first condition that the request does not meet, for example `header x-beta: want "1",
    /// have none`. Missing if the match takes the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed: Option<String>,
}

/// A request that finds the TCP route that would take a connection, and explains why the
/// others do not.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TcpExplainRequest {
    /// The listener that accepts the connection. The default is `proxy-tls`.
    pub listener: Option<String>,
    /// The server name in the TLS handshake (SNI). Missing for clients that send no server name or
    /// do not use TLS.
    pub host: Option<String>,
}

/// The response to a [`TcpExplainRequest`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TcpExplanation {
    /// The revision of the config that was used.
    pub revision: Revision,
    /// The listener.
    pub listener: String,
    /// True if the responding node has this listener.
    pub has_listener: bool,
    /// The normalised host that is used for matching.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// True if the gateway waits for the TLS ClientHello before it connects to a target. If false,
    /// a target can send data first.
    pub reads_hello: bool,
    /// The TCP route that takes the connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<Name>,
    /// A description of how the connection is handled.
    pub action: String,
    /// The TCP routes of the listener in order of precedence, at most 100. The route that takes the
    /// connection is included.
    pub candidates: Vec<TcpCandidate>,
    /// The number of TCP routes that were omitted from `candidates`.
    #[serde(default)]
    pub candidates_left_out: usize,
}

/// A host of a TCP route that was considered.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TcpCandidate {
    /// The name of the TCP route.
    pub route: Name,
    /// The host in the TCP route, or `*` for any host.
    pub host: String,
    /// Why the route does not take the connection. Missing if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed: Option<String>,
}
