//! Copies bytes in both directions, for TCP routes and tunnels. Each direction is closed
//! separately, and data is only read as fast as the receiver accepts it. Between plain sockets,
//! large data is spliced (docs/design/http.md#splicing).

use std::{
    cell::RefCell,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use gateway_core::{
    message::{
        h1::io::{Duplex, WithFirstBytes},
        http2::TunnelStream,
    },
    observe::metrics::End,
    support::{
        socket::pipe::{Pipe, SPLICED_BYTES_MIN, Splice},
        timer::{self, CoarseInstant},
    },
};
use socket2::SockRef;
use tokio::{io::ReadBuf, net::TcpStream};

use crate::proxy::services::Services;

/// The size of the read buffer. The worker has one for all connections, so a connection needs
/// memory only for data that the receiver has not accepted yet.
const BUFFER_BYTES: usize = SPLICED_BYTES_MIN;
/// The maximum number of reads from one side before other tasks may run.
const ROUNDS_MAX: usize = 16;
/// The idle timeout for a half-closed connection, unless the regular one is shorter. Many programs
/// end a connection by closing only their own direction.
const HALF_CLOSED_MS: u64 = 300_000;

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The connection to the client or to the target.
pub(crate) trait Side: Duplex {
    /// Makes closing reset the connection. A side of a tunnel resets itself if it is dropped
    /// without a shutdown.
    fn reset_on_close(&self) {}

    /// Returns the socket if it carries the data unchanged. It then does so until the end.
    fn plain_socket(&mut self) -> Option<&mut dyn Splice> {
        None
    }
}

impl Side for TcpStream {
    fn reset_on_close(&self) {
        // A failure is harmless.
        let _ = SockRef::from(self).set_linger(Some(Duration::ZERO));
    }

    fn plain_socket(&mut self) -> Option<&mut dyn Splice> {
        Some(self)
    }
}

impl Side for WithFirstBytes {
    fn plain_socket(&mut self) -> Option<&mut dyn Splice> {
        let socket = self.socket()?;
        Some(socket)
    }
}

impl Side for TunnelStream {}

impl Side for &mut (dyn Side + '_) {
    fn plain_socket(&mut self) -> Option<&mut dyn Splice> {
        (**self).plain_socket()
    }
}

/// A direction of the connection.
#[derive(Debug, Default)]
struct Direction {
    /// Data that the receiver has not accepted yet.
    pending: Vec<u8>,
    /// How much of `pending` is already written.
    pending_offset: usize,
    /// Spliced data that the receiver has not accepted yet.
    pipe: Pipe,
    bytes_read: u64,
    /// The total number of bytes written from `pending` and `pipe`. It shows progress while nothing
    /// is read.
    written_total: u64,
    /// True if the last read was large. Small messages need fewer system calls without a pipe.
    is_receiving_much: bool,
    /// True while the receiver does not accept the data, or the end of the data.
    is_blocked: bool,
    /// True if the sender has closed its direction.
    sender_closed: bool,
    /// True if this direction is closed on both sides.
    is_closed: bool,
}

/// A snapshot of a direction. It changes when data moves, or the direction is blocked or closed.
#[derive(PartialEq, Eq)]
struct Progress {
    bytes_read: u64,
    bytes_written: u64,
    is_blocked: bool,
    is_closed: bool,
}

/// The side whose connection has failed.
enum FailedSide {
    Sender,
    Receiver,
}

impl Direction {
    fn progress(&self) -> Progress {
        Progress {
            bytes_read: self.bytes_read,
            bytes_written: self.written_total,
            is_blocked: self.is_blocked,
            is_closed: self.is_closed,
        }
    }

    /// Writes the data that the receiver has not accepted yet, and then frees its buffer.
    fn poll_write_pending<S: Side>(
        &mut self,
        to: &mut S,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), FailedSide>> {
        while self.pending_offset < self.pending.len() {
            match ready!(Pin::new(&mut *to).poll_write(cx, &self.pending[self.pending_offset..])) {
                Ok(count) if count > 0 => {
                    self.pending_offset += count;
                    self.written_total += count as u64;
                }
                _ => return Poll::Ready(Err(FailedSide::Receiver)),
            }
        }
        self.pending = Vec::new();
        self.pending_offset = 0;

        while !self.pipe.is_empty() {
            let socket = to.plain_socket().ok_or(FailedSide::Receiver)?;
            match ready!(socket.poll_drain_pipe(&mut self.pipe, cx)) {
                Ok(count @ 1..) => self.written_total += count as u64,
                _ => return Poll::Ready(Err(FailedSide::Receiver)),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Moves available data into the pipe, if that saves work. Returns the number of bytes.
    fn fill_pipe<S: Side>(&mut self, from: &mut S, to: &mut S) -> Result<usize, FailedSide> {
        if self.is_receiving_much
            && to.plain_socket().is_some()
            && let Some(socket) = from.plain_socket()
        {
            let filled = socket.fill_pipe(&mut self.pipe, usize::MAX);
            return filled.map_err(|_| FailedSide::Sender);
        }
        Ok(0)
    }

    fn record_read(&mut self, bytes: usize) {
        self.bytes_read += bytes as u64;
        self.is_receiving_much = bytes >= SPLICED_BYTES_MIN;
    }

    /// Copies available data. Ready when this direction is closed.
    fn poll<S: Side>(
        &mut self,
        from: &mut S,
        to: &mut S,
        buffer: &mut [u8],
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), FailedSide>> {
        if self.is_closed {
            return Poll::Ready(Ok(()));
        }

        for _ in 0..ROUNDS_MAX {
            // The flag stays set if one of the `ready!`s for the receiver returns early.
            self.is_blocked = true;
            ready!(self.poll_write_pending(to, cx))?;
            if self.sender_closed {
                // The receiver may already be gone, which does not matter here.
                let _ = ready!(Pin::new(&mut *to).poll_shutdown(cx));
                self.is_closed = true;
                self.is_blocked = false;
                return Poll::Ready(Ok(()));
            }

            // TLS may still hold a part of the last write.
            ready!(Pin::new(&mut *to).poll_flush(cx)).map_err(|_| FailedSide::Receiver)?;
            self.is_blocked = false;

            let spliced_bytes = self.fill_pipe(from, to)?;
            if spliced_bytes > 0 {
                self.record_read(spliced_bytes);
                continue;
            }

            let mut read = ReadBuf::new(buffer);
            if ready!(Pin::new(&mut *from).poll_read(cx, &mut read)).is_err() {
                return Poll::Ready(Err(FailedSide::Sender));
            }

            let read = read.filled();
            self.record_read(read.len());
            self.sender_closed = read.is_empty();
            if read.is_empty() {
                continue;
            }
            match Pin::new(&mut *to).poll_write(cx, read) {
                Poll::Ready(Ok(count)) if count == read.len() => {}
                Poll::Ready(Ok(count)) => {
                    self.pending = read.get(count..).unwrap_or_default().to_vec()
                }
                Poll::Pending => self.pending = read.to_vec(),
                Poll::Ready(Err(_)) => return Poll::Ready(Err(FailedSide::Receiver)),
            }
        }

        // More data may be ready, but other tasks get a turn first.
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

/// The data that the target gets before anything else.
#[derive(Default)]
pub(crate) struct Preamble {
    pub(crate) bytes: Vec<u8>,
    /// How many of these bytes came from the client. The others are a PROXY protocol header.
    pub(crate) client_bytes: usize,
}

/// The connection of a client and the connection to its target.
#[derive(Debug)]
pub(crate) struct Relay<S: Side> {
    client: S,
    target: S,
    /// From the client to the target.
    up: Direction,
    /// From the target to the client.
    down: Direction,
    /// The idle timeout in milliseconds. 0 means no limit.
    idle_ms: u64,
    /// For a tunnel, the idle timeout while a direction is closed or blocked, in milliseconds.
    pub(crate) stall_ms: Option<u64>,
    /// When either direction last made progress.
    moved_at: CoarseInstant,
    /// True if the target closed its connection while the client was still sending.
    has_target_closed: bool,
    /// True if the relay has ended cleanly.
    is_finished: bool,
}

impl<S: Side> Drop for Relay<S> {
    fn drop(&mut self) {
        // The relay was aborted. A reset keeps both sides from mistaking truncated data for
        // complete.
        if !self.is_finished {
            self.client.reset_on_close();
            self.target.reset_on_close();
        }
    }
}

impl<S: Side> Relay<S> {
    /// Connects these two sides. An `idle` timeout of zero means no limit.
    pub(crate) fn new(client: S, target: S, preamble: Preamble, idle: Duration) -> Self {
        Self {
            client,
            target,
            up: Direction {
                pending: preamble.bytes,
                bytes_read: preamble.client_bytes as u64,
                ..Direction::default()
            },
            down: Direction::default(),
            idle_ms: timer::millis(idle),
            stall_ms: None,
            moved_at: timer::now(),
            has_target_closed: false,
            is_finished: false,
        }
    }

    /// Returns the number of bytes read from the client and from the target.
    pub(crate) fn bytes(&self) -> (u64, u64) {
        (self.up.bytes_read, self.down.bytes_read)
    }

    /// Copies data until both directions are closed. Calls `on_progress` after each step.
    pub(crate) async fn run(
        &mut self,
        services: &Services,
        mut on_progress: impl FnMut(&Self),
    ) -> End {
        let mut idle_timer = IdleTimer {
            services,
            slot: None,
            armed_for: CoarseInstant::ZERO,
        };
        std::future::poll_fn(move |cx| {
            let polled = BUFFER.with_borrow_mut(|buffer| {
                buffer.resize(BUFFER_BYTES, 0);
                self.poll(buffer, cx)
            });
            on_progress(self);
            if polled.is_pending() && idle_timer.poll_expired(self.idle_until(), cx) {
                // A blocked direction loses data, so that end is not clean and must reset both
                // sides.
                self.is_finished = !self.is_blocked();
                return Poll::Ready(End::Idle);
            }
            self.is_finished = polled.is_ready();
            polled
        })
        .await
    }

    fn poll(&mut self, buffer: &mut [u8], cx: &mut Context<'_>) -> Poll<End> {
        let before = self.progress();
        let polled = self.poll_directions(buffer, cx);
        if self.progress() != before {
            self.moved_at = timer::now();
        }
        polled
    }

    fn poll_directions(&mut self, buffer: &mut [u8], cx: &mut Context<'_>) -> Poll<End> {
        let Self {
            client,
            target,
            up,
            down,
            ..
        } = self;
        match up.poll(client, target, buffer, cx) {
            Poll::Ready(Err(FailedSide::Sender)) => {
                return Poll::Ready(end_after_failure(End::ClientReset, up, &*target));
            }
            // The target may have sent data before it closed the connection.
            Poll::Ready(Err(FailedSide::Receiver)) => {
                up.is_closed = true;
                self.has_target_closed = true;
            }
            Poll::Ready(Ok(())) | Poll::Pending => {}
        }
        match down.poll(target, client, buffer, cx) {
            Poll::Ready(Err(FailedSide::Sender)) => {
                Poll::Ready(end_after_failure(End::TargetReset, down, &*client))
            }
            Poll::Ready(Err(FailedSide::Receiver)) => {
                Poll::Ready(end_after_failure(End::ClientReset, up, &*target))
            }
            Poll::Ready(Ok(())) if self.has_target_closed => Poll::Ready(End::TargetReset),
            Poll::Ready(Ok(())) if up.is_closed => Poll::Ready(End::Closed),
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Pending,
        }
    }

    fn progress(&self) -> [Progress; 2] {
        [self.up.progress(), self.down.progress()]
    }

    fn is_blocked(&self) -> bool {
        self.up.is_blocked || self.down.is_blocked
    }

    /// Returns when the idle timeout expires, or `None` if there is none.
    fn idle_until(&self) -> Option<CoarseInstant> {
        let is_half_closed = self.up.is_closed || self.down.is_closed;
        let stall_ms = if is_half_closed {
            Some(self.stall_ms.unwrap_or(HALF_CLOSED_MS))
        } else if self.is_blocked() {
            self.stall_ms
        } else {
            None
        };
        let limit_ms = match self.idle_ms {
            0 => stall_ms?,
            idle_ms => stall_ms.map_or(idle_ms, |stall_ms| stall_ms.min(idle_ms)),
        };
        Some(self.moved_at + Duration::from_millis(limit_ms))
    }
}

/// Ends the relay because the sender of `direction` has failed. Unless the sender had finished,
/// also resets the other connection, so that truncated data is not mistaken for complete.
fn end_after_failure(ended: End, direction: &Direction, other: &impl Side) -> End {
    if !direction.sender_closed {
        other.reset_on_close();
    }
    ended
}

/// Wakes a relay when its idle timeout expires. It is rearmed only on expiry, not on every
/// transfer.
struct IdleTimer<'w> {
    services: &'w Services,
    /// The timer's entry in the worker's deadlines, once it is armed.
    slot: Option<usize>,
    armed_for: CoarseInstant,
}

impl IdleTimer<'_> {
    /// Returns `true` if the idle timeout has expired. Otherwise arms the timer.
    fn poll_expired(&mut self, idle_until: Option<CoarseInstant>, cx: &Context<'_>) -> bool {
        let Some(until) = idle_until else {
            return false;
        };
        let now = timer::now();
        if now >= until {
            return true;
        }
        // A timer that fires too early is harmless, so it is not moved back.
        let fires_in_time = self.slot.is_some() && now < self.armed_for && self.armed_for <= until;
        if !fires_in_time {
            self.armed_for = until;
            self.services
                .deadlines
                .set(&mut self.slot, until, cx.waker());
        }
        false
    }
}

impl Drop for IdleTimer<'_> {
    fn drop(&mut self) {
        self.services.deadlines.unset(&mut self.slot);
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    async fn socket() -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap()
    }

    #[tokio::test]
    async fn a_half_closed_connection_has_an_idle_timeout() {
        for (idle, open_ms, half_ms) in [
            (0, None, HALF_CLOSED_MS),
            (1_000, Some(1_000), 1_000),
            (600_000, Some(600_000), HALF_CLOSED_MS),
        ] {
            let mut relay = Relay::new(
                socket().await,
                socket().await,
                Preamble::default(),
                Duration::from_millis(idle),
            );
            let began_at = relay.moved_at;
            assert_eq!(
                relay.idle_until(),
                open_ms.map(|ms| began_at + Duration::from_millis(ms))
            );
            relay.up.is_closed = true;
            assert_eq!(
                relay.idle_until(),
                Some(began_at + Duration::from_millis(half_ms)),
                "{idle}"
            );
        }
    }
}
