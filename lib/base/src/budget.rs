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
/// A network can use the reserve while it has at most the free units divided by this number.
const RESERVE_SHARE_DIVISOR: usize = 8;
/// A network holds little if it has at most the free units divided by this number.
const LITTLE_DIVISOR: usize = 128;

/// Limits a resource in total and for each client [network](address::network). Threads can share it
/// without a lock.
#[derive(Debug)]
pub struct ResourceBudget {
    max: usize,
    max_per_network: usize,
    /// See [`ResourceBudget::with_reserve`].
    reserve: usize,
    used: AtomicUsize,
    used_by_network: Box<[AtomicUsize]>,
    used_unauthenticated: AtomicUsize,
    hasher: RandomState,
}

/// A share of a [`ResourceBudget`], which is released on drop.
#[derive(Debug)]
pub struct Permit {
    budget: Arc<ResourceBudget>,
    amount: usize,
    /// The index of the counter for the client's network.
    network: Option<u16>,
    is_unauthenticated: bool,
}

/// A counter of used units, and its limit.
struct Counter<'b> {
    used: &'b AtomicUsize,
    max: usize,
    /// The part of `max` that is only for networks that hold little.
    reserve: usize,
}

impl Counter<'_> {
    /// Adds `amount` for a network that then has `held` units. Returns `false` and adds nothing if
    /// that would exceed the limit.
    fn try_add(&self, amount: usize, held: usize) -> bool {
        let add = |used: usize| {
            let free = self.max.saturating_sub(used);
            let available = if held <= free.div_ceil(RESERVE_SHARE_DIVISOR) {
                free
            } else {
                free.saturating_sub(self.reserve)
            };
            (amount <= available).then(|| used + amount)
        };
        self.used.try_update(Relaxed, Relaxed, add).is_ok()
    }

    fn subtract(&self, amount: usize) {
        self.used.fetch_sub(amount, Relaxed);
    }
}

impl ResourceBudget {
    /// Creates a budget of `max` units. The clients of one network get at most `max_per_network`.
    pub fn new(max: usize, max_per_network: usize) -> Arc<Self> {
        Self::with_reserve(max, max_per_network, 0)
    }

    /// Like [`new`](Self::new), but a network gets the last `reserve` units only while it has at
    /// most an eighth of the free units. So it takes dozens of networks to use up the budget.
    pub fn with_reserve(max: usize, max_per_network: usize, reserve: usize) -> Arc<Self> {
        Arc::new(Self {
            max,
            max_per_network,
            reserve,
            used: AtomicUsize::new(0),
            used_by_network: (0..COUNTERS).map(|_| AtomicUsize::new(0)).collect(),
            used_unauthenticated: AtomicUsize::new(0),
            hasher: RandomState::new(),
        })
    }

    /// Returns the number of units in the budget.
    pub fn max(&self) -> usize {
        self.max
    }

    /// Returns the number of units that the clients of one network can get.
    pub fn max_per_network(&self) -> usize {
        self.max_per_network
    }

    /// Returns the size of the [reserve](Self::with_reserve).
    pub fn reserve(&self) -> usize {
        self.reserve
    }

    /// Returns the sum of all permits.
    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// Returns an empty permit that can grow. Without a `client`, only the total limit applies, as
    /// suits a trusted proxy that many clients share.
    pub fn empty_permit(self: &Arc<Self>, client: Option<IpAddr>) -> Permit {
        Permit {
            budget: self.clone(),
            amount: 0,
            network: client.and_then(|client| self.network_index(client)),
            is_unauthenticated: false,
        }
    }

    /// Returns an empty permit for an unauthenticated client. Such permits together get at most
    /// half of the budget, with a reserve of half the size.
    pub fn unauthenticated_permit(self: &Arc<Self>, client: Option<IpAddr>) -> Permit {
        let mut permit = self.empty_permit(client);
        permit.is_unauthenticated = true;
        permit
    }

    /// Returns a permit for `amount` units, or `None` if that would exceed a limit.
    pub fn try_acquire(self: &Arc<Self>, client: Option<IpAddr>, amount: usize) -> Option<Permit> {
        let mut permit = self.empty_permit(client);
        permit.grow(amount).then_some(permit)
    }

    /// Returns the index of the counter for a client's network.
    fn network_index(&self, client: IpAddr) -> Option<u16> {
        let hash = self.hasher.hash_one(address::network(client));
        u16::try_from(hash % COUNTERS).ok()
    }
}

impl Permit {
    /// Returns the number of units that the permit holds.
    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Returns the units of all permits of the client's network. Without a network, only this
    /// permit counts.
    pub fn held_by_network(&self) -> usize {
        self.used_by_network()
            .map_or(self.amount, |held| held.load(Relaxed))
    }

    /// Acquires more units. Returns `false` and acquires nothing if that would exceed a limit.
    pub fn grow(&mut self, amount: usize) -> bool {
        let held = self.held_by_network().saturating_add(amount);
        let counters = self.counters();
        for (index, counter) in counters.iter().enumerate() {
            if let Some(counter) = counter
                && !counter.try_add(amount, held)
            {
                // Roll back the counters that had room.
                for earlier in counters[..index].iter().flatten() {
                    earlier.subtract(amount);
                }
                return false;
            }
        }

        self.amount += amount;
        true
    }

    /// Like [`grow`](Self::grow), but leaves room for other networks, even if hundreds take all
    /// they can.
    ///
    /// While fewer than `soft_max` units are used, a network can get a third of `soft_max`. After
    /// that, only networks that hold little get more: the less is left, the less they may hold. A
    /// permit without a network can grow until `soft_max` units are used.
    pub fn grow_fairly(&mut self, amount: usize, soft_max: usize) -> bool {
        let held = self.used_by_network().map(|held| held.load(Relaxed));
        let used = self.budget.used();
        let free = self.budget.max.saturating_sub(used);

        let holds_little = held.is_some_and(|held| held <= free / LITTLE_DIVISOR);
        let is_within_share = used < soft_max && held.is_none_or(|held| held < soft_max / 3);
        if !holds_little && !is_within_share {
            return false;
        }
        self.grow(amount)
    }

    fn used_by_network(&self) -> Option<&AtomicUsize> {
        self.budget.used_by_network.get(usize::from(self.network?))
    }

    /// Returns the counters that include this permit.
    #[inline]
    fn counters(&self) -> [Option<Counter<'_>>; 3] {
        let budget = &*self.budget;
        let network = self.used_by_network().map(|used| Counter {
            used,
            max: budget.max_per_network,
            reserve: 0,
        });
        let unauthenticated = self.is_unauthenticated.then_some(Counter {
            used: &budget.used_unauthenticated,
            max: budget.max / 2,
            reserve: budget.reserve / 2,
        });
        let total = Counter {
            used: &budget.used,
            max: budget.max,
            reserve: if network.is_some() { budget.reserve } else { 0 },
        };
        [network, unauthenticated, Some(total)]
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        for counter in self.counters().iter().flatten() {
            counter.subtract(self.amount);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_permits_return_their_units() {
        let budget = ResourceBudget::new(10, 1);
        let mut one = budget.empty_permit(None);
        let mut two = budget.empty_permit(None);
        assert!(one.grow(6) && !two.grow(5) && two.grow(4) && !one.grow(1));
        drop(one);
        assert!(two.grow(6));
        assert_eq!((two.amount(), budget.used()), (10, 10));
    }

    #[test]
    fn a_rejected_client_keeps_the_share_of_its_network() {
        let budget = ResourceBudget::new(2, 1);
        let client = Some(IpAddr::from([192, 0, 2, 1]));
        let all = budget.try_acquire(None, 2);
        assert!(all.is_some() && budget.try_acquire(client, 1).is_none());
        drop(all);
        let first = budget.try_acquire(client, 1);
        assert!(first.is_some() && budget.try_acquire(client, 1).is_none());
    }

    #[test]
    fn networks_that_take_all_they_can_leave_the_reserve_to_others() {
        let budget = ResourceBudget::with_reserve(8_000, 8_000, 1_000);
        let mut permits = Vec::new();
        for network in 0..20 {
            let mut permit = budget.empty_permit(Some(IpAddr::from([192, 0, 2, network])));
            while permit.grow(1) {}
            permits.push(permit);
        }
        assert_eq!(permits[0].amount(), 7_000);
        assert!((7_500..7_950).contains(&budget.used()), "{}", budget.used());

        let rest = budget.max() - budget.used();
        assert!(budget.try_acquire(None, rest).is_some());
    }

    #[test]
    fn unauthenticated_clients_get_half_and_large_permits_leave_room_for_small_ones() {
        let budget = ResourceBudget::with_reserve(1_600, 1, 400);
        let mut large = budget.unauthenticated_permit(None);
        let mut small = budget.unauthenticated_permit(None);
        assert!(large.grow(600) && !large.grow(1));
        assert!(!small.grow(26) && small.grow(25));
        assert!(budget.try_acquire(None, 975).is_some());

        drop((large, small));
        let all = budget.try_acquire(None, 1_600);
        assert!(all.is_some() && !budget.unauthenticated_permit(None).grow(1));
        drop(all);
        assert!(budget.unauthenticated_permit(None).grow(600));
    }
}
