//! Replaces the reservations of a request by its final cost, however the exchange ends.

use std::{net::IpAddr, sync::Arc};

use base::{clock, media_type};
use bytes::Bytes;
use http::{Response, StatusCode, header};
use policy::{
    BodyEnd, BodyError, BodyFilter, CostReport, Delivery, Exchange, ResponseBody, ResponseFacts,
    ResponseHook,
    facts::RequestCopy,
    message::changed_body::{ContentKind, is_byte_range},
};

use super::{body_cost::BodyCost, reservation::Reservation};
use crate::usage::{Format, LastEvent, Usage, UsageReader};

/// The open reservations of a request. Dropping the meter settles them.
#[derive(Debug)]
pub(super) struct Meter {
    cost: Arc<BodyCost>,
    /// One for each limit. Empty if a policy with `shadow` would have refused the request.
    reservations: Vec<Reservation>,
    /// The amount of each reservation.
    reserved: u32,
    /// The final cost, once the response has shown it.
    measured: Option<u32>,
    request: RequestCopy,
    /// The client's address for the memory budget. `None` if many clients share it.
    client: Option<IpAddr>,
    delivery: Delivery,
    report: Option<CostReport>,
}

impl Meter {
    /// Begins to measure the cost of a request that passes.
    pub(super) fn start(
        cost: Arc<BodyCost>,
        reserved: u32,
        reservations: Vec<Reservation>,
        exchange: &mut Exchange<'_>,
    ) {
        let (request, client) = (cost.copy_request(exchange), exchange.client.single());
        let report = exchange.hooks.claim_cost();
        exchange.hooks.on_target_response(|delivery| Self {
            cost,
            reservations,
            reserved,
            measured: None,
            request,
            client,
            delivery,
            report,
        });
    }

    fn measure(&mut self, status: StatusCode, usage: &Usage, end: BodyEnd) {
        if status.as_u16() >= 400 && usage.is_empty() {
            self.measured = Some(0);
            return;
        }
        let has_ended = match usage.last_event {
            // A client that leaves now has the whole response, and only outran its last chunk.
            LastEvent::Final => end != BodyEnd::Broken,
            LastEvent::Error => false,
            LastEvent::Other => end == BodyEnd::Complete,
        };
        let floor = if has_ended && !usage.is_partial { 0 } else { self.reserved };
        self.measured = self.cost.of_usage(usage, &self.request).map(|cost| cost.max(floor));
    }

    fn report(&self, cost: u32) {
        if let Some(report) = &self.report {
            report.set(cost.into());
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        let unmeasured = if self.delivery.has_reached_target() { self.reserved } else { 0 };
        let (cost, now_us) = (self.measured.unwrap_or(unmeasured), clock::unix_us());
        self.reservations.drain(..).for_each(|reservation| reservation.settle(cost, now_us));
        self.report(cost);
    }
}

impl ResponseHook for Meter {
    fn respond(mut self: Box<Self>, response: &mut Response<ResponseBody>, facts: &ResponseFacts<'_>) {
        // The gateway's own errors have no usage, and a stored response has the usage of an earlier request.
        if !self.delivery.has_reached_target() || facts.is_failure || facts.problem.is_some() {
            return;
        }
        let status = response.status();
        let Some(format) = readable_format(response) else {
            self.measure(status, &Usage::unknown(), BodyEnd::Complete);
            return;
        };
        let (sources, permit) = (self.cost.sources.clone(), facts.memory.reserve(self.client));
        let mut reader = UsageReader::new(sources, format, permit, facts.memory.clone());
        if let Ok(content) = response.body().content() {
            reader.read(content);
            self.measure(status, &reader.finish(), BodyEnd::Complete);
            return;
        }
        // A cache may go on reading the body after this exchange was logged.
        self.report(self.reserved);
        response.body_mut().filter(UsageFilter { open: Some((self, reader)), status });
    }
}

/// Returns the format of the body, or `None` if its usage can't be read.
fn readable_format(response: &Response<ResponseBody>) -> Option<Format> {
    let headers = response.headers();
    let mut codings = headers.get_all(header::CONTENT_ENCODING).iter();
    let is_encoded = codings.any(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"identity"));
    if is_encoded || response.status().is_informational() || is_byte_range(response.status(), headers) {
        return None;
    }
    let kind = headers.get(header::CONTENT_TYPE).map(|kind| media_type::essence(kind.as_bytes()));
    if kind.is_some_and(|kind| kind.eq_ignore_ascii_case(b"text/event-stream")) {
        return Some(Format::Events);
    }
    (ContentKind::from_headers(headers) != ContentKind::Other).then_some(Format::Json)
}

/// Reads the usage while the body passes unchanged.
#[derive(Debug)]
struct UsageFilter {
    /// `None` after the end of the body.
    open: Option<(Box<Meter>, UsageReader)>,
    status: StatusCode,
}

impl BodyFilter for UsageFilter {
    fn data(&mut self, data: Bytes) -> Result<Bytes, BodyError> {
        if let Some((_, reader)) = &mut self.open {
            reader.read(&data);
        }
        Ok(data)
    }

    fn end(&mut self, end: BodyEnd) {
        if let Some((mut meter, reader)) = self.open.take() {
            meter.measure(self.status, &reader.finish(), end);
        }
    }
}
