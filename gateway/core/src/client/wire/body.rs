//! The body of the current request, which is read from the connection on demand.

use std::{
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

use super::{ReadState, Wire, interim::CONTINUE};
use crate::{
    message::{
        body::{BodyError, FramePoll, SpliceBody},
        h1::decoder::{Decoded, Decoder},
    },
    support::socket::pipe::Pipe,
};

impl Wire {
    /// Starts reading the body of the current request. `expects_continue` is true if the client
    /// waits for a 100 response. Returns `None` if the request has no body.
    pub fn begin(
        self: &Rc<Self>,
        decoder: Decoder,
        expects_continue: bool,
    ) -> Option<RequestBytes> {
        let read_state = &mut *self.read_state.borrow_mut();
        read_state.unsent_continue = expects_continue.then_some(CONTINUE);
        read_state.is_unwanted = false;
        read_state.is_body_dropped = false;
        read_state.decoder = decoder;
        read_state.request_number += 1;

        if read_state.decoder.is_done() {
            return None;
        }
        Some(RequestBytes {
            wire: self.clone(),
            request_number: read_state.request_number,
        })
    }

    /// True if the request body was read completely.
    pub fn is_body_read(&self) -> bool {
        self.read_state.borrow().decoder.is_done()
    }

    /// True if the rest of the request body must be read and discarded.
    pub fn is_body_unwanted(&self) -> bool {
        self.read_state.borrow().is_unwanted
    }

    /// True if the request has a body that nobody reads at the moment.
    pub fn is_body_stalled(&self) -> bool {
        !self.is_body_read() && !self.read_state.borrow().is_body_awaited
    }

    /// Reads and discards the request body, and subtracts its size from `allowed_bytes`. Returns
    /// `true` at the end of the body, and `false` if the body is longer than allowed or broken.
    pub fn poll_discard_body(&self, allowed_bytes: &mut u64, cx: &mut Context<'_>) -> Poll<bool> {
        let request_number = self.read_state.borrow().request_number;
        loop {
            match ready!(self.poll_body(request_number, None, cx)) {
                None => return Poll::Ready(true),
                Some(Err(_)) => return Poll::Ready(false),
                Some(Ok(frame)) => {
                    let bytes = frame.data_ref().map_or(0, Bytes::len) as u64;
                    match allowed_bytes.checked_sub(bytes) {
                        Some(remaining) => *allowed_bytes = remaining,
                        None => return Poll::Ready(false),
                    }
                }
            }
        }
    }

    /// Waits until the owner of the request body has read it. Returns `false` if the owner drops it
    /// before its end.
    pub fn poll_body_read(&self, cx: &mut Context<'_>) -> Poll<bool> {
        let read_state = &mut *self.read_state.borrow_mut();
        if read_state.decoder.is_done() || read_state.is_body_dropped {
            return Poll::Ready(read_state.decoder.is_done());
        }
        read_state.register_body_waker(cx);
        Poll::Pending
    }

    /// Reads the body of the request with this number.
    fn poll_body(
        &self,
        request_number: u64,
        mut pipe: Option<&mut Pipe>,
        cx: &mut Context<'_>,
    ) -> FramePoll {
        let read_state = &mut *self.read_state.borrow_mut();
        if read_state.request_number != request_number {
            // The connection has moved on to a later request, whose bytes this body must not get.
            return Poll::Ready(Some(Err(BodyError::Short)));
        }

        loop {
            match read_state.decoder.decode(&mut read_state.buf) {
                Ok(Decoded::Data(data)) => return read_state.yield_data(data),
                Ok(Decoded::Trailers(trailers)) => {
                    read_state.wake();
                    return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
                }
                Ok(Decoded::End) => {
                    read_state.wake();
                    return Poll::Ready(None);
                }
                Err(error) => {
                    read_state.is_body_dropped = true;
                    read_state.wake();
                    self.watch.set_parse_error(error);
                    return Poll::Ready(Some(Err(BodyError::Framing(error))));
                }
                Ok(Decoded::More) => {}
            }

            if read_state.is_closed {
                return Poll::Ready(Some(Err(BodyError::Short)));
            }
            // `100 Continue` is sent only now that the body is needed.
            ready!(self.poll_write_continue(read_state, cx))?;

            let decoder = &mut read_state.decoder;
            let spliced_bytes = decoder.splice(&mut self.io.borrow_mut(), pipe.as_deref_mut())?;
            if spliced_bytes > 0 {
                self.watch.record_read(spliced_bytes);
                read_state.is_body_awaited = false;
                return read_state.yield_data(Bytes::new());
            }

            let room = read_state.decoder.read_room();
            let read = self.poll_fill(read_state, room, cx);
            read_state.is_body_awaited = read.is_pending();
            match read {
                Poll::Ready(Ok(0)) => read_state.is_closed = true,
                Poll::Ready(Ok(_)) => {}
                Poll::Ready(Err(error)) => return Poll::Ready(Some(Err(error.into()))),
                Poll::Pending => {
                    self.watch.wait_for_body();
                    return Poll::Pending;
                }
            }
        }
    }
}

impl ReadState {
    /// Returns a frame with this data, and announces the end of the body.
    fn yield_data(&mut self, data: Bytes) -> FramePoll {
        if self.decoder.is_done() {
            self.wake();
        }
        Poll::Ready(Some(Ok(Frame::data(data))))
    }
}

/// The body of a request, read from its connection on demand.
#[derive(Debug)]
pub struct RequestBytes {
    wire: Rc<Wire>,
    /// The sequence number of the request on its connection.
    request_number: u64,
}

impl RequestBytes {
    /// Returns the part of the body that has not arrived.
    pub(crate) fn unread(&self) -> UnreadBody {
        UnreadBody(self.wire.clone())
    }
}

impl Drop for RequestBytes {
    fn drop(&mut self) {
        let read_state = &mut *self.wire.read_state.borrow_mut();
        if read_state.request_number == self.request_number {
            read_state.is_body_dropped = true;
            read_state.wake();
        }
    }
}

impl SpliceBody for RequestBytes {
    fn poll_spliced(&mut self, pipe: Option<&mut Pipe>, cx: &mut Context<'_>) -> FramePoll {
        self.wire.poll_body(self.request_number, pipe, cx)
    }
}

impl Body for RequestBytes {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        self.get_mut().poll_spliced(None, cx)
    }

    fn is_end_stream(&self) -> bool {
        let read_state = self.wire.read_state.borrow();
        read_state.request_number != self.request_number || read_state.decoder.is_done()
    }

    fn size_hint(&self) -> SizeHint {
        let remaining = self.wire.read_state.borrow().decoder.left();
        remaining.map(SizeHint::with_exact).unwrap_or_default()
    }
}

/// The part of the current request body that has not arrived.
#[derive(Debug)]
pub(crate) struct UnreadBody(Rc<Wire>);

impl UnreadBody {
    /// Returns a lower bound for the number of remaining bytes.
    pub(crate) fn bytes_min(&self) -> u64 {
        self.0.read_state.borrow().decoder.left().unwrap_or(0)
    }

    /// Makes the connection drain the remaining bytes after the response.
    pub(crate) fn discard(&self) {
        self.0.read_state.borrow_mut().is_unwanted = true;
    }
}
