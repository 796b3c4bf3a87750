//! The members' side of the join protocol.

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
        Cluster, ClusterChange, ClusterOutcome, JoinToken, NODES_MAX, Node, Presence, Voting,
    },
};
use rustls::CertificateError;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    time::timeout,
};
use tonic::{Request, Response, Status};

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
const FORWARDED: &str = "phalanx-forwarded";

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

    async fn forward(
        &self,
        request: JoinRequest,
        forwarded: bool,
        slot: OwnedSemaphorePermit,
    ) -> Result<JoinReply, Status> {
        let nobody = || {
            status(
                Code::Unavailable,
                "the cluster has no leader now: try again",
            )
        };
        let leader = self
            .group
            .leader()
            .filter(|_| !forwarded)
            .ok_or_else(nobody)?;
        let channel = self.group.channel(leader).map_err(refusal)?;
        let mut request = Request::new(request);
        request
            .metadata_mut()
            .insert(FORWARDED, tonic::metadata::MetadataValue::from_static("1"));

        // The caller must not be able to cancel the call. After many cancelled calls, the leader
        // would close the connection, which Raft uses too.
        let call = tokio::spawn(panics::catch_future(async move {
            let _slot = slot;
            timeout(JOIN_TIMEOUT, JoinClient::new(channel).join(request))
                .await
                .ok()
        }));
        let silent = || status(Code::Unavailable, "the leader did not answer: try again");
        match call
            .await
            .ok()
            .and_then(Result::ok)
            .flatten()
            .ok_or_else(silent)?
        {
            // Only errors of the connection have a source. Refusals of the leader have none.
            Err(error) if std::error::Error::source(&error).is_some() => {
                let cause = "the leader can't be reached, so the cluster may have lost its quorum";
                Err(status(
                    Code::Unavailable,
                    format!("{cause} ({})", error.message()),
                ))
            }
            reply => reply.map(Response::into_inner),
        }
    }

    async fn admit(&self, request: JoinRequest) -> Result<JoinReply, Status> {
        check_addresses(&request)?;
        let public_key = identity::csr_public_key(&request.csr_der).map_err(|error| {
            status(
                Code::Invalid,
                format!("the signing request is invalid: {error}"),
            )
        })?;
        let cluster = self.cluster.borrow().clone();
        let digest = tokens::sha256_hex(request.token_secret.as_bytes());
        check_token(&cluster, &request.token_id, &digest, &public_key)?;

        let replaced = find_address_owner(&cluster, &request.advertise, &public_key);
        if let Some(id) = replaced.filter(|_| !self.is_derived_from_secret(&request.token_id)) {
            let name = cluster.name_of(id);
            let address = &request.advertise;
            let reason =
                format!("node {name} already has the address {address}: remove that node first");
            return Err(status(Code::Conflict, reason));
        }

        let checked = cluster.check_feature_level(request.feature_level);
        checked.map_err(|reason| status(Code::Conflict, reason.to_string()))?;
        let authority = identity::authority(&cluster).map_err(refusal)?;
        dial_back(&request.advertise, &public_key)
            .await
            .map_err(|reason| {
                let address = &request.advertise;
                let advice = "check --advertise, and the network between the nodes";
                status(
                    Code::Invalid,
                    format!("address {address} can't be dialled back: {reason}; {advice}"),
                )
            })?;

        if request.dry_run {
            return Ok(self.describe(&cluster));
        }
        if let Some(node_id) = replaced {
            // The new node answers at the member's address, so the member has lost its data. The
            // removal deletes the token, which the leader creates again (docs/adr/0066).
            let removed = self
                .group
                .propose(ClusterChange::Remove { node_id }, "join")
                .await;
            removed.map_err(refusal)?;
            tracing::warn!(node = %node_id, "removed a member, because a new node has its address");
            let name = cluster.name_of(node_id);
            return Err(status(
                Code::Unavailable,
                format!("node {name} had this address: try again"),
            ));
        }

        self.make_room(&public_key).await?;
        let node = Node {
            name: request.name,
            address: request.advertise,
            admin: request.admin,
            public_key,
            version: request.version,
            joined_at_ms: 0, // set when the entry is applied
            voting: Voting {
                zone: request.zone,
                never_votes: request.never_votes,
                voters_max: request.voters_max,
            },
            presence: Presence::Running,
        };

        // Signs a test certificate first. If no certificate can contain the node's name, this must
        // fail before the node is admitted.
        let sign = |id| {
            let signed = authority.sign(&request.csr_der, id, &node);
            signed.map_err(|error| {
                status(
                    Code::Invalid,
                    format!("no certificate can be made: {error}"),
                )
            })
        };
        sign(self.identity.node_id)?;

        let change = ClusterChange::Admit {
            token_id: request.token_id,
            token_digest: digest,
            node: node.clone(),
            feature_level: request.feature_level,
        };
        let outcome = self.group.propose(change, "join").await.map_err(refusal)?;
        let id = match outcome {
            ClusterOutcome::Admitted(id) => id,
            ClusterOutcome::Refused { code, reason } => return Err(status(code, reason)),
            ClusterOutcome::Done | ClusterOutcome::Purged(_) => {
                return Err(status(
                    Code::Unavailable,
                    "the node was not admitted: try again",
                ));
            }
        };
        tracing::info!(node = %id, name = node.name, address = node.address, "a node was admitted");
        Ok(JoinReply {
            node_id: id.0,
            certificate_pem: sign(id)?,
            ca_pem: authority.certificate_pem.clone(),
            addresses: cluster
                .nodes
                .values()
                .map(|node| node.address.clone())
                .collect(),
            members: self.group.members(),
            ..self.describe(&cluster)
        })
    }

    /// Evicts the oldest stopped member if the cluster is too full for the node with this key.
    async fn make_room(&self, public_key: &str) -> Result<(), Status> {
        let (cluster, voters) = (self.cluster.borrow().clone(), self.group.voters());
        let is_full = cluster
            .nodes
            .values()
            .filter(|node| node.public_key != public_key)
            .count()
            >= NODES_MAX;
        let mut stopped = cluster
            .nodes
            .keys()
            .copied()
            .filter(|id| is_full && cluster.is_stopped(*id));
        let Some(node_id) = stopped.find(|id| is_spare(&cluster, &voters, *id)) else {
            return Ok(());
        };
        self.group
            .propose(ClusterChange::Evict { node_id }, "join")
            .await
            .map_err(refusal)?;
        tracing::warn!(node = %node_id, "removed a stopped member, because the cluster is full");
        Ok(())
    }

    /// Returns the part of a reply that is the same for all nodes.
    fn describe(&self, cluster: &Cluster) -> JoinReply {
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
        let secret = self.secret.as_ref().zip(self.identity.ca_sha256().ok());
        secret.is_some_and(|(secret, ca_sha256)| secret.token(ca_sha256).id == token_id)
    }

    fn is_member(&self, connection: &raft::PeerConnection) -> bool {
        let cluster = self.cluster.borrow();
        connection.certificate.as_ref().is_some_and(|certificate| {
            let node = cluster.nodes.get(&certificate.node_id);
            node.is_some_and(|node| node.public_key == certificate.public_key)
        })
    }

    async fn answer(
        &self,
        request: JoinRequest,
        address: IpAddr,
        forwarded: bool,
    ) -> Result<JoinReply, Status> {
        validate_request(&request)?;
        let leads = self.group.leader() == Some(self.identity.node_id);
        let digest = tokens::sha256_hex(request.token_secret.as_bytes());
        let is_usable = |token: &JoinToken| {
            token.uses_left > 0 && token.expires_at_ms > Timestamp::now().as_millis()
        };
        let invited = find_token(&self.cluster.borrow(), &request.token_id, &digest).map(is_usable);
        let slot = match invited {
            Err(unknown) if leads => return Err(unknown),
            Ok(true) => self.invited.enter(address).await?,
            // All addresses share one rate limit, so that they can't keep the leader busy.
            Ok(false) => {
                self.spent_tokens
                    .enter(Ipv4Addr::UNSPECIFIED.into())
                    .await?
            }
            Err(_) => {
                self.unauthenticated
                    .enter(Ipv4Addr::UNSPECIFIED.into())
                    .await?
            }
        };
        if leads {
            self.admit(request).await
        } else {
            self.forward(request, forwarded, slot).await
        }
    }
}

#[tonic::async_trait]
impl<G: Group> Join for JoinService<G> {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinReply>, Status> {
        let connection = request.extensions().get::<raft::PeerConnection>();
        let address = connection.map_or(Ipv4Addr::UNSPECIFIED.into(), |connection| {
            connection.address.ip()
        });
        let forwarded = request.metadata().contains_key(FORWARDED)
            && connection.is_some_and(|connection| self.is_member(connection));
        let reply = self.answer(request.into_inner(), address, forwarded).await;

        // If a member has forwarded the request, that member logs the rejection, because it knows
        // the caller's address.
        if let Err(refused) = &reply
            && refused.code() == tonic::Code::Unauthenticated
            && !forwarded
        {
            self.auth_failures
                .refuse(PEER_PORT, address, None, refused.message());
        }
        reply.map(|reply| {
            let proof = self.secret.as_ref().zip(self.identity.ca_sha256().ok());
            let secret_proof = proof
                .map(|(secret, ca_sha256)| secret.proof(&ca_sha256))
                .unwrap_or_default();
            Response::new(JoinReply {
                secret_proof,
                ..reply
            })
        })
    }

    async fn check_eviction(
        &self,
        request: Request<EvictionRequest>,
    ) -> Result<Response<EvictionReply>, Status> {
        let is_evicted = self
            .cluster
            .borrow()
            .evicted
            .contains(&NodeId(request.get_ref().node_id));
        Ok(Response::new(EvictionReply { is_evicted }))
    }
}

/// Checks the protocol version and the size of every field. This comes first, because anyone can
/// send a request.
fn validate_request(request: &JoinRequest) -> Result<(), Status> {
    if request.protocol_min > PROTOCOL || request.protocol_max < PROTOCOL_MIN {
        let reason = format!(
            "version {} speaks protocols {} to {}, and this cluster {PROTOCOL_MIN} to {PROTOCOL}: \
             install a version that is nearer to {}",
            request.version.chars().take(40).collect::<String>(),
            request.protocol_min,
            request.protocol_max,
            env!("CARGO_PKG_VERSION"),
        );
        return Err(status(Code::Invalid, reason));
    }

    if request.csr_der.len() > identity::CSR_BYTES_MAX {
        return Err(status(
            Code::Invalid,
            "the signing request is larger than 1 KiB",
        ));
    }

    let JoinRequest {
        name,
        advertise,
        admin,
        version,
        token_id,
        token_secret,
        zone,
        ..
    } = request;
    let texts = [
        name,
        advertise,
        admin,
        version,
        token_id,
        token_secret,
        zone,
    ];
    if texts
        .iter()
        .any(|text| text.len() > TEXT_BYTES_MAX || text.chars().any(char::is_control))
    {
        return Err(status(
            Code::Invalid,
            "a name, address, zone, version or token is longer than 300 bytes or contains control \
             characters",
        ));
    }
    Ok(())
}

fn check_addresses(request: &JoinRequest) -> Result<(), Status> {
    identity::check_address("the advertised address", &request.advertise).map_err(refusal)?;
    identity::check_address("the admin address", &request.admin).map_err(refusal)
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

/// Checks that the token admits this key now. The log entry that admits the node checks it again.
fn check_token(cluster: &Cluster, id: &str, digest: &str, public_key: &str) -> Result<(), Status> {
    let refused = |reason: &str| Err(status(Code::Unauthenticated, reason));
    let token = find_token(cluster, id, digest)?;
    if cluster
        .nodes
        .values()
        .any(|node| node.public_key == public_key)
    {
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

/// Returns the member that already uses this address with a different key.
fn find_address_owner(cluster: &Cluster, address: &str, public_key: &str) -> Option<NodeId> {
    let mut members = cluster.nodes.iter();
    members
        .find(|(_, node)| node.address == address && node.public_key != public_key)
        .map(|(id, _)| *id)
}

/// Connects to this address, and checks that the server has the private key for `public_key`.
async fn dial_back(address: &str, public_key: &str) -> Result<(), String> {
    let expected = public_key.to_owned();
    let check: Box<ServerCheck> =
        Box::new(move |leaf, _, _| match identity::leaf_public_key(leaf) {
            Ok(found) if found == expected => Ok(()),
            _ => Err(CertificateError::ApplicationVerificationFailure.into()),
        });
    let dialled = timeout(DIAL_BACK_TIMEOUT, connect_checked(address, check)).await;
    dialled
        .map_err(|_| "no answer within 3 s")?
        .map(drop)
        .map_err(|error| match tls_error(&error) {
            Some(rustls::Error::InvalidCertificate(_)) => {
                "another node or program answers there".to_owned()
            }
            _ => error.to_string(),
        })
}

fn refusal(error: impl Into<identity::Error>) -> Status {
    let error = error.into();
    status(error.code(), error.to_string())
}
