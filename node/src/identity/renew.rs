//! Renews this node's certificate: before it expires, when the cluster's CA is replaced, when the
//! node's address changes, and after the clock was wrong.
//!
//! The replicated state contains the CA's key, so this needs neither a leader nor another member. A
//! node whose certificate expired while it was off can serve the admin API again immediately.

use std::{sync::Arc, time::Duration};

use base::clock::Timestamp;
use model::{Code, cluster::Cluster};
use tokio::{sync::watch, time::sleep};

use crate::{
    identity::{self, Error, LIFETIME_S, NodeIdentity},
    tokens,
};

/// The interval between checks. Polling is needed because the clock may jump at any time.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The backoff after a failed attempt.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
const LIFETIME_MS: u64 = LIFETIME_S * 1000;
/// Scales a random `u16` to at most 12 hours.
const JITTER_STEP_MS: u64 = 12 * 3_600_000 / u16::MAX as u64;
/// How far the remaining validity may exceed the lifetime before the certificate is renewed.
const CLOCK_TOLERANCE_MS: u64 = 3_600_000;

/// Keeps this node's certificate valid.
pub(crate) async fn keep_renewed(
    identity: NodeIdentity,
    mut cluster: watch::Receiver<Arc<Cluster>>,
) {
    // Up to 12 hours of jitter, so that nodes that joined together do not all renew at once.
    let jitter_ms = u64::from(u16::from_be_bytes(tokens::random())) * JITTER_STEP_MS;
    loop {
        let current = cluster.borrow_and_update().clone();
        let mut wait = CHECK_INTERVAL;
        if is_due(&identity, &current, jitter_ms) {
            match renew(&identity, &current) {
                Ok(()) => {
                    let ends_at_ms = identity.certificate_expires_at_ms();
                    tracing::info!(ends_at_ms, "renewed the certificate of this node");
                }
                Err(error) => {
                    tracing::warn!(%error, "this node could not renew its certificate");
                    wait = RETRY_INTERVAL;
                }
            }
        }

        tokio::select! {
            () = sleep(wait) => {}
            Ok(()) = cluster.changed() => {}
        }
    }
}

/// True if the cluster's current CA signed this node's certificate.
fn has_current_ca(identity: &NodeIdentity, cluster: &Cluster) -> bool {
    cluster
        .founding
        .as_ref()
        .is_none_or(|founding| founding.ca_certificate == identity.ca_pem())
}

/// True if this node needs a new certificate. Returns false for a node that is not in the
/// replicated state yet or was removed, because it can't get one.
fn is_due(identity: &NodeIdentity, cluster: &Cluster, jitter_ms: u64) -> bool {
    let Some(node) = cluster.nodes.get(&identity.node_id) else {
        return false;
    };
    let now_ms = Timestamp::now().as_millis();
    let left_ms = identity.certificate_expires_at_ms().saturating_sub(now_ms);

    let expires_soon = left_ms < LIFETIME_MS / 3 + jitter_ms;
    let was_clock_ahead = left_ms > LIFETIME_MS + CLOCK_TOLERANCE_MS;
    if expires_soon || was_clock_ahead {
        return true;
    }
    !has_current_ca(identity, cluster) || !identity.covers_addresses_of(node)
}

/// Signs a new certificate for this node, stores it, and uses it from then on.
pub(crate) fn renew(identity: &NodeIdentity, cluster: &Cluster) -> Result<(), Error> {
    let refused = |reason: &str| Error::refused(Code::Denied, reason);
    let Some(node) = cluster.nodes.get(&identity.node_id) else {
        return Err(refused("the node is no longer a member of the cluster"));
    };
    let csr_der = identity.csr()?;
    if identity::csr_public_key(&csr_der)? != node.public_key {
        return Err(refused("the key is not the one that the node joined with"));
    }

    let authority = identity::authority(cluster)?;
    let certificate_pem = authority.sign(&csr_der, identity.node_id, node)?;
    identity.renew(&certificate_pem, &authority.certificate_pem)
}
