//! Readers of stored bodies.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use policy::{BodyError, message::BodyStream};

use super::{Complete, Content, End, part_at};

/// Reads a body that is complete or still arriving.
#[derive(Debug)]
pub(crate) struct Reader {
    pub(super) content: Arc<Content>,
    /// The slot among the readers of an arriving body.
    pub(super) slot: Option<usize>,
    pub(super) position: u64,
    /// The exclusive end of the requested range. `None` if the whole body is read.
    pub(super) end: Option<u64>,
    pub(super) has_sent_trailers: bool,
}

impl Reader {
    /// Returns the position of the end, if it is known.
    fn end(&self) -> Option<u64> {
        self.end.or_else(|| self.content.length())
    }

    /// Returns the next part of a complete body, and then its trailers.
    fn next_frame(&mut self, complete: &Complete) -> Option<Frame<Bytes>> {
        match part_at(&complete.parts, self.position) {
            Some(part) => Some(self.take_part(part)),
            None => self.take_trailers(complete.trailers.as_ref()),
        }
    }

    fn take_trailers(&mut self, trailers: Option<&HeaderMap>) -> Option<Frame<Bytes>> {
        if self.has_sent_trailers {
            return None;
        }
        let trailers = trailers?;
        self.has_sent_trailers = true;
        Some(Frame::trailers(trailers.clone()))
    }

    /// Cuts a part at the end of the range, and advances past it.
    fn take_part(&mut self, mut part: Bytes) -> Frame<Bytes> {
        let left = self.end().map_or(u64::MAX, |end| end - self.position);
        part.truncate(usize::try_from(left).unwrap_or(usize::MAX));
        self.position += part.len() as u64;
        Frame::data(part)
    }
}

impl BodyStream for Reader {}

impl Body for Reader {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        if this.end.is_some_and(|end| this.position >= end) {
            return Poll::Ready(None);
        }

        let content = this.content.clone();
        if let Some(complete) = content.complete.get() {
            return Poll::Ready(this.next_frame(complete).map(Ok));
        }

        let mut arriving = content.arriving.lock();
        // The body may have been completed in the meantime.
        if let Some(complete) = content.complete.get() {
            return Poll::Ready(this.next_frame(complete).map(Ok));
        }

        let part = part_at(arriving.parts.make_contiguous(), this.position);
        let frame = part.map(|part| this.take_part(part));
        if let Some(slot) = this.slot
            && let Some(Some(state)) = arriving.readers.get_mut(slot)
        {
            state.position = this.position;
            state.waker = frame.is_none().then(|| cx.waker().clone());
        }

        if let Some(frame) = frame {
            // The writer of a body that is not stored may be waiting for this reader.
            if arriving.unstorable.is_some() {
                arriving.wake_writer();
            }
            return Poll::Ready(Some(Ok(frame)));
        }
        match arriving.end {
            None => Poll::Pending,
            Some(End::Whole) => Poll::Ready(this.take_trailers(arriving.trailers.as_ref()).map(Ok)),
            Some(End::Broken) => Poll::Ready(Some(Err(BodyError::Short))),
        }
    }

    fn is_end_stream(&self) -> bool {
        match (self.end, self.content.complete.get()) {
            (Some(end), _) => self.position >= end,
            (None, Some(complete)) => {
                let has_trailers = complete.trailers.is_some() && !self.has_sent_trailers;
                self.position >= complete.length && !has_trailers
            }
            // Trailers can follow.
            (None, None) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        let mut hint = SizeHint::default();
        let left = self.end().map_or(0, |end| end - self.position);
        hint.set_lower(left);
        // In HTTP/1.1, a body with a length has no trailers.
        let has_trailers = self
            .content
            .complete
            .get()
            .is_some_and(|complete| complete.trailers.is_some());
        let is_range = self.end.is_some();
        if is_range || (self.content.length().is_some() && !has_trailers) {
            hint.set_exact(left);
        }
        hint
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let Some(slot) = self.slot else { return };
        let mut arriving = self.content.arriving.lock();
        if let Some(reader) = arriving.readers.get_mut(slot) {
            *reader = None;
        }
        arriving.wake_writer();
    }
}
