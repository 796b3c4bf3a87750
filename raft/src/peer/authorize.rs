//! Decides for every call on the peer port whether the caller may make it, before any of the
//! request's body is read. Calls of members are authorized again for each frame of the body.

#[cfg(test)]
mod tests;

use std::{
    convert::Infallible,
    net::IpAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use cluster_proto::{peer::join_server, raft::raft_server};
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body::{Body, Frame};
use model::NodeId;
use tonic::{Code, Status, metadata::MetadataValue, service::Routes};
use tower::{BoxError, Service, ServiceExt};

use crate::peer::{
    authenticate::Authenticator,
    budget::{BudgetedBody, Budgets, Reservation},
    directory::{PeerCertificate, PeerConnection, PeerStatus},
    preauth_limit::PreauthLimit,
};

/// The path of a probe.
const PROBE_PATH: &str = "/phalanx.raft.Raft/Probe";

/// The metadata key that marks a rejection because the caller was removed from the cluster.
const REMOVED_METADATA_KEY: &str = "phalanx-removed";

/// True if a member refused the call of this node because the cluster has removed it.
pub(crate) fn is_removal_refusal(refusal: &Status) -> bool {
    refusal.code() == Code::PermissionDenied
        && refusal.metadata().contains_key(REMOVED_METADATA_KEY)
}

/// The member that makes a call. Set in the request's extensions once the call is authorized.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerId(pub NodeId);

/// A callback for each call that is rejected because of its caller, and for each connection of a
/// removed node or with a forged certificate. It gets the caller's address and the reason.
pub type OnRefusal = Arc<dyn Fn(IpAddr, &str) + Send + Sync>;

/// The services of the peer port. Each call is authorized before it reaches them. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Authorized {
    authenticator: Authenticator,
    routes: Routes,
    budgets: Arc<Budgets>,
    on_refusal: OnRefusal,
}

impl Authorized {
    pub(crate) fn new(
        authenticator: Authenticator,
        routes: Routes,
        budgets: Arc<Budgets>,
        on_refusal: OnRefusal,
    ) -> Self {
        // Prepare the routes once. Otherwise axum rebuilds its routing table for each clone.
        Self {
            authenticator,
            routes: routes.prepare(),
            budgets,
            on_refusal,
        }
    }

    pub(crate) fn authenticator(&self) -> &Authenticator {
        &self.authenticator
    }

    /// Reports a caller that is refused before it has made a call.
    pub(crate) fn report_refusal(&self, address: IpAddr, reason: &str) {
        (self.on_refusal)(address, reason);
    }
}

impl<B> Service<Request<B>> for Authorized
where
    B: Body<Data = bytes::Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let Self {
            authenticator,
            routes,
            budgets,
            on_refusal,
        } = self.clone();
        Box::pin(async move {
            let connection = request.extensions().get::<PeerConnection>();
            let certificate = connection.and_then(|connection| connection.certificate.as_ref());
            let address = connection.map(|connection| connection.address.ip());
            let refuse = move |status: Status| {
                if let Some(address) = address {
                    on_refusal(address, status.message());
                }
                status
            };

            let caller = match authorize(&authenticator, request.uri().path(), certificate).await {
                Ok(Access::Member(caller)) => caller,
                Ok(Access::Join) => {
                    return dispatch(routes, request.map(tonic::body::Body::new)).await;
                }
                Ok(Access::RaftOnly(id)) => return Ok(raft_only_refusal(id).into_http()),
                Err(status) => return Ok(refuse(status).into_http()),
            };

            let node_id = caller.certificate.node_id;
            // Lift the pre-auth limit now, because a new member may have been unknown at the
            // handshake.
            if let Some(preauth_limit) = request.extensions().get::<PreauthLimit>() {
                preauth_limit.lift();
            }
            request.extensions_mut().insert(PeerId(node_id));

            // Runs for each frame of the body, because the caller may be removed during the call.
            let check = move || {
                let peer_status = authenticator.directory.status(&caller.certificate);
                match caller.may_call(peer_status) {
                    Ok(true) => Ok(()),
                    Ok(false) => Err(raft_only_refusal(node_id)),
                    Err(status) => Err(refuse(status)),
                }
            };
            let reserved = Reservation::default();
            let budget = budgets.budget_of(node_id);
            let request = request
                .map(|body| BudgetedBody::new(body, budget, reserved.clone()))
                .map(|inner| tonic::body::Body::new(CheckedBody { inner, check }));

            let answer = dispatch(routes, request).await;
            // The decoded message outlives the body, so its memory stays reserved until here.
            drop(reserved);
            answer
        })
    }
}

/// Passes a call to its service. A panic only fails this call, except in the Raft service.
async fn dispatch(
    routes: Routes,
    request: Request<tonic::body::Body>,
) -> Result<Response<tonic::body::Body>, Infallible> {
    if service_name(request.uri().path()) == raft_server::SERVICE_NAME {
        return routes.oneshot(request).await;
    }

    let uri = request.uri().clone();
    panics::catch_future(routes.oneshot(request))
        .await
        .unwrap_or_else(|panic| {
            panic
                .label("path", uri.path())
                .report(panics::Operation::Admin);
            let reason = "a bug has ended the call: see the log of the called node";
            Ok(Status::internal(reason).into_http())
        })
}

/// Returns the gRPC service of a path: `phalanx.raft.Raft` for `/phalanx.raft.Raft/Probe`.
fn service_name(path: &str) -> &str {
    path.trim_start_matches('/')
        .split('/')
        .next()
        .unwrap_or_default()
}

/// The answer to a node that may only call Raft. This happens in a normal join or removal, so it is
/// not logged as a refusal.
fn raft_only_refusal(id: NodeId) -> Status {
    Status::permission_denied(format!(
        "node {id} is about to join or leave the cluster and may only make calls of the Raft group"
    ))
}

/// What the caller of a service may do.
enum Access {
    /// Everyone may ask to join.
    Join,
    /// This member may make the call.
    Member(Caller),
    /// The caller is joining or leaving, and has called a service other than Raft.
    RaftOnly(NodeId),
}

/// The caller of a service that is only for members.
struct Caller {
    certificate: PeerCertificate,
    calls_raft: bool,
}

impl Caller {
    /// Returns `false` if the caller may only call Raft, but calls another service. Fails for
    /// unauthenticated callers and removed nodes.
    fn may_call(&self, status: PeerStatus) -> Result<bool, Status> {
        match status {
            PeerStatus::Member => Ok(true),
            PeerStatus::RaftOnly => Ok(self.calls_raft),
            PeerStatus::Unknown => Err(Status::permission_denied(format!(
                "none of the members that this node can reach knows node {} with this public key",
                self.certificate.node_id
            ))),
            PeerStatus::Removed(reason) => {
                let mut refusal = Status::permission_denied(reason);
                refusal
                    .metadata_mut()
                    .insert(REMOVED_METADATA_KEY, MetadataValue::from_static("1"));
                Err(refusal)
            }
            PeerStatus::Impostor(reason) => Err(Status::permission_denied(reason)),
        }
    }
}

/// Authorizes a call to `path`. Fails for unauthenticated callers and removed nodes.
async fn authorize(
    authenticator: &Authenticator,
    path: &str,
    certificate: Option<&PeerCertificate>,
) -> Result<Access, Status> {
    let service = service_name(path);
    if service == join_server::SERVICE_NAME {
        return Ok(Access::Join);
    }

    let certificate =
        certificate.ok_or_else(|| Status::unauthenticated("only members may make this call"))?;
    // After a start, first learn from the other members which nodes were removed. Their probes for
    // the member list must not wait for that, so the handler of a probe decides itself.
    if path != PROBE_PATH {
        authenticator.directory.wait_for_first_probe().await;
    }

    let caller = Caller {
        certificate: certificate.clone(),
        calls_raft: service == raft_server::SERVICE_NAME,
    };
    let peer_status = authenticator.authenticate(certificate).await;
    if caller.may_call(peer_status)? {
        Ok(Access::Member(caller))
    } else {
        Ok(Access::RaftOnly(certificate.node_id))
    }
}

/// A request body that fails as soon as `check` fails. Otherwise a member could begin a call, and
/// finish it after its own removal.
struct CheckedBody<B, F> {
    inner: B,
    check: F,
}

impl<B, F> Body for CheckedBody<B, F>
where
    B: Body<Error: Into<BoxError>> + Unpin,
    F: Fn() -> Result<(), Status> + Unpin,
{
    type Data = B::Data;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, BoxError>>> {
        let frame = ready!(Pin::new(&mut self.inner).poll_frame(cx));
        // Also check at the end of the body: tonic starts the call only then.
        (self.check)()?;
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }
}
