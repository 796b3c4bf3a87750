//! Detects routes that have regressed, when the regression began, and after which config revision.
//!
//! Error counts fluctuate, especially on routes with little traffic. So a difference counts only if
//! it is statistically significant: see [`Proportion::z_score_above`].

mod proportion;
#[cfg(test)]
mod tests;

use std::{cmp::Reverse, collections::BTreeMap};

use self::proportion::Proportion;
use crate::{Counts, RequestStats, Summary, histogram::BUCKETS_PER_DOUBLING};

/// The minimum increase in the error rate that is reported: one percentage point.
const ERROR_RATE_RISE_MIN: f64 = 0.01;
/// The significance threshold, in standard deviations above the earlier rate. Random variation
/// exceeds it once in millions of comparisons.
const Z_SCORE_MIN: f64 = 5.0;
/// The maximum time from a revision to a regression that is attributed to it, in seconds.
const CAUSE_WINDOW_S: u64 = 120;

/// How a route has regressed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Worse {
    /// The error rate has risen.
    Errors {
        /// The earlier error rate, from 0 to 1.
        from: f64,
        /// The current error rate.
        to: f64,
    },
    /// The p99 latency has at least doubled.
    Slower {
        /// The earlier p99 latency, in microseconds.
        from_us: f64,
        /// The current p99 latency.
        to_us: f64,
    },
}

/// The criterion by which a request counts as bad.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BadRequestCriterion {
    Error,
    /// Requests in this histogram bucket or a slower one.
    SlowFrom(usize),
}

impl BadRequestCriterion {
    fn part(self, stats: &RequestStats) -> Proportion {
        match self {
            Self::Error => Proportion { bad: stats.tally.errors, all: stats.tally.requests },
            Self::SlowFrom(bucket) => {
                Proportion { bad: stats.durations.count_from(bucket), all: stats.durations.count() }
            }
        }
    }
}

/// A regression, the criterion for bad requests, and the z-score.
type Finding = (Worse, BadRequestCriterion, f64);

fn find_error_increase(before: &RequestStats, after: &RequestStats) -> Option<Finding> {
    let (before, after) = (BadRequestCriterion::Error.part(before), BadRequestCriterion::Error.part(after));
    let z_score = after.z_score_above(before);
    let (from, to) = (before.share(), after.share());
    (z_score >= Z_SCORE_MIN && to >= from + ERROR_RATE_RISE_MIN).then_some((
        Worse::Errors { from, to },
        BadRequestCriterion::Error,
        z_score,
    ))
}

/// Compares the latency in several intervals with the baseline. It must have doubled in each.
fn find_slowdown(before: &RequestStats, after: &[&RequestStats]) -> Option<Finding> {
    let usual = before.durations.percentile_bucket(99)?;
    let criterion = BadRequestCriterion::SlowFrom(usual + BUCKETS_PER_DOUBLING);
    let mut all = crate::Histogram::default();
    let mut slow = Proportion::default();
    for stats in after {
        if stats.durations.percentile_bucket(99)? < usual + BUCKETS_PER_DOUBLING {
            return None;
        }
        all.merge(&stats.durations);
        slow += criterion.part(stats);
    }
    let z_score = slow.z_score_above(criterion.part(before));
    let worse = Worse::Slower { from_us: before.durations.percentile(99)?, to_us: all.percentile(99)? };
    (z_score >= Z_SCORE_MIN).then_some((worse, criterion, z_score))
}

/// Returns the regression of a route, if any: see [`find_changes`].
fn find_change(hour: &RequestStats, earlier: &RequestStats, last: &RequestStats) -> Option<Finding> {
    find_error_increase(hour, last).or_else(|| find_slowdown(hour, &[earlier, last]))
}

/// Returns the routes that have regressed, the most significant first.
///
/// `last` is the traffic of the last 5 minutes, `earlier` of the 5 minutes before, and `hour` of
/// the hour before these. A route is reported if its error rate in `last` is one percentage point
/// and five standard deviations higher than in `hour`, or if its p99 latency has doubled for 10
/// minutes.
#[must_use]
pub fn find_changes(hour: &Counts, earlier: &Counts, last: &Counts) -> Vec<Trace> {
    let none = RequestStats::default();
    let mut found: Vec<(f64, Trace)> = Vec::new();
    for (route, now) in last.routes.iter() {
        let Some(before) = hour.route(route) else { continue };
        let earlier = earlier.route(route).unwrap_or(&none);
        if let Some((worse, criterion, z_score)) = find_change(before, earlier, now) {
            found
                .push((z_score, Trace { route: route.to_owned(), worse, criterion, steps: BTreeMap::new() }));
        }
    }
    found.sort_by(|(one, _), (other, _)| other.total_cmp(one));
    found.into_iter().map(|(_, trace)| trace).collect()
}

/// Returns routes with errors that have no baseline, because the hour has hardly any of their
/// requests: new routes, and all routes of a new cluster. They are sorted by errors, descending.
///
/// Takes the same arguments as [`find_changes`]. [`Trace::confirm`] checks whether a route has
/// become worse.
#[must_use]
pub fn find_suspects(hour: &Counts, earlier: &Counts, last: &Counts) -> Vec<Trace> {
    let mut found: Vec<(u64, Trace)> = Vec::new();
    for (route, now) in last.routes.iter() {
        let part = |counts: &Counts| counts.route(route).map(|stats| BadRequestCriterion::Error.part(stats));
        let (before, now) = (part(hour).unwrap_or_default(), BadRequestCriterion::Error.part(now));
        let mut all = before;
        all += part(earlier).unwrap_or_default();
        all += now;
        if before.all < now.all && now.bad > 0 && all.bad < all.all {
            let (route, worse) = (route.to_owned(), Worse::Errors { from: 0.0, to: now.share() });
            found.push((
                now.bad,
                Trace { route, worse, criterion: BadRequestCriterion::Error, steps: BTreeMap::new() },
            ));
        }
    }
    found.sort_by_key(|(errors, _)| Reverse(*errors));
    found.into_iter().map(|(_, trace)| trace).collect()
}

/// The change point: the time that best splits a route's requests into a good and a bad period.
struct ChangePoint {
    z_score: f64,
    /// The start and the end of the first bad step.
    step_s: (u64, u64),
    before: Proportion,
    after: Proportion,
}

/// A route that has regressed. To find out when, [`Trace::add`] the summaries of the last 70
/// minutes.
#[derive(Debug, Clone, PartialEq)]
pub struct Trace {
    /// The name of the route.
    pub route: String,
    /// The change.
    pub worse: Worse,
    criterion: BadRequestCriterion,
    /// The end time and request counts of each interval, keyed by start time.
    steps: BTreeMap<u64, (u64, Proportion)>,
}

/// When a regression began.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Start {
    /// The time in seconds since the Unix epoch, at the resolution of the summaries.
    pub at_s: u64,
    /// The revision of the config that was installed shortly before.
    pub cause: Option<Cause>,
}

/// A revision that may have caused a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cause {
    /// The revision.
    pub revision: u64,
    /// The time from its installation to the change, in seconds.
    pub seconds: u64,
}

impl Trace {
    /// Adds a summary that includes the `routes` part. Summaries of several nodes for the same
    /// interval are added up.
    pub fn add(&mut self, summary: &Summary) {
        let mut rows = summary.routes.iter().flat_map(|routes| routes.rows());
        if let Some((_, row)) = rows.find(|(name, _)| *name == self.route) {
            let mut stats = RequestStats::default();
            row.add_to(&mut stats, &[]);
            let (to_s, part) = self.steps.entry(summary.from_s).or_default();
            *to_s = summary.to_s.max(*to_s);
            *part += self.criterion.part(&stats);
        }
    }

    fn find_change_point(&self) -> Option<ChangePoint> {
        let mut after = Proportion::default();
        self.steps.values().for_each(|(_, part)| after += *part);
        let mut before = Proportion::default();
        let mut best: Option<ChangePoint> = None;
        for (from_s, (to_s, part)) in &self.steps {
            let z_score = after.z_score_above(before);
            if z_score > best.as_ref().map_or(0.0, |best| best.z_score) {
                best = Some(ChangePoint { z_score, step_s: (*from_s, *to_s), before, after });
            }
            before += *part;
            after -= *part;
        }
        best
    }

    /// Returns this suspect from [`find_suspects`] if the added summaries confirm a rise in errors.
    #[must_use]
    pub fn confirm(self) -> Option<Self> {
        let Worse::Errors { to: last, .. } = self.worse else { return None };
        let ChangePoint { z_score, before, after, .. } = self.find_change_point()?;
        let (from, to) = (before.share(), after.share());
        let has_risen = z_score >= Z_SCORE_MIN && to.min(last) >= from + ERROR_RATE_RISE_MIN;
        has_risen.then_some(Self { worse: Worse::Errors { from, to }, ..self })
    }

    /// Returns when the regression began: the time that best splits the requests into a good and a
    /// bad period. `installs` maps revisions to their install times, as in
    /// [`Totals::installs`](crate::Totals::installs).
    #[must_use]
    pub fn start(&self, installs: &BTreeMap<u64, u64>) -> Option<Start> {
        let (from_s, to_s) = self.find_change_point()?.step_s;
        let near =
            installs.iter().filter(|(_, at_s)| (from_s.saturating_sub(CAUSE_WINDOW_S)..to_s).contains(at_s));
        let Some((revision, installed_s)) = near.max_by_key(|(revision, at_s)| (**at_s, **revision)) else {
            return Some(Start { at_s: from_s, cause: None });
        };
        // The change can't have begun before its cause, even if both are in the same minute.
        let at_s = from_s.max(*installed_s);
        Some(Start { at_s, cause: Some(Cause { revision: *revision, seconds: at_s - installed_s }) })
    }
}

/// A route before and after a change of the config.
#[derive(Debug, Clone, PartialEq)]
pub struct Comparison {
    /// The name of the route.
    pub route: String,
    /// Its traffic before the change.
    pub before: Side,
    /// Its traffic after the change.
    pub after: Side,
    /// Set if the difference is statistically significant.
    pub worse: Option<Worse>,
}

/// One side of a [`Comparison`].
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Side {
    /// The number of requests.
    pub requests: u64,
    /// Server errors.
    pub errors: u64,
    /// The p99 latency, in microseconds.
    pub p99_us: Option<f64>,
}

impl From<&RequestStats> for Side {
    fn from(stats: &RequestStats) -> Self {
        let RequestStats { tally, durations, .. } = stats;
        Self { requests: tally.requests, errors: tally.errors, p99_us: durations.percentile(99) }
    }
}

/// Compares the traffic before and after a config change. Regressed routes come first, then the
/// busiest.
#[must_use]
pub fn compare(before: &Counts, after: &Counts) -> Vec<Comparison> {
    let none = RequestStats::default();
    let gone = before.routes.iter().filter(|(route, _)| after.route(route).is_none());
    let mut all: Vec<Comparison> = after
        .routes
        .iter()
        .chain(gone)
        .map(|(route, _)| {
            let (before, after) = (before.route(route).unwrap_or(&none), after.route(route).unwrap_or(&none));
            let found = find_error_increase(before, after).or_else(|| find_slowdown(before, &[after]));
            let worse = found.map(|(worse, ..)| worse);
            Comparison { route: route.to_owned(), before: before.into(), after: after.into(), worse }
        })
        .filter(|one| one.before.requests > 0 || one.after.requests > 0)
        .collect();
    all.sort_by_cached_key(|one| {
        let requests = one.before.requests.saturating_add(one.after.requests);
        (one.worse.is_none(), Reverse(requests), one.route.clone())
    });
    all
}
