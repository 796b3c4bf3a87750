//! The body of the current request, which is read from the connection on demand.

use std::{
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

use super::{Wire, interim::CONTINUE};
use crate::message::{
    body::{BodyError, FramePoll},
    h1::decoder::{Decoded, Decoder},
};

impl Wire {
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

    /// True if the request has a body that nobody reads at the moment.
    pub fn is_body_stalled(&self) -> bool {
        !self.is_body_read() && !self.incoming.borrow().is_body_awaited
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
}

/// The body of a request, read from its connection on demand.
#[derive(Debug)]
pub struct RequestBytes {
    wire: Rc<Wire>,
    number: u64,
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
