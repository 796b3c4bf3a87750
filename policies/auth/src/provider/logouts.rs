//! Stores the revocations that logouts cause, so that all nodes refuse the sessions.

use std::time::Duration;

use aws_lc_rs::digest;
use base::hex;
use futures::future::join_all;
use model::{Code, Kind, Name, Op, Outcome, Revision, Revocation, document, revocation::LOGOUTS_MAX};
use policies_auth::Logout;
use raft::{Consensus, Edit};
use tokio::sync::{mpsc, watch};

use crate::{
    cluster::{member::others, peer_service},
    identity::NodeIdentity,
};

/// The maximum number of revocations that wait. While the cluster has no quorum, further logouts
/// are never stored.
pub(crate) const WAITING_MAX: usize = 10_000;
/// How long a change that takes access away waits for all nodes by default (docs/adr/0069).
pub(crate) const REVOCATION_WAIT: Duration = Duration::from_millis(500);
/// The shortest time between two changes.
const INTERVAL: Duration = Duration::from_millis(100);
/// The backoff after a change has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of revocations in one change.
const BATCH_MAX: usize = 1_000;
/// The author of the revocations in the audit log.
const AUTHOR: &str = "logout";
/// Time limit for committing a change.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Stores revocations until the gateway ends. `installed` is the revision that this node serves.
pub(crate) async fn keep(
    consensus: Consensus,
    identity: NodeIdentity,
    mut installed: watch::Receiver<Revision>,
    mut logouts: mpsc::Receiver<Logout>,
) {
    let mut batch = Vec::new();
    while logouts.recv_many(&mut batch, BATCH_MAX).await > 0 {
        // After a panic, the clients of this batch get 503.
        if let Ok(Some(revision)) = panics::catch_future(store(&consensus, &batch)).await {
            await_nodes(&consensus, &identity, &mut installed, revision).await;
            for logout in batch.drain(..) {
                // The client may have left.
                let _ = logout.stored.send(());
            }
        }
        batch.clear();
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Waits briefly until all nodes serve this revision.
async fn await_nodes(
    consensus: &Consensus,
    identity: &NodeIdentity,
    installed: &mut watch::Receiver<Revision>,
    revision: Revision,
) {
    let nodes = others(&consensus.cluster().borrow(), identity.node_id);
    let ask = |node| peer_service::await_installed(consensus, identity, node, revision, REVOCATION_WAIT);
    let here = async { installed.wait_for(|installed| *installed >= revision).await.is_ok() };
    let _ = tokio::join!(tokio::time::timeout(REVOCATION_WAIT, here), join_all(nodes.into_iter().map(ask)));
}

/// Stores these logouts. Tries again while the cluster has no quorum. Returns the revision that has
/// them, or `None` if they can't be stored.
async fn store(consensus: &Consensus, logouts: &[Logout]) -> Option<Revision> {
    let ops: Vec<Op> = logouts.iter().map(|logout| operation(&logout.revocation)).collect::<Option<_>>()?;
    let count = ops.len();
    let mut is_reported = false;
    loop {
        if consensus.config().borrow().revocations.len().saturating_add(count) > LOGOUTS_MAX {
            tracing::error!(
                count,
                "logouts have only deleted the cookies of browsers: the cluster has too many revocations"
            );
            return None;
        }
        let (author, ops) = (AUTHOR.to_owned(), ops.clone());
        let edit = Edit { author, ops, ..Edit::default() };
        match consensus.change(edit, TIMEOUT).await {
            Ok(Outcome::Applied(revision) | Outcome::Unchanged(revision)) => {
                tracing::debug!(count, "stored the revocations of logouts");
                return Some(revision);
            }
            Ok(Outcome::Conflict(_)) => {}
            Err(error) if matches!(error.code(), Code::Unavailable | Code::Timeout | Code::Conflict) => {
                if !is_reported {
                    tracing::warn!(count, %error, "logouts have only deleted the cookies of browsers until now; the node tries again");
                }
                is_reported = true;
            }
            Err(error) => {
                tracing::error!(count, %error, "logouts have only deleted the cookies of browsers");
                return None;
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Returns the operation that stores a revocation. Its name depends only on the content, so that a
/// logout that a provider reports twice is stored once.
fn operation(revocation: &Revocation) -> Option<Op> {
    let doc = document::canonical(&serde_json::to_value(revocation).ok()?);
    let digest = digest::digest(&digest::SHA256, &doc);
    let name = Name::new(&format!("v{}", hex::encode(digest.as_ref().first_chunk::<8>()?))).ok()?;
    Some(Op::Put { kind: Kind::Revocation, name, doc })
}

#[cfg(test)]
mod tests {
    use model::revocation::RevokedTokens;

    use super::*;

    #[test]
    fn a_logout_that_is_reported_twice_is_stored_once() {
        let revocation = |subject: &str, ends_at_s| Revocation {
            issuer: "https://idp.example".into(),
            tokens: RevokedTokens::Subject(subject.into()),
            issued_before_s: 100,
            ends_at_s,
        };
        let name = |revocation: Revocation| operation(&revocation).unwrap().target().1.clone();
        assert_eq!(name(revocation("ann", 200)), name(revocation("ann", 200)));
        // A provider reports a logout to each policy. One with short sessions must not replace the
        // revocation for one with long sessions.
        assert_ne!(name(revocation("ann", 200)), name(revocation("ann", 9_000)));
        assert_ne!(name(revocation("ann", 200)), name(revocation("bob", 200)));
    }
}
