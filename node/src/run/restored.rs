//! Moves a running member to the cluster that was restored from its own (docs/adr/0143).
//!
//! The node stores the join token and restarts itself. At that start, it sets its data aside, and
//! joins.

use std::path::Path;

use model::{Code, cluster::Secret};
use serde::{Deserialize, Serialize};

use super::{Runner, rejoin};
use crate::{
    cluster::{join, member::Member},
    identity::{self, Error},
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

impl Runner {
    /// Shuts the node down and returns `true` if `address` belongs to a later epoch of its cluster.
    ///
    /// # Errors
    /// Fails without changing anything if the restored cluster lacks changes that this node has.
    pub(super) async fn start_move(
        &self,
        member: &Member,
        address: &str,
        token: &str,
        advertise: Option<String>,
    ) -> Result<bool, Error> {
        let own = &member.identity;
        let data = &self.node.data;
        let listed = member
            .consensus
            .cluster()
            .borrow()
            .nodes
            .get(&own.node_id)
            .map(|node| node.address.clone());
        let Some(advertise) = advertise.or(listed) else {
            return Ok(false);
        };

        let other =
            match join::dry_run(address, token, &self.node.info(advertise.clone()), own).await {
                Ok(other) if other.cluster_id == own.cluster_id && other.epoch > own.epoch => other,
                Err(error) if !member.consensus.status().quorum => return Err(error),
                // The cluster refuses the address or the feature level, or can't connect back.
                Err(
                    error @ Error::Refused {
                        code: Code::Invalid | Code::Conflict,
                        ..
                    },
                ) => return Err(error),
                // For example a repeated join, whose token has expired.
                _ => return Ok(false),
            };
        let revision = member.consensus.config().borrow().revision;
        if other.epoch - own.epoch > 1 || revision.0 > other.restored_revision {
            let reason = format!(
                "the restored cluster may lack changes of this node: epoch {} was restored from \
                 revision {}, and this node has revision {revision} of epoch {}. Save them with \
                 `gwctl history` and `gwctl export` on this node. Then stop the node, move {} \
                 away, start it and join again",
                other.epoch,
                other.restored_revision,
                own.epoch,
                data.path().display()
            );
            return Err(Error::refused(Code::Conflict, reason));
        }

        let pending = Move {
            address: address.to_owned(),
            token: Secret(token.to_owned()),
            advertise,
        };
        identity::write_file(data, MOVE_FILE, &pending)?;
        identity::write_file(data, rejoin::MARKER_FILE, &own.node_id)?;
        self.failed.send_replace(Some(
            "this node restarts, and joins the restored cluster".to_owned(),
        ));
        Ok(true)
    }

    /// Joins the restored cluster. If the token has expired, an admin can join with another one.
    pub(super) async fn finish_move(&self) -> Result<(), Error> {
        let data = &self.node.data;
        let Some(Move {
            address,
            token,
            advertise,
        }) = identity::read_file(data, MOVE_FILE)?
        else {
            return Ok(());
        };
        self.join_with_token(&[address], Some(advertise), || Ok(token.0.clone()))
            .await;
        identity::remove_file(&data.path().join(MOVE_FILE))
    }
}
