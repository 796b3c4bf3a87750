//! Bodies that are read into memory before they are forwarded, because a policy needs their
//! content.

use std::{
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll},
};

use base::budget::Permit;
use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};

use super::body::{BodyError, FramePoll};

/// A buffer grows to at most this multiple of the bytes received so far, so that a sender can't
/// claim much memory just by announcing a large `Content-Length`.
const PREALLOCATION_FACTOR_MAX: usize = 16;

/// A body whose first part is in memory. It replays what [`read`] has consumed (data, trailers or
/// an error), and then continues with the original body.
#[derive(Debug)]
pub(crate) struct Buffered<B> {
    /// Data that was read but not forwarded.
    bytes: Bytes,
    trailers: Option<HeaderMap>,
    /// The original body, which still has the unread data.
    rest: B,
    /// The error that ended the body.
    error: Option<BodyError>,
    /// The memory reservation for `bytes`. It outlives them, because forwarded bytes may still sit
    /// in the write buffer of a slow receiver. It is released when the receiver asks for more data
    /// from `rest`, or when the body is dropped.
    memory: Option<Permit>,
}

/// The reason why the complete content of a body is not in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BufferError {
    /// The body has more bytes than the limit.
    TooLarge,
    /// The memory budget for bodies is used up.
    NoMemory,
    /// The sender did not send a complete, valid body.
    Broken,
}

/// The result of [`read`].
pub(crate) struct ReadOutcome<B> {
    /// The body to forward. It yields the same frames as the original, even if buffering failed.
    pub(crate) body: Buffered<B>,
    /// The complete content, or the reason why buffering stopped early.
    pub(crate) content: Result<Bytes, BufferError>,
}

/// Buffers a body of up to `bytes_max` bytes, charged to `memory`.
pub(crate) async fn read<B>(mut body: B, bytes_max: usize, mut memory: Permit) -> ReadOutcome<B>
where
    B: Body<Data = Bytes, Error = BodyError> + Unpin,
{
    let mut chunks = Chunks::default();
    let mut trailers = None;
    let mut error = None;
    let mut stop_reason = None;
    while stop_reason.is_none() {
        let next = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await;
        let frame = match next {
            Some(Ok(frame)) => frame,
            None => break,
            Some(Err(body_error)) => {
                error = Some(body_error);
                stop_reason = Some(BufferError::Broken);
                break;
            }
        };
        match frame.into_data() {
            Ok(data) => {
                let has_memory = memory.grow(data.len());
                // Keep even a chunk that exceeds a limit: it was taken from the body, and must
                // still be forwarded.
                chunks.push(data, &body, bytes_max);
                if !has_memory {
                    stop_reason = Some(BufferError::NoMemory);
                } else if chunks.len() > bytes_max {
                    stop_reason = Some(BufferError::TooLarge);
                }
            }
            Err(frame) => trailers = frame.into_trailers().ok(),
        }
    }

    let bytes = chunks.into_bytes();
    let content = match stop_reason {
        None => Ok(bytes.clone()),
        Some(reason) => Err(reason),
    };
    let buffered = Buffered {
        bytes,
        trailers,
        rest: body,
        error,
        memory: Some(memory),
    };
    ReadOutcome {
        body: buffered,
        content,
    }
}

/// The chunks of a body that were read. Most bodies arrive in one chunk, which needs no copy.
#[derive(Default)]
struct Chunks {
    /// The first chunk, until a second chunk arrives.
    first: Bytes,
    /// All chunks, if there are several.
    joined: Vec<u8>,
}

impl Chunks {
    /// Adds a chunk. `rest` is the part of the body that follows.
    fn push(&mut self, data: Bytes, rest: &impl Body, bytes_max: usize) {
        if self.first.is_empty() && self.joined.is_empty() {
            self.first = data;
            return;
        }

        // `first` is empty from the third chunk on.
        let first = std::mem::take(&mut self.first);
        let remaining_bytes = rest.size_hint().exact();
        append(&mut self.joined, [first, data], remaining_bytes, bytes_max);
    }

    fn len(&self) -> usize {
        self.first.len() + self.joined.len()
    }

    fn into_bytes(self) -> Bytes {
        if self.joined.is_empty() {
            self.first
        } else {
            self.joined.into()
        }
    }
}

/// Appends chunks to `buffer`. `remaining_bytes` is the length of the rest of the body, if known.
fn append(
    buffer: &mut Vec<u8>,
    chunks: [Bytes; 2],
    remaining_bytes: Option<u64>,
    bytes_max: usize,
) {
    let needed = buffer.len() + chunks.iter().map(Bytes::len).sum::<usize>();
    if needed > buffer.capacity() {
        let capacity = next_capacity(needed, remaining_bytes, bytes_max);
        buffer.reserve_exact(capacity - buffer.len());
    }
    for chunk in &chunks {
        buffer.extend_from_slice(chunk);
    }
}

/// Returns the capacity for a buffer that must hold `needed` bytes now. It leaves room for the rest
/// of the body, to avoid reallocations.
fn next_capacity(needed: usize, remaining_bytes: Option<u64>, bytes_max: usize) -> usize {
    let preferred = match remaining_bytes {
        // The length is unknown, so double the buffer, as `Vec` does.
        None => needed.saturating_mul(2),
        Some(remaining) => {
            let remaining = usize::try_from(remaining).unwrap_or(usize::MAX);
            let total = needed.saturating_add(remaining);
            total.min(needed.saturating_mul(PREALLOCATION_FACTOR_MAX))
        }
    };
    // Preallocate nothing beyond the limit, but fit the chunk that exceeds it.
    preferred.min(bytes_max).max(needed)
}

impl<B> Buffered<B> {
    /// Returns the data that was read but not forwarded.
    pub(crate) fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the original body.
    pub(crate) fn source(&self) -> &B {
        &self.rest
    }

    /// Returns the original body.
    pub(crate) fn source_mut(&mut self) -> &mut B {
        &mut self.rest
    }

    /// Returns the trailers if they were read.
    pub(crate) fn trailers(&self) -> Option<&HeaderMap> {
        self.trailers.as_ref()
    }

    /// Takes over the memory reservation, for data that replaces the bytes.
    pub(crate) fn take_memory(&mut self) -> Option<Permit> {
        self.memory.take()
    }
}

impl<B> Body for Buffered<B>
where
    B: Body<Data = Bytes, Error = BodyError> + Unpin,
{
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        let this = self.get_mut();
        if !this.bytes.is_empty() {
            let bytes = std::mem::take(&mut this.bytes);
            return Poll::Ready(Some(Ok(Frame::data(bytes))));
        }
        if let Some(trailers) = this.trailers.take() {
            return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
        }
        if let Some(error) = this.error.take() {
            return Poll::Ready(Some(Err(error)));
        }
        if this.rest.is_end_stream() {
            return Poll::Ready(None);
        }

        // The receiver asks for more, so it has taken the buffered bytes.
        this.memory = None;
        Pin::new(&mut this.rest).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.bytes.is_empty()
            && self.trailers.is_none()
            && self.error.is_none()
            && self.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let rest = if self.rest.is_end_stream() {
            SizeHint::with_exact(0)
        } else {
            self.rest.size_hint()
        };
        let mut hint = SizeHint::new();
        hint.set_lower(self.bytes.len() as u64 + rest.lower());
        // Report no length for an aborted body, so that the receiver can't mistake it for complete.
        if self.error.is_none()
            && let Some(upper) = rest.upper()
        {
            hint.set_upper(self.bytes.len() as u64 + upper);
        }
        hint
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;
    use crate::support::memory::Memory;

    /// A body of these parts. It ends with an error at a part that is `None`.
    #[derive(Debug)]
    struct Parts(std::collections::VecDeque<Option<&'static [u8]>>);

    impl Body for Parts {
        type Data = Bytes;
        type Error = BodyError;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
            let part = self.0.pop_front();
            Poll::Ready(part.map(|part| {
                part.map(|part| Frame::data(Bytes::from_static(part)))
                    .ok_or(BodyError::Short)
            }))
        }

        fn is_end_stream(&self) -> bool {
            self.0.is_empty()
        }
    }

    #[tokio::test]
    async fn the_content_does_not_depend_on_the_limit() {
        let parts = || Parts([Some(&b"ab"[..]), Some(b"cd"), Some(b"e")].into());
        for (bytes_max, budget, want) in [
            (5, 5, Ok(Bytes::from_static(b"abcde"))),
            (4, 100, Err(BufferError::TooLarge)),
            (0, 100, Err(BufferError::TooLarge)),
            (5, 4, Err(BufferError::NoMemory)),
        ] {
            let memory = Memory::new(budget);
            let ReadOutcome { body, content } =
                read(parts(), bytes_max, memory.reserve(None)).await;
            assert_eq!(content, want, "{bytes_max} {budget}");
            assert_eq!(body.collect().await.unwrap().to_bytes(), "abcde");
            assert!(memory.reserve(None).grow(budget), "the memory is released");
        }
    }

    #[test]
    fn an_announced_length_is_believed_only_as_far_as_bytes_have_arrived() {
        for (announced, bytes_max, capacity) in [
            (None, 999, 8),
            (Some(6), 999, 10),
            (Some(u64::MAX), 999, 64),
            (Some(900), 20, 20),
            (None, 1, 4),
        ] {
            let mut buffer = Vec::new();
            append(
                &mut buffer,
                ["ab", "cd"].map(Bytes::from),
                announced,
                bytes_max,
            );
            assert_eq!(
                (&*buffer, buffer.capacity()),
                (&b"abcd"[..], capacity),
                "{announced:?} {bytes_max}"
            );
        }
    }

    #[tokio::test]
    async fn an_incomplete_body_stays_incomplete() {
        let ReadOutcome { mut body, content } = read(
            Parts([Some(&b"ab"[..]), None].into()),
            9,
            Memory::new(9).reserve(None),
        )
        .await;
        assert_eq!(
            (content, body.size_hint().exact()),
            (Err(BufferError::Broken), None)
        );
        assert_eq!(
            body.frame().await.unwrap().unwrap().into_data().unwrap(),
            "ab"
        );
        assert!(body.frame().await.unwrap().is_err());
    }
}
