//! The layer between h2 and the socket or TLS, for clients and targets (docs/design/http.md#http2).
//!
//! The task of a connection works in turns. A turn reads about 64 KiB, where each frame counts 256
//! bytes more than its size. It copies up to 32 KiB of h2's writes and flushes at its end, so that
//! they share TLS records and system calls.
//!
//! This layer also bounds two queues of h2:
//!
//! - Received data: after [`TURN_BYTES_MAX`], the turn ends, and data that no stream has taken
//!   moves to the [`Inboxes`].
//! - Answers, such as the acknowledgement of a PING: reading pauses if a peer sends many frames
//!   without reading.

use std::{
    cell::RefCell,
    io::{self, IoSlice},
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
    time::Duration,
};

use h2::{Ping, PingPong};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{FRAME_BYTES, PREFACE, frames::FrameScanner, receive::Inboxes};
use crate::{message::h1::io::Io, support::timer};

/// After frames that take this much memory, the readers of the streams get their turn.
const TURN_BYTES_MAX: usize = 64 * 1024;
/// The maximum size of the collected writes: two TLS records.
const WRITE_BYTES_MAX: usize = 32 * 1024;
/// How many frames are read from a client that reads nothing. h2 may queue an answer to each.
const CLIENT_FRAMES_MAX: usize = 1 << 10;
/// The same for a target. It is higher, so that two gateways never wait for each other.
const TARGET_FRAMES_MAX: usize = 1 << 16;
/// How many more frames are read for each full buffer that a peer takes while h2 has more to write.
const FRAMES_PER_WRITE: usize = 64;
/// After the last write of a turn, h2 has no answers left.
const ALL_FRAMES: usize = usize::MAX;

/// The byte stream of an HTTP/2 connection. h2 gets a clone.
#[derive(Debug, Clone)]
pub struct Transport(Rc<RefCell<State>>);

#[derive(Debug)]
struct State {
    io: Io,
    /// The collected writes. An idle connection has no buffer.
    out: Vec<u8>,
    scanner: FrameScanner,
    /// The memory of the frames that h2 has read since the inboxes took their data.
    held_bytes: usize,
    /// True if this turn has read all that had arrived.
    has_read_all: bool,
    /// The number of frames whose answers may still be queued in h2.
    unanswered: usize,
    unanswered_max: usize,
    read_at_ms: u64,
    inboxes: Inboxes,
}

impl Transport {
    /// Wraps the connection of a client.
    pub fn for_client(io: Io) -> Self {
        Self::new(io, PREFACE.len(), CLIENT_FRAMES_MAX)
    }

    /// Wraps the connection to a target.
    pub fn for_target(io: Io) -> Self {
        Self::new(io, 0, TARGET_FRAMES_MAX)
    }

    fn new(io: Io, preface_bytes: usize, unanswered_max: usize) -> Self {
        Self(Rc::new(RefCell::new(State {
            io,
            out: Vec::new(),
            scanner: FrameScanner::after_preface(preface_bytes),
            held_bytes: 0,
            has_read_all: false,
            unanswered: 0,
            unanswered_max,
            read_at_ms: timer::now_ms(),
            inboxes: Inboxes::default(),
        })))
    }

    /// Runs one turn: `poll` polls h2, and then the writes are flushed. h2 must be polled in no
    /// other way.
    ///
    /// # Errors
    /// If the flush fails.
    pub fn poll_turn<T>(
        &self,
        cx: &mut Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<io::Result<T>> {
        self.0.borrow_mut().begin_turn();
        if let Poll::Ready(output) = poll(cx) {
            return Poll::Ready(Ok(output));
        }

        let state = &mut *self.0.borrow_mut();
        if let Err(error) = ready!(state.poll_flush(cx)) {
            // A peer may close the connection right after its last frames. If this turn has stopped
            // reading at its limit, the error waits until the next turn has read them.
            let may_have_unread_frames = state.held_bytes >= TURN_BYTES_MAX;
            if !may_have_unread_frames {
                return Poll::Ready(Err(error));
            }
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Returns the number of HEADERS frames that have arrived since the last call.
    pub fn take_heads(&self) -> usize {
        std::mem::take(&mut self.0.borrow_mut().scanner.heads)
    }

    /// True until the preface has arrived, and while a part of a head is missing.
    pub fn is_in_head(&self) -> bool {
        self.0.borrow().scanner.is_in_head()
    }

    /// True once the peer has acknowledged our first settings.
    pub fn has_settings_ack(&self) -> bool {
        self.0.borrow().scanner.has_settings_ack
    }

    /// Sends a PING after each `interval` of silence, if `is_needed` says so. Returns if the answer
    /// takes longer than `timeout`. Without an interval, it never returns.
    pub async fn watch_with_pings(
        &self,
        pings: Option<(PingPong, Duration)>,
        timeout: Duration,
        is_needed: impl Fn() -> bool,
    ) {
        let Some((mut pings, interval)) = pings else {
            return std::future::pending().await;
        };
        loop {
            timer::refresh();
            let silence = self.silence();
            if silence < interval {
                tokio::time::sleep(interval.saturating_sub(silence)).await;
                continue;
            }

            if is_needed() {
                let pong = tokio::time::timeout(timeout, pings.ping(Ping::opaque())).await;
                if pong.is_err() {
                    return;
                }
            }
            tokio::time::sleep(interval).await;
        }
    }

    /// Returns the time since the last read.
    fn silence(&self) -> Duration {
        let read_at_ms = self.0.borrow().read_at_ms;
        Duration::from_millis(timer::now_ms().saturating_sub(read_at_ms))
    }

    /// Returns the inboxes, for the bodies that arrive on this connection.
    pub fn inboxes(&self) -> Inboxes {
        self.0.borrow().inboxes.clone()
    }

    /// Writes the last frames and shuts the connection down, after h2 has ended.
    pub fn poll_close(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let state = &mut *self.0.borrow_mut();
        ready!(state.poll_write_out(cx, 0))?;
        Pin::new(&mut state.io).poll_shutdown(cx)
    }
}

impl State {
    fn begin_turn(&mut self) {
        self.has_read_all = false;
        if self.held_bytes >= TURN_BYTES_MAX {
            self.held_bytes = 0;
            self.inboxes.fill();
        }
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_out(cx, ALL_FRAMES))?;
        self.out = Vec::new();
        Pin::new(&mut self.io).poll_flush(cx)
    }

    /// Writes the collected data to the socket. Then up to `answered` frames count as answered.
    fn poll_write_out(&mut self, cx: &mut Context<'_>, answered: usize) -> Poll<io::Result<()>> {
        while !self.out.is_empty() {
            let written = ready!(Pin::new(&mut self.io).poll_write(cx, &self.out))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.out.drain(..written);
        }

        if self.unanswered > self.unanswered_max {
            // `poll_read` has paused without registering a waker, and may be able to go on now.
            cx.waker().wake_by_ref();
        }
        self.unanswered = self.unanswered.saturating_sub(answered);
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Transport {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let state = &mut *self.0.borrow_mut();
        if state.has_read_all || state.unanswered > state.unanswered_max {
            // The socket already has the waker, or `poll_write_out` will wake the task.
            return Poll::Pending;
        }
        if state.held_bytes >= TURN_BYTES_MAX {
            // Yield to the readers of the streams, and continue in the next turn.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        let before = buf.filled().len();
        let polled = Pin::new(&mut state.io).poll_read(cx, buf);
        state.has_read_all = polled.is_pending();
        ready!(polled)?;

        let read = &mut buf.filled_mut()[before..];
        let frames = state.scanner.scan(read, timer::now());
        state.held_bytes += read.len() + frames * FRAME_BYTES;
        state.unanswered += frames;
        state.read_at_ms = timer::now_ms();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Transport {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let state = &mut *self.0.borrow_mut();
        if state.out.len() == WRITE_BYTES_MAX {
            ready!(state.poll_write_out(cx, FRAMES_PER_WRITE))?;
        }

        let before = state.out.len();
        state.out.reserve_exact(WRITE_BYTES_MAX - before);
        for slice in slices {
            let room = WRITE_BYTES_MAX - state.out.len();
            state.out.extend_from_slice(&slice[..slice.len().min(room)]);
        }
        Poll::Ready(Ok(state.out.len() - before))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Does nothing: h2 flushes after each DATA frame, but one flush at the end of the turn is
    /// enough.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Does nothing. [`Transport::poll_close`] shuts down later, so that h2 reports its error
    /// before a lingering close.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

    use super::*;

    const SOCKET_BYTES: usize = 128 * 1024;
    const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0payload!";

    /// Returns a connection after its preface, and the end of a client that has sent these frames.
    fn connect(frames: &[u8]) -> (Transport, DuplexStream) {
        let (near, mut far) = tokio::io::duplex(SOCKET_BYTES);
        far.write_all(&[&PREFACE[..], frames].concat())
            .now_or_never()
            .unwrap()
            .unwrap();
        let mut transport = Transport::for_client(Io::Layered(Box::new(near)));
        transport
            .read_exact(&mut [0; PREFACE.len()])
            .now_or_never()
            .unwrap()
            .unwrap();
        (transport, far)
    }

    /// Runs a turn that reads as many pieces of this size as it may. Returns their number.
    fn read_turn(transport: &Transport, piece_bytes: usize) -> usize {
        let mut reader = transport.clone();
        let mut piece = vec![0; piece_bytes];
        let mut count = 0;
        let turn = transport.poll_turn(&mut Context::from_waker(Waker::noop()), |_| {
            while reader.read_exact(&mut piece).now_or_never().is_some() {
                count += 1;
            }
            Poll::<()>::Pending
        });
        assert!(turn.is_pending());
        count
    }

    /// Writes until the transport takes no more. Returns the number of KiB.
    fn fill(transport: &mut Transport) -> usize {
        (0..1_000)
            .take_while(|_| transport.write_all(&[0; 1024]).now_or_never().is_some())
            .count()
    }

    #[test]
    fn a_turn_reads_frames_that_take_64_kib_of_memory() {
        let large = [&b"\x01\x80\0\0\0\0\0\0\x01"[..], &vec![0; 96 * 1024]].concat();
        let (transport, _far) = connect(&large);
        assert_eq!(read_turn(&transport, 1024), 64);
        assert_eq!(read_turn(&transport, 1024), 32);

        let (transport, _far) = connect(&PING.repeat(300));
        assert_eq!(
            read_turn(&transport, PING.len()),
            240,
            "h2 needs 256 bytes for each frame"
        );
        assert_eq!(read_turn(&transport, PING.len()), 60);
    }

    #[test]
    fn the_frames_of_a_client_are_read_only_as_fast_as_it_reads_itself() {
        let (mut transport, mut far) = connect(&PING.repeat(3_000));
        let read_frames = |transport: &Transport| -> usize {
            (0..20).map(|_| read_turn(transport, PING.len())).sum()
        };
        assert_eq!(fill(&mut transport), 128 + 32);
        assert_eq!(read_frames(&transport), 1_025);

        // The client takes one buffer, and h2 has more to write.
        let mut taken = vec![0; SOCKET_BYTES];
        far.read_exact(&mut taken[..32 * 1024])
            .now_or_never()
            .unwrap()
            .unwrap();
        assert_eq!(fill(&mut transport), 32);
        assert_eq!(read_frames(&transport), 64);

        far.read_exact(&mut taken).now_or_never().unwrap().unwrap();
        assert_eq!(read_frames(&transport), 3_000 - 1_025 - 64);
    }
}
