//! Decides for every call on the peer port whether the caller may make it, before any of the
//! request's body is read.

use std::{
    convert::Infallible,
    future::Future,
    net::IpAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use cluster_proto::{peer::join_server, raft::raft_server};
use http::{Request, Response};
use model::NodeId;
use tokio::time::Instant;
use tonic::{Code, Status, body::Body, metadata::MetadataValue, service::Routes};
use tower::{Service, ServiceExt};

use crate::{
    Consensus,
    allowance::Allowance,
    budget::{Budgeted, Budgets, Reserved},
    directory::{PeerCertificate, PeerConnection, Standing},
    roll_call,
};

/// The call that returns the members.
const MEMBERS_PATH: &str = "/phalanx.raft.Raft/Members";
/// Members are asked at most once in this time, because anyone can claim to be a new member.
const MEMBERS_INTERVAL: Duration = Duration::from_millis(250);

/// The metadata key that marks a rejection because the caller was removed from the cluster.
const REMOVED: &str = "phalanx-removed";

/// True if a member refused the call of this node because the cluster has removed it.
pub(crate) fn says_removed(refusal: &Status) -> bool {
    refusal.code() == Code::PermissionDenied && refusal.metadata().contains_key(REMOVED)
}

/// The member that makes a call. Set in the request's extensions once the call is authorized.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerId(pub NodeId);

/// A callback for each call that is rejected because of its caller. It gets the caller's address
/// and the reason.
pub type OnRefusal = Arc<dyn Fn(IpAddr, &str) + Send + Sync>;

/// The services of the peer port. Each call is authorized before it reaches them. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Authorized {
    consensus: Consensus,
    routes: Routes,
    budgets: Arc<Budgets>,
    on_refusal: OnRefusal,
}

impl Authorized {
    pub(crate) fn new(consensus: Consensus, routes: Routes, on_refusal: OnRefusal) -> Self {
        // Otherwise axum builds its routing table with the first call to each clone.
        Self { consensus, routes: routes.prepare(), budgets: Arc::default(), on_refusal }
    }

    pub(crate) fn consensus(&self) -> &Consensus {
        &self.consensus
    }
}

impl<B> Service<Request<B>> for Authorized
where
    B: http_body::Body<Data = bytes::Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let Self { consensus, routes, budgets, on_refusal } = self.clone();
        Box::pin(async move {
            let connection = request.extensions().get::<PeerConnection>();
            let certificate = connection.and_then(|connection| connection.certificate.clone());
            match authorize(&consensus, request.uri().path(), certificate).await {
                Ok(Access::Member(peer)) => {
                    // A new member may have been unknown at its handshake.
                    if let Some(allowance) = request.extensions().get::<Allowance>() {
                        allowance.lift();
                    }
                    request.extensions_mut().insert(peer);
                    let reserved = Reserved::default();
                    let budget = budgets.budget_of(peer.0);
                    let answered =
                        routes.oneshot(request.map(|body| Budgeted::new(body, budget, reserved.clone())));
                    let answer = answered.await;
                    drop(reserved);
                    answer
                }
                Ok(Access::Join) => routes.oneshot(request).await,
                // This happens in a normal join or removal, so it is not logged as a refusal.
                Ok(Access::RaftOnly(id)) => Ok(Status::permission_denied(format!(
                    "node {id} is about to join or leave the cluster and may only make calls of the Raft group"
                ))
                .into_http()),
                Err(status) => {
                    if let Some(connection) = connection {
                        on_refusal(connection.address.ip(), status.message());
                    }
                    Ok(status.into_http())
                }
            }
        })
    }
}

/// What the caller of a service may do.
enum Access {
    /// Everyone may ask to join.
    Join,
    /// This member may make the call.
    Member(PeerId),
    /// This node is joining or leaving, and has called another service than Raft.
    RaftOnly(NodeId),
}

/// Decides about a call of `path`. Fails for strangers and removed nodes.
async fn authorize(
    consensus: &Consensus,
    path: &str,
    certificate: Option<PeerCertificate>,
) -> Result<Access, Status> {
    let service = path.trim_start_matches('/').split('/').next().unwrap_or_default();
    if service == join_server::SERVICE_NAME {
        return Ok(Access::Join);
    }
    let certificate =
        certificate.ok_or_else(|| Status::unauthenticated("only members may make this call"))?;
    // Nodes that start at the same time ask each other for the members, and must not wait for each
    // other.
    if path != MEMBERS_PATH {
        consensus.directory().first_roll_call().await;
    }
    match recognise(consensus, &certificate).await {
        Standing::Member => Ok(Access::Member(PeerId(certificate.node_id))),
        Standing::RaftOnly if service == raft_server::SERVICE_NAME => {
            Ok(Access::Member(PeerId(certificate.node_id)))
        }
        Standing::RaftOnly => Ok(Access::RaftOnly(certificate.node_id)),
        Standing::Unknown => Err(Status::permission_denied(format!(
            "none of the members that this node can reach knows node {} with this public key",
            certificate.node_id
        ))),
        Standing::Removed(reason) => {
            let mut refusal = Status::permission_denied(reason);
            refusal.metadata_mut().insert(REMOVED, MetadataValue::from_static("1"));
            Err(refusal)
        }
        Standing::Stranger(reason) => Err(Status::permission_denied(reason)),
    }
}

/// Returns the status of the certificate's holder. Asks the other members if it is unknown, because
/// a node that was off for a while may not know the current leader.
pub(crate) async fn recognise(consensus: &Consensus, certificate: &PeerCertificate) -> Standing {
    let standing = consensus.directory().standing(certificate);
    if standing != Standing::Unknown {
        return standing;
    }
    let mut asked = consensus.members_asked().clone().lock_owned().await;
    // Another call may have asked the members in the meantime.
    let standing = consensus.directory().standing(certificate);
    if standing != Standing::Unknown || asked.is_some_and(|at: Instant| at.elapsed() < MEMBERS_INTERVAL) {
        return standing;
    }
    // The roll call runs in its own task. Otherwise a caller could cancel each roll call and start
    // the next one at once.
    let asker = consensus.clone();
    let asking = tokio::spawn(async move {
        roll_call::ask(&asker).await;
        *asked = Some(Instant::now());
    });
    // The task only fails if the node stops.
    let _ = asking.await;
    consensus.directory().standing(certificate)
}
