//! Raises a cluster that an earlier version has left below [`BASE_LEVEL`].
//!
//! This version proposes no entry at a lower level, so it can't change a cluster that stays there.

use std::time::Duration;

use model::{
    cluster::ClusterChange,
    feature::{BASE_LEVEL, FeatureLevel},
};
use tokio::time::sleep;

use crate::{Consensus, Error};

/// The time limit of each attempt.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The time between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Some members can't run at [`BASE_LEVEL`], so this node can't work with them.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "this version can't be in one cluster with node {}, whose version is too old. Install version \
     {} on every node first, also on this one",
    .0.join(" and node "),
    FeatureLevel::base().version
)]
pub struct MembersTooOld(Vec<String>);

impl Consensus {
    /// Returns once the cluster has at least [`BASE_LEVEL`]. Waits for a quorum as long as needed.
    ///
    /// # Errors
    /// The level can't be raised, because members have reported a lower one.
    pub async fn raise_to_base_level(&self) -> Result<(), MembersTooOld> {
        // A node that has joined has no state at first.
        let mut cluster = self.cluster();
        let _ = cluster.wait_for(|state| state.founding.is_some()).await;
        // Without the members' reports, the leader would take them all for new enough.
        self.inner.directory.wait_for_first_probe().await;

        let mut last_refusal = String::new();
        while cluster.borrow().feature_level.level < BASE_LEVEL {
            let change = ClusterChange::RaiseFeatureLevel { level: BASE_LEVEL };
            match self.cluster_change(change, "upgrade", None, TIMEOUT).await {
                Ok(_) => {
                    tracing::info!(level = BASE_LEVEL, "raised the cluster's feature level");
                    break;
                }
                Err(Error::Refused { reason, .. }) => {
                    self.check_members()?;
                    if reason != last_refusal {
                        tracing::warn!(reason, "can't raise the cluster's feature level yet");
                        last_refusal = reason;
                    }
                }
                Err(_) => {}
            }
            sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    fn check_members(&self) -> Result<(), MembersTooOld> {
        let cluster = self.cluster().borrow().clone();
        let too_old: Vec<String> = cluster
            .nodes
            .keys()
            .filter(|id| self.feature_level(**id).is_some_and(|own| own < BASE_LEVEL))
            .map(|id| cluster.name_of(*id))
            .collect();
        if too_old.is_empty() {
            Ok(())
        } else {
            Err(MembersTooOld(too_old))
        }
    }
}
