//! The recent slices of each route on one node.

use std::cmp::Reverse;

use ahash::HashMap;

use super::{
    SLICE_S, SLICES_MAX, Series, Slice, Symptom, is_suspect, packed::PackedSeries, slice::slow_bucket,
};
use crate::{Counts, Histogram, NONE, RequestStats, Tally, names::NONE_ID};

/// The maximum number of routes. Each takes 1 to 3 KiB while it has requests.
const ROUTES_MAX: usize = 10_000;
/// The number of requests from which a route's usual latency is known.
const TIMED_MIN: u64 = 20;
/// How often the usual latency is updated, in seconds.
const LEARNING_S: u64 = 60;
/// After this time in seconds, a higher latency is the usual one.
const SLOW_MAX_S: u64 = 3_600;

/// What most requests with a symptom have in common.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Failure {
    /// The status. `None` for slow requests, incomplete responses and errors of gRPC.
    pub status: Option<u32>,
    /// The reason, if the gateway itself has refused or failed the requests.
    pub reason: Option<String>,
    /// The upstream to which the requests were sent.
    pub upstream: Option<String>,
}

/// The traffic of the last minutes, by route.
#[derive(Debug, Default)]
pub struct History(HashMap<String, RouteHistory>);

#[derive(Debug, Default)]
struct RouteHistory {
    series: PackedSeries,
    latency: UsualLatency,
    /// `None` unless the route has recently had a canary.
    sides: Option<Box<Sides>>,
    /// The most frequent failure of each symptom, with a count that decays (Boyer and Moore's majority vote).
    /// `None` until the route has a bad response.
    failures: Option<Box<[(Failure, u32); 3]>>,
}

/// The traffic of a route with a canary.
#[derive(Debug, Default)]
struct Sides {
    stable: PackedSeries,
    canary: PackedSeries,
    /// The latency of the stable side. A slow canary must not raise its own limit.
    latency: UsualLatency,
}

/// Learns from which duration a response is slow.
#[derive(Debug, Default)]
struct UsualLatency {
    /// The first histogram bucket that is slow, and when it was set.
    slow_from: Option<(usize, u64)>,
    /// The durations since `learning_s`.
    durations: Histogram,
    learning_s: u64,
}

impl History {
    /// Adds requests that have ended in the slice of `at_s`, and forgets old slices.
    pub fn add(&mut self, at_s: u64, counts: &Counts) {
        let first_s = at_s.saturating_sub((SLICES_MAX + 1) * SLICE_S);
        self.0.retain(|_, route| {
            route.series.remove_before(first_s);
            route.sides.take_if(|sides| {
                sides.stable.remove_before(first_s);
                sides.canary.remove_before(first_s);
                sides.stable.is_empty() && sides.canary.is_empty()
            });
            !route.series.is_empty()
        });
        for (name, stats) in counts.routes.iter().filter(|(_, stats)| stats.tally.requests > 0) {
            if self.0.len() >= ROUTES_MAX && !self.0.contains_key(name) {
                continue;
            }
            let new = || RouteHistory { latency: UsualLatency::new(at_s), ..RouteHistory::default() };
            let route = self.0.entry(name.to_owned()).or_insert_with(new);
            let slice = route.latency.slice(stats);
            route.series.add(at_s, slice);
            route.latency.learn(at_s, &stats.durations);
            if route.failures.is_none() && Symptom::ALL.into_iter().all(|symptom| slice.bad(symptom) == 0) {
                continue;
            }
            let failures = route.failures.get_or_insert_default();
            for (symptom, (known, votes)) in Symptom::ALL.into_iter().zip(failures.iter_mut()) {
                *votes -= votes.div_ceil(4);
                let (failure, count) = match slice.bad(symptom) {
                    0 => continue,
                    count => (describe(counts, name, stats, symptom), count),
                };
                *votes = if failure == *known {
                    votes.saturating_add(count)
                } else if count >= *votes {
                    *known = failure;
                    count - *votes
                } else {
                    *votes - count
                };
            }
        }
        self.add_sides(at_s, counts);
    }

    fn add_sides(&mut self, at_s: u64, counts: &Counts) {
        for (id, [stable, canary]) in &counts.sides {
            let Some(route) = self.0.get_mut(counts.routes.names.name(*id)) else { continue };
            let new = || Box::new(Sides { latency: UsualLatency::new(at_s), ..Sides::default() });
            let sides = route.sides.get_or_insert_with(new);
            sides.stable.add(at_s, sides.latency.slice(stable));
            sides.canary.add(at_s, sides.latency.slice(canary));
            sides.latency.learn(at_s, &stable.durations);
        }
    }

    /// Returns the routes with recent requests. [`NONE`] stands for requests without a route.
    pub fn routes(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Returns the routes that may be worse at `now_s`, by the traffic of this node alone. Those with most
    /// errors come first, and then the busiest.
    pub fn suspects(&self, now_s: u64) -> impl Iterator<Item = &str> {
        let mut found = Vec::new();
        for (name, route) in self.0.iter().filter(|(_, route)| route.failures.is_some()) {
            let series = route.series.unpack();
            if is_suspect(&series, now_s) {
                let recent = series.sum(&(now_s.saturating_sub(LEARNING_S)..now_s));
                found.push((Reverse((recent.errors, recent.requests)), name.as_str()));
            }
        }
        found.sort_unstable();
        found.into_iter().map(|(_, name)| name)
    }

    /// Returns the slices of a route.
    #[must_use]
    pub fn series(&self, route: &str) -> Option<Series> {
        self.0.get(route).map(|route| route.series.unpack())
    }

    /// Returns the slices of a route's stable side and of its canary. `None` if neither has recent requests.
    #[must_use]
    pub fn canary_series(&self, route: &str) -> Option<(Series, Series)> {
        let sides = self.0.get(route)?.sides.as_ref()?;
        Some((sides.stable.unpack(), sides.canary.unpack()))
    }

    /// Returns what most of a route's recent requests with this symptom have in common.
    #[must_use]
    pub fn failure(&self, route: &str, symptom: Symptom) -> Option<&Failure> {
        static UNKNOWN: Failure = Failure { status: None, reason: None, upstream: None };
        let failures = self.0.get(route)?.failures.as_ref();
        Some(failures.map_or(&UNKNOWN, |failures| &failures[symptom as usize].0))
    }
}

impl UsualLatency {
    fn new(at_s: u64) -> Self {
        Self { learning_s: at_s, ..Self::default() }
    }

    fn slice(&self, stats: &RequestStats) -> Slice {
        Slice::new(stats, self.slow_from.map(|(bucket, _)| bucket))
    }

    fn learn(&mut self, at_s: u64, durations: &Histogram) {
        self.durations.merge(durations);
        let wait_s = if self.slow_from.is_some() { LEARNING_S } else { SLICE_S };
        if self.durations.count() < TIMED_MIN || at_s < self.learning_s + wait_s {
            return;
        }
        let durations = std::mem::take(&mut self.durations);
        self.learning_s = at_s;
        // A slowdown must not become its own baseline.
        let is_slow = self.slow_from.is_some_and(|(bucket, since_s)| {
            durations.count_from(bucket) * 20 > durations.count() && at_s < since_s + SLOW_MAX_S
        });
        if !is_slow {
            self.slow_from = slow_bucket(&durations).map(|bucket| (bucket, at_s));
        }
    }
}

/// Returns what most of the requests with this symptom have in common.
fn describe(counts: &Counts, route: &str, stats: &RequestStats, symptom: Symptom) -> Failure {
    let (statuses, weight): (_, fn(&Tally) -> u64) = match symptom {
        Symptom::Errors => (500..600, |tally| tally.errors),
        Symptom::ClientErrors => (400..500, |tally| tally.client_errors),
        Symptom::Slow => (0..0, |tally| tally.duration_us / tally.requests.max(1)),
    };
    let status =
        stats.statuses.iter().filter(|(status, _)| statuses.contains(status)).max_by_key(|one| one.1);
    // Reasons are not counted by status, so this takes the reason with about the same count.
    let count = status.map_or_else(|| stats.tally.errors, |(_, count)| count);
    let code = Some(count).filter(|_| symptom != Symptom::Slow).and_then(|count| {
        let near = stats.codes.iter().filter(|(_, other)| other.abs_diff(count) <= count / 2);
        near.min_by_key(|(_, other)| other.abs_diff(count)).filter(|(code, _)| *code != NONE_ID)
    });
    let upstream = counts
        .upstreams_of(route)
        .filter(|(_, tally)| weight(tally) > 0)
        .max_by_key(|(_, tally)| weight(tally));
    Failure {
        status: status.map(|(status, _)| status),
        reason: code.map(|(code, _)| counts.codes.name(code).to_owned()),
        upstream: upstream.filter(|(name, _)| *name != NONE).map(|(name, _)| name.to_owned()),
    }
}
