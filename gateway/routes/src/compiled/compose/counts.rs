//! Counts of the requests and steps of a composition.

use std::time::Duration;

use gateway_core::observe::metrics::{Count, responses::BOUNDS};
use upstream::compiled::stats::ByWorker;

/// The counts of a composition.
#[derive(Debug)]
pub struct Counts {
    /// The outcomes of the client's requests.
    pub requests: ByWorker<RequestCounts>,
    /// The outcomes of each step, by its index.
    pub steps: Box<[ByWorker<StepCounts>]>,
}

impl Counts {
    pub(super) fn new(steps: usize) -> Self {
        Self {
            requests: ByWorker::default(),
            steps: (0..steps).map(|_| ByWorker::default()).collect(),
        }
    }
}

/// The outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestOutcome {
    /// No step has failed.
    Complete,
    /// An optional step has failed.
    Incomplete,
    /// The client has got an error.
    Failed,
}

impl RequestOutcome {
    pub(crate) const ALL: [(Self, &str); 3] = [
        (Self::Complete, "complete"),
        (Self::Incomplete, "incomplete"),
        (Self::Failed, "failed"),
    ];
}

/// The outcome of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum StepOutcome {
    /// The target has given a usable response.
    Ok,
    /// The target of an optional step responded with 404 or 410.
    Absent,
    /// The condition of the step was false.
    Skipped,
    /// The step has failed, at least for one element.
    Failed,
}

impl StepOutcome {
    pub(crate) const ALL: [Self; 4] = [Self::Ok, Self::Absent, Self::Skipped, Self::Failed];

    /// Returns the name in logs and metrics.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// One worker's request counters, by outcome. The alignment avoids false sharing between workers.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct RequestCounts([Count; RequestOutcome::ALL.len()]);

impl RequestCounts {
    /// Counts a finished request.
    pub fn add(&self, outcome: RequestOutcome) {
        self.0[outcome as usize].add(1);
    }

    pub(crate) fn get(&self, outcome: RequestOutcome) -> u64 {
        self.0[outcome as usize].get()
    }
}

/// One worker's counters for a step.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct StepCounts {
    outcomes: [Count; StepOutcome::ALL.len()],
    /// The histogram of step durations, excluding skipped steps.
    pub(crate) durations: [Count; BOUNDS.len() + 1],
    /// The sum of these durations.
    pub(crate) duration_us: Count,
}

impl StepCounts {
    /// Counts a finished step, and its duration.
    pub fn add(&self, outcome: StepOutcome, duration: Duration) {
        self.outcomes[outcome as usize].add(1);
        if outcome != StepOutcome::Skipped {
            let duration_us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
            let bucket =
                BOUNDS.partition_point(|bound| *bound < Duration::from_micros(duration_us));
            self.durations[bucket].add(1);
            self.duration_us.add(duration_us);
        }
    }

    pub(crate) fn get(&self, outcome: StepOutcome) -> u64 {
        self.outcomes[outcome as usize].get()
    }
}
