//! Builds the rows of an answer.

use std::collections::BTreeMap;

use ahash::HashMap;

use super::{Busiest, By, Columns, Quantiles, Query, Row};
use crate::{
    Counts, Frequent, Histogram, NONE, OTHERS, RequestStats, TARGET_ERROR, Tally, Totals,
    names::{NONE_ID, OTHERS_ID, Table},
    stats::{Caller, Mergeable},
};

impl Quantiles {
    /// The quantiles of these durations. `None` if there are none.
    #[must_use]
    pub fn from_durations(durations: &Histogram) -> Option<Self> {
        Some(Self {
            p50: durations.percentile(50)?,
            p95: durations.percentile(95)?,
            p99: durations.percentile(99)?,
        })
    }
}

fn target_row(name: &str, requests: u64, errors: u64, response_times: &Histogram) -> Row {
    let columns = Columns::Target { errors, response_times: Quantiles::from_durations(response_times) };
    Row { keys: vec![name.to_owned()], requests, columns }
}

pub(super) fn targets(counts: &Counts) -> Vec<Row> {
    let used = counts.targets.iter().filter(|(_, target)| target.requests > 0);
    used.map(|(name, target)| target_row(name, target.requests, target.errors, &target.response_times))
        .collect()
}

pub(super) fn nodes(nodes: &Table<Totals>) -> Vec<Row> {
    let used = nodes.iter().filter(|(_, totals)| totals.stats.tally.requests > 0);
    used.map(|(name, totals)| {
        let tally = &totals.stats.tally;
        target_row(name, tally.requests, tally.errors, &totals.response_times)
    })
    .collect()
}

/// Returns a row for each name, and one for all other requests.
pub(super) fn frequent(frequent: &Frequent) -> Vec<Row> {
    let (mut rows, others) = frequent.top(usize::MAX);
    rows.extend((others > 0).then_some((OTHERS, others)));
    count_rows(rows.into_iter(), str::to_owned)
}

/// Returns a row for each key, with the name that `name` returns.
fn count_rows<K>(counts: impl Iterator<Item = (K, u64)>, name: impl Fn(K) -> String) -> Vec<Row> {
    counts.map(|(key, requests)| Row { keys: vec![name(key)], requests, columns: Columns::Count }).collect()
}

impl Query {
    /// Returns the group of a route. `None` if the query excludes the route.
    fn group<'a>(&self, route: &'a str, label: impl Fn(&str) -> Option<&'a str>) -> Option<&'a str> {
        if self.route.as_ref().is_some_and(|only| only != route) {
            return None;
        }
        Some(match &self.by {
            By::Label(_) | By::LabelConsumer(_) => label(route).unwrap_or(NONE),
            _ => route,
        })
    }

    pub(super) fn routes<'a>(&self, counts: &'a Counts, label: impl Fn(&str) -> Option<&'a str>) -> Vec<Row> {
        let mut groups = BTreeMap::<&str, RequestStats>::new();
        for (route, stats) in counts.routes.iter().filter(|(_, stats)| stats.tally.requests > 0) {
            if let Some(group) = self.group(route, &label) {
                groups.entry(group).or_default().merge(stats);
            }
        }
        let mut callers = HashMap::<(&str, u32), u64>::default();
        for ((route, consumer), caller) in &counts.callers {
            // The first ids are "none" and "others".
            if *consumer > OTHERS_ID
                && let Some(group) = self.group(counts.routes.names.name(*route), &label)
            {
                let sum = callers.entry((group, *consumer)).or_default();
                *sum = sum.saturating_add(caller.tally.requests);
            }
        }
        let mut busiest = HashMap::<&str, (u64, &str)>::default();
        for ((group, consumer), requests) in callers {
            let caller = (requests, counts.consumers.name(consumer));
            busiest.entry(group).and_modify(|first| *first = caller.max(*first)).or_insert(caller);
        }
        let rows = groups.into_iter().map(|(group, RequestStats { tally, durations, .. })| Row {
            keys: vec![group.to_owned()],
            requests: tally.requests,
            columns: Columns::Route {
                client_errors: tally.client_errors,
                errors: tally.errors,
                bytes: tally.bytes,
                durations: Quantiles::from_durations(&durations),
                busiest: busiest.get(group).map(|(requests, consumer)| Busiest {
                    consumer: (*consumer).to_owned(),
                    requests: *requests,
                }),
            },
        });
        rows.collect()
    }

    pub(super) fn consumers<'a>(
        &self,
        counts: &'a Counts,
        label: impl Fn(&str) -> Option<&'a str>,
    ) -> Vec<Row> {
        let mut groups = HashMap::<(&str, &str), Caller>::default();
        for ((route, consumer), caller) in &counts.callers {
            let consumer = counts.consumers.name(*consumer);
            if self.consumer.as_ref().is_some_and(|only| only != consumer) {
                continue;
            }
            let Some(group) = self.group(counts.routes.names.name(*route), &label) else { continue };
            let key = match &self.by {
                By::Consumer => ("", consumer),
                By::Route | By::Label(_) => (group, ""),
                _ => (group, consumer),
            };
            groups.entry(key).or_default().merge(caller);
        }
        let rows = groups.into_iter().map(|((group, consumer), Caller { tally, last_s })| Row {
            keys: [group, consumer].into_iter().filter(|key| !key.is_empty()).map(str::to_owned).collect(),
            requests: tally.requests,
            columns: Columns::Consumer {
                client_errors: tally.client_errors,
                errors: tally.errors,
                bytes: tally.bytes,
                average_us: tally.duration_us.checked_div(tally.requests).unwrap_or_default(),
                last_s,
            },
        });
        rows.collect()
    }

    /// The statistics of the route in the filter, or of all requests.
    fn stats<'a>(&self, counts: &'a Counts) -> Option<&'a RequestStats> {
        match &self.route {
            Some(route) => counts.route(route),
            None => Some(&counts.totals.stats),
        }
    }

    /// Returns the sum of all requests that pass the filters. Quantiles are not known for a consumer.
    #[must_use]
    pub fn total(&self, counts: &Counts) -> (Tally, Option<Quantiles>) {
        let Some(only) = &self.consumer else {
            let total = |stats: &RequestStats| (stats.tally, Quantiles::from_durations(&stats.durations));
            return self.stats(counts).map(total).unwrap_or_default();
        };
        let mut tally = Tally::default();
        for ((route, consumer), caller) in &counts.callers {
            let route = counts.routes.names.name(*route);
            if counts.consumers.name(*consumer) == only.as_str() && self.group(route, |_| None).is_some() {
                tally.merge(&caller.tally);
            }
        }
        (tally, None)
    }

    pub(super) fn statuses(&self, counts: &Counts) -> Vec<Row> {
        let name = |status| match status {
            OTHERS_ID => OTHERS.to_owned(),
            status => status.to_string(),
        };
        self.stats(counts).map(|stats| count_rows(stats.statuses.iter(), name)).unwrap_or_default()
    }

    pub(super) fn codes(&self, counts: &Counts) -> Vec<Row> {
        let name = |code| match code {
            NONE_ID => TARGET_ERROR.to_owned(),
            code => counts.codes.name(code).to_owned(),
        };
        self.stats(counts).map(|stats| count_rows(stats.codes.iter(), name)).unwrap_or_default()
    }
}
