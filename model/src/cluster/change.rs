//! The changes of the `Cluster`, and their outcomes.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    AdminToken, ClusterMember, Founding, GossipKey, JoinToken, Login, MemberSecrets, Secret,
};
use crate::{
    Code, Name, NodeId, Purge, Revision, Visibility,
    orders::OrderChange,
    rollout::{CanaryProgress, DefaultGuard},
    switch::SwitchChange,
    usage::QuotaUsage,
};

/// A change of the `Cluster`.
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
        node: ClusterMember,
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
        node: ClusterMember,
        /// The feature level that the node understands.
        #[serde(default)]
        feature_level: u32,
    },
    /// Update the entry of a member, such as its addresses or its presence.
    Update {
        /// The id of the member.
        node_id: NodeId,
        /// The new data. The public key is ignored, because it identifies the node.
        node: ClusterMember,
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
        /// True if quotas and rate limits keep their counts. Only stored entries lack this. `false`
        /// is not written, so that their fingerprints stay the same.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        keeps_counts: bool,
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
    /// Change blocks or maintenances.
    Switch {
        /// The change.
        change: SwitchChange,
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
    /// Change nothing. The entry has this feature level, and so raises the level of the cluster.
    RaiseFeatureLevel {
        /// The level.
        level: u32,
    },
    /// Only an entry in the audit log, for an action that changes nothing, such as a backup.
    Record,
    /// Save how far sinks have got in the audit log. This is not itself recorded there.
    AuditDelivered {
        /// The number of the last delivered record, by sink.
        sinks: BTreeMap<Name, u64>,
    },
    /// Purge cached responses. The purges are stored outside the `Cluster`, since there are many.
    Purge {
        /// The purges.
        purges: Vec<Purge>,
    },
    /// Set the usage of quotas or rate limits to 0. Usage is stored outside the `Cluster`.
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
    /// True if a team with this visibility may make the change with the token `token_id`.
    pub fn is_open_to(&self, visibility: &Visibility, token_id: &str) -> bool {
        match self {
            Self::SetCanary { route, .. } => visibility.includes(route.as_str()),
            Self::Switch { change } => change.is_open_to(visibility),
            // A logout.
            Self::DeleteAdminToken { id } => id == token_id,
            // A purge has only hashes, so the node that computes them checks the route.
            Self::Record | Self::Purge { .. } => true,
            _ => false,
        }
    }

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
