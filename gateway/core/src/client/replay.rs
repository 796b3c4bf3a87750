//! Buffers a request body while it is sent, so that a retry can replay it.

use std::{
    cell::{Cell, RefCell},
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};

use crate::{
    client::upload::RequestBody,
    message::body::{BodyError, FramePoll},
};

/// The maximum memory for a worker's replay buffers, in bytes, including per-chunk overhead.
const MEMORY_BYTES_MAX: usize = 64 << 20;

/// The memory that a worker uses for replay buffers, in bytes.
#[derive(Debug, Clone, Default)]
pub struct ReplayMemory(Rc<Cell<usize>>);

/// A request body that buffers all data read from it. If the body exceeds the size limit, the
/// buffer is dropped.
#[derive(Debug)]
pub struct Replay {
    source: RefCell<Source>,
    bytes_max: usize,
    memory: ReplayMemory,
    /// The number of the latest reader. Earlier readers get no more data.
    latest_reader: Cell<u32>,
}

#[derive(Debug)]
struct Source {
    body: RequestBody,
    frames: Vec<Part>,
    /// The length of the data in `frames`.
    bytes: usize,
    /// True if `frames` has everything that was read from `body`.
    is_kept: bool,
    is_at_end: bool,
}

#[derive(Debug, Clone)]
enum Part {
    Data(Bytes),
    /// Boxed because trailers are large and rare.
    Trailers(Box<HeaderMap>),
}

/// Reads a body from its beginning.
#[derive(Debug)]
pub struct ReplayReader {
    replay: Rc<Replay>,
    number: u32,
    next: usize,
}

impl Replay {
    /// Buffers up to `bytes_max` bytes of this body.
    pub fn new(body: RequestBody, bytes_max: usize, memory: &ReplayMemory) -> Rc<Self> {
        let source = Source {
            body,
            frames: Vec::new(),
            bytes: 0,
            is_kept: true,
            is_at_end: false,
        };
        Rc::new(Self {
            source: source.into(),
            bytes_max,
            memory: memory.clone(),
            latest_reader: Cell::new(0),
        })
    }

    /// Returns the body from its beginning, or `None` if the copy was dropped. Earlier readers get
    /// no more data.
    pub fn restart(self: Rc<Self>) -> Option<RequestBody> {
        if !self.is_kept() {
            return None;
        }
        let number = self.latest_reader.get().wrapping_add(1);
        self.latest_reader.set(number);
        if let Some(progress) = self.source.borrow().body.progress() {
            progress.begin_again();
        }
        Some(RequestBody::Replayable(ReplayReader {
            replay: self,
            number,
            next: 0,
        }))
    }

    /// Returns a second reader of the body, which does not affect the current reader. Returns
    /// `None` unless the whole body is buffered.
    pub fn additional_reader(self: Rc<Self>) -> Option<RequestBody> {
        let number = self.latest_reader.get();
        self.is_complete()
            .then_some(RequestBody::Replayable(ReplayReader {
                replay: self,
                number,
                next: 0,
            }))
    }

    /// True if the whole body has arrived and is buffered.
    fn is_complete(&self) -> bool {
        let source = self.source.borrow();
        source.is_kept && (source.is_at_end || source.body.is_end_stream())
    }

    /// Returns the body without its trailers, or `None` unless the whole body is buffered.
    pub fn copy(&self) -> Option<Bytes> {
        if !self.is_complete() {
            return None;
        }
        let source = self.source.borrow();
        let parts = source.frames.iter().filter_map(|part| match part {
            Part::Data(data) => Some(data),
            Part::Trailers(_) => None,
        });
        let mut parts = parts.peekable();
        let first = parts.next().cloned().unwrap_or_default();
        Some(if parts.peek().is_none() {
            first
        } else {
            [&first]
                .into_iter()
                .chain(parts)
                .flat_map(|data| data.iter().copied())
                .collect()
        })
    }

    /// True if all data received so far is buffered.
    pub fn is_kept(&self) -> bool {
        self.source.borrow().is_kept
    }
}

impl Source {
    /// Buffers a frame, or drops the buffer if it would become too large.
    fn keep(&mut self, part: Part, bytes_max: usize, memory: &Cell<usize>) {
        let more = match &part {
            Part::Data(data) => data.len(),
            Part::Trailers(trailers) => trailers
                .iter()
                .map(|(name, value)| name.as_str().len() + value.len())
                .sum(),
        };
        let bytes = self.bytes + more;
        let used_bytes = more + size_of::<Part>();
        if bytes > bytes_max || memory.get() + used_bytes > MEMORY_BYTES_MAX {
            self.drop_copy(memory);
        } else if self.is_kept {
            self.bytes = bytes;
            memory.set(memory.get() + used_bytes);
            self.frames.push(part);
        }
    }

    fn drop_copy(&mut self, memory: &Cell<usize>) {
        memory.set(memory.get() - self.bytes - self.frames.len() * size_of::<Part>());
        self.bytes = 0;
        self.is_kept = false;
        self.frames = Vec::new();
    }
}

impl Drop for Replay {
    fn drop(&mut self) {
        self.source.get_mut().drop_copy(&self.memory.0);
    }
}

impl ReplayReader {
    /// Returns the replay buffer if this reader holds the only reference.
    pub fn sole_owner(&self) -> Option<Rc<Replay>> {
        (Rc::strong_count(&self.replay) == 1).then(|| self.replay.clone())
    }

    /// See [`RequestBody::own_bytes`].
    pub(crate) fn own_bytes(&self) -> Option<Bytes> {
        self.replay.source.borrow().body.own_bytes()
    }

    /// Returns how much of the body has been forwarded.
    pub(crate) fn progress(&self) -> Option<Rc<crate::client::upload::Progress>> {
        self.replay.source.borrow().body.progress()
    }
}

impl Body for ReplayReader {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        let this = self.get_mut();
        let replay = &*this.replay;
        if this.number != replay.latest_reader.get() {
            // A later attempt has taken over the body, so this attempt must stop sending.
            return Poll::Pending;
        }

        let source = &mut *replay.source.borrow_mut();
        if let Some(part) = source.frames.get(this.next) {
            this.next += 1;
            let is_last = this.next == source.frames.len()
                && (source.is_at_end || source.body.is_end_stream());
            // Another reader may have reached the end before.
            let progress = source
                .body
                .progress()
                .filter(|progress| progress.ended_at().is_none());
            if is_last && let Some(progress) = progress {
                progress.end();
            }
            return Poll::Ready(Some(Ok(match part.clone() {
                Part::Data(data) => Frame::data(data),
                Part::Trailers(trailers) => Frame::trailers(*trailers),
            })));
        }

        if source.is_at_end {
            return Poll::Ready(None);
        }
        let frame = ready!(Pin::new(&mut source.body).poll_frame(cx));
        match &frame {
            None => source.is_at_end = true,
            Some(Ok(frame)) => {
                let data = frame.data_ref().cloned().map(Part::Data);
                let part =
                    data.or_else(|| Some(Part::Trailers(Box::new(frame.trailers_ref()?.clone()))));
                if let Some(part) = part {
                    source.keep(part, replay.bytes_max, &replay.memory.0);
                    this.next = source.frames.len();
                }
            }
            // A body that the client did not send completely can't be sent again.
            Some(Err(_)) => source.drop_copy(&replay.memory.0),
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        let source = self.replay.source.borrow();
        self.next >= source.frames.len() && (source.is_at_end || source.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let source = self.replay.source.borrow();
        let rest = source.body.size_hint();
        let ahead = source.frames.iter().skip(self.next).map(|part| match part {
            Part::Data(data) => data.len() as u64,
            Part::Trailers(_) => 0,
        });
        let ahead: u64 = ahead.sum();
        let mut hint = SizeHint::new();
        hint.set_lower(ahead + rest.lower());
        if let Some(upper) = rest.upper() {
            hint.set_upper(ahead + upper);
        }
        hint
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_overhead_for_each_chunk_is_counted() {
        let memory = ReplayMemory::default();
        let replay = Replay::new(RequestBody::Empty, 1_000, &memory);
        for _ in 0..1_000 {
            let part = Part::Data(Bytes::from_static(b"x"));
            replay
                .source
                .borrow_mut()
                .keep(part, replay.bytes_max, &memory.0);
        }
        assert!(
            replay.is_kept() && memory.0.get() >= 1_000 * size_of::<Part>(),
            "{memory:?}"
        );

        replay.source.borrow_mut().keep(
            Part::Data(Bytes::from_static(b"x")),
            replay.bytes_max,
            &memory.0,
        );
        assert!(!replay.is_kept() && memory.0.get() == 0);
    }
}
