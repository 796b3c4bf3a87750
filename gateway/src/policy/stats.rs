//! Counts of a policy. They are kept as long as the config has a policy with the same name and
//! type.

use std::{
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use imbl::OrdMap;
use limits::Gradient;
use model::Name;

use super::{StateMap, cache::CacheOutcome};
use crate::{
    base::stripes::{self, STRIPES},
    message::reason::Reason,
};

/// The counts of a policy.
#[derive(Debug, Default)]
pub(crate) struct PolicyStats {
    // Separate cache lines, so that threads rarely write to the same one.
    stripes: [Stripe; STRIPES],
    extensions: Mutex<StateMap>,
    /// The state of adaptive concurrency limits for each route.
    adaptive_limit: ArcSwap<OrdMap<Name, Arc<AdaptiveLimit>>>,
    /// Logins of people that have succeeded, and that have failed. They are rare.
    logins: [AtomicU64; 2],
    /// Refusals by their reason. Only policies that check callers have these.
    reasons: OnceLock<Box<[AtomicU64; Reason::ALL.len()]>>,
    /// Only policies of the type `cache` have these.
    cache: OnceLock<Box<[CacheStripe; STRIPES]>>,
    /// Only policies that transform messages have these.
    mappings: OnceLock<Box<[MappingCounts<AtomicU64>; STRIPES]>>,
}

/// The reasons for which failed expressions are counted.
pub(crate) const FAILURE_REASONS: [expression::Reason; 3] =
    [expression::Reason::Missing, expression::Reason::Invalid, expression::Reason::Cost];
/// The upper bounds of the histogram of the times for transforming a message, in microseconds.
pub(crate) const MAPPING_BOUNDS_US: [u64; 6] = [10, 100, 1_000, 10_000, 100_000, 1_000_000];

/// Counts of the messages that a policy has transformed.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct MappingCounts<N> {
    /// Messages by [`MAPPING_BOUNDS_US`].
    pub(crate) durations: [N; MAPPING_BOUNDS_US.len() + 1],
    pub(crate) duration_ns: N,
    /// Failed expressions by [`FAILURE_REASONS`].
    pub(crate) failures: [N; FAILURE_REASONS.len()],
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
}

impl PolicyStats {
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

    /// Returns the policy's own counters or state of this type, and creates them at the first call. They
    /// last through changes of the policy. This takes a lock, so call it while the policy is compiled.
    pub(crate) fn extension<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        let mut extensions = self.extensions.lock().unwrap_or_else(PoisonError::into_inner);
        let value = extensions.get::<T>().unwrap_or_default();
        extensions.insert(value.clone());
        value
    }

    /// Returns the [extension](Self::extension) of this type, if the policy has one.
    pub(crate) fn find_extension<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        self.extensions.lock().unwrap_or_else(PoisonError::into_inner).get()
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

    /// Counts the time for transforming a message, and why expressions have failed.
    pub(crate) fn count_mapping(&self, duration: Duration, failures: &[expression::Reason]) {
        let stripe = &self.mappings.get_or_init(Box::default)[stripes::thread_number() % STRIPES];
        let ns = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let bucket = MAPPING_BOUNDS_US.partition_point(|bound| bound * 1_000 < ns);
        stripe.durations[bucket].fetch_add(1, Ordering::Relaxed);
        stripe.duration_ns.fetch_add(ns, Ordering::Relaxed);
        for at in failures.iter().filter_map(|reason| FAILURE_REASONS.iter().position(|own| own == reason)) {
            stripe.failures[at].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the counts of transformed messages, or `None` if there were none.
    pub(crate) fn mappings(&self) -> Option<MappingCounts<u64>> {
        let stripes = self.mappings.get()?;
        let sum = |count: &dyn Fn(&MappingCounts<AtomicU64>) -> &AtomicU64| {
            stripes.iter().map(|stripe| count(stripe).load(Ordering::Relaxed)).fold(0, u64::wrapping_add)
        };
        Some(MappingCounts {
            durations: std::array::from_fn(|at| sum(&|stripe| &stripe.durations[at])),
            duration_ns: sum(&|stripe| &stripe.duration_ns),
            failures: std::array::from_fn(|at| sum(&|stripe| &stripe.failures[at])),
        })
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
