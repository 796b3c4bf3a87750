//! Tracks the feature level that each member supports (docs/design/consensus.md#feature-levels).
//!
//! Members report their levels to each other at every start and every 10 s. A member that is down
//! counts with its last level, or with [`BASE_LEVEL`] if it has reported none.

use std::{collections::BTreeMap, sync::Arc};

use model::{
    Code, NodeId,
    cluster::Cluster,
    feature::{BASE_LEVEL, FeatureLevel},
};
use parking_lot::Mutex;

use crate::Error;

/// The feature levels of the members. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Levels {
    me: NodeId,
    levels: Arc<Mutex<BTreeMap<NodeId, u32>>>,
}

impl Levels {
    /// Creates a table that contains only this node's own level.
    pub(crate) fn new(me: NodeId, own_level: u32) -> Self {
        Self {
            me,
            levels: Arc::new(Mutex::new(BTreeMap::from([(me, own_level)]))),
        }
    }

    /// The level that this node supports.
    pub(crate) fn own(&self) -> u32 {
        self.get(self.me).unwrap_or_default()
    }

    /// Returns the level that a member supports, or `None` if the member has not reported it since
    /// this process started.
    pub(crate) fn get(&self, node: NodeId) -> Option<u32> {
        self.levels.lock().get(&node).copied()
    }

    /// Stores the level that a member reports.
    pub(crate) fn set(&self, node: NodeId, level: u32) {
        self.levels.lock().insert(node, level);
    }

    /// Keeps only the entries of members and of this node.
    pub(crate) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.levels
            .lock()
            .retain(|node, _| *node == self.me || is_member(*node));
    }

    /// True if a node is known to support the level. The previous release has [`BASE_LEVEL`].
    fn supports(&self, node: NodeId, needed: &FeatureLevel) -> bool {
        self.get(node).unwrap_or(BASE_LEVEL) >= needed.level
    }

    /// Checks that every member can read log entries of this level.
    ///
    /// # Errors
    /// [`Error::Refused`] names the members that must be upgraded or started first.
    pub(crate) fn check(&self, needed: &FeatureLevel, cluster: &Cluster) -> Result<(), Error> {
        // Every member supports a level that is already in use, because older nodes can't join.
        if needed.level <= cluster.feature_level.level {
            return Ok(());
        }

        let mut too_old = Vec::new();
        let mut unreported = Vec::new();
        for id in cluster.nodes.keys() {
            if self.supports(*id, needed) {
                continue;
            }
            match self.get(*id) {
                Some(_) => too_old.push(format!("node {}", cluster.name_of(*id))),
                None => unreported.push(format!("node {}", cluster.name_of(*id))),
            }
        }

        // The Raft group may still need the votes of removed nodes, so they must be able to read
        // its log.
        let leaving: Vec<String> = cluster
            .leaving
            .keys()
            .filter(|id| !self.supports(**id, needed))
            .map(|id| format!("node {id}"))
            .collect();

        let mut remedies = Vec::new();
        if !too_old.is_empty() {
            remedies.push(format!("upgrade {}", too_old.join(", ")));
        }
        if !unreported.is_empty() {
            remedies.push(format!(
                "start or remove {}, whose version is not known",
                unreported.join(", ")
            ));
        }
        if !leaving.is_empty() {
            remedies.push(format!(
                "wait until {} has left the cluster",
                leaving.join(", ")
            ));
        }
        if remedies.is_empty() {
            return Ok(());
        }

        let reason = format!(
            "this change needs version {} on every node: {}",
            needed.version,
            remedies.join("; ")
        );
        Err(Error::Refused {
            code: Code::Unavailable,
            reason,
        })
    }
}

#[cfg(test)]
mod tests {
    use model::cluster::ClusterMember;

    use super::*;

    fn cluster(nodes: &[u64]) -> Cluster {
        let node = |id: &u64| ClusterMember {
            name: format!("n{id}"),
            address: format!("10.0.0.{id}:7000"),
            admin: String::new(),
            public_key: id.to_string(),
            version: String::new(),
            ..Default::default()
        };
        let nodes = nodes.iter().map(|id| (NodeId(*id), node(id))).collect();
        Cluster {
            nodes,
            feature_level: FeatureLevel::base(),
            ..Cluster::default()
        }
    }

    fn later_release() -> FeatureLevel {
        FeatureLevel {
            level: 4,
            version: "7.2.0".into(),
        }
    }

    fn refusal(levels: &Levels, cluster: &Cluster) -> String {
        levels
            .check(&later_release(), cluster)
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default()
    }

    #[test]
    fn a_feature_waits_until_every_member_supports_it() {
        let mut cluster = cluster(&[1, 2, 3]);
        let levels = Levels::new(NodeId(1), 4);
        levels.set(NodeId(2), 3);
        assert_eq!(
            refusal(&levels, &cluster),
            "this change needs version 7.2.0 on every node: upgrade node n2; start or remove node \
             n3, whose version is not known"
        );

        levels.set(NodeId(2), 4);
        levels.set(NodeId(3), 4);
        assert_eq!(refusal(&levels, &cluster), "");
        // A removed node may still be needed to commit entries.
        cluster.leaving.insert(NodeId(4), String::new());
        assert!(refusal(&levels, &cluster).ends_with("wait until node 4 has left the cluster"));
        assert!(
            levels.check(&cluster.feature_level, &cluster).is_ok(),
            "other changes don't wait"
        );
    }

    #[test]
    fn a_feature_that_was_used_never_waits_again() {
        let mut cluster = cluster(&[1, 2]);
        let levels = Levels::new(NodeId(1), 4);
        assert!(refusal(&levels, &cluster).contains("node n2"));
        cluster.feature_level = later_release();
        assert_eq!(refusal(&levels, &cluster), "");
    }

    #[test]
    fn the_base_level_waits_for_no_member_that_is_down() {
        let mut cluster = cluster(&[1, 2, 3]);
        cluster.feature_level.level = BASE_LEVEL - 1;
        cluster.leaving.insert(NodeId(4), String::new());

        let levels = Levels::new(NodeId(1), BASE_LEVEL);
        let needed = FeatureLevel::base();
        assert!(levels.check(&needed, &cluster).is_ok());
    }

    #[test]
    fn a_downgrade_counts_and_only_other_nodes_are_forgotten() {
        let levels = Levels::new(NodeId(1), 4);
        for (node, level) in [(2, 3), (2, 2), (3, 3)] {
            levels.set(NodeId(node), level);
        }
        levels.retain(|node| node == NodeId(2));
        let known = [1, 2, 3].map(|node| levels.get(NodeId(node)));
        assert_eq!(known, [Some(4), Some(2), None]);
    }
}
