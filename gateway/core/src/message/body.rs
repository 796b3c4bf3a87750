//! Response bodies: complete, or a stream that other streams can wrap.

use std::{
    io,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll},
};

use base::budget::Permit;
use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};

use crate::{
    message::{
        buffered::{self, BufferError, Buffered, ReadOutcome},
        encoded::EncodedBodies,
        error::ErrorResponse,
        h1,
    },
    support::socket::pipe::Pipe,
};

/// The reason why a body is incomplete.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// The HTTP/2 stream was reset, or its connection has failed.
    #[error(transparent)]
    Http2(#[from] h2::Error),
    /// The socket returned an error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The caller's access to the response was revoked.
    #[error("the caller has lost the access")]
    Revoked,
    /// The body is shorter than announced.
    #[error("the body ends too early")]
    Short,
    /// The client sent an invalid chunk or invalid trailers.
    #[error(transparent)]
    Framing(h1::ParseError),
    /// The target sent an invalid chunk or invalid trailers.
    #[error("the framing of the target's response is not valid: {0}")]
    Target(h1::ParseError),
    /// The sender sent nothing more before the timeout.
    #[error("timeout while waiting for more of the body")]
    Timeout,
    /// The body should be base64, but is not.
    #[error("the body is not valid base64")]
    Base64,
    /// A gRPC service has ended a stream with an error.
    #[error("the service has ended the stream with an error")]
    Service,
    /// The body has more bytes than allowed.
    #[error("the body is too large")]
    TooLarge,
    /// The gateway itself has ended the exchange after the response began.
    #[error("{}", .0.text())]
    Gateway(Box<ErrorResponse>),
    /// The body could not be compressed.
    #[error("can't compress the body: {0}")]
    Encode(io::Error),
    /// The code that produces the body has panicked.
    #[error("the gateway has failed to produce the body")]
    Panic,
    /// The sender no longer wants a response.
    #[error("the request is cancelled")]
    Cancelled,
}

impl BodyError {
    /// True if the sender of a request has cancelled it.
    pub fn is_cancellation(&self) -> bool {
        match self {
            Self::Http2(error) => error.reason() == Some(h2::Reason::CANCEL),
            Self::Cancelled => true,
            _ => false,
        }
    }
}

/// The result of polling a body for its next frame.
pub type FramePoll = Poll<Option<Result<Frame<Bytes>, BodyError>>>;

/// A body whose data can bypass the gateway's memory (docs/design/http.md#splicing).
pub trait SpliceBody: Body<Data = Bytes, Error = BodyError> + Unpin {
    /// Like `poll_frame`, but may put the next data into the pipe, which must be empty. The frame
    /// then has no data. Code that needs the data must not pass a pipe on.
    fn poll_spliced(&mut self, pipe: Option<&mut Pipe>, cx: &mut Context<'_>) -> FramePoll;
}

/// Returns the size of a frame's data, with the part that is in the pipe.
pub fn data_length(frame: &Frame<Bytes>, pipe: Option<&Pipe>) -> usize {
    frame.data_ref().map_or(0, Bytes::len) + pipe.map_or(0, Pipe::len)
}

/// Marks a response whose body was delimited by the connection close, so it may be truncated.
#[derive(Debug, Clone, Copy)]
pub struct Unframed;

/// The body of a response.
pub struct ResponseBody(Source);

enum Source {
    Full(Bytes),
    Stream(Box<dyn BodyStream>),
}

/// A streaming body: from a target, or a wrapper that transforms another body.
///
/// All methods have defaults. A wrapper overrides [`Self::inner`], through which the methods about
/// the connection reach the wrapped body. The methods about content are not delegated, because a
/// wrapper may change the content.
pub trait BodyStream: Body<Data = Bytes, Error = BodyError> + Unpin {
    /// Returns the wrapped body, or `None` if no more of it is needed.
    fn inner(&mut self) -> Option<&mut ResponseBody> {
        None
    }

    /// Returns the complete body if it is in memory.
    ///
    /// # Errors
    ///
    /// Returns the reason why the body is not in memory.
    fn content(&self) -> Result<&Bytes, BufferError> {
        // A stream that was never buffered is treated like one that exceeds the buffer.
        Err(BufferError::TooLarge)
    }

    /// Returns the part of the body that is in memory.
    fn beginning(&self) -> Option<&Bytes> {
        self.content().ok()
    }

    /// Returns the trailers if the body was buffered to its end.
    fn trailers(&self) -> Option<&HeaderMap> {
        None
    }

    /// Returns the trailers once they were sent as a part of the body, as in gRPC-Web.
    fn embedded_trailers(&mut self) -> Option<&HeaderMap> {
        self.inner()?.embedded_trailers()
    }

    /// Takes the memory reservation of a buffered body.
    fn take_memory(&mut self) -> Option<Permit> {
        None
    }

    /// Returns the encoded forms of the body, if a cache keeps them.
    fn encoded(&self) -> Option<Rc<dyn EncodedBodies>> {
        None
    }

    /// True if the body is delimited by the connection close, so truncation can't be detected.
    fn ends_with_connection(&mut self) -> bool {
        self.inner().is_some_and(ResponseBody::ends_with_connection)
    }

    /// Continues to send the request body. A target may respond before it has received the complete
    /// request. Ready when nothing is left to send.
    fn poll_upload(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.inner()
            .map_or(Poll::Ready(()), |inner| inner.poll_upload(cx))
    }

    /// See [`SpliceBody::poll_spliced`]. The default ignores the pipe, so a wrapper sees all data.
    fn poll_spliced(&mut self, _pipe: Option<&mut Pipe>, cx: &mut Context<'_>) -> FramePoll {
        Pin::new(self).poll_frame(cx)
    }
}

impl ResponseBody {
    /// Creates an empty body.
    pub fn empty() -> Self {
        Self::full(Bytes::new())
    }

    /// Creates the body of a response to HEAD, if the length for GET is unknown.
    pub fn omitted() -> Self {
        Self::stream(Omitted)
    }

    /// Creates a complete body.
    pub fn full(bytes: Bytes) -> Self {
        Self(Source::Full(bytes))
    }

    /// Creates a streaming body.
    pub fn stream(body: impl BodyStream + 'static) -> Self {
        Self(Source::Stream(Box::new(body)))
    }

    /// True if the body is a single buffer, not a stream. A target's body is always a stream.
    pub fn is_full(&self) -> bool {
        matches!(self.0, Source::Full(_))
    }

    /// Returns the length of a complete body.
    pub fn full_length(&self) -> Option<u64> {
        match &self.0 {
            Source::Full(bytes) => Some(bytes.len() as u64),
            Source::Stream(_) => None,
        }
    }

    /// Wraps the body in a body that changes it.
    pub fn wrap<W: BodyStream + 'static>(&mut self, wrap: impl FnOnce(Self) -> W) {
        let inner = std::mem::replace(self, Self::empty());
        *self = Self::stream(wrap(inner));
    }

    /// Buffers a body of up to `bytes_max` bytes, charged to `memory`. A longer body stays a
    /// stream.
    pub async fn read(self, bytes_max: usize, memory: Permit) -> Self {
        if self.is_full() {
            return self;
        }
        let ReadOutcome { body, content } = buffered::read(self, bytes_max, memory).await;
        Self::stream(InMemory { body, content })
    }

    /// Replaces a buffered body. The new body counts against the memory budget until it has been
    /// sent.
    pub fn replace(&mut self, bytes: Bytes) {
        let memory = match &mut self.0 {
            Source::Full(_) => None,
            Source::Stream(body) => body.take_memory(),
        };
        let Some(mut memory) = memory else {
            *self = Self::full(bytes);
            return;
        };

        // If the budget can't cover a longer body, the extra bytes go uncounted.
        let _ = memory.grow(bytes.len().saturating_sub(memory.amount()));
        *self = Self::stream(ReplacedBody {
            bytes: Some(bytes),
            _memory: memory,
        });
    }

    /// Returns the complete body if it is in memory.
    ///
    /// # Errors
    ///
    /// Returns the reason why [`read`](Self::read) could not read the body.
    pub fn content(&self) -> Result<&Bytes, BufferError> {
        match &self.0 {
            Source::Full(bytes) => Ok(bytes),
            Source::Stream(body) => body.content(),
        }
    }

    /// Returns the part of the body that is in memory, also if [`read`](Self::read) has stopped
    /// early.
    pub fn beginning(&self) -> Option<&Bytes> {
        match &self.0 {
            Source::Full(bytes) => Some(bytes),
            Source::Stream(body) => body.beginning(),
        }
    }

    /// Returns the encoded forms of the body, if a cache keeps them.
    pub fn encoded(&self) -> Option<Rc<dyn EncodedBodies>> {
        match &self.0 {
            Source::Full(_) => None,
            Source::Stream(body) => body.encoded(),
        }
    }

    /// Returns the trailers if [`read`](Self::read) has read the body up to them.
    pub fn trailers(&self) -> Option<&HeaderMap> {
        match &self.0 {
            Source::Full(_) => None,
            Source::Stream(body) => body.trailers(),
        }
    }

    /// True if the body is delimited by the connection close, so truncation can't be detected.
    pub fn ends_with_connection(&mut self) -> bool {
        match &mut self.0 {
            Source::Full(_) => false,
            Source::Stream(body) => body.ends_with_connection(),
        }
    }

    /// Continues to send the request body. A target may respond before it has received the complete
    /// request.
    pub fn poll_upload(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.0 {
            Source::Full(_) => Poll::Ready(()),
            Source::Stream(body) => body.poll_upload(cx),
        }
    }

    /// Returns the trailers once they were sent as a part of the body, as in gRPC-Web.
    pub fn embedded_trailers(&mut self) -> Option<&HeaderMap> {
        match &mut self.0 {
            Source::Full(_) => None,
            Source::Stream(body) => body.embedded_trailers(),
        }
    }
}

impl SpliceBody for ResponseBody {
    fn poll_spliced(&mut self, pipe: Option<&mut Pipe>, cx: &mut Context<'_>) -> FramePoll {
        match &mut self.0 {
            Source::Full(bytes) if bytes.is_empty() => Poll::Ready(None),
            Source::Full(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Source::Stream(body) => body.poll_spliced(pipe, cx),
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        self.get_mut().poll_spliced(None, cx)
    }

    fn is_end_stream(&self) -> bool {
        match &self.0 {
            Source::Full(bytes) => bytes.is_empty(),
            Source::Stream(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            Source::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Source::Stream(body) => body.size_hint(),
        }
    }
}

/// A body without bytes that does not claim a length.
struct Omitted;

impl BodyStream for Omitted {}

impl Body for Omitted {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> FramePoll {
        Poll::Ready(None)
    }

    fn is_end_stream(&self) -> bool {
        true
    }
}

/// A body that replaces a buffered body.
struct ReplacedBody {
    /// `None` once the bytes have been sent.
    bytes: Option<Bytes>,
    /// Charges the bytes to the memory budget until the body is dropped.
    _memory: Permit,
}

impl BodyStream for ReplacedBody {
    fn content(&self) -> Result<&Bytes, BufferError> {
        self.bytes.as_ref().ok_or(BufferError::Broken)
    }
}

impl Body for ReplacedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> FramePoll {
        Poll::Ready(self.bytes.take().map(|bytes| Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        self.bytes.as_ref().is_none_or(Bytes::is_empty)
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.bytes.as_ref().map_or(0, |bytes| bytes.len() as u64))
    }
}

/// A body that was read into memory.
struct InMemory {
    body: Buffered<ResponseBody>,
    /// The complete body, or the reason why it is not in memory.
    content: Result<Bytes, BufferError>,
}

impl BodyStream for InMemory {
    fn inner(&mut self) -> Option<&mut ResponseBody> {
        Some(self.body.source_mut())
    }

    fn content(&self) -> Result<&Bytes, BufferError> {
        self.content.as_ref().map_err(|error| *error)
    }

    fn beginning(&self) -> Option<&Bytes> {
        Some(self.body.bytes())
    }

    fn trailers(&self) -> Option<&HeaderMap> {
        self.body.trailers()
    }

    fn take_memory(&mut self) -> Option<Permit> {
        self.body.take_memory()
    }
}

impl Body for InMemory {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        // In HTTP/1.1, a body with a length can't have trailers.
        if self.body.trailers().is_some() {
            SizeHint::default()
        } else {
            self.body.size_hint()
        }
    }
}
