//! How long ago each member last answered the leader. Only the leader knows this, so other nodes
//! ask it.

use std::{collections::BTreeMap, time::Duration};

use base::clock::millis;
use cluster_proto::raft::{Follower, FollowersReply, FollowersRequest};
use model::NodeId;
use openraft::{Instant as _, async_runtime::WatchReceiver};
use tokio::time::timeout;

use super::Consensus;

/// For each other member, how long ago it last answered the leader. `None` if it never did.
pub type Followers = BTreeMap<NodeId, Option<Duration>>;

impl Consensus {
    /// Returns how long ago each other member last answered the leader. Asks the leader if that is
    /// another node.
    pub async fn followers(&self, limit: Duration) -> Option<Followers> {
        let leader = self.status().leader?;
        if leader == self.identity().node_id {
            return self.own_followers();
        }
        let mut client = self.client(leader).ok()?;
        let request = FollowersRequest { header: Some(self.header(leader)) };
        let reply = timeout(limit + self.distance_allowance(), client.followers(request))
            .await
            .ok()?
            .ok()?
            .into_inner();
        let follower =
            |follower: Follower| (NodeId(follower.node_id), follower.silent_ms.map(Duration::from_millis));
        Some(reply.followers.into_iter().map(follower).collect())
    }

    /// Returns how long ago each other member last answered this node, or `None` if it is not the
    /// leader.
    pub(super) fn own_followers(&self) -> Option<Followers> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let answered = metrics.heartbeat.as_ref()?.iter();
        let others = answered.filter(|(id, _)| **id != metrics.id);
        Some(others.map(|(id, at)| (NodeId(*id), at.as_ref().map(|at| at.elapsed()))).collect())
    }

    pub(crate) fn followers_reply(&self) -> Option<FollowersReply> {
        let follower =
            |(NodeId(node_id), silent): (_, Option<_>)| Follower { node_id, silent_ms: silent.map(millis) };
        Some(FollowersReply { followers: self.own_followers()?.into_iter().map(follower).collect() })
    }
}
