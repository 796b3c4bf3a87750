//! State of upstreams and targets that is kept when the config changes: health, load, and positions
//! in the rotation.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
};

use arc_swap::ArcSwapOption;
use gateway_core::support::{
    guard::Guard,
    stripes::{self, STRIPES},
    timer,
};
use tokio::sync::Notify;

use super::stats::ByWorker;
use crate::{
    endpoint::latency::Latency,
    health::check_history::NodeResult,
    retry::{budget::Budget, histogram::ResponseTimes},
};

/// The state of one upstream, for as long as the upstream exists.
#[derive(Debug, Default)]
pub struct UpstreamState {
    /// The position in the rotation of its targets.
    pub rotation: Rotation,
    /// Requests in flight, if the upstream limits them.
    in_flight: AtomicU32,
    /// The budget for retries.
    pub(crate) budget: Budget,
    /// Its recent response times. Recorded only if hedging needs it.
    pub(crate) response_times: OnceLock<Box<ResponseTimes>>,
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
        let more = |in_flight| (in_flight < limit).then_some(in_flight + 1);
        state.in_flight.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).ok()?;
        Some(Self(state.clone()))
    }
}

impl Guard for InFlight {}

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
        // Each thread starts at another position, so that not all begin with the same target.
        rotation[stripe % STRIPES].0.fetch_add(1, Ordering::Relaxed).wrapping_add(stripe as u64)
    }
}

/// The state of one target, for as long as its upstream has its address.
#[derive(Debug)]
pub struct TargetState {
    /// Unique in this process. Connection pools are keyed by it.
    pub id: u64,
    /// Failures in a row.
    pub failures: AtomicU32,
    /// Ejections in a row.
    pub ejections: AtomicU32,
    /// The end of the ejection, in milliseconds of [`timer::now_ms`]. 0 if the
    /// target is not ejected.
    pub ejected_until_ms: AtomicU64,
    /// When the target came into use, or will do so, in milliseconds of the same clock. Must be set
    /// when a target is ejected or recovers, because slow start begins at this time.
    pub in_use_since_ms: AtomicU64,
    /// True if its health checks fail.
    pub unhealthy: AtomicBool,
    /// The latest health check result of each node, for the admin API.
    pub check_results: ArcSwapOption<Vec<NodeResult>>,
    /// True if only other nodes check this target at the moment.
    pub is_checked_by_others: AtomicBool,
    /// Failures and requests of the current window, packed, if the upstream ejects by failure rate.
    pub failure_window: AtomicU64,
    /// Why it was last ejected or found unhealthy.
    pub problem: ArcSwapOption<String>,
    /// Its load.
    pub load: TargetLoad,
}

/// The load of a target, for balancing strategies that need it. It has its own cache line, because
/// it changes with each request while the rest is mostly read.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct TargetLoad {
    /// Requests in flight.
    pub in_flight: AtomicU32,
    /// The recent response times.
    pub latency: Latency,
}

impl TargetState {
    /// The state of a new target: healthy and idle.
    pub fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        timer::refresh();
        Self {
            id: NEXT.fetch_add(1, Ordering::Relaxed),
            failures: AtomicU32::new(0),
            ejections: AtomicU32::new(0),
            ejected_until_ms: AtomicU64::new(0),
            in_use_since_ms: AtomicU64::new(timer::now_ms()),
            unhealthy: AtomicBool::new(false),
            check_results: ArcSwapOption::const_empty(),
            is_checked_by_others: AtomicBool::new(false),
            failure_window: AtomicU64::new(0),
            problem: ArcSwapOption::const_empty(),
            load: TargetLoad::default(),
        }
    }
}

impl Default for TargetState {
    fn default() -> Self {
        Self::new()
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
