//! The socket of a connection, with or without TLS.

use std::{
    any::Any,
    future::poll_fn,
    io::{self, IoSlice},
    pin::{Pin, pin},
    task::{Context, Poll},
};

use bytes::BytesMut;
use futures::task::noop_waker_ref;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    task::coop::unconstrained,
};

use super::buffers;
use crate::support::socket::Socket;

/// A bidirectional stream.
pub trait Duplex: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Duplex for T {}

/// A stream that can be downcast, to reach the underlying socket.
pub trait Layer: Duplex + Any {}

impl<T: Duplex + Any> Layer for T {}

/// The stream of a connection. Plain TCP is the most frequent case, so it needs no dynamic
/// dispatch.
pub enum Io {
    /// The socket itself.
    Tcp(Socket),
    /// TLS or another layer on a socket.
    Layered(Box<dyn Layer>),
}

impl Io {
    /// Reads into the free capacity of `buf`. Returns 0 at the end of the stream. Needs no system
    /// call while no data has arrived.
    pub fn poll_read_into(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut BytesMut,
    ) -> Poll<io::Result<usize>> {
        tokio_util::io::poll_read_buf(Pin::new(self), cx, buf)
    }

    /// Writes the final data. Without TLS, the FIN leaves in the same packet.
    pub(crate) fn poll_write_last(
        &mut self,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self {
            Self::Tcp(io) => io.poll_write_last(cx, bytes),
            Self::Layered(io) => Pin::new(io).poll_write(cx, bytes),
        }
    }

    /// True if neither data nor the end of the stream has arrived. Needs no system call in this
    /// case. Also works when the task has used up its tokio budget, which makes other reads return
    /// `Pending`.
    pub fn is_quiet(&mut self) -> bool {
        match self {
            Self::Tcp(io) => io.is_quiet(),
            Self::Layered(io) => {
                let mut byte = [0];
                let mut buf = ReadBuf::new(&mut byte);
                let reading = poll_fn(|cx| Pin::new(&mut *io).poll_read(cx, &mut buf));
                let mut cx = Context::from_waker(noop_waker_ref());
                pin!(unconstrained(reading)).poll(&mut cx).is_pending()
            }
        }
    }

    /// Makes closing send a TCP reset, so that the peer does not mistake a truncated message for a
    /// complete one. Has no effect with TLS, which has `close_notify` for that.
    pub fn reset_on_close(&self) {
        if let Self::Tcp(io) = self {
            io.reset_on_close();
        }
    }
}

impl std::fmt::Debug for Io {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Tcp(_) => "Tcp",
            Self::Layered(_) => "Layered",
        })
    }
}

impl AsyncRead for Io {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(io) => Pin::new(io).poll_read(cx, buf),
            Self::Layered(io) => Pin::new(io).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Io {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(io) => Pin::new(io).poll_write(cx, bytes),
            Self::Layered(io) => Pin::new(io).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(io) => Pin::new(io).poll_write_vectored(cx, slices),
            Self::Layered(io) => Pin::new(io).poll_write_vectored(cx, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Tcp(io) => io.is_write_vectored(),
            Self::Layered(io) => io.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(_) => Poll::Ready(Ok(())),
            Self::Layered(io) => Pin::new(io).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(io) => Pin::new(io).poll_shutdown(cx),
            Self::Layered(io) => Pin::new(io).poll_shutdown(cx),
        }
    }
}

/// A side of a tunnel: a stream whose first bytes were already read. Dropping it without a shutdown
/// resets the connection, so that the peer does not mistake truncated data for complete.
#[derive(Debug)]
pub struct WithFirstBytes {
    first: BytesMut,
    io: Io,
    is_shut_down: bool,
}

impl Drop for WithFirstBytes {
    fn drop(&mut self) {
        if !self.is_shut_down {
            self.io.reset_on_close();
        }
    }
}

impl WithFirstBytes {
    /// Creates a stream that returns `first` before it reads from `io`.
    pub fn new(first: BytesMut, io: Io) -> Self {
        let mut stream = Self {
            first,
            io,
            is_shut_down: false,
        };
        stream.release_buffer();
        stream
    }

    /// Returns the socket if it is plain, once the first bytes were read.
    pub fn socket(&mut self) -> Option<&mut Socket> {
        match &mut self.io {
            Io::Tcp(socket) if self.first.is_empty() => Some(socket),
            Io::Tcp(_) | Io::Layered(_) => None,
        }
    }

    /// Returns the buffer to the pool when it is empty.
    fn release_buffer(&mut self) {
        if self.first.is_empty() {
            buffers::recycle_read(std::mem::take(&mut self.first));
        }
    }
}

impl AsyncRead for WithFirstBytes {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.first.is_empty() {
            return Pin::new(&mut self.io).poll_read(cx, buf);
        }
        let count = self.first.len().min(buf.remaining());
        buf.put_slice(&self.first.split_to(count));
        self.release_buffer();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for WithFirstBytes {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let shutdown = Pin::new(&mut self.io).poll_shutdown(cx);
        self.is_shut_down = shutdown.is_ready();
        shutdown
    }
}
