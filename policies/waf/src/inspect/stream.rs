//! Copies streams in shadow mode, which must not delay them. The copy is inspected afterwards.

use std::{
    cell::Cell,
    pin::Pin,
    task::{Context, Poll, ready},
};

use base::budget::Permit;
use bytes::Bytes;
use http_body::{Body, SizeHint};
use policy::{
    BodyError, BodyFilter, ResponseBody,
    message::{BodyStream, FramePoll},
    support::spawn,
};
use tokio::sync::oneshot;

use super::body::{BodyNeed, ReceivedBody};

/// The memory estimate for an inspection that waits for its copy, in bytes.
const WAITING_BYTES: usize = 16 << 10;

/// True if waiting for a body of this length could take long, or would not yield all of it.
pub(super) fn is_stream(length: Option<u64>, bytes_max: usize) -> bool {
    length.is_none_or(|length| length > bytes_max as u64)
}

/// Copies the beginning of a body while the body is forwarded.
#[derive(Debug)]
pub(super) struct StreamCopy {
    need: BodyNeed,
    bytes: Vec<u8>,
    /// A `Cell`, because [`BodyFilter::check_end`] takes `&self`.
    has_ended: Cell<bool>,
    /// `None` once the copy is handed over.
    handover: Option<(oneshot::Sender<Copied>, Permit)>,
}

/// The copy, and its memory.
type Copied = (ReceivedBody, Permit);

impl StreamCopy {
    /// Starts a task that calls `inspect` once the copy is long enough, or the body ends or is
    /// dropped. Returns `None` if there is no memory left.
    pub(super) fn new<F: Future<Output = ()> + 'static>(
        need: BodyNeed,
        mut reserved: Permit,
        inspect: impl FnOnce(ReceivedBody) -> F + 'static,
    ) -> Option<Self> {
        if !reserved.grow(WAITING_BYTES) {
            return None;
        }

        let (sender, copied) = oneshot::channel::<Copied>();
        spawn(panics::Operation::Background, async move {
            if let Ok((body, _reserved)) = copied.await {
                inspect(body).await;
            }
        });
        Some(Self {
            need,
            bytes: Vec::new(),
            has_ended: Cell::new(false),
            handover: Some((sender, reserved)),
        })
    }

    /// Copies this body from now on.
    pub(super) fn attach(self, body: &mut ResponseBody) {
        body.wrap(|inner| CopiedResponse { inner, copy: self });
    }

    fn add(&mut self, data: &[u8]) {
        let Some((_, reserved)) = &mut self.handover else {
            return;
        };
        let has_memory = reserved.grow(data.len());
        if has_memory {
            self.bytes.extend_from_slice(data);
        }
        if !has_memory || self.need.limit_after(&self.bytes).is_none() {
            self.hand_over();
        }
    }

    fn hand_over(&mut self) {
        if let Some((sender, reserved)) = self.handover.take() {
            let body = ReceivedBody {
                bytes: std::mem::take(&mut self.bytes).into(),
                is_whole: self.has_ended.get(),
            };
            // The task is gone only if the worker stops.
            let _ = sender.send((body, reserved));
        }
    }
}

impl Drop for StreamCopy {
    fn drop(&mut self) {
        self.hand_over();
    }
}

impl BodyFilter for StreamCopy {
    fn data(&mut self, data: Bytes) -> Result<Bytes, BodyError> {
        self.add(&data);
        Ok(data)
    }

    fn check_end(&self) -> Result<(), BodyError> {
        self.has_ended.set(true);
        Ok(())
    }
}

/// A response body that is copied.
struct CopiedResponse {
    inner: ResponseBody,
    copy: StreamCopy,
}

impl BodyStream for CopiedResponse {
    fn inner(&mut self) -> Option<&mut ResponseBody> {
        Some(&mut self.inner)
    }
}

impl Body for CopiedResponse {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        let Self { inner, copy } = self.get_mut();
        let frame = ready!(Pin::new(&mut *inner).poll_frame(cx));
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            copy.add(data);
        }

        let has_ended = match &frame {
            None => true,
            Some(Ok(_)) => inner.is_end_stream(),
            Some(Err(_)) => false,
        };
        copy.has_ended.set(has_ended);
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}
