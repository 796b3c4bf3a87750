//! The cost of a run, which limits its time and memory.

use crate::EvalError;

/// The maximum cost of a run, in units of about 0.2 µs or 64 bytes.
///
/// This is a number, or `&mut` a number. In the second form, the run subtracts its cost, so that
/// several runs can share one limit:
///
/// ```
/// # struct Nothing;
/// # impl expression::Facts for Nothing {
/// #     fn value(&self, _: &expression::Name) -> Option<expression::Value> { None }
/// # }
/// # let program = expression::Program::compile("1 + 1", &expression::Scope::new()).unwrap();
/// let mut left = expression::COST_ON_WORKER;
/// program.run(&Nothing, &mut left).unwrap();
/// program.run(&Nothing, &mut left).unwrap();
/// assert!(left < expression::COST_ON_WORKER);
/// ```
pub trait CostLimit {
    /// Returns the units that a run may use.
    fn units(&self) -> u64;

    /// Receives the number of unused units after a run.
    fn set_left(&mut self, units: u64);
}

impl CostLimit for u64 {
    fn units(&self) -> u64 {
        *self
    }

    fn set_left(&mut self, _: u64) {}
}

impl CostLimit for &mut u64 {
    fn units(&self) -> u64 {
        **self
    }

    fn set_left(&mut self, units: u64) {
        **self = units;
    }
}

/// The caller of a run. It can cancel the run, and refuse memory.
pub(crate) trait Supervisor {
    /// See [`Facts::is_cancelled`](crate::Facts::is_cancelled).
    fn is_cancelled(&self) -> bool;
    /// See [`Facts::reserve`](crate::Facts::reserve).
    fn reserve(&self, bytes: usize) -> bool;
}

/// The remaining budget of a run. It is counted in ticks of about 25 ns, because
/// most steps of a run are much shorter than a unit of 0.2 µs.
pub(crate) struct Cost<'f> {
    /// The ticks until the next check for cancellation.
    ticks: u64,
    /// The ticks that remain after that check.
    later_ticks: u64,
    /// Memory that is counted, but not yet reserved with the supervisor.
    unreserved_bytes: usize,
    supervisor: Option<&'f dyn Supervisor>,
}

const TICKS_PER_UNIT: u64 = 8;
const ALLOCATED_BYTES_PER_TICK: u64 = 8;
const READ_BYTES_PER_TICK: u64 = 32;
const SEARCHED_ENTRIES_PER_TICK: u64 = 4;
/// A run checks for cancellation after this many ticks, about once per millisecond.
const TICKS_BETWEEN_CHECKS: u64 = 40_000;
/// A run reserves memory once it has counted this many bytes.
const BYTES_BETWEEN_CHECKS: usize = 64 << 10;

impl<'f> Cost<'f> {
    /// Runs a closure under a cost limit.
    pub(crate) fn limit<T>(
        mut limit: impl CostLimit,
        supervisor: &'f dyn Supervisor,
        work: impl FnOnce(&mut Self) -> Result<T, EvalError>,
    ) -> Result<T, EvalError> {
        let mut cost = Self::new(limit.units(), supervisor);
        let result = work(&mut cost);
        limit.set_left(cost.ticks.saturating_add(cost.later_ticks) / TICKS_PER_UNIT);
        result
    }

    fn new(units: u64, supervisor: &'f dyn Supervisor) -> Self {
        let total_ticks = units.saturating_mul(TICKS_PER_UNIT);
        let ticks = total_ticks.min(TICKS_BETWEEN_CHECKS);
        Self {
            ticks,
            later_ticks: total_ticks - ticks,
            unreserved_bytes: 0,
            supervisor: Some(supervisor),
        }
    }

    /// Returns an unlimited budget, for callers that have already checked the input size.
    pub(crate) fn unlimited() -> Self {
        Self {
            ticks: u64::MAX,
            later_ticks: 0,
            unreserved_bytes: 0,
            supervisor: None,
        }
    }

    /// Charges ticks, and fails if too few remain. Call this before the work.
    #[inline]
    pub(crate) fn spend(&mut self, ticks: u64) -> Result<(), EvalError> {
        match self.ticks.checked_sub(ticks) {
            Some(ticks) => {
                self.ticks = ticks;
                Ok(())
            }
            None => self.spend_from_next_slice(ticks),
        }
    }

    /// Checks for cancellation, and takes the next slice of the budget.
    #[cold]
    fn spend_from_next_slice(&mut self, ticks: u64) -> Result<(), EvalError> {
        let remaining = self
            .ticks
            .saturating_add(self.later_ticks)
            .checked_sub(ticks);
        // After an error, the budget stays empty.
        self.ticks = 0;
        self.later_ticks = 0;
        let remaining = remaining.ok_or_else(EvalError::cost)?;
        if self.supervisor.is_some_and(Supervisor::is_cancelled) {
            return Err(EvalError::cancelled());
        }
        self.ticks = remaining.min(TICKS_BETWEEN_CHECKS);
        self.later_ticks = remaining - self.ticks;
        Ok(())
    }

    /// Charges the memory of a result: one unit per 64 bytes.
    #[inline]
    pub(crate) fn spend_memory(&mut self, bytes: usize) -> Result<(), EvalError> {
        // A list or string that grows is copied, so its size is reserved twice: here, and in the
        // call below.
        self.unreserved_bytes = self.unreserved_bytes.saturating_add(bytes);
        self.spend_fixed_memory(bytes)
    }

    /// As [`spend_memory`](Self::spend_memory), for bytes that are allocated at once and don't
    /// grow.
    #[inline]
    pub(crate) fn spend_fixed_memory(&mut self, bytes: usize) -> Result<(), EvalError> {
        self.spend(bytes as u64 / ALLOCATED_BYTES_PER_TICK + 1)?;
        self.unreserved_bytes = self.unreserved_bytes.saturating_add(bytes);
        if self.unreserved_bytes < BYTES_BETWEEN_CHECKS {
            Ok(())
        } else {
            self.reserve()
        }
    }

    /// Reserves the counted memory with the supervisor. A refusal uses up the budget.
    #[cold]
    fn reserve(&mut self) -> Result<(), EvalError> {
        let bytes = std::mem::take(&mut self.unreserved_bytes);
        let Some(supervisor) = self.supervisor else {
            return Ok(());
        };
        if supervisor.reserve(bytes) {
            return Ok(());
        }

        self.ticks = 0;
        self.later_ticks = 0;
        Err(EvalError::cost())
    }

    /// Charges for comparing or searching bytes: one unit per 256 bytes.
    #[inline]
    pub(crate) fn spend_reading(&mut self, bytes: usize) -> Result<(), EvalError> {
        self.spend(bytes as u64 / READ_BYTES_PER_TICK)
    }

    /// Charges for searching members or elements: one unit per 32 of them.
    #[inline]
    pub(crate) fn spend_search(&mut self, count: usize) -> Result<(), EvalError> {
        self.spend(count as u64 / SEARCHED_ENTRIES_PER_TICK)
    }
}

/// Returns the ticks for searching `count` members, whose compared names have `bytes` bytes.
#[inline]
pub(crate) fn search_ticks(count: usize, bytes: usize) -> u64 {
    count as u64 / SEARCHED_ENTRIES_PER_TICK + bytes as u64 / READ_BYTES_PER_TICK
}
