//! The lingering close: the gateway shuts down writing, and discards what the client still sends.
//! Closing a socket with unread data would reset the connection, and the client might lose its
//! response (RFC 9112, section 9.6).
//!
//! A refused HTTP/1.1 upload is discarded for up to 30 s.

use std::{
    cell::Cell,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::support::{socket::Socket, timer};

/// A lingering close ends if the client sends nothing for this long.
const SILENCE_MS_MAX: u64 = 5_000;
/// How many bytes one read can discard.
const DISCARD_BYTES: usize = 16 * 1024;

/// The state of a lingering close. Times come from [`timer::now`].
#[derive(Debug, Default)]
pub struct Linger {
    /// The time limit, or 0 if the connection closes without lingering.
    limit_ms: Cell<u64>,
    /// When lingering began, or 0 before that.
    since_ms: Cell<u64>,
    /// When the client last sent data.
    read_at_ms: Cell<u64>,
}

impl Linger {
    /// The time limit for a client that may send all of its upload before it reads the response.
    pub const LONG: Duration = Duration::from_secs(30);
    /// The time limit for a client that reads while it sends, as in HTTP/2. It applies to all
    /// clients during a graceful shutdown.
    pub const SHORT: Duration = Duration::from_secs(1);

    /// Makes the close of the connection linger for at most `limit`.
    pub fn enable(&self, limit: Duration) {
        self.limit_ms.set(timer::millis(limit));
    }

    fn is_enabled(&self) -> bool {
        self.limit_ms.get() != 0
    }

    fn has_begun(&self) -> bool {
        self.since_ms.get() != 0
    }

    /// Shuts down writing. If lingering is enabled, then discards data until the client closes its
    /// side. The time limits are enforced by
    /// [`Connection::sweep`](super::connection::Connection::sweep).
    pub fn poll_close(&self, socket: &mut Socket, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.has_begun() {
            ready!(Pin::new(&mut *socket).poll_shutdown(cx))?;
            if !self.is_enabled() {
                return Poll::Ready(Ok(()));
            }
            self.since_ms.set(timer::now_ms());
        }

        let mut scratch = [0; DISCARD_BYTES];
        // Each read uses some of the task's tokio budget, so the loop yields to other tasks.
        loop {
            let mut buf = ReadBuf::new(&mut scratch);
            let read = ready!(Pin::new(&mut *socket).poll_read(cx, &mut buf));
            if read.is_err() || buf.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            self.read_at_ms.set(timer::now_ms());
        }
    }

    /// Returns when lingering must end, or `None` if it has not begun. `is_urgent` selects the
    /// short time limit.
    pub(super) fn end_ms(&self, is_urgent: bool) -> Option<u64> {
        if !self.has_begun() {
            return None;
        }

        let since_ms = self.since_ms.get();
        let limit_ms = if is_urgent {
            timer::millis(Self::SHORT)
        } else {
            self.limit_ms.get()
        };
        let silent_since_ms = since_ms.max(self.read_at_ms.get());
        Some((since_ms + limit_ms).min(silent_since_ms + SILENCE_MS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_prolongs_lingering_up_to_its_time_limit() {
        assert_eq!(Linger::default().end_ms(true), None);
        for (limit, read_at_ms, is_urgent, end_ms) in [
            (Linger::LONG, 0, false, 5_100),
            (Linger::LONG, 20_000, false, 25_000),
            (Linger::LONG, 29_000, false, 30_100),
            (Linger::LONG, 900, true, 1_100),
            (Linger::SHORT, 900, false, 1_100),
        ] {
            let linger = Linger {
                limit_ms: timer::millis(limit).into(),
                since_ms: 100.into(),
                read_at_ms: read_at_ms.into(),
            };
            assert_eq!(
                linger.end_ms(is_urgent),
                Some(end_ms),
                "{linger:?} {is_urgent}"
            );
        }
    }
}
