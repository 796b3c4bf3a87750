//! On the leader, passes the audit log to the data plane, which exports it to sinks, and replicates
//! how far each sink has got (docs/design/statistics.md#audit-positions).
//!
//! The leader commits positions at most every 5 s, only after a delivery, and before it stops.
//!
//! The replicated history is the queue of audit records, and has the position of each sink. So a
//! new leader loses no record during a sink's outage. A position advances when the receiver has
//! answered. After a crash of the leader, a sink gets about 5 s of records twice. A spool is on one
//! node only, so it gets just the records that the history may drop soon.
//!
//! Why not gossip: it loses the positions when all nodes restart, and lets any member claim them.

use std::{sync::Arc, time::Duration};

use gateway_proxy::{AuditLog, AuditPositions};
use model::cluster::ClusterChange;
use raft::{Consensus, History, Role};
use tokio::sync::watch;

use crate::{background::sleep_to_tick, cluster::handle::ClusterHandle};

/// How often the node looks for new records.
const INTERVAL: Duration = Duration::from_millis(500);
/// The minimum time between two log entries with positions. After a crash, the next leader repeats
/// the records of this time.
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);
/// Time limit for committing the positions. A node that stops waits this long.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps `audit_log` up to date. `delivered` has the positions of the data plane.
pub(crate) async fn publish(
    cluster: Arc<ClusterHandle>,
    audit_log: watch::Sender<AuditLog>,
    delivered: watch::Sender<AuditPositions>,
) {
    loop {
        sleep_to_tick(INTERVAL).await;
        let history = history_if_leader(&cluster.consensus).unwrap_or_default();
        let positions = history.delivered();
        // Forgetting a sink is no progress, so it wakes no receiver.
        delivered.send_if_modified(|local_positions| {
            local_positions.retain(|name, _| positions.contains_key(name));
            false
        });

        // The position of the slowest sink. Without sinks, no record is waiting.
        let oldest = positions.values().min().copied().unwrap_or(u64::MAX);
        // The history yields the newest event first.
        let waiting = || {
            history
                .events()
                .take_while(move |event| event.number > oldest)
        };
        let is_current = {
            let published = audit_log.borrow();
            published.delivered == *positions && published.records.last() == waiting().next()
        };
        if !is_current {
            let mut records: Vec<_> = waiting().cloned().collect();
            records.reverse();
            audit_log.send_replace(AuditLog {
                records: records.into(),
                delivered: positions.clone(),
            });
        }
    }
}

/// Commits the positions whenever the data plane has delivered records.
pub(crate) async fn commit_progress(
    consensus: Consensus,
    mut delivered: watch::Receiver<AuditPositions>,
) {
    while delivered.changed().await.is_ok() {
        let positions = delivered.borrow_and_update().clone();
        if let Err(error) = commit(&consensus, positions).await {
            tracing::debug!(%error, "the positions of sinks in the audit log are saved later");
            delivered.mark_changed();
        }
        tokio::time::sleep(COMMIT_INTERVAL).await;
    }
}

/// Commits these positions if this node is the leader, and if any position is new.
///
/// # Errors
/// Fails if no majority answers in time.
pub(crate) async fn commit(
    consensus: &Consensus,
    sinks: AuditPositions,
) -> Result<(), raft::Error> {
    let Some(history) = history_if_leader(consensus) else {
        return Ok(());
    };
    let has_progress = history
        .delivered()
        .iter()
        .any(|(name, committed)| sinks.get(name).is_some_and(|position| position > committed));
    if !has_progress {
        return Ok(());
    }

    let change = ClusterChange::AuditDelivered { sinks };
    let committing = consensus.cluster_change(change, "sinks", None, TIMEOUT);
    // The timeout of a change restarts during any transfer, which may take minutes.
    tokio::time::timeout(TIMEOUT, committing)
        .await
        .unwrap_or(Err(raft::Error::TimedOut(TIMEOUT)))?;
    Ok(())
}

/// Returns the history on the leader. A leader without a quorum counts too: it must still export
/// the records that are committed.
fn history_if_leader(consensus: &Consensus) -> Option<History> {
    (consensus.status().role == Role::Leader).then(|| consensus.past().history)
}
