//! Moves a running member to a cluster that was restored from a backup of its current cluster
//! (docs/design/consensus.md#restores). The restored cluster has the same id, and a higher *epoch*.
//!
//! The node stores the join token and restarts itself. At that start, it sets its data aside, and
//! joins.
//!
//! A member moves only to a cluster with the same id and the next epoch. It refuses if it has a
//! higher revision than the one that was restored, if it has deleted an admin token of that
//! cluster, or if that cluster would not admit it. It takes along its counts of limits and
//! quotas.
//!
//! - Why not move nodes automatically: without a quorum, they can't take turns to restart. And a
//!   restore that only tests a backup has the same id and CA. It must not attract or fence the real
//!   members. The recipe replaces the CA instead, so that admins reach only one cluster.
//! - Why not stop all nodes: that interrupts clients, and nothing notices a restore from a node
//!   that is behind.
//! - Why not restore into a running cluster: every node would have to undo changes, and revisions
//!   would go back.
//! - Why not force a smaller membership: if the lost voters return, two leaders have the same terms
//!   and log indexes.
//!
//! The data that a moving node sets aside stays in `removed-ID` in its data directory.

use std::{collections::BTreeSet, path::Path};

use cluster_proto::peer::JoinReply;
use model::{Code, cluster::Secret};
use serde::{Deserialize, Serialize};

use super::{Runner, member::listed_address, rejoin};
use crate::{
    cluster::{handle::ClusterHandle, join},
    identity::{self, Error},
    traffic::LostMember,
};

/// The file with the [`Move`], until the node has joined.
pub(super) const MOVE_FILE: &str = "move.json";

/// The arguments with which the node joins after its restart.
#[derive(Serialize, Deserialize)]
struct Move {
    address: String,
    token: Secret<String>,
    advertise: String,
}

/// True if the node has a restored cluster to join, whatever its setting `bootstrap` says.
pub(super) fn is_moving(data: &Path) -> bool {
    data.join(MOVE_FILE).exists()
}

/// True if the cluster refuses the address or the feature level, or can't connect back.
fn is_node_rejected(error: &Error) -> bool {
    matches!(
        error,
        Error::Refused {
            code: Code::Invalid | Code::Conflict,
            ..
        }
    )
}

/// True if the reply comes from a later epoch of this cluster.
fn is_later_epoch(reply: &JoinReply, cluster_id: &str, epoch: u64) -> bool {
    reply.cluster_id == cluster_id && reply.epoch > epoch
}

/// Returns the admin tokens of the restored cluster that this node has deleted. The audit log
/// distinguishes them from new tokens, which this node lacks too.
fn find_revoked_tokens<'r>(cluster: &ClusterHandle, restored: &'r JoinReply) -> Vec<&'r str> {
    let past = cluster.consensus.past();
    let subjects = past.history.events().flat_map(|event| &event.objects);
    // Only a deletion names a token by its id alone.
    let deleted: BTreeSet<&str> = subjects
        .filter(|subject| subject.kind == "admin_token")
        .map(|subject| subject.name.as_str())
        .collect();

    let ids = restored.admin_token_ids.iter().map(String::as_str);
    ids.filter(|id| deleted.contains(*id)).collect()
}

impl Runner {
    /// Shuts the node down and returns `true` if `address` belongs to a later epoch of its cluster.
    ///
    /// # Errors
    /// Fails without changing anything if the restored cluster lacks changes that this node has.
    pub(super) async fn start_move(
        &self,
        cluster: &ClusterHandle,
        address: &str,
        token: &str,
        advertise: Option<String>,
    ) -> Result<bool, Error> {
        let current = &cluster.identity;
        let data = &self.node.data;
        let listed = listed_address(&cluster.consensus.cluster().borrow(), current);
        let Some(advertise) = advertise.or(listed) else {
            return Ok(false);
        };

        let info = self.node.info(advertise.clone());
        let restored = match join::dry_run(address, token, &info, current).await {
            Ok(reply) => reply,
            Err(error) if !cluster.consensus.status().quorum => return Err(error),
            Err(error) if is_node_rejected(&error) => return Err(error),
            // For example a repeated join, whose token has expired.
            Err(_) => return Ok(false),
        };
        if !is_later_epoch(&restored, &current.cluster_id, current.epoch) {
            return Ok(false);
        }

        let revision = cluster.consensus.config().borrow().revision;
        let has_skipped_epoch = restored.epoch - current.epoch > 1;
        if has_skipped_epoch || revision.0 > restored.restored_revision {
            let reason = format!(
                "the restored cluster may lack changes of this node: epoch {} was restored from \
                 revision {}, and this node has revision {revision} of epoch {}. Save them with \
                 `gwctl history` and `gwctl export` on this node. Then stop the node, move {} \
                 away, start it and join again",
                restored.epoch,
                restored.restored_revision,
                current.epoch,
                data.path().display()
            );
            return Err(Error::refused(Code::Conflict, reason));
        }

        let revoked = find_revoked_tokens(cluster, &restored);
        if !revoked.is_empty() {
            let reason = format!(
                "the restored cluster accepts admin tokens that this node has deleted: {}. Run \
                 `gwctl token delete ID` there for each, and join again",
                revoked.join(", ")
            );
            return Err(Error::refused(Code::Conflict, reason));
        }

        // An unmarked copy of a lost member would hide the gap that the restore has recorded.
        let old_cluster = cluster.consensus.cluster().borrow().clone();
        for (id, member) in &old_cluster.nodes {
            if *id != current.node_id && !old_cluster.is_stopped(*id) {
                LostMember::new(*id, member)
                    .record(&self.node.traffic)
                    .await;
            }
        }

        let pending = Move {
            address: address.to_owned(),
            token: Secret(token.to_owned()),
            advertise,
        };
        identity::write_file(data, MOVE_FILE, &pending)?;
        identity::write_file(data, rejoin::MARKER_FILE, &current.node_id)?;
        self.fail("this node restarts, and joins the restored cluster".to_owned());
        Ok(true)
    }

    /// Joins the restored cluster. If the token has expired, an admin can join with another one.
    pub(super) async fn finish_move(&self) -> Result<(), Error> {
        let data = &self.node.data;
        let Some(pending) = identity::read_file::<Move>(data, MOVE_FILE)? else {
            return Ok(());
        };

        let Secret(token) = pending.token;
        self.join_with_token(&[pending.address], Some(pending.advertise), || {
            Ok(token.clone())
        })
        .await;
        identity::remove_file(&data.path().join(MOVE_FILE))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_moves_only_to_a_later_epoch_of_its_own_cluster() {
        for (cluster_id, epoch, expected) in [
            ("own", 3, true),
            ("own", 2, false),
            ("own", 1, false),
            ("other", 3, false),
        ] {
            let reply = JoinReply {
                cluster_id: cluster_id.into(),
                epoch,
                ..JoinReply::default()
            };
            assert_eq!(is_later_epoch(&reply, "own", 2), expected);
        }
    }

    #[test]
    fn a_refused_token_is_no_rejection_of_the_node() {
        let codes = [Code::Invalid, Code::Conflict, Code::Unauthenticated];
        let is_rejected = codes.map(|code| is_node_rejected(&Error::refused(code, "")));
        assert_eq!(is_rejected, [true, true, false]);
    }
}
