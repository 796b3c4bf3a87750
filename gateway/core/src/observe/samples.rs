//! Request sampling, for data that is too expensive to collect for every request: the busiest
//! client addresses, unmatched paths, and copies of recent requests (docs/adr/0062).
//!
//! A request that is not sampled only decrements a counter.

mod rate;
mod recent;

use std::{
    cell::{Cell, RefCell},
    fmt,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use base::{address::network, clock};
use model::Name;
use traffic::{Sampled, path_shape};

pub use self::recent::{MatchedNames, RecentRequest};
use self::{
    rate::SamplingRate,
    recent::{CopiedRequest, RecentRequests},
};
use crate::{message::matcher::Head, support::timer};

/// The maximum number of samples per second that are also copied.
const COPIES_MAX: u32 = 20;

/// The samples of all workers.
#[derive(Default)]
pub struct Samples(Mutex<SampleStore>);

#[derive(Default)]
struct SampleStore {
    counts: Sampled,
    recent: RecentRequests,
}

impl Samples {
    fn collected(&self) -> MutexGuard<'_, SampleStore> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns and resets the request counts by address and path.
    pub fn take_counts(&self) -> Sampled {
        std::mem::take(&mut self.collected().counts)
    }

    /// Returns up to 1,000 requests of the last day, with only these headers and query parameters.
    pub fn recent_requests(&self, names: &MatchedNames) -> Vec<RecentRequest> {
        let requests = self.collected().recent.list(clock::unix_s());
        requests.iter().map(|request| request.only(names)).collect()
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
    taken: RefCell<Vec<Sample>>,
    adjusted_at_ms: Cell<u64>,
    to: Arc<Samples>,
}

struct Sample {
    /// The number of requests that the sample stands for.
    requests: u64,
    client: IpAddr,
    /// Set if no route matched the request.
    unrouted_path: Option<String>,
    copy: Option<CopiedRequest>,
}

impl Sampler {
    /// Creates a sampler that adds its samples to `to` at each flush.
    pub fn new(to: Arc<Samples>) -> Self {
        Self {
            routed: SamplingRate::default(),
            unrouted: SamplingRate::default(),
            taken: RefCell::default(),
            adjusted_at_ms: Cell::new(timer::now_ms()),
            to,
        }
    }

    /// Samples a request. Call this when its sampling rate reports that a sample is due.
    pub fn take(&self, head: &Head<'_>, client: IpAddr, route: Option<&Name>) {
        let rate = if route.is_some() { &self.routed } else { &self.unrouted };
        let copy = (rate.samples() < COPIES_MAX).then(|| CopiedRequest::new(head, route)).flatten();
        let unrouted_path = route.is_none().then(|| path_shape(head.path));
        self.taken.borrow_mut().push(Sample { requests: rate.take(), client, unrouted_path, copy });
    }

    /// Moves the samples to the shared collection, and adjusts the rates once a second.
    pub fn flush(&self) {
        let elapsed_ms = timer::now_ms().saturating_sub(self.adjusted_at_ms.get());
        if elapsed_ms >= 1_000 {
            self.adjusted_at_ms.set(timer::now_ms());
            self.routed.adjust(elapsed_ms);
            self.unrouted.adjust(elapsed_ms);
        }
        let taken = self.taken.take();
        if taken.is_empty() {
            return;
        }
        let now_s = clock::unix_s();
        let SampleStore { counts, recent } = &mut *self.to.collected();
        for Sample { requests, client, unrouted_path, copy } in taken {
            counts.addresses.add(&client_key(client), requests);
            if let Some(path) = unrouted_path {
                counts.paths.add(&path, requests);
            }
            if let Some(copy) = copy {
                recent.add(copy, now_s);
            }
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
    match network(client) {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(network) => format!("{network}/64"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_with_ipv6_count_by_network() {
        let name = |address: &str| client_key(address.parse().unwrap());
        assert_eq!(name("2001:db8:1:2:3:4:5:6"), "2001:db8:1:2::/64");
        assert_eq!(name("::ffff:10.0.0.7"), "10.0.0.7");
    }
}
