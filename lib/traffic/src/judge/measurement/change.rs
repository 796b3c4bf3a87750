//! Judges a guarded change.
//!
//! Errors and slow responses count by their share. Scanners can add any number of client errors and
//! redirects, while retries and growth distort all rates. So for these, the judge asks what the
//! [regulars](crate::judge::regulars) get. If it knows too few regulars, it has only the shares and
//! the rates of all requests.
//!
//! The failures of regulars count by share, and their success excuses the failures of strangers.
//! Without enough regulars, the refusals of a policy or match that the change has touched count by
//! share. A clear rise of any symptom prevents `passed`, even with an excuse.

use std::collections::BTreeSet;

use base::clock::Timestamp;

use super::{FIRST_SLICES, Measurement, confirms};
use crate::judge::{
    Doubt, Failure, Harm, Outcomes, Responses, SLICE_S, Symptom,
    compare::{BASELINE_REQUESTS_MIN, Baseline, sort},
    responses::FIRST_SLICE_S,
    visits::usual_proportion,
};

/// Clients get this many seconds to retry before they count as lost.
const RETRY_TIME_S: u64 = 3 * SLICE_S;
/// So many regulars stand for all clients.
const REPRESENTATIVE_REGULARS: usize = 50;
/// Fewer regulars stand for all clients if they have these shares of the successes before and
/// after the change.
const REPRESENTATIVE_SHARE_BEFORE: f64 = 0.5;
const REPRESENTATIVE_SHARE_AFTER: f64 = 0.25;
/// Without the address with the most failures, so many must remain.
const OTHERS_FAILURES_MIN: u64 = 10;
/// The significance threshold for a rise of the totals, in standard deviations.
const Z_SCORE_OF_RISES: f64 = 2.5;
/// The significance threshold for the evidence that a change has worked at first.
const Z_SCORE_OF_GOOD_STARTS: f64 = 4.0;
/// The number of slices in which clients first meet a change. The first of them is only a part.
const OPENING_SLICES: usize = 3;
/// The minimum rise of a failure's share in these slices, and its significance threshold.
const FIRST_RISE_MIN: f64 = 0.08;
const Z_SCORE_OF_FIRST_FAILURES: f64 = 4.0;
/// The number of recent slices from which the lost successes are estimated.
const RECENT_SLICES: usize = 9;
/// The number of slices that show the present mix of routes in a sum, of which some may be new.
const MIX_SLICES: usize = 5;

impl Measurement {
    /// Returns the harm since a change, the worst first. `control` is the measurement of the nodes
    /// that don't serve the change. Judges the newest slices that have ended at `now`, or the
    /// totals if that is `None`.
    #[must_use]
    pub fn judge_change(&self, control: Option<&Self>, now: Option<Timestamp>) -> Vec<Harm> {
        // A fall of the rate of successes shows that they were replaced.
        let mut harms =
            self.judge_against(&self.before, Baseline::Earlier, &self.after, control, now);

        let regulars = self.of_regulars();
        let is_representative = self.is_represented_by(&regulars);
        let mut by_share = self.judge_shares(control, now);
        by_share.retain(|harm| harm.symptom.can_be_added());
        if !is_representative {
            let lost = self.judge_clients(control, now).into_iter();
            by_share.extend(lost.map(|harm| self.doubt_if_steady(harm)));
        }
        by_share.retain(|harm| !confirms(&harms, harm.symptom));
        harms.extend(by_share.into_iter().map(|harm| Harm {
            may_be_added: true,
            ..harm
        }));

        for harm in &mut harms {
            if is_representative && self.spares(&regulars, harm) {
                harm.doubt.get_or_insert(Doubt::Strangers);
            }
        }
        if regulars.has_baseline() {
            harms.extend(regulars.judge_shares(control, now));
            harms.extend(regulars.judge_clients(control, now));
        }
        sort(&mut harms);
        harms
    }

    fn of_regulars(&self) -> Self {
        Self {
            before: self.before.of_regulars(),
            after: self.after.of_regulars(),
            from_s: self.from_s,
            visits: self.visits.of_regulars(),
        }
    }

    /// True if a harm to many clients would show among the regulars.
    fn is_represented_by(&self, regulars: &Self) -> bool {
        let share = |part: &Responses, all: &Responses| {
            part.sum().successes() as f64 / all.sum().successes().max(1) as f64
        };
        // If all other clients are locked out, even a monitor has most of the later successes.
        let are_most = share(&regulars.before, &self.before) > REPRESENTATIVE_SHARE_BEFORE
            && share(&regulars.after, &self.after) > REPRESENTATIVE_SHARE_AFTER;
        regulars.has_baseline() && (are_most || regulars.visits.len() >= REPRESENTATIVE_REGULARS)
    }

    fn has_baseline(&self) -> bool {
        self.before.sum().successes() >= BASELINE_REQUESTS_MIN
    }

    /// True if strangers can have added a harm, and the regulars have little or none of it.
    fn spares(&self, regulars: &Self, harm: &Harm) -> bool {
        let share = |side: &Responses| side.sum().proportion(harm.symptom).share();
        let rise = |part: &Self| share(&part.after) - share(&part.before);
        let is_shared = regulars.has_risen(harm.symptom) && rise(regulars) > rise(self) / 3.0;
        harm.symptom.can_be_added() && harm.consumer.is_none() && !is_shared
    }

    /// True if the share of a symptom is clearly higher since the change.
    fn has_risen(&self, symptom: Symptom) -> bool {
        let [usual, current] =
            [&self.before, &self.after].map(|side| side.sum().proportion(symptom));
        let noise = self.before.noise_with(&self.after, symptom);
        current.has_risen(symptom, usual, noise * Z_SCORE_OF_RISES)
    }

    /// Returns the symptoms whose share has risen for many clients.
    fn judge_shares(&self, control: Option<&Self>, now: Option<Timestamp>) -> Vec<Harm> {
        let mut harms =
            self.judge_against(&self.before, Baseline::Shares, &self.after, control, now);
        // Even a route's only address is not enough here. It may be a proxy with scanners behind it.
        harms.retain(|harm| {
            let worst = self.after.worst_address(harm.symptom);
            let others =
                worst.map(|address| self.after.without(&address).sum().proportion(harm.symptom));
            let is_shared = others.is_some_and(|others| others.bad >= OTHERS_FAILURES_MIN);
            harm.consumer.is_none() && is_shared
        });
        harms
    }

    /// Returns the failures by which clients are lost.
    fn judge_clients(&self, control: Option<&Self>, now: Option<Timestamp>) -> Vec<Harm> {
        if now.is_some_and(|now| now.as_secs() < self.from_s + RETRY_TIME_S) {
            return Vec::new();
        }

        let mut harms = self
            .visits
            .find_harms(&self.before, self.from_s, now.is_none());
        for harm in &mut harms {
            if control.is_some_and(|control| control.has_risen(harm.symptom)) {
                harm.doubt.get_or_insert(Doubt::Alike);
            }
        }
        harms
    }

    /// Doubts the loss of clients unless their failure has doubled. A scanner can have many
    /// addresses and few requests.
    fn doubt_if_steady(&self, mut harm: Harm) -> Harm {
        if self
            .after
            .proportion_of(harm.symptom, &harm.failure)
            .share()
            < 2.0 * harm.usual
        {
            harm.doubt.get_or_insert(Doubt::Chance);
        }
        harm
    }

    /// Returns a harm with its shares among all requests. It may have been found among the
    /// regulars, or for one failure, and then its shares lack the usual failures of the others.
    #[must_use]
    pub fn among_all_requests(&self, harm: Harm) -> Harm {
        let shares = |side: &Responses| {
            let side = harm.select(side);
            [side.sum(), side.last(MIX_SLICES).sum()]
                .map(|sum| sum.proportion(harm.symptom).share())
        };
        let usual = shares(&self.before).into_iter().fold(1.0, f64::min);
        let current = shares(&self.after).into_iter().fold(0.0, f64::max);
        // If the other failures have stopped, they are no part of the shares.
        if usual <= harm.usual || current <= usual {
            return harm;
        }

        let remaining_successes = (1.0 - harm.share) / (1.0 - harm.usual);
        Harm {
            usual,
            share: 1.0 - (1.0 - usual) * remaining_successes,
            ..harm
        }
    }

    /// True if the first requests of a revision had clearly less of a harm, and no other trouble.
    #[must_use]
    pub fn has_worked_at_first(&self, revision: u64, harm: &Harm) -> bool {
        let [before, after] = [&self.before, &self.after].map(|side| harm.select(side));
        let start = after.select(|key| key.at_s >= FIRST_SLICE_S && key.revision >= revision);
        let usual_slow = before.sum().proportion(Symptom::Slow);
        // The harm may be new, or may have ended.
        let later =
            [after.sum(), after.last(RECENT_SLICES).sum()].map(|sum| sum.proportion(harm.symptom));

        let mut first = Outcomes::default();
        for (at_s, slice) in start.slices().into_iter().take(FIRST_SLICES) {
            first += slice;
            let early = first.proportion(harm.symptom);
            let is_slower = first.proportion(Symptom::Slow).has_risen(
                Symptom::Slow,
                usual_slow,
                Z_SCORE_OF_RISES,
            );
            let is_clean = at_s >= self.from_s && early.share() < harm.slice_limit() && !is_slower;
            if is_clean
                && later
                    .iter()
                    .any(|later| later.z_score_above(early) >= Z_SCORE_OF_GOOD_STARTS)
            {
                return true;
            }
        }
        false
    }

    /// True if the requests of a revision have had a symptom from their first seconds on.
    #[must_use]
    pub fn has_failed_at_once(&self, revision: u64, symptom: Symptom) -> bool {
        let first = self.after.select(|key| {
            (FIRST_SLICE_S..=self.from_s).contains(&key.at_s) && key.revision >= revision
        });
        let usual = self.before.sum().proportion(symptom);
        first
            .sum()
            .proportion(symptom)
            .has_risen(symptom, usual, Z_SCORE_OF_RISES)
    }

    /// Returns the failures that many of the first requests after a change have got, from more than
    /// one address. Their clients may give up at once, so that no lasting harm shows.
    #[must_use]
    pub fn find_first_failures(&self) -> Vec<Harm> {
        let times_s = self.after.times_s();
        let end_s = times_s.get(OPENING_SLICES).copied().unwrap_or(u64::MAX);
        let first = self.after.during_s(&(FIRST_SLICE_S..end_s));
        let keys = first.rows.iter().map(|(key, _)| key);
        let failures: BTreeSet<(Symptom, &Failure)> = keys
            .filter_map(|key| key.symptom.zip(key.failure.as_deref()))
            .collect();

        let mut harms = Vec::new();
        for (symptom, failure) in failures {
            let usual = usual_proportion(&self.before, symptom, failure);
            let failing = first.select(|key| key.failure.as_deref() == Some(failure));
            let Some(worst) = failing.worst_address(symptom) else {
                continue;
            };
            let share = first.proportion_of(symptom, failure).share();
            let others = first.without(&worst).proportion_of(symptom, failure);
            if share - usual.share() >= FIRST_RISE_MIN
                && others.share() > usual.share()
                && others.z_score_above(usual) >= Z_SCORE_OF_FIRST_FAILURES
            {
                harms.push(Harm::new(symptom, usual.share(), share, failure.clone()));
            }
        }
        harms
    }

    /// Returns a symptom whose share has clearly risen: among all requests, among those of regulars,
    /// or among all clients. Unlike [`Self::judge_change`], it accepts no excuse.
    #[must_use]
    pub fn find_rise(&self) -> Option<Harm> {
        let of_requests = [self, &self.of_regulars()].into_iter().find_map(|part| {
            let symptom = Symptom::ALL
                .into_iter()
                .find(|symptom| part.has_risen(*symptom))?;
            let [usual, share] =
                [&part.before, &part.after].map(|side| side.sum().proportion(symptom).share());
            Some(Harm::new(symptom, usual, share, Failure::default()))
        });
        of_requests.or_else(|| {
            let lost = self.judge_clients(None, None);
            lost.into_iter().find(|harm| harm.doubt.is_none())
        })
    }

    /// Estimates how many successes per second are lost since the change.
    #[must_use]
    pub fn lost_per_s(&self) -> f64 {
        let before = self.before.sum();
        let recent = self.after.last(RECENT_SLICES);
        let usual_per_s = self.before.rate(before.successes());
        let served_per_s = recent.rate(recent.sum().successes());

        // The rate misses the loss if traffic has grown, and the share if clients have given up.
        // Retries and scanners inflate the loss by share, so the usual rate limits it.
        let usual_share = before.successes() as f64 / before.requests().max(1) as f64;
        let by_share = usual_share * recent.rate(recent.sum().requests()) - served_per_s;
        (usual_per_s - served_per_s)
            .max(by_share.min(usual_per_s))
            .max(0.0)
    }
}
