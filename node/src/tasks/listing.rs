//! Keeps this node's entry in the cluster's list of members up to date. A node may restart with
//! other settings or another version, and is listed as stopped after a graceful shutdown.
//!
//! At every start, and before it replaces its address, a node calls its listed address. If another
//! process with the same identity answers, one of the two runs on a copy of the data directory, and
//! the caller stops.
//!
//! Nodes may exchange their addresses. If another member is still listed at this node's new
//! address, this node first gives up its old one, for which that member may be waiting. Meanwhile
//! it is listed as `node-ID.moving.invalid`, which leads nowhere.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, bail};
use model::{
    Code, NodeId,
    cluster::{ClusterChange, ClusterMember, ClusterOutcome},
};
use tokio::time::timeout;

use crate::{
    cluster::{handle::ClusterHandle, peer_service},
    identity::NodeInfo,
};

/// Time limit for committing the change.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(10);
/// The backoff after a failed attempt.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The backoff after an attempt that has found no leader.
const NO_QUORUM_BACKOFF: Duration = Duration::from_millis(200);
/// How long to wait for another process with this node's identity.
const DUPLICATE_TIMEOUT: Duration = Duration::from_secs(3);

/// Another process runs with the identity of this node.
#[derive(Debug, thiserror::Error)]
#[error(
    "another process already runs as node {node} at {address}. Two processes with the same \
     identity damage the cluster, so this one stops. If its data directory is a copy, empty it \
     and join the cluster as a new node"
)]
pub(crate) struct Duplicate {
    node: NodeId,
    address: String,
}

/// Another member is already listed at this address.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct AddressInUse(String);

/// Keeps this node's entry in the list of members up to date.
pub(crate) struct Listing {
    pub(crate) cluster: Arc<ClusterHandle>,
    pub(crate) info: NodeInfo,
}

impl Listing {
    /// Updates the entry whenever it differs from the running node's settings and version.
    /// Returns only if another process runs with this node's identity.
    pub(crate) async fn keep_updated(&self) -> Duplicate {
        let mut cluster_state = self.cluster.consensus.cluster();
        let mut is_first_check = true;
        loop {
            let listed = cluster_state
                .borrow_and_update()
                .nodes
                .get(&self.cluster.identity.node_id)
                .cloned();

            // Look for a duplicate before each change of the address. Also look once at each start,
            // because a copy of the node may have the same settings.
            if let Some(listed) = &listed
                && (is_first_check || listed.address != self.info.advertise)
            {
                if let Some(duplicate) = self.find_duplicate(&listed.address).await {
                    return duplicate;
                }
                is_first_check = false;
            }

            let backoff = match &listed {
                Some(listed) => self.reconcile(listed).await,
                None => None,
            };
            // The member keeps the sender alive, so only a change or the timeout ends this wait.
            let _ = timeout(backoff.unwrap_or(Duration::MAX), cluster_state.changed()).await;
        }
    }

    /// Updates the listed entry if it is out of date. Returns the backoff if that has failed.
    async fn reconcile(&self, listed: &ClusterMember) -> Option<Duration> {
        let entry = self
            .info
            .entry(listed.public_key.clone(), listed.joined_at_ms);
        if entry == *listed {
            return None;
        }

        let Err(error) = self.update_or_release_address(entry, &listed.address).await else {
            tracing::info!("updated this node's entry in the list of members");
            return None;
        };
        // The attempt has already waited for a leader, and `freshness` logs the cause.
        if let Some(raft::Error::NoQuorum) = error.downcast_ref::<raft::Error>() {
            return Some(NO_QUORUM_BACKOFF);
        }

        let error = format!("{error:#}");
        tracing::warn!(%error, "could not update this node's entry in the list of members yet");
        Some(RETRY_INTERVAL)
    }

    /// Updates the entry in the list of members. If another member is still listed at the new
    /// address, lists this node with a placeholder address for now. This releases its old address,
    /// for which the other member may be waiting. Until the next attempt, the other members use the
    /// address that this node announces to them.
    async fn update_or_release_address(
        &self,
        entry: ClusterMember,
        listed_address: &str,
    ) -> anyhow::Result<()> {
        let updated = self.update(entry.clone()).await;
        let placeholder = format!("node-{}.moving.invalid:1", self.cluster.identity.node_id);
        if let Err(error) = &updated
            && error.is::<AddressInUse>()
            && listed_address != placeholder
        {
            self.update(ClusterMember {
                address: placeholder,
                ..entry
            })
            .await?;
        }
        updated
    }

    async fn update(&self, node: ClusterMember) -> anyhow::Result<()> {
        let change = ClusterChange::Update {
            node_id: self.cluster.identity.node_id,
            node,
        };
        let updated = self
            .cluster
            .consensus
            .cluster_change(change, "node", None, UPDATE_TIMEOUT)
            .await;
        match updated.context("ask the leader")? {
            ClusterOutcome::Done | ClusterOutcome::Admitted(_) | ClusterOutcome::Purged(_) => {
                Ok(())
            }
            ClusterOutcome::Refused {
                code: Code::Conflict,
                reason,
            } => Err(AddressInUse(reason).into()),
            ClusterOutcome::Refused { reason, .. } => bail!("{reason}"),
        }
    }

    /// Finds another process that runs with this node's identity at the address where the cluster
    /// expects it.
    async fn find_duplicate(&self, address: &str) -> Option<Duplicate> {
        let node = self.cluster.identity.node_id;
        let asking = peer_service::confirm_start(&self.cluster.consensus, node, &self.cluster.boot);
        let session = timeout(DUPLICATE_TIMEOUT, asking).await.ok()?.ok()?;
        // The old address may still lead to this process.
        (session.boot != self.cluster.boot.boot()).then(|| Duplicate {
            node,
            address: address.to_owned(),
        })
    }
}
