//! Judges a guarded change against the traffic before it, and a canary against the stable upstream.

use std::ops::Range;

use super::{
    BASELINE_REQUESTS_MIN, Baseline, Period, SLICE_S, Series, Slice, Symptom, compare, has_risen,
    usual_or_default,
};

/// The lengths of a period in seconds. A window has three periods, so one burst decides nothing.
const PERIODS_S: [u64; 3] = [SLICE_S, 3 * SLICE_S, 9 * SLICE_S];
/// The significance threshold for each period, in standard deviations. It is lower than for a
/// [`Regression`](super::Regression), because a rollout is judged for minutes, not for weeks.
const Z_SCORE_MIN: f64 = 3.0;
/// The minimum rise of a canary's share of client errors. The two sides have different clients.
const CANARY_CLIENT_ERRORS_MARGIN: f64 = 0.2;

/// The reason why a change or a canary is harmful.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Rise {
    /// The kind of bad responses.
    pub symptom: Symptom,
    /// Their share in the baseline, from 0 to 1. It is 0 if there is no baseline.
    pub usual: f64,
    /// Their share in the judged time, from 0 to 1.
    pub share: f64,
}

/// Three consecutive periods of the same length.
struct Window {
    times_s: Range<u64>,
    period_s: u64,
}

impl Window {
    fn periods(&self) -> impl Iterator<Item = Range<u64>> {
        let start_s = |number: u64| self.times_s.start + number * self.period_s;
        (0..3).map(move |number| start_s(number)..start_s(number + 1))
    }
}

/// Returns the first rise that `judge` finds in the newest windows that fit between the two times.
fn find_rise(from_s: u64, now_s: u64, judge: impl Fn(Symptom, Window) -> Option<Rise>) -> Option<Rise> {
    let end_s = now_s / SLICE_S * SLICE_S;
    let mut ways = Symptom::ALL.into_iter().flat_map(|symptom| PERIODS_S.map(|period_s| (symptom, period_s)));
    ways.find_map(|(symptom, period_s)| {
        let start_s = end_s.checked_sub(3 * period_s).filter(|start_s| *start_s >= from_s)?;
        judge(symptom, Window { times_s: start_s..end_s, period_s })
    })
}

/// Judges the traffic `after` a change. `from_s` is the start of the first whole slice after the change.
/// Reads the last 27 slices that have ended at `now_s`. Times are in seconds since the Unix epoch.
#[must_use]
pub fn judge_change(baseline: &Baseline, after: &Series, from_s: u64, now_s: u64) -> Option<Rise> {
    find_rise(from_s, now_s, |symptom, window| {
        let before = baseline.usual(symptom);
        let usual = usual_or_default(symptom, before)?;
        let is_bad = |times_s| has_risen(symptom, usual, after.sum(&times_s).part(symptom), Z_SCORE_MIN);
        let whole = Period { sum: after.sum(&window.times_s), seconds: 3 * window.period_s };
        let is_harmful = window.periods().all(is_bad)
            && (symptom != Symptom::ClientErrors || has_locked_out_clients(whole, baseline.minute));
        is_harmful.then(|| Rise {
            symptom,
            usual: if before.all >= BASELINE_REQUESTS_MIN { before.share() } else { 0.0 },
            share: whole.sum.part(symptom).share(),
        })
    })
}

/// True if the 4xx after a change have replaced other responses. The baseline of a guard ages, so the
/// traffic may have drifted. The other responses must therefore fall by half of the rise, or by half.
fn has_locked_out_clients(now: Period, baseline: Period) -> bool {
    let (rise, fall) = now.rise_and_fall(baseline);
    if fall < baseline.rate(Slice::accepted) / 2.0 {
        return fall >= rise / 2.0 && now.has_replaced_responses(baseline);
    }
    // Refused clients may back off. Then their 4xx explain only a small part of the fall.
    let has_more_client_errors = rise > 0.0 && now.has_other_rate(baseline, |sum| sum.client_errors);
    now.has_replaced_responses(baseline)
        || (has_more_client_errors && now.has_other_rate(baseline, Slice::accepted))
}

/// Judges a canary against the stable side in the same periods, so an outage of both fails no canary.
/// The times are as for [`judge_change`].
#[must_use]
pub fn judge_canary(stable: &Series, canary: &Series, from_s: u64, now_s: u64) -> Option<Rise> {
    find_rise(from_s, now_s, |symptom, window| {
        let judge = |times_s: &Range<u64>| {
            compare_sides(symptom, stable.sum(times_s), canary.sum(times_s), Z_SCORE_MIN)
        };
        window.periods().try_for_each(|times_s| judge(&times_s).map(drop))?;
        judge(&window.times_s)
    })
}

/// Judges a canary by the sums of a whole step. This finds the harm of a canary with too few requests for
/// [`judge_canary`].
#[must_use]
pub fn judge_canary_totals(stable: Slice, canary: Slice) -> Option<Rise> {
    Symptom::ALL.into_iter().find_map(|symptom| compare_sides(symptom, stable, canary, compare::Z_SCORE_MIN))
}

fn compare_sides(symptom: Symptom, stable: Slice, canary: Slice, z_score_min: f64) -> Option<Rise> {
    let (usual, now) = (stable.part(symptom), canary.part(symptom));
    // If all clients happen to get the canary, it is judged like a new route.
    let expected = if usual.all == 0 { usual_or_default(symptom, usual)? } else { usual };
    let is_worse = has_risen(symptom, expected, now, z_score_min)
        && (symptom != Symptom::ClientErrors || now.share() >= usual.share() + CANARY_CLIENT_ERRORS_MARGIN);
    is_worse.then(|| Rise { symptom, usual: usual.share(), share: now.share() })
}
