//! The members' side of the join protocol.
//!
//! Any member accepts a request, rate-limits it, and forwards it to the leader. The leader checks
//! the token, connects back to the new node, commits its admission, and signs its certificate.
//!
//! A request arrives at `join` in the implementation of [`Join`], and continues in
//! [`JoinService::admit_or_forward`].
//!
//! The member also checks the protocol version. On the leader, `admit` checks the addresses, the
//! token and the feature level, and proposes the node with `cluster_change`. The node's id is the
//! index of this log entry. Applying the entry checks the token again, and counts its use (`admit`
//! in `model/src/cluster/apply.rs`). The reply has the public keys of all members. A node that
//! repeats its join with the same key gets the same id.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::{Duration, Instant},
};

use base::{address::network, clock::Timestamp};
use cluster_proto::{
    PROTOCOL, PROTOCOL_MIN,
    peer::{
        EvictionReply, EvictionRequest, JoinReply, JoinRequest,
        join_client::JoinClient,
        join_server::{Join, JoinServer},
    },
};
use model::{
    Code, NodeId,
    cluster::{
        Cluster, ClusterChange, ClusterMember, ClusterOutcome, JoinToken, NODES_MAX, Presence,
        Voting,
    },
};
use rustls::CertificateError;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    time::timeout,
};
use tonic::{Request, Response, Status, metadata::MetadataValue};

use super::{Group, JOIN_TIMEOUT, connect_checked, status, surplus::is_spare, tls_error};
use crate::{
    auth_failures::{AuthFailures, PEER_PORT},
    identity::{self, NodeIdentity, ServerCheck},
    tokens::{self, JoinSecret},
    window_limiter::{WindowLimiter, WindowLimits},
};

/// The maximum size of a request, in bytes. With all fields at their limits, a request has less
/// than 3.5 KiB.
const REQUEST_BYTES_MAX: usize = 4 << 10;
/// The longest name, address or version, in bytes.
const TEXT_BYTES_MAX: usize = 300;
/// How much of a caller's version an error message repeats.
const VERSION_CHARS_SHOWN: usize = 40;
/// The maximum number of requests of one [`Queue`] that are handled at a time. Others wait.
const JOINS_MAX: usize = 8;
/// The limits for the requests of one [`Queue`], by client network.
const RATE_LIMITS: WindowLimits = WindowLimits {
    keys: 4_096,
    ..WindowLimits::per_key(200, Duration::from_secs(10))
};
/// The time limit for connecting back to the new node.
const DIAL_BACK_TIMEOUT: Duration = Duration::from_secs(3);
/// The header of a request that a member has forwarded to the leader. It is ignored unless a member
/// sent the request, because others could use it to hide rejected joins.
const FORWARDED_HEADER: &str = "phalanx-forwarded";
/// The address under which callers without a valid token share one rate limit, so that they can't
/// keep the leader busy.
const ANY_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
/// The author of changes in the audit log.
const AUTHOR: &str = "join";

/// The direct sender of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Caller {
    JoiningNode,
    ForwardingMember,
}

/// The join service of a member. Its callers have no certificate yet, only a join token.
pub(crate) struct JoinService<G> {
    group: G,
    identity: NodeIdentity,
    cluster: watch::Receiver<Arc<Cluster>>,
    /// The queue for callers with a valid join token.
    invited: Queue,
    /// The queue for callers whose token is expired or used up. A node whose response was lost
    /// repeats its request with a used-up token.
    spent_tokens: Queue,
    /// The queue for callers whose token is unknown. A new token may not have reached this node.
    unauthenticated: Queue,
    auth_failures: Arc<AuthFailures>,
    /// The join secret, with which this member authenticates itself to joining nodes.
    secret: Option<JoinSecret>,
}

/// The limits for one group of callers, so that unauthenticated clients can't use up the limits of
/// valid callers.
struct Queue {
    slots: Arc<Semaphore>,
    rates: WindowLimiter<IpAddr>,
}

impl Queue {
    fn new() -> Self {
        Self {
            slots: Arc::new(Semaphore::new(JOINS_MAX)),
            rates: WindowLimiter::new(RATE_LIMITS),
        }
    }

    /// Counts a request against the rate limit of its network, and waits for a free slot.
    async fn enter(&self, address: IpAddr) -> Result<OwnedSemaphorePermit, Status> {
        if !self.rates.admit(network(address), Instant::now()) {
            return Err(status(
                Code::Exhausted,
                "too many join requests: try again in 10 s",
            ));
        }
        let slot = self.slots.clone().acquire_owned().await;
        slot.map_err(|_| status(Code::Unavailable, "this node is shutting down"))
    }
}

impl<G: Group> JoinService<G> {
    pub(crate) fn new(
        group: G,
        identity: NodeIdentity,
        cluster: watch::Receiver<Arc<Cluster>>,
        auth_failures: Arc<AuthFailures>,
        secret: Option<JoinSecret>,
    ) -> Self {
        Self {
            group,
            identity,
            cluster,
            invited: Queue::new(),
            spent_tokens: Queue::new(),
            unauthenticated: Queue::new(),
            auth_failures,
            secret,
        }
    }

    /// The gRPC server for the peer port.
    pub(crate) fn server(self) -> JoinServer<Self> {
        JoinServer::new(self).max_decoding_message_size(REQUEST_BYTES_MAX)
    }

    /// Admits the node if this member is the leader, and forwards the request otherwise.
    async fn admit_or_forward(
        &self,
        request: JoinRequest,
        address: IpAddr,
        caller: Caller,
    ) -> Result<JoinReply, Status> {
        validate_request(&request)?;

        let is_leader = self.group.leader() == Some(self.identity.node_id);
        let digest = tokens::sha256_hex(request.token_secret.as_bytes());
        let cluster = self.cluster.borrow().clone();
        let entering = match find_token(&cluster, &request.token_id, &digest) {
            Ok(token) if is_usable(token) => self.invited.enter(address),
            Ok(_) => self.spent_tokens.enter(ANY_ADDRESS),
            // Only the leader is sure to know all tokens.
            Err(unknown) if is_leader => return Err(unknown),
            Err(_) => self.unauthenticated.enter(ANY_ADDRESS),
        };
        // Don't keep this version of the cluster state alive while the request is queued.
        drop(cluster);
        let slot = entering.await?;

        if is_leader {
            self.admit(request).await
        } else {
            self.forward(request, caller, slot).await
        }
    }

    /// Forwards a request to the leader, unless another member has already forwarded it.
    async fn forward(
        &self,
        request: JoinRequest,
        caller: Caller,
        slot: OwnedSemaphorePermit,
    ) -> Result<JoinReply, Status> {
        let leader = match self.group.leader() {
            Some(leader) if caller == Caller::JoiningNode => leader,
            _ => return Err(try_again("the cluster has no leader now")),
        };
        let channel = self.group.channel(leader).map_err(error_to_status)?;
        let mut request = Request::new(request);
        request
            .metadata_mut()
            .insert(FORWARDED_HEADER, MetadataValue::from_static("1"));

        // The caller must not be able to cancel the call. After many cancelled calls, the leader
        // would close the connection, which Raft uses too.
        let call = tokio::spawn(panics::catch_future(async move {
            let _slot = slot;
            timeout(JOIN_TIMEOUT, JoinClient::new(channel).join(request)).await
        }));
        // The task may have been cancelled, have panicked, or have timed out.
        let Ok(Ok(Ok(reply))) = call.await else {
            return Err(try_again("the leader did not answer"));
        };

        match reply {
            Ok(reply) => Ok(reply.into_inner()),
            // Only errors of the connection have a source. Refusals of the leader have none.
            Err(error) if std::error::Error::source(&error).is_some() => {
                let cause = "the leader can't be reached, so the cluster may have lost its quorum";
                let reason = format!("{cause} ({})", error.message());
                Err(status(Code::Unavailable, reason))
            }
            Err(rejection) => Err(rejection),
        }
    }

    /// On the leader, checks a request, adds the node to the cluster, and signs its certificate.
    async fn admit(&self, request: JoinRequest) -> Result<JoinReply, Status> {
        check_addresses(&request)?;
        let public_key = identity::csr_public_key(&request.csr_der)
            .map_err(|error| invalid(format!("the signing request is invalid: {error}")))?;

        let cluster = self.cluster.borrow().clone();
        let digest = tokens::sha256_hex(request.token_secret.as_bytes());
        check_token(&cluster, &request.token_id, &digest, &public_key)?;
        let replaced = self.find_replaced_member(&cluster, &request, &public_key)?;
        cluster
            .check_feature_level(request.feature_level)
            .map_err(|reason| status(Code::Conflict, reason.to_string()))?;
        let authority = identity::authority(&cluster).map_err(error_to_status)?;
        dial_back(&request.advertise, &public_key).await?;
        if request.dry_run {
            return Ok(JoinReply {
                admin_token_ids: cluster.admin_tokens.keys().cloned().collect(),
                ..self.base_reply(&cluster)
            });
        }

        if let Some(node_id) = replaced {
            // The new node answers at the member's address, so the member has lost its data. The
            // removal deletes the token, which the leader creates again.
            self.propose(ClusterChange::Remove { node_id }).await?;
            tracing::warn!(node = %node_id, "removed a member, because a new node has its address");
            let name = cluster.name_of(node_id);
            return Err(try_again(&format!("node {name} had this address")));
        }
        self.make_room(&public_key).await?;

        // Sign a test certificate first. If no certificate can contain the node's name, this must
        // fail before the node is admitted. The node has no id yet, so the test uses the leader's.
        let node = new_member(&request, public_key);
        let sign = |id| {
            authority
                .sign(&request.csr_der, id, &node)
                .map_err(|error| invalid(format!("no certificate can be made: {error}")))
        };
        sign(self.identity.node_id)?;

        let change = ClusterChange::Admit {
            token_id: request.token_id,
            token_digest: digest,
            node: node.clone(),
            feature_level: request.feature_level,
        };
        let id = admitted_id(self.propose(change).await?)?;
        tracing::info!(node = %id, name = node.name, address = node.address, "a node was admitted");

        let addresses = cluster.nodes.values().map(|node| node.address.clone());
        Ok(JoinReply {
            node_id: id.0,
            certificate_pem: sign(id)?,
            ca_pem: authority.certificate_pem.clone(),
            addresses: addresses.collect(),
            members: self.group.members(),
            ..self.base_reply(&cluster)
        })
    }

    /// Returns the member that already uses the new node's address with a different key. Only a
    /// node with the join secret may replace it. For any other node, this is an error.
    fn find_replaced_member(
        &self,
        cluster: &Cluster,
        request: &JoinRequest,
        public_key: &str,
    ) -> Result<Option<NodeId>, Status> {
        let address = &request.advertise;
        let owner = cluster
            .nodes
            .iter()
            .find(|(_, node)| node.address == *address && node.public_key != public_key);
        let Some((&id, _)) = owner else {
            return Ok(None);
        };
        if self.is_derived_from_secret(&request.token_id) {
            return Ok(Some(id));
        }

        let name = cluster.name_of(id);
        let reason =
            format!("node {name} already has the address {address}: remove that node first");
        Err(status(Code::Conflict, reason))
    }

    /// Evicts the oldest stopped member if the cluster is too full for the node with this key.
    async fn make_room(&self, public_key: &str) -> Result<(), Status> {
        let cluster = self.cluster.borrow().clone();
        let voters = self.group.voters();
        let other_members = cluster
            .nodes
            .values()
            .filter(|node| node.public_key != public_key)
            .count();
        if other_members < NODES_MAX {
            return Ok(());
        }

        // Ids are assigned in ascending order, so the first match is the oldest member.
        let spare = cluster
            .nodes
            .keys()
            .copied()
            .find(|id| cluster.is_stopped(*id) && is_spare(&cluster, &voters, *id));
        let Some(node_id) = spare else {
            return Ok(());
        };
        self.propose(ClusterChange::Evict { node_id }).await?;
        tracing::warn!(node = %node_id, "removed a stopped member, because the cluster is full");
        Ok(())
    }

    async fn propose(&self, change: ClusterChange) -> Result<ClusterOutcome, Status> {
        self.group
            .propose(change, AUTHOR)
            .await
            .map_err(error_to_status)
    }

    /// Returns the part of a reply that is the same for all nodes.
    fn base_reply(&self, cluster: &Cluster) -> JoinReply {
        JoinReply {
            cluster_id: self.identity.cluster_id.clone(),
            epoch: self.identity.epoch,
            restored_revision: cluster
                .founding
                .as_ref()
                .map_or(0, |founding| founding.restored_revision),
            ..JoinReply::default()
        }
    }

    /// True if this join token is derived from the join secret.
    fn is_derived_from_secret(&self, token_id: &str) -> bool {
        let Some(secret) = &self.secret else {
            return false;
        };
        self.identity
            .ca_sha256()
            .is_ok_and(|ca_sha256| secret.token(ca_sha256).id == token_id)
    }

    /// Returns the proof that this member has the join secret, or `None` if it has none.
    fn secret_proof(&self) -> Option<String> {
        let secret = self.secret.as_ref()?;
        let ca_sha256 = self.identity.ca_sha256().ok()?;
        Some(secret.proof(&ca_sha256))
    }

    /// True if the connection's client certificate has the key of a current member.
    fn is_member(&self, connection: &raft::PeerConnection) -> bool {
        let Some(certificate) = &connection.certificate else {
            return false;
        };
        let cluster = self.cluster.borrow();
        let node = cluster.nodes.get(&certificate.node_id);
        node.is_some_and(|node| node.public_key == certificate.public_key)
    }
}

#[tonic::async_trait]
impl<G: Group> Join for JoinService<G> {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinReply>, Status> {
        let connection = request.extensions().get::<raft::PeerConnection>();
        let address = connection.map_or(ANY_ADDRESS, |connection| connection.address.ip());
        let is_forwarded = request.metadata().contains_key(FORWARDED_HEADER)
            && connection.is_some_and(|connection| self.is_member(connection));
        let caller = if is_forwarded {
            Caller::ForwardingMember
        } else {
            Caller::JoiningNode
        };
        let reply = self
            .admit_or_forward(request.into_inner(), address, caller)
            .await;

        // If a member has forwarded the request, that member logs the rejection, because it knows
        // the caller's address.
        if let Err(refused) = &reply
            && refused.code() == tonic::Code::Unauthenticated
            && !is_forwarded
        {
            self.auth_failures
                .refuse(PEER_PORT, address, None, refused.message());
        }

        let mut reply = reply?;
        reply.secret_proof = self.secret_proof().unwrap_or_default();
        Ok(Response::new(reply))
    }

    async fn check_eviction(
        &self,
        request: Request<EvictionRequest>,
    ) -> Result<Response<EvictionReply>, Status> {
        let node_id = NodeId(request.get_ref().node_id);
        let is_evicted = self.cluster.borrow().evicted.contains(&node_id);
        Ok(Response::new(EvictionReply { is_evicted }))
    }
}

/// Checks the protocol version and the size of every field. This comes first, because anyone can
/// send a request.
fn validate_request(request: &JoinRequest) -> Result<(), Status> {
    if request.protocol_min > PROTOCOL || request.protocol_max < PROTOCOL_MIN {
        let version: String = request.version.chars().take(VERSION_CHARS_SHOWN).collect();
        let reason = format!(
            "version {version} speaks protocols {} to {}, and this cluster {PROTOCOL_MIN} to \
             {PROTOCOL}: install a version that is nearer to {}",
            request.protocol_min,
            request.protocol_max,
            env!("CARGO_PKG_VERSION"),
        );
        return Err(invalid(reason));
    }

    if request.csr_der.len() > identity::CSR_BYTES_MAX {
        return Err(invalid("the signing request is larger than 1 KiB"));
    }

    let texts = [
        &request.name,
        &request.advertise,
        &request.admin,
        &request.version,
        &request.token_id,
        &request.token_secret,
        &request.zone,
    ];
    let has_invalid_text = texts
        .iter()
        .any(|text| text.len() > TEXT_BYTES_MAX || text.chars().any(char::is_control));
    if has_invalid_text {
        return Err(invalid(
            "a name, address, zone, version or token is longer than 300 bytes or contains control \
             characters",
        ));
    }
    Ok(())
}

fn check_addresses(request: &JoinRequest) -> Result<(), Status> {
    identity::check_address("the advertised address", &request.advertise)
        .map_err(error_to_status)?;
    identity::check_address("the admin address", &request.admin).map_err(error_to_status)
}

/// Finds the token with this id and the SHA-256 of its secret, whether or not it still admits
/// nodes.
fn find_token<'c>(cluster: &'c Cluster, id: &str, digest: &str) -> Result<&'c JoinToken, Status> {
    let token = cluster
        .join_tokens
        .get(id)
        .filter(|token| tokens::constant_time_eq(&token.digest, digest));
    token.ok_or_else(|| {
        let reason =
            "the join token is unknown, or was deleted or used up long ago: create another one";
        status(Code::Unauthenticated, reason)
    })
}

fn is_usable(token: &JoinToken) -> bool {
    token.uses_left > 0 && token.expires_at_ms > Timestamp::now().as_millis()
}

/// Checks that the token admits this key now. The log entry that admits the node checks it again.
fn check_token(cluster: &Cluster, id: &str, digest: &str, public_key: &str) -> Result<(), Status> {
    let refused = |reason: &str| Err(status(Code::Unauthenticated, reason));
    let token = find_token(cluster, id, digest)?;

    // A node whose reply was lost is a member already, and may have used up the token itself.
    let is_member = cluster
        .nodes
        .values()
        .any(|node| node.public_key == public_key);
    if is_member {
        return Ok(());
    }
    if token.expires_at_ms <= Timestamp::now().as_millis() {
        return refused("the join token has expired: create another one");
    }
    if token.uses_left == 0 {
        return refused("the join token is used up: create another one");
    }
    Ok(())
}

/// Returns the joining node's entry for the list of members.
fn new_member(request: &JoinRequest, public_key: String) -> ClusterMember {
    ClusterMember {
        name: request.name.clone(),
        address: request.advertise.clone(),
        admin: request.admin.clone(),
        public_key,
        version: request.version.clone(),
        joined_at_ms: 0, // set when the entry is applied
        voting: Voting {
            zone: request.zone.clone(),
            never_votes: request.never_votes,
            voters_max: request.voters_max,
        },
        presence: Presence::Running,
    }
}

/// Returns the id of the new member from the outcome of [`ClusterChange::Admit`].
fn admitted_id(outcome: ClusterOutcome) -> Result<NodeId, Status> {
    match outcome {
        ClusterOutcome::Admitted(id) => Ok(id),
        ClusterOutcome::Refused { code, reason } => Err(status(code, reason)),
        ClusterOutcome::Done | ClusterOutcome::Purged(_) => {
            Err(try_again("the node was not admitted"))
        }
    }
}

/// Connects to this address, and checks that the server has the private key for `public_key`.
async fn dial_back(address: &str, public_key: &str) -> Result<(), Status> {
    let expected = public_key.to_owned();
    let check: Box<ServerCheck> =
        Box::new(move |leaf, _, _| match identity::leaf_public_key(leaf) {
            Ok(presented) if presented == expected => Ok(()),
            _ => Err(CertificateError::ApplicationVerificationFailure.into()),
        });

    let reason = match timeout(DIAL_BACK_TIMEOUT, connect_checked(address, check)).await {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(error)) => match tls_error(&error) {
            Some(rustls::Error::InvalidCertificate(_)) => {
                "another node or program answers there".to_owned()
            }
            _ => error.to_string(),
        },
        Err(_) => "no answer within 3 s".to_owned(),
    };
    let advice = "check --advertise, and the network between the nodes";
    Err(invalid(format!(
        "address {address} can't be dialled back: {reason}; {advice}"
    )))
}

fn invalid(reason: impl Into<String>) -> Status {
    status(Code::Invalid, reason)
}

fn try_again(reason: &str) -> Status {
    status(Code::Unavailable, format!("{reason}: try again"))
}

fn error_to_status(error: impl Into<identity::Error>) -> Status {
    let error = error.into();
    status(error.code(), error.to_string())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_queue_handles_only_a_few_requests_at_a_time() {
        let queue = Queue::new();
        let mut slots = Vec::new();
        for _ in 0..JOINS_MAX {
            slots.push(queue.enter(ANY_ADDRESS).await.unwrap());
        }
        assert!(queue.enter(ANY_ADDRESS).now_or_never().is_none());
        slots.pop();
        assert!(queue.enter(ANY_ADDRESS).now_or_never().is_some());
    }
}
