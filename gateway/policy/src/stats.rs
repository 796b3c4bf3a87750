//! Statistics of a policy. They are kept as long as the config has a policy with the same name and
//! type.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU64, Ordering},
};

use base::stripes::{self, STRIPES};
use gateway_core::message::reason::Reason;
use parking_lot::Mutex;

use crate::StateMap;

/// The statistics of a policy. The chain counts the decisions about requests. A policy itself
/// counts only its later decisions, such as about a response.
#[derive(Debug, Default)]
pub struct PolicyStats {
    // Separate cache lines, so that threads rarely write to the same one.
    stripes: [Stripe; STRIPES],
    extensions: Mutex<StateMap>,
    /// Refusals by their reason. Only policies that check callers have these.
    reasons: OnceLock<Box<[AtomicU64; Reason::COUNT_MAX]>>,
}

#[derive(Debug, Default)]
#[repr(align(64))]
struct Stripe {
    admitted: AtomicU64,
    refused: AtomicU64,
    would_refuse: AtomicU64,
}

impl PolicyStats {
    /// Counts an admitted request.
    pub fn admit(&self) {
        self.stripe().admitted.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a refused message, or a message that passes only because of shadow mode.
    pub fn refuse(&self, is_shadow: bool) {
        let Stripe {
            refused,
            would_refuse,
            ..
        } = self.stripe();
        let count = if is_shadow { would_refuse } else { refused };
        count.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts why a caller was refused, or would be refused without shadow mode.
    pub fn count_reason(&self, reason: Reason) {
        let counts = self
            .reasons
            .get_or_init(|| Box::new(std::array::from_fn(|_| AtomicU64::new(0))));
        counts[reason.index()].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the reasons that were counted, and how often.
    pub fn reasons(&self) -> impl Iterator<Item = (Reason, u64)> {
        let counts = self
            .reasons
            .get()
            .into_iter()
            .flat_map(|counts| counts.iter())
            .map(|count| count.load(Ordering::Relaxed));
        Reason::all().zip(counts).filter(|(_, count)| *count > 0)
    }

    /// Returns the policy's own counters or state of this type, and creates them on first use. They
    /// survive changes of the policy. This takes a lock, so call it while the policy is compiled.
    pub fn extension<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        let mut extensions = self.extensions.lock();
        let value = extensions.get::<T>().unwrap_or_default();
        extensions.insert(value.clone());
        value
    }

    /// Returns the [extension](Self::extension) of this type, if the policy has one.
    pub(crate) fn find_extension<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        self.extensions.lock().get()
    }

    /// Returns the number of requests that were admitted, refused, and admitted because of shadow
    /// mode.
    pub fn sums(&self) -> [u64; 3] {
        [
            self.sum(|stripe| &stripe.admitted),
            self.sum(|stripe| &stripe.refused),
            self.sum(|stripe| &stripe.would_refuse),
        ]
    }

    fn sum(&self, counter: fn(&Stripe) -> &AtomicU64) -> u64 {
        self.stripes
            .iter()
            .map(|stripe| counter(stripe).load(Ordering::Relaxed))
            .fold(0, u64::wrapping_add)
    }

    fn stripe(&self) -> &Stripe {
        &self.stripes[stripes::thread_number() % STRIPES]
    }
}
