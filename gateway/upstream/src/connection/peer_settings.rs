//! The settings that an HTTP/2 target has sent on a connection (RFC 9113, section 6.5), and a way
//! to wait for them.

use std::{
    cell::{Cell, RefCell},
    io,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, Waker, ready},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::Notify,
};

/// The stream limit that h2 starts with. As long as h2 reports exactly this number, the target's
/// settings have not arrived. Requests are counted against the real limit by
/// [`Http2Connections`](super::http2_pool::Http2Connections).
pub(crate) const STREAMS_UNKNOWN: usize = usize::MAX - 1;

/// The settings of the target on one connection. The task that runs the connection keeps them up to
/// date.
#[derive(Debug)]
pub(crate) struct PeerSettings {
    /// The number of concurrent requests that the target accepts on a connection, as last announced
    /// on any of them.
    streams_max: Rc<Cell<usize>>,
    /// The upstream's own limit for that number.
    limit: usize,
    /// True if the target accepts WebSockets (RFC 8441, section 3). `None` until its settings
    /// arrive.
    websockets: Cell<Option<bool>>,
    /// True once the connection has ended.
    ended: Cell<bool>,
    changed: Notify,
    /// Wakes the task that runs the connection.
    runner: RefCell<Option<Waker>>,
}

impl PeerSettings {
    /// Settings that have not arrived yet. `streams_max` is the last number announced on other
    /// connections to the target.
    pub(crate) fn unknown(streams_max: Rc<Cell<usize>>, limit: usize) -> Rc<Self> {
        Rc::new(Self {
            streams_max,
            limit,
            websockets: Cell::new(None),
            ended: Cell::new(false),
            changed: Notify::new(),
            runner: RefCell::new(None),
        })
    }

    /// The number of requests that may use the connection at the same time.
    pub(crate) fn streams_max(&self) -> usize {
        self.streams_max.get().min(self.limit)
    }

    /// Copies the current values from h2. Until the settings arrive, each read wakes `runner` to
    /// check again.
    pub(crate) fn update(&self, streams_max: usize, websockets: bool, runner: &Waker) {
        if streams_max == STREAMS_UNKNOWN {
            *self.runner.borrow_mut() = Some(runner.clone());
            return;
        }
        self.streams_max.set(streams_max.max(1));
        if self.websockets.replace(Some(websockets)).is_none() {
            self.changed.notify_waiters();
        }
    }

    /// Wakes all waiters, because the connection has closed.
    pub(crate) fn end(&self) {
        self.ended.set(true);
        self.changed.notify_waiters();
    }

    /// Waits until the settings arrive. Returns `None` if the connection ends before that.
    pub(crate) async fn websockets(&self) -> Option<bool> {
        loop {
            if self.ended.get() || self.websockets.get().is_some() {
                return self.websockets.get();
            }
            self.changed.notified().await;
        }
    }
}

/// Wraps a connection's stream. Until the target's settings arrive, each read wakes the task that
/// drives the connection.
#[derive(Debug)]
pub(crate) struct SettingsListener<S> {
    stream: S,
    settings: Rc<PeerSettings>,
}

impl<S> SettingsListener<S> {
    pub(crate) fn new(stream: S, settings: Rc<PeerSettings>) -> Self {
        Self { stream, settings }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for SettingsListener<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buf));
        if self.settings.websockets.get().is_none()
            && let Some(runner) = &*self.settings.runner.borrow()
        {
            runner.wake_by_ref();
        }
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for SettingsListener<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, task::noop_waker_ref};

    use super::*;

    fn settings() -> Rc<PeerSettings> {
        PeerSettings::unknown(Rc::new(Cell::new(7)), 20)
    }

    #[test]
    fn settings_are_unknown_until_the_target_sends_them() {
        let settings = settings();
        let mut waiting = Box::pin(settings.websockets());
        settings.update(STREAMS_UNKNOWN, false, noop_waker_ref());
        assert_eq!((waiting.as_mut().now_or_never(), settings.streams_max()), (None, 7));
        settings.update(3, true, noop_waker_ref());
        assert_eq!((waiting.now_or_never(), settings.streams_max()), (Some(Some(true)), 3));
        settings.update(usize::MAX, true, noop_waker_ref());
        assert_eq!(settings.streams_max(), 20);
        settings.update(0, false, noop_waker_ref());
        assert_eq!((settings.websockets().now_or_never(), settings.streams_max()), (Some(Some(false)), 1));
    }

    #[test]
    fn the_end_of_the_connection_ends_the_waiting() {
        let settings = settings();
        let mut waiting = Box::pin(settings.websockets());
        assert_eq!(waiting.as_mut().now_or_never(), None);
        settings.end();
        assert_eq!(waiting.now_or_never(), Some(None));
    }
}
