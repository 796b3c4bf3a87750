//! The replicated state of a cluster besides the configuration: identity, members, tokens and
//! secrets.

mod apply;
mod change;
mod logins;
mod voting;

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::{
    change::{ClusterChange, ClusterOutcome},
    logins::{Login, Logins},
    voting::{Presence, Voting},
};
pub use crate::redacted::Secret;
use crate::{
    Leases, Name, NodeId, Switches, Visibility,
    feature::FeatureLevel,
    orders::Orders,
    rollout::{Canaries, DefaultGuard},
};

/// How a removed node becomes a member again, for all messages about its removal.
pub const REJOIN_ADVICE: &str = "With `join` and a join secret, the node joins again by itself, \
    or at its next start if an admin has removed it. Without them, stop it, empty its data \
    directory, start it and join";
/// The maximum number of nodes in a cluster.
pub const NODES_MAX: usize = 256;
/// The maximum number of join tokens, and also of admin tokens besides those from logins.
pub const TOKENS_MAX: usize = 1_000;

/// A node is too old for the features that the cluster uses.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster uses features of level {used}, and the new node supports {supported}: install \
     the version that the members have, at least {version}"
)]
pub struct FeatureLevelError {
    used: u32,
    supported: u32,
    version: String,
}

/// The replicated state of a cluster besides the configuration. Empty until the cluster is formed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Cluster {
    /// The identity and long-lived secrets of the cluster.
    pub founding: Option<Founding>,
    /// The members by id, with a vote or without.
    pub nodes: BTreeMap<NodeId, ClusterMember>,
    /// Tokens that let nodes join, by id.
    pub join_tokens: BTreeMap<String, JoinToken>,
    /// The tokens for the admin API that admins have created, by id.
    pub admin_tokens: BTreeMap<String, AdminToken>,
    /// The tokens for the admin API that logins have created. Each is stored as its own record.
    #[serde(skip)]
    pub logins: Logins,
    /// The keys that encrypt gossip, newest first. Each of them can decrypt it.
    pub gossip_keys: Vec<GossipKey>,
    /// TLS session tickets are encrypted under keys derived from this secret (64 hexadecimal
    /// digits). `None` until the cluster's secrets were rotated for the first time: until then,
    /// the pepper is used.
    pub ticket_secret: Option<Secret<String>>,
    /// The public keys of removed nodes that are still part of the Raft group. These nodes may only
    /// make the calls that the group still needs, such as transferring the leadership.
    pub leaving: BTreeMap<NodeId, String>,
    /// The members that the cluster has last removed by itself, newest first. They may join again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub evicted: Vec<NodeId>,
    /// Earlier peppers (see [`Founding::pepper`]) by their numbers. API keys that were issued with
    /// them are still valid.
    pub old_peppers: BTreeMap<u32, Secret<String>>,
    /// The pepper that the cluster had before the first rotation that kept the counts of limits.
    /// The keys of these counts are hashed with a secret that is derived from it, or from the
    /// newest pepper while this is `None`. It must never verify a credential.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate_pepper: Option<Secret<String>>,
    /// The progress of ACME orders.
    pub orders: Orders,
    /// The highest feature level of any log entry so far. It never decreases, because logs and
    /// snapshots may still contain these entries.
    pub feature_level: FeatureLevel,
    /// If set, the configuration cannot be changed.
    pub freeze: Option<ConfigFreeze>,
    /// The drains, the blocked networks and the maintenances.
    pub switches: Switches,
    /// The targets that have registered themselves.
    pub leases: Leases,
    /// The guard of changes that don't name their own.
    pub default_guard: Option<DefaultGuard>,
    /// The progress of canaries.
    pub canaries: Canaries,
    /// The Unix time at which the statistics of each team begin. Teams that were created below
    /// feature level 4 have none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub team_starts_s: BTreeMap<Name, u64>,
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
    /// The revision of the previous epoch from which this epoch was restored, or 0.
    #[serde(default)]
    pub restored_revision: u64,
}

/// A member of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterMember {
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

/// The role of an admin token. From `viewer` on, each role includes the permissions of the roles
/// before it.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// May only register and deregister the targets of one upstream.
    Registrar,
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

    /// True if the token of a team can have this role.
    pub fn is_for_teams(self) -> bool {
        matches!(self, Self::Viewer | Self::Operator)
    }
}

/// A token for the admin API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminToken {
    /// The SHA-256 of the token's secret: 64 hexadecimal digits.
    pub digest: String,
    /// The role of the token.
    pub role: Role,
    /// The upstream of a registrar.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upstream: Option<Name>,
    /// The team to which a viewer or operator is limited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<Name>,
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

impl Cluster {
    /// Returns the Unix time from which a caller may see statistics. Before it, the names with the
    /// prefix of its team may have had another owner.
    pub fn visible_from_s(&self, visibility: &Visibility) -> u64 {
        let team = visibility.team();
        let start_s = team.and_then(|team| self.team_starts_s.get(team));
        start_s.copied().unwrap_or_default()
    }

    /// Returns the stored id and the admin token with this id, including tokens from logins.
    pub fn admin_token(&self, id: &str) -> Option<(&String, &AdminToken)> {
        self.admin_tokens
            .get_key_value(id)
            .or_else(|| self.logins.token(id))
    }

    /// Returns all admin tokens with their ids. Those from logins come last.
    pub fn all_admin_tokens(&self) -> impl Iterator<Item = (&String, &AdminToken)> {
        self.admin_tokens
            .iter()
            .chain(self.logins.iter().map(|(id, login)| (id, &login.token)))
    }

    /// Returns the name of a node for messages, or its id if it is not a member. A name that
    /// several members have is followed by the id, as in `gw#4`.
    #[must_use]
    pub fn name_of(&self, id: NodeId) -> String {
        let name = match self.nodes.get(&id) {
            Some(node) if !node.name.is_empty() => &node.name,
            _ => return id.to_string(),
        };

        let is_shared = self
            .nodes
            .iter()
            .any(|(other, node)| *other != id && node.name == *name);
        if is_shared {
            format!("{name}#{id}")
        } else {
            name.clone()
        }
    }

    /// Checks that a node which understands features up to `level` can be a member.
    ///
    /// # Errors
    /// Returns the version that must be installed on the node.
    pub fn check_feature_level(&self, level: u32) -> Result<(), FeatureLevelError> {
        let FeatureLevel {
            level: used,
            version,
        } = &self.feature_level;
        if level >= *used {
            return Ok(());
        }
        Err(FeatureLevelError {
            used: *used,
            supported: level,
            version: version.to_string(),
        })
    }

    /// Deletes old peppers whose numbers are not in `used`. The newest old pepper is always kept,
    /// because an API key issued just before the rotation may be stored after it.
    pub fn forget_old_peppers(&mut self, used: &BTreeSet<u32>) {
        let last = self.old_peppers.last_key_value().map(|(number, _)| *number);
        self.old_peppers
            .retain(|number, _| Some(*number) == last || used.contains(number));
    }
}
