//! Sends the requests of steps to upstreams.

use std::{cell::RefCell, rc::Rc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, header};
use http_body::Body;
use http_body_util::BodyExt;
use model::{Name, route::RouteTimeout};

use super::{
    call::{Call, CallBody},
    failure::{Cause, StepFailure},
    policies::Passed,
    run::{Received, Targets},
};
use crate::{
    base::{memory::Reservation, timer},
    client::{client_address::ClientAddress, connection::Connection, upload},
    message::{body::BodyError, grpc, headers, reason::Reason},
    observe::access::Note,
    plan::{Plan, compose::Composition},
    policy::{self, hooks::Hooks},
    proxy::services::Services,
    upstream::{Timeouts, caller::Caller},
};

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const ACCEPT: HeaderValue = HeaderValue::from_static("application/json, text/*;q=0.8, */*;q=0.1");
const IDENTITY: HeaderValue = HeaderValue::from_static("identity");
const NOTHING: HeaderValue = HeaderValue::from_static("0");
/// The longest body of an error that is read to keep the connection open.
const ERROR_BYTES_MAX: u64 = 16 << 10;
/// The memory that a composition reserves before its first request, and each time when it needs
/// more.
const MEMORY_BYTES: usize = 64 << 10;

/// Sends the requests of steps to upstreams.
pub(super) struct Upstreams<'f> {
    pub(super) services: &'f Rc<Services>,
    pub(super) connection: &'f Connection,
    pub(super) plan: &'f Plan,
    pub(super) composition: &'f Composition,
    pub(super) route: &'f Name,
    /// The id of the client's request.
    pub(super) id: &'f HeaderValue,
    pub(super) client: ClientAddress,
    pub(super) caller: Option<&'f policy::caller::Caller<'static>>,
    /// The headers that every target gets.
    pub(super) headers: HeaderMap,
    /// The headers of the client's request.
    pub(super) client_headers: &'f HeaderMap,
    /// The client's body, if a step forwards it.
    pub(super) client_body: Option<Bytes>,
    /// The time limits of the route.
    pub(super) timeout: &'f RouteTimeout,
    pub(super) budget: Budget,
    /// The entry of the request in the access log.
    pub(super) note: &'f Note,
}

impl Targets for Upstreams<'_> {
    async fn send(&self, step: usize, call: Call, end_ms: Option<u64>) -> Received {
        let mut note = self.note.for_step();
        let mut span = None;
        let response = Box::pin(self.exchange(step, call, end_ms, &mut note, &mut span)).await;
        if let Some(span) = span {
            let status = response.as_ref().map(|response| response.status().as_u16());
            self.note.end_step_request(span, &note, status.map_err(StepFailure::logged_reason));
        }
        Received { response, retries: note.retries() }
    }

    fn reserve(&self, bytes: usize) -> Result<(), StepFailure> {
        Ok(self.budget.reserve_more(bytes)?)
    }

    fn count_decoded(&self, bytes: usize) -> Result<(), StepFailure> {
        Ok(self.budget.count(bytes)?)
    }
}

impl Upstreams<'_> {
    /// Sends a request, and reads its response. `span` gets the number of the request's span.
    async fn exchange(
        &self,
        at: usize,
        call: Call,
        end_ms: Option<u64>,
        note: &mut Note,
        span: &mut Option<usize>,
    ) -> Result<Response<Bytes>, StepFailure> {
        let step = &self.composition.steps[at];
        let planned = self.plan.upstream(&step.upstream).ok_or(Cause::Gateway(Reason::Internal))?;
        let resolved;
        let upstream = if planned.is_resolving {
            resolved = Box::pin(self.services.resolved(planned.clone())).await;
            &resolved
        } else {
            planned
        };
        let host = upstream.endpoints.all().first().map(|endpoint| &*endpoint.authority);
        let mut request = self.request(at, call, host);
        let mut hooks = Hooks::default();
        if !step.policies.is_empty() {
            request = match Box::pin(self.run_policies(step, request, &mut hooks)).await? {
                Passed::Request(request) => request,
                Passed::Response(response) => {
                    let (head, body) = response.into_parts();
                    let response = Response::from_parts(head, self.budget.read(body).await?);
                    return Box::pin(self.change_response(response, hooks)).await;
                }
            };
        }
        if let Some(rules) = &upstream.affinity {
            let affinity = rules.read(request.headers(), request.uri().query(), || self.client.nearest());
            request.extensions_mut().insert(affinity);
        }
        let method = request.method().clone();
        *span = self.note.begin_step_request(at, &method, request.headers_mut());
        let left = end_ms.map(|end_ms| Duration::from_millis(end_ms.saturating_sub(timer::now_ms()).max(1)));
        let route = RouteTimeout { request: left.or(self.timeout.request), attempt: self.timeout.attempt };
        let times = Timeouts::new(upstream, &route);
        let caller = Caller::gateway(self.connection);
        let response = self.services.client.request(upstream, times, &caller, request, note).await?;
        let (mut head, body) = response.into_parts();
        headers::clean_response(&mut head.headers, false);
        if !step.policies.is_empty() {
            let (body, trailers) = self.budget.read_with_trailers(body).await?;
            grpc::copy_status(&trailers, &mut head.headers);
            return Box::pin(self.change_response(Response::from_parts(head, body), hooks)).await;
        }
        if head.status.is_success() || step.pass_errors {
            return Ok(Response::from_parts(head, self.budget.read(body).await?));
        }
        // Nobody needs the body of an error. But if it is short, the connection can be used again after
        // it.
        if body.size_hint().upper().is_some_and(|bytes| bytes <= ERROR_BYTES_MAX) {
            drop(self.budget.read(body).await);
        }
        Ok(Response::from_parts(head, Bytes::new()))
    }

    /// Creates the request. `host` is its `Host` unless the step has another one.
    fn request(&self, at: usize, call: Call, host: Option<&str>) -> Box<Request<upload::RequestBody>> {
        let step = &self.composition.steps[at];
        let mut headers = self.headers.clone();
        for name in &step.send {
            headers.remove(name);
            for value in self.client_headers.get_all(name) {
                headers.append(name, value.clone());
            }
        }
        let mut length = None;
        let body = match call.body {
            CallBody::None => upload::RequestBody::Empty,
            CallBody::Json(json) => {
                headers.insert(header::CONTENT_TYPE, JSON);
                length = Some(json.len());
                upload::RequestBody::Full(Some(json))
            }
            CallBody::OfClient => {
                for name in [header::CONTENT_TYPE, header::CONTENT_ENCODING, header::CONTENT_LANGUAGE] {
                    headers.extend(self.client_headers.get(&name).map(|value| (name, value.clone())));
                }
                length = self.client_body.as_ref().map(Bytes::len);
                self.client_body
                    .clone()
                    .map_or(upload::RequestBody::Empty, |body| upload::RequestBody::Full(Some(body)))
            }
        };
        match length {
            Some(length) => drop(headers.insert(header::CONTENT_LENGTH, HeaderValue::from(length))),
            // Some servers refuse a POST without a length (RFC 9110, section 8.6).
            None if matches!(step.method, Method::POST | Method::PUT | Method::PATCH) => {
                headers.insert(header::CONTENT_LENGTH, NOTHING);
            }
            None => {}
        }
        headers::replace(&mut headers, call.headers);
        headers.entry(header::ACCEPT).or_insert(ACCEPT);
        headers.entry(header::ACCEPT_ENCODING).or_insert(IDENTITY);
        if !headers.contains_key(header::HOST) {
            let host = host.and_then(|host| HeaderValue::from_str(host).ok());
            headers.insert(header::HOST, host.unwrap_or(HeaderValue::from_static("")));
        }
        let mut request = Box::new(Request::new(body));
        *request.method_mut() = step.method.clone();
        *request.uri_mut() = call.target;
        *request.headers_mut() = headers;
        request
    }
}

/// The memory for all bodies of one composition.
pub(super) struct Budget(RefCell<Spent>);

struct Spent {
    /// The bytes that may still arrive.
    left: usize,
    /// The reserved bytes that are not in use.
    reserved: usize,
    reservation: Reservation,
}

impl Budget {
    /// Reserves memory for a composition whose bodies may have up to `bytes_max` bytes. Returns
    /// `None` if there is no room.
    pub(super) fn reserve(mut reservation: Reservation, bytes_max: usize) -> Option<Self> {
        let reserved = MEMORY_BYTES.min(bytes_max);
        reservation
            .grow(reserved)
            .then(|| Self(RefCell::new(Spent { left: bytes_max, reserved, reservation })))
    }

    /// Counts bytes that are already in memory.
    pub(super) fn count(&self, bytes: usize) -> Result<(), Cause> {
        let spent = &mut *self.0.borrow_mut();
        spent.left = spent.left.checked_sub(bytes).ok_or(Cause::TooLarge)?;
        Ok(())
    }

    /// Counts bytes that have arrived.
    pub(super) fn spend(&self, bytes: usize) -> Result<(), Cause> {
        self.count(bytes)?;
        self.reserve_more(bytes)
    }

    /// Reserves memory for something else than a response.
    pub(super) fn reserve_more(&self, bytes: usize) -> Result<(), Cause> {
        let spent = &mut *self.0.borrow_mut();
        if spent.reserved < bytes {
            let more = (bytes - spent.reserved).next_multiple_of(MEMORY_BYTES);
            if !spent.reservation.grow(more) {
                return Err(Cause::Gateway(Reason::Overloaded));
            }
            spent.reserved += more;
        }
        spent.reserved -= bytes;
        Ok(())
    }

    /// Returns the reservation, for as long as the response is in memory.
    pub(super) fn into_reservation(self) -> Reservation {
        self.0.into_inner().reservation
    }

    /// Reads a whole body.
    async fn read<B>(&self, body: B) -> Result<Bytes, StepFailure>
    where
        B: Body<Data = Bytes, Error = BodyError> + Unpin,
    {
        Ok(self.read_with_trailers(body).await?.0)
    }

    /// Reads a whole body, and its trailers.
    async fn read_with_trailers<B>(&self, mut body: B) -> Result<(Bytes, HeaderMap), StepFailure>
    where
        B: Body<Data = Bytes, Error = BodyError> + Unpin,
    {
        let expected = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        if expected > self.0.borrow().left {
            return Err(Cause::TooLarge.into());
        }
        // A copy, so that the buffer of the connection can be used again.
        let mut bytes = Vec::with_capacity(expected.min(MEMORY_BYTES));
        let mut trailers = HeaderMap::new();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| {
                Cause::Gateway(match error {
                    BodyError::Timeout => Reason::ResponseTimeout,
                    _ => Reason::ResponseIncomplete,
                })
            })?;
            if let Some(data) = frame.data_ref() {
                self.spend(data.len())?;
                bytes.extend_from_slice(data);
            } else if let Ok(received) = frame.into_trailers() {
                trailers = received;
            }
        }
        Ok((bytes.into(), trailers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::memory::Memory;

    #[test]
    fn memory_is_reserved_as_bodies_arrive() {
        let memory = Memory::new(3 * MEMORY_BYTES);
        let budget = Budget::reserve(memory.reserve(None), 10 * MEMORY_BYTES).unwrap();
        assert_eq!(budget.spend(MEMORY_BYTES), Ok(()));
        assert!(memory.reserve(None).grow(2 * MEMORY_BYTES));
        assert_eq!(budget.spend(1), Ok(()));
        assert!(!memory.reserve(None).grow(2 * MEMORY_BYTES));
        assert_eq!(budget.spend(3 * MEMORY_BYTES), Err(Cause::Gateway(Reason::Overloaded)));
        assert_eq!(budget.spend(10 * MEMORY_BYTES), Err(Cause::TooLarge));
        drop(budget);
        assert!(memory.reserve(None).grow(3 * MEMORY_BYTES));
        assert!(Budget::reserve(Memory::new(9).reserve(None), 10).is_none());
    }
}
