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

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use http::{Request, Response};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::{
        message::http2::{Chunk, Inboxes},
        support::{
            limits::Limits,
            request_budget::{Account, RequestBudget},
        },
    };

    #[tokio::test]
    async fn a_tunnel_queues_little_data_and_does_not_take_a_failure_for_its_end() {
        let (client_io, server_io) = tokio::io::duplex(1 << 16);
        let (mut client, connection) = h2::client::handshake(client_io).await.unwrap();
        tokio::spawn(connection);
        let request = Request::post("http://a/").body(()).unwrap();
        let _client_stream = client.send_request(request, false).unwrap();
        let handshake = h2::server::Builder::new().handshake::<_, Chunk>(server_io);
        let mut server = handshake.await.unwrap();
        let (request, mut respond) = server.accept().await.unwrap().unwrap();

        let budget = Rc::new(RequestBudget::new(&Limits::default()));
        let account = Account::new(&budget, None, true);
        let body = ReceivedBody::new(
            request.into_body(),
            None,
            &Inboxes::default(),
            account.clone(),
        );
        let stream = respond.send_response(Response::new(()), false).unwrap();
        let mut tunnel = TunnelStream::new(body, Rc::new(BodySender::new(stream, account, 0)));

        // Nothing polls the server, so h2 writes nothing. The backlog may have 32 KiB.
        for is_queued in [true, true, false] {
            let written = tunnel.write_all(&[0; 16 * 1024]).now_or_never();
            assert_eq!(written.is_some(), is_queued);
        }

        drop(server);
        assert!(tunnel.read_to_end(&mut Vec::new()).await.is_err());
        assert!(tunnel.shutdown().await.is_err());
    }
}
