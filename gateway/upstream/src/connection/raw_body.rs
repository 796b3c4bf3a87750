//! The body of a target's response as it arrives, for each protocol.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use gateway_core::{
    message::{
        body::{BodyError, FramePoll, SpliceBody},
        http2::TunnelStream,
    },
    support::socket::pipe::Pipe,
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
    /// An HTTP/2 body whose first frame was read ahead.
    Peeked(Box<PeekedBody>),
    /// A WebSocket over HTTP/2: the response has no body, and the stream has become a tunnel.
    WebSocket(Box<TunnelStream>),
}

/// A body whose first frame was read ahead.
#[derive(Debug)]
pub struct PeekedBody {
    /// `None` after the frame was passed on.
    first: Option<Frame<Bytes>>,
    rest: RawBody,
}

impl RawBody {
    /// Puts a frame that was read ahead back in front of the body.
    pub(crate) fn prepend(self, first: Frame<Bytes>) -> Self {
        Self::Peeked(Box::new(PeekedBody {
            first: Some(first),
            rest: self,
        }))
    }
}

impl SpliceBody for RawBody {
    fn poll_spliced(&mut self, pipe: Option<&mut Pipe>, cx: &mut Context<'_>) -> FramePoll {
        match self {
            Self::Http1(body) => body.poll_spliced(pipe, cx),
            Self::Http2(body) => Pin::new(body).poll_frame(cx),
            Self::Peeked(body) => match body.first.take() {
                Some(first) => Poll::Ready(Some(Ok(first))),
                None => Pin::new(&mut body.rest).poll_frame(cx),
            },
            Self::WebSocket(_) => Poll::Ready(None),
        }
    }
}

impl Body for RawBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        self.get_mut().poll_spliced(None, cx)
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Http1(body) => body.is_end_stream(),
            Self::Http2(body) => body.is_end_stream(),
            Self::Peeked(body) => body.first.is_none() && body.rest.is_end_stream(),
            Self::WebSocket(_) => true,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Http1(body) => body.size_hint(),
            Self::Http2(body) => body.size_hint(),
            Self::Peeked(body) => {
                let Some(rest_bytes) = body.rest.size_hint().exact() else {
                    return SizeHint::default();
                };
                let first_data = body.first.as_ref().and_then(Frame::data_ref);
                let first_bytes = first_data.map_or(0, Bytes::len) as u64;
                SizeHint::with_exact(rest_bytes.saturating_add(first_bytes))
            }
            Self::WebSocket(_) => SizeHint::with_exact(0),
        }
    }
}
