//! Places for requests that wait for identity providers.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use ahash::RandomState;

use crate::base::addresses;

/// The most requests that wait.
#[derive(Debug, Clone, Copy)]
pub(super) struct Capacity {
    /// On a node.
    pub(super) total: usize,
    /// From one client network.
    client: usize,
}

/// Each of these requests causes a request to a provider.
pub(super) const FOR_ANSWERS: Capacity = Capacity { total: 4_096, client: 64 };
/// These requests share one fetch. When a provider replaces its key, all requests of a busy client
/// wait together.
pub(super) const FOR_KEYS: Capacity = Capacity { total: 16_384, client: 4_096 };
/// The number of counters for clients.
const COUNTERS: usize = 4_096;

/// Limits how many requests wait for identity providers.
#[derive(Debug)]
pub(crate) struct Waiting {
    capacity: Capacity,
    total: AtomicUsize,
    /// The number for each client, by a hash of its network. Clients may share a number.
    clients: Box<[AtomicUsize]>,
    hasher: RandomState,
}

/// A place among the requests that wait.
pub(super) struct Place {
    waiting: Arc<Waiting>,
    client: Option<usize>,
}

impl Waiting {
    pub(super) fn new(capacity: Capacity) -> Self {
        let clients = (0..COUNTERS).map(|_| AtomicUsize::new(0)).collect();
        Self { capacity, total: AtomicUsize::new(0), clients, hasher: RandomState::new() }
    }

    /// Returns a place, or `None` if too many requests wait. Requests of unknown clients, such as those
    /// behind a proxy, are only limited together.
    pub(super) fn enter(self: &Arc<Self>, client: Option<IpAddr>) -> Option<Place> {
        #[expect(clippy::cast_possible_truncation, reason = "a part of the hash is enough")]
        let client = client
            .map(|client| self.hasher.hash_one(addresses::network(client)) as usize % self.clients.len());
        // Dropping the place counts back, also if it is not given.
        let place = Place { waiting: self.clone(), client };
        let total = self.total.fetch_add(1, Relaxed);
        let of_client = client.map_or(0, |client| self.clients[client].fetch_add(1, Relaxed));
        (total < self.capacity.total && of_client < self.capacity.client).then_some(place)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.waiting.total.fetch_sub(1, Relaxed);
        if let Some(client) = self.client {
            self.waiting.clients[client].fetch_sub(1, Relaxed);
        }
    }
}
