//! The admitted requests of each consumer, for billing.
//!
//! Each request is admitted, refused or failed, and the response that the client gets decides. If a
//! response hook replaces it with a 5xx, the request has failed, although a quota does not refund
//! it. A stale response from the cache is admitted, and so is a translated gRPC error or SOAP
//! fault. A request without any response is abandoned.
//!
//! Bills come from the statistics, because quotas keep only two periods, and not every route has
//! one.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use base::clock::Timestamp;
use model::{
    Config, Consumer, Kind, Name, Visibility,
    api::{AdmittedReport, ConsumerRequests, GetAdmittedRequests, LostNode},
};
use serde_json::json;
use traffic::{
    Bill, BillCounts, BillQuery, BillRow, By, GROUP_SEPARATOR, NONE, OTHERS, Query, UNKNOWN,
};

use super::{
    super::objects::View, FIRST_RANGE, check_names, earliest_recorded_s, former_nodes, time_range_s,
};
use crate::{
    admin::server::{Answer, ApiError, Call, reply},
    cluster::queries::Answers,
    node::{Node, crashes},
    traffic::{SummaryRange, ask_for, find_restores, summaries},
};

pub(super) async fn admitted_requests(
    node: Arc<Node>,
    call: Call<GetAdmittedRequests>,
) -> Answer<AdmittedReport> {
    let now_s = Timestamp::now().as_secs();
    let times_s = time_range_s(&call.parameters.period, now_s)?;
    let query = read_query(&call.parameters)?;
    let cluster = &*node.cluster()?;
    let visibility = &call.caller.visibility;
    let restores = find_restores(&node.traffic, times_s.clone()).await;
    let range = SummaryRange::for_bill(times_s.clone(), query.clone()).within(visibility, cluster);
    // Both may wait for a node that does not respond.
    let (Answers { answers, silent }, crashes) = tokio::join!(
        ask_for(&node.traffic, cluster, range),
        crashes::find(cluster, times_s.clone())
    );

    // Nodes of version 0.4.0 know only the visibility, so the query is applied again.
    let mut bill = Bill::default();
    for (_, summary) in summaries(&answers, FIRST_RANGE) {
        bill.add(summary, &query, |_| true);
    }
    let (unassigned, rows): (Vec<_>, Vec<_>) = bill
        .rows()
        .into_iter()
        .partition(|row| row.consumer == OTHERS);

    let config = cluster.consensus.config().borrow().clone();
    if rows.is_empty() {
        let filter = Query {
            consumer: query.consumer.clone(),
            ..Query::new(By::Consumer)
        };
        check_names(&filter, &config, visibility)?;
    }

    let view = View::new(&node, &call.caller, &config);
    let shown = show_rows(&rows, &query, &config, visibility);
    let past = cluster.consensus.past();
    let deleted = LazyCell::new(|| past.deleted_consumers(visibility));
    let find_labels = |name: &str| {
        if !visibility.includes(name) {
            return None;
        }
        if let Some(entry) = config.consumers.get(name) {
            return Some(labels(&entry.spec, view));
        }
        let last: Consumer = serde_json::from_slice(&deleted.get(name)?.doc).ok()?;
        Some(labels(&last, view))
    };
    let items = shown.rows().into_iter().map(|row| ConsumerRequests {
        consumer: row.consumer.to_owned(),
        labels: find_labels(row.consumer).unwrap_or_default(),
        group: query.is_by_group.then(|| row.groups.to_owned()),
        route: query.is_by_route.then(|| row.route.to_owned()),
        admitted: row.counts.admitted,
        refused: row.counts.refused,
        failed: row.counts.failed,
        abandoned: row.counts.abandoned,
    });

    let partial = answers
        .iter()
        .filter(|(id, received)| received.is_partial && !silent.contains(id));
    let lost = partial.clone().filter_map(|(id, received)| {
        Some(LostNode {
            node_id: *id,
            from_s: received.gap_from_s?,
        })
    });
    let lost = lost.collect();
    let left = partial.map(|(id, _)| *id).collect();
    let report = AdmittedReport {
        from_s: earliest_recorded_s(&answers),
        to_s: times_s.end.min(now_s),
        items: items.collect(),
        unassigned: unassigned
            .iter()
            .map(|row| row.counts.admitted)
            .fold(0, u64::saturating_add),
        incomplete: bill.is_incomplete,
        silent,
        left,
        lost,
        former: former_nodes(cluster, &answers),
        crashes,
        restores,
    };
    reply::json(&report)
}

fn read_query(parameters: &GetAdmittedRequests) -> Result<BillQuery, ApiError> {
    let mut query = BillQuery {
        consumer: parameters.consumer.clone(),
        ..BillQuery::default()
    };
    for word in parameters.by.iter().flat_map(|by| by.split(',')) {
        match word {
            "group" => query.is_by_group = true,
            "route" => query.is_by_route = true,
            _ => return Err(ApiError::invalid("by: use group, route or 'group,route'")),
        }
    }
    Ok(query)
}

/// Returns the rows as the caller sees them, and an empty row for each consumer without requests.
fn show_rows(
    rows: &[BillRow<'_>],
    query: &BillQuery,
    config: &Config,
    visibility: &Visibility,
) -> Bill {
    let mut shown = Bill::default();
    for row in rows {
        let groups = row.groups.split(GROUP_SEPARATOR);
        shown.add_row(&BillRow {
            groups: &show_groups(row.consumer, groups, visibility),
            ..*row
        });
    }

    let with_requests: HashSet<&str> = rows.iter().map(|row| row.consumer).collect();
    let mut add_if_idle = |name: &str, consumer: &Consumer| {
        if visibility.includes(name) && !with_requests.contains(name) {
            let groups = consumer.groups.iter().map(Name::as_str);
            shown.add_row(&BillRow {
                consumer: name,
                groups: &show_groups(name, groups, visibility),
                route: NONE,
                counts: BillCounts::default(),
            });
        }
    };
    match query.consumer.as_deref() {
        Some(name) => {
            if let Some(entry) = config.consumers.get(name) {
                add_if_idle(name, &entry.spec);
            }
        }
        None => {
            for (name, entry) in &config.consumers {
                add_if_idle(name.as_str(), &entry.spec);
            }
        }
    }
    shown
}

/// Joins the groups of a consumer in alphabetical order, so that a combination has one row. Of
/// another owner's consumer, a team sees only its own groups.
fn show_groups<'g>(
    consumer: &str,
    groups: impl Iterator<Item = &'g str>,
    visibility: &Visibility,
) -> String {
    let sees_all = visibility.includes(consumer);
    let mut shown: Vec<&str> = groups
        .filter(|group| sees_all || *group == UNKNOWN || visibility.includes(group))
        .collect();
    if shown.is_empty() {
        return NONE.to_owned();
    }
    shown.sort_unstable();
    shown.dedup();
    shown.join(&GROUP_SEPARATOR.to_string())
}

/// Returns the labels of a consumer as the caller may see them in the config.
fn labels(consumer: &Consumer, view: View<'_>) -> BTreeMap<String, String> {
    if consumer.labels.is_empty() {
        return BTreeMap::new();
    }
    let mut spec = json!({"labels": consumer.labels});
    view.hide_credentials(Kind::Consumer, &mut spec);
    serde_json::from_value(spec["labels"].take()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_sorted_and_a_team_sees_none_of_another_owner() {
        let team = Visibility::new(Name::new("pay").ok());
        for (consumer, groups, visibility, expected) in [
            ("acme", "paid+eu", &Visibility::ALL, "eu+paid"),
            ("pay.acme", "pay.gold+pay.eu", &team, "pay.eu+pay.gold"),
            ("acme", "paid+web.gold", &team, NONE),
            ("acme", UNKNOWN, &team, UNKNOWN),
        ] {
            let groups = groups.split(GROUP_SEPARATOR);
            assert_eq!(show_groups(consumer, groups, visibility), expected);
        }
    }
}
