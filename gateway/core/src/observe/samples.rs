//! Samples of requests, for everything that would cost too much for each request: the busiest
//! client addresses, the paths that no route takes, and copies of recent requests (docs/adr/0062).
//!
//! A request that is not sampled only counts a number down.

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

/// How many of the samples of a second are also copied.
const COPIES_MAX: u32 = 20;

/// The samples of all workers.
#[derive(Default)]
pub struct Samples(Mutex<Collected>);

#[derive(Default)]
struct Collected {
    counts: Sampled,
    recent: RecentRequests,
}

impl Samples {
    fn collected(&self) -> MutexGuard<'_, Collected> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes out the requests by address and path since the last call.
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
    /// For requests that a route has taken.
    pub routed: SamplingRate,
    /// For all other requests. They have a rate of their own, so that they are found on busy nodes.
    pub unrouted: SamplingRate,
    taken: RefCell<Vec<Sample>>,
    adjusted_at_ms: Cell<u64>,
    to: Arc<Samples>,
}

struct Sample {
    /// The number of requests that the sample stands for.
    requests: u64,
    client: IpAddr,
    /// Set if no route has taken the request.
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

    /// Takes a request as a sample, after its rate has said that one is due.
    pub fn take(&self, head: &Head<'_>, client: IpAddr, route: Option<&Name>) {
        let rate = if route.is_some() { &self.routed } else { &self.unrouted };
        let copy = (rate.samples() < COPIES_MAX).then(|| CopiedRequest::new(head, route)).flatten();
        let unrouted_path = route.is_none().then(|| path_shape(head.path));
        self.taken.borrow_mut().push(Sample { requests: rate.take(), client, unrouted_path, copy });
    }

    /// Gives the samples away, and adjusts the rates once a second.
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
        let Collected { counts, recent } = &mut *self.to.collected();
        for Sample { requests, client, unrouted_path, copy } in taken {
            counts.addresses.add(&address_name(client), requests);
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

/// The name of a client's row. A client with IPv6 can choose any address of its network.
fn address_name(client: IpAddr) -> String {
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
        let name = |address: &str| address_name(address.parse().unwrap());
        assert_eq!(name("2001:db8:1:2:3:4:5:6"), "2001:db8:1:2::/64");
        assert_eq!(name("::ffff:10.0.0.7"), "10.0.0.7");
    }
}
