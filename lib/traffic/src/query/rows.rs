//! Builds the rows of the result of a [`Query`], with one function for each dimension.
//!
//! A *group* is a route, or all routes with the same value of the label that the query groups by.
//! The `label` parameters return that value for a route. A *caller* is a consumer on one route.

use std::collections::BTreeMap;

use ahash::HashMap;
use base::clock::Timestamp;

use super::{Busiest, By, Columns, Quantiles, Query, QueryTotal, Row};
use crate::{
    Counts, Frequent, Histogram, NONE, OTHERS, RequestStats, Summary, TARGET_ERROR, Tally,
    TopNames,
    names::OTHERS_ID,
    stats::{ConsumerStats, LatencyStats, Mergeable},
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

/// The requests of a consumer. Ordered by requests, and then by name, so that ties don't depend on
/// the order of a hash map.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ConsumerRequests<'a> {
    requests: u64,
    name: &'a str,
}

/// True if `name` passes a filter.
fn passes(filter: Option<&str>, name: &str) -> bool {
    filter.is_none_or(|wanted| wanted == name)
}

/// Adds up the rows that have the same key.
fn add_up<'a, K: Ord>(
    rows: impl Iterator<Item = (K, &'a LatencyStats)>,
) -> BTreeMap<K, LatencyStats> {
    let mut sums = BTreeMap::<K, LatencyStats>::new();
    for (key, row) in rows {
        sums.entry(key).or_default().merge(row);
    }
    sums
}

/// Returns the row for a part of the traffic, such as an upstream, a target or a node.
fn part_row(keys: &[&str], LatencyStats { tally, times }: &LatencyStats) -> Row {
    let Tally {
        requests,
        client_errors,
        errors,
        cost,
        ..
    } = *tally;
    let columns = Columns::Part {
        client_errors,
        errors,
        times: Quantiles::from_durations(times),
        timed: times.count(),
    };
    Row {
        keys: keys.iter().copied().map(str::to_owned).collect(),
        requests,
        cost,
        columns,
    }
}

/// Returns the row for the statistics of consumers. Empty keys are left out.
fn consumer_row(keys: [&str; 2], stats: &ConsumerStats) -> Row {
    let tally = &stats.tally;
    let keys = keys.into_iter().filter(|key| !key.is_empty());
    Row {
        keys: keys.map(str::to_owned).collect(),
        requests: tally.requests,
        cost: tally.cost,
        columns: Columns::Consumer {
            client_errors: tally.client_errors,
            errors: tally.errors,
            refused: tally.refused,
            failed: tally.failed,
            bytes: tally.bytes,
            average: tally.average_duration(),
            last_at: Timestamp::from_secs(stats.last_request_s),
        },
    }
}

/// Returns a row for each name, and one for all other requests.
pub(super) fn frequent_rows(frequent: &Frequent) -> Vec<Row> {
    let TopNames { mut rows, others } = frequent.top(usize::MAX);
    if others > 0 {
        rows.push((OTHERS, others));
    }
    count_rows(rows.into_iter(), str::to_owned)
}

/// Returns a row for each key, with the name that `name` returns.
fn count_rows<K>(counts: impl Iterator<Item = (K, u64)>, name: impl Fn(K) -> String) -> Vec<Row> {
    counts
        .map(|(key, requests)| Row {
            keys: vec![name(key)],
            requests,
            cost: 0,
            columns: Columns::Count,
        })
        .collect()
}

impl Query {
    /// Returns the group of a route. `None` if the query excludes the route.
    fn group<'a>(
        &self,
        route: &'a str,
        label: impl Fn(&str) -> Option<&'a str>,
    ) -> Option<&'a str> {
        if !passes(self.route.as_deref(), route) {
            return None;
        }
        Some(match &self.by {
            By::Label(_) | By::LabelConsumer(_) => label(route).unwrap_or(NONE),
            _ => route,
        })
    }

    pub(super) fn route_rows<'a>(
        &self,
        counts: &'a Counts,
        label: impl Fn(&str) -> Option<&'a str>,
    ) -> Vec<Row> {
        let mut groups = BTreeMap::<&str, RequestStats>::new();
        for (route, stats) in counts.routes.iter() {
            if stats.tally.requests > 0
                && let Some(group) = self.group(route, &label)
            {
                groups.entry(group).or_default().merge(stats);
            }
        }

        let busiest = self.busiest_consumers(counts, label);
        let rows = groups.into_iter().map(|(group, stats)| Row {
            keys: vec![group.to_owned()],
            requests: stats.tally.requests,
            cost: stats.tally.cost,
            columns: Columns::Route {
                client_errors: stats.tally.client_errors,
                errors: stats.tally.errors,
                bytes: stats.tally.bytes,
                durations: Quantiles::from_durations(&stats.durations),
                busiest: busiest.get(group).map(|consumer| Busiest {
                    consumer: consumer.name.to_owned(),
                    requests: consumer.requests,
                }),
            },
        });
        rows.collect()
    }

    /// Returns the busiest consumer in each group of routes.
    fn busiest_consumers<'a>(
        &self,
        counts: &'a Counts,
        label: impl Fn(&str) -> Option<&'a str>,
    ) -> HashMap<&'a str, ConsumerRequests<'a>> {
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

        let mut busiest = HashMap::<&str, ConsumerRequests<'_>>::default();
        for ((group, consumer), requests) in callers {
            let caller = ConsumerRequests {
                requests,
                name: counts.consumers.name(consumer),
            };
            busiest
                .entry(group)
                .and_modify(|top| *top = caller.max(*top))
                .or_insert(caller);
        }
        busiest
    }

    pub(super) fn consumer_rows<'a>(
        &self,
        counts: &'a Counts,
        label: impl Fn(&str) -> Option<&'a str>,
    ) -> Vec<Row> {
        let mut groups = HashMap::<(&str, &str), ConsumerStats>::default();
        for ((route, consumer), caller) in &counts.callers {
            let consumer = counts.consumers.name(*consumer);
            if !passes(self.consumer.as_deref(), consumer) {
                continue;
            }
            let Some(group) = self.group(counts.routes.names.name(*route), &label) else {
                continue;
            };
            // A dimension that the query does not group by is empty, and is left out of the row's
            // keys.
            let key = match &self.by {
                By::Consumer => ("", consumer),
                By::Route | By::Label(_) => (group, ""),
                _ => (group, consumer),
            };
            groups.entry(key).or_default().merge(caller);
        }

        groups
            .into_iter()
            .map(|((group, consumer), stats)| consumer_row([group, consumer], &stats))
            .collect()
    }

    /// True if a route and an upstream pass the filters.
    fn passes_filters(&self, route: &str, upstream: &str) -> bool {
        passes(self.route.as_deref(), route) && passes(self.upstream.as_deref(), upstream)
    }

    /// Returns a row for each upstream, or for each route of the upstream in the filter.
    pub(super) fn upstream_rows(&self, counts: &Counts) -> Vec<Row> {
        let rows = counts
            .upstreams
            .iter(&counts.keys)
            .filter(|([route, upstream], _)| self.passes_filters(route, upstream))
            .map(|([route, upstream], row)| match self.by {
                By::Route => (route, row),
                _ => (upstream, row),
            });
        add_up(rows)
            .into_iter()
            .map(|(name, row)| part_row(&[name], &row))
            .collect()
    }

    pub(super) fn target_rows(&self, counts: &Counts) -> Vec<Row> {
        let rows = counts
            .targets
            .iter(&counts.keys)
            .filter(|([route, upstream, _], _)| self.passes_filters(route, upstream))
            .map(|([_, upstream, target], row)| ([target, upstream], row));
        add_up(rows)
            .into_iter()
            .map(|(keys, row)| part_row(&keys, &row))
            .collect()
    }

    pub(super) fn node_rows(&self, nodes: &BTreeMap<String, Vec<Summary>>) -> Vec<Row> {
        let is_filtered =
            self.route.is_some() || self.consumer.is_some() || self.upstream.is_some();
        let rows = nodes.iter().map(|(name, summaries)| {
            let mut counts = Counts::default();
            for summary in summaries {
                counts.add(summary);
            }
            let mut selected = self.sum_filtered(&counts);
            // See `Columns::Part`: without a filter, a node's row shows the response times of its
            // targets.
            if !is_filtered {
                selected.times = counts.totals.response_times;
            }
            part_row(&[name.as_str()], &selected)
        });
        rows.filter(|row| row.requests > 0).collect()
    }

    /// The statistics of the route in the filter, or of all requests.
    fn stats<'a>(&self, counts: &'a Counts) -> Option<&'a RequestStats> {
        match &self.route {
            Some(route) => counts.route(route),
            None => Some(&counts.totals.stats),
        }
    }

    /// Returns the sum of all requests that pass the filters. Quantiles are not known for a
    /// consumer.
    #[must_use]
    pub fn total(&self, counts: &Counts) -> QueryTotal {
        let LatencyStats { tally, times } = self.sum_filtered(counts);
        QueryTotal {
            tally,
            durations: Quantiles::from_durations(&times),
        }
    }

    /// Adds the requests of `summary` that pass the filters to the totals of `counts`.
    pub fn add_total(&self, summary: &Summary, counts: &mut Counts) {
        let mut unfiltered = Counts::default();
        unfiltered.add_for_consumers(summary, |name| passes(self.consumer.as_deref(), name));
        let LatencyStats { tally, times } = self.sum_filtered(&unfiltered);
        counts.totals.stats.tally.merge(&tally);
        counts.totals.stats.durations.merge(&times);
    }

    /// Adds up the requests that pass the filters.
    fn sum_filtered(&self, counts: &Counts) -> LatencyStats {
        let mut sum = LatencyStats::default();
        if let Some(wanted_consumer) = self.consumer.as_deref() {
            for ((route, consumer), caller) in &counts.callers {
                let route = counts.routes.names.name(*route);
                if counts.consumers.name(*consumer) == wanted_consumer
                    && passes(self.route.as_deref(), route)
                {
                    sum.tally.merge(&caller.tally);
                }
            }
        } else if self.upstream.is_some() {
            for ([route, upstream], row) in counts.upstreams.iter(&counts.keys) {
                if self.passes_filters(route, upstream) {
                    sum.merge(row);
                }
            }
        } else if let Some(stats) = self.stats(counts) {
            sum = LatencyStats {
                tally: stats.tally,
                times: stats.durations.clone(),
            };
        }
        sum
    }

    pub(super) fn status_rows(&self, counts: &Counts) -> Vec<Row> {
        let name = |status| match status {
            OTHERS_ID => OTHERS.to_owned(),
            status => status.to_string(),
        };
        self.stats(counts)
            .map(|stats| count_rows(stats.statuses.iter(), name))
            .unwrap_or_default()
    }

    pub(super) fn reason_rows(&self, counts: &Counts) -> Vec<Row> {
        let mut sums = BTreeMap::<(&str, Option<&str>), LatencyStats>::new();
        for ([route, code, policy, consumer], row) in counts.failures.iter(&counts.keys) {
            if passes(self.route.as_deref(), route) && passes(self.consumer.as_deref(), consumer) {
                // An error without a code of the gateway comes from the target.
                let reason = if code == NONE { TARGET_ERROR } else { code };
                let policy = (self.by == By::ReasonPolicy).then_some(policy);
                sums.entry((reason, policy)).or_default().merge(row);
            }
        }

        let rows = sums.into_iter().map(|((reason, policy), row)| Row {
            keys: [reason]
                .into_iter()
                .chain(policy)
                .map(str::to_owned)
                .collect(),
            requests: row.tally.requests,
            cost: row.tally.cost,
            columns: Columns::Count,
        });
        rows.collect()
    }
}
