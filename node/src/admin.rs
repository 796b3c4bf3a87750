//! The admin API: REST with JSON. It is served over TLS with bearer tokens, and on a local socket
//! that only administrators of the machine can open.
//!
//! `server` accepts requests, `api` has the handlers, and this file dispatches each request.

mod allowance;
pub(crate) mod api;
pub(crate) mod server;
#[cfg(test)]
mod tests;

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::Poll,
    time::Duration,
};

use base::{budget::Permit, clock, hex};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, header, request::Parts};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body as _, Incoming};
use model::{
    Code,
    api::{CommonParameters, PathValues},
    event::{Action, Tool},
};
use tokio::{sync::Semaphore, task::block_in_place};

use self::{
    api::all_endpoints,
    server::{
        ApiError, Body, Context, Endpoint, Origin, access::check_access, compression::decompress,
        listen::Api, memory, reply,
    },
};
pub(crate) use self::{
    api::{
        check_operations, document_violations,
        metrics::{computed_metrics, register_build_info},
        openapi_document, prunes_all, write_initial, write_served,
    },
    server::{
        STOP_GRACE,
        listen::{serve_socket, serve_tls},
        outage::Outage,
        public_certificate::with_public_certificate,
    },
};
use crate::{node::Node, os::descriptors::Descriptors};

/// The time limit for a request, including the time that it waits for other nodes. It restarts
/// while the body arrives, or while large changes are transferred between nodes or worked on.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);
/// How many handlers of one [`Lane`] may compute at once. More would take the CPU from Raft and
/// from clients.
const HANDLER_THREADS_MAX: usize = 8;
/// The paths below `/v1` at which access is granted and revoked.
const ACCESS_RESOURCES: [&str; 9] = [
    "cluster",
    "consumers",
    "issuers",
    "keys",
    "login",
    "revocations",
    "sso",
    "teams",
    "tokens",
];
/// How much of an oversized body is read and discarded before the error response is sent.
const DISCARDED_BYTES_MAX: usize = 64 << 20;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an unauthenticated client may take to send the body of a login.
const LOGIN_BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length of the method and path in the history, in characters. Object names are shorter.
const ACTION_CHARS_MAX: usize = 300;
/// The number of random bytes in a request id.
const REQUEST_ID_BYTES: usize = 8;

impl Api for Node {
    fn descriptors(&self) -> &Descriptors {
        &self.descriptors
    }

    fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        origin: &Origin,
    ) -> BoxFuture<'_, Response<Body>> {
        Box::pin(async move { answer(&self, request, origin).await })
    }
}

async fn answer(node: &Arc<Node>, request: Request<Incoming>, origin: &Origin) -> Response<Body> {
    let request_id = hex::encode(&crate::tokens::random::<REQUEST_ID_BYTES>());
    let method = request.method().clone();
    let path = request.uri().path().to_owned();

    let body_bytes = AtomicU64::new(0);
    let routing = pin!(async {
        let routed = route(node, request, origin, &request_id, &body_bytes);
        match panics::catch_future(routed).await {
            Ok(result) => result,
            Err(panic) => Err(report_panic(panic, &method, &path, &request_id)),
        }
    });
    // Bytes of the body and bytes that move between nodes both restart the timeout.
    let progress = || body_bytes.load(Ordering::Relaxed) + transferred_bytes(node);

    // The member stops after the grace period, so the request could not finish.
    let stopped = async {
        node.stopping().cancelled().await;
        tokio::time::sleep(STOP_GRACE).await;
    };
    let result = tokio::select! {
        result = with_progress_timeout(routing, progress) => result,
        () = stopped => Err(ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "unknown_outcome",
            "the node has stopped. Repeat the request at another node with the same \
             idempotency key",
        )),
    };

    let mut response = result.unwrap_or_else(|error| {
        error
            .blame_disk(|| storage_fault(node))
            .response(&request_id)
    });
    tracing::debug!(%method, path, status = response.status().as_u16(), request_id, "admin");
    if let Ok(id) = base::header_value::from_text(&request_id) {
        response.headers_mut().insert("x-request-id", id);
    }
    response
}

/// Logs the panic of a handler, and returns the error for the client.
fn report_panic(panic: panics::Panic, method: &Method, path: &str, request_id: &str) -> ApiError {
    panic
        .label("method", method.as_str())
        .label("path", path)
        .label("request_id", request_id)
        .report(panics::Operation::Admin);

    let detail = "a bug has ended this call. If it was a change, check whether it was made. Please \
                  report the line with this request id in the log of the node";
    ApiError::from_code(Code::Internal, detail)
}

/// Runs a request until it is answered, or until `progress` has not changed for
/// [`REQUEST_TIMEOUT`]. Large requests get extra time, see [`allowance`].
async fn with_progress_timeout<F>(
    mut routing: Pin<&mut F>,
    progress: impl Fn() -> u64 + Copy,
) -> F::Output
where
    F: Future<Output = Result<Response<Body>, ApiError>>,
{
    loop {
        let result = raft::while_progressing(REQUEST_TIMEOUT, progress, routing.as_mut()).await;
        if let Some(result) = result {
            return result;
        }
        // The extra time of any request counts, because this one may be queued behind that work.
        if !allowance::ALLOWANCES.is_busy() {
            let detail = "the request made no progress for 90 s";
            return Err(ApiError::from_code(Code::Timeout, detail));
        }
    }
}

/// Returns the fault that keeps this node from storing changes, if there is one.
fn storage_fault(node: &Node) -> Option<raft::Fault> {
    node.cluster
        .get()
        .and_then(|cluster| cluster.consensus.fault(cluster.identity.node_id))
}

/// Returns the bytes of large changes and snapshots that this node has sent and received.
fn transferred_bytes(node: &Node) -> u64 {
    node.cluster
        .get()
        .map_or(0, |cluster| cluster.consensus.transferred_bytes())
}

/// Finds the handler of a request, checks the caller's access, reads the body, and runs the
/// handler. `body_bytes` counts the bytes of the body as they arrive.
async fn route(
    node: &Arc<Node>,
    request: Request<Incoming>,
    origin: &Origin,
    request_id: &str,
    body_bytes: &AtomicU64,
) -> Result<Response<Body>, ApiError> {
    // A request for an unknown endpoint counts as unauthenticated, so its connection may be
    // evicted.
    let (endpoint, path_values) = find_endpoint(node, request.method(), request.uri().path())
        .inspect_err(|_| origin.set_has_token(false))?;
    let operation = &endpoint.signature.declaration;

    let mut action = describe_action(&request, origin, request_id);
    let (head, body) = request.into_parts();
    let request = Request::from_parts(head, ());
    let caller = check_access(node, &request, operation, origin, &action)?;
    action.role = Some(caller.role);
    action.team = caller.visibility.team().cloned();
    action.token_id.clone_from(&caller.token_id);
    let config_at_arrival = node.config.borrow().clone();

    // Public operations ignore the query. They also ignore the body, except for logins.
    let is_public = operation.role.is_none();
    let bytes_max = operation.body_bytes_max_at(request.uri().path(), caller.role);
    let has_authenticated_body = !is_public && body.size_hint().upper() != Some(0);
    let _login_permit = if operation.is_login {
        Some(admit_login(node, origin)?)
    } else {
        None
    };

    let mut reservation = memory::BODIES.empty_reservation();
    let body = if !is_public {
        let body = read_body(body, bytes_max, body_bytes, Some(&mut reservation)).await?;
        decompress(request.headers(), body, bytes_max, &mut reservation).await?
    } else if operation.is_login {
        read_login(body, bytes_max, body_bytes).await?
    } else {
        Bytes::new()
    };
    // A large body extends the timeout for as long as this guard lives.
    let _allowance = allowance::ALLOWANCES.for_body(body.len());

    // The caller's token may have been deleted while the body was being received.
    if has_authenticated_body {
        check_access(node, &request, operation, origin, &action)?;
    }

    let (Parts { uri, headers, .. }, ()) = request.into_parts();
    let query = match uri.query() {
        Some(query) if !is_public => query,
        _ => "",
    };
    let cached_etag = headers.get(header::IF_NONE_MATCH).cloned();
    let context = Context {
        caller,
        common: CommonParameters::default(),
        headers,
        action,
        config_at_arrival,
    };
    let handling = pin!(endpoint.handle(node.clone(), context, path_values, query, body));

    // Public operations are quick, and unauthenticated clients must not start threads.
    let mut response = if is_public {
        handling.await?
    } else {
        poll_blocking(Lane::for_request(&operation.method, uri.path()), handling).await?
    };
    if operation.method == Method::GET {
        if !is_public {
            add_age_headers(node, &mut response);
        }
        if let Some(etag) = cached_etag {
            omit_if_unmodified(&mut response, &etag);
        }
    }
    Ok(response)
}

/// Returns the first endpoint that matches, and the values of the placeholders in its path.
fn find_endpoint(
    node: &Node,
    method: &Method,
    path: &str,
) -> Result<(&'static Endpoint, PathValues), ApiError> {
    let mut allowed = Vec::new();
    for endpoint in all_endpoints(&node.catalog) {
        let operation = &endpoint.signature.declaration;
        let Some(path_values) = operation.match_path(path) else {
            continue;
        };
        let is_head_for_get = operation.method == Method::GET && method == Method::HEAD;
        if operation.method == method || is_head_for_get {
            return Ok((endpoint, path_values));
        }
        allowed.push(operation.method.as_str());
    }

    if allowed.is_empty() {
        let detail =
            format!("there is no operation at {path}. GET /openapi.json lists all of them");
        return Err(ApiError::not_found(detail));
    }
    let detail = format!("{path} takes {}", allowed.join(", "));
    Err(ApiError::new(
        StatusCode::METHOD_NOT_ALLOWED,
        "method_not_allowed",
        detail,
    ))
}

/// Turns the response into a 304 if the client has cached this version (RFC 9110, section 13.1.2).
fn omit_if_unmodified(response: &mut Response<Body>, cached_etag: &header::HeaderValue) {
    if response.headers().get(header::ETAG) == Some(cached_etag) {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        response.headers_mut().remove(header::CONTENT_TYPE);
        *response.body_mut() = reply::full_body(Bytes::new());
    }
}

/// Acquires a permit for a login. Logins have their own budget, so they can't delay callers with a
/// token.
fn admit_login(node: &Node, origin: &Origin) -> Result<Permit, ApiError> {
    let client = match origin {
        Origin::Socket => None,
        Origin::Network { address, .. } => Some(*address),
    };
    let busy = || {
        ApiError::from_code(
            Code::Exhausted,
            "too many logins are in progress: try again later",
        )
    };
    node.logins.open.try_acquire(client, 1).ok_or_else(busy)
}

/// Like [`read_body`], but a slow client does not get more time.
async fn read_login(
    body: Incoming,
    bytes_max: usize,
    received: &AtomicU64,
) -> Result<Bytes, ApiError> {
    let reading = read_body(body, bytes_max, received, None);
    let read = tokio::time::timeout(LOGIN_BODY_TIMEOUT, reading).await;
    read.map_err(|_| ApiError::invalid("the body of a login must arrive within 10 s"))?
}

/// A group of handlers with its own threads, so that reads and revocations wait for no compilation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lane {
    /// Changes, previews and trials, which may compile objects.
    Compiling,
    /// Reads, and the changes that grant or revoke access.
    Quick,
}

impl Lane {
    fn for_request(method: &Method, path: &str) -> Self {
        let resource = path.split('/').nth(2).unwrap_or_default();
        if *method == Method::GET || ACCESS_RESOURCES.contains(&resource) {
            Self::Quick
        } else {
            Self::Compiling
        }
    }

    fn threads(self) -> &'static Semaphore {
        static COMPILING: Semaphore = Semaphore::const_new(HANDLER_THREADS_MAX);
        static QUICK: Semaphore = Semaphore::const_new(HANDLER_THREADS_MAX);
        match self {
            Self::Compiling => &COMPILING,
            Self::Quick => &QUICK,
        }
    }
}

/// Runs a future without holding a worker of the runtime. The work of a handler grows with the
/// config, and the workers also send Raft's heartbeats. A future that waits holds no thread.
async fn poll_blocking<F: Future + Unpin>(lane: Lane, mut future: F) -> F::Output {
    loop {
        let permit = lane.threads().acquire().await;
        // Poll exactly once, so that no permit is held while the future waits.
        let poll_once =
            poll_fn(|context| Poll::Ready(block_in_place(|| Pin::new(&mut future).poll(context))));
        if let Poll::Ready(output) = poll_once.await {
            return output;
        }
        drop(permit);
        // Suspends until the future wakes this task. The poll above has registered the waker.
        futures::pending!();
    }
}

/// Describes a request for the history.
fn describe_action<B>(request: &Request<B>, origin: &Origin, request_id: &str) -> Action {
    let header = |name| {
        request
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    };

    // Browsers add `Sec-Fetch-Site`, and the console is the only page with the same origin.
    let tool = match header("sec-fetch-site") {
        "same-origin" => Tool::Console,
        _ if header("user-agent").starts_with("gwctl/") => Tool::Gwctl,
        _ => Tool::Api,
    };
    let request_line = format!("{} {}", request.method(), request.uri().path());
    let address = match origin {
        Origin::Socket => String::new(),
        Origin::Network { address, .. } => address.to_canonical().to_string(),
    };
    Action {
        request: request_line.chars().take(ACTION_CHARS_MAX).collect(),
        tool,
        // The role, the team and the token are filled in once the caller is authenticated.
        role: None,
        team: None,
        token_id: String::new(),
        address,
        request_id: request_id.to_owned(),
        message: String::new(),
        guard: None,
        reverted: None,
    }
}

/// Adds headers that show how old the data of this node may be: the revision that its data plane
/// has installed, and the time since it last heard from a leader, if it ever did.
fn add_age_headers(node: &Node, response: &mut Response<Body>) {
    let Some(cluster) = node.cluster.get() else {
        return;
    };
    let headers = response.headers_mut();
    headers.insert("x-phalanx-installed", node.installed.borrow().0.into());
    if let Some(since_contact) = cluster.consensus.status().leader_contact {
        headers.insert(
            "x-phalanx-leader-contact-ms",
            clock::millis(since_contact).into(),
        );
    }
}

/// Reads the whole body, and counts its bytes in `received`. If it is too large, reads and discards
/// the rest for a while. Otherwise a client that is still sending would see a broken connection
/// instead of the response.
async fn read_body(
    mut body: Incoming,
    bytes_max: usize,
    received: &AtomicU64,
    mut reservation: Option<&mut memory::BodyReservation<'static>>,
) -> Result<Bytes, ApiError> {
    let mut buffer: Vec<u8> = Vec::new();
    loop {
        let data = match body.frame().await {
            // Trailers count as empty data.
            Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
            Some(Err(_)) => break,
            None => return Ok(buffer.into()),
        };
        if buffer.len() + data.len() > bytes_max {
            break;
        }
        if let Some(reservation) = &mut reservation {
            reservation.grow_to(buffer.len() + data.len()).await?;
        }
        received.fetch_add(data.len() as u64, Ordering::Relaxed);
        buffer.extend_from_slice(&data);
    }

    // The body is too large or broken. Free its memory before waiting for the rest.
    drop(buffer);
    let mut rest = Limited::new(body, DISCARDED_BYTES_MAX);
    let discard = async { while let Some(Ok(_)) = rest.frame().await {} };
    // After the timeout, the connection is closed.
    let _ = tokio::time::timeout(DISCARD_TIMEOUT, discard).await;
    let detail = format!("the body has more than {bytes_max} bytes, or the connection broke");
    Err(ApiError::new(
        StatusCode::PAYLOAD_TOO_LARGE,
        "too_large",
        detail,
    ))
}
