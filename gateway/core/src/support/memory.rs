//! A memory budget that all workers share.

use std::{net::IpAddr, sync::Arc};

use base::budget::{Permit, ResourceBudget};

/// A budget of bytes. The clients of one network together get at most a quarter of it. The last
/// quarter is a reserve for networks that hold little.
#[derive(Debug)]
pub struct Memory(Arc<ResourceBudget>);

impl Memory {
    /// Creates a budget of this many bytes.
    pub fn new(bytes: usize) -> Arc<Self> {
        Arc::new(Self(ResourceBudget::with_reserve(
            bytes,
            bytes / 4,
            bytes / 4,
        )))
    }

    /// Returns the total size of all permits, in bytes.
    pub fn used_bytes(&self) -> usize {
        self.0.used()
    }

    /// Returns the number of bytes that the clients of one network can get.
    pub fn bytes_per_network(&self) -> usize {
        self.0.max_per_network()
    }

    /// Returns an empty permit that can grow. Pass `None` for an address that many clients share,
    /// such as a trusted proxy.
    pub fn reserve(&self, client: Option<IpAddr>) -> Permit {
        self.0.empty_permit(client)
    }

    /// Like [`reserve`](Self::reserve), for memory that a slow client can hold. Requests without a
    /// known caller together get at most half of the budget.
    pub fn reserve_for(&self, client: Option<IpAddr>, has_caller: bool) -> Permit {
        if has_caller {
            self.reserve(client)
        } else {
            self.0.unauthenticated_permit(client)
        }
    }

    /// Reserves the memory of a computation, such as the tree that it builds from a body. Returns
    /// `None` if the budget has fewer bytes left.
    ///
    /// The computation itself holds the permit, so that the permit lasts as long as the tree. The
    /// limit per network does not apply: a worker runs one long computation at a time, and a slow
    /// client can't prolong it.
    pub fn charge(&self, bytes: usize) -> Option<Permit> {
        self.0.try_acquire(None, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_gets_at_most_a_quarter() {
        let memory = Memory::new(40);
        let reserve = |client: &str| memory.reserve(Some(client.parse().unwrap()));
        let mut one = reserve("2001:db8::1");
        let mut same = reserve("2001:db8::2");
        assert!(one.grow(6) && !same.grow(5) && same.grow(4) && !one.grow(1));
        drop(same);
        assert!(one.grow(4));
        // Another network has its own part, unless it happens to share a cell with this one.
        assert!((1..=9).any(|last| reserve(&format!("192.0.2.{last}")).grow(10)));
        let mut all = memory.reserve(None);
        assert!(all.grow(30) && !reserve("198.51.100.1").grow(1));
        drop((one, all));
        assert!(memory.reserve(None).grow(40) && reserve("2001:db8::1").grow(10));
    }
}
