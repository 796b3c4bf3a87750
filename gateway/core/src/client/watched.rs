//! The socket below a client's TLS connection. It detects a client that has stopped reading.

use std::{
    io,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

use crate::{
    client::connection::Watch,
    support::socket::{Socket, read_ahead::ReadAhead},
};

/// The socket of a client connection.
#[derive(Debug)]
pub struct Watched {
    io: ReadAhead<Socket>,
    watch: Rc<Watch>,
}

impl Watched {
    /// Reports the writes on this socket to `watch`.
    pub fn new(stream: TcpStream, watch: Rc<Watch>) -> Self {
        Self {
            io: ReadAhead::new(Socket::new(stream)),
            watch,
        }
    }

    pub(super) fn socket(&self) -> &Socket {
        self.io.stream()
    }
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for Watched {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write(cx, bytes);
        self.watch.record_write(&written);
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write_vectored(cx, slices);
        self.watch.record_write(&written);
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    /// Shuts down writing, and lingers if that is enabled. Discarded data is not decrypted.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { io, watch } = self.get_mut();
        watch.linger.poll_close(io.stream_mut(), cx)
    }
}
