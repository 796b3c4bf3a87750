//! The changes of the [`Cluster`], and how they are applied.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use base::clock::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    AdminToken, Cluster, ConfigFreeze, Founding, GossipKey, JoinToken, Login, MemberSecrets,
    NODES_MAX, Node, Secret, TOKENS_MAX,
};
use crate::{
    Code, Name, NodeId, Purge, Revision,
    drain::DRAINS_MAX,
    orders::OrderChange,
    rollout::{CanaryProgress, DefaultGuard},
    usage::QuotaUsage,
};

/// How many evicted members the cluster remembers.
const EVICTED_MAX: usize = 1_024;

/// A change of the [`Cluster`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "changes of the cluster are rare")]
pub enum ClusterChange {
    /// Form the cluster with its first node, admin token and gossip key.
    Form {
        /// The identity and the secrets of the cluster.
        founding: Founding,
        /// The id of the first node.
        node_id: NodeId,
        /// The first node.
        node: Node,
        /// The id of the first admin token.
        admin_token_id: String,
        /// The first admin token.
        admin_token: AdminToken,
        /// The first gossip key.
        gossip_key: GossipKey,
    },
    /// Add a node, which uses up one use of a join token. The log index of this entry becomes the
    /// id of the node. If a member with the same public key sends the request again, it keeps its
    /// id, and the token keeps its uses.
    Admit {
        /// The id of the join token.
        token_id: String,
        /// The SHA-256 of the secret that the node presented: 64 hexadecimal digits.
        token_digest: String,
        /// The new node.
        node: Node,
        /// The feature level that the node understands.
        #[serde(default)]
        feature_level: u32,
    },
    /// Update the entry of a member, such as its addresses or its presence.
    Update {
        /// The id of the member.
        node_id: NodeId,
        /// The new data. The public key is ignored, because it identifies the node.
        node: Node,
    },
    /// Remove a member permanently. Join tokens that the member has used are deleted, because it
    /// could join again with them.
    Remove {
        /// The member's id.
        node_id: NodeId,
    },
    /// Remove a member automatically, because it is silent or stopped. The node may join again.
    Evict {
        /// The member's id.
        node_id: NodeId,
    },
    /// Rotate the secrets that removed nodes know. Proposed once the Raft group has released these
    /// nodes, so that they never receive the new secrets.
    Release {
        /// The removed nodes.
        node_ids: Vec<NodeId>,
        /// The new secrets.
        secrets: MemberSecrets,
    },
    /// Rotate all secrets of the cluster: the CA, the pepper and the member secrets. Join tokens
    /// are deleted, because they pin the old CA.
    ReplaceSecrets {
        /// The new CA's certificate, PEM.
        ca_certificate: String,
        /// The new CA's key, PKCS#8 PEM.
        ca_key: Secret<String>,
        /// The new pepper: 64 hexadecimal digits.
        pepper: Secret<String>,
        /// The new secrets of members.
        secrets: MemberSecrets,
    },
    /// Create or replace a join token.
    PutJoinToken {
        /// The id of the token.
        id: String,
        /// The token.
        token: JoinToken,
    },
    /// Delete a join token.
    DeleteJoinToken {
        /// The id of the token.
        id: String,
    },
    /// Create or replace an admin token.
    PutAdminToken {
        /// The id of the token.
        id: String,
        /// The token.
        token: AdminToken,
    },
    /// Add the admin token of a login. Refused if its `sso` has changed since the login began.
    LogIn {
        /// The id of the token.
        id: String,
        /// The token, and where it comes from.
        login: Login,
    },
    /// Delete an admin token, also one from a login.
    DeleteAdminToken {
        /// The id of the token.
        id: String,
    },
    /// Record the progress of an ACME order.
    Order {
        /// The change.
        change: OrderChange,
    },
    /// Freeze the configuration, or replace the reason if it is already frozen.
    Freeze {
        /// The reason, which is shown to users.
        reason: String,
        /// The label of the admin token that was used.
        by: String,
    },
    /// Allow changes to the configuration again.
    Unfreeze,
    /// Send no new requests to a target.
    Drain {
        /// The upstream of the target.
        upstream: Name,
        /// The target, in the form of [`canonical_address`](crate::drain::canonical_address).
        address: String,
    },
    /// End a drain.
    Undrain {
        /// The upstream of the target.
        upstream: Name,
        /// The address of the drain.
        address: String,
    },
    /// Begin the lease of a target, or replace it. Renewals are not in the log.
    Register {
        /// The upstream of the target.
        upstream: Name,
        /// The address of the target.
        address: SocketAddr,
        /// The lease expires after this time without a renewal.
        ttl: Duration,
    },
    /// End the lease of a target.
    Deregister {
        /// The upstream of the target.
        upstream: Name,
        /// The address of the target.
        address: SocketAddr,
    },
    /// Hold or end leases. Only the leader proposes this, because only it knows the renewals.
    ExpireLeases {
        /// The upstream of the targets.
        upstream: Name,
        /// The addresses of the targets.
        addresses: Vec<SocketAddr>,
        /// True if the targets stay for now.
        is_held: bool,
    },
    /// Confirm the config change of this revision, so that it is not reverted.
    Confirm {
        /// The revision.
        revision: Revision,
    },
    /// End the first phase of the guarded change of this revision.
    ServeOnAllNodes {
        /// The revision.
        revision: Revision,
    },
    /// Set or delete the guard of changes that don't name their own.
    SetDefaultGuard {
        /// The guard.
        guard: Option<DefaultGuard>,
    },
    /// Replace the progress of a canary. Refused unless it has the next version.
    SetCanary {
        /// The route of the canary.
        route: Name,
        /// The new progress.
        progress: Box<CanaryProgress>,
    },
    /// Only an entry in the audit log, for an action that changes nothing, such as a backup.
    Record,
    /// Save how far sinks have got in the audit log. This is not itself recorded there.
    AuditDelivered {
        /// The number of the last delivered record, by sink.
        sinks: BTreeMap<Name, u64>,
    },
    /// Purge cached responses. The purges are stored outside the [`Cluster`], since there are many.
    Purge {
        /// The purges.
        purges: Vec<Purge>,
    },
    /// Set the usage of quotas or rate limits to 0. Usage is stored outside the [`Cluster`].
    ResetUsage {
        /// The keys, each with its new number of resets.
        keys: Vec<QuotaUsage>,
    },
    /// Delete the usage of periods that have ended.
    DeleteUsage {
        /// The digests of the keys.
        keys: Vec<u64>,
    },
}

impl ClusterChange {
    /// True if the change is idempotent, so that its outcome need not be stored.
    pub fn is_repeatable(&self) -> bool {
        matches!(
            self,
            Self::Purge { .. }
                | Self::Order { .. }
                | Self::AuditDelivered { .. }
                | Self::ResetUsage { .. }
                | Self::DeleteUsage { .. }
        )
    }
}

/// The result of applying a [`ClusterChange`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterOutcome {
    /// The change was applied, or had no effect because nothing was left to change.
    Done,
    /// The node is a member with this id.
    Admitted(NodeId),
    /// The purges were recorded. The value is the sequence number of the last one.
    Purged(u64),
    /// The change was refused. The members and secrets are unchanged.
    Refused {
        /// The error code.
        code: Code,
        /// The human-readable reason.
        reason: String,
    },
}

impl Cluster {
    /// Applies a committed change. `index` is the log index of the change. The result depends only
    /// on the arguments, so that all nodes agree.
    pub fn apply(
        &mut self,
        change: &ClusterChange,
        index: u64,
        proposed_at: Timestamp,
    ) -> ClusterOutcome {
        let at_ms = proposed_at.as_millis();
        let refused = |code, reason: &str| ClusterOutcome::Refused {
            code,
            reason: reason.to_owned(),
        };
        match change {
            ClusterChange::Form {
                founding,
                node_id,
                node,
                admin_token_id,
                admin_token,
                gossip_key,
            } => {
                if self.founding.is_some() {
                    return refused(Code::Conflict, "the cluster already exists");
                }
                self.founding = Some(founding.clone());
                self.nodes.insert(*node_id, node.clone());
                self.admin_tokens
                    .insert(admin_token_id.clone(), admin_token.clone());
                self.gossip_keys = vec![gossip_key.clone()];
                ClusterOutcome::Done
            }
            ClusterChange::Admit {
                token_id,
                token_digest,
                node,
                feature_level,
            } => match self.check_feature_level(*feature_level) {
                Ok(()) => self.admit(token_id, token_digest, node, NodeId(index), at_ms),
                Err(reason) => refused(Code::Conflict, &reason.to_string()),
            },
            ClusterChange::Update { node_id, node } => {
                let Some(listed) = self.nodes.get(node_id) else {
                    return refused(Code::NotFound, "no such node in the cluster");
                };
                if let Some(refusal) = self.check_address(&node.address, Some(*node_id)) {
                    return refusal;
                }

                let public_key = listed.public_key.clone();
                self.nodes.insert(
                    *node_id,
                    Node {
                        public_key,
                        ..node.clone()
                    },
                );
                ClusterOutcome::Done
            }
            ClusterChange::Remove { node_id } => {
                if let Some(node) = self.nodes.remove(node_id) {
                    self.leaving.insert(*node_id, node.public_key);
                }
                self.join_tokens
                    .retain(|_, token| !token.used_by.contains(node_id));
                ClusterOutcome::Done
            }
            ClusterChange::Evict { node_id } => self.evict(*node_id),
            ClusterChange::Release { node_ids, secrets } => {
                // After a leader change, the new leader may propose the same release again.
                let leaving = self.leaving.len();
                self.leaving.retain(|id, _| !node_ids.contains(id));
                if self.leaving.len() < leaving {
                    self.rotate_member_secrets(secrets);
                }
                ClusterOutcome::Done
            }
            ClusterChange::ReplaceSecrets {
                ca_certificate,
                ca_key,
                pepper,
                secrets,
            } => {
                let Some(founding) = &mut self.founding else {
                    return refused(Code::Unavailable, "the cluster is not formed yet");
                };
                founding.ca_certificate.clone_from(ca_certificate);
                founding.ca_key = ca_key.clone();
                let old_pepper = std::mem::replace(&mut founding.pepper, pepper.clone());
                self.old_peppers.insert(founding.pepper_number, old_pepper);
                founding.pepper_number += 1;
                self.join_tokens.clear();
                self.rotate_member_secrets(secrets);
                ClusterOutcome::Done
            }
            ClusterChange::PutJoinToken { id, token } => {
                self.join_tokens
                    .retain(|_, token| token.expires_at_ms > at_ms && token.uses_left > 0);
                if self.join_tokens.len() >= TOKENS_MAX && !self.join_tokens.contains_key(id) {
                    return refused(
                        Code::Exhausted,
                        "there are already 1,000 join tokens: delete some first",
                    );
                }
                self.join_tokens.insert(id.clone(), token.clone());
                ClusterOutcome::Done
            }
            ClusterChange::DeleteJoinToken { id } => match self.join_tokens.remove(id) {
                Some(_) => ClusterOutcome::Done,
                None => refused(Code::NotFound, "no such join token"),
            },
            ClusterChange::PutAdminToken { id, token } => {
                if self.admin_tokens.len() >= TOKENS_MAX && !self.admin_tokens.contains_key(id) {
                    return refused(
                        Code::Exhausted,
                        "there are already 1,000 admin tokens: delete some first",
                    );
                }
                self.admin_tokens.insert(id.clone(), token.clone());
                ClusterOutcome::Done
            }
            ClusterChange::LogIn { id, login } => {
                self.logins.add(id, login, at_ms);
                ClusterOutcome::Done
            }
            ClusterChange::DeleteAdminToken { id } => match self.admin_tokens.remove(id) {
                Some(_) => ClusterOutcome::Done,
                None if self.logins.remove(id) => ClusterOutcome::Done,
                None => refused(Code::NotFound, "no such admin token"),
            },
            ClusterChange::Order { change } => {
                self.orders.apply(change, proposed_at);
                ClusterOutcome::Done
            }
            ClusterChange::Freeze { reason, by } => {
                self.freeze = Some(ConfigFreeze {
                    reason: reason.clone(),
                    by: by.clone(),
                    since_ms: at_ms,
                });
                ClusterOutcome::Done
            }
            ClusterChange::Unfreeze => {
                self.freeze = None;
                ClusterOutcome::Done
            }
            ClusterChange::Drain { upstream, address } => {
                if self.drains.iter().count() >= DRAINS_MAX
                    && !self.drains.contains(upstream, address)
                {
                    return refused(
                        Code::Exhausted,
                        "1,000 targets are already drained: undrain some first",
                    );
                }
                self.drains.insert(upstream.clone(), address.clone());
                ClusterOutcome::Done
            }
            ClusterChange::Undrain { upstream, address } => {
                self.drains.remove(upstream, address);
                ClusterOutcome::Done
            }
            ClusterChange::Register {
                upstream,
                address,
                ttl,
            } => match self.leases.register(upstream, *address, *ttl) {
                Ok(()) => ClusterOutcome::Done,
                Err(reason) => refused(Code::Exhausted, reason),
            },
            ClusterChange::Deregister { upstream, address } => {
                self.leases.remove(upstream, *address);
                ClusterOutcome::Done
            }
            ClusterChange::ExpireLeases {
                upstream,
                addresses,
                is_held,
            } => {
                self.leases.expire(upstream, addresses, *is_held);
                ClusterOutcome::Done
            }
            ClusterChange::SetDefaultGuard { guard } => {
                self.default_guard = *guard;
                ClusterOutcome::Done
            }
            ClusterChange::SetCanary { route, progress } => {
                self.canaries.insert(route.clone(), (**progress).clone());
                ClusterOutcome::Done
            }
            // These changes are applied outside `Cluster`.
            ClusterChange::Purge { .. }
            | ClusterChange::ResetUsage { .. }
            | ClusterChange::DeleteUsage { .. }
            | ClusterChange::Confirm { .. }
            | ClusterChange::ServeOnAllNodes { .. }
            | ClusterChange::Record
            | ClusterChange::AuditDelivered { .. } => ClusterOutcome::Done,
        }
    }

    fn evict(&mut self, id: NodeId) -> ClusterOutcome {
        if let Some(node) = self.nodes.remove(&id) {
            self.leaving.insert(id, node.public_key);
            self.evicted.insert(0, id);
            self.evicted.truncate(EVICTED_MAX);
        }
        for token in self.join_tokens.values_mut() {
            token.used_by.remove(&id);
        }
        ClusterOutcome::Done
    }

    /// Rotates the secrets that all members know. The old ones are invalid at once.
    fn rotate_member_secrets(&mut self, secrets: &MemberSecrets) {
        let id = self
            .gossip_keys
            .first()
            .map_or(1, |key| key.id.wrapping_add(1));
        self.gossip_keys = vec![GossipKey {
            id,
            secret: secrets.gossip.clone(),
        }];
        self.ticket_secret = Some(secrets.tickets.clone());
    }

    fn admit(
        &mut self,
        token_id: &str,
        digest: &str,
        node: &Node,
        id: NodeId,
        at_ms: u64,
    ) -> ClusterOutcome {
        let refused = |code, reason: &str| ClusterOutcome::Refused {
            code,
            reason: reason.to_owned(),
        };
        let Some(token) = self
            .join_tokens
            .get(token_id)
            .filter(|token| token.digest == digest)
        else {
            return refused(
                Code::Unauthenticated,
                "the join token is unknown, or was deleted or used up long ago",
            );
        };

        // A node that did not receive the response to its join request sends the request again.
        // This must succeed even if the token is used up. The node is identified by its public key.
        let known = self
            .nodes
            .iter()
            .find(|(_, known)| known.public_key == node.public_key);
        if let Some((known, joined_at_ms)) = known.map(|(id, known)| (*id, known.joined_at_ms)) {
            if let Some(refusal) = self.check_address(&node.address, Some(known)) {
                return refusal;
            }
            self.nodes.insert(
                known,
                Node {
                    joined_at_ms,
                    ..node.clone()
                },
            );
            if let Some(token) = self.join_tokens.get_mut(token_id) {
                token.used_by.insert(known);
            }
            return ClusterOutcome::Admitted(known);
        }

        if token.expires_at_ms <= at_ms {
            return refused(
                Code::Unauthenticated,
                "the join token has expired: make another",
            );
        }
        if token.uses_left == 0 {
            return refused(
                Code::Unauthenticated,
                "the join token is used up: make another",
            );
        }
        if self.nodes.len() >= NODES_MAX {
            return refused(
                Code::Exhausted,
                "the cluster already has 256 nodes, which is the maximum",
            );
        }
        if let Some(refusal) = self.check_address(&node.address, None) {
            return refusal;
        }
        if let Some(token) = self.join_tokens.get_mut(token_id) {
            token.uses_left -= 1;
            token.used_by.insert(id);
        }
        self.nodes.insert(
            id,
            Node {
                joined_at_ms: at_ms,
                ..node.clone()
            },
        );
        ClusterOutcome::Admitted(id)
    }

    /// Returns an error if a node other than `except` already has this address.
    fn check_address(&self, address: &str, except: Option<NodeId>) -> Option<ClusterOutcome> {
        let mut others = self.nodes.iter().filter(|(id, _)| Some(**id) != except);
        let (other, _) = others.find(|(_, other)| other.address == address)?;
        let other = self.name_of(*other);
        Some(ClusterOutcome::Refused {
            code: Code::Conflict,
            reason: format!(
                "node {other} already has the address {address}: remove that node first"
            ),
        })
    }
}
