//! The queries about a node's data plane and admin API, and their responders.

use std::{collections::BTreeMap, sync::Arc};

use gateway_proxy::{MatchedNames, RecentRequest, TapBatch, TapError};
use model::{
    Name, Visibility,
    api::{
        FailedRequest, ListFailedRequests, PolicyCounts, RefusedAttempt, TapFilter,
        TargetHealthReport,
    },
    switch::Network,
};
use serde::{Deserialize, Serialize};

use super::Node;
use crate::cluster::{
    leases::RenewLease,
    queries::{PeerQuery, Responders},
    targets::FindTargets,
};

/// Adds the responders for the queries in this file.
pub(crate) fn add_responders(responders: &mut Responders, node: &Arc<Node>) {
    responders.add(node, super::crashes::respond);
    responders.add(node, super::crashes::receive_report);
    responders.add(node, super::sources::get_answers);
    responders.add(node, super::wait::respond);
    responders.add(node, get_key_uses);
    responders.add(node, get_policy_counts);
    responders.add(node, get_refusals);
    responders.add(node, get_recent_requests);
    responders.add(node, get_failures);
    responders.add(node, poll_tap);
    responders.add(node, close_tap);
    responders.add(node, find_targets);
    responders.add(node, renew_lease);
    responders.add(node, get_trusted_proxies);
}

async fn renew_lease(node: Arc<Node>, renewal: RenewLease) -> Result<bool, String> {
    let cluster = node.cluster.require()?;
    Ok(node.renewals.renew(&cluster, &renewal).await)
}

async fn find_targets(node: Arc<Node>, query: FindTargets) -> Result<TargetHealthReport, String> {
    node.with_gateway(|gateway| {
        gateway.find_targets(
            &query.visibility,
            query.upstream.as_ref(),
            query.target.as_deref(),
        )
    })
}

/// Asks for the networks of the proxies that a node trusts with addresses or identities.
#[derive(Serialize, Deserialize)]
pub(crate) struct GetTrustedProxies;

impl PeerQuery for GetTrustedProxies {
    const NAME: &'static str = "trusted_proxies";
    type Answer = Vec<Network>;
}

async fn get_trusted_proxies(
    node: Arc<Node>,
    _: GetTrustedProxies,
) -> Result<Vec<Network>, String> {
    let options = &node.settings.options;
    let proxies = options.trusted_proxies.iter();
    let all = proxies.chain(&options.trusted_identity_proxies);
    Ok(all.copied().map(Network::from).collect())
}

/// Asks when the API keys in this range of names were last used.
#[derive(Serialize, Deserialize)]
pub(crate) struct GetKeyUses {
    pub(crate) first: Name,
    pub(crate) last: Name,
    /// The only keys in the range that are of interest. Older nodes answer for the whole range.
    #[serde(default)]
    pub(crate) only: Option<Vec<Name>>,
}

/// When a node has last seen API keys. All times are in seconds since the Unix epoch.
#[derive(Serialize, Deserialize)]
pub(crate) struct KeyUses {
    /// When the node was started. It does not know of earlier requests.
    pub(crate) since_s: u64,
    /// The times of the last requests. Keys without a request are missing.
    pub(crate) last_used_s: BTreeMap<Name, u64>,
}

impl PeerQuery for GetKeyUses {
    const NAME: &'static str = "key_uses";
    type Answer = KeyUses;
}

async fn get_key_uses(
    node: Arc<Node>,
    GetKeyUses { first, last, only }: GetKeyUses,
) -> Result<KeyUses, String> {
    let ranges: Vec<_> = match only {
        Some(ids) => ids.into_iter().map(|id| id.clone()..=id).collect(),
        None => vec![first..=last],
    };
    node.with_gateway(|gateway| KeyUses {
        since_s: gateway.started_at().as_secs(),
        last_used_s: ranges
            .into_iter()
            .flat_map(|range| gateway.key_uses(range))
            .map(|(name, used_at)| (name, used_at.as_secs()))
            .collect(),
    })
}

/// Asks for the decisions of one policy or of all policies.
#[derive(Serialize, Deserialize)]
pub(crate) struct GetPolicyCounts {
    pub(crate) policy: Option<Name>,
}

impl PeerQuery for GetPolicyCounts {
    const NAME: &'static str = "policy_counts";
    type Answer = BTreeMap<String, PolicyCounts>;
}

async fn get_policy_counts(
    node: Arc<Node>,
    query: GetPolicyCounts,
) -> Result<BTreeMap<String, PolicyCounts>, String> {
    node.with_gateway(|gateway| gateway.policy_counts(query.policy.as_ref()))
}

/// Asks which requests to the admin API a node has refused.
#[derive(Serialize, Deserialize)]
pub(crate) struct GetRefusals;

impl PeerQuery for GetRefusals {
    const NAME: &'static str = "refusals";
    type Answer = Vec<RefusedAttempt>;
}

async fn get_refusals(node: Arc<Node>, _: GetRefusals) -> Result<Vec<RefusedAttempt>, String> {
    Ok(node.refusals.list())
}

/// Asks for the recent requests of a node, with only these headers and parameters.
#[derive(Serialize, Deserialize)]
pub(crate) struct GetRecentRequests(pub(crate) MatchedNames);

impl PeerQuery for GetRecentRequests {
    const NAME: &'static str = "recent_requests";
    type Answer = Vec<RecentRequest>;
}

async fn get_recent_requests(
    node: Arc<Node>,
    query: GetRecentRequests,
) -> Result<Vec<RecentRequest>, String> {
    Ok(node.traffic.samples.recent_requests(&query.0))
}

/// Asks for the failed and refused requests of clients that match a filter.
#[derive(Serialize, Deserialize)]
pub(crate) struct GetFailures {
    #[serde(flatten)]
    pub(crate) filter: ListFailedRequests,
    #[serde(rename = "scope", default, skip_serializing_if = "Visibility::is_all")]
    pub(crate) visibility: Visibility,
}

impl PeerQuery for GetFailures {
    const NAME: &'static str = "failed_requests";
    type Answer = Vec<FailedRequest>;
}

async fn get_failures(node: Arc<Node>, query: GetFailures) -> Result<Vec<FailedRequest>, String> {
    node.with_gateway(|gateway| gateway.failed_requests(&query.filter, &query.visibility))
}

/// Opens a tap, which captures live requests that match a filter, or keeps the tap alive.
#[derive(Serialize, Deserialize)]
pub(crate) struct PollTap {
    pub(crate) id: String,
    pub(crate) filter: TapFilter,
    /// True if the node should also return the requests that the tap has buffered.
    pub(crate) takes: bool,
    /// The id of the caller's admin token. Empty for the local socket.
    pub(crate) token_id: String,
}

impl PeerQuery for PollTap {
    const NAME: &'static str = "tap";
    type Answer = Result<TapBatch, TapError>;
}

/// The outer error means that this node can't answer. The inner result is its answer.
async fn poll_tap(node: Arc<Node>, query: PollTap) -> Result<Result<TapBatch, TapError>, String> {
    let PollTap {
        id,
        filter,
        takes,
        token_id,
    } = query;
    check_token(&node, &token_id)?;

    if takes {
        let reading = node.with_gateway(|gateway| gateway.read_tap(&id, &filter))?;
        return Ok(reading.await);
    }

    let opened = node
        .with_gateway(|gateway| gateway.open_tap(&id, &filter))?
        .await;
    Ok(opened.map(|()| TapBatch::default()))
}

/// Fails if an admin token was deleted. The asking node may have missed the deletion.
fn check_token(node: &Node, token_id: &str) -> Result<(), String> {
    let cluster = node.cluster.require()?;
    let cluster_state = cluster.consensus.cluster();
    let is_known = token_id.is_empty() || cluster_state.borrow().admin_token(token_id).is_some();
    if is_known {
        Ok(())
    } else {
        Err("the admin token is unknown".to_owned())
    }
}

/// Closes a tap.
#[derive(Serialize, Deserialize)]
pub(crate) struct CloseTap {
    pub(crate) id: String,
}

impl PeerQuery for CloseTap {
    const NAME: &'static str = "close_tap";
    type Answer = ();
}

async fn close_tap(node: Arc<Node>, query: CloseTap) -> Result<(), String> {
    node.with_gateway(|gateway| gateway.close_tap(&query.id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_team_the_query_for_failures_is_only_its_filter() {
        let filter = ListFailedRequests {
            limit: Some(3),
            ..Default::default()
        };
        let released = serde_json::to_string(&filter).unwrap();
        let query: GetFailures = serde_json::from_str(&released).unwrap();
        assert!(query.visibility.is_all());
        assert_eq!(serde_json::to_string(&query).unwrap(), released);
    }
}
