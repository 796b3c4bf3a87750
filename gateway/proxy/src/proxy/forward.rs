//! The phases in which a request is prepared for its upstream, and forwarded.
//!
//! In comments, a *target* is a server of an upstream. A [`RequestTarget`] is the host, path and
//! query of the request, as in RFC 9110. A *split* is one entry of a route's `upstreams`.
//!
//! Start at [`Flow::forward`]. It leaves the choice of the target and all retries to the crate
//! `upstream`.

use std::{borrow::Cow, net::IpAddr, pin::pin, rc::Rc, time::Duration};

use base::clock::Timestamp;
use bytes::Bytes;
use expression::COST_ON_WORKER;
use gateway_core::{
    client::{
        forged,
        upload::{RequestBody, Upload},
    },
    message::{
        body::ResponseBody,
        changed_body,
        changes::CompiledHeaders,
        error::{ErrorResponse, X_REQUEST_ID},
        forwarded::{self, Overrides},
        grpc, headers,
        provenance::Provenance,
        reason::Reason,
        refusal::Refusal,
        websocket,
    },
    support::timer::{self, CoarseInstant},
};
use gateway_routes::{
    CompiledRoute, Matched,
    new_path::join_queries,
    route::{NewPath, SplitChanges},
};
use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header,
    request::Parts,
};
use http_body::Body;
use model::{Code, route::Scheme};
use policy::facts::MessageFacts;
use upstream::{
    self, TargetResponse, Timeouts,
    balance::StickyCookie,
    client::caller::Caller,
    connection::raw_body::RawBody,
    forward::{body_timeout::BodyTimeout, response_body::TargetBody},
};

use super::{
    Flow, Rejection, RequestTarget, UpstreamRef,
    public_urls::{self, PublicUrls},
    render::NoFacts,
    upgrade,
};
use crate::proxy::owned_streams::{CallerId, OwnedBody, OwnedStream, Owner, unless_revoked};

/// The value in `TE: trailers`.
const TRAILERS: HeaderValue = HeaderValue::from_static("trailers");
/// The value in `Connection: te`, which must accompany `TE` (RFC 9110, section 10.1.4).
const TE: HeaderValue = HeaderValue::from_static("te");
/// Bodies up to this size are not aborted when their caller loses access.
const SHORT_BODY_BYTES_MAX: u64 = 1024 * 1024;
/// A gRPC call whose messages take longer to forward is an upload, like any other request with a
/// body.
const CALL_UPLOAD_TIME_MAX: Duration = Duration::from_millis(20);

/// Where a request is forwarded, and for whom.
#[derive(Clone)]
pub(super) struct Forwarding<'f> {
    pub(super) matched: Matched<'f>,
    pub(super) upstream: &'f UpstreamRef<'f>,
    /// The changes that the route makes only for this upstream.
    pub(super) split: Option<&'f SplitChanges>,
    /// The path that a policy has set. It overrides the route's rewrite.
    pub(super) new_path: Option<String>,
    /// The client's address, as reported by trusted proxies.
    pub(super) client: IpAddr,
    /// The scheme of the URL that the client requested.
    pub(super) scheme: Scheme,
    /// The options from the client's hop-by-hop headers.
    pub(super) hop: headers::HopInfo,
    /// True if the request was forwarded before, so the mirrors already have their copies.
    pub(super) is_repeat: bool,
}

/// The facts about a forwarded request that are needed to pass on its response.
struct SentRequest {
    /// The client's HTTP version.
    version: Version,
    timeouts: Timeouts,
    /// True if the gateway has added secrets, which the target may repeat in URLs.
    has_secrets: bool,
    /// The `public_urls` setting of the split or route.
    public_urls: Option<bool>,
    /// The host that the client has requested, as a trusted proxy reports it.
    reported_host: Option<HeaderValue>,
}

/// True if a body may take a long time to transfer.
fn is_long(body: &impl Body) -> bool {
    body.size_hint()
        .exact()
        .is_none_or(|length| length > SHORT_BODY_BYTES_MAX)
}

impl Flow<'_> {
    /// Forwards the request with this query, and returns the response of the target.
    pub(super) async fn forward(
        &mut self,
        mut head: Box<Parts>,
        request_target: &RequestTarget<'_>,
        query: Option<&str>,
        forwarding: Forwarding<'_>,
    ) -> Result<Response<ResponseBody>, Rejection> {
        // Read this before `prepare` changes the header.
        let reported_host = self.reported_host(&head.headers);
        let version = self.prepare(&mut head, request_target, query, &forwarding)?;
        let Forwarding {
            matched: Matched { route, .. },
            upstream,
            split,
            client: client_address,
            hop,
            ..
        } = forwarding;
        let upstream_client = &self.services.client;
        if let Some(in_flight) = upstream::admit(upstream_client, upstream)? {
            self.hooks.hold(in_flight);
        }

        let began_at = timer::now();
        let body = self
            .upload
            .as_mut()
            .map_or(RequestBody::Empty, Upload::take);

        // A target may answer only at the end of an upload, which can take hours. So a long upload
        // is aborted if its caller loses access.
        let watched_upload = if is_long(&body) {
            self.watch_stream(self.caller.clone())
        } else {
            None
        };
        let mut request = Box::new(Request::from_parts(*head, body));
        let upgrade = if hop.upgrade {
            requested_upgrade(&mut request, version)
        } else {
            None
        };

        let grpc_timeout = self.call.as_ref().and_then(|call| call.timeout);
        let timeouts = Timeouts::new(&upstream.spec.timeout, route.timeout())
            .with_client_deadline(grpc_timeout);
        let has_secrets = self.protect_secrets(route, &request)?;
        let mirror_requests = if forwarding.is_repeat {
            None
        } else {
            self.mirror(route, upstream, &mut request)
        };

        // Read this now: by the time the response arrives, the route is no longer in the CPU cache.
        let public_urls = split
            .and_then(|split| split.public_urls)
            .or_else(|| route.public_urls());
        let caller = Caller::client(self.connection, client_address, version)
            .for_route(self.ending.record.summary.route_label)
            .with_delivery(self.hooks.delivery());
        let forwarded = {
            let record = &mut self.ending.record;
            let sending = pin!(upstream::forward(
                upstream_client,
                upstream,
                timeouts,
                &caller,
                request,
                record
            ));
            unless_revoked(watched_upload, sending).await
        };
        let Some(forwarded) = forwarded else {
            return Err(access_ended());
        };

        if let Some(mirror_requests) = mirror_requests {
            mirror_requests.send(upstream_client, self.connection);
        }
        if is_latency_sample(&forwarded, self.is_upload(began_at)) {
            self.hooks.responded(Timestamp::now);
        }

        let mut answer = forwarded?;
        self.upload = None;
        if let Some(StickyCookie(cookie)) = answer.response.extensions_mut().remove() {
            self.hooks.add_personal_header(header::SET_COOKIE, cookie);
        }
        if answer.response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let response =
                Box::pin(self.switch_protocols(answer, upgrade, timeouts.ends_at)).await?;
            return Ok(self.finish_target_response(route, split, response));
        }

        let sent = SentRequest {
            version,
            timeouts,
            has_secrets,
            public_urls,
            reported_host,
        };
        let response = self.pass_response(*answer, &sent, request_target, &forwarding);
        Ok(self.finish_target_response(route, split, response))
    }

    /// Forwards a range request on a route whose policies may need the whole response body.
    ///
    /// Whether they do depends on the content type, so the target first gets the range: a video
    /// must not be fetched from its start. If they do, the request is repeated without the range.
    pub(super) async fn forward_range(
        &mut self,
        head: Box<Parts>,
        request_target: &RequestTarget<'_>,
        query: Option<&str>,
        mut forwarding: Forwarding<'_>,
    ) -> Result<Response<ResponseBody>, Rejection> {
        let mut without_range = head.clone();
        changed_body::remove_byte_range(&mut without_range.headers);
        // Only a GET without a body can be repeated.
        if head.method == Method::GET && self.upload.is_none() {
            // `forward` may take the caller, which the repeated request needs again.
            let caller = self.caller.clone();
            let response = self
                .forward(head, request_target, query, forwarding.clone())
                .await?;
            // Several ranges have the type `multipart/byteranges`, and no `Content-Range`.
            let range_headers = Some(response.headers())
                .filter(|headers| headers.contains_key(header::CONTENT_RANGE));
            let is_partial = response.status() == StatusCode::PARTIAL_CONTENT
                || (response.status().is_success() && range_headers.is_some());
            if !is_partial || !self.hooks.needs_whole_body(range_headers) {
                return Ok(response);
            }
            self.caller = caller;
            forwarding.is_repeat = true;
        }
        self.forward(without_range, request_target, query, forwarding)
            .await
    }

    /// Rewrites the request head for the target. Returns the client's HTTP version.
    fn prepare(
        &self,
        head: &mut Parts,
        request_target: &RequestTarget<'_>,
        query: Option<&str>,
        forwarding: &Forwarding<'_>,
    ) -> Result<Version, Rejection> {
        self.rewrite_uri(&mut head.uri, request_target, query, forwarding)?;
        let version = std::mem::replace(&mut head.version, Version::HTTP_11);

        let processed = self.save_processed_headers(forwarding.matched, &head.headers);
        let mut overrides = self.hooks.overrides;
        self.change_headers(
            &forwarding.matched.route.request,
            &mut head.headers,
            &mut overrides,
        );
        if let Some(split) = forwarding.split {
            self.change_headers(&split.request, &mut head.headers, &mut overrides);
        }
        if let Some(processed) = processed {
            processed.restore(&mut head.headers);
        }
        if self.hooks.delivery().is_some() {
            // A hook reads the response. This comes last, so that no policy or route can undo it.
            // Without the header, a target may use any coding (RFC 9110, section 12.5.3).
            let identity = HeaderValue::from_static("identity");
            head.headers.insert(header::ACCEPT_ENCODING, identity);
            changed_body::remove_byte_range(&mut head.headers);
        }

        self.describe_client(&mut head.headers, overrides, request_target, version)?;
        if let Some(host) = forwarding.new_host() {
            head.headers.insert(header::HOST, host.clone());
        }

        // The client's own `TE` was removed. If there is one, it is from a policy.
        if forwarding.hop.trailers || head.headers.contains_key(header::TE) {
            head.headers.insert(header::TE, TRAILERS);
            head.headers.insert(header::CONNECTION, TE);
        }
        Ok(version)
    }

    /// Sets the path and query that the target gets. An unchanged URI needs no allocation.
    #[inline]
    fn rewrite_uri(
        &self,
        uri: &mut Uri,
        request_target: &RequestTarget<'_>,
        query: Option<&str>,
        forwarding: &Forwarding<'_>,
    ) -> Result<(), Rejection> {
        let matched = forwarding.matched;
        let mut new_query = query.map(Cow::Borrowed);
        let path: Cow<'_, str> = match (&forwarding.new_path, forwarding.changed_path()) {
            (Some(from_policy), _) => Cow::Owned(from_policy.clone()),
            (None, None) => Cow::Borrowed(&*request_target.path),
            (None, Some(NewPath::Rewrite(rewrite))) => {
                rewrite.apply(&request_target.path, matched.route.prefix(matched.index))
            }
            (None, Some(NewPath::Template(template))) => {
                let (path, rendered_query) = self.render_path(template, matched, request_target)?;
                new_query = join_queries(rendered_query, query);
                Cow::Owned(path)
            }
        };
        let new_query = self.change_query(forwarding, new_query);
        let query = new_query.as_deref();

        // An owned path was normalised or rewritten.
        let is_borrowed = matches!(
            (&request_target.path, &path),
            (Cow::Borrowed(_), Cow::Borrowed(_))
        );
        let is_same_path = is_borrowed && path == uri.path();
        let is_unchanged = is_same_path && query == uri.query() && uri.authority().is_none();
        if !is_unchanged {
            *uri = origin_form(&path, query.filter(|query| !query.is_empty()))?;
        }
        Ok(())
    }

    /// Applies the changes of the route and of its split to the query.
    fn change_query<'q>(
        &self,
        forwarding: &Forwarding<'_>,
        mut query: Option<Cow<'q, str>>,
    ) -> Option<Cow<'q, str>> {
        let route_changes = forwarding
            .matched
            .route
            .new_target()
            .map(|target| &target.query);
        let split_changes = forwarding.split.map(|split| &split.target.query);
        for changes in route_changes.into_iter().chain(split_changes) {
            if changes.is_empty() {
                continue;
            }
            let rendered = match &self.request {
                Some(request) => {
                    changes.render(&MessageFacts::head(request.view()), COST_ON_WORKER)
                }
                None => changes.render(&NoFacts, COST_ON_WORKER),
            };
            if let Some(changed) = rendered.apply(query.as_deref()) {
                query = changed.map(Cow::Owned);
            }
        }
        query
    }

    /// Applies the route's changes to the request headers.
    #[inline]
    fn change_headers(
        &self,
        changes: &CompiledHeaders,
        headers: &mut HeaderMap,
        overrides: &mut Overrides,
    ) {
        overrides.include(changes.removed());
        forged::remove(headers, self.upload.as_ref(), changes.removed());
        changes.apply(headers, |changes, _| self.render(changes, None));
    }

    /// Adds the forwarding headers that describe the client. `version` is the client's HTTP
    /// version.
    pub(super) fn describe_client(
        &self,
        headers: &mut HeaderMap,
        overrides: Overrides,
        request_target: &RequestTarget<'_>,
        version: Version,
    ) -> Result<(), ErrorResponse> {
        let connection = self.connection;
        let is_added = forwarded::add(
            headers,
            &connection.peer_value,
            overrides,
            request_target.authority.as_ref(),
            version,
            connection.secure,
        );
        if !is_added {
            return Err(ErrorResponse::LOOP);
        }

        if let Some(certificate) =
            connection.certificate_for(&request_target.host, &self.compiled.certificates)
        {
            certificate.add_headers(headers, |name| !overrides.contains(name));
        }
        if !overrides.contains(&X_REQUEST_ID) {
            headers.insert(X_REQUEST_ID, self.id.clone());
        }
        Ok(())
    }

    /// Returns the host that the client has requested, if a trusted proxy reports it.
    fn reported_host(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        if !self.connection.trusted {
            return None;
        }
        headers.get(forwarded::X_FORWARDED_HOST).cloned()
    }

    /// Converts the target's response for the client: cleans the head, and wraps the body.
    #[inline]
    fn pass_response(
        &mut self,
        answer: TargetResponse,
        sent: &SentRequest,
        request_target: &RequestTarget<'_>,
        forwarding: &Forwarding<'_>,
    ) -> Response<ResponseBody> {
        let TargetResponse {
            response,
            open_request,
            target: target_id,
            ..
        } = answer;
        let (mut head, body) = response.into_parts();
        clean_head(&mut head, sent.version);
        if sent.has_secrets {
            for added in self.added_secrets(forwarding.matched.route) {
                added.remove_from_urls(&mut head.headers);
            }
        }
        if public_urls::may_need_rewrite(head.status, sent.public_urls) {
            rewrite_public_urls(
                &mut head.headers,
                sent,
                request_target,
                forwarding,
                target_id,
            );
        }

        let idle = sent.timeouts.idle(&forwarding.upstream.spec.timeout);
        let deadlines = self.services.client.deadlines.clone();
        let timeout = BodyTimeout::new(deadlines, idle, sent.timeouts.ends_at);
        let body = TargetBody::new(body, timeout, open_request, None);
        let fingerprint = body.fingerprint();
        let mut body = ResponseBody::stream(body);
        if self.hooks.is_response_shared() {
            head.extensions.insert(Provenance::from(fingerprint));
        } else {
            // A shared response is watched later, by `finish`, after the hooks have run.
            self.watch_access(&mut body);
        }

        // In HTTP/1.1, trailers may get lost on the way. Then an incomplete response would look
        // complete.
        if self.call.is_some() && sent.version == Version::HTTP_2 {
            body.wrap(grpc::WithStatus::new);
        }
        Response::from_parts(head, body)
    }

    /// Applies the changes of the split and of the route to the response of a target.
    #[inline]
    pub(super) fn finish_target_response(
        &self,
        route: &CompiledRoute,
        split: Option<&SplitChanges>,
        mut response: Response<ResponseBody>,
    ) -> Response<ResponseBody> {
        if let Some(split) = split {
            self.change_response_headers(&split.response, &mut response);
        }
        self.finish_route_response(route, response)
    }

    /// True if the client's body may have delayed the response to a request that was forwarded at
    /// `began_at`.
    fn is_upload(&self, began_at: CoarseInstant) -> bool {
        let Some(upload) = &self.ending.upload else {
            return false;
        };
        if self.call.is_none() {
            return true;
        }
        upload
            .ended_at()
            .is_none_or(|ended_at| ended_at > began_at + CALL_UPLOAD_TIME_MAX)
    }

    /// Opens the tunnel after a target has answered with 101, if the client has requested this
    /// upgrade.
    async fn switch_protocols(
        &mut self,
        answer: Box<TargetResponse>,
        upgrade: Option<Box<upgrade::RequestedUpgrade>>,
        ends_at: Option<CoarseInstant>,
    ) -> Result<Response<ResponseBody>, Rejection> {
        let TargetResponse {
            mut response,
            open_request,
            ..
        } = *answer;
        if let RawBody::Http1(body) = response.body_mut() {
            // The other protocol begins after the body of the request (RFC 9110, section 7.8).
            let uploading = std::future::poll_fn(|cx| body.poll_upload(cx));
            let deadlines = &self.services.client.deadlines;
            deadlines.until(ends_at, pin!(uploading)).await;
        }

        let accepted = upgrade.filter(|upgrade| upgrade.is_accepted_by(&response));
        let resources = self.hooks.take_resources();
        let caller = self.caller.take();
        let watched_stream = self.watch_stream(caller);
        let opened = accepted.and_then(|accepted| {
            upgrade::open(*accepted, response, open_request, resources, watched_stream)
        });
        let (response, tunnel) =
            opened.ok_or(ErrorResponse::from_target(Reason::InvalidResponse))?;
        self.tunnel = Some(tunnel);
        Ok(response)
    }

    /// Arranges for a long response to be aborted when its caller loses access.
    pub(super) fn watch_access(&mut self, body: &mut ResponseBody) {
        if !is_long(body) {
            return;
        }
        let caller = self.caller.take();
        if let Some(stream) = self.watch_stream(caller) {
            body.wrap(|body| OwnedBody { body, stream });
        }
    }

    /// Watches a stream of this request. Returns `None` if no change of the config could end it.
    fn watch_stream(&self, caller: Option<CallerId>) -> Option<Rc<OwnedStream>> {
        let handle = self.first_request.as_ref();
        let owner = Owner {
            request: handle
                .and_then(|handle| handle.keep(self.compiled, self.connection, caller.as_ref())),
            client: handle.map(|handle| handle.client.clone()),
            caller,
            chain: self.connection.chain().cloned(),
        };
        if owner.client.is_none() && owner.caller.is_none() && owner.chain.is_none() {
            return None;
        }
        Some(self.services.watch_stream(owner, self.compiled))
    }
}

/// Replaces the URLs of a target in the headers of its response.
fn rewrite_public_urls(
    headers: &mut HeaderMap,
    sent: &SentRequest,
    request_target: &RequestTarget<'_>,
    forwarding: &Forwarding<'_>,
    target_id: u64,
) {
    let host_header = sent
        .reported_host
        .as_ref()
        .or(request_target.authority.as_ref());
    let public_hosts = header_text(host_header);
    // Each proxy may append to `X-Forwarded-Host`, so the first entry is the client's.
    let authority = public_hosts.split(',').next().unwrap_or_default().trim();
    if authority.is_empty() {
        return;
    }

    let endpoints = &forwarding.upstream.endpoints;
    let endpoint = endpoints
        .index_of_target(target_id)
        .and_then(|index| endpoints.all().get(index));
    let Some(endpoint) = endpoint else {
        return;
    };

    let new_prefix = match forwarding.changed_path() {
        Some(NewPath::Rewrite(new)) => new.prefix(),
        _ => None,
    };
    let upstream_host = forwarding
        .upstream
        .headers
        .as_ref()
        .and_then(|headers| headers.host());
    let sent_host = upstream_host
        .or(forwarding.new_host())
        .or(request_target.authority.as_ref());
    let urls = PublicUrls {
        scheme: forwarding.scheme.as_str(),
        authority,
        sent_host: header_text(sent_host),
        prefixes: new_prefix.zip(forwarding.matched.route.prefix(forwarding.matched.index)),
        is_complete: sent.public_urls == Some(true),
    };
    urls.apply(headers, endpoint);
}

/// Returns the text of a header, which is empty if the header is missing or not ASCII.
fn header_text(value: Option<&HeaderValue>) -> &str {
    value
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}

/// Returns the rejection for a caller who has lost access during an upload.
fn access_ended() -> Rejection {
    let text = "The caller's access has expired or was revoked.";
    Rejection::Refusal(Refusal::new(Code::Denied, Reason::AccessEnded, text))
}

impl Forwarding<'_> {
    /// Returns the path rewrite of the split, or else of the route.
    fn changed_path(&self) -> Option<&NewPath> {
        let from_split = self.split.and_then(|split| split.target.path.as_ref());
        from_split.or_else(|| self.matched.route.new_path())
    }

    /// The `Host` header that the target gets instead of the client's.
    fn new_host(&self) -> Option<&HeaderValue> {
        let from_split = self.split.and_then(|split| split.target.host.as_ref());
        from_split.or_else(|| self.matched.route.new_target()?.host.as_ref())
    }
}

/// Returns the upgrade that the client requests. The request to the target always uses HTTP/1.1.
fn requested_upgrade(
    request: &mut Request<RequestBody>,
    version: Version,
) -> Option<Box<upgrade::RequestedUpgrade>> {
    // Whether an upgrade is possible depends on the client's version, which `prepare` has replaced.
    *request.version_mut() = version;
    let requested = upgrade::requested(request);
    *request.version_mut() = Version::HTTP_11;
    requested.map(Box::new)
}

/// True if the response time is a valid latency sample for the target. Uploads, 5xx responses and
/// failures don't count, except for timeouts.
fn is_latency_sample(
    forwarded: &Result<Box<TargetResponse>, ErrorResponse>,
    is_upload: bool,
) -> bool {
    match forwarded {
        Ok(answer) => !is_upload && !answer.status.is_server_error(),
        Err(error) => error.code == Code::Timeout,
    }
}

/// Removes the response headers that are meant only for the gateway. `version` is the client's.
fn clean_head(head: &mut http::response::Parts, version: Version) {
    // A 426 response names the protocol to upgrade to in `Upgrade`, which HTTP/2 does not have.
    let asks_for_upgrade =
        head.status == StatusCode::UPGRADE_REQUIRED && version == Version::HTTP_11;
    let protocols = if asks_for_upgrade {
        upgrade::permitted_protocols(&head.headers)
    } else {
        None
    };
    let is_upgrade = false;
    headers::clean_response(&mut head.headers, is_upgrade);
    if let Some(protocols) = protocols {
        head.headers.insert(header::UPGRADE, protocols);
        head.headers.insert(header::CONNECTION, websocket::UPGRADE);
    }
    head.version = Version::HTTP_11;
}

/// The request target in origin form (RFC 9112, section 3.2.1).
pub(super) fn origin_form(path: &str, query: Option<&str>) -> Result<Uri, ErrorResponse> {
    let mut text = String::with_capacity(path.len() + query.map_or(0, |query| query.len() + 1));
    text.push_str(path);
    if let Some(query) = query {
        text.push('?');
        text.push_str(query);
    }
    Uri::from_maybe_shared(Bytes::from(text))
        .map_err(|_| ErrorResponse::bad_request("The path is not one that is safe to forward"))
}
