//! One exchange, in phases. The request is admitted, routed, authorized, prepared and forwarded,
//! and the response is finished.

mod admit;
pub(crate) mod authorize;
mod background;
mod candidates;
pub(crate) mod client_body;
mod compose;
mod decoded_size;
mod finish;
mod forward;
mod outbound;
mod outer_caches;
pub(crate) mod owned_streams;
mod public_urls;
mod record;
mod redirect;
pub(crate) mod relay;
mod render;
mod secrets;
pub(crate) mod services;
pub(crate) mod sinks;
mod underscores;
pub(crate) mod upgrade;

use std::{borrow::Cow, net::IpAddr, pin::pin, rc::Rc, sync::Arc};

use gateway_core::{
    client::{
        client_address::ClientAddress, connection::Connection, incoming::Incoming, streams::Stream,
        upload::Upload,
    },
    message::{
        authority::RequestHost,
        body::ResponseBody,
        changed_body::{NotShared, has_byte_range},
        error::ErrorResponse,
        grpc::Call,
        headers::{self},
        http2,
        reason::Reason,
        redirect::CompiledRedirect,
        refusal::Refusal,
        websocket,
    },
    observe::{metrics::CountedResponse, traffic::Verdict},
    support::timer,
};
use http::{HeaderMap, HeaderValue, Method, Response, header, request::Parts};
use model::{Name, route::Scheme};
use policy::{
    ReceivedRequest,
    caller::{Caller, HiddenCredentials},
    directory::Directory,
    facts::RequestCopy,
    host::HookQueue,
};
use traffic::Variant;
use upstream::compiled::CompiledUpstream;

use self::{
    client_body::{ClientBody, Ending},
    compose::ComposedRequest,
    forward::Forwarding,
    owned_streams::CallerId,
    redirect::build_redirect,
    services::{PinnedPlan, Services},
    upgrade::Tunnel,
};
use crate::plan::{
    Action, CompiledRoute, Matched,
    route::{Candidates, CompiledResponse, SplitChanges, Weighted},
};

/// Why the gateway answers a request with an error.
enum Rejection {
    Error(ErrorResponse),
    Refusal(Refusal),
}

impl Rejection {
    /// True if the action of the route has failed with a 5xx. Refusals of policies are no failures.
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
    let ending = Box::new(Ending::begin(services.clone(), connection.clone(), stream));
    let id = services.ids.for_request(&head.headers, connection.trusted);
    let head_fault = ending
        .stream
        .as_ref()
        .and_then(|_| http2::to_http1(&mut head).err());
    let form = ResponseForm {
        is_websocket: head.extensions.get::<websocket::Key>().is_some(),
        is_http2_head: head.method == Method::HEAD && ending.stream.is_some(),
    };
    let plan = services.plan();
    let mut flow = Flow::new(services, connection, &plan, &id, ending);
    flow.begin(&mut head, body);

    let outcome = match head_fault {
        Some(error) => Err(error.into()),
        None => {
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
    is_http2_head: bool,
}

/// A request on its way through the gateway.
struct Flow<'a> {
    services: &'a Rc<Services>,
    connection: &'a Rc<Connection>,
    plan: &'a Rc<PinnedPlan>,
    id: &'a HeaderValue,
    /// Dropped before `ending`, which reads the cost that a hook reports if the client leaves.
    hooks: HookQueue,
    ending: Box<Ending>,
    /// The body of the request, until a target has responded.
    upload: Option<Upload>,
    /// Set for a gRPC request.
    call: Option<Call>,
    /// The client's address, set once the policies run. `None` if many clients may share it.
    client: Option<IpAddr>,
    /// The route, once its policies or expressions have run.
    matched: Option<Matched<'a>>,
    /// The version that gets the request, once it is chosen. Only routes with a canary have one.
    side: Variant,
    /// True if a policy has answered the request.
    is_from_policy: bool,
    /// The caller, if a policy has identified one.
    caller: Option<CallerId>,
    /// A copy of the request after the policies ran, if the route has expressions.
    request: Option<Box<RequestCopy>>,
    counted: CountedResponse<'a>,
    tunnel: Option<Box<Tunnel>>,
}

/// A request's starting point in its route's policy chain, and its caller if already identified.
#[derive(Default)]
struct Start {
    /// The policy after which to resume, or `None` to start with the first policy.
    after: Option<Name>,
    caller: Option<Box<Caller<'static>>>,
    hop: headers::HopInfo,
    received: Option<Rc<ReceivedRequest>>,
}

/// The parts of a request by which it is routed.
struct Target<'h> {
    /// The `Host` header. An HTTP/1.0 request may have none.
    authority: Option<HeaderValue>,
    host: Rc<str>,
    /// The normalised path, or the raw path if the route has `raw_path`.
    path: Cow<'h, str>,
    query: Option<&'h str>,
}

impl<'a> Flow<'a> {
    fn new(
        services: &'a Rc<Services>,
        connection: &'a Rc<Connection>,
        plan: &'a Rc<PinnedPlan>,
        id: &'a HeaderValue,
        ending: Box<Ending>,
    ) -> Self {
        Self {
            services,
            connection,
            plan,
            id,
            counted: CountedResponse::new(ending.began, ending.status),
            ending,
            upload: None,
            call: None,
            client: None,
            hooks: HookQueue::default(),
            matched: None,
            side: Variant::None,
            is_from_policy: false,
            caller: None,
            request: None,
            tunnel: None,
        }
    }

    /// Takes the body of a client's request, and begins its records.
    fn begin(&mut self, head: &mut Parts, body: Incoming) {
        let Self {
            services,
            connection,
            plan,
            id,
            ending,
            upload,
            ..
        } = self;
        *upload = Upload::from_request(head, body);
        ending.upload = upload.as_ref().map(Upload::progress);
        if let Some((stream, upload)) = ending.stream.as_ref().zip(ending.upload.as_ref()) {
            upload.report_to(stream);
        }

        let record = &mut ending.record;
        services
            .trails
            .begin(&mut record.trail, id, connection.peer.ip(), plan.revision());
        record.trail.read_head(
            head,
            connection.arrival().scheme(&head.headers) == Scheme::Https,
        );
        if services.records_all(plan) {
            services.begin_details(record, plan, connection, (&mut *head, upload.as_ref()));
        }
        self.call = Call::from_request(&head.method, &head.headers);
    }

    /// Returns the response to the request.
    async fn respond(&mut self, mut head: Box<Parts>) -> Result<Response<ResponseBody>, Rejection> {
        let mut removed = Vec::new();
        let (RequestHost { authority, host }, found) = self.admit(&mut head, &mut removed)?;
        if head.method == Method::OPTIONS && head.uri.path() == "*" {
            // The request is about the server as a whole, and not about a target (RFC 9112, section
            // 3.2.4).
            return Ok(Response::new(ResponseBody::empty()));
        }
        if let Some(content) = self.services.settings.challenges.content(head.uri.path()) {
            return Ok(Response::new(ResponseBody::full(content.into())));
        }
        self.check_limits(&host)?;

        let uri = head.uri.clone();
        let query = uri.query();
        if query.is_some_and(|query| !query.is_ascii()) {
            return Err(ErrorResponse::bad_request("The query is not ASCII").into());
        }

        let (matched, path) = self.route(&head, &host, uri.path(), query)?;
        let target = Target {
            authority,
            host,
            path,
            query,
        };
        let route = matched.route;
        crate::test_faults::trigger_while_serving(&route.name);

        let received = route.keeps_received_request().then(|| {
            let mut headers = head.headers.clone();
            headers.extend(removed);
            Rc::new(ReceivedRequest {
                headers,
                query: query.map(Box::from),
            })
        });
        if found.has_punctuation {
            self.drop_punctuated(matched, &mut head);
        }
        if route.https_redirect && self.connection.arrival().scheme(&head.headers) == Scheme::Http {
            let client = client_address(self.services, self.connection, &head.headers);
            self.ending.record.trail.client = Some(client.nearest());
            let to_https = &CompiledRedirect::TO_HTTPS;
            let response =
                build_redirect(self.connection, matched, to_https, &head, &target, None)?;
            return Ok(self.finish_route_response(route, response));
        }

        self.serve(
            head,
            matched,
            &target,
            Start {
                hop: found,
                received,
                ..Start::default()
            },
        )
        .await
    }

    fn record_upstream(&mut self, upstream: &CompiledUpstream) {
        let trail = &mut self.ending.record.trail;
        trail.side = self.side;
        trail.set_upstream(&upstream.name);
        trail.has_new_targets = upstream.targets_changed_at >= self.plan.revision_at;
    }

    /// Runs the policies of the route, and then its action.
    async fn serve(
        &mut self,
        mut head: Box<Parts>,
        matched: Matched<'a>,
        target: &Target<'_>,
        start: Start,
    ) -> Result<Response<ResponseBody>, Rejection> {
        let route = matched.route;
        let found = start.hop;
        // Read the address before policies can change `X-Forwarded-For`.
        let client = client_address(self.services, self.connection, &head.headers);
        self.ending.record.trail.client = Some(client.nearest());

        let mut query = target.query.map(Cow::Borrowed);
        let mut caller = None;
        let mut new_path = None;
        let mut hidden = HiddenCredentials::default();
        if route.needs_exchange() {
            self.matched = Some(matched);
            // The client may leave before the policies have decided.
            self.ending.record.trail.verdict = Verdict::Refused;
            let authorized = self
                .authorize(&mut head, matched, target, client, start)
                .await;

            // The time of the policies is a part of the latency.
            timer::refresh();
            let authorized = authorized?;
            self.ending.record.trail.verdict = Verdict::Admitted;
            caller = authorized.caller;
            new_path = authorized.new_path;
            hidden = authorized.hidden;
            if let Some(changed) = authorized.changed_query {
                query = changed.map(Cow::Owned);
            }
            if let Some(mut response) = authorized.response {
                self.is_from_policy = true;
                self.call
                    .iter()
                    .for_each(|call| call.convert(&mut response));
                return Ok(*response);
            }
        }

        if let Some(canary) = route.canary().filter(|_| self.side == Variant::None) {
            let headers = hidden.restore_headers(&head.headers);
            let query = hidden.restore_query(query.as_deref());
            self.side = canary.choose(self.plan, &headers, query.as_deref(), client.nearest());
        }
        self.plan.remove_private_cookies(&mut head.headers);

        let weighted = match &route.action {
            Action::Forward(weighted) => weighted,
            Action::Redirect(redirect) => {
                let new = route
                    .redirect_path()
                    .map(|text| self.render_path(text, matched, target));
                let new = new.transpose()?;
                let mut response =
                    build_redirect(self.connection, matched, redirect, &head, target, new)?;
                if query.as_deref() != target.query {
                    // `Location` contains the client's query, parts of which may be missing from
                    // the cache key.
                    response.extensions_mut().insert(NotShared);
                }
                return Ok(self.finish_route_response(route, response));
            }
            Action::Respond(fixed) => return Ok(self.respond_with(fixed, route, None)),
            Action::Compose(composition) => {
                let request = ComposedRequest {
                    matched,
                    target,
                    query: query.as_deref(),
                    client,
                    caller,
                };
                return Box::pin(self.compose(&head, composition, request)).await;
            }
        };
        if !decrement_max_forwards(&head.method, &mut head.headers) {
            return Ok(self.finish_route_response(route, Response::new(ResponseBody::empty())));
        }

        let (name, split) = self.choose_upstream(route, weighted, &head);
        if let Some(fixed) = split.and_then(|split| split.respond.as_ref()) {
            return Ok(self.respond_with(fixed, route, split));
        }

        let upstream = self.upstream(name).await?;
        self.record_upstream(&upstream);
        let client = client.nearest();
        if let Some(rules) = &upstream.affinity {
            let headers = hidden.restore_headers(&head.headers);
            let query = hidden.restore_query(query.as_deref());
            let affinity = rules.read(&headers, query.as_deref(), || client);
            head.extensions.insert(affinity);
        }

        let scheme = self.connection.arrival().scheme(&head.headers);
        let upstream = &upstream;
        let to = Forwarding {
            matched,
            upstream,
            split,
            new_path,
            client,
            scheme,
            found,
            is_repeat: false,
        };
        if self.hooks.needs_whole_body(None) && has_byte_range(&head.headers) {
            return Box::pin(self.forward_range(head, target, query.as_deref(), to)).await;
        }
        self.forward(head, target, query.as_deref(), to).await
    }

    /// Returns the fixed response of a route, or of one of its splits.
    fn respond_with(
        &mut self,
        fixed: &CompiledResponse,
        route: &CompiledRoute,
        split: Option<&SplitChanges>,
    ) -> Response<ResponseBody> {
        self.ending.record.trail.is_fixed_response = true;
        let mut response = Response::new(ResponseBody::full(fixed.body.clone()));
        *response.status_mut() = fixed.status;
        *response.headers_mut() = fixed.headers.clone();
        // gRPC clients would report 500 as `UNKNOWN`. GRPCRoute of the Gateway API needs
        // `UNAVAILABLE`.
        if let Some(call) = self
            .call
            .as_ref()
            .filter(|_| fixed.status.is_server_error())
        {
            call.convert(&mut response);
        }
        self.finish_target_response(route, split, response)
    }

    /// Chooses the upstream. Also returns what the route does only for this entry of `upstreams`.
    fn choose_upstream(
        &self,
        route: &'a CompiledRoute,
        weighted: &'a Weighted,
        head: &Parts,
    ) -> (Option<&'a Name>, Option<&'a SplitChanges>) {
        if let Some(canary) = route.canary().filter(|_| self.side == Variant::Canary) {
            return (Some(canary.upstream()), None);
        }

        let candidates: Option<Candidates> = head.extensions.get().copied();
        let has_target = |index: usize, target: u64| {
            let upstream = weighted
                .upstream(index)
                .and_then(|name| self.plan.upstream(name));
            upstream.is_some_and(|upstream| upstream.endpoints.index_of_target(target).is_some())
        };
        let index = self
            .connection
            .logins
            .find_latest(|target| {
                weighted
                    .entries_among(candidates)
                    .find(|index| has_target(*index, *target))
            })
            .or_else(|| {
                let picked = weighted.pick_among(candidates, self.services.turn())?;
                weighted
                    .find_session(self.plan, picked, candidates, &head.headers)
                    .or(Some(picked))
            });
        index.map_or((None, None), |index| {
            (weighted.upstream(index), route.split_changes(index))
        })
    }

    /// Returns the chosen upstream, once its targets are known.
    async fn upstream(&self, name: Option<&Name>) -> Result<UpstreamRef<'a>, ErrorResponse> {
        // Borrow from the pinned Plan instead of cloning: all cores contend on an upstream's
        // reference count.
        let plan = self.plan;
        let name = name.ok_or_else(|| ErrorResponse::unavailable(Reason::Internal))?;
        let upstream = plan
            .upstream(name)
            .ok_or_else(|| ErrorResponse::unavailable(Reason::Internal))?;
        if upstream.is_resolving {
            let resolved = Box::pin(self.services.resolved(upstream.clone())).await;
            return Ok(UpstreamRef::Owned(resolved));
        }
        Ok(UpstreamRef::Borrowed(upstream))
    }
}

/// An upstream borrowed from the current Plan, or an owned one from a later Plan.
type UpstreamRef<'p> = Cow<'p, Arc<CompiledUpstream>>;

/// Decrements `Max-Forwards` of an OPTIONS or TRACE request (RFC 9110, section 7.6.2). Returns
/// `false` if the gateway must answer the request itself.
fn decrement_max_forwards(method: &Method, headers: &mut HeaderMap) -> bool {
    if !matches!(*method, Method::OPTIONS | Method::TRACE) {
        return true;
    }
    match headers
        .get(header::MAX_FORWARDS)
        .and_then(|hops| hops.to_str().ok()?.parse::<u32>().ok())
    {
        None => true,
        Some(0) => false,
        Some(hops) => {
            headers.insert(header::MAX_FORWARDS, HeaderValue::from(hops - 1));
            true
        }
    }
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
        ClientAddress::behind(peer, headers, &services.settings.options.trusted_proxies)
    } else {
        peer.into()
    }
}
