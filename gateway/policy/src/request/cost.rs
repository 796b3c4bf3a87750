//! The cost of a request, which a policy may know only when the response ends.

use std::{cell::Cell, rc::Rc};

/// A handle by which a policy reports the cost of a request, such as a number of tokens, for the
/// access log and `gwctl traffic`. Clones share one value.
///
/// A policy gets it from [`Hooks::claim_cost`](crate::Hooks::claim_cost). The gateway reads
/// the value when the exchange ends, after it has dropped the response hooks and the response body
/// with its filters. So a policy can also set the cost in their `Drop`.
///
/// No cost is recorded for a background request, for a step of a composition, or if the client
/// leaves before all policies have decided.
#[derive(Debug, Clone, Default)]
pub struct CostReport(Rc<Cell<Option<u64>>>);

impl CostReport {
    /// Sets the cost. It replaces an earlier value.
    pub fn set(&self, cost: u64) {
        self.0.set(Some(cost));
    }

    /// Returns the cost, or `None` if it was never set.
    pub fn get(&self) -> Option<u64> {
        self.0.get()
    }
}
