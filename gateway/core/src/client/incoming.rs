//! The body of a request as the client sends it, in any HTTP version.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body::{Body, SizeHint};

use crate::{
    client::wire::RequestBytes,
    message::{
        body::{BodyError, FramePoll, SpliceBody},
        http2::ReceivedBody,
    },
    support::socket::pipe::Pipe,
};

/// The body of a request as the client sends it.
#[derive(Debug)]
pub enum Incoming {
    /// The request has no body.
    Empty,
    /// The body of an HTTP/1.1 request.
    H1(RequestBytes),
    /// The body of an HTTP/2 request.
    H2(ReceivedBody),
}

impl SpliceBody for Incoming {
    fn poll_spliced(&mut self, pipe: Option<&mut Pipe>, cx: &mut Context<'_>) -> FramePoll {
        match self {
            Self::Empty => Poll::Ready(None),
            Self::H1(body) => body.poll_spliced(pipe, cx),
            Self::H2(body) => Pin::new(body).poll_frame(cx),
        }
    }
}

impl Body for Incoming {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        self.get_mut().poll_spliced(None, cx)
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::H1(body) => body.is_end_stream(),
            Self::H2(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::H1(body) => body.size_hint(),
            Self::H2(body) => body.size_hint(),
        }
    }
}
