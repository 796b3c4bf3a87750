//! The body of a target's response as it arrives, for each protocol.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use gateway_core::message::{
    body::{BodyError, FramePoll},
    http2::TunnelStream,
};
use http_body::{Body, Frame, SizeHint};

use super::{http1::ResponseBytes, http2_stream::Http2Body};

/// The body of a target's response, by protocol.
#[derive(Debug)]
pub enum RawBody {
    /// HTTP/1.1.
    Http1(ResponseBytes),
    /// HTTP/2.
    Http2(Http2Body),
    /// The first frame of an HTTP/2 body, which was read ahead, and the rest.
    Peeked(Box<(Option<Frame<Bytes>>, RawBody)>),
    /// A WebSocket over HTTP/2: the response has no body, and the stream has become a tunnel.
    WebSocket(Box<TunnelStream>),
}

impl Body for RawBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        match self.get_mut() {
            Self::Http1(body) => Pin::new(body).poll_frame(cx),
            Self::Http2(body) => Pin::new(body).poll_frame(cx),
            Self::Peeked(body) => match body.0.take() {
                Some(first) => Poll::Ready(Some(Ok(first))),
                None => Pin::new(&mut body.1).poll_frame(cx),
            },
            Self::WebSocket(_) => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Http1(body) => body.is_end_stream(),
            Self::Http2(body) => body.is_end_stream(),
            Self::Peeked(body) => body.0.is_none() && body.1.is_end_stream(),
            Self::WebSocket(_) => true,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Http1(body) => body.size_hint(),
            Self::Http2(body) => body.size_hint(),
            Self::Peeked(body) => {
                let first = body
                    .0
                    .as_ref()
                    .and_then(Frame::data_ref)
                    .map_or(0, Bytes::len) as u64;
                let length = body
                    .1
                    .size_hint()
                    .exact()
                    .map(|rest| rest.saturating_add(first));
                length.map_or_else(SizeHint::default, SizeHint::with_exact)
            }
            Self::WebSocket(_) => SizeHint::with_exact(0),
        }
    }
}
