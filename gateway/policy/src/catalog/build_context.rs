//! The context in which a policy is compiled.

use std::sync::Arc;

use expression::Scope;
use gateway_core::{message::secrets, support::Map as PersistentMap};
use model::{Config, Name, Violation, document};
use serde_json::{Map, Value};

use super::removed::RemovedPolicy;
use crate::{BuildResult, Catalog, GroupedPolicy, Policy, StateMap, stats::PolicyStats};

/// Why a policy is compiled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// To find the errors in a change. The policy gets no requests.
    Check,
    /// To serve clients.
    Serve,
    /// To serve one request of `route try`, in a data plane of its own.
    Trial,
    /// To explain one request, next to the policies that serve clients.
    Explain,
}

/// The context in which a policy is compiled: everything besides its own config.
#[derive(Debug, Clone, Copy)]
pub struct BuildContext<'a> {
    /// The types of policies.
    pub catalog: &'a Catalog,
    /// Why the policy is compiled.
    pub purpose: Purpose,
    /// The whole config, to look up the objects that the policy references.
    pub config: Option<&'a Config>,
    /// The group for which fields of the policy are overridden.
    pub group: Option<&'a Name>,
    /// The already compiled policies, for policies that contain others. With `None`, the contained
    /// policies are compiled again.
    pub compiled: Option<&'a PersistentMap<Name, Arc<GroupedPolicy>>>,
    /// The statistics of the previous version of the policy.
    pub previous_stats: Option<&'a Arc<PolicyStats>>,
    /// The state of the running data plane. `None` in a check.
    pub node: Option<&'a StateMap>,
    /// The fields of the policy, as the config has them.
    pub fields: Option<&'a Map<String, Value>>,
}

impl<'a> BuildContext<'a> {
    /// Creates the context for checking the policies of a config.
    pub fn check(catalog: &'a Catalog, config: &'a Config) -> Self {
        Self {
            catalog,
            purpose: Purpose::Check,
            config: Some(config),
            group: None,
            compiled: None,
            previous_stats: None,
            node: None,
            fields: None,
        }
    }

    /// True for requests from gwctl. No browser gets the response, so sessions must stay valid.
    pub fn is_trial(self) -> bool {
        matches!(self.purpose, Purpose::Trial | Purpose::Explain)
    }

    /// Returns the statistics of the policy's previous version, or new ones. Call this once, and
    /// return the result from [`Policy::stats`].
    pub fn stats(self) -> Arc<PolicyStats> {
        self.previous_stats.cloned().unwrap_or_default()
    }

    /// Returns the state that [`PolicyType::start`](crate::PolicyType::start) has created. Checks and
    /// explanations get a new default value, so they leave no trace in the running data plane.
    pub fn state<T: Default + Send + Sync + 'static>(self) -> Arc<T> {
        self.node_state().filter(|_| self.purpose != Purpose::Explain).unwrap_or_default()
    }

    /// Like [`state`](Self::state), but explanations also get the state of the running data plane.
    /// Returns `None` if no data plane runs.
    pub fn node_state<T: Send + Sync + 'static>(self) -> Option<Arc<T>> {
        self.node?.get()
    }

    /// Returns the scope in which the policy's expressions may also use `secret('NAME')`. Don't use it
    /// for fields that groups can override: a group has no references to secrets.
    pub fn scope_with_secrets(self, scope: &Scope) -> Scope {
        let stored = self.config.map(|config| config.secrets.clone()).unwrap_or_default();
        secrets::extend_scope(scope, &stored)
    }

    /// Returns the fields of the policy as JSON, from which a policy can derive a version.
    pub fn fields_json(self) -> Vec<u8> {
        serde_json::to_vec(&self.fields).unwrap_or_default()
    }

    /// Returns another policy of the config, or `None` if it is missing or not valid.
    pub fn policy(self, name: &Name) -> Option<Arc<dyn Policy>> {
        match self.compiled {
            Some(compiled) => compiled.get(name).map(|policy| policy.base.clone()),
            None => {
                let spec = &self.config?.policies.get(name)?.spec;
                Self { previous_stats: None, group: None, ..self }.build(name, spec).ok()
            }
        }
    }

    /// Compiles a policy of any type, or returns the errors in its config.
    pub fn build(self, name: &Name, policy: &model::Policy) -> BuildResult {
        let Some(kind) = self.catalog.get(&policy.kind) else {
            if model::removed::is_policy_type(&policy.kind) {
                return Ok(Arc::new(RemovedPolicy(name.clone())));
            }
            let known: Vec<&str> = self.catalog.iter().map(|kind| kind.name).collect();
            let message = document::unknown_word(&policy.kind, &known);
            return Err(vec![Violation { path: format!("policies.{name}.type"), message }]);
        };
        let context = BuildContext { fields: Some(&policy.body), ..self };
        panics::with_label("policy", || name.as_str(), || (kind.build)(name, policy, context))
    }
}
