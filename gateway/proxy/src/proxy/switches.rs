//! Refuses blocked clients, and the requests for a host or a route in maintenance
//! (docs/reference/switches.md).
//!
//! A block comes before routing. A maintenance comes after the policies that filter clients or
//! shape refusals. So a client that `ip` refuses learns nothing new, and scripts can read the 503.
//!
//! Steps of compositions and mirrors go to upstreams, so no maintenance of another route stops
//! them. A maintenance also ends no open stream.

use std::sync::Arc;

use base::clock::Timestamp;
use bytes::Bytes;
use gateway_core::{
    message::{
        body::ResponseBody,
        navigation::accepts_html,
        reason::Reason,
        refusal::{Form, Refusal},
    },
    observe::traffic::Verdict,
};
use gateway_routes::{CompiledRoute, Matched};
use http::{HeaderMap, HeaderValue, Response, header, request::Parts};
use model::{Code, switch::Maintenance};
use policy::Stage;

use super::{Flow, Rejection, RequestTarget, Start};

/// The last stage whose policies run for a request that a maintenance refuses.
pub(crate) const LAST_STAGE_IN_MAINTENANCE: Stage = Stage::Filter;

const HTML: HeaderValue = HeaderValue::from_static("text/html; charset=utf-8");
const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");
const DEFAULT_PAGE: &str = "<!doctype html>\n<html lang=\"en\">\n\
    <meta name=\"viewport\" content=\"width=device-width\">\n\
    <meta name=\"color-scheme\" content=\"light dark\">\n\
    <title>Down for maintenance</title>\n\
    <h1>Down for maintenance</h1>\n<p>Please try again later.</p>\n</html>\n";

impl<'a> Flow<'a> {
    /// Refuses the request if its client is blocked.
    #[inline]
    pub(super) fn check_blocks(&mut self, head: &Parts) -> Result<(), Rejection> {
        if self.compiled.config.switches.blocks.is_empty() {
            return Ok(());
        }
        let client = self.record_client(&head.headers);
        let proxies = &self.services.trusted_proxies;
        let block = self.compiled.find_block(&client, proxies, Timestamp::now());
        if block.is_none() {
            return Ok(());
        }

        self.record_intended_route(head);
        let text = "Requests from this address are not allowed.";
        let refusal = Refusal::new(Code::Denied, Reason::AddressBlocked, text);
        Err(Rejection::Refusal(refusal))
    }

    /// Returns the maintenance that refuses the request. `route` is `None` if no route takes it.
    #[inline]
    pub(super) fn find_maintenance(
        &mut self,
        headers: &HeaderMap,
        route: Option<&Arc<CompiledRoute>>,
        host: &str,
    ) -> Option<&'a Maintenance> {
        let compiled = self.compiled;
        if compiled.config.switches.maintenances.is_empty() {
            return None;
        }
        let client = self.record_client(headers);
        let maintenance = compiled.find_maintenance(route, host, &client)?;
        self.ending.record.summary.is_in_maintenance = true;
        // The metrics of the route leave the request out, or it would use up the error budget.
        self.counted.counts = None;
        Some(maintenance)
    }

    /// Replaces the 404 of a request without a route, if its host is in maintenance.
    #[cold]
    pub(super) fn refuse_unrouted(
        &mut self,
        rejection: Rejection,
        headers: &HeaderMap,
        host: &str,
    ) -> Rejection {
        if matches!(&rejection, Rejection::Error(error) if error.reason == Reason::NoRoute)
            && let Some(maintenance) = self.find_maintenance(headers, None, host)
        {
            return Rejection::Refusal(maintenance_refusal(maintenance, headers));
        }
        rejection
    }

    /// Runs the policies up to [`LAST_STAGE_IN_MAINTENANCE`], and refuses the request unless a
    /// policy answers it.
    pub(super) async fn serve_maintenance(
        &mut self,
        maintenance: &Maintenance,
        mut head: Box<Parts>,
        matched: Matched<'a>,
        target: &RequestTarget<'_>,
        mut start: Start,
    ) -> Result<Response<ResponseBody>, Rejection> {
        if matched.route.needs_exchange() {
            let client = self.record_client(&head.headers);
            self.matched = Some(matched);
            self.ending.record.summary.verdict = Verdict::Refused;
            start.is_in_maintenance = true;
            let authorized = self
                .authorize(&mut head, matched, target, &client, start)
                .await?;

            // A browser sends no request after a failed preflight, so it would never see the 503.
            if let Some(response) = authorized.response {
                self.ending.record.summary.verdict = Verdict::Admitted;
                return Ok(self.respond_from_policy(*response));
            }
        }
        let refusal = maintenance_refusal(maintenance, &head.headers);
        Err(Rejection::Refusal(refusal))
    }
}

/// Returns the 503 for a request with these headers.
fn maintenance_refusal(maintenance: &Maintenance, headers: &HeaderMap) -> Refusal {
    let terms = &maintenance.terms;
    let mut form = Form {
        title: Some("The service is down for maintenance"),
        ..Form::default()
    };
    if accepts_html(headers) {
        let page = match &terms.page {
            Some(page) => Bytes::from_owner(Arc::<[u8]>::from(page.clone())),
            None => Bytes::from_static(DEFAULT_PAGE.as_bytes()),
        };
        form.body = Some((HTML, page));
        form.is_default_body = terms.page.is_none();
    }

    let text = "The service is down for maintenance. Try again later.";
    let mut refusal = Refusal::new(Code::Unavailable, Reason::Maintenance, text)
        .with_header(header::RETRY_AFTER, terms.retry_after.as_secs().into())
        .with_header(header::CACHE_CONTROL, NO_STORE);
    refusal.form = Some(Box::new(form));
    refusal
}
