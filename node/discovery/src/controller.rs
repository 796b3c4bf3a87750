//! The controller for the Kubernetes Gateway API. It runs on the leader
//! (docs/design/operations.md#gateway-api-controller).
//!
//! Each registry with `gateway_api` has three loops. Each passes only its newest result to the next
//! one, so that a slow step never delays an earlier step.
//!
//! | module | purpose |
//! |---|---|
//! | `reconcile` | translates the objects, changes the config, and waits for the members |
//! | `changes` | compares a translation with the config, and proposes the difference |
//! | `watcher` | keeps the objects of the API server |
//! | `status` | writes the statuses |
//! | `resources` | the collections to watch |
//! | `cluster` | the interface to the node |
//!
//! The controller changes only the objects named `k8s.REGISTRY.…`, and stores no other state: a new
//! leader lists, translates and compares again. One writer needs no lease in Kubernetes, and the
//! compared revision stops a former leader.
//!
//! While a kind can't be listed, the served config stands in for it. With a stale list, a new route
//! could miss its BackendTLSPolicy, or keep a withdrawn grant. Backends and certificates are held,
//! but not whole routes, so a new policy applies and a new route claims its requests.
//!
//! Changes that don't need that kind apply. But nothing changes while a listener selects namespaces
//! by labels, and those can't be listed.

mod changes;
mod cluster;
mod reconcile;
mod resources;
mod status;
#[cfg(test)]
mod tests;
mod watcher;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use gateway_core::outside::Connector;
use model::{Config, Kind, Name, Registry};
use tokio::{sync::watch, time::sleep};

pub use self::cluster::{Cluster, Rejection};
use self::{
    changes::Proposer,
    reconcile::Reconciler,
    status::{Statuses, Writer},
    watcher::Store,
};
use crate::{Failures, api_server, thread::on_own_thread};

/// The backoff after a failure to create a client, or to delete the objects of a registry.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// True if a registry needs its controller.
pub fn has_work(config: &Config) -> bool {
    !controlled_registries(config).is_empty()
}

/// Returns the registries that have `gateway_api`, or still have objects from the time when they
/// had it. A name can occur twice.
fn controlled_registries(config: &Config) -> Vec<Name> {
    let mut names = Vec::new();
    for (name, entry) in &config.registries {
        let has_objects = || changes::owned_objects(config, name).next().is_some();
        if entry.spec.gateway_api.is_some() || has_objects() {
            names.push(name.clone());
        }
    }
    names.extend(changes::registries_of_routes(config));
    names
}

/// The controllers of all registries.
#[derive(Clone)]
pub struct Controllers {
    /// The cluster whose config they change.
    pub cluster: Arc<dyn Cluster>,
    /// Connects to the API servers.
    pub connector: Connector,
    /// Receives their failures.
    pub failures: Failures,
}

impl Controllers {
    /// Runs the controllers, and returns when none has [work](has_work). The caller must drop the
    /// future when the node no longer leads.
    pub async fn run(&self) {
        let mut configs = self.cluster.configs();
        let mut running_names = BTreeSet::new();
        let mut running = FuturesUnordered::new();
        loop {
            let wanted = controlled_registries(&configs.borrow_and_update());
            for name in wanted {
                if running_names.insert(name.clone()) {
                    running.push(self.clone().control_on_own_thread(name));
                }
            }
            tokio::select! {
                ended = running.next() => {
                    let Some(name) = ended else { return };
                    running_names.remove(&name);
                }
                Ok(()) = configs.changed() => {}
            }
        }
    }

    /// Returns the name of the registry when its controller has ended. A translation can take
    /// seconds, so it must not occupy a worker of the node.
    async fn control_on_own_thread(self, name: Name) -> Name {
        on_own_thread(self.control(name.clone())).await;
        name
    }

    /// Serves a registry for as long as it has `gateway_api`, and then deletes its objects.
    async fn control(self, name: Name) {
        let reporter = self.failures.reporter(&name, "controller");
        let mut proposer = Proposer::new(&*self.cluster, name.clone());
        loop {
            let config = self.cluster.configs().borrow().clone();
            let registry = config.registries.get(&name).map(|entry| entry.spec.clone());
            if let Some(registry) = registry.filter(|registry| registry.gateway_api.is_some()) {
                match api_server::connect(&registry, &config, &self.connector) {
                    Ok(client) => {
                        reporter.recover();
                        Box::pin(self.serve(&name, &registry, config, client)).await;
                        continue;
                    }
                    Err(reason) => reporter.fail(reason),
                }
            } else if config
                .unreadable
                .contains_key(&(Kind::Registry, name.clone()))
            {
                reporter.fail("this version can't read the registry, so its objects stay".into());
            } else {
                // Proposing an empty set deletes all objects of the registry.
                let no_objects = BTreeMap::new();
                match proposer.propose(&config, &no_objects).await {
                    Ok(_) => match proposer.refusal(&config) {
                        Some(reason) => reporter.fail(reason),
                        None => return,
                    },
                    // The cluster is unavailable or has a newer config. The registry is not at
                    // fault.
                    Err(_) => reporter.recover(),
                }
            }
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// Runs the loops of a registry until the registry or its kubeconfig changes.
    async fn serve(
        &self,
        name: &Name,
        registry: &Registry,
        config: Arc<Config>,
        client: kube::Client,
    ) {
        // The data flows from the watcher to the reconciler, to `mark_served`, and to the writer.
        let (store_tx, store_rx) = watch::channel(Store::default());
        let (proposed_tx, proposed_rx) = watch::channel(Statuses::default());
        let (served_tx, served_rx) = watch::channel(Statuses::default());

        let reporter = |part: &str| self.failures.reporter(name, part);
        let writer = Writer::new(
            status::sender(client.clone()),
            served_rx,
            reporter("status"),
        );
        let watching = watcher::run(&client, registry, &self.failures, name, store_tx, writer);
        let reconciler = Reconciler::new(
            &*self.cluster,
            name,
            registry,
            config,
            reporter("Gateway API"),
        );

        tokio::select! {
            // The watcher comes first, so that events that arrive together share a revision.
            biased;
            () = watching => {}
            () = reconciler.run(store_rx, proposed_tx) => {}
            () = reconcile::mark_served(&*self.cluster, proposed_rx, served_tx) => {}
        }
    }
}
