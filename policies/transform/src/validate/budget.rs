//! Runs checks: short ones on the worker thread, and long ones on a helper thread.

use std::{
    cell::{Cell, RefCell},
    sync::Arc,
};

use base::budget::Permit;
use policy::{
    Memory,
    helper::{self, Waiter},
};

/// The step budget of a check on the worker thread, which lasts about a millisecond.
const STEPS_ON_WORKER: usize = 100_000;

/// The memory budget is used up, or the worker stops.
#[derive(Debug, Clone, Copy)]
pub(super) struct Overloaded;

/// The time and memory budget of one check.
pub(super) struct Budget<'w> {
    reserved: RefCell<Permit>,
    /// `None` on the worker thread.
    waiter: Option<&'w Waiter>,
    lacks_memory: Cell<bool>,
    lacks_time: Cell<bool>,
}

impl contract::CheckBudget for Budget<'_> {
    fn reserve(&self, bytes: usize) -> bool {
        let is_reserved = self.reserved.borrow_mut().grow(bytes);
        if !is_reserved {
            self.lacks_memory.set(true);
        }
        is_reserved
    }

    fn may_continue(&self, steps: usize) -> bool {
        let has_time = match self.waiter {
            Some(waiter) => !waiter.is_gone(),
            None => steps <= STEPS_ON_WORKER,
        };
        if !has_time {
            self.lacks_time.set(true);
        }
        has_time
    }
}

/// Runs a check. Returns `None` if its time is up.
fn run<T>(
    memory: &Arc<Memory>,
    waiter: Option<&Waiter>,
    check: impl FnOnce(&Budget<'_>) -> T,
) -> Option<Result<T, Overloaded>> {
    // An empty permit, which grows during the check.
    let Some(reserved) = memory.charge(0).map(RefCell::new) else {
        return Some(Err(Overloaded));
    };
    let budget = Budget {
        reserved,
        waiter,
        lacks_memory: Cell::new(false),
        lacks_time: Cell::new(false),
    };

    let outcome = check(&budget);
    if budget.lacks_time.get() {
        None
    } else if budget.lacks_memory.get() {
        Some(Err(Overloaded))
    } else {
        Some(Ok(outcome))
    }
}

/// Tries a check on this thread. Returns `None` if it needs a helper thread.
pub(super) fn try_here<T>(
    memory: &Arc<Memory>,
    check: impl FnOnce(&Budget<'_>) -> T,
) -> Option<Result<T, Overloaded>> {
    run(memory, None, check)
}

/// Runs a check on a helper thread. The check ends soon after this future is dropped.
pub(super) async fn run_on_helper<T: Send + 'static>(
    memory: Arc<Memory>,
    check: impl FnOnce(&Budget<'_>) -> T + Send + 'static,
) -> Result<T, Overloaded> {
    helper::run_for(move |waiter| run(&memory, Some(waiter), check))
        .await
        .flatten()
        .unwrap_or(Err(Overloaded))
}

#[cfg(test)]
mod tests {
    use contract::{Contract, Options};

    use super::*;

    #[test]
    fn a_check_charges_its_memory_and_leaves_the_worker_if_it_is_long() {
        let contract = Contract::compile(br#"{"uniqueItems": true}"#, &Options::default()).unwrap();
        let operation = contract.find("POST", "/").unwrap();
        let check = |memory_bytes, length: usize| {
            let body = format!(
                "{:?}",
                Vec::from_iter((0..length).map(|number| number * 7_919 % 10_007))
            );
            let memory = Memory::new(memory_bytes);
            let outcome = try_here(&memory, |budget| {
                operation.check_body(None, body.as_bytes(), budget).len()
            });
            assert_eq!(memory.used_bytes(), 0);
            outcome.map(Result::ok)
        };
        assert_eq!(check(1 << 20, 100), Some(Some(0)));
        assert_eq!(check(1_000, 100), Some(None));
        assert_eq!(check(1 << 20, 10_000), None);
    }
}
