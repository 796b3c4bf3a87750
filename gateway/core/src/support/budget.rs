//! The memory budget and cancellation of a computation on a helper thread.
//!
//! A computation on the worker thread needs no budget: its document and its cost are small, and
//! only one runs at a time.

use std::{
    cell::{Cell, RefCell},
    sync::Arc,
};

use base::budget::Permit;

use super::{helper::Waiter, memory::Memory};

/// Why a memory reservation failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shortage {
    /// The computation has reached its own limit.
    Limit,
    /// The shared memory budget for bodies is exhausted.
    Memory,
}

/// Limits the memory of a computation, and charges it to the shared body budget until dropped.
#[derive(Debug)]
pub struct ComputationBudget {
    memory: Arc<Memory>,
    reserved: RefCell<Permit>,
    bytes_max: usize,
    shortage: Cell<Option<Shortage>>,
    waiter: Waiter,
}

impl ComputationBudget {
    /// Creates a budget of `bytes_max` bytes of `memory`, for the computation that `waiter` awaits.
    pub fn new(memory: Arc<Memory>, bytes_max: usize, waiter: &Waiter) -> Self {
        let reserved = RefCell::new(memory.reserve(None));
        Self {
            memory,
            reserved,
            bytes_max,
            shortage: Cell::new(None),
            waiter: waiter.clone(),
        }
    }

    /// Reserves memory until the computation ends.
    ///
    /// # Errors
    ///
    /// Fails if this exceeds the limit of the computation, or the shared budget.
    pub fn reserve(&self, bytes: usize) -> Result<(), Shortage> {
        self.check_limit(bytes)?;
        let has_grown = self.reserved.borrow_mut().grow(bytes);
        if has_grown {
            Ok(())
        } else {
            Err(self.fail(Shortage::Memory))
        }
    }

    /// Reserves memory for one stage of the computation, until the result is dropped. The stage
    /// itself must reserve nothing.
    ///
    /// # Errors
    ///
    /// Fails like [`reserve`](Self::reserve).
    pub fn reserve_for_stage(&self, bytes: usize) -> Result<Permit, Shortage> {
        self.check_limit(bytes)?;
        self.memory
            .charge(bytes)
            .ok_or_else(|| self.fail(Shortage::Memory))
    }

    /// Returns why a reservation has failed, if one has.
    pub fn shortage(&self) -> Option<Shortage> {
        self.shortage.get()
    }

    /// True once the result is no longer needed.
    pub fn is_cancelled(&self) -> bool {
        self.waiter.is_gone()
    }

    fn check_limit(&self, bytes: usize) -> Result<(), Shortage> {
        let total = self.reserved.borrow().amount().saturating_add(bytes);
        if total <= self.bytes_max {
            Ok(())
        } else {
            Err(self.fail(Shortage::Limit))
        }
    }

    /// Remembers the shortage for [`Self::shortage`], and returns it.
    fn fail(&self, shortage: Shortage) -> Shortage {
        self.shortage.set(Some(shortage));
        shortage
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::helper;

    #[tokio::test]
    async fn a_computation_is_limited_by_its_budget_and_by_the_memory_that_is_left() {
        let memory = Memory::new(100);
        let shared = memory.clone();
        let computing = helper::run_for(move |waiter| {
            let budget = ComputationBudget::new(shared.clone(), 60, waiter);
            drop(budget.reserve_for_stage(60).unwrap());
            assert_eq!(
                (budget.reserve(40), budget.shortage(), shared.used_bytes()),
                (Ok(()), None, 40)
            );
            assert_eq!(budget.reserve_for_stage(21).unwrap_err(), Shortage::Limit);
            let _other = shared.charge(50).unwrap();
            assert_eq!(budget.reserve(20), Err(Shortage::Memory));
            budget.shortage()
        });
        assert_eq!(computing.await, Some(Some(Shortage::Memory)));
        assert_eq!(memory.used_bytes(), 0);
    }
}
