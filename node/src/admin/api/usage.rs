//! Reports the usage of quotas.

use std::{collections::BTreeMap, sync::Arc};

use base::clock;
use model::{
    NodeId,
    api::{GetQuotas, NodeCount, QuotaReport, QuotaReportItem},
    usage::QuotaUsage,
};

use super::{content, limits};
use crate::{
    admin::server::{Answer, Call, reply},
    node::Node,
};

endpoints!(used);

async fn used(node: Arc<Node>, call: Call<GetQuotas>) -> Answer<QuotaReport> {
    let top = call.parameters.limit.unwrap_or(limits::TOP);
    let member = &*node.member().await?;
    let agreed = member.consensus.usage().borrow().clone();
    let here = member.limits.period_usage();
    let (policy, now_s) = (call.parameters.policy.as_ref(), clock::unix_s());
    let items =
        agreed.iter().filter(|used| policy.is_none_or(|policy| used.policy == policy.as_str())).map(|used| {
            let known = here.get(&used.key).filter(|(period, _)| *period == used.period);
            to_quota_item(used, known.map_or(0, |(_, sum)| *sum), now_s)
        });
    let mut items: Vec<QuotaReportItem> = items.collect();
    let part = |item: &QuotaReportItem| item.used as f64 / item.requests.max(1) as f64;
    items.sort_by(|one, other| {
        let by_use = one.over.cmp(&other.over).then(part(other).total_cmp(&part(one)));
        by_use.then_with(|| one.key.cmp(&other.key))
    });
    let keys = items.len();
    items.truncate(top);
    if !call.caller.role.may_see_values() {
        items.iter_mut().for_each(|item| content::hide_in_counter(&mut item.by));
    }
    reply::json(&QuotaReport { keys, items })
}

fn to_quota_item(used: &QuotaUsage, known: u64, now_s: u64) -> QuotaReportItem {
    let mut nodes = BTreeMap::<NodeId, u64>::new();
    for (start, count) in &used.counts {
        *nodes.entry(start.node).or_default() += count;
    }
    let replicated = used.total();
    QuotaReportItem {
        key: format!("{:016x}", used.key),
        policy: used.policy.clone(),
        limit: used.limit_name.clone(),
        by: used.by.clone(),
        requests: used.limit,
        used: replicated.max(known),
        replicated,
        ends_at_s: used.ends_at_s,
        over: used.ends_at_s <= now_s,
        nodes: nodes.into_iter().map(|(node_id, admitted)| NodeCount { node_id, admitted }).collect(),
    }
}
