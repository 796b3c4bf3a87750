//! Keeps the served config fresh: asks a majority at intervals whether that config is
//! the newest.
//!
//! After its removal and `shutdown_delay`, a node acts as with `on_partition: deny`, so it also
//! revalidates cached responses.

use std::{sync::Arc, time::Duration};

use gateway_proxy::{ConfigFreshness, Moment};
use model::Revision;
use raft::Consensus;
use tokio::sync::watch;

use super::quotas::removal::LEASE;
use crate::background::sleep_to_tick;

/// The time between two confirmations: a fraction of the lowest maximum age that a policy can set.
const INTERVAL: Duration = Duration::from_secs(1);
/// The backoff after a failed confirmation.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long a majority may take to answer, and the data plane to install the newest config.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Without a confirmation for this long, the log reports that the node is isolated.
const ISOLATED_AFTER: Duration = Duration::from_secs(10);

/// Confirms the freshness of the config at intervals.
pub(crate) async fn renew_periodically(
    consensus: Consensus,
    mut installed: watch::Receiver<Revision>,
    freshness: Arc<ConfigFreshness>,
) {
    let mut was_isolated = false;
    let mut is_confirmed = false;
    loop {
        // A confirmation only proves that the config was the newest when the request was sent.
        let sent_at = Moment::now();
        is_confirmed = confirm(&consensus, &mut installed, is_confirmed).await;
        if is_confirmed {
            freshness.confirm(sent_at);
        }

        let is_isolated = freshness.age().is_some_and(|age| age > ISOLATED_AFTER);
        if is_isolated && !was_isolated {
            tracing::warn!(
                "no majority has answered for {} s: the served config may be old, and policies \
                 with on_partition: deny reject requests",
                ISOLATED_AFTER.as_secs()
            );
        } else if was_isolated && !is_isolated {
            tracing::info!("a majority answers again");
        }
        was_isolated = is_isolated;

        let interval = if is_confirmed {
            INTERVAL
        } else {
            RETRY_INTERVAL
        };
        tokio::time::sleep(interval).await;
    }
}

/// Notifies the policies once this node was removed from its cluster. They keep working for
/// `shutdown_delay` after the last confirmation, so that a load balancer can notice the removal.
/// Only quotas stop at once, because nobody would get their counts.
pub(crate) async fn follow_removal(
    consensus: Consensus,
    freshness: Arc<ConfigFreshness>,
    shutdown_delay: Duration,
) {
    let mut cluster = consensus.cluster();
    loop {
        if consensus.was_removed_itself() {
            freshness.begin_leaving(LEASE);
        }
        let is_removed = consensus.was_removed_itself() && !freshness.holds_for(shutdown_delay);
        if is_removed && !freshness.is_removed() {
            tracing::warn!(
                "this node was removed from its cluster, and now refuses requests that need \
                 credentials or shared limits. Stop it"
            );
        }
        freshness.set_removed(is_removed);

        // A node that has missed its removal learns of it from the other members instead.
        tokio::select! {
            Ok(()) = cluster.changed() => {}
            () = sleep_to_tick(INTERVAL) => {}
        }
    }
}

/// Returns true after the data plane has installed everything that was committed before this call.
/// With `can_wait`, the check shares the leader's next heartbeats, which is cheaper but slower. The
/// caller sets it while confirmations succeed.
async fn confirm(
    consensus: &Consensus,
    installed: &mut watch::Receiver<Revision>,
    can_wait: bool,
) -> bool {
    let timeout = TIMEOUT + consensus.distance_allowance();
    let confirming = async {
        let barrier = if can_wait {
            consensus.background_read_barrier(timeout).await
        } else {
            consensus.read_barrier(timeout).await
        };
        if barrier.is_err() {
            return false;
        }

        let newest = consensus.config().borrow().revision;
        installed
            .wait_for(|installed| *installed >= newest)
            .await
            .is_ok()
    };
    tokio::time::timeout(timeout, confirming)
        .await
        .unwrap_or(false)
}
