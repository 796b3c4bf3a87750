//! Compares the traffic before and after a change of the config, by the rules of the judge.

use std::cmp::Reverse;

use super::{Period, Slice, Symptom, has_risen, slice::slow_bucket};
use crate::{Counts, RequestStats};

/// The significance threshold in standard deviations. It is higher than for several consecutive periods.
pub(super) const Z_SCORE_MIN: f64 = 5.0;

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
    pub worse: Option<Symptom>,
}

/// One side of a [`Comparison`].
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Side {
    /// The number of requests.
    pub requests: u64,
    /// 4xx responses.
    pub client_errors: u64,
    /// Server errors.
    pub errors: u64,
    /// The p99 latency, in microseconds.
    pub p99_us: Option<f64>,
}

impl From<&RequestStats> for Side {
    fn from(RequestStats { tally, durations, .. }: &RequestStats) -> Self {
        Self {
            requests: tally.requests,
            client_errors: tally.client_errors,
            errors: tally.errors,
            p99_us: durations.percentile(99),
        }
    }
}

/// Compares the traffic before and after a config change, each with its length in seconds. Regressed
/// routes come first, then the busiest.
#[must_use]
pub fn compare((before, before_s): (&Counts, u64), (after, after_s): (&Counts, u64)) -> Vec<Comparison> {
    let none = RequestStats::default();
    let gone = before.routes.iter().filter(|(route, _)| after.route(route).is_none());
    let compare_route = |(route, _): (&str, _)| {
        let (before, after) = (before.route(route).unwrap_or(&none), after.route(route).unwrap_or(&none));
        let slow_from = slow_bucket(&before.durations);
        let baseline = Period { sum: Slice::new(before, slow_from), seconds: before_s };
        let period = Period { sum: Slice::new(after, slow_from), seconds: after_s };
        let worse = Symptom::ALL.into_iter().find(|symptom| {
            has_risen(*symptom, baseline.sum.part(*symptom), period.sum.part(*symptom), Z_SCORE_MIN)
                && (*symptom != Symptom::ClientErrors || period.has_replaced_responses(baseline))
        });
        Comparison { route: route.to_owned(), before: before.into(), after: after.into(), worse }
    };
    let mut all: Vec<Comparison> = after.routes.iter().chain(gone).map(compare_route).collect();
    all.retain(|one| one.before.requests > 0 || one.after.requests > 0);
    all.sort_by_cached_key(|one| {
        let requests = one.before.requests.saturating_add(one.after.requests);
        (one.worse.is_none(), Reverse(requests), one.route.clone())
    });
    all.dedup_by(|one, other| one.route == other.route);
    all
}
