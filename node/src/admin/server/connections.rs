//! Limits the connections to the admin port. A new connection is always accepted. If there are too
//! many, the oldest connection without a valid token is closed, from the busiest address. So an
//! attacker can't evict callers with a valid token, callers on this machine, or the health checks
//! of a load balancer.

use std::{net::IpAddr, sync::Arc};

use base::{address::network, connection_limiter::ConnectionLimiter};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// Maximum number of unauthenticated connections (no valid token in the last request). It is high
/// enough that a distributed flood does not evict a high-latency administrator before the first
/// request arrives. Each loopback address has a separate limit of this size.
const PREAUTH_MAX: usize = 512;
/// The same limit for one address or IPv6 /64 network. An ingress opens 16 connections for each
/// visitor that loads the console.
const PREAUTH_PER_ADDRESS_MAX: usize = 128;
/// Maximum number of connections that a valid token protects from eviction.
const TOKEN_HOLDERS_MAX: usize = 256;

/// Cancelling this token closes the connection. The pointer identifies the connection.
type Eviction = Arc<CancellationToken>;

/// The open connections of the admin port.
pub(super) struct Connections(Mutex<Open>);

/// Each open connection is in one of these three sets.
struct Open {
    /// Unauthenticated connections from other machines.
    remote: ConnectionLimiter<IpAddr, Eviction>,
    /// Unauthenticated connections from loopback addresses.
    local: ConnectionLimiter<IpAddr, Eviction>,
    /// Connections whose last request had a valid token. They are never evicted.
    token_holders: Vec<Eviction>,
}

/// Counts a connection until the permit is dropped.
pub(crate) struct Permit {
    connections: Arc<Connections>,
    address: IpAddr,
    evicted: Eviction,
}

impl Connections {
    pub(super) fn new() -> Self {
        let close: fn(&Eviction) = |eviction| eviction.cancel();
        Self(Mutex::new(Open {
            remote: ConnectionLimiter::new(PREAUTH_MAX, PREAUTH_PER_ADDRESS_MAX, close),
            local: ConnectionLimiter::new(usize::MAX, PREAUTH_MAX, close),
            token_holders: Vec::new(),
        }))
    }

    /// Admits a new connection. If `is_full`, the process is short of file descriptors, and each
    /// remote connection evicts an older one.
    pub(super) fn admit(self: &Arc<Self>, address: IpAddr, is_full: bool) -> Permit {
        let address = network(address);
        let evicted = Eviction::default();
        let mut open = self.0.lock();
        if is_full && !address.is_loopback() {
            open.remote.evict();
        }
        open.limiter(address).add(address, evicted.clone());
        Permit {
            connections: self.clone(),
            address,
            evicted,
        }
    }
}

impl Open {
    fn limiter(&mut self, address: IpAddr) -> &mut ConnectionLimiter<IpAddr, Eviction> {
        if address.is_loopback() {
            &mut self.local
        } else {
            &mut self.remote
        }
    }
}

impl Permit {
    /// Records whether the last request had a valid token, which protects from eviction.
    pub(super) fn set_has_token(&self, has_token: bool) {
        let is_this_connection = |other: &Eviction| Arc::ptr_eq(other, &self.evicted);
        let mut open = self.connections.0.lock();
        if has_token && open.token_holders.len() < TOKEN_HOLDERS_MAX {
            let eviction = open.limiter(self.address).remove(is_this_connection);
            open.token_holders.extend(eviction);
        } else if !has_token
            && let Some(index) = open.token_holders.iter().position(is_this_connection)
        {
            let eviction = open.token_holders.swap_remove(index);
            open.limiter(self.address).add(self.address, eviction);
        }
    }

    /// Waits until the connection is evicted.
    pub(super) async fn evicted(&self) {
        self.evicted.cancelled().await;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let is_this_connection = |other: &Eviction| Arc::ptr_eq(other, &self.evicted);
        let mut open = self.connections.0.lock();
        open.token_holders
            .retain(|other| !is_this_connection(other));
        open.limiter(self.address).remove(is_this_connection);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: usize) -> IpAddr {
        format!("192.0.2.{last}").parse().unwrap()
    }

    /// Counts the tracked connections from the addresses that the tests use.
    fn open_count(connections: &Connections) -> usize {
        let open = connections.0.lock();
        (0..=255)
            .map(|last| open.remote.count(address(last)))
            .sum::<usize>()
            + open.token_holders.len()
    }

    #[test]
    fn an_address_evicts_only_its_own_connections() {
        let connections = Arc::new(Connections::new());
        let other = connections.admit(address(1), false);
        let first = connections.admit(address(2), false);
        // A token that has expired no longer protects its connection.
        first.set_has_token(true);
        first.set_has_token(false);
        let more: Vec<Permit> = (0..PREAUTH_PER_ADDRESS_MAX)
            .map(|_| connections.admit(address(2), false))
            .collect();
        assert!(first.evicted.is_cancelled() && !other.evicted.is_cancelled());
        assert!(more.iter().all(|permit| !permit.evicted.is_cancelled()));
        drop((first, more));
        assert_eq!(open_count(&connections), 1);
    }

    #[test]
    fn a_flood_evicts_no_token_holder_and_no_local_caller() {
        let connections = Arc::new(Connections::new());
        let here = connections.admit("::1".parse().unwrap(), false);
        let with_token = connections.admit(address(0), false);
        with_token.set_has_token(true);

        let balancer = connections.admit(address(1), false);
        let flood: Vec<Permit> = (0..2 * PREAUTH_MAX)
            .map(|n| connections.admit(address(2 + n % 64), false))
            .collect();
        assert!(!here.evicted.is_cancelled() && !with_token.evicted.is_cancelled());
        assert!(
            !balancer.evicted.is_cancelled(),
            "it is not from the address with the most connections"
        );

        let open = flood
            .iter()
            .filter(|permit| !permit.evicted.is_cancelled())
            .count();
        assert_eq!(open, PREAUTH_MAX - 1);
        assert!(
            !connections
                .admit(address(100), false)
                .evicted
                .is_cancelled(),
            "a newcomer always gets a permit"
        );

        let count = || open_count(&connections);
        let before = count();
        let _newcomer = connections.admit(address(101), true);
        assert_eq!(
            count(),
            before,
            "without file descriptors, another connection is closed"
        );
    }
}
