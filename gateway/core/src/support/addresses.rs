//! Counts the connections of each client address, so that a single address can't use up all
//! connections.

use std::{
    collections::{HashMap, hash_map::Entry},
    hash::{BuildHasher, RandomState},
    net::IpAddr,
    sync::Arc,
};

use base::address::network;
use parking_lot::{Mutex, MutexGuard};

/// The map is split into this many shards, each with its own lock. A shard is locked only when a
/// connection begins or ends.
const SHARDS: usize = 64;

/// The number of connections of each address. An address without connections has no entry.
#[derive(Debug)]
pub struct ConnectionsByAddress {
    max: usize,
    hasher: RandomState,
    shards: Box<[Mutex<HashMap<IpAddr, usize>>]>,
}

/// Counts one connection of an address until this guard is dropped.
#[derive(Debug)]
pub struct ConnectionSlot {
    addresses: Arc<ConnectionsByAddress>,
    address: IpAddr,
}

impl ConnectionsByAddress {
    /// Allows up to `max` connections for each address.
    pub fn new(max: usize) -> Self {
        Self {
            max,
            hasher: RandomState::new(),
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
        }
    }

    /// Counts one more connection of this address. Returns `None` if the address has reached its
    /// limit.
    pub fn acquire(self: &Arc<Self>, address: IpAddr) -> Option<ConnectionSlot> {
        // An IPv6 client can choose any address in its /64 network, so the network is counted.
        let address = network(address);
        let mut shard = self.lock_shard(address);
        let count = shard.entry(address).or_insert(0);
        if *count >= self.max {
            return None;
        }
        *count += 1;
        drop(shard);

        Some(ConnectionSlot {
            addresses: self.clone(),
            address,
        })
    }

    fn lock_shard(&self, address: IpAddr) -> MutexGuard<'_, HashMap<IpAddr, usize>> {
        let index = usize::try_from(self.hasher.hash_one(address) % SHARDS as u64).unwrap_or(0);
        self.shards[index].lock()
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut shard = self.addresses.lock_shard(self.address);
        if let Entry::Occupied(mut entry) = shard.entry(self.address) {
            *entry.get_mut() -= 1;
            if *entry.get() == 0 {
                entry.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_limited_number_of_connections() {
        let addresses = Arc::new(ConnectionsByAddress::new(2));
        let acquire = |text: &str| addresses.acquire(text.parse().unwrap());
        let first = acquire("192.0.2.1");
        let second = acquire("::ffff:192.0.2.1");
        assert!(first.is_some() && second.is_some() && acquire("192.0.2.1").is_none());
        assert!(
            acquire("192.0.2.2").is_some(),
            "each address has its own limit"
        );

        drop(first);
        let third = acquire("192.0.2.1");
        assert!(third.is_some() && acquire("192.0.2.1").is_none());
        let network = [acquire("2001:db8::1"), acquire("2001:db8::2")];
        assert!(network.iter().all(Option::is_some) && acquire("2001:db8::3").is_none());
        assert!(acquire("2001:db8:0:1::1").is_some());

        drop((second, third, network));
        assert!(
            addresses.shards.iter().all(|shard| shard.lock().is_empty()),
            "addresses without connections have no entry"
        );
    }
}
