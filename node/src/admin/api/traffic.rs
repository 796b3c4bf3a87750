//! Cluster traffic reports: requests, errors and latency.
//!
//! Each node stores its own statistics. A report asks all nodes for one or more time ranges, and
//! adds up their answers. Nodes that don't answer are listed as `silent`.

mod admitted;
mod chart;
mod comparison;
mod names;
mod windows;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use base::clock::Timestamp;
use model::{
    Config, Kind, Name, NodeId, Revision, Visibility,
    api::{
        BusiestConsumer, FormerNode, GetTraffic, ListUnusedRoutes, Quantiles, TrafficPeriod,
        TrafficReport, TrafficRow, TrafficTotal, UnusedRoutes,
    },
};
use raft::Past;
use traffic::{Columns, Counts, Parts, Query, QueryTotal, Row, Sum, Tally};

use self::{
    admitted::admitted_requests,
    chart::series,
    comparison::compare,
    names::{check_label, check_names},
};
use super::{limits, search};
use crate::{
    admin::server::{Answer, ApiError, Call, reply},
    cluster::{handle::ClusterHandle, queries::Answers},
    node::Node,
    traffic::{MINUTE_S, Received, SummaryRange, add_up, ask_for, find_restores, summaries},
};

endpoints!(report, compare, series, unused, admitted_requests);

/// The default report period.
const DEFAULT_PERIOD_S: u64 = 5 * MINUTE_S;
/// The default period in which a route must have had no requests to count as unused.
const UNUSED_PERIOD_S: u64 = 90 * 86_400;
/// The index of the first range in the answer of a node. Most reports ask for only one.
const FIRST_RANGE: usize = 0;

/// Returns the length of a period in seconds, at least 1.
fn period_length_s(requested: Option<Duration>, default_s: u64) -> u64 {
    requested.map_or(default_s, |requested| requested.as_secs().max(1))
}

/// Returns the start and the end of a period, in seconds since the Unix epoch.
fn time_range_s(period: &TrafficPeriod, now_s: u64) -> Result<Range<u64>, ApiError> {
    // The end is exclusive, and the current second should count.
    let to_s = period.to_s.unwrap_or(now_s + 1);
    let from_s = period
        .from_s
        .unwrap_or_else(|| to_s.saturating_sub(period_length_s(period.since, DEFAULT_PERIOD_S)));
    if from_s >= to_s {
        return Err(ApiError::invalid("the time ends before it begins"));
    }
    Ok(from_s..to_s)
}

fn read_query(parameters: &GetTraffic, visibility: &Visibility) -> Result<Query, ApiError> {
    let by = parameters
        .by
        .as_deref()
        .unwrap_or("route")
        .parse::<traffic::By>()
        .map_err(|error| ApiError::invalid(format!("by: {error}")))?;
    let query = Query {
        route: parameters.route.clone(),
        consumer: parameters.consumer.clone(),
        upstream: parameters.upstream.clone(),
        top: parameters.limit.unwrap_or(limits::DEFAULT_ROWS),
        ..Query::new(by)
    };
    query
        .check()
        .map_err(|error| ApiError::invalid(error.to_string()))?;
    if query.parts().sampled && !visibility.is_all() {
        return Err(ApiError::denied(format!(
            "by: requests by {} are not counted for each route, so they are closed to teams: use \
             `gwctl tap`, or ask the platform",
            query.by
        )));
    }
    Ok(query)
}

async fn report(node: Arc<Node>, call: Call<GetTraffic>) -> Answer<TrafficReport> {
    let now_s = Timestamp::now().as_secs();
    let range_s = time_range_s(&call.parameters.period, now_s)?;
    let visibility = &call.caller.visibility;
    let query = read_query(&call.parameters, visibility)?;
    let cluster = &*node.cluster()?;
    let restores = find_restores(&node.traffic, range_s.clone()).await;
    let range = SummaryRange::new(range_s.clone(), query.parts())
        .within(visibility, cluster)
        .for_consumers(query.consumer.clone().map(|name| BTreeSet::from([name])));
    let Answers {
        mut answers,
        mut silent,
    } = ask_for(&node.traffic, cluster, range).await;
    let cluster_state = cluster.consensus.cluster().borrow().clone();
    select_node(cluster, call.parameters.node, &mut answers, &mut silent)?;

    let sum = sum_by_node(&answers);
    let config = cluster.consensus.config().borrow().clone();
    check_label(&query, &config, visibility)?;
    let label_of_route = |route: &str| {
        let route = config.routes.get(route)?;
        route
            .spec
            .labels
            .get(query.by.label()?)
            .map(|value| &**value)
    };
    let table = query
        .answer(&sum, label_of_route)
        .map_err(|error| ApiError::invalid(error.to_string()))?;

    let (members, former_members): (Vec<NodeId>, Vec<NodeId>) = answers
        .keys()
        .copied()
        .partition(|id| cluster_state.nodes.contains_key(id));
    let report = TrafficReport {
        from_s: earliest_recorded_s(&answers).unwrap_or(range_s.start),
        to_s: range_s.end.min(now_s),
        total: total(&query, sum.counts(), &config, visibility)?,
        by: query.by.to_string(),
        rows: table.rows.into_iter().map(to_traffic_row).collect(),
        more: table.more,
        nodes: members
            .into_iter()
            .filter(|id| !silent.contains(id))
            .collect(),
        left: former_members
            .into_iter()
            .filter(|id| answers[id].is_partial)
            .collect(),
        former: former_nodes(cluster, &answers),
        restores,
        silent,
    };
    reply::json(&report)
}

/// Returns the former members among `answers` whose names are known.
fn former_nodes(cluster: &ClusterHandle, answers: &BTreeMap<NodeId, Received>) -> Vec<FormerNode> {
    let cluster_state = cluster.consensus.cluster().borrow().clone();
    let former = answers.iter().filter(|(id, received)| {
        !cluster_state.nodes.contains_key(*id) && !received.name.is_empty()
    });
    former
        .map(|(id, received)| FormerNode {
            id: *id,
            name: received.name.clone(),
        })
        .collect()
}

/// Keeps only the answer of one node, if the request names one.
fn select_node(
    cluster: &ClusterHandle,
    selected: Option<NodeId>,
    answers: &mut BTreeMap<NodeId, Received>,
    silent: &mut Vec<NodeId>,
) -> Result<(), ApiError> {
    let Some(selected) = selected else {
        return Ok(());
    };
    let cluster_state = cluster.consensus.cluster().borrow().clone();
    if !cluster_state.nodes.contains_key(&selected) && !answers.contains_key(&selected) {
        return Err(ApiError::not_found(format!("there is no node {selected}")));
    }
    answers.retain(|id, _| *id == selected);
    silent.retain(|id| *id == selected);
    Ok(())
}

/// Adds up the first range of all nodes, for a [`Query`].
fn sum_by_node(answers: &BTreeMap<NodeId, Received>) -> Sum {
    let mut sum = Sum::default();
    for (id, summary) in summaries(answers, FIRST_RANGE) {
        sum.add(&id.to_string(), summary);
    }
    sum
}

/// Returns the earliest time for which any node has statistics in the first range.
fn earliest_recorded_s(answers: &BTreeMap<NodeId, Received>) -> Option<u64> {
    summaries(answers, FIRST_RANGE)
        .map(|(_, summary)| summary.from_s)
        .min()
}

/// Returns the commit time of a revision, if it is still in the history.
fn committed_at_s(past: &Past, revision: u64) -> Option<u64> {
    past.history
        .event_of(Revision(revision))
        .map(|event| event.at_ms / 1_000)
}

/// Converts quantiles from microseconds to milliseconds.
fn quantiles(quantiles: traffic::Quantiles) -> Quantiles {
    // Round to 0.01 ms, because the histograms are not more precise.
    let ms = |us: f64| (us / 10.0).round() / 100.0;
    Quantiles {
        p50: ms(quantiles.p50),
        p95: ms(quantiles.p95),
        p99: ms(quantiles.p99),
    }
}

/// Returns the sum of the requests that pass the filters. Refuses a filter whose name is not known.
fn total(
    query: &Query,
    counts: &Counts,
    config: &Config,
    visibility: &Visibility,
) -> Result<TrafficTotal, ApiError> {
    let QueryTotal { tally, durations } = query.total(counts);
    let Tally {
        requests,
        client_errors,
        errors,
        bytes,
        cost,
        ..
    } = tally;
    // Without any requests, a name in the filter may be mistyped.
    if requests == 0 {
        check_names(query, config, visibility)?;
    }
    Ok(TrafficTotal {
        requests,
        client_errors,
        errors,
        bytes,
        cost,
        ms: durations.map(quantiles),
    })
}

fn to_traffic_row(source: Row) -> TrafficRow {
    let common = TrafficRow {
        keys: source.keys,
        requests: source.requests,
        cost: source.cost,
        ..TrafficRow::default()
    };
    match source.columns {
        Columns::Route {
            client_errors,
            errors,
            bytes,
            durations,
            busiest,
        } => TrafficRow {
            client_errors: Some(client_errors),
            errors: Some(errors),
            bytes: Some(bytes),
            ms: durations.map(quantiles),
            busiest: busiest.map(|busiest| BusiestConsumer {
                consumer: busiest.consumer,
                requests: busiest.requests,
            }),
            ..common
        },
        Columns::Consumer {
            client_errors,
            errors,
            refused,
            bytes,
            average,
            last_at,
            ..
        } => TrafficRow {
            refused: Some(refused),
            client_errors: Some(client_errors),
            errors: Some(errors),
            bytes: Some(bytes),
            average_ms: Some(average.as_micros() as f64 / 1e3),
            last_s: Some(last_at.as_secs()),
            ..common
        },
        Columns::Part {
            client_errors,
            errors,
            times,
            ..
        } => TrafficRow {
            client_errors: Some(client_errors),
            errors: Some(errors),
            ms: times.map(quantiles),
            ..common
        },
        Columns::Count => common,
    }
}

/// Returns the traffic of each route or consumer in a period, and the nodes that did not answer.
/// With `consumers`, the traffic of other consumers may be missing.
pub(super) async fn traffic_by_object(
    node: &Node,
    visibility: &Visibility,
    kind: Kind,
    period: &TrafficPeriod,
    consumers: Option<&[Name]>,
) -> Result<(search::Traffic, Vec<NodeId>), ApiError> {
    let by = match kind {
        Kind::Route => traffic::By::Route,
        Kind::Consumer => traffic::By::Consumer,
        _ => {
            return Err(ApiError::invalid(
                "traffic: only routes and consumers have traffic",
            ));
        }
    };
    let query = Query {
        top: usize::MAX,
        ..Query::new(by)
    };
    let now_s = Timestamp::now().as_secs();
    let cluster = &*node.cluster()?;
    let consumers = consumers.map(|names| names.iter().map(Name::to_string).collect());
    let range = SummaryRange::new(time_range_s(period, now_s)?, query.parts())
        .within(visibility, cluster)
        .for_consumers(consumers);
    let Answers { answers, silent } = ask_for(&node.traffic, cluster, range).await;

    let sum = sum_by_node(&answers);
    // These queries don't group by label, so they need no lookup of labels.
    let rows = |query: &Query| {
        query
            .answer(&sum, |_| None)
            .into_iter()
            .flat_map(|table| table.rows)
            .map(to_traffic_row)
    };
    let mut by_name: search::Traffic = rows(&query)
        .filter_map(|row| Some((row.keys.first()?.clone(), row)))
        .collect();
    if kind == Kind::Route {
        // The time of the last request is only recorded per route and consumer pair.
        let pairs = Query {
            by: traffic::By::RouteConsumer,
            ..query
        };
        for pair in rows(&pairs) {
            if let Some(route) = pair.keys.first().and_then(|route| by_name.get_mut(route)) {
                route.last_s = route.last_s.max(pair.last_s);
            }
        }
    }
    Ok((by_name, silent))
}

async fn unused(node: Arc<Node>, call: Call<ListUnusedRoutes>) -> Answer<UnusedRoutes> {
    let now_s = Timestamp::now().as_secs();
    let from_s = now_s.saturating_sub(period_length_s(call.parameters.since, UNUSED_PERIOD_S));
    let cluster = &*node.cluster()?;
    let visibility = &call.caller.visibility;
    let range = SummaryRange::new(from_s..now_s + 1, Parts::ROUTES)
        .within(visibility, cluster)
        .with_overlapping_days();
    let Answers { answers, silent } = ask_for(&node.traffic, cluster, range).await;

    let counts = add_up(&answers, FIRST_RANGE);
    let recorded_since_s = earliest_recorded_s(&answers).unwrap_or(now_s).min(now_s);
    let config = cluster.consensus.config().borrow().clone();
    let routes = config
        .visible_names(visibility, Kind::Route)
        .filter(|name| counts.route(name.as_str()).is_none())
        .collect();
    reply::json(&UnusedRoutes {
        from_s: recorded_since_s.max(from_s),
        routes,
        silent,
    })
}
