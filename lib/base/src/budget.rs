//! A limited resource that clients share, such as bytes of memory or slots for waiting requests.

use std::{
    hash::{BuildHasher, RandomState},
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use crate::address;

/// The number of counters for client networks. Networks with the same hash share a counter.
const COUNTERS: u64 = 1 << 12;

/// Limits a resource in total and for each client [network](address::network). Threads can share it
/// without a lock.
#[derive(Debug)]
pub struct Budget {
    max: usize,
    max_per_network: usize,
    used: AtomicUsize,
    used_by_network: Box<[AtomicUsize]>,
    hasher: RandomState,
}

/// A share of a [`Budget`], which is released on drop.
#[derive(Debug)]
pub struct Permit {
    budget: Arc<Budget>,
    amount: usize,
    /// The index of the counter for the client's network.
    network: Option<usize>,
}

impl Budget {
    /// Creates a budget of `max` units. The clients of one network get at most `max_per_network`.
    pub fn new(max: usize, max_per_network: usize) -> Arc<Self> {
        Arc::new(Self {
            max,
            max_per_network,
            used: AtomicUsize::new(0),
            used_by_network: (0..COUNTERS).map(|_| AtomicUsize::new(0)).collect(),
            hasher: RandomState::new(),
        })
    }

    /// Returns the sum of all permits.
    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// Returns an empty permit that can grow. Without a `client`, only the total limit applies, as
    /// suits a trusted proxy that many clients share.
    pub fn empty_permit(self: &Arc<Self>, client: Option<IpAddr>) -> Permit {
        let index = |client| usize::try_from(self.hasher.hash_one(address::network(client)) % COUNTERS).ok();
        Permit { budget: self.clone(), amount: 0, network: client.and_then(index) }
    }

    /// Returns a permit for `amount` units, or `None` if that would exceed a limit.
    pub fn try_acquire(self: &Arc<Self>, client: Option<IpAddr>, amount: usize) -> Option<Permit> {
        let mut permit = self.empty_permit(client);
        permit.grow(amount).then_some(permit)
    }
}

impl Permit {
    /// Returns the number of units that the permit holds.
    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Acquires more units. Returns `false` and acquires nothing if that would exceed a limit.
    pub fn grow(&mut self, amount: usize) -> bool {
        let try_add = |used: &AtomicUsize, max: usize| {
            let add = |used: usize| used.checked_add(amount).filter(|sum| *sum <= max);
            used.fetch_update(Relaxed, Relaxed, add).is_ok()
        };
        if self.used_by_network().is_some_and(|used| !try_add(used, self.budget.max_per_network)) {
            return false;
        }
        let has_grown = try_add(&self.budget.used, self.budget.max);
        if has_grown {
            self.amount += amount;
        } else if let Some(used) = self.used_by_network() {
            used.fetch_sub(amount, Relaxed);
        }
        has_grown
    }

    fn used_by_network(&self) -> Option<&AtomicUsize> {
        self.budget.used_by_network.get(self.network?)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.amount, Relaxed);
        if let Some(used) = self.used_by_network() {
            used.fetch_sub(self.amount, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_permits_return_their_units() {
        let budget = Budget::new(10, 1);
        let (mut one, mut two) = (budget.empty_permit(None), budget.empty_permit(None));
        assert!(one.grow(6) && !two.grow(5) && two.grow(4) && !one.grow(1));
        drop(one);
        assert!(two.grow(6));
        assert_eq!((two.amount(), budget.used()), (10, 10));
    }

    #[test]
    fn a_rejected_client_keeps_the_share_of_its_network() {
        let (budget, client) = (Budget::new(2, 1), Some(IpAddr::from([192, 0, 2, 1])));
        let all = budget.try_acquire(None, 2);
        assert!(all.is_some() && budget.try_acquire(client, 1).is_none());
        drop(all);
        let first = budget.try_acquire(client, 1);
        assert!(first.is_some() && budget.try_acquire(client, 1).is_none());
    }
}
