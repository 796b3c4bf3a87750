//! The phases in which a request is checked and routed.

use std::borrow::Cow;

use gateway_core::{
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
use http::{HeaderName, HeaderValue, Method, request::Parts};
use model::Name;

use super::{Flow, Rejection, client_address};
use crate::plan::{Matched, paths::Unrouted};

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

        let addressed = authority::read(head, limits.target_bytes_max, &self.connection.host)?;
        let trust = Trust {
            addresses: self.connection.trusted,
            identity: self.connection.is_identity_trusted,
        };
        let found = headers::clean_request_into(&mut head.headers, trust, removed);
        if found.expects_more {
            return Err(ErrorResponse::expectation().into());
        }
        if head.method == Method::TRACE && self.upload.is_some() {
            // RFC 9110, section 9.3.8.
            return Err(ErrorResponse::bad_request("A TRACE has no body").into());
        }
        changed_body::restore_if_match(&mut head.headers);
        Ok((addressed, found))
    }

    /// Checks the size of the body, and that the host may be requested on this connection.
    pub(super) fn check_limits(&self, host: &str) -> Result<(), Rejection> {
        let bytes_max = self.services.settings.limits.body_bytes_max;
        if let Some((bytes_max, upload)) = bytes_max.zip(self.upload.as_ref())
            && let Err(bytes_max) = upload.limit(bytes_max)
        {
            self.services.metrics.count_limit(Limit::BodyBytes);
            return Err(ErrorResponse::body_too_large(bytes_max).into());
        }
        if !self.connection.may_request(host, &self.plan.certificates) {
            // Close the connection, so that the client reconnects with a handshake for the right
            // host. That handshake also tells a client that its certificate is revoked.
            self.connection.finish();
            return Err(ErrorResponse::MISDIRECTED.into());
        }
        Ok(())
    }

    /// Finds and records the matching route. `sent` is the raw path from the client. Also returns
    /// the path for policies and the target.
    pub(super) fn route<'h>(
        &mut self,
        head: &Parts,
        host: &str,
        sent: &'h str,
        query: Option<&str>,
    ) -> Result<(Matched<'a>, Cow<'h, str>), Rejection> {
        let method = &head.method;
        let headers = &head.headers;
        let arrival = self.connection.arrival();
        let wanted = Head {
            method,
            host,
            path: sent,
            query,
            headers,
            arrival,
        };
        let mut reading = Reading::new(self.upload.is_some());
        let (matched, path) = self
            .plan
            .find(&wanted, sent, &mut reading)
            .map_err(|why| self.unrouted_error(&wanted, why))?;
        if let Some(upload) = &self.upload {
            upload.withhold_trailers(&reading.take_headers());
        }

        let route = matched.route;
        if self.services.sampler.routed.is_due() {
            self.sample(&wanted, Some(&route.name));
        }
        if self.services.sampler.grouped.is_due() {
            self.services.sampler.count(&wanted, Some(&route.name));
        }

        let services = self.services;
        let record = &mut self.ending.record;
        match route.access_log {
            LogRule::Off if !self.plan.sinks.wants_requests && !services.taps.is_active() => {
                record.details = None;
            }
            LogRule::On if record.details.is_none() => {
                services.add_details(record, self.plan, self.connection, headers);
            }
            _ => {}
        }

        if let Some(details) = &mut record.details {
            if route.access_log != LogRule::OfNode {
                details.is_logged = route.access_log == LogRule::On;
            }
            details.condition = route.log_condition().cloned();
        }
        record.trail.set_route(
            &route.name,
            services.client.traffic.route_label(&route.name),
        );

        let counts = &self.plan.route_counts;
        self.counted.counts =
            Some(counts.for_worker(self.plan, route, self.services.client.number));

        if self.plan.bypasses_mtls(&wanted, matched) {
            let client = client_address(self.services, self.connection, headers);
            self.ending.record.trail.client = Some(client.nearest());
            return Err(ErrorResponse::MTLS_REQUIRED.into());
        }
        Ok((matched, path))
    }

    /// Returns the error response for a request that could not be routed.
    fn unrouted_error(&mut self, head: &Head<'_>, why: Unrouted) -> ErrorResponse {
        let client = client_address(self.services, self.connection, head.headers);
        self.ending.record.trail.client = Some(client.nearest());
        if self.services.sampler.unrouted.is_due() {
            self.sample(head, None);
        }
        if self.services.sampler.grouped.is_due() {
            self.services.sampler.count(head, None);
        }

        // The empty config of a new cluster also has revision 0, but a majority confirms it.
        let lacks_config =
            self.plan.revision().0 == 0 && self.services.settings.freshness.age().is_none();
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
