//! Saves the last counts of a member before its removal, after which the cluster accepts none.
//!
//! The member first stops admitting requests under quotas. It reports its counts until its open
//! requests have ended, and only then is it removed. It admits requests again if the removal fails,
//! or if it hears nothing within [`LEASE`].

use std::{num::NonZeroUsize, sync::Arc, time::Duration};

use model::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{LAST_TIMEOUT, hand_over};
use crate::{
    cluster::{
        clocks::Clocks,
        handle::ClusterHandle,
        queries::{BoxError, PeerQuery, Responders},
    },
    node::Node,
};

/// How long a member refuses requests under quotas after the last sign that it is leaving.
pub(crate) const LEASE: Duration = Duration::from_secs(30);
/// How long a removal waits for open requests. It must not take long, since the node may be stolen.
const OPEN_REQUESTS_TIMEOUT: Duration = Duration::from_secs(4);
/// The time between two reports while requests are open.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A voter that has sent no gossip for this long counts as down.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Asks a member to stop admitting requests under quotas, and to hand over its counts.
#[derive(Serialize, Deserialize)]
struct HandOverCounts;

impl PeerQuery for HandOverCounts {
    const NAME: &'static str = "hand_over_counts";
    /// The number of keys with open requests, if there are any.
    type Answer = Option<NonZeroUsize>;
}

/// Tells a member that its removal has failed.
#[derive(Serialize, Deserialize)]
struct CancelRemoval;

impl PeerQuery for CancelRemoval {
    const NAME: &'static str = "cancel_removal";
    type Answer = ();
}

/// Adds the responders for the queries of this module.
pub(crate) fn add_responders(responders: &mut Responders, node: &Arc<Node>) {
    responders.add(node, hand_over_counts);
    responders.add(node, cancel_removal);
}

async fn hand_over_counts(
    node: Arc<Node>,
    _: HandOverCounts,
) -> Result<Option<NonZeroUsize>, BoxError> {
    let cluster = node.cluster.require()?;
    node.freshness.begin_leaving(LEASE);

    // This comes before the report, so that a request that ends in between is not missed by both.
    let counting = cluster.limits.clone().scan(|view| {
        let unstored = view.unstored();
        unstored.iter().filter(|key| key.held > 0).count()
    });
    let open_keys = counting.await?;
    hand_over(&cluster, &Clocks::default()).await?;
    Ok(NonZeroUsize::new(open_keys))
}

async fn cancel_removal(node: Arc<Node>, _: CancelRemoval) -> Result<(), BoxError> {
    node.freshness.cancel_leaving();
    Ok(())
}

/// True if this node is a running member, and another one could keep its counts.
fn can_hand_over(cluster: &ClusterHandle, node: NodeId) -> bool {
    let cluster_state = cluster.consensus.cluster().borrow().clone();
    cluster_state.nodes.len() > 1
        && cluster_state.nodes.contains_key(&node)
        && !cluster_state.is_stopped(node)
}

/// True if `node` votes, and at least half of the other voters are down.
fn loses_quorum(voters: &[NodeId], node: NodeId, is_down: impl Fn(NodeId) -> bool) -> bool {
    let others = voters.iter().filter(|voter| **voter != node);
    let down = others.clone().filter(|voter| is_down(**voter)).count();
    voters.contains(&node) && down > 0 && 2 * down >= others.count()
}

/// Lets a running member hand over its counts. Returns false if some may be missing.
pub(crate) async fn collect_counts(cluster: &ClusterHandle, node: NodeId) -> bool {
    if !can_hand_over(cluster, node) {
        return true;
    }

    // The leader will refuse this removal, and the cluster needs the member more than ever.
    let silence = cluster.silences();
    let voters = cluster.consensus.status().voters;
    if loses_quorum(&voters, node, |voter| silence(voter) > SILENCE_MAX) {
        return false;
    }

    let deadline = Instant::now() + OPEN_REQUESTS_TIMEOUT;
    // A worker may admit one more request during the first round, so that round is never the last.
    let mut is_first = true;
    loop {
        match cluster.ask_one(node, &HandOverCounts, LAST_TIMEOUT).await {
            Err(_) => return false,
            Ok(None) if !is_first => return true,
            Ok(Some(_)) if Instant::now() >= deadline => return false,
            Ok(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
        is_first = false;
    }
}

/// Lets a member admit requests under quotas again.
pub(crate) async fn cancel(cluster: &ClusterHandle, node: NodeId) {
    if can_hand_over(cluster, node) {
        // If the member does not answer, its lease ends.
        let _ = cluster.ask_one(node, &CancelRemoval, LAST_TIMEOUT).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_removal_of_a_needed_voter_loses_the_quorum() {
        for (voters, node, down, expected) in [
            (3, 1, &[2][..], true),
            (3, 2, &[2], false),
            (3, 4, &[2], false),
            (5, 1, &[2], false),
            (5, 1, &[2, 3], true),
            (1, 1, &[], false),
        ] {
            let voters: Vec<NodeId> = (1..=voters).map(NodeId).collect();
            let actual = loses_quorum(&voters, NodeId(node), |voter| down.contains(&voter.0));
            assert_eq!(actual, expected, "{voters:?} {node} {down:?}");
        }
    }
}
