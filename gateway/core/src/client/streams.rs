//! The requests in progress on an HTTP/2 connection. Each has its own timeouts, so that a stalled
//! request does not end the others.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use tokio::task::AbortHandle;

use crate::support::{cancellations::Allowance, client_lag::ClientLag, limits::Limit, timer};

/// The requests in progress on an HTTP/2 connection.
#[derive(Debug, Default)]
pub struct Streams {
    open: RefCell<Vec<Rc<Stream>>>,
    /// The stream whose task hyper will spawn next.
    spawning: RefCell<Option<Rc<Stream>>>,
    /// The number of requests that the client may still cancel.
    pub allowance: Allowance,
}

/// A request in progress.
#[derive(Debug, Default)]
pub struct Stream {
    /// The index in [`Streams::open`].
    index: Cell<usize>,
    task: RefCell<Option<AbortHandle>>,
    /// How far the client is behind with sending the request body.
    sending: ClientLag,
    /// How far the client is behind with reading the response.
    reading: ClientLag,
    /// The size of the last response chunk passed to hyper, in bytes.
    last_chunk_bytes: Cell<usize>,
    /// The lowest allowed rate in bytes per second.
    rate_min: u64,
    /// True if the response has begun.
    has_response: Cell<bool>,
    /// True if hyper has the complete response.
    is_complete: Cell<bool>,
}

impl Stream {
    /// Records that the gateway is waiting for more of the request body.
    pub(crate) fn wait_for_body(&self) {
        self.sending.start_waiting(timer::now_ms());
    }

    /// Records bytes of the request body received from the client.
    pub(crate) fn record_received(&self, bytes: usize) {
        self.sending.record_bytes(timer::now_ms(), bytes, self.rate_min);
    }

    /// Records the start of the response. From now on the client may stay silent indefinitely: in a
    /// gRPC call, for example, client and target decide when messages are sent.
    pub fn begin_response(&self) {
        self.has_response.set(true);
    }

    /// True if the response has begun.
    pub fn is_answered(&self) -> bool {
        self.has_response.get()
    }

    /// Records that hyper polled the response body again, so the client has read the last chunk.
    pub fn response_polled(&self) {
        self.reading.record_bytes(timer::now_ms(), self.last_chunk_bytes.replace(0), self.rate_min);
    }

    /// Records a response chunk passed to hyper, which buffers it until the client reads it.
    pub fn record_chunk(&self, bytes: usize) {
        self.last_chunk_bytes.set(bytes);
        self.reading.start_waiting(timer::now_ms());
    }

    /// Records that the complete response was passed to hyper.
    pub fn complete_response(&self) {
        self.is_complete.set(true);
    }

    /// True if the complete response was passed to hyper.
    pub fn is_complete(&self) -> bool {
        self.is_complete.get()
    }

    /// Returns the limit that the client has exceeded with this stream, if there is one.
    fn exceeded_limit(&self, now_ms: u64, stall_ms: u64) -> Option<Limit> {
        let sending = self.sending.exceeded_limit(now_ms, stall_ms).filter(|_| !self.has_response.get());
        sending.or_else(|| self.reading.exceeded_limit(now_ms, stall_ms))
    }
}

impl Streams {
    /// Stores the task of the latest stream.
    pub fn set_task(&self, task: AbortHandle) {
        if let Some(stream) = self.spawning.borrow_mut().take() {
            *stream.task.borrow_mut() = Some(task);
        }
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
        let stream = Rc::new(Stream { index: Cell::new(open.len()), rate_min, ..Stream::default() });
        open.push(stream.clone());
        *self.spawning.borrow_mut() = Some(stream.clone());
        stream
    }

    /// Removes a request that has ended. Must be called once for each stream.
    pub fn close(&self, stream: &Stream) {
        let mut open = self.open.borrow_mut();
        let index = stream.index.get();
        open.swap_remove(index);
        if let Some(moved) = open.get(index) {
            moved.index.set(index);
        }
    }
}
