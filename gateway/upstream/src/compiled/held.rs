//! Held targets: addresses that stay in use for a while, although their source has lost all of its
//! targets at once.
//!
//! A failed connection drops a held target of a registry, because its address may have been given
//! away.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc};

use parking_lot::Mutex;

use super::{CompileContext, CompiledUpstream};
use crate::{endpoint::Endpoint, sources::Sources};

/// The state of an upstream that holds targets.
#[derive(Debug)]
pub(crate) struct Hold {
    sources: Arc<Sources>,
    /// The held addresses to which a connection has failed.
    dropped: Mutex<BTreeSet<SocketAddr>>,
}

impl Hold {
    /// Removes the held endpoints that `old` has dropped. Returns `None` if no endpoint is held.
    pub(super) fn apply(
        endpoints: &mut Vec<Endpoint>,
        old: Option<&CompiledUpstream>,
        context: &CompileContext,
    ) -> Option<Box<Self>> {
        let held: BTreeSet<_> = endpoints
            .iter()
            .filter(|endpoint| endpoint.is_held())
            .map(|endpoint| endpoint.address)
            .collect();
        if held.is_empty() {
            return None;
        }

        let dropped = match old.and_then(|old| old.hold.as_ref()) {
            Some(hold) => {
                let dropped = hold.dropped.lock();
                dropped.intersection(&held).copied().collect()
            }
            None => BTreeSet::<SocketAddr>::new(),
        };
        endpoints.retain(|endpoint| !(endpoint.is_held() && dropped.contains(&endpoint.address)));
        Some(Box::new(Self {
            sources: context.sources.clone(),
            dropped: Mutex::new(dropped),
        }))
    }
}

impl CompiledUpstream {
    /// Drops an endpoint after a failed connection if it is held, because its address may soon be
    /// assigned to another service.
    pub(crate) fn drop_if_held(&self, endpoint: &Endpoint) {
        let Some(hold) = &self.hold else {
            return;
        };
        if !endpoint.is_held() {
            return;
        }

        let is_new = hold.dropped.lock().insert(endpoint.address);
        if is_new {
            tracing::info!(
                upstream = %self.name,
                target = %endpoint.label,
                "dropped a held target, because a connection has failed"
            );
            hold.sources.mark_outdated([self.name.clone()]);
        }
    }

    /// Returns why the first held endpoint is held, or `None` if there is none.
    pub fn why_held(&self) -> Option<String> {
        let mut endpoints = self.endpoints.all().iter();
        let held = endpoints.find(|endpoint| endpoint.is_held())?;
        Some(self.why_empty(held.target()))
    }

    /// Returns the labels of the held endpoints that get requests.
    pub fn held_targets(&self) -> Vec<String> {
        self.endpoints
            .all()
            .iter()
            .filter(|endpoint| endpoint.is_held())
            .map(|endpoint| endpoint.label.to_string())
            .collect()
    }
}
