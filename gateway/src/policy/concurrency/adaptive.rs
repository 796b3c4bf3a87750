//! Concurrency limits that adapt to the response times of a route's targets.

use std::{
    sync::{
        Arc,
        atomic::Ordering::{AcqRel, Relaxed},
    },
    time::Instant,
};

use limits::Bounds;

use crate::policy::{hooks::Guard, stats::AdaptiveLimit};

/// A request in flight on a route with an adaptive limit.
#[derive(Debug)]
pub(super) struct Adaptive {
    adaptive_limit: Arc<AdaptiveLimit>,
    bounds: Bounds,
    began: Instant,
    /// The number of requests in flight when this one started, including itself.
    in_flight: u32,
}

impl Adaptive {
    /// Counts a request. Returns `None` if the limit is reached.
    pub(super) fn start(adaptive_limit: Arc<AdaptiveLimit>, bounds: Bounds) -> Option<Self> {
        let limit = adaptive_limit.gradient.limit(bounds);
        let add = |in_flight| (in_flight < limit).then(|| in_flight + 1);
        let before = adaptive_limit.in_flight.fetch_update(AcqRel, Relaxed, add).ok()?;
        Some(Self { adaptive_limit, bounds, began: Instant::now(), in_flight: before + 1 })
    }
}

impl Guard for Adaptive {
    fn responded(&self, now_us: u64) {
        let took_us = u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.adaptive_limit.gradient.sample(self.bounds, took_us, self.in_flight, now_us);
    }
}

impl Guard for limits::Permit {}

impl Drop for Adaptive {
    fn drop(&mut self) {
        self.adaptive_limit.in_flight.fetch_sub(1, AcqRel);
    }
}
