//! Removes API keys and admin tokens that expired long ago, and revocations and blocks that have
//! expired, so that they don't pile up.

use std::{sync::Arc, time::Duration};

use base::clock::Timestamp;
use model::{
    Config, Kind, Op,
    cluster::{Cluster, ClusterChange},
    switch::SwitchChange,
};
use raft::{Consensus, Edit};
use tokio::sync::watch;

use crate::cluster::{clocks::Clocks, handle::ClusterHandle};

/// How often the leader looks for such keys and tokens.
const INTERVAL: Duration = Duration::from_secs(3_600);
/// How soon a new leader looks. Otherwise leaders that change within [`INTERVAL`] might never do
/// so.
const FIRST_DELAY: Duration = Duration::from_secs(60);
/// How long expired keys and tokens are retained, in seconds: 30 days. Until then, `gwctl key list`
/// shows why a client is refused.
const RETENTION_S: u64 = 30 * 86_400;
/// The maximum number of objects that one change removes.
const REMOVALS_MAX: usize = 10_000;
/// The author of the removals in the audit log.
const AUTHOR: &str = "expiry";
/// Time limit for committing a change.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Removes old keys and tokens at intervals, if this node is the leader and other members confirm
/// its time.
pub(crate) async fn remove_periodically(
    cluster: Arc<ClusterHandle>,
    clocks: watch::Receiver<Clocks>,
) {
    tokio::time::sleep(FIRST_DELAY).await;
    cluster
        .while_leader(
            || FIRST_DELAY,
            |()| remove_expired(&cluster.consensus, &clocks),
        )
        .await;
}

async fn remove_expired(consensus: &Consensus, clocks: &watch::Receiver<Clocks>) {
    let Clocks {
        is_confirmed,
        is_settled,
        ..
    } = *clocks.borrow();
    if is_confirmed && is_settled {
        let now_s = Timestamp::now().as_secs();
        remove_keys(consensus, now_s).await;
        remove_tokens(consensus, now_s).await;
        Box::pin(remove_blocks(consensus, Timestamp::from_secs(now_s))).await;
        // The caller adds `FIRST_DELAY`. So a skipped round is retried soon, and a completed one is
        // repeated after `INTERVAL`.
        tokio::time::sleep(INTERVAL - FIRST_DELAY).await;
    }
}

async fn remove_keys(consensus: &Consensus, now_s: u64) {
    let ops = removals(&consensus.config().borrow().clone(), now_s);
    if ops.is_empty() {
        return;
    }

    let count = ops.len();
    let edit = Edit {
        author: AUTHOR.to_owned(),
        ops,
        ..Edit::default()
    };
    match consensus.change(edit, TIMEOUT).await {
        Ok(_) => {
            tracing::info!(
                target: "audit",
                author = AUTHOR,
                count,
                "removed expired API keys and revocations"
            )
        }
        Err(error) => tracing::debug!(%error, "expired API keys and revocations are removed later"),
    }
}

async fn remove_tokens(consensus: &Consensus, now_s: u64) {
    let expired = expired_tokens(&consensus.cluster().borrow().clone(), now_s);
    for id in expired {
        let change = ClusterChange::DeleteAdminToken { id: id.clone() };
        let deleting = consensus.cluster_change(change, AUTHOR, None, TIMEOUT);
        if let Err(error) = deleting.await {
            tracing::debug!(%error, "expired admin tokens are removed later");
            return;
        }
        tracing::info!(target: "audit", author = AUTHOR, id, "removed an expired admin token");
    }
}

async fn remove_blocks(consensus: &Consensus, now: Timestamp) {
    let blocks = consensus.cluster().borrow().switches.blocks.clone();
    if blocks.iter().all(|(_, block)| block.is_active(now)) {
        return;
    }

    let change = ClusterChange::Switch {
        change: SwitchChange::DeleteExpiredBlocks,
    };
    match consensus
        .cluster_change(change, AUTHOR, None, TIMEOUT)
        .await
    {
        Ok(_) => tracing::info!(target: "audit", author = AUTHOR, "removed expired blocks"),
        Err(error) => tracing::debug!(%error, "expired blocks are removed later"),
    }
}

/// Returns the operations that delete expired revocations, and keys that expired more than
/// [`RETENTION_S`] before `now_s`.
fn removals(config: &Config, now_s: u64) -> Vec<Op> {
    let now = Timestamp::from_secs(now_s);
    let cutoff = Timestamp::from_secs(now_s.saturating_sub(RETENTION_S));

    let keys = config
        .keys
        .iter()
        .filter(|key| key.is_expired(cutoff))
        .map(|key| Op::Delete {
            kind: Kind::Key,
            name: key.name(),
        });
    let revocations = config
        .revocations
        .iter()
        .filter(|(_, revocation)| revocation.spec.has_expired(now))
        .map(|(name, _)| Op::Delete {
            kind: Kind::Revocation,
            name: name.clone(),
        });
    keys.chain(revocations).take(REMOVALS_MAX).collect()
}

/// The ids of the admin tokens that expired more than [`RETENTION_S`] before `now_s`.
fn expired_tokens(cluster: &Cluster, now_s: u64) -> Vec<String> {
    let cutoff_ms = now_s.saturating_sub(RETENTION_S) * 1_000;
    cluster
        .admin_tokens
        .iter()
        .filter(|(_, token)| token.expires_at_ms.is_some_and(|expiry| expiry < cutoff_ms))
        .map(|(id, _)| id.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use model::{
        Change, Name,
        cluster::{AdminToken, Role},
    };

    use super::*;

    #[test]
    fn only_keys_that_expired_long_ago_are_removed() {
        let mut config = Config::default();
        for (name, expiry) in [
            ("old", ",\"expires_at_s\":1000"),
            ("new", ",\"expires_at_s\":1001"),
            ("endless", ""),
        ] {
            let digest = "0".repeat(64);
            let doc = format!(
                r#"{{"consumer":"c","digest":"{digest}","hint":"h","issued_at_s":1{expiry}}}"#
            );
            let op = Op::Put {
                kind: Kind::Key,
                name: Name::new(name).unwrap(),
                doc: doc.as_bytes().into(),
            };
            let base = config.revision;
            config.apply(&Change {
                base,
                ops: vec![op],
            });
        }

        let doc = r#"{"issuer":"i","tokens":"all","issued_before_s":1,"ends_at_s":2000}"#;
        let op = Op::Put {
            kind: Kind::Revocation,
            name: Name::new("r").unwrap(),
            doc: doc.as_bytes().into(),
        };
        config.apply(&Change {
            base: config.revision,
            ops: vec![op],
        });
        assert_eq!(removals(&config, 2_000).len(), 1);

        config.remove(Kind::Revocation, &Name::new("r").unwrap());
        let removed: Vec<String> = removals(&config, 1_000 + RETENTION_S)
            .iter()
            .map(|op| op.name().to_string())
            .collect();
        assert_eq!(removed, ["old"]);
        assert!(removals(&config, 0).is_empty());
    }

    #[test]
    fn only_admin_tokens_that_expired_long_ago_are_removed() {
        let mut cluster = Cluster::default();
        for (id, expires_at_ms) in [
            ("old", Some(1_000_000)),
            ("new", Some(2_000_000)),
            ("endless", None),
        ] {
            let token = AdminToken {
                digest: "d".into(),
                role: Role::Viewer,
                upstream: None,
                team: None,
                label: "l".into(),
                expires_at_ms,
            };
            cluster.admin_tokens.insert(id.to_owned(), token);
        }
        assert_eq!(expired_tokens(&cluster, 2_000 + RETENTION_S), ["old"]);
        assert!(expired_tokens(&cluster, 0).is_empty());
    }
}
