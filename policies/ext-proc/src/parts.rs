//! Sends a `streamed` body to the processor in parts, and forwards each part after its answer.

use std::{
    collections::VecDeque,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use policy::{BodyEnd, BodyError, BodyFilter, Permit};

use crate::{
    protocol::Direction,
    session::{MESSAGE_OVERHEAD_BYTES, PART_BYTES_MAX, Session},
};

/// The body is not read while the unanswered parts have this size.
const UNANSWERED_BYTES_MAX: usize = 256 * 1024;

/// The filter for one body.
#[derive(Debug)]
pub(crate) struct PartFilter {
    session: Session,
    direction: Direction,
    /// The rest of the last chunk.
    unsent: Bytes,
    /// The parts that wait for their answers, each with the memory permit of its message.
    unanswered: VecDeque<(Bytes, Option<Permit>)>,
    unanswered_bytes: usize,
    /// True once the last chunk of the body has arrived.
    is_complete: bool,
    has_sent_end: bool,
}

impl PartFilter {
    pub(crate) fn new(session: Session, direction: Direction) -> Self {
        Self {
            session,
            direction,
            unsent: Bytes::new(),
            unanswered: VecDeque::new(),
            unanswered_bytes: 0,
            is_complete: false,
            has_sent_end: false,
        }
    }

    /// True if bytes or the end of the body are not sent yet.
    fn has_unsent(&self) -> bool {
        !self.unsent.is_empty() || (self.is_complete && !self.has_sent_end)
    }
}

impl BodyFilter for PartFilter {
    const KEEPS_LENGTH: bool = false;

    fn data(&mut self, data: Bytes) -> Result<Bytes, BodyError> {
        // Not sent yet: if `end` is called next, this chunk must be marked as the last one.
        self.unsent = data;
        Ok(Bytes::new())
    }

    fn poll_output(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, BodyError>> {
        while self.has_unsent() && self.unanswered_bytes < UNANSWERED_BYTES_MAX {
            let length = self.unsent.len().min(PART_BYTES_MAX);
            let part = self.unsent.split_to(length);
            self.has_sent_end = self.is_complete && self.unsent.is_empty();
            self.unanswered_bytes += length + MESSAGE_OVERHEAD_BYTES;
            let permit = self
                .session
                .send_body(self.direction, part.clone(), self.has_sent_end);
            self.unanswered.push_back((part, permit));
        }

        if self.unanswered.is_empty() {
            return Poll::Ready(Ok(None));
        }
        let answer = ready!(self.session.poll_answer(self.direction, cx));
        let changes = answer.map_err(|stop| BodyError::Gateway(Box::new(stop.into_error())))?;
        let (part, _) = self.unanswered.pop_front().unwrap_or_default();
        self.unanswered_bytes -= part.len() + MESSAGE_OVERHEAD_BYTES;
        if self.has_sent_end && self.unanswered.is_empty() {
            self.session.finish(self.direction);
        }
        Poll::Ready(Ok(Some(changes.body.unwrap_or(part))))
    }

    fn has_output(&self) -> bool {
        self.has_unsent() || !self.unanswered.is_empty()
    }

    fn is_full(&self) -> bool {
        self.has_unsent() || self.unanswered_bytes >= UNANSWERED_BYTES_MAX
    }

    fn end(&mut self, end: BodyEnd) {
        self.is_complete = end == BodyEnd::Complete;
    }
}
