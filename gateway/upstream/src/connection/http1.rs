//! HTTP/1.1 connections to targets, and the exchange of one request and its response.

use std::{
    cell::RefCell,
    io,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use gateway_core::{
    client::{connection_auth::LoginOwner, upload::RequestBody},
    message::{
        body::{BodyError, FramePoll, SpliceBody},
        h1::{
            ParseError, buffers,
            decoder::{Decoded, Decoder},
            encode::{self, Framing},
            io::{Io, WithFirstBytes},
            lines::Lines,
            outbox::{Outbox, SendError},
            response::{self, Head},
        },
    },
    support::{
        socket::pipe::Pipe,
        timer::{self, CoarseInstant},
    },
};
use http::{HeaderMap, Method, Request, header};
use http_body::{Body, Frame, SizeHint};
use tokio::sync::OwnedSemaphorePermit;

use super::{
    breaker::ConnectionPermit,
    pool::{Pool, Reservation},
};

/// The maximum number of interim responses to one request (RFC 9110, section 15.2).
const INTERIM_MAX: u8 = 16;
/// How much earlier than its target the gateway closes an idle connection.
const KEEP_ALIVE_MARGIN_MS: u64 = 1_000;

/// An HTTP/1.1 connection to a target between two requests.
#[derive(Debug)]
pub(crate) struct Http1Connection {
    io: RefCell<Io>,
    /// Restricts which requests may use the connection. `None` for requests without a reservation.
    pub(crate) reservation: Option<Box<Reservation>>,
    /// Its permit, if the upstream limits its connections.
    permit: Option<Rc<ConnectionPermit>>,
    /// How long it may be idle.
    pub(crate) idle_ms_max: u64,
    /// True after the `Keep-Alive` header of the first response was read.
    has_read_keep_alive: bool,
}

impl Http1Connection {
    /// `keep_alive` limits how long the connection may be idle.
    pub(crate) fn new(
        io: Io,
        reservation: Option<Box<Reservation>>,
        permit: Option<Rc<ConnectionPermit>>,
        keep_alive: Duration,
    ) -> Self {
        let idle_ms_max = timer::millis(keep_alive);
        Self {
            io: RefCell::new(io),
            reservation,
            permit,
            idle_ms_max,
            has_read_keep_alive: false,
        }
    }

    /// Reads the target's announced idle timeout, such as `Keep-Alive: timeout=5`, so that the
    /// gateway closes the connection first. It is read only once, because the value rarely changes.
    pub(crate) fn read_keep_alive(&mut self, response: &HeaderMap) {
        if self.has_read_keep_alive {
            return;
        }
        self.has_read_keep_alive = true;

        if let Some(seconds) = keep_alive_seconds(response) {
            let announced_ms = u64::from(seconds) * 1_000;
            // The margin takes at most half of a short timeout.
            let margin_ms = KEEP_ALIVE_MARGIN_MS.min(announced_ms / 2);
            self.idle_ms_max = self.idle_ms_max.min(announced_ms - margin_ms);
        }
    }

    /// True if the connection is pinned to a client by connection-based authentication.
    pub(crate) fn has_login(&self) -> bool {
        self.reservation
            .as_ref()
            .is_some_and(|reservation| reservation.login.is_some())
    }

    /// True if a request that can't use this connection waits for a permit. `waiting_here` is the
    /// number of requests that could use it.
    pub(crate) fn is_needed_elsewhere(&self, waiting_here: u32) -> bool {
        self.permit
            .as_ref()
            .is_some_and(|permit| permit.is_needed_elsewhere(waiting_here))
    }

    /// Protects this authenticated connection from eviction, unless too many are protected.
    pub(crate) fn protect_login(&self) -> Option<OwnedSemaphorePermit> {
        self.permit.as_ref()?.protect_login()
    }

    /// True if the connection is open and the target has sent nothing unexpected. Needs no system
    /// call as long as no data has arrived.
    pub(crate) fn is_quiet(&self) -> bool {
        self.io.borrow_mut().is_quiet()
    }
}

/// Returns the first valid `timeout` parameter of a `Keep-Alive` header.
fn keep_alive_seconds(headers: &HeaderMap) -> Option<u32> {
    let parameters = headers.get("keep-alive")?.to_str().ok()?;
    parameters
        .split(',')
        .filter_map(|parameter| parameter.split_once('='))
        .filter(|(name, _)| name.trim().eq_ignore_ascii_case("timeout"))
        .find_map(|(_, value)| value.trim().parse().ok())
}

/// Why an exchange failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExchangeError {
    /// The connection failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The target closed the connection before the response.
    #[error("the target closed the connection before the response")]
    Closed,
    /// The response is invalid.
    #[error("the response is invalid: {0}")]
    InvalidResponse(ParseError),
    /// The request body is incomplete or invalid.
    #[error("the request body is incomplete: {0}")]
    RequestBody(BodyError),
}

/// True for methods whose requests usually have no content. Others need a `Content-Length`, even if
/// it is 0 (RFC 9110, section 8.6).
fn can_omit_length(method: &Method) -> bool {
    matches!(
        *method,
        Method::GET | Method::HEAD | Method::DELETE | Method::OPTIONS | Method::TRACE
    )
}

/// Decides how the end of the request body is marked.
fn choose_framing(request: &Request<RequestBody>) -> Framing {
    let has_length = request.headers().contains_key(header::CONTENT_LENGTH);
    match request.body() {
        RequestBody::Empty if !has_length && can_omit_length(request.method()) => Framing::None,
        RequestBody::Empty => Framing::Length(0),
        body if has_length => body
            .size_hint()
            .exact()
            .map_or(Framing::Chunked, Framing::Length),
        _ => Framing::Chunked,
    }
}

/// One request and its response on an HTTP/1.1 connection.
#[derive(Debug)]
pub(crate) struct Exchange {
    connection: Http1Connection,
    request: Box<Request<RequestBody>>,
    /// The part of the request that is not sent yet. `None` after the end of the request, or if the
    /// target accepts no more of it.
    outbox: Option<Outbox>,
    /// Bytes that were received but not parsed.
    buf: BytesMut,
    /// The parser's progress in an incomplete response head.
    lines: Lines,
    /// The number of interim (1xx) responses so far.
    interims: u8,
    /// The total size of these responses.
    interim_bytes: usize,
    /// True if any byte of the request was sent.
    has_sent_bytes: bool,
    /// False if the request was aborted, so that the connection can't be reused.
    is_reusable: bool,
}

impl Exchange {
    /// Prepares the request, whose URI must be in origin form. A request without a `Host` gets the
    /// target's authority. `has_title_case` writes header names in title case.
    pub(crate) fn new(
        connection: Http1Connection,
        request: Box<Request<RequestBody>>,
        authority: &str,
        has_title_case: bool,
    ) -> Box<Self> {
        let framing = choose_framing(&request);
        let outbox = Outbox::new(framing, |out| {
            encode::request(
                out,
                request.method(),
                request.uri(),
                request.headers(),
                authority,
                framing,
            );
            if has_title_case {
                encode::to_title_case(out);
            }
        });

        Box::new(Self {
            connection,
            request,
            outbox: Some(outbox),
            buf: BytesMut::new(),
            lines: Lines::default(),
            interims: 0,
            interim_bytes: 0,
            has_sent_bytes: false,
            is_reusable: true,
        })
    }

    /// Returns the request.
    pub(crate) fn request(&self) -> &Request<RequestBody> {
        &self.request
    }

    /// Reads how long the target keeps the connection open.
    pub(crate) fn read_keep_alive(&mut self, response: &HeaderMap) {
        self.connection.read_keep_alive(response);
    }

    /// Reserves the connection for requests of this client connection.
    pub(crate) fn reserve_for(&mut self, owner: LoginOwner) {
        self.connection.reservation.get_or_insert_default().login = Some(owner);
    }

    /// Returns when the target stopped accepting data, or zero if it accepts data.
    pub(crate) fn blocked_since(&self) -> CoarseInstant {
        let is_blocked = self.outbox.as_ref().is_some_and(Outbox::is_waiting);
        match self.request.body().progress() {
            Some(upload) if is_blocked => upload.moved_at(),
            _ => CoarseInstant::ZERO,
        }
    }

    /// Returns the request, and `true` if nothing of it was sent or read from the client.
    pub(crate) fn into_request(self) -> (Box<Request<RequestBody>>, bool) {
        let unsent = !self.has_sent_bytes && self.request.body().is_untouched();
        (self.request, unsent)
    }

    /// Takes the head of the request. The exchange keeps the body, which may still be in transit.
    pub(crate) fn take_head(&mut self) -> Box<Request<RequestBody>> {
        let body = std::mem::replace(self.request.body_mut(), RequestBody::Empty);
        std::mem::replace(&mut self.request, Box::new(Request::new(body)))
    }

    /// Returns the connection after a `101 Switching Protocols`.
    fn into_tunnel(mut self) -> (WithFirstBytes, Option<Rc<ConnectionPermit>>) {
        let Http1Connection { io, permit, .. } = self.connection;
        let first_bytes = std::mem::take(&mut self.buf);
        (WithFirstBytes::new(first_bytes, io.into_inner()), permit)
    }

    /// Sends the request as far as possible. Ready when all of it is sent, or if the target accepts
    /// no more.
    fn poll_upload(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ExchangeError>> {
        let Some(outbox) = &mut self.outbox else {
            return Poll::Ready(Ok(()));
        };

        let written_before = outbox.written_bytes();
        let allows_trailers = true;
        let sent = outbox.poll_send(
            &self.connection.io,
            Pin::new(self.request.body_mut()),
            allows_trailers,
            cx,
        );

        // A buffered body is one large chunk, so only the writes show its progress.
        if outbox.written_bytes() > written_before
            && let Some(progress) = self.request.body().progress()
        {
            progress.record_movement();
        }
        self.has_sent_bytes |= outbox.written_bytes() > 0;

        let result = ready!(sent);
        Poll::Ready(self.end_upload(result))
    }

    /// Records that no more of the request will be sent. Fails if no response can be expected.
    fn end_upload(&mut self, result: Result<(), SendError>) -> Result<(), ExchangeError> {
        self.outbox = None;
        match result {
            Ok(()) => {
                // All bytes of the body are sent. Its sender may never signal the end separately.
                if let Some(progress) = self.request.body().progress()
                    && progress.ended_at().is_none()
                {
                    progress.end();
                }
                Ok(())
            }
            Err(SendError::Io(error)) if !self.has_sent_bytes => Err(ExchangeError::Io(error)),
            Err(SendError::Io(_)) => {
                // The target may have sent a response before it stopped reading.
                self.is_reusable = false;
                Ok(())
            }
            Err(SendError::Body(error)) => Err(ExchangeError::RequestBody(error)),
            Err(SendError::Length) => Err(ExchangeError::RequestBody(BodyError::Short)),
        }
    }

    /// Reads the next response head: the final one, or an interim response before it. The number of
    /// interim responses is limited, and together they may be as large as one head.
    pub(crate) fn poll_head(
        &mut self,
        bytes_max: usize,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Head, ExchangeError>> {
        if let Poll::Ready(Err(error)) = self.poll_upload(cx) {
            return Poll::Ready(Err(error));
        }

        loop {
            if !self.buf.is_empty() {
                let unparsed_before = self.buf.len();
                let method = self.request.method();
                let parsed = response::read(&mut self.lines, &mut self.buf, method, bytes_max);
                if let Some(head) = parsed.map_err(ExchangeError::InvalidResponse)? {
                    if head.is_interim() {
                        self.count_interim(unparsed_before - self.buf.len(), bytes_max)
                            .map_err(ExchangeError::InvalidResponse)?;
                    }
                    return Poll::Ready(Ok(head));
                }
            }

            let read_bytes = ready!(self.poll_fill(buffers::BYTES, cx))?;
            if read_bytes == 0 {
                return Poll::Ready(Err(ExchangeError::Closed));
            }
        }
    }

    /// Counts an interim response of this size, and enforces the limits for all of them together.
    fn count_interim(&mut self, bytes: usize, bytes_max: usize) -> Result<(), ParseError> {
        self.interims += 1;
        self.interim_bytes += bytes;
        if self.interims > INTERIM_MAX {
            return Err(ParseError::HeadersTooMany);
        }
        if self.interim_bytes > bytes_max {
            return Err(ParseError::HeadTooLarge);
        }
        Ok(())
    }

    /// Reads available data into a buffer with room for `room` bytes.
    fn poll_fill(&mut self, room: usize, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        buffers::make_room(&mut self.buf, room);
        let read = self
            .connection
            .io
            .borrow_mut()
            .poll_read_into(cx, &mut self.buf);
        // A waiting connection holds no buffer.
        if read.is_pending() && self.buf.is_empty() {
            buffers::recycle_read(std::mem::take(&mut self.buf));
        }
        read
    }

    /// Releases the connection to the pool if it is reusable, and returns its read buffer.
    fn finish(mut self: Box<Self>, keep_alive: bool, pool: &Pool) -> BytesMut {
        buffers::recycle_headers(self.request.headers_mut());
        let buf = std::mem::take(&mut self.buf);
        // Bytes after the end of the response would be mistaken for the next response.
        let is_complete = self.outbox.is_none() && buf.is_empty();
        if keep_alive && self.is_reusable && is_complete {
            pool.put(self.connection);
        }
        buf
    }
}

/// The body of an HTTP/1.1 response, read from the connection on demand. At the end of the body the
/// connection returns to the pool. If the body is dropped before, the connection is closed.
#[derive(Debug)]
pub struct ResponseBytes {
    /// `None` after the end of both the request and the response.
    exchange: Option<Box<Exchange>>,
    decoder: Decoder,
    keep_alive: bool,
    /// True after an error. Such a body never ends.
    is_broken: bool,
    pool: Rc<Pool>,
    /// The connection's read buffer. It can be recycled only after the last part of the response
    /// was released.
    buf: BytesMut,
}

impl Drop for ResponseBytes {
    fn drop(&mut self) {
        buffers::recycle_read(std::mem::take(&mut self.buf));
    }
}

impl ResponseBytes {
    pub(crate) fn new(
        exchange: Box<Exchange>,
        decoder: Decoder,
        keep_alive: bool,
        pool: Rc<Pool>,
    ) -> Self {
        let mut body = Self {
            exchange: Some(exchange),
            decoder,
            keep_alive,
            is_broken: false,
            pool,
            buf: BytesMut::new(),
        };
        body.release_if_done();
        body
    }

    /// Continues to send a request that was answered early. Ready when nothing is left to send.
    pub fn poll_upload(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(exchange) = &mut self.exchange else {
            return Poll::Ready(());
        };
        if ready!(exchange.poll_upload(cx)).is_err() {
            exchange.is_reusable = false;
        }
        self.release_if_done();
        Poll::Ready(())
    }

    /// Returns the connection after a `101 Switching Protocols`. Returns `None` if the request was
    /// not sent completely.
    pub fn into_tunnel(mut self) -> Option<(WithFirstBytes, Option<Rc<ConnectionPermit>>)> {
        let exchange = self.exchange.take()?;
        // If the body was not sent completely, the target would read tunnel data as the rest of it.
        let is_request_sent = exchange.outbox.is_none() && exchange.is_reusable;
        is_request_sent.then(|| exchange.into_tunnel())
    }

    /// Releases the connection if both the request and the response have ended.
    fn release_if_done(&mut self) {
        if self.decoder.is_done()
            && let Some(exchange) = self.exchange.take_if(|exchange| exchange.outbox.is_none())
        {
            self.buf = exchange.finish(self.keep_alive, &self.pool);
        }
    }

    /// Decodes the next frame, and reads from the connection as needed.
    fn poll_data(&mut self, mut pipe: Option<&mut Pipe>, cx: &mut Context<'_>) -> FramePoll {
        loop {
            let Some(exchange) = &mut self.exchange else {
                return Poll::Ready(self.is_broken.then_some(Err(BodyError::Short)));
            };

            let decoded = self.decoder.decode(&mut exchange.buf);
            let frame = match decoded.map_err(BodyError::Target)? {
                Decoded::Data(data) => Some(Frame::data(data)),
                Decoded::Trailers(trailers) => Some(Frame::trailers(trailers)),
                Decoded::End => None,
                Decoded::More => {
                    let io = exchange.connection.io.get_mut();
                    if self.decoder.splice(io, pipe.as_deref_mut())? > 0 {
                        self.release_if_done();
                        return Poll::Ready(Some(Ok(Frame::data(Bytes::new()))));
                    }

                    let read_bytes = ready!(exchange.poll_fill(self.decoder.read_room(), cx))?;
                    if read_bytes > 0 {
                        continue;
                    }

                    // The target has closed the connection.
                    self.exchange = None;
                    if self.ends_with_connection() {
                        return Poll::Ready(None);
                    }
                    return Poll::Ready(Some(Err(BodyError::Short)));
                }
            };
            self.release_if_done();
            return Poll::Ready(frame.map(Ok));
        }
    }

    /// True if the body is delimited by the connection close.
    pub(crate) fn ends_with_connection(&self) -> bool {
        matches!(self.decoder, Decoder::Close)
    }
}

impl SpliceBody for ResponseBytes {
    fn poll_spliced(&mut self, pipe: Option<&mut Pipe>, cx: &mut Context<'_>) -> FramePoll {
        // The response may have begun before the end of the request, so keep sending.
        let _ = self.poll_upload(cx);
        let mut frame = self.poll_data(pipe, cx);
        // The target may wait for the rest of a request that will never come.
        if frame.is_pending()
            && let Some(exchange) = &self.exchange
            && let Some(upload) = exchange.request.body().progress()
            && let Some(error) = upload.error()
        {
            frame = Poll::Ready(Some(Err(BodyError::Gateway(Box::new(error)))));
        }

        if matches!(frame, Poll::Ready(Some(Err(_)))) {
            self.exchange = None;
            self.is_broken = true;
        }
        frame
    }
}

impl Body for ResponseBytes {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        self.get_mut().poll_spliced(None, cx)
    }

    fn is_end_stream(&self) -> bool {
        !self.is_broken && (self.exchange.is_none() || self.decoder.is_done())
    }

    fn size_hint(&self) -> SizeHint {
        self.decoder
            .left()
            .map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

#[cfg(test)]
mod tests;
