//! Sends a message: its head, then its body while it arrives, in as few writes as possible.

use std::{
    cell::RefCell,
    collections::VecDeque,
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
    support::socket::pipe::{Pipe, Splice},
};

/// Body chunks up to this size are copied into the write buffer. Larger chunks are written without
/// a copy.
const COPIED_BYTES_MAX: usize = 8 * 1024;
/// The write buffer takes no more chunks once it has this size.
const BUFFERED_BYTES_MAX: usize = 24 * 1024;
/// No more chunks are collected for a write of this size. It is a little less than one read of a
/// long body, so that the read buffer is free again before the next read.
const COLLECTED_BYTES_MAX: usize = 60 * 1024;
/// Enough slices for all uncopied chunks of a write, and the framing around them.
const SLICES_MAX: usize = 2 * COLLECTED_BYTES_MAX.div_ceil(COPIED_BYTES_MAX) + 1;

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

/// A chunk of the body that is written without a copy. It is never empty.
#[derive(Debug)]
struct UncopiedChunk {
    /// The chunk is written before the byte of the write buffer at this offset.
    offset: usize,
    /// The beginning of the chunk, if it is in the kernel.
    pipe: Pipe,
    /// The rest of the chunk.
    data: Bytes,
}

/// A message that is being sent.
///
/// The socket is borrowed only during a write, because the body may read from the same socket.
#[derive(Debug)]
pub struct Outbox {
    /// The write buffer, from `cursor` on: the head, framing, and copies of small chunks.
    out: Vec<u8>,
    cursor: usize,
    /// The chunks that belong between the bytes of `out`.
    uncopied: VecDeque<UncopiedChunk>,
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
            uncopied: VecDeque::new(),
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
    fn push(&mut self, pipe: Pipe, data: Bytes) -> Result<(), SendError> {
        if self.cursor > 0 && self.uncopied.is_empty() {
            // Removes written data. Otherwise the buffer would grow as long as new data arrives.
            self.out.drain(..self.cursor);
            self.cursor = 0;
        }

        let length = pipe.len() + data.len();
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

        if pipe.is_empty() && data.len() <= COPIED_BYTES_MAX {
            self.out.extend_from_slice(&data);
        } else {
            let offset = self.out.len();
            self.uncopied
                .push_back(UncopiedChunk { offset, pipe, data });
        }
        if self.framing == Framing::Chunked {
            self.out.extend_from_slice(b"\r\n");
        }
        Ok(())
    }

    /// Queues the end of the body.
    fn end(&mut self, trailers: Option<&HeaderMap>) -> Result<(), SendError> {
        match self.framing {
            Framing::Length(1..) => return Err(SendError::Length),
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
        self.cursor == self.out.len() && self.uncopied.is_empty()
    }

    /// True if the last queued chunk is in the kernel.
    fn has_pipe(&self) -> bool {
        let last = self.uncopied.back();
        last.is_some_and(|chunk| !chunk.pipe.is_empty())
    }

    /// True if the queued data must be written before the body is polled again.
    fn must_write(&self) -> bool {
        if self.is_complete || self.error.is_some() {
            return true;
        }
        let buffered_bytes = self.out.len() - self.cursor;
        let uncopied_bytes: usize = self.uncopied.iter().map(|chunk| chunk.data.len()).sum();
        // Each uncopied chunk keeps a read buffer alive, so a slow receiver gets no more of them.
        let is_blocked = self.is_waiting && uncopied_bytes > 0;
        is_blocked
            || buffered_bytes >= BUFFERED_BYTES_MAX
            || buffered_bytes + uncopied_bytes >= COLLECTED_BYTES_MAX
    }

    /// Writes all available data.
    fn poll_write(
        &mut self,
        io: &RefCell<Io>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), SendError>> {
        let io = &mut *io.borrow_mut();
        while !self.is_empty() {
            ready!(self.poll_write_once(io, cx))?;
        }

        self.out.clear();
        self.cursor = 0;
        let flushed = Pin::new(io).poll_flush(cx);
        self.is_waiting = flushed.is_pending();
        flushed.map_err(SendError::Io)
    }

    /// Writes as much of the queued data as the socket takes in one call, and removes it from the
    /// queue.
    fn poll_write_once(
        &mut self,
        io: &mut Io,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), SendError>> {
        let written = if self.uncopied.is_empty() {
            self.poll_write_buffer(io, cx)
        } else {
            self.poll_write_chunks(io, cx)
        };
        self.is_waiting = written.is_pending();

        let count = ready!(written).map_err(SendError::Io)?;
        if count == 0 {
            return Poll::Ready(Err(SendError::Io(io::ErrorKind::WriteZero.into())));
        }
        self.written_bytes += count as u64;
        Poll::Ready(Ok(()))
    }

    /// Writes from the buffer, which has all queued data.
    fn poll_write_buffer(&mut self, io: &mut Io, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let buffered = &self.out[self.cursor..];
        let count = if self.closes_connection && self.is_complete {
            ready!(io.poll_write_last(cx, buffered))?
        } else {
            ready!(Pin::new(io).poll_write(cx, buffered))?
        };
        self.cursor += count;
        Poll::Ready(Ok(count))
    }

    /// Writes the data that precedes the first pipe, or else the data in that pipe.
    fn poll_write_chunks(&mut self, io: &mut Io, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if let Io::Tcp(socket) = io {
            for chunk in &mut self.uncopied {
                chunk.pipe.fill_from_pages(&mut chunk.data);
            }
            let first = &mut self.uncopied[0];
            if !first.pipe.is_empty() {
                let preceding = &self.out[self.cursor..first.offset];
                if !preceding.is_empty() {
                    let count = ready!(socket.poll_write_more(cx, preceding))?;
                    self.cursor += count;
                    return Poll::Ready(Ok(count));
                }
                let count = ready!(socket.poll_drain_pipe(&mut first.pipe, cx))?;
                if first.pipe.is_empty() && first.data.is_empty() {
                    self.uncopied.pop_front();
                }
                return Poll::Ready(Ok(count));
            }
        }

        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let filled = self.fill_slices(&mut slices);
        let count = ready!(Pin::new(io).poll_write_vectored(cx, &slices[..filled]))?;
        self.advance(count);
        Poll::Ready(Ok(count))
    }

    /// Fills `slices` with the data that precedes the first pipe, and returns their number.
    fn fill_slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut filled = 0;
        let mut add = |bytes: &'a [u8]| {
            if !bytes.is_empty() && filled < slices.len() {
                slices[filled] = IoSlice::new(bytes);
                filled += 1;
            }
        };

        let mut start = self.cursor;
        let mut end = self.out.len();
        for chunk in &self.uncopied {
            if !chunk.pipe.is_empty() {
                end = chunk.offset;
                break;
            }
            add(&self.out[start..chunk.offset]);
            add(&chunk.data[..]);
            start = chunk.offset;
        }
        add(&self.out[start..end]);
        filled
    }

    /// Removes `count` written bytes from the data that precedes the first pipe.
    fn advance(&mut self, mut count: usize) {
        while let Some(chunk) = self.uncopied.front_mut()
            && count > chunk.offset - self.cursor
        {
            count -= chunk.offset - self.cursor;
            self.cursor = chunk.offset;

            let from_chunk = count.min(chunk.data.len());
            chunk.data.advance(from_chunk);
            count -= from_chunk;
            if chunk.data.is_empty() {
                self.uncopied.pop_front();
            }
        }
        self.cursor += count;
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
            // A message holds a pipe only briefly. The framing after it joins the next write.
            while self.has_pipe() {
                ready!(self.poll_write_once(&mut io.borrow_mut(), cx))?;
            }
            if self.must_write() {
                ready!(self.poll_write(io, cx))?;
                if let Some(error) = self.error.take() {
                    return Poll::Ready(Err(error));
                }
                if self.is_complete {
                    return Poll::Ready(Ok(()));
                }
            }

            let mut pipe = Pipe::default();
            let Poll::Ready(frame) = body.poll_spliced(is_plain.then_some(&mut pipe), cx) else {
                ready!(self.poll_write(io, cx))?;
                return Poll::Pending;
            };
            match frame {
                None => self.end(None)?,
                // A limit may have refused the data that is in the pipe, so it is dropped.
                Some(Err(error)) => self.error = Some(SendError::Body(error)),
                Some(Ok(frame)) => {
                    self.push_frame(pipe, frame, accepts_trailers)?;
                    if !self.is_complete && body.is_end_stream() {
                        self.end(None)?;
                    }
                }
            }
        }
    }

    /// Queues a chunk, or ends the body with its trailers.
    #[inline]
    fn push_frame(
        &mut self,
        pipe: Pipe,
        frame: Frame<Bytes>,
        accepts_trailers: bool,
    ) -> Result<(), SendError> {
        match frame.into_data() {
            Ok(data) => self.push(pipe, data),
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
