//! A proxy between a route and an upstream that records requests and responses.
//!
//! In a trial, a recorder takes the place of each upstream. It answers with a *canned* response
//! that the user has supplied, or forwards the request to the *relay*: a second gateway that has
//! the real upstreams.

use std::{convert::Infallible, io, net::SocketAddr, sync::Arc, time::Instant};

use bytes::Bytes;
use gateway_core::message::{grpc, h1, header_map};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header, request::Parts};
use http_body_util::Full;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::TokioIo;
use model::{
    Name,
    api::{TrialCall, TrialMessage, TrialResponse, TrialSource},
};
use parking_lot::Mutex;
use tokio::{net::TcpListener, task::JoinSet};
use upstream::compiled::headers::UpstreamHeaders;

use super::{RELAY_HEADER, message, relay_header_value};

/// Shown as `Host` if each target gets its own address. A recorder doesn't learn which target the
/// relay chooses.
const TARGET_PLACEHOLDER: &str = "(address of the target)";

/// The requests to targets, in the order in which they were sent.
#[derive(Debug, Clone, Default)]
pub(super) struct Log(Arc<Mutex<Vec<TrialCall>>>);

impl Log {
    pub(super) fn into_calls(self) -> Vec<TrialCall> {
        std::mem::take(&mut *self.0.lock())
    }

    /// Adds a request, and returns its index.
    fn begin(&self, call: TrialCall) -> usize {
        let mut calls = self.0.lock();
        calls.push(call);
        calls.len() - 1
    }

    /// Completes the record at the index that `begin` returned.
    fn end(&self, index: usize, change: impl FnOnce(&mut TrialCall)) {
        let mut calls = self.0.lock();
        if let Some(call) = calls.get_mut(index) {
            change(call);
        }
    }
}

/// A recording proxy between a route and an upstream.
#[derive(Debug, Clone)]
pub(super) struct Recorder {
    /// The name of the composition step, or an empty string.
    pub(super) step: String,
    pub(super) upstream: Name,
    /// The canned response, used instead of calling the upstream.
    pub(super) response: Option<TrialResponse>,
    /// Proves to the relay gateway that a request comes from this trial.
    pub(super) secret: String,
    /// The address of the relay gateway, which has the real upstream.
    pub(super) relay: Option<SocketAddr>,
    /// Whether the composition step has side effects. `None` for other routes, where the request
    /// method decides.
    pub(super) has_side_effects: Option<bool>,
    /// The target's host. Compositions send it unless the config sets another.
    pub(super) host: Option<HeaderValue>,
    /// The headers that the real upstream sets.
    pub(super) headers: Option<Arc<UpstreamHeaders>>,
    /// True if the real upstream sends a token.
    pub(super) has_token: bool,
    /// True if requests with side effects are forwarded.
    pub(super) allows_side_effects: bool,
    pub(super) log: Log,
}

impl Recorder {
    /// Listens on a free port until `tasks` are aborted.
    pub(super) async fn start(self, tasks: &mut JoinSet<()>) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
        let address = listener.local_addr()?;
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let recorder = self.clone();
                let service = service_fn(move |request| {
                    let recorder = recorder.clone();
                    async move { Ok::<_, Infallible>(recorder.answer(request, address).await) }
                });
                let server = hyper::server::conn::http1::Builder::new();
                let serving = server.serve_connection(TokioIo::new(stream), service);
                connections.spawn(panics::contain(panics::Operation::Admin, serving));
            }
        });
        Ok(address)
    }

    /// Records a request and its response. `address` is the recorder's own address.
    async fn answer(
        &self,
        request: Request<Incoming>,
        address: SocketAddr,
    ) -> Response<Full<Bytes>> {
        let started_at = Instant::now();
        let (mut head, body) = request.into_parts();
        let body = match message::read(body).await {
            Ok(body) => body,
            Err(error) => return error_response(&error.to_string()).map(Full::new),
        };

        // A composition takes the recorder for its target, and sends the recorder's address.
        if let Some(real_host) = &self.host
            && let Some(host) = head.headers.get(header::HOST)
            && host.as_bytes() == address.to_string().as_bytes()
        {
            head.headers.insert(header::HOST, real_host.clone());
        }

        let has_side_effects = self.has_side_effects.unwrap_or(!head.method.is_safe());
        let source = match &self.response {
            Some(_) => TrialSource::Request,
            None if has_side_effects && !self.allows_side_effects => TrialSource::NotSent,
            None => TrialSource::Target,
        };
        let target = head
            .uri
            .path_and_query()
            .map_or("/", |target| target.as_str());
        let index = self.log.begin(TrialCall {
            step: self.step.clone(),
            upstream: self.upstream.clone(),
            target: format!("{} {target}", head.method),
            sent: message::record(&self.headers_at_target(&head.headers), &body),
            source,
            received: None,
            duration_ms: 0.0,
        });

        let response = match (&self.response, source) {
            (Some(response), _) => Some(canned_response(response)),
            (None, TrialSource::NotSent) => None,
            (None, _) => Some(self.forward_to_relay(head, body).await),
        };
        self.log.end(index, |call| {
            call.duration_ms = started_at.elapsed().as_micros() as f64 / 1e3;
            call.received = response.as_ref().map(|response| TrialMessage {
                status: Some(response.status().as_u16()),
                ..message::record(response.headers(), response.body())
            });
        });

        // A request that was not sent gets an error. Its body is empty, or policies would report a
        // body that the target never sent.
        response
            .unwrap_or_else(|| error_response(""))
            .map(Full::new)
    }

    /// Returns the headers of a request after the changes that the real upstream makes.
    fn headers_at_target(&self, headers: &HeaderMap) -> HeaderMap {
        let mut headers = headers.clone();
        if let Some(upstream_headers) = &self.headers {
            upstream_headers.remove_replaced(&mut headers);
            upstream_headers.add_to(&mut headers, TARGET_PLACEHOLDER);
        }
        if self.has_token {
            headers.insert(
                header::AUTHORIZATION,
                HeaderValue::from_static(message::HIDDEN),
            );
        }
        headers
    }

    /// Sends the request to the real upstream.
    async fn forward_to_relay(&self, mut head: Parts, body: Bytes) -> Response<Bytes> {
        let Some(relay) = self.relay else {
            return error_response("There is no upstream.");
        };
        let selector = relay_header_value(&self.secret, &self.upstream);
        if let Ok(selector) = base::header_value::from_text(&selector) {
            head.headers.insert(RELAY_HEADER, selector);
        }
        message::strip_forwarding_entries(&mut head.headers);

        let request = Request::from_parts(head, Full::new(body));
        match fetch_buffered(relay, request).await {
            Ok(response) => response,
            Err(error) => error_response(&error.to_string()),
        }
    }
}

/// Sends a request to the relay gateway, and reads the whole response.
async fn fetch_buffered(
    relay: SocketAddr,
    request: Request<Full<Bytes>>,
) -> io::Result<Response<Bytes>> {
    let is_tls = false;
    let response = message::exchange(relay, request, is_tls).await?;
    let (mut head, body) = response.into_parts();
    head.headers.remove(header::TRANSFER_ENCODING);

    let body = message::collect(body).await?;
    // The buffered response has no trailers, so the gRPC status moves to the headers.
    if let Some(trailers) = body.trailers() {
        grpc::copy_status(trailers, &mut head.headers);
    }
    Ok(Response::from_parts(head, body.to_bytes()))
}

/// Returns the response that the route gets if the recorder has none from a target.
fn error_response(text: &str) -> Response<Bytes> {
    let mut response = Response::new(Bytes::copy_from_slice(text.as_bytes()));
    *response.status_mut() = StatusCode::NOT_IMPLEMENTED;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}

/// Builds the canned response that the user specified.
fn canned_response(spec: &TrialResponse) -> Response<Bytes> {
    let mut response = Response::new(Bytes::copy_from_slice(spec.body.as_bytes()));
    *response.status_mut() = StatusCode::from_u16(spec.status).unwrap_or_default();

    let headers = response.headers_mut();
    // The headers were validated before the trial began.
    *headers = header_map::parse(&spec.headers, h1::response::HEADERS_MAX).unwrap_or_default();
    // Drop the framing headers, because the length follows from the canned body.
    headers.remove(header::CONTENT_LENGTH);
    headers.remove(header::TRANSFER_ENCODING);
    if !headers.contains_key(header::CONTENT_TYPE) {
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/json"),
        );
    }
    response
}
