//! Handles one exchange: a request and its response. Start reading at [`handle`].
//!
//! A [`Flow`] carries the request through these phases:
//!
//! 1. [`admit`] validates the head, and finds the route.
//! 2. [`authorize`] runs the policies of the route.
//! 3. [`serve`] runs the action of the route: [`forward`], [`redirect`], [`compose`], [`site`], or
//!    a fixed response.
//! 4. [`finish`] runs the response hooks, also on errors.
//! 5. [`client_body`] streams the response, and then counts and logs the exchange.
//!
//! docs/inside/life-of-a-request.md describes the whole path, from the listener to the target.
//!
//! `handle` calls `respond`, `run_hooks` and `finish`. `respond` calls `admit`, `route` and
//! `serve`, and `serve` calls `authorize` and then the action. All but `handle` are methods of
//! `Flow`.

mod admit;
pub(crate) mod authorize;
mod background;
mod candidates;
mod catch_up;
pub(crate) mod client_body;
mod compose;
mod decoded_size;
mod finish;
mod first_request;
mod forward;
mod outbound;
mod outer_caches;
pub(crate) mod owned_streams;
mod plain_http;
mod processed_headers;
mod public_urls;
mod record;
mod redirect;
pub(crate) mod relay;
mod render;
mod secrets;
mod serve;
pub(crate) mod services;
pub(crate) mod sinks;
mod site;
mod stream_route;
pub(crate) mod switches;
mod underscores;
pub(crate) mod upgrade;

use std::{borrow::Cow, net::IpAddr, pin::pin, rc::Rc, sync::Arc};

use gateway_core::{
    client::{
        client_address::{ClientAddress, Reported, reported_by},
        connection::Connection,
        incoming::Incoming,
        streams::Stream,
        upload::Upload,
    },
    message::{
        authority::RequestHost, body::ResponseBody, error::ErrorResponse, grpc::Call,
        headers::HopInfo, http2, reason::Reason, redirect::CompiledRedirect, refusal::Refusal,
        websocket,
    },
    observe::metrics::CountedResponse,
};
use gateway_routes::Matched;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, request::Parts};
use model::{Name, route::Scheme};
use policy::{
    ReceivedRequest,
    caller::Caller,
    facts::RequestCopy,
    host::{HookQueue, take_private_cookies},
};
use traffic::Variant;
use upstream::compiled::CompiledUpstream;

use self::{
    client_body::{ClientBody, Ending},
    first_request::RequestHandle,
    owned_streams::CallerId,
    redirect::build_redirect,
    services::{PinnedConfig, Services},
    upgrade::Tunnel,
};

/// Why the gateway answers a request with an error.
enum Rejection {
    /// The request is invalid, or the gateway could not serve it.
    Error(ErrorResponse),
    /// A policy or a composition has refused the request.
    Refusal(Refusal),
}

impl Rejection {
    /// True if the route's action has failed with a 5xx. A policy's refusal is not a failure.
    fn is_failure(&self) -> bool {
        let status = match self {
            Self::Error(error) => Some(error.status),
            Self::Refusal(Refusal {
                reason: Reason::StepFailed,
                form: Some(form),
                ..
            }) => form.status,
            Self::Refusal(_) => None,
        };
        status.is_some_and(|status| status.is_server_error())
    }
}

impl From<ErrorResponse> for Rejection {
    fn from(error: ErrorResponse) -> Self {
        Self::Error(error)
    }
}

/// Handles one request and returns the response for the client. An HTTP/2 request has a stream.
pub(crate) async fn handle(
    services: &Rc<Services>,
    connection: &Rc<Connection>,
    mut head: Box<Parts>,
    body: Incoming,
    stream: Option<Rc<Stream>>,
) -> Response<ClientBody> {
    let ending = Ending::begin(services.clone(), connection.clone(), stream);
    let id = services.ids.for_request(&head.headers, connection.trusted);
    // HTTP/2 heads are converted, so that all later phases see one format.
    let head_error = if ending.stream.is_some() {
        http2::to_http1(&mut head).err()
    } else {
        None
    };
    let form = ResponseForm {
        is_websocket: head.extensions.get::<websocket::Key>().is_some(),
        is_http2_head: head.method == Method::HEAD && ending.stream.is_some(),
    };

    let freshness = &services.settings.freshness;
    if freshness.is_catching_up() && catch_up::must_wait(services, connection, &head) {
        // Boxing keeps this rare step out of the future of every request.
        Box::pin(freshness.caught_up()).await;
    }

    let compiled = services.compiled_config();
    let mut flow = Flow::new(services, connection, &compiled, &id, ending);
    flow.begin(&mut head, body);

    let outcome = match head_error {
        Some(error) => {
            flow.record_intended_route(&head);
            Err(error.into())
        }
        None => {
            // A panic fails only this request.
            let caught = {
                let responding = pin!(flow.respond(head));
                panics::catch_future(responding).await
            };
            caught.unwrap_or_else(|panic| Err(flow.ending.fail(panic, &id).into()))
        }
    };

    let response = flow.run_hooks(outcome, &form).await;
    flow.finish(response, &form)
}

/// The request properties that determine the response format.
struct ResponseForm {
    /// True for a WebSocket of an HTTP/2 client.
    is_websocket: bool,
    /// True for a HEAD request of an HTTP/2 client, whose response body must be dropped here.
    is_http2_head: bool,
}

/// A request on its way through the gateway. The module of each phase has the methods for it.
struct Flow<'a> {
    services: &'a Rc<Services>,
    connection: &'a Rc<Connection>,
    /// A request uses the same compiled config from its start to its end.
    compiled: &'a Rc<PinnedConfig>,
    /// The request id.
    id: &'a HeaderValue,
    /// Dropped before `ending`, which reads the cost that a hook reports if the client leaves.
    hooks: HookQueue,
    /// Counts and logs the exchange on drop. It outlives the flow, as a part of the response body.
    ending: Box<Ending>,
    /// The body of the request, until a target has responded.
    upload: Option<Upload>,
    /// Set for a gRPC request.
    call: Option<Call>,
    /// The client's address, set once the policies run. `None` if many clients may share it.
    client: Option<IpAddr>,
    /// The addresses that the peer reports, although it is no trusted proxy.
    reported_client: Reported,
    /// The route, once its policies or expressions have run.
    matched: Option<Matched<'a>>,
    /// The version that gets the request, once it is chosen. Only routes with a canary have one.
    variant: Variant,
    /// True if a policy has answered the request.
    is_from_policy: bool,
    /// The caller, if a policy has identified one.
    caller: Option<CallerId>,
    /// The routed request of a client, in case it opens a stream.
    first_request: Option<RequestHandle<'a>>,
    /// A copy of the request after the policies ran, if the route has expressions.
    request: Option<Box<RequestCopy>>,
    /// Counts the response in the metrics of the route.
    counted: CountedResponse<'a>,
    /// Set after a target has accepted an upgrade.
    tunnel: Option<Box<Tunnel>>,
}

/// A request's starting point in its route's policy chain, and its caller if already identified.
#[derive(Default)]
struct Start {
    /// The policy after which to resume, or `None` to start with the first policy.
    after: Option<Name>,
    caller: Option<Box<Caller<'static>>>,
    /// What admission has found in the headers that it cleaned.
    hop: HopInfo,
    /// True if the chain ends after [`switches::LAST_STAGE_IN_MAINTENANCE`].
    is_in_maintenance: bool,
    /// The request as the client sent it, if a policy of the route needs that.
    received: Option<Rc<ReceivedRequest>>,
}

/// The parts of a request by which it is routed.
struct RequestTarget<'h> {
    /// The `Host` header. An HTTP/1.0 request may have none.
    authority: Option<HeaderValue>,
    host: Rc<str>,
    /// The normalised path, or the raw path if the route has `raw_path`.
    path: Cow<'h, str>,
    query: Option<&'h str>,
}

/// An upstream borrowed from the current compiled config, or an owned one from a later config.
type UpstreamRef<'p> = Cow<'p, Arc<CompiledUpstream>>;

impl<'a> Flow<'a> {
    fn new(
        services: &'a Rc<Services>,
        connection: &'a Rc<Connection>,
        compiled: &'a Rc<PinnedConfig>,
        id: &'a HeaderValue,
        ending: Box<Ending>,
    ) -> Self {
        Self {
            services,
            connection,
            compiled,
            id,
            counted: CountedResponse::new(ending.began, ending.status),
            ending,
            upload: None,
            call: None,
            client: None,
            reported_client: None,
            hooks: HookQueue::default(),
            matched: None,
            variant: Variant::None,
            is_from_policy: false,
            caller: None,
            first_request: None,
            request: None,
            tunnel: None,
        }
    }

    /// Takes the private cookies and the body of a client's request, and begins its records.
    fn begin(&mut self, head: &mut Parts, body: Incoming) {
        if let Some(cookies) =
            take_private_cookies(&mut head.headers, &self.compiled.private_cookies)
        {
            self.hooks.notes.insert(cookies);
        }

        let Self {
            services,
            connection,
            compiled,
            id,
            ending,
            upload,
            ..
        } = self;
        *upload = Upload::from_request(head, body);
        ending.upload = upload.as_ref().map(Upload::progress);
        if let Some(stream) = &ending.stream
            && let Some(upload) = &ending.upload
        {
            upload.report_to(stream);
        }

        let record = &mut ending.record;
        services.summary_buffers.begin(
            &mut record.summary,
            id,
            connection.peer.ip(),
            compiled.revision(),
        );
        let is_https = connection.arrival().scheme(&head.headers) == Scheme::Https;
        record.summary.read_head(head, is_https);
        if services.records_all(compiled) {
            services.begin_details(record, compiled, connection, head, upload.as_ref());
        }

        self.call = Call::from_request(&head.method, &head.headers);
    }

    /// Admits, routes and serves the request. The response hooks have not run on the result yet.
    async fn respond(&mut self, mut head: Box<Parts>) -> Result<Response<ResponseBody>, Rejection> {
        let mut removed_headers = Vec::new();
        let (RequestHost { authority, host }, hop) = self
            .admit(&mut head, &mut removed_headers)
            .inspect_err(|_| self.record_intended_route(&head))?;
        if head.method == Method::OPTIONS && head.uri.path() == "*" {
            // The request is about the server as a whole, and not about a target (RFC 9112, section
            // 3.2.4).
            return Ok(Response::new(ResponseBody::empty()));
        }
        // An ACME HTTP-01 challenge is answered before routing, so no route, policy or switch can
        // block it.
        if let Some(content) = self.services.settings.challenges.content(head.uri.path()) {
            return Ok(Response::new(ResponseBody::full(content.into())));
        }
        if !removed_headers.is_empty() {
            self.reported_client = reported_by(&removed_headers);
        }
        self.check_blocks(&head)?;
        self.check_limits(&host)
            .inspect_err(|_| self.record_intended_route(&head))?;

        let uri = head.uri.clone();
        let query = uri.query();
        let (matched, path) = self
            .route(&head, &host, uri.path(), query)
            .map_err(|rejection| self.refuse_unrouted(rejection, &head.headers, &host))?;
        let target = RequestTarget {
            authority,
            host,
            path,
            query,
        };
        let route = matched.route;
        gateway_routes::test_faults::trigger_while_serving(&route.name);
        // This comes before the checks of HTTPS, so that their responses are not judged either.
        let maintenance = self.find_maintenance(&head.headers, Some(route), &target.host);

        if route.needs_exchange()
            && let Some(reason) = self.needs_https(&head, matched, &target)
        {
            return self.refuse_plain_http(&head, &removed_headers, matched, &target, reason);
        }
        let received = route
            .keeps_received_request()
            .then(|| copy_received(&head, removed_headers));
        if hop.has_exception {
            self.compiled.drop_set_headers(matched, &mut head.headers);
        }
        if hop.has_punctuation {
            self.drop_punctuated(matched, &mut head);
        }
        if route.https_redirect && self.connection.arrival().scheme(&head.headers) == Scheme::Http {
            return self.redirect_to_https(&head, matched, &target, None);
        }

        let start = Start {
            hop,
            received,
            ..Start::default()
        };
        if let Some(running) = maintenance {
            return Box::pin(self.serve_maintenance(running, head, matched, &target, start)).await;
        }
        self.serve(head, matched, &target, start).await
    }

    fn redirect_to_https(
        &mut self,
        head: &Parts,
        matched: Matched<'_>,
        target: &RequestTarget<'_>,
        port: Option<u16>,
    ) -> Result<Response<ResponseBody>, Rejection> {
        self.record_client(&head.headers);
        let to_https = &CompiledRedirect::TO_HTTPS.with_port(port);
        let response = build_redirect(self.connection, matched, to_https, head, target, None)?;
        Ok(self.finish_route_response(matched.route, response))
    }

    /// Adds the client's address to the record of the exchange, and returns the address.
    #[inline]
    fn record_client(&mut self, headers: &HeaderMap) -> ClientAddress {
        let client = client_address(self.services, self.connection, headers);
        let client = client.with_reported(self.reported_client.clone());
        self.ending.record.summary.set_client(&client);
        client
    }
}

/// Copies the request as the client sent it, including the headers that admission has removed.
fn copy_received(head: &Parts, removed: Vec<(HeaderName, HeaderValue)>) -> Rc<ReceivedRequest> {
    let mut headers = head.headers.clone();
    headers.extend(removed);
    Rc::new(ReceivedRequest {
        headers,
        query: head.uri.query().map(Box::from),
    })
}

/// Returns the client's address: the address of the connection, or the address that trusted proxies
/// report.
pub(crate) fn client_address(
    services: &Services,
    connection: &Connection,
    headers: &HeaderMap,
) -> ClientAddress {
    let peer = connection.peer.ip();
    if connection.trusted {
        ClientAddress::behind(peer, headers, &services.trusted_proxies)
    } else {
        peer.into()
    }
}
