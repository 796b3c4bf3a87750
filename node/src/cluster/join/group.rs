//! The functions of the Raft group that joining and renewing certificates need. Tests replace them.

use std::time::Duration;

use cluster_proto::common::KnownMember;
use futures::future::BoxFuture;
use model::{
    NodeId,
    cluster::{ClusterChange, ClusterOutcome},
};
use raft::Consensus;

/// How long a proposal may take to be committed and applied.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(8);

/// The Raft group, as a member sees it.
pub(crate) trait Group: Clone + Send + Sync + 'static {
    /// The leader, if there is one.
    fn leader(&self) -> Option<NodeId>;

    /// The members with a vote.
    fn voters(&self) -> Vec<NodeId>;

    /// A mutually authenticated channel to another member.
    fn channel(&self, node: NodeId) -> Result<raft::Channel, raft::Error>;

    /// The members and their public keys.
    fn members(&self) -> Vec<KnownMember>;

    /// Proposes a change and waits until it is applied here.
    fn propose<'a>(
        &'a self,
        change: ClusterChange,
        author: &'a str,
    ) -> BoxFuture<'a, Result<ClusterOutcome, raft::Error>>;
}

impl Group for Consensus {
    fn leader(&self) -> Option<NodeId> {
        self.status().leader
    }

    fn voters(&self) -> Vec<NodeId> {
        self.status().voters
    }

    fn channel(&self, node: NodeId) -> Result<raft::Channel, raft::Error> {
        Consensus::channel(self, node)
    }

    fn members(&self) -> Vec<KnownMember> {
        self.known_members()
    }

    fn propose<'a>(
        &'a self,
        change: ClusterChange,
        author: &'a str,
    ) -> BoxFuture<'a, Result<ClusterOutcome, raft::Error>> {
        Box::pin(async move {
            self.cluster_change(change, author, None, PROPOSE_TIMEOUT)
                .await
        })
    }
}
