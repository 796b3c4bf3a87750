//! Sends a response to the processor, and applies the answers.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, Method, Response, StatusCode, header};
use http_body::Body;
use model::Code;
use policy::{
    BodyError, BodyFilter, BufferError, ErrorResponse, Exchange, Reason, Refusal, ResponseBody,
    ResponseFacts, ResponseHook,
    message::changed_body::{DIGEST_HEADERS, make_private, remove_byte_range},
};

use crate::{
    parts::PartFilter,
    protocol::{
        Direction, Phase,
        changes::{Changes, allows_body},
    },
    session::{Session, Stop},
    spec::Mode,
};

/// Handles one phase of the response. A buffered body has its own hook, because the answer to the
/// headers decides whether the body is read.
#[derive(Debug)]
struct ProcessResponse {
    session: Session,
    phase: Phase,
    /// True if the request has the method HEAD.
    is_head: bool,
    /// `None` if the processor was not asked.
    changes: Option<Changes>,
    /// Set if the response is refused, or replaced by the processor's own response.
    stop: Option<Stop>,
}

/// Registers the hooks that send the response to the processor.
pub(crate) fn add_hooks(session: &Session, exchange: &mut Exchange<'_>) {
    let is_head = *exchange.method == Method::HEAD;
    if session.mode(Direction::Response).includes_body() {
        // With compression or a range, a client could hide content from the processor. Removing
        // `Range` here also keeps a cache later in the chain from serving a part.
        exchange.headers.remove(header::ACCEPT_ENCODING);
        remove_byte_range(exchange.headers);
    }

    // The target knows its ETags only without the mark that `apply` adds.
    session.processor.version.restore_tags(exchange.headers);

    // Hooks run in reverse order.
    for phase in [Phase::Body, Phase::Headers] {
        let session = session.clone();
        exchange.hooks.on_response(ProcessResponse {
            session,
            phase,
            is_head,
            changes: None,
            stop: None,
        });
    }
}

impl ProcessResponse {
    fn has_body(&self, response: &Response<ResponseBody>) -> bool {
        !self.is_head && allows_body(response.status()) && !response.body().is_end_stream()
    }

    fn send_headers(&self, response: &Response<ResponseBody>) {
        let status = response.status();
        let headers = response
            .headers()
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_bytes()));
        let lines = std::iter::once((":status", status.as_str().as_bytes())).chain(headers);
        self.session
            .send_headers(Direction::Response, lines, !self.has_body(response));
    }

    /// Applies the processor's answer, and decides how the body reaches the processor.
    fn apply(&self, mut changes: Changes, response: &mut Response<ResponseBody>) {
        let mode = self.session.mode(Direction::Response);
        // Mark the ETag before the body is known, so that responses to HEAD and 304 responses get
        // the same ETag as responses to GET.
        if self.phase == Phase::Headers && (mode.includes_body() || changes.body.is_some()) {
            let version = &self.session.processor.version;
            version.mark_unchanged(response.headers_mut());
        }

        let is_personal = is_personal(&changes, mode);
        apply_status_and_body(&mut changes, response);

        let is_body_next =
            self.phase == Phase::Headers && !changes.is_final && self.has_body(response);
        if self.is_head && !changes.is_final && mode.includes_body() {
            // The processor may change the body of GET, so its length is unknown.
            remove_body_metadata(response.headers_mut());
            *response.body_mut() = ResponseBody::omitted();
        }
        changes.apply_to_headers(response.headers_mut());
        if is_personal {
            make_private(response);
        }

        let length = response.body().size_hint().exact();
        match self.session.choose_body_mode(Direction::Response, length) {
            // The hook for the body continues.
            Mode::Buffered if is_body_next => {}
            Mode::Streamed if is_body_next => {
                remove_body_metadata(response.headers_mut());
                let filter = PartFilter::new(self.session.clone(), Direction::Response);
                response.body_mut().filter(filter);
            }
            _ => self.session.finish(Direction::Response),
        }
    }

    /// Stops an exchange whose body can't be buffered. In shadow mode, a body that is only too
    /// large passes unprocessed.
    fn refuse_body(&mut self, response: &Response<ResponseBody>, stop: Stop) {
        let processor = &self.session.processor;
        // A buffered body (`Ok`) is refused only if it exceeds this policy's limit.
        let is_too_large = matches!(
            response.body().content(),
            Ok(_) | Err(BufferError::TooLarge)
        );
        if processor.is_shadow && is_too_large {
            processor.stats.refuse(processor.is_shadow);
            self.session.finish(Direction::Response);
        } else {
            self.stop = Some(stop);
        }
    }
}

impl ResponseHook for ProcessResponse {
    fn reads_body(&self, _: &Response<ResponseBody>) -> Option<usize> {
        let is_buffered =
            self.phase == Phase::Body && self.session.mode(Direction::Response) == Mode::Buffered;
        is_buffered.then_some(self.session.processor.bytes_max)
    }

    /// A processor that reads bodies needs all of each body. Otherwise a client could fetch a body
    /// in ranges, in which the processor does not recognize the content.
    fn needs_whole_body(&self, _: Option<&HeaderMap>) -> bool {
        self.session.mode(Direction::Response).includes_body()
    }

    fn prepare<'h>(
        &'h mut self,
        response: &Response<ResponseBody>,
        _: &ResponseFacts<'_>,
    ) -> Option<Pin<Box<dyn Future<Output = ()> + 'h>>> {
        let permit = match (self.phase, self.session.mode(Direction::Response)) {
            (Phase::Body, Mode::Buffered) => {
                match buffered_body(response, self.session.processor.bytes_max) {
                    Ok(body) => {
                        let is_last = true;
                        self.session.send_body(Direction::Response, body, is_last)
                    }
                    Err(stop) => {
                        self.refuse_body(response, stop);
                        return None;
                    }
                }
            }
            // There is nothing to send, but a streamed body may have stopped the exchange.
            (Phase::Body, _) | (_, Mode::None) => {
                self.stop = self.session.take_stop();
                return None;
            }
            (Phase::Headers, _) => {
                self.send_headers(response);
                None
            }
        };

        Some(Box::pin(async move {
            // The error is the same `Stop` that `take_stop` returns, to only one of the two hooks.
            self.changes = self.session.answer(Direction::Response).await.ok();
            self.stop = self.session.take_stop();
            drop(permit);
        }))
    }

    fn failure(&self) -> Option<ErrorResponse> {
        match &self.stop {
            Some(stop @ Stop::Refuse(_)) => Some(stop.clone().into_error()),
            Some(Stop::Respond(_)) | None => None,
        }
    }

    fn respond(
        mut self: Box<Self>,
        response: &mut Response<ResponseBody>,
        facts: &ResponseFacts<'_>,
    ) {
        if let Some(Stop::Respond(immediate)) = self.stop.take() {
            *response = self.session.response(*immediate);
            facts.has_recovered.set(true);
        } else if let Some(changes) = self.changes.take() {
            self.apply(changes, response);
        }
    }
}

/// True if an answer may make a response personal. With a `Cache-Control` of its own, the processor
/// decides which caches may store the response, but a cookie is never shared.
fn is_personal(changes: &Changes, mode: Mode) -> bool {
    let sets = |name: HeaderName| changes.set.iter().any(|line| line.name == name);
    // The headers leave before a streamed body is changed.
    let changes_body = changes.body.is_some() || mode == Mode::Streamed;
    let is_changed = changes_body || changes.status.is_some() || !changes.set.is_empty();
    sets(header::SET_COOKIE) || (is_changed && !sets(header::CACHE_CONTROL))
}

/// Returns the whole body, or the error for the client.
fn buffered_body(response: &Response<ResponseBody>, bytes_max: usize) -> Result<Bytes, Stop> {
    let (reason, text) = match response.body().content() {
        Ok(body) if body.len() <= bytes_max => return Ok(body.clone()),
        Ok(_) | Err(BufferError::TooLarge) => (
            Reason::InvalidResponse,
            "The response is too large to be processed.",
        ),
        Err(BufferError::Broken) => (
            Reason::ResponseIncomplete,
            "The response of the upstream is incomplete.",
        ),
        Err(BufferError::NoMemory) => return Err(Stop::unavailable(Reason::Overloaded)),
    };
    let refusal =
        Refusal::new(Code::Unavailable, reason, text).with_status(StatusCode::BAD_GATEWAY);
    Err(Stop::Refuse(Box::new(refusal)))
}

/// Applies the new status, and moves the new body from `changes` into the response.
fn apply_status_and_body(changes: &mut Changes, response: &mut Response<ResponseBody>) {
    // The response that opens a tunnel keeps its status.
    if response.status().is_informational() {
        return;
    }

    if let Some(status) = changes.status {
        set_status(response, status);
    }
    let new_body = changes.body.take();
    if let Some(body) = new_body
        && allows_body(response.status())
    {
        replace_body(response, body);
    }
}

/// Changes the status. Empties the body if only one of the two statuses allows a body.
fn set_status(response: &mut Response<ResponseBody>, status: StatusCode) {
    if allows_body(status) != allows_body(response.status()) {
        remove_body_metadata(response.headers_mut());
        *response.body_mut() = ResponseBody::empty();
    }
    *response.status_mut() = status;
}

fn replace_body(response: &mut Response<ResponseBody>, body: Bytes) {
    remove_body_metadata(response.headers_mut());
    if response.body().trailers().is_some() {
        response.body_mut().filter(Replacement(Some(body)));
    } else {
        response.headers_mut().remove(header::TRAILER);
        response
            .headers_mut()
            .insert(header::CONTENT_LENGTH, body.len().into());
        response.body_mut().replace(body);
    }
}

/// Removes the headers that are wrong after a change of the body.
fn remove_body_metadata(headers: &mut HeaderMap) {
    for name in DIGEST_HEADERS {
        headers.remove(name);
    }
    headers.remove(header::CONTENT_LENGTH);
    headers.remove(header::LAST_MODIFIED);
}

/// Replaces a body and keeps its trailers, which have the status of a gRPC call.
#[derive(Debug)]
struct Replacement(Option<Bytes>);

impl BodyFilter for Replacement {
    const KEEPS_LENGTH: bool = false;

    fn data(&mut self, _: Bytes) -> Result<Bytes, BodyError> {
        Ok(Bytes::new())
    }

    fn poll_output(&mut self, _: &mut Context<'_>) -> Poll<Result<Option<Bytes>, BodyError>> {
        Poll::Ready(Ok(self.0.take()))
    }

    fn has_output(&self) -> bool {
        self.0.is_some()
    }
}
