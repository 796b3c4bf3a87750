//! Replacing all secrets of the cluster while it runs.

use std::{sync::Arc, time::Duration};

use http::StatusCode;
use model::{
    NodeId,
    api::{CaCertificate, RotateSecretsResult},
    cluster::{ClusterChange, MemberSecrets},
};
use tokio::{task::spawn_blocking, time::Instant};

use crate::{
    admin::{Answer, Call, cluster, reply, reply::Refusal, write, write::WriteOptions},
    identity,
    member::Member,
    node::Node,
    rotation, tokens,
};

/// The longest wait until every reachable member has a certificate of the new CA.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which the node checks whether all of them have one.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(100);
/// Names of each kind of secret that the answer lists.
const NAMES_MAX: usize = 1_000;

/// `POST /v1/cluster/rotate-secrets`
pub(super) async fn rotate(node: Arc<Node>, call: Call) -> Answer {
    let call = write::without_idempotency_key(call);
    let member = node.member.read().await;
    let member = member.as_ref().ok_or_else(Refusal::not_in_cluster)?;
    let deadline = Instant::now() + WriteOptions::read(&call)?.timeout().min(RENEWAL_TIMEOUT);
    write::may_write(member, &call)?;
    // The CA comes last. If something fails before that, the caller still trusts the nodes and can
    // repeat the request.
    rotation::replace_all(&member.consensus, &call.caller.label).await?;
    let (old_ca, authority) = (read_ca(member)?, identity::new_authority(&member.identity.cluster_id)?);
    let change = ClusterChange::ReplaceSecrets {
        ca_certificate: authority.certificate_pem.clone(),
        ca_key: authority.key(),
        pepper: tokens::secret(),
        secrets: MemberSecrets { gossip: tokens::secret(), tickets: tokens::secret() },
    };
    cluster::propose(member, &call, change).await?;
    // This node may not have applied the change yet, or another request may have replaced the CA again.
    let newest_ca = || {
        let applied = read_ca(member).ok().filter(|ca| *ca != old_ca);
        applied.unwrap_or_else(|| authority.certificate_pem.clone())
    };
    let renewed = async {
        while waiting(member, &newest_ca()).iter().any(|(_, is_reachable)| *is_reachable) {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
        }
    };
    // The members that are left renew their certificates later: they are named in the answer.
    let _ = tokio::time::timeout_at(deadline, renewed).await;
    let config = member.consensus.config().borrow().clone();
    let cluster = member.consensus.cluster().borrow().clone();
    let members = cluster.nodes.iter().map(|(id, node)| (*id, node.address.clone())).collect();
    let listing = spawn_blocking(move || model::secrets::list_manual(&config, &cluster, NAMES_MAX));
    // The task only fails if the node stops.
    let remaining = listing.await.unwrap_or_default();
    let ca_certificate = newest_ca();
    let waiting = waiting(member, &ca_certificate).into_iter().map(|(id, _)| id).collect();
    reply::json(StatusCode::OK, &RotateSecretsResult { ca_certificate, waiting, members, remaining })
}

/// `GET /v1/cluster/ca`
pub(super) async fn ca(node: Arc<Node>, _: Call) -> Answer {
    let member = node.member.read().await;
    let member = member.as_ref().ok_or_else(Refusal::not_in_cluster)?;
    reply::json(StatusCode::OK, &CaCertificate { pem: read_ca(member)? })
}

/// Returns the certificate of the CA in the applied state.
fn read_ca(member: &Member) -> Result<String, Refusal> {
    let cluster = member.consensus.cluster().borrow().clone();
    Ok(cluster.founding.as_ref().ok_or_else(Refusal::not_in_cluster)?.ca_certificate.clone())
}

/// The members that have no certificate of this CA yet, and whether each can be reached.
fn waiting(member: &Member, ca_certificate: &str) -> Vec<(NodeId, bool)> {
    let cluster = member.consensus.cluster().borrow().clone();
    let fingerprint = identity::ca_fingerprint(ca_certificate);
    let peers = member.gossip.peers();
    let others = cluster.nodes.keys().filter(|id| **id != member.identity.node_id).filter_map(|id| {
        let peer = peers.iter().find(|peer| peer.node_id == *id);
        let facts = peer.and_then(|peer| peer.facts.as_ref());
        let has_it = facts.is_some_and(|facts| facts.ca == fingerprint);
        // A node that has just joined is not among the peers yet.
        (!has_it).then(|| (*id, peer.is_none_or(|peer| peer.health.is_reachable())))
    });
    let own = (member.identity.ca_pem() != ca_certificate).then_some((member.identity.node_id, true));
    own.into_iter().chain(others).collect()
}
