//! An HTTP/1.1 client connection, shared by its exchanges and their request bodies.

use std::{
    cell::RefCell,
    io,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, Waker, ready},
};

use bytes::{Buf, Bytes, BytesMut};
use http_body::{Body, Frame, SizeHint};
use tokio::io::AsyncWrite;

use crate::{
    client::{
        connection::Watch,
        half_closed::{self, HalfClosed, STATUS_LINE_PREFIX},
    },
    message::{
        body::{BodyError, FramePoll},
        h1::{
            ParseError, buffers,
            decoder::{Decoded, Decoder},
            io::Io,
            request::{Head, Reader},
        },
    },
    support::{limits::Limits, socket::Socket},
};

/// How many bytes of pipelined requests are read ahead while a client waits for a response.
const READ_AHEAD_BYTES_MAX: usize = buffers::BYTES;

/// The maximum size of the interim responses queued for a client that does not read. The first
/// response is always queued; further ones are dropped at this limit.
const INTERIM_BYTES_MAX: usize = 64 * 1024;

const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// An HTTP/1.1 client connection. Reading and writing are independent of each other.
pub struct Wire {
    /// The socket. It must not stay borrowed while a request body is polled.
    pub io: RefCell<Io>,
    incoming: RefCell<ReadState>,
    watch: Rc<Watch>,
}

impl std::fmt::Debug for Wire {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Wire")
    }
}

/// The state of the reading side of a connection.
#[derive(Default)]
struct ReadState {
    /// Data that was read from the socket but not parsed.
    buf: BytesMut,
    reader: Reader,
    /// The decoder for the body of the current request.
    decoder: Decoder,
    /// The sequence number of the current request. A body uses it to detect that the connection has
    /// moved on to a later request.
    number: u64,
    /// The unsent bytes of a `100 Continue` response. An empty slice may still need a flush.
    unsent_100: Option<&'static [u8]>,
    /// The unsent interim responses of targets. Empty data may still need a flush.
    interims: Option<BytesMut>,
    /// True if the rest of the request body must be read and discarded.
    is_unwanted: bool,
    /// True if the client has closed its side.
    is_closed: bool,
    /// Set if the client may still read after it has closed its side.
    half_closed: Option<HalfClosed>,
    /// True if the status line prefix of the next response was sent early.
    has_begun_response: bool,
    /// True after an invalid request, when the start of the next request is unknown.
    is_invalid: bool,
    /// True if the owner of the request body has dropped it.
    is_body_dropped: bool,
    /// True if the owner of the request body waits for data from the client.
    is_body_awaited: bool,
    /// The task that waits until the request body was read.
    waiting: Option<Waker>,
}

/// The next item on a connection.
pub enum NextRequest {
    /// A valid request.
    Valid(Head),
    /// An invalid request.
    Invalid(ParseError),
    /// The client has closed its side.
    End,
}

impl Wire {
    /// Creates a connection before its first request. Reads are reported to `watch`.
    pub fn new(io: Io, watch: Rc<Watch>) -> Self {
        Self {
            io: RefCell::new(io),
            incoming: RefCell::default(),
            watch,
        }
    }

    /// Reads the head of the next request.
    pub fn poll_next(&self, limits: &Limits, cx: &mut Context<'_>) -> Poll<NextRequest> {
        let incoming = &mut *self.incoming.borrow_mut();
        loop {
            if !incoming.buf.is_empty() {
                match incoming.reader.read(&mut incoming.buf, limits) {
                    Ok(None) => {}
                    Ok(Some(head)) => return Poll::Ready(NextRequest::Valid(head)),
                    Err(error) => {
                        incoming.is_invalid = true;
                        return Poll::Ready(NextRequest::Invalid(error));
                    }
                }
            }

            if incoming.is_closed {
                return Poll::Ready(NextRequest::End);
            }
            match self.poll_fill(incoming, buffers::BYTES, cx) {
                Poll::Ready(Ok(1..)) => {}
                Poll::Ready(_) => incoming.is_closed = true,
                Poll::Pending => {
                    self.watch.wait_for_head(!incoming.buf.is_empty());
                    incoming.release_buffer();
                    return Poll::Pending;
                }
            }
        }
    }

    /// True if no part of a next request has arrived.
    pub fn is_between_requests(&self) -> bool {
        self.incoming.borrow().buf.is_empty()
    }

    /// Starts reading the body of the current request. `expects_continue` is true if the client
    /// waits for a 100 response. Returns `None` if the request has no body.
    pub fn begin(
        self: &Rc<Self>,
        decoder: Decoder,
        expects_continue: bool,
    ) -> Option<RequestBytes> {
        let incoming = &mut *self.incoming.borrow_mut();
        incoming.unsent_100 = expects_continue.then_some(CONTINUE);
        incoming.is_unwanted = false;
        incoming.is_body_dropped = false;
        incoming.decoder = decoder;
        incoming.number += 1;

        if incoming.decoder.is_done() {
            return None;
        }
        Some(RequestBytes {
            wire: self.clone(),
            number: incoming.number,
        })
    }

    /// True if the request body was read completely.
    pub fn is_body_read(&self) -> bool {
        self.incoming.borrow().decoder.is_done()
    }

    /// True if the rest of the request body must be read and discarded.
    pub fn is_body_unwanted(&self) -> bool {
        self.incoming.borrow().is_unwanted
    }

    /// Starts the final response, and cancels an unsent `100 Continue`. Appends the remainder of
    /// partly sent interim responses, and queued interim responses of targets, to `out`.
    pub fn begin_response(&self, out: &mut Vec<u8>) {
        let incoming = &mut *self.incoming.borrow_mut();
        if let Some(unsent) = incoming.unsent_100.take()
            && is_partly_sent(unsent)
        {
            out.extend_from_slice(unsent);
        }
        if let Some(interims) = incoming.interims.take() {
            out.extend_from_slice(&interims);
        }
    }

    /// Removes the status line prefix from `out` if it was sent early. The head begins at the
    /// offset `start`.
    pub fn continue_response(&self, out: &mut Vec<u8>, start: usize) {
        let has_begun = std::mem::take(&mut self.incoming.borrow_mut().has_begun_response);
        if has_begun {
            half_closed::remove_status_line_prefix(out, start);
        }
    }

    /// Queues interim responses of a target.
    pub fn queue_interims(&self, heads: &[u8]) {
        if heads.is_empty() {
            return;
        }
        let incoming = &mut *self.incoming.borrow_mut();
        let has_begun = std::mem::take(&mut incoming.has_begun_response);
        let heads = match heads.strip_prefix(STATUS_LINE_PREFIX) {
            Some(rest) if has_begun => rest,
            _ => heads,
        };

        let interims = incoming.interims.get_or_insert_default();
        if !interims.is_empty() && interims.len() + heads.len() > INTERIM_BYTES_MAX {
            return;
        }
        if let Some(unsent) = incoming.unsent_100.take_if(|unsent| is_partly_sent(unsent)) {
            interims.extend_from_slice(unsent);
        }
        interims.extend_from_slice(heads);
    }

    /// Writes the queued interim responses of targets.
    pub fn poll_write_interims(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_write_interims_of(&mut self.incoming.borrow_mut(), cx)
    }

    fn poll_write_interims_of(
        &self,
        incoming: &mut ReadState,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(interims) = &mut incoming.interims {
            ready!(self.poll_write(interims, cx))?;
            incoming.interims = None;
        }
        Poll::Ready(Ok(()))
    }

    /// True if the request has a body that nobody reads at the moment.
    pub fn is_body_stalled(&self) -> bool {
        !self.is_body_read() && !self.incoming.borrow().is_body_awaited
    }

    /// Waits until the client disconnects before the response. A half-close does not count as a
    /// disconnect. While the body [is stalled](Self::is_body_stalled), a disconnect wakes no task,
    /// so the caller must poll again from time to time.
    pub fn poll_left(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.incoming.borrow().half_closed.is_none() {
            let is_closed_behind_body = self.is_body_stalled() && self.is_closed_by_peer();
            let has_closed_cleanly = is_closed_behind_body || ready!(self.poll_end(cx));
            let can_detect_reset = half_closed::socket(&self.io.borrow()).is_some();
            if !has_closed_cleanly || !can_detect_reset {
                return Poll::Ready(());
            }
            self.probe_half_closed();
        }

        if let Poll::Ready(Err(_)) = self.poll_write_interims(cx) {
            return Poll::Ready(());
        }
        self.poll_reset(cx)
    }

    /// True if the client has closed its side, even if unread data comes before the close.
    fn is_closed_by_peer(&self) -> bool {
        half_closed::socket(&self.io.borrow()).is_some_and(Socket::is_closed_by_peer)
    }

    /// Records that the client has closed its side, and queues the beginning of the response.
    /// A client that has left answers these bytes with a reset.
    fn probe_half_closed(&self) {
        let incoming = &mut *self.incoming.borrow_mut();
        incoming.half_closed = Some(HalfClosed::new());
        self.watch.record_half_close();
        if incoming.unsent_100.is_some_and(is_partly_sent) {
            return;
        }

        // The client can send nothing more, so it needs no `100 Continue`.
        incoming.unsent_100 = None;
        let interims = incoming.interims.get_or_insert_default();
        interims.extend_from_slice(STATUS_LINE_PREFIX);
        incoming.has_begun_response = true;
    }

    /// Waits until the client resets the connection, if it has closed its sending side before.
    fn poll_reset(&self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.incoming.borrow_mut().half_closed {
            Some(half_closed) => half_closed.poll_reset(&self.io, cx),
            None => Poll::Pending,
        }
    }

    /// Waits until the client closes its connection while it gets a response.
    pub fn poll_closed(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.incoming.borrow().half_closed.is_some() {
            return self.poll_reset(cx);
        }
        self.poll_end(cx).map(drop)
    }

    /// Waits until the client closes its side of the connection. Returns `false` if the connection
    /// has failed. Reads ahead a limited amount of pipelined data, but only after the request body:
    /// until then, the reader of the body detects the close.
    fn poll_end(&self, cx: &mut Context<'_>) -> Poll<bool> {
        let incoming = &mut *self.incoming.borrow_mut();
        if !incoming.decoder.is_done() {
            incoming.wait(cx);
        }
        while incoming.decoder.is_done() && incoming.buf.len() < READ_AHEAD_BYTES_MAX {
            match ready!(self.poll_fill(incoming, buffers::BYTES, cx)) {
                Ok(1..) => {}
                end => {
                    incoming.is_closed = true;
                    return Poll::Ready(end.is_ok());
                }
            }
        }
        Poll::Pending
    }

    /// Reads and discards up to `left` bytes of the request body. Returns `true` at its end, and
    /// `false` if there is more or an error.
    pub fn poll_discard_body(&self, left: &mut u64, cx: &mut Context<'_>) -> Poll<bool> {
        let number = self.incoming.borrow().number;
        loop {
            match ready!(self.poll_body(number, cx)) {
                None => return Poll::Ready(true),
                Some(Err(_)) => return Poll::Ready(false),
                Some(Ok(frame)) => {
                    let bytes = frame.data_ref().map_or(0, Bytes::len) as u64;
                    match left.checked_sub(bytes) {
                        Some(remaining) => *left = remaining,
                        None => return Poll::Ready(false),
                    }
                }
            }
        }
    }

    /// Waits until the owner of the request body has read it. Returns `false` if the owner drops it
    /// before its end.
    pub fn poll_body_read(&self, cx: &mut Context<'_>) -> Poll<bool> {
        let incoming = &mut *self.incoming.borrow_mut();
        if incoming.decoder.is_done() || incoming.is_body_dropped {
            return Poll::Ready(incoming.decoder.is_done());
        }
        incoming.wait(cx);
        Poll::Pending
    }

    /// True if the client has closed its side.
    pub fn is_closed(&self) -> bool {
        self.incoming.borrow().is_closed
    }

    /// True if the client may still be sending.
    pub fn is_sending(&self) -> bool {
        let incoming = self.incoming.borrow();
        !incoming.is_closed
            && (incoming.is_invalid || !incoming.decoder.is_done() || !incoming.buf.is_empty())
    }

    /// Returns the socket and the data that was read but not parsed.
    pub fn into_parts(self) -> (Io, BytesMut) {
        let incoming = &mut *self.incoming.borrow_mut();
        (self.io.into_inner(), std::mem::take(&mut incoming.buf))
    }

    /// Reads available data into a buffer with room for this many bytes.
    fn poll_fill(
        &self,
        incoming: &mut ReadState,
        room: usize,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        buffers::make_room(&mut incoming.buf, room);
        let read = self.io.borrow_mut().poll_read_into(cx, &mut incoming.buf);
        if let Poll::Ready(Ok(bytes)) = read {
            self.watch.record_read(bytes);
        }
        read
    }

    /// Reads the body of the request with this number.
    fn poll_body(&self, number: u64, cx: &mut Context<'_>) -> FramePoll {
        let incoming = &mut *self.incoming.borrow_mut();
        if incoming.number != number {
            return Poll::Ready(Some(Err(BodyError::Short)));
        }

        loop {
            match incoming.decoder.decode(&mut incoming.buf) {
                Ok(Decoded::Data(data)) => {
                    if incoming.decoder.is_done() {
                        incoming.wake();
                    }
                    return Poll::Ready(Some(Ok(Frame::data(data))));
                }
                Ok(Decoded::Trailers(trailers)) => {
                    incoming.wake();
                    return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
                }
                Ok(Decoded::End) => {
                    incoming.wake();
                    return Poll::Ready(None);
                }
                Err(error) => {
                    incoming.is_body_dropped = true;
                    incoming.wake();
                    self.watch.set_parse_error(error);
                    return Poll::Ready(Some(Err(BodyError::Framing(error))));
                }
                Ok(Decoded::More) => {}
            }

            if incoming.is_closed {
                return Poll::Ready(Some(Err(BodyError::Short)));
            }
            ready!(self.poll_write_continue(incoming, cx))?;

            let room = incoming.decoder.read_room();
            let read = self.poll_fill(incoming, room, cx);
            incoming.is_body_awaited = read.is_pending();
            match read {
                Poll::Ready(Ok(0)) => incoming.is_closed = true,
                Poll::Ready(Ok(_)) => {}
                Poll::Ready(Err(error)) => return Poll::Ready(Some(Err(error.into()))),
                Poll::Pending => {
                    self.watch.wait_for_body();
                    return Poll::Pending;
                }
            }
        }
    }

    /// Writes the `100 Continue` response, if the client waits for it, after the queued interim
    /// responses of targets.
    fn poll_write_continue(
        &self,
        incoming: &mut ReadState,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if incoming.unsent_100.is_some() {
            ready!(self.poll_write_interims_of(incoming, cx))?;
        }
        if let Some(unsent) = &mut incoming.unsent_100 {
            ready!(self.poll_write(unsent, cx))?;
            incoming.unsent_100 = None;
        }
        Poll::Ready(Ok(()))
    }

    /// Writes and flushes these bytes.
    fn poll_write(&self, bytes: &mut impl Buf, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let io = &mut *self.io.borrow_mut();
        while bytes.has_remaining() {
            let count = ready!(Pin::new(&mut *io).poll_write(cx, bytes.chunk()))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            bytes.advance(count);
        }
        Pin::new(io).poll_flush(cx)
    }
}

/// True if a `100 Continue` response with this unsent rest has begun, so it must be completed.
fn is_partly_sent(unsent_100: &[u8]) -> bool {
    unsent_100.len() < CONTINUE.len()
}

impl ReadState {
    /// Wakes this task when the request body was read.
    fn wait(&mut self, cx: &Context<'_>) {
        match &mut self.waiting {
            Some(waker) => waker.clone_from(cx.waker()),
            None => self.waiting = Some(cx.waker().clone()),
        }
    }

    /// Wakes the task that waits for the request body.
    fn wake(&mut self) {
        if let Some(waiting) = self.waiting.take() {
            waiting.wake();
        }
    }

    /// Returns the buffer to the pool if it is empty.
    fn release_buffer(&mut self) {
        if self.buf.is_empty() {
            buffers::recycle_read(std::mem::take(&mut self.buf));
        }
    }
}

impl Drop for ReadState {
    fn drop(&mut self) {
        self.release_buffer();
    }
}

/// The body of a request, read from its connection on demand.
#[derive(Debug)]
pub struct RequestBytes {
    wire: Rc<Wire>,
    number: u64,
}

/// The part of the current request body that has not arrived.
#[derive(Debug)]
pub(crate) struct UnreadBody(Rc<Wire>);

impl UnreadBody {
    /// Returns a lower bound for the number of remaining bytes.
    pub(crate) fn bytes_min(&self) -> u64 {
        self.0.incoming.borrow().decoder.left().unwrap_or(0)
    }

    /// Makes the connection drain the remaining bytes after the response.
    pub(crate) fn discard(&self) {
        self.0.incoming.borrow_mut().is_unwanted = true;
    }
}

impl RequestBytes {
    /// Returns the part of the body that has not arrived.
    pub(crate) fn unread(&self) -> UnreadBody {
        UnreadBody(self.wire.clone())
    }
}

impl Drop for RequestBytes {
    fn drop(&mut self) {
        let incoming = &mut *self.wire.incoming.borrow_mut();
        if incoming.number == self.number {
            incoming.is_body_dropped = true;
            incoming.wake();
        }
    }
}

impl Body for RequestBytes {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        self.wire.poll_body(self.number, cx)
    }

    fn is_end_stream(&self) -> bool {
        let incoming = self.wire.incoming.borrow();
        incoming.number != self.number || incoming.decoder.is_done()
    }

    fn size_hint(&self) -> SizeHint {
        let remaining = self.wire.incoming.borrow().decoder.left();
        remaining.map(SizeHint::with_exact).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests;
