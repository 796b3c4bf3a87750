//! The leader's part of leases: it takes renewals, and expires the leases of registered targets
//! (docs/design/upstreams.md#leases).
//!
//! The leader gives each lease a full `ttl` after its election, and after it regains its quorum. It
//! can't forward an expiry to its successor, and renewals wait while an expiry is committed. So a
//! renewal that has succeeded is not undone. A held lease ends one `ttl` after other hosts renew
//! again, so that the first host that is back does not get all requests.

mod timers;

use std::{net::SocketAddr, time::Duration};

use model::{Kind, Name, cluster::ClusterChange, event::Action, lease::Lease};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

use self::timers::{Expiry, Timers};
use super::{handle::ClusterHandle, queries::PeerQuery};

/// How often a node checks the leases, while there are any.
const INTERVAL: Duration = Duration::from_millis(250);
/// The author in the audit log.
const AUTHOR: &str = "expiry";
/// Time limit for confirming the quorum.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for committing a change.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Tells the leader that a host is alive. The answer is false if the lease is missing, has another
/// `ttl`, or is held (kept past its expiry during an outage). The asking node must then propose a
/// new registration.
#[derive(Serialize, Deserialize)]
pub(crate) struct RenewLease {
    pub(crate) upstream: Name,
    pub(crate) address: SocketAddr,
    pub(crate) ttl: Duration,
}

impl PeerQuery for RenewLease {
    const NAME: &'static str = "renew_lease";
    type Answer = bool;
}

/// The renewals that this node has got as the leader. The lock is held until an expiry is applied,
/// so that no renewal succeeds for a lease that is about to end.
#[derive(Default)]
pub(crate) struct Renewals(Mutex<Timers>);

impl Renewals {
    /// Answers a [`RenewLease`].
    pub(crate) async fn renew(&self, cluster: &ClusterHandle, renewal: &RenewLease) -> bool {
        let RenewLease {
            upstream,
            address,
            ttl,
        } = renewal;
        let mut timers = self.0.lock().await;
        timers.renew(upstream, *address, Instant::now());
        drop(timers);

        let expected = Lease {
            ttl: *ttl,
            is_held: false,
        };
        let cluster_state = cluster.consensus.cluster().borrow().clone();
        cluster_state.leases.find(upstream, *address) == Some(expected)
    }

    /// Expires leases while this node is the leader. Without leases, it needs no timer.
    ///
    /// `while_leader` does not fit: it always runs a timer, and owns the state of its rounds. This
    /// state is shared with [`Self::renew`].
    pub(crate) async fn expire(&self, cluster: &ClusterHandle) {
        let mut cluster_state = cluster.consensus.cluster();
        loop {
            let has_leases = cluster_state
                .wait_for(|cluster_state| cluster_state.leases.upstreams().next().is_some());
            if has_leases.await.is_err() {
                return;
            }

            let mut timers = self.0.lock().await;
            if let Err(error) = Box::pin(expire_due(cluster, &mut timers)).await {
                tracing::debug!(%error, "leases can't expire now");
                // Without a quorum, the hosts could not renew either, so their timers start again.
                *timers = Timers::default();
            }
            drop(timers);
            sleep(INTERVAL).await;
        }
    }
}

/// Commits the expiry of the leases that are due. Does nothing unless this node is the leader.
async fn expire_due(cluster: &ClusterHandle, timers: &mut Timers) -> Result<(), raft::Error> {
    let config = cluster.consensus.config().borrow().clone();
    let hold = |upstream: &Name, address: SocketAddr| {
        let upstream = config.upstreams.get(upstream)?;
        let target = upstream.spec.admitting_target(address)?;
        Some(target.hold_or_default())
    };
    let due = timers.find_due(cluster.leading_term(), &config.leases, hold, Instant::now());

    for ((upstream, expiry), addresses) in due {
        // An upstream that this version can't read looks as if it was deleted.
        if config
            .unreadable
            .contains_key(&(Kind::Upstream, upstream.clone()))
        {
            continue;
        }
        // An entry that is appended without a quorum could be committed when the hosts are back.
        cluster.consensus.read_barrier(QUORUM_TIMEOUT).await?;

        let request = format!("DELETE /v1/upstreams/{upstream}/targets");
        let message = expiry.describe();
        let action = Action::of_cluster(&request, message.to_owned());
        let count = addresses.len();
        let is_held = expiry == Expiry::Held;
        let change = ClusterChange::ExpireLeases {
            upstream: upstream.clone(),
            addresses,
            is_held,
        };
        cluster
            .consensus
            .act(change, AUTHOR, Some(action), None, COMMIT_TIMEOUT)
            .await?;
        tracing::info!(
            target: "audit",
            author = AUTHOR,
            %upstream,
            count,
            reason = message,
            "leases have expired"
        );
    }
    Ok(())
}
