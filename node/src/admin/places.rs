//! Limits the connections to the admin port. A new connection is always accepted. If there are too
//! many, the oldest one without a valid token is closed, from the address with the most
//! connections. So strangers can't displace callers with a valid token, callers on this machine, or
//! the health checks of a load balancer.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError},
};

use tokio_util::sync::CancellationToken;

/// Connections without a valid token in their last request, from all addresses together. With this
/// many places, a flood of connections from many addresses does not displace a distant
/// administrator before the first request has arrived.
const STRANGERS_MAX: usize = 512;
/// The most of these connections from one address, or from one IPv6 network of 64 bits. An ingress
/// opens 16 connections for each visitor that loads the console.
const STRANGERS_BY_ADDRESS_MAX: usize = 128;
/// Connections with a valid token in their last request. Above this limit, such a connection
/// counts as a stranger's.
const TOKEN_HOLDERS_MAX: usize = 256;

/// The connections that are open.
#[derive(Default)]
pub(super) struct Places {
    open: Mutex<BTreeMap<u64, Open>>,
}

struct Open {
    address: IpAddr,
    has_token: bool,
    evicted: CancellationToken,
}

/// A connection's place, until this is dropped.
pub(crate) struct Place {
    places: Arc<Places>,
    id: u64,
    evicted: CancellationToken,
}

impl Places {
    /// Returns a place for a new connection from this address. If there are too many connections
    /// without a token, or `is_full` says that the process has too many open files, this evicts the
    /// oldest connection of the address with the most connections.
    pub(super) fn enter(self: &Arc<Self>, address: IpAddr, is_full: bool) -> Place {
        let address = raft::network_of(address);
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let mut strangers = BTreeMap::<IpAddr, usize>::new();
        for one in open.values().filter(|one| !one.has_token) {
            *strangers.entry(one.address).or_default() += 1;
        }
        let count = |address: IpAddr| strangers.get(&address).copied().unwrap_or(0);
        // Callers on this machine have places of their own.
        let remote = strangers.iter().filter(|(address, _)| !address.is_loopback()).map(|(_, count)| *count);
        let (all, most) = (remote.clone().sum::<usize>(), remote.max().unwrap_or(0));
        let is_crowded = |one: &Open| match count(address) >= max_of(address) {
            true => one.address == address,
            false if address.is_loopback() || (all < STRANGERS_MAX && !is_full) => false,
            false => !one.address.is_loopback() && count(one.address) == most,
        };
        let oldest = open.iter().find(|(_, one)| !one.has_token && is_crowded(one)).map(|(id, _)| *id);
        if let Some(evicted) = oldest.and_then(|id| open.remove(&id)) {
            evicted.evicted.cancel();
        }
        // Ids grow, so the first is the oldest.
        let id = open.last_key_value().map_or(0, |(id, _)| id + 1);
        let evicted = CancellationToken::new();
        open.insert(id, Open { address, has_token: false, evicted: evicted.clone() });
        Place { places: self.clone(), id, evicted }
    }
}

impl Place {
    /// Notes whether the last request had a valid token. If so, strangers can't take this place.
    pub(super) fn set_has_token(&self, has_token: bool) {
        let mut open = self.places.open.lock().unwrap_or_else(PoisonError::into_inner);
        // The id of an evicted connection may belong to a newer one.
        if !self.evicted.is_cancelled()
            && (!has_token || open.values().filter(|one| one.has_token).count() < TOKEN_HOLDERS_MAX)
            && let Some(one) = open.get_mut(&self.id)
        {
            one.has_token = has_token;
        }
    }

    /// Returns once the connection must be closed for another one.
    pub(super) async fn evicted(&self) {
        self.evicted.cancelled().await;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut open = self.places.open.lock().unwrap_or_else(PoisonError::into_inner);
        if !self.evicted.is_cancelled() {
            open.remove(&self.id);
        }
    }
}

fn max_of(address: IpAddr) -> usize {
    if address.is_loopback() { STRANGERS_MAX } else { STRANGERS_BY_ADDRESS_MAX }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: usize) -> IpAddr {
        format!("192.0.2.{last}").parse().unwrap()
    }

    #[test]
    fn an_address_can_only_take_its_own_places() {
        let places = Arc::new(Places::default());
        let other = places.enter(address(1), false);
        let first = places.enter(address(2), false);
        // A token that has ended no longer protects its connection.
        first.set_has_token(true);
        first.set_has_token(false);
        let more: Vec<Place> =
            (0..STRANGERS_BY_ADDRESS_MAX).map(|_| places.enter(address(2), false)).collect();
        assert!(first.evicted.is_cancelled() && !other.evicted.is_cancelled());
        assert!(more.iter().all(|place| !place.evicted.is_cancelled()));
        drop((first, more));
        assert_eq!(places.open.lock().unwrap().len(), 1);
    }

    #[test]
    fn strangers_take_no_place_from_tokens_or_from_this_machine() {
        let places = Arc::new(Places::default());
        let (here, with_token) =
            (places.enter("::1".parse().unwrap(), false), places.enter(address(0), false));
        with_token.set_has_token(true);
        let balancer = places.enter(address(1), false);
        let strangers: Vec<Place> =
            (0..2 * STRANGERS_MAX).map(|n| places.enter(address(2 + n % 64), false)).collect();
        assert!(!here.evicted.is_cancelled() && !with_token.evicted.is_cancelled());
        assert!(!balancer.evicted.is_cancelled(), "it is not from the address with the most connections");
        let open = strangers.iter().filter(|place| !place.evicted.is_cancelled()).count();
        assert_eq!(open, STRANGERS_MAX - 1);
        assert!(!places.enter(address(100), false).evicted.is_cancelled(), "a newcomer always gets a place");
        let count = || places.open.lock().unwrap().len();
        let before = count();
        let _newcomer = places.enter(address(101), true);
        assert_eq!(count(), before, "without file descriptors, another connection is closed");
    }
}
