//! The JSON for the reports on policies, quotas, limits and the health of targets.

use std::{collections::BTreeMap, net::IpAddr};

use base::cidr::Cidr;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Name, NodeId};

crate::operations! {
    /// Show how many requests each policy has admitted and refused since the nodes were started.
    GetPolicyStats {
        /// Only this policy.
        pub policy: Option<Name>,
    }: GET "/v1/policy-stats", Viewer => 200 PolicyStatsReport, admits_teams = true;

    /// Show the rate limits that are used most, by node.
    GetLimits {
        /// The maximum number of keys. The default is 20.
        #[schemars(range(min = 1, max = 1_000))]
        pub limit: Option<usize>,
        /// Only the keys of this policy.
        pub policy: Option<Name>,
        /// Only the keys that count the requests of this consumer.
        pub consumer: Option<Name>,
        /// The same for several consumers, with commas between their names.
        pub consumers: Option<String>,
    }: GET "/v1/limits", Viewer => 200 LimitReport, admits_teams = true;

    /// Show how much of each quota is used, by node.
    GetQuotas {
        /// The maximum number of keys. The default is 20.
        #[schemars(range(min = 1, max = 100_000))]
        pub limit: Option<usize>,
        /// Only the keys of this policy.
        pub policy: Option<Name>,
        /// Only the keys that count the requests of this consumer.
        pub consumer: Option<Name>,
        /// The same for several consumers, with commas between their names.
        pub consumers: Option<String>,
    }: GET "/v1/usage", Viewer => 200 QuotaReport, admits_teams = true;

    /// Reset the usage of quotas in the current period on all nodes.
    ResetQuotas: POST "/v1/usage/reset", Operator, KeySelection => 200 ResetResult,
        common = &["timeout", "message"];

    /// Reset rate limits with windows of at least 10 seconds on all nodes.
    ResetLimits: POST "/v1/limits/reset", Operator, KeySelection => 200 ResetResult,
        common = &["timeout", "message"];
}

/// The decisions of policies on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PolicyStatsReport {
    /// The policies, by name. Policies that never decide about requests are missing.
    pub policies: BTreeMap<String, PolicyCounts>,
    /// Nodes that did not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<NodeId>,
}

/// The decisions of a policy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PolicyCounts {
    /// The number of admitted requests.
    pub admitted: u64,
    /// The number of refused requests.
    pub refused: u64,
    /// The number of requests that passed only because of `shadow`.
    pub would_refuse: u64,
    /// The refusals by reason, also those in shadow mode. Only policies that check callers have
    /// these.
    pub reasons: BTreeMap<String, u64>,
}

/// Selects keys of quotas or rate limits. A key must match all fields. A reset needs `consumer`,
/// `by`, or `all` with `policy`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KeySelection {
    /// The keys of this policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<Name>,
    /// The keys that count the requests of this consumer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consumer: Option<Name>,
    /// The keys with exactly this `by` in the report, for example `address 203.0.113.7`, or only
    /// the address. An IPv6 address also selects its /64 network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// True to confirm that all keys of `policy` are meant.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all: bool,
}

impl KeySelection {
    /// True if the key with this policy and description is selected.
    pub fn matches(&self, policy: &str, by: &str) -> bool {
        if let Some(wanted) = &self.policy
            && wanted.as_str() != policy
        {
            return false;
        }
        if let Some(wanted) = &self.consumer
            && crate::usage::consumer_in(by) != Some(wanted.as_str())
        {
            return false;
        }
        self.by
            .as_ref()
            .is_none_or(|wanted| wanted == by || is_address_of(wanted, by))
    }
}

/// True if `wanted` is an address, with or without the word `address`, that `by: address` counts in
/// the key `by`. For IPv6 that is a /64, but logs show only the address.
fn is_address_of(wanted: &str, by: &str) -> bool {
    let wanted = wanted.strip_prefix("address ").unwrap_or(wanted);
    let Ok(address) = wanted.parse::<IpAddr>() else {
        return false;
    };
    match by.split_once(' ') {
        Some(("address", text)) => text.parse::<IpAddr>() == Ok(address),
        Some(("network", text)) => text
            .parse::<Cidr>()
            .is_ok_and(|network| network.bits() == 64 && network.contains(address)),
        _ => false,
    }
}

/// The result of a reset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ResetResult {
    /// The number of keys that were reset.
    pub keys: usize,
    /// The first 20 of these keys.
    pub items: Vec<ResetKey>,
    /// The nodes that did not apply the reset in time. They apply it as soon as they can.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lagging: Vec<NodeId>,
}

/// A key that was reset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ResetKey {
    /// The name of the policy.
    pub policy: String,
    /// The name of the limit, if the policy has several.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub limit: String,
    /// The client or group that is counted, for example `consumer acme`.
    #[serde(default)]
    pub by: String,
}

/// The usage of quotas. Each key is shown with the current period, or with its
/// last period if it was not used since.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QuotaReport {
    /// The total number of keys, for all quotas or for the requested policy.
    pub keys: usize,
    /// The keys that have used the largest part of their quota, in descending order.
    pub items: Vec<QuotaReportItem>,
    /// Why counts may be missing.
    pub gaps: QuotaGaps,
}

/// The reasons why a report of quotas may lack counts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QuotaGaps {
    /// The members that did not respond, so that their newest counts are unknown.
    pub silent: Vec<NodeId>,
    /// The crashes in the reported periods. Each can lose the last 5 s of its node.
    pub crashes: Vec<super::Crash>,
    /// True if a node has too many keys that are not replicated yet to list them all.
    pub has_unlisted_keys: bool,
    /// True if keys are missing whose names only a killed or silent node knew.
    pub has_unnamed_keys: bool,
}

/// The usage of a quota by one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QuotaReportItem {
    /// The digest of the key: 16 hexadecimal digits.
    pub key: String,
    /// The name of the policy.
    pub policy: String,
    /// The name of the quota, if the policy has several.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub limit: String,
    /// The client or group that is counted, for example `consumer acme`. Empty if all requests are
    /// counted together.
    #[serde(default)]
    pub by: String,
    /// The number of requests that are allowed in the period.
    pub requests: u64,
    /// True if the numbers are tokens of an LLM, and not requests.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub counts_tokens: bool,
    /// The number of requests in the period, including open requests and reservations.
    pub used: u64,
    /// The part of `used` that is replicated, so that it survives a crash of all nodes.
    pub replicated: u64,
    /// When the period ends, in seconds since the Unix epoch.
    pub ends_at_s: u64,
    /// True if the period has ended and the quota was not used since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub over: bool,
    /// The number of requests in the period before this one. Missing if there were none, or if the
    /// cluster no longer knows them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<u64>,
    /// The usage by node, without open requests and reservations.
    pub nodes: Vec<NodeCount>,
}

/// The usage of rate limits, as far as this node knows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LimitReport {
    /// The id of the responding node.
    pub node_id: NodeId,
    /// The number of nodes that share limits with this node, including itself.
    pub nodes: u32,
    /// True if this node cannot reach a majority of the voters. Its counts may then lack the
    /// requests at other nodes.
    pub partitioned: bool,
    /// The total number of keys, for all limits or for the requested policy.
    pub keys: usize,
    /// The keys that have used the largest part of their limit, in descending order.
    pub items: Vec<LimitReportItem>,
    /// The usage of limits on concurrent requests, in descending order.
    #[serde(default)]
    pub in_flight: Vec<ConcurrencyReportItem>,
}

/// The number of concurrent requests for one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConcurrencyReportItem {
    /// The digest of the key: 16 hexadecimal digits.
    pub key: String,
    /// The name of the policy. Missing if this node does not know it yet.
    pub policy: Option<Name>,
    /// The client or group that is counted, for example `consumer acme`. Empty if all requests are
    /// counted together.
    #[serde(default)]
    pub by: String,
    /// The maximum number of concurrent requests.
    pub limit: u32,
    /// True if each node applies the limit separately.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub each_node: bool,
    /// Requests in flight on the responding node.
    pub here: u32,
    /// Requests in flight on the other nodes, as far as the responding node knows.
    pub elsewhere: u32,
    /// Requests that the responding node has refused since it started to track the key.
    pub refused: u32,
}

/// The usage of a rate limit by one key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LimitReportItem {
    /// The digest of the key: 16 hexadecimal digits.
    pub key: String,
    /// The name of the policy. Missing if this node does not know it yet.
    pub policy: Option<Name>,
    /// The name of the limit, if the policy has several.
    pub limit: Option<Name>,
    /// The client or group that is counted, for example `consumer acme`. Empty if all requests are
    /// counted together.
    #[serde(default)]
    pub by: String,
    /// The number of requests that are allowed in a time window.
    pub requests: u32,
    /// True if the limit and its usage are tokens of an LLM, and not requests.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub counts_tokens: bool,
    /// True if the limit and its usage are failed requests. A key without a remainder is banned.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub counts_failures: bool,
    /// The length of the time window.
    #[serde(with = "crate::duration::Text")]
    pub per: std::time::Duration,
    /// True if each node applies the limit separately.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub each_node: bool,
    /// The number of requests that were admitted within the last window, by all nodes that share
    /// the limit.
    pub admitted: u64,
    /// The number of requests that the limit has room for.
    pub remaining: u32,
    /// For how many seconds the key is still refused, because it has exceeded the limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub debt_s: Option<u64>,
    /// Requests that the responding node has refused since it started to track the key.
    pub refused: u32,
    /// The number of admitted requests within the last window, by node.
    pub nodes: Vec<NodeCount>,
}

/// The number of requests that one node admitted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeCount {
    /// The id of the node.
    pub node_id: NodeId,
    /// The number of admitted requests, each multiplied by its cost.
    pub admitted: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_selects_only_the_key_in_which_it_is_counted() {
        for (wanted, by, is_selected) in [
            ("address 2001:db8::7", "network 2001:db8::/64", true),
            ("network 2001:db8::/64", "network 2001:db8::/64", true),
            ("address 2001:db8:0:1::7", "network 2001:db8::/64", false),
            ("address 2001:db8::7", "network 2001:db8::/48", false),
            ("address 203.0.113.7", "network 203.0.113.0/24", false),
            ("203.0.113.7", "address 203.0.113.7", true),
            ("203.0.113.7", "address 203.0.113.70", false),
            ("203.0.113.7", "x-real-ip 203.0.113.7", false),
            ("2001:DB8::7", "address 2001:db8::7", true),
            ("2001:db8::7", "network 2001:db8::/64", true),
        ] {
            let selection = KeySelection {
                by: Some(wanted.to_owned()),
                ..KeySelection::default()
            };
            assert_eq!(selection.matches("ban", by), is_selected, "{wanted} {by}");
        }
    }
}
