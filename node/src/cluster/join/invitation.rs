//! Keeps the cluster open for nodes that have the join secret of the installation.

use std::{sync::Arc, time::Duration};

use base::clock::Timestamp;
use model::cluster::ClusterChange;
use raft::Consensus;

use crate::{cluster::handle::ClusterHandle, identity, tokens::JoinSecret};

/// How often the leader checks that the token exists.
const INTERVAL: Duration = Duration::from_secs(2);
/// The lifetime of the token, in milliseconds. It is replaced before it expires.
const TTL_MS: u64 = 365 * 86_400_000;
/// How many nodes can join with it.
const USES: u32 = 1_000_000;
/// The author of the token in the audit log.
const AUTHOR: &str = "join secret";
/// Time limit for committing a change.
const TIMEOUT: Duration = Duration::from_secs(10);

/// On the leader, creates the join token derived from this secret whenever it is missing:
/// initially, after the removal of a node that used it, and after a CA rotation.
pub(crate) async fn keep_invitation(cluster: Arc<ClusterHandle>, secret: JoinSecret) {
    cluster
        .while_leader(|| INTERVAL, |()| invite(&cluster.consensus, &secret))
        .await;
}

async fn invite(consensus: &Consensus, secret: &JoinSecret) {
    let cluster = consensus.cluster().borrow().clone();
    let Some(founding) = &cluster.founding else {
        return;
    };
    let Ok(ca_sha256) = identity::certificate_sha256(&founding.ca_certificate) else {
        return;
    };

    let token = secret.token(ca_sha256);
    let now_ms = Timestamp::now().as_millis();
    // The token is renewed when half of its lifetime or half of its uses are gone.
    if let Some(stored) = cluster.join_tokens.get(&token.id)
        && stored.expires_at_ms > now_ms + TTL_MS / 2
        && stored.uses_left > USES / 2
    {
        return;
    }

    let change = ClusterChange::PutJoinToken {
        id: token.id.clone(),
        token: token.stored(now_ms + TTL_MS, USES),
    };
    let proposal = consensus.cluster_change(change, AUTHOR, None, TIMEOUT);
    if let Err(error) = proposal.await {
        tracing::debug!(%error, "nodes with the join secret can't join yet");
    }
}
