//! Reports the usage of rate limits.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use limits::{Key, KeyName, LimitName, PolicyId, Rule, Scope};
use model::{
    Config, Kind, Name, NodeId,
    api::{
        ConcurrencyReportItem, GetLimits, KeySelection, LimitReport, LimitReportItem, NodeCount,
    },
    usage::QuotaUsage,
};

use super::content;
use crate::{
    admin::server::{Answer, ApiError, Call, reply},
    cluster::{
        counters::{KeyFilter, NamedKeyUsage, resets::FindKeys},
        handle::ClusterHandle,
    },
    node::Node,
};

endpoints!(report);

/// The default number of keys or rows in a report.
pub(super) const DEFAULT_ROWS: usize = 20;

async fn report(node: Arc<Node>, call: Call<GetLimits>) -> Answer<LimitReport> {
    let GetLimits {
        limit,
        policy,
        consumer,
        consumers,
    } = &call.parameters;
    let rows_max = limit.unwrap_or(DEFAULT_ROWS);
    let selection = KeySelection {
        policy: policy.clone(),
        consumer: consumer.clone(),
        ..KeySelection::default()
    };
    let cluster = &*node.cluster()?;
    let view = &cluster.limits;
    let visibility = &call.caller.visibility;
    let consumers: Option<BTreeSet<String>> = consumers
        .as_ref()
        .map(|names| names.split(',').map(str::to_owned).collect());
    let filter = KeyFilter {
        visibility,
        selection: &selection,
        consumers: consumers.as_ref(),
    };
    let names = find_names(cluster, filter).await;
    let config = cluster.consensus.config().borrow().clone();
    // A key of an earlier owner of the team's prefix has a visible name, but another id.
    let own_ids = policy_ids(&config, visibility, &selection);
    let is_visible = |rule: Rule| visibility.is_all() || own_ids.contains(&rule.policy());
    let rate_limits = view.most_used(
        rows_max,
        |rule| rule.window().is_some() && is_visible(rule),
        filter,
        &names,
    );
    let concurrency_limits = view.most_used(
        rows_max,
        |rule| rule.is_in_flight() && is_visible(rule),
        filter,
        &names,
    );

    let mut items: Vec<_> = rate_limits
        .items
        .into_iter()
        .map(|used| to_limit_item(used, &config))
        .collect();
    let mut in_flight: Vec<_> = concurrency_limits
        .items
        .into_iter()
        .map(|used| to_concurrency_item(used, view.me()))
        .collect();
    if items.is_empty() && in_flight.is_empty() {
        check_names(cluster, visibility, &selection)?;
    }
    if !call.caller.role.may_see_values() {
        for item in &mut items {
            content::hide_in_counter(&mut item.by);
        }
        for item in &mut in_flight {
            content::hide_in_counter(&mut item.by);
        }
    }

    reply::json(&LimitReport {
        node_id: view.me(),
        nodes: view.limiter.nodes(),
        partitioned: view.limiter.is_isolated(),
        keys: rate_limits.keys,
        items,
        in_flight,
    })
}

/// Returns the ids under which the selected policies that a caller may see keep their counts.
pub(super) fn policy_ids(
    config: &Config,
    visibility: &model::Visibility,
    selection: &KeySelection,
) -> BTreeSet<PolicyId> {
    let names = config.policies.keys().filter(|name| {
        visibility.includes(name.as_str())
            && selection.policy.as_ref().is_none_or(|only| only == *name)
    });
    let ids = names.map(|name| PolicyId::from_name(&config.counts_name(name.as_str())));
    ids.flat_map(|id| [id, id.in_shadow()]).collect()
}

/// Fails if the policy or consumer of a selection does not exist. Call it only if no key matches,
/// because deleted objects can still have counts.
pub(super) fn check_names(
    cluster: &ClusterHandle,
    visibility: &model::Visibility,
    selection: &KeySelection,
) -> Result<(), ApiError> {
    let config = cluster.consensus.config().borrow().clone();
    let objects = [
        (Kind::Policy, &selection.policy),
        (Kind::Consumer, &selection.consumer),
    ];
    for (kind, name) in objects {
        if let Some(name) = name {
            ApiError::unless_visible(&config, visibility, kind, name)?;
        }
    }
    Ok(())
}

/// Asks all nodes for the names of the selected keys, because a node only knows the names of the
/// keys that it has counted itself. The keys of all owners would be too many.
async fn find_names(cluster: &ClusterHandle, filter: KeyFilter<'_>) -> HashMap<Key, KeyName> {
    if filter.selects_all() {
        return HashMap::new();
    }

    let query = FindKeys {
        selection: filter.selection.clone(),
        visibility: filter.visibility.clone(),
        consumers: filter.consumers.cloned(),
        of_quotas: false,
    };
    let answers = cluster.ask(&query).await.answers;
    answers
        .into_values()
        .flatten()
        .filter_map(to_named_key)
        .collect()
}

fn to_named_key(usage: QuotaUsage) -> Option<(Key, KeyName)> {
    let limit = LimitName {
        policy: usage.policy,
        limit: Some(usage.limit_name).filter(|name| !name.is_empty()),
    };
    let name = KeyName {
        limit: Arc::new(limit),
        by: usage.by.into(),
    };
    Some((Key::new(usage.key)?, name))
}

fn to_concurrency_item(used: NamedKeyUsage, me: NodeId) -> ConcurrencyReportItem {
    let NamedKeyUsage {
        usage,
        name,
        mut by_node,
    } = used;
    let here = by_node.remove(&me).unwrap_or_default();
    let elsewhere: u64 = by_node.values().sum();
    ConcurrencyReportItem {
        key: format!("{:016x}", usage.key),
        policy: name
            .as_ref()
            .and_then(|name| Name::new(&name.limit.policy).ok()),
        by: name.map(|name| name.by.into()).unwrap_or_default(),
        limit: usage.rule.limit(),
        each_node: usage.rule.scope() == Scope::Node,
        here: u32::try_from(here).unwrap_or(u32::MAX),
        elsewhere: u32::try_from(elsewhere).unwrap_or(u32::MAX),
        refused: usage.refused,
    }
}

fn to_limit_item(used: NamedKeyUsage, config: &Config) -> LimitReportItem {
    let NamedKeyUsage {
        usage,
        name,
        by_node,
    } = used;
    let limit = name.as_ref().map(|name| &name.limit);
    LimitReportItem {
        key: format!("{:016x}", usage.key),
        counts_tokens: limit.is_some_and(|limit| config.counts_tokens(&limit.policy)),
        counts_failures: usage.rule.counts_failures(),
        policy: limit.and_then(|limit| Name::new(&limit.policy).ok()),
        limit: limit.and_then(|limit| Name::new(limit.limit.as_ref()?).ok()),
        by: name.map(|name| name.by.into()).unwrap_or_default(),
        requests: usage.rule.limit(),
        per: usage.rule.window().unwrap_or_default(),
        each_node: usage.rule.scope() == Scope::Node,
        admitted: usage.used,
        remaining: usage.remaining(),
        debt_s: usage.debt.map(|debt| debt.as_secs() + 1),
        refused: usage.refused,
        nodes: by_node
            .into_iter()
            .map(|(node_id, admitted)| NodeCount { node_id, admitted })
            .collect(),
    }
}
