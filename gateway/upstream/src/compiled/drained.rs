//! The endpoints that get no new requests, because of a drain, their weight or their readiness
//! (docs/adr/0116).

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
    /// Moves the endpoints that get no new requests out of `all`.
    pub(super) fn take_from(
        all: &mut Vec<Endpoint>,
        spec: &Upstream,
        drains: BTreeSet<String>,
        old: Option<&CompiledUpstream>,
    ) -> Self {
        let this = Self {
            drains,
            endpoints: Vec::new(),
            departed: Vec::new(),
        };
        let has_drain = |endpoint: &Endpoint| {
            this.drain(endpoint.target(), Some(endpoint.address))
                .is_some()
        };

        // Requests use the endpoints of `old` until this version is installed, so the idle ones
        // count too.
        let departed = old
            .into_iter()
            .flat_map(|old| old.drained.all().chain(old.endpoints.all()));
        let labels: HashSet<&str> = all.iter().map(|new| &*new.label).collect();
        let departed = departed
            .filter(|old| !labels.contains(&*old.label))
            .cloned()
            .collect();
        let is_unused = |one: &mut Endpoint| {
            has_drain(one)
                || one.readiness() == Readiness::NotReady
                || (one.weight == 0 && spec.sticky.is_none())
        };
        let mut endpoints: Vec<_> = all.extract_if(.., is_unused).collect();
        if all
            .iter()
            .any(|one| one.weight > 0 && one.readiness() == Readiness::Ready)
        {
            endpoints.extend(all.extract_if(.., |one| one.readiness() == Readiness::Terminating));
        }
        Self {
            endpoints,
            departed,
            ..this
        }
    }

    /// Returns the endpoints, also the departed ones with open requests.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Endpoint> {
        self.endpoints.iter().chain(
            self.departed
                .iter()
                .filter(|one| one.state.open_requests.count() > 0),
        )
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

impl CompiledUpstream {
    /// Makes drains and ended leases also hold for requests that use an older version of this
    /// upstream. Call it only for an upstream that will serve requests, because the versions share
    /// their state.
    pub fn enforce_drains(&self) {
        timer::refresh();
        for endpoint in &self.drained.endpoints {
            let has_drain = self
                .drained
                .drain(endpoint.target(), Some(endpoint.address))
                .is_some();
            endpoint.state.is_drained.store(has_drain, Relaxed);
        }

        // A host stops as soon as its deregistration has found no open request.
        for endpoint in &self.drained.departed {
            if endpoint
                .discovery
                .as_ref()
                .is_some_and(|found| found.source == REGISTERED)
            {
                endpoint.state.is_drained.store(true, Relaxed);
            }
        }

        for endpoint in self.endpoints.all() {
            if endpoint.state.is_drained.swap(false, Relaxed) {
                // The slow start begins again.
                endpoint
                    .state
                    .in_use_since_ms
                    .fetch_max(timer::now().as_millis(), Relaxed);
            }
        }
    }
}
