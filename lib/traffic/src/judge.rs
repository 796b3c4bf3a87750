//! Decides whether traffic has become worse, since when, and whether it has recovered.
//!
//! Traffic is worse if its successful responses are replaced by errors, client errors or slow responses.
//! The share must be clearly above the baseline in several consecutive periods, so neither chance nor a
//! burst decides anything (docs/adr/0111).

mod baseline;
mod compare;
mod history;
mod packed;
mod proportion;
mod rollout;
mod slice;
#[cfg(test)]
mod tests;

use std::ops::Range;

use serde::{Deserialize, Serialize};

use self::proportion::{Proportion, z_score_of_count};
pub use self::{
    baseline::Baseline,
    compare::{Comparison, Side, compare},
    history::{Failure, History},
    rollout::{Rise, judge_canary, judge_canary_totals, judge_change},
    slice::{SLICE_S, Series, Slice, Symptom},
};

/// The ways to look at the newest slices: how many slices form a period, and how many periods must be
/// worse. Busy routes are judged after 15 s, and quiet routes after 27 or 81 s.
const WINDOWS: [(usize, usize); 3] = [(1, 5), (3, 3), (9, 3)];
/// The number of slices before a window that form its baseline: 5 minutes.
const BASELINE_SLICES: usize = 100;
/// The number of slices that the judge reads.
const SLICES_MAX: u64 = 27 + BASELINE_SLICES as u64;
/// The significance threshold for each period, in standard deviations.
const Z_SCORE_MIN: f64 = 3.5;
/// A baseline with fewer requests says nothing.
const BASELINE_REQUESTS_MIN: u64 = 10;
/// The error rate to which a route without a baseline is compared.
const ERRORS_OF_NEW_ROUTES: Proportion = Proportion { bad: 10, all: 200 };

/// The traffic of a period of consecutive slices.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct Period {
    sum: Slice,
    seconds: u64,
}

impl Period {
    fn new(slices: &[(u64, Slice)]) -> Self {
        let mut sum = Slice::default();
        slices.iter().for_each(|(_, slice)| sum += *slice);
        Self { sum, seconds: slices.len() as u64 * SLICE_S }
    }

    /// Returns how many of the responses that `count` selects the period has in a second.
    fn rate(self, count: fn(Slice) -> u32) -> f64 {
        f64::from(count(self.sum)) / self.seconds.max(1) as f64
    }

    /// True if the two rates differ by more than chance. This is a G-test of whether this period has its
    /// share of the responses, by its length.
    fn has_other_rate(self, baseline: Self, count: fn(Slice) -> u32) -> bool {
        let (own, other) = (u64::from(count(self.sum)), u64::from(count(baseline.sum)));
        let expected = self.seconds as f64 / self.seconds.saturating_add(baseline.seconds).max(1) as f64;
        z_score_of_count(own, own + other, expected) >= Z_SCORE_MIN + 0.5
    }

    /// Returns by how much the rate of 4xx has risen, and by how much the rate of other responses has fallen.
    fn rise_and_fall(self, baseline: Self) -> (f64, f64) {
        let change = |count: fn(Slice) -> u32| self.rate(count) - baseline.rate(count);
        (change(|sum| sum.client_errors), -change(Slice::accepted))
    }

    /// True if the 4xx in this period have replaced other responses. A scanner's 4xx only add to the traffic.
    fn has_replaced_responses(self, baseline: Self) -> bool {
        let (usual, (rise, fall)) = (baseline.rate(Slice::accepted), self.rise_and_fall(baseline));
        // The fall must explain half of the rise, unless it is large itself, and the rise half of the fall.
        fall >= rise.min(usual / 2.0) / 2.0
            && rise >= fall / 2.0
            && self.has_other_rate(baseline, Slice::accepted)
    }
}

/// True if a share is above the usual one by the symptom's margin, and by `z_score_min` standard deviations.
fn has_risen(symptom: Symptom, usual: Proportion, now: Proportion, z_score_min: f64) -> bool {
    now.share() >= usual.share() + symptom.margin(usual.share()) && now.z_score_above(usual) >= z_score_min
}

/// Returns `usual` if it has enough requests. Without such a baseline, only errors can be judged.
fn usual_or_default(symptom: Symptom, usual: Proportion) -> Option<Proportion> {
    let known = (usual.all >= BASELINE_REQUESTS_MIN).then_some(usual);
    known.or((symptom == Symptom::Errors).then_some(ERRORS_OF_NEW_ROUTES))
}

/// A time in which traffic is worse than its baseline.
#[derive(Debug, Clone, PartialEq)]
pub struct Regression {
    /// The kind of bad responses.
    pub symptom: Symptom,
    /// The start of the first bad slice, in seconds since the Unix epoch.
    pub since_s: u64,
    /// The end of the last bad slice, once the traffic has recovered.
    pub ended_s: Option<u64>,
    /// The share of such responses in the baseline, from 0 to 1. `None` if there is no baseline.
    pub usual: Option<f64>,
    /// Their share now.
    pub share: f64,
    /// The requests at the time of the highest share.
    worst: Proportion,
}

impl Regression {
    /// Judges the slices that have ended at `now_s`. Ignores the times of `earlier` regressions.
    #[must_use]
    pub fn find(series: &Series, now_s: u64, earlier: &[Range<u64>]) -> Option<Self> {
        let mut slices = series.until(now_s);
        slices.retain(|(from_s, _)| !earlier.iter().any(|times_s| times_s.contains(from_s)));
        let mut found = Self::find_any(&slices)?;
        found.update(series, now_s);
        found.ended_s.is_none().then_some(found)
    }

    fn find_any(slices: &[(u64, Slice)]) -> Option<Self> {
        let mut ways = Symptom::ALL.into_iter().flat_map(|symptom| WINDOWS.map(|window| (symptom, window)));
        ways.find_map(|(symptom, window)| Self::find_in(slices, symptom, window))
    }

    fn find_in(slices: &[(u64, Slice)], symptom: Symptom, (length, periods): (usize, usize)) -> Option<Self> {
        let (before, window) = slices.split_at(slices.len().checked_sub(length * periods)?);
        // Most slices have nothing to judge.
        window.iter().rev().take(length).find(|(_, slice)| slice.part(symptom).bad > 0)?;
        let baseline = Period::new(&before[before.len().saturating_sub(BASELINE_SLICES)..]);
        let usual = usual_or_default(symptom, baseline.sum.part(symptom))?;
        let is_bad = |period| has_risen(symptom, usual, Period::new(period).sum.part(symptom), Z_SCORE_MIN);
        let whole = Period::new(window);
        if !window.chunks(length).all(is_bad)
            || (symptom == Symptom::ClientErrors && !whole.has_replaced_responses(baseline))
        {
            return None;
        }
        let worst = whole.sum.part(symptom);
        let limit = usual.share() + (worst.share() - usual.share()) / 3.0;
        let since_s = is_lasting(window, symptom, limit).then(|| find_start(slices, symptom, limit))?;
        // The regression may have begun before the window.
        let before =
            Period::new(&before[..before.partition_point(|(from_s, _)| *from_s < since_s)]).sum.part(symptom);
        Some(Self {
            symptom,
            since_s,
            ended_s: None,
            usual: (before.all >= BASELINE_REQUESTS_MIN).then(|| before.share()),
            share: worst.share(),
            worst,
        })
    }

    /// The highest share so far.
    #[must_use]
    pub fn peak(&self) -> f64 {
        self.worst.share()
    }

    /// Updates the share and the peak with the slices that have ended at `now_s`, and detects the recovery.
    pub fn update(&mut self, series: &Series, now_s: u64) {
        /// Fewer requests give no useful share.
        const REQUESTS_MIN: u64 = 10;
        let mut slices = series.until(now_s);
        slices.retain(|(from_s, _)| *from_s >= self.since_s);
        let last =
            |count: usize| Period::new(&slices[slices.len().saturating_sub(count)..]).sum.part(self.symptom);
        let now = (3..27).map(last).find(|now| now.all >= REQUESTS_MIN).unwrap_or_else(|| last(27));
        self.share = now.share();
        if now.share() > self.peak() {
            self.worst = now;
        }
        let usual = self.usual.unwrap_or(ERRORS_OF_NEW_ROUTES.share());
        let limit = usual + self.symptom.margin(usual).max((self.peak() - usual) / 10.0);
        let is_recovered = |count: usize| {
            let is_certain = count == BASELINE_SLICES || self.worst.z_score_above(last(count)) >= Z_SCORE_MIN;
            is_certain && last(count).share() < limit
        };
        if [4, 9, 27, BASELINE_SLICES].into_iter().any(is_recovered) {
            let last_bad = slices.iter().rfind(|(_, slice)| slice.part(self.symptom).share() >= limit);
            self.ended_s = Some(last_bad.map_or(now_s, |(from_s, _)| from_s + SLICE_S));
        }
    }
}

/// True if bursts don't explain the slices whose share is above `limit`. A burst can spoil two slices. So
/// five slices must be bad without a good slice after the first, or else most slices and at least seven.
fn is_lasting(window: &[(u64, Slice)], symptom: Symptom, limit: f64) -> bool {
    let parts = window.iter().map(|(_, slice)| slice.part(symptom)).filter(|part| part.all > 0);
    let from_first = parts.map(|part| part.share() > limit).skip_while(|is_bad| !is_bad);
    let (bad, all) = from_first.fold((0, 0), |(bad, all), is_bad| (bad + u32::from(is_bad), all + 1));
    (bad > 6 && bad * 2 > all) || (bad >= 5 && bad == all)
}

/// Returns the start of the slice from which most requests exceed the share `limit` (Page's CUSUM).
fn find_start(slices: &[(u64, Slice)], symptom: Symptom, limit: f64) -> u64 {
    let (mut excess, mut best) = (0.0, (f64::MIN, 0));
    for (from_s, slice) in slices.iter().rev() {
        let Proportion { bad, all } = slice.part(symptom);
        excess += bad as f64 - limit * all as f64;
        if excess > best.0 {
            best = (excess, *from_s);
        }
    }
    best.1
}

/// True if one node's share of a route's traffic may be part of a regression. Only then are the slices of
/// the other nodes needed.
fn is_suspect(series: &Series, now_s: u64) -> bool {
    const Z_SCORE_OF_SUSPECTS: f64 = 1.5;
    let slices = series.until(now_s);
    [5, 27].into_iter().any(|count| {
        let (before, window) = slices.split_at(slices.len().saturating_sub(count));
        let (before, window) = (Period::new(before).sum, Period::new(window).sum);
        Symptom::ALL.into_iter().any(|symptom| match (before.part(symptom), window.part(symptom)) {
            (_, Proportion { bad: 0, .. }) => false,
            (usual, _) if usual.all < BASELINE_REQUESTS_MIN => true,
            (usual, now) => {
                // Requests without a route are always client errors, so their rate counts too.
                let usual_rate = usual.bad as f64 / (slices.len() - count) as f64;
                has_risen(symptom, usual, now, Z_SCORE_OF_SUSPECTS)
                    || (usual.share() > 0.5 && now.bad as f64 > 1.5 * usual_rate * count as f64)
            }
        })
    })
}
