//! Sends the head of an HTTP/2 request and the beginning of its body in one write.
//!
//! h2 gives a stream its send window only when it writes the `HEADERS` frame, and another task then
//! queues the body. So the write of such a frame yields once, and h2 adds the `DATA` frame to it.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The size of a frame's header, the type of `HEADERS`, and its flag (RFC 9113, sections 4.1 and 6.2).
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS: u8 = 1;
const END_STREAM: u8 = 1;

/// Wraps the stream of an HTTP/2 connection to a target.
#[derive(Debug)]
pub(crate) struct Coalescing<S> {
    stream: S,
    /// True if the present write has already yielded.
    has_yielded: bool,
}

impl<S> Coalescing<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, has_yielded: false }
    }
}

/// True if the frames have the head of a request with a body. After a partial write, the bytes begin
/// within a frame. A wrong result then costs only a yield or a write.
fn announces_body(mut frames: &[u8]) -> bool {
    while let Some(&[a, b, c, kind, flags]) = frames.first_chunk::<5>() {
        if kind == HEADERS && flags & END_STREAM == 0 {
            return true;
        }
        let length = (usize::from(a) << 16) | (usize::from(b) << 8) | usize::from(c);
        frames = frames.get(FRAME_HEADER_BYTES + length..).unwrap_or_default();
    }
    false
}

impl<S: AsyncRead + Unpin> AsyncRead for Coalescing<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Coalescing<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if !self.has_yielded && slices.first().is_some_and(|frames| announces_body(frames)) {
            self.has_yielded = true;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, slices));
        self.has_yielded = false;
        Poll::Ready(written)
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
    use std::task::Waker;

    use super::*;

    #[test]
    fn only_a_head_without_the_end_of_its_stream_yields_and_only_once() {
        let get = [0, 0, 1, HEADERS, 4 | END_STREAM, 0, 0, 0, 1, 0x82];
        let post = [0, 0, 1, HEADERS, 4, 0, 0, 0, 3, 0x83];
        let both = [get, post].concat();
        let mut stream = Coalescing::new(Vec::<u8>::new());
        let mut cx = Context::from_waker(Waker::noop());
        let writes = [&get[..], &post[..], &post[..], &both[..], &both[..]];
        let is_written = writes.map(|bytes| Pin::new(&mut stream).poll_write(&mut cx, bytes).is_ready());
        assert_eq!(is_written, [true, false, true, false, true]);
        assert_eq!(stream.stream, both.repeat(2));
    }
}
