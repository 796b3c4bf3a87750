//! An HTTP/1.1 client connection, shared by the task that serves it and the current request body.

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
    read_state: RefCell<ReadState>,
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
    request_number: u64,
    /// The unsent bytes of a `100 Continue` response. An empty slice may still need a flush.
    unsent_continue: Option<&'static [u8]>,
    /// The unsent interim responses of targets. Empty data may still need a flush.
    interims: Option<BytesMut>,
    /// True if the rest of the request body must be read and discarded.
    is_unwanted: bool,
    /// True if the client has closed its side.
    is_closed: bool,
    /// Set if the client may still read after it has closed its side.
    half_closed: Option<HalfClosed>,
    /// True if the status line prefix of the next response was sent early, to find out whether a
    /// half-closed client is still connected.
    is_status_prefix_sent: bool,
    /// True after an invalid request, when the start of the next request is unknown.
    is_invalid: bool,
    /// True if the owner of the request body has dropped it.
    is_body_dropped: bool,
    /// True if the owner of the request body waits for data from the client.
    is_body_awaited: bool,
    /// The task that waits until the request body was read.
    body_waker: Option<Waker>,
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
            read_state: RefCell::default(),
            watch,
        }
    }

    /// Reads the head of the next request.
    pub fn poll_next(&self, limits: &Limits, cx: &mut Context<'_>) -> Poll<NextRequest> {
        let read_state = &mut *self.read_state.borrow_mut();
        loop {
            if !read_state.buf.is_empty() {
                match read_state.reader.read(&mut read_state.buf, limits) {
                    Ok(None) => {}
                    Ok(Some(head)) => return Poll::Ready(NextRequest::Valid(head)),
                    Err(error) => {
                        read_state.is_invalid = true;
                        return Poll::Ready(NextRequest::Invalid(error));
                    }
                }
            }

            if read_state.is_closed {
                return Poll::Ready(NextRequest::End);
            }
            match self.poll_fill(read_state, buffers::BYTES, cx) {
                Poll::Ready(Ok(1..)) => {}
                Poll::Ready(Ok(0) | Err(_)) => read_state.is_closed = true,
                Poll::Pending => {
                    let has_partial_head = !read_state.buf.is_empty();
                    self.watch.wait_for_head(has_partial_head);
                    // An idle connection holds no buffer.
                    read_state.release_buffer();
                    return Poll::Pending;
                }
            }
        }
    }

    /// True if no part of a next request has arrived.
    pub fn is_between_requests(&self) -> bool {
        self.read_state.borrow().buf.is_empty()
    }

    /// True if the client has closed its side.
    pub fn is_closed(&self) -> bool {
        self.read_state.borrow().is_closed
    }

    /// True if the client may still be sending.
    pub fn is_sending(&self) -> bool {
        let read_state = self.read_state.borrow();
        !read_state.is_closed
            && (read_state.is_invalid
                || !read_state.decoder.is_done()
                || !read_state.buf.is_empty())
    }

    /// Returns the socket and the data that was read but not parsed.
    pub fn into_parts(self) -> (Io, BytesMut) {
        let read_state = &mut *self.read_state.borrow_mut();
        (self.io.into_inner(), std::mem::take(&mut read_state.buf))
    }

    /// Makes room for `room` bytes in the read buffer, and reads the available data into it.
    fn poll_fill(
        &self,
        read_state: &mut ReadState,
        room: usize,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        buffers::make_room(&mut read_state.buf, room);
        let read = self.io.borrow_mut().poll_read_into(cx, &mut read_state.buf);
        if let Poll::Ready(Ok(bytes)) = read {
            self.watch.record_read(bytes);
        }
        read
    }
}

impl ReadState {
    /// Wakes this task when the request body was read.
    fn register_body_waker(&mut self, cx: &Context<'_>) {
        match &mut self.body_waker {
            Some(waker) => waker.clone_from(cx.waker()),
            None => self.body_waker = Some(cx.waker().clone()),
        }
    }

    /// Wakes the task that waits for the request body.
    fn wake(&mut self) {
        if let Some(body_waker) = self.body_waker.take() {
            body_waker.wake();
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
