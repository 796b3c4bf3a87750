//! Concurrency limits that adapt to the response times of a route's targets.

use std::{
    sync::{
        Arc,
        atomic::{
            AtomicU32,
            Ordering::{AcqRel, Relaxed},
        },
    },
    time::Instant,
};

use arc_swap::ArcSwap;
use base::clock::Timestamp;
use imbl::OrdMap;
use limits::{Bounds, Gradient};
use model::Name;
use policy::HeldResource;

/// The maximum number of routes with an adaptive limit. Beyond that, all limits are reset.
const ROUTES_MAX: usize = 100_000;

/// A policy's adaptive limits, by route. They survive changes to the policy.
#[derive(Debug, Default)]
pub(super) struct AdaptiveLimits(ArcSwap<OrdMap<Name, Arc<AdaptiveLimit>>>);

/// The adaptive concurrency limit of a route.
#[derive(Debug, Default)]
pub(super) struct AdaptiveLimit {
    in_flight: AtomicU32,
    /// Computes the limit.
    gradient: Gradient,
}

impl AdaptiveLimits {
    /// Returns the limit of this route, and creates it on first use.
    pub(super) fn get_or_create(&self, route: &Name) -> Arc<AdaptiveLimit> {
        if let Some(adaptive_limit) = self.0.load().get(route) {
            return adaptive_limit.clone();
        }

        let new = Arc::<AdaptiveLimit>::default();
        self.0.rcu(|by_route| {
            let mut by_route = if by_route.len() < ROUTES_MAX {
                OrdMap::clone(by_route)
            } else {
                OrdMap::new()
            };
            by_route.entry(route.clone()).or_insert_with(|| new.clone());
            by_route
        });
        // Another thread may have inserted its limit first, or have reset the map since.
        self.0.load().get(route).cloned().unwrap_or(new)
    }
}

/// A request in flight on a route with an adaptive limit.
#[derive(Debug)]
pub(super) struct AdaptivePermit {
    adaptive_limit: Arc<AdaptiveLimit>,
    bounds: Bounds,
    began: Instant,
    /// The number of requests in flight when this one started, including itself.
    in_flight: u32,
}

impl AdaptivePermit {
    /// Counts a request. Returns `None` if the limit is reached.
    pub(super) fn start(adaptive_limit: Arc<AdaptiveLimit>, bounds: Bounds) -> Option<Self> {
        let limit = adaptive_limit.gradient.limit(bounds);
        let increment_below_limit = |in_flight| (in_flight < limit).then(|| in_flight + 1);
        let before = adaptive_limit
            .in_flight
            .try_update(AcqRel, Relaxed, increment_below_limit)
            .ok()?;
        Some(Self {
            adaptive_limit,
            bounds,
            began: Instant::now(),
            in_flight: before + 1,
        })
    }
}

impl HeldResource for AdaptivePermit {
    fn responded(&self, now: Timestamp) {
        let latency = self.began.elapsed();
        self.adaptive_limit
            .gradient
            .sample(self.bounds, latency, self.in_flight, now);
    }
}

impl Drop for AdaptivePermit {
    fn drop(&mut self) {
        self.adaptive_limit.in_flight.fetch_sub(1, AcqRel);
    }
}
