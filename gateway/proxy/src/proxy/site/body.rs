//! The body of a file's response. A body of several pieces streams, and holds one chunk at a time.

use std::{
    collections::VecDeque,
    ops::Range,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, LocalBoxStream},
};
use gateway_core::message::{
    body::{BodyError, BodyStream, FramePoll, ResponseBody},
    error::ErrorResponse,
};
use http_body::{Body, Frame, SizeHint};
use model::files::{Digest, File};
use smallvec::SmallVec;

use super::cache::{Source, is_memory_short};

/// How much of a chunk a response holds at a time while memory is short.
const COPY_BYTES: usize = 32 << 10;

enum Piece {
    Loaded(Bytes),
    /// A part of the chunk with this digest and this size.
    Chunk(Digest, u64, Range<usize>),
}

impl Piece {
    /// Returns the first bytes, and the piece with the rest if they are not all.
    async fn load(self, source: Source<'_>) -> Result<(Bytes, Option<Self>), ErrorResponse> {
        let (digest, bytes, part) = match self {
            Self::Loaded(bytes) => return Ok((bytes, None)),
            Self::Chunk(digest, bytes, part) => (digest, bytes, part),
        };
        let chunk = source.chunk(digest, bytes).await?;
        if !is_memory_short() {
            return Ok((chunk.slice(part), None));
        }

        let end = part.end.min(part.start + COPY_BYTES);
        let rest = (end < part.end).then_some(Self::Chunk(digest, bytes, end..part.end));
        Ok((Bytes::copy_from_slice(&chunk[part.start..end]), rest))
    }
}

/// The pieces of a body, in order.
#[derive(Default)]
pub(super) struct Pieces {
    pieces: SmallVec<Piece, 1>,
    length: u64,
}

impl Pieces {
    pub(super) fn length(&self) -> u64 {
        self.length
    }

    pub(super) fn add_bytes(&mut self, bytes: Bytes) {
        self.length += bytes.len() as u64;
        self.pieces.push(Piece::Loaded(bytes));
    }

    /// Adds a range of a file, without reading it.
    pub(super) fn add_range(&mut self, file: &File, range: Range<u64>) {
        let mut chunk_start = 0;
        for (digest, bytes) in file.sized_chunks() {
            let [start, end] = [range.start, range.end].map(|offset| {
                let in_chunk = offset.saturating_sub(chunk_start).min(bytes);
                usize::try_from(in_chunk).expect("a chunk fits into memory")
            });
            if start < end {
                self.length += (end - start) as u64;
                self.pieces.push(Piece::Chunk(digest, bytes, start..end));
            }
            chunk_start += bytes;
        }
    }

    /// Reads the first chunk, and returns the body. If a later chunk can't be read, the body fails.
    pub(super) async fn into_body(
        mut self,
        source: Source<'_>,
    ) -> Result<ResponseBody, ErrorResponse> {
        let mut pieces = self.pieces.iter();
        if let Some(index) = pieces.position(|piece| matches!(piece, Piece::Chunk(..))) {
            let (first, rest) = self.pieces.remove(index).load(source).await?;
            if let Some(rest) = rest {
                self.pieces.insert(index, rest);
            }
            self.pieces.insert(index, Piece::Loaded(first));
        }
        match &mut self.pieces[..] {
            [] => return Ok(ResponseBody::empty()),
            [Piece::Loaded(only)] => return Ok(ResponseBody::full(std::mem::take(only))),
            _ => {}
        }

        let pieces = VecDeque::from_iter(self.pieces);
        let state = (pieces, source.contents.clone(), source.holder.clone());
        let loaded = stream::unfold(state, |(mut pieces, contents, holder)| async move {
            let source = Source {
                contents: &contents,
                holder: &holder,
            };
            let bytes = pieces.pop_front()?.load(source).await.map(|(bytes, rest)| {
                if let Some(rest) = rest {
                    pieces.push_front(rest);
                }
                bytes
            });
            Some((bytes, (pieces, contents, holder)))
        });
        Ok(ResponseBody::stream(FileBody {
            pieces: loaded.boxed_local(),
            remaining: self.length,
        }))
    }
}

struct FileBody {
    pieces: LocalBoxStream<'static, Result<Bytes, ErrorResponse>>,
    /// The number of bytes that are still to be sent.
    remaining: u64,
}

impl BodyStream for FileBody {}

impl Body for FileBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        if self.remaining == 0 {
            return Poll::Ready(None);
        }
        let error = match ready!(self.pieces.poll_next_unpin(cx)) {
            Some(Ok(bytes)) => {
                self.remaining -= bytes.len() as u64;
                return Poll::Ready(Some(Ok(Frame::data(bytes))));
            }
            Some(Err(error)) => BodyError::Gateway(Box::new(error)),
            None => BodyError::Short,
        };
        // The pieces after a missing one must never be sent.
        self.pieces = stream::empty().boxed_local();
        Poll::Ready(Some(Err(error)))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining)
    }
}
