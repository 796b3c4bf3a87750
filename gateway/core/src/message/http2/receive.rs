//! The body of an HTTP/2 request or response, as it arrives.

use std::{
    cell::RefCell,
    collections::VecDeque,
    pin::Pin,
    rc::{Rc, Weak},
    task::{Context, Poll, Waker, ready},
};

use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use http::{HeaderMap, header};
use http_body::{Body, Frame, SizeHint};

use crate::{
    message::{
        body::{BodyError, FramePoll},
        error::ErrorResponse,
    },
    support::request_budget::{Account, BufferCharge},
};

/// The size of the blocks in which unread data is joined.
const BLOCK_BYTES: usize = 16 * 1024;

/// The body that a peer sends on a stream. Only END_STREAM completes it (RFC 9113, section 8.1):
/// any reset before that is an error.
#[derive(Debug)]
pub struct ReceivedBody {
    inbox: Rc<RefCell<Inbox>>,
    /// The number of bytes that are still to come, if it is known.
    remaining: Option<u64>,
}

/// Holds the data that the reader of a stream has not taken yet.
///
/// In the queue of h2, a frame with a few bytes of data takes hundreds of bytes, and keeps a read
/// buffer of the connection alive. So the connection's task copies unread frames into blocks. The
/// flow-control window is released only when the reader takes the data.
#[derive(Debug)]
struct Inbox {
    /// `None` if the budget had no memory for the data.
    stream: Option<RecvStream>,
    blocks: VecDeque<BytesMut>,
    charge: BufferCharge,
    /// The task that reads the body.
    reader: Waker,
}

/// The inboxes of a connection's streams. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Inboxes(Rc<RefCell<Vec<Weak<RefCell<Inbox>>>>>);

impl Inboxes {
    /// Moves all unread data out of h2.
    pub(super) fn fill(&self) {
        let mut inboxes = self.0.borrow_mut();
        inboxes.retain(|inbox| inbox.strong_count() > 0);
        for inbox in inboxes.iter().filter_map(Weak::upgrade) {
            inbox.borrow_mut().fill();
        }
    }
}

/// Returns the `Content-Length` of a message. h2 has checked it, and compares it with the body.
pub fn content_length(headers: &HeaderMap) -> Option<u64> {
    let length = headers.get(header::CONTENT_LENGTH)?.to_str().ok()?;
    length.parse().ok()
}

impl ReceivedBody {
    /// Reads the body of a stream on the connection with these inboxes. Its unread data is charged
    /// to `account`.
    pub fn new(
        stream: RecvStream,
        length: Option<u64>,
        inboxes: &Inboxes,
        account: Account,
    ) -> Self {
        let remaining = if stream.is_end_stream() {
            Some(0)
        } else {
            length
        };
        let inbox = Rc::new(RefCell::new(Inbox {
            stream: Some(stream),
            blocks: VecDeque::new(),
            charge: BufferCharge::new(account),
            reader: Waker::noop().clone(),
        }));
        inboxes.0.borrow_mut().push(Rc::downgrade(&inbox));
        Self { inbox, remaining }
    }
}

impl Inbox {
    /// Takes the data that h2 holds. The end of the stream and errors stay in h2.
    fn fill(&mut self) {
        let Some(stream) = &mut self.stream else {
            return;
        };
        // Poll with the reader's waker: h2 keeps only the latest one, and must wake the reader.
        let mut cx = Context::from_waker(&self.reader);
        while let Poll::Ready(Some(Ok(data))) = stream.poll_data(&mut cx) {
            append(&mut self.blocks, &data);
        }

        let bytes = self.blocks.iter().map(BytesMut::capacity).sum();
        let charged = self.charge.cover(bytes);
        if charged.is_err() {
            // The reader gets an error at its next poll.
            self.stream = None;
            self.blocks = VecDeque::new();
            self.charge.release();
            self.reader.wake_by_ref();
        }
    }

    fn poll_frame(&mut self, cx: &mut Context<'_>) -> FramePoll {
        let Some(stream) = &mut self.stream else {
            let error = BodyError::Gateway(Box::new(ErrorResponse::OVER_BUDGET));
            return Poll::Ready(Some(Err(error)));
        };

        let data = match self.blocks.pop_front() {
            Some(block) => block.freeze(),
            None => {
                self.charge.release();
                let Some(data) = ready!(stream.poll_data(cx)?) else {
                    let trailers = ready!(stream.poll_trailers(cx)?);
                    return Poll::Ready(trailers.map(Frame::trailers).map(Ok));
                };
                data
            }
        };

        // This only fails for more bytes than were received.
        let _ = stream.flow_control().release_capacity(data.len());
        Poll::Ready(Some(Ok(Frame::data(data))))
    }
}

/// Copies data to the last block, or to a new block if it does not fit.
fn append(blocks: &mut VecDeque<BytesMut>, data: &[u8]) {
    if let Some(last) = blocks.back_mut()
        && last.capacity() - last.len() >= data.len()
    {
        last.extend_from_slice(data);
        return;
    }
    let mut block = BytesMut::with_capacity(data.len().max(BLOCK_BYTES));
    block.extend_from_slice(data);
    blocks.push_back(block);
}

impl Body for ReceivedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        let Self { inbox, remaining } = self.get_mut();
        let mut inbox = inbox.borrow_mut();
        let polled = inbox.poll_frame(cx);
        match &polled {
            Poll::Pending => inbox.reader.clone_from(cx.waker()),
            Poll::Ready(Some(Ok(frame))) => {
                let bytes = frame.data_ref().map_or(0, Bytes::len) as u64;
                *remaining = remaining.map(|left| left.saturating_sub(bytes));
            }
            Poll::Ready(_) => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        let inbox = self.inbox.borrow();
        inbox.blocks.is_empty() && inbox.stream.as_ref().is_some_and(RecvStream::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining.map(SizeHint::with_exact).unwrap_or_default()
    }
}
