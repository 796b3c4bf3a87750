//! Finds the peers that report many clients, but are not in `trusted_proxies`. All these clients
//! count as one address.

use std::{net::IpAddr, time::Duration};

use base::clock::Timestamp;

/// The maximum number of peers that a route remembers.
const PEERS_MAX: usize = 8;
/// From this number of different clients, a peer is a proxy.
const CLIENTS_MIN: u32 = 5;
/// A peer is forgotten after this time without a report.
const SILENCE_MAX: Duration = Duration::from_secs(300);

#[derive(Debug)]
struct Peer {
    address: IpAddr,
    /// The reported clients, as a Bloom filter with one bit for each.
    clients: u64,
    reported_at: Timestamp,
}

impl Peer {
    fn is_recent(&self, now: Timestamp) -> bool {
        now <= self.reported_at + SILENCE_MAX
    }
}

/// The untrusted peers that have recently reported the clients of one route.
#[derive(Debug, Default)]
pub(super) struct UnlistedProxies(Vec<Peer>);

impl UnlistedProxies {
    /// Notes that the peer at `address` has reported a client with this hash.
    pub(super) fn add(&mut self, address: IpAddr, client: u8, now: Timestamp) {
        self.0.retain(|peer| peer.is_recent(now));

        let bit = 1_u64 << (u32::from(client) % u64::BITS);
        if let Some(peer) = self.0.iter_mut().find(|peer| peer.address == address) {
            peer.clients |= bit;
            peer.reported_at = now;
        } else if self.0.len() < PEERS_MAX {
            self.0.push(Peer {
                address,
                clients: bit,
                reported_at: now,
            });
        }
    }

    /// Returns a peer that has reported many clients.
    pub(super) fn find(&self, now: Timestamp) -> Option<IpAddr> {
        self.0
            .iter()
            .find(|peer| peer.is_recent(now) && peer.clients.count_ones() >= CLIENTS_MIN)
            .map(|peer| peer.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_peer_with_many_recent_clients_is_a_proxy() {
        let now = Timestamp::from_secs(1_000);
        let mut proxies = UnlistedProxies::default();
        let balancer = IpAddr::from([10, 0, 0, 1]);
        for client in [1, 2, 3, 4, 4, 4] {
            proxies.add(balancer, client, now);
        }
        for host in 2..100 {
            proxies.add(IpAddr::from([10, 0, 0, host]), host, now);
        }
        assert_eq!(proxies.find(now), None);
        assert_eq!(proxies.0.len(), PEERS_MAX);

        proxies.add(balancer, 5, now);
        assert_eq!(proxies.find(now), Some(balancer));
        assert_eq!(proxies.find(now + 2 * SILENCE_MAX), None);
    }
}
