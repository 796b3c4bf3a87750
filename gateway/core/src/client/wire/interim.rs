//! The interim responses before the final response: the gateway's own `100 Continue`, and the
//! interim responses of targets (RFC 9110, section 15.2).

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

    /// Writes the `100 Continue` response, if the client waits for it, after the queued interim
    /// responses of targets.
    pub(super) fn poll_write_continue(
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
pub(super) fn is_partly_sent(unsent_100: &[u8]) -> bool {
    unsent_100.len() < CONTINUE.len()
}
