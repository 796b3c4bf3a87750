//! The replicated state of a cluster besides the configuration: identity, members, tokens and
//! secrets.

mod voting;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::voting::{Presence, Voting};
use crate::{
    Code, Name, NodeId, Purge, Revision,
    feature::FeatureLevel,
    orders::{OrderChange, Orders},
    usage::QuotaUsage,
};

/// The maximum number of nodes in a cluster.
pub const NODES_MAX: usize = 64;
/// The maximum number of join tokens, and also of admin tokens.
pub const TOKENS_MAX: usize = 1_000;

/// A value that is never shown in logs or debug output.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline)]
pub struct Secret<T>(pub T);

impl<T> fmt::Debug for Secret<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

/// The replicated state of a cluster besides the configuration. Empty until the cluster is formed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Cluster {
    /// The identity and long-lived secrets of the cluster.
    pub founding: Option<Founding>,
    /// The members by id, with a vote or without.
    pub nodes: BTreeMap<NodeId, Node>,
    /// Tokens that let nodes join, by id.
    pub join_tokens: BTreeMap<String, JoinToken>,
    /// Tokens for the admin API, by id.
    pub admin_tokens: BTreeMap<String, AdminToken>,
    /// The keys that encrypt gossip, newest first. Each of them can decrypt it.
    pub gossip_keys: Vec<GossipKey>,
    /// TLS session tickets are encrypted under keys derived from this secret (64 hexadecimal
    /// digits). `None` until the cluster's secrets were rotated for the first time: until then,
    /// the pepper is used.
    pub ticket_secret: Option<Secret<String>>,
    /// The public keys of removed nodes that are still part of the Raft group. These nodes may only
    /// make the calls that the group still needs, such as transferring the leadership.
    pub leaving: BTreeMap<NodeId, String>,
    /// Earlier peppers by their numbers. API keys that were issued with them are still valid.
    pub old_peppers: BTreeMap<u32, Secret<String>>,
    /// The progress of ACME orders.
    pub orders: Orders,
    /// The highest feature level of any log entry so far. It never decreases, because logs and
    /// snapshots may still contain these entries.
    pub feature_level: FeatureLevel,
    /// If set, the configuration cannot be changed.
    pub freeze: Option<ConfigFreeze>,
}

/// A freeze of the configuration: only changes that take access away are possible.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConfigFreeze {
    /// The reason, which is shown to users.
    pub reason: String,
    /// The label of the admin token that froze the configuration.
    pub by: String,
    /// When the configuration was frozen, in milliseconds since the Unix epoch.
    pub since_ms: u64,
}

/// The identity and the long-lived secrets of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founding {
    /// The id of the cluster: 32 random hexadecimal digits.
    pub cluster_id: String,
    /// 1 for a new cluster. Each restore from a backup increases the epoch by 1.
    pub epoch: u64,
    /// The certificate of the cluster's CA in PEM format.
    pub ca_certificate: String,
    /// The private key of the CA in PKCS#8 PEM format.
    pub ca_key: Secret<String>,
    /// The secret under which the digests of API keys are computed: 64 hexadecimal digits.
    pub pepper: Secret<String>,
    /// The number of peppers that the cluster had before this one.
    #[serde(default)]
    pub pepper_number: u32,
}

/// A member of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The human-readable name of the node.
    pub name: String,
    /// `host:port` at which the other nodes reach this node, for Raft (TCP) and gossip (UDP).
    pub address: String,
    /// `host:port` of the admin API.
    pub admin: String,
    /// The SHA-256 of the node's public key (SubjectPublicKeyInfo, DER): 64 hexadecimal digits.
    pub public_key: String,
    /// The version of the binary, as last reported by the node.
    pub version: String,
    /// When the node joined, in milliseconds since the Unix epoch.
    pub joined_at_ms: u64,
    /// The settings that decide whether the node votes.
    #[serde(default)]
    pub voting: Voting,
    /// Whether the node runs or has shut down gracefully.
    #[serde(default)]
    pub presence: Presence,
}

/// A token that lets nodes join the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// The SHA-256 of the token's secret: 64 hexadecimal digits.
    pub digest: String,
    /// When the token expires, in milliseconds since the Unix epoch.
    pub expires_at_ms: u64,
    /// How many more nodes can join with the token.
    pub uses_left: u32,
    /// The members that joined with this token. The token is deleted when such a member is removed.
    #[serde(default)]
    pub used_by: BTreeSet<NodeId>,
}

/// The role of an admin token. Each role includes the permissions of the roles before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// May read the config, statistics and the audit log, without credentials.
    Viewer,
    /// May also change the configuration.
    Operator,
    /// May also change the cluster and its tokens.
    Admin,
}

impl Role {
    /// True if the role may see config values that can be credentials, and the content of client
    /// requests.
    pub fn may_see_values(self) -> bool {
        self >= Self::Operator
    }
}

/// A token for the admin API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminToken {
    /// The SHA-256 of the token's secret: 64 hexadecimal digits.
    pub digest: String,
    /// The role of the token.
    pub role: Role,
    /// The name of the owner, for the audit log.
    pub label: String,
    /// When the token expires, in milliseconds since the Unix epoch.
    pub expires_at_ms: Option<u64>,
}

/// A key that encrypts gossip.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GossipKey {
    /// The id of the key, which is sent with each datagram.
    pub id: u8,
    /// The key: 64 hexadecimal digits.
    pub secret: Secret<String>,
}

/// The secrets that every member knows. They are rotated whenever a node is removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberSecrets {
    /// The new gossip key: 64 hexadecimal digits.
    pub gossip: Secret<String>,
    /// The new secret of TLS session tickets: 64 hexadecimal digits.
    pub tickets: Secret<String>,
}

/// A change of the [`Cluster`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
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
    /// Delete an admin token.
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
    /// Confirm the config change of this revision, so that it is not reverted.
    Confirm {
        /// The revision.
        revision: Revision,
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
    /// Applies a committed change. `index` is the log index of the change, and `at_ms` is the time
    /// at which it was proposed, in milliseconds since the Unix epoch. The result depends only on
    /// the arguments, so that all nodes agree.
    pub fn apply(&mut self, change: &ClusterChange, index: u64, at_ms: u64) -> ClusterOutcome {
        let refused = |code, reason: &str| ClusterOutcome::Refused { code, reason: reason.to_owned() };
        match change {
            ClusterChange::Form { founding, node_id, node, admin_token_id, admin_token, gossip_key } => {
                if self.founding.is_some() {
                    return refused(Code::Conflict, "the cluster already exists");
                }
                self.founding = Some(founding.clone());
                self.nodes.insert(*node_id, node.clone());
                self.admin_tokens.insert(admin_token_id.clone(), admin_token.clone());
                self.gossip_keys = vec![gossip_key.clone()];
                ClusterOutcome::Done
            }
            ClusterChange::Admit { token_id, token_digest, node, feature_level } => {
                match self.check_feature_level(*feature_level) {
                    Ok(()) => self.admit(token_id, token_digest, node, NodeId(index), at_ms),
                    Err(reason) => refused(Code::Conflict, &reason),
                }
            }
            ClusterChange::Update { node_id, node } => {
                let Some(listed) = self.nodes.get(node_id) else {
                    return refused(Code::NotFound, "no such node in the cluster");
                };
                if let Some(refusal) = self.check_address(&node.address, Some(*node_id)) {
                    return refusal;
                }
                let public_key = listed.public_key.clone();
                self.nodes.insert(*node_id, Node { public_key, ..node.clone() });
                ClusterOutcome::Done
            }
            ClusterChange::Remove { node_id } => {
                if let Some(node) = self.nodes.remove(node_id) {
                    self.leaving.insert(*node_id, node.public_key);
                }
                self.join_tokens.retain(|_, token| !token.used_by.contains(node_id));
                ClusterOutcome::Done
            }
            ClusterChange::Release { node_ids, secrets } => {
                // After a leader change, the new leader may propose the same release again.
                let leaving = self.leaving.len();
                self.leaving.retain(|id, _| !node_ids.contains(id));
                if self.leaving.len() < leaving {
                    self.rotate_member_secrets(secrets);
                }
                ClusterOutcome::Done
            }
            ClusterChange::ReplaceSecrets { ca_certificate, ca_key, pepper, secrets } => {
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
                self.join_tokens.retain(|_, token| token.expires_at_ms > at_ms && token.uses_left > 0);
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
            ClusterChange::DeleteAdminToken { id } => match self.admin_tokens.remove(id) {
                Some(_) => ClusterOutcome::Done,
                None => refused(Code::NotFound, "no such admin token"),
            },
            ClusterChange::Order { change } => {
                self.orders.apply(change, at_ms / 1_000);
                ClusterOutcome::Done
            }
            ClusterChange::Freeze { reason, by } => {
                self.freeze = Some(ConfigFreeze { reason: reason.clone(), by: by.clone(), since_ms: at_ms });
                ClusterOutcome::Done
            }
            ClusterChange::Unfreeze => {
                self.freeze = None;
                ClusterOutcome::Done
            }
            // These changes are applied outside `Cluster`.
            ClusterChange::Purge { .. }
            | ClusterChange::ResetUsage { .. }
            | ClusterChange::DeleteUsage { .. }
            | ClusterChange::Confirm { .. }
            | ClusterChange::Record
            | ClusterChange::AuditDelivered { .. } => ClusterOutcome::Done,
        }
    }

    /// Checks that a node which understands features up to `level` can be a member.
    ///
    /// # Errors
    /// Returns the version that must be installed on the node.
    pub fn check_feature_level(&self, level: u32) -> Result<(), String> {
        let FeatureLevel { level: used, version } = &self.feature_level;
        if level >= *used {
            return Ok(());
        }
        Err(format!(
            "the cluster uses features of level {used}, and the new node supports {level}: install the version that \
             the members have, at least {version}"
        ))
    }

    /// Rotates the secrets that all members know. The old ones are invalid at once.
    fn rotate_member_secrets(&mut self, secrets: &MemberSecrets) {
        let id = self.gossip_keys.first().map_or(1, |key| key.id.wrapping_add(1));
        self.gossip_keys = vec![GossipKey { id, secret: secrets.gossip.clone() }];
        self.ticket_secret = Some(secrets.tickets.clone());
    }

    /// Deletes old peppers whose numbers are not in `used`. The newest old pepper is always kept,
    /// because an API key issued just before the rotation may be stored after it.
    pub fn forget_old_peppers(&mut self, used: &BTreeSet<u32>) {
        let last = self.old_peppers.last_key_value().map(|(number, _)| *number);
        self.old_peppers.retain(|number, _| Some(*number) == last || used.contains(number));
    }

    fn admit(&mut self, token_id: &str, digest: &str, node: &Node, id: NodeId, at_ms: u64) -> ClusterOutcome {
        let refused = |code, reason: &str| ClusterOutcome::Refused { code, reason: reason.to_owned() };
        let Some(token) = self.join_tokens.get(token_id).filter(|token| token.digest == digest) else {
            return refused(
                Code::Unauthenticated,
                "the join token is unknown, or was deleted or used up long ago",
            );
        };
        // A node that did not receive the response to its join request sends the request again.
        // This must succeed even if the token is used up. The node is identified by its public key.
        let known = self.nodes.iter().find(|(_, known)| known.public_key == node.public_key);
        if let Some((known, joined_at_ms)) = known.map(|(id, known)| (*id, known.joined_at_ms)) {
            if let Some(refusal) = self.check_address(&node.address, Some(known)) {
                return refusal;
            }
            self.nodes.insert(known, Node { joined_at_ms, ..node.clone() });
            if let Some(token) = self.join_tokens.get_mut(token_id) {
                token.used_by.insert(known);
            }
            return ClusterOutcome::Admitted(known);
        }
        if token.expires_at_ms <= at_ms {
            return refused(Code::Unauthenticated, "the join token has expired: make another");
        }
        if token.uses_left == 0 {
            return refused(Code::Unauthenticated, "the join token is used up: make another");
        }
        if self.nodes.len() >= NODES_MAX {
            return refused(Code::Exhausted, "the cluster already has 64 nodes, which is the maximum");
        }
        if let Some(refusal) = self.check_address(&node.address, None) {
            return refusal;
        }
        if let Some(token) = self.join_tokens.get_mut(token_id) {
            token.uses_left -= 1;
            token.used_by.insert(id);
        }
        self.nodes.insert(id, Node { joined_at_ms: at_ms, ..node.clone() });
        ClusterOutcome::Admitted(id)
    }

    /// Returns an error if a node other than `except` already has this address.
    fn check_address(&self, address: &str, except: Option<NodeId>) -> Option<ClusterOutcome> {
        let mut others = self.nodes.iter().filter(|(id, _)| Some(**id) != except);
        let (other, _) = others.find(|(_, other)| other.address == address)?;
        Some(ClusterOutcome::Refused {
            code: Code::Conflict,
            reason: format!("node {other} already has the address {address}: remove that node first"),
        })
    }
}
