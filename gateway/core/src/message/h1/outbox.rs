//! Sends a message: its head, then its body while it arrives, in as few writes as possible.

use std::{
    cell::RefCell,
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use http::HeaderMap;
use http_body::Body;
use tokio::io::AsyncWrite;

use super::{
    buffers,
    encode::{self, Framing, LAST_CHUNK},
    io::Io,
};
use crate::message::body::BodyError;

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
    /// The data to write first, from position `at` on.
    out: Vec<u8>,
    at: usize,
    /// The data to write next.
    data: Bytes,
    /// The data to write last.
    after: &'static [u8],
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
            at: 0,
            data: Bytes::new(),
            after: b"",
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

    fn push(&mut self, data: Bytes) -> Result<(), SendError> {
        if self.at > 0 {
            // Removes written data. Otherwise the buffer would grow as long as new data arrives.
            self.out.drain(..self.at);
            self.at = 0;
        }
        match &mut self.framing {
            Framing::None => return Ok(()),
            Framing::Length(left) => {
                *left = left
                    .checked_sub(data.len() as u64)
                    .ok_or(SendError::Length)?;
                self.is_complete = *left == 0;
            }
            Framing::Chunked if data.is_empty() => return Ok(()),
            Framing::Chunked => encode::chunk(&mut self.out, data.len()),
            Framing::Close => {}
        }

        let after: &[u8] = if self.framing == Framing::Chunked {
            b"\r\n"
        } else {
            b""
        };
        if !self.out.is_empty() && data.len() <= COPIED_BYTES_MAX {
            self.out.extend_from_slice(&data);
            self.out.extend_from_slice(after);
        } else {
            self.data = data;
            self.after = after;
        }
        Ok(())
    }

    fn end(&mut self, trailers: Option<&HeaderMap>) -> Result<(), SendError> {
        match (self.framing, trailers) {
            (Framing::Length(1..), _) => return Err(SendError::Length),
            (Framing::Chunked, Some(trailers)) if self.data.is_empty() => {
                encode::trailers(&mut self.out, trailers);
            }
            (Framing::Chunked, _) if self.data.is_empty() => self.out.extend_from_slice(LAST_CHUNK),
            (Framing::Chunked, _) => self.after = b"\r\n0\r\n\r\n",
            _ => {}
        }
        self.is_complete = true;
        Ok(())
    }

    fn is_empty(&self) -> bool {
        self.at == self.out.len() && self.data.is_empty() && self.after.is_empty()
    }

    /// Writes all available data.
    fn poll_write(
        &mut self,
        io: &RefCell<Io>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), SendError>> {
        let io = &mut *io.borrow_mut();
        while !self.is_empty() {
            let first = &self.out[self.at..];
            let written = if self.data.is_empty() && self.after.is_empty() {
                if self.closes_connection && self.is_complete {
                    io.poll_write_last(cx, first)
                } else {
                    Pin::new(&mut *io).poll_write(cx, first)
                }
            } else {
                let slices = [
                    IoSlice::new(first),
                    IoSlice::new(&self.data),
                    IoSlice::new(self.after),
                ];
                let begin = slices.iter().take_while(|slice| slice.is_empty()).count();
                Pin::new(&mut *io).poll_write_vectored(cx, &slices[begin..])
            };
            self.is_waiting = written.is_pending();

            let count = ready!(written).map_err(SendError::Io)?;
            if count == 0 {
                return Poll::Ready(Err(SendError::Io(io::ErrorKind::WriteZero.into())));
            }
            self.advance(count);
        }

        self.out.clear();
        self.at = 0;
        let flushed = Pin::new(io).poll_flush(cx);
        self.is_waiting = flushed.is_pending();
        flushed.map_err(SendError::Io)
    }

    fn advance(&mut self, mut count: usize) {
        self.written_bytes += count as u64;
        let first = count.min(self.out.len() - self.at);
        self.at += first;
        count -= first;
        let second = count.min(self.data.len());
        self.data.advance(second);
        self.after = &self.after[count - second..];
    }

    /// Sends the message to its end. When the body has no more data for the moment, the available
    /// data is written at once. Trailers are dropped unless `takes_trailers` is true.
    pub fn poll_send<B>(
        &mut self,
        io: &RefCell<Io>,
        mut body: Pin<&mut B>,
        takes_trailers: bool,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), SendError>>
    where
        B: Body<Data = Bytes, Error = BodyError>,
    {
        loop {
            if self.is_complete
                || self.error.is_some()
                || !self.data.is_empty()
                // New data would go to `out`, which is written before `after`.
                || !self.after.is_empty()
                || self.out.len() - self.at > COPIED_BYTES_MAX
            {
                ready!(self.poll_write(io, cx))?;
                if let Some(error) = self.error.take() {
                    return Poll::Ready(Err(error));
                }
                if self.is_complete {
                    return Poll::Ready(Ok(()));
                }
            }
            match body.as_mut().poll_frame(cx) {
                Poll::Pending => {
                    ready!(self.poll_write(io, cx))?;
                    return Poll::Pending;
                }
                Poll::Ready(None) => self.end(None)?,
                Poll::Ready(Some(Err(error))) => self.error = Some(SendError::Body(error)),
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) => {
                        self.push(data)?;
                        if !self.is_complete && body.is_end_stream() {
                            self.end(None)?;
                        }
                    }
                    Err(frame) => {
                        let trailers = frame.into_trailers().ok().filter(|_| takes_trailers);
                        self.end(trailers.as_ref())?;
                    }
                },
            }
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
