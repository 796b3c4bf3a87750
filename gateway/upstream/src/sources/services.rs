//! The answers of service registries. If a registry suddenly reports no instance, the table
//! remembers the instances that were ready before. Each upstream decides how long it keeps using
//! them, which is called the *hold*.
//!
//! Targets that register themselves (leases) have a separate hold. They are replicated, so the
//! leader decides for all nodes. Here each node has its own answers, and must decide without a
//! leader.
//!
//! Guards and `gwctl doctor` don't blame a revision for errors that begin with a later change of
//! the targets from a registry or a lease. If there were too few requests to tell, the guard ends
//! undecided.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use base::{
    clock::{self, Timestamp},
    text::shorten,
};
use model::{
    Name,
    registry::{Instance, Readiness, ServiceQuery},
};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{Resolution, Source, Sources, WatchedSource};

/// The maximum number of instances that are used per service.
const INSTANCES_MAX: usize = 10_000;
/// The maximum length of a reason, which can quote a server.
const REASON_CHARS_MAX: usize = 400;

/// All instances of a service, in any order, or why there is none.
pub type ServiceAnswer = Result<Vec<Instance>, ServiceError>;

/// An answer of a registry without any instance.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct ServiceError {
    /// Decides whether the known instances stay.
    pub cause: NoInstance,
    /// The explanation for the user.
    pub reason: String,
}

impl ServiceError {
    /// Creates an error from its cause and its explanation.
    pub fn new(cause: NoInstance, reason: String) -> Self {
        Self { cause, reason }
    }

    /// Returns a copy whose reason is short and has no control characters.
    fn sanitized(&self) -> Self {
        let reason = shorten(&self.reason, REASON_CHARS_MAX).replace(char::is_control, " ");
        Self::new(self.cause, reason)
    }
}

/// Why a registry provides no instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoInstance {
    /// The service has no instance that the query selects. That is normal after a scale to zero.
    Empty,
    /// The service has instances, but the query selects none of its ports.
    WrongPort,
    /// The registry has failed. Known instances stay. Without any, requests stop waiting for a
    /// first answer.
    Failure,
}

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
    /// How often the registry had changed on this node when it listed `instances`.
    #[serde(skip)]
    pub(crate) generation: u64,
}

impl Listing {
    fn new(mut instances: Vec<Instance>, generation: u64) -> Self {
        // Instances sort by address and then by readiness, so a duplicate address keeps its best
        // state.
        instances.sort_unstable();
        instances.dedup_by_key(|instance| instance.address);
        // The ready instances come first, so that they survive the truncation.
        instances.sort_by_key(|instance| instance.readiness);
        instances.truncate(INSTANCES_MAX);
        Self {
            instances: instances.into(),
            vanished_ms: None,
            downtime_ms: 0,
            generation,
        }
    }

    /// Records that the node was down while this listing was stored.
    pub fn add_downtime(&mut self, downtime: Duration) {
        self.downtime_ms = self.downtime_ms.saturating_add(clock::millis(downtime));
    }

    /// Returns the listing that follows this one after an empty answer. The node's downtime counts
    /// towards the hold, because the instances may have left at its start. An outage of the
    /// registry does not count, because the node has used the instances meanwhile.
    fn after_empty_answer(&self) -> Self {
        let instances: Arc<[Instance]> = self
            .instances
            .iter()
            .filter(|instance| instance.readiness == Readiness::Ready)
            .cloned()
            .collect();
        let start_ms = (!instances.is_empty()).then(|| {
            Timestamp::now()
                .as_millis()
                .saturating_sub(self.downtime_ms)
        });
        Self {
            instances,
            vanished_ms: self.vanished_ms.or(start_ms),
            downtime_ms: 0,
            generation: self.generation,
        }
    }
}

impl WatchedSource {
    /// Returns why the last answer for this service had no instance.
    pub(crate) fn no_instance(&self) -> Option<ServiceError> {
        self.no_instance.lock().clone()
    }
}

/// A service of a registry that an upstream uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsedService {
    /// The query for its instances.
    pub query: ServiceQuery,
    /// True if the registry has answered. Failures, and stored or adopted answers don't count.
    pub is_answered: bool,
}

impl Sources {
    /// Returns the services that upstreams use.
    pub fn services(&self) -> Vec<UsedService> {
        self.entries()
            .into_iter()
            .filter_map(|entry| match &entry.source {
                Source::Service(service) => Some(UsedService {
                    query: service.clone(),
                    is_answered: entry.is_published.load(Relaxed),
                }),
                Source::Dns(_) => None,
            })
            .collect()
    }

    /// Notified when an upstream begins to use a service. Services that are no longer used vanish
    /// from [`Self::services`] without a notification.
    pub fn new_services(&self) -> watch::Receiver<()> {
        self.service_added.subscribe()
    }

    /// Returns the last known address of each host name among the instances of a service.
    pub fn host_addresses(&self, service: &ServiceQuery) -> HashMap<String, IpAddr> {
        let answer = self
            .find(&Source::Service(service.clone()))
            .map(|entry| entry.resolution());
        let Some(Resolution::Listed(listing)) = answer else {
            return HashMap::new();
        };
        listing
            .instances
            .iter()
            .filter_map(|instance| Some((instance.host.clone()?, instance.address.ip())))
            .collect()
    }

    /// Records a change of a registry or of its secret. Its next instances may belong to another
    /// cluster, so their responses replace the cached ones. Until then, the last instances serve.
    pub fn note_registry_change(&self, registry: Name) {
        *self.generations.lock().entry(registry).or_default() += 1;
    }

    /// Stores an answer of a registry. It is ignored if no upstream uses the service.
    pub fn publish(&self, service: &ServiceQuery, answer: ServiceAnswer) {
        let Some(entry) = self.find(&Source::Service(service.clone())) else {
            return;
        };

        let error = answer.as_ref().err();
        *entry.no_instance.lock() = error.map(ServiceError::sanitized);
        if error.is_some_and(|error| error.cause == NoInstance::Failure) {
            self.store(&entry, Resolution::Failed);
            return;
        }

        let generation = self.generations.lock().get(&service.registry).copied();
        let new = Listing::new(answer.unwrap_or_default(), generation.unwrap_or_default());
        self.update(&entry, |old| match old {
            Resolution::Listed(old) if new.instances.is_empty() => {
                Some(Resolution::Listed(old.after_empty_answer()))
            }
            _ => Some(Resolution::Listed(new)),
        });
        entry.is_published.store(true, Relaxed);
    }
}
