//! Reports the usage of quotas.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use ::limits::{Key, Timestamp};
use model::{
    Config, NodeId, Usage,
    api::{GetQuotas, KeySelection, NodeCount, QuotaReport, QuotaReportItem},
    usage::{QuotaUsage, period_key},
};

use super::{content, limits};
use crate::{
    admin::server::{Answer, Call, reply},
    node::Node,
};

endpoints!(used);

async fn used(node: Arc<Node>, call: Call<GetQuotas>) -> Answer<QuotaReport> {
    let GetQuotas {
        limit,
        policy,
        consumer,
    } = &call.parameters;
    let top = limit.unwrap_or(limits::TOP);
    let selection = KeySelection {
        policy: policy.clone(),
        consumer: consumer.clone(),
        ..KeySelection::default()
    };
    let member = &*node.member()?;
    let agreed = member.consensus.usage().borrow().clone();
    let now_s = Timestamp::now().as_secs();
    let config = member.consensus.config().borrow().clone();
    let items = latest_periods(&agreed, &selection, now_s)
        .into_iter()
        .map(|(used, previous)| {
            // The limiter also has the counts and refunds of the last seconds, but only of current
            // periods.
            let known = Key::new(used.key)
                .and_then(|key| member.limits.limiter.usage(key, Timestamp::now()));
            let known = known.filter(|known| known.resets == used.resets && used.ends_at_s > now_s);
            to_quota_item(
                used,
                known.map(|known| known.used),
                previous,
                now_s,
                &config,
            )
        });
    let mut items: Vec<QuotaReportItem> = items.collect();
    let part = |item: &QuotaReportItem| item.used as f64 / item.requests.max(1) as f64;
    items.sort_by(|one, other| {
        let by_use = one
            .over
            .cmp(&other.over)
            .then(part(other).total_cmp(&part(one)));
        by_use.then_with(|| one.key.cmp(&other.key))
    });

    let keys = items.len();
    if keys == 0 {
        limits::check_names(member, &selection)?;
    }
    items.truncate(top);
    if !call.caller.role.may_see_values() {
        items
            .iter_mut()
            .for_each(|item| content::hide_in_counter(&mut item.by));
    }
    reply::json(&QuotaReport { keys, items })
}

/// Returns the latest period of each selected counter that has begun, and the total of the period
/// before it.
fn latest_periods<'u>(
    usage: &'u Usage,
    selection: &KeySelection,
    now_s: u64,
) -> Vec<(&'u QuotaUsage, Option<u64>)> {
    let mut by_counter = HashMap::<u64, Vec<&QuotaUsage>>::new();
    for used in usage.iter() {
        if used.is_quota()
            && used.begins_at().as_secs() <= now_s
            && selection.matches(&used.policy, &used.by)
        {
            by_counter
                .entry(period_key(used.key, used.period))
                .or_default()
                .push(used);
        }
    }

    let latest = by_counter.into_values().filter_map(|periods| {
        let latest = *periods.iter().max_by_key(|used| used.period)?;
        Some((
            latest,
            periods
                .iter()
                .find(|used| used.is_followed_by(latest))
                .map(|used| used.total()),
        ))
    });
    latest.collect()
}

fn to_quota_item(
    used: &QuotaUsage,
    known: Option<u64>,
    previous: Option<u64>,
    now_s: u64,
    config: &Config,
) -> QuotaReportItem {
    let mut nodes = BTreeMap::<NodeId, u64>::new();
    for (start, count) in &used.counts {
        *nodes.entry(start.node).or_default() += count.used;
    }

    let replicated = used.total();
    QuotaReportItem {
        key: format!("{:016x}", used.key),
        policy: used.policy.clone(),
        limit: used.limit_name.clone(),
        by: used.by.clone(),
        requests: used.limit,
        counts_tokens: config.counts_tokens(&used.policy),
        used: known.unwrap_or(replicated),
        replicated,
        ends_at_s: used.ends_at_s,
        over: used.ends_at_s <= now_s,
        previous,
        nodes: nodes
            .into_iter()
            .map(|(node_id, admitted)| NodeCount { node_id, admitted })
            .collect(),
    }
}
