//! Pipes: buffers in the kernel, through which data moves to a socket without a copy
//! (docs/design/http.md#splicing).
//!
//! - A [`Pipe`] has descriptors only while it has data. It borrows them from a pool of the thread.
//!   If the pool has none, the pipe stays empty, and its owner copies the data.
//! - Only an empty pipe is filled, and only a filled one is drained. So `EAGAIN` always refers to
//!   the socket.
//! - If `splice` finds no data, an ordinary read must find out why. At TCP urgent data, `splice`
//!   reports `EAGAIN` or the end of the stream, although more data follows.
//! - `splice` has no `MSG_NOSIGNAL`. Rust programs ignore `SIGPIPE`.

use std::{
    cell::{Cell, RefCell},
    io,
    os::fd::{AsFd, AsRawFd, OwnedFd, RawFd},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf, Bytes};
use rustix::{
    io::Errno,
    pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice},
};
use send_batch::pages::PageSlice;
use tokio::{io::Interest, net::TcpStream};

use crate::support::timer::{self, CoarseInstant};

/// Less data than this is cheaper to copy.
pub const SPLICED_BYTES_MIN: usize = 32 * 1024;
/// Data in memory is copied up to this size. So the chunks of targets need no lock to tell that
/// they are not in pages.
const COPIED_BYTES_MAX: usize = 64 * 1024;
/// The capacity of a pipe. It holds a whole chunk of a site, because each further `splice` ends in
/// a short packet, and a small rest would be copied.
const PIPE_BYTES: usize = 512 * 1024;
/// The maximum number of pipes in a process. They take half of the default `pipe-user-pages-soft`,
/// which all processes of a user share.
const PIPES_MAX: usize = 64;
/// There is at most one pipe for this many descriptors of the data plane.
const DESCRIPTORS_PER_PIPE: usize = 64;
/// The maximum number of empty pipes that a thread keeps.
const IDLE_PIPES_MAX: usize = 16;
/// How long a thread opens no pipe after a failure.
const BACKOFF: Duration = Duration::from_secs(1);

thread_local! {
    /// `None` unless [`enable`] was called on this thread.
    static POOL: RefCell<Option<Pool>> = const { RefCell::new(None) };
    /// The number of open pipes, with or without data.
    static OPEN_PIPES: Cell<usize> = const { Cell::new(0) };
}

/// Gives this thread its share of the pipes, as one of `workers`. Their descriptors stay below
/// `descriptors_end`. `count_sent` gets the number of bytes that a pipe has passed to a socket.
pub fn enable(workers: usize, descriptors_end: RawFd, count_sent: impl Fn(u64) + 'static) {
    let descriptors = usize::try_from(descriptors_end).unwrap_or(0);
    let pipes_max = PIPES_MAX.min(descriptors / DESCRIPTORS_PER_PIPE);
    POOL.set(Some(Pool {
        idle: Vec::new(),
        pipes_max: pipes_max.div_ceil(workers.max(1)),
        descriptors_end,
        retry_at: CoarseInstant::ZERO,
        count_sent: Box::new(count_sent),
    }));
}

/// The pipes of a thread.
struct Pool {
    /// Empty pipes.
    idle: Vec<Ends>,
    pipes_max: usize,
    descriptors_end: RawFd,
    /// The end of the backoff after a failure to open a pipe.
    retry_at: CoarseInstant,
    count_sent: Box<dyn Fn(u64)>,
}

impl Pool {
    /// Returns an empty pipe, if one is available.
    fn take(&mut self) -> Option<Ends> {
        if let Some(ends) = self.idle.pop() {
            return Some(ends);
        }
        if OPEN_PIPES.get() >= self.pipes_max || timer::now() < self.retry_at {
            return None;
        }
        Ends::open(self.descriptors_end)
            .inspect_err(|error| {
                tracing::debug!(%error, "can't open a pipe, so large bodies are copied");
                self.retry_at = timer::after(BACKOFF);
            })
            .ok()
    }

    /// Takes an empty pipe back.
    fn put(&mut self, ends: Ends) {
        if self.idle.len() < IDLE_PIPES_MAX {
            self.idle.push(ends);
        }
    }
}

/// The descriptors of a pipe.
#[derive(Debug)]
struct Ends {
    reader: OwnedFd,
    writer: OwnedFd,
}

impl Ends {
    fn open(descriptors_end: RawFd) -> io::Result<Self> {
        let (reader, writer) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        if reader.as_raw_fd().max(writer.as_raw_fd()) >= descriptors_end {
            return Err(Errno::MFILE.into());
        }
        // This fails beyond `pipe-user-pages-soft`, where a pipe is too small to gain anything.
        fcntl_setpipe_size(&writer, PIPE_BYTES)?;
        // A seccomp filter may forbid the call, which must show before data is in the pipe.
        transfer(&reader, &writer, 0)?;
        OPEN_PIPES.set(OPEN_PIPES.get() + 1);
        Ok(Self { reader, writer })
    }
}

impl Drop for Ends {
    fn drop(&mut self) {
        OPEN_PIPES.set(OPEN_PIPES.get().saturating_sub(1));
    }
}

/// Moves up to `bytes_max` bytes into or out of a pipe.
fn transfer(from: impl AsFd, to: impl AsFd, bytes_max: usize) -> io::Result<usize> {
    splice(from, None, to, None, bytes_max, SpliceFlags::NONBLOCK).map_err(io::Error::from)
}

/// Data in the kernel, on its way to a socket. If it is dropped with data, its descriptors are
/// closed, so no other connection can get that data.
#[derive(Debug, Default)]
pub struct Pipe {
    /// `None` while the pipe is empty.
    ends: Option<Ends>,
    bytes: usize,
}

impl Pipe {
    /// Returns the number of bytes in the pipe.
    pub fn len(&self) -> usize {
        self.bytes
    }

    /// True if the pipe has no data.
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Moves the beginning of `data` into the pipe, if the pipe is empty and the data is in
    /// [pages](crate::support::pages).
    #[inline]
    pub(crate) fn fill_from_pages(&mut self, data: &mut Bytes) {
        if data.len() > COPIED_BYTES_MAX
            && self.is_empty()
            && let Some(pages) = PageSlice::find(&data[..])
        {
            // After a failure, the data is copied.
            let lent = self.fill(|writer| pages.lend_to(writer.as_fd()));
            data.advance(lent.unwrap_or(0));
        }
    }

    /// Lets `write` fill the empty pipe. Returns the number of bytes, which is 0 if no descriptors
    /// are available.
    fn fill(&mut self, write: impl FnOnce(&OwnedFd) -> io::Result<usize>) -> io::Result<usize> {
        assert!(self.is_empty(), "only an empty pipe is filled");
        POOL.with_borrow_mut(|pool| {
            let Some(pool) = pool else { return Ok(0) };
            let Some(ends) = pool.take() else {
                return Ok(0);
            };
            let written = write(&ends.writer);
            if let Ok(bytes @ 1..) = written {
                self.ends = Some(ends);
                self.bytes = bytes;
            } else {
                pool.put(ends);
            }
            written
        })
    }

    /// Records that a socket has taken this many bytes.
    fn advance(&mut self, bytes: usize) {
        self.bytes -= bytes;
        let emptied = self.ends.take_if(|_| self.bytes == 0);
        POOL.with_borrow_mut(|pool| {
            let Some(pool) = pool else { return };
            (pool.count_sent)(bytes as u64);
            if let Some(ends) = emptied {
                pool.put(ends);
            }
        });
    }
}

/// A plain socket, which can exchange data with a [`Pipe`].
pub trait Splice {
    /// Moves up to `bytes_max` received bytes into the empty pipe, and returns their number. After
    /// 0, the caller must read as usual. Only that read waits, or detects the end of the stream.
    ///
    /// # Errors
    /// If the connection has failed.
    fn fill_pipe(&mut self, pipe: &mut Pipe, bytes_max: usize) -> io::Result<usize>;

    /// Sends as much of the pipe as the socket accepts, and returns the number of bytes.
    fn poll_drain_pipe(&mut self, pipe: &mut Pipe, cx: &mut Context<'_>)
    -> Poll<io::Result<usize>>;
}

impl Splice for TcpStream {
    fn fill_pipe(&mut self, pipe: &mut Pipe, bytes_max: usize) -> io::Result<usize> {
        let stream = &*self;
        let bytes_max = bytes_max.min(PIPE_BYTES);
        // The outer `Ok` hides `EAGAIN` from tokio, so the socket stays ready for the read.
        let filled = stream.try_io(Interest::READABLE, || {
            Ok(pipe.fill(|writer| transfer(stream, writer, bytes_max)))
        });
        match filled.flatten() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
            filled => filled,
        }
    }

    fn poll_drain_pipe(
        &mut self,
        pipe: &mut Pipe,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let Some(ends) = &pipe.ends else {
            return Poll::Ready(Ok(0));
        };
        let stream = &*self;
        let send = || transfer(&ends.reader, stream, pipe.bytes);
        let sent = ready!(super::poll_write_with(stream, cx, send))?;
        pipe.advance(sent);
        Poll::Ready(Ok(sent))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use model::files::CHUNK_BYTES;
    use rustix::net::{SendFlags, send};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;
    use crate::support::pages;

    async fn connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap());
        (near.await.unwrap(), listener.accept().await.unwrap().0)
    }

    /// Returns a pipe with this text, or an empty one if none is available.
    async fn pipe_with_text(text: &str) -> Pipe {
        let (mut near, mut far) = connection().await;
        far.write_all(text.as_bytes()).await.unwrap();
        near.readable().await.unwrap();
        let mut pipe = Pipe::default();
        near.fill_pipe(&mut pipe, usize::MAX).unwrap();
        pipe
    }

    async fn drain(mut pipe: Pipe) -> String {
        let (mut near, mut far) = connection().await;
        let draining = poll_fn(|cx| near.poll_drain_pipe(&mut pipe, cx));
        draining.await.unwrap();
        drop(near);
        let mut text = String::new();
        far.read_to_string(&mut text).await.unwrap();
        text
    }

    #[tokio::test]
    async fn a_thread_has_a_limited_number_of_pipes_and_never_reuses_one_with_data() {
        enable(PIPES_MAX, RawFd::MAX, |_| ());
        let abandoned = pipe_with_text("secret").await;
        assert_eq!(abandoned.len(), 6);
        assert!(pipe_with_text("none").await.is_empty());

        drop(abandoned);
        for text in ["first", "second"] {
            assert_eq!(drain(pipe_with_text(text).await).await, text);
            assert_eq!(OPEN_PIPES.get(), 1);
        }
    }

    #[test]
    fn a_pipe_takes_a_whole_chunk_of_a_site() {
        enable(1, RawFd::MAX, |_| ());
        let chunk = vec![7; CHUNK_BYTES];
        let mut data = pages::copy(&[&chunk[..]]).unwrap();
        let mut pipe = Pipe::default();
        pipe.fill_from_pages(&mut data);
        assert_eq!(pipe.len(), CHUNK_BYTES);
    }

    #[test]
    fn a_pipe_takes_no_reserved_descriptor() {
        let error = Ends::open(0).unwrap_err();
        assert_eq!(Errno::from_io_error(&error), Some(Errno::MFILE));
        assert_eq!(OPEN_PIPES.get(), 0);
    }

    #[tokio::test]
    async fn the_data_after_urgent_data_is_left_to_a_read() {
        enable(1, RawFd::MAX, |_| ());
        let (mut near, mut far) = connection().await;
        send(&far, b"!", SendFlags::OOB).unwrap();
        far.write_all(b"after").await.unwrap();
        near.readable().await.unwrap();

        assert_eq!(near.fill_pipe(&mut Pipe::default(), 100).unwrap(), 0);
        let mut text = [0; 5];
        near.read_exact(&mut text).await.unwrap();
        assert_eq!(&text, b"after");
    }
}
