//! Clients that half-close the connection before they get the response, as `nc -N` and simple
//! scripts do.
//!
//! In TCP, a disconnected client looks like a half-closed one until it is sent data, which triggers
//! a reset. To tell them apart, the gateway sends the constant prefix of the status line early.

use std::{
    any::Any,
    cell::RefCell,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::time::{Instant, Sleep};
use tokio_rustls::server::TlsStream;

use super::watched::Watched;
use crate::{
    message::h1::io::Io,
    support::{socket::Socket, timer::TICK},
};

/// The constant prefix of every status line.
pub(super) const STATUS_LINE_PREFIX: &[u8] = b"HTTP/1.1 ";

/// A client that has closed its sending side, and may still read.
#[derive(Debug)]
pub(super) struct HalfClosed {
    next_check: Pin<Box<Sleep>>,
}

impl HalfClosed {
    pub(super) fn new() -> Self {
        Self {
            next_check: Box::pin(tokio::time::sleep(TICK)),
        }
    }

    /// Waits for a TCP reset from the client. A read only reports the end of the stream again, so
    /// the socket is checked for an error on a timer.
    pub(super) fn poll_reset(&mut self, io: &RefCell<Io>, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            if socket(&io.borrow()).is_none_or(Socket::has_failed) {
                return Poll::Ready(());
            }
            ready!(self.next_check.as_mut().poll(cx));
            self.next_check.as_mut().reset(Instant::now() + TICK);
        }
    }
}

/// Returns the raw socket, to detect a reset: a TLS stream stops reading after `close_notify`.
pub(super) fn socket(io: &Io) -> Option<&Socket> {
    match io {
        Io::Tcp(socket) => Some(socket),
        Io::Layered(layer) => {
            let layer: &dyn Any = &**layer;
            let (watched, _session) = layer.downcast_ref::<TlsStream<Watched>>()?.get_ref();
            Some(watched.socket())
        }
    }
}

/// Removes the status line prefix that was sent early. The response begins at the offset `start`.
pub(super) fn remove_status_line_prefix(out: &mut Vec<u8>, start: usize) {
    let prefix = start..start + STATUS_LINE_PREFIX.len();
    if out.get(prefix.clone()) == Some(STATUS_LINE_PREFIX) {
        out.drain(prefix);
    }
}
