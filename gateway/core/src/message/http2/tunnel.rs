//! An HTTP/2 stream that carries another protocol (RFC 8441).

use std::{
    io,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body::Body;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{BodySender, ReceivedBody};

/// The two halves of a stream as a byte stream. END_STREAM closes one direction, and a reset is an
/// error.
#[derive(Debug)]
pub struct TunnelStream {
    body: ReceivedBody,
    unread: Bytes,
    sender: Rc<BodySender>,
}

impl TunnelStream {
    /// Joins the halves of one stream.
    pub fn new(body: ReceivedBody, sender: Rc<BodySender>) -> Self {
        Self {
            body,
            unread: Bytes::new(),
            sender,
        }
    }
}

impl AsyncRead for TunnelStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)) else {
                break;
            };
            let frame = frame.map_err(io::Error::other)?;
            self.unread = frame.into_data().unwrap_or_default();
        }
        let count = self.unread.len().min(buf.remaining());
        buf.put_slice(&self.unread.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TunnelStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.sender.poll_room(cx)).map_err(io::Error::other)?;
        let data = Bytes::copy_from_slice(bytes);
        let is_last = false;
        self.sender.push(data, is_last).map_err(io::Error::other)?;
        Poll::Ready(Ok(bytes.len()))
    }

    /// The connection's task writes the data by itself.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.sender.push_end().map_err(io::Error::other)?;
        self.sender.poll_written(cx).map_err(io::Error::other)
    }
}
