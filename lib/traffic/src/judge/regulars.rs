//! Remembers which clients a node usually serves.
//!
//! A *regular* is an address that has been served, and has not had a run of client errors since.
//! All other addresses are *strangers*, such as scanners and new clients. A lockout hits regulars
//! too, however their rate changes.

use std::net::IpAddr;

use ahash::{HashMap, RandomState};

use super::Symptom;

/// The maximum number of addresses in each of the two generations. Both take 2.6 MiB together.
const GENERATION_MAX: usize = 28_000;
/// So many client errors in a row make a regular a stranger. The retries of one call are fewer.
const CLIENT_ERRORS_MAX: u8 = 10;

/// A set of routes, as a Bloom filter with one bit for each route.
pub(super) type RouteSet = u64;

/// Returns the set that has only this route.
pub(super) fn route_set(route: &str) -> RouteSet {
    1 << (RandomState::with_seeds(1, 2, 3, 4).hash_one(route) % u64::from(RouteSet::BITS))
}

#[derive(Debug, Clone, Copy, Default)]
struct Standing {
    /// The client errors since the last success.
    client_errors: u8,
    /// The routes that have served the address.
    routes: RouteSet,
}

/// The regulars of a node. Scanners without a success take no room. When `current` is full, it replaces `previous`, so the
/// addresses with the longest silence are forgotten.
#[derive(Debug, Clone, Default)]
pub(super) struct Regulars {
    current: HashMap<IpAddr, Standing>,
    previous: HashMap<IpAddr, Standing>,
}

impl Regulars {
    /// Returns the routes that have served a regular. The set is empty for a stranger.
    pub(super) fn routes_of(&self, address: IpAddr) -> RouteSet {
        let standing = self
            .current
            .get(&address)
            .or_else(|| self.previous.get(&address));
        standing.map_or(0, |standing| standing.routes)
    }

    /// Counts a response. Errors and redirects say nothing about the client.
    pub(super) fn count(&mut self, address: IpAddr, route: &str, symptom: Option<Symptom>) {
        match symptom {
            None | Some(Symptom::Slow) => self.count_success(address, route),
            Some(Symptom::ClientErrors) => self.count_client_error(address),
            Some(Symptom::Errors | Symptom::Redirects) => {}
        }
    }

    fn count_success(&mut self, address: IpAddr, route: &str) {
        let standing = self
            .current
            .entry(address)
            .or_insert_with(|| self.previous.remove(&address).unwrap_or_default());
        standing.client_errors = 0;
        standing.routes |= route_set(route);
        if self.current.len() >= GENERATION_MAX {
            self.previous = std::mem::take(&mut self.current);
        }
    }

    fn count_client_error(&mut self, address: IpAddr) {
        for generation in [&mut self.current, &mut self.previous] {
            if let Some(standing) = generation.get_mut(&address) {
                standing.client_errors += 1;
                if standing.client_errors == CLIENT_ERRORS_MAX {
                    generation.remove(&address);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn address(number: usize) -> IpAddr {
        Ipv4Addr::from_bits(number.try_into().unwrap()).into()
    }

    #[test]
    fn a_regular_has_had_a_success_and_no_run_of_client_errors_since() {
        let mut regulars = Regulars::default();
        for (symptom, count, is_regular) in [
            (Some(Symptom::ClientErrors), 1, false),
            (None, 1, true),
            (Some(Symptom::Errors), 100, true),
            (Some(Symptom::ClientErrors), CLIENT_ERRORS_MAX - 1, true),
            (Some(Symptom::Slow), 1, true),
            (Some(Symptom::ClientErrors), CLIENT_ERRORS_MAX - 1, true),
            (Some(Symptom::ClientErrors), 1, false),
        ] {
            for _ in 0..count {
                regulars.count(address(1), "shop", symptom);
            }
            let expected = if is_regular { route_set("shop") } else { 0 };
            assert_eq!(regulars.routes_of(address(1)), expected, "{symptom:?}");
        }
    }

    #[test]
    fn many_addresses_displace_only_silent_regulars_and_only_by_successes() {
        for (symptom, keeps_silent) in [(Some(Symptom::ClientErrors), true), (None, false)] {
            let [silent, active] = [0, 1].map(address);
            let mut regulars = Regulars::default();
            regulars.count(silent, "shop", None);
            for number in 2..3 * GENERATION_MAX {
                regulars.count(address(number), "shop", symptom);
                if number % 10_000 == 2 {
                    regulars.count(active, "shop", None);
                }
            }

            assert!(regulars.current.len() + regulars.previous.len() <= 2 * GENERATION_MAX);
            assert_ne!(regulars.routes_of(active), 0);
            assert_eq!(regulars.routes_of(silent) != 0, keeps_silent);
        }
    }
}
