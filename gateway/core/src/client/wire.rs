//! An HTTP/1.1 client connection, shared by its exchanges and their request bodies.

mod body;
mod disconnect;
mod interim;

use std::{
    cell::RefCell,
    io,
    rc::Rc,
    task::{Context, Poll, Waker},
};

use bytes::BytesMut;

pub use self::body::RequestBytes;
pub(crate) use self::body::UnreadBody;
use crate::{
    client::{connection::Watch, half_closed::HalfClosed},
    message::h1::{
        ParseError, buffers,
        decoder::Decoder,
        io::Io,
        request::{Head, Reader},
    },
    support::limits::Limits,
};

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

#[cfg(test)]
mod tests;
