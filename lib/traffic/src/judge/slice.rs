//! The few numbers that the judge needs about 3 seconds of traffic.

use std::{
    collections::BTreeMap,
    ops::{AddAssign, Range},
};

use serde::{Deserialize, Serialize};

use super::{SLICES_MAX, proportion::Proportion};
use crate::{Histogram, RequestStats, histogram};

/// The length of a slice in seconds. Slices begin at multiples of it.
pub const SLICE_S: u64 = 3;

/// A kind of bad responses. The worst kind comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Symptom {
    /// Server errors: see [`Record::is_error`](crate::Record::is_error).
    Errors,
    /// 4xx responses, from the gateway or from a target.
    ClientErrors,
    /// Responses that take twice the usual p95, and at least 50 ms more.
    Slow,
}

impl Symptom {
    /// All symptoms. Timeouts are both errors and slow, and the earlier symptom is reported.
    pub(super) const ALL: [Self; 3] = [Self::Errors, Self::ClientErrors, Self::Slow];

    /// The minimum rise above a `usual` share that is reported. It is a part of the good responses, so that
    /// the 4xx of a scanner can't hide a rise.
    pub(super) fn margin(self, usual: f64) -> f64 {
        let part = match self {
            Self::Errors => 0.01,
            Self::ClientErrors => 0.05,
            Self::Slow => 0.1,
        };
        part * (1.0 - usual)
    }
}

/// The counts of a slice, or the sum of several slices.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "[u32; 5]", into = "[u32; 5]")]
pub struct Slice {
    /// All requests.
    pub requests: u32,
    pub(super) errors: u32,
    pub(super) client_errors: u32,
    /// The requests that were compared with the usual latency. A new route has none.
    pub(super) timed: u32,
    pub(super) slow: u32,
}

impl From<[u32; 5]> for Slice {
    fn from([requests, errors, client_errors, timed, slow]: [u32; 5]) -> Self {
        Self { requests, errors, client_errors, timed, slow }
    }
}

impl From<Slice> for [u32; 5] {
    fn from(slice: Slice) -> Self {
        [slice.requests, slice.errors, slice.client_errors, slice.timed, slice.slow]
    }
}

impl AddAssign for Slice {
    fn add_assign(&mut self, other: Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.errors = self.errors.saturating_add(other.errors);
        self.client_errors = self.client_errors.saturating_add(other.client_errors);
        self.timed = self.timed.saturating_add(other.timed);
        self.slow = self.slow.saturating_add(other.slow);
    }
}

impl Slice {
    /// Counts the requests in `stats`. Those from the histogram bucket `slow_from` on are slow.
    pub(super) fn new(
        RequestStats { tally, durations, .. }: &RequestStats,
        slow_from: Option<usize>,
    ) -> Self {
        let (timed, slow) = slow_from.map_or((0, 0), |bucket| (tally.requests, durations.count_from(bucket)));
        let counts = [tally.requests, tally.errors, tally.client_errors, timed, slow];
        counts.map(|count| u32::try_from(count).unwrap_or(u32::MAX)).into()
    }

    /// The number of requests with this symptom.
    #[must_use]
    pub fn bad(self, symptom: Symptom) -> u32 {
        match symptom {
            Symptom::Errors => self.errors,
            Symptom::ClientErrors => self.client_errors,
            Symptom::Slow => self.slow,
        }
    }

    pub(super) fn part(self, symptom: Symptom) -> Proportion {
        // The 4xx of a scanner would dilute the other shares, which would then rise when it stops.
        let all = match symptom {
            Symptom::Errors => self.accepted(),
            Symptom::ClientErrors => self.requests,
            Symptom::Slow => self.timed.saturating_sub(self.client_errors),
        };
        Proportion { bad: self.bad(symptom).min(all).into(), all: all.into() }
    }

    /// The number of responses that are not client errors.
    pub(super) fn accepted(self) -> u32 {
        self.requests.saturating_sub(self.client_errors)
    }
}

/// Returns the first histogram bucket that is [slow](Symptom::Slow), compared with these durations.
pub(super) fn slow_bucket(usual: &Histogram) -> Option<usize> {
    let p95_us = usual.percentile(95)?;
    let slow_us = (2.0 * p95_us).max(p95_us + 50_000.0);
    (0..histogram::BUCKETS).find(|bucket| histogram::bucket_midpoint(*bucket) > slow_us)
}

/// The slices with requests, by their start in seconds since the Unix epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Series(pub(super) BTreeMap<u64, Slice>);

impl Series {
    /// Adds the traffic of another node or route.
    pub fn merge(&mut self, other: &Self) {
        other.0.iter().for_each(|(from_s, slice)| self.add(*from_s, *slice));
    }

    /// Adds only the client errors of a route to which requests may have moved.
    pub fn merge_client_errors(&mut self, other: &Self) {
        for (from_s, Slice { client_errors, .. }) in &other.0 {
            self.add(
                *from_s,
                Slice { requests: *client_errors, client_errors: *client_errors, ..Slice::default() },
            );
        }
    }

    /// Returns the sum of the slices that begin in this time.
    #[must_use]
    pub fn sum(&self, times_s: &Range<u64>) -> Slice {
        let mut sum = Slice::default();
        self.0.iter().filter(|(from_s, _)| times_s.contains(from_s)).for_each(|(_, slice)| sum += *slice);
        sum
    }

    /// Returns the slices that begin at or after `from_s`.
    #[must_use]
    pub fn since(&self, from_s: u64) -> Self {
        Self(self.0.range(from_s..).map(|(from_s, slice)| (*from_s, *slice)).collect())
    }

    pub(super) fn add(&mut self, at_s: u64, slice: Slice) {
        *self.0.entry(at_s / SLICE_S * SLICE_S).or_default() += slice;
    }

    /// Returns the slices that the judge reads at `now_s`, from the first request on, including empty ones.
    pub(super) fn until(&self, now_s: u64) -> Vec<(u64, Slice)> {
        let end = now_s / SLICE_S;
        let first = self.0.keys().next().map_or(end, |first_s| first_s / SLICE_S);
        let starts_s = (first.max(end.saturating_sub(SLICES_MAX))..end).map(|number| number * SLICE_S);
        starts_s.map(|from_s| (from_s, self.0.get(&from_s).copied().unwrap_or_default())).collect()
    }
}
