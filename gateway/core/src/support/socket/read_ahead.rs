//! Large reads below TLS. rustls reads at most 4 KiB at a time, so a full record would need five
//! system calls.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A read counts as small if its buffer has at most this size.
const SMALL_READ_BYTES_MAX: usize = 4 * 1024;
/// The maximum amount of data that is read ahead.
const AHEAD_BYTES_MAX: usize = 32 * 1024;

/// A stream that reads ahead after a read has filled its buffer. So small messages are not copied.
#[derive(Debug)]
pub struct ReadAhead<S> {
    stream: S,
    /// The data that was read ahead. It holds no memory while it is empty.
    ahead: BytesMut,
    /// True if the last read of `stream` has filled its buffer, so more data is likely to wait.
    has_filled_buffer: bool,
}

impl<S> ReadAhead<S> {
    /// Wraps a stream. Writes pass through.
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            ahead: BytesMut::new(),
            has_filled_buffer: false,
        }
    }

    pub(crate) fn stream(&self) -> &S {
        &self.stream
    }

    /// Returns the stream, whose reads skip the data that was read ahead.
    pub(crate) fn stream_mut(&mut self) -> &mut S {
        &mut self.stream
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.ahead.is_empty() {
            let stream = Pin::new(&mut this.stream);
            let expects_more = std::mem::take(&mut this.has_filled_buffer);
            if !expects_more || buf.remaining() > SMALL_READ_BYTES_MAX {
                ready!(stream.poll_read(cx, buf))?;
                this.has_filled_buffer = buf.remaining() == 0;
                return Poll::Ready(Ok(()));
            }

            let mut ahead = BytesMut::with_capacity(AHEAD_BYTES_MAX);
            let bytes = ready!(tokio_util::io::poll_read_buf(stream, cx, &mut ahead))?;
            this.has_filled_buffer = bytes == AHEAD_BYTES_MAX;
            this.ahead = ahead;
        }

        let count = this.ahead.len().min(buf.remaining());
        buf.put_slice(&this.ahead[..count]);
        this.ahead.advance(count);
        if this.ahead.is_empty() {
            this.ahead = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadAhead<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn small_reads_of_much_data_share_large_reads() {
        let data: Vec<u8> = (0..=250).cycle().take(80 * 1024).collect();
        let mut reader = ReadAhead::new(&data[..]);
        let mut received = Vec::new();
        let mut unread_kib = Vec::new();
        let mut piece = [0; SMALL_READ_BYTES_MAX];
        while let count @ 1.. = reader.read(&mut piece).await.unwrap() {
            received.extend_from_slice(&piece[..count]);
            unread_kib.push(reader.stream().len() / 1024);
        }

        unread_kib.dedup();
        assert_eq!(unread_kib, [76, 44, 12, 0]);
        assert_eq!(received, data);
        assert_eq!(reader.ahead.capacity(), 0);
    }
}
