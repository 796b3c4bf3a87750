//! The requests in progress on an HTTP/2 connection. Each has its own timeouts, so that a stalled
//! request does not end the others.

use std::{
    cell::{Cell, OnceCell, RefCell},
    rc::Rc,
};

use tokio::task::AbortHandle;

use crate::{
    message::http2::Backlog,
    support::{cancellations::Allowance, client_lag::ClientLag, limits::Limit, timer},
};

/// A connection ends gracefully after this many truncated responses, to bound a memory leak: if a
/// stream is reset while it waits for the flow-control window of the connection, h2 0.4.21 keeps
/// about 700 bytes of it until the connection ends.
const TRUNCATED_RESPONSES_MAX: u32 = 1_000;

/// The requests in progress on an HTTP/2 connection.
#[derive(Debug, Default)]
pub struct Streams {
    open: RefCell<Vec<Rc<Stream>>>,
    /// The number of requests that the client may still cancel.
    pub allowance: Allowance,
    /// The number of responses that have ended with unwritten data.
    truncated_responses: Cell<u32>,
    is_refusing: Cell<bool>,
}

/// A request in progress.
#[derive(Debug, Default)]
pub struct Stream {
    /// The index in [`Streams::open`].
    index: Cell<usize>,
    task: RefCell<Option<AbortHandle>>,
    /// How far the client is behind with sending the request body.
    upload_lag: ClientLag,
    /// The part of the response that the client has not read. Set when the body of the response
    /// begins.
    backlog: OnceCell<Rc<Backlog>>,
    /// The lowest allowed rate in bytes per second.
    rate_min: u64,
    is_body_wanted: Cell<bool>,
    is_complete: Cell<bool>,
}

impl Stream {
    /// Stores the task that serves the stream. It is aborted if the client exceeds a timeout.
    pub fn set_task(&self, task: AbortHandle) {
        self.task.replace(Some(task));
    }

    /// Records that the gateway is waiting for more of the request body.
    pub(crate) fn wait_for_body(&self) {
        self.is_body_wanted.set(true);
        self.upload_lag.start_waiting(timer::now_ms());
    }

    /// True if the gateway has waited for the request body.
    pub fn is_body_wanted(&self) -> bool {
        self.is_body_wanted.get()
    }

    /// Records bytes of the request body received from the client.
    pub(crate) fn record_received(&self, bytes: usize) {
        self.upload_lag
            .record_bytes(timer::now_ms(), bytes, self.rate_min);
    }

    /// Records the start of the response's body. From now on the client may stay silent
    /// indefinitely: in a gRPC call, for example, client and target decide when messages are sent.
    pub fn begin_response(&self, backlog: &Rc<Backlog>) {
        self.backlog.get_or_init(|| backlog.clone());
    }

    /// Records that the complete response was written.
    pub fn complete_response(&self) {
        self.is_complete.set(true);
    }

    /// True if the complete response was written.
    pub fn is_complete(&self) -> bool {
        self.is_complete.get()
    }

    /// Returns the limit that the client has exceeded with this stream, if there is one.
    fn exceeded_limit(&self, now_ms: u64, stall_ms: u64) -> Option<Limit> {
        match self.backlog.get() {
            None => self.upload_lag.exceeded_limit(now_ms, stall_ms),
            Some(backlog) => backlog.exceeded_limit(now_ms, stall_ms),
        }
    }
}

impl Streams {
    /// True if no request is in progress.
    pub fn is_empty(&self) -> bool {
        self.open.borrow().is_empty()
    }

    /// Refuses all further requests. Returns `false` if they were refused already.
    pub fn begin_refusing(&self) -> bool {
        !self.is_refusing.replace(true)
    }

    /// True if the connection takes no more requests, and should end after the open ones.
    pub fn is_refusing(&self) -> bool {
        self.is_refusing.get() || self.truncated_responses.get() >= TRUNCATED_RESPONSES_MAX
    }

    /// Resets each stream whose client has exceeded a timeout. Returns the limit that was newly
    /// exceeded, if any.
    pub(crate) fn sweep(&self, now_ms: u64, stall_ms: u64) -> Option<Limit> {
        let mut exceeded = None;
        for stream in &*self.open.borrow() {
            if let Some(limit) = stream.exceeded_limit(now_ms, stall_ms)
                && let Some(task) = stream.task.borrow_mut().take()
            {
                task.abort();
                exceeded = Some(limit);
            }
        }
        exceeded
    }

    /// Adds a new request. `rate_min` is the lowest allowed rate in bytes per second.
    pub fn open(&self, rate_min: u64) -> Rc<Stream> {
        let mut open = self.open.borrow_mut();
        let stream = Rc::new(Stream {
            index: Cell::new(open.len()),
            rate_min,
            ..Stream::default()
        });
        open.push(stream.clone());
        stream
    }

    /// Removes a request that has ended. Must be called once for each stream.
    pub fn close(&self, stream: &Stream) {
        if let Some(backlog) = stream.backlog.get()
            && backlog.is_discarded()
        {
            self.truncated_responses.update(|count| count + 1);
        }

        let mut open = self.open.borrow_mut();
        let index = stream.index.get();
        open.swap_remove(index);
        // The last stream has taken the free position.
        if let Some(moved) = open.get(index) {
            moved.index.set(index);
        }
    }
}
