//! The node as the [`Cluster`] of its policy types.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use gateway_proxy::Gateway;
use model::{
    Code, Config, NodeId, Op, Outcome, Revision,
    api::{ExplainRequest, Explanation},
};
use policy::cluster::{
    ChangeError, Cluster, Members, NodeStopping,
    key_rotation::{RotatedKey, RotationError, RotationRequest},
    queries::BoxError,
};
use raft::Edit;

use super::{
    Node, key_rotation,
    wait::{self, Goal},
};
use crate::cluster::{handle::others, peer_service};

impl Cluster for Node {
    fn config(&self) -> Arc<Config> {
        self.config.borrow().clone()
    }

    fn explain(&self, request: &ExplainRequest) -> Result<Explanation, NodeStopping> {
        let compiled = self
            .with_gateway(Gateway::compiled_config)
            .map_err(|_| NodeStopping)?;
        Ok(compiled.explain(request))
    }

    fn members(&self) -> Option<Members> {
        let cluster = self.cluster.get()?;
        let me = cluster.identity.node_id;
        let peers = cluster.gossip.peers();
        let reachable = peers
            .iter()
            .filter(|peer| peer.health.is_reachable())
            .map(|peer| peer.node_id);
        Some(Members {
            me,
            others: others(&cluster.consensus.cluster().borrow(), me),
            reachable: reachable.collect(),
        })
    }

    fn name_of(&self, node: NodeId) -> String {
        self.cluster
            .get()
            .map_or_else(|| node.to_string(), |cluster| cluster.name_of(node))
    }

    fn send(
        &self,
        node: NodeId,
        query: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, BoxError>> {
        Box::pin(async move {
            let cluster = self.cluster.require()?;
            if node != cluster.identity.node_id {
                return Ok(peer_service::send(&cluster.consensus, node, query, timeout).await?);
            }

            // A query to this node needs no network.
            let answer = cluster.responders.respond(&query)?;
            tokio::time::timeout(timeout, answer).await?
        })
    }

    fn change<'a>(
        &'a self,
        author: &'a str,
        ops: Vec<Op>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Outcome, ChangeError>> {
        Box::pin(async move {
            let cluster = self.cluster.require().map_err(|why| ChangeError {
                code: Code::Unavailable,
                detail: why.to_owned(),
            })?;
            let edit = Edit {
                author: author.to_owned(),
                ops,
                ..Edit::default()
            };
            cluster
                .consensus
                .change(edit, timeout)
                .await
                .map_err(|error| ChangeError {
                    code: error.code(),
                    detail: error.to_string(),
                })
        })
    }

    fn rotate_key(
        &self,
        request: RotationRequest,
    ) -> BoxFuture<'_, Result<RotatedKey, RotationError>> {
        Box::pin(key_rotation::rotate(self, request))
    }

    fn await_installed(&self, revision: Revision, timeout: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(cluster) = self.cluster.get() {
                wait::briefly(&cluster, Goal::Installed(revision), timeout).await;
            }
        })
    }
}
