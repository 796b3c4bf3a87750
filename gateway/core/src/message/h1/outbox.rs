//! Sends a message: its head, then its body while it arrives, in as few writes as possible.

use std::{
    cell::RefCell,
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use http::HeaderMap;
use http_body::Frame;
use tokio::io::AsyncWrite;

use super::{
    buffers,
    encode::{self, Framing, LAST_CHUNK},
    io::Io,
};
use crate::{
    message::body::{BodyError, SpliceBody},
    support::socket::{
        Socket,
        pipe::{Pipe, Splice},
    },
};

/// Body chunks up to this size are copied into the write buffer. Larger chunks are written without
/// a copy.
const COPIED_BYTES_MAX: usize = 8 * 1024;

/// The reason why a message was not sent completely.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// The connection failed.
    #[error(transparent)]
    Io(io::Error),
    /// The body is incomplete.
    #[error(transparent)]
    Body(BodyError),
    /// The body is longer or shorter than its `Content-Length`.
    #[error("the length of the body differs from its Content-Length")]
    Length,
}

/// A message that is being sent.
///
/// The socket is borrowed only during a write, because the body may read from the same socket.
#[derive(Debug)]
pub struct Outbox {
    /// The data to write first, from `cursor` on: the head, framing, and copies of small chunks.
    out: Vec<u8>,
    cursor: usize,
    /// The data to write next: a chunk that is in the kernel, or the beginning of `data`.
    pipe: Pipe,
    /// The data to write next: a chunk that was not copied.
    data: Bytes,
    /// The data to write last: the framing that follows `data`.
    data_suffix: &'static [u8],
    framing: Framing,
    /// True if the body has ended.
    is_complete: bool,
    /// The error that ended the body. It is reported after the earlier data was written.
    error: Option<SendError>,
    /// The number of bytes written.
    written_bytes: u64,
    /// True if the connection must be closed after the message.
    closes_connection: bool,
    /// True while writing is blocked because the receiver is not reading.
    is_waiting: bool,
}

impl Outbox {
    /// Starts a message. `head` writes its head into the buffer.
    pub fn new(framing: Framing, head: impl FnOnce(&mut Vec<u8>)) -> Self {
        let mut out = buffers::take_write();
        head(&mut out);
        let is_complete = matches!(framing, Framing::None | Framing::Length(0));
        Self {
            out,
            cursor: 0,
            pipe: Pipe::default(),
            data: Bytes::new(),
            data_suffix: b"",
            framing,
            is_complete,
            error: None,
            written_bytes: 0,
            closes_connection: false,
            is_waiting: false,
        }
    }

    /// Closes the connection after the message.
    pub fn close_connection_after(&mut self) {
        self.closes_connection = true;
    }

    /// Returns the number of bytes written.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// True while writing is blocked because the receiver is not reading.
    pub fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// Queues a chunk of the body with its framing. The chunk is in `data` or in the pipe.
    fn push(&mut self, data: Bytes) -> Result<(), SendError> {
        if self.cursor > 0 {
            // Removes written data. Otherwise the buffer would grow as long as new data arrives.
            self.out.drain(..self.cursor);
            self.cursor = 0;
        }

        let length = self.pipe.len() + data.len();
        match &mut self.framing {
            Framing::None => return Ok(()),
            Framing::Length(left) => {
                *left = left.checked_sub(length as u64).ok_or(SendError::Length)?;
                self.is_complete = *left == 0;
            }
            Framing::Chunked if length == 0 => return Ok(()),
            Framing::Chunked => encode::chunk(&mut self.out, length),
            Framing::Close => {}
        }

        let data_suffix: &[u8] = if self.framing == Framing::Chunked {
            b"\r\n"
        } else {
            b""
        };
        // A small chunk is copied only if it can join other buffered data.
        if !self.out.is_empty() && self.pipe.is_empty() && data.len() <= COPIED_BYTES_MAX {
            self.out.extend_from_slice(&data);
            self.out.extend_from_slice(data_suffix);
        } else {
            self.data = data;
            self.data_suffix = data_suffix;
        }
        Ok(())
    }

    /// Queues the end of the body.
    fn end(&mut self, trailers: Option<&HeaderMap>) -> Result<(), SendError> {
        match self.framing {
            Framing::Length(1..) => return Err(SendError::Length),
            // The end of the queued chunk, followed by the last chunk.
            Framing::Chunked if self.has_uncopied_chunk() => self.data_suffix = b"\r\n0\r\n\r\n",
            Framing::Chunked => match trailers {
                Some(trailers) => encode::trailers(&mut self.out, trailers),
                None => self.out.extend_from_slice(LAST_CHUNK),
            },
            Framing::None | Framing::Length(0) | Framing::Close => {}
        }
        self.is_complete = true;
        Ok(())
    }

    fn is_empty(&self) -> bool {
        self.cursor == self.out.len() && !self.has_uncopied_chunk()
    }

    fn has_uncopied_chunk(&self) -> bool {
        !self.pipe.is_empty() || !self.data.is_empty() || !self.data_suffix.is_empty()
    }

    /// True if the queued data must be written before the body is polled again.
    fn must_write(&self) -> bool {
        let has_ended = self.is_complete || self.error.is_some();
        let is_full = self.out.len() - self.cursor > COPIED_BYTES_MAX;
        // New data would go to `out`, and so overtake an uncopied chunk.
        has_ended || is_full || self.has_uncopied_chunk()
    }

    /// Writes all available data.
    fn poll_write(
        &mut self,
        io: &RefCell<Io>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), SendError>> {
        let io = &mut *io.borrow_mut();
        while !self.is_empty() {
            let written = self.poll_write_once(io, cx);
            self.is_waiting = written.is_pending();

            let count = ready!(written).map_err(SendError::Io)?;
            if count == 0 {
                return Poll::Ready(Err(SendError::Io(io::ErrorKind::WriteZero.into())));
            }
            self.written_bytes += count as u64;
        }

        self.out.clear();
        self.cursor = 0;
        let flushed = Pin::new(io).poll_flush(cx);
        self.is_waiting = flushed.is_pending();
        flushed.map_err(SendError::Io)
    }

    /// Writes as much of the queued data as the socket takes in one call, and removes it from the
    /// queue.
    fn poll_write_once(&mut self, io: &mut Io, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if let Io::Tcp(socket) = io {
            self.pipe.fill_from_pages(&mut self.data);
            if !self.pipe.is_empty() {
                return self.poll_write_pipe(socket, cx);
            }
        }

        let buffered = &self.out[self.cursor..];
        let written = if self.has_uncopied_chunk() {
            let slices = [
                IoSlice::new(buffered),
                IoSlice::new(&self.data),
                IoSlice::new(self.data_suffix),
            ];
            let first_nonempty = slices.iter().take_while(|slice| slice.is_empty()).count();
            Pin::new(io).poll_write_vectored(cx, &slices[first_nonempty..])
        } else if self.closes_connection && self.is_complete {
            io.poll_write_last(cx, buffered)
        } else {
            Pin::new(io).poll_write(cx, buffered)
        };
        written.map_ok(|count| self.advance(count))
    }

    /// Writes the data that precedes the pipe, or else the data in the pipe.
    fn poll_write_pipe(
        &mut self,
        socket: &mut Socket,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let buffered = &self.out[self.cursor..];
        if buffered.is_empty() {
            return socket.poll_drain_pipe(&mut self.pipe, cx);
        }
        let written = socket.poll_write_more(cx, buffered);
        written.map_ok(|count| self.advance(count))
    }

    /// Removes `written` bytes from the data in memory, and returns their number.
    fn advance(&mut self, written: usize) -> usize {
        let mut count = written;
        let from_out = count.min(self.out.len() - self.cursor);
        self.cursor += from_out;
        count -= from_out;

        let from_data = count.min(self.data.len());
        self.data.advance(from_data);
        self.data_suffix = &self.data_suffix[count - from_data..];
        written
    }

    /// Sends the message to its end. When the body has no more data for the moment, the available
    /// data is written at once. Trailers are dropped unless `accepts_trailers` is true.
    pub fn poll_send<B>(
        &mut self,
        io: &RefCell<Io>,
        mut body: Pin<&mut B>,
        accepts_trailers: bool,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), SendError>>
    where
        B: SpliceBody,
    {
        let is_plain = matches!(*io.borrow(), Io::Tcp(_));
        loop {
            if self.must_write() {
                ready!(self.poll_write(io, cx))?;
                if let Some(error) = self.error.take() {
                    return Poll::Ready(Err(error));
                }
                if self.is_complete {
                    return Poll::Ready(Ok(()));
                }
            }

            let pipe = is_plain.then_some(&mut self.pipe);
            let Poll::Ready(frame) = body.poll_spliced(pipe, cx) else {
                ready!(self.poll_write(io, cx))?;
                return Poll::Pending;
            };
            match frame {
                None => self.end(None)?,
                Some(Err(error)) => {
                    // A limit may have refused the data that is in the pipe.
                    self.pipe = Pipe::default();
                    self.error = Some(SendError::Body(error));
                }
                Some(Ok(frame)) => {
                    self.push_frame(frame, accepts_trailers)?;
                    if !self.is_complete && body.is_end_stream() {
                        self.end(None)?;
                    }
                }
            }
        }
    }

    /// Queues a chunk, or ends the body with its trailers.
    #[inline]
    fn push_frame(&mut self, frame: Frame<Bytes>, accepts_trailers: bool) -> Result<(), SendError> {
        match frame.into_data() {
            Ok(data) => self.push(data),
            Err(frame) if accepts_trailers => self.end(frame.trailers_ref()),
            Err(_) => self.end(None),
        }
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        buffers::recycle_write(std::mem::take(&mut self.out));
    }
}

#[cfg(test)]
mod tests;
