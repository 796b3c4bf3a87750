//! Reports the usage of rate limits.

use std::{collections::HashMap, num::NonZeroU64, sync::Arc, time::Duration};

use gateway::KeyName;
use limits::{GaugeUsage, Scope};
use model::{
    Config, Kind, Name,
    api::{ConcurrencyReportItem, GetLimits, KeySelection, LimitReport, LimitReportItem, NodeCount},
    usage::QuotaUsage,
};

use super::content;
use crate::{
    admin::server::{Answer, Call, Refusal, reply},
    cluster::{
        counters::{NamedKeyUsage, resets::FindKeys},
        member::Member,
    },
    node::Node,
};

endpoints!(used);

/// The default number of keys or rows in a report.
pub(super) const TOP: usize = 20;

async fn used(node: Arc<Node>, call: Call<GetLimits>) -> Answer<LimitReport> {
    let GetLimits { limit, policy, consumer } = &call.parameters;
    let top = limit.unwrap_or(TOP);
    let selection =
        KeySelection { policy: policy.clone(), consumer: consumer.clone(), ..KeySelection::default() };
    let member = &*node.member()?;
    let view = &member.limits;
    let (used, keys) = view.most_used(top, &selection, &find_names(member, &selection).await);
    let (nodes, partitioned) = view.reached();
    let config = member.consensus.config().borrow().clone();
    let mut items: Vec<_> = used.into_iter().map(|used| to_limit_item(used, &config)).collect();
    let in_flight = view.in_flight(top, &selection);
    let mut in_flight: Vec<_> = in_flight.into_iter().map(to_concurrency_item).collect();
    if items.is_empty() && in_flight.is_empty() {
        check_names(member, &selection)?;
    }
    if !call.caller.role.may_see_values() {
        items.iter_mut().for_each(|item| content::hide_in_counter(&mut item.by));
        in_flight.iter_mut().for_each(|item| content::hide_in_counter(&mut item.by));
    }
    reply::json(&LimitReport { node_id: view.me(), nodes, partitioned, keys, items, in_flight })
}

/// Fails if the policy or consumer of a selection does not exist. Call it only if no key matches,
/// because deleted objects can still have counts.
pub(super) fn check_names(member: &Member, selection: &KeySelection) -> Result<(), Refusal> {
    let config = member.consensus.config().borrow().clone();
    for (kind, name) in [(Kind::Policy, &selection.policy), (Kind::Consumer, &selection.consumer)] {
        if let Some(name) = name
            && config.get(kind, name).is_none()
        {
            return Err(Refusal::unknown_object(&config, kind, name));
        }
    }
    Ok(())
}

/// Asks all nodes for the names of the selected keys, because a node only knows the names of the
/// keys that it has counted itself. Without a selection, that would be too many.
async fn find_names(member: &Member, selection: &KeySelection) -> HashMap<NonZeroU64, KeyName> {
    if *selection == KeySelection::default() {
        return HashMap::new();
    }
    let found = member.ask(&FindKeys { selection: selection.clone(), of_quotas: false }).await.answers;
    let name = |used: QuotaUsage| {
        let (key, policy) = (NonZeroU64::new(used.key)?, Name::new(&used.policy).ok()?);
        Some((
            key,
            KeyName { key, policy, limit: Name::new(&used.limit_name).ok(), by: used.by, quota: None },
        ))
    };
    found.into_values().flatten().filter_map(name).collect()
}

fn to_concurrency_item((usage, name): (GaugeUsage, Option<KeyName>)) -> ConcurrencyReportItem {
    let (policy, by) = name.map_or((None, String::new()), |name| (Some(name.policy), name.by));
    ConcurrencyReportItem {
        key: format!("{:016x}", usage.key),
        policy,
        by,
        limit: usage.limit.limit(),
        each_node: usage.limit.scope() == Scope::Node,
        here: usage.in_flight,
        elsewhere: usage.others,
        refused: usage.refused,
    }
}

fn to_limit_item(used: NamedKeyUsage, config: &Config) -> LimitReportItem {
    let NamedKeyUsage { usage, name, by_node } = used;
    let (policy, limit, by) =
        name.map_or((None, None, String::new()), |name| (Some(name.policy), name.limit, name.by));
    LimitReportItem {
        key: format!("{:016x}", usage.key),
        counts_tokens: policy.as_ref().is_some_and(|policy| config.counts_tokens(policy.as_str())),
        policy,
        limit,
        by,
        requests: usage.rule.limit(),
        per: Duration::from_millis(usage.rule.window_ms().into()),
        each_node: usage.rule.scope() == Scope::Node,
        admitted: usage.admitted_by_cluster(),
        remaining: usage.remaining,
        refused: usage.refused,
        nodes: by_node.into_iter().map(|(node_id, admitted)| NodeCount { node_id, admitted }).collect(),
    }
}
