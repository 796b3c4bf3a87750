//! Counts of a policy. They are kept as long as the config has a policy with the same name and
//! type.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU32, AtomicU64, Ordering},
};

use arc_swap::ArcSwap;
use imbl::OrdMap;
use limits::Gradient;
use model::Name;

use super::cache::CacheOutcome;
use crate::{
    base::stripes::{self, STRIPES},
    message::reason::Reason,
};

/// The counts of a policy.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    // Separate cache lines, so that threads rarely write to the same one.
    stripes: [Stripe; STRIPES],
    /// The state of adaptive concurrency limits for each route.
    adaptive_limit: ArcSwap<OrdMap<Name, Arc<AdaptiveLimit>>>,
    /// Logins of people that have succeeded, and that have failed. They are rare.
    logins: [AtomicU64; 2],
    /// Refusals by their reason. Only policies that check callers have these.
    reasons: OnceLock<Box<[AtomicU64; Reason::ALL.len()]>>,
    /// Only policies of the type `cache` have these.
    cache: OnceLock<Box<[CacheStripe; STRIPES]>>,
}

/// Requests by what a cache has done for them, and the bytes that it has sent.
#[derive(Debug, Default)]
#[repr(align(64))]
struct CacheStripe {
    requests: [AtomicU64; CacheOutcome::ALL.len()],
    sent_bytes: AtomicU64,
}

/// The adaptive concurrency limit of a route.
#[derive(Debug, Default)]
pub(crate) struct AdaptiveLimit {
    /// The number of requests in flight.
    pub in_flight: AtomicU32,
    /// Computes the limit.
    pub gradient: Gradient,
}

/// The most routes with an adaptive limit. Above that, all start again.
const ROUTES_MAX: usize = 100_000;

#[derive(Debug, Default)]
#[repr(align(64))]
struct Stripe {
    admitted: AtomicU64,
    refused: AtomicU64,
    would_refuse: AtomicU64,
    failed_expressions: AtomicU64,
}

impl Figures {
    /// Counts an admitted request.
    pub(crate) fn admit(&self) {
        self.stripe().admitted.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a refused request.
    pub(crate) fn refuse(&self) {
        self.stripe().refused.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a request that was admitted only because the policy is in shadow mode.
    pub(crate) fn would_refuse(&self) {
        self.stripe().would_refuse.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts why a caller was refused, or would be refused without shadow mode.
    pub(crate) fn count_reason(&self, reason: Reason) {
        let counts = self.reasons.get_or_init(|| Box::new(std::array::from_fn(|_| AtomicU64::new(0))));
        counts[reason as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the reasons that were counted, and how often.
    pub(crate) fn reasons(&self) -> impl Iterator<Item = (Reason, u64)> {
        let counts = self.reasons.get().into_iter().flat_map(|counts| counts.iter());
        let counts = counts.map(|count| count.load(Ordering::Relaxed));
        Reason::ALL.iter().copied().zip(counts).filter(|(_, count)| *count > 0)
    }

    /// Counts a login of a person.
    pub(crate) fn count_login(&self, is_successful: bool) {
        self.logins[usize::from(!is_successful)].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of logins that have succeeded, and that have failed.
    pub(crate) fn logins(&self) -> [u64; 2] {
        [0, 1].map(|outcome: usize| self.logins[outcome].load(Ordering::Relaxed))
    }

    /// Counts what a cache has done for a request, and how many bytes it has sent from its memory.
    pub(crate) fn count_cache(&self, outcome: CacheOutcome, sent_bytes: u64) {
        let stripe = &self.cache.get_or_init(Box::default)[stripes::thread_number() % STRIPES];
        stripe.requests[outcome as usize].fetch_add(1, Ordering::Relaxed);
        if sent_bytes > 0 {
            stripe.sent_bytes.fetch_add(sent_bytes, Ordering::Relaxed);
        }
    }

    /// Returns the number of requests by what a cache has done for them.
    pub(crate) fn cache_requests(&self) -> [u64; CacheOutcome::ALL.len()] {
        let stripes = || self.cache.get().into_iter().flat_map(|stripes| stripes.iter());
        std::array::from_fn(|at| stripes().map(|stripe| stripe.requests[at].load(Ordering::Relaxed)).sum())
    }

    /// Returns how many bytes a cache has sent.
    pub(crate) fn cache_sent_bytes(&self) -> u64 {
        let stripes = self.cache.get().into_iter().flat_map(|stripes| stripes.iter());
        stripes.map(|stripe| stripe.sent_bytes.load(Ordering::Relaxed)).sum()
    }

    /// Counts expressions that have failed.
    pub(crate) fn fail_expressions(&self, count: usize) {
        if count > 0 {
            self.stripe().failed_expressions.fetch_add(count as u64, Ordering::Relaxed);
        }
    }

    /// Returns the number of expressions that have failed.
    pub(crate) fn failed_expressions(&self) -> u64 {
        let counts = self.stripes.iter().map(|stripe| stripe.failed_expressions.load(Ordering::Relaxed));
        counts.fold(0, u64::wrapping_add)
    }

    /// Returns the number of requests that were admitted, refused, and admitted because of shadow
    /// mode.
    pub(crate) fn sums(&self) -> [u64; 3] {
        self.stripes.iter().fold([0; 3], |[admitted, refused, would_refuse], stripe| {
            [
                admitted.wrapping_add(stripe.admitted.load(Ordering::Relaxed)),
                refused.wrapping_add(stripe.refused.load(Ordering::Relaxed)),
                would_refuse.wrapping_add(stripe.would_refuse.load(Ordering::Relaxed)),
            ]
        })
    }

    /// Returns the adaptive limit of this route.
    pub(crate) fn adaptive_limit(&self, route: &Name) -> Arc<AdaptiveLimit> {
        if let Some(adaptive_limit) = self.adaptive_limit.load().get(route) {
            return adaptive_limit.clone();
        }
        let new = Arc::<AdaptiveLimit>::default();
        self.adaptive_limit.rcu(|known| {
            let mut known = if known.len() < ROUTES_MAX { OrdMap::clone(known) } else { OrdMap::new() };
            known.entry(route.clone()).or_insert_with(|| new.clone());
            known
        });
        self.adaptive_limit.load().get(route).cloned().unwrap_or(new)
    }

    fn stripe(&self) -> &Stripe {
        &self.stripes[stripes::thread_number() % STRIPES]
    }
}
