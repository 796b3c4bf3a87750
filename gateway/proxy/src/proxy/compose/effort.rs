//! Limits how long a composition keeps its worker thread busy. Clients and targets choose the values
//! that expressions read, and so their cost.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use expression::{COST_ON_HELPER, COST_ON_WORKER};
use gateway_core::support::timer;

use crate::plan::compose::PlannedStep;

/// How long a worker thread works on one request before others get their turn.
const TURN: Duration = Duration::from_millis(1);
/// The cost that every expression may have. Simple ones need less.
const COST_MIN: u64 = 50;

/// The effort that all expressions of a step together may cause.
pub(super) struct Effort {
    /// The cost of each expression for a text, such as a header.
    text_max: u64,
    /// The cost of each expression for a body.
    pub(super) body_max: u64,
    turn_began: Cell<Instant>,
}

impl Effort {
    /// Returns the effort for this number of messages, each with this number of texts and a body.
    pub(super) fn new(messages: usize, texts: usize) -> Self {
        let share = |count: usize| COST_ON_HELPER / u64::try_from(count.max(1)).unwrap_or(u64::MAX);
        Self {
            text_max: share(messages.saturating_mul(texts)).clamp(COST_MIN, COST_ON_WORKER),
            body_max: share(messages).max(COST_MIN),
            turn_began: Cell::new(timer::refresh()),
        }
    }

    /// Returns the effort for this number of requests of a step.
    pub(super) fn of_step(step: &PlannedStep, requests: usize) -> Self {
        Self::new(requests, step.texts())
    }

    /// Returns the `cost_max` for the next text. Before that, other requests can continue if this one
    /// has had its turn.
    pub(super) async fn next_text(&self) -> u64 {
        self.pass().await;
        self.text_max
    }

    /// Lets other requests continue if this one has had its turn.
    pub(super) async fn pass(&self) {
        if timer::refresh().saturating_duration_since(self.turn_began.get()) >= TURN {
            tokio::task::yield_now().await;
            self.turn_began.set(timer::refresh());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_expressions_get_smaller_shares() {
        let shares = |messages, texts| {
            let effort = Effort::new(messages, texts);
            (effort.text_max, effort.body_max)
        };
        assert_eq!(shares(1, 1), (COST_ON_WORKER, COST_ON_HELPER));
        assert_eq!(shares(1_000, 2), (COST_ON_HELPER / 2_000, COST_ON_HELPER / 1_000));
        assert_eq!(shares(1_000, 130), (COST_MIN, COST_ON_HELPER / 1_000));
        assert_eq!(shares(0, 0), (COST_ON_WORKER, COST_ON_HELPER));
    }
}
