//! The interface between the controller and the node on which it runs.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use model::{Config, Name, Op, Revision, Violation};
use tokio::sync::watch;

/// The cluster, as its leader sees it.
pub trait Cluster: Send + Sync {
    /// Returns the committed configs.
    fn configs(&self) -> watch::Receiver<Arc<Config>>;

    /// Returns the feature level that the cluster uses.
    fn feature_level(&self) -> u32;

    /// Returns the violations that `apply` would find for these operations in `config`.
    fn check(&self, config: &Config, ops: &[Op]) -> Vec<Violation>;

    /// Changes the config for the controller of `registry`, if the config is at the revision
    /// `base`. Returns the new revision.
    fn propose<'a>(
        &'a self,
        registry: &'a Name,
        ops: Vec<Op>,
        base: Revision,
        message: String,
    ) -> BoxFuture<'a, Result<Revision, Rejection>>;

    /// Waits up to `limit` until all members that are not down serve this revision. Returns `false`
    /// if a member is late.
    fn wait_until_served(&self, revision: Revision, limit: Duration) -> BoxFuture<'_, bool>;

    /// Returns a warning for each generated route that loses requests or takes protected ones, in
    /// the config that this node serves.
    fn lost_requests(&self) -> BoxFuture<'_, BTreeMap<Name, String>>;
}

/// The reason why the cluster has not accepted a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rejection {
    /// The operations are invalid. The text says why.
    Invalid(String),
    /// Rules would take requests that another owner protects.
    Takeover {
        /// The routes of these rules.
        routes: Vec<Name>,
        /// Says which requests they take.
        reason: String,
    },
    /// The config has a newer revision.
    Outdated,
    /// The cluster accepts no change now, because of a freeze, an unconfirmed change or a failure.
    Unavailable,
}
