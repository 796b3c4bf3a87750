//! Finds the peers that report many clients, but are not in `trusted_proxies`. All clients of such
//! a peer count as one address.
//!
//! Any attacker has a public address, and can forge reports. So public peers count only if most of
//! the route's successes have come through them. They are added up, because a CDN has many.

use std::{net::IpAddr, time::Duration};

use base::clock::Timestamp;

use super::Symptom;
use crate::ReportedClient;

/// The maximum number of private peers that a route remembers.
const PEERS_MAX: usize = 8;
/// From this number of different clients, a peer is a proxy.
const CLIENTS_MIN: u32 = 5;
/// A peer is forgotten after this time without a report.
const SILENCE_MAX: Duration = Duration::from_secs(300);
/// Fewer successes through public peers say nothing about a route.
const SUCCESSES_MIN: u64 = 20;
/// The interval at which the counts of successes are halved.
const HALF_LIFE_S: u64 = 300;

#[derive(Debug)]
struct Peer {
    address: IpAddr,
    /// The reported clients, as a Bloom filter with one bit for each.
    clients: u64,
    reported_at: Timestamp,
}

impl Peer {
    fn new(address: IpAddr, client: ReportedClient, now: Timestamp) -> Self {
        Self {
            address,
            clients: client_bit(client),
            reported_at: now,
        }
    }

    fn is_recent(&self, now: Timestamp) -> bool {
        now <= self.reported_at + SILENCE_MAX
    }
}

fn client_bit(client: ReportedClient) -> u64 {
    1 << (u32::from(client.hash) % u64::BITS)
}

/// The untrusted peers that have recently reported the clients of one route.
#[derive(Debug, Default)]
pub(super) struct UnlistedProxies {
    private: Vec<Peer>,
    /// All public peers as one, with the address of the latest.
    public: Option<Peer>,
    /// The recent successes of the route.
    successes: u64,
    /// The part of `successes` for which a public peer has reported a client.
    public_successes: u64,
    /// When these counts were last halved, in seconds since the Unix epoch.
    halved_at_s: u64,
}

impl UnlistedProxies {
    /// Counts a response to the peer at `address`, which may have reported a `client`.
    pub(super) fn add(
        &mut self,
        address: IpAddr,
        client: Option<ReportedClient>,
        symptom: Option<Symptom>,
        now: Timestamp,
    ) {
        let is_success = matches!(symptom, None | Some(Symptom::Slow));
        if is_success {
            self.count_success(now);
        }

        match client {
            Some(client) if client.has_private_peer => self.add_private(address, client, now),
            Some(client) if is_success => self.add_public(address, client, now),
            _ => {}
        }
    }

    fn count_success(&mut self, now: Timestamp) {
        if now.as_secs().abs_diff(self.halved_at_s) >= HALF_LIFE_S {
            self.successes /= 2;
            self.public_successes /= 2;
            self.halved_at_s = now.as_secs();
        }
        self.successes += 1;
    }

    fn add_private(&mut self, address: IpAddr, client: ReportedClient, now: Timestamp) {
        self.private.retain(|peer| peer.is_recent(now));
        if let Some(peer) = self.private.iter_mut().find(|peer| peer.address == address) {
            peer.clients |= client_bit(client);
            peer.reported_at = now;
        } else if self.private.len() < PEERS_MAX {
            self.private.push(Peer::new(address, client, now));
        }
    }

    fn add_public(&mut self, address: IpAddr, client: ReportedClient, now: Timestamp) {
        self.public_successes += 1;
        let mut peer = Peer::new(address, client, now);
        if let Some(earlier) = self.public.take().filter(|earlier| earlier.is_recent(now)) {
            peer.clients |= earlier.clients;
        }
        self.public = Some(peer);
    }

    /// Returns a peer that has reported many clients, alone or with the other public peers.
    pub(super) fn find(&self, now: Timestamp) -> Option<IpAddr> {
        let are_most_public =
            self.public_successes >= SUCCESSES_MIN && 2 * self.public_successes > self.successes;
        let public = self.public.as_ref().filter(|_| are_most_public);
        self.private
            .iter()
            .chain(public)
            .find(|peer| peer.is_recent(now) && peer.clients.count_ones() >= CLIENTS_MIN)
            .map(|peer| peer.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REFUSED: Option<Symptom> = Some(Symptom::ClientErrors);

    fn report(hash: u8, has_private_peer: bool) -> Option<ReportedClient> {
        Some(ReportedClient {
            hash,
            has_private_peer,
        })
    }

    #[test]
    fn only_a_peer_with_many_recent_clients_is_a_proxy() {
        let now = Timestamp::from_secs(1_000);
        let mut proxies = UnlistedProxies::default();
        let balancer = IpAddr::from([10, 0, 0, 1]);
        for client in [1, 2, 3, 4, 4, 4] {
            proxies.add(balancer, report(client, true), None, now);
        }
        for host in 2..100 {
            let peer = IpAddr::from([10, 0, 0, host]);
            proxies.add(peer, report(host, true), None, now);
        }
        assert_eq!(proxies.find(now), None);
        assert_eq!(proxies.private.len(), PEERS_MAX);

        proxies.add(balancer, report(5, true), REFUSED, now);
        assert_eq!(proxies.find(now), Some(balancer));
        assert_eq!(proxies.find(now + 2 * SILENCE_MAX), None);
    }

    #[test]
    fn public_peers_are_proxies_only_if_most_successes_come_through_them() {
        let now = Timestamp::from_secs(1_000);
        for (direct, reported, clients, symptom, is_found) in [
            (10, 100, 100, None, true),
            (10, 100, 4, None, false),
            (10, 100, 100, REFUSED, false),
            (10, 100, 100, Some(Symptom::Redirects), false),
            (200, 100, 100, None, false),
            (0, 10, 10, None, false),
        ] {
            let mut proxies = UnlistedProxies::default();
            for _ in 0..direct {
                proxies.add(IpAddr::from([192, 0, 2, 1]), None, None, now);
            }
            for host in 0..reported {
                let peer = IpAddr::from([198, 51, 100, host]);
                proxies.add(peer, report(host % clients, false), symptom, now);
            }

            let case = format!("{direct} {reported} {clients} {symptom:?}");
            assert_eq!(proxies.find(now).is_some(), is_found, "{case}");
            assert_eq!(proxies.find(now + 2 * SILENCE_MAX), None);
        }
    }

    #[test]
    fn the_successes_before_a_cdn_fade() {
        let mut proxies = UnlistedProxies::default();
        let peer = IpAddr::from([198, 51, 100, 1]);
        for _ in 0..1_000 {
            proxies.add(peer, None, None, Timestamp::from_secs(HALF_LIFE_S));
        }
        for period in 2..6 {
            let now = Timestamp::from_secs(period * HALF_LIFE_S);
            for client in 0..100 {
                proxies.add(peer, report(client, false), None, now);
            }
            assert_eq!(proxies.find(now).is_some(), period >= 4, "{period}");
        }
    }
}
