//! The cluster, as a policy type sees it: the other nodes, the config and the purge log.
//!
//! These calls run on the threads of the control plane. A request must reach them through a bounded
//! channel, and must wait with a timeout.

pub mod key_rotation;
pub mod queries;
pub mod sso;

use std::{sync::Arc, time::Duration};

use futures::future::{BoxFuture, join_all};
use model::{
    Code, Config, NodeId, Op, Outcome, Purge, Revision,
    api::{ExplainRequest, Explanation},
};

use self::{
    key_rotation::{RotatedKey, RotationError, RotationRequest},
    queries::{Answers, BoxError, PeerQuery, Responders},
    sso::SingleSignOn,
};

/// The default timeout for a node to answer a query.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The node drains, and has no gateway any more.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the node is stopping")]
pub struct NodeStopping;

/// Why a change of the config has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct ChangeError {
    /// The class of the error, which decides whether a retry can succeed.
    pub code: Code,
    /// What happened.
    pub detail: String,
}

/// The cluster of this node. The node implements it.
pub trait Cluster: Send + Sync {
    /// Returns the newest committed config that this node knows.
    fn config(&self) -> Arc<Config>;

    /// Explains which route matches a request. This blocks.
    ///
    /// # Errors
    /// Fails once the node drains.
    fn explain(&self, request: &ExplainRequest) -> Result<Explanation, NodeStopping>;

    /// Returns the members, or `None` while this node is in no cluster.
    fn members(&self) -> Option<Members>;

    /// Returns the name of a node for messages, or its id if it is not a member.
    fn name_of(&self, node: NodeId) -> String;

    /// Sends an encoded query to a member, which may be this node. Use `ask` or `ask_all`
    /// instead.
    ///
    /// # Errors
    /// Fails if the member does not answer in time, or if its responder fails.
    fn send(
        &self,
        node: NodeId,
        query: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, BoxError>>;

    /// Proposes a change of the config for a task. `author` is its name in the audit log. This
    /// checks no role and no token, so the handler of an admin operation must not call it.
    ///
    /// # Errors
    /// After [`Code::Unavailable`], [`Code::Timeout`] and [`Code::Conflict`], a retry can succeed.
    fn change<'a>(
        &'a self,
        author: &'a str,
        ops: Vec<Op>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Outcome, ChangeError>>;

    /// Rotates an API key for its holder, and waits until this node accepts the new key. A node
    /// must make one such call at a time, or it could exceed the limits of rotations.
    ///
    /// # Errors
    /// The newest config or a limit does not allow the rotation, or it can't be committed.
    fn rotate_key(
        &self,
        request: RotationRequest,
    ) -> BoxFuture<'_, Result<RotatedKey, RotationError>>;

    /// Waits until all members serve this revision, or until the timeout.
    fn await_installed(&self, revision: Revision, timeout: Duration) -> BoxFuture<'_, ()>;
}

impl dyn Cluster {
    /// Asks one member.
    ///
    /// # Errors
    /// Fails if the member does not answer in time, or if its responder fails.
    pub async fn ask<Q: PeerQuery>(
        &self,
        node: NodeId,
        query: &Q,
        timeout: Duration,
    ) -> Result<Q::Answer, BoxError> {
        let encoded = queries::encode(query)?;
        let answer = self.send(node, encoded, timeout).await?;
        Ok(serde_json::from_slice(&answer)?)
    }

    /// Asks all members, including this node, and waits up to [`ANSWER_TIMEOUT`].
    pub async fn ask_all<Q: PeerQuery>(&self, query: &Q) -> Answers<Q::Answer> {
        let nodes = self
            .members()
            .into_iter()
            .flat_map(|members| members.others.into_iter().chain([members.me]));
        let ask = |node| async move { (node, self.ask(node, query, ANSWER_TIMEOUT).await) };
        join_all(nodes.map(ask)).await.into_iter().collect()
    }
}

/// The members of a cluster.
#[derive(Debug, Clone)]
pub struct Members {
    /// This node.
    pub me: NodeId,
    /// All other members.
    pub others: Vec<NodeId>,
    /// The other members that gossip reports as alive.
    pub reachable: Vec<NodeId>,
}

/// Applies new entries of the purge log. `None` means that entries were missed, so that all stored
/// data must be dropped.
pub type PurgeListener = Box<dyn Fn(Option<&[Purge]>) + Send + Sync>;

/// The parts that [`PolicyType::connect`](crate::PolicyType::connect) adds to the control plane.
#[derive(Default)]
pub struct ControlPlane {
    /// The functions that answer queries of members.
    pub responders: Responders,
    /// Tasks that run until the node stops. A panic in one aborts the node, unless the task catches
    /// it.
    pub tasks: Vec<BoxFuture<'static, ()>>,
    /// A purge counts as applied on this node after all these functions have returned.
    pub purge_listeners: Vec<PurgeListener>,
    /// Checks the logins of admins. Set by a type that talks to identity providers.
    pub sso: Option<Arc<dyn SingleSignOn>>,
}
