//! TCP sockets whose small writes leave in batches (docs/design/http.md#batched-sends).
//!
//! A write is copied into the batch of the thread, and counts as done. The batch is submitted after
//! the other runnable tasks have had their turn. If a socket does not accept all its data, a task
//! sends the rest, and further writes wait for it. So a socket holds at most one small write beyond
//! the kernel's buffer.
//!
//! - Only 32 KiB between two reads are batched. A longer stream could fill the send buffer, so it
//!   is written directly. A partial send then needs a peer that sends without reading, or a very
//!   small send buffer.
//! - The first write wakes the task that submits. Tokio's queue is first in, first out, and one
//!   `epoll_wait` queues the tasks of all its events. So the batch leaves before the worker waits
//!   again, or at 64 sends or 128 KiB. There is no timer.
//! - With `yield_now`, batches would be larger, but each send of a single connection would wait for
//!   one more system call. `on_thread_park` would hold back the sends of a busy worker.
//! - The next write reports a failed write, and the next read also reports a reset.
//! - If the connection fails while the rest of a partial send waits, the rest is lost. A client
//!   that never reads it is closed by the idle timeout, and not by the stall timeout.

pub mod pipe;
pub mod read_ahead;
#[cfg(test)]
mod tests;

use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    io::{self, IoSlice},
    net::Shutdown,
    os::fd::{AsRawFd, RawFd},
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use rustix::net::{SendFlags, send};
use send_batch::Batch;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    net::TcpStream,
    task::{AbortHandle, coop},
};

use self::pipe::{Pipe, SPLICED_BYTES_MIN, Splice};

/// The maximum size of the batched writes between two reads. A new connection's send buffer holds
/// this much. A longer stream may fill the buffer, and gains nothing from the copy.
const BATCHED_BYTES_MAX: usize = 32 * 1024;

/// Detects a peer that has disappeared without closing the connection, after about two minutes of
/// silence.
pub const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(60))
    .with_interval(Duration::from_secs(15))
    .with_retries(4);

thread_local! {
    /// `None` unless [`batch_writes`] runs on this thread.
    static BATCH: RefCell<Option<Batch<Rc<Shared>>>> = const { RefCell::new(None) };
    /// The task of [`batch_writes`], while the batch is empty.
    static SUBMITTER: Cell<Option<Waker>> = const { Cell::new(None) };
}

/// Checks that [`batch_writes`] can use io_uring.
///
/// # Errors
/// If the kernel is too old for io_uring, or forbids it.
pub fn check_io_uring() -> io::Result<()> {
    Batch::<RawFd>::with_io_uring().map(drop)
}

/// Batches the writes of this thread's sockets, until the future is dropped. It must be a task of
/// its own. If io_uring fails, it logs the error and continues without io_uring.
pub async fn batch_writes(has_io_uring: bool) {
    /// Submits the last writes, and ends the batching, when the future is dropped.
    struct Batching;

    impl Drop for Batching {
        fn drop(&mut self) {
            submit();
            BATCH.take();
        }
    }

    let batch = if has_io_uring {
        Batch::with_io_uring()
            .inspect_err(report_failure)
            .unwrap_or_default()
    } else {
        Batch::default()
    };
    BATCH.set(Some(batch));
    let _batching = Batching;

    poll_fn(|cx| {
        submit();
        SUBMITTER.set(Some(cx.waker().clone()));
        Poll::Pending
    })
    .await
}

/// Sends all writes in the batch of this thread.
fn submit() {
    BATCH.with_borrow_mut(|batch| {
        let Some(batch) = batch else { return };
        if let Err(error) = batch.submit(Shared::finish_send) {
            report_failure(&error);
        }
    });
}

#[cold]
fn report_failure(error: &io::Error) {
    tracing::warn!(%error, "io_uring has failed; this worker continues with epoll alone");
}

/// Waits until the stream is writable, and then calls `write`, which must not block.
fn poll_write_with(
    stream: &TcpStream,
    cx: &mut Context<'_>,
    mut write: impl FnMut() -> io::Result<usize>,
) -> Poll<io::Result<usize>> {
    loop {
        // This also uses the budget of the task, so a long transfer yields.
        ready!(stream.poll_write_ready(cx))?;
        match stream.try_io(Interest::WRITABLE, &mut write) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            written => return Poll::Ready(written),
        }
    }
}

/// A TCP connection to a client or a target.
///
/// A flush returns at once. If the peer sends but does not read, dropping the socket may lose its
/// last write. To prevent that, shut the socket down or call [`Socket::poll_sent`] first.
#[derive(Debug)]
pub struct Socket {
    shared: Rc<Shared>,
    /// The number of bytes written since the peer last sent data.
    bytes_since_read: usize,
}

/// The part of a [`Socket`] that the batch and the backlog task need.
#[derive(Debug)]
struct Shared {
    stream: RefCell<TcpStream>,
    last_write: RefCell<LastWrite>,
    /// True if the last read was large, or has filled its buffer. Data that trickles in needs fewer
    /// system calls without a pipe.
    is_receiving_much: Cell<bool>,
}

/// The state of the latest write of a socket.
#[derive(Debug)]
enum LastWrite {
    /// The kernel has all data.
    Sent,
    /// The data is in the batch.
    Batched,
    /// A task sends the rest, and then wakes the next write.
    Backlog {
        sender: AbortHandle,
        next_write: Waker,
    },
    /// The write has failed. The next write reports the error.
    Failed(io::ErrorKind),
}

impl AsRawFd for Shared {
    fn as_raw_fd(&self) -> RawFd {
        self.stream.borrow().as_raw_fd()
    }
}

impl Shared {
    /// Takes the result of a batched write.
    fn finish_send(self: Rc<Self>, unsent: io::Result<&[u8]>) {
        // If the batch holds the last reference, the `Socket` is gone, and unsent data is
        // discarded.
        let is_dropped = Rc::strong_count(&self) == 1;
        let state = match unsent {
            Ok(rest) if rest.is_empty() || is_dropped => LastWrite::Sent,
            Ok(rest) => {
                let task = tokio::task::spawn_local(self.clone().send_backlog(rest.to_vec()));
                LastWrite::Backlog {
                    sender: task.abort_handle(),
                    next_write: Waker::noop().clone(),
                }
            }
            Err(error) => LastWrite::Failed(error.kind()),
        };
        self.last_write.replace(state);
    }

    /// Sends the rest of a batched write, and then wakes the next write.
    async fn send_backlog(self: Rc<Self>, backlog: Vec<u8>) {
        let mut rest = &backlog[..];
        let state = match poll_fn(|cx| self.poll_write_all(&mut rest, cx)).await {
            Ok(()) => LastWrite::Sent,
            Err(error) => LastWrite::Failed(error.kind()),
        };

        let previous = self.last_write.replace(state);
        if let LastWrite::Backlog { next_write, .. } = previous {
            next_write.wake();
        }
    }

    /// Writes until `rest` is empty.
    fn poll_write_all(&self, rest: &mut &[u8], cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut stream = self.stream.borrow_mut();
        while !rest.is_empty() {
            let count = ready!(Pin::new(&mut *stream).poll_write(cx, rest))?;
            *rest = &rest[count..];
        }
        Poll::Ready(Ok(()))
    }
}

impl Socket {
    /// Wraps a connected stream.
    pub fn new(stream: TcpStream) -> Self {
        let shared = Shared {
            stream: RefCell::new(stream),
            last_write: RefCell::new(LastWrite::Sent),
            is_receiving_much: Cell::new(false),
        };
        Self {
            shared: Rc::new(shared),
            bytes_since_read: 0,
        }
    }

    /// Waits until the kernel has all written data. Submits the batch if it has data of this
    /// socket.
    pub fn poll_sent(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if matches!(*self.shared.last_write.borrow(), LastWrite::Batched) {
            submit();
        }
        match &mut *self.shared.last_write.borrow_mut() {
            LastWrite::Sent | LastWrite::Batched => Poll::Ready(Ok(())),
            LastWrite::Backlog { next_write, .. } => {
                next_write.clone_from(cx.waker());
                Poll::Pending
            }
            LastWrite::Failed(kind) => Poll::Ready(Err((*kind).into())),
        }
    }

    /// Adds a write to the batch. Returns `false` if the thread has no batch.
    fn add_to_batch(&self, data: &[IoSlice<'_>]) -> bool {
        let is_full = BATCH.with_borrow_mut(|batch| {
            let batch = batch.as_mut()?;
            batch.push(self.shared.clone(), data);
            Some(batch.is_full())
        });
        let Some(is_full) = is_full else { return false };

        self.shared.last_write.replace(LastWrite::Batched);
        if is_full {
            submit();
        } else if let Some(submitter) = SUBMITTER.take() {
            // Tokio queues the submitter behind the runnable tasks. A deferred wake, as by
            // `yield_now`, would put a call of `epoll_wait` before each submission.
            submitter.wake();
        }
        true
    }

    /// Writes data that the kernel holds back, so that it shares a packet with the next write.
    pub(crate) fn poll_write_more(
        &self,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_sent(cx))?;
        let stream = &*self.shared.stream.borrow();
        let flags = SendFlags::MORE | SendFlags::NOSIGNAL;
        poll_write_with(stream, cx, || Ok(send(stream, bytes, flags)?))
            .map(|written| self.record_write(written))
    }

    /// Remembers the failure of a direct write.
    fn record_write(&self, written: io::Result<usize>) -> io::Result<usize> {
        if let Err(error) = &written {
            let failed = LastWrite::Failed(error.kind());
            self.shared.last_write.replace(failed);
        }
        written
    }

    /// Writes the final data and sends the FIN in the same packet. A later close would need a
    /// separate packet, and the kernel would drop unsent data if unread data from the client were
    /// pending.
    pub(crate) fn poll_write_last(
        &self,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(self.poll_write_more(cx, bytes))?;
        if written == bytes.len() {
            let stream = &*self.shared.stream.borrow();
            // This fails if the peer has closed the connection, which does no harm.
            let _ = SockRef::from(stream).shutdown(Shutdown::Write);
        }
        Poll::Ready(Ok(written))
    }

    /// True if neither data nor the end of the stream has arrived. Needs no system call in this
    /// case.
    pub(crate) fn is_quiet(&self) -> bool {
        let read = self.shared.stream.borrow().try_read(&mut [0]);
        read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    /// True if the peer has closed its sending side, even if data before the end is unread. Needs
    /// no system call.
    pub(crate) fn is_closed_by_peer(&self) -> bool {
        let stream = self.shared.stream.borrow();
        // Urgent data is not watched, so only the end of the stream satisfies this interest.
        stream.try_io(Interest::PRIORITY, || Ok(())).is_ok()
    }

    /// True if the connection has failed, for example by a reset.
    pub(crate) fn has_failed(&self) -> bool {
        if matches!(*self.shared.last_write.borrow(), LastWrite::Failed(_)) {
            return true;
        }
        let pending_error = self.shared.stream.borrow().take_error();
        !matches!(pending_error, Ok(None))
    }

    /// Makes closing send a TCP reset.
    pub(crate) fn reset_on_close(&self) {
        // If this fails, the connection ends without a reset.
        let _ = SockRef::from(&*self.shared.stream.borrow()).set_linger(Some(Duration::ZERO));
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if let LastWrite::Backlog { sender, .. } = &*self.shared.last_write.borrow() {
            sender.abort();
        }
    }
}

impl Splice for Socket {
    fn fill_pipe(&mut self, pipe: &mut Pipe, bytes_max: usize) -> io::Result<usize> {
        if !self.shared.is_receiving_much.get() {
            return Ok(0);
        }
        let bytes = self.shared.stream.borrow_mut().fill_pipe(pipe, bytes_max)?;
        if bytes > 0 {
            self.bytes_since_read = 0;
            let is_much = bytes >= SPLICED_BYTES_MIN;
            self.shared.is_receiving_much.set(is_much);
        }
        Ok(bytes)
    }

    fn poll_drain_pipe(
        &mut self,
        pipe: &mut Pipe,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_sent(cx))?;
        let sent = ready!(self.shared.stream.borrow_mut().poll_drain_pipe(pipe, cx));
        let sent = self.record_write(sent)?;
        self.bytes_since_read = self.bytes_since_read.saturating_add(sent);
        Poll::Ready(Ok(sent))
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut *self.shared.stream.borrow_mut()).poll_read(cx, buf))?;
        let bytes = buf.filled().len() - before;
        if bytes > 0 {
            self.bytes_since_read = 0;
            let is_much = bytes >= SPLICED_BYTES_MIN || buf.remaining() == 0;
            self.shared.is_receiving_much.set(is_much);
        } else if let LastWrite::Failed(io::ErrorKind::ConnectionReset) =
            *self.shared.last_write.borrow()
        {
            // The kernel reports a reset only once, and a write has consumed it. Without this, the
            // reset would look like a clean end of the stream.
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_sent(cx))?;

        // A task that only writes must also yield from time to time.
        let budget = ready!(coop::poll_proceed(cx));
        let length = slices.iter().map(|slice| slice.len()).sum();
        self.bytes_since_read = self.bytes_since_read.saturating_add(length);
        let is_small = length > 0 && self.bytes_since_read <= BATCHED_BYTES_MAX;
        let is_batched = is_small && self.add_to_batch(slices);
        if is_batched {
            budget.made_progress();
            return Poll::Ready(Ok(length));
        }
        // The direct write uses the budget itself.
        drop(budget);

        let stream = &mut *self.shared.stream.borrow_mut();
        let written = ready!(match slices {
            [only] => Pin::new(stream).poll_write(cx, only),
            _ => Pin::new(stream).poll_write_vectored(cx, slices),
        });
        Poll::Ready(self.record_write(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_sent(cx))?;
        Pin::new(&mut *self.shared.stream.borrow_mut()).poll_shutdown(cx)
    }
}
