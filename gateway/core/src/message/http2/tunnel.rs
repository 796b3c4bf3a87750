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
            self.unread = frame
                .map_err(io::Error::other)?
                .into_data()
                .unwrap_or_default();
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
        let room = ready!(self.sender.poll_room(cx));
        let pushed = room.and_then(|()| self.sender.push(Bytes::copy_from_slice(bytes), false));
        Poll::Ready(pushed.map(|()| bytes.len()).map_err(io::Error::other))
    }

    /// The connection's task writes the data by itself.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.sender
            .push(Bytes::new(), true)
            .map_err(io::Error::other)?;
        self.sender.poll_written(cx).map_err(io::Error::other)
    }
}
