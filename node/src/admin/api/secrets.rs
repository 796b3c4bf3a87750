//! Rotates all secrets of the cluster while it runs.
//!
//! ACME accounts are deactivated, except those with `external_account`, and unfinished orders are
//! discarded. Sticky sessions and TLS sessions start again. Quotas and rate limits keep their
//! counts, and the secret that hashes their keys. With that secret, a thief can only make limits
//! less exact.

use std::{sync::Arc, time::Duration};

use model::{
    Config, Name, NodeId,
    api::{CaCertificate, GetCa, RotateSecrets, RotateSecretsResult},
    cluster::{Cluster, ClusterChange, MemberSecrets},
    secrets::{ACME_ACCOUNTS, StoredSecrets},
};
use tokio::time::{Instant, timeout};

use super::{
    cluster,
    write::{self, WriteOptions},
};
use crate::{
    acme,
    admin::server::{Answer, ApiError, Call, reply},
    cluster::handle::ClusterHandle,
    identity,
    node::Node,
    tasks::rotation,
    tokens,
};

endpoints!(rotate, ca);

/// Time limit for all reachable members to get a certificate from the new CA.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for this node to apply a committed change.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which the node checks whether all members have a new certificate.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of names for each kind of secret in the response.
const NAMES_MAX: usize = 1_000;

/// Replaces the keys of policies, the CA and the members' shared secrets. The response lists what
/// the operator must still rotate by hand.
async fn rotate(node: Arc<Node>, call: Call<RotateSecrets>) -> Answer<RotateSecretsResult> {
    let cluster = &*node.cluster()?;
    let started_at = Instant::now();
    let requested_timeout = WriteOptions::read(&call)?.timeout();
    let deadline = started_at + requested_timeout.min(RENEWAL_TIMEOUT);

    // A node that lags would miss the newest keys.
    write::catch_up(cluster, &call, APPLY_TIMEOUT).await?;

    // The CA comes last. If something fails before that, the caller still trusts the nodes and can
    // repeat the request.
    rotation::rotate_all(
        &cluster.consensus,
        &node.catalog,
        &call.caller.label,
        &call.action,
    )
    .await?;

    let handles = super::certificates::acme_handles(&node, cluster);
    timeout(APPLY_TIMEOUT, Box::pin(acme::discard_orders(&handles)))
        .await
        .map_err(|_| raft::Error::TimedOut(APPLY_TIMEOUT))?;

    let old_ca = read_ca(cluster)?;
    let authority = identity::Authority::generate(&cluster.identity.cluster_id)?;
    let cluster_before = cluster.consensus.cluster().borrow().clone();
    cluster::propose(cluster, &call, generate_secrets(&authority)).await?;
    wait_for_new_ca(cluster, &old_ca).await?;

    // Another request may replace the CA again.
    let newest_ca = || read_ca(cluster).unwrap_or_else(|_| authority.certificate_pem.clone());
    let wait_for_renewals = async {
        while is_renewal_in_progress(cluster, &newest_ca()) {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
        }
    };
    let config = cluster.consensus.config().borrow().clone();

    // The response names the members and the accounts that miss the deadline.
    let (_, certificates_with_old_account) = tokio::join!(
        tokio::time::timeout_at(deadline, wait_for_renewals),
        acme::deactivate_accounts(&handles, &config, deadline)
    );

    let cluster_after = cluster.consensus.cluster().borrow().clone();
    // Includes the members that have joined or left during the rotation.
    let members = cluster_before
        .nodes
        .iter()
        .chain(&cluster_after.nodes)
        .map(|(id, node)| (*id, node.address.clone()))
        .collect();
    let was_node_removed = was_node_removed(&cluster_before, &cluster_after);

    let remaining = list_remaining_secrets(
        &node,
        &config,
        &cluster_after,
        &certificates_with_old_account,
    );

    let ca_certificate = newest_ca();
    let waiting = pending_renewals(cluster, &ca_certificate)
        .iter()
        .map(|pending| pending.node)
        .collect();
    reply::json(&RotateSecretsResult {
        ca_certificate,
        waiting,
        members,
        was_node_removed,
        keeps_counts: true,
        remaining,
    })
}

/// Lists the secrets that the operator must rotate by hand, including the ACME accounts that were
/// not deactivated. Those are identified by the names of their certificates.
fn list_remaining_secrets(
    node: &Node,
    config: &Config,
    cluster: &Cluster,
    certificates_with_old_account: &[Name],
) -> Vec<StoredSecrets> {
    let mut remaining = model::secrets::list_manual(config, cluster, &node.catalog, NAMES_MAX);
    if !certificates_with_old_account.is_empty() {
        let names = certificates_with_old_account
            .iter()
            .take(NAMES_MAX)
            .map(ToString::to_string)
            .collect();
        remaining.push(StoredSecrets {
            kind: ACME_ACCOUNTS.to_owned(),
            count: certificates_with_old_account.len(),
            names,
        });
    }
    remaining
}

/// Returns the change that installs this CA, together with new random secrets.
fn generate_secrets(authority: &identity::Authority) -> ClusterChange {
    ClusterChange::ReplaceSecrets {
        ca_certificate: authority.certificate_pem.clone(),
        ca_key: authority.key(),
        pepper: tokens::secret(),
        secrets: MemberSecrets {
            gossip: tokens::secret(),
            tickets: tokens::secret(),
        },
        keeps_counts: true,
    }
}

/// Waits until the local state has another CA. The leader's answer is not enough, because the
/// leader may be compromised.
async fn wait_for_new_ca(cluster: &ClusterHandle, old_ca: &str) -> Result<(), ApiError> {
    let mut applied = cluster.consensus.cluster();
    let replaced = applied.wait_for(|cluster_state| {
        let founding = cluster_state.founding.as_ref();
        founding.is_some_and(|founding| founding.ca_certificate != old_ca)
    });
    match timeout(APPLY_TIMEOUT, replaced).await {
        Ok(Ok(_)) => Ok(()),
        _ => Err(raft::Error::TimedOut(APPLY_TIMEOUT).into()),
    }
}

/// True if a node was removed between `before` and `after`, which must span exactly one secret
/// rotation. Such a node may know the new secrets.
fn was_node_removed(before: &Cluster, after: &Cluster) -> bool {
    // The rotation and each completed removal increment the gossip key id.
    let key_id = |cluster: &Cluster| cluster.gossip_keys.first().map_or(0, |key| key.id);
    !after.leaving.is_empty() || key_id(after) != key_id(before).wrapping_add(1)
}

async fn ca(node: Arc<Node>, _: Call<GetCa>) -> Answer<CaCertificate> {
    let cluster = &*node.cluster()?;
    reply::json(&CaCertificate {
        pem: read_ca(cluster)?,
    })
}

/// Returns the certificate of the CA in the applied state.
fn read_ca(cluster: &ClusterHandle) -> Result<String, ApiError> {
    let cluster_state = cluster.consensus.cluster().borrow().clone();
    match &cluster_state.founding {
        Some(founding) => Ok(founding.ca_certificate.clone()),
        None => Err(ApiError::not_in_cluster()),
    }
}

/// A member without a certificate from the new CA.
struct PendingRenewal {
    node: NodeId,
    is_reachable: bool,
}

/// True if a reachable member has no certificate from this CA yet.
fn is_renewal_in_progress(cluster: &ClusterHandle, ca_certificate: &str) -> bool {
    pending_renewals(cluster, ca_certificate)
        .iter()
        .any(|pending| pending.is_reachable)
}

/// Returns the members without a certificate from this CA.
fn pending_renewals(cluster: &ClusterHandle, ca_certificate: &str) -> Vec<PendingRenewal> {
    let cluster_state = cluster.consensus.cluster().borrow().clone();
    let fingerprint = identity::ca_fingerprint(ca_certificate);
    let peers = cluster.gossip.peers();
    let me = cluster.identity.node_id;

    let mut pending = Vec::new();
    if cluster.identity.ca_pem() != ca_certificate {
        pending.push(PendingRenewal {
            node: me,
            is_reachable: true,
        });
    }
    for &node in cluster_state.nodes.keys().filter(|node| **node != me) {
        let peer = peers.iter().find(|peer| peer.node_id == node);
        let metadata = peer.and_then(|peer| peer.metadata.as_ref());
        if metadata.is_none_or(|metadata| metadata.ca != fingerprint) {
            // A node that has just joined is not among the peers yet.
            let is_reachable = peer.is_none_or(|peer| peer.health.is_reachable());
            pending.push(PendingRenewal { node, is_reachable });
        }
    }
    pending
}

#[cfg(test)]
mod tests {
    use base::clock::Timestamp;

    use super::*;

    #[test]
    fn a_node_that_leaves_during_the_replacement_is_noticed() {
        let before = Cluster {
            gossip_keys: vec![tokens::gossip_key(u8::MAX)],
            ..Cluster::default()
        };
        let mut after = Cluster {
            gossip_keys: vec![tokens::gossip_key(0)],
            ..Cluster::default()
        };
        assert!(!was_node_removed(&before, &after));

        after.leaving.insert(NodeId(7), String::new());
        assert!(was_node_removed(&before, &after));
        let secrets = MemberSecrets {
            gossip: tokens::secret(),
            tickets: tokens::secret(),
        };
        after.apply(
            &ClusterChange::Release {
                node_ids: vec![NodeId(7)],
                secrets,
            },
            8,
            Timestamp::EPOCH,
        );
        assert!(was_node_removed(&before, &after));
    }
}
