//! Resets the usage of quotas and rate limits on all nodes (docs/adr/0015).

use std::{collections::BTreeMap, sync::Arc};

use base::clock::Timestamp;
use model::{
    Code,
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
    admin::server::{Answer, Call, Context, Refusal, reply},
    cluster::{counters::resets::FindKeys, member::Member},
    node::{
        Node,
        wait::{self, Goal},
    },
};

endpoints!(reset_quotas, reset_limits);

/// The maximum number of keys in one log entry.
const KEYS_MAX: usize = 1_000;

async fn reset_quotas(node: Arc<Node>, call: Call<ResetQuotas>) -> Answer<ResetResult> {
    reply::json(&reset(&node, &call, &call.body, true).await?)
}

async fn reset_limits(node: Arc<Node>, call: Call<ResetLimits>) -> Answer<ResetResult> {
    reply::json(&reset(&node, &call, &call.body, false).await?)
}

async fn reset(
    node: &Node,
    call: &Context,
    selection: &KeySelection,
    of_quotas: bool,
) -> Result<ResetResult, Refusal> {
    let is_whole_policy = selection.all && selection.policy.is_some();
    if selection.consumer.is_none() && selection.by.is_none() && !is_whole_policy {
        return Err(Refusal::invalid(
            "a reset needs consumer, by, or all with policy; nothing was reset",
        ));
    }

    let options = WriteOptions::read(call)?;
    let member = &*node.member()?;
    // The number of resets must be the newest, or the reset would have no effect.
    write::catch_up(member, call, options.timeout()).await?;

    let keys = find_keys(member, selection, of_quotas).await;
    let Some(last) = keys.last() else {
        limits::check_names(member, selection)?;
        return Err(Refusal::not_found(match of_quotas {
            true => {
                "no quota with usage in its current period matches: `gwctl usage` shows the keys"
            }
            false => {
                "no rate limit with a window of at least 10s matches: `gwctl limits` shows the keys"
            }
        }));
    };

    let author = &call.caller.label;
    for keys in keys.chunks(KEYS_MAX) {
        let count = keys.len();
        let change = ClusterChange::ResetUsage {
            keys: keys.to_vec(),
        };
        let outcome = member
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

    member.consensus.read_barrier(options.timeout()).await?;
    let committed = member.consensus.usage().borrow().clone();
    if keys.iter().any(|key| committed.get(key.key).is_none()) {
        let detail = "not all keys were reset, because the cluster remembers too many resets: try \
                      again in two days";
        return Err(Refusal::from_code(Code::Exhausted, detail));
    }

    let goal = Goal::Reset {
        key: last.key,
        resets: last.resets,
    };
    let mut lagging = wait::briefly(member, goal, ANSWER_TIMEOUT).await;
    let cluster = member.consensus.cluster().borrow().clone();
    lagging.extend(
        cluster
            .nodes
            .keys()
            .filter(|id| cluster.is_stopped(**id) && **id != member.identity.node_id),
    );
    lagging.sort_unstable();
    lagging.dedup();

    let items = keys.iter().take(limits::TOP).map(|key| ResetKey {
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

/// Returns the selected keys in the order of their names, each with its next number of resets.
async fn find_keys(member: &Member, selection: &KeySelection, of_quotas: bool) -> Vec<QuotaUsage> {
    let found = member
        .ask(&FindKeys {
            selection: selection.clone(),
            of_quotas,
        })
        .await
        .answers;
    let (committed, now_s) = (
        member.consensus.usage().borrow().clone(),
        Timestamp::now().as_secs(),
    );
    let stored = committed.iter().filter(|used| {
        of_quotas
            && used.is_quota()
            && used.ends_at_s > now_s
            && selection.matches(&used.policy, &used.by)
    });
    let all = stored
        .map(|used| QuotaUsage::clone(used))
        .chain(found.into_values().flatten());
    let unique: BTreeMap<u64, QuotaUsage> = all.map(|used| (used.key, used)).collect();
    let next = unique.into_values().map(|used| {
        let resets = committed
            .get(used.key)
            .map_or(0, |known| known.resets)
            .saturating_add(1);
        QuotaUsage {
            resets,
            counts: BTreeMap::new(),
            ..used
        }
    });
    let mut keys: Vec<QuotaUsage> = next.collect();
    keys.sort_by_cached_key(|key| (key.policy.clone(), key.limit_name.clone(), key.by.clone()));
    keys
}
