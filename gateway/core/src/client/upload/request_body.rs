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
        body::{BodyError, FramePoll},
        error::ErrorResponse,
    },
    support::timer::{self, CoarseInstant},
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
            // The owner of the copy can restart the body.
            Self::Replayable(_) | Self::Changed(_) => false,
        }
    }

    /// Returns a body that the gateway itself has made, until it is sent.
    pub fn own_bytes(&self) -> Option<Bytes> {
        match self {
            Self::Full(bytes) => bytes.clone(),
            Self::Replayable(reading) => reading.own_bytes(),
            Self::Empty | Self::Incoming(..) | Self::Changed(_) => None,
        }
    }

    /// Returns the progress of the client's body, if there is one.
    pub fn progress(&self) -> Option<Rc<Progress>> {
        match self {
            Self::Empty | Self::Full(_) => None,
            Self::Incoming(_, progress) => Some(progress.clone()),
            Self::Replayable(reading) => reading.progress(),
            Self::Changed(body) => body.source().progress(),
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        match self.get_mut() {
            Self::Empty => Poll::Ready(None),
            Self::Replayable(reading) => Pin::new(reading).poll_frame(cx),
            Self::Changed(body) => {
                let frame = ready!(Pin::new(&mut **body).poll_frame(cx));
                // If the source has failed, it has already marked the body as broken.
                if let (Some(Err(error)), Some(progress)) = (&frame, body.source().progress())
                    && !progress.is_broken()
                {
                    progress.reject(ErrorResponse::bad_request(format!(
                        "The request is refused: {error}."
                    )));
                }
                Poll::Ready(frame)
            }
            Self::Full(bytes) => Poll::Ready(bytes.take().map(|bytes| Ok(Frame::data(bytes)))),
            Self::Incoming(_, progress) if progress.is_broken() => {
                Poll::Ready(Some(Err(BodyError::Short)))
            }
            Self::Incoming(body, progress) => {
                let Poll::Ready(mut frame) = Pin::new(&mut *body).poll_frame(cx) else {
                    progress.unread_since.set(CoarseInstant::ZERO);
                    progress.waited_until.set(CoarseInstant::NEVER);
                    if let Some(stream) = progress.stream.get() {
                        stream.wait_for_body();
                    }
                    return Poll::Pending;
                };
                progress.record_movement();
                progress.unread_since.set(timer::now());
                progress
                    .waited_until
                    .update(|until| until.min(timer::now()));
                progress
                    .is_broken
                    .set(frame.as_ref().is_some_and(Result::is_err));
                if let Some(Err(BodyError::Gateway(error))) = &frame {
                    progress.reject(ErrorResponse::clone(error));
                }
                if let Some(Ok(frame)) = &mut frame {
                    let more = frame.data_ref().map_or(0, Bytes::len);
                    progress.bytes.set(progress.bytes.get() + more as u64);
                    if let Some(stream) = progress.stream.get() {
                        stream.record_received(more);
                    }
                    if let Some(copy) = progress.copy.get()
                        && let Some(data) = frame.data_ref()
                    {
                        copy.add(data);
                    }
                    if progress.exceeded().is_some() {
                        progress.is_broken.set(true);
                        return Poll::Ready(Some(Err(BodyError::TooLarge)));
                    }
                    if let Some(trailers) = frame.trailers_mut() {
                        progress.clean(trailers);
                    }
                }

                if frame.is_none() || body.is_end_stream() {
                    progress.end();
                }
                Poll::Ready(frame)
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Incoming(body, progress) => !progress.is_broken() && body.is_end_stream(),
            Self::Replayable(reading) => reading.is_end_stream(),
            Self::Changed(body) => body.is_end_stream(),
            Self::Full(bytes) => bytes.is_none(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Incoming(body, _) => body.size_hint(),
            Self::Replayable(reading) => reading.size_hint(),
            Self::Changed(body) => body.size_hint(),
            Self::Full(bytes) => {
                SizeHint::with_exact(bytes.as_ref().map_or(0, |bytes| bytes.len() as u64))
            }
        }
    }
}
