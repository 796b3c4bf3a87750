//! Cluster traffic reports: requests, errors and latency.

mod admitted;
mod names;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use base::clock::Timestamp;
use model::{
    Config, Kind, Name, NodeId, Revision,
    api::{
        BusiestConsumer, CompareTraffic, ComparedRoute, ComparedSide, FormerNode, GetTraffic,
        GetTrafficSeries, ListUnusedRoutes, Quantiles, TrafficComparison, TrafficPeriod,
        TrafficPoint, TrafficReport, TrafficRow, TrafficSeries, TrafficTotal, UnusedRoutes, Worse,
    },
};
use raft::Past;
use traffic::{Columns, Counts, Harm, Parts, Query, QueryTotal, Row, Sum, Symptom, Tally};

use self::{
    admitted::admitted_requests,
    names::{check_label, check_names},
};
use super::{history, limits, search};
use crate::{
    admin::server::{Answer, Call, Refusal, reply},
    blame::Change,
    cluster::{member::Member, questions::Answers},
    node::Node,
    traffic::{
        HOUR_S, MINUTE_S, Received, STEP_S, Span, StepFilter, Steps, TrafficQuestion, add_up, ask,
        ask_for, installed_at, summaries,
    },
};

endpoints!(report, compare, series, unused, admitted_requests);

/// The default report period.
const DEFAULT_PERIOD_S: u64 = 5 * MINUTE_S;
/// A comparison needs this much time before and after the revision.
const COMPARISON_WINDOW_S: u64 = 10 * MINUTE_S;
/// A node that installs a revision this long after its commit was offline or is new.
const INSTALL_DELAY_MAX_S: u64 = 2 * MINUTE_S;

/// Returns the length of a period in seconds, at least 1.
fn seconds(last: Option<Duration>, default_s: u64) -> u64 {
    last.map_or(default_s, |last| last.as_secs().max(1))
}

/// Returns the start and the end of a period, in seconds since the Unix epoch.
fn times(period: &TrafficPeriod, now_s: u64) -> Result<Range<u64>, Refusal> {
    let to_s = period.to_s.unwrap_or(now_s + 1);
    let from_s = period
        .from_s
        .unwrap_or_else(|| to_s.saturating_sub(seconds(period.since, DEFAULT_PERIOD_S)));
    if from_s >= to_s {
        return Err(Refusal::invalid("the time ends before it begins"));
    }
    Ok(from_s..to_s)
}

fn query(parameters: &GetTraffic) -> Result<Query, Refusal> {
    let by = parameters
        .by
        .as_deref()
        .unwrap_or("route")
        .parse::<traffic::By>()
        .map_err(|error| Refusal::invalid(format!("by: {error}")))?;
    let query = Query {
        route: parameters.route.clone(),
        consumer: parameters.consumer.clone(),
        upstream: parameters.upstream.clone(),
        top: parameters.limit.unwrap_or(limits::TOP),
        ..Query::new(by)
    };
    query
        .check()
        .map_err(|error| Refusal::invalid(error.to_string()))?;
    Ok(query)
}

async fn report(node: Arc<Node>, call: Call<GetTraffic>) -> Answer<TrafficReport> {
    let now_s = Timestamp::now().as_secs();
    let times_s = times(&call.parameters.period, now_s)?;
    let query = query(&call.parameters)?;
    let member = &*node.member()?;
    let span = Span::new(times_s.clone(), query.parts());
    let Answers {
        mut answers,
        mut silent,
    } = ask_for(&node.traffic, member, span).await;
    let cluster = member.consensus.cluster().borrow().clone();
    select_node(member, call.parameters.node, &mut answers, &mut silent)?;

    let sum = sum_by_node(&answers);
    let config = member.consensus.config().borrow().clone();
    check_label(&query, &config)?;
    let label = |route: &str| {
        let route = config.routes.get(route)?;
        route
            .spec
            .labels
            .get(query.by.label()?)
            .map(|value| &**value)
    };
    let table = query
        .answer(&sum, label)
        .map_err(|error| Refusal::invalid(error.to_string()))?;
    let (members, former): (Vec<NodeId>, Vec<NodeId>) = answers
        .keys()
        .copied()
        .partition(|id| cluster.nodes.contains_key(id));
    let report = TrafficReport {
        from_s: first_s(&answers).unwrap_or(times_s.start),
        to_s: times_s.end.min(now_s),
        total: total(&query, sum.counts(), &config)?,
        by: query.by.to_string(),
        rows: table.rows.into_iter().map(row).collect(),
        more: table.more,
        nodes: members
            .into_iter()
            .filter(|id| !silent.contains(id))
            .collect(),
        left: former
            .into_iter()
            .filter(|id| answers[id].is_partial)
            .collect(),
        former: former_nodes(member, &answers),
        silent,
    };
    reply::json(&report)
}

/// Returns the former members among `answers` whose names are known.
fn former_nodes(member: &Member, answers: &BTreeMap<NodeId, Received>) -> Vec<FormerNode> {
    let cluster = member.consensus.cluster().borrow().clone();
    let former = answers
        .iter()
        .filter(|(id, received)| !cluster.nodes.contains_key(*id) && !received.name.is_empty());
    former
        .map(|(id, received)| FormerNode {
            id: *id,
            name: received.name.clone(),
        })
        .collect()
}

/// Keeps only the answer of one node, if the request names one.
fn select_node(
    member: &Member,
    only: Option<NodeId>,
    answers: &mut BTreeMap<NodeId, Received>,
    silent: &mut Vec<NodeId>,
) -> Result<(), Refusal> {
    let Some(only) = only else { return Ok(()) };
    let cluster = member.consensus.cluster().borrow().clone();
    if !cluster.nodes.contains_key(&only) && !answers.contains_key(&only) {
        return Err(Refusal::not_found(format!("there is no node {only}")));
    }
    answers.retain(|id, _| *id == only);
    silent.retain(|id| *id == only);
    Ok(())
}

/// Adds up the first span of all nodes, for a [`Query`].
fn sum_by_node(answers: &BTreeMap<NodeId, Received>) -> Sum {
    let mut sum = Sum::default();
    for (id, summary) in summaries(answers, 0) {
        sum.add(&id.to_string(), summary);
    }
    sum
}

/// Returns the earliest time in the first span of which a node has statistics.
fn first_s(answers: &BTreeMap<NodeId, Received>) -> Option<u64> {
    summaries(answers, 0)
        .map(|(_, summary)| summary.from_s)
        .min()
}

/// Returns the commit time of a revision, if it is still in the history.
fn committed_at_s(past: &Past, revision: u64) -> Option<u64> {
    past.history
        .event_of(Revision(revision))
        .map(|event| event.at_ms / 1_000)
}

/// False if this installation was only a node catching up with an old revision.
fn is_timely_install(past: &Past, revision: u64, installed_s: u64) -> bool {
    committed_at_s(past, revision)
        .is_none_or(|committed_s| installed_s <= committed_s + INSTALL_DELAY_MAX_S)
}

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
fn total(query: &Query, counts: &Counts, config: &Config) -> Result<TrafficTotal, Refusal> {
    let QueryTotal { tally, durations } = query.total(counts);
    let Tally {
        requests,
        client_errors,
        errors,
        bytes,
        cost,
        ..
    } = tally;
    if requests == 0 {
        check_names(query, config)?;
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

fn row(source: Row) -> TrafficRow {
    let row = TrafficRow {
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
            ..row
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
            ..row
        },
        Columns::Part {
            client_errors,
            errors,
            times,
        } => TrafficRow {
            client_errors: Some(client_errors),
            errors: Some(errors),
            ms: times.map(quantiles),
            ..row
        },
        Columns::Count => row,
    }
}

/// The traffic of each route or consumer in a period, and the nodes that did not answer.
pub(super) async fn traffic_by_object(
    node: &Node,
    kind: Kind,
    period: &TrafficPeriod,
) -> Result<(search::Traffic, Vec<NodeId>), Refusal> {
    let by = match kind {
        Kind::Route => traffic::By::Route,
        Kind::Consumer => traffic::By::Consumer,
        _ => {
            return Err(Refusal::invalid(
                "traffic: only routes and consumers have traffic",
            ));
        }
    };
    let query = Query {
        top: usize::MAX,
        ..Query::new(by)
    };
    let now_s = Timestamp::now().as_secs();
    let member = &*node.member()?;
    let span = Span::new(times(period, now_s)?, query.parts());
    let Answers { answers, silent } = ask_for(&node.traffic, member, span).await;

    let sum = sum_by_node(&answers);
    let rows = |query: &Query| {
        query
            .answer(&sum, |_| None)
            .into_iter()
            .flat_map(|table| table.rows)
            .map(row)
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

async fn compare(node: Arc<Node>, call: Call<CompareTraffic>) -> Answer<TrafficComparison> {
    let Revision(revision) = call.parameters.revision;
    let member = &*node.member()?;
    let past = member.consensus.past();
    let newest = past.config.revision;
    if Revision(revision) > newest {
        return Err(Refusal::not_found(format!(
            "there is no revision {revision}: the config is at {newest}"
        )));
    }

    let (installed_s, silent) = match committed_at_s(&past, revision) {
        Some(committed_s) => (committed_s, Vec::new()),
        None => ask_install_time(&node, member, revision).await?,
    };

    // Skip the minute of the change, because it has traffic from both revisions.
    let minute_s = installed_s / MINUTE_S * MINUTE_S;
    let before_s = minute_s.saturating_sub(COMPARISON_WINDOW_S)..minute_s;
    let after_s = minute_s + MINUTE_S..minute_s + MINUTE_S + COMPARISON_WINDOW_S;
    let parts = Parts {
        consumers: true,
        ..Parts::ROUTES
    };
    let sums = vec![
        Span::new(before_s, parts),
        Span::new(after_s.clone(), parts),
    ];
    let question = TrafficQuestion { sums, steps: None };
    let Answers { answers, silent } = ask(&node.traffic, member, question, &silent).await;
    let before = add_up(&answers, 0);
    let after = add_up(&answers, 1);

    // The cluster may be younger than the first side, and the second side may not have ended.
    let before_start_s = first_s(&answers).unwrap_or(minute_s);
    let before_length = Duration::from_secs(minute_s.saturating_sub(before_start_s));
    let after_end = Timestamp::from_secs(after_s.end).min(Timestamp::now());
    let after_length = after_end.since(Timestamp::from_secs(after_s.start));

    let mut harms = traffic::compare_stored((&before, before_length), (&after, after_length));
    if let Some(change) = Change::new(&past, Revision(revision))
        && change.can_revert
    {
        harms.retain(|route, harm| {
            (after.route(route).is_some() || change.moves_requests())
                && change.can_cause(&past.config, &node.catalog, route, harm)
        });
    }

    let names: BTreeSet<&str> = before.routes().chain(after.routes()).collect();
    let mut routes: Vec<ComparedRoute> = names
        .into_iter()
        .map(|route| compare_route(route, &before, &after, harms.get(route)))
        .collect();
    // Routes that got worse come first, and then the busiest ones.
    routes.sort_by_key(|route| {
        let requests = route.before.requests.saturating_add(route.after.requests);
        (route.worse.is_none(), Reverse(requests))
    });

    let comparison = TrafficComparison {
        revision: Revision(revision),
        installed_s,
        routes,
        silent,
    };
    reply::json(&comparison)
}

/// Asks all nodes when a revision was installed. Returns the time in seconds since the Unix epoch,
/// and the nodes that did not answer.
async fn ask_install_time(
    node: &Node,
    member: &Member,
    revision: u64,
) -> Result<(u64, Vec<NodeId>), Refusal> {
    let (installs, silent) = installed_at(&node.traffic, member, Timestamp::now().as_secs()).await;
    if let Some(installed_s) = installs.get(&revision) {
        return Ok((*installed_s, silent));
    }

    let hint = match installs.keys().next() {
        Some(first) => format!(": the traffic is known for the revisions from {first} on"),
        None => String::new(),
    };
    Err(Refusal::not_found(format!(
        "no node knows when revision {revision} was installed{hint}"
    )))
}

fn summarize_side(route: &str, counts: &Counts) -> ComparedSide {
    let stats = counts.route(route);
    let tally = stats.map(|stats| stats.tally).unwrap_or_default();
    let p99_us = stats.and_then(|stats| stats.durations.percentile(99));
    ComparedSide {
        requests: tally.requests,
        client_errors: tally.client_errors,
        errors: tally.errors,
        p99_ms: p99_us.map(|us| us / 1e3),
    }
}

fn compare_route(
    route: &str,
    before: &Counts,
    after: &Counts,
    harm: Option<&Harm>,
) -> ComparedRoute {
    let before = summarize_side(route, before);
    let after = summarize_side(route, after);
    let worse = harm.map(|harm| {
        let from = harm.usual;
        let to = harm.share;
        match harm.symptom {
            Symptom::Errors => Worse::Errors { from, to },
            Symptom::ClientErrors => Worse::ClientErrors { from, to },
            Symptom::Redirects => Worse::Redirects { from, to },
            Symptom::Slow => Worse::Slower {
                from_ms: before.p99_ms.unwrap_or_default(),
                to_ms: after.p99_ms.unwrap_or_default(),
            },
        }
    });
    ComparedRoute {
        route: route.to_owned(),
        before,
        after,
        worse,
    }
}

/// Returns the length of a chart's steps. A chart has at most about 400 steps, and none is shorter
/// than the summaries that nodes still have of that time.
fn step_length_s(times_s: &Range<u64>, now_s: u64) -> u64 {
    const DAY_S: u64 = 24 * HOUR_S;

    let by_length_s = match times_s.end - times_s.start {
        length_s if length_s <= 5 * MINUTE_S => STEP_S,
        length_s if length_s <= 6 * HOUR_S + MINUTE_S => MINUTE_S,
        length_s if length_s <= 14 * DAY_S + MINUTE_S => HOUR_S,
        _ => DAY_S,
    };
    let by_age_s = match now_s.saturating_sub(times_s.start) {
        age_s if age_s <= 5 * MINUTE_S => STEP_S,
        age_s if age_s <= 7 * DAY_S => MINUTE_S,
        age_s if age_s <= 60 * DAY_S => HOUR_S,
        _ => DAY_S,
    };
    by_length_s.max(by_age_s)
}

async fn series(node: Arc<Node>, call: Call<GetTrafficSeries>) -> Answer<TrafficSeries> {
    let now_s = Timestamp::now().as_secs();
    let times_s = times(&call.parameters.period, now_s)?;
    let length_s = step_length_s(&times_s, now_s);
    let filter = read_step_filter(&call.parameters)?;
    let only_route = match filter {
        Some(_) => None,
        None => call.parameters.route.as_deref(),
    };

    let member = &*node.member()?;
    let sums = vec![Span::new(times_s.clone(), Parts::default())];
    let steps = Some(Steps {
        times_s: times_s.clone(),
        length_s,
        routes: only_route.into_iter().map(str::to_owned).collect(),
        filter,
    });
    let Answers {
        mut answers,
        mut silent,
    } = ask(&node.traffic, member, TrafficQuestion { sums, steps }, &[]).await;
    select_node(member, call.parameters.node, &mut answers, &mut silent)?;

    let mut steps = BTreeMap::<u64, Counts>::new();
    for step in answers.values().flat_map(|received| &received.steps) {
        steps.entry(step.from_s).or_default().add(step);
    }

    let points = steps
        .iter()
        .filter_map(|(from_s, counts)| to_point(*from_s, counts, only_route))
        .collect();

    let past = member.consensus.past();
    let objects = selected_object(&call.parameters)
        .map(|(kind, name)| history::find_related(&node, &past.config, kind, &name));
    let mut installs = add_up(&answers, 0).totals().installs.clone();
    installs.retain(|revision, at_s| {
        is_timely_install(&past, *revision, *at_s)
            && history::is_listed(&past, Revision(*revision), objects.as_deref())
    });

    // Trim the empty start, or a new cluster's data would be squeezed against the chart's edge.
    let first_s = steps.keys().next().map_or(0, |first_s| {
        (*first_s).min(now_s.saturating_sub(DEFAULT_PERIOD_S))
    });
    let series = TrafficSeries {
        from_s: times_s.start.max(first_s),
        to_s: times_s.end.min(now_s),
        step_s: length_s,
        points,
        installs: installs
            .into_iter()
            .map(|(revision, at_s)| (Revision(revision), at_s))
            .collect(),
        silent,
    };
    reply::json(&series)
}

/// Returns the filter of a chart. A route alone needs none, because reading it directly is faster.
fn read_step_filter(parameters: &GetTrafficSeries) -> Result<Option<StepFilter>, Refusal> {
    if parameters.consumer.is_none() && parameters.upstream.is_none() {
        return Ok(None);
    }

    let filter = StepFilter {
        route: parameters.route.clone(),
        consumer: parameters.consumer.clone(),
        upstream: parameters.upstream.clone(),
    };
    filter
        .query()
        .check()
        .map_err(|error| Refusal::invalid(error.to_string()))?;
    Ok(Some(filter))
}

/// Returns the object whose changes a chart marks.
fn selected_object(parameters: &GetTrafficSeries) -> Option<(Kind, Name)> {
    let filters = [
        (Kind::Route, &parameters.route),
        (Kind::Consumer, &parameters.consumer),
        (Kind::Upstream, &parameters.upstream),
    ];
    filters.into_iter().find_map(|(kind, name)| {
        let name = Name::new(name.as_deref()?).ok()?;
        Some((kind, name))
    })
}

/// Returns the point for one step. Returns `None` if `route` had no requests in the step.
fn to_point(from_s: u64, counts: &Counts, route: Option<&str>) -> Option<TrafficPoint> {
    let stats = match route {
        Some(route) => counts.route(route)?,
        None => &counts.totals().stats,
    };
    Some(TrafficPoint {
        from_s,
        requests: stats.tally.requests,
        client_errors: stats.tally.client_errors,
        errors: stats.tally.errors,
        ms: traffic::Quantiles::from_durations(&stats.durations).map(quantiles),
    })
}

async fn unused(node: Arc<Node>, call: Call<ListUnusedRoutes>) -> Answer<UnusedRoutes> {
    const DEFAULT_PERIOD_S: u64 = 90 * 86_400;

    let now_s = Timestamp::now().as_secs();
    let from_s = now_s.saturating_sub(seconds(call.parameters.since, DEFAULT_PERIOD_S));
    let member = &*node.member()?;
    let span = Span::new(from_s..now_s + 1, Parts::ROUTES).with_overlapping_days();
    let Answers { answers, silent } = ask_for(&node.traffic, member, span).await;

    let counts = add_up(&answers, 0);
    let first_s = first_s(&answers).unwrap_or(now_s).min(now_s);
    let config = member.consensus.config().borrow().clone();
    let is_unused = |name: &&Name| counts.route(name.as_str()).is_none();
    let routes = config.routes.keys().filter(is_unused).cloned().collect();
    reply::json(&UnusedRoutes {
        from_s: first_s.max(from_s),
        routes,
        silent,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chart_of_the_past_has_the_steps_that_nodes_still_store() {
        let now_s = 100 * 86_400;
        let lengths_s = [299, 3_600, 8 * 86_400, 61 * 86_400]
            .map(|age_s| step_length_s(&(now_s - age_s..now_s - age_s + 240), now_s));
        assert_eq!(lengths_s, [10, 60, 3_600, 86_400]);
    }
}
