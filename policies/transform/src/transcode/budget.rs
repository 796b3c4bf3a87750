//! The CPU and memory budget of a conversion.

use std::sync::Arc;

use policy::{Memory, helper::Waiter};
use transcode::ConversionBudget;

/// The work budget on a worker thread, which amounts to less than a millisecond.
const WORK_ON_WORKER: usize = 256 << 10;
/// The work budget on a helper thread, per byte of `max`.
const WORK_PER_BYTE: usize = 64;
/// The lower bound on `max` for budgets, because `max` does not cover queries and default values.
const BUDGET_BYTES_MIN: usize = 256 << 10;

/// The limits for converting the request or the response of one call.
#[derive(Debug, Clone)]
pub(super) struct Limits {
    work: usize,
    bytes: usize,
    memory: Arc<Memory>,
}

impl Limits {
    /// Request messages may take 4 times `max` bytes. They are nearly always shorter than their
    /// JSON.
    pub(super) fn for_request(max: usize, memory: &Arc<Memory>) -> Self {
        Self::new(max, 4, memory)
    }

    /// The JSON for a message may take 8 times `max` bytes, because it includes the field names.
    pub(super) fn for_response(max: usize, memory: &Arc<Memory>) -> Self {
        Self::new(max, 8, memory)
    }

    fn new(max: usize, growth: usize, memory: &Arc<Memory>) -> Self {
        let max = max.max(BUDGET_BYTES_MIN);
        Self {
            work: max * WORK_PER_BYTE,
            bytes: max * growth,
            memory: memory.clone(),
        }
    }

    /// Runs a conversion with its budget. A helper thread passes its waiter. Without one, the work
    /// is short enough for a worker thread.
    ///
    /// `copied_bytes` is the memory for copies of the input. It is charged with the result.
    pub(super) fn run<T>(
        &self,
        waiter: Option<&Waiter>,
        mut copied_bytes: usize,
        convert: impl FnOnce(ConversionBudget<'_>) -> T,
    ) -> T {
        let mut reserved = self.memory.reserve(None);
        let mut meter = |bytes: usize| {
            if waiter.is_some_and(Waiter::is_gone) {
                return false;
            }
            // Only the first charge includes the copies.
            let copies = std::mem::take(&mut copied_bytes);
            reserved.grow(bytes + copies)
        };
        let work = if waiter.is_some() {
            self.work
        } else {
            WORK_ON_WORKER
        };
        convert(ConversionBudget {
            work,
            bytes: self.bytes,
            meter: &mut meter,
        })
    }
}
