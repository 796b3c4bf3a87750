//! Resets the usage of quotas and rate limits on all nodes.
//!
//! A reset raises a number in the Raft log, for quotas and long windows alike. Every count in
//! gossip, reports and files carries this number, but requests never read it. A node clears its
//! counts when the number changes, and ignores counts with another number.
//!
//! Why not subtract a credit: it would miss the requests that an isolated node reports later.

use std::{collections::BTreeMap, sync::Arc};

use base::clock::Timestamp;
use model::{
    Code, NodeId,
    api::{KeySelection, ResetKey, ResetLimits, ResetQuotas, ResetResult},
    cluster::ClusterChange,
    usage::QuotaUsage,
};
use policy::cluster::ANSWER_TIMEOUT;

use super::{
    limits,
    write::{self, WriteOptions},
};
use crate::{
    admin::server::{Answer, ApiError, Call, Context, reply},
    cluster::{counters::resets::FindKeys, handle::ClusterHandle},
    node::{
        Node,
        wait::{self, Goal},
    },
};

endpoints!(reset_quotas, reset_limits);

/// The maximum number of keys in one log entry.
const KEYS_MAX: usize = 1_000;

/// The type of the limits that are reset.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LimitType {
    Quota,
    RateLimit,
}

impl LimitType {
    /// The error message for a selection without keys.
    fn no_match_message(self) -> &'static str {
        match self {
            Self::Quota => {
                "no quota with usage in its current period matches: `gwctl usage` shows the keys"
            }
            Self::RateLimit => {
                "no rate limit with a debt or a window of at least 10s matches: `gwctl limits` shows \
                 the keys"
            }
        }
    }
}

async fn reset_quotas(node: Arc<Node>, call: Call<ResetQuotas>) -> Answer<ResetResult> {
    reply::json(&reset(&node, &call, &call.body, LimitType::Quota).await?)
}

async fn reset_limits(node: Arc<Node>, call: Call<ResetLimits>) -> Answer<ResetResult> {
    reply::json(&reset(&node, &call, &call.body, LimitType::RateLimit).await?)
}

async fn reset(
    node: &Node,
    call: &Context,
    selection: &KeySelection,
    limit_type: LimitType,
) -> Result<ResetResult, ApiError> {
    let is_whole_policy = selection.all && selection.policy.is_some();
    if selection.consumer.is_none() && selection.by.is_none() && !is_whole_policy {
        return Err(ApiError::invalid(
            "a reset needs consumer, by, or all with policy; nothing was reset",
        ));
    }

    let options = WriteOptions::read(call)?;
    let cluster = &*node.cluster()?;
    // A reset increments the key's reset counter. Starting from a stale value would have no effect.
    write::catch_up(cluster, call, options.timeout()).await?;

    let keys = find_keys(cluster, selection, limit_type).await;
    let Some(last) = keys.last() else {
        limits::check_names(cluster, &call.caller.visibility, selection)?;
        return Err(ApiError::not_found(limit_type.no_match_message()));
    };
    commit_resets(cluster, call, &options, &keys).await?;
    let lagging = wait_for_reset(cluster, last).await;

    let items = keys.iter().take(limits::DEFAULT_ROWS).map(|key| ResetKey {
        policy: key.policy.clone(),
        limit: key.limit_name.clone(),
        by: key.by.clone(),
    });
    Ok(ResetResult {
        keys: keys.len(),
        items: items.collect(),
        lagging,
    })
}

/// Commits the resets in batches, and checks that the cluster has stored all of them.
async fn commit_resets(
    cluster: &ClusterHandle,
    call: &Context,
    options: &WriteOptions,
    keys: &[QuotaUsage],
) -> Result<(), ApiError> {
    let author = &call.caller.label;
    for keys in keys.chunks(KEYS_MAX) {
        let count = keys.len();
        let change = ClusterChange::ResetUsage {
            keys: keys.to_vec(),
        };
        let outcome = cluster
            .consensus
            .act(change, author, options.action(), None, options.timeout())
            .await;
        tracing::info!(
            target: "audit",
            author,
            token_id = call.caller.token_id,
            count,
            ?outcome,
            "reset usage"
        );
        outcome?;
    }

    cluster.consensus.read_barrier(options.timeout()).await?;
    let committed = cluster.consensus.usage().borrow().clone();
    if keys.iter().any(|key| committed.get(key.key).is_none()) {
        let detail = "not all keys were reset, because the cluster remembers too many resets: try \
                      again in two days";
        return Err(ApiError::from_code(Code::Exhausted, detail));
    }
    Ok(())
}

/// Waits briefly until all members have applied the last reset. Returns the members that have not.
async fn wait_for_reset(cluster: &ClusterHandle, last: &QuotaUsage) -> Vec<NodeId> {
    let goal = Goal::Reset {
        key: last.key,
        resets: last.resets,
    };
    let mut lagging = wait::briefly(cluster, goal, ANSWER_TIMEOUT).await;

    // Stopped members have not applied the reset either.
    let cluster_state = cluster.consensus.cluster().borrow().clone();
    for &id in cluster_state.nodes.keys() {
        if cluster_state.is_stopped(id) && id != cluster.identity.node_id {
            lagging.push(id);
        }
    }
    lagging.sort_unstable();
    lagging.dedup();
    lagging
}

/// Returns the selected keys in the order of their names, each with its next number of resets.
async fn find_keys(
    cluster: &ClusterHandle,
    selection: &KeySelection,
    limit_type: LimitType,
) -> Vec<QuotaUsage> {
    let query = FindKeys {
        selection: selection.clone(),
        visibility: model::Visibility::ALL,
        consumers: None,
        of_quotas: limit_type == LimitType::Quota,
    };
    let answers = cluster.ask(&query).await.answers;
    let committed = cluster.consensus.usage().borrow().clone();

    // Quotas are also in the replicated state, even if no running node has counted them.
    let mut by_key = BTreeMap::new();
    if limit_type == LimitType::Quota {
        let now_s = Timestamp::now().as_secs();
        let current = committed
            .iter()
            .filter(|usage| usage.is_quota() && usage.ends_at_s > now_s);
        for usage in current {
            if selection.matches(&usage.policy, &usage.by) {
                by_key.insert(usage.key, QuotaUsage::clone(usage));
            }
        }
    }
    for usage in answers.into_values().flatten() {
        by_key.insert(usage.key, usage);
    }
    // Only the store knows which keys are the bills of a former team.
    by_key.retain(|key, _| !committed.get(*key).is_some_and(|stored| stored.is_former()));

    let mut keys: Vec<QuotaUsage> = by_key.into_values().collect();
    for usage in &mut keys {
        let resets = committed.get(usage.key).map_or(0, |stored| stored.resets);
        usage.resets = resets.saturating_add(1);
        usage.counts.clear();
    }
    keys.sort_by_cached_key(|key| (key.policy.clone(), key.limit_name.clone(), key.by.clone()));
    keys
}
