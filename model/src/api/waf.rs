//! The firewall's findings.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Name, NodeId};

crate::operations! {
    /// Explain why the firewall has refused a request, or would have.
    ExplainAttack {
        /// The id of the request.
        pub id: String,
    }: GET "/v1/waf/requests/{id}", Viewer => 200 AttackReports, admits_teams = true;

    /// Suggest exceptions that would let recent requests pass the firewall.
    ListWafExceptions {
        /// Only exceptions for this policy.
        pub policy: Option<Name>,
    }: GET "/v1/waf/exceptions", Viewer => 200 SuggestedExceptions, admits_teams = true;
}

/// What firewalls have found in a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AttackReports {
    /// The reports of each node that has some.
    pub nodes: BTreeMap<NodeId, Vec<AttackReport>>,
    /// Nodes that did not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<NodeId>,
}

/// The exceptions that would let recent requests pass.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SuggestedExceptions {
    /// The exceptions, sorted by their number of requests, descending.
    pub items: Vec<SuggestedException>,
    /// Nodes that did not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<NodeId>,
}

/// An exception that would exclude a value from inspection by some rules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SuggestedException {
    /// The policy.
    pub policy: Name,
    /// The value, as exceptions name it: `ARGS:comment`. Empty for the whole request.
    pub target: String,
    /// The rules that have matched it.
    pub rules: BTreeSet<u32>,
    /// The descriptions of these rules, by id. Descriptions with macros are missing, because they
    /// can contain parts of a request.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub descriptions: BTreeMap<u32, String>,
    /// The number of requests.
    pub requests: u64,
}

/// The findings of a `waf` policy for a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AttackReport {
    /// The id of the request.
    pub request_id: String,
    /// The policy.
    pub policy: Name,
    /// The route of the request.
    pub route: Name,
    /// When the request was inspected, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The decision of the policy.
    pub outcome: WafOutcome,
    /// The sum of the scores of all findings.
    pub score: u32,
    /// The score from which the policy refuses requests.
    pub threshold: u32,
    /// The findings that this node still has.
    pub findings: Vec<ReportedFinding>,
}

/// The decision of a `waf` policy about a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WafOutcome {
    /// The score was below the threshold.
    Passed,
    /// The request was refused.
    Refused,
    /// The request would have been refused without `shadow`.
    WouldRefuse,
}

/// A rule that has matched a value of a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReportedFinding {
    /// The id of the rule.
    pub rule: u32,
    /// The value, as exceptions name it: `ARGS:comment`. Empty if the rule looked at no single
    /// value.
    pub target: String,
    /// The part of the value around the match. Values with names of credentials are hidden, and
    /// viewers see no values.
    pub value: String,
    /// The part that has matched.
    pub matched: String,
    /// How much the finding adds to the score.
    pub score: u32,
    /// The description of the rule.
    #[serde(default)]
    pub message: String,
    /// True if the message has macros, so that it can contain parts of the request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_macros: bool,
}
