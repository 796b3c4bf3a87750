//! Serves a routed request: runs the policies of the route, and then its action.

use std::{borrow::Cow, net::IpAddr};

use gateway_core::{
    client::client_address::ClientAddress,
    message::{
        body::ResponseBody,
        changed_body::{FixedBody, NotShared, has_byte_range},
        error::ErrorResponse,
        grpc,
        reason::Reason,
        redirect::CompiledRedirect,
    },
    observe::traffic::Verdict,
    support::timer,
};
use gateway_routes::{
    Action, CompiledRoute, Matched,
    route::{Candidates, CompiledResponse, SplitChanges, Weighted},
};
use http::{HeaderMap, HeaderValue, Method, Response, header, request::Parts};
use model::Name;
use policy::caller::HiddenCredentials;
use traffic::Variant;
use upstream::compiled::CompiledUpstream;

use super::{
    Flow, Rejection, RequestTarget, Start, UpstreamRef, compose::ComposedRequest,
    first_request::RequestHandle, forward::Forwarding, redirect::build_redirect,
};

impl<'a> Flow<'a> {
    /// Runs the policies of the route, and then its action.
    ///
    /// The helpers are synchronous where possible: each nested future makes every request larger.
    pub(super) async fn serve(
        &mut self,
        mut head: Box<Parts>,
        matched: Matched<'a>,
        target: &RequestTarget<'_>,
        start: Start,
    ) -> Result<Response<ResponseBody>, Rejection> {
        let route = matched.route;
        let hop = start.hop;
        // Read the address before policies can change `X-Forwarded-For`.
        let client = self.record_client(&head.headers);
        // A background request has no client that could lose access.
        if start.after.is_none() {
            let scheme = self.connection.arrival().scheme(&head.headers);
            self.first_request = Some(RequestHandle::new(&head, matched, target, scheme, &client));
        }

        let mut query = target.query.map(Cow::Borrowed);
        let mut caller = None;
        let mut new_path = None;
        let mut hidden = HiddenCredentials::default();
        if route.needs_exchange() {
            self.matched = Some(matched);
            // If the client leaves before the policies have decided, the request counts as refused.
            self.ending.record.summary.verdict = Verdict::Refused;
            let authorized = self
                .authorize(&mut head, matched, target, &client, start)
                .await;
            // The time of the policies is a part of the latency.
            timer::refresh();
            let authorized = authorized?;
            self.ending.record.summary.verdict = Verdict::Admitted;

            caller = authorized.caller;
            new_path = authorized.new_path;
            hidden = authorized.hidden;
            if let Some(changed) = authorized.changed_query {
                query = changed.map(Cow::Owned);
            }
            if let Some(response) = authorized.response {
                return Ok(self.respond_from_policy(*response));
            }
            if matched.is_for_endpoint {
                return Err(ErrorResponse::NO_ROUTE.into());
            }
        }

        self.choose_variant(route, &head, query.as_deref(), &hidden, &client);

        let weighted = match &route.action {
            Action::Forward(weighted) => weighted,
            Action::Redirect(redirect) => {
                return self.redirect(redirect, &head, matched, target, query.as_deref());
            }
            Action::Respond(fixed) => return Ok(self.respond_with(fixed, route, None)),
            Action::Site(name) => {
                let new_path = new_path.as_deref();
                return Box::pin(self.serve_site(name, &head, matched, target, new_path)).await;
            }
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

        let may_forward = decrement_max_forwards(&head.method, &mut head.headers);
        if !may_forward {
            return Ok(self.finish_route_response(route, Response::new(ResponseBody::empty())));
        }

        let (name, split) = self.choose_upstream(route, weighted, &head);
        if let Some(fixed) = split.and_then(|split| split.respond.as_ref()) {
            return Ok(self.respond_with(fixed, route, split));
        }

        let upstream = self.upstream(name).await?;
        self.record_upstream(&upstream);
        let client = client.nearest();
        attach_affinity(&upstream, &mut head, query.as_deref(), &hidden, client);

        let forwarding = Forwarding {
            matched,
            upstream: &upstream,
            split,
            new_path,
            client,
            scheme: self.connection.arrival().scheme(&head.headers),
            hop,
            is_repeat: false,
        };
        // There is no response yet, so the hooks must answer for a body of any type.
        if self.hooks.needs_whole_body(None) && has_byte_range(&head.headers) {
            return Box::pin(self.forward_range(head, target, query.as_deref(), forwarding)).await;
        }
        self.forward(head, target, query.as_deref(), forwarding)
            .await
    }

    /// Returns the response of a policy, converted for a gRPC client if necessary.
    pub(super) fn respond_from_policy(
        &mut self,
        mut response: Response<ResponseBody>,
    ) -> Response<ResponseBody> {
        self.is_from_policy = true;
        if let Some(call) = &self.call {
            call.convert(&mut response);
        }
        response
    }

    /// Returns the redirect of a route. `query` is the query after the policies.
    fn redirect(
        &self,
        redirect: &CompiledRedirect,
        head: &Parts,
        matched: Matched<'_>,
        target: &RequestTarget<'_>,
        query: Option<&str>,
    ) -> Result<Response<ResponseBody>, Rejection> {
        let route = matched.route;
        let rendered = match route.redirect_path() {
            Some(template) => Some(self.render_path(template, matched, target)?),
            None => None,
        };
        let mut response =
            build_redirect(self.connection, matched, redirect, head, target, rendered)?;
        if query != target.query {
            // `Location` contains the client's query, parts of which may be missing from
            // the cache key.
            response.extensions_mut().insert(NotShared);
        }
        Ok(self.finish_route_response(route, response))
    }

    /// Returns the fixed response of a route or split.
    fn respond_with(
        &mut self,
        fixed: &CompiledResponse,
        route: &CompiledRoute,
        split: Option<&SplitChanges>,
    ) -> Response<ResponseBody> {
        self.ending.record.summary.is_fixed_response = true;
        if grpc::is_server_error(fixed.status, &fixed.headers) {
            self.ending.record.summary.verdict = Verdict::Failed;
        }
        let mut response = Response::new(ResponseBody::full(fixed.body.clone()));
        if self.hooks.needs_whole_body(None) {
            response.extensions_mut().insert(FixedBody);
        }
        *response.status_mut() = fixed.status;
        *response.headers_mut() = fixed.headers.clone();

        // gRPC clients would report 500 as `UNKNOWN`. GRPCRoute of the Gateway API needs
        // `UNAVAILABLE`.
        if let Some(call) = &self.call
            && fixed.status.is_server_error()
        {
            call.convert(&mut response);
        }
        self.finish_target_response(route, split, response)
    }

    /// Chooses between the stable version and the canary, unless a policy has fixed the choice.
    #[inline]
    fn choose_variant(
        &mut self,
        route: &CompiledRoute,
        head: &Parts,
        query: Option<&str>,
        hidden: &HiddenCredentials,
        client: &ClientAddress,
    ) {
        if let Some(canary) = route.canary()
            && self.variant == Variant::None
        {
            let headers = hidden.restore_headers(&head.headers);
            let query = hidden.restore_query(query);
            self.variant =
                canary.choose(self.compiled, &headers, query.as_deref(), client.nearest());
        }
    }

    /// Chooses the upstream. Also returns the changes that the route makes only for this upstream.
    fn choose_upstream(
        &self,
        route: &'a CompiledRoute,
        weighted: &'a Weighted,
        head: &Parts,
    ) -> (Option<&'a Name>, Option<&'a SplitChanges>) {
        if let Some(canary) = route.canary()
            && self.variant == Variant::Canary
        {
            return (Some(canary.upstream()), None);
        }
        match self.choose_split(weighted, head) {
            Some(index) => (weighted.upstream(index), route.split_changes(index)),
            None => (None, None),
        }
    }

    /// Returns an index into the route's `upstreams`. A target to which the client's connection has
    /// logged in (NTLM or Negotiate) comes first, then a sticky session, and then the weights.
    fn choose_split(&self, weighted: &Weighted, head: &Parts) -> Option<usize> {
        let candidates: Option<Candidates> = head.extensions.get().copied();
        let logged_in = self.connection.logins.find_latest(|target| {
            weighted
                .entries_among(candidates)
                .find(|index| self.has_target(weighted.upstream(*index), *target))
        });
        if logged_in.is_some() {
            return logged_in;
        }

        let picked = weighted.pick_among(candidates, self.services.next_turn())?;
        let sticky = weighted.find_session(self.compiled, picked, candidates, &head.headers);
        Some(sticky.unwrap_or(picked))
    }

    /// True if the upstream exists, and has the target with this id.
    fn has_target(&self, upstream: Option<&Name>, target: u64) -> bool {
        upstream
            .and_then(|name| self.compiled.upstream(name))
            .is_some_and(|upstream| upstream.endpoints.index_of_target(target).is_some())
    }

    /// Returns the chosen upstream, once its targets are known.
    async fn upstream(&self, name: Option<&Name>) -> Result<UpstreamRef<'a>, ErrorResponse> {
        // Borrow from the pinned compiled config instead of cloning: all cores contend on an
        // upstream's reference count.
        let compiled = self.compiled;
        let name = name.ok_or_else(|| ErrorResponse::unavailable(Reason::Internal))?;
        let upstream = compiled
            .upstream(name)
            .ok_or_else(|| ErrorResponse::unavailable(Reason::Internal))?;
        if upstream.is_resolving {
            let resolved = Box::pin(self.services.wait_until_resolved(upstream.clone())).await;
            return Ok(UpstreamRef::Owned(resolved));
        }
        Ok(UpstreamRef::Borrowed(upstream))
    }

    fn record_upstream(&mut self, upstream: &CompiledUpstream) {
        let summary = &mut self.ending.record.summary;
        summary.side = self.variant;
        summary.set_upstream(&upstream.name);
        summary.has_new_targets = upstream.targets_changed_at >= self.compiled.revision_at;
    }
}

/// Stores the request's session affinity in its extensions, for the load balancer. The affinity
/// may depend on a credential that a policy has removed.
#[inline]
fn attach_affinity(
    upstream: &CompiledUpstream,
    head: &mut Parts,
    query: Option<&str>,
    hidden: &HiddenCredentials,
    client: IpAddr,
) {
    if let Some(rules) = &upstream.affinity {
        let headers = hidden.restore_headers(&head.headers);
        let query = hidden.restore_query(query);
        let affinity = rules.read(&headers, query.as_deref(), || client);
        head.extensions.insert(affinity);
    }
}

/// Decrements `Max-Forwards` of an OPTIONS or TRACE request (RFC 9110, section 7.6.2). Returns
/// `false` if the gateway must answer the request itself.
fn decrement_max_forwards(method: &Method, headers: &mut HeaderMap) -> bool {
    if !matches!(*method, Method::OPTIONS | Method::TRACE) {
        return true;
    }

    let hops = headers
        .get(header::MAX_FORWARDS)
        .and_then(|hops| hops.to_str().ok()?.parse::<u32>().ok());
    match hops {
        None => true,
        Some(0) => false,
        Some(hops) => {
            headers.insert(header::MAX_FORWARDS, HeaderValue::from(hops - 1));
            true
        }
    }
}
