//! The body of an HTTP/2 request or response, as it arrives.
//!
//! In h2, a frame of a few bytes takes hundreds, and keeps a read buffer alive. So after each 64
//! KiB, the connection copies the unread frames of a stream into its *inbox*, in blocks of 16 KiB.
//! The window is released only when the reader takes the data.
//!
//! Trailers move there in the turn in which they arrive, because h2 queues them decoded, also for a
//! dropped body. So the inbox of a request lives as long as its stream. It discards trailers
//! without a reader, and otherwise applies `headers_max` and charges them.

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

use super::fields_bytes;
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

/// Holds the data and the trailers that the reader of a stream has not taken yet.
///
/// In the queue of h2, a frame with a few bytes of data takes hundreds of bytes, and keeps a read
/// buffer of the connection alive. So the connection's task copies unread frames into blocks. The
/// flow-control window is released only when the reader takes the data.
#[derive(Debug)]
struct Inbox {
    /// `None` after a response was discarded.
    stream: Option<RecvStream>,
    sender: Sender,
    blocks: VecDeque<BytesMut>,
    /// Boxed because trailers are large and rare.
    trailers: Option<Box<HeaderMap>>,
    /// The memory of the trailers. It stays charged after the reader has taken them.
    trailer_bytes: usize,
    state: State,
    charge: BufferCharge,
    /// The task that reads the body.
    reader: Waker,
}

/// The peer that sends a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sender {
    Client { headers_max: usize },
    Target,
}

/// Whether an inbox keeps what arrives, or why it discards it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    /// The reader has dropped the body.
    Dropped,
    /// The budget had no memory for the data or the trailers.
    OverBudget,
    /// The trailers had more fields than `headers_max`.
    TooManyTrailers,
}

/// Keeps the inbox of a request while its stream is open. h2 queues trailers even if nobody reads
/// the body, and only the inbox can discard them.
#[derive(Debug)]
pub struct InboxGuard {
    _inbox: Rc<RefCell<Inbox>>,
}

/// The inboxes of a connection's streams. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Inboxes(Rc<RefCell<Vec<Weak<RefCell<Inbox>>>>>);

impl Inboxes {
    /// Moves all unread data and trailers out of h2.
    pub fn fill(&self) {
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
            sender: Sender::Target,
            blocks: VecDeque::new(),
            trailers: None,
            trailer_bytes: 0,
            state: State::Open,
            charge: BufferCharge::new(account),
            reader: Waker::noop().clone(),
        }));
        inboxes.0.borrow_mut().push(Rc::downgrade(&inbox));
        Self { inbox, remaining }
    }

    /// Reserves memory for up to `wanted` bytes of unread data, until the body is dropped. Returns
    /// the size of the whole reservation, which is less if the budget has little room.
    pub fn reserve_memory(&self, wanted: usize) -> usize {
        self.inbox.borrow_mut().charge.reserve(wanted)
    }

    /// Marks the body as a client's request body, with at most `headers_max` trailers. The
    /// caller must keep the guard until the stream ends.
    pub fn guard_request(&self, headers_max: usize) -> InboxGuard {
        self.inbox.borrow_mut().sender = Sender::Client { headers_max };
        InboxGuard {
            _inbox: self.inbox.clone(),
        }
    }
}

impl Drop for ReceivedBody {
    fn drop(&mut self) {
        self.inbox.borrow_mut().discard(State::Dropped);
    }
}

impl Inbox {
    /// Takes the data and the trailers that h2 holds. The end of the stream and errors stay in h2.
    fn fill(&mut self) {
        let Some(stream) = &mut self.stream else {
            return;
        };
        let is_open = self.state == State::Open;

        // Poll with the reader's waker: h2 keeps only the latest one, and must wake the reader.
        let mut cx = Context::from_waker(&self.reader);
        while let Poll::Ready(Some(Ok(data))) = stream.poll_data(&mut cx) {
            if is_open {
                append(&mut self.blocks, &data);
            }
        }
        let trailers = stream.poll_trailers(&mut cx);
        if !is_open {
            return;
        }

        match trailers {
            Poll::Ready(Ok(Some(trailers))) => self.store_trailers(trailers),
            _ => self.cover(),
        }
        if self.state != State::Open {
            // The reader gets an error at its next poll.
            self.reader.wake_by_ref();
        }
    }

    /// Keeps the trailers for the reader, or discards the body if they exceed a limit.
    fn store_trailers(&mut self, trailers: HeaderMap) {
        if let Sender::Client { headers_max } = self.sender
            && trailers.len() > headers_max
        {
            self.discard(State::TooManyTrailers);
            return;
        }
        self.trailer_bytes = fields_bytes(&trailers);
        self.trailers = Some(Box::new(trailers));
        self.cover();
    }

    /// Charges the blocks and the trailers, or discards the body if the budget is used up.
    fn cover(&mut self) {
        let block_bytes: usize = self.blocks.iter().map(BytesMut::capacity).sum();
        if self.charge.cover(block_bytes + self.trailer_bytes).is_err() {
            self.discard(State::OverBudget);
        }
    }

    /// Frees all that has arrived. Further data and trailers are discarded too.
    fn discard(&mut self, reason: State) {
        self.state = reason;
        self.blocks = VecDeque::new();
        let has_passed_trailers = self.trailer_bytes > 0 && self.trailers.is_none();
        if !has_passed_trailers {
            self.charge.release();
        }
        self.trailers = None;
        if self.sender == Sender::Target {
            // h2 cancels the stream when its last handle is dropped.
            self.stream = None;
        }
    }

    fn poll_frame(&mut self, cx: &mut Context<'_>) -> FramePoll {
        let is_open = self.state == State::Open;
        let Some(stream) = self.stream.as_mut().filter(|_| is_open) else {
            let response = match self.state {
                State::TooManyTrailers => ErrorResponse::headers_too_many(),
                _ => ErrorResponse::OVER_BUDGET,
            };
            return Poll::Ready(Some(Err(BodyError::Gateway(Box::new(response)))));
        };

        let data = match self.blocks.pop_front() {
            Some(block) => block.freeze(),
            None => {
                if let Some(trailers) = self.trailers.take() {
                    return Poll::Ready(Some(Ok(Frame::trailers(*trailers))));
                }
                if self.trailer_bytes == 0 {
                    self.charge.release();
                }

                let Some(data) = ready!(stream.poll_data(cx)?) else {
                    let Some(trailers) = ready!(stream.poll_trailers(cx)?) else {
                        return Poll::Ready(None);
                    };
                    // The second poll returns the trailers, or the reason for their refusal.
                    self.store_trailers(trailers);
                    return self.poll_frame(cx);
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
        inbox.state == State::Open
            && inbox.blocks.is_empty()
            && inbox.trailers.is_none()
            && inbox.stream.as_ref().is_some_and(RecvStream::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining.map(SizeHint::with_exact).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::any::Any;

    use http::Request;
    use http_body_util::BodyExt;

    use super::*;
    use crate::support::{limits::Limits, request_budget::RequestBudget};

    const MUCH_MEMORY: usize = 1 << 30;

    /// The connection on which a request has arrived.
    struct Connection {
        inboxes: Inboxes,
        budget: Rc<RequestBudget>,
        /// Keeps the connection and its streams open.
        _handles: Box<dyn Any>,
    }

    /// Returns a body of one byte and this many trailers of 5 KB, all of which h2 has read.
    async fn receive(trailer_count: usize, request_memory: usize) -> (ReceivedBody, Connection) {
        let (client_io, server_io) = tokio::io::duplex(1 << 16);
        let (mut client, connection) = h2::client::handshake(client_io).await.unwrap();
        tokio::spawn(connection);
        let post = || Request::post("http://a/").body(()).unwrap();
        let (response, mut upload) = client.send_request(post(), false).unwrap();
        let mut server = h2::server::handshake(server_io).await.unwrap();
        let (request, respond) = server.accept().await.unwrap().unwrap();

        let limits = Limits {
            request_memory,
            ..Limits::default()
        };
        let budget = Rc::new(RequestBudget::new(&limits));
        let account = Account::new(&budget, None, false);
        let inboxes = Inboxes::default();
        let body = ReceivedBody::new(request.into_body(), Some(1), &inboxes, account);

        upload
            .send_data(Bytes::from_static(b"a"), trailer_count == 0)
            .unwrap();
        if trailer_count > 0 {
            let value = base::header_value::from_text("b".repeat(5_000)).unwrap();
            let trailers = std::iter::repeat_n((header::ETAG, value), trailer_count);
            upload.send_trailers(trailers.collect()).unwrap();
        }
        // The server has read the trailers when a later request arrives.
        tokio::task::yield_now().await;
        let mut client = client.ready().await.unwrap();
        let second = client.send_request(post(), true).unwrap();
        let accepted = server.accept().await.unwrap().unwrap();

        let connection = Connection {
            inboxes,
            budget,
            _handles: Box::new((client, server, response, upload, respond, second, accepted)),
        };
        (body, connection)
    }

    #[tokio::test]
    async fn trailers_leave_h2_also_if_the_body_was_dropped() {
        let (body, connection) = receive(1, MUCH_MEMORY).await;
        let _guard = body.guard_request(100);
        let inbox = Rc::downgrade(&body.inbox);
        drop(body);

        connection.inboxes.fill();
        let inbox = inbox.upgrade().unwrap();
        let inbox = inbox.borrow();
        assert!(inbox.stream.as_ref().unwrap().is_end_stream());
        assert!(inbox.blocks.is_empty() && inbox.trailers.is_none());
    }

    #[tokio::test]
    async fn a_body_that_exceeds_a_limit_fails_and_never_ends() {
        for (trailer_count, request_memory, is_filled, want) in [
            (2, MUCH_MEMORY, false, None),
            (2, MUCH_MEMORY, true, None),
            (
                3,
                MUCH_MEMORY,
                false,
                Some(ErrorResponse::headers_too_many()),
            ),
            (
                3,
                MUCH_MEMORY,
                true,
                Some(ErrorResponse::headers_too_many()),
            ),
            (1, 0, false, Some(ErrorResponse::OVER_BUDGET)),
            (0, 0, true, Some(ErrorResponse::OVER_BUDGET)),
        ] {
            let (mut body, connection) = receive(trailer_count, request_memory).await;
            let _guard = body.guard_request(2);
            if is_filled {
                connection.inboxes.fill();
            }
            let error = match (&mut body).collect().await {
                Ok(_) => None,
                Err(BodyError::Gateway(error)) => Some(*error),
                Err(error) => panic!("{error}"),
            };
            assert_eq!(body.is_end_stream(), want.is_none(), "{want:?}");
            assert_eq!(error, want, "{trailer_count} {request_memory} {is_filled}");
        }
    }

    #[tokio::test]
    async fn a_body_ends_only_after_its_waiting_data_and_trailers_were_read() {
        for trailer_count in [0, 1] {
            let (mut body, connection) = receive(trailer_count, MUCH_MEMORY).await;
            connection.inboxes.fill();
            assert_eq!(body.size_hint().exact(), Some(1));
            for _ in 0..=trailer_count {
                assert!(!body.is_end_stream());
                body.frame().await.unwrap().unwrap();
                assert_eq!(body.size_hint().exact(), Some(0));
            }
            assert!(body.is_end_stream() && body.frame().await.is_none());
            assert_eq!(
                connection.budget.used_bytes() > 0,
                trailer_count > 0,
                "trailers stay charged"
            );
        }
    }

    #[tokio::test]
    async fn a_dropped_body_is_freed_except_for_the_charge_of_trailers_that_were_passed_on() {
        for (trailer_count, read_frames, stays_charged) in
            [(0, 0, false), (1, 1, false), (1, 2, true)]
        {
            let (mut body, connection) = receive(trailer_count, MUCH_MEMORY).await;
            let guard = body.guard_request(100);
            connection.inboxes.fill();
            for _ in 0..read_frames {
                body.frame().await.unwrap().unwrap();
            }
            assert!(connection.budget.used_bytes() > 0);

            drop(body);
            assert_eq!(connection.budget.used_bytes() > 0, stays_charged);
            assert!(guard._inbox.borrow().blocks.is_empty());
            assert!(guard._inbox.borrow().trailers.is_none());

            drop(guard);
            connection.inboxes.fill();
            assert_eq!(connection.budget.used_bytes(), 0);
            assert!(connection.inboxes.0.borrow().is_empty());
        }
    }

    #[test]
    fn small_frames_share_blocks_of_a_fixed_size() {
        let mut blocks = VecDeque::new();
        for _ in 0..17 {
            append(&mut blocks, &[0; 1024]);
        }
        let lengths: Vec<_> = blocks.iter().map(BytesMut::len).collect();
        assert_eq!(lengths, [16 * 1024, 1024]);
    }
}
