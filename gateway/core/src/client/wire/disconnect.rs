//! Detects that a client has left while it waits for a response.

use std::task::{Context, Poll, ready};

use super::{Wire, interim::is_partly_sent};
use crate::{
    client::half_closed::{self, HalfClosed, STATUS_LINE_PREFIX},
    message::h1::buffers,
    support::socket::Socket,
};

/// How many bytes of pipelined requests are read ahead while a client waits for a response.
pub(super) const READ_AHEAD_BYTES_MAX: usize = buffers::BYTES;

impl Wire {
    /// Waits until the client disconnects before the response. A half-close does not count as a
    /// disconnect. While the body [is stalled](Self::is_body_stalled), a disconnect wakes no task,
    /// so the caller must poll again from time to time.
    pub fn poll_left(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.read_state.borrow().half_closed.is_none() {
            // A read can't reach the end of the stream while unread body data precedes it.
            let is_closed_behind_body = self.is_body_stalled() && self.is_closed_by_peer();
            let has_closed_cleanly = is_closed_behind_body || ready!(self.poll_eof(cx));
            let can_detect_reset = half_closed::socket(&self.io.borrow()).is_some();
            if !has_closed_cleanly || !can_detect_reset {
                // The connection has failed, or a half-close can't be distinguished from a
                // disconnect.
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
        let read_state = &mut *self.read_state.borrow_mut();
        read_state.half_closed = Some(HalfClosed::new());
        self.watch.record_half_close();
        if read_state.unsent_continue.is_some_and(is_partly_sent) {
            // The probe can't be sent in the middle of another response.
            return;
        }

        // The client can send nothing more, so it needs no `100 Continue`.
        read_state.unsent_continue = None;
        let interims = read_state.interims.get_or_insert_default();
        interims.extend_from_slice(STATUS_LINE_PREFIX);
        read_state.is_status_prefix_sent = true;
    }

    /// Waits until the client resets the connection, if it has closed its sending side before.
    fn poll_reset(&self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.read_state.borrow_mut().half_closed {
            Some(half_closed) => half_closed.poll_reset(&self.io, cx),
            None => Poll::Pending,
        }
    }

    /// Waits until the client closes its connection while it gets a response.
    pub fn poll_closed(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.read_state.borrow().half_closed.is_some() {
            return self.poll_reset(cx);
        }
        self.poll_eof(cx).map(drop)
    }

    /// Waits until the client closes its side of the connection. Returns `false` if the connection
    /// has failed. Reads ahead a limited amount of pipelined data, but only after the request body:
    /// until then, the reader of the body detects the close.
    fn poll_eof(&self, cx: &mut Context<'_>) -> Poll<bool> {
        let read_state = &mut *self.read_state.borrow_mut();
        if !read_state.decoder.is_done() {
            read_state.register_body_waker(cx);
        }
        while read_state.decoder.is_done() && read_state.buf.len() < READ_AHEAD_BYTES_MAX {
            match ready!(self.poll_fill(read_state, buffers::BYTES, cx)) {
                Ok(1..) => {}
                eof_or_error => {
                    read_state.is_closed = true;
                    return Poll::Ready(eof_or_error.is_ok());
                }
            }
        }
        Poll::Pending
    }
}
