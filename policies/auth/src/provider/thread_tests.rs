//! Lets the test of a policy play the thread that talks to providers.

use std::sync::Arc;

use model::Name;
use policy::{CompiledPolicy, Purpose, StateMap, host::Compiler};

use super::{KeySource, Provider, ProviderResponse, ProviderTasks, Providers};
use crate::KIT;

/// The providers of a node, and their queues.
pub(crate) struct TestThread {
    providers: Arc<Providers>,
    tasks: ProviderTasks,
}

impl TestThread {
    pub(crate) fn new() -> Self {
        let (providers, tasks) = Providers::new();
        Self { providers, tasks }
    }

    /// Compiles a policy that uses these providers.
    pub(crate) fn policy(&self, spec: &serde_json::Value) -> Arc<CompiledPolicy> {
        let mut state = StateMap::default();
        state.insert(self.providers.clone());
        let compiler = Compiler {
            purpose: Purpose::Serve,
            node: Some(&state),
            ..KIT.compiler()
        };
        let name = Name::new("p").unwrap();
        let spec: model::Policy = serde_json::from_str(&spec.to_string()).unwrap();
        compiler.build(&name, &spec).unwrap()
    }

    /// Returns the provider of the policies with this issuer.
    pub(crate) fn provider(&self, issuer: &str) -> Arc<Provider> {
        self.providers.watch(KeySource::new(issuer))
    }

    /// Returns the number of requests to providers that have no answer.
    pub(crate) fn queued(&self) -> usize {
        self.tasks.requests.len()
    }

    /// Answers the oldest request to a provider, and returns the form of that request.
    pub(crate) fn respond(&mut self, response: ProviderResponse) -> String {
        let (request, sender) = self.tasks.requests.try_recv().unwrap();
        sender.send(response).unwrap();
        request.form
    }
}
