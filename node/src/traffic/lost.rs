//! Marks the statistics of a member that has left without handing them over.
//!
//! Only a copy with more requests replaces another one, so a mark would not spread. Each member
//! therefore marks its own copies.

use std::sync::Arc;

use base::clock::Timestamp;
use model::{NodeId, cluster::ClusterMember};
use serde::{Deserialize, Serialize};

use super::{Traffic, former::record_gap};
use crate::cluster::queries::PeerQuery;

/// A former member whose last requests are in no copy. As a query, it asks a node to record that.
#[derive(Serialize, Deserialize)]
pub(crate) struct LostMember {
    id: NodeId,
    name: String,
    joined_at_ms: u64,
}

impl PeerQuery for LostMember {
    const NAME: &'static str = "lost_member";
    type Answer = ();
}

impl LostMember {
    pub(crate) fn new(id: NodeId, member: &ClusterMember) -> Self {
        Self {
            id,
            name: member.name.clone(),
            joined_at_ms: member.joined_at_ms,
        }
    }

    /// Records a gap in this node's copies, from when they were last complete until now.
    pub(crate) async fn record(self, traffic: &Arc<Traffic>) {
        let id = self.id;
        let member = ClusterMember {
            name: self.name,
            joined_at_ms: self.joined_at_ms,
            ..ClusterMember::default()
        };
        let recording = traffic.run_blocking(move |traffic| {
            let times_s = traffic.copies.complete_until_s(id)..Timestamp::now().as_secs();
            record_gap(&traffic.copies, id, &member, times_s)
        });
        if let Ok(Err(error)) = recording.await {
            tracing::warn!(node = %id, %error, "can't record that traffic statistics are missing");
        }
    }
}

/// Answers [`LostMember`].
pub(super) async fn respond(traffic: Arc<Traffic>, lost: LostMember) -> Result<(), String> {
    lost.record(&traffic).await;
    Ok(())
}
