//! Waits until a change has taken effect on members.
//!
//! `AwaitGoal` is the only wait for other nodes. A change with `wait` costs one call to each
//! member, which returns when the member has reached the goal.
//!
//! Why not wait for a log index: an applied entry is not in effect yet, and a purge must not wait
//! for a config that a node can't install.
//!
//! Why not wait by gossip, which carries the installed revision: its delay would slow down a script
//! that makes many changes.

use std::{num::NonZeroU64, sync::Arc, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use gateway_proxy::Gateway;
use model::{NodeId, Revision};
use raft::Past;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::Node;
use crate::cluster::{
    gossip::Health,
    handle::{ClusterHandle, others},
    queries::{BoxError, PeerQuery},
};

/// The maximum time for which a node waits for a goal. The asking node usually gives up earlier.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The backoff before an unreachable member is asked again.
const RETRY_BACKOFF: Duration = Duration::from_millis(250);
/// Time limit for [`until_served`].
const SERVED_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a node that waits for switches looks at its data plane. They can arrive with an
/// installation, during one, or after a failed one, and no channel reports all of that.
const SWITCHES_INTERVAL: Duration = Duration::from_millis(5);
/// A number of members that is never reached, so that [`for_members`] waits for all of them.
pub(crate) const ALL_MEMBERS: usize = usize::MAX;

/// The state that a node must reach for a change to take effect there.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Goal {
    /// Its data plane has installed this revision.
    Installed(Revision),
    /// Its data plane refuses the callers that this revision has revoked. It may still be
    /// compiling an earlier change.
    Revoked(Revision),
    /// Its policy types have applied the purges up to this number.
    Purged(u64),
    /// Its limiter has applied this number of resets to a key.
    Reset { key: u64, resets: u32 },
    /// Its data plane serves all that was committed. This covers changes without a new revision:
    /// the steps of canaries, and the rollout of a change from its first node to all nodes.
    Served,
    /// Its data plane uses all switches that were committed, whichever revision it serves.
    Switched,
}

/// Asks a node to answer once it has reached a goal.
#[derive(Serialize, Deserialize)]
pub(super) struct AwaitGoal(Goal);

impl PeerQuery for AwaitGoal {
    const NAME: &'static str = "await_goal";
    type Answer = ();
}

pub(super) async fn respond(node: Arc<Node>, AwaitGoal(goal): AwaitGoal) -> Result<(), String> {
    let reached = timeout(WAIT_MAX, Box::pin(reach(&node, goal))).await;
    reached
        .map_err(|error| error.to_string())?
        .map_err(|error| error.to_string())
}

/// Returns once this node has reached the goal. Fails if the node is stopping.
async fn reach(node: &Node, goal: Goal) -> Result<(), BoxError> {
    match goal {
        Goal::Installed(revision) => {
            node.installed
                .clone()
                .wait_for(|installed| *installed >= revision)
                .await?;
        }
        Goal::Revoked(revision) => {
            let revoked = node.with_gateway(Gateway::revoked)?;
            until_revoked(node.installed.clone(), revoked, revision).await?;
        }
        Goal::Purged(number) => {
            node.purged
                .clone()
                .wait_for(|purged| *purged >= number)
                .await?;
        }
        Goal::Reset { key, resets } => {
            let cluster = node.cluster.require()?;
            let key = NonZeroU64::new(key).ok_or("0 is not a key")?;
            cluster.limits.until_reset(key, resets).await;
        }
        Goal::Served => {
            let cluster = node.cluster.require()?;
            let mut installed = node.with_gateway(Gateway::installed)?;
            cluster.consensus.read_barrier(SERVED_TIMEOUT).await?;
            while !is_served(node, cluster.consensus.past())? {
                installed.changed().await?;
            }
        }
        Goal::Switched => {
            let cluster = node.cluster.require()?;
            cluster.consensus.read_barrier(SERVED_TIMEOUT).await?;
            while !is_switched(node, &cluster)? {
                sleep(SWITCHES_INTERVAL).await;
            }
        }
    }
    Ok(())
}

/// Returns once a revision is installed, or its revocations have taken effect before that.
async fn until_revoked(
    mut installed: watch::Receiver<Revision>,
    mut revoked: watch::Receiver<Revision>,
    revision: Revision,
) -> Result<(), watch::error::RecvError> {
    while *installed.borrow() < revision && *revoked.borrow() < revision {
        tokio::select! {
            changed = installed.changed() => changed?,
            changed = revoked.changed() => changed?,
        }
    }
    Ok(())
}

/// True if the data plane serves all of this state that applies to this node.
fn is_served(node: &Node, Past { config, history }: Past) -> Result<bool, String> {
    let compiled = node.with_gateway(Gateway::compiled_config)?;
    // While a change is tried on one node, it is correct that the others hold it back.
    let is_on_one_node = history
        .unconfirmed()
        .is_some_and(|open| open.first_node().is_some());
    let served = compiled.config();
    Ok(served.revision >= config.revision
        && served.canaries == config.canaries
        && (served.held_back.is_none() || is_on_one_node))
}

/// True if the data plane uses the switches that this node has applied.
fn is_switched(node: &Node, cluster: &ClusterHandle) -> Result<bool, String> {
    let applied = cluster.consensus.config().borrow().clone();
    let compiled = node.with_gateway(Gateway::compiled_config)?;
    Ok(compiled.config().switches == applied.switches)
}

/// Waits up to `limit` until `required` of these members have reached the goal. Returns an empty
/// list on success, and otherwise the members that are late.
pub(crate) async fn for_members(
    cluster: &ClusterHandle,
    mut nodes: Vec<NodeId>,
    mut required: usize,
    goal: Goal,
    limit: Duration,
) -> Vec<NodeId> {
    let wait = |id: NodeId| async move {
        // Another member that can't be reached may be restarting.
        while cluster.ask_one(id, &AwaitGoal(goal), limit).await.is_err() {
            if id == cluster.identity.node_id {
                return None;
            }
            sleep(RETRY_BACKOFF).await;
        }
        Some(id)
    };

    let mut waiting = FuturesUnordered::new();
    for id in &nodes {
        waiting.push(timeout(limit, wait(*id)));
    }

    while let Some(result) = waiting.next().await {
        let Ok(Some(done)) = result else { continue };
        nodes.retain(|id| *id != done);
        required = required.saturating_sub(1);
        if required == 0 {
            return Vec::new();
        }
    }
    nodes
}

/// Like [`for_members`], for all members that the cluster has not scaled in. A stopped member
/// counts, because it serves its old config if it starts again in a partition.
pub(crate) async fn for_all(
    node: &Node,
    cluster: &ClusterHandle,
    goal: Goal,
    limit: Duration,
) -> Vec<NodeId> {
    let without_scaled_in = |mut ids: Vec<NodeId>| {
        let scaled_in = cluster.scaled_in(node.settings.cluster_size);
        ids.retain(|id| !scaled_in.contains(id));
        ids
    };
    let me = cluster.identity.node_id;
    let others = cluster
        .consensus
        .cluster()
        .borrow()
        .nodes
        .keys()
        .copied()
        .filter(|id| *id != me)
        .collect();
    let members = [vec![me], without_scaled_in(others)].concat();

    // The cluster may scale in during the wait.
    without_scaled_in(for_members(cluster, members, ALL_MEMBERS, goal, limit).await)
}

/// Like [`for_members`], for this node and all others that have not shut down gracefully. `limit`
/// is extended by an allowance for the latency to distant members.
pub(crate) async fn briefly(cluster: &ClusterHandle, goal: Goal, limit: Duration) -> Vec<NodeId> {
    let me = cluster.identity.node_id;
    let running = [vec![me], others(&cluster.consensus.cluster().borrow(), me)].concat();
    let limit = limit + cluster.consensus.distance_allowance();
    for_members(cluster, running, ALL_MEMBERS, goal, limit).await
}

/// Waits briefly until all members serve the committed state.
pub(crate) async fn until_served(cluster: &ClusterHandle) {
    briefly(cluster, Goal::Served, SERVED_TIMEOUT).await;
}

/// The running members that have not confirmed the newest switches.
pub(crate) struct LateMembers {
    /// The members whose gossip arrives.
    pub(crate) lagging: Vec<NodeId>,
    /// The silent members.
    pub(crate) unreachable: Vec<NodeId>,
}

/// Waits briefly until all running members use the committed switches. Then waits up to `limit`
/// for the members whose gossip arrives, so that a node that is down does not hold up an admin.
pub(crate) async fn until_switched(cluster: &ClusterHandle, limit: Duration) -> LateMembers {
    let deadline = Instant::now() + limit;
    let mut late = briefly(cluster, Goal::Switched, SERVED_TIMEOUT).await;
    let mut unreachable = Vec::new();
    loop {
        for peer in cluster.gossip.peers() {
            if peer.health != Health::Healthy && late.contains(&peer.node_id) {
                late.retain(|id| *id != peer.node_id);
                unreachable.push(peer.node_id);
            }
        }
        if late.is_empty() || Instant::now() >= deadline {
            return LateMembers {
                lagging: late,
                unreachable,
            };
        }

        sleep(RETRY_BACKOFF).await;
        let limit = SERVED_TIMEOUT + cluster.consensus.distance_allowance();
        late = for_members(cluster, late, ALL_MEMBERS, Goal::Switched, limit).await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_revocation_is_reached_with_or_before_its_installation() {
        for is_overtaking in [false, true] {
            let (install, installed) = watch::channel(Revision(1));
            let (revoke, revoked) = watch::channel(Revision(0));
            let mut waiting = Box::pin(until_revoked(installed, revoked, Revision(3)));

            install.send_replace(Revision(2));
            revoke.send_replace(Revision(2));
            assert!(waiting.as_mut().now_or_never().is_none());

            let first = if is_overtaking { &revoke } else { &install };
            first.send_replace(Revision(3));
            assert!(matches!(waiting.now_or_never(), Some(Ok(()))));
        }
    }
}
