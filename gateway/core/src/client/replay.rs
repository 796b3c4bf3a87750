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
    client::upload::{Progress, RequestBody},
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
    /// Counts the restarts. Readers of an earlier generation get no more data.
    current_generation: Cell<u32>,
}

/// The original body, and the frames that were read from it.
#[derive(Debug)]
struct Source {
    body: RequestBody,
    frames: Vec<BufferedFrame>,
    /// The length of the data in `frames`.
    bytes: usize,
    /// True if `frames` has everything that was read from `body`.
    is_kept: bool,
    is_at_end: bool,
}

/// A copy of a [`Frame`], which itself can't be cloned.
#[derive(Debug, Clone)]
enum BufferedFrame {
    Data(Bytes),
    /// Boxed because trailers are large and rare.
    Trailers(Box<HeaderMap>),
}

impl BufferedFrame {
    fn from_frame(frame: &Frame<Bytes>) -> Option<Self> {
        if let Some(data) = frame.data_ref() {
            return Some(Self::Data(data.clone()));
        }
        let trailers = frame.trailers_ref()?;
        Some(Self::Trailers(Box::new(trailers.clone())))
    }

    fn to_frame(&self) -> Frame<Bytes> {
        match self {
            Self::Data(data) => Frame::data(data.clone()),
            Self::Trailers(trailers) => Frame::trailers(HeaderMap::clone(trailers)),
        }
    }

    fn data(&self) -> Option<&Bytes> {
        match self {
            Self::Data(data) => Some(data),
            Self::Trailers(_) => None,
        }
    }
}

/// Reads a body from its beginning.
#[derive(Debug)]
pub struct ReplayReader {
    replay: Rc<Replay>,
    /// The generation in which the reader was created.
    generation: u32,
    /// The index of the next buffered frame.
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
            current_generation: Cell::new(0),
        })
    }

    /// Returns the body from its beginning, or `None` if the copy was dropped. Earlier readers get
    /// no more data.
    pub fn restart(self: Rc<Self>) -> Option<RequestBody> {
        if !self.is_kept() {
            return None;
        }
        let generation = self.current_generation.get().wrapping_add(1);
        self.current_generation.set(generation);
        if let Some(progress) = self.source.borrow().body.progress() {
            progress.begin_again();
        }
        Some(RequestBody::Replayable(ReplayReader {
            replay: self,
            generation,
            next: 0,
        }))
    }

    /// Returns a second reader of the body, which does not affect the current reader. Returns
    /// `None` unless the whole body is buffered.
    pub fn additional_reader(self: Rc<Self>) -> Option<RequestBody> {
        if !self.is_complete() {
            return None;
        }
        let generation = self.current_generation.get();
        Some(RequestBody::Replayable(ReplayReader {
            replay: self,
            generation,
            next: 0,
        }))
    }

    /// True if the whole body has arrived and is buffered.
    fn is_complete(&self) -> bool {
        let source = self.source.borrow();
        source.is_kept && source.has_ended()
    }

    /// Returns the body without its trailers, or `None` unless the whole body is buffered.
    pub fn copy(&self) -> Option<Bytes> {
        if !self.is_complete() {
            return None;
        }
        let source = self.source.borrow();
        let mut chunks = source
            .frames
            .iter()
            .filter_map(BufferedFrame::data)
            .peekable();
        let first = chunks.next().cloned().unwrap_or_default();
        if chunks.peek().is_none() {
            // A single chunk is shared without copying its bytes.
            return Some(first);
        }
        let rest = chunks.flat_map(|data| data.iter());
        Some(first.iter().chain(rest).copied().collect())
    }

    /// True if all data received so far is buffered.
    pub fn is_kept(&self) -> bool {
        self.source.borrow().is_kept
    }
}

impl Source {
    fn has_ended(&self) -> bool {
        self.is_at_end || self.body.is_end_stream()
    }

    /// Buffers a frame, or drops the buffer if it would become too large.
    fn buffer_frame(&mut self, buffered: BufferedFrame, bytes_max: usize, memory: &Cell<usize>) {
        let frame_bytes = match &buffered {
            BufferedFrame::Data(data) => data.len(),
            BufferedFrame::Trailers(trailers) => trailers
                .iter()
                .map(|(name, value)| name.as_str().len() + value.len())
                .sum(),
        };
        let bytes = self.bytes + frame_bytes;
        let charged_bytes = frame_bytes + size_of::<BufferedFrame>();
        if bytes > bytes_max || memory.get() + charged_bytes > MEMORY_BYTES_MAX {
            self.drop_buffer(memory);
        } else if self.is_kept {
            self.bytes = bytes;
            memory.set(memory.get() + charged_bytes);
            self.frames.push(buffered);
        }
    }

    /// Frees the buffered frames. From now on, the body can't be replayed.
    fn drop_buffer(&mut self, memory: &Cell<usize>) {
        memory.set(memory.get() - self.bytes - self.frames.len() * size_of::<BufferedFrame>());
        self.bytes = 0;
        self.is_kept = false;
        self.frames = Vec::new();
    }
}

impl Drop for Replay {
    fn drop(&mut self) {
        self.source.get_mut().drop_buffer(&self.memory.0);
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
    pub(crate) fn progress(&self) -> Option<Rc<Progress>> {
        self.replay.source.borrow().body.progress()
    }
}

impl Body for ReplayReader {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        let this = self.get_mut();
        let replay = &*this.replay;
        if this.generation != replay.current_generation.get() {
            // A later attempt has taken over the body, so this attempt must stop sending.
            return Poll::Pending;
        }

        let source = &mut *replay.source.borrow_mut();
        if let Some(buffered) = source.frames.get(this.next) {
            this.next += 1;
            let is_last = this.next == source.frames.len() && source.has_ended();
            // Another reader may have reached the end before.
            if is_last
                && let Some(progress) = source.body.progress()
                && progress.ended_at().is_none()
            {
                progress.end();
            }
            return Poll::Ready(Some(Ok(buffered.to_frame())));
        }

        if source.is_at_end {
            return Poll::Ready(None);
        }
        let frame = ready!(Pin::new(&mut source.body).poll_frame(cx));
        match &frame {
            None => source.is_at_end = true,
            Some(Ok(frame)) => {
                if let Some(buffered) = BufferedFrame::from_frame(frame) {
                    source.buffer_frame(buffered, replay.bytes_max, &replay.memory.0);
                    this.next = source.frames.len();
                }
            }
            // A body that the client did not send completely can't be sent again.
            Some(Err(_)) => source.drop_buffer(&replay.memory.0),
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        let source = self.replay.source.borrow();
        self.next >= source.frames.len() && source.has_ended()
    }

    fn size_hint(&self) -> SizeHint {
        let source = self.replay.source.borrow();
        let rest = source.body.size_hint();
        let chunks = source
            .frames
            .iter()
            .skip(self.next)
            .filter_map(BufferedFrame::data);
        let buffered: u64 = chunks.map(|data| data.len() as u64).sum();

        let mut hint = SizeHint::new();
        hint.set_lower(buffered + rest.lower());
        if let Some(upper) = rest.upper() {
            hint.set_upper(buffered + upper);
        }
        hint
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::VecDeque, task::Waker};

    use super::*;
    use crate::client::upload::ChangedBody;

    /// A body with these frames.
    #[derive(Debug)]
    struct Frames(VecDeque<Result<Frame<Bytes>, BodyError>>, RequestBody);

    impl Body for Frames {
        type Data = Bytes;
        type Error = BodyError;

        fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> FramePoll {
            Poll::Ready(self.0.pop_front())
        }
    }

    impl ChangedBody for Frames {
        fn source(&self) -> &RequestBody {
            &self.1
        }
    }

    fn data(text: &'static str) -> Frame<Bytes> {
        Frame::data(Bytes::from_static(text.as_bytes()))
    }

    /// Saves up to 4 bytes of a body that has `ab`, and then this frame.
    fn saving(last: Result<Frame<Bytes>, BodyError>, memory: &ReplayMemory) -> Rc<Replay> {
        let frames = Frames([Ok(data("ab")), last].into(), RequestBody::Empty);
        Replay::new(RequestBody::Changed(Box::new(frames)), 4, memory)
    }

    fn poll(body: &mut RequestBody) -> FramePoll {
        Pin::new(body).poll_frame(&mut Context::from_waker(Waker::noop()))
    }

    /// Returns the data up to the end or an error.
    fn read(mut body: RequestBody) -> Vec<u8> {
        let mut all = Vec::new();
        while let Poll::Ready(Some(Ok(frame))) = poll(&mut body) {
            all.extend(frame.into_data().unwrap_or_default());
        }
        all
    }

    #[test]
    fn a_body_that_is_too_large_or_broken_is_not_sent_again() {
        let trailers = HeaderMap::from_iter([(http::header::AGE, http::HeaderValue::from(1))]);
        for (last, is_kept) in [
            (Ok(data("cd")), true),
            (Ok(data("cde")), false),
            (Ok(Frame::trailers(trailers)), false),
            (Err(BodyError::Short), false),
        ] {
            let memory = ReplayMemory::default();
            let replay = saving(last, &memory);
            let first = read(replay.clone().restart().unwrap());

            let expected = is_kept.then_some(first);
            assert_eq!(replay.copy().map(Vec::from), expected);
            assert_eq!(replay.clone().additional_reader().map(read), expected);
            assert_eq!(replay.clone().restart().map(read), expected);
            assert_eq!(memory.0.get() > 0, is_kept);
            drop(replay);
            assert_eq!(memory.0.get(), 0);
        }
    }

    #[test]
    fn only_the_newest_attempt_reads_an_incomplete_body() {
        let replay = saving(Ok(data("cd")), &ReplayMemory::default());
        let mut first = replay.clone().restart().unwrap();
        assert!(poll(&mut first).is_ready());
        assert!(replay.clone().additional_reader().is_none());
        assert_eq!(replay.copy(), None);

        let second = replay.restart().unwrap();
        assert!(poll(&mut first).is_pending());
        assert_eq!(read(second), b"abcd");
    }

    #[test]
    fn no_body_is_saved_beyond_the_memory_of_the_worker() {
        let needed = 4 + 2 * size_of::<BufferedFrame>();
        for (free, is_kept) in [(needed, true), (needed - 1, false), (0, false)] {
            let used = (64 << 20) - free;
            let memory = ReplayMemory(Rc::new(Cell::new(used)));
            let replay = saving(Ok(data("cd")), &memory);
            assert_eq!(read(replay.clone().restart().unwrap()), b"abcd");
            assert_eq!(replay.is_kept(), is_kept, "{free}");
            assert_eq!(memory.0.get() > used, is_kept, "{free}");
        }
    }

    #[test]
    fn the_overhead_for_each_chunk_is_counted() {
        let memory = ReplayMemory::default();
        let replay = Replay::new(RequestBody::Empty, 1_000, &memory);
        for _ in 0..1_000 {
            let buffered = BufferedFrame::Data(Bytes::from_static(b"x"));
            replay
                .source
                .borrow_mut()
                .buffer_frame(buffered, replay.bytes_max, &memory.0);
        }
        assert!(
            replay.is_kept() && memory.0.get() >= 1_000 * size_of::<BufferedFrame>(),
            "{memory:?}"
        );

        replay.source.borrow_mut().buffer_frame(
            BufferedFrame::Data(Bytes::from_static(b"x")),
            replay.bytes_max,
            &memory.0,
        );
        assert!(!replay.is_kept() && memory.0.get() == 0);
    }
}
