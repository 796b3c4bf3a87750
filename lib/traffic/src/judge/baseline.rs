//! The traffic before a guarded change.

use std::ops::{AddAssign, Range};

use serde::{Deserialize, Serialize};

use super::{BASELINE_SLICES, Period, SLICE_S, Series, Slice, Symptom, proportion::Proportion};

/// The number of whole slices in the last minute.
const MINUTE_SLICES: usize = 20;
/// The numbers of whole slices in [`Baseline::newest`].
const NEWEST_SLICES: [usize; 2] = [3, 1];
/// From this many standard deviations above the 5 minutes, recent traffic is the baseline.
const Z_SCORE_OF_OUTAGES: f64 = 3.0;

/// A few sums of the traffic before a change, with which [`judge_change`](super::judge_change) compares.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Baseline {
    total: Slice,
    /// The last minute, or the time since the first request. It has the usual rates.
    pub(super) minute: Period,
    /// The last 10 s or so, and the last whole slice, each with the unfinished slice.
    newest: [Slice; 2],
}

impl Baseline {
    /// Adds up the 5 minutes before `now_s`, including the unfinished slice. Leaves out the slices that
    /// overlap the `ignored` times. All times are in seconds since the Unix epoch.
    #[must_use]
    pub fn new(series: &Series, now_s: u64, ignored: &[Range<u64>]) -> Self {
        let is_kept = |from_s: u64| {
            !ignored.iter().any(|times_s| times_s.start.max(from_s) < times_s.end.min(from_s + SLICE_S))
        };
        let mut slices = series.until(now_s);
        slices.drain(..slices.len().saturating_sub(BASELINE_SLICES));
        slices.retain(|(from_s, _)| is_kept(*from_s));
        let last_s = now_s / SLICE_S * SLICE_S;
        let unfinished = series.0.get(&last_s).filter(|_| is_kept(last_s));
        let last = |count: usize| {
            let mut period = Period::new(&slices[slices.len().saturating_sub(count)..]);
            if let Some(slice) = unfinished {
                period.sum += *slice;
                period.seconds += now_s - last_s + 1;
            }
            period
        };
        let mut minute = last(MINUTE_SLICES);
        // The traffic may have begun within its first slice. The second slice shows how late.
        if let [(_, first), (_, second), ..] = slices[..]
            && slices.len() <= MINUTE_SLICES
            && first.requests < second.requests
        {
            let missing = u64::from(second.requests - first.requests);
            minute.seconds -= SLICE_S * missing / u64::from(second.requests);
        }
        Self { total: last(BASELINE_SLICES).sum, minute, newest: NEWEST_SLICES.map(|count| last(count).sum) }
    }

    /// The sum of the 5 minutes.
    #[must_use]
    pub fn total(&self) -> Slice {
        self.total
    }

    /// Returns the requests with a symptom in the 5 minutes, or in the worst recent sum that is clearly
    /// worse. An outage that has just begun is not the fault of the change.
    pub(super) fn usual(&self, symptom: Symptom) -> Proportion {
        let total = self.total.part(symptom);
        let recent = self.newest.into_iter().chain([self.minute.sum]).map(|sum| sum.part(symptom));
        recent
            .filter(|recent| recent.z_score_above(total) >= Z_SCORE_OF_OUTAGES)
            .max_by(|one, other| one.share().total_cmp(&other.share()))
            .unwrap_or(total)
    }
}

/// Adds the baseline of another node.
impl AddAssign<&Self> for Baseline {
    fn add_assign(&mut self, other: &Self) {
        self.total += other.total;
        self.minute.sum += other.minute.sum;
        // The nodes have counted at the same time.
        self.minute.seconds = self.minute.seconds.max(other.minute.seconds);
        self.newest.iter_mut().zip(other.newest).for_each(|(sum, other)| *sum += other);
    }
}
