//! The time and the memory that an inspection may take.

use std::{sync::Arc, time::Duration};

use base::budget::Permit;
use policy::Memory;
use waf_engine::rules;

/// The body size that the default work limit is designed for, in bytes.
const BASELINE_BODY_BYTES: usize = 256 << 10;
/// The CPU time limit for decompressing a body of that size. Typical bodies need a few
/// milliseconds.
const DECOMPRESSION_TIME_MAX: Duration = Duration::from_millis(25);
/// Memory estimate for an inspection: this many body copies, plus `VALUE_BYTES` for each value.
const BODY_COPIES: usize = 5;
pub(super) const VALUE_BYTES: usize = 250;

/// Returns the factor by which the time limit scales with the policy's maximum body size.
pub(super) fn time_factor(bytes_max: usize) -> usize {
    bytes_max.div_ceil(BASELINE_BODY_BYTES).max(1)
}

/// Returns the CPU time limit for decompressing a body. `bytes_max` is the policy's `max`.
pub(super) fn decompression_time_max(bytes_max: usize) -> Duration {
    DECOMPRESSION_TIME_MAX * u32::try_from(time_factor(bytes_max)).unwrap_or(u32::MAX)
}

/// Reserves the memory for the copies of a body of this size.
pub(super) fn charge(memory: &Arc<Memory>, bytes: usize) -> Option<Permit> {
    memory.charge(BODY_COPIES * bytes)
}

/// Grows the reservation for a body of this size, so that it covers the transformations that the
/// rules have computed. Returns `false` if the budget is used up.
pub(super) fn charge_transformations(
    reserved: &mut Option<Permit>,
    rules: &rules::Inspection,
    body_bytes: usize,
) -> bool {
    let Some(reserved) = reserved else {
        return true;
    };

    // `rules.memory()` already includes one copy.
    let needed = (BODY_COPIES - 1) * body_bytes + rules.memory();
    if needed <= reserved.amount() {
        return true;
    }
    reserved.grow(needed - reserved.amount())
}
