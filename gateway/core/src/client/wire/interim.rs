//! The interim responses before the final response: the gateway's own `100 Continue`, and the
//! interim responses of targets (RFC 9110, section 15.2).
//!
//! To probe a half-closed client, the gateway may have sent `HTTP/1.1 ` before it knew the status
//! (see [`half_closed`]). The next head, interim or final, then omits this prefix.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Buf;
use tokio::io::AsyncWrite;

use super::{ReadState, Wire};
use crate::client::half_closed::{self, STATUS_LINE_PREFIX};

/// The maximum size of the interim responses queued for a client that does not read. The first
/// response is always queued; further ones are dropped at this limit.
pub(super) const INTERIM_BYTES_MAX: usize = 64 * 1024;

pub(super) const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

impl Wire {
    /// Starts the final response, and cancels an unsent `100 Continue`. Appends the remainder of
    /// partly sent interim responses, and queued interim responses of targets, to `out`.
    pub fn begin_response(&self, out: &mut Vec<u8>) {
        let read_state = &mut *self.read_state.borrow_mut();
        if let Some(unsent) = read_state.unsent_continue.take()
            && is_partly_sent(unsent)
        {
            out.extend_from_slice(unsent);
        }
        if let Some(interims) = read_state.interims.take() {
            out.extend_from_slice(&interims);
        }
    }

    /// Removes the status line prefix from `out` if it was sent early. The head begins at the
    /// offset `start`.
    pub fn continue_response(&self, out: &mut Vec<u8>, start: usize) {
        let is_prefix_sent =
            std::mem::take(&mut self.read_state.borrow_mut().is_status_prefix_sent);
        if is_prefix_sent {
            half_closed::remove_status_line_prefix(out, start);
        }
    }

    /// Queues interim responses of a target.
    pub fn queue_interims(&self, heads: &[u8]) {
        if heads.is_empty() {
            return;
        }
        let read_state = &mut *self.read_state.borrow_mut();
        let is_prefix_sent = std::mem::take(&mut read_state.is_status_prefix_sent);
        let heads = match heads.strip_prefix(STATUS_LINE_PREFIX) {
            Some(rest) if is_prefix_sent => rest,
            _ => heads,
        };

        let interims = read_state.interims.get_or_insert_default();
        if !interims.is_empty() && interims.len() + heads.len() > INTERIM_BYTES_MAX {
            return;
        }
        // A `100 Continue` that has begun must be completed before the next head.
        if let Some(unsent) = read_state
            .unsent_continue
            .take_if(|unsent| is_partly_sent(unsent))
        {
            interims.extend_from_slice(unsent);
        }
        interims.extend_from_slice(heads);
    }

    /// Writes the queued interim responses of targets.
    pub fn poll_write_interims(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_drain_interims(&mut self.read_state.borrow_mut(), cx)
    }

    /// Like [`Self::poll_write_interims`], for a caller that has already borrowed the state.
    fn poll_drain_interims(
        &self,
        read_state: &mut ReadState,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(interims) = &mut read_state.interims {
            ready!(self.poll_write(interims, cx))?;
            read_state.interims = None;
        }
        Poll::Ready(Ok(()))
    }

    /// Writes the `100 Continue` response, if the client waits for it, after the queued interim
    /// responses of targets.
    pub(super) fn poll_write_continue(
        &self,
        read_state: &mut ReadState,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if read_state.unsent_continue.is_some() {
            ready!(self.poll_drain_interims(read_state, cx))?;
        }
        if let Some(unsent) = &mut read_state.unsent_continue {
            ready!(self.poll_write(unsent, cx))?;
            read_state.unsent_continue = None;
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
pub(super) fn is_partly_sent(unsent_continue: &[u8]) -> bool {
    unsent_continue.len() < CONTINUE.len()
}
