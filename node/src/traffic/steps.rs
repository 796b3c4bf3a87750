//! The traffic of the last 5 minutes in steps of 10 s, in memory. The steps of a minute are added
//! up for the disk.

use std::{collections::VecDeque, ops::Range};

use base::clock::Timestamp;
use traffic::{Counts, Parts, Selection, Summary};

/// The length of a step.
pub(crate) const STEP_S: u64 = 10;
/// Enough steps to cover the last 5 minutes at any moment.
const STEPS_MAX: usize = 32;

/// The steps that have ended, the oldest first.
#[derive(Default)]
pub(super) struct RecentSteps(VecDeque<Step>);

struct Step {
    times_s: Range<u64>,
    /// The compressed summary, which needs a fraction of the memory of the raw counts.
    encoded: Vec<u8>,
    /// True if a minute on the disk contains the step.
    is_stored: bool,
}

impl Step {
    fn summary(&self, selection: Selection<'_>) -> Option<Summary> {
        Summary::decode(&self.encoded, selection)
            .inspect_err(|error| tracing::warn!(%error, "some traffic statistics can't be read"))
            .ok()
    }
}

impl RecentSteps {
    pub(super) fn push(&mut self, step: &Summary) {
        if self.0.len() == STEPS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Step {
            times_s: step.from_s..step.to_s,
            encoded: step.encode_with_pages(),
            is_stored: false,
        });
    }

    /// When the oldest step begins.
    pub(super) fn first_s(&self) -> Option<u64> {
        self.0.front().map(|step| step.times_s.start)
    }

    /// Adds the steps that are not on the disk yet to `counts`, and returns their time.
    pub(super) fn add_unstored(&self, counts: &mut Counts) -> Option<Range<u64>> {
        let mut times_s = None::<Range<u64>>;
        for step in self.0.iter().filter(|step| !step.is_stored) {
            if let Some(summary) = step.summary(Parts::ALL.into()) {
                counts.add(&summary);
            }
            let from_s = times_s.map_or(step.times_s.start, |times_s| times_s.start);
            // The clock may have been set back.
            times_s = Some(from_s..step.times_s.end.max(from_s));
        }
        times_s
    }

    /// Adds up the steps that are not on the disk yet. From now on, they count as stored.
    pub(super) fn close_minute(&mut self) -> Option<Summary> {
        let mut counts = Counts::default();
        let times_s = self.add_unstored(&mut counts);
        for step in &mut self.0 {
            step.is_stored = true;
        }

        let period = Timestamp::range_from_secs(times_s?);
        Some(counts.summary(period, Parts::ALL))
    }

    /// Calls `each` with the steps that overlap `times_s`. Skips steps that are already on disk,
    /// unless `with_stored` is set.
    pub(super) fn read(
        &self,
        times_s: &Range<u64>,
        with_stored: bool,
        selection: Selection<'_>,
        each: &mut dyn FnMut(&Summary),
    ) {
        for step in &self.0 {
            if step.is_stored && !with_stored {
                continue;
            }
            let overlaps = step.times_s.start < times_s.end && times_s.start < step.times_s.end;
            if overlaps && let Some(summary) = step.summary(selection) {
                each(&summary);
            }
        }
    }
}
