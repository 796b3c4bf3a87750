//! The context that a policy type gets when a data plane starts.

use std::{path::Path, sync::Arc};

use gateway_core::{
    message::oauth::TokenSource, observe::metrics::Registry, outside::HttpClient,
    support::limits::Limits,
};
use model::Name;
use tokio::sync::watch;

use crate::{StateMap, stats::PolicyStats};

/// The data plane, as [`PolicyType::start`](crate::PolicyType::start) sees it.
pub struct StartContext<'a> {
    /// The limits for clients and memory.
    pub limits: &'a Limits,
    /// The number of worker threads.
    pub workers: usize,
    /// The client for requests to servers that are not upstreams, such as identity providers.
    pub http_client: HttpClient,
    /// The data directory of the node. `None`: nothing may be stored.
    pub data: Option<&'a Path>,
    /// Its sender is dropped when the data plane stops. Threads of the type must end then.
    pub shutdown: watch::Receiver<()>,
    /// The source of access tokens for upstreams. Set by a type that talks to identity providers.
    pub token_source: Option<Arc<dyn TokenSource>>,
    /// The registry for the metrics of the type.
    pub registry: &'a Registry,
    /// The policies that are installed, for metrics with a value for each policy.
    pub policies: InstalledPolicies,
    /// The state that policy types share with their policies, with each other and with the owner of
    /// the data plane.
    pub state: &'a mut StateMap,
}

/// A function that visits the name and the statistics of a policy.
pub(crate) type StatsVisitor<'v> = &'v mut dyn FnMut(&Name, &PolicyStats);

/// A handle to the policies of the currently installed config.
#[derive(Clone)]
pub struct InstalledPolicies(Arc<dyn Fn(StatsVisitor<'_>) + Send + Sync>);

impl std::fmt::Debug for InstalledPolicies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("InstalledPolicies")
    }
}

impl InstalledPolicies {
    /// Creates a handle from a function that visits all installed policies with statistics.
    pub fn new(visit_all: impl Fn(StatsVisitor<'_>) + Send + Sync + 'static) -> Self {
        Self(Arc::new(visit_all))
    }

    /// Returns the policies that have an [extension](PolicyStats::extension) of this type, and its
    /// value.
    pub fn with<T: Send + Sync + 'static>(&self) -> Vec<(Name, Arc<T>)> {
        let mut extensions = Vec::new();
        (self.0)(&mut |name, stats| {
            if let Some(value) = stats.find_extension() {
                extensions.push((name.clone(), value));
            }
        });
        extensions
    }
}
