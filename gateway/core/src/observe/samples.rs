//! Request sampling, for data that is too expensive to collect for every request: the busiest
//! client addresses, unmatched paths, and copies of recent requests.
//!
//! A request that is not sampled only decrements two counters.
//!
//! Each worker samples about 100 requests a second, and all requests if it has fewer than 200. In 5
//! minutes, a client with 1 % of a busy worker's requests has 300 samples, so its number is
//! typically 6 % off.
//!
//! Copies are the costliest part of sampling, so their rate must be low even at a moderate load. A
//! worker copies the first request of each group, and two further requests a second. Copies are no
//! fair sample, so each group also has a counter, which a plan divides among the group's copies.
//!
//! A copy has all headers and parameters, because a new route may have a condition for any name.
//! Other nodes get only the names that the old or new routes have conditions for. Credentials and
//! long headers have no values, so a plan can't decide conditions on them. A plan compiles only the
//! new routes, and the access policies that it needs to find lost protection. It starts no lookups
//! and changes no counters.
//!
//! An attacker can invent any number of addresses and paths, and hashing or copying each would cost
//! more than all other counting. So the numbers of busy nodes are estimates, and a plan can miss
//! rare requests.
//!
//! Addresses are personal data. Only minutes and hours have addresses and paths, so these are
//! deleted after 60 days, and never stored on other nodes.
//!
//! Why not count once for each connection: that shows the load balancer, and not its clients.

mod groups;
mod rate;
mod recent;

use std::{
    cell::{Cell, RefCell},
    fmt,
    net::IpAddr,
    sync::Arc,
};

use ahash::RandomState;
use base::{address::network, clock::Timestamp};
use model::Name;
use parking_lot::Mutex;
use traffic::{Sampled, path_shape};

pub use self::recent::{MatchedNames, RecentRequest};
use self::{groups::PendingGroups, rate::SamplingRate, recent::RecentRequests};
use crate::{message::matcher::Head, observe::access::write_address, support::timer};

/// The target number of requests per second that are counted for their group. Such a count needs no
/// allocation, so the rate can be high enough for exact shares of a short burst.
const GROUP_COUNTS_PER_S: u32 = 1_000;
/// The interval at which the sampling rates are adjusted.
const ADJUST_INTERVAL_MS: u64 = 1_000;

/// The samples of all workers.
#[derive(Default)]
pub struct Samples {
    store: Mutex<SampleStore>,
    /// Gives similar requests the same key on all workers.
    hasher: RandomState,
}

#[derive(Default)]
struct SampleStore {
    counts: Sampled,
    recent: RecentRequests,
}

impl Samples {
    /// Returns and resets the request counts by address and path.
    pub fn take_counts(&self) -> Sampled {
        std::mem::take(&mut self.store.lock().counts)
    }

    /// Returns up to 1,000 requests of the last day, with only these headers and query parameters.
    /// Their weights add up to the requests of this hour and the last.
    pub fn recent_requests(&self, names: &MatchedNames) -> Vec<RecentRequest> {
        let requests = self.store.lock().recent.list(Timestamp::now().as_secs());
        requests
            .iter()
            .map(|(request, weight)| request.filtered(names, *weight))
            .collect()
    }

    /// Returns the whole copies of the recent requests. They must not leave the node.
    pub fn whole_requests(&self) -> Vec<RecentRequest> {
        let requests = self.store.lock().recent.list(Timestamp::now().as_secs());
        requests
            .iter()
            .map(|(request, weight)| request.with_weight(*weight))
            .collect()
    }
}

impl fmt::Debug for Samples {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Samples").finish_non_exhaustive()
    }
}

/// Takes the samples of one worker.
pub struct Sampler {
    /// The sampling rate for requests that matched a route.
    pub routed: SamplingRate,
    /// The rate for unmatched requests. It is separate, so that they are also sampled on busy
    /// nodes.
    pub unrouted: SamplingRate,
    /// The rate at which all requests are counted for their group of similar requests.
    pub grouped: SamplingRate,
    groups: RefCell<PendingGroups>,
    pending: RefCell<Vec<Sample>>,
    adjusted_at_ms: Cell<u64>,
    shared: Arc<Samples>,
}

struct Sample {
    /// The number of requests that the sample stands for.
    requests: u64,
    client: IpAddr,
    /// Set if no route matched the request.
    unrouted_path: Option<String>,
}

impl Sampler {
    /// Creates a sampler that adds its samples to `shared` at each flush.
    pub fn new(shared: Arc<Samples>) -> Self {
        Self {
            routed: SamplingRate::default(),
            unrouted: SamplingRate::default(),
            grouped: SamplingRate::new(GROUP_COUNTS_PER_S),
            groups: RefCell::new(PendingGroups::new(shared.hasher.clone())),
            pending: RefCell::default(),
            adjusted_at_ms: Cell::new(timer::now_ms()),
            shared,
        }
    }

    /// Samples a request. Call this when its sampling rate reports that a sample is due.
    pub fn take(&self, head: &Head<'_>, client: IpAddr, route: Option<&Name>) {
        let rate = if route.is_some() {
            &self.routed
        } else {
            &self.unrouted
        };
        let sample = Sample {
            requests: rate.take(),
            client,
            unrouted_path: route.is_none().then(|| path_shape(head.path)),
        };
        self.pending.borrow_mut().push(sample);
    }

    /// Counts a request for its group. Call this when `grouped` reports that a sample is due.
    #[cold]
    pub fn count(&self, head: &Head<'_>, route: Option<&Name>) {
        let requests = self.grouped.take();
        self.groups.borrow_mut().count(head, route, requests);
    }

    /// Moves the samples to the shared collection, and adjusts the rates once a second.
    pub fn flush(&self) {
        let pending = self.pending.take();
        let mut groups = self.groups.borrow_mut();
        if !pending.is_empty() || !groups.is_empty() {
            let mut store = self.shared.store.lock();
            let SampleStore { counts, recent } = &mut *store;
            for sample in pending {
                let client = client_key(sample.client);
                counts.addresses.add(&client, sample.requests);
                if let Some(path) = sample.unrouted_path {
                    counts.paths.add(&path, sample.requests);
                }
            }
            groups.flush(recent, Timestamp::now().as_secs());
        }

        let elapsed_ms = timer::now_ms().saturating_sub(self.adjusted_at_ms.get());
        if elapsed_ms >= ADJUST_INTERVAL_MS {
            self.adjusted_at_ms.set(timer::now_ms());
            for rate in [&self.routed, &self.unrouted, &self.grouped] {
                rate.adjust(elapsed_ms);
            }
            groups.start_second();
        }
    }
}

impl Drop for Sampler {
    fn drop(&mut self) {
        self.flush();
    }
}

/// Returns the key under which a client is counted. IPv6 clients are grouped by network, because
/// they can choose any address in it.
fn client_key(client: IpAddr) -> String {
    let network = network(client);
    let mut key = Vec::with_capacity("255.255.255.255.".len());
    write_address(network, &mut key);
    if network.is_ipv6() {
        key.extend_from_slice(b"/64");
    }
    // An address is ASCII, so the fallback is never used.
    String::from_utf8(key).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, Method};

    use super::*;
    use crate::message::matcher::Arrival;

    /// Sends bursts for three paths of one route, and returns the estimated share of each path.
    fn shares(requests: [u32; 3]) -> Vec<f64> {
        let samples = Arc::new(Samples::default());
        let sampler = Sampler::new(samples.clone());
        let route = Name::new("shop").unwrap();
        let headers = HeaderMap::new();
        let starts = ["/a", "/b", "/c"];
        for (start, count) in starts.into_iter().zip(requests) {
            for number in 0..count {
                let path = format!("{start}/{number}");
                let arrival = Arrival::PLAIN;
                let head = Head {
                    method: &Method::GET,
                    host: "h",
                    path: &path,
                    query: None,
                    headers: &headers,
                    arrival,
                };
                if sampler.routed.count_request() {
                    sampler.take(&head, IpAddr::from([10, 0, 0, 1]), Some(&route));
                }
                if sampler.grouped.count_request() {
                    sampler.count(&head, Some(&route));
                }
            }
        }

        drop(sampler);
        let recent = samples.recent_requests(&MatchedNames::default());
        let weight = |part: &str| -> f64 {
            recent
                .iter()
                .filter(|request| request.describe().contains(part))
                .map(RecentRequest::weight)
                .sum()
        };
        starts
            .into_iter()
            .map(|start| weight(start) / weight(""))
            .collect()
    }

    #[test]
    fn shares_are_right_although_few_requests_are_copied() {
        // In the larger burst, most requests are skipped. 5 points are 7 standard deviations.
        for requests in [[1_400, 500, 100], [14_000, 5_000, 1_000]] {
            let shares = shares(requests);
            let is_close = shares
                .iter()
                .zip([0.7, 0.25, 0.05])
                .all(|(have, want)| (have - want).abs() < 0.05);
            assert!(is_close, "{shares:?}");
        }
    }

    #[test]
    fn clients_with_ipv4_count_by_address() {
        for address in ["0.0.0.0", "9.10.99.100", "255.255.255.255"] {
            assert_eq!(client_key(address.parse().unwrap()).as_str(), address);
        }
    }

    #[test]
    fn clients_with_ipv6_count_by_network() {
        let name = |address: &str| client_key(address.parse().unwrap());
        assert_eq!(name("2001:db8:1:2:3:4:5:6"), "2001:db8:1:2::/64");
        assert_eq!(name("::ffff:10.0.0.7"), "10.0.0.7");
    }
}
