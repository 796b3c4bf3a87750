//! The phases in which a request is prepared for its upstream, and forwarded.

use std::{borrow::Cow, net::IpAddr, time::Duration};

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
        reason::Reason,
        refusal::Refusal,
    },
    support::timer::{self, CoarseInstant},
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
    Flow, Rejection, Target, UpstreamRef,
    public_urls::{self, PublicUrls},
    render::NoFacts,
    upgrade,
};
use crate::{
    plan::{
        CompiledRoute, Matched,
        new_path::join_queries,
        route::{NewPath, SplitChanges},
    },
    proxy::owned_streams::{OwnedBody, unless_revoked},
};

const TRAILERS: HeaderValue = HeaderValue::from_static("trailers");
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
    pub(super) found: headers::HopInfo,
    /// True if the mirrors have got their copies already.
    pub(super) is_repeat: bool,
}

/// True if a body may take a long time to transfer.
fn is_long(body: &impl Body) -> bool {
    body.size_hint()
        .exact()
        .is_none_or(|length| length > SHORT_BODY_BYTES_MAX)
}

impl Flow<'_> {
    /// Rewrites the request head for the target. Returns the client's HTTP version.
    fn prepare(
        &self,
        head: &mut Parts,
        target: &Target<'_>,
        query: Option<&str>,
        to: &Forwarding<'_>,
    ) -> Result<Version, Rejection> {
        let Forwarding {
            matched,
            split,
            found,
            ..
        } = to;
        let route = matched.route;
        let (path, query) = match to.changed_path() {
            _ if to.new_path.is_some() => (
                Cow::Owned(to.new_path.clone().unwrap_or_default()),
                query.map(Cow::Borrowed),
            ),
            None => (Cow::Borrowed(&*target.path), query.map(Cow::Borrowed)),
            Some(NewPath::Rewrite(new)) => (
                new.apply(&target.path, route.prefix(matched.index)),
                query.map(Cow::Borrowed),
            ),
            Some(NewPath::Text(text)) => {
                let (path, new_query) = self.render_path(text, *matched, target)?;
                (Cow::Owned(path), join_queries(new_query, query))
            }
        };
        let query = self.change_query(to, query);
        let query = query.as_deref();
        let is_unchanged = query == head.uri.query()
            && head.uri.authority().is_none()
            && matches!((&target.path, &path), (Cow::Borrowed(_), Cow::Borrowed(to)) if *to == head.uri.path());
        if !is_unchanged {
            head.uri = origin_form(&path, query.filter(|query| !query.is_empty()))?;
        }

        let version = std::mem::replace(&mut head.version, Version::HTTP_11);
        let mut overrides = self.hooks.overrides;
        self.change_headers(&route.request, &mut head.headers, &mut overrides);
        if let Some(split) = split {
            self.change_headers(&split.request, &mut head.headers, &mut overrides);
        }
        if self.hooks.delivery().is_some() {
            // A hook reads the response. This comes last, so that no policy or route can undo it.
            head.headers.remove(header::ACCEPT_ENCODING);
            changed_body::remove_byte_range(&mut head.headers);
        }
        self.describe_client(&mut head.headers, overrides, target, version)?;
        if let Some(host) = to.new_host() {
            head.headers.insert(header::HOST, host.clone());
        }

        // The client's own `TE` was removed. If there is one, it is from a policy.
        if found.trailers || head.headers.contains_key(header::TE) {
            head.headers.insert(header::TE, TRAILERS);
            head.headers.insert(header::CONNECTION, TE);
        }
        Ok(version)
    }

    /// Applies the changes of the route and of its split to the query.
    fn change_query<'q>(
        &self,
        to: &Forwarding<'_>,
        mut query: Option<Cow<'q, str>>,
    ) -> Option<Cow<'q, str>> {
        let targets = to
            .matched
            .route
            .new_target()
            .into_iter()
            .chain(to.split.map(|split| &split.target));
        for changes in targets
            .map(|target| &target.query)
            .filter(|changes| !changes.is_empty())
        {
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
        target: &Target<'_>,
        version: Version,
    ) -> Result<(), ErrorResponse> {
        let connection = self.connection;
        let is_added = forwarded::add(
            headers,
            &connection.peer_value,
            overrides,
            target.authority.as_ref(),
            version,
            connection.secure,
        );
        if !is_added {
            return Err(ErrorResponse::LOOP);
        }
        if let Some(certificate) = connection.certificate_for(&target.host, &self.plan.certificates)
        {
            certificate.add_headers(headers, |name| !overrides.contains(name));
        }
        if !overrides.contains(&X_REQUEST_ID) {
            headers.insert(X_REQUEST_ID, self.id.clone());
        }
        Ok(())
    }

    /// Forwards a request for bytes of a body that a policy may need whole. That depends on the
    /// type of the body, so the target first gets the range: a video must not be fetched from its
    /// start.
    pub(super) async fn forward_range(
        &mut self,
        head: Box<Parts>,
        target: &Target<'_>,
        query: Option<&str>,
        mut to: Forwarding<'_>,
    ) -> Result<Response<ResponseBody>, Rejection> {
        let mut whole = head.clone();
        changed_body::remove_byte_range(&mut whole.headers);
        if head.method == Method::GET && self.upload.is_none() {
            let caller = self.caller.clone();
            let response = self.forward(head, target, query, to.clone()).await?;
            // Several ranges have the type `multipart/byteranges`, and no `Content-Range`.
            let partial = Some(response.headers())
                .filter(|headers| headers.contains_key(header::CONTENT_RANGE));
            let is_part = response.status() == StatusCode::PARTIAL_CONTENT
                || (response.status().is_success() && partial.is_some());
            if !is_part || !self.hooks.needs_whole_body(partial) {
                return Ok(response);
            }
            self.caller = caller;
            to.is_repeat = true;
        }
        self.forward(whole, target, query, to).await
    }

    /// Forwards the request with this query, and returns the response of the target.
    pub(super) async fn forward(
        &mut self,
        mut head: Box<Parts>,
        target: &Target<'_>,
        query: Option<&str>,
        to: Forwarding<'_>,
    ) -> Result<Response<ResponseBody>, Rejection> {
        // A trusted proxy reports the host that the client has requested.
        let reported_host = self
            .connection
            .trusted
            .then(|| head.headers.get(forwarded::X_FORWARDED_HOST).cloned())
            .flatten();
        let version = self.prepare(&mut head, target, query, &to)?;
        let Forwarding {
            matched: Matched { route, .. },
            upstream,
            split,
            client: address,
            found,
            ..
        } = to;
        let client = &self.services.client;
        if let Some(in_flight) = upstream::admit(client, upstream)? {
            self.hooks.hold(in_flight);
        }

        let began_at = timer::now();
        let body = self
            .upload
            .as_mut()
            .map_or(RequestBody::Empty, Upload::take);

        // A target may answer only at the end of an upload, which can take hours.
        let uploader = is_long(&body).then(|| {
            self.services
                .open_stream(self.caller.clone(), self.connection)
        });
        let uploader = uploader.flatten();
        let mut request = Box::new(Request::from_parts(*head, body));
        let upgrade = if found.upgrade {
            requested_upgrade(&mut request, version)
        } else {
            None
        };
        let timeout = self.call.as_ref().and_then(|call| call.timeout);
        let times = Timeouts::new(&upstream.spec.timeout, route.timeout()).capped_at(timeout);
        let has_secrets = self.protect_secrets(route, &request)?;
        let copies = if to.is_repeat {
            None
        } else {
            self.mirror(route, upstream, &mut request)
        };

        // Read this now: by the time the response arrives, the route is no longer in the CPU cache.
        let public_urls = split
            .and_then(|split| split.public_urls)
            .or_else(|| route.public_urls());
        let caller = Caller::client(self.connection, address, version)
            .for_route(self.ending.record.trail.route_label)
            .with_delivery(self.hooks.delivery());
        let forwarded = {
            let record = &mut self.ending.record;
            let forwarding = std::pin::pin!(upstream::forward(
                client, upstream, times, &caller, request, record
            ));
            unless_revoked(uploader, forwarding).await
        };
        let Some(forwarded) = forwarded else {
            let text = "The caller's access has expired or was revoked.";
            return Err(Rejection::Refusal(Refusal::new(
                Code::Denied,
                Reason::AccessEnded,
                text,
            )));
        };
        if let Some(copies) = copies {
            copies.send(client, self.connection);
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
            let response = Box::pin(self.switch_protocols(answer, upgrade, times.ends_at)).await?;
            return Ok(self.finish_target_response(route, split, response));
        }

        let TargetResponse {
            response,
            open_request,
            target: answered_by,
            ..
        } = *answer;
        let (mut head, body) = response.into_parts();
        clean_head(&mut head, version);
        if has_secrets {
            for added in self.added_secrets(route) {
                added.remove_from_urls(&mut head.headers);
            }
        }
        if public_urls::may_need_rewrite(head.status, public_urls) {
            let headers = &mut head.headers;
            let is_complete = public_urls == Some(true);
            self.rewrite_public_urls(
                headers,
                (&to, answered_by),
                target,
                reported_host,
                is_complete,
            );
        }

        let idle = times.idle(&upstream.spec.timeout);
        let timeout = BodyTimeout::new(client.deadlines.clone(), idle, times.ends_at);
        let mut body = ResponseBody::stream(TargetBody::new(body, timeout, open_request, None));
        if !self.hooks.is_response_shared() {
            self.watch_access(&mut body);
        }

        // In HTTP/1.1, trailers may get lost on the way. Then an incomplete response would look
        // complete.
        if self.call.is_some() && version == Version::HTTP_2 {
            body.wrap(grpc::WithStatus::new);
        }
        Ok(self.finish_target_response(route, split, Response::from_parts(head, body)))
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
        self.ending.upload.as_ref().is_some_and(|upload| {
            self.call.is_none()
                || upload
                    .ended_at()
                    .is_none_or(|ended_at| ended_at > began_at + CALL_UPLOAD_TIME_MAX)
        })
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
            self.services
                .client
                .deadlines
                .until(ends_at, std::pin::pin!(uploading))
                .await;
        }

        let accepted = upgrade.filter(|upgrade| upgrade.is_accepted_by(&response));
        let resources = self.hooks.take_resources();
        let owned = self
            .services
            .open_stream(self.caller.take(), self.connection);
        let opened = accepted.and_then(|accepted| {
            upgrade::open(*accepted, response, (open_request, resources, owned))
        });
        let (response, tunnel) =
            opened.ok_or(ErrorResponse::from_target(Reason::InvalidResponse))?;
        self.tunnel = Some(tunnel);
        Ok(response)
    }

    /// Arranges for a long response to be aborted when its caller loses access.
    pub(super) fn watch_access(&mut self, body: &mut ResponseBody) {
        if is_long(body)
            && let Some(stream) = self
                .services
                .open_stream(self.caller.take(), self.connection)
        {
            body.wrap(|body| OwnedBody { body, stream });
        }
    }

    /// Replaces URLs of the target in the headers of its response. `reported_host` is the host that
    /// a trusted proxy reports.
    fn rewrite_public_urls(
        &self,
        headers: &mut HeaderMap,
        (to, answered_by): (&Forwarding<'_>, u64),
        target: &Target<'_>,
        reported_host: Option<HeaderValue>,
        is_complete: bool,
    ) {
        let text = |value: Option<&HeaderValue>| -> String {
            value
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default()
                .to_owned()
        };
        let public = text(reported_host.as_ref().or(target.authority.as_ref()));
        let authority = public.split(',').next().unwrap_or_default().trim();
        let endpoints = &to.upstream.endpoints;
        let endpoint = endpoints
            .index_of_target(answered_by)
            .and_then(|index| endpoints.all().get(index));
        let Some(endpoint) = endpoint.filter(|_| !authority.is_empty()) else {
            return;
        };

        let new_prefix = match to.changed_path() {
            Some(NewPath::Rewrite(new)) => new.prefix(),
            _ => None,
        };
        let upstream_host = to
            .upstream
            .headers
            .as_ref()
            .and_then(|headers| headers.host());
        let urls = PublicUrls {
            scheme: to.scheme.as_str(),
            authority,
            sent_host: &text(
                upstream_host
                    .or(to.new_host())
                    .or(target.authority.as_ref()),
            ),
            prefixes: new_prefix.zip(to.matched.route.prefix(to.matched.index)),
            is_complete,
        };
        urls.apply(headers, endpoint);
    }
}

impl Forwarding<'_> {
    /// The new path that the target gets.
    fn changed_path(&self) -> Option<&NewPath> {
        let of_split = self.split.and_then(|split| split.target.path.as_ref());
        of_split.or_else(|| self.matched.route.new_target()?.path.as_ref())
    }

    /// The `Host` header that the target gets instead of the client's.
    fn new_host(&self) -> Option<&HeaderValue> {
        let of_split = self.split.and_then(|split| split.target.host.as_ref());
        of_split.or_else(|| self.matched.route.new_target()?.host.as_ref())
    }
}

/// Returns the upgrade that the client requests. The request to the target always uses HTTP/1.1.
fn requested_upgrade(
    request: &mut Request<RequestBody>,
    version: Version,
) -> Option<Box<upgrade::RequestedUpgrade>> {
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
    headers::clean_response(&mut head.headers, false);
    if let Some(protocols) = protocols {
        head.headers.insert(header::UPGRADE, protocols);
        head.headers.insert(
            header::CONNECTION,
            gateway_core::message::websocket::UPGRADE,
        );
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
