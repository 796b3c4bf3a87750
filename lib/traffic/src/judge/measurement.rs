//! Judges a guarded change against the traffic before it, and a canary against the stable upstream.
//!
//! Responses are counted in *slices* of a few seconds. A *period* is a run of slices, and
//! a *window* is a run of periods, each of which must show the harm. Harm gets a [`Doubt`] if
//! something other than the change explains it: a burst, an earlier outage, or the same failures
//! without the change.
//!
//! A window has at least three slices, so a phase or step lasts at least that long. Its totals are
//! judged too before it passes. A doubt needs only 2 standard deviations, because a wrong revert
//! can cause an outage. A first phase is also compared with the other nodes.

mod change;

use std::{cell::LazyCell, cmp::Reverse, ops::Range};

use base::clock::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    Client, Doubt, Failure, Harm, Responses, Symptom,
    compare::{
        BASELINE_REQUESTS_MIN, Baseline, UNKNOWN_ADDRESS, Z_SCORE_OF_TOTALS, compare,
        compare_shares, sort,
    },
    responses::{
        FIRST_SLICE_S, Key, NO_REVISION, OLDER_S, SLICE_S, Window, slice_start_s, whole_seconds,
    },
    visits::Visits,
};
use crate::Variant;

/// The windows that are judged. Each has three periods, so that a burst decides nothing.
const WINDOWS: [Window; 3] = [
    Window {
        periods: 3,
        slices_per_period: 1,
    },
    Window {
        periods: 3,
        slices_per_period: 3,
    },
    Window {
        periods: 3,
        slices_per_period: 9,
    },
];
/// The length of the longest of the [`WINDOWS`], in slices.
const WINDOW_SLICES_MAX: usize = 27;
/// The significance threshold for each period, in standard deviations. It is lower than for a
/// [`Regression`](super::Regression), because a rollout is judged for minutes, not for weeks.
const Z_SCORE_MIN: f64 = 3.0;
/// The threshold for evidence against acting. It is low, because waiting does less harm than a
/// wrong revert.
const Z_SCORE_OF_DOUBTS: f64 = 2.0;
/// The numbers of slices before a change in which an outage may have begun.
const OUTAGE_SLICES: [usize; 5] = [1, 2, 4, 9, 20];
/// The number of slices after a restart from which the regulars have a baseline of their own.
const REGULARS_SLICES_MIN: usize = 5;
/// The number of slices that one burst can spoil.
const SLICES_PER_BURST: usize = 2;
/// The maximum number of slices that count as bursts.
const BURST_SLICES_MAX: usize = 3 * SLICES_PER_BURST;
/// The minimum number of a canary's recent slices that are compared with an outage of the stable
/// side.
const CANARY_SLICES_MIN: usize = 4;
/// The number of slices after a change that show whether it has worked at first.
const FIRST_SLICES: usize = 6;
/// From this share on, harm is a lockout: hardly any request is served.
const LOCKOUT_SHARE: f64 = 0.95;

/// The traffic before and since the start of a guard's phase, or of a canary's step.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Measurement {
    /// The responses before the start.
    pub before: Responses,
    /// The responses since the start.
    pub after: Responses,
    /// The start of the first whole slice, in seconds since the Unix epoch.
    pub from_s: u64,
    /// The clients since the start. Only a guard has them.
    pub(super) visits: Visits,
}

/// A part of the responses that is judged: a window with its periods, or the totals without any.
struct View {
    times_s: Range<u64>,
    periods: Vec<Range<u64>>,
}

impl View {
    /// Returns the view that spans these periods, or `None` if there are none.
    fn from_periods(periods: Vec<Range<u64>>) -> Option<Self> {
        let times_s = periods.first()?.start..periods.last()?.end;
        Some(Self { times_s, periods })
    }

    /// Returns the harm in this part of `candidate`.
    fn compare(
        &self,
        baseline: &Responses,
        relation: Baseline,
        candidate: &Responses,
    ) -> Vec<Harm> {
        let concurrent =
            (relation == Baseline::Concurrent).then(|| baseline.during_s(&self.times_s));
        let baseline = concurrent.as_ref().unwrap_or(baseline);
        let candidate = candidate.during_s(&self.times_s);
        if !self.periods.is_empty() {
            let mut harms = compare(baseline, relation, &candidate, &self.periods, Z_SCORE_MIN);
            harms.retain(|harm| is_in_most_slices(harm, &candidate));
            return harms;
        }

        // Totals have no periods that filter out bursts. So check each harm again without its worst
        // slices.
        let mut harms = compare(baseline, relation, &candidate, &[], Z_SCORE_OF_TOTALS);
        for harm in &mut harms {
            if harm.doubt.is_some() || harm.consumer.is_some() {
                continue;
            }
            let rest = without_bursts(&candidate, harm.symptom);
            // A batch job may have had no other requests.
            if rest.sum().successes() < BASELINE_REQUESTS_MIN {
                continue;
            }
            let lasting = compare(baseline, relation, &rest, &[], Z_SCORE_MIN);
            if !confirms(&lasting, harm.symptom) {
                harm.doubt = Some(Doubt::Burst);
            }
        }
        harms
    }

    /// Removes or doubts the harms that are no worse than the end of the baseline, to which a
    /// revert would lead back.
    fn excuse_earlier_outage(
        &self,
        before: &Responses,
        relation: Baseline,
        after: &Responses,
        harms: &mut Vec<Harm>,
    ) {
        let candidate = after.during_s(&self.times_s);
        for slices in OUTAGE_SLICES {
            // Look for an outage in the last slices before the change.
            let baseline_end = before.last(slices);
            let baseline_start = before.during_s(&(0..before.start_of_last(slices)));
            let outage = find_lasting(&baseline_end, &baseline_start, Z_SCORE_OF_DOUBTS);
            let is_lockout = |harm: &Harm| {
                outage
                    .as_ref()
                    .is_some_and(|outage| is_new_lockout(harm, outage, &baseline_end))
            };

            // Drop a harm if the traffic was at least as bad before. Without an outage, that
            // evidence must be longer than a burst.
            if outage.is_some() || slices > SLICES_PER_BURST {
                let is_repair = no_worse_than(&candidate, &baseline_end);
                harms.retain(|harm| is_lockout(harm) || !is_repair(harm));
            }

            // Doubt the remaining harms, unless they are worse than the outage. Any failure is
            // worse than slow responses.
            let Some(outage) = &outage else { continue };
            let worse = self.compare(&baseline_end, relation, after);
            let has_eased = slices > SLICES_PER_BURST
                && has_outage_eased(outage.symptom, [&baseline_start, &baseline_end, after]);
            for harm in &mut *harms {
                let is_worse = if outage.symptom == Symptom::Slow {
                    harm.symptom != Symptom::Slow
                } else if harm.symptom == Symptom::Slow && has_eased {
                    false
                } else {
                    is_lockout(harm) || confirms(&worse, harm.symptom)
                };
                if !is_worse {
                    harm.doubt.get_or_insert(Doubt::Earlier);
                }
            }
        }
    }
}

/// True if a symptom has clearly risen, has lasted until a change, and has at least halved since.
/// On a quiet route, a window has too few requests to prove such a repair.
fn has_outage_eased(symptom: Symptom, [usual, outage, after]: [&Responses; 3]) -> bool {
    let end = outage.last(SLICES_PER_BURST);
    let [usual, outage, end, after] =
        [usual, outage, &end, after].map(|part| part.sum().proportion(symptom));
    let has_lasted = end.share() >= usual.share().midpoint(outage.share());
    has_lasted
        && outage.has_risen(symptom, usual, Z_SCORE_MIN)
        && after.share() * 2.0 <= outage.share()
}

/// True if `harms` has a harm with this symptom and without a doubt.
fn confirms(harms: &[Harm], symptom: Symptom) -> bool {
    harms
        .iter()
        .any(|harm| harm.doubt.is_none() && harm.symptom == symptom)
}

/// Leaves out the slices with the most responses of a symptom, but at most half of the slices.
fn without_bursts(responses: &Responses, symptom: Symptom) -> Responses {
    let mut slices = responses.slices();
    slices.sort_by_key(|(_, sum)| Reverse(sum.bad(symptom)));
    slices.truncate(BURST_SLICES_MAX.min(slices.len() / 2));
    let mut rest = responses.clone();
    for (at_s, _) in slices {
        rest.remove(&(at_s..at_s + 1));
    }
    rest
}

impl Measurement {
    /// Divides the series of a route at a revision, for a change that no guard has measured.
    /// Returns `None` once the first slices after it may have aged into the baseline.
    #[must_use]
    pub fn around(series: &Responses, changed_at: Timestamp, revision: u64) -> Option<Self> {
        let start_s = slice_start_s(changed_at);
        let is_old = |key: &Key| key.at_s == start_s && (1..revision).contains(&key.revision);
        let later = series.during_s(&(start_s..u64::MAX));
        if later.times_s().len() > WINDOW_SLICES_MAX {
            return None;
        }

        let mut before = series.during_s(&(OLDER_S..start_s));
        before.rows.extend(later.select(is_old).rows);
        // Just after a restart, the few regulars have too short a past to be judged by themselves.
        let is_restored = before
            .rows
            .iter()
            .any(|(key, _)| key.address == Some(UNKNOWN_ADDRESS));
        if is_restored && before.times_s().len() < REGULARS_SLICES_MIN {
            for (key, _) in &mut before.rows {
                key.is_regular = false;
            }
        }
        Some(Self {
            before,
            after: later.select(|key| !is_old(key)),
            from_s: start_s + SLICE_S,
            visits: Visits::default(),
        })
    }

    /// Leaves the time of an earlier incident out of the baseline.
    pub fn exclude_from_baseline(&mut self, times: &Range<Timestamp>) {
        self.before.remove(&whole_seconds(times));
    }

    /// Appends a slice to the responses since the start.
    pub(super) fn push(&mut self, at_s: u64, slice: &Responses) {
        self.after.push(at_s, slice);
        if let Some(end_s) = self.after.find_aged() {
            // The worst slices keep their time, so that `without_bursts` can still leave them out.
            let mut kept_s = self
                .after
                .busiest(BURST_SLICES_MAX, |key| key.symptom.and(Some(key.at_s)));
            kept_s.retain(|at_s| *at_s != OLDER_S);
            // So do the first slices, for `has_worked_at_first`.
            kept_s.extend(self.after.times_s().into_iter().take(FIRST_SLICES));
            self.after.age(end_s, &kept_s);
        }
    }

    /// Notes the clients of a slice, except in the requests of `old_revision` and earlier ones.
    /// The guard measures this number of `routes`.
    pub(super) fn add_visits(&mut self, slice: &Responses, old_revision: u64, routes: usize) {
        for (key, _) in &slice.rows {
            if key.revision == NO_REVISION || key.revision > old_revision {
                self.visits.add(key, routes);
            }
        }
    }

    /// Adds the measurement of another node or route. It begins when the last of them does.
    pub fn merge(&mut self, other: &Self) {
        self.merge_all(&[other]);
    }

    /// Like [`Self::merge`] for each of `others`, but without sorting all rows each time.
    pub(super) fn merge_all(&mut self, others: &[&Self]) {
        self.before
            .merge_all(others.iter().map(|other| &other.before));
        self.after
            .merge_all(others.iter().map(|other| &other.after));
        for other in others {
            self.visits.merge(&other.visits);
            self.from_s = self.from_s.max(other.from_s);
        }
    }

    /// Returns the measurement without the delays of busy machines.
    #[must_use]
    pub fn without_busy_machines(mut self) -> Self {
        self.before.excuse_busy_machines();
        self.after.excuse_busy_machines();
        self
    }

    /// Returns the measurement of the requests of all other clients.
    #[must_use]
    pub fn without(&self, client: &Client) -> Self {
        Self {
            before: self.before.without(client),
            after: self.after.without(client),
            from_s: self.from_s,
            visits: self.visits.clone(),
        }
    }

    /// Returns the measurement without the refusals of the consumers for which `is_locked_out` is
    /// true.
    #[must_use]
    pub fn without_lockouts(&self, is_locked_out: impl Fn(&str) -> bool) -> Self {
        let is_intended = |consumer: Option<&str>, failure: &Failure| {
            failure.is_refusal_by_policy() && consumer.is_some_and(&is_locked_out)
        };
        let mut rest = self.clone();
        for side in [&mut rest.before, &mut rest.after] {
            side.rows.retain(|(key, _)| {
                let failure = key.failure.as_deref();
                !failure.is_some_and(|failure| is_intended(key.consumer.as_deref(), failure))
            });
        }
        rest.visits.remove_losses(is_intended);
        rest
    }

    /// Returns the newest windows of the slices that have ended at `now`, or else the totals.
    fn views(&self, candidate: &Responses, now: Option<Timestamp>) -> Vec<View> {
        let Some(now) = now else {
            return vec![View {
                times_s: 0..u64::MAX,
                periods: Vec::new(),
            }];
        };

        let finished = candidate.during_s(&(self.from_s.max(FIRST_SLICE_S)..slice_start_s(now)));
        WINDOWS
            .into_iter()
            .filter_map(|window| finished.last_periods(window))
            .filter_map(View::from_periods)
            .collect()
    }

    /// Like [`Self::judge_change`], for a canary. It is compared with the stable side in the same
    /// slices. In the last step that side has no requests, so its responses in the step before
    /// count.
    #[must_use]
    pub fn judge_canary(&self, is_last_step: bool, now: Option<Timestamp>) -> Vec<Harm> {
        let stable = self.after.of_side(Variant::Stable);
        let canary = self.after.of_side(Variant::Canary);
        if is_last_step {
            // If there was no step before, the earlier requests have no side.
            let mut sides = [Variant::Stable, Variant::None]
                .into_iter()
                .map(|side| self.before.of_side(side));
            let before = sides
                .find(|side| side.sum().requests() > 0)
                .unwrap_or_default();
            return self.judge_against(&before, Baseline::Shares, &canary, None, now);
        }

        let views = self.views(&canary, now);
        let mut harms: Vec<Harm> = views
            .iter()
            .flat_map(|view| view.compare(&stable, Baseline::Concurrent, &canary))
            .collect();

        // The stable side may have failed just now.
        for slices in OUTAGE_SLICES {
            // The comparison is expensive, and is only needed if there is a harm.
            let is_excused = LazyCell::new(|| {
                let recent_canary = canary.last(slices.max(CANARY_SLICES_MIN));
                no_worse_than(&recent_canary, &stable.last(slices))
            });
            for harm in harms.iter_mut().filter(|harm| is_excused(harm)) {
                harm.doubt.get_or_insert(Doubt::Alike);
            }
        }
        sort(&mut harms);
        harms
    }

    /// Returns the harm in `after` compared with the earlier responses `before`, the worst first.
    /// Adds doubts for an earlier outage, and for the same harm in the `control` group.
    fn judge_against(
        &self,
        before: &Responses,
        relation: Baseline,
        after: &Responses,
        control: Option<&Self>,
        now: Option<Timestamp>,
    ) -> Vec<Harm> {
        let mut harms = Vec::new();
        for view in self.views(after, now) {
            let mut view_harms = view.compare(before, relation, after);
            view_harms.retain(|harm| now.is_none() || stands_out(harm, before, after));
            if view_harms.is_empty() {
                continue;
            }

            view.excuse_earlier_outage(before, relation, after, &mut view_harms);
            for harm in &mut view_harms {
                if control.is_some_and(|control| control.fails_alike(after, &view, harm)) {
                    harm.doubt.get_or_insert(Doubt::Alike);
                }
            }
            harms.extend(view_harms);
        }
        sort(&mut harms);
        harms
    }

    /// True if this control group has the harm too, and `changed` does not have clearly more of it.
    fn fails_alike(&self, changed: &Responses, view: &View, harm: &Harm) -> bool {
        let symptom = harm.symptom;
        let mut control = self.after.during_s(&view.times_s);
        // One address may provoke the symptom, so it only counts if there is hardly any other.
        if let Some(worst) = control.worst_address(symptom) {
            let others = control.without(&worst);
            if others.sum().requests() >= BASELINE_REQUESTS_MIN {
                control = others;
            }
        }

        let [usual, current] = [&self.before, &control].map(|side| side.sum().proportion(symptom));
        if !current.has_risen(symptom, usual, Z_SCORE_OF_DOUBTS) {
            return false;
        }
        let changed = changed.during_s(&view.times_s);
        harm.is_half_reached_by(current.share())
            || !confirms(
                &compare_shares(&control, &changed, Z_SCORE_OF_TOTALS),
                symptom,
            )
    }
}

/// Returns the worst harm that most slices of `responses` seem to have more often than the
/// baseline.
fn find_lasting(responses: &Responses, baseline: &Responses, z_score_min: f64) -> Option<Harm> {
    compare_shares(baseline, responses, z_score_min)
        .into_iter()
        .filter(|harm| harm.doubt.is_none() && !harm.is_minor)
        .find(|harm| is_in_most_slices(harm, responses))
}

/// True if `harm` is a lockout, and the `earlier` harm at the `end` of the baseline was mild. On a
/// quiet route, that end has too few requests for a significant comparison.
fn is_new_lockout(harm: &Harm, earlier: &Harm, end: &Responses) -> bool {
    if harm.symptom == Symptom::Slow || harm.share < LOCKOUT_SHARE {
        return false;
    }

    let end = harm.select(end).sum();
    let has_served_a_third = end.good(earlier.symptom) * 3 > end.requests();
    let is_same = earlier.symptom == harm.symptom && earlier.failure == harm.failure;
    let is_unrelated_blip = !is_same && end.requests() < BASELINE_REQUESTS_MIN;
    has_served_a_third || is_unrelated_blip
}

/// Returns a predicate that is true for a harm of `candidate` if `other` has lasting failures that
/// are at least as bad.
fn no_worse_than(candidate: &Responses, other: &Responses) -> impl Fn(&Harm) -> bool + use<> {
    let failing = find_lasting(other, candidate, Z_SCORE_MIN)
        .map(|harm| harm.symptom)
        .filter(|symptom| *symptom != Symptom::Slow);
    let is_better = candidate.sum().is_better_than(other.sum());
    // Worse symptoms sort first.
    move |harm| failing.is_some_and(|symptom| is_better || symptom <= harm.symptom)
}

/// True if the harm of a window is large, or also significant in the recent responses as a whole. A
/// guard judges many windows against one baseline, so some of them are a little worse by chance.
fn stands_out(harm: &Harm, before: &Responses, after: &Responses) -> bool {
    const LARGE_RISE: f64 = 0.15;
    if harm.share - harm.usual >= LARGE_RISE {
        return true;
    }

    let [before, after] = [before, after].map(|side| harm.select(side));
    let usual = before.sum().proportion(harm.symptom);
    let recent = after.last(WINDOW_SLICES_MAX).sum().proportion(harm.symptom);
    let z_score_min = Z_SCORE_OF_TOTALS * before.noise_with(&after, harm.symptom);
    usual.all < BASELINE_REQUESTS_MIN || recent.z_score_above(usual) >= z_score_min
}

/// True if bursts don't explain the harm.
fn is_in_most_slices(harm: &Harm, responses: &Responses) -> bool {
    let slices = harm.find_in_slices(responses);
    slices.iter().filter(|is_bad| **is_bad).count() * 2 > slices.len()
}
