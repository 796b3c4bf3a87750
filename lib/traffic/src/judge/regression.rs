//! Decides whether the traffic of a route has become worse, since when, and whether it has
//! recovered.
//!
//! A route's *series* has its responses in *slices* of a few seconds. The newest slices are divided
//! into *periods*, and each period is compared with the traffic before them.
//!
//! A *share* is the fraction of responses with a [`Symptom`], such as errors. A [`Harm`] is a rise
//! of that share above the *usual* one, which is the share in the baseline. A harm has a *doubt* if
//! there is a reason not to act on it, for example because it affects only one client.

use std::ops::Range;

use base::clock::Timestamp;

use super::{
    Harm, Outcomes, Responses, SLICE_S, Symptom,
    compare::{BASELINE_REQUESTS_MIN, Baseline, compare, compare_shares, find_failure},
    proportion::Proportion,
    responses::{Window, slice_start_s, whole_seconds},
};

/// The windows that are judged. Busy routes are judged after 15 s, and quiet routes after 9 or 27
/// slices with requests.
const WINDOWS: [Window; 3] = [
    Window {
        periods: 5,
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
/// The significance threshold for each period, in standard deviations.
const Z_SCORE_MIN: f64 = 3.5;
/// The threshold for a recovery that is expected, because the cause has been removed.
const Z_SCORE_AFTER_REPAIR: f64 = 2.0;
/// Look-back lengths for measuring the current share, in slices. The shortest length that contains
/// enough requests is used.
const SHARE_SLICES: [usize; 5] = [3, 4, 6, 9, 27];
/// Look-back lengths for detecting a recovery, in slices. A recovery in any of them is enough.
const RECOVERY_SLICES: [usize; 3] = [4, 9, 27];
/// How many recent slices are examined to find what the bad responses have in common.
const FAILURE_SLICES: usize = 9;
/// How many recent slices are searched for the client with the most failures.
const WORST_CLIENT_SLICES: usize = 4;
/// The lengths of the shortest and the longest of the [`WINDOWS`], in slices.
const SUSPECT_SLICES: [usize; 2] = [5, 27];
/// The minimum run of bad slices that counts as a regression. Shorter runs may be brief bursts of
/// failures, each of which can straddle two slices.
const UNBROKEN_BAD_SLICES_MIN: usize = 5;
/// The minimum number of bad slices if good slices lie between them.
const SCATTERED_BAD_SLICES_MIN: usize = 7;
/// A look-back length that covers a whole series.
const ALL_SLICES: usize = usize::MAX;

/// A time in which traffic is worse than its baseline.
#[derive(Debug, Clone, PartialEq)]
pub struct Regression {
    /// The harm, with its share now.
    pub harm: Harm,
    /// The start of the first bad slice.
    pub since: Timestamp,
    /// The end of the last bad slice, once the traffic has recovered.
    pub ended_at: Option<Timestamp>,
    /// False for a route that has failed from its start.
    pub has_baseline: bool,
    /// The counts of bad and of all requests when the share was at its peak.
    worst: Proportion,
}

impl Regression {
    /// Judges the slices that have ended at `now`. Ignores the times of `earlier` regressions.
    /// Check [`Harm::may_be_added`]: such a regression may only be a scanner.
    #[must_use]
    pub fn find(series: &Responses, now: Timestamp, earlier: &[Range<Timestamp>]) -> Option<Self> {
        let mut ended = series.during_s(&(0..slice_start_s(now)));
        for times in earlier {
            ended.remove(&whole_seconds(times));
        }

        // Prefer certain harm, then harm to many clients over the lockout of one consumer, and then
        // the worst symptom.
        let mut regression = WINDOWS
            .into_iter()
            .filter_map(|window| ended.last_periods(window))
            .filter_map(|periods| Self::find_in(&ended, &periods))
            .min_by_key(|Self { harm, .. }| {
                (harm.may_be_added, harm.consumer.is_some(), harm.symptom)
            })?;
        regression.update(series, now);
        regression.ended_at.is_none().then_some(regression)
    }

    /// Returns the regression of a harm that a change at `changed_at` has caused in `series`.
    #[must_use]
    pub fn from_change(harm: Harm, series: &Responses, changed_at: Timestamp) -> Self {
        let changed_s = slice_start_s(changed_at);
        let affected = harm.select(series).during_s(&(changed_s..u64::MAX));
        let is_bad = |sum: &Outcomes| sum.proportion(harm.symptom).share() > harm.slice_limit();
        let first_bad = affected.slices().into_iter().find(|(_, sum)| is_bad(sum));
        let since = Timestamp::from_secs(first_bad.map_or(changed_s, |(at_s, _)| at_s));

        let worst = affected.since(since).sum().proportion(harm.symptom);
        Self {
            worst,
            harm: Harm {
                share: worst.share(),
                ..harm
            },
            since,
            ended_at: None,
            has_baseline: true,
        }
    }

    /// Returns a regression if each of the periods is worse than the traffic before the first.
    fn find_in(series: &Responses, periods: &[Range<u64>]) -> Option<Self> {
        let from_s = periods.first()?.start;
        let before = series.during_s(&(0..from_s));
        let window = series.during_s(&(from_s..u64::MAX));
        let find_harm = |relation| {
            let harms = compare(&before, relation, &window, periods, Z_SCORE_MIN);
            harms.into_iter().find(|harm| harm.doubt.is_none())
        };
        // Retries and growth can hide that refusals have replaced successes.
        let harm = find_harm(Baseline::Earlier).or_else(|| {
            let harm = find_harm(Baseline::Shares).filter(|harm| harm.symptom.can_be_added())?;
            Some(Harm {
                may_be_added: true,
                ..harm
            })
        })?;

        let harmed_series = harm.select(series);
        let harmed_window = harm.select(&window);
        if !is_lasting(&harm.find_in_slices(&harmed_window)) {
            return None;
        }
        let since_s = find_start(&harmed_series.slices(), harm.symptom, harm.slice_limit());

        // The regression may have begun before the window.
        let usual = harmed_series
            .during_s(&(0..since_s.min(from_s)))
            .sum()
            .proportion(harm.symptom);
        let worst = harmed_window.sum().proportion(harm.symptom);
        let has_baseline = usual.all >= BASELINE_REQUESTS_MIN;
        let harm = Harm {
            usual: if has_baseline { usual.share() } else { 0.0 },
            ..harm
        };
        Some(Self {
            harm,
            since: Timestamp::from_secs(since_s),
            ended_at: None,
            has_baseline,
            worst,
        })
    }

    /// The highest share so far.
    #[must_use]
    pub fn peak(&self) -> f64 {
        self.worst.share()
    }

    /// True if the newest responses are neither good nor have the symptom, as when refusals have
    /// replaced errors. They show neither the harm nor a recovery.
    #[must_use]
    pub fn is_displaced(&self, series: &Responses) -> bool {
        let recent = self.harm.select(series).last(UNBROKEN_BAD_SLICES_MIN).sum();
        recent.requests() > 0 && recent.proportion(self.harm.symptom).all == 0
    }

    /// Returns the start of the first of the newest slices that has the harm's present failure.
    #[must_use]
    pub fn failure_since(&self, series: &Responses) -> Option<Timestamp> {
        let latest = self.harm.select(series).last(FAILURE_SLICES);
        latest
            .select(|key| key.failure.as_deref() == Some(&self.harm.failure))
            .first_slice_at()
    }

    /// Updates the harm with the slices that have ended at `now`, and detects the recovery. Only
    /// successes end a regression: neither time nor a pause of the clients does.
    pub fn update(&mut self, series: &Responses, now: Timestamp) {
        /// Fewer requests give no useful share.
        const REQUESTS_MIN: u64 = 10;
        let harmed_series = self.harm.select(series);
        let symptom = self.harm.symptom;
        let affected = harmed_series.during_s(&(self.since.as_secs()..slice_start_s(now)));

        let recent = SHARE_SLICES
            .into_iter()
            .map(|count| affected.last(count).sum().proportion(symptom))
            .find(|recent| recent.all >= REQUESTS_MIN);
        if let Some(recent) = recent {
            self.harm.share = recent.share();
            if recent.share() > self.peak() {
                self.worst = recent;
            }
        }

        // Update the failure only while the share is at least halfway to its peak.
        if self.harm.share * 2.0 >= self.peak() + self.harm.usual {
            let baseline = harmed_series.during(Timestamp::EPOCH..self.since);
            let latest = affected.last(FAILURE_SLICES);
            if let Some(failure) = find_failure(&baseline, &latest, symptom) {
                self.harm.failure = failure;
            }
        }

        self.ended_at = self.find_end(&affected);
        // One client can't keep the regression open by failures of its own.
        if self.ended_at.is_none()
            && let Some(client) = affected.last(WORST_CLIENT_SLICES).worst_address(symptom)
        {
            self.ended_at = self.find_end(&affected.without(&client));
        }
    }

    /// Ends the regression if the traffic has been healthy since its cause was removed. One slice
    /// can be enough.
    pub fn end_if_repaired(&mut self, series: &Responses, repaired_at: Timestamp, now: Timestamp) {
        let times_s = slice_start_s(repaired_at)..slice_start_s(now);
        let since_repair = self.harm.select(series).during_s(&times_s);
        if self.is_recovered(&since_repair, Z_SCORE_AFTER_REPAIR) {
            self.ended_at.get_or_insert(repaired_at);
        }
    }

    /// The share below which traffic is healthy: within the symptom's margin, or a tenth of the
    /// rise.
    fn healthy_limit(&self) -> f64 {
        let Harm { symptom, usual, .. } = self.harm;
        usual + symptom.margin(usual).max((self.peak() - usual) / 10.0)
    }

    /// True if these responses are healthy, and their share is significantly below the peak.
    fn is_recovered(&self, responses: &Responses, z_score_min: f64) -> bool {
        let recent = responses.sum().proportion(self.harm.symptom);
        recent.share() < self.healthy_limit() && self.worst.z_score_above(recent) >= z_score_min
    }

    /// Returns the end of the last bad slice, if the traffic has recovered.
    fn find_end(&self, affected: &Responses) -> Option<Timestamp> {
        let is_recovered = |count| self.is_recovered(&affected.last(count), Z_SCORE_MIN);
        if !RECOVERY_SLICES.into_iter().any(is_recovered) {
            return None;
        }

        let symptom = self.harm.symptom;
        let limit = self.healthy_limit();
        let slices = affected.slices();
        let last_bad = slices
            .iter()
            .rfind(|(_, sum)| sum.proportion(symptom).share() >= limit);
        match last_bad {
            Some((at_s, _)) => Some(Timestamp::from_secs(at_s + SLICE_S)),
            // No recent slice is bad, so the regression had ended by the first of them.
            None => Some(Timestamp::from_secs(affected.start_of_last(ALL_SLICES))),
        }
    }
}

/// True if bursts don't explain the bad slices. `slices` is true for each bad slice, the oldest
/// first.
fn is_lasting(slices: &[bool]) -> bool {
    let bad = slices.iter().filter(|is_bad| **is_bad).count();
    let since_first_bad = slices.iter().skip_while(|is_bad| !**is_bad).count();
    let is_mostly_bad = bad >= SCATTERED_BAD_SLICES_MIN && bad * 2 > since_first_bad;
    let is_unbroken = bad >= UNBROKEN_BAD_SLICES_MIN && bad == since_first_bad;
    is_mostly_bad || is_unbroken
}

/// Estimates when a regression began, with Page's CUSUM. Going back from the newest slice, it adds
/// up the bad requests in excess of the share `limit`. Returns the start of the slice at which that
/// sum is highest.
fn find_start(slices: &[(u64, Outcomes)], symptom: Symptom, limit: f64) -> u64 {
    let mut excess = 0.0;
    let mut excess_max = f64::MIN;
    let mut start_s = 0;
    for (at_s, sum) in slices.iter().rev() {
        let Proportion { bad, all } = sum.proportion(symptom);
        excess += bad as f64 - limit * all as f64;
        if excess > excess_max {
            excess_max = excess;
            start_s = *at_s;
        }
    }
    start_s
}

/// True if one node's part of a route's traffic may belong to a regression. Only then are the
/// responses of the other nodes needed.
pub(super) fn is_suspect(series: &Responses) -> bool {
    SUSPECT_SLICES
        .into_iter()
        .any(|slices| is_suspect_from(series, series.start_of_last(slices)))
}

/// Like [`is_suspect`], for the slices from `start_s` on.
pub(super) fn is_suspect_from(series: &Responses, start_s: u64) -> bool {
    const Z_SCORE_OF_SUSPECTS: f64 = 1.5;
    let before = series.during_s(&(0..start_s));
    // With so small a baseline, this node can't rule out a regression by itself.
    if before.sum().requests() < BASELINE_REQUESTS_MIN {
        return true;
    }
    let after = series.during_s(&(start_s..u64::MAX));
    !compare_shares(&before, &after, Z_SCORE_OF_SUSPECTS).is_empty()
}
