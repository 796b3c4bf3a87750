//! Limits how many join requests each client address may send.

use std::{
    collections::HashMap,
    net::IpAddr,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// The length of the interval in which requests are counted.
const WINDOW: Duration = Duration::from_secs(10);
/// The maximum number of requests per address and window.
const REQUESTS_MAX: u32 = 200;
/// The maximum number of addresses per window. Requests from further addresses are rejected.
const ADDRESSES_MAX: usize = 4_096;

/// Counts the requests of each address.
pub(super) struct AddressRates(Mutex<Window>);

struct Window {
    started: Instant,
    requests: HashMap<IpAddr, u32>,
}

impl AddressRates {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Window {
            started: Instant::now(),
            requests: HashMap::new(),
        }))
    }

    /// Counts a request from this address at the time `now`. Returns `false` if it must be refused.
    pub(super) fn admit(&self, address: IpAddr, now: Instant) -> bool {
        let address = base::address::network(address);
        let mut window = self.0.lock();
        if now.saturating_duration_since(window.started) >= WINDOW {
            *window = Window {
                started: now,
                requests: HashMap::new(),
            };
        }
        if window.requests.len() >= ADDRESSES_MAX && !window.requests.contains_key(&address) {
            return false;
        }
        let requests = window.requests.entry(address).or_insert(0);
        *requests = requests.saturating_add(1);
        *requests <= REQUESTS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_has_its_own_limit_in_each_window() {
        let rates = AddressRates::new();
        let now = Instant::now();
        let admit = |address: &str, now| rates.admit(address.parse().unwrap(), now);
        for _ in 0..REQUESTS_MAX {
            assert!(admit("192.0.2.1", now));
        }
        assert!(!admit("192.0.2.1", now));
        assert!(admit("192.0.2.2", now));
        assert!(admit("192.0.2.1", now + WINDOW));
    }

    #[test]
    fn the_table_of_addresses_has_a_limit() {
        let rates = AddressRates::new();
        let now = Instant::now();
        for address in 0..2 * u32::try_from(ADDRESSES_MAX).unwrap() {
            rates.admit(IpAddr::from(address.to_be_bytes()), now);
        }
        assert_eq!(rates.0.lock().requests.len(), ADDRESSES_MAX);
        assert!(
            rates.admit(IpAddr::from([0, 0, 0, 1]), now),
            "a known address is still served"
        );
        assert!(rates.admit(IpAddr::from([192, 0, 2, 1]), now + WINDOW));
    }
}
