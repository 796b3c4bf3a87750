//! Keeps the cluster open for nodes that have the join secret of the installation.

use std::{sync::Arc, time::Duration};

use base::clock::Timestamp;
use model::cluster::{ClusterChange, JoinToken};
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
    let stored = cluster.join_tokens.get(&token.id);
    if stored.is_some_and(|stored| is_fresh(stored, now_ms)) {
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

/// False once half of the token's lifetime or half of its uses are gone.
fn is_fresh(token: &JoinToken, now_ms: u64) -> bool {
    token.expires_at_ms > now_ms + TTL_MS / 2 && token.uses_left > USES / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_renewed_long_before_it_expires_or_is_used_up() {
        let token = crate::tokens::Join::generate([0; 32]);
        assert!(is_fresh(&token.stored(TTL_MS, USES), 0));
        assert!(!is_fresh(&token.stored(TTL_MS, USES), TTL_MS / 2));
        assert!(!is_fresh(&token.stored(TTL_MS, USES / 2), 0));
    }
}
