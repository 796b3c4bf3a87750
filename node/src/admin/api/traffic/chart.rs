//! The time series for traffic charts.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use base::clock::Timestamp;
use model::{
    Kind, Name, Revision,
    api::{GetTrafficSeries, TrafficPoint, TrafficSeries},
};
use raft::Past;
use traffic::{Counts, Parts};

use super::{DEFAULT_PERIOD_S, FIRST_RANGE, committed_at_s, quantiles, select_node, time_range_s};
use crate::{
    admin::{
        api::history,
        server::{Answer, ApiError, Call, reply},
    },
    cluster::queries::Answers,
    node::Node,
    traffic::{
        HOUR_S, MINUTE_S, STEP_S, StepFilter, Steps, SummaryRange, TrafficQuery, add_up, ask,
    },
};

/// A node that installs a revision this long after its commit was offline or is new.
const INSTALL_DELAY_MAX_S: u64 = 2 * MINUTE_S;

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

pub(super) async fn series(node: Arc<Node>, call: Call<GetTrafficSeries>) -> Answer<TrafficSeries> {
    let now_s = Timestamp::now().as_secs();
    let times_s = time_range_s(&call.parameters.period, now_s)?;
    let length_s = step_length_s(&times_s, now_s);
    let filter = read_step_filter(&call.parameters)?;
    let only_route = match filter {
        Some(_) => None,
        None => call.parameters.route.as_deref(),
    };

    let cluster = &*node.cluster()?;
    let visibility = &call.caller.visibility;
    // Only the installed revisions are read from this sum, so it needs no visibility.
    let sums = vec![SummaryRange::new(times_s.clone(), Parts::default())];
    let visible_from_s = cluster
        .consensus
        .cluster()
        .borrow()
        .visible_from_s(visibility);
    let steps = Some(Steps {
        times_s: times_s.clone(),
        length_s,
        routes: only_route.into_iter().map(str::to_owned).collect(),
        filter,
        visibility: visibility.clone(),
        visible_from_s,
    });
    let Answers {
        mut answers,
        mut silent,
    } = ask(&node.traffic, cluster, TrafficQuery { sums, steps }, &[]).await;
    select_node(cluster, call.parameters.node, &mut answers, &mut silent)?;

    let mut counts_by_start = BTreeMap::<u64, Counts>::new();
    for step in answers.values().flat_map(|received| &received.steps) {
        counts_by_start.entry(step.from_s).or_default().add(step);
    }

    let points = counts_by_start
        .iter()
        .filter_map(|(from_s, counts)| to_point(*from_s, counts, only_route))
        .collect();

    // The chart marks the installation of each revision that concerns the selected object.
    let past = cluster.consensus.past();
    let objects = selected_object(&call.parameters)
        .map(|(kind, name)| history::find_related(&node, &past.config, kind, &name));
    let mut installs = add_up(&answers, FIRST_RANGE).totals().installs.clone();
    installs.retain(|revision, at_s| {
        is_timely_install(&past, *revision, *at_s)
            && history::is_visible(&past, visibility, Revision(*revision))
            && history::is_listed(&past, Revision(*revision), objects.as_deref())
    });

    // Trim the empty start, or a new cluster's data would be squeezed against the chart's edge.
    let first_s = counts_by_start.keys().next().map_or(0, |first_s| {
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
fn read_step_filter(parameters: &GetTrafficSeries) -> Result<Option<StepFilter>, ApiError> {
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
        .map_err(|error| ApiError::invalid(error.to_string()))?;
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

/// False if this installation was only a node catching up with an old revision.
fn is_timely_install(past: &Past, revision: u64, installed_s: u64) -> bool {
    committed_at_s(past, revision)
        .is_none_or(|committed_s| installed_s <= committed_s + INSTALL_DELAY_MAX_S)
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
