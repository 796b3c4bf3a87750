//! The state of an upstream that is kept when the config changes: requests in flight, the retry
//! budget, and the position in the rotation.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU32, AtomicU64, Ordering},
};

use base::stripes::{self, STRIPES};
use gateway_core::support::held_resource::HeldResource;
use tokio::sync::Notify;

use super::stats::ByWorker;
use crate::retry::budget::Budget;

/// The state of one upstream, for as long as the upstream exists.
#[derive(Debug, Default)]
pub struct UpstreamState {
    /// The position in the rotation of its targets.
    pub rotation: Rotation,
    /// Requests in flight, if the upstream limits them.
    in_flight: AtomicU32,
    /// The budget for retries.
    pub(crate) budget: Budget,
    /// The counts for its metrics.
    pub stats: ByWorker,
    /// Notified when the first target of the upstream is resolved.
    pub resolved: Notify,
}

/// A permit for a request in flight, at an upstream with a limit. Dropping it releases the permit.
#[derive(Debug)]
pub struct InFlight(Arc<UpstreamState>);

impl InFlight {
    /// Counts a request. Returns `None` if the limit is reached.
    pub(crate) fn begin(state: &Arc<UpstreamState>, limit: u32) -> Option<Self> {
        let increment = |in_flight| (in_flight < limit).then_some(in_flight + 1);
        state
            .in_flight
            .try_update(Ordering::Relaxed, Ordering::Relaxed, increment)
            .ok()?;
        Some(Self(state.clone()))
    }
}

impl HeldResource for InFlight {}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A rotation counter. Threads use separate counters, so that they do not write to the same cache
/// line.
#[derive(Debug, Default)]
pub struct Rotation(OnceLock<Box<[RotationCounter; STRIPES]>>);

#[derive(Debug, Default)]
#[repr(align(64))]
struct RotationCounter(AtomicU64);

impl Rotation {
    /// Returns the next position of this thread.
    pub fn next(&self) -> u64 {
        let rotation = self.0.get_or_init(Box::default);
        let stripe = stripes::thread_number();
        let RotationCounter(counter) = &rotation[stripe % STRIPES];
        let position = counter.fetch_add(1, Ordering::Relaxed);
        // Each thread starts at another position, so that not all begin with the same target.
        position.wrapping_add(stripe as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_in_flight_are_limited() {
        let state = Arc::<UpstreamState>::default();
        let requests = [InFlight::begin(&state, 2), InFlight::begin(&state, 2)];
        assert!(requests.iter().all(Option::is_some) && InFlight::begin(&state, 2).is_none());
        drop(requests);
        assert!(InFlight::begin(&state, 1).is_some());
    }
}
