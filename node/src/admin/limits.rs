//! Reports the usage of rate limits.

use std::{sync::Arc, time::Duration};

use gateway::KeyName;
use http::StatusCode;
use limits::{GaugeUsage, Scope};
use model::api::{ConcurrencyReportItem, LimitReport, LimitReportItem, NodeCount};

use crate::{
    admin::{
        Answer, Call, content,
        reply::{self, Refusal},
    },
    cluster::counters::Used,
    node::Node,
};

/// The default number of keys in an answer.
const TOP: usize = 20;
/// The most keys in an answer.
const TOP_MAX: usize = 1_000;

/// `GET /v1/limits?limit=20&policy=NAME`
pub(super) async fn used(node: Arc<Node>, call: Call) -> Answer {
    let top = top(&call)?;
    let member = node.member.read().await;
    let view = &member.as_ref().ok_or_else(Refusal::not_in_cluster)?.limits;
    let (used, keys) = view.most_used(top, call.query("policy"));
    let (nodes, cut_off) = view.reached();
    let mut items: Vec<_> = used.into_iter().map(shown).collect();
    let in_flight = view.in_flight(top, call.query("policy"));
    let mut in_flight: Vec<_> = in_flight.into_iter().map(shown_in_flight).collect();
    if !call.caller.role.may_see_values() {
        items.iter_mut().for_each(|item| content::hide_in_counter(&mut item.by));
        in_flight.iter_mut().for_each(|item| content::hide_in_counter(&mut item.by));
    }
    reply::json(StatusCode::OK, &LimitReport { node_id: view.me(), nodes, cut_off, keys, items, in_flight })
}

/// Reads the number of requested keys.
pub(super) fn top(call: &Call) -> Result<usize, Refusal> {
    match call.query("limit").map(str::parse::<usize>) {
        None => Ok(TOP),
        Some(Ok(top @ 1..=TOP_MAX)) => Ok(top),
        Some(_) => Err(Refusal::invalid("limit must be a number from 1 to 1,000")),
    }
}

fn shown_in_flight((usage, name): (GaugeUsage, Option<KeyName>)) -> ConcurrencyReportItem {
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

fn shown(used: Used) -> LimitReportItem {
    let Used { usage, name, by_node } = used;
    let (policy, limit, by) =
        name.map_or((None, None, String::new()), |name| (Some(name.policy), name.limit, name.by));
    LimitReportItem {
        key: format!("{:016x}", usage.key),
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
