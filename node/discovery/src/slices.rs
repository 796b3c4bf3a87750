//! Follows the EndpointSlices of a Kubernetes registry: one watch for the cluster, or one for each
//! of its `namespaces`.
//!
//! Each node keeps all slices that it watches in memory.

mod table;

use std::{collections::BTreeSet, time::Duration};

use futures::{StreamExt, future::join_all};
use model::{Config, Name};
use tokio::time::timeout;
use upstream::sources::{NoInstance, ServiceError, UsedService};

use self::table::Table;
use crate::{
    api_server::{self, Collection, Event},
    context::{Context, Queries},
    failures::Reporter,
};

/// How often unusable credentials are read again. The files of a service account can appear late.
const CREDENTIALS_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of events that are applied before their services are published.
const BATCH_MAX: usize = 256;

/// Publishes the instances of the registry's services. Never returns.
pub(crate) async fn follow(context: Context, secrets: Config) {
    let client = connect(&context, &secrets).await;
    // `None` stands for all namespaces.
    let mut namespaces: BTreeSet<_> = context.registry.namespaces.iter().map(Some).collect();
    if namespaces.is_empty() {
        namespaces.insert(None);
    }
    let mut followers = Vec::new();
    for namespace in namespaces {
        followers.push(Follower::new(&context, namespace).run(client.clone()));
    }
    join_all(followers).await;
}

/// Waits until the credentials are usable.
async fn connect(context: &Context, secrets: &Config) -> kube::Client {
    let reporter = context.failures.reporter(&context.name, "credentials");
    let mut new_services = context.sources.new_services();
    loop {
        let reason = match api_server::connect(&context.registry, secrets, &context.connector) {
            Ok(client) => return client,
            Err(reason) => reason,
        };
        for UsedService { query, .. } in context.queries().values().flatten() {
            let error = ServiceError::new(NoInstance::Failure, reason.clone());
            context.sources.publish(query, Err(error));
        }
        reporter.fail(reason);
        // A new service ends the wait, so that it gets the error at once.
        let _ = timeout(CREDENTIALS_INTERVAL, new_services.changed()).await;
    }
}

/// The state of one watch.
struct Follower<'c> {
    context: &'c Context,
    /// `None` for all namespaces.
    namespace: Option<&'c Name>,
    /// `None` before the first complete list. A failure replaces the table until the next list.
    table: Option<Result<Table, String>>,
    /// May still have services that are no longer used. `Sources` ignores their answers.
    queries: Queries,
}

impl<'c> Follower<'c> {
    fn new(context: &'c Context, namespace: Option<&'c Name>) -> Self {
        Self {
            context,
            namespace,
            table: None,
            queries: Queries::new(),
        }
    }

    async fn run(mut self, client: kube::Client) {
        let part = match self.namespace {
            Some(namespace) => format!("EndpointSlices of {namespace}"),
            None => "EndpointSlices".to_owned(),
        };
        let reporter = self.context.failures.reporter(&self.context.name, &part);

        let collection = Collection {
            group: "discovery.k8s.io",
            version: "v1",
            older_version: None,
            kind: "EndpointSlice",
            plural: "endpointslices",
            namespace: self.namespace.map(Name::to_string),
            field_selector: None,
            is_optional: false,
        };
        let mut batches = api_server::watch(client, collection)
            .boxed()
            .ready_chunks(BATCH_MAX);

        let mut new_services = self.context.sources.new_services();
        // Makes the first iteration read the queries.
        new_services.mark_changed();
        loop {
            let changed = tokio::select! {
                Ok(()) = new_services.changed() => self.reload_queries(),
                Some(batch) = batches.next() => self.apply_batch(batch, &reporter),
                else => return,
            };
            for service in &changed {
                self.publish(service);
            }
        }
    }

    /// Reads the queries again. Returns the services that have a query without an answer.
    fn reload_queries(&mut self) -> BTreeSet<String> {
        let mut queries = self.context.queries();
        if let Some(namespace) = self.namespace {
            // Services are named `NAMESPACE/NAME`.
            queries.retain(|service, _| service.split('/').next() == Some(namespace.as_str()));
        }
        self.queries = queries;

        let mut unanswered = BTreeSet::new();
        for (service, queries) in &self.queries {
            // A query may have a stale answer from a previous client. The first list replaces it.
            if queries.iter().any(|query| !query.is_answered) {
                unanswered.insert(service.clone());
            }
        }
        unanswered
    }

    /// Applies events, and reports whether the watch works. Returns the affected services.
    fn apply_batch(&mut self, batch: Vec<Event>, reporter: &Reporter) -> BTreeSet<String> {
        let mut changed = BTreeSet::new();
        for event in batch {
            match &event {
                Event::Failed(reason) => reporter.fail(reason.clone()),
                _ => reporter.recover(),
            }
            changed.extend(self.apply(event));
        }
        changed
    }

    /// Returns the services whose answers may have changed.
    fn apply(&mut self, event: Event) -> Vec<String> {
        match (event, &mut self.table) {
            (Event::Put(slice), Some(Ok(table))) => return table.put(&slice),
            (Event::Deleted(slice), Some(Ok(table))) => {
                return table.remove(&slice).into_iter().collect();
            }
            (Event::Put(_) | Event::Deleted(_), _) => return Vec::new(),
            (Event::Listed(slices), table) => *table = Some(Ok(Table::new(&slices))),
            (Event::Failed(reason), table) => *table = Some(Err(reason)),
        }

        // The table was replaced, so all services are affected.
        self.reload_queries();
        self.queries.keys().cloned().collect()
    }

    fn publish(&self, service: &str) {
        let Some(table) = &self.table else { return };
        for UsedService { query, .. } in self.queries.get(service).into_iter().flatten() {
            let answer = match table {
                Ok(table) => table.answer(query),
                Err(reason) => Err(ServiceError::new(NoInstance::Failure, reason.clone())),
            };
            self.context.sources.publish(query, answer);
        }
    }
}
