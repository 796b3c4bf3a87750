//! Reports the usage of quotas.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use ::limits::{Key, Limiter, Timestamp};
use model::{
    Config, NodeId, Scope, Usage,
    api::{GetQuotas, KeySelection, NodeCount, QuotaReport, QuotaReportItem},
    usage::{QuotaUsage, period_key},
};

use super::{content, limits};
use crate::{
    admin::server::{Answer, Call, reply},
    node::Node,
};

endpoints!(report);

async fn report(node: Arc<Node>, call: Call<GetQuotas>) -> Answer<QuotaReport> {
    let GetQuotas {
        limit,
        policy,
        consumer,
    } = &call.parameters;
    let rows_max = limit.unwrap_or(limits::DEFAULT_ROWS);
    let selection = KeySelection {
        policy: policy.clone(),
        consumer: consumer.clone(),
        ..KeySelection::default()
    };
    let member = &*node.member()?;
    let committed = member.consensus.usage().borrow().clone();
    let now_s = Timestamp::now().as_secs();
    let config = member.consensus.config().borrow().clone();

    let mut items = Vec::new();
    for period in latest_periods(&committed, &call.caller.scope, &selection, now_s) {
        let live = live_total(&member.limits.limiter, period.usage, now_s);
        items.push(to_quota_item(&period, live, now_s, &config));
    }
    items.sort_by(most_used_first);

    let keys = items.len();
    if keys == 0 {
        limits::check_names(member, &call.caller.scope, &selection)?;
    }
    items.truncate(rows_max);
    if !call.caller.role.may_see_values() {
        for item in &mut items {
            content::hide_in_counter(&mut item.by);
        }
    }
    reply::json(&QuotaReport { keys, items })
}

/// Orders current periods before ended ones, and then by the used fraction of the quota.
fn most_used_first(left: &QuotaReportItem, right: &QuotaReportItem) -> Ordering {
    let fraction = |item: &QuotaReportItem| item.used as f64 / item.requests.max(1) as f64;
    left.over
        .cmp(&right.over)
        .then(fraction(right).total_cmp(&fraction(left)))
        .then_with(|| left.key.cmp(&right.key))
}

/// Returns the total in this node's limiter, which is seconds ahead of the committed usage.
/// Returns `None` if the period has ended, or if the two disagree about a reset.
fn live_total(limiter: &Limiter, committed: &QuotaUsage, now_s: u64) -> Option<u64> {
    let live = limiter.usage(Key::new(committed.key)?, Timestamp::now())?;
    let is_current = live.resets == committed.resets && committed.ends_at_s > now_s;
    is_current.then_some(live.used)
}

/// The latest period of a counter.
struct LatestPeriod<'u> {
    usage: &'u QuotaUsage,
    /// The total of the period before it.
    previous_total: Option<u64>,
}

/// Returns the latest period of each selected counter that has begun. A team gets only the counters
/// of its own policies, because a shared policy also counts the requests of other owners.
fn latest_periods<'u>(
    usage: &'u Usage,
    scope: &Scope,
    selection: &KeySelection,
    now_s: u64,
) -> Vec<LatestPeriod<'u>> {
    let mut by_counter = HashMap::<u64, Vec<&QuotaUsage>>::new();
    for used in usage.iter() {
        if used.is_quota()
            && used.begins_at().as_secs() <= now_s
            && scope.includes(&used.policy)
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
        let previous = periods.iter().find(|used| used.is_followed_by(latest));
        Some(LatestPeriod {
            usage: latest,
            previous_total: previous.map(|used| used.total()),
        })
    });
    latest.collect()
}

fn to_quota_item(
    period: &LatestPeriod<'_>,
    live_total: Option<u64>,
    now_s: u64,
    config: &Config,
) -> QuotaReportItem {
    let used = period.usage;
    let mut nodes = BTreeMap::<NodeId, u64>::new();
    for (process, count) in &used.counts {
        *nodes.entry(process.node).or_default() += count.used;
    }

    let replicated = used.total();
    QuotaReportItem {
        key: format!("{:016x}", used.key),
        policy: used.policy.clone(),
        limit: used.limit_name.clone(),
        by: used.by.clone(),
        requests: used.limit,
        counts_tokens: config.counts_tokens(&used.policy),
        used: live_total.unwrap_or(replicated),
        replicated,
        ends_at_s: used.ends_at_s,
        over: used.ends_at_s <= now_s,
        previous: period.previous_total,
        nodes: nodes
            .into_iter()
            .map(|(node_id, admitted)| NodeCount { node_id, admitted })
            .collect(),
    }
}
