//! The endpoints that get no new requests, because of a drain or their weight (docs/adr/0116).

use std::{collections::BTreeSet, net::SocketAddr, sync::atomic::Ordering::Relaxed};

use gateway_core::support::timer;
use model::{Upstream, drain::canonical_address};

use super::CompiledUpstream;
use crate::endpoint::Endpoint;

/// The endpoints of an upstream that load balancing does not know. They keep their state, which
/// counts their open requests.
#[derive(Debug)]
pub(crate) struct Drained {
    /// The addresses and DNS names of the upstream's drains.
    drains: BTreeSet<String>,
    pub(crate) endpoints: Vec<Endpoint>,
    /// Endpoints that still had open requests when they left the upstream.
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
        let this = Self { drains, endpoints: Vec::new(), departed: Vec::new() };
        let has_drain = |endpoint: &Endpoint| this.drain(endpoint.target(), Some(endpoint.address)).is_some();
        let departed = old.into_iter().flat_map(|old| old.drained.all().chain(old.endpoints.all()));
        let departed = departed.filter(|old| {
            old.state.open_requests.count() > 0 && all.iter().all(|new| new.label != old.label)
        });
        let departed = departed.cloned().collect();
        let is_drained = |one: &mut Endpoint| has_drain(one) || (one.weight == 0 && spec.sticky.is_none());
        let endpoints = all.extract_if(.., is_drained).collect();
        Self { endpoints, departed, ..this }
    }

    /// Returns the endpoints, also the departed ones.
    pub(super) fn all(&self) -> impl Iterator<Item = &Endpoint> {
        self.endpoints.iter().chain(&self.departed)
    }

    /// Returns the drain of a target of the config, or else the drain of this address of the target.
    pub(crate) fn drain(&self, target: &str, address: Option<SocketAddr>) -> Option<&String> {
        if self.drains.is_empty() {
            return None;
        }
        self.drains.get(&canonical_address(target)).or_else(|| self.drains.get(&address?.to_string()))
    }
}

impl CompiledUpstream {
    /// Makes the drains also hold for requests that use an older version of this upstream. Call it
    /// only for an upstream that will serve requests, because the versions share their state.
    pub fn enforce_drains(&self) {
        timer::refresh();
        for endpoint in &self.drained.endpoints {
            let has_drain = self.drained.drain(endpoint.target(), Some(endpoint.address)).is_some();
            endpoint.state.is_drained.store(has_drain, Relaxed);
        }
        for endpoint in self.endpoints.all() {
            if endpoint.state.is_drained.swap(false, Relaxed) {
                // The slow start begins again.
                endpoint.state.in_use_since_ms.fetch_max(timer::now_ms(), Relaxed);
            }
        }
    }
}
