//! The work and memory that a conversion may take.

use std::sync::Arc;

use gateway_core::support::{helper::Waiter, memory::Memory};
use transcode::Budget;

/// The most work on a worker thread, which takes less than a millisecond.
const WORK_ON_WORKER: usize = 256 << 10;
/// The most work on a helper thread, for each byte of `max`.
const WORK_PER_BYTE: usize = 64;
/// A smaller `max` has the same budget as this one, since queries and default values are not part of it.
const MAX_MIN: usize = 256 << 10;

/// The limits for converting the request or the response of one call.
#[derive(Debug, Clone)]
pub(super) struct Limits {
    work: usize,
    bytes: usize,
    memory: Arc<Memory>,
}

impl Limits {
    /// The messages of a request may have 4 times `max`. They are nearly always shorter than their JSON.
    pub(super) fn for_request(max: usize, memory: &Arc<Memory>) -> Self {
        Self::new(max, 4, memory)
    }

    /// The JSON of a message may have 8 times `max`, because it has the names of the fields.
    pub(super) fn for_response(max: usize, memory: &Arc<Memory>) -> Self {
        Self::new(max, 8, memory)
    }

    fn new(max: usize, growth: usize, memory: &Arc<Memory>) -> Self {
        let max = max.max(MAX_MIN);
        Self { work: max * WORK_PER_BYTE, bytes: max * growth, memory: memory.clone() }
    }

    /// Runs a conversion with its budget. A helper thread passes its waiter. Without one, the work is
    /// short enough for a worker thread.
    ///
    /// `copied_bytes` is the memory for copies of the input. It is charged with the result.
    pub(super) fn run<T>(
        &self,
        waiter: Option<&Waiter>,
        mut copied_bytes: usize,
        convert: impl FnOnce(Budget<'_>) -> T,
    ) -> T {
        let mut reserved = self.memory.reserve(None);
        let mut meter = |bytes: usize| {
            !waiter.is_some_and(Waiter::is_gone) && reserved.grow(bytes + std::mem::take(&mut copied_bytes))
        };
        let work = if waiter.is_some() { self.work } else { WORK_ON_WORKER };
        convert(Budget { work, bytes: self.bytes, meter: &mut meter })
    }
}
