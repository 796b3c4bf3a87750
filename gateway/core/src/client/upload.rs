//! The body of a request: it is forwarded to a target, or discarded if no target needs it.
//!
//! An [`Upload`] owns the body while policies read, filter or replace it. Its [`Progress`] is
//! shared with the body, so that timeouts and logs can follow the body after it has been taken.

mod request_body;

use std::{
    cell::{Cell, OnceCell, RefCell},
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
    time::Duration,
};

use base::budget::Permit;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, header, request::Parts};
use http_body::{Body, SizeHint};

pub use self::request_body::{ChangedBody, RequestBody};
use crate::{
    client::{
        filter::{BodyFilter, FilteredBody},
        incoming::Incoming,
        streams::Stream,
        wire::UnreadBody,
    },
    message::{
        body::{BodyError, FramePoll},
        body_copy::BodyCopy,
        buffered::{self, BufferError, Buffered, ReadOutcome},
        error::ErrorResponse,
        headers,
    },
    support::timer::{self, CoarseInstant},
};

/// The maximum number of bytes drained from an unneeded body to keep the connection open.
pub const UNWANTED_BYTES_MAX: u64 = 64 * 1024;
/// How long an upload may stall after the response to its request has ended.
pub const UPLOAD_WAIT: Duration = Duration::from_secs(2);
const CLOSE: HeaderValue = HeaderValue::from_static("close");

/// A request body exceeds its size limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the request body exceeds the limit of {bytes_max} bytes")]
pub struct BodyTooLarge {
    /// The lowest limit that was set for the body.
    pub bytes_max: u64,
}

/// How much of a request body has arrived and was forwarded.
#[derive(Debug, Default)]
pub struct Progress {
    /// When the last byte was forwarded, or zero before that.
    ended_at: Cell<CoarseInstant>,
    /// When a part of the body was last received or sent, or zero before that.
    moved_at: Cell<CoarseInstant>,
    /// How many bytes have been forwarded.
    bytes: Cell<u64>,
    /// When the gateway began to wait for the target to read more, or zero while
    /// it waits for the client.
    unread_since: Cell<CoarseInstant>,
    /// When the last wait for the client ended: zero if there was none, and
    /// `NEVER` during a wait.
    waited_until: Cell<CoarseInstant>,
    /// True if the client did not send the body completely, or sent an invalid one.
    is_broken: Cell<bool>,
    /// The error for the client if a filter or the gateway itself has rejected the body.
    rejection: OnceCell<Box<ErrorResponse>>,
    /// The HTTP/2 stream, which needs to know about progress for its timeouts.
    stream: OnceCell<Rc<Stream>>,
    /// The part of an HTTP/1.1 body that has not arrived.
    unread: OnceCell<UnreadBody>,
    /// The lowest size limit that was set for the body, if any.
    bytes_max: Cell<Option<u64>>,
    /// The copy for taps, which show live requests to an operator.
    copy: OnceCell<Rc<BodyCopy>>,
    /// The names of trailers that must not be forwarded.
    withheld_trailers: RefCell<Vec<HeaderName>>,
}

impl Progress {
    /// Returns when the last byte was forwarded.
    pub fn ended_at(&self) -> Option<CoarseInstant> {
        let ended_at = self.ended_at.get();
        (ended_at != CoarseInstant::ZERO).then_some(ended_at)
    }

    /// Records that the last byte was forwarded.
    pub fn end(&self) {
        self.ended_at.set(timer::now());
    }

    /// Returns when a part of the body was last received or sent, or zero before
    /// that.
    pub fn moved_at(&self) -> CoarseInstant {
        self.moved_at.get()
    }

    /// Records that a part of the body was received from the client, or sent to a target.
    pub fn record_movement(&self) {
        self.moved_at.set(timer::now());
    }

    /// Forgets that the body has ended, because it will be sent again.
    pub(crate) fn begin_again(&self) {
        self.ended_at.set(CoarseInstant::ZERO);
    }

    /// Returns when the gateway began to wait for the target to read more, or zero
    /// while it waits for the client.
    pub fn unread_since(&self) -> CoarseInstant {
        self.unread_since.get()
    }

    /// Shortens `elapsed`, a duration that ends now, to the time since the gateway last waited for
    /// the client. This keeps a slow upload from counting as latency of the target.
    pub fn exclude_upload_time(&self, elapsed: Duration) -> Duration {
        // Rounded up, so that a body without waits leaves `elapsed` unchanged.
        let since_wait = timer::after(Duration::from_millis(1)).since(self.waited_until.get());
        elapsed.min(since_wait)
    }

    /// Records that the target can read the body from now on.
    pub fn offer(&self) {
        self.unread_since.set(timer::now());
    }

    /// True if the client did not send the body completely, or sent an invalid one.
    pub fn is_broken(&self) -> bool {
        self.is_broken.get()
    }

    /// Returns the error for the client if the body is too large, invalid or incomplete.
    pub fn error(&self) -> Option<ErrorResponse> {
        if let Some(bytes_max) = self.exceeded() {
            return Some(ErrorResponse::body_too_large(bytes_max));
        }
        if let Some(rejection) = self.rejection.get() {
            return Some(ErrorResponse::clone(rejection));
        }
        self.is_broken()
            .then(|| ErrorResponse::bad_request("The body is incomplete"))
    }

    /// Marks the body as broken. The client gets this error, unless there is an earlier one.
    pub fn reject(&self, error: ErrorResponse) {
        self.is_broken.set(true);
        self.rejection.get_or_init(|| Box::new(error));
    }

    /// Reports progress to this stream.
    pub fn report_to(&self, stream: &Rc<Stream>) {
        // This is called only once, before the body is read.
        let _ = self.stream.set(stream.clone());
    }

    /// Copies the body as it arrives.
    pub fn copy_to(&self, copy: &Rc<BodyCopy>) {
        // This is called only once, before the body is read.
        let _ = self.copy.set(copy.clone());
    }

    /// Removes the trailers that must not be forwarded.
    fn clean_trailers(&self, trailers: &mut HeaderMap) {
        headers::clean_trailers(trailers);
        headers::remove_spellings(trailers, &self.withheld_trailers.borrow());
    }

    /// Prevents trailers with these names from being forwarded.
    pub fn withhold_trailers(&self, names: &[HeaderName]) {
        self.withheld_trailers.borrow_mut().extend_from_slice(names);
    }

    /// Returns the maximum size if the body has exceeded it.
    pub fn exceeded(&self) -> Option<u64> {
        self.bytes_max.get().filter(|max| self.bytes.get() > *max)
    }

    /// Returns how many bytes have been forwarded, without the framing.
    pub fn bytes(&self) -> u64 {
        self.bytes.get()
    }
}

/// The body of a request until it is sent to a target.
pub struct Upload {
    /// `None` once it is on its way to a target.
    body: Option<RequestBody>,
    progress: Rc<Progress>,
    /// True if the client may wait for a 100 response before it sends the body.
    expects_continue: bool,
    /// The result of reading the body into memory for a policy.
    content: Content,
    /// The part that was read into memory, until the body is sent.
    beginning: Bytes,
    /// The memory reservation for a replaced body, held until the target responds.
    memory: Option<Permit>,
}

/// The content of a request body, for policies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// The body was not read into memory.
    Unread,
    /// All of the body.
    Whole(Bytes),
    /// The body has more than this number of bytes.
    TooLarge(usize),
}

/// A body that was read into memory before it is sent to a target.
#[derive(Debug)]
struct InMemory(Buffered<RequestBody>);

impl ChangedBody for InMemory {
    fn source(&self) -> &RequestBody {
        self.0.source()
    }

    fn take_memory(&mut self) -> Option<Permit> {
        self.0.take_memory()
    }
}

impl Body for InMemory {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        let mut frame = ready!(Pin::new(&mut self.0).poll_frame(cx));

        // The list of withheld names may have grown since the trailers were read.
        if let Some(Ok(frame)) = &mut frame
            && let Some(trailers) = frame.trailers_mut()
            && let Some(progress) = self.0.source().progress()
        {
            progress.clean_trailers(trailers);
        }

        if self.0.is_end_stream()
            && let Some(progress) = self.0.source().progress()
        {
            progress.end();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

impl Upload {
    /// Returns the body of this request, or `None` if it is empty.
    pub fn from_request(head: &Parts, body: Incoming) -> Option<Self> {
        if body.is_end_stream() {
            return None;
        }
        let expects_continue = head.headers.contains_key(header::EXPECT);
        let progress = Rc::<Progress>::default();
        if let Incoming::H1(body) = &body {
            // The cell is new, so this can't fail.
            let _ = progress.unread.set(body.unread());
        }

        Some(Self {
            body: Some(RequestBody::Incoming(body, progress.clone())),
            progress,
            expects_continue,
            content: Content::Unread,
            beginning: Bytes::new(),
            memory: None,
        })
    }

    /// Creates a body that the gateway itself sends.
    pub fn from_bytes(bytes: Bytes) -> Self {
        let progress = Rc::<Progress>::default();
        progress.end();
        Self {
            body: Some(RequestBody::Full(Some(bytes.clone()))),
            progress,
            expects_continue: false,
            content: Content::Whole(bytes.clone()),
            beginning: bytes,
            memory: None,
        }
    }

    /// Returns how much of the body has arrived.
    pub fn progress(&self) -> Rc<Progress> {
        self.progress.clone()
    }

    /// Limits the size of the body.
    ///
    /// # Errors
    ///
    /// Fails if the body is already known to exceed the lowest limit so far.
    pub fn limit(&self, bytes_max: u64) -> Result<(), BodyTooLarge> {
        let lowest = self.bytes_max().map_or(bytes_max, |max| max.min(bytes_max));
        self.progress.bytes_max.set(Some(lowest));
        match &self.body {
            Some(body) if body.size_hint().lower() > lowest => {
                Err(BodyTooLarge { bytes_max: lowest })
            }
            _ => Ok(()),
        }
    }

    /// Returns the lowest limit so far for the size of the body.
    pub fn bytes_max(&self) -> Option<u64> {
        self.progress.bytes_max.get()
    }

    /// Prevents trailers with these names from being forwarded.
    pub fn withhold_trailers(&self, names: &[HeaderName]) {
        self.progress.withhold_trailers(names);
    }

    /// Lets a filter check or change the body that the target gets.
    pub fn filter<F: BodyFilter + 'static>(&mut self, filter: F) {
        if let Some(source) = self.body.take() {
            let filtered = FilteredBody::new(source, filter);
            self.body = Some(RequestBody::Changed(Box::new(filtered)));
        }
        if !F::KEEPS_LENGTH {
            // Later policies must read the changed body.
            self.content = Content::Unread;
            self.beginning = Bytes::new();
        }
    }

    /// Returns the content of the body, for a policy that reads up to this number of bytes.
    pub fn content(&self, bytes_max: usize) -> Content {
        match &self.content {
            Content::Whole(bytes) if bytes.len() > bytes_max => Content::TooLarge(bytes_max),
            // An earlier policy read the body with a lower limit.
            Content::TooLarge(earlier_max) if *earlier_max < bytes_max => Content::Unread,
            content => content.clone(),
        }
    }

    /// Returns the part of the body that was read into memory.
    pub fn beginning(&self) -> &Bytes {
        &self.beginning
    }

    /// Buffers up to `bytes_max` bytes of the body, charged to `memory`. The target still gets the
    /// whole body.
    ///
    /// # Errors
    ///
    /// Fails if the body is broken or the memory budget is exhausted. A longer body is no error.
    pub async fn read(&mut self, bytes_max: usize, memory: Permit) -> Result<(), BufferError> {
        let Some(body) = self.body.take() else {
            return Ok(());
        };

        let ReadOutcome { body, content } = buffered::read(body, bytes_max, memory).await;
        self.beginning = body.bytes().clone();
        self.content = match content {
            Ok(bytes) => Content::Whole(bytes),
            Err(BufferError::TooLarge) => Content::TooLarge(bytes_max),
            Err(error) => return Err(error),
        };

        // From now on, progress counts the bytes that the target has received.
        self.progress.begin_again();
        self.body = Some(RequestBody::Changed(Box::new(InMemory(body))));
        Ok(())
    }

    /// Replaces a buffered body.
    ///
    /// # Errors
    ///
    /// Returns [`BufferError::NoMemory`] if the memory budget can't cover a longer body.
    pub fn replace(&mut self, bytes: Bytes) -> Result<(), BufferError> {
        self.progress.end();

        // The new body takes over the reservation of the old one, and extends it if it is longer.
        if let Some(RequestBody::Changed(body)) = &mut self.body {
            self.memory = body.take_memory().or(self.memory.take());
        }
        if let Some(memory) = &mut self.memory {
            let extra_bytes = bytes.len().saturating_sub(memory.amount());
            if !memory.grow(extra_bytes) {
                return Err(BufferError::NoMemory);
            }
        }

        self.beginning = bytes.clone();
        self.content = Content::Whole(bytes.clone());
        self.body = Some(if bytes.is_empty() {
            RequestBody::Empty
        } else {
            RequestBody::Full(Some(bytes))
        });
        Ok(())
    }

    /// Takes the body to send it to a target.
    pub fn take(&mut self) -> RequestBody {
        self.beginning = Bytes::new();
        self.body.take().unwrap_or(RequestBody::Empty)
    }

    /// Discards the body, because the gateway itself has answered the request. A small remainder is
    /// drained, so that the connection can be reused. Otherwise the response announces that the
    /// connection closes. The connection also closes if the client may omit the body or sent an
    /// invalid one (RFC 9110, sections 9.3 and 10.1.1; RFC 9112, section 9.6).
    pub fn discard(self, response: &mut HeaderMap) {
        if self.progress.ended_at().is_some() {
            return;
        }

        // A client that waits for `100 Continue` may never send the body.
        let can_drain = !self.expects_continue && !self.progress.is_broken();
        if can_drain
            && let Some(rest) = self.progress.unread.get()
            && rest.bytes_min() <= UNWANTED_BYTES_MAX
        {
            rest.discard();
        } else {
            response.insert(header::CONNECTION, CLOSE);
        }
    }
}

#[cfg(test)]
mod tests;
