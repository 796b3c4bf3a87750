//! Request bodies that a policy checks or changes while they are forwarded.

use std::{
    fmt::Debug,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

use super::upload::{ChangedBody, RequestBody};
use crate::message::body::{BodyError, FramePoll};

/// Inspects or changes the chunks of a request body as they are forwarded. An error aborts the
/// request.
pub trait BodyFilter: Debug + Unpin {
    /// False if the filter can change the length of the body.
    const KEEPS_LENGTH: bool = true;

    /// Returns the bytes to forward for this chunk. They may be empty.
    fn data(&mut self, data: Bytes) -> Result<Bytes, BodyError> {
        Ok(data)
    }

    /// Checks that the body is valid if it ends here.
    fn check_end(&self) -> Result<(), BodyError> {
        Ok(())
    }
}

/// A request body with a filter.
#[derive(Debug)]
pub(super) struct FilteredBody<F> {
    pub(super) source: RequestBody,
    pub(super) filter: F,
}

impl<F: BodyFilter> ChangedBody for FilteredBody<F> {
    fn source(&self) -> &RequestBody {
        &self.source
    }
}

impl<F: BodyFilter> Body for FilteredBody<F> {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        let Self { source, filter } = self.get_mut();
        loop {
            let frame = ready!(Pin::new(&mut *source).poll_frame(cx)).transpose()?;
            let last = match frame.map(Frame::into_data) {
                Some(Ok(data)) => match filter.data(data)? {
                    data if data.is_empty() => continue,
                    data => return Poll::Ready(Some(Ok(Frame::data(data)))),
                },
                Some(Err(trailers)) => Some(trailers),
                None => None,
            };
            filter.check_end()?;
            return Poll::Ready(last.map(Ok));
        }
    }

    fn is_end_stream(&self) -> bool {
        self.source.is_end_stream() && self.filter.check_end().is_ok()
    }

    fn size_hint(&self) -> SizeHint {
        if F::KEEPS_LENGTH { self.source.size_hint() } else { SizeHint::default() }
    }
}
