//! Bodies of requests and responses that a policy checks or changes while they are forwarded.
//!
//! A `BodyFilter` sees the chunks of a body in either direction. Buffering would not do: an
//! external processor answers each chunk later, and a limit must read the usage in a response
//! without holding it back.
//!
//! - A filter that only watches returns each chunk at once, and the body keeps its length.
//! - A filter that waits keeps the chunks, and the gateway reads on until the filter is full. These
//!   waits don't count towards a policy's 16 waits, so the filter needs its own timeout and charges
//!   its own memory.
//! - Filters don't see trailers or WebSocket frames.
//! - The error of a request's filter becomes 400, unless the policy replaces that response in its
//!   hook.

use std::{
    fmt::Debug,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

use super::upload::{ChangedBody, RequestBody};
use crate::message::body::{BodyError, BodyStream, FramePoll, ResponseBody};

/// Inspects or changes the chunks of a body while it is forwarded. An error aborts the message.
/// Trailers pass unseen, after the last chunk.
///
/// A filter that waits keeps the chunks that [`data`](Self::data) gets, and returns them later from
/// [`poll_output`](Self::poll_output). It needs its own timeout, and must charge its memory to a
/// budget.
pub trait BodyFilter: Debug + Unpin {
    /// False if the filter can change the length of the body. The policy must then remove
    /// `Content-Length`.
    const KEEPS_LENGTH: bool = true;

    /// Returns the bytes to forward for this chunk. They may be empty.
    ///
    /// # Errors
    ///
    /// Fails if the filter rejects the chunk, which aborts the message.
    fn data(&mut self, data: Bytes) -> Result<Bytes, BodyError> {
        Ok(data)
    }

    /// Returns the next bytes that the filter has held back, or `None` if it holds none.
    fn poll_output(&mut self, _cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, BodyError>> {
        Poll::Ready(Ok(None))
    }

    /// True if [`poll_output`](Self::poll_output) has more to return or to wait for.
    fn has_output(&self) -> bool {
        false
    }

    /// True if the filter wants no more chunks while [`poll_output`](Self::poll_output) is pending.
    fn is_full(&self) -> bool {
        false
    }

    /// Tells the filter how its input has ended. Called exactly once, and before the receiver can
    /// see the end of the body.
    fn end(&mut self, _end: BodyEnd) {}

    /// Checks that the body is valid if it ends here.
    ///
    /// # Errors
    ///
    /// Fails if the filter needs more data, for example in the middle of a message.
    fn check_end(&self) -> Result<(), BodyError> {
        Ok(())
    }
}

/// How the input of a [`BodyFilter`] has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyEnd {
    /// The filter has got all chunks.
    Complete,
    /// The sender or a filter has failed, or a timeout has expired.
    Broken,
    /// The receiver no longer wants the body. For example, the client has left.
    Abandoned,
}

/// A body with a filter.
#[derive(Debug)]
pub(super) struct FilteredBody<B, F: BodyFilter> {
    source: B,
    filter: F,
    /// How the source has ended, once the filter was notified.
    end: Option<BodyEnd>,
    /// Held until the filter has returned all its output.
    trailers: Option<Frame<Bytes>>,
}

impl<B, F: BodyFilter> FilteredBody<B, F> {
    /// Notifies the filter of the end of its input. Only the first call has an effect.
    fn end_input(&mut self, end: BodyEnd) {
        if self.end.is_none() {
            self.end = Some(end);
            self.filter.end(end);
        }
    }
}

impl<B: Body<Data = Bytes, Error = BodyError> + Unpin, F: BodyFilter> FilteredBody<B, F> {
    pub(super) fn new(source: B, filter: F) -> Self {
        let mut body = Self {
            source,
            filter,
            end: None,
            trailers: None,
        };
        // An empty body may never be polled.
        if body.source.is_end_stream() {
            body.end_input(BodyEnd::Complete);
        }
        body
    }

    /// Returns the filter's next output, and feeds the filter from the source while it has none.
    fn poll_filtered(&mut self, cx: &mut Context<'_>) -> FramePoll {
        loop {
            let is_complete = self.end == Some(BodyEnd::Complete);
            let data = match self.filter.poll_output(cx)? {
                Poll::Ready(Some(data)) => data,
                Poll::Ready(None) if is_complete => {
                    self.filter.check_end()?;
                    return Poll::Ready(self.trailers.take().map(Ok));
                }
                Poll::Pending if is_complete || self.filter.is_full() => return Poll::Pending,
                Poll::Ready(None) | Poll::Pending => ready!(self.poll_input(cx))?,
            };
            if !data.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
        }
    }

    /// Passes the next frame of the source to the filter. Returns the bytes to forward at once.
    fn poll_input(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, BodyError>> {
        let frame = ready!(Pin::new(&mut self.source).poll_frame(cx)).transpose()?;
        match frame.map(Frame::into_data) {
            Some(Ok(data)) => {
                let output = self.filter.data(data)?;
                if self.source.is_end_stream() {
                    self.end_input(BodyEnd::Complete);
                }
                return Poll::Ready(Ok(output));
            }
            Some(Err(trailers)) => self.trailers = Some(trailers),
            None => self.trailers = None,
        }
        self.end_input(BodyEnd::Complete);
        Poll::Ready(Ok(Bytes::new()))
    }
}

impl<B, F: BodyFilter> Drop for FilteredBody<B, F> {
    fn drop(&mut self) {
        self.end_input(BodyEnd::Abandoned);
    }
}

impl<F: BodyFilter> ChangedBody for FilteredBody<RequestBody, F> {
    fn source(&self) -> &RequestBody {
        &self.source
    }
}

impl<F: BodyFilter> BodyStream for FilteredBody<ResponseBody, F> {
    fn inner(&mut self) -> Option<&mut ResponseBody> {
        Some(&mut self.source)
    }
}

impl ResponseBody {
    /// Lets a filter check or change the body that the client gets.
    pub fn filter(&mut self, filter: impl BodyFilter + 'static) {
        self.wrap(|source| FilteredBody::new(source, filter));
    }
}

impl<B: Body<Data = Bytes, Error = BodyError> + Unpin, F: BodyFilter> Body for FilteredBody<B, F> {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        let this = self.get_mut();
        let frame = ready!(this.poll_filtered(cx));
        if matches!(frame, Some(Err(_))) {
            this.end_input(BodyEnd::Broken);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.end == Some(BodyEnd::Complete)
            && self.trailers.is_none()
            && !self.filter.has_output()
            && self.filter.check_end().is_ok()
    }

    fn size_hint(&self) -> SizeHint {
        if F::KEEPS_LENGTH && !self.filter.has_output() {
            self.source.size_hint()
        } else {
            SizeHint::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, rc::Rc};

    use http_body_util::BodyExt;

    use super::*;

    /// Records how the body ends, and rejects the chunk `bad`.
    #[derive(Debug)]
    struct Watcher(Rc<RefCell<Vec<BodyEnd>>>);

    impl BodyFilter for Watcher {
        fn data(&mut self, data: Bytes) -> Result<Bytes, BodyError> {
            if data == "bad" {
                Err(BodyError::Short)
            } else {
                Ok(data)
            }
        }

        fn end(&mut self, end: BodyEnd) {
            self.0.borrow_mut().push(end);
        }
    }

    #[tokio::test]
    async fn a_filter_learns_once_how_the_body_has_ended() {
        for (text, is_read, expected) in [
            ("good", true, BodyEnd::Complete),
            ("", false, BodyEnd::Complete),
            ("bad", true, BodyEnd::Broken),
            ("good", false, BodyEnd::Abandoned),
        ] {
            let ends = Rc::new(RefCell::new(Vec::new()));
            let mut body = ResponseBody::full(Bytes::from(text));
            body.filter(Watcher(ends.clone()));
            if is_read {
                assert!(body.frame().await.is_some());
                assert_eq!(
                    *ends.borrow(),
                    [expected],
                    "the filter knows before the receiver"
                );
            }
            drop(body);
            assert_eq!(*ends.borrow(), [expected], "{text}");
        }
    }
}
