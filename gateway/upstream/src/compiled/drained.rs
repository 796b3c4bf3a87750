//! The endpoints that get no new requests, because of a drain, their weight or their readiness
//! (docs/design/upstreams.md#drains).
//!
//! An upstream is compiled without them, so cookies, hash tables, priorities and panic mode need no
//! special case. A request may still use an older compiled config, so the installer also sets a
//! flag in the shared state of a drained target. Compiling never sets it, because `explain`
//! compiles configs too.

use std::{
    collections::{BTreeSet, HashSet},
    net::SocketAddr,
    sync::atomic::Ordering::Relaxed,
};

use gateway_core::support::timer;
use model::{Upstream, drain::canonical_address, registry::Readiness};

use super::CompiledUpstream;
use crate::endpoint::{Endpoint, REGISTERED};

/// The endpoints of an upstream that load balancing does not know. They keep their state, which
/// counts their open requests.
#[derive(Debug)]
pub(crate) struct Drained {
    /// The addresses and DNS names of the upstream's drains.
    drains: BTreeSet<String>,
    pub(crate) endpoints: Vec<Endpoint>,
    /// Endpoints that have left the upstream, and may still have open requests.
    pub(crate) departed: Vec<Endpoint>,
}

impl Drained {
    /// Moves the endpoints that get no new requests out of `active`.
    pub(super) fn take_from(
        active: &mut Vec<Endpoint>,
        spec: &Upstream,
        drains: BTreeSet<String>,
        old: Option<&CompiledUpstream>,
    ) -> Self {
        let mut drained = Self {
            drains,
            endpoints: Vec::new(),
            departed: old
                .map(|old| find_departed(old, active))
                .unwrap_or_default(),
        };

        let is_unused = |endpoint: &mut Endpoint| {
            // With sticky sessions, an endpoint with weight 0 still serves its existing sessions.
            let has_no_share = endpoint.weight == 0 && spec.sticky.is_none();
            drained.has_drain(endpoint)
                || endpoint.readiness() == Readiness::NotReady
                || has_no_share
        };
        let mut unused: Vec<_> = active.extract_if(.., is_unused).collect();

        // Terminating instances get requests only as the last resort.
        let has_ready = active
            .iter()
            .any(|endpoint| endpoint.weight > 0 && endpoint.readiness() == Readiness::Ready);
        if has_ready {
            let terminating = active.extract_if(.., |endpoint| {
                endpoint.readiness() == Readiness::Terminating
            });
            unused.extend(terminating);
        }

        drained.endpoints = unused;
        drained
    }

    /// Returns the endpoints, also the departed ones with open requests.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Endpoint> {
        let still_busy = self
            .departed
            .iter()
            .filter(|endpoint| endpoint.state.open_requests.count() > 0);
        self.endpoints.iter().chain(still_busy)
    }

    fn has_drain(&self, endpoint: &Endpoint) -> bool {
        self.drain(endpoint.target(), Some(endpoint.address))
            .is_some()
    }

    /// Returns the drain of a target of the config, or else the drain of this address of the
    /// target.
    pub(crate) fn drain(&self, target: &str, address: Option<SocketAddr>) -> Option<&String> {
        if self.drains.is_empty() {
            return None;
        }
        self.drains
            .get(&canonical_address(target))
            .or_else(|| self.drains.get(&address?.to_string()))
    }
}

/// Returns the endpoints of `old` that are not in `current`. Requests use `old` until the new
/// version is installed, so its idle endpoints count too.
fn find_departed(old: &CompiledUpstream, current: &[Endpoint]) -> Vec<Endpoint> {
    let labels: HashSet<&str> = current.iter().map(|endpoint| &*endpoint.label).collect();
    old.drained
        .all()
        .chain(old.endpoints.all())
        .filter(|endpoint| !labels.contains(&*endpoint.label))
        .cloned()
        .collect()
}

impl CompiledUpstream {
    /// Makes drains and ended leases also hold for requests that use an older version of this
    /// upstream. Call it only for an upstream that will serve requests, because the versions share
    /// their state.
    pub fn enforce_drains(&self) {
        timer::refresh();
        for endpoint in &self.drained.endpoints {
            let has_drain = self.drained.has_drain(endpoint);
            endpoint.state.is_drained.store(has_drain, Relaxed);
        }

        // A registered host shuts down as soon as its deregistration has found no open request, so
        // it must get no further one.
        for endpoint in &self.drained.departed {
            if let Some(discovery) = &endpoint.discovery
                && discovery.source == REGISTERED
            {
                endpoint.state.is_drained.store(true, Relaxed);
            }
        }

        for endpoint in self.endpoints.all() {
            let was_drained = endpoint.state.is_drained.swap(false, Relaxed);
            if was_drained {
                // The slow start begins again.
                let now_ms = timer::now().as_millis();
                endpoint.state.in_use_since_ms.fetch_max(now_ms, Relaxed);
            }
        }
    }
}
