//! Runs one client for each registry of the config.
//!
//! Each registry has one thread, so a large list never delays consensus. Without a registry there
//! is no thread and no timer.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Weak},
};

use futures::{
    StreamExt,
    future::{AbortHandle, BoxFuture, abortable},
    stream::FuturesUnordered,
};
use gateway_core::outside::Connector;
use model::{
    Config, Name,
    registry::{Registry, RegistryKind},
};
use tokio::sync::watch;
use upstream::sources::Sources;

use crate::{
    consul::{self, Agent},
    context::Context,
    failures::Failures,
    slices,
    thread::on_own_thread,
};

/// Everything that the clients of a node need.
#[derive(Clone)]
pub struct Clients {
    /// The newest config. It is also known without a quorum.
    pub config: watch::Receiver<Arc<Config>>,
    /// Lists the services to follow, and receives their instances.
    pub sources: Arc<Sources>,
    /// Connects to the registries.
    pub connector: Connector,
    /// Receives the failures of the registries.
    pub failures: Failures,
}

/// The parts of the config that a client depends on.
#[derive(PartialEq)]
struct Settings {
    registry: Registry,
    /// The kubeconfig or the token.
    secret: Option<String>,
}

impl Settings {
    fn read(config: &Config, name: &Name) -> Option<Self> {
        let registry = Registry {
            // Only the Gateway API controller reads this, so a change must not restart the client.
            gateway_api: None,
            ..Registry::clone(&config.registries.get(name)?.spec)
        };
        let secret_name = registry.kubeconfig.as_ref().or(registry.token.as_ref());
        let secret = secret_name
            .and_then(|name| config.secrets.get(name))
            .map(|entry| entry.spec.value.0.clone());
        Some(Self { registry, secret })
    }
}

struct StartedClient {
    settings: Settings,
    abort_handle: AbortHandle,
}

impl Clients {
    /// Runs until it is dropped. A change of a registry or of its secret restarts its client; the
    /// last targets stay meanwhile. Each client has a thread, so without a registry there is none.
    pub async fn run(mut self) {
        let mut started = BTreeMap::<Name, StartedClient>::new();
        let mut running = FuturesUnordered::new();
        let mut agents = HashMap::new();
        loop {
            let config = self.config.borrow_and_update().clone();
            let outdated = started.extract_if(.., |name, client| {
                Settings::read(&config, name).as_ref() != Some(&client.settings)
            });
            for (name, client) in outdated {
                client.abort_handle.abort();
                self.sources.note_registry_change(name);
            }

            for name in config.registries.keys() {
                if !started.contains_key(name)
                    && let Some(settings) = Settings::read(&config, name)
                {
                    let (task, abort_handle) =
                        abortable(self.start(name, &settings, &config, &mut agents));
                    running.push(task);
                    started.insert(
                        name.clone(),
                        StartedClient {
                            settings,
                            abort_handle,
                        },
                    );
                }
            }

            drop(config);
            tokio::select! {
                changed = self.config.changed() => if changed.is_err() { return },
                Some(_) = running.next() => {}
            }
        }
    }

    /// Returns the task of a client. Registries with the same address share an entry of `agents`.
    fn start(
        &self,
        name: &Name,
        settings: &Settings,
        config: &Config,
        agents: &mut HashMap<String, Weak<Agent>>,
    ) -> impl Future<Output = ()> + Send + use<> {
        let context = Context {
            name: name.clone(),
            registry: settings.registry.clone(),
            sources: self.sources.clone(),
            connector: self.connector.clone(),
            failures: self.failures.clone(),
        };
        let client: BoxFuture<'static, ()> = match context.registry.kind {
            RegistryKind::Kubernetes => {
                // The client is long-lived. With the full config, it would keep old routes in
                // memory.
                let mut secrets_only = Config::default();
                secrets_only.secrets = config.secrets.clone();
                Box::pin(slices::follow(context, secrets_only))
            }
            RegistryKind::Consul => {
                let agent = self.share_agent(&context.registry, agents);
                Box::pin(consul::follow(context, agent, settings.secret.clone()))
            }
        };
        on_own_thread(client)
    }

    /// Returns the Consul agent at the registry's address. Creates it unless a client uses it.
    fn share_agent(
        &self,
        registry: &Registry,
        agents: &mut HashMap<String, Weak<Agent>>,
    ) -> Arc<Agent> {
        agents.retain(|_, agent| agent.strong_count() > 0);

        let address = registry.address.as_deref().unwrap_or_default();
        let url = address.trim_end_matches('/');
        if let Some(agent) = agents.get(url).and_then(Weak::upgrade) {
            return agent;
        }

        let agent = Arc::new(Agent::new(url, self.connector.clone()));
        agents.insert(url.to_owned(), Arc::downgrade(&agent));
        agent
    }
}
