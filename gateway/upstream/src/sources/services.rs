//! The answers of registries. The table remembers the ready instances before an empty answer, and
//! each upstream decides how long it holds them.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use base::clock;
use model::registry::{Instance, Readiness, ServiceQuery};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{Resolution, Source, Sources};

/// The maximum number of instances that are used per service.
const INSTANCES_MAX: usize = 10_000;

/// The instances of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// The instances, the ready ones first. Each has its own address.
    pub(crate) instances: Arc<[Instance]>,
    /// When the registry began to report no instance at all, in milliseconds since the Unix epoch.
    /// `instances` then has the instances that were ready just before.
    pub(crate) vanished_ms: Option<u64>,
    /// How long the node has been down since the registry gave this answer.
    #[serde(default)]
    downtime_ms: u64,
}

impl Listing {
    fn new(mut instances: Vec<Instance>) -> Self {
        // If an address is listed twice, its best state counts.
        instances.sort_unstable();
        instances.dedup_by_key(|instance| instance.address);
        instances.sort_by_key(|instance| instance.readiness);
        instances.truncate(INSTANCES_MAX);
        Self { instances: instances.into(), vanished_ms: None, downtime_ms: 0 }
    }

    /// Records that the node was down while this listing was stored.
    pub fn add_downtime(&mut self, downtime: Duration) {
        self.downtime_ms = self.downtime_ms.saturating_add(clock::millis(downtime));
    }

    /// Returns the listing that follows this one after an empty answer. The node's downtime counts
    /// towards the hold, because the instances may have left at its start. An outage of the registry
    /// does not count, because the node has used the instances meanwhile.
    fn vanish(&self) -> Self {
        let ready = self.instances.iter().filter(|instance| instance.readiness == Readiness::Ready);
        let instances: Arc<[Instance]> = ready.cloned().collect();
        let start_ms = (!instances.is_empty()).then(|| clock::unix_ms().saturating_sub(self.downtime_ms));
        Self { instances, vanished_ms: self.vanished_ms.or(start_ms), downtime_ms: 0 }
    }
}

impl Sources {
    /// Returns the services that upstreams use, each with `true` if [`Self::publish`] was called for
    /// this entry. Stored or adopted answers don't count.
    pub fn services(&self) -> Vec<(ServiceQuery, bool)> {
        let services = self.entries().into_iter().filter_map(|entry| match &entry.source {
            Source::Service(service) => Some((service.clone(), entry.is_published.load(Relaxed))),
            Source::Dns(_) => None,
        });
        services.collect()
    }

    /// Notified when an upstream begins to use a service. Services that are no longer used vanish from
    /// [`Self::services`] without a notification.
    pub fn new_services(&self) -> watch::Receiver<()> {
        self.service_added.subscribe()
    }

    /// Stores a complete answer of a registry, in any order. It is ignored if no upstream uses the service.
    pub fn publish(&self, service: &ServiceQuery, instances: Vec<Instance>) {
        let Some(entry) = self.find(&Source::Service(service.clone())) else { return };
        let new = Listing::new(instances);
        self.update(&entry, |old| match old {
            Resolution::Listed(old) if new.instances.is_empty() => Some(Resolution::Listed(old.vanish())),
            _ => Some(Resolution::Listed(new)),
        });
        entry.is_published.store(true, Relaxed);
    }

    /// Records that the registry has failed. Known instances stay. Without any, requests stop waiting for
    /// a first answer.
    pub fn report_failure(&self, service: &ServiceQuery) {
        if let Some(entry) = self.find(&Source::Service(service.clone())) {
            self.store(&entry, Resolution::Failed);
        }
    }
}
