//! The JSON for forming and managing a cluster: members, tokens and status.

use std::{collections::BTreeMap, net::IpAddr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CLUSTER_WRITE, Items};
use crate::{
    Name, NodeId, Revision,
    cluster::{ConfigFreeze, Role},
    secrets::StoredSecrets,
};

crate::operations! {
    /// Show the cluster as this node sees it.
    GetCluster: GET "/v1/cluster", Viewer => 200 ClusterStatus, works_when_removed = true,
        admits_teams = true;
    /// Form a new cluster with this node.
    InitCluster: POST "/v1/cluster/init", Admin, InitRequest => 201 NewCluster,
        is_socket_only = true, works_locally_when_removed = true;
    /// Make this node a member of a cluster.
    JoinCluster: POST "/v1/cluster/join", Admin, JoinRequest => 201 JoinResult,
        is_socket_only = true, works_locally_when_removed = true;
    /// Remove this node from its cluster.
    LeaveCluster: POST "/v1/cluster/leave", Admin => 204, common = CLUSTER_WRITE,
        works_locally_when_removed = true;
    /// Remove a member permanently.
    RemoveMember {
        /// The id of the member.
        pub id: NodeId,
    }: DELETE "/v1/cluster/members/{id}", Admin => 204, common = CLUSTER_WRITE,
        works_locally_when_removed = true;
    /// Look for the other members at new addresses.
    Reconnect: POST "/v1/cluster/reconnect", Admin, ReconnectRequest => 200 ReconnectResult;
    /// Transfer the leadership to another node.
    TransferLeadership: POST "/v1/cluster/transfer", Admin, TransferRequest => 200 TransferResult;

    /// Freeze the config. Only changes that take access away are still possible.
    FreezeConfig: PUT "/v1/cluster/freeze", Admin, FreezeRequest => 204, common = CLUSTER_WRITE;
    /// Allow changes to the config again.
    UnfreezeConfig: DELETE "/v1/cluster/freeze", Admin => 204, common = CLUSTER_WRITE;
    /// Raise the feature level of the cluster. Older versions can't run afterwards.
    RaiseFeatureLevel: POST "/v1/cluster/raise-level", Admin => 204, common = CLUSTER_WRITE;

    /// Download the whole state of the cluster, including its secrets, for `gwnode restore`.
    GetBackup {
        /// Back up the state of this node, which works without a quorum but may lack recent
        /// changes.
        pub stale: Option<bool>,
    }: GET "/v1/cluster/backup", Admin => 200,
        media_type = "application/octet-stream", common = &["timeout"],
        works_locally_when_removed = true;
    /// Get the certificate of the cluster's CA.
    GetCa: GET "/v1/cluster/ca", Viewer => 200 CaCertificate, works_locally_when_removed = true;
    /// Rotate the secrets that the cluster has created.
    RotateSecrets: POST "/v1/cluster/rotate-secrets", Admin => 200 RotateSecretsResult,
        common = CLUSTER_WRITE, creates_secret = true;

    /// List the join tokens, without their secrets.
    ListJoinTokens: GET "/v1/cluster/tokens", Admin => 200 Items<TokenInfo>;
    /// Create a join token.
    CreateJoinToken: POST "/v1/cluster/tokens", Admin, JoinTokenRequest => 201 NewJoinToken,
        common = CLUSTER_WRITE, creates_secret = true;
    /// Delete a join token.
    DeleteJoinToken {
        /// The id of the token.
        pub id: String,
    }: DELETE "/v1/cluster/tokens/{id}", Admin => 204, common = CLUSTER_WRITE;

    /// List the admin tokens, without their secrets.
    ListAdminTokens: GET "/v1/tokens", Admin => 200 Items<TokenInfo>;
    /// Create an admin token.
    CreateAdminToken: POST "/v1/tokens", Admin, AdminTokenRequest => 201 NewAdminToken,
        common = CLUSTER_WRITE, creates_secret = true;
    /// Delete an admin token.
    DeleteAdminToken {
        /// The id of the token.
        pub id: String,
    }: DELETE "/v1/tokens/{id}", Admin => 204, common = CLUSTER_WRITE;
}

/// A request that forms a new cluster with this node. Only available on the local socket.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct InitRequest {
    /// `host:port` at which other nodes can reach this node. Overrides the node's setting.
    pub advertise: Option<String>,
}

/// A new cluster. The tokens are only shown in this response.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NewCluster {
    /// The id of the cluster: 32 hexadecimal digits.
    pub cluster_id: String,
    /// The id of this node.
    pub node_id: NodeId,
    /// The certificate of the cluster's CA in PEM format.
    pub ca_certificate: String,
    /// `host:port` of this node's admin API.
    pub admin: String,
    /// An admin token with the role `admin`.
    pub admin_token: String,
    /// A join token that is valid for one hour and 16 nodes.
    pub join_token: String,
    /// The address to give to `gwctl cluster join`.
    pub join_address: String,
}

/// A request that lets this node join a cluster. Only available on the local socket.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JoinRequest {
    /// `host:port` of any member.
    pub address: String,
    /// A join token.
    pub token: String,
    /// `host:port` at which other nodes can reach this node. Overrides the node's setting.
    pub advertise: Option<String>,
}

/// The response after a node has joined a cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JoinResult {
    /// The id of the cluster: 32 hexadecimal digits.
    pub cluster_id: String,
    /// The id of this node.
    pub node_id: NodeId,
    /// True if the node was a member before the request, which has therefore changed nothing.
    #[serde(default)]
    pub was_member: bool,
    /// True if the node exits, and joins the restored cluster with a new id at its next start.
    #[serde(default)]
    pub restarts: bool,
}

/// A request that creates a join token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JoinTokenRequest {
    /// How long the token is valid, for example `1h`.
    pub ttl: Option<String>,
    /// How many nodes can join with the token.
    pub uses: Option<u32>,
}

/// A new join token. It is only shown in this response.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NewJoinToken {
    /// The id of the token, which is needed to delete it.
    pub id: String,
    /// The token.
    pub token: String,
    /// The peer address of a member, which is needed for `gwctl cluster join`.
    pub address: String,
    /// The data directory of the responding node.
    pub data: String,
    /// When the token expires, in milliseconds since the Unix epoch.
    pub expires_at_ms: u64,
}

/// A request that creates an admin token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AdminTokenRequest {
    /// The role of the token.
    pub role: Role,
    /// For the role `registrar`: the upstream whose targets the token may register.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upstream: Option<Name>,
    /// For the roles `viewer` and `operator`: the team to which the token is limited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<Name>,
    /// The name of the owner, for the audit log.
    pub label: String,
    /// How long the token is valid, for example `30d`. By default, the token never expires.
    pub ttl: Option<String>,
}

/// A new admin token. It is only shown in this response.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NewAdminToken {
    /// The id of the token, which is needed to delete it.
    pub id: String,
    /// The token.
    pub token: String,
}

/// An admin token or join token, without its secret.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TokenInfo {
    /// The id of the token, which is needed to delete it.
    pub id: String,
    /// The role of an admin token. Missing for a join token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
    /// The upstream of a registrar.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upstream: Option<Name>,
    /// The team to which an admin token is limited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<Name>,
    /// The name of the owner.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub label: String,
    /// When the token expires, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
    /// How many more nodes can join with a join token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uses_left: Option<u32>,
}

/// A request that transfers the leadership to another node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TransferRequest {
    /// The new leader. By default, the voter with the most recent log.
    pub to: Option<NodeId>,
}

/// The response to a [`TransferRequest`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TransferResult {
    /// The new leader.
    pub leader: NodeId,
}

/// The certificate of the cluster's CA.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CaCertificate {
    /// The certificate in PEM format.
    pub pem: String,
}

/// The response after the cluster has rotated its own secrets.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RotateSecretsResult {
    /// The certificate of the new CA in PEM format. Clients of the admin API must trust it from now
    /// on.
    pub ca_certificate: String,
    /// The members that still use a certificate of the old CA. They renew it when they become
    /// reachable.
    pub waiting: Vec<NodeId>,
    /// The peer address of each member, including nodes that were removed during the rotation. All
    /// members get the new secrets, so check for nodes that an attacker has added.
    pub members: BTreeMap<NodeId, String>,
    /// True if a node was removed during the rotation. It may know the new secrets.
    pub was_node_removed: bool,
    /// True if quotas and rate limits have kept their counts. Only a node of 0.4.0 can say `false`.
    pub keeps_counts: bool,
    /// The secrets that an operator must replace.
    pub remaining: Vec<StoredSecrets>,
}

/// A request that connects this node to members whose addresses have changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReconnectRequest {
    /// `host:port` of the peer ports of other members.
    pub addresses: Vec<String>,
}

/// The response to a [`ReconnectRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReconnectResult {
    /// The members that responded.
    pub reached: Vec<NodeId>,
}

/// The state of the cluster as this node sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterStatus {
    /// The id of the cluster: 32 hexadecimal digits. Missing if the node is not in a cluster.
    pub cluster_id: Option<String>,
    /// The epoch of the cluster, which increases with each restore from a backup.
    #[serde(default)]
    pub epoch: u64,
    /// The id of the responding node.
    pub node_id: Option<NodeId>,
    /// The current leader. Missing if this node knows none.
    pub leader: Option<NodeId>,
    /// The current Raft term.
    #[serde(default)]
    pub term: u64,
    /// True if the responding node was removed from the cluster. The other fields then show the
    /// state before the removal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// True if a majority of the voters is reachable and can store changes.
    pub quorum: bool,
    /// True if there is no quorum because the members are electing a leader. This takes a few
    /// seconds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_electing: bool,
    /// How many more voters can fail before changes become impossible.
    pub tolerates: usize,
    /// True if changes stay possible when any one zone fails. Missing if no member has a zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tolerates_zone: Option<bool>,
    /// The latest revision of the configuration on this node.
    pub revision: Revision,
    /// Milliseconds since this node last heard from a leader. Missing if it never did.
    pub leader_contact_ms: Option<u64>,
    /// Milliseconds since a majority last confirmed that this node has the latest configuration.
    /// Missing if that never happened.
    pub confirmed_ms: Option<u64>,
    /// The feature level that the cluster uses. Older builds can't be members.
    #[serde(default)]
    pub feature_level: u32,
    /// The members that keep the cluster from using all features of the node that answers: they run
    /// an older build, or that node has not heard from them since it was started.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub held_back_by: Vec<NodeId>,
    /// Missing if the config can be changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freeze: Option<ConfigFreeze>,
    /// The revision that the cluster will revert unless it is confirmed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unconfirmed: Option<Revision>,
    /// Nodes whose removal is not complete. The quorum may still need them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaving: Vec<NodeId>,
    /// All members, including this node.
    pub members: Vec<MemberStatus>,
    /// True while this node works on a large change. Clients should keep waiting for their
    /// responses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_busy: bool,
}

/// A request that freezes the config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FreezeRequest {
    /// Why the config is frozen. Everyone whose change is refused sees it.
    pub reason: String,
}

/// The progress of a large transfer to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TransferStatus {
    /// What the member is receiving.
    pub kind: TransferKind,
    /// The number of bytes that have arrived.
    pub done_bytes: u64,
    /// The size of the transfer in bytes. A member that is far behind may need several transfers.
    pub total_bytes: u64,
}

/// The content of a transfer between members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TransferKind {
    /// Log entries from the leader, or a change that a member forwards to the leader.
    Changes,
    /// The whole state of the cluster.
    Snapshot,
}

/// The state of a member as the responding node sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MemberStatus {
    /// The id of the member.
    pub id: NodeId,
    /// The name of the member.
    pub name: String,
    /// `host:port` of its peer port.
    pub address: String,
    /// `host:port` of its admin API.
    pub admin: String,
    /// The zone of the member. Empty if it has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub zone: String,
    /// The role in the Raft group: `leader`, `voter`, `non-voter`, or `learner` (about to get a
    /// vote).
    pub role: String,
    /// `healthy`, `faulty` (its disk hangs, fails or was rolled back), `behind` (it has lacked a
    /// change for 10 s), `unreachable` (reachable either only by Raft over TCP or only by gossip
    /// over UDP), `down`, or `stopped` (shut down gracefully, and not needed for `cluster_size`).
    pub health: String,
    /// The problem of an unhealthy member in one sentence. Empty if the member is healthy.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub problem: String,
    /// `starting`, `ready`, `draining` or `stopped`. Empty if unknown.
    #[serde(default)]
    pub phase: String,
    /// Milliseconds since the responding node last heard from the member. 0 for the responding node
    /// itself.
    pub last_contact_ms: Option<u64>,
    /// The latest revision of the configuration that the member has received.
    pub applied: Option<Revision>,
    /// The revision of the configuration that the member is using.
    pub installed: Option<Revision>,
    /// By how many revisions `installed` is behind the latest revision.
    pub lag: Option<u64>,
    /// The round trip from the responding node to the member, in milliseconds. 0 for the responding
    /// node itself; missing if the member did not answer.
    pub round_trip_ms: Option<u64>,
    /// The large transfer that the member is receiving, for example while it catches up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transfer: Option<TransferStatus>,
    /// The version of the binary.
    #[serde(default)]
    pub version: String,
    /// The feature level that the member supports; missing while unknown.
    pub feature_level: Option<u32>,
    /// When the node's certificate expires, in milliseconds since the Unix epoch.
    pub certificate_expires_at_ms: Option<u64>,
    /// The floating IPs that the member holds.
    #[serde(default)]
    pub floating_ips: Vec<IpAddr>,
}

impl ClusterStatus {
    /// The members that should be running: all but the `stopped` ones.
    pub fn expected_members(&self) -> impl Iterator<Item = &MemberStatus> {
        self.members
            .iter()
            .filter(|member| member.health != "stopped")
    }
}
