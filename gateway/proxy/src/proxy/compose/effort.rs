//! Limits how long a composition keeps its worker thread busy. Clients and targets choose the
//! values that expressions read, and so their cost.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use expression::{COST_ON_HELPER, COST_ON_WORKER};
use gateway_core::support::timer;
use gateway_routes::compose::PlannedStep;

/// The time slice for one request before it yields to other requests.
const TIME_SLICE: Duration = Duration::from_millis(1);
/// The minimum cost limit for an expression. Simple expressions need less.
const COST_MIN: u64 = 50;

/// The CPU budget for all expressions of a step.
pub(super) struct CpuBudget {
    /// The cost limit for each string expression, such as a header value.
    string_cost_max: u64,
    /// The cost limit for each body expression.
    pub(super) body_cost_max: u64,
    slice_started_at: Cell<Instant>,
}

impl CpuBudget {
    /// Divides the budget among `messages` messages, each with `strings` strings and a body.
    pub(super) fn new(messages: usize, strings: usize) -> Self {
        let share = |count: usize| COST_ON_HELPER / u64::try_from(count.max(1)).unwrap_or(u64::MAX);
        Self {
            // Strings are always rendered on the worker, so its lower limit applies too.
            string_cost_max: share(messages.saturating_mul(strings))
                .clamp(COST_MIN, COST_ON_WORKER),
            body_cost_max: share(messages).max(COST_MIN),
            slice_started_at: Cell::new(timer::refresh()),
        }
    }

    /// Gives the whole budget to a single expression, such as the list of `each`.
    pub(super) fn for_one_value() -> Self {
        Self::new(1, 0)
    }

    /// Divides the budget among `requests` requests of a step.
    pub(super) fn for_step(step: &PlannedStep, requests: usize) -> Self {
        Self::new(requests, step.template_count())
    }

    /// Yields if the time slice is used up, then returns the `cost_max` for the next string.
    pub(super) async fn next_string_cost_max(&self) -> u64 {
        self.yield_if_due().await;
        self.string_cost_max
    }

    /// Yields to other requests if the time slice is used up.
    pub(super) async fn yield_if_due(&self) {
        if timer::refresh().saturating_duration_since(self.slice_started_at.get()) >= TIME_SLICE {
            tokio::task::yield_now().await;
            self.slice_started_at.set(timer::refresh());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_expressions_get_smaller_shares() {
        let shares = |messages, texts| {
            let effort = CpuBudget::new(messages, texts);
            (effort.string_cost_max, effort.body_cost_max)
        };
        assert_eq!(shares(1, 1), (COST_ON_WORKER, COST_ON_HELPER));
        assert_eq!(
            shares(1_000, 2),
            (COST_ON_HELPER / 2_000, COST_ON_HELPER / 1_000)
        );
        assert_eq!(shares(1_000, 130), (COST_MIN, COST_ON_HELPER / 1_000));
        assert_eq!(shares(0, 0), (COST_ON_WORKER, COST_ON_HELPER));
    }
}
