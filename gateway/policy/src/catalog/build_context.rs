//! The context in which a policy is compiled.

use std::sync::Arc;

use expression::Scope;
use gateway_core::message::secrets;
use model::{Config, Name, Owner};
use serde_json::{Map, Value};

use crate::{CompiledPolicy, catalog::compiler::Compiler, stats::PolicyStats};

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

/// The context in which a policy is compiled: everything besides its own fields.
#[derive(Debug, Clone, Copy)]
pub struct BuildContext<'a> {
    /// The name of the policy.
    pub name: &'a Name,
    /// The whole config, to look up the objects that the policy references.
    pub config: Option<&'a Config>,
    /// The group for which fields of the policy are overridden.
    pub group: Option<&'a Name>,
    /// Why the policy is compiled.
    pub purpose: Purpose,
    /// True if the policy has `shadow: true`. The chain then lets refused requests pass. A policy
    /// needs this only if it can also stop an exchange later, such as by refusing a response.
    pub is_shadow: bool,
    /// The policy's statistics, which survive changes of the policy.
    pub stats: &'a Arc<PolicyStats>,
    pub(super) fields: &'a Map<String, Value>,
    pub(super) compiler: &'a Compiler<'a>,
}

impl BuildContext<'_> {
    /// Returns the owner of the policy.
    pub fn owner(&self) -> Owner<'_> {
        self.config
            .map_or(Owner::Platform, |config| config.owner(self.name.as_str()))
    }

    /// True for requests from gwctl. No browser gets the response, so sessions must stay valid.
    pub fn is_trial(self) -> bool {
        matches!(self.purpose, Purpose::Trial | Purpose::Explain)
    }

    /// Returns the state that [`PolicyType::start`](crate::PolicyType::start) has created. Checks
    /// and explanations get a new default value, so they leave no trace in the running data plane.
    pub fn state<T: Default + Send + Sync + 'static>(self) -> Arc<T> {
        if self.purpose == Purpose::Explain {
            return Arc::default();
        }
        self.node_state().unwrap_or_default()
    }

    /// Like [`state`](Self::state), but explanations also get the state of the running data plane.
    /// Returns `None` if no data plane runs.
    pub fn node_state<T: Send + Sync + 'static>(self) -> Option<Arc<T>> {
        self.compiler.node?.get()
    }

    /// Returns the scope in which the policy's expressions may also use `secret('NAME')`. Use it
    /// only for fields that groups can't override. In a group, the references to secrets are not
    /// found.
    pub fn scope_with_secrets(self, scope: &Scope) -> Scope {
        let stored = self
            .config
            .map(|config| config.secrets.clone())
            .unwrap_or_default();
        secrets::extend_scope(scope, &stored)
    }

    /// Returns the fields of the policy as JSON, from which a policy can derive a version.
    pub fn fields_json(self) -> Vec<u8> {
        serde_json::to_vec(self.fields).unwrap_or_default()
    }

    /// Returns another policy of the config, or `None` if it is missing or not valid.
    pub fn policy(self, name: &Name) -> Option<Arc<CompiledPolicy>> {
        self.compiler.policy(name)
    }
}
