//! The phases in which a request is checked and routed.
//!
//! [`Flow::respond`] calls `admit`, `check_limits` and `route`, and continues with [`Flow::serve`].

use std::{borrow::Cow, sync::Arc};

use gateway_core::{
    client::connection::Connection,
    message::{
        authority::{self, RequestHost},
        changed_body,
        error::ErrorResponse,
        headers::{self, Trust},
        matcher::Head,
        reading::Reading,
    },
    observe::access::LogRule,
    support::limits::Limit,
};
use gateway_routes::{CompiledConfig, CompiledRoute, Matched, paths::Unrouted};
use http::{HeaderMap, HeaderName, HeaderValue, Method, request::Parts};
use model::Name;

use super::{Flow, Rejection, client_address, outer_caches::RoutingHeaders, services::Services};

/// Moves the headers that clients may not send to upstreams to `removed`.
#[inline]
pub(super) fn clean_headers(
    compiled: &CompiledConfig,
    connection: &Connection,
    headers: &mut HeaderMap,
    removed: &mut Vec<(HeaderName, HeaderValue)>,
) -> headers::HopInfo {
    let trust = Trust {
        addresses: connection.trusted,
        identity: connection.is_identity_trusted,
    };
    // A trusted proxy needs no exception, and `drop_set_headers` must not see its headers.
    let protected = &compiled.protected_headers;
    let is_exception = |name: &HeaderName| !trust.identity && protected.is_exception(name);
    headers::clean_request_into(headers, trust, is_exception, removed)
}

/// Returns the host of a request that is not admitted, or `None` if it is invalid or exceeds the
/// limits that bound the cost of routing.
pub(super) fn routable_host(
    services: &Services,
    connection: &Connection,
    head: &Parts,
) -> Option<RequestHost> {
    let limits = &services.settings.limits;
    if head.headers.len() > limits.headers_max {
        return None;
    }
    authority::read(head, limits.target_bytes_max, &connection.host).ok()
}

/// Returns the parts by which a request is routed, with the path as the client has sent it.
pub(super) fn head_as_sent<'h>(
    connection: &Connection,
    head: &'h Parts,
    host: &'h RequestHost,
) -> Head<'h> {
    Head {
        method: &head.method,
        host: &host.host,
        path: head.uri.path(),
        query: head.uri.query(),
        headers: &head.headers,
        arrival: connection.arrival(),
    }
}

impl<'a> Flow<'a> {
    /// Checks the head of the request, and moves the headers that clients may not send to
    /// upstreams to `removed`.
    pub(super) fn admit(
        &self,
        head: &mut Parts,
        removed: &mut Vec<(HeaderName, HeaderValue)>,
    ) -> Result<(RequestHost, headers::HopInfo), Rejection> {
        let limits = &self.services.settings.limits;
        if head.headers.len() > limits.headers_max {
            return Err(ErrorResponse::headers_too_many().into());
        }

        authority::encode_url(&mut head.uri)?;
        let host = authority::read(head, limits.target_bytes_max, &self.connection.host)?;
        let hop = clean_headers(self.compiled, self.connection, &mut head.headers, removed);
        if hop.has_unknown_expectation {
            // `Expect` has a value other than `100-continue`.
            return Err(ErrorResponse::expectation().into());
        }
        if head.method == Method::TRACE && self.upload.is_some() {
            // RFC 9110, section 9.3.8.
            return Err(ErrorResponse::bad_request("A TRACE has no body").into());
        }

        changed_body::restore_if_match(&mut head.headers);
        Ok((host, hop))
    }

    /// Checks the size of the body, and that the host may be requested on this connection.
    pub(super) fn check_limits(&self, host: &str) -> Result<(), Rejection> {
        if let Some(bytes_max) = self.services.settings.limits.body_bytes_max
            && let Some(upload) = &self.upload
            && let Err(error) = upload.limit(bytes_max)
        {
            self.services.metrics.count_limit(Limit::BodyBytes);
            return Err(ErrorResponse::body_too_large(error.bytes_max).into());
        }
        if !self
            .connection
            .may_request(host, &self.compiled.certificates)
        {
            // Close the connection, so that the client reconnects with a handshake for the right
            // host. That handshake also tells a client that its certificate is revoked.
            self.connection.finish();
            return Err(ErrorResponse::MISDIRECTED.into());
        }
        Ok(())
    }

    /// Finds and records the matching route. Also returns the path for policies and the target.
    pub(super) fn route<'h>(
        &mut self,
        head: &Parts,
        host: &str,
        raw_path: &'h str,
        query: Option<&str>,
    ) -> Result<(Matched<'a>, Cow<'h, str>), Rejection> {
        let request = Head {
            method: &head.method,
            host,
            path: raw_path,
            query,
            headers: &head.headers,
            arrival: self.connection.arrival(),
        };
        let mut reading = Reading::new(true);
        let found = self.compiled.find(&request, raw_path, &mut reading);
        let examined = reading.take_headers();
        // A trailer must not supply a header that routing has examined.
        if let Some(upload) = &self.upload {
            upload.withhold_trailers(&examined);
        }
        if !examined.is_empty() && head.method.is_safe() {
            self.hooks.notes.insert(RoutingHeaders(examined));
        }

        let (matched, path) = found.map_err(|why| {
            match why {
                Unrouted::NoRoute => self.record_owner(&request),
                // A second search would be slow again.
                Unrouted::TooSlow => {}
                _ => self.record_intended_route(head),
            }
            self.unrouted_error(&request, why)
        })?;

        if let Some(scope) = self.compiled.preflight_scope(&request, matched) {
            self.hooks.notes.insert(scope);
        }

        self.sample_routed(&request, &matched.route.name);
        self.record_route(matched.route, &head.headers);
        self.ending.record.summary.is_for_endpoint = matched.is_for_endpoint;
        if self.compiled.bypasses_mtls(&request, matched) {
            self.record_client(&head.headers);
            return Err(ErrorResponse::MTLS_REQUIRED.into());
        }
        Ok((matched, path))
    }

    /// Attributes a request that is refused before it has a route to the route that it was meant
    /// for, if its host and path show that.
    #[cold]
    pub(super) fn record_intended_route(&mut self, head: &Parts) {
        self.record_client(&head.headers);
        let Some(host) = routable_host(self.services, self.connection, head) else {
            return;
        };

        let request = head_as_sent(self.connection, head, &host);
        let compiled = self.compiled;
        match compiled.intended_route(&request) {
            Some(route) => self.record_route(route, &head.headers),
            None => self.record_owner(&request),
        }
    }

    /// Attributes a request without a route to the team in whose host prefix it lies.
    fn record_owner(&mut self, head: &Head<'_>) {
        let owner = self.compiled.intended_owner(head);
        self.ending.record.summary.set_owner(owner);
    }

    /// Offers a routed request to the sampler.
    #[inline]
    fn sample_routed(&self, head: &Head<'_>, route: &Name) {
        let sampler = &self.services.sampler;
        if sampler.routed.count_request() {
            self.sample(head, Some(route));
        }
        if sampler.grouped.count_request() {
            sampler.count(head, Some(route));
        }
    }

    /// Attributes the request to its route in the log record and the metrics.
    #[inline]
    fn record_route(&mut self, route: &'a Arc<CompiledRoute>, headers: &HeaderMap) {
        let services = self.services;
        self.apply_log_rule(route, headers);
        let label = services.client.traffic.route_label(&route.name);
        self.ending.record.summary.set_route(&route.name, label);

        let counts = &self.compiled.route_counts;
        self.counted.counts = Some(counts.for_worker(self.compiled, route, services.client.number));
    }

    /// Applies the route's `access_log`, which overrides the setting of the node.
    #[inline]
    fn apply_log_rule(&mut self, route: &CompiledRoute, headers: &HeaderMap) {
        let services = self.services;
        let record = &mut self.ending.record;
        match route.access_log {
            // Sinks and taps need the details even if the access log does not.
            LogRule::Off if !self.compiled.sinks.wants_requests && !services.taps.is_active() => {
                record.details = None;
            }
            LogRule::On if record.details.is_none() => {
                services.add_details(record, self.compiled, self.connection, headers);
            }
            _ => {}
        }

        if let Some(details) = &mut record.details {
            if route.access_log != LogRule::OfNode {
                details.is_logged = route.access_log == LogRule::On;
            }
            details.condition = route.log_condition().cloned();
        }
    }

    /// Returns the error response for a request that could not be routed.
    fn unrouted_error(&mut self, head: &Head<'_>, why: Unrouted) -> ErrorResponse {
        self.record_client(head.headers);
        if self.services.sampler.unrouted.count_request() {
            self.sample(head, None);
        }
        if self.services.sampler.grouped.count_request() {
            self.services.sampler.count(head, None);
        }

        // Revision 0 alone does not show that the node has no config: a new cluster's empty config
        // has it too. But that config has an age, because a majority has confirmed it.
        let lacks_config =
            self.compiled.revision().0 == 0 && self.services.settings.freshness.age().is_none();
        match why {
            Unrouted::NoRoute if lacks_config => ErrorResponse::NO_CONFIG,
            Unrouted::NoRoute => ErrorResponse::NO_ROUTE,
            why => {
                ErrorResponse::bad_request(format!("The request is not safe to forward: {why}."))
            }
        }
    }

    #[cold]
    fn sample(&self, head: &Head<'_>, route: Option<&Name>) {
        let client = client_address(self.services, self.connection, head.headers);
        self.services.sampler.take(head, client.nearest(), route);
    }
}
