//! A request body on its way to a target. Reading a client's body updates its [`Progress`].

use std::{
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
};

use base::budget::Permit;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

use super::Progress;
use crate::{
    client::{incoming::Incoming, replay::ReplayReader},
    message::{
        body::{BodyError, FramePoll, SpliceBody, data_length},
        error::ErrorResponse,
    },
    support::{
        socket::pipe::Pipe,
        timer::{self, CoarseInstant},
    },
};

/// A request body on its way to a target.
#[derive(Debug)]
pub enum RequestBody {
    /// The request has no body.
    Empty,
    /// The client's body, read while it arrives.
    Incoming(Incoming, Rc<Progress>),
    /// The client's body with a replay buffer, in case it must be sent again.
    Replayable(ReplayReader),
    /// A body from the gateway itself, until it is sent.
    Full(Option<Bytes>),
    /// A body that is changed while it is sent.
    Changed(Box<dyn ChangedBody>),
}

/// A request body that is changed while it is sent to the target.
pub trait ChangedBody: Body<Data = Bytes, Error = BodyError> + Unpin + std::fmt::Debug {
    /// Returns the original body.
    fn source(&self) -> &RequestBody;

    /// Takes the memory reservation of a buffered body.
    fn take_memory(&mut self) -> Option<Permit> {
        None
    }
}

impl RequestBody {
    /// True if nothing has been read from the body.
    pub fn is_untouched(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Incoming(_, progress) => {
                progress.bytes.get() == 0 && progress.ended_at().is_none() && !progress.is_broken()
            }
            Self::Full(bytes) => bytes.is_some(),
            // These bodies don't track it. A replayable body is restarted through its `Replay`.
            Self::Replayable(_) | Self::Changed(_) => false,
        }
    }

    /// Returns a body that the gateway itself has made, until it is sent.
    pub fn own_bytes(&self) -> Option<Bytes> {
        match self {
            Self::Full(bytes) => bytes.clone(),
            Self::Replayable(reader) => reader.own_bytes(),
            Self::Empty | Self::Incoming(..) | Self::Changed(_) => None,
        }
    }

    /// Returns the progress of the client's body, if there is one.
    pub fn progress(&self) -> Option<Rc<Progress>> {
        match self {
            Self::Empty | Self::Full(_) => None,
            Self::Incoming(_, progress) => Some(progress.clone()),
            Self::Replayable(reader) => reader.progress(),
            Self::Changed(body) => body.source().progress(),
        }
    }
}

impl SpliceBody for RequestBody {
    fn poll_spliced(&mut self, pipe: Option<&mut Pipe>, cx: &mut Context<'_>) -> FramePoll {
        match self {
            Self::Empty => Poll::Ready(None),
            Self::Replayable(reader) => Pin::new(reader).poll_frame(cx),
            Self::Changed(body) => poll_changed(&mut **body, cx),
            Self::Full(bytes) => Poll::Ready(bytes.take().map(|bytes| Ok(Frame::data(bytes)))),
            Self::Incoming(body, progress) => poll_incoming(body, progress, pipe, cx),
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        self.get_mut().poll_spliced(None, cx)
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Incoming(body, progress) => !progress.is_broken() && body.is_end_stream(),
            Self::Replayable(reader) => reader.is_end_stream(),
            Self::Changed(body) => body.is_end_stream(),
            Self::Full(bytes) => bytes.is_none(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Incoming(body, _) => body.size_hint(),
            Self::Replayable(reader) => reader.size_hint(),
            Self::Changed(body) => body.size_hint(),
            Self::Full(bytes) => {
                SizeHint::with_exact(bytes.as_ref().map_or(0, |bytes| bytes.len() as u64))
            }
        }
    }
}

/// Polls a changed body. If a filter fails, the request is rejected with the filter's error.
fn poll_changed(body: &mut dyn ChangedBody, cx: &mut Context<'_>) -> FramePoll {
    let frame = ready!(Pin::new(&mut *body).poll_frame(cx));
    // If the source has failed, it has already marked the body as broken.
    if let Some(Err(error)) = &frame
        && let Some(progress) = body.source().progress()
        && !progress.is_broken()
    {
        let text = format!("The request is refused: {error}.");
        progress.reject(ErrorResponse::bad_request(text));
    }
    Poll::Ready(frame)
}

/// Polls the client's body, records its progress, and enforces its maximum size.
fn poll_incoming(
    body: &mut Incoming,
    progress: &Progress,
    pipe: Option<&mut Pipe>,
    cx: &mut Context<'_>,
) -> FramePoll {
    if progress.is_broken() {
        return Poll::Ready(Some(Err(BodyError::Short)));
    }

    // A tap needs the data.
    let mut pipe = pipe.filter(|_| progress.copy.get().is_none());
    let Poll::Ready(mut frame) = body.poll_spliced(pipe.as_deref_mut(), cx) else {
        progress.begin_wait();
        return Poll::Pending;
    };
    progress.end_wait();
    progress.is_broken.set(matches!(frame, Some(Err(_))));

    match &mut frame {
        Some(Ok(frame)) => {
            progress.record_frame(frame, pipe.as_deref());
            if progress.exceeded().is_some() {
                progress.is_broken.set(true);
                return Poll::Ready(Some(Err(BodyError::TooLarge)));
            }
            if let Some(trailers) = frame.trailers_mut() {
                progress.clean_trailers(trailers);
            }
        }
        Some(Err(BodyError::Gateway(error))) => progress.reject(ErrorResponse::clone(error)),
        Some(Err(_)) | None => {}
    }

    if frame.is_none() || body.is_end_stream() {
        progress.end();
    }
    Poll::Ready(frame)
}

impl Progress {
    /// Records that the gateway waits for the client.
    fn begin_wait(&self) {
        self.unread_since.set(CoarseInstant::ZERO);
        self.waited_until.set(CoarseInstant::NEVER);
        if let Some(stream) = self.stream.get() {
            stream.wait_for_body();
        }
    }

    /// Records that the client has sent something, so the gateway now waits for the target.
    fn end_wait(&self) {
        self.record_movement();
        self.unread_since.set(timer::now());
        // Replaces `NEVER` if a wait was in progress, and keeps the end of an earlier wait.
        self.waited_until.update(|until| until.min(timer::now()));
    }

    /// Counts the data of a frame, and copies it for taps.
    fn record_frame(&self, frame: &Frame<Bytes>, pipe: Option<&Pipe>) {
        let length = data_length(frame, pipe);
        self.bytes.update(|bytes| bytes + length as u64);
        if let Some(stream) = self.stream.get() {
            stream.record_received(length);
        }
        if let Some(copy) = self.copy.get()
            && let Some(data) = frame.data_ref()
        {
            copy.add(data);
        }
    }
}
