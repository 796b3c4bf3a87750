//! Decides which steps of a composition can start.

use gateway_routes::compose::graph::StepSet;

/// The progress of the steps of one request.
#[derive(Debug)]
pub(super) struct Schedule<'p> {
    /// For each step, the steps that must finish before it starts.
    waits: &'p [StepSet],
    started: StepSet,
    finished: StepSet,
}

impl<'p> Schedule<'p> {
    pub(super) fn new(waits: &'p [StepSet]) -> Self {
        Self {
            waits,
            started: StepSet::EMPTY,
            finished: StepSet::EMPTY,
        }
    }

    /// Starts the next ready step. Returns `None` if no step is ready until another one finishes.
    pub(super) fn start_next(&mut self) -> Option<usize> {
        let can_start = |step: &usize| {
            !self.started.contains(*step) && self.waits[*step].is_subset(self.finished)
        };
        let step = (0..self.waits.len()).find(can_start)?;
        self.started.insert(step);
        Some(step)
    }

    /// Records that a step has a value, or will never have one.
    pub(super) fn finish(&mut self, step: usize) {
        self.finished.insert(step);
    }
}
