//! The health and load of a target, which are kept when the config changes.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
};

use arc_swap::ArcSwapOption;
use base::stripes::{self, STRIPES};
use gateway_core::support::timer::{self, CoarseInstant};

use super::{latency::Latency, outcomes::Outcomes};

/// The state of one target. It lives as long as the address stays in the upstream.
#[derive(Debug, Default)]
pub struct TargetState {
    /// Unique in this process. Connection pools are keyed by it.
    pub id: u64,
    /// Failures in a row.
    pub failures: AtomicU32,
    /// Ejections in a row.
    pub ejections: AtomicU32,
    /// The end of the ejection, in milliseconds of [`timer::now`]. 0 if the
    /// target is not ejected.
    pub ejected_until_ms: AtomicU64,
    /// When the target became available, or will do so, in milliseconds of the same clock. Must be
    /// set when a target is ejected or recovers, because slow start begins at this time.
    pub in_use_since_ms: AtomicU64,
    /// True if its health checks fail.
    pub unhealthy: AtomicBool,
    /// The latest health check result of each node, for the admin API.
    pub check_results: ArcSwapOption<Vec<NodeResult>>,
    /// True if only other nodes check this target at the moment.
    pub is_checked_by_others: AtomicBool,
    /// Failures and requests of the current window, packed, if the upstream ejects by failure rate.
    pub failure_window: AtomicU64,
    /// Why it was ejected or found unhealthy, or else why its last request failed.
    pub problem: ArcSwapOption<String>,
    /// True while the target is drained. The current compiled config leaves such a target out, but
    /// a request may still use an older compiled config.
    pub(crate) is_drained: AtomicBool,
    /// Its requests in flight.
    pub(crate) open_requests: OpenRequests,
    /// When it last worked and failed.
    pub(crate) outcomes: Outcomes,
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

/// Counts the requests in flight at a target. Each request holds a reference to its thread's
/// [`Stripe`]. So workers write to separate cache lines, unlike with [`TargetLoad::in_flight`].
#[derive(Debug, Default)]
pub(crate) struct OpenRequests([OnceLock<Arc<Stripe>>; STRIPES]);

/// Gives the reference count of its `Arc` a cache line of its own.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct Stripe;

impl OpenRequests {
    /// Counts a request until the result is dropped.
    pub(crate) fn begin(&self) -> Arc<Stripe> {
        self.0[stripes::thread_number() % STRIPES]
            .get_or_init(Arc::default)
            .clone()
    }

    /// Returns the number of requests in flight.
    pub(crate) fn count(&self) -> usize {
        self.0
            .iter()
            .filter_map(OnceLock::get)
            // One reference is the array's own.
            .map(|stripe| Arc::strong_count(stripe) - 1)
            .sum()
    }
}

impl TargetState {
    /// The state of a new target: healthy and idle.
    pub(crate) fn new() -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(1);
        timer::refresh();
        Self {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            in_use_since_ms: AtomicU64::new(timer::now().as_millis()),
            ..Self::default()
        }
    }
}

/// A health check result of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeResult {
    /// The id of the node. 0 for this node while health checks are not shared.
    pub by: u64,
    /// True if the target is healthy.
    pub is_healthy: bool,
    /// When the result was found or received.
    pub(crate) at: CoarseInstant,
}
